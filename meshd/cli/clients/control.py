"""Requests of one-shot commands to a control plane: how they find it, which credential they use, and how they report errors.

The API is for operators and for this user, whose credential is on this machine. The console is for all clients that
can connect, by default only on loopback. Both have the same request names.
"""

from __future__ import annotations

import functools
import json
import logging
import os
import re
import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol, TypeVar
from urllib.parse import urlsplit

import attrs
import trio

from meshd.app.hot_restart.protocol import MEETING, connect_running_processes
from meshd.app.paths import BOOTED
from meshd.app.paths import RUNTIME as RUNTIME_OF_SERVICES
from meshd.app.process.runtime import expected_error, open_dependencies
from meshd.app.state import state_home
from meshd.certs import files as certs_files
from meshd.control import discovery
from meshd.errors import ConfigError, MeshdError, StartError
from meshd.net.address import Address
from meshd.net.clients import ClientContext as OutsideWorld
from meshd.net.clients import Limits, Service, ServiceClient, ServiceError, Trust
from meshd.net.clients.service import response_error_message
from meshd.protocol.messages.proxy import CONTROL_PATH

# The default mesh of a command: this user's mesh on this machine, or else that of ``meshd demo``.

DEMO = "demo"
"""The name of a link in the runtime directory to the runtime directory of the demo."""

ENABLED_UNIT = Path("/etc/systemd/system/multi-user.target.wants/meshd-control.service")
"""``systemctl enable meshd-control`` creates this link. Its control plane runs as the user ``meshd``."""
NO_SERVICE: Final = (
    "systemd runs no control plane on this machine: run this command on the machine of the control plane. If this is its"
    " machine, start it with `sudo systemctl start meshd-control`"
)
UNKNOWN_FIELD: Final = re.compile(r"unknown field ('\w+') in \w+Request\b")
"""How a control plane rejects a request with a field of a later release (``protocol/snapshot/codec.py``)."""
log = logging.getLogger(__name__)


def belongs_to_systemd() -> bool:
    """Whether systemd runs the control plane of this machine, and this command does not run as its user."""
    return not os.environ.get("MESHD_RUNTIME_DIR") and ENABLED_UNIT.is_symlink()


def runs_as_service_user() -> bool:
    """Whether this command uses the mesh of the systemd units, for example after `sudo`."""
    return os.environ.get("MESHD_RUNTIME_DIR") == str(RUNTIME_OF_SERVICES) and BOOTED.is_dir()


def needs_sudo() -> bool:
    """Whether systemd runs meshd on this machine, and this command does not run as its user."""
    return not os.environ.get("MESHD_RUNTIME_DIR") and BOOTED.is_dir() and RUNTIME_OF_SERVICES.is_dir()


def runtime_directory(environ: Mapping[str, str], *, tell: bool = False) -> Path:
    """The runtime directory of the default mesh.

    The demo has its own directory, so that no proxy joins it by accident. It is used when nothing else of this user
    runs.

    Args:
        environ: The environment variables, which can name the directory.
        tell: Print a message when it is the demo's.
    """
    own = discovery.runtime_directory(environ)
    demo = own / DEMO
    if not demo.is_symlink() or discovery.find(own) is not None or _has_proxies(own):
        return own
    if discovery.find(demo) is None:
        return own
    if tell:
        _say_demo()
    return demo.resolve()


@functools.cache
def _say_demo() -> None:
    """Print the message once, also if a command sends several requests."""
    log.warning("meshd: using the mesh of `meshd demo`, because you run no other one on this machine")


def hot_restart_directory(environ: Mapping[str, str], *, tell: bool = False) -> Path:
    """The directory of the sockets for successors. ``tell`` as for ``runtime_directory``."""
    return runtime_directory(environ, tell=tell) / MEETING


def _has_proxies(runtime: Path) -> bool:
    found = connect_running_processes(runtime / MEETING)
    for sock in found:
        sock.close()
    return bool(found)


@contextmanager
def advertise_demo(runtime: Path, environ: Mapping[str, str]) -> Iterator[None]:
    """Within the block, commands find the demo with this runtime directory. Errors are ignored."""
    link = discovery.runtime_directory(environ) / DEMO
    with suppress(OSError, ConfigError):
        certs_files.ensure_directory(link.parent)
        link.unlink(missing_ok=True)
        link.symlink_to(runtime.absolute())
    try:
        yield
    finally:
        with suppress(OSError):
            # Another demo may have started in the meantime.
            if link.readlink() == runtime.absolute():
                link.unlink()


