"""VirtualServices: unreachable rules, missing destinations and gateways, conflicting hosts, and routes by claims of unverified tokens. Pure.

The search for unreachable rules follows Istio's algorithm exactly. That algorithm misses some cases and sometimes
reports too much: it compares a match on a path prefix with earlier prefixes and their other conditions by the
beginnings of their texts. Source: Istio's ``pkg/config/validation/virtualservice.go``.

Source of the other analyses: ``gateways.go``, ``jwtclaimroute.go``, ``conflictingmeshgatewayhosts.go``,
``destinationhosts.go`` and ``destinationrules.go`` in Istio's ``analyzers/virtualservice``.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import TypeAlias

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.analysis.analyzers.index import HostIndex, destinations
from meshd.analysis.analyzers.istio.destination_rules import labels_behind
from meshd.config.kinds.fields import StringMatch
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import (
    Destination,
    HTTPMatchRequest,
    HTTPRoute,
    TCPRoute,
    TLSRoute,
    VirtualService,
)
from meshd.config.kinds.problems import Level, Problem, error, warning
from meshd.config.kinds.registry import GATEWAY_API, NETWORKING
from meshd.config.kinds.security import RequestAuthentication
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import NameIndex
from meshd.config.validation.matches import is_claim
from meshd.config.yaml.document import Document, Key, Origin, Path
from meshd.text import similar_names

# Finds rules and matches that no request can reach, because an earlier one matches it.

UNREACHABLE = "IST0130"
INEFFECTIVE = "IST0131"


def unreachable_rules(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds rules of VirtualServices that are never used, and matches that have no effect."""
    for document in facts.all(VirtualService):
        yield from findings_of(document, unreachable(document))


def unreachable(document: Document) -> Iterator[Problem]:
    """The same for one VirtualService."""
    service: VirtualService = document.resource
    yield from _unreachable(service.http, ("spec", "http"))
    yield from _unreachable(service.tls, ("spec", "tls"))
    yield from _unreachable(service.tcp, ("spec", "tcp"))
    yield from _overlapping(service.http)


def _unreachable(routes: Sequence[HTTPRoute | TLSRoute | TCPRoute], path: Path) -> Iterator[Problem]:
    """Each message has no more detail than Istio's, so that equal findings are reported only once, as in Istio."""
    taken: dict[Hashable, str] = {}
    everything = False
    for index, route in enumerate(routes):
        here, called = (*path, index), _called(route, index)
        if not route.match:
            if everything:
                yield _rule(here, called, "an earlier rule without matches also matches every request")
            everything = True
            continue
        if everything:
            yield _rule(here, called, "an earlier rule without matches matches every request")
            continue
        earlier = 0
        for at, match in enumerate(route.match):
            conditions = _conditions(match)
            same = taken.setdefault(conditions, "")
            if not same:
                taken[conditions] = called
                continue
            earlier += 1
            message = f"match {_called(match, at)} of rule {called} has no effect: rule {same} has the same match"
            yield Problem(INEFFECTIVE, Level.INFO, (*here, "match", at), message)
        if earlier == len(route.match):
            yield _rule(here, called, "earlier rules have all its matches")


def _called(part: object, index: int) -> str:
    """The name of a rule or a match, or its index if it has none."""
    name = getattr(part, "name", "")
    return f'"{name}"' if name else str(index)


def _rule(path: Path, called: str, why: str) -> Problem:
    return warning(path, f"rule {called} is never used: {why}", code=UNREACHABLE)


def _conditions(match: object) -> Hashable:
    """A match without its name, because the name has no effect."""
    if isinstance(match, HTTPMatchRequest):
        return attrs.evolve(match, name="")
    assert isinstance(match, Hashable)
    return match


@attrs.frozen
class _Prefix:
    """A match with a path prefix. Its other conditions are texts: ``=exact``, ``^prefix``, or "" for all others."""

    rule: int
    match: int
    prefix: str
    port: int
    method: str
    authority: str
    others: tuple[Mapping[str, str], Mapping[str, str], Mapping[str, str]]
    called: str
    """The names of the match and its rule."""


