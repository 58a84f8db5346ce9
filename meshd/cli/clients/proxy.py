"""Finds this user's running proxies on this machine, and reads the requests that they remember.

Each proxy listens at a private socket for its successor (``app/hot_restart/``). There it also returns its name and
the address of its admin interface. Such a request does not start a takeover.
"""

from __future__ import annotations

import os
import re
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, TypeVar
from urllib.parse import urlencode

import attrs

from meshd.app.hot_restart.protocol import Greeting
from meshd.app.hot_restart.takeover import read_greetings
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.project import find_project
from meshd.certs.tls.clients import client_context
from meshd.cli.clients.meshes import needs_sudo
from meshd.cli.clients.releases import ReleaseTooOldError, fetch_proxy_release
from meshd.cli.clients.runner import map_concurrently
from meshd.config.model.hosts import matches_workload_name, select_proxies
from meshd.errors import UNREACHABLE, WRONG_USAGE, ConfigError, StartError
from meshd.net.access import owner_headers
from meshd.net.address import Address, is_wildcard_host
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Limits, Service, ServiceError
from meshd.protocol.messages.problems import ApplicationFault, application_fault
from meshd.protocol.messages.recorder import RecordGap, RequestWithHeaders
from meshd.protocol.snapshot.formats import is_too_old
from meshd.text import json_object

LIMITS = Limits(answer=5.0, total=5.0, tries=1, body=64 * 1024 * 1024)
"""Seconds. The data is in the proxy's memory, so a proxy that needs longer hangs."""
GREETING_TIMEOUT = 2.0
"""Seconds for a proxy to return its name. Usually it takes a millisecond, on a busy machine a little longer."""
_UPSTREAM_ADDRESS_SUFFIX = re.compile(r"-[^-]*:[0-9]+$")


Key = TypeVar("Key")


@attrs.frozen
class AdminEndpoint:
    """The admin interface of a proxy, with what is known about that proxy."""

    name: str
    """``reviews-v1``, or the address if the name is not known."""
    namespace: str
    kind: str
    """``sidecar`` or ``gateway``, "" if it is not known."""
    admin: Address
    pid: int = 0
    node: str = ""
    """Its name in `meshd proxy-status`, without the namespace; "" if it is not known."""
    release: str = ""
    """Its version of meshd; "" if it is not known."""
    owner_secret: str = attrs.field(default="", repr=False, eq=False)
    """Empty if it is not a proxy of this user."""

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}" if self.kind else f"the proxy at {self.admin}"


@attrs.frozen
class RequestsPage:
    """A proxy's admin page ``/requests``."""

    requests: tuple[RequestWithHeaders, ...]
    gap: RecordGap | None = None
    problem: str = ""
    """Why the proxy keeps no records."""


async def find_proxies(
    names: Sequence[str],
    directory: Path,
    on_hanging: Callable[[int], None] = lambda _pid: None,
    seconds: float = GREETING_TIMEOUT,
) -> tuple[AdminEndpoint, ...]:
    """Find the proxies that the user has named.

    Args:
        names: Proxies of this user on this machine (``reviews``, ``reviews-v1``, ``default/reviews-v1``, a process
            ID), or addresses of admin interfaces (``127.0.0.1:15000``). No names mean all of this user's proxies on
            this machine.
        directory: The directory with the sockets for successors (``hot_restart_directory``).
        on_hanging: Gets the processes that do not respond.
        seconds: Seconds to wait for them.

    Raises:
        StartError: there is no proxy, or none with such a name (exit code 69).
    """
    addressed = [proxy for name in names if (proxy := _proxy_at_address(name)) is not None]
    local_names = [name for name in names if _proxy_at_address(name) is None] if names else [""]
    user_proxies = await _running_proxies(directory, on_hanging if local_names else lambda _pid: None, seconds)
    secrets = {proxy.admin: proxy.owner_secret for proxy in user_proxies}
    proxies = [attrs.evolve(proxy, owner_secret=secrets.get(proxy.admin, "")) for proxy in addressed]
    for name in local_names:
        matching = select_proxies(user_proxies, partial(_has_name, name=name)) if name else user_proxies
        if not matching:
            raise StartError(_not_found_message(name, user_proxies), exit_code=UNREACHABLE)
        proxies += matching
    return tuple(dict.fromkeys(proxies))


def _proxy_at_address(text: str) -> AdminEndpoint | None:
    # The address may be copied from a browser.
    text = text.removeprefix("http://").rstrip("/")
    _, colon, port = text.rpartition(":")
    if not colon or not port.isdigit():
        return None
    try:
        address = Address.parse(text, default_host="127.0.0.1")
    except ConfigError as error:
        raise StartError(
            f"{text!r} is not the address of an admin interface: {error}", exit_code=WRONG_USAGE
        ) from error
    return AdminEndpoint(str(address), "", "", address)


