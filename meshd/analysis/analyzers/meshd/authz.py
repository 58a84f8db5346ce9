"""AuthorizationPolicies that a port cannot enforce: identities without mTLS, and HTTP conditions on TCP ports. Pure.

Source: Istio's ``pilot/pkg/security/authz/builder``: an identity is known only over mTLS. On ports where the proxy
sees no requests, an ALLOW rule with request attributes is removed, and a DENY rule applies without these attributes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.fields import field_values, policy_operations
from meshd.analysis.analyzers.groups import one_group
from meshd.analysis.analyzers.index import DescribedWorkload, SortedLabels
from meshd.config.compiler.gateway import auto_passthrough
from meshd.config.compiler.servers import HTTP, HTTPS, GatewayServerOnPort, servers_of
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.problems import Level, Problem, with_paths
from meshd.config.kinds.security import (
    IDENTITY_FIELDS,
    IDENTITY_KEYS,
    REQUEST_PRINCIPALS,
    Action,
    AuthorizationPolicy,
    From,
    MutualTLSMode,
    Operation,
    PeerAuthentication,
    Rule,
    Source,
    field_names,
)
from meshd.config.model.callers import named_callers
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import GATEWAY_PROXY
from meshd.config.model.discovery.membership import Target
from meshd.config.model.discovery.services import Protocol
from meshd.config.model.gateway_api.annotations import GATEWAY_SERVICE
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.replacement import selects_labels
from meshd.config.model.resource import NamedResource, selector_labels, target_refs
from meshd.config.yaml.document import Document, Path
from meshd.grouping import grouped

IDENTITY_WITHOUT_MTLS: Final = Code(
    "MD0052",
    "IdentityWithoutMutualTls",
    Level.WARNING,
    "A rule checks the identity of callers on ports that accept plaintext, where callers have no identity.",
    "Set the ports to STRICT.",
)
REQUESTS_ON_TCP: Final = Code(
    "MD0053",
    "RequestsOnTcpPort",
    Level.WARNING,
    "A rule uses request attributes on ports where the proxy sees no requests. There, an ALLOW rule allows no "
    "connections, and a DENY rule denies more than intended.",
    "Set the HTTP ports in to.operation.ports, and use rules without request attributes for the other ports.",
)
SERVICE_PORT: Final = Code(
    "MD0057",
    "ServicePortInPolicy",
    Level.WARNING,
    "A policy uses the port of a Service, but policies apply to the port of the workload.",
    "Use the targetPort.",
)
AUTHORIZER_NOT_CALLED: Final = Code(
    "MD0098",
    "PassesUnasked",
    Level.WARNING,
    "A policy with action CUSTOM applies to ports without HTTP requests, but its provider only checks HTTP requests.",
    "Use a gRPC provider, or another policy for these ports.",
)


REQUEST_FIELDS: Final = ("hosts", "notHosts", "methods", "notMethods", "paths", "notPaths")
TOKEN_FIELDS: Final = field_names(REQUEST_PRINCIPALS)


@attrs.frozen
class PolicyPorts:
    """The workloads to which a policy applies, and the service ports on them."""

    labels: tuple[tuple[str, SortedLabels], ...]
    """The namespace and labels of each workload, or those of the selector if no workload is known."""
    ports: tuple[tuple[DescribedWorkload, Target], ...] = ()


def ports_of_policy(context: AnalyzerContext, document: Document) -> PolicyPorts | None:
    """The workloads and ports of a policy; None if it has targets instead of workloads."""
    policy: AuthorizationPolicy | PeerAuthentication = document.resource
    if isinstance(policy, AuthorizationPolicy) and target_refs(policy):
        return None
    selector = selector_labels(policy)
    # Workloads of a namespace with the same labels are checked once.
    pods = {(each.namespace, each.labels): each for each in context.workloads.selected(document.namespace, selector)}
    if not pods:
        return PolicyPorts(((document.namespace, tuple(sorted(selector.items()))),))
    return PolicyPorts(
        tuple(pods),
        tuple((each, served) for each in pods.values() for served in context.workloads.ports(each)),
    )


@analyzer("meshd.Identities", "rules with identities apply to ports with mTLS", IDENTITY_WITHOUT_MTLS)
@for_each(AuthorizationPolicy)
def identities_without_mtls(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds rules with identities on ports that accept callers without one."""
    if not context.complete and not context.by(one_group, PeerAuthentication).has():
        return  # No resource configures mTLS here, so it is configured elsewhere.
    scope = ports_of_policy(context, document) if any(named_callers(document.resource)) else None
    if scope is not None:
        modes = {
            context.workloads.mode(each.namespace, each.labels, served.number) for each, served in scope.ports
        } or {context.workloads.mode(namespace, labels, 0) for namespace, labels in scope.labels}
        yield from dict.fromkeys(_identity_problems(document.resource, modes))


