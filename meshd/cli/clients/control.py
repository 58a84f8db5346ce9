"""Requests of one-shot commands to a control plane: how they find it, which credential they use, and how they report errors.

The API is for operators and for this user, whose credential is on this machine. The console is for the
trusted users of its machine (``net/access.py``). Both have the same request names.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias, TypeVar
from urllib.parse import urlsplit

from meshd.app.paths import DEMO_LINK
from meshd.app.project import find_project
from meshd.cli.clients import changes
from meshd.cli.clients.logins import Login, find_login
from meshd.cli.clients.meshes import (
    API_PORT,
    NO_SERVICE,
    ControlPlaneNotFound,
    belongs_to_systemd,
    default_login,
    needs_sudo,
    project_error,
    runs_as_service_user,
    runtime_directory,
)
from meshd.cli.clients.releases import (
    ReleaseTooOldError,
    is_unknown_path,
    note_release,
    require_supported_control_plane,
)
from meshd.cli.clients.runner import open_client, run_async
from meshd.control import discovery
from meshd.errors import UNREACHABLE, MeshdError, StartError, describe_os_error
from meshd.net.access import owner_headers
from meshd.net.address import WILDCARD_HOSTS, Address
from meshd.net.clients.service import Limits, Service, ServiceError, Trust, response_error_message
from meshd.net.forward_proxy import ForwardProxy
from meshd.protocol.messages.proxy import CONTROL_PATH, write

UNKNOWN_FIELD: Final = re.compile(r"unknown field ('\w+') in \w+Request\b")
"""How a control plane rejects a request with a field of a later release (``protocol/snapshot/codec.py``).

Released control planes have no code for this error, so only its text shows it.
"""
MAX_ERROR_LENGTH: Final = 4096
"""Maximum characters of the reason for a rejection. It may have two texts of the protocol."""


class ConsoleRefused(StartError):
    """A console needs a credential. The message has the form ``problem; hint``."""


CONNECT_TIMEOUT = 3.0
"""Seconds to find out whether there is a control plane at an address without a login."""
CONTROL_LIMITS = Limits(answer=30.0, total=30.0, body=64 * 1024 * 1024)
"""Limits for responses. A user waits for them, and they may contain some hundred thousand proxies."""

RUNTIME_DIR_HINT = " (with MESHD_RUNTIME_DIR set, only one that was started with it is found)"

T = TypeVar("T")


Access: TypeAlias = discovery.LocalDescriptor | Login
"""The address of an API, how to verify it, and the credential: of this user's own control plane, or of a login."""


_first_choices: dict[Path, Path | Login] = {}
"""The runtime directory or the login that this process has chosen, by the user's runtime directory."""


def _default_access() -> Access | None:
    """Choose only once. A control plane may stop, or the user may log in elsewhere, while a command waits."""
    key = discovery.runtime_directory(os.environ)
    choice = _first_choices.get(key)
    if choice is None:
        runtime = runtime_directory(os.environ, announce=True)
        choice = runtime if discovery.find(runtime) else default_login()
    if choice is None:
        return None
    _first_choices[key] = choice
    return discovery.find(choice) if isinstance(choice, Path) else choice


def _own_control_planes() -> Iterator[discovery.LocalDescriptor]:
    default = discovery.runtime_directory(os.environ)
    return filter(None, map(discovery.find, (runtime_directory(os.environ), default, default / DEMO_LINK)))


def _named_access(url: str) -> Access | None:
    """The credential for a control plane: that of one of this user's own, or of a login."""
    for own in _own_control_planes():
        if _address_of(url) == _address_of(own.url):
            return own
    return find_login(url)


def console_headers(console: Address) -> tuple[tuple[str, str], ...]:
    """The owner's secret, if the console is that of one of this user's own control planes."""
    for own in _own_control_planes():
        if own.console and _address_of(f"http://{console}") == _address_of(f"http://{own.console}"):
            return owner_headers(discovery.console_secret(own.secret))
    return ()