# Requests of one-shot commands to a running control plane: how to find it, and which of its two ports to use.

UNREACHABLE = 69
CONNECT_TIMEOUT = 3.0
"""Seconds to find out whether there is a control plane at an address without a login."""
LIMITS = Limits(answer=30.0, total=30.0, body=64 * 1024 * 1024)
"""Limits for responses. A user waits for them, and they may contain some hundred thousand proxies."""

ELSEWHERE = " (with MESHD_RUNTIME_DIR set, only one that was started with it is found)"

T = TypeVar("T")


class Access(Protocol):
    """The address of an API, how to verify it, and the credential for it.

    They belong to this user's own control plane, or come from ``meshd login``.
    """

    @property
    def url(self) -> str: ...

    @property
    def trust_domain(self) -> str: ...

    @property
    def bundle(self) -> str: ...

    @property
    def secret(self) -> str: ...


def find_own(*, tell: bool = False) -> discovery.LocalDescriptor | None:
    """The control plane of this user on this machine. ``tell``: print a message when it is the demo's."""
    return discovery.find(runtime_directory(os.environ, tell=tell))


def has_default_control_plane() -> bool:
    """Whether there is a default control plane."""
    return find_own() is not None or find() is not None


def resolve_control_plane(control: str, *, otherwise: str) -> Service:
    """The connection to the control plane that the user has named.

    Args:
        control: ``https://HOST:15012`` (its API), ``http://HOST:15014`` (its console), or "" for the control plane of
            this user on this machine, else that of the last ``meshd login``.
        otherwise: What the user can do without one, for the error message.

    Raises:
        StartError: this user cannot use such a control plane (exit code 69).
    """
    if control.startswith("http://"):
        return console(Address.parse(urlsplit(control).netloc))
    found: Access | None = find_own(tell=not control)
    if found is None or (control and _place(control) != _place(found.url)):
        # Most users have their control plane on this machine.

        found = find(control)
    if found is None:
        if control:
            _check_listening(control)
        raise StartError(
            _none(control, otherwise),
            exit_code=UNREACHABLE,
        )
    return api(found)


def _check_listening(url: str) -> None:
    """Check whether anything accepts connections at the address that the user has named.

    Raises:
        StartError: nothing does. A login would not help then.
    """
    problem: OSError | None = None
    for each in url.split(","):
        place = _place(each)
        try:
            socket.create_connection((place.host, place.port), timeout=CONNECT_TIMEOUT).close()
        except OSError as error:
            problem = error
        else:
            return
    if problem is not None:
        raise unreachable_error(url, OSError((problem.strerror or str(problem)).lower())) from problem


def _none(control: str, otherwise: str) -> str:
    """Why there is no control plane, and how to fix it."""
    if control:
        return (
            f"{control} is not your own control plane on this machine, and its API is only for operators: log in with"
            f" `meshd login`, run this command there, name its console with --control http://127.0.0.1:15014, or {otherwise}"
        )
    if belongs_to_systemd():
        return (
            "systemd runs the control plane of this machine as another user: write `sudo` before this command. To work without"
            " `sudo`, run `sudo meshd operator add $USER --role admin`, and then the `meshd login` command that it prints"
        )
    if runs_as_service_user():
        return NO_SERVICE
    if needs_sudo():
        return (
            "systemd runs meshd on this machine as another user: write `sudo` before this command, or use `meshd login`"
        )
    elsewhere = ELSEWHERE if os.environ.get("MESHD_RUNTIME_DIR") else ""
    return (
        f"you have no running control plane on this machine{elsewhere}: start one with `meshd control` or `meshd demo`, log in"
        f" to another one with `meshd login`, name a console with --control http://127.0.0.1:15014, or {otherwise}"
    )


def api(found: Access, limits: Limits = LIMITS) -> Service:
    """The API of a control plane that this user can use."""
    return Service(
        f"the control plane at {found.url}",
        f"{found.url}/v1/",
        headers=(("authorization", f"Bearer {found.secret}"),),
        trust=Trust(found.bundle, spiffe_id=f"spiffe://{found.trust_domain}{CONTROL_PATH}"),
        limits=limits,
    )


def console(at: Address, limits: Limits = LIMITS) -> Service:
    """The console of a control plane."""
    where = Address(at.host or "127.0.0.1", at.port)
    return Service(f"the control plane's console at {where}", f"http://{where}/debug/", limits=limits)


