"""Tells a directory that is gone or unmounted from one whose files somebody has deleted.

A *volume* is a directory that can vanish without a change to the store: the store itself, the target of a link, or a
mount point. If its files were deleted, it is still the same directory. After an unmount, another one has its name.
"""

from __future__ import annotations

import fcntl
import os
import re
import sys
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from meshd.config.documents.directory import Tree
from meshd.config.documents.source import Place
from meshd.config.yaml.document import Key

MOUNTS: Final = Path("/proc/self/mounts")
FS_IOC_GETVERSION: Final = 0x80087601
"""Source: linux/fs.h, on 64-bit systems."""
_OCTAL: Final = re.compile(r"\\([0-7]{3})")


@attrs.frozen
class Volume:
    """The directory at a path. Without values, it is unknown."""

    identity: str = ""
    real_path: str = ""
    mount_point: str = ""


def find_volumes(tree: Tree, roots: Collection[str]) -> dict[str, Volume]:
    """The volumes of a reading by path."""
    mount_points = _mount_points()
    volumes = {}
    for path, (device, inode) in tree.directories.items():
        is_named = path in roots or path in tree.links
        if not is_named and path.rpartition("/")[2] not in mount_points:
            continue
        real = Path(os.path.realpath(path))
        above = (each for each in (real, *real.parents) if str(each) in mount_points.get(each.name, ()))
        mount_point = next(above, Path("/"))
        if is_named or mount_point == real:
            volumes[path] = Volume(f"{device}:{inode}:{_generation(path)}", str(real), str(mount_point))
    return volumes


def find_losses(
    before: Mapping[str, Volume],
    after: Mapping[str, Volume],
    tree: Tree,
    in_force: Collection[Place],
    present: Collection[Key | None],
) -> dict[str, str]:
    """What has happened to each lost volume.

    Args:
        before: The volumes of the published reading.
        after: Those of the new one.
        tree: The new reading.
        in_force: The published resources.
        present: The resources of the new reading.
    """
    losses: dict[str, str] = {}
    for path, old in sorted(before.items()):
        new = after.get(path)
        places = [(key, file) for key, file in in_force if is_below(file, [path])]
        if not places or is_below(path, losses) or (new is not None and new.identity == old.identity):
            continue
        if path in tree.directories:
            has_known_content = any(key in present or file in tree.files for key, file in places)
            if problem := _replacement_problem(path, old, new, tree, has_known_content=has_known_content):
                losses[path] = problem
        elif _is_gone(path, old, tree) and not all(key in present for key, _ in places):
            losses[path] = "this directory is gone"
    return losses


def _is_gone(path: str, old: Volume, tree: Tree) -> bool:
    """A link that somebody has removed is neither dangling nor unreadable."""
    return path in tree.dangling or path in tree.uncertain or old.mount_point == os.path.realpath(path)


def _replacement_problem(path: str, old: Volume, new: Volume | None, tree: Tree, *, has_known_content: bool) -> str:
    """Why another directory at a volume's path is a loss; "" if it is a new version."""
    if old.real_path not in ("", os.path.realpath(path)):
        # Somebody has pointed a link to another directory, which may have completely different files.
        has_files = any(is_below(file, [path]) for file in tree.files)
        return "" if has_files else "this directory was replaced by an empty one"
    if old.mount_point and (new is None or len(new.mount_point) < len(old.mount_point)):
        # The directory under a mount point may hold an old copy.
        return f"{old.mount_point} is no longer mounted"
    return "" if has_known_content else "this directory was unmounted or replaced, and has none of its resources"


def prefix_of(directory: str) -> str:
    """The beginning of the paths that a reading has for the files of a directory."""
    return f"{directory.rstrip('/')}/".removeprefix("./")


def is_below(path: str, directories: Iterable[str]) -> bool:
    """Whether a path of a reading is in one of these directories."""
    return path.startswith(tuple(map(prefix_of, directories)))


def _mount_points() -> dict[str, set[str]]:
    """The mount points by their last name. Only Linux lists them."""
    try:
        lines = MOUNTS.read_bytes().splitlines()
    except (FileNotFoundError, PermissionError):
        return {}
    found: dict[str, set[str]] = {}
    for line in lines:
        path = _OCTAL.sub(lambda match: chr(int(match[1], 8)), os.fsdecode(line.split(b" ")[1]))
        found.setdefault(path.rpartition("/")[2], set()).add(path)
    return found


def _generation(path: str) -> str:
    """A new directory often gets the inode of the one that was just deleted, but with another generation."""
    if sys.platform == "linux":
        with suppress(OSError):
            descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
            try:
                return fcntl.ioctl(descriptor, FS_IOC_GETVERSION, bytes(8)).hex()
            finally:
                os.close(descriptor)
    return ""
