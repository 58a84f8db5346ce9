"""A simulation of macOS on Linux. With this directory in ``PYTHONPATH``, each Python process loads it."""
