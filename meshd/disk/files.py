"""Reads and writes private files: only their user can read them, and a crash never leaves a partly written file.

All keys, tokens, certificates and stored configurations use this module. Directories have the mode 0700, and files
0600. A file gets its name only after it is complete and flushed (temporary file, ``fsync``, ``rename``), so that the
old content stays after a crash or with a full disk. The functions block, at most as long as ``disk/deadlines.py`` allows.
"""

from __future__ import annotations

import contextlib
import errno
import os
import pwd
import re
import secrets
import stat
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path

from meshd.disk.deadlines import DISKS, DiskStalled
from meshd.errors import DirectoryError, describe_os_error
from meshd.units import MIB

MAX_FILE_SIZE = 4 * MIB
"""The largest file that is read (the stored manifest of a large mesh is below 1 MiB)."""

MAX_SEPARATE_WRITES = 8
"""Up to this number, files are written and flushed one by one."""
_TEMPORARY = re.compile(r"\..+\.([0-9]{1,9})\.[0-9a-f]{8}")
"""The name of an unfinished file, with the ID of its process."""
SET_ASIDE_PATTERN = ".*.unreadable"
"""The names that ``set_aside`` gives. They are hidden, so no reader, replica or backup takes them for state."""


def ensure_directory(path: Path) -> Path:
    """Create a directory that only its owner can access, and its missing parents with the same mode (as XDG requires).

    If an empty directory is open to others, its mode is corrected. If it has content, the owner must decide, because
    it may be a common directory such as ``/tmp``. Unfinished files of killed processes are deleted.

    Raises:
        DirectoryError: it cannot be created, is not a directory, belongs to another user, or is open to others.
    """
    try:
        # ``parents=True`` would leave the parents open to others, and one of them may become a private directory later.
        for missing in reversed([parent for parent in path.parents if not parent.exists()]):
            make_directory(missing)
        make_directory(path)
        status = path.stat()
        if status.st_uid != os.geteuid():
            raise DirectoryError(
                f"the directory belongs to the user {status.st_uid}, not to you: choose another directory",
                origin=str(path),
            )
        if _is_opened_by_kubelet(status):
            _make_private(path)
        elif status.st_mode & 0o077:
            if next(path.iterdir(), None) is not None:
                mode = stat.S_IMODE(status.st_mode)
                raise DirectoryError(
                    f"other users can access the directory (mode {mode:o}), and it is not empty: choose another "
                    f"one, or run chmod 700 {path}",
                    origin=str(path),
                )
            path.chmod(0o700)
        delete_unfinished_files(path)
    except PermissionError as error:
        raise DirectoryError(
            f"the directory cannot be used as a private directory: {permission_problem(path)}", origin=str(path)
        ) from error
    except OSError as error:
        raise DirectoryError(
            f"the directory cannot be used as a private directory: {error.strerror}", origin=str(path)
        ) from error
    return path


def make_directory(path: Path) -> None:
    """Create one private directory, unless it exists. Raises OSError."""
    if not path.is_dir():
        DISKS.change(path.parent, lambda: path.mkdir(mode=0o700, exist_ok=True))


def _is_opened_by_kubelet(status: os.stat_result) -> bool:
    """Whether a private directory has the mode that the kubelet gives a volume at each mount (``fsGroup``).

    Outside of a pod, a directory of another group than the user's own may be shared on purpose.
    """
    is_own_group = status.st_gid == os.getegid() or "KUBERNETES_SERVICE_HOST" in os.environ
    return stat.S_IMODE(status.st_mode) == 0o2770 and is_own_group


def _make_private(directory: Path) -> None:
    """Take all rights from the group. The directory itself is the last, so that the next start finishes this work."""
    for path in (*directory.rglob("*"), directory):
        status = path.lstat()
        if status.st_uid == os.geteuid() and not stat.S_ISLNK(status.st_mode):
            path.chmod(status.st_mode & 0o700)


