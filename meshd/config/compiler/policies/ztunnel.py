"""The policies of a workload in ambient mode, as Istio's ztunnel reads them. It sees only connections. Pure.

Source: Istio's ``pilot/pkg/serviceregistry/ambient/authorization.go`` and ztunnel's ``src/rbac.rs``.
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.config.kinds.security import Action, AuthorizationPolicy, From, Operation, Rule, Source, To
from meshd.config.model.resource import NamedResource

NEVER_MATCHING_RULE: Final = Rule(to=(To(Operation(ports=("0",))),))
_SUPPORTED_KEYS: Final = frozenset(
    {"source.ip", "source.namespace", "source.principal", "source.trustDomain", "destination.ip", "destination.port"}
)


def _known_parts(rule: Rule) -> Rule:
    """A rule without the fields that ztunnel does not know. An alternative can become empty."""

    def source(old: Source) -> Source:
        return attrs.evolve(old, requestPrincipals=(), notRequestPrincipals=(), remoteIpBlocks=(), notRemoteIpBlocks=())

    return attrs.evolve(
        rule,
        from_=tuple(From(each.source and source(each.source)) for each in rule.from_),
        to=tuple(
            To(each.operation and Operation(ports=each.operation.ports, notPorts=each.operation.notPorts))
            for each in rule.to
        ),
        when=tuple(each for each in rule.when if each.key in _SUPPORTED_KEYS),
    )


def has_unknown_fields(rule: Rule) -> bool:
    """Whether ztunnel cannot check a part of a rule."""
    return _known_parts(rule) != rule


def denied_connections(rule: Rule) -> Rule | None:
    """The rest of a DENY rule. None if it never matches: ztunnel skips empty alternatives and conditions."""
    parts = _known_parts(rule)
    sources = tuple(each for each in parts.from_ if each.source not in (None, Source()))
    operations = tuple(each for each in parts.to if each.operation not in (None, Operation()))
    if parts.when != rule.when or (rule.from_ and not sources) or (rule.to and not operations):
        return None
    return attrs.evolve(parts, from_=sources, to=operations)


def as_in_ztunnel(policy: NamedResource[AuthorizationPolicy], *, tcp: bool) -> NamedResource[AuthorizationPolicy]:
    """A policy that refuses everything that ztunnel refuses. DENY rules also refuse the requests that they name."""
    rules, action = policy.resource.rules, policy.resource.action
    if action is Action.ALLOW:
        rules = tuple(NEVER_MATCHING_RULE if has_unknown_fields(each) else each for each in rules)
    elif action is Action.DENY:
        wider = tuple(denied_connections(each) or NEVER_MATCHING_RULE for each in rules if has_unknown_fields(each))
        # The rules keep their numbers, because logs contain them.
        rules = (*(NEVER_MATCHING_RULE if tcp and has_unknown_fields(each) else each for each in rules), *wider)
    return attrs.evolve(policy, resource=attrs.evolve(policy.resource, rules=rules))
