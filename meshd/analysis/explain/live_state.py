"""Current state that is not in the configuration: banned identities, and endpoints that running proxies have ejected. Pure.

Configuration files contain neither of them. A control plane has the bans, and gets the ejected endpoints from its
proxies. Ejected endpoints do not change the verdict, because an ejection is temporary.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration, RunningProxy
from meshd.analysis.explain.decision import ConnectionSecurity, Decision, DecisionStep, EjectedEndpoint, Verdict
from meshd.analysis.explain.first_hop import DecidingProxy
from meshd.analysis.explain.request import Call, Tls
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.messages.reports import Ejected
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot

# Finds callers that the server's proxy refuses because their identity is banned.

BEFORE: Final = frozenset({"listener", "gateway", "chain"})
"""The steps before a proxy checks the client's certificate."""


def without_banned(world: MeshConfiguration, view: DecidingProxy, call: Call, decision: Decision) -> Decision:
    """A decision that ends at the handshake, if the client's identity is banned."""
    if view.mode is Direction.OUTBOUND or call.tls is not Tls.MTLS or call.peer not in world.banned:
        return decision
    if not _judged(world.snapshot(view.scope), decision):
        return decision
    why = world.banned[call.peer]
    reason = (
        f"the identity {call.peer} is banned from the mesh{f': {why}' if why else ''}; `meshd cert "
        "unban` removes the ban"
    )
    passed = tuple(each for each in decision.steps if each.at in BEFORE)
    return Decision(
        Verdict.RESET,
        reason=reason,
        listener=decision.listener,
        filter_chain=decision.filter_chain,
        mtls=decision.mtls if view.mode is Direction.INBOUND else ConnectionSecurity(),
        steps=(*passed, DecisionStep("tls", -1, matched=False, because=reason)),
    )


def _judged(snapshot: Snapshot, decision: Decision) -> bool:
    """Whether the listener requires a client certificate."""
    chains = (chain for each in snapshot.listeners if each.name == decision.listener for chain in each.every_chain)
    named = (chain.tls for chain in chains if chain.name == decision.filter_chain)
    return any(tls is not None and tls.validation for tls in named)


# Adds to a decision the endpoints that running proxies have ejected.

MOST_NAMED: Final = 10
"""The most proxies that the text names for one endpoint."""


def with_ejections(world: MeshConfiguration, mode: Direction, scope: ProxyAttributes, decision: Decision) -> Decision:
    """A decision with the ejected endpoints of its cluster, by the deciding proxies and by others."""
    if mode is Direction.INBOUND or not world.witnesses or not decision.cluster:
        return decision
    own = {each.name for each in _own(world, scope)}
    found: dict[str, list[tuple[RunningProxy, Ejected]]] = {}
    for witness in world.witnesses:
        for each in witness.ejections.hosts:
            if _meant(each, decision, own=witness.name in own):
                found.setdefault(each.host, []).append((witness, each))
    return attrs.evolve(decision, ejected=tuple(_out(host, said, own) for host, said in sorted(found.items())))


def without_ejected_endpoints(world: MeshConfiguration, scope: ProxyAttributes) -> str:
    """The number of ejected endpoints that a proxy does not report by name, as text; "" if there are none."""
    more = [each for each in _own(world, scope) if each.ejections.more]
    said = ", ".join(f"{each.name} has ejected {each.ejections.more} more endpoints" for each in more[:MOST_NAMED])
    return f"{said} that are not listed here: see /clusters on its admin port" if said else ""


def _own(world: MeshConfiguration, scope: ProxyAttributes) -> Iterator[RunningProxy]:
    """The proxies that make the decision. One workload may have several."""
    alike = [each for each in world.witnesses if _whose(each.scope) == _whose(scope)]
    labels = set(scope.labels)
    exactly = [each for each in alike if labels.issuperset(each.scope.labels)]
    yield from exactly or alike


def _whose(scope: ProxyAttributes) -> tuple[str, str, str]:
    # The user need not know the trust domain.
    return scope.kind, scope.namespace, scope.service_account


def _meant(each: Ejected, decision: Decision, *, own: bool) -> bool:
    """Whether an endpoint belongs to the decision's cluster.

    Other proxies may have it in the cluster of another subset.
    """
    if own or each.cluster == decision.cluster:
        return each.cluster == decision.cluster
    return each.host in decision.endpoints and _service(each.cluster) == _service(decision.cluster)


def _service(cluster: str) -> str:
    return cluster.rpartition("|")[2]


def _out(host: str, said: list[tuple[RunningProxy, Ejected]], own: set[str]) -> EjectedEndpoint:
    here = [(witness, each) for witness, each in said if witness.name in own]
    _, longest = max(here or said, key=lambda pair: pair[1].seconds)
    names = tuple(witness.name for witness, _ in here)
    others = {witness.name for witness, _ in said} - own
    return EjectedEndpoint(host, longest.why, longest.seconds, names[:MOST_NAMED], len(others))
