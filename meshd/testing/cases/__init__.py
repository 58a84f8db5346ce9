"""Tests of a configuration that are written in YAML, for ``meshd test``. See ``docs/reference/testing.md``."""
