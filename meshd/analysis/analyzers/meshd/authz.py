"""AuthorizationPolicies that a port cannot enforce: identities without mTLS, and HTTP conditions on TCP ports. Pure.

Source: Istio's ``pilot/pkg/security/authz/builder``: an identity is known only over mTLS. On ports where the proxy
sees no requests, an ALLOW rule with request attributes is removed, and a DENY rule applies without these attributes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.analysis.analyzers.index import DescribedWorkload, ServedPort, SortedLabels
from meshd.config.kinds.problems import Problem
from meshd.config.kinds.security import (
    Action,
    AuthorizationPolicy,
    MutualTLSMode,
    Operation,
    PeerAuthentication,
    Rule,
    Source,
)
from meshd.config.model.discovery.services import Protocol
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Path

IDENTITY_WITHOUT_MTLS: Final = "MD0052"
REQUESTS_ON_TCP: Final = "MD0053"
SERVICE_PORT: Final = "MD0057"
AUTHORIZER_NOT_CALLED: Final = "MD0098"

IDENTITY: Final = ("principals", "namespaces", "serviceAccounts", "trustDomains")
NOT_IDENTITY: Final = ("notPrincipals", "notNamespaces", "notServiceAccounts", "notTrustDomains")
IDENTITY_KEYS: Final = frozenset(
    {"source.principal", "source.namespace", "source.serviceAccount", "source.trustDomain"}
)
OF_REQUESTS: Final = ("hosts", "notHosts", "methods", "notMethods", "paths", "notPaths")
OF_TOKENS: Final = ("requestPrincipals", "notRequestPrincipals")


@attrs.frozen
class PolicyPorts:
    """The workloads to which a policy applies, and the service ports on them."""

    labels: tuple[tuple[str, SortedLabels], ...]
    """The namespace and labels of each workload, or those of the selector if no workload is known."""
    ports: tuple[tuple[DescribedWorkload, ServedPort], ...] = ()


def ports_of_policy(facts: AnalyzerContext, document: Document) -> PolicyPorts | None:
    """The reach of a policy; None if it has targets instead of workloads."""
    policy: AuthorizationPolicy | PeerAuthentication = document.resource
    if isinstance(policy, AuthorizationPolicy) and (policy.targetRef is not None or policy.targetRefs):
        return None
    selector = dict(policy.selector.matchLabels) if policy.selector is not None else {}
    # Workloads of a namespace with the same labels are checked once.
    known = {(each.namespace, each.labels): each for each in facts.workloads.selected(document.namespace, selector)}
    if not known:
        return PolicyPorts(((document.namespace, tuple(sorted(selector.items()))),))
    return PolicyPorts(
        tuple((each.namespace, each.labels) for each in known.values()),
        tuple((each, served) for each in known.values() for served in facts.workloads.ports(each)),
    )


def identities(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds rules with identities on ports that accept callers without one."""
    if not facts.all(PeerAuthentication):
        return  # No resource configures mTLS here, so it is configured elsewhere.
    for document in facts.all(AuthorizationPolicy):
        reach = ports_of_policy(facts, document) if _asks_identity(document.resource) else None
        if reach is not None:
            modes = {
                facts.workloads.mode(each.namespace, each.labels, served.number) for each, served in reach.ports
            } or {facts.workloads.mode(namespace, labels, 0) for namespace, labels in reach.labels}
            yield from findings_of(document, _identities(document.resource, modes))


def _asks_identity(policy: AuthorizationPolicy) -> bool:
    return any(_given(source, (*IDENTITY, *NOT_IDENTITY)) for rule in policy.rules for source in _sources(rule)) or any(
        condition.key in IDENTITY_KEYS for rule in policy.rules for condition in rule.when
    )


def _sources(rule: Rule) -> Iterator[Source]:
    return (each.source for each in rule.from_ if each.source is not None)


def _operations(rule: Rule) -> Iterator[Operation]:
    return (each.operation for each in rule.to if each.operation is not None)


def _given(value: Source | Operation, names: Sequence[str]) -> list[str]:
    return [name for name in names if getattr(value, name)]


