"""Chooses the port of a site, so that it works with the gateway that runs. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

import attrs

from meshd.certs.local.names import is_own_machine
from meshd.config.documents.publish import HTTP_PORT, HTTPS_PORT, Server, Site, parse_site
from meshd.errors import ConfigError

UNPRIVILEGED_PORTS: Final = {HTTP_PORT: 8000, HTTPS_PORT: 8443}
"""The replacements for a gateway without root. Port 8000 is that of ``meshd init``, whose application has 8080."""


def parse_site_url(text: str) -> tuple[Site, int]:
    """Parse ``[SCHEME://]HOST[:PORT][/PATH]``. The port is 0 if there is none.

    Raises:
        ConfigError: the text has another form.
    """
    match = re.fullmatch(r"((?:\w+://)?[^:/]*):([0-9]+)(/.*)?", text.strip())
    if match is None:
        return parse_site(text), 0
    if len(match[2]) > 5 or not 0 < int(match[2]) < 65536:
        raise ConfigError(f"{text!r} has an invalid port: expected a number from 1 to 65535")
    return parse_site(match[1] + (match[3] or "")), int(match[2])


@attrs.frozen
class PortChoice:
    """What decides the port of a site."""

    listen_ports: Mapping[int, int]
    """The result of ``listen_ports_of``."""
    catch_all_gateways: Mapping[int, str]

    def choose(self, site: Site, *, requested: int, stored: Site | None, is_ordered: bool) -> Server:
        """The server for a site whose scheme is decided.

        Args:
            site: The site.
            requested: The port in the user's URL, or 0.
            stored: A site of the same host that is already published.
            is_ordered: Whether its certificate comes by ACME, which needs the usual ports.
        """
        usual = HTTPS_PORT if site.https else HTTP_PORT
        if requested:
            port = next((port for port, real in self.listen_ports.items() if real == requested), requested)
        elif stored is not None and stored.https == site.https and self._is_usable(stored):
            return attrs.evolve(stored.server, files=site.server.files)
        else:
            port = usual if is_ordered else self._default_port(site, usual)
        if port == usual:
            return Server(files=site.server.files)
        return Server(port, "" if site.https else self.catch_all_gateways.get(port, ""), site.server.files)

    def _is_usable(self, site: Site) -> bool:
        has_lost_gateway = bool(site.server.gateway) and not site.server.port
        return not has_lost_gateway and self.listen_ports.get(site.port) != 0

    def _default_port(self, site: Site, usual: int) -> int:
        real_port = self.listen_ports.get(usual)
        if real_port:
            return usual
        own_port = min(self.catch_all_gateways, default=HTTP_PORT)
        # After `meshd init`, users call their own machine at the port of its Gateway, also if they are root.
        if real_port is None and not (is_own_machine(site.host) and own_port != HTTP_PORT):
            return usual
        return UNPRIVILEGED_PORTS[usual] if site.https or own_port == HTTP_PORT else own_port
