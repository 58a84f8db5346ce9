"""Proposed policies as YAML with comments. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from meshd.analysis.traffic.names import call_label, count_text
from meshd.analysis.traffic.proposals.authz import AllowedCalls, PolicyProposal, ProposedPolicy
from meshd.analysis.traffic.proposals.portability import Portability
from meshd.analysis.traffic.report import minute_text
from meshd.config.validation.security import MAX_SERVICE_ACCOUNTS
from meshd.config.yaml.flow import flow_yaml
from meshd.config.yaml.namespaces import LOCAL_ANNOTATION

MAX_RARE_CALLS: Final = 10
"""The maximum number of rare calls in the comment of one policy."""

Value = str | list["Value"] | dict[str, "Value"]


def proposal_yaml(proposal: PolicyProposal) -> str:
    """One document for each policy."""
    return "---\n".join("\n".join([*_policy_yaml(each, proposal.portability), ""]) for each in proposal.policies)


def _policy_yaml(policy: ProposedPolicy, portability: Portability) -> Iterator[str]:
    yield from (f"# {line}" for line in _comment_lines(policy))
    yield "apiVersion: security.istio.io/v1"
    yield "kind: AuthorizationPolicy"
    metadata: dict[str, Value] = {**portability.metadata(policy.name, policy.namespace)}
    if policy.is_local:
        metadata["annotations"] = {LOCAL_ANNOTATION: "true"}
    yield f"metadata: {flow_yaml(metadata)}"
    if not policy.selector:
        yield "spec: {}"
        return
    yield "spec:"
    yield f"  selector: {flow_yaml({'matchLabels': dict(policy.selector)})}"
    if policy.everything:
        yield "  rules: [{}]"
        return
    if policy.rules:
        yield "  rules:"
    for rule in policy.rules:
        yield f"  - from: {flow_yaml(list(_sources(rule, policy.namespace, portability)))}"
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
    if policy.is_local:
        yield "Only for `meshd up -- COMMAND` and `meshd run`. A directory namespace=NAME on a server skips this policy."
    yield f"Based on {count_text(policy.calls, 'call')} since {minute_text(policy.since)}."
    if any("" in rule.callers for rule in policy.rules):
        yield 'notPrincipals "*" allows clients that prove no identity, because some of the calls come from them.'
    if any(not _operations(rule) for rule in policy.rules):
        yield 'A rule without "to" allows its callers everything, at any port.'
    if policy.rare:
        yield "Rare calls: remove them from the rules if they should not be allowed."
    for calls in policy.rare[:MAX_RARE_CALLS]:
        yield f"- {calls.count}: {call_label([calls])}, the last one {minute_text(calls.last)}"
    if len(policy.rare) > MAX_RARE_CALLS:
        yield f"- and {len(policy.rare) - MAX_RARE_CALLS} more"


def _sources(rule: AllowedCalls, namespace: str, portability: Portability) -> Iterator[Value]:
    account_of = {caller: portability.account(caller, namespace) for caller in rule.callers if caller}
    accounts: list[Value] = [account for account in account_of.values() if account]
    for start in range(0, len(accounts), MAX_SERVICE_ACCOUNTS):
        # Alone, a service account also matches the callers of a federated mesh.
        some = accounts[start : start + MAX_SERVICE_ACCOUNTS]
        yield {"source": {"serviceAccounts": some, "trustDomains": [portability.trust_domain]}}
    principals: list[Value] = [caller for caller, account in account_of.items() if not account]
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
