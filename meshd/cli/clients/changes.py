"""What commands do for every request that changes a mesh: they name the mesh, and report a lost response as unknown."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from typing import Final

import attrs

from meshd.cli.clients.meshes import control_flag
from meshd.cli.output import print_message
from meshd.errors import UNREACHABLE, MeshdError, StartError
from meshd.net.clients.service import Service, ServiceError, UntrustedServerError, response_error_message
from meshd.text import json_object
from meshd.unknown import UNCERTAIN_CODE, Unknown, UnknownResult

CHANGES: Final = {
    "apply": "history",
    "delete": "history",
    "rollback": "history",
    "accept-loss": "check",
    "forget": "proxy-status",
    "rollouts": "rollout status",
    "tokens": "token list",
    "tokens/revoke": "token list",
    "bans": "cert banned",
    "bans/lift": "cert banned",
    "certificates/retry": "cert list",
    "quotas/reset": "quota",
}
"""The paths whose POST changes a mesh, each with the command that shows the result."""
UNCERTAIN_CODES: Final = (UNCERTAIN_CODE, "not_agreed", "incomplete")
"""With these errors, the control plane has itself lost the response of its store, or of another control plane."""
MAY_BE_MADE: Final = "the change may have been made"
MAX_REASON_LENGTH: Final = 4000


@attrs.frozen
class ControlService(Service):
    """The API of a control plane."""

    address: str = ""
    """``https://HOST:PORT``."""
    is_login: bool = False
    """Whether the credential is that of a login. Even a loopback address may then be a tunnel to another machine."""


def is_change(service: Service, path: str, body: bytes | None) -> bool:
    """Whether a request can change the mesh. A console accepts no changes."""
    if body is None or path not in CHANGES or not isinstance(service, ControlService):
        return False
    return not (json_object(body) or {}).get("dry_run")


def login_url(service: Service) -> str:
    """The URL of a control plane; "" if it is this user's own on this machine."""
    return service.address if isinstance(service, ControlService) and service.is_login else ""


@functools.cache
def announce(url: str) -> None:
    """Name the mesh of ``login_url`` before a change is sent: once, also if a command sends several."""
    if url:
        print_message(f"changing the mesh at {url}")


def is_outcome_lost(error: MeshdError) -> bool:
    """Whether a request may have had its effect, although it has failed."""
    if not isinstance(error, ServiceError) or error.unsent or isinstance(error, UntrustedServerError):
        return False
    code = (json_object(error.body) or {}).get("code")
    if code in UNCERTAIN_CODES:
        return True
    if HTTPStatus.BAD_REQUEST <= error.status < HTTPStatus.INTERNAL_SERVER_ERROR:
        return False
    # Only the control plane's own refusal has a code. A bug can occur after the write.
    return not (error.status == HTTPStatus.SERVICE_UNAVAILABLE and code)


def lost_change_error(service: Service, path: str, error: MeshdError) -> UnknownResult:
    """The error for a change to which ``is_outcome_lost`` applies."""
    command = f"meshd {CHANGES[path]}"
    if isinstance(service, ControlService):
        command += f" {control_flag(service.address)}"
    body = error.body if isinstance(error, ServiceError) else b""
    reason = response_error_message(body, MAX_REASON_LENGTH) or str(error)
    return unconfirmed_change(reason, f"`{command}` shows the present state")


def unconfirmed_change(reason: str, hint: str) -> UnknownResult:
    """The error for a change that was sent, and that nobody has confirmed."""
    return UnknownResult([Unknown(reason, hint)], MAY_BE_MADE)


@contextmanager
def after_change(is_made: bool, consequence: str, hint: str = "repeat the command") -> Iterator[None]:
    """For the requests that follow a change. The exit code 69 would say that the command has done nothing."""
    try:
        yield
    except StartError as error:
        if not is_made or error.exit_code != UNREACHABLE:
            raise
        raise UnknownResult([Unknown(str(error), hint)], consequence) from error