def permission_problem(path: Path) -> str:
    """Return why this user has no access to a path, with the solution."""
    # The system does not report anything below a closed directory. So the last visible part of the path is closed.
    absolute = path.absolute()
    closed = next(each for each in (absolute, *absolute.parents) if _is_visible(each))
    status = closed.stat()
    mode = f"{stat.S_IMODE(status.st_mode):o}"
    if status.st_uid == os.geteuid():
        return f"permission denied: {closed} has the mode {mode}; run `chmod u+rwX {closed}`"
    owner = user_name(status.st_uid)
    return (
        f"permission denied for the user {user_name(os.geteuid())}: {closed} belongs to {owner} and has the mode {mode}; "
        f"run meshd as {owner}, or choose another directory"
    )


def _is_visible(path: Path) -> bool:
    try:
        return path.exists()
    except PermissionError:
        return False


def user_name(number: int) -> str:
    """Return the name of a user, or the number if the system has no name for it."""
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return str(number)


def write(path: Path, data: bytes, *, flush: bool = True) -> None:
    """Replace a file's content atomically. ``flush``: whether to wait until it is on disk.

    Raises:
        OSError: the disk is full, read-only, ...; the old content stays.
    """
    temporary = write_temporary(path, data, flush=flush)
    try:
        DISKS.change(path.parent, lambda: temporary.replace(path))
    except OSError:
        _unlink(temporary)
        raise
    if flush:
        flush_directory(path.parent)


def write_if_changed(path: Path, data: bytes) -> None:
    """The same, but it succeeds on a full disk if the file has this content."""
    with contextlib.suppress(OSError):
        if read(path, limit=len(data)) == data:
            return
    write(path, data)