def _identities(policy: AuthorizationPolicy, modes: set[MutualTLSMode]) -> Iterator[Problem]:
    plain_only = modes == {MutualTLSMode.DISABLE}
    plain_too = bool(modes & {MutualTLSMode.DISABLE, MutualTLSMode.PERMISSIVE})
    for index, rule in enumerate(policy.rules):
        for at, each in enumerate(rule.from_):
            source = each.source
            path: Path = ("spec", "rules", index, "from", at, "source")
            positive = _given(source, IDENTITY) if source is not None else []
            negative = _given(source, NOT_IDENTITY) if source is not None else []
            if policy.action is Action.ALLOW and positive and plain_only:
                yield meshd_problem(
                    IDENTITY_WITHOUT_MTLS,
                    (*path, positive[0]),
                    "this rule never allows a caller: its ports accept only plaintext (PeerAuthentication DISABLE), "
                    "so callers have no identity; use PERMISSIVE or STRICT, or ipBlocks",
                )
            elif policy.action is Action.DENY and positive and not negative and plain_too:
                yield meshd_problem(
                    IDENTITY_WITHOUT_MTLS,
                    (*path, positive[0]),
                    f"a caller can bypass this rule with plaintext, which the ports accept ({_modes(modes)}): it "
                    "then has no identity and is not denied; set the ports to STRICT, or deny every caller except "
                    "the allowed ones",
                )
            elif policy.action is Action.ALLOW and negative and not positive and plain_too:
                yield meshd_problem(
                    IDENTITY_WITHOUT_MTLS,
                    (*path, negative[0]),
                    f"callers that use plaintext, which the ports accept ({_modes(modes)}), have no identity, so this rule allows them; "
                    'set the ports to STRICT, or add principals: ["*"]',
                )


def _modes(modes: set[MutualTLSMode]) -> str:
    return "PeerAuthentication " + " and ".join(
        sorted(mode.value for mode in modes if mode is not MutualTLSMode.STRICT)
    )


