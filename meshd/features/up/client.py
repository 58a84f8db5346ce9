"""The launcher's requests to the proxies, the console and the applications of its mesh."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Any, Final

from meshd.app.process.runtime import ProcessDependencies
from meshd.control.discovery import LocalDescriptor, console_secret
from meshd.errors import ConfigError, ConnectionLost, MeshdError, StartError
from meshd.net.access import OWNER_HEADER
from meshd.net.address import Address
from meshd.net.http.client import HttpClient, connect_plain
from meshd.net.http.headers import Headers, RequestHead
from meshd.text import first_names, parse_json
from meshd.units import MIB

MAX_PAGE_SIZE: Final = 16 * MIB


class MeshClient:
    """Reads pages with JSON."""

    def __init__(self, deps: ProcessDependencies) -> None:
        self._client = HttpClient(partial(connect_plain, deps.network), deps.timers)

    async def has_empty_cluster(self, admin: Address, owner_secret: str, names: Collection[str]) -> bool:
        """Whether a proxy may know one of these clusters, but none of its endpoints."""
        try:
            page = await self._fetch(admin, b"/clusters?format=json", owner_secret)
        except ConnectionLost:
            return True
        return any(cluster["name"] in names and not cluster["hosts"] for cluster in page["clusters"])

    async def check_configuration(self, control: LocalDescriptor, consequence: str = "the command was not run") -> None:
        """Refuse a configuration with errors, because tests could pass without one of its policies.

        Raises:
            ConfigError: it has an error.
            StartError: the control plane does not tell it.
        """
        console = Address.parse(control.console)
        try:
            findings = await self._fetch(console, b"/debug/findings?wait=1", console_secret(control.secret))
        except ConnectionLost as error:
            raise StartError(f"the control plane does not respond: {error}", exit_code=1) from error
        places = [each.get("reference") or each["origin"] for each in findings if each["level"] == "Error"]
        if places:
            raise ConfigError(f"{consequence}, because the configuration has errors: correct {first_names(places)}")

    async def responds(self, address: Address) -> bool:
        """Whether a server answers an HTTP request, with any status."""
        head = RequestHead(b"OPTIONS", b"/meshd-probe", b"localhost", Headers.of(()))
        try:
            await self._client.send(address, head, max_body=MAX_PAGE_SIZE)
        except MeshdError:
            return False
        return True

    async def _fetch(self, address: Address, target: bytes, owner_secret: str) -> Any:
        headers = Headers.of(((OWNER_HEADER.encode(), owner_secret.encode()),))
        head = RequestHead(b"GET", target, str(address).encode(), headers)
        response = await self._client.send(address, head, max_body=MAX_PAGE_SIZE)
        if response.status != 200:
            raise ConnectionLost(f"status {response.status} from {address}")
        return parse_json(response.body)
