"""Proposed policies as YAML with comments. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from meshd.analysis.traffic.names import call_label, count_text
from meshd.analysis.traffic.proposals.authz import AllowedCalls, PolicyProposal, ProposedPolicy
from meshd.analysis.traffic.report import minute_text
from meshd.config.yaml.flow import flow_yaml

MAX_RARE_CALLS: Final = 10
"""The maximum number of rare calls in the comment of one policy."""

Value = str | list["Value"] | dict[str, "Value"]


def proposal_yaml(proposal: PolicyProposal) -> str:
    """One document for each policy."""
    return "---\n".join("\n".join([*_policy_yaml(policy), ""]) for policy in proposal.policies)


def _policy_yaml(policy: ProposedPolicy) -> Iterator[str]:
    yield from (f"# {line}" for line in _comment_lines(policy))
    yield "apiVersion: security.istio.io/v1"
    yield "kind: AuthorizationPolicy"
    yield f"metadata: {flow_yaml({'name': policy.name, 'namespace': policy.namespace})}"
    if not policy.selector:
        yield "spec: {}"
        return
    yield "spec:"
    yield f"  selector: {flow_yaml({'matchLabels': dict(policy.selector)})}"
    if policy.everything:
        yield "  rules: [{}]"
        return
    yield "  rules:"
    for rule in policy.rules:
        yield f"  - from: {flow_yaml(list(_sources(rule)))}"
        operations = _operations(rule)
        if operations:
            yield f"    to: {flow_yaml(operations)}"


def _comment_lines(policy: ProposedPolicy) -> Iterator[str]:
    if policy.everything:
        yield "The gateway accepts all requests from outside the mesh."
        return
    if not policy.rules:
        yield "All calls that no other policy allows are refused."
        return
    yield f"Based on {count_text(policy.calls, 'call')} since {minute_text(policy.since)}."
    if any("" in rule.callers for rule in policy.rules):
        yield 'notPrincipals "*" allows clients that prove no identity, because some of the calls come from them.'
    if policy.rare:
        yield "Rare calls: remove them from the rules if they should not be allowed."
    for calls in policy.rare[:MAX_RARE_CALLS]:
        yield f"- {calls.count}: {call_label([calls])}, the last one {minute_text(calls.last)}"
    if len(policy.rare) > MAX_RARE_CALLS:
        yield f"- and {len(policy.rare) - MAX_RARE_CALLS} more"


def _sources(rule: AllowedCalls) -> Iterator[Value]:
    principals: list[Value] = [caller for caller in rule.callers if caller]
    if principals:
        yield {"source": {"principals": principals}}
    if "" in rule.callers:
        yield {"source": {"notPrincipals": ["*"]}}


def _operations(rule: AllowedCalls) -> list[Value]:
    """The operations; [] if one of them has no condition, so that the rule allows everything."""
    operations: list[Value] = []
    for each in rule.operations:
        parts: Mapping[str, Iterable[object]] = {"methods": each.methods, "paths": each.paths, "ports": each.ports}
        operation: dict[str, Value] = {name: [str(text) for text in texts] for name, texts in parts.items() if texts}
        if not operation:
            return []
        operations.append({"operation": operation})
    return operations
