"""Reads and writes the settings of the systemd units: ``/etc/meshd`` without the store, and the changes of the units."""

from __future__ import annotations

import grp
import pwd
import stat
from collections.abc import Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath
from shutil import chown
from typing import Final

from meshd.app.control.backup.archive import Backup, Files, Permissions
from meshd.app.control.backup.directory import read_directory
from meshd.app.environment_file import parse_variables
from meshd.config.documents.files import has_suffix
from meshd.control.store.modes import PRIVATE_MODE, has_secrets
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.masking import mask_text

PATTERNS: Final = ("etc/meshd", "etc/meshd/*", "etc/systemd/system/meshd-*")
STORE: Final = "etc/meshd/store"
PROXY_PATTERNS: Final = tuple(
    f"{prefix}{name}*"
    for prefix in ("etc/meshd/", "etc/systemd/system/meshd-")
    for name in ("sidecar", "gateway", "agent")
)
SERVICE_USER: Final = "meshd"
"""The user of the systemd units."""
CONTROL_SETTINGS: Final = "etc/meshd/control.env"


def _is_setting(name: str) -> bool:
    return any(fnmatchcase(name, each) for each in PATTERNS) and not f"{name}/".startswith(f"{STORE}/")


def read_settings(root: Path) -> Files:
    """The files by their paths below ``root``, which is ``/`` outside of tests."""

    def is_wanted(path: Path) -> bool:
        name = str(path.relative_to(root))
        return _is_setting(name) or name in {"etc", "etc/systemd", "etc/systemd/system"}

    return read_directory(root, is_wanted)


def read_permissions(root: Path, settings: Files) -> dict[str, Permissions]:
    """The permissions of these files and of their directories."""
    permissions = {}
    directories = {str(parent) for file in settings for parent in Path(file).parents}
    for name in filter(_is_setting, {*settings, *directories}):
        status = (root / name).stat()
        group = str(status.st_gid)
        with suppress(KeyError):
            group = grp.getgrgid(status.st_gid).gr_name
        permissions[name] = Permissions(files.user_name(status.st_uid), group, stat.S_IMODE(status.st_mode))
    return permissions


def select_settings(backup: Backup, *, proxies: bool) -> Files:
    """The settings to restore. ``proxies``: also those of sidecars, gateways and the node agent.

    Raises:
        ConfigError: the backup has a file for another place.
    """
    for name in backup.settings:
        if not _is_setting(name) or name not in backup.permissions:
            raise ConfigError(f"the backup is damaged: /{name} is not a file of meshd")
    return {
        name: data
        for name, data in backup.settings.items()
        if proxies or not any(fnmatchcase(name, each) for each in PROXY_PATTERNS)
    }


def is_placeholder(name: str, data: bytes) -> bool:
    """Whether a file sets nothing, as those of a new installation."""
    return name.endswith(".env") and not parse_variables(data.decode("utf-8", "replace"))


def store_variables(settings: Files) -> dict[str, str]:
    """The variables with which the unit of the control plane reaches its store."""
    variables = parse_variables(settings.get(CONTROL_SETTINGS, b"").decode("utf-8", "replace"))
    return {name: value for name, value in variables.items() if name.startswith(("ETCDCTL_", "KUBECONFIG"))}


def private_permissions(settings: Files, permissions: Mapping[str, Permissions]) -> dict[str, Permissions]:
    """The same, but files with secrets are closed to other users. Only systemd reads the variables, as root."""
    result = dict(permissions)
    for name, data in settings.items():
        if not permissions[name].mode & stat.S_IRWXO:
            continue
        if has_suffix(name):
            is_secret = has_secrets(data)
        else:
            lines = (line for line in data.decode("utf-8", "replace").splitlines() if not line.startswith("#"))
            text = "\n".join(lines)
            is_secret = mask_text(text) != text
        if is_secret:
            is_for_systemd = name.endswith(".env") or name.startswith("etc/systemd/")
            user = permissions[name].user if is_for_systemd else SERVICE_USER
            result[name] = Permissions(user, permissions[name].group, PRIVATE_MODE)
    return result


def write_settings(root: Path, settings: Files, permissions: Mapping[str, Permissions]) -> None:
    """Write files, and create their directories. Owners that this machine does not know become root."""
    for name, data in settings.items():
        for parent in map(str, reversed(PurePosixPath(name).parents)):
            if not (root / parent).exists():
                (root / parent).mkdir(mode=0o700)
                _set_permissions(root / parent, permissions.get(parent, Permissions("root", "root", 0o755)))
        staged = files.write_temporary(root / name, data)
        _set_permissions(staged, permissions[name])
        staged.replace(root / name)


def _set_permissions(path: Path, permissions: Permissions) -> None:
    with suppress(KeyError, PermissionError):
        chown(path, user=pwd.getpwnam(permissions.user).pw_uid)
    with suppress(KeyError, PermissionError):
        chown(path, group=grp.getgrnam(permissions.group).gr_gid)
    path.chmod(permissions.mode & 0o777)