async def _running_proxies(directory: Path, on_hanging: Callable[[int], None], seconds: float) -> list[AdminEndpoint]:
    greetings = await read_greetings(directory, on_hanging, seconds)
    proxies = [_proxy_from_greeting(greeting) for greeting in greetings if greeting.admin]
    return sorted(proxies, key=lambda proxy: (proxy.namespace, proxy.name, proxy.pid))


def _proxy_from_greeting(greeting: Greeting) -> AdminEndpoint:
    identity, admin = greeting.who, Address.parse(greeting.admin)
    if is_wildcard_host(admin.host):
        admin = Address("127.0.0.1", admin.port)
    name = _UPSTREAM_ADDRESS_SUFFIX.sub("", identity.name)
    return AdminEndpoint(
        name,
        identity.namespace,
        identity.kind,
        admin,
        greeting.pid,
        greeting.node,
        greeting.release,
        greeting.owner_secret,
    )


def _has_name(proxy: AdminEndpoint, name: str, *, by_pod: bool) -> bool:
    if name == str(proxy.pid) or matches_workload_name(name, proxy.name, proxy.namespace, proxy.node, by_pod=by_pod):
        return True
    # `meshd describe` prints the service account after the name.
    return bool(proxy.node) and name.removeprefix(f"{proxy.namespace}/").startswith(f"{proxy.node}.")


RUNTIME_DIR_HINT = "; with MESHD_RUNTIME_DIR set, only proxies that were started with it are found"


def _not_found_message(name: str, user_proxies: Sequence[AdminEndpoint]) -> str:
    if not user_proxies and (place := find_project(os.environ)) is not None:
        return place.problem("give the address of an admin interface, as in 127.0.0.1:15000")
    if not user_proxies and needs_sudo():
        return "systemd runs the proxies of this machine as another user: run this command with `sudo`"
    if not user_proxies:
        note = RUNTIME_DIR_HINT if os.environ.get("MESHD_RUNTIME_DIR") else ""
        return (
            "you have no running proxy on this machine (or its admin interface is off): give the address of an admin interface,"
            f" as in 127.0.0.1:15000{note}"
        )
    names = ", ".join(dict.fromkeys(f"{proxy.namespace}/{proxy.name}" for proxy in user_proxies))
    return f"you have no proxy {name!r} on this machine, only {names}"


@asynccontextmanager
async def client_of(
    deps: ProcessDependencies, proxy: AdminEndpoint, *, any_release: bool = False
) -> AsyncIterator[ServiceClient]:
    """The client for a proxy's admin interface. It closes its connections at the end of the block.

    Raises:
        ReleaseTooOldError: the proxy is too old, and ``any_release`` is False.
    """
    credential = deps.port_access.admin_credential
    headers = owner_headers(proxy.owner_secret)
    if credential:
        headers += (("authorization", f"Bearer {credential}"),)
    service = Service(str(proxy), f"http://{proxy.admin}/", headers=headers, limits=LIMITS)
    with closing(ServiceClient(service, client_context(deps))) as client:
        if not any_release and is_too_old(proxy.release or await fetch_proxy_release(client)):
            raise ReleaseTooOldError(str(proxy))
        yield client


def unready_reason(error: ServiceError) -> str:
    """Why a proxy is not ready, from the error of its page ``/ready``."""
    return error.body.decode("utf-8", "replace").strip() or str(error)


class ApplicationProblem(NamedTuple):
    """The problem of a sidecar's application; "" and None if it has none."""

    text: str
    fault: ApplicationFault | None


async def fetch_application_problem(client: ServiceClient) -> ApplicationProblem:
    """Ask a sidecar. Other proxies lack the page, which raises ``ServiceError``."""
    page = await client.fetch_json(dict[str, Any], "application")
    text = str(page.get("trouble") or "")
    return ApplicationProblem(text, application_fault(str(page.get("problem_kind") or ""), text))


def certificate_rows(page: bytes) -> list[dict[str, Any]]:
    """The rows of the page ``/acme``. Another server at that address has none."""
    rows = (json_object(page) or {}).get("certificates")
    return [row for row in rows if isinstance(row, dict)] if isinstance(rows, list) else []


async def fetch_recorded_requests(client: ServiceClient, query: Mapping[str, str]) -> RequestsPage:
    """The requests that a proxy remembers. ``query`` is the same as for its ``/requests``.

    Raises:
        ServiceError: the proxy does not return them.
    """
    return await client.fetch_json(RequestsPage, f"requests?{urlencode(query)}")


async def fetch_from_proxies(
    queries: Mapping[Key, tuple[ServiceClient, Mapping[str, str]]],
) -> tuple[dict[Key, RequestsPage], dict[Key, str]]:
    """Ask several proxies at the same time. Returns their requests, and the errors of the others."""
    responses: dict[Key, RequestsPage] = {}
    problems: dict[Key, str] = {}

    async def fetch(key: Key) -> None:
        try:
            responses[key] = await fetch_recorded_requests(*queries[key])
        except ServiceError as error:
            problems[key] = str(error)

    await map_concurrently(list(queries), fetch)
    return responses, problems
