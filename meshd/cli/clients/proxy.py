"""Finds this user's running proxies on this machine, and reads the requests that they remember.

Each proxy listens at a private socket for its successor (``app/hot_restart/``). There it also returns its name and
the address of its admin interface. Such a request does not start a takeover.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlencode

import attrs
import trio

from meshd.app.hot_restart.protocol import Greeting, connect_running_processes
from meshd.app.hot_restart.takeover import greeting_of
from meshd.app.process.runtime import ProcessDependencies
from meshd.cli.clients.control import needs_sudo
from meshd.config.model.hosts import matches_workload_name
from meshd.errors import ConfigError, StartError
from meshd.net.address import Address, is_everywhere
from meshd.net.clients import ClientContext as OutsideWorld
from meshd.net.clients import Limits, Service, ServiceClient, ServiceError
from meshd.net.handover import Channel

NO_PROXY = 69
LIMITS = Limits(answer=5.0, total=5.0, tries=1, body=64 * 1024 * 1024)
"""Seconds. The data is in the proxy's memory, so a proxy that needs longer hangs."""
PATIENCE = 2.0
"""Seconds for a proxy to return its name. Usually it takes a millisecond, on a busy machine a little longer."""
_UPSTREAM = re.compile(r"-[^-]*:[0-9]+$")


Asked = TypeVar("Asked")


@attrs.frozen
class Proxy:
    """A proxy with an admin interface."""

    name: str
    """``reviews-v1``, or the address if the name is not known."""
    namespace: str
    kind: str
    """``sidecar`` or ``gateway``, "" if it is not known."""
    admin: Address
    pid: int = 0
    node: str = ""
    """Its name in `meshd proxy-status`, without the namespace; "" if it is not known."""

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}" if self.kind else f"the proxy at {self.admin}"


@attrs.frozen
class RecordedRequests:
    """The response of a proxy."""

    recorded: int
    """The number of all requests since the start."""
    requests: tuple[dict[str, Any], ...]
    """See ``telemetry/recorder/json.py``."""


async def find(
    names: Sequence[str], directory: Path, silent: Callable[[int], None] = lambda _pid: None, patience: float = PATIENCE
) -> tuple[Proxy, ...]:
    """Find the proxies that the user has named.

    Args:
        names: Proxies of this user on this machine (``reviews``, ``reviews-v1``, ``default/reviews-v1``, a process
            ID), or addresses of admin interfaces (``127.0.0.1:15000``). No names mean all of this user's proxies on
            this machine.
        directory: The directory with the sockets for successors (``handover_socket_directory``).
        silent: Gets the processes that do not respond.
        patience: Seconds to wait for them.

    Raises:
        StartError: there is no proxy, or none with such a name (exit code 69).
    """
    found = [proxy for name in names if (proxy := _by_address(name)) is not None]
    named = [name for name in names if _by_address(name) is None]
    if named or not names:
        own = await _running(directory, silent, patience)
        for name in named or [""]:
            fitting = [proxy for proxy in own if not name or _is_called(proxy, name)]
            if not fitting:
                raise StartError(_nobody(name, own), exit_code=NO_PROXY)
            found += fitting
    return tuple(dict.fromkeys(found))


def _by_address(text: str) -> Proxy | None:
    # The address may be copied from a browser.
    text = text.removeprefix("http://").rstrip("/")
    _, colon, port = text.rpartition(":")
    if not colon or not port.isdigit():
        return None
    try:
        address = Address.parse(text, default_host="127.0.0.1")
    except ConfigError as error:
        raise StartError(f"{text!r} is not the address of an admin interface: {error}", exit_code=2) from error
    return Proxy(str(address), "", "", address)


async def _running(directory: Path, silent: Callable[[int], None], patience: float) -> list[Proxy]:
    found = []

    async def meet(channel: Channel) -> None:
        with closing(channel), trio.move_on_after(patience) as scope:
            greeting = await greeting_of(channel)
            if greeting is not None and greeting.admin:
                found.append(_proxy(greeting))
        if scope.cancelled_caught:
            silent(channels[channel])

    # A process that hangs must not delay the others.
    channels = {channel: channel.peer_process or 0 for channel in map(Channel, connect_running_processes(directory))}
    async with trio.open_nursery() as meeting:
        for channel in channels:
            meeting.start_soon(meet, channel)
    return sorted(found, key=lambda proxy: (proxy.namespace, proxy.name, proxy.pid))


def _proxy(greeting: Greeting) -> Proxy:
    who, admin = greeting.who, Address.parse(greeting.admin)
    if is_everywhere(admin.host):
        admin = Address("127.0.0.1", admin.port)
    return Proxy(_UPSTREAM.sub("", who.name), who.namespace, who.kind, admin, greeting.pid, greeting.node)


def _is_called(proxy: Proxy, name: str) -> bool:
    if name == str(proxy.pid) or matches_workload_name(name, proxy.name, proxy.namespace, proxy.node):
        return True
    # `meshd describe` prints the service account after the name.
    return bool(proxy.node) and name.removeprefix(f"{proxy.namespace}/").startswith(f"{proxy.node}.")


def _nobody(name: str, own: Sequence[Proxy]) -> str:
    if not own and needs_sudo():
        return "systemd runs the proxies of this machine as another user: write `sudo` before this command"
    if not own:
        return (
            "you have no running proxy on this machine (or its admin interface is off): give the address of an admin interface,"
            " as in 127.0.0.1:15000; with MESHD_RUNTIME_DIR set, only proxies that were started with it are found"
        )
    known = ", ".join(dict.fromkeys(f"{proxy.namespace}/{proxy.name}" for proxy in own))
    return f"you have no proxy {name!r} on this machine; there are: {known}"


@asynccontextmanager
async def client_of(world: ProcessDependencies, proxy: Proxy) -> AsyncIterator[ServiceClient]:
    """The client for a proxy's admin interface. It closes its connections at the end of the block."""
    client = ServiceClient(
        Service(str(proxy), f"http://{proxy.admin}/", limits=LIMITS),
        OutsideWorld(world.network, world.resolver, world.timers, world.rng, world.wall_clock),
    )
    try:
        yield client
    finally:
        client.close()


async def fetch_recorded_requests(client: ServiceClient, query: Mapping[str, str]) -> RecordedRequests:
    """The requests that a proxy remembers. ``query`` is the same as for its ``/requests``.

    Raises:
        ServiceError: the proxy does not return them.
    """
    try:
        return await client.ask(RecordedRequests, f"requests?{urlencode(query)}")
    except ServiceError as error:
        if error.status == 404:
            raise ServiceError(
                "the proxy", "does not remember requests, because its release is too old", mend="update it"
            ) from error
        raise


async def ask_all(
    questions: Mapping[Asked, tuple[ServiceClient, Mapping[str, str]]],
) -> tuple[dict[Asked, RecordedRequests], dict[Asked, str]]:
    """Ask several proxies at the same time. Returns their requests, and the errors of the others."""
    answers: dict[Asked, RecordedRequests] = {}
    silent: dict[Asked, str] = {}

    async def ask(asked: Asked, client: ServiceClient, query: Mapping[str, str]) -> None:
        try:
            answers[asked] = await fetch_recorded_requests(client, query)
        except ServiceError as error:
            silent[asked] = str(error)

    async with trio.open_nursery() as asking:
        for asked, question in questions.items():
            asking.start_soon(ask, asked, *question)
    return answers, silent
