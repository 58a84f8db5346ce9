"""The first code of the single file (its ``__main__.py``): selects the directory for the unpacked modules.

At its first start, the file unpacks itself into ``~/.shiv``. This takes some seconds, so it prints a line. Users
without a home directory get another directory. ``SHIV_ROOT`` selects one explicitly.

It must also run with old versions of Python, to report them.
"""

from __future__ import annotations

import json
import os
import stat
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

OLDEST = (3, 11)
MACHINE = ""
"""The type of processor for which the file has libraries. The build sets it."""
MOMENT = 0.5
"""Seconds of silence before the line."""
WEEK = 7 * 86400
TEMPORARY = (Path("/var/tmp"), Path(tempfile.gettempdir()))  # noqa: S108 - only with a private directory inside


def is_usable(directory: Path) -> bool:
    """Whether this user can write a directory. Other users must not be able to replace our modules in it."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        found = directory.lstat()
    except OSError:
        return False
    is_own = stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & stat.S_IWOTH
    return is_own and os.access(directory, os.W_OK | os.X_OK)


def choose(directories: Iterable[Path]) -> Path | None:
    """The first usable directory. One that is mounted with noexec is the last choice: no C code loads from there."""
    last_choice = None
    for directory in filter(is_usable, directories):
        if not os.statvfs(directory).f_flag & os.ST_NOEXEC:
            return directory
        last_choice = last_choice or directory
    return last_choice


def candidates() -> Iterator[Path]:
    """The possible directories, in order."""
    home = Path(os.path.expanduser("~"))  # noqa: PTH111 - Path.expanduser fails for users without a home directory
    if home.is_absolute() and home.is_dir():
        yield home / ".shiv"
    # systemd sets the second one for a service with its own directory.
    for name in ("XDG_CACHE_HOME", "CACHE_DIRECTORY"):
        if os.environ.get(name):
            yield Path(os.environ[name].partition(":")[0], "meshd-program")
    for directory in TEMPORARY:
        yield directory / f"meshd-program-{os.geteuid()}"


def keep(place: Path) -> None:
    """Make the files of a temporary directory new again, because systems delete old files there."""
    if time.time() - place.stat().st_mtime > WEEK:  # noqa: TID251 - file times are those of the system
        for path in (*place.rglob("*"), place):
            os.utime(path)


def unpacked(root: Path, loader: Any) -> Path:
    """The directory of the modules, after this file has unpacked itself."""
    build = json.loads(loader.get_data("environment.json"))["build_id"]
    return root / f"{Path(sys.argv[0]).resolve().name}_{build}"


def announce(place: Path) -> None:
    """Print a line if the modules are not unpacked after a moment."""

    def tell() -> None:
        if not place.exists():
            line = f"meshd: unpacking this program into {place}; only the first start takes this long"
            print(line, file=sys.stderr, flush=True)

    timer = threading.Timer(MOMENT, tell)
    timer.daemon = True
    timer.start()


def main(loader: Any) -> None:
    """Select a directory, and start."""
    if sys.version_info < OLDEST:
        sys.exit(f"meshd: needs Python 3.11 or newer, and {sys.executable} is {sys.version.split()[0]}")
    if MACHINE not in {"", os.uname().machine}:
        sys.exit(f"meshd: this file is for {MACHINE}, and this machine has {os.uname().machine}: get the file for it")
    given = os.environ.get("SHIV_ROOT")
    root = Path(given).expanduser() if given else choose(candidates())
    if root is None:
        sys.exit("meshd: there is no directory to unpack this program: set SHIV_ROOT to one that you can write")
    os.environ["SHIV_ROOT"] = str(root)
    place = unpacked(root, loader)
    if not place.exists():
        announce(place)
    elif root.parent in TEMPORARY:
        keep(place)
    # shiv's part of the file unpacks the modules, and starts the program.
    import _bootstrap  # type: ignore[import-not-found]

    try:
        _bootstrap.bootstrap()
    except OSError as error:
        if place.exists():
            raise
        sys.exit(f"meshd: this program cannot be unpacked into {root} (SHIV_ROOT selects another directory): {error}")


if __name__ == "__main__":
    main(__loader__)