def _operations(rule: Rule) -> Iterator[Operation]:
    return (each.operation for each in rule.to if each.operation is not None)


def _nonempty_fields(value: Source | Operation, names: Sequence[str]) -> list[str]:
    return [name for name in names if getattr(value, name)]


def _identity_tests(policy: AuthorizationPolicy) -> Iterator[tuple[list[Path], list[Path]]]:
    """For each alternative of each rule: the fields that require an identity, and those that exclude one."""
    for path, rule in with_paths(policy.rules, "spec", "rules"):
        conditions = [(at, each) for at, each in with_paths(rule.when, *path, "when") if each.key in IDENTITY_KEYS]
        required = [(*at, "values") for at, each in conditions if each.values]
        excluded = [(*at, "notValues") for at, each in conditions if each.notValues]
        for at, entry in with_paths(rule.from_ or (From(),), *path, "from"):
            source = entry.source or Source()
            positive = [(*at, "source", field.name) for field in IDENTITY_FIELDS if getattr(source, field.name)]
            negative = [(*at, "source", field.negated) for field in IDENTITY_FIELDS if getattr(source, field.negated)]
            yield positive + required, negative + excluded


def _identity_problems(policy: AuthorizationPolicy, modes: set[MutualTLSMode]) -> Iterator[Problem]:
    only_plaintext = modes == {MutualTLSMode.DISABLE}
    accepts_plaintext = bool(modes & {MutualTLSMode.DISABLE, MutualTLSMode.PERMISSIVE})
    for positive, negative in _identity_tests(policy):
        if policy.action is Action.ALLOW and positive and only_plaintext:
            yield IDENTITY_WITHOUT_MTLS.problem(
                positive[0],
                "this rule never allows a caller: its ports accept only plaintext (PeerAuthentication DISABLE), "
                "so callers have no identity; use PERMISSIVE or STRICT, or ipBlocks",
            )
        elif policy.action is Action.DENY and positive and not negative and accepts_plaintext:
            yield IDENTITY_WITHOUT_MTLS.problem(
                positive[0],
                f"a caller can bypass this rule with plaintext, which the ports accept ({_modes_text(modes)}): it "
                "then has no identity and is not denied; set the ports to STRICT, or deny every caller except "
                "the allowed ones",
            )
        elif policy.action is Action.ALLOW and negative and not positive and accepts_plaintext:
            yield IDENTITY_WITHOUT_MTLS.problem(
                negative[0],
                f"callers that use plaintext, which the ports accept ({_modes_text(modes)}), have no identity, so this rule allows them; "
                'set the ports to STRICT, or add principals: ["*"]',
            )


def _modes_text(modes: set[MutualTLSMode]) -> str:
    return "PeerAuthentication " + " and ".join(
        sorted(mode.value for mode in modes if mode is not MutualTLSMode.STRICT)
    )


