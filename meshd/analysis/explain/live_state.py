"""Current state that is not in the configuration: bans, ejected endpoints, and the progress of Rollouts. Pure.

Configuration files contain none of them. A control plane has the bans, and gets the ejected endpoints from its
proxies. Ejected endpoints do not change the verdict, because an ejection is temporary.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration, RunningProxy
from meshd.analysis.explain.decision import Decision, DecisionStep, EjectedEndpoint
from meshd.analysis.explain.first_hop import DecidingProxy
from meshd.analysis.explain.request import Call, Tls
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.messages.reports import EjectedHost
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.text import format_count

STEPS_BEFORE_HANDSHAKE: Final = frozenset({"listener", "gateway", "chain"})
"""The steps before a proxy checks the client's certificate."""


def reject_banned_client(config: MeshConfiguration, proxy: DecidingProxy, call: Call, decision: Decision) -> Decision:
    """A decision that ends at the handshake, if the client's identity is banned."""
    if proxy.mode is Direction.OUTBOUND or call.tls is not Tls.MTLS or call.peer not in config.banned:
        return decision
    if not any(tls.validation for tls in config.server_tls(proxy.scope, decision)):
        return decision  # The listener requires no client certificate.
    detail = config.banned[call.peer]
    reason = (
        f"the identity {call.peer} is banned from the mesh{f': {detail}' if detail else ''}; `meshd cert "
        "unban` removes the ban"
    )
    earlier_steps = tuple(each for each in decision.steps if each.at in STEPS_BEFORE_HANDSHAKE)
    reset = decision.reset_at_handshake(
        reason, (*earlier_steps, DecisionStep("tls", -1, matched=False, because=reason))
    )
    return attrs.evolve(reset, mtls=decision.mtls) if proxy.mode is Direction.INBOUND else reset


def with_rollout(config: MeshConfiguration, mode: Direction, scope: ProxyAttributes, decision: Decision) -> Decision:
    """A decision with the state of the Rollout that applies to its cluster."""
    if mode is Direction.INBOUND or (name := parse_cluster_name(decision.cluster)) is None:
        return decision
    service = config.mesh.service(name.host, scope.namespace)
    if service is None or service.split is None:
        return decision
    return attrs.evolve(decision, rollout=service.split.summary)


MAX_LISTED_PROXIES: Final = 10
"""The maximum number of proxies that the text names for one endpoint."""


def with_ejections(config: MeshConfiguration, mode: Direction, scope: ProxyAttributes, decision: Decision) -> Decision:
    """A decision with the ejected endpoints of its cluster, by the deciding proxies and by others."""
    if mode is Direction.INBOUND or not config.ejecting_proxies or not decision.cluster:
        return decision
    names = {each.name for each in _deciding_proxies(config, scope)}
    by_host: dict[str, list[tuple[RunningProxy, EjectedHost]]] = {}
    for proxy in config.ejecting_proxies:
        for each in proxy.ejections.hosts:
            if _is_of_cluster(each, decision, is_deciding=proxy.name in names):
                by_host.setdefault(each.host, []).append((proxy, each))
    return attrs.evolve(
        decision,
        ejected=tuple(_ejected_endpoint(host, reports, names) for host, reports in sorted(by_host.items())),
    )


def unlisted_ejections_text(config: MeshConfiguration, scope: ProxyAttributes) -> str:
    """The number of ejected endpoints that a proxy does not report by name, as text; "" if there are none."""
    proxies = [each for each in _deciding_proxies(config, scope) if each.ejections.more]
    text = ", ".join(
        f"{each.name} has ejected {format_count(each.ejections.more, 'more endpoint')}"
        for each in proxies[:MAX_LISTED_PROXIES]
    )
    return f"{text}, not listed here: see /clusters on its admin port" if text else ""


def _deciding_proxies(config: MeshConfiguration, scope: ProxyAttributes) -> Iterator[RunningProxy]:
    """The proxies that make the decision. One workload may have several."""
    same_identity = [each for each in config.ejecting_proxies if _identity(each.scope) == _identity(scope)]
    labels = set(scope.labels)
    same_labels = [each for each in same_identity if labels.issuperset(each.scope.labels)]
    yield from same_labels or same_identity


def _identity(scope: ProxyAttributes) -> tuple[str, str, str]:
    # The user need not know the trust domain.
    return scope.kind, scope.namespace, scope.service_account


def _is_of_cluster(host: EjectedHost, decision: Decision, *, is_deciding: bool) -> bool:
    """Whether an endpoint belongs to the decision's cluster.

    Other proxies may have it in the cluster of another subset.
    """
    if is_deciding or host.cluster == decision.cluster:
        return host.cluster == decision.cluster
    return host.host in decision.endpoints and _cluster_host(host.cluster) == _cluster_host(decision.cluster)


def _cluster_host(cluster: str) -> str:
    return cluster.rpartition("|")[2]


def _ejected_endpoint(
    host: str, reports: list[tuple[RunningProxy, EjectedHost]], deciding: set[str]
) -> EjectedEndpoint:
    deciding_reports = [(proxy, each) for proxy, each in reports if proxy.name in deciding]
    _, longest = max(deciding_reports or reports, key=lambda pair: pair[1].seconds)
    names = tuple(proxy.name for proxy, _ in deciding_reports)
    others = {proxy.name for proxy, _ in reports} - deciding
    return EjectedEndpoint(host, longest.reason, longest.seconds, names[:MAX_LISTED_PROXIES], len(others))