def is_disk_full(error: OSError) -> bool:
    """Whether a write has failed for lack of space or quota."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


def write_all(directory: Path, files: Mapping[str, bytes]) -> None:
    """Replace files by their paths below a directory, each atomically. Their directories must exist.

    Raises:
        OSError: as for ``write``; some files may be written.
    """
    if len(files) <= MAX_SEPARATE_WRITES:
        for name, data in files.items():
            write(directory / name, data)
        return
    # Flushing each of thousands of files takes minutes; flushing all together takes a second.
    written: dict[str, Path] = {}
    try:
        for name, data in files.items():
            written[name] = write_temporary(directory / name, data, flush=False)
        flush_together(written.values())
        for name in files:
            DISKS.change(directory, partial(written[name].replace, directory / name))
            del written[name]
    finally:
        for temporary in written.values():
            _unlink(temporary)
    for parent in _parents(files):
        flush_directory(directory / parent)


def write_tree(directory: Path, files: Mapping[str, bytes]) -> None:
    """``write_all`` that creates the private directories of the files.

    Raises:
        DirectoryError: a file or directory cannot be written.
    """
    parents = _parents(files)
    for parent in sorted(parents):
        ensure_directory(directory / parent)
    try:
        write_all(directory, files)
        for ancestor in {ancestor for parent in parents for ancestor in Path(parent).parents}:
            flush_directory(directory / ancestor)
    except OSError as error:
        raise DirectoryError(describe_os_error(error), origin=str(directory)) from error


def _parents(names: Iterable[str]) -> set[str]:
    return {name.rpartition("/")[0] for name in names}


def create(path: Path, data: bytes) -> bool:
    """Create a new file, atomically and complete. If several callers (in any process) try this, one succeeds.

    Returns:
        False if the file already exists.
    """
    if os.path.lexists(path):
        # This result needs no space on the disk.
        return False
    temporary = write_temporary(path, data)
    try:
        DISKS.change(path.parent, lambda: os.link(temporary, path))
    except FileExistsError:
        return False
    finally:
        _unlink(temporary)
    flush_directory(path.parent)
    return True


def read(path: Path, *, limit: int = MAX_FILE_SIZE) -> bytes | None:
    """Return a file's content, None if it does not exist.

    Raises:
        OSError: it cannot be read, or is larger than ``limit`` bytes.
    """
    try:
        with path.open("rb") as file:
            data = file.read(limit + 1)
    except (FileNotFoundError, NotADirectoryError):
        return None
    if len(data) > limit:
        raise OSError(f"{path} is larger than {limit} bytes")
    return data


def stamp(path: Path) -> tuple[int, ...]:
    """Return a value that changes whenever the file changes; () if the file cannot be found."""
    try:
        status = path.stat()
    except OSError:
        return ()
    return status.st_mtime_ns, status.st_size, status.st_ino


def remove(path: Path) -> bool:
    """Delete a file. Return False if it does not exist."""
    try:
        DISKS.change(path.parent, path.unlink)
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


def set_aside(path: Path) -> Path:
    """Rename an unreadable file, so that a new one does not overwrite it. Return its new path. Raises OSError."""
    new_path = path.with_name(f".{path.name}.{secrets.token_hex(4)}.unreadable")
    DISKS.change(path.parent, lambda: path.rename(new_path))
    return new_path


def touch(path: Path, now: float) -> None:
    """Set the timestamps of a file. Raises OSError."""
    DISKS.change(path.parent, lambda: os.utime(path, (now, now)))


def temporary_path(path: Path) -> Path:
    """Return a new hidden name beside a file, which ``delete_unfinished_files`` recognizes."""
    return path.with_name(f".{path.name}.{os.getpid()}.{secrets.token_hex(4)}")


def write_temporary(path: Path, data: bytes, *, flush: bool = True, mode: int = 0o600) -> Path:
    """Write the new content into a hidden file beside the old one. ``rename`` then replaces the old one.

    Args:
        path: The file.
        data: Its new content.
        flush: Whether to wait until the data is on disk.
        mode: The permissions, reduced by the umask.

    Raises:
        OSError: the disk rejected the write. The hidden file is removed.
    """
    temporary = temporary_path(path)
    write_new = partial(_write_new, temporary, data, mode, flush=flush)
    DISKS.change(path.parent, write_new, undo=lambda _: temporary.unlink())
    return temporary


def _write_new(temporary: Path, data: bytes, mode: int, *, flush: bool) -> None:
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            if flush:
                os.fsync(file.fileno())
    except BaseException:
        _unlink(temporary)
        raise


def delete_unfinished_files(directory: Path) -> None:
    """Delete the unfinished files of killed processes in a directory."""
    for path in directory.glob(".*"):
        match = _TEMPORARY.fullmatch(path.name)
        if match and not _is_alive(int(match[1])):
            _unlink(path)


def _is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except OSError:
        pass
    return True


def _unlink(path: Path) -> None:
    with contextlib.suppress(OSError):
        DISKS.change(path.parent, path.unlink)


def flush_together(paths: Iterable[Path]) -> None:
    """Wait until many files are on disk, with one call for each of their file systems.

    Raises:
        OSError: the file system could not write them.
    """
    for path in {path.stat().st_dev: path for path in paths}.values():
        sync_file_system(path)


def sync_file_system(path: Path) -> None:
    """``os.sync`` would also wait for unrelated mounts, and reports no error."""
    # Loaded only when needed, because it takes a megabyte.
    import ctypes

    syncfs = getattr(ctypes.CDLL(None, use_errno=True), "syncfs", None)
    if syncfs is None:
        os.sync()
        return
    with path.open("rb") as file:
        if syncfs(file.fileno()) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(path))


def flush_directory(path: Path) -> None:
    """Wait until the names of a directory's files are on disk."""
    # Readers already see the change, so it has not failed. Later changes fail until the flush has ended.
    with contextlib.suppress(DiskStalled):
        DISKS.change(path, lambda: _flush_directory(path))


def _flush_directory(path: Path) -> None:
    # The rename must also survive a power failure. Some file systems do not support this.
    with contextlib.suppress(OSError):
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
