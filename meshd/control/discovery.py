"""How a proxy finds a control plane of the same user on the same machine without a flag: a private file with its address, roots and join secret.

A control plane writes a descriptor file that only its user can read. The file contains its address, the roots to
trust, and a join secret that can be used repeatedly, but only from loopback. A process that can read the file belongs
to the user, so the secret allows it to join as any workload. The control plane removes the file when it stops. After
a crash, other processes ignore the file, because the process in it no longer exists.

This module imports no large modules, because every sidecar uses it at its start, also without a control plane.
"""

from __future__ import annotations

import hmac
import json
import logging
import os
import re
import secrets
from collections.abc import Mapping
from functools import cache
from pathlib import Path

import attrs

from meshd.disk import files
from meshd.errors import ConfigError
from meshd.protocol.snapshot.codec import read_json

log = logging.getLogger(__name__)


FILE = "control.json"
JOIN_FILE = "local-secret"
_SECRET = re.compile(r"local\.[A-Za-z0-9_-]{32,64}")
MAX_DESCRIPTOR_SIZE = 512 * 1024


@attrs.frozen
class LocalDescriptor:
    """The information that a control plane gives to its user's other processes."""

    url: str
    """``https://127.0.0.1:15012``."""
    trust_domain: str
    bundle: str
    """The roots to trust, PEM."""
    secret: str = attrs.field(repr=False)
    """The join secret. It also allows its holder to read ``/v1/nodes``."""
    pid: int
    started: str = ""
    """When the process ``pid`` started, in the kernel's ticks. The system may use a process ID again."""
    console: str = ""
    """The address of the console and debug port, "" if there is none."""
    state: str = ""
    """Its state directory, in which `meshd token` creates tokens."""


def console_secret(join_secret: str) -> str:
    """The owner's secret for the console (``net/access.py``). It is the same after a restart, and cannot join a mesh."""
    return hmac.digest(join_secret.encode(), b"console", "sha256")[:16].hex()


def console_link(address: str, join_secret: str) -> str:
    """The address of the console with the owner's secret. A browser sends no fragment, so no log of a proxy has it."""
    return f"http://{address}/#owner={console_secret(join_secret)}"


def make_secret() -> str:
    """Create a join secret."""
    return "local." + secrets.token_urlsafe(32)


def ensure_secret(state: Path) -> str:
    """Return the join secret of the control planes with this state directory. The first one creates it.

    The secret stays valid when the control plane stops. A proxy whose certificate expired in the meantime can then
    use the same secret to get a new one.

    Raises:
        ConfigError: it cannot be read or stored.
    """
    path = state / JOIN_FILE
    try:
        files.create(path, make_secret().encode())
        return parse_secret(files.read(path) or b"")
    except OSError as error:
        raise ConfigError(f"the join secret cannot be read or written: {error.strerror}", origin=str(path)) from error
    except ValueError as error:
        raise ConfigError(f"{error}: remove it, and the control plane creates a new one", origin=str(path)) from error


def parse_secret(data: bytes) -> str:
    """Return the join secret in the content of its file. Raises ValueError."""
    secret = data.decode("ascii", "replace")
    if not _SECRET.fullmatch(secret):
        raise ValueError("the file contains no join secret")
    return secret


def make_descriptor(
    url: str, trust_domain: str, bundle: str, secret: str, *, console: str = "", state: str = ""
) -> LocalDescriptor:
    """Create the descriptor of this process."""
    pid = os.getpid()
    return LocalDescriptor(url, trust_domain, bundle, secret, pid, _process_start_time(pid), console, state)


def runtime_directory(environ: Mapping[str, str]) -> Path:
    """Return the directory of this user's descriptors.

    It is ``MESHD_RUNTIME_DIR``, ``$XDG_RUNTIME_DIR/meshd`` or ``~/.local/state/meshd``.
    """
    if configured := environ.get("MESHD_RUNTIME_DIR"):
        return Path(configured)
    if runtime := environ.get("XDG_RUNTIME_DIR"):
        return Path(runtime) / "meshd"
    if state := environ.get("XDG_STATE_HOME"):
        return Path(state) / "meshd"
    try:
        return Path(environ.get("HOME") or "~").expanduser() / ".local/state/meshd"
    except RuntimeError:
        # The user has no home directory, as in many containers.
        return Path("/var/lib/meshd")


def write(directory: Path, descriptor: LocalDescriptor) -> bool:
    """Publish a descriptor.

    Returns:
        False if another running control plane of this user is already published here. Its descriptor stays.

    Raises:
        ConfigError: the directory cannot be made private or written.
    """
    files.ensure_directory(directory)
    other = find(directory)
    if other is not None and other.pid != descriptor.pid:
        return False
    try:
        files.write(directory / FILE, json.dumps(attrs.asdict(descriptor)).encode())
    except OSError as error:
        raise ConfigError(f"the file cannot be written: {error.strerror}", origin=str(directory / FILE)) from error
    return True


def find(directory: Path) -> LocalDescriptor | None:
    """Return the running control plane that is published here, if there is one.

    Files that another user could have written are ignored, and so are the files of processes that no longer exist.
    """
    path = directory / FILE
    try:
        status = path.lstat()
        data = files.read(path, limit=MAX_DESCRIPTOR_SIZE)
    except PermissionError:
        _report_ignored(path, files.permission_problem(path))
        return None
    except OSError:
        return None
    if data is None:
        return None
    if status.st_uid != os.geteuid() or status.st_mode & 0o077:
        _report_ignored(path, "other users can read or write it")
        return None
    descriptor = _parse_descriptor(data)
    if descriptor is None:
        _report_ignored(path, "its content is invalid")
        return None
    return descriptor if _is_running(descriptor) else None


def find_running(environ: Mapping[str, str]) -> LocalDescriptor | None:
    """Return the control plane that is published in this user's runtime directory, if there is one."""
    return find(runtime_directory(environ))


@cache
def _report_ignored(path: Path, reason: str) -> None:
    """Log once why a file is ignored. A sidecar without a control plane reads the file every second."""
    log.warning("the file of your control plane on this machine is ignored: %s", reason, extra={"file": str(path)})


def remove(directory: Path, descriptor: LocalDescriptor) -> None:
    """Remove a descriptor, unless another control plane has replaced it."""
    try:
        data = files.read(directory / FILE, limit=MAX_DESCRIPTOR_SIZE)
        if data is not None and _parse_descriptor(data) == descriptor:
            files.remove(directory / FILE)
    except OSError as error:
        log.warning(
            "the control plane's discovery file cannot be removed",
            extra={"file": str(directory / FILE), "error": error.strerror},
        )


def _parse_descriptor(data: bytes) -> LocalDescriptor | None:
    try:
        return read_json(data, LocalDescriptor)
    except ConfigError:
        return None


def _is_running(descriptor: LocalDescriptor) -> bool:
    if descriptor.pid <= 0:
        return False
    try:
        os.kill(descriptor.pid, 0)
    except OSError:
        # The process no longer exists, or its ID now belongs to a process of another user.
        return False
    return not descriptor.started or _process_start_time(descriptor.pid) in ("", descriptor.started)


def _process_start_time(pid: int) -> str:
    try:
        # After the last ")" of the name, the 20th field is the start time (proc(5), field 22).
        # qemu invents /proc/PID/stat for the process itself, but not the file of its main thread.
        return Path(f"/proc/{pid}/task/{pid}/stat").read_text().rpartition(")")[2].split()[19]
    except (OSError, IndexError):
        return ""