def resolve_control_plane(control: str, *, fallback_hint: str, limits: Limits = CONTROL_LIMITS) -> Service:
    """The connection to the control plane that the user has named.

    Args:
        control: ``https://HOST:15012`` (its API), ``http://HOST:15014`` (its console), or "" for the control plane of
            the project. Outside of one, "" is that of this user on this machine, else that of the last ``meshd login``.
        fallback_hint: What the user can do without one, for the error message.
        limits: The limits for its responses.

    Raises:
        StartError: this user cannot use such a control plane (exit code 69).
    """
    if control.startswith("http://"):
        address = Address.parse(urlsplit(control).netloc, default_host="127.0.0.1")
        name = f"the control plane's console at {address}"
        return Service(name, f"http://{address}/debug/", headers=console_headers(address), limits=limits)
    return api_service(require_access(control, fallback_hint=fallback_hint), limits)


def require_access(control: str, *, fallback_hint: str) -> Access:
    """The credential for the API of a control plane. Parameters and errors as for ``resolve_control_plane``."""
    access = _named_access(control) if control else _default_access()
    if access is not None:
        return access
    if control:
        _check_listening(control)
    elif (place := find_project(os.environ)) is not None:
        raise project_error(place)
    raise ControlPlaneNotFound(_not_found_message(control, fallback_hint), exit_code=UNREACHABLE)


def _check_listening(url: str) -> None:
    """Check whether anything accepts connections at the address that the user has named.

    Raises:
        StartError: nothing does. A login would not help then.
    """
    problem: OSError | None = None
    for each in url.split(","):
        address = _address_of(each)
        if ForwardProxy.read(os.environ).applies_to(address):
            # It may listen although no direct connection reaches it.
            return
        try:
            socket.create_connection((address.host, address.port), timeout=CONNECT_TIMEOUT).close()
        except OSError as error:
            problem = error
        else:
            return
    if problem is not None:
        raise unreachable_error(url, OSError(describe_os_error(problem))) from problem


def _not_found_message(control: str, fallback_hint: str) -> str:
    """Why there is no control plane, and how to fix it."""
    if control:
        return (
            f"{control} is not your own control plane on this machine, and its API is only for operators: log in with"
            f" `meshd login`, run this command there, name its console with --control http://127.0.0.1:15014, or {fallback_hint}"
        )
    if belongs_to_systemd():
        return (
            "systemd runs the control plane of this machine as another user: run this command with `sudo`. To work without"
            " `sudo`, run `sudo meshd operator add $USER --role admin`, and then the `meshd login` command that it prints"
        )
    if runs_as_service_user():
        return NO_SERVICE
    if needs_sudo():
        return "systemd runs meshd on this machine as another user: run this command with `sudo`, or use `meshd login`"
    note = RUNTIME_DIR_HINT if os.environ.get("MESHD_RUNTIME_DIR") else ""
    return (
        f"you have no running control plane on this machine{note}: start one with `meshd control` or `meshd demo`, change"
        " to a directory in which `meshd up` runs, log in"
        f" to another one with `meshd login`, name a console with --control http://127.0.0.1:15014, or {fallback_hint}"
    )


def api_service(access: Access, limits: Limits = CONTROL_LIMITS) -> Service:
    """The API of a control plane that this user can use."""
    return changes.ControlService(
        f"the control plane at {access.url}",
        f"{access.url}/v1/",
        headers=(("authorization", f"Bearer {access.secret}"),),
        trust=Trust(access.bundle, spiffe_id=f"spiffe://{access.trust_domain}{CONTROL_PATH}"),
        limits=limits,
        external=True,
        prefers_direct=True,
        address=access.url,
        is_login=isinstance(access, Login),
    )


