"""Loads the module of a child process quickly, and runs it: ``python -m meshd.app.process.launcher MODULE ...``.

The command ``meshd`` loads its modules in the same way (``cli/main.py``). The function ``main`` of the module must turn
the garbage collector on again, as ``runtime.freeze_loaded_objects`` does.
"""

from __future__ import annotations

import gc
import importlib
import sys

from meshd.errors import MeshdError
from meshd.features import load_part
from meshd.internals.bytecode import BYTECODE

LAZY_FLAG = "--lazy"
"""Before the module: its start matters more than its memory and its first responses, as for a short command."""
DOCKER_PROGRAMS = {
    "meshd.app.docker.program": "proxy",
    "meshd.app.docker.cleaner": "cleaner",
}
"""An agent starts these in an image that may have another release (``--proxy-image``), so their names never change."""


def main() -> None:
    """The first argument is the module. It gets the other arguments."""
    gc.disable()
    is_lazy = sys.argv[1] == LAZY_FLAG
    name = sys.argv[1 + is_lazy]
    del sys.argv[1 : 2 + is_lazy]
    try:
        BYTECODE.recall(collects=not is_lazy)
        if is_lazy:
            from meshd.internals.classes import defer_classes

            defer_classes()
        module = (
            load_part("docker", DOCKER_PROGRAMS[name]) if name in DOCKER_PROGRAMS else importlib.import_module(name)
        )
        BYTECODE.keep()
        module.main()
    except MeshdError as error:
        sys.exit(f"meshd: {error}")
    except Exception as error:  # noqa: BLE001 - the report has the traceback
        from meshd.app.process.crash import exit_with_report

        exit_with_report(f"the process {name}", error)


if __name__ == "__main__":
    main()