def requests_on_tcp(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds rules with request attributes for ports on which the proxy sees no requests."""
    if facts.lost("AuthorizationPolicy"):
        return  # An unreadable policy may allow connections that the others do not.
    documents = [each for each in facts.all(AuthorizationPolicy) if _in_force(each)]
    reaches = [(each, reach) for each in documents if (reach := ports_of_policy(facts, each)) is not None]
    surviving = _surviving(reaches)
    for document, reach in reaches:
        opaque = [(known, served) for known, served in reach.ports if _is_opaque(served)]
        if opaque:
            yield from findings_of(document, _on_tcp(document.resource, opaque, surviving))


def _in_force(document: Document) -> bool:
    policy: AuthorizationPolicy = document.resource
    return policy.action in {Action.ALLOW, Action.DENY} and document.annotations.get("istio.io/dry-run") != "true"


def _is_opaque(served: ServedPort) -> bool:
    return bool(served.number) and (served.port.protocol is Protocol.TCP or served.port.protocol.tls)


def _surviving(reaches: Sequence[tuple[Document, PolicyPorts]]) -> set[tuple[str, SortedLabels, int]]:
    """The ports without requests to which some ALLOW rule still applies."""
    found: set[tuple[str, SortedLabels, int]] = set()
    for document, reach in reaches:
        policy: AuthorizationPolicy = document.resource
        if policy.action is not Action.ALLOW:
            continue
        for known, served in reach.ports:
            if _is_opaque(served) and any(
                not _about_requests(rule) and _is_for(rule, served.number) for rule in policy.rules
            ):
                found.add((known.namespace, known.labels, served.number))
    return found


def _about_requests(rule: Rule) -> bool:
    return (
        any(_given(operation, OF_REQUESTS) for operation in _operations(rule))
        or any(_given(source, OF_TOKENS) for source in _sources(rule))
        or any(condition.key.startswith("request.") for condition in rule.when)
    )


def _is_for(rule: Rule, port: int) -> bool:
    """Whether a rule can match on a workload's port."""
    operations = list(_operations(rule))
    named = [condition.values for condition in rule.when if condition.key == "destination.port" and condition.values]
    if any(str(port) not in values for values in named):
        return False
    if not operations:
        return True
    return any((not each.ports or str(port) in each.ports) and str(port) not in each.notPorts for each in operations)


def _on_tcp(
    policy: AuthorizationPolicy,
    opaque: Sequence[tuple[DescribedWorkload, ServedPort]],
    surviving: set[tuple[str, SortedLabels, int]],
) -> Iterator[Problem]:
    for index, rule in enumerate(policy.rules):
        if not _about_requests(rule):
            continue
        for known, served in opaque:
            if not _is_for(rule, served.number):
                continue
            where = f"port {served.number} of {served.service.name} ({served.port.protocol.value})"
            if policy.action is Action.DENY:
                yield meshd_problem(
                    REQUESTS_ON_TCP,
                    ("spec", "rules", index),
                    f"on {where} the proxy sees no requests, so this rule denies there without regard to its request "
                    "attributes: set the HTTP ports in to.operation.ports, or name the port http-... if it uses "
                    "HTTP",
                )
                break
            if (known.namespace, known.labels, served.number) not in surviving:
                yield meshd_problem(
                    REQUESTS_ON_TCP,
                    ("spec", "rules", index),
                    f"on {where} the proxy sees no requests, so neither this rule nor another one allows connections "
                    "there, and all are refused; add a rule for that port without hosts, methods, paths and tokens",
                )
                break


def service_ports(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds ports of services in fields that need ports of workloads."""
    for document in facts.all(AuthorizationPolicy):
        asked = list(_asked(document.resource))
        reach = ports_of_policy(facts, document) if asked else None
        if reach is not None:
            yield from findings_of(document, _service_ports(reach, asked))
    for document in facts.all(PeerAuthentication):
        policy: PeerAuthentication = document.resource
        keys = [(number, ("spec", "portLevelMtls", number)) for number in policy.portLevelMtls]
        if keys:
            reach = ports_of_policy(facts, document)
            if reach is not None:
                yield from findings_of(document, _service_ports(reach, keys))


def authorizer_not_called(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds CUSTOM rules for ports without requests, for which an HTTP provider is never called."""
    speaking_http = {each.name for each in facts.mesh.config.extensionProviders if each.envoyExtAuthzHttp is not None}
    for document in facts.all(AuthorizationPolicy):
        policy: AuthorizationPolicy = document.resource
        named = policy.provider.name if policy.action is Action.CUSTOM and policy.provider is not None else ""
        reach = ports_of_policy(facts, document) if named in speaking_http else None
        if reach is not None:
            yield from findings_of(document, _passing(policy, named, reach))


def _passing(policy: AuthorizationPolicy, provider: str, reach: PolicyPorts) -> Iterator[Problem]:
    meant = [rule for rule in policy.rules if not _about_requests(rule)]
    for _, served in reach.ports:
        if _is_opaque(served) and any(_is_for(rule, served.number) for rule in meant):
            yield meshd_problem(
                AUTHORIZER_NOT_CALLED,
                ("spec", "provider"),
                f"connections to port {served.number} of {served.service.name} ({served.port.protocol.value}) "
                f"pass without a check: {provider} uses HTTP and only checks requests; use a provider with gRPC "
                "(envoyExtAuthzGrpc), or restrict that port with another policy",
            )


def _asked(policy: AuthorizationPolicy) -> Iterator[tuple[str, Path]]:
    for index, rule in enumerate(policy.rules):
        for at, each in enumerate(rule.to):
            for name in ("ports", "notPorts"):
                values = getattr(each.operation, name) if each.operation is not None else ()
                for number, port in enumerate(values):
                    yield port, ("spec", "rules", index, "to", at, "operation", name, number)


def _service_ports(reach: PolicyPorts, asked: Iterable[tuple[str, Path]]) -> Iterator[Problem]:
    targets: dict[str, set[str]] = {}
    for _, served in reach.ports:
        if not served.number:
            return  # A port with only a name may be any number.
        targets.setdefault(str(served.port.number), set()).add(str(served.number))
    own = {number for numbers in targets.values() for number in numbers}
    for port, path in asked:
        if port in targets and port not in own:
            meant = " or ".join(sorted(targets[port]))
            yield meshd_problem(
                SERVICE_PORT,
                path,
                f"{port} is the port of a Service, but policies apply to the port of the workload, so this never "
                f"matches; use {meant} (its targetPort)",
                at_value=not str(path[1]).startswith("portLevel"),
            )
