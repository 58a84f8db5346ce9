"""Marks for tests that cannot run with every build."""

import pytest

from meshd.internals.compiled import FINDER

plain_python = pytest.mark.skipif(
    not FINDER.problem(), reason="compiled modules accept no replacement for their classes"
)
