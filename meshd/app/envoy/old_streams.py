"""Tells when Envoy may still serve clients that a changed policy denies. Pure.

Envoy checks no running stream again. It closes all connections of a changed filter chain after its drain time. A shorter
time would end the streams of all allowed clients sooner, at every change of a listener. An idle HTTP connection keeps its
filters too, and Envoy closes it only after it has served one more request.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

import attrs

from meshd.envoy.runtime.admin import count_activity
from meshd.envoy.runtime.binary import DRAIN_TIME
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.filters import AccessLists, Authorization, ExternalAuthorization, Scoped, TokenRules
from meshd.protocol.snapshot.root import Snapshot


@attrs.define(eq=False)
class OldStreams:
    """Follows the policies of one snapshot after another."""

    _policies: dict[tuple[str, str], list[object]] = attrs.field(factory=dict, init=False)
    _changed_listeners: set[str] = attrs.field(factory=set, init=False)
    _denied_from: float = attrs.field(default=math.inf, init=False)
    """When meshd's own proxy would have ended the streams."""
    _changed_at: float = attrs.field(default=-math.inf, init=False)
    _observed_at: float = attrs.field(default=-math.inf, init=False)

    def adopt(self, snapshot: Snapshot, now: float, drain_timeout: float) -> None:
        """Envoy gets this configuration."""
        before, self._policies = self._policies, _policies_by_chain(snapshot)
        for listener, chain in before.keys() & self._policies.keys():
            if any(policy not in before[listener, chain] for policy in self._policies[listener, chain]):
                self._changed_listeners.add(listener)
                self._changed_at, self._denied_from = now, min(self._denied_from, now + drain_timeout)

    @property
    def may_exist(self) -> bool:
        """Whether a stream from before the last change may still run."""
        return self._denied_from < math.inf

    def observe(self, now: float, stats: Mapping[str, int]) -> None:
        """``stats``: Envoy's ``TRAFFIC_STATISTICS`` at this time; empty if it has not responded."""
        self._observed_at = now
        active, _ = count_activity(stats)
        has_connections = any(stats.get(f"http.{name};.downstream_cx_active") for name in self._changed_listeners)
        is_idle = bool(stats) and not active and not has_connections
        if (is_idle and now > self._changed_at) or now > self._changed_at + DRAIN_TIME:
            self._denied_from = math.inf
            self._changed_listeners.clear()

    def differences(self) -> Iterator[Difference]:
        """The report, while it matters."""
        if self._observed_at >= self._denied_from:
            problem = (
                "access rules have changed, but Envoy ends the running streams and TCP connections of denied clients "
                f"only after {DRAIN_TIME:g} s, and an older HTTP connection can send one more request under the old rules"
            )
            yield Difference(problem, "wait, or stop and start the proxy")


def _policies_by_chain(snapshot: Snapshot) -> dict[tuple[str, str], list[object]]:
    policies: dict[tuple[str, str], list[object]] = {}
    for listener in snapshot.listeners:
        # Envoy's statistics have this name.
        name = f"{listener.direction}_{listener.name}"
        for chain in listener.every_chain:
            of_requests = () if chain.http is None else chain.http.filters
            policies[name, chain.kind] = list(filter(_decides_access, (*chain.filters, *of_requests)))
            # The chains of a port share their name. STRICT removes those for clients without a certificate.
            of_port = policies.setdefault((name, chain.name), ["client certificate"])
            if chain.tls is None or not chain.tls.require_client_certificate:
                of_port.clear()
    return policies


def _decides_access(specification: object) -> bool:
    return isinstance(specification, Authorization | AccessLists | ExternalAuthorization | TokenRules | Scoped)
