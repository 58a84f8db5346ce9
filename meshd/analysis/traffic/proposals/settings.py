"""Proposes Sidecars, timeouts and outlier detection that fit recorded calls, each with its reason. Pure.

Services and namespaces that already have such a resource are left out, because a proposal must not replace the decision
of an operator.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.names import counted
from meshd.analysis.traffic.proposals.yaml import flow_yaml
from meshd.analysis.traffic.report import minute_text
from meshd.config.model.discovery.services import Protocol, Service
from meshd.config.model.hosts import covers, resolve
from meshd.exchange import namespace_of
from meshd.protocol.messages.calls import RecordedCalls
from meshd.protocol.messages.graph import TIMES

ENOUGH: Final = 1000
"""The number of requests that is necessary for a quantile of 99.9 %."""
QUANTILE: Final = 0.999
MARGIN: Final = 3
"""The timeout is this multiple of the quantile."""
LEAST_TIMEOUT: Final = 1
"""Seconds."""
MOST_EJECTED: Final = 50

Wanted = Callable[[Service], bool]


def propose_sidecars(
    world: MeshConfiguration, calls: Iterable[RecordedCalls], wanted: Wanted, unknown: frozenset[str] = frozenset()
) -> Iterator[str]:
    """A Sidecar for each namespace with callers: their proxies get only the services that they call.

    Args:
        world: The configuration.
        calls: The calls.
        wanted: Selects the namespaces by their services.
        unknown: Services whose calls are not recorded. They stay visible for all callers.
    """
    mesh = world.mesh
    called: dict[str, list[RecordedCalls]] = {}
    for each in calls:
        if namespace := namespace_of(each.kind.caller):
            called.setdefault(namespace, []).append(each)
    selected = {service.namespace for service in mesh.services if wanted(service)}
    # The Sidecar of the root namespace applies to all namespaces. One in a namespace replaces it, with its limits.
    others = {mesh.root_namespace, *(sidecar.namespace for sidecar in mesh.sidecars)}
    if any(each.namespace == mesh.root_namespace and each.resource.workloadSelector is None for each in mesh.sidecars):
        return
    for namespace in sorted(called.keys() & selected - others):
        hosts = unknown.union(each.kind.service for each in called[namespace])
        # A route needs the host that the caller used, too.
        used = {resolve(each.kind.host, namespace) for each in called[namespace] if each.kind.host}
        services = {service for host in hosts | used for service in mesh.by_host.get(host, ())}
        elsewhere = {f"{each.namespace}/{each.host}" for each in services if each.namespace != namespace}
        visible = ["./*", f"{mesh.root_namespace}/*", *sorted(elsewhere)]
        yield _document(
            f"The callers in this namespace use {counted(len(hosts), 'service')}. {_basis(called[namespace])}.",
            ("networking.istio.io/v1", "Sidecar", "default", namespace),
            {"egress": [{"hosts": visible}]},
        )


def propose_timeouts(world: MeshConfiguration, calls: Iterable[RecordedCalls], wanted: Wanted) -> Iterator[str]:
    """A VirtualService with a timeout for each service with enough requests."""
    rules = world.mesh.virtual_services
    taken: set[tuple[str, str]] = set()
    routed = {resolve(host, rule.namespace) for rule in rules for host in rule.resource.hosts}
    for service, requests in _requests(world, calls, wanted):
        total = sum(sum(each.counts) for each in requests)
        if total < ENOUGH or any(covers(host, service.host) for host in routed):
            continue
        slowest = quantile(requests, QUANTILE)
        if slowest > TIMES[-1]:
            # The record does not show how long such requests take.
            continue
        ports = [each.number for each in service.ports if each.protocol.http or each.protocol is Protocol.AUTO]
        timeout = max(LEAST_TIMEOUT, math.ceil(slowest * MARGIN / 1000))
        yield _document(
            f"99.9 % of the requests take at most {slowest:g} ms; the timeout is {MARGIN} times as long. {_basis(requests)}.",
            (
                "networking.istio.io/v1",
                "VirtualService",
                _free_name(world, "VirtualService", service, taken),
                service.namespace,
            ),
            {
                "hosts": [service.host],
                "http": [_route(service, port, timeout) for port in (ports if len(service.ports) > 1 else [0])],
            },
        )


def _route(service: Service, port: int, timeout: int) -> dict[str, object]:
    """The route for one port. A service with one port (``port`` is 0) needs no number."""
    match = {"match": [{"port": port}]} if port else {}
    destination = {"host": service.host, **({"port": {"number": port}} if port else {})}
    return {**match, "timeout": f"{timeout}s", "route": [{"destination": destination}]}


def _free_name(world: MeshConfiguration, kind: str, service: Service, taken: set[tuple[str, str]]) -> str:
    """A name that replaces no resource, such as the VirtualService of a gateway with the name of the service."""
    stem = name = service.name.strip("*.")
    number = 1
    while (service.namespace, name) in taken or world.places.document(f"{kind} {service.namespace}/{name}"):
        number += 1
        name = f"{stem}-{number}"
    taken.add((service.namespace, name))
    return name


def propose_outlier_detection(
    world: MeshConfiguration, calls: Iterable[RecordedCalls], wanted: Wanted
) -> Iterator[str]:
    """A DestinationRule for each service with failed requests, so that its callers avoid failing endpoints."""
    rules = world.mesh.destination_rules
    taken: set[tuple[str, str]] = set()
    ruled = {resolve(rule.resource.host, rule.namespace) for rule in rules}
    for service, requests in _requests(world, calls, wanted):
        failed = sum(each.count for each in requests if each.kind.status >= 500)
        if not failed or any(covers(host, service.host) for host in ruled):
            continue
        share = 100 * failed / sum(each.count for each in requests)
        detection = {"consecutive5xxErrors": 5, "baseEjectionTime": "30s", "maxEjectionPercent": MOST_EJECTED}
        yield _document(
            f"{failed:,} requests failed ({share:.2g} %). Callers stop to use an endpoint after 5 failures in a row."
            f" {_basis(requests)}.",
            (
                "networking.istio.io/v1",
                "DestinationRule",
                _free_name(world, "DestinationRule", service, taken),
                service.namespace,
            ),
            {"host": service.host, "trafficPolicy": {"outlierDetection": detection}},
        )


def quantile(calls: Iterable[RecordedCalls], share: float) -> float:
    """The milliseconds within which this share of the calls ended, as an upper bound."""
    buckets: dict[float, int] = {}
    for each in calls:
        for upto, count in zip(each.times, each.counts, strict=True):
            buckets[upto] = buckets.get(upto, 0) + count
    rest = share * sum(buckets.values())
    for upto in sorted(buckets):
        rest -= buckets[upto]
        if rest <= 0:
            return upto
    return max(buckets, default=0.0)


def _requests(
    world: MeshConfiguration, calls: Iterable[RecordedCalls], wanted: Wanted
) -> Iterator[tuple[Service, list[RecordedCalls]]]:
    """The HTTP requests that reached each service."""
    found: dict[str, list[RecordedCalls]] = {}
    for each in calls:
        if each.kind.method and not each.kind.gateway and not each.kind.refused:
            found.setdefault(each.kind.service, []).append(each)
    for host in sorted(found):
        service = next(iter(world.mesh.by_host.get(host, ())), None)
        if service is not None and wanted(service):
            yield service, found[host]


def _basis(calls: Sequence[RecordedCalls]) -> str:
    count = sum(each.count for each in calls)
    return f"Based on {counted(count, 'call')} since {minute_text(min(each.first for each in calls))}"


def _document(comment: str, names: tuple[str, str, str, str], spec: object) -> str:
    version, kind, name, namespace = names
    metadata = flow_yaml({"name": name, "namespace": namespace})
    return f"# {comment}\napiVersion: {version}\nkind: {kind}\nmetadata: {metadata}\nspec: {flow_yaml(spec)}\n"
