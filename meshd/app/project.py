"""Decides whether a command runs in a project of ``meshd up``, and finds the project's mesh.

The link to a running mesh is in the user's runtime directory. The mark of a project is in its own directory, so that
it also counts after a reboot, in a copy, and for root.

This module imports no large modules, because every command that uses a mesh loads it.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

import attrs

from meshd.app.paths import PROJECT_LINKS
from meshd.control import discovery
from meshd.disk import files
from meshd.errors import UNREACHABLE, StartError

FILE: Final = "project.json"
"""The name of the description in the runtime directory of the mesh."""
RUNTIME_VARIABLE: Final = "MESHD_RUNTIME_DIR"
STORE: Final = Path("mesh")
"""The directory of the project with its resources. Rails and other frameworks already own ``config``."""
PROCFILES: Final = ("Procfile.dev", "Procfile")
"""Where both exist, the second one is usually for production."""
RUNTIME_PREFIX: Final = "meshd-up-"
"""The beginning of the name of a mesh's runtime directory."""
MARK: Final = Path(".meshd-up")
"""The directory that ``meshd up`` leaves in a project."""
USED_RUNTIME: Final = MARK / "runtime-dir"
"""The file with the user's runtime directory at the last run."""


def link_of(directory: Path, environ: Mapping[str, str]) -> Path:
    """The link to the runtime directory of a project's mesh. All paths of one directory give the same link."""
    status = directory.stat()
    return discovery.runtime_directory(environ) / PROJECT_LINKS / f"{status.st_dev}-{status.st_ino}"


@attrs.frozen
class Place:
    """The project in which a command runs."""

    directory: Path | None
    """None if only the environment shows it, as for the processes of its mesh."""
    runtime: Path
    """The only directory in which to look for a mesh. It may not exist."""
    is_overridden: bool = False
    """Whether ``MESHD_RUNTIME_DIR`` has chosen ``runtime``, in place of the project's mesh."""

    def problem(self, alternative: str) -> str:
        """The text ``problem: hint`` for a command that finds no mesh. ``alternative``: how to name another one."""
        if self.directory is None:
            return f"the `meshd up` of this process has ended: start it again, or {alternative}"
        if self.is_overridden:
            problem = f"nothing runs in {RUNTIME_VARIABLE}={self.runtime}, and this is a project of `meshd up`"
            return f"{problem}: start `meshd up`, or {alternative}"
        start = "omit `sudo`" if os.environ.get("SUDO_USER") else "start `meshd up`"
        return (
            f"{self.directory} is a project of `meshd up`, and you do not run its mesh: {start}, change to another"
            f" directory, or {alternative}"
        )


def find_project(environ: Mapping[str, str]) -> Place | None:
    """The project that a command belongs to, whether or not its mesh runs; None outside of a project.

    The processes of a mesh have it in their environment. Other commands use the nearest project around the working
    directory.
    """
    named = discovery.runtime_directory(environ)
    if named.name.startswith(RUNTIME_PREFIX):
        return Place(None, named)
    for directory in _enclosing_directories(environ):
        # It may be closed to this user.
        with contextlib.suppress(OSError):
            link = link_of(directory, environ)
            if os.path.islink(link) and discovery.find(link) is not None:  # noqa: PTH114 - it raises nothing
                return Place(directory, link.resolve())
            if not _is_project(directory):
                continue
            if environ.get(RUNTIME_VARIABLE) and not _has_used_runtime(directory, named):
                return Place(directory, named, is_overridden=True)
            return Place(directory, link)
    return None


def find_runtime(environ: Mapping[str, str]) -> Path | None:
    """The runtime directory of the project's mesh for a new proxy or agent; None if it is not for a project.

    Raises:
        StartError: the project's mesh does not run.
    """
    place = find_project(environ)
    if place is None or place.is_overridden:
        return None
    # The processes of a Procfile start together with their control plane.
    is_starting = place.directory is None and (place.runtime / FILE).exists()
    if not is_starting and discovery.find(place.runtime) is None:
        alternative = f"name another mesh with --control or {RUNTIME_VARIABLE}"
        raise StartError(place.problem(alternative), exit_code=UNREACHABLE)
    return place.runtime


def _enclosing_directories(environ: Mapping[str, str]) -> Iterator[Path]:
    """The working directory and its parents. The shell's path follows, because a link may lead out of a project."""
    # The working directory may be deleted.
    with contextlib.suppress(OSError):
        real = Path.cwd()
        yield from (real, *real.parents)
        shown = Path(environ.get("PWD") or real)
        if shown != real and shown.is_absolute() and shown.samefile(real):
            yield from shown.parents


def _is_project(directory: Path) -> bool:
    """A Procfile alone is not enough, because deployed applications and the checkouts of pipelines have one, too."""
    if (directory / MARK).is_dir():
        return True
    if not any((directory / name).is_file() for name in PROCFILES):
        return False
    return (directory / STORE).is_dir() or _is_worktree_of_project(directory)


def _is_worktree_of_project(directory: Path) -> bool:
    """The file ``.git`` of a linked worktree has ``gitdir: MAIN/.git/worktrees/NAME`` (gitrepository-layout(5))."""
    if not (directory / ".git").is_file():
        return False
    text = os.fsdecode(files.read(directory / ".git") or b"")
    main, separator, _ = text.removeprefix("gitdir: ").rpartition("/.git/worktrees/")
    return bool(separator) and os.path.isdir(directory / main / MARK)  # noqa: PTH112 - it raises nothing


def _has_used_runtime(directory: Path, runtime: Path) -> bool:
    """Whether ``meshd up`` has run with this runtime directory. It is then the user's usual one, and names no mesh."""
    with contextlib.suppress(OSError):
        file = directory / USED_RUNTIME
        if file.is_file() and files.read(file) == os.fsencode(runtime):
            return True
    return os.path.isdir(runtime / PROJECT_LINKS)  # noqa: PTH112 - it raises nothing
