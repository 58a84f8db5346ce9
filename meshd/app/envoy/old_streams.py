"""Tells when Envoy may still serve streams that a changed AuthorizationPolicy or AccessList denies. Pure.

Envoy checks no running stream again. It closes all connections of a changed filter chain after its drain time. A shorter
time would end the streams of all allowed clients sooner, at every change of a listener.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

import attrs

from meshd.envoy.differences import Difference
from meshd.envoy.runtime.binary import DRAIN_TIME
from meshd.protocol.snapshot.filters import AccessLists, Authorization, ExternalAuthorization, Scoped
from meshd.protocol.snapshot.root import Snapshot


@attrs.define(eq=False)
class OldStreams:
    """Follows the policies of one snapshot after another."""

    _policies: dict[tuple[str, str], list[object]] = attrs.field(factory=dict, init=False)
    _denied_from: float = attrs.field(default=math.inf, init=False)
    """When meshd's own proxy would have ended the streams."""
    _changed_at: float = attrs.field(default=-math.inf, init=False)
    _observed_at: float = attrs.field(default=-math.inf, init=False)

    def adopt(self, snapshot: Snapshot, now: float, drain_timeout: float) -> None:
        """Envoy gets this configuration."""
        before, self._policies = self._policies, _policies_by_chain(snapshot)
        shared = before.keys() & self._policies.keys()
        if any(policy not in before[chain] for chain in shared for policy in self._policies[chain]):
            self._changed_at, self._denied_from = now, min(self._denied_from, now + drain_timeout)

    @property
    def may_exist(self) -> bool:
        """Whether a stream from before the last change may still run."""
        return self._denied_from < math.inf

    def observe(self, now: float, *, is_idle: bool) -> None:
        """``is_idle``: whether Envoy had no request and no TCP connection at this time."""
        self._observed_at = now
        if (is_idle and now > self._changed_at) or now > self._changed_at + DRAIN_TIME:
            self._denied_from = math.inf

    def differences(self) -> Iterator[Difference]:
        """The report, while it matters."""
        if self._observed_at >= self._denied_from:
            problem = (
                "an AuthorizationPolicy or AccessList has changed, but Envoy ends the running streams and TCP "
                f"connections of denied clients only after {DRAIN_TIME:g} s, together with those of all others"
            )
            yield Difference(problem, "wait, or stop and start the proxy")


def _policies_by_chain(snapshot: Snapshot) -> dict[tuple[str, str], list[object]]:
    policies: dict[tuple[str, str], list[object]] = {}
    for listener in snapshot.listeners:
        for chain in listener.every_chain:
            of_requests = () if chain.http is None else chain.http.filters
            policies[listener.name, chain.kind] = list(filter(_decides_access, (*chain.filters, *of_requests)))
    return policies


def _decides_access(specification: object) -> bool:
    if isinstance(specification, Scoped):
        specification = specification.filter
    return isinstance(specification, Authorization | AccessLists | ExternalAuthorization)
