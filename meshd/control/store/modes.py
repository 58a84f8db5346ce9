"""Decides who can read the files that meshd writes into a store. The functions block.

A file with a secret has the mode 600. The control plane writes it, or a command that runs as its user, so it can read
the file. Three rules keep it readable for the people who work with the store:

- Root gives a file to its previous owner, or else to the owner of its directory. Another writer adds that user, or
  else the owner of the store, to the file's ACL.
- A file that is already closed to other users keeps its mode and its group.
- In a directory with the setgid bit, as in a shared Git repository, the group keeps its access.
"""

from __future__ import annotations

import logging
import os
import stat
import struct
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from meshd.config.documents.files import is_config_name
from meshd.config.model.discovery.endpoints import ENDPOINT_KINDS
from meshd.config.yaml.parser import read_values
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.masking import mask_text, secrets_in

log = logging.getLogger(__name__)

PRIVATE_MODE: Final = 0o600
DEFAULT_MODE: Final = 0o666
"""The umask reduces it."""
_GROUP_ACCESS: Final = 0o060

# Source: linux/posix_acl_xattr.h and linux/posix_acl.h.
_ACL_ATTRIBUTE: Final = "system.posix_acl_access"
_ACL_VERSION: Final = 2
_OWNER, _NAMED_USER, _GROUP, _MASK, _OTHERS = 0x01, 0x02, 0x04, 0x10, 0x20
_NO_ID: Final = 0xFFFFFFFF
_READ_WRITE: Final = 6


def has_secrets(text: bytes) -> bool:
    """Whether a text has a secret. One that cannot be read may have one."""
    try:
        values = read_values(text)
    except ConfigError:
        return True
    comments = "\n".join(line.partition("#")[2] for line in text.decode(errors="replace").splitlines() if "#" in line)
    return bool(secrets_in(values)) or mask_text(comments) != comments


def write_staged(file: Path, text: bytes, root: Path, *, flush: bool = True) -> Path:
    """Write the next content of a file in the store ``root`` under a hidden name, with its final permissions.

    Raises:
        OSError: it cannot be written. The hidden file is removed.
    """
    try:
        old = file.stat()
    except FileNotFoundError:
        old = None
    is_private = has_secrets(text)
    mode = DEFAULT_MODE if old is None and not is_private else PRIVATE_MODE
    staged = files.write_temporary(file, text, flush=flush, mode=mode)
    try:
        owner = old or file.parent.stat()
        _give_to(staged, owner)
        if old is not None and not (is_private and old.st_mode & stat.S_IRWXO):
            _copy_permissions(file, old, staged)
        elif is_private:
            staged.chmod(_private_mode(file.parent))
        if not staged.stat().st_mode & stat.S_IROTH:
            _admit(staged, root.stat().st_uid if owner.st_uid == os.geteuid() else owner.st_uid)
    except OSError:
        with suppress(OSError):
            staged.unlink()
        raise
    return staged


def make_directories(directory: Path) -> None:
    """Create a directory and its parents. Those of root get the owner of their parent. Raises OSError."""
    if directory.exists():
        return
    for missing in reversed([path for path in (directory, *directory.parents) if not path.exists()]):
        missing.mkdir(exist_ok=True)
        _give_to(missing, missing.parent.stat())


def close_files(directory: Path, root: Path) -> None:
    """Close the files with secrets in meshd's own directory of a store, if all users can read them."""
    for parent, _, names in os.walk(directory):
        for name in names:
            # Most files of a large store are instances, and each start would parse them twice.
            if not is_config_name(name) or name.partition("-")[0] in ENDPOINT_KINDS:
                continue
            file = Path(parent, name)
            # A read-only mount, or a file of another user, is not meshd's to change.
            with suppress(OSError):
                status = file.lstat()
                is_open = stat.S_ISREG(status.st_mode) and status.st_mode & stat.S_IROTH
                if is_open and status.st_uid == os.geteuid() and has_secrets(files.read(file) or b""):
                    file.chmod(_private_mode(file.parent))
                    _admit(file, root.stat().st_uid)
                    log.info("a file with a secret was closed to other users", extra={"file": str(file)})


def _private_mode(directory: Path) -> int:
    mode = directory.stat().st_mode
    if mode & stat.S_ISGID:
        return PRIVATE_MODE | (mode & _GROUP_ACCESS)
    return PRIVATE_MODE


def _give_to(path: Path, owner: os.stat_result) -> None:
    # Root in a container may lack the capability, and some file systems have no owners.
    if os.geteuid() == 0:
        with suppress(OSError):
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def _copy_permissions(file: Path, old: os.stat_result, staged: Path) -> None:
    with suppress(OSError):
        os.chown(staged, -1, old.st_gid, follow_symlinks=False)
    staged.chmod(stat.S_IMODE(old.st_mode))
    if sys.platform == "linux":
        with suppress(OSError):
            os.setxattr(staged, _ACL_ATTRIBUTE, os.getxattr(file, _ACL_ATTRIBUTE), follow_symlinks=False)


def _admit(file: Path, user: int) -> None:
    """Let one more user read and write a file, if its file system has ACLs, and it has none yet."""
    status = file.stat()
    if sys.platform == "linux" and user not in (0, status.st_uid):
        with suppress(OSError):
            if _ACL_ATTRIBUTE not in os.listxattr(file):
                os.setxattr(file, _ACL_ATTRIBUTE, _acl_with(user, status.st_mode), follow_symlinks=False)


def _acl_with(user: int, mode: int) -> bytes:
    entries = (
        (_OWNER, _READ_WRITE, _NO_ID),
        (_NAMED_USER, _READ_WRITE, user),
        (_GROUP, (mode & _GROUP_ACCESS) >> 3, _NO_ID),
        (_MASK, _READ_WRITE, _NO_ID),
        (_OTHERS, 0, _NO_ID),
    )
    return struct.pack("<I", _ACL_VERSION) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
