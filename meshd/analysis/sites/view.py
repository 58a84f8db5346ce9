"""The published sites with the state of their certificates, as the console shows them (`GET /debug/sites`). Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from meshd.analysis.sites.listing import listed_sites, listen_ports_of, other_routes
from meshd.analysis.sites.stored import ROUTING_KINDS, StoredSites
from meshd.certs.local.trust import LOCAL_ISSUER
from meshd.config.documents.publish import Site
from meshd.protocol.messages.operator import ObjectRow
from meshd.protocol.messages.proxy import CertificateStatus, NodesResponse

KINDS: Final = (*ROUTING_KINDS, "Password")
"""The kinds that the view needs."""


def sites_view(
    resources: Sequence[ObjectRow], nodes: NodesResponse, orders: Iterable[Mapping[str, str]], now: float
) -> dict[str, Any]:
    """Return the response. ``orders``: the rows of ``meshd cert list``."""
    stored = StoredSites(resources)
    local_hosts = {order["host"] for order in orders if order.get("issuer") == LOCAL_ISSUER}
    sites = []
    for site, destination, row in listed_sites(stored, listen_ports_of(nodes), local_hosts):
        service_host = destination.host if destination is not None else ""
        sites.append({**row, "service_host": service_host, "served": _served_certificate(site, nodes.certificates)})
    return {"at": now, "sites": sites, "other_routes": other_routes(stored)}


def _served_certificate(site: Site, statuses: Iterable[CertificateStatus]) -> dict[str, Any] | None:
    """Return the worst state of a site's certificate; None if no gateway reports it. ``statuses``: the worst first."""
    if not site.https:
        return None
    for status in statuses:
        if _is_certificate_of(site, status):
            return {"state": status.state, "expiry": status.expiry, "problem": status.problem, "fix": status.fix}
    return None


def _is_certificate_of(site: Site, status: CertificateStatus) -> bool:
    if site.server.files is None:
        return bool(status.automatic) and site.host in status.hosts
    # Sites can share a file that is valid for only some of them.
    return status.name.startswith(f"file {site.server.files.certificate} of ") and site.host in status.hosts
