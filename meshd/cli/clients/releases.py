"""Refuses control planes and proxies that are too old for the commands, which would misread their responses."""

from __future__ import annotations

from http import HTTPStatus
from typing import Any, Final

from meshd.cli.clients.runner import open_client, run_async
from meshd.errors import UNREACHABLE, StartError
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Service, ServiceError
from meshd.net.http.client import ClientResponse
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FORMAT_HEADER, TOO_OLD, UPGRADE_HINT
from meshd.text import json_object

PROBE_PATH: Final = "format"
"""No control plane has this path. The error shows that the server is a control plane, and its headers name the format."""
MAX_FORMAT_DIGITS: Final = 5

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


def _names_supported_format(headers: Headers) -> bool:
    number = headers.get(FORMAT_HEADER) or b""
    return number.isdigit() and len(number) <= MAX_FORMAT_DIGITS and int(number) >= FIRST_FORMAT


async def is_control_plane_too_old(client: ServiceClient) -> bool:
    """Ask a control plane for its format. Another server is not too old.

    Raises:
        ServiceError: it does not respond.
    """
    try:
        await client.request("GET", PROBE_PATH)
    except ServiceError as error:
        if not error.status:
            raise
        return is_unknown_path(error) and not _names_supported_format(error.headers)
    return False


def note_release(service: Service, response: ClientResponse) -> None:
    """Remember that a control plane is supported, if its response shows that."""
    if _names_supported_format(response.headers):
        SUPPORTED_URLS.add(service.url)


def require_supported_control_plane(service: Service) -> None:
    """Check the release of a control plane, once for all requests of a command.

    Raises:
        ReleaseTooOldError: it is too old.
        ServiceError: it does not respond. The error counts as unsent, because the command's own request is.
    """
    if service.url in SUPPORTED_URLS:
        return

    async def probe() -> bool:
        async with open_client(service) as client:
            return await is_control_plane_too_old(client)

    try:
        too_old = run_async(probe)
    except ServiceError as error:
        error.unsent = True
        raise
    if too_old:
        raise ReleaseTooOldError(service.name)
    SUPPORTED_URLS.add(service.url)


async def fetch_proxy_release(client: ServiceClient) -> str:
    """Return the release of the proxy at an admin interface; "" if it does not tell."""
    try:
        page = await client.fetch_json(dict[str, Any], "server_info")
    except ServiceError:
        # The command's own request reports the problem.
        return ""
    program, _, release = str(page.get("version")).partition("/")
    return release if program == "meshd" else ""
