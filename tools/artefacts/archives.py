"""Archives with the same bytes for the same contents: sorted, with one time, and with fixed owners and modes."""

from __future__ import annotations

import gzip
import io
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import attrs


@attrs.frozen
class Member:
    """One file, directory or symbolic link of an archive."""

    name: str
    """The path in the archive, without a slash at either end."""
    data: bytes | Path | None = None
    """The contents, or the file that has them. None: a directory, or a link."""
    mode: int = 0o644
    link: str | None = None
    """The target of a symbolic link."""
    owner: int = 0
    """The number of the user and of the group."""


def directory(name: str, mode: int = 0o755, owner: int = 0) -> Member:
    """A directory. Archives need one only if it is empty, or if its owner or mode is special."""
    return Member(name, mode=mode, owner=owner)


def files_below(root: Path, prefix: str) -> Iterator[Member]:
    """All files and links below a directory, with the modes 644 and 755."""
    for path in sorted(root.rglob("*")):
        name = f"{prefix}/{path.relative_to(root)}"
        if path.is_symlink():
            yield Member(name, link=str(path.readlink()))
        elif path.is_file():
            yield Member(name, path, 0o755 if path.stat().st_mode & 0o100 else 0o644)


def tar(members: Iterable[Member], time: int, *, prefix: str = "") -> bytes:
    """A tar archive. It also contains the parent directories of all members.

    Args:
        members: The contents, in any order.
        time: The modification time of all members.
        prefix: In front of every name, for example ``./``.
    """
    known = {member.name: member for member in members}
    for name in list(known):
        for parent in Path(name).parents:
            if str(parent) != ".":
                known.setdefault(str(parent), directory(str(parent)))
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.GNU_FORMAT) as archive:
        # A directory comes before its contents.
        for _, member in sorted(known.items(), key=lambda item: Path(item[0]).parts):
            _add(archive, member, time, prefix)
    return buffer.getvalue()


def _add(archive: tarfile.TarFile, member: Member, time: int, prefix: str) -> None:
    info = tarfile.TarInfo(f"{prefix}{member.name}")
    info.mode, info.mtime, info.uid, info.gid = member.mode, time, member.owner, member.owner
    if member.link is not None:
        info.type, info.linkname, info.mode = tarfile.SYMTYPE, member.link, 0o777
        archive.addfile(info)
    elif member.data is None:
        info.type = tarfile.DIRTYPE
        archive.addfile(info)
    else:
        data = member.data if isinstance(member.data, bytes) else member.data.read_bytes()
        info.size = len(data)
        archive.addfile(info, io.BytesIO(data))


def gzipped(data: bytes) -> bytes:
    """The data, compressed. The header contains no time and no name."""
    return gzip.compress(data, compresslevel=6, mtime=0)