def _overlapping(routes: Sequence[HTTPRoute]) -> Iterator[Problem]:
    """Finds matches whose prefix begins with the prefix of an earlier match with similar conditions."""
    seen: dict[str, list[_Prefix]] = {}
    conditions: set[Hashable] = set()
    for index, route in enumerate(routes):
        if not route.match:
            return  # Later rules are unreachable, and another finding already reports that.
        for at, match in enumerate(route.match):
            same = _conditions(match)
            if same in conditions:
                continue
            conditions.add(same)
            prefix = _prefix(match, route, index, at)
            if prefix is None:
                continue
            for earlier in _beginnings(seen, prefix.prefix):
                if _covers(earlier, prefix):
                    yield Problem(
                        INEFFECTIVE,
                        Level.INFO,
                        ("spec", "http", index, "match", at),
                        f"match {prefix.called} (prefix {prefix.prefix}) is included in the earlier match "
                        f"{earlier.called} (prefix {earlier.prefix})",
                    )
            seen.setdefault(prefix.prefix, []).append(prefix)


def _beginnings(seen: Mapping[str, list[_Prefix]], path: str) -> list[_Prefix]:
    """The earlier matches whose prefix is a shorter beginning of this path, in their order."""
    found = [each for length in range(1, len(path)) for each in seen.get(path[:length], ())]
    return sorted(found, key=lambda each: (each.rule, each.match))


def _prefix(match: HTTPMatchRequest, route: HTTPRoute, rule: int, at: int) -> _Prefix | None:
    if match.uri is None or not match.uri.prefix:
        return None
    others = (
        {name: _text(each) for name, each in match.headers.items()},
        {name: _text(each) for name, each in match.queryParams.items()},
        {name: _text(each) for name, each in match.withoutHeaders.items()},
    )
    method = _text(match.method) or "=GET"
    called = f"{_called(match, at)} of rule {_called(route, rule)}"
    return _Prefix(rule, at, match.uri.prefix, match.port, method, _text(match.authority), others, called)


def _text(match: StringMatch | None) -> str:
    if match is None:
        return ""
    if match.exact:
        return f"={match.exact}"
    return f"^{match.prefix}" if match.prefix else ""


def _covers(earlier: _Prefix, later: _Prefix) -> bool:
    """Whether the earlier match includes the later one by Istio's rules. The later prefix begins with the earlier one."""
    return (
        later.port == earlier.port
        and earlier.method.startswith(later.method)
        and earlier.authority.startswith(later.authority)
        and all(_all_cover(one, other) for one, other in zip(earlier.others, later.others, strict=True))
    )


def _all_cover(earlier: Mapping[str, str], later: Mapping[str, str]) -> bool:
    return earlier.keys() == later.keys() and all(text.startswith(later[name]) for name, text in earlier.items())


# Checks the gateways of VirtualServices: they must exist and serve the hosts.

NOT_FOUND = "IST0101"
HOST_NOT_IN_GATEWAY = "IST0132"
INTERNAL_GATEWAY = "IST0165"
HOST_WITHOUT_GATEWAY = "MD0080"

INTERNAL = "~istio-autogenerated-k8s-gateway~"
"""Part of the names of Gateways that Istio generates from Gateways of the Gateway API."""

MESH = "mesh"


