"""Converts the hosts that containers publish to a Gateway and VirtualServices. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final

import attrs

from meshd.config.documents.publish import (
    Destination,
    Site,
    is_public_name,
    parse_site,
    resources_text,
    route_resources,
)
from meshd.config.documents.source import Entry, read_entries
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.kubernetes import GATEWAY_NAMESPACE
from meshd.config.model.hosts import service_host
from meshd.config.yaml.loader import Loader
from meshd.control.sources.sidecars.workloads import Workload
from meshd.errors import ConfigError
from meshd.protocol.messages.health import PROXIES, WARNING, Line, report

ORIGIN: Final = "the label meshd.dev/host"
NAME: Final = "docker"


@attrs.define(eq=False)
class PublishedSites:
    """The resources for published hosts. The last result is kept, because most changes of workloads do not concern it."""

    allows: Callable[[str, str, str], bool] = lambda _namespace, _service_account, _site: False
    """Whether a node agent has seen a host in the label of a container with this identity."""
    has_acme: bool = False
    _routes: dict[Site, Destination] = attrs.field(factory=dict, init=False)
    _conflicts: tuple[str, ...] = attrs.field(default=(), init=False)
    _without_https: tuple[str, ...] = attrs.field(default=(), init=False)
    _entries: tuple[Entry, ...] = attrs.field(default=(), init=False)

    def entries(self, workloads: Iterable[Workload]) -> tuple[Entry, ...]:
        """The resources for these workloads."""
        routes: dict[Site, Destination] = {}
        schemes: dict[str, bool] = {}
        conflicts, without_https = set(), set()
        for site, destination in sorted(_wanted_routes(workloads, self.allows), key=_order):
            wanted = self.has_acme and is_public_name(site.host) if site.https is None else site.https
            if not self.has_acme and site.https is not False and is_public_name(site.host):
                without_https.add(site.host)
            # A host has one scheme for all its paths.
            https = schemes.setdefault(site.host, wanted)
            first = routes.setdefault(attrs.evolve(site, https=https), destination)
            if first.host != destination.host:
                conflicts.add(f"{site.host}{site.path}: {first.host} gets the requests, and not {destination.host}")
        self._conflicts, self._without_https = tuple(sorted(conflicts)), tuple(sorted(without_https))
        if routes != self._routes:
            text = resources_text(route_resources(routes, name=NAME, namespace=GATEWAY_NAMESPACE, redirect=True))
            loader = Loader(without_certificate=None if self.has_acme else Level.ERROR)
            self._routes, self._entries = routes, read_entries(loader, text, ORIGIN)
        return self._entries

    def check(self) -> Iterator[Line]:
        """The lines of ``meshd check``, which are also logged."""
        hint = "give each service its own host or path in the label meshd.dev/host"
        yield from report(PROXIES, WARNING, "several services publish the same host", self._conflicts, hint)
        hint = (
            "add MESHD_ACME=you@example.com to .env and run `docker compose up --detach`, which accepts the terms of "
            "Let's Encrypt (with systemd: MESHD_CONTROL_ACME in /etc/meshd/control.env)"
        )
        yield from report(PROXIES, WARNING, "some public hosts have no HTTPS", self._without_https, hint)


def _wanted_routes(
    workloads: Iterable[Workload], allows: Callable[[str, str, str], bool]
) -> Iterator[tuple[Site, Destination]]:
    for workload in workloads:
        registration = workload.registration
        if registration.sites and registration.ports and registration.service and not workload.refused:
            destination = Destination(
                service_host(registration.service, workload.namespace), registration.ports[0].number
            )
            for text in registration.sites:
                if allows(workload.namespace, workload.service_account, text):
                    # The node agent reports an invalid label.
                    with suppress(ConfigError):
                        yield parse_site(text), destination


def _order(route: tuple[Site, Destination]) -> tuple[str, str, str, int]:
    site, destination = route
    return site.host, site.path, destination.host, destination.port
