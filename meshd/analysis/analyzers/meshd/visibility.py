"""Destinations that are not visible from the namespace that uses them (`exportTo`), and wildcard hosts that cover services. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.fields import is_for_sidecars
from meshd.analysis.analyzers.index import by_sidecar_host, destinations
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level, Problem
from meshd.config.model import hosts
from meshd.config.model.codes import Code
from meshd.config.model.hosts import MESH, gateway_name, is_visible
from meshd.config.yaml.document import Document, Path
from meshd.text import first_names

HOST_NOT_VISIBLE: Final = Code(
    "MD0046",
    "HostNotVisible",
    Level.WARNING,
    "A destination exists, but it is not exported to the namespace in which the rule applies.",
    "Add that namespace to the exportTo of the Service or ServiceEntry.",
)
WILDCARD_TAKES_SERVICES: Final = Code(
    "MD0048",
    "WildcardTakesServices",
    Level.INFO,
    "A wildcard host of a VirtualService also applies to services of other namespaces.",
    "List the intended hosts.",
)


def gateway_names(document: Document, gateways: Iterable[str] | None = None) -> tuple[tuple[str, str], ...]:
    """Namespace and name of the gateways of a VirtualService (or of the given ones), without the sidecars."""
    names = document.resource.gateways if gateways is None else gateways
    full = (gateway_name(name, document.namespace) for name in names if name != MESH)
    return tuple((name.partition("/")[0], name.partition("/")[2]) for name in full)


def client_namespaces(context: AnalyzerContext, document: Document, path: Path) -> tuple[str, ...]:
    """The known namespaces of proxies that certainly apply one of its rules.

    For sidecars, this is its own namespace; for gateways, the namespaces of the workloads that they select, if any
    are known.

    Args:
        context: All resources.
        document: The VirtualService.
        path: The path of a field in the rule.
    """
    service: VirtualService = document.resource
    gateways = _rule_gateways(service, path)
    export_to = set(service.exportTo)
    namespaces: dict[str, None] = {}
    if (not gateways or MESH in gateways) and is_visible(export_to, document.namespace, document.namespace):
        namespaces[document.namespace] = None
    for namespace, name in gateway_names(document, gateways):
        gateway = context.gateway(namespace, name)
        if gateway is not None and gateway.resource.selector:
            for workload in context.pods.select(gateway.resource.selector):
                if is_visible(export_to, document.namespace, workload.namespace):
                    namespaces[workload.namespace] = None
    return tuple(namespaces)


def _rule_gateways(service: VirtualService, path: Path) -> tuple[str, ...]:
    """The gateways of a rule: those of its matches if each has some, else those of the VirtualService."""
    rule = getattr(service, str(path[1]))[path[2]]
    if rule.match and all(match.gateways for match in rule.match):
        return tuple(dict.fromkeys(name for match in rule.match for name in match.gateways))
    return service.gateways


@analyzer("meshd.UnseenHosts", "callers can see the hosts of their destinations", HOST_NOT_VISIBLE)
@for_each(VirtualService)
def invisible_hosts(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds destinations that exist but are not exported to the namespace in which the rule applies."""
    for path, target in destinations(document.resource):
        host = hosts.resolve(target.host, document.namespace)
        services = context.mesh.by_host.get(host, ())
        if not services or not all(each.export_to for each in services):
            # A host that is exported to all namespaces is visible to every caller.
            continue
        namespaces = client_namespaces(context, document, path)
        excluded = [
            viewer for viewer in namespaces if not any(is_visible(e.export_to, e.namespace, viewer) for e in services)
        ]
        if excluded:
            reason = context.hosts.hidden_reason(host, excluded[0])
            message = f"callers in namespace {excluded[0]} get 503: {reason}"
            yield HOST_NOT_VISIBLE.problem((*path, "host"), message, at_value=True)


@analyzer("meshd.Wildcards", "wildcard hosts do not include other services by accident", WILDCARD_TAKES_SERVICES)
@for_each(VirtualService)
def check_wildcard_hosts(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds wildcard hosts for sidecars that include services of other namespaces without their own rules."""
    service: VirtualService = document.resource
    if not is_for_sidecars(service):
        return
    routed = context.by(by_sidecar_host, VirtualService)
    for index, pattern in enumerate(service.hosts):
        covered = sorted(
            each.host
            for each in (context.hosts.covered(pattern) if hosts.is_wildcard(pattern) else ())
            if each.namespace != document.namespace and not hosts.is_wildcard(each.host) and not routed.has(each.host)
        )
        if covered:
            yield WILDCARD_TAKES_SERVICES.problem(
                ("spec", "hosts", index),
                f'"{pattern}" also matches the services {first_names(covered)} of other namespaces, where requests '
                "without a matching rule get 404; list the intended hosts",
                at_value=True,
            )
