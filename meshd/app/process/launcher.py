"""Loads the module of a child process quickly, and runs it: ``python -m meshd.app.process.launcher MODULE ...``.

The command ``meshd`` loads its modules in the same way (``cli/main.py``). The function ``main`` of the module must turn
the garbage collector on again, as ``process_runtime.freeze_loaded_objects`` does.
"""

from __future__ import annotations

import gc
import importlib
import sys

from meshd.attrs_bytecode_cache import BYTECODE


def main() -> None:
    """The first argument is the module. It gets the other arguments."""
    gc.disable()
    BYTECODE.recall()
    module = importlib.import_module(sys.argv.pop(1))
    BYTECODE.keep()
    module.main()


if __name__ == "__main__":
    main()
