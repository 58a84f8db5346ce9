"""How commands find a control plane's state directory, and change it.

A change is replicated to the other control planes, and written to the audit log.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from meshd.app.project import find_project
from meshd.cli.clients.meshes import (
    API_PORT,
    NO_SERVICE,
    belongs_to_systemd,
    default_login,
    default_state,
    find_local_control_plane,
    project_error,
    runs_as_service_user,
)
from meshd.cli.clock import wall_clock
from meshd.control import discovery
from meshd.control.audit import AuditLog
from meshd.control.replicas import receipts
from meshd.control.replicas.lock import FILE, is_copy_locked
from meshd.control.state.names import AUDIT_LOG, SIGNING_ROOT
from meshd.disk import files
from meshd.errors import UNREACHABLE, IdentityError, StartError
from meshd.net.address import Address, is_loopback, is_wildcard_host
from meshd.net.linux import is_listening, own_addresses
from meshd.unknown import Unknown, UnknownResult

T = TypeVar("T")

REPLICATION_TIMEOUT = 15.0
POLL_INTERVAL = 0.02
OWNER = "owner"
"""The name of the state directory's user, in the audit log and in the API (``control/api/operator/credentials.py``)."""

PUBLISHED_ADDRESS = "MESHD_PUBLISHED_ADDRESS"
"""The variable with the address at which Docker publishes a control plane. Its container has another one."""
UNKNOWN_HOST = "HOST"


@contextmanager
def state_directory_change(state: Path) -> Iterator[Callable[[], None]]:
    """Change a state directory. The yielded function and the end of the block wait until all control planes have it.

    Raises:
        StartError: the directory is a copy, and no running control plane can distribute the change.
        UnknownResult: the change is stored here, but the others have not confirmed it.
    """
    if not (state / FILE).exists():
        yield lambda: None
        return
    if not is_copy_locked(state):
        raise StartError(
            f"{state} is a copy of the state that control planes share, and no control plane runs with it: start it first,"
            " or use another one (--control URL)",
            exit_code=UNREACHABLE,
        )

    def replicate() -> None:
        _wait_for_replication(state)

    yield replicate
    replicate()


def write_audit_entry(state: Path, event: str, **fields: str) -> None:
    """Write an entry of the audit log for a change by the state directory's own user.

    Raises:
        ConfigError, AuditWriteError: it cannot be written.
    """
    audit = AuditLog(state / AUDIT_LOG, wall_clock)
    try:
        with audit.holding() as lines:
            audit.write(event, by=OWNER, **fields)
        if (state / FILE).exists():
            receipts.request_replication(state, b"".join(lines))
        else:
            audit.append(b"".join(lines))
    finally:
        audit.close()


def _wait_for_replication(state: Path) -> None:
    receipt = receipts.request_replication(state)
    for _ in range(round(REPLICATION_TIMEOUT / POLL_INTERVAL)):
        if not receipt.exists():
            return
        time.sleep(POLL_INTERVAL)  # noqa: TID251 - these commands do not load Trio
    receipts.acknowledge_replication([receipt])
    reason = Unknown(
        "the other control planes have not confirmed it",
        "they get it as soon as etcd responds, or in Kubernetes the API server: see the log",
    )
    raise UnknownResult([reason], f"the change is stored in {state}")


def control_state(flag_value: Path | None) -> Path:
    """The state directory: the given one, that of this user's running control plane, the default one, or the demo's.

    Raises:
        StartError: it has no state of a control plane.
    """
    state = flag_value or _local_state()
    if not (state / SIGNING_ROOT).exists():
        if flag_value is None and belongs_to_systemd():
            raise StartError(
                "systemd runs the control plane of this machine as another user: run this command with `sudo`"
            )
        if flag_value is None and runs_as_service_user():
            raise StartError(NO_SERVICE)
        hint = (
            "check the path" if flag_value else "start one with `meshd control`, or give its directory with --state DIR"
        )
        raise StartError(f"{state} is not the state directory of a control plane: {hint}")
    return state


def _local_state() -> Path:
    state = default_state()
    if not (state / SIGNING_ROOT).exists():
        demo = find_local_control_plane(announce=True)
        state = Path(demo.state) if demo and demo.state else state
    return state


def ask_remote_control_plane(control: str, kind: type[T], path: str, request: object = None) -> T:
    """``send_operator_request``, for commands that usually read a state directory and need no HTTP client."""
    from meshd.cli.clients.control import send_operator_request

    return send_operator_request(control, kind, path, request)


def last_login_url() -> str:
    """The control plane of the last ``meshd login``, if this user has none on this machine; else "".

    Raises:
        ControlPlaneNotFound: this is a project whose mesh does not run.
    """
    if (place := find_project(os.environ)) is not None and discovery.find(place.runtime) is None:
        raise project_error(place)
    if (_local_state() / SIGNING_ROOT).exists():
        return ""
    login = default_login()
    return login.url if login else ""


def find_control_plane_of(state: Path) -> discovery.LocalDescriptor | None:
    """This user's running control plane with this state directory."""
    candidates = filter(None, (find_local_control_plane(), discovery.find_running(os.environ)))
    return next((each for each in candidates if each.state in ("", str(state.absolute()))), None)


def external_url(state: Path) -> str:
    """The address of the control plane for other machines.

    ``HOST`` is a placeholder if this machine does not know it.
    """
    if published := os.environ.get(PUBLISHED_ADDRESS):
        host = UNKNOWN_HOST if is_loopback(published) or is_wildcard_host(published) else published
        return f"https://{Address(host, API_PORT)}"
    running = find_control_plane_of(state)
    url = running.url if running else f"https://127.0.0.1:{API_PORT}"
    return url if _is_loopback_only(url) else to_external_url(url)


def _is_loopback_only(url: str) -> bool:
    """Whether a control plane of this machine listens only on loopback."""
    address = Address.parse(url.removeprefix("https://"))
    return (
        is_loopback(address.host)
        and is_listening(address)
        and not any(is_listening(Address(each, address.port)) for each in own_addresses())
    )


def to_external_url(url: str) -> str:
    """A control plane's URL for another machine."""
    address = Address.parse(url.removeprefix("https://"))
    host = next(iter(own_addresses()), UNKNOWN_HOST) if is_loopback(address.host) else address.host
    return f"https://{Address(host, address.port)}"


def ca_hash_of(state: Path) -> str:
    """The value of ``--ca-hash`` for a control plane with this state directory.

    Raises:
        StartError: there is no certificate.
    """
    from meshd.certs.x509.crypto import describe

    path = state / SIGNING_ROOT
    try:
        pem = files.read(path) or b""
        return describe(pem.decode("ascii", "replace"))[0].pin
    except OSError as error:
        raise StartError(f"{path}: {error.strerror}") from error
    except IdentityError as error:
        raise StartError(f"{path} holds no certificate: {error}") from error
