"""Refuses control planes and proxies that are too old for the commands, which would misread their responses.

Everything here is a gate for 0.8.0, the oldest supported release.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Any, Final

import attrs

from meshd.cli.clients.runner import open_client, run_async
from meshd.errors import UNREACHABLE, StartError
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Service, ServiceError
from meshd.net.http.client import ClientResponse
from meshd.protocol.snapshot.formats import FORMAT_HEADER, TOO_OLD, UPGRADE_HINT
from meshd.text import json_object

API_PROBE: Final = "notifications/test"
CONSOLE_PROBE: Final = "console/sites.js"
"""A control plane of 0.8.0 does not tell its release, but was the first with these paths. A GET of them has no effect."""

SUPPORTED_URLS: Final[set[str]] = set()
"""The control planes that this command has checked."""


class ReleaseTooOldError(StartError):
    """A process is older than ``FIRST_RELEASE``. ``problem``: the message without ``UPGRADE_HINT``."""

    def __init__(self, name: str) -> None:
        self.problem = f"{name} is {TOO_OLD}, and this command does not support it"
        super().__init__(f"{self.problem}: {UPGRADE_HINT}", exit_code=UNREACHABLE)


def is_unknown_path(error: ServiceError) -> bool:
    """Whether a control plane, and no other server, has responded that it does not have a path."""
    return error.status == HTTPStatus.NOT_FOUND and {"code", "message"} <= set(json_object(error.body) or ())


async def is_control_plane_too_old(client: ServiceClient, path: str = API_PROBE) -> bool:
    """Ask a control plane for a path of the oldest supported release.

    Raises:
        ServiceError: it does not respond.
    """
    try:
        await client.request("GET", path)
    except ServiceError as error:
        if not error.status:
            raise
        return is_unknown_path(error)
    return False


def note_release(service: Service, response: ClientResponse) -> None:
    """Remember that a control plane is supported, if its response shows that."""
    if response.headers.get(FORMAT_HEADER) is not None:
        SUPPORTED_URLS.add(service.url)


def require_supported_control_plane(service: Service) -> None:
    """Check the release of a control plane, once for all requests of a command.

    Raises:
        ReleaseTooOldError: it is too old.
        ServiceError: it does not respond. The error counts as unsent, because the command's own request is.
    """
    if service.url in SUPPORTED_URLS:
        return
    url, path = service.url, API_PROBE
    if service.url.endswith("/debug/"):
        service, path = attrs.evolve(service, url=service.url.removesuffix("debug/")), CONSOLE_PROBE

    async def probe() -> bool:
        async with open_client(service) as client:
            return await is_control_plane_too_old(client, path)

    try:
        too_old = run_async(probe)
    except ServiceError as error:
        error.unsent = True
        raise
    if too_old:
        raise ReleaseTooOldError(service.name)
    SUPPORTED_URLS.add(url)


async def fetch_proxy_release(client: ServiceClient) -> str:
    """Return the release of the proxy at an admin interface; "" if it does not tell."""
    try:
        page = await client.fetch_json(dict[str, Any], "server_info")
    except ServiceError:
        # The command's own request reports the problem.
        return ""
    program, _, release = str(page.get("version")).partition("/")
    return release if program == "meshd" else ""
