"""Runs ``meshd`` with a directory ``disk`` whose changes wait while the file ``stalled`` exists.

While the file ``watched`` exists, each change that the event loop makes itself prints a traceback.
"""

import os
import runpy
import sys
import threading
import time
import traceback
from pathlib import Path

from meshd.disk import deadlines

HOME = Path.cwd()
EVENTS = {f"os.{name}" for name in ("rename", "remove", "mkdir", "rmdir", "link", "utime", "chmod", "truncate")}


def change(target):
    if isinstance(target, int):
        target = os.path.realpath(f"/proc/self/fd/{target}")
    if os.fsdecode(target).startswith(str(HOME / "disk")):
        if threading.current_thread() is threading.main_thread() and (HOME / "watched").exists():
            sys.stderr.write("".join(["Traceback of a write in the event loop:\n", *traceback.format_stack(limit=8)]))
        while (HOME / "stalled").exists():
            time.sleep(0.05)


def on_event(event, arguments):
    is_open = event == "open" and not isinstance(arguments[0], int) and arguments[2] & (os.O_WRONLY | os.O_RDWR)
    if is_open or event in EVENTS:
        change(arguments[0])


def watched(function):
    return lambda descriptor, *arguments: change(descriptor) or function(descriptor, *arguments)


if __name__ == "__main__":
    sys.addaudithook(on_event)
    for name in ("write", "pwrite", "fsync", "fdatasync"):
        setattr(os, name, watched(getattr(os, name)))
    deadlines.WRITE_TIMEOUT = 4.0
    del sys.argv[1:3]
    runpy.run_module("meshd", run_name="__main__")
