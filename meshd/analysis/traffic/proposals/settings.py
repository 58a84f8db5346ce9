"""Proposes Sidecars, timeouts and outlier detection that fit recorded calls, each with its reason. Pure.

Services and namespaces that already have such a resource are left out, because a proposal must not replace the decision
of an operator.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.names import count_text
from meshd.analysis.traffic.proposals.portability import Portability
from meshd.analysis.traffic.report import minute_text
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import MESH, covers, resolve
from meshd.config.model.routing.rules import gateways_of
from meshd.config.yaml.flow import flow_yaml
from meshd.durations import describe_milliseconds
from meshd.grouping import grouped
from meshd.protocol.messages.calls import RecordedCalls
from meshd.protocol.messages.graph import DURATION_BUCKETS
from meshd.request.exchange import namespace_of

MIN_REQUESTS: Final = 1000
"""The number of requests that is necessary for a quantile of 99.9 %."""
QUANTILE: Final = 0.999
TIMEOUT_FACTOR: Final = 3
"""The timeout is this multiple of the quantile."""
MIN_TIMEOUT: Final = 1
"""Seconds."""
MAX_EJECTION_PERCENT: Final = 50

ServiceFilter = Callable[[Service], bool]


def propose_sidecars(
    config: MeshConfiguration,
    calls: Iterable[RecordedCalls],
    wanted: ServiceFilter,
    unknown: frozenset[str] = frozenset(),
) -> Iterator[str]:
    """A Sidecar for each namespace with callers: their proxies get only the services that they call.

    Args:
        config: The configuration.
        calls: The calls.
        wanted: Selects the namespaces by their services.
        unknown: Services whose calls are not recorded. They stay visible for all callers.
    """
    mesh, portability = config.mesh, Portability.of(config)
    called = grouped((namespace, each) for each in calls if (namespace := namespace_of(each.kind.caller)))
    selected = {service.namespace for service in mesh.services if wanted(service)}
    # The Sidecar of the root namespace applies to all namespaces. One in a namespace replaces it, with its limits.
    excluded = {mesh.root_namespace, *(sidecar.namespace for sidecar in mesh.sidecars)}
    if any(each.namespace == mesh.root_namespace and each.resource.workloadSelector is None for each in mesh.sidecars):
        return
    for namespace in sorted(called.keys() & selected - excluded):
        hosts = unknown.union(each.kind.service for each in called[namespace])
        # A route needs the host that the caller used, too.
        used = {resolve(each.kind.host, namespace) for each in called[namespace] if each.kind.host}
        services = {service for host in hosts | used for service in mesh.by_host.get(host, ())}
        remote_hosts = {f"{each.namespace}/{each.host}" for each in services if each.namespace != namespace}
        visible = ["./*", f"{mesh.root_namespace}/*", *sorted(remote_hosts)]
        yield _resource_yaml(
            portability,
            f"The callers in this namespace use {count_text(len(hosts), 'service')}. {_basis_comment(called[namespace])}.",
            ("Sidecar", "default", namespace),
            {"egress": [{"hosts": visible}]},
        )


def propose_timeouts(config: MeshConfiguration, calls: Iterable[RecordedCalls], wanted: ServiceFilter) -> Iterator[str]:
    """A VirtualService with a timeout for each service with enough requests."""
    rules = [rule for rule in config.mesh.virtual_services if MESH in gateways_of(rule)]
    portability = Portability.of(config)
    taken: set[tuple[str, str]] = set()
    routed = {resolve(host, rule.namespace) for rule in rules for host in rule.resource.hosts}
    for service, requests in _requests_by_service(config, calls, wanted):
        total = sum(sum(each.counts) for each in requests)
        if total < MIN_REQUESTS or any(covers(host, service.host) for host in routed):
            continue
        slowest = quantile(requests, QUANTILE)
        if slowest > DURATION_BUCKETS[-1]:
            # The record does not show how long such requests take.
            continue
        ports = [each.number for each in service.ports if each.protocol.may_be_http]
        timeout = max(MIN_TIMEOUT, math.ceil(slowest * TIMEOUT_FACTOR / 1000))
        host = portability.host(service)
        yield _resource_yaml(
            portability,
            f"99.9 % of the requests take at most {describe_milliseconds(slowest)}; the timeout is {TIMEOUT_FACTOR} times as long. {_basis_comment(requests)}.",
            ("VirtualService", _unused_name(config, "VirtualService", service, taken), service.namespace),
            {
                "hosts": [host],
                "http": [_timeout_route(host, port, timeout) for port in (ports if len(service.ports) > 1 else [0])],
            },
        )


def _timeout_route(host: str, port: int, timeout: int) -> dict[str, object]:
    """The route for one port. A service with one port (``port`` is 0) needs no number."""
    match = {"match": [{"port": port}]} if port else {}
    destination = {"host": host, **({"port": {"number": port}} if port else {})}
    return {**match, "timeout": f"{timeout}s", "route": [{"destination": destination}]}


def _unused_name(config: MeshConfiguration, kind: str, service: Service, taken: set[tuple[str, str]]) -> str:
    """A name that replaces no resource, such as the VirtualService of a gateway with the name of the service."""
    stem = name = service.name.strip("*.")
    number = 1
    while (service.namespace, name) in taken or config.places.document(f"{kind} {service.namespace}/{name}"):
        number += 1
        name = f"{stem}-{number}"
    taken.add((service.namespace, name))
    return name


def propose_outlier_detection(
    config: MeshConfiguration, calls: Iterable[RecordedCalls], wanted: ServiceFilter
) -> Iterator[str]:
    """A DestinationRule for each service with failed requests, so that its callers avoid failing endpoints."""
    rules = config.mesh.destination_rules
    portability = Portability.of(config)
    taken: set[tuple[str, str]] = set()
    rule_hosts = {resolve(rule.resource.host, rule.namespace) for rule in rules}
    for service, requests in _requests_by_service(config, calls, wanted):
        failed = sum(each.count for each in requests if each.kind.status >= 500)
        if not failed or any(covers(host, service.host) for host in rule_hosts):
            continue
        share = 100 * failed / sum(each.count for each in requests)
        detection = {"consecutive5xxErrors": 5, "baseEjectionTime": "30s", "maxEjectionPercent": MAX_EJECTION_PERCENT}
        yield _resource_yaml(
            portability,
            f"{count_text(failed, 'request')} failed ({share:.2g} %). Callers eject an endpoint after 5 failures in a row."
            f" {_basis_comment(requests)}.",
            ("DestinationRule", _unused_name(config, "DestinationRule", service, taken), service.namespace),
            {"host": portability.host(service), "trafficPolicy": {"outlierDetection": detection}},
        )


def quantile(calls: Iterable[RecordedCalls], share: float) -> float:
    """The milliseconds within which this share of the calls ended, as an upper bound."""
    buckets: dict[float, int] = {}
    for each in calls:
        for bucket_bound, count in zip(each.times, each.counts, strict=True):
            buckets[bucket_bound] = buckets.get(bucket_bound, 0) + count
    rank = share * sum(buckets.values())
    for bucket_bound in sorted(buckets):
        rank -= buckets[bucket_bound]
        if rank <= 0:
            return bucket_bound
    return max(buckets, default=0.0)


def _requests_by_service(
    config: MeshConfiguration, calls: Iterable[RecordedCalls], wanted: ServiceFilter
) -> Iterator[tuple[Service, list[RecordedCalls]]]:
    """The HTTP requests that reached each service."""
    requests = (each for each in calls if each.kind.method and not each.kind.gateway and not each.kind.refused)
    by_host = grouped((each.kind.service, each) for each in requests)
    for host in sorted(by_host):
        service = next(iter(config.mesh.by_host.get(host, ())), None)
        if service is not None and wanted(service):
            yield service, by_host[host]


def _basis_comment(calls: Sequence[RecordedCalls]) -> str:
    count = sum(each.count for each in calls)
    return f"Based on {count_text(count, 'call')} since {minute_text(min(each.first for each in calls))}"


def _resource_yaml(portability: Portability, comment: str, names: tuple[str, str, str], spec: object) -> str:
    kind, name, namespace = names
    metadata = flow_yaml(portability.metadata(name, namespace))
    return f"# {comment}\napiVersion: networking.istio.io/v1\nkind: {kind}\nmetadata: {metadata}\nspec: {flow_yaml(spec)}\n"
