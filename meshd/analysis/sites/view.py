"""The published sites with their problems and certificates, as the console shows them (`GET /debug/sites`). Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from meshd.analysis.sites.listing import ListedSite, listed_sites, listen_ports_of, other_routes
from meshd.analysis.sites.stored import ROUTING_KINDS, StoredSites
from meshd.certs.local.trust import LOCAL_ISSUER
from meshd.config.documents.publish import INGRESS_SELECTOR, Site
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import GATEWAY_NAMESPACE
from meshd.protocol.messages.health import ERROR, WARNING
from meshd.protocol.messages.operator import InstanceSummary, ObjectRow
from meshd.protocol.messages.proxy import CertificateStatus, NodesResponse, NodeStatus
from meshd.text import first_names

KINDS: Final = (*ROUTING_KINDS, "Password")
"""The kinds that the view needs."""
_LISTENER_PROBLEM: Final = re.compile(r"listener \S+_([0-9]+): (.+?)(?=; \w+ \S+: |$)")
"""One problem in ``NodeStatus.reason``, with the port of the Gateway."""


def sites_view(
    resources: Sequence[ObjectRow],
    nodes: NodesResponse,
    orders: Iterable[Mapping[str, str]],
    now: float,
    summaries: Iterable[InstanceSummary] = (),
    *,
    services: Mapping[str, Sequence[Service]] | None = None,
) -> dict[str, Any]:
    """Return the response.

    Args:
        resources: Those of ``KINDS``.
        nodes: The proxies.
        orders: The rows of ``meshd cert list``.
        now: Seconds since the epoch.
        summaries: Those of the instances of services.
        services: The services of the mesh by host; None while the control plane has no configuration.
    """
    stored = StoredSites(resources)
    local_hosts = {order["host"] for order in orders if order.get("issuer") == LOCAL_ISSUER}
    listen_ports, gateways = listen_ports_of(nodes), _ingress_gateways(nodes)
    down = {summary.name: summary.text for summary in summaries if summary.level == ERROR}
    sites = []
    for listed in listed_sites(stored, listen_ports, local_hosts):
        site, destination, row = listed.site, listed.destination, listed.row
        host = destination.host if destination is not None else ""
        problems = [
            *_gateway_problems(site, gateways, listen_ports, nodes),
            *_route_problems(listed),
            *_service_problems(listed, services, down.get(host, "")),
        ]
        if services is not None and host not in services:
            # It has no page to which the row could link.
            host = ""
        problems.sort(key=lambda problem: problem["state"] != ERROR)
        served = _served_certificate(site, nodes.certificates)
        sites.append({**row, "service_host": host, "served": served, "problems": problems})
    return {"at": now, "sites": sites, "other_routes": other_routes(stored)}


def _ingress_gateways(nodes: NodesResponse) -> list[NodeStatus]:
    """Return the connected gateways that serve published sites."""
    labels = {f"{name}={value}" for name, value in INGRESS_SELECTOR.items()}
    names = {(each.namespace, each.name) for each in nodes.gateways if labels.issubset(each.labels)}
    names -= {(each.namespace, each.name) for each in nodes.absent}
    return [each for each in nodes.nodes if (each.namespace, each.name) in names]


def _problem(state: str, problem: str, fix: str = "") -> dict[str, str]:
    return {"state": state, "problem": problem, "fix": fix}


def _gateway_problems(
    site: Site, gateways: Sequence[NodeStatus], listen_ports: Mapping[int, int], nodes: NodesResponse
) -> Iterator[dict[str, str]]:
    if not gateways and (nodes.incomplete or any(each.expected for each in nodes.absent)):
        yield _problem(WARNING, "it is unknown whether a gateway runs", "`meshd check` shows why")
    elif not gateways:
        yield _problem(ERROR, "no gateway is connected", "start `meshd gateway`")
    elif listen_ports.get(site.port) == 0:
        yield _problem(ERROR, f"the gateway has no permission to open port {site.port}", "publish it at another port")
    elif reasons := {each.name: reason for each in gateways if (reason := _port_problem(each, site.port))}:
        state = ERROR if len(reasons) == len(gateways) else WARNING
        yield _problem(state, f"at the gateway {first_names(sorted(reasons))}: {reasons[min(reasons)]}")


def _port_problem(gateway: NodeStatus, port: int) -> str:
    if gateway.status == "REFUSED":
        return f"it has rejected the latest configuration: {gateway.reason}"
    return next((problem for number, problem in _LISTENER_PROBLEM.findall(gateway.reason) if int(number) == port), "")


def _route_problems(listed: ListedSite) -> Iterator[dict[str, str]]:
    if listed.is_held:
        yield _problem(WARNING, "its latest change is not published yet", "`meshd check` shows why")
    if listed.destination is None and listed.row["source"] == "label":
        yield _problem(ERROR, "no running container has a valid label for it", "`meshd check` shows why")


def _service_problems(
    listed: ListedSite, services: Mapping[str, Sequence[Service]] | None, instance_problem: str
) -> Iterator[dict[str, str]]:
    destination, name = listed.destination, listed.row["service"]
    if destination is None:
        return
    ports = {port.number for each in (services or {}).get(destination.host, ()) for port in each.ports}
    if services is not None and destination.host not in services:
        yield _problem(ERROR, f"{name}: the mesh has no such service", "start it, or publish another service here")
    elif ports and destination.port not in (0, *ports):
        yield _problem(ERROR, f"{name}: the service does not have this port", "publish it again with one of its ports")
    elif instance_problem:
        yield _problem(ERROR, f"{name}: {instance_problem}", "the page of the service shows why")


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
    if site.server.files.secret:
        return status.name == f"Secret {GATEWAY_NAMESPACE}/{site.server.files.secret}"
    # Sites can share a file that is valid for only some of them.
    return status.name.startswith(f"file {site.server.files.certificate} of ") and site.host in status.hosts
