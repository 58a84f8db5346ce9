"""The rows of ``meshd publish`` without arguments, which the console shows too. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple

from meshd.analysis.sites.coverage import Coverage, SiteRoute
from meshd.analysis.sites.stored import (
    ROUTING_KINDS,
    StoredSites,
    gateway_hosts,
    gateway_names,
    is_from_label,
    is_generated,
    spec_of,
    title,
)
from meshd.certs.local.trust import LOCAL_ISSUER
from meshd.config.documents.publish import INGRESS_SELECTOR, Destination, Site, site_url, www_alias
from meshd.config.model.hosts import service_aliases
from meshd.protocol.messages.operator import ObjectRow
from meshd.protocol.messages.proxy import NodesResponse

COLUMNS: Final = ("url", "service", "certificate", "password", "options")


class ListedSite(NamedTuple):
    """A site with its row."""

    site: Site
    destination: Destination | None
    row: dict[str, Any]
    is_held: bool


def site_rows(
    stored: StoredSites, listen_ports: Mapping[int, int], local_hosts: Collection[str]
) -> list[dict[str, Any]]:
    """The rows of ``listed_sites``."""
    return [listed.row for listed in listed_sites(stored, listen_ports, local_hosts)]


def listed_sites(
    stored: StoredSites, listen_ports: Mapping[int, int], local_hosts: Collection[str]
) -> list[ListedSite]:
    """The sites of the command, and of the labels of containers. ``local_hosts``: those of the local CA."""
    redirected = {host for row in stored.rows if _is_www_redirect(row) for host in gateway_hosts(row)}
    coverage = Coverage(stored)
    sites = []
    for row in stored.rows:
        if not is_generated(row) or _is_www_redirect(row):
            continue
        for site, destination in stored.sites_of(row):
            options = [*_rewrite_options(site), *(["--redirect-www"] if www_alias(site.host) in redirected else [])]
            route = SiteRoute(row, site, destination or Destination("", 0))
            if route.is_exempt:
                options.append("--no-password")
            if row.is_held:
                options.append("(not published yet: see `meshd check`)")
            fields = {
                "url": site_url(site, listen_ports),
                "host": site.host,
                "path": site.path or "/",
                "service": _service_text(destination),
                "certificate": _certificate_text(site, local_hosts),
                "password": " ".join(sorted(path or "/" for path in coverage.paths(route))),
                "options": " ".join(options),
                "source": "label" if is_from_label(row) else "command",
            }
            sites.append(ListedSite(site, destination, fields, row.is_held))
    return sorted(sites, key=lambda listed: (listed.row["host"], listed.row["path"]))


def listen_ports_of(nodes: NodesResponse) -> dict[int, int]:
    """The real ports of the first ingress gateway, by the ports of Gateways; 0 for one that it may not open."""
    for gateway in nodes.gateways:
        if all(f"{name}={value}" in gateway.labels for name, value in INGRESS_SELECTOR.items()):
            return {each.port: each.real_port for each in gateway.listen_ports}
    return {}


def other_routes(stored: StoredSites) -> list[str]:
    """The routes for gateways that users have written."""
    routes = (row for row in stored.rows if row.kind in ROUTING_KINDS and row.kind != "Gateway")
    written = (row for row in routes if not (is_generated(row) or _is_www_redirect(row)))
    return [title(row) for row in written if row.kind != "VirtualService" or gateway_names(row)]


def _is_www_redirect(row: ObjectRow) -> bool:
    rules = spec_of(row).get("http") or ()
    return row.kind == "VirtualService" and "-to-" in row.name and all("redirect" in rule for rule in rules)


def _rewrite_options(site: Site) -> Iterator[str]:
    if site.rewrite.strip_prefix:
        yield "--strip-prefix"
    if site.rewrite.host:
        yield f"--host-header {site.rewrite.host}"


def _service_text(destination: Destination | None) -> str:
    if destination is None:
        return ""
    return f"{min(service_aliases(destination.host, 'default'), key=len, default=destination.host)}:{destination.port}"


def _certificate_text(site: Site, local_hosts: Collection[str]) -> str:
    if not site.https:
        return ""
    if site.server.files is not None:
        return site.server.files.certificate or f"Secret {site.server.files.secret}"
    return LOCAL_ISSUER if site.host in local_hosts else "ACME"
