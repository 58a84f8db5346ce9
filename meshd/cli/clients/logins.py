"""The private files in which ``meshd login`` stores credentials, one for each control plane."""

from __future__ import annotations

import json
import os
from pathlib import Path

import attrs

from meshd.app.state import state_home
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.protocol.snapshot.codec import read_json


@attrs.frozen
class Login:
    """The content of a file."""

    url: str
    trust_domain: str
    bundle: str
    secret: str = attrs.field(repr=False)


def store_login(login: Login) -> None:
    """Store a credential. It becomes the last login.

    Raises:
        ConfigError: it cannot be written.
    """
    file = _login_file(login.url)
    files.ensure_directory(file.parent)
    try:
        files.write(file, json.dumps(attrs.asdict(login)).encode())
    except OSError as error:
        raise ConfigError(f"cannot be written: {error.strerror}", origin=str(file)) from error


def log_out(url: str) -> str:
    """Delete a credential, or with "" the one of the last login. Returns its URL; "" if there is none."""
    login = find_login(url)
    return login.url if login is not None and files.remove(_login_file(login.url)) else ""


def find_login(url: str = "") -> Login | None:
    """The login at a control plane; with "" the last one."""
    candidates = (
        [_login_file(url)] if url else sorted(_logins_directory().glob("*.json"), key=modification_time, reverse=True)
    )
    for file in candidates:
        try:
            return read_json(files.read(file) or b"", Login)
        except (OSError, ConfigError):
            continue
    return None


def _logins_directory() -> Path:
    return state_home(os.environ) / "logins"


def _login_file(url: str) -> Path:
    return _logins_directory() / f"{url.removeprefix('https://').replace('/', '_')}.json"


def modification_time(file: Path) -> float:
    """When a file was written; 0 if it has just been removed."""
    try:
        return file.stat().st_mtime
    except OSError:
        return 0.0
