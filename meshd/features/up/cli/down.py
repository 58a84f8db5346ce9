"""``meshd down``."""

from __future__ import annotations

import os
from pathlib import Path

import trio

from meshd.app.project import PROCFILES, Place, find_project, link_of
from meshd.disk.locks import open_locked
from meshd.errors import UNREACHABLE, StartError
from meshd.features.up.shutdown import remove_leftovers, stop_launcher


def down() -> None:
    """Stop the `meshd up` of this project, and wait until its processes have ended.

    They stop as for Ctrl-C. It also stops a `meshd up` that runs in another terminal, and succeeds if none runs.
    """
    place = find_project(os.environ)
    directory = _directory_of(place)
    runtime = place.runtime if directory is None and place else link_of(directory or Path(), os.environ)
    was_running = runtime.exists()
    if was_running:
        runtime = runtime.resolve()
        trio.run(stop_launcher, runtime)
    if directory is not None:
        _clean_up(directory, runtime if was_running else None)
    print("the mesh and its processes have stopped" if was_running else f"`meshd up` does not run in {directory}")


def _directory_of(place: Place | None) -> Path | None:
    """The project to stop; None for that of the process that runs this command. Raises StartError."""
    if place is not None and place.directory is None:
        return None
    # As for `meshd up`, a directory with a Procfile is a project of its own, also inside another one.
    if any(Path(name).exists() for name in PROCFILES):
        return Path.cwd()
    if place is None:
        problem = "this directory is in no project of `meshd up`"
        raise StartError(f"{problem}: change to the directory of its Procfile", exit_code=UNREACHABLE)
    return place.directory


def _clean_up(directory: Path, stopped: Path | None) -> None:
    """Remove what a killed launcher has left. ``stopped`` is the runtime directory of the run, if one was found."""
    if stopped is not None and not stopped.exists():
        return
    lock = open_locked(directory)
    if lock is None:
        problem = f"`meshd up` runs in {directory}, but this command cannot stop it"
        raise StartError(f"{problem}: run it as the same user, with the same XDG_RUNTIME_DIR", exit_code=1)
    try:
        if stopped is not None:
            remove_leftovers(link_of(directory, os.environ))
    finally:
        os.close(lock)
