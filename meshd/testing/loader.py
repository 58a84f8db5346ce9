"""Imports the modules of a mesh into a user's process as quickly as the command ``meshd`` does (``cli/main.py``)."""

from __future__ import annotations

import gc
import importlib
import sys
from types import ModuleType

import attrs

from meshd.internals.bytecode import BYTECODE
from meshd.internals.classes import defer_classes


def load_module(name: str) -> ModuleType:
    """Import a module. Afterwards, attrs and the garbage collector work as before."""
    # Without the collector, this is a nested call, or the process has its own settings for imports.
    if name in sys.modules or not gc.isenabled():
        return importlib.import_module(name)
    decorators = {"frozen": attrs.frozen, "define": attrs.define}
    had_frozen_objects = gc.get_freeze_count() > 0
    gc.disable()
    try:
        BYTECODE.recall(collects=False)
        defer_classes()
        return importlib.import_module(name)
    finally:
        vars(attrs).update(decorators)
        BYTECODE.keep()
        if not had_frozen_objects:
            # This moves the new objects to the oldest generation, where collections are rare.
            gc.freeze()
            gc.unfreeze()
        gc.enable()