def _place(url: str) -> Address:
    """Host and port of a URL. All names for this machine give the same result."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    return Address("127.0.0.1" if host in {"localhost", "::1", ""} else host, parts.port or 15012)


def ask(
    service: Service, kind: type[T], question: str, bodies: Sequence[bytes | None] = (None,), *, otherwise: str = ""
) -> list[T]:
    """Send requests, and wait for the responses.

    Args:
        service: The control plane.
        kind: The type of a response.
        question: The name of the request: ``nodes``, ``findings``, ``explain``.
        bodies: The body of each request; None for no body.
        otherwise: What the user can do if the control plane is too old for the request.

    Raises:
        ServiceError: the control plane rejects the request as not valid (status 400).
        StartError: there is no usable response (exit code 69).
    """
    try:
        return trio.run(_ask, service, kind, question, bodies)
    except BaseExceptionGroup as group:
        error = expected_error(group)
        if error is None:
            raise
        # The caller may need the details of the rejection.
        raise request_error(service, otherwise, error) from error
    except MeshdError as error:
        raise request_error(service, otherwise, error) from error


async def _ask(service: Service, kind: type[T], question: str, bodies: Sequence[bytes | None]) -> list[T]:
    async with open_dependencies() as world:
        outside = OutsideWorld(world.network, world.resolver, world.timers, world.rng, world.wall_clock)
        client = ServiceClient(service, outside)
        try:
            return [await client.ask(kind, question, body=body) for body in bodies]
        finally:
            client.close()


def request_error(service: Service, otherwise: str, error: MeshdError) -> MeshdError:
    """The error when a control plane does not answer a request. Parameters as for ``ask``."""
    text = str(error)
    if isinstance(error, ServiceError):
        field = UNKNOWN_FIELD.match(response_error_message(error.body)) if error.status == 400 else None
        if error.status == 400 and field is None:
            return error
        if field or (error.status == 404 and _of_control_plane(error.body)):
            missing = f"the option {field[1]}" if field else "the request"
            text = f"{service.name} is older than this command and does not support {missing}: update it"
            text = f"{text}, or {otherwise}" if otherwise else text
        elif error.status == 404:
            text = f"{service.name} is not a control plane: another server responds there"
    return StartError(text, exit_code=UNREACHABLE)


def unreachable_error(url: str, error: Exception) -> StartError:
    """The error when nothing responds at an address. ``url`` may have several, separated by commas."""
    why = str(error)
    for each in url.split(","):
        why = why.removeprefix(f"{_place(each)}: ")
    mend = "check the address, whether the control plane runs there, and whether a firewall blocks the connection"
    return StartError(f"no control plane responds at {url}: {why}; {mend}", exit_code=UNREACHABLE)


def _of_control_plane(body: bytes) -> bool:
    """Whether an error response has the form of the control plane's."""
    try:
        return {"code", "message"} <= set(json.loads(body))
    except (ValueError, TypeError, RecursionError):
        return False


# The private files in which ``meshd login`` stores credentials, one for each control plane.


@attrs.frozen
class Login:
    """The content of a file (``Access``)."""

    url: str
    trust_domain: str
    bundle: str
    secret: str = attrs.field(repr=False)


def store_login(login: Login) -> None:
    """Store a credential. It becomes the last login.

    Raises:
        ConfigError: it cannot be written.
    """
    file = _file(login.url)
    certs_files.ensure_directory(file.parent)
    try:
        certs_files.write(file, json.dumps(attrs.asdict(login)).encode())
    except OSError as error:
        raise ConfigError(f"cannot be written: {error.strerror}", origin=str(file)) from error


def log_out(url: str) -> bool:
    """Delete a credential, or with "" the one of the last login. Returns False if there is none."""
    found = find(url)
    return found is not None and certs_files.remove(_file(found.url))


def find(url: str = "") -> Login | None:
    """The login at a control plane; with "" the last one."""
    files = [_file(url)] if url else sorted(_directory().glob("*.json"), key=_age)
    for file in files:
        try:
            return Login(**json.loads(certs_files.read(file) or b"{}"))
        except (OSError, ValueError, TypeError):
            continue
    return None


def _directory() -> Path:
    return state_home(os.environ) / "logins"


def _file(url: str) -> Path:
    return _directory() / f"{url.removeprefix('https://').replace('/', '_')}.json"


def _age(file: Path) -> float:
    try:
        return -file.stat().st_mtime
    except OSError:
        return 0.0
