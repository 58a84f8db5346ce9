"""One scenario for each cell of the tables in docs/reference/results.md. ``trial.py`` explains how to write one."""
