"""All kinds of proposals by the names of their commands. Each one is validated and simulated. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.names import calls_text, short_service
from meshd.analysis.traffic.proposals.authz import has_rule, propose_policies
from meshd.analysis.traffic.proposals.checks import Simulation, check_proposal
from meshd.analysis.traffic.proposals.services import hosts_sharing_workloads, selected_services
from meshd.analysis.traffic.proposals.settings import propose_outlier_detection, propose_sidecars, propose_timeouts
from meshd.analysis.traffic.proposals.yaml import proposal_yaml
from meshd.errors import ConfigError
from meshd.protocol.messages.calls import RecordedCalls
from meshd.protocol.messages.evaluation import POLICIES, POLICIES_WITH_PATHS, POLICIES_WITHOUT_PATHS
from meshd.request.exchange import namespace_of
from meshd.text import first_names
from meshd.unknown import Unknown

SIDECARS: Final = "sidecars"
NO_PROPOSAL_ERRORS: Final = {
    POLICIES: "there are no recorded calls to {} that a policy can allow",
    SIDECARS: "there is no Sidecar to propose for {}: no recorded callers, or the namespaces have one",
    "timeouts": "there is no timeout to propose for {}: fewer than 1,000 requests, or there are VirtualServices",
    "outlier-detection": "there is no outlier detection to propose for {}: no failed requests, or there are DestinationRules",
}
"""The errors if there is nothing to propose, by kind."""


@attrs.frozen
class Gaps:
    """What the calls do not show completely. A proposal for it would refuse calls that are needed."""

    services: frozenset[str] = frozenset()
    """The hosts of services with unknown callers."""
    namespaces: frozenset[str] = frozenset()
    """The namespaces with workloads whose calls are unknown in both directions."""
    hint: str = ""
    """How to close the gaps; "" if the caller of ``propose`` reports them."""


@attrs.frozen
class Proposal:
    """Resources as YAML."""

    text: str
    outside: int = 0
    """The number of calls to services without workloads in the mesh, which need no policy."""
    notes: tuple[str, ...] = ()
    """What the proposal leaves out, and where it differs from the recorded calls."""
    unknown: tuple[Unknown, ...] = ()
    """Why it may refuse recorded calls that succeed now."""


def propose(
    kind: str,
    config: MeshConfiguration,
    calls: Sequence[RecordedCalls],
    name: str,
    gaps: Gaps = Gaps(),
    *,
    simulation: Simulation = Simulation(),
) -> Proposal:
    """A valid proposal for recorded calls. Resources that would break successful calls are left out.

    Args:
        kind: One of ``NO_PROPOSAL_ERRORS``, or another form of ``POLICIES``.
        config: The configuration.
        calls: The calls.
        name: The service or namespace; "" for the whole mesh.
        gaps: What the calls do not show.
        simulation: The limits of the simulation.

    Raises:
        ConfigError: There is nothing to propose, or no such service.
    """
    with_paths = _has_paths(kind, config)
    kind = POLICIES if kind in {POLICIES_WITH_PATHS, POLICIES_WITHOUT_PATHS} else kind
    if kind not in NO_PROPOSAL_ERRORS:
        raise ConfigError(f"{kind!r} is not a proposal: expected {', '.join(NO_PROPOSAL_ERRORS)}")
    notes = list(_gap_notes(kind, config, calls, name, gaps))
    # The notes of the proposal already name the calls for which no rule is possible.
    checked = [each for each in calls if kind != POLICIES or has_rule(each.kind)]
    while True:
        draft = _draft_proposal(kind, config, calls, name, gaps, with_paths=with_paths)
        if not draft.text:
            raise ConfigError("; ".join((NO_PROPOSAL_ERRORS[kind].format(name or "the mesh"), *notes, *draft.notes)))
        result = check_proposal(config, draft.text, checked, simulation)
        regressions = [each for each in result.regressions if each.kind.status < 400]
        if not regressions:
            break
        wider = _extend_gaps(kind, config, gaps, regressions)
        if wider == gaps:
            raise ConfigError(f"the proposal is not printed, because it would break {calls_text(regressions)}")
        gaps = wider
        notes.append(f"some resources are left out, because they would break {calls_text(regressions)}")
    notes += draft.notes
    if result.regressions:
        notes.append(f"the proposal refuses calls that already fail: {calls_text(result.regressions)}")
    # A missing token or a rate limit is not a decision about the caller.
    opened = [each for each in result.opened if each.kind.status not in {401, 429}]
    if kind == POLICIES and opened:
        notes.append(f"with the proposal, no policy refuses some calls that were refused: {calls_text(opened)}")
    return attrs.evolve(draft, notes=tuple(notes), unknown=tuple(_untested(result.unchecked, simulation)))


def _has_paths(kind: str, config: MeshConfiguration) -> bool:
    """A development server has other paths than a build, such as ``/src/main.js`` for ``/assets/index-HASH.js``."""
    return kind == POLICIES_WITH_PATHS or (kind == POLICIES and not config.is_project)


def _untested(calls: Sequence[RecordedCalls], simulation: Simulation) -> Iterator[Unknown]:
    if successful := [each for each in calls if each.kind.status < 400 and not each.kind.refused]:
        missing = f"the proposal is not tested with {calls_text(successful)}"
        if simulation.is_expired():
            yield Unknown(f"{missing}: the time limit was reached", "name one service or namespace")
        else:
            reason = "the configuration has too little data about them"
            yield Unknown(f"{missing}: {reason}", "add their services, workloads and routes")


def _draft_proposal(
    kind: str, config: MeshConfiguration, calls: Sequence[RecordedCalls], name: str, gaps: Gaps, *, with_paths: bool
) -> Proposal:
    is_named, covers_namespaces = selected_services(name, config.mesh)
    hosts = frozenset(service.host for service in config.mesh.services if is_named(service))
    if kind == SIDECARS:
        # With logs, the callers' own lines show all that they call. A record has only the reports of the services.
        visible = frozenset() if gaps.hint else gaps.services
        texts = propose_sidecars(
            config, calls, lambda service: is_named(service) and service.namespace not in gaps.namespaces, visible
        )
        return Proposal("---\n".join(texts))
    if kind != POLICIES:
        function = propose_timeouts if kind == "timeouts" else propose_outlier_detection
        known = hosts - gaps.services
        return Proposal("---\n".join(function(config, calls, lambda service: service.host in known)))
    # A policy applies to workloads, so it must also allow the calls to their other services.
    hosts = hosts_sharing_workloads(config, hosts) - gaps.services
    namespaces = {service.namespace for service in config.mesh.services if covers_namespaces and is_named(service)}
    namespaces -= gaps.namespaces | {each.namespace for each in config.mesh.services if each.host in gaps.services}
    proposal = propose_policies(
        config, calls, lambda service: service.host in hosts, is_complete=namespaces.__contains__, with_paths=with_paths
    )
    return Proposal(proposal_yaml(proposal), proposal.outside, proposal.notes)


def _extend_gaps(kind: str, config: MeshConfiguration, gaps: Gaps, regressions: Sequence[RecordedCalls]) -> Gaps:
    """The gaps with everything whose resources can affect these calls."""
    if kind == SIDECARS:
        return attrs.evolve(
            gaps, namespaces=gaps.namespaces.union(namespace_of(each.kind.caller) for each in regressions)
        )
    hosts = frozenset(each.kind.service for each in regressions)
    gateway_namespaces = {each.kind.gateway.partition("/")[0] for each in regressions if each.kind.gateway}
    services = gaps.services | (hosts_sharing_workloads(config, hosts) if kind == POLICIES else hosts)
    return Gaps(services, gaps.namespaces | gateway_namespaces, gaps.hint)


def _gap_notes(
    kind: str, config: MeshConfiguration, calls: Sequence[RecordedCalls], name: str, gaps: Gaps
) -> Iterator[str]:
    is_named, covers_namespaces = selected_services(name, config.mesh)
    if not gaps.hint:
        return
    services = [each for each in config.mesh.services if is_named(each)]
    if kind == SIDECARS:
        callers = {namespace_of(each.kind.caller) for each in calls}
        if namespaces := sorted(gaps.namespaces & callers & {each.namespace for each in services}):
            yield f"there is no Sidecar for {first_names(namespaces)}, because the calls of some pods are unknown: {gaps.hint}"
        return
    called = {each.kind.service for each in calls}
    unknown = [each for each in services if each.host in gaps.services]
    if hosts := [short_service(each.host) for each in unknown if name or each.host in called]:
        yield f"there is no proposal for {first_names(hosts)}, because their callers are unknown: {gaps.hint}"
    proposed = {each.namespace for each in services if each.host in called - gaps.services}
    namespaces = sorted(proposed & gaps.namespaces.union(each.namespace for each in unknown))
    if kind == POLICIES and covers_namespaces and namespaces:
        yield f"other workloads in {first_names(namespaces)} stay open, because their callers are unknown: {gaps.hint}"
