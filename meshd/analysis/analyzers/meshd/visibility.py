"""Destinations that are not visible from the namespace that uses them (`exportTo`), and wildcard hosts that cover services. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.analysis.analyzers.index import destinations
from meshd.config.kinds.networking.virtual_service import Destination, VirtualService
from meshd.config.kinds.problems import Problem
from meshd.config.model import hosts
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import MESH, NameIndex, gateway_name, visible
from meshd.config.yaml.document import Document, Key, Path

# Determines the namespaces in which a VirtualService applies.

NETWORKING = "networking.istio.io"


def gateway_names(document: Document, gateways: Iterable[str] | None = None) -> tuple[tuple[str, str], ...]:
    """Namespace and name of the gateways of a VirtualService (or of the given ones), without the sidecars."""
    named = document.resource.gateways if gateways is None else gateways
    full = (gateway_name(name, document.namespace) for name in named if name != MESH)
    return tuple((name.partition("/")[0], name.partition("/")[2]) for name in full)


def viewers(facts: AnalyzerContext, document: Document, path: Path) -> tuple[str, ...]:
    """The known namespaces of proxies that certainly apply one of its rules.

    For sidecars, this is its own namespace; for gateways, the namespaces of the workloads that they select, if any
    are known.

    Args:
        facts: All resources.
        document: The VirtualService.
        path: The path of a field in the rule.
    """
    service: VirtualService = document.resource
    gateways = _gateways_at(service, path)
    found: dict[str, None] = {}
    if (not gateways or MESH in gateways) and visible(service.exportTo, document.namespace, document.namespace):
        found[document.namespace] = None
    for namespace, name in gateway_names(document, gateways):
        gateway = facts.by_key.get(Key(NETWORKING, "Gateway", namespace, name))
        if gateway is not None and gateway.resource.selector:
            for known in facts.pods.select(gateway.resource.selector):
                if visible(service.exportTo, document.namespace, known.namespace):
                    found[known.namespace] = None
    return tuple(found)


def _gateways_at(service: VirtualService, path: Path) -> tuple[str, ...]:
    """The gateways of a rule: those of its matches if each has some, else those of the VirtualService."""
    rule = getattr(service, str(path[1]))[path[2]]
    if rule.match and all(match.gateways for match in rule.match):
        return tuple(dict.fromkeys(name for match in rule.match for name in match.gateways))
    return service.gateways


# Finds hosts that are not visible to their callers, and wildcards that include other services.

HOST_NOT_SEEN: Final = "MD0046"
WILDCARD_TAKES_SERVICES: Final = "MD0048"

MOST_NAMES: Final = 3
"""The most names in one message. The message counts the rest."""


def unseen_hosts(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds destinations that exist but are not exported to the namespace in which the rule applies."""
    for document in facts.all(VirtualService):
        problems: list[Problem] = []
        for path, target in destinations(document.resource):
            problems += _unseen(facts, document, target, path)
        yield from findings_of(document, problems)


def _unseen(facts: AnalyzerContext, document: Document, target: Destination, path: Path) -> Iterator[Problem]:
    host = facts.hosts.resolve(target.host, document.namespace)
    found = facts.mesh.by_host.get(host, ())
    if not found or not all(each.export_to for each in found):
        # A host that is exported to all namespaces is visible to every caller.
        return
    seeing = viewers(facts, document, path)
    blind = [viewer for viewer in seeing if not any(visible(e.export_to, e.namespace, viewer) for e in found)]
    if blind:
        reason = facts.hosts.why_hidden(host, blind[0])
        message = f"callers in namespace {blind[0]} get 503: {reason}"
        yield meshd_problem(HOST_NOT_SEEN, (*path, "host"), message, at_value=True)


def wildcards(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds wildcard hosts for sidecars that include services of other namespaces without their own rules."""
    exact: set[str] = set()
    patterns: list[tuple[Document, int, str]] = []
    for document in facts.all(VirtualService):
        service: VirtualService = document.resource
        if service.gateways and MESH not in service.gateways:
            continue
        for index, host in enumerate(service.hosts):
            if hosts.is_wildcard(host):
                patterns.append((document, index, host))
            else:
                exact.add(facts.hosts.resolve(host, document.namespace))
    if not patterns:
        return
    services = NameIndex((service.host, service) for service in facts.mesh.services)
    for document, index, pattern in patterns:
        taken = sorted(
            service.host
            for service in services.covered(pattern)
            if service.host not in exact
            and service.namespace != document.namespace
            and not hosts.is_wildcard(service.host)
        )
        if taken:
            yield from findings_of(document, [_takes(pattern, index, taken)])


def _takes(pattern: str, index: int, taken: list[str]) -> Problem:
    more = f" and {len(taken) - MOST_NAMES} more" if len(taken) > MOST_NAMES else ""
    return meshd_problem(
        WILDCARD_TAKES_SERVICES,
        ("spec", "hosts", index),
        f'"{pattern}" also matches the services {", ".join(taken[:MOST_NAMES])}{more} of other '
        "namespaces, where requests without a matching rule get 404; list the intended hosts",
        at_value=True,
    )