def _address_of(url: str) -> Address:
    """Host and port of a URL. All names for this machine give the same result."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    return Address("127.0.0.1" if host in {"localhost", "::1", *WILDCARD_HOSTS} else host, parts.port or API_PORT)


def query_control_plane(
    service: Service,
    kind: type[T],
    path: str,
    request: object = None,
    *,
    fallback_hint: str = "",
    make_error: Callable[[str], MeshdError] | None = None,
) -> T:
    """Send a request, and wait for the response.

    Args:
        service: The control plane.
        kind: The type of the response.
        path: The name of the request: ``nodes``, ``findings``, ``explain``.
        request: A message, or its JSON; None for no body.
        fallback_hint: What the user can do if the control plane is too old for the request.
        make_error: Creates the error for a request that is not valid (status 400) from the control plane's text.

    Raises:
        UnknownResult: a change was sent, and may or may not have been made.
        ServiceError: the request is not valid, and ``make_error`` is None.
        StartError: there is no usable response, or the control plane is too old (exit code 69).
    """
    body = request if request is None or isinstance(request, bytes) else write(request)

    async def send() -> T:
        async with open_client(service) as client:
            return await client.fetch_json(kind, path, body=body, on_response=partial(note_release, service))

    # For other requests, the response usually shows the release, which saves a round trip.
    if body is not None and path in changes.CHANGES:
        check_release(service)
    is_change = changes.is_change(service, path, body)
    if is_change:
        changes.announce(changes.login_url(service))
    try:
        response = run_async(send)
    except MeshdError as error:
        if isinstance(error, ServiceError) and error.status:
            check_release(service)
        if is_change and changes.is_outcome_lost(error):
            raise changes.lost_change_error(service, path, error) from error
        raise request_error(service, fallback_hint, error, make_error) from error
    check_release(service)
    return response


def check_release(service: Service) -> None:
    """Check that the commands support a control plane. ``query_control_plane`` does this itself.

    Raises:
        StartError: it is too old, or does not respond (exit code 69).
    """
    try:
        require_supported_control_plane(service)
    except ReleaseTooOldError:
        raise
    except MeshdError as error:
        raise request_error(service, "", error) from error


def request_error(
    service: Service, fallback_hint: str, error: MeshdError, make_error: Callable[[str], MeshdError] | None = None
) -> MeshdError:
    """The error when a control plane does not answer a request. Parameters as for ``query_control_plane``."""
    text = str(error)
    if isinstance(error, ServiceError):
        # The limit for the messages of other servers would cut off the hint.
        message = response_error_message(error.body, MAX_ERROR_LENGTH)
        text = text.replace(response_error_message(error.body), message)
        field = UNKNOWN_FIELD.match(message) if error.status == 400 else None
        if error.status == 400 and field is None:
            return make_error(message) if make_error else error
        if field or is_unknown_path(error):
            missing = f"the option {field[1]}" if field else "the request"
            text = f"{service.name} is older than this command and does not support {missing}: update it"
            text = f"{text}, or {fallback_hint}" if fallback_hint else text
        elif error.status == 401 and service.url.endswith("/debug/"):
            hint = "commands send no operator's credential to a console, so use `meshd login`, and omit --control"
            return ConsoleRefused(f"{text}; {hint}", exit_code=UNREACHABLE)
        elif error.status == 404:
            text = f"{service.name} is not a control plane: another server responds there"
    return StartError(text, exit_code=UNREACHABLE)


def unreachable_error(url: str, error: Exception) -> StartError:
    """The error when nothing responds at an address. ``url`` may have several, separated by commas."""
    reason = str(error)
    for each in url.split(","):
        reason = reason.removeprefix(f"{_address_of(each)}: ")
    hint = "check the address, whether the control plane runs there, and whether a firewall blocks the connection"
    return StartError(f"no control plane responds at {url}: {reason}; {hint}", exit_code=UNREACHABLE)


def send_operator_request(
    control: str,
    kind: type[T],
    path: str,
    request: object = None,
    *,
    fallback_hint: str = "run this on the control plane's machine",
) -> T:
    """Send one request to the control plane that the user has named. Parameters as for ``resolve_control_plane``.

    Raises:
        MeshdError: it rejects the request.
        StartError: it does not respond, or the operator's role does not allow it (exit code 69).
    """
    service = resolve_control_plane(control, fallback_hint=fallback_hint)
    return query_control_plane(service, kind, path, request, make_error=MeshdError)
