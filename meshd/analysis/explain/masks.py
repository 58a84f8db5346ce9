"""Explanations without secrets, for output. The next hop needs the true values, so this is the last step. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

import attrs

from meshd.analysis.explain.decision import Decision
from meshd.analysis.explain.hops import Explanation, Hop
from meshd.config.model.mesh import Mesh
from meshd.masking import mask_header, mask_quotes, mask_request_url, mask_set_header, mask_text, secret_names_in
from meshd.protocol.snapshot.matches import HeaderOperations

Pairs = tuple[tuple[str, str], ...]
_STEPS_WITHOUT_SECRETS: Final = frozenset({"authorization", "virtual_host"})
"""Policies mask the headers that they compare. The rest of these steps are names, even if a header has the same value."""


def secret_headers(mesh: Mesh) -> frozenset[str]:
    """The headers that only the policies of a mesh make secret."""
    conditions = [rule.when for policy in mesh.authorization_policies for rule in policy.resource.rules if rule.when]
    return secret_names_in((conditions, [policy.resource for policy in mesh.extensions]))


def masked_explanation(explanation: Explanation, names: Collection[str]) -> Explanation:
    """The same decisions, without the secrets of the request and of the configuration. See ``secret_headers``."""
    secrets = {
        value
        for hop in explanation.all_hops
        for name, value in (*hop.call.headers, *hop.decision.headers)
        if mask_value(name, value, names) != value
    }
    return explanation.with_hops(lambda hop: _masked_hop(hop, names, secrets))


def _masked_hop(hop: Hop, names: Collection[str], secrets: Collection[str]) -> Hop:
    target = mask_request_url(hop.call.target, names)
    call = attrs.evolve(hop.call, target=target, headers=_masked(hop.call.headers, names))
    return attrs.evolve(hop, call=call, decision=_masked_decision(hop.decision, names, secrets))


def _masked_decision(decision: Decision, names: Collection[str], secrets: Collection[str]) -> Decision:
    public = {step.because for step in decision.steps if step.at in _STEPS_WITHOUT_SECRETS and step.because}
    # The reason of a decision repeats those of its steps.
    public_parts = "|".join(map(re.escape, sorted(public, key=len, reverse=True)))

    def mask(text: str) -> str:
        parts = re.split(f"({public_parts})", text) if public and secrets else [text]
        masked = (part if part in public else mask_quotes(part, secrets, within_names=False) for part in parts)
        return mask_request_url("".join(masked), names)

    response = decision.response_headers
    changes = (response.set, response.add, response.set_if_present, response.add_if_absent)
    return attrs.evolve(
        decision,
        reason=mask(decision.reason),
        location=mask(decision.location),
        body=mask_text(decision.body),
        rewritten=attrs.evolve(decision.rewritten, path=mask(decision.rewritten.path)),
        headers=_masked(decision.headers, names),
        response_headers=HeaderOperations(response.remove, *(_masked(pairs, names) for pairs in changes)),
        steps=tuple(attrs.evolve(step, because=mask(step.because)) for step in decision.steps),
    )


def _masked(headers: Pairs, names: Collection[str]) -> Pairs:
    return tuple((name, mask_value(name, value, names)) for name, value in headers)


def mask_value(name: str, value: str, names: Collection[str]) -> str:
    """The value of a header that a client or the configuration has set."""
    return mask_header(name, mask_set_header(name, value), names)