@analyzer("meshd.RequestsOnTcp", "rules with request attributes apply to ports with an HTTP protocol", REQUESTS_ON_TCP)
@for_each(AuthorizationPolicy)
def requests_on_tcp(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds rules with request attributes for ports on which the proxy sees no requests."""
    if context.has_unreadable("AuthorizationPolicy"):
        return  # An unreadable policy may allow connections that the others do not.
    if not _is_enforced(document) or not any(map(_uses_request_attributes, document.resource.rules)):
        return
    if opaque := _opaque_ports(context, document):
        yield from _tcp_problems(document.resource, opaque, context.derived(_allowed_tcp_ports))


def _is_enforced(document: Document) -> bool:
    policy: AuthorizationPolicy = document.resource
    return policy.action in {Action.ALLOW, Action.DENY} and document.annotations.get("istio.io/dry-run") != "true"


@attrs.frozen
class _OpaquePort:
    """A port of a workload on which its proxy sees no requests."""

    namespace: str
    labels: SortedLabels
    number: int
    text: str = attrs.field(eq=False)


def _opaque_ports(context: AnalyzerContext, document: Document) -> list[_OpaquePort]:
    """The ports without requests to which a policy applies."""
    scope = ports_of_policy(context, document)
    if scope is None:
        return []
    targets = grouped(((workload.namespace, workload.labels), served) for workload, served in scope.ports)
    ports = []
    for namespace, labels in scope.labels:
        own = tuple(targets.get((namespace, labels), ()))
        # A policy of another namespace applies only if the gateway runs there.
        is_certain = own or namespace == context.mesh.root_namespace
        servers = _gateway_servers(context, namespace, labels, own) if is_certain else None
        if servers is None:
            ports += [
                _OpaquePort(namespace, labels, each.number, f"{each.service.name} ({each.port.protocol.value})")
                for each in own
                if each.number and (each.port.protocol is Protocol.TCP or each.port.protocol.tls)
            ]
        else:
            ports += [
                _OpaquePort(namespace, labels, each.port, f"the gateway ({each.server.port.protocol})")
                for each in servers
                if each.kind not in {HTTP, HTTPS} and not auto_passthrough(each)
            ]
    return ports


def _gateway_servers(
    context: AnalyzerContext, namespace: str, labels: SortedLabels, targets: tuple[Target, ...]
) -> tuple[GatewayServerOnPort, ...] | None:
    """The servers of a gateway, which decide its protocols whatever its Service says; None for other workloads."""
    selecting = context.derived(_selecting_gateways, labels)
    servers = tuple(servers_of(selecting, ProxyAttributes("gateway", namespace, labels=labels), targets))
    return servers if servers or not {GATEWAY_PROXY, ("istio", "ingressgateway")}.isdisjoint(labels) else None


def _selecting_gateways(context: AnalyzerContext, labels: SortedLabels) -> list[NamedResource[Gateway]]:
    """A changed Gateway changes this result for few workloads. Only their policies are checked again."""
    groups, own_labels = context.derived(_gateways_by_selector), dict(labels)
    return [each for wanted, group in groups if selects_labels(wanted, own_labels) for each in group]


def _gateways_by_selector(context: AnalyzerContext) -> list[tuple[SortedLabels, list[NamedResource[Gateway]]]]:
    """The Gateways with the labels that their proxies need. Those that can also name their proxies need none."""
    groups: dict[SortedLabels, list[NamedResource[Gateway]]] = {}
    for each in context.mesh.gateways:
        if each.resource.selector:
            names_proxies = each.gateway_api or GATEWAY_SERVICE in each.annotations
            groups.setdefault(() if names_proxies else tuple(sorted(each.resource.selector.items())), []).append(each)
    return list(groups.items())


def _allowed_tcp_ports(context: AnalyzerContext) -> set[_OpaquePort]:
    """The ports without requests to which some ALLOW rule still applies."""
    ports: set[_OpaquePort] = set()
    for document in filter(_is_enforced, context.all(AuthorizationPolicy)):
        policy: AuthorizationPolicy = document.resource
        if policy.action is not Action.ALLOW or all(map(_uses_request_attributes, policy.rules)):
            continue
        for port in _opaque_ports(context, document):
            if any(not _uses_request_attributes(rule) and _applies_to_port(rule, port.number) for rule in policy.rules):
                ports.add(port)
    return ports


def _uses_request_attributes(rule: Rule) -> bool:
    return (
        any(_nonempty_fields(operation, REQUEST_FIELDS) for operation in _operations(rule))
        or any(_nonempty_fields(each.source, TOKEN_FIELDS) for each in rule.from_ if each.source is not None)
        or any(condition.key.startswith("request.") for condition in rule.when)
    )


def _applies_to_port(rule: Rule, port: int) -> bool:
    """Whether a rule can match on a workload's port."""
    operations = list(_operations(rule))
    port_lists = [each.values for each in rule.when if each.key == "destination.port" and each.values]
    if any(str(port) not in values for values in port_lists):
        return False
    if not operations:
        return True
    return any((not each.ports or str(port) in each.ports) and str(port) not in each.notPorts for each in operations)


def _tcp_problems(
    policy: AuthorizationPolicy,
    opaque: Sequence[_OpaquePort],
    allowed: set[_OpaquePort],
) -> Iterator[Problem]:
    for index, rule in enumerate(policy.rules):
        if not _uses_request_attributes(rule):
            continue
        for port in opaque:
            if not _applies_to_port(rule, port.number):
                continue
            port_text = f"port {port.number} of {port.text}"
            if policy.action is Action.DENY:
                yield REQUESTS_ON_TCP.problem(
                    ("spec", "rules", index),
                    f"on {port_text} the proxy sees no requests, so this rule denies there regardless of its request "
                    "attributes: set the HTTP ports in to.operation.ports, or name the port http-... if it uses "
                    "HTTP",
                )
                break
            if port not in allowed:
                yield REQUESTS_ON_TCP.problem(
                    ("spec", "rules", index),
                    f"on {port_text} the proxy sees no requests, so neither this rule nor another one allows connections "
                    "there, and all are refused; add a rule for that port without hosts, methods, paths and tokens",
                )
                break


@analyzer("meshd.PolicyPorts", "policies use the ports of workloads, not of services", SERVICE_PORT)
@for_each(AuthorizationPolicy, PeerAuthentication)
def check_service_ports(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds ports of services in fields that need ports of workloads."""
    policy = document.resource
    if isinstance(policy, PeerAuthentication):
        ports: list[tuple[Path, str]] = [(("spec", "portLevelMtls", number), number) for number in policy.portLevelMtls]
    else:
        ports = [
            each for path, one in policy_operations(policy) for each in field_values(one, path, "ports", "notPorts")
        ]
    scope = ports_of_policy(context, document) if ports else None
    if scope is not None:
        yield from _service_port_problems(scope, ports)


@analyzer("meshd.Unasked", "external authorizers get all requests of their policies", AUTHORIZER_NOT_CALLED)
@for_each(AuthorizationPolicy)
def skipped_authorizers(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds CUSTOM rules for ports without requests, for which an HTTP provider is never called."""
    http_providers = {
        each.name for each in context.mesh.config.extensionProviders if each.envoyExtAuthzHttp is not None
    }
    policy: AuthorizationPolicy = document.resource
    provider = policy.provider.name if policy.action is Action.CUSTOM and policy.provider is not None else ""
    rules = [rule for rule in policy.rules if not _uses_request_attributes(rule)]
    for port in _opaque_ports(context, document) if provider in http_providers else ():
        if any(_applies_to_port(rule, port.number) for rule in rules):
            yield AUTHORIZER_NOT_CALLED.problem(
                ("spec", "provider"),
                f"connections to port {port.number} of {port.text} "
                f"are not checked: {provider} uses HTTP and only checks requests; use a gRPC provider "
                "(envoyExtAuthzGrpc), or restrict that port with another policy",
            )


def _service_port_problems(scope: PolicyPorts, ports: Iterable[tuple[Path, str]]) -> Iterator[Problem]:
    targets: dict[str, set[str]] = {}
    for _, served in scope.ports:
        if not served.number:
            return  # A port with only a name may be any number.
        targets.setdefault(str(served.port.number), set()).add(str(served.number))
    target_ports = {number for numbers in targets.values() for number in numbers}
    for path, port in ports:
        if port in targets and port not in target_ports:
            correct = " or ".join(sorted(targets[port]))
            yield SERVICE_PORT.problem(
                path,
                f"{port} is the port of a Service, but policies apply to the port of the workload, so this never "
                f"matches; use {correct} (its targetPort)",
                at_value=not str(path[1]).startswith("portLevel"),
            )