def gateways(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds gateways that do not exist, that serve none of the hosts, or that Istio generated."""
    served = _Served(facts)
    for document in facts.all(VirtualService):
        if document.resource.gateways:
            yield from findings_of(document, _gateways(facts, served, document))


def _gateways(facts: AnalyzerContext, served: _Served, document: Document) -> Iterator[Problem]:
    service: VirtualService = document.resource
    for index, name in enumerate(service.gateways):
        path = ("spec", "gateways", index)
        if name == MESH:
            continue
        if INTERNAL in (name.partition("/")[2] or name):
            message = f'"{name}" is a Gateway that Istio generated, so its name may change'
            yield warning(path, message, at_value=True, code=INTERNAL_GATEWAY)
            continue
        key = gateway_key(name, document.namespace)
        if not served.knows(key):
            if any(facts.has("Gateway", group, *key) for group in (NETWORKING, GATEWAY_API)):
                continue  # It exists, but it is invalid.
            yield error(path, f'there is no gateway "{name}", so these routes have no effect there', code=NOT_FOUND)
        if not any(served.serves(key, host, document.namespace) for host in service.hosts):
            yield _not_served(service.hosts, "/".join(key), path)


class _Served:
    """The hosts that gateways serve, and the namespaces of the VirtualServices for which they do.

    Each gateway is indexed once.
    """

    def __init__(self, facts: AnalyzerContext) -> None:
        self._facts = facts
        self._by_gateway: dict[tuple[str, str], NameIndex[str] | None] = {}

    def knows(self, key: tuple[str, str]) -> bool:
        """Whether the gateway exists and is readable."""
        return self._index(key) is not None

    def serves(self, key: tuple[str, str], host: str, viewer: str) -> bool:
        """Whether a gateway serves a host, or a part of a wildcard, for VirtualServices of a namespace."""
        index = self._index(key)
        spaces = index.overlapping(host) if index is not None else ()
        return any(space in {"", "*", viewer} or (space == "." and key[0] == viewer) for space in spaces)

    def _index(self, key: tuple[str, str]) -> NameIndex[str] | None:
        if key not in self._by_gateway:
            pairs = self._pairs(key)
            self._by_gateway[key] = None if pairs is None else NameIndex(pairs)
        return self._by_gateway[key]

    def _pairs(self, key: tuple[str, str]) -> list[tuple[str, str]] | None:
        """The hosts, each with the namespace before its slash ("" for all); None if the gateway does not exist."""
        gateway = self._facts.by_key.get(Key(NETWORKING, "Gateway", *key))
        if gateway is not None:
            split = [host.rpartition("/") for server in gateway.resource.servers for host in server.hosts]
            return [(host, space) for space, _, host in split]
        gateway = self._facts.by_key.get(Key(GATEWAY_API, "Gateway", *key))
        if gateway is None:
            return None
        return [(each.hostname or "*", "") for each in gateway.resource.listeners]


def hosts_without_gateway(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds hosts that none of a VirtualService's gateways serves, although they serve its other hosts."""
    served = _Served(facts)
    for document in facts.all(VirtualService):
        service: VirtualService = document.resource
        if not service.gateways or MESH in service.gateways:
            continue
        keys = [gateway_key(name, document.namespace) for name in service.gateways]
        lost = [host for host in service.hosts if not any(served.serves(key, host, document.namespace) for key in keys)]
        if len(lost) == len(service.hosts) or not all(served.knows(key) for key in keys):
            continue
        for host in lost:
            path = ("spec", "hosts", service.hosts.index(host))
            message = f"none of the gateways {', '.join(service.gateways)} serves {host}"
            yield from findings_of(document, (warning(path, message, at_value=True, code=HOST_WITHOUT_GATEWAY),))


def _not_served(names: Sequence[str], gateway: str, path: Path) -> Problem:
    message = (
        f"the gateway {gateway} serves no host of this VirtualService ({', '.join(names)}), so its "
        "routes have no effect there"
    )
    return warning(path, message, at_value=True, code=HOST_NOT_IN_GATEWAY)


def gateway_key(name: str, namespace: str) -> tuple[str, str]:
    """The namespace and name of a gateway from its name in a VirtualService."""
    space, slash, plain = name.rpartition("/")
    if slash:
        return (namespace if space == "." else space, plain)
    parts = name.split(".")
    if len(parts) > 2 and parts[2] == "svc":
        return (parts[1], parts[0])
    return (namespace, name)


# Finds routes that match claims of a token which no policy verifies.

NOT_AUTHENTICATED = "IST0149"


def claim_routes(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds claims in matches for gateways whose workloads verify no tokens."""
    selectors: dict[str, list[Mapping[str, str]]] = {}
    for document in facts.all(RequestAuthentication):
        selector = document.resource.selector
        selectors.setdefault(document.namespace, []).append(selector.matchLabels if selector is not None else {})
    gateways = {(document.namespace, document.name): document.resource for document in facts.all(Gateway)}
    for document in facts.all(VirtualService):
        found = next(_claims(document.resource), None)
        if found is not None:
            yield from findings_of(document, _unverified(facts, document, found, gateways, selectors))


def _claims(service: VirtualService) -> Iterator[tuple[Path, str]]:
    """The matches on claims."""
    for index, route in enumerate(service.http):
        for at, match in enumerate(route.match):
            for field in ("headers", "withoutHeaders"):
                for name in getattr(match, field):
                    if is_claim(name.lower()):
                        yield ("spec", "http", index, "match", at, field, name), name


def _unverified(
    facts: AnalyzerContext,
    document: Document,
    claim: tuple[Path, str],
    gateways: Mapping[tuple[str, str], Gateway],
    selectors: Mapping[str, list[Mapping[str, str]]],
) -> Iterator[Problem]:
    path, name = claim
    for written in document.resource.gateways:
        key = gateway_key(written, document.namespace)
        gateway = gateways.get(key)
        if written == MESH or gateway is None:
            continue
        for known in facts.pods.select(gateway.selector):
            asked = (*selectors.get(facts.mesh.root_namespace, ()), *selectors.get(known.namespace, ()))
            if not any(selects(selector.items(), known.labels) for selector in asked):
                yield error(
                    path,
                    f"the route matches {name} at {'/'.join(key)}, but no RequestAuthentication verifies tokens for "
                    f"its workload {known.namespace}/{known.name}, so the claim is never present",
                    at_value=False,
                    code=NOT_AUTHENTICATED,
                )


# Finds two VirtualServices with the same host for one sidecar, which uses only the older one.

CONFLICTING_HOSTS = "IST0109"


EVERYWHERE = "*"
"""The scope of VirtualServices that all namespaces see."""


def conflicting_hosts(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds hosts that two VirtualServices define for the sidecars of one namespace.

    It reports each VirtualService once. Two VirtualServices that all namespaces see conflict only if the host is
    exactly the same. One that only some namespaces see also conflicts with a global one if a wildcard of either
    matches the other's host.
    """
    claims: dict[tuple[str, str], list[tuple[Document, int]]] = {}
    for document in facts.all(VirtualService):
        service: VirtualService = document.resource
        if service.gateways and MESH not in service.gateways:
            continue
        for index, written in enumerate(service.hosts):
            host = facts.hosts.resolve(written, document.namespace)
            for scope in _scopes(document):
                claims.setdefault((scope, host), []).append((document, index))
    public = NameIndex((host, claimants) for (scope, host), claimants in claims.items() if scope == EVERYWHERE)
    reported: set[Origin] = set()
    for (scope, host), claimants in sorted(claims.items(), key=_by_name):
        wider = [] if scope == EVERYWHERE else [claim for each in public.overlapping(host) for claim in each]
        rivals = {document.key: document for document, _ in (*claimants, *wider)}
        for document, index in sorted((*claimants, *wider), key=_by_object) if len(rivals) > 1 else ():
            if document.origin not in reported:
                reported.add(document.origin)
                yield _conflict(host, document, index, rivals.values())


def _by_name(entry: tuple[tuple[str, str], object]) -> tuple[str, str]:
    return entry[0]


def _by_object(claim: tuple[Document, int]) -> tuple[Origin, int]:
    return claim[0].origin, claim[1]


def _conflict(host: str, document: Document, index: int, rivals: Iterable[Document]) -> Finding:
    names = ",".join(sorted(f"{each.namespace}/{each.name}" for each in rivals))
    return Finding(
        CONFLICTING_HOSTS,
        Level.ERROR,
        f"{names} all define {host} for the same sidecars, which use only the oldest of them: merge them",
        str(document.key),
        document.origin_of(("spec", "hosts", index)),
    )


def _scopes(document: Document) -> Iterable[str]:
    """The namespaces that see a VirtualService."""
    export_to = document.resource.exportTo
    if not export_to or EVERYWHERE in export_to:
        return (EVERYWHERE,)
    return sorted({document.namespace if each == "." else each for each in export_to})


# Checks the destinations of VirtualServices: their hosts, ports and subsets must exist.

PORT_REQUIRED = "IST0112"
SUBSET_PASSED_BY = "IST0140"

MOST_NAMES = 2000
"""The most services among which to search for a similar name."""


def destination_hosts(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds hosts and ports that do not exist, missing port numbers, and subsets that do not apply at a gateway."""
    with_subsets = _with_subsets(facts)
    for document in facts.all(VirtualService):
        yield from findings_of(document, _of_each(facts, document, _host))
        if document.resource.gateways:
            yield from findings_of(document, _passed_by(facts, document, with_subsets))


def destination_subsets(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds subsets that no DestinationRule defines."""
    for document in facts.all(VirtualService):
        yield from findings_of(document, _of_each(facts, document, _subset))


Check: TypeAlias = Callable[[AnalyzerContext, Document, Destination, Path], Iterator[Problem]]


def _of_each(facts: AnalyzerContext, document: Document, check: Check) -> Iterator[Problem]:
    """The problems of each destination.

    Istio has no line numbers for ``mirrors``, so it reports equal problems of them once.
    """
    said: set[str] = set()
    for path, destination in destinations(document.resource):
        for problem in check(facts, document, destination, path):
            if "mirrors" not in path:
                yield problem
            elif problem.message not in said:
                said.add(problem.message)
                yield problem


def _host(facts: AnalyzerContext, document: Document, target: Destination, path: Path) -> Iterator[Problem]:
    found = facts.known.find(target.host, document)
    if found is None:
        # Istio has another message for mirrors, but the meaning is the same.
        hidden = facts.hosts.why_hidden(facts.hosts.resolve(target.host, document.namespace), document.namespace)
        message = f"{hidden}; until then, {_effect(path)}"
        if not hidden:
            remedy = _full_name(facts.hosts, target.host, document.namespace)
            message = f'no service has the host "{target.host}"{remedy}: {_effect(path)}'
        yield error((*path, "host"), message, code=NOT_FOUND)
        return
    if found.ports is None:
        return
    listed = ", ".join(str(number) for number in sorted(found.ports))
    if target.port is not None:
        if target.port.number not in found.ports:
            message = f"{target.host} has no port {target.port.number}, only {listed or 'none'}: {_effect(path)}"
            yield error((*path, "port", "number"), message, code=NOT_FOUND)
    elif len(found.ports) > 1 and found.written:
        yield error(
            (*path, "host"),
            f"{target.host} has several ports ({listed}): set destination.port.number",
            code=PORT_REQUIRED,
        )


def _effect(path: Path) -> str:
    """What happens to requests for a missing destination at this path."""
    mirrored = "mirror" in path or "mirrors" in path
    return "the proxy cannot mirror requests to it, so the copies are lost" if mirrored else "requests for it get 503"


def _with_subsets(facts: AnalyzerContext) -> dict[str, list[Document]]:
    """VirtualServices that route one of their own hosts by subsets, by that host."""
    found: dict[str, list[Document]] = {}
    for document in facts.all(VirtualService):
        service: VirtualService = document.resource
        routed = {each.destination.host for route in service.http for each in route.route if each.destination.subset}
        for host in sorted(routed.intersection(service.hosts)):
            found.setdefault(host, []).append(document)
    return found


def _passed_by(
    facts: AnalyzerContext, document: Document, with_subsets: dict[str, list[Document]]
) -> Iterator[Problem]:
    """Finds routes of a gateway to a host whose subsets another VirtualService selects, but only for sidecars."""
    for index, route in enumerate(document.resource.http):
        for at, each in enumerate(route.route):
            if each.destination.subset:
                continue
            for other in with_subsets.get(each.destination.host, ()):
                if _chooses_everything(facts, other, each.destination.host):
                    continue
                yield warning(
                    ("spec", "http", index, "route", at, "destination", "host"),
                    f"the subsets that VirtualService {other.namespace}/{other.name} selects for this host do not "
                    "apply to requests from a gateway: set the subset here",
                    at_value=True,
                    code=SUBSET_PASSED_BY,
                )


def _full_name(known: HostIndex, written: str, namespace: str) -> str:
    """The full name of a short host, or a similar host that exists. Hosts that the namespace cannot use are named as such."""
    host = known.resolve(written, namespace)
    name = written.partition(".")[0]
    alike = [name] if name in known.named else []
    if not alike and len(known.named) <= MOST_NAMES:
        alike = similar_names(name, known.named, cutoff=0.8)
    if alike:
        meant = known.named[alike[0]]
        hidden = known.why_hidden(meant, namespace)
        return f" ({hidden})" if hidden else f" (did you mean {meant}?)"
    return f" (that is {host})" if host != written else ""


def _subset(facts: AnalyzerContext, document: Document, target: Destination, path: Path) -> Iterator[Problem]:
    host = facts.hosts.resolve(target.host, document.namespace)
    if target.subset and not facts.hosts.has_subset(host, target.subset):
        yield error(
            (*path, "subset"),
            f'no DestinationRule defines the subset "{target.subset}" of {target.host}: {_effect(path)}',
            code=NOT_FOUND,
        )


def _chooses_everything(facts: AnalyzerContext, document: Document, written: str) -> bool:
    """Whether each subset that a VirtualService selects for a host contains all existing workloads."""
    host = facts.hosts.resolve(written, document.namespace)
    workloads, _ = labels_behind(facts, host)
    chosen = {
        each.destination.subset
        for route in document.resource.http
        for each in route.route
        if each.destination.host == written
    }
    labels = [facts.hosts.subset_labels.get((host, subset)) for subset in chosen]
    return bool(workloads) and all(
        each is not None and all(selects(each.items(), workload) for workload in workloads) for each in labels
    )
