"""Ends the streams that began before a stricter policy, and tells while Envoy may still serve denied clients. Pure.

Envoy checks no running stream again, and cannot close a single one. It only closes all connections of a changed filter
chain after its drain time. So a listener gets a new generation if it stays busy after such a change. A shorter drain time
would end the streams of all allowed clients sooner, at every change of a listener.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Final

import attrs

from meshd.envoy.protections import CLIENT_CERTIFICATE, OWN_MACHINE, Protections, added_protections
from meshd.envoy.runtime.admin import count_activity
from meshd.envoy.runtime.binary import DRAIN_TIME
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.matches import Direction
from meshd.units import MINUTES, SECONDS

MAX_IDLE_WAIT: Final = 4 * SECONDS
"""A listener that has had no moment without a request in this time is drained."""
MAX_STREAM_AGE: Final = 10 * MINUTES
"""Both times together stay below this, which the manual promises."""


@attrs.frozen
class _Change:
    statistic: str
    """The name of Envoy's count of the listener's running requests."""
    since: float
    serial: int
    """The configuration of Envoy that has the listener's last change."""


@attrs.define(eq=False)
class OldStreams:
    """Follows the policies of one snapshot after another."""

    generations: Mapping[str, int] = attrs.field(factory=dict, init=False)
    """For each listener that can have policies. See ``FilterSeparator.separate``."""
    _protections: Protections = attrs.field(factory=dict, init=False)
    _changes: dict[str, _Change] = attrs.field(factory=dict, init=False)
    _plaintext_statistics: set[str] = attrs.field(factory=set, init=False)
    """They count the connections of listeners that have become STRICT. Envoy already drains those without TLS."""
    _denied_from: float = attrs.field(default=math.inf, init=False)
    """When meshd's own proxy would have ended the streams."""
    _changed_at: float = attrs.field(default=-math.inf, init=False)
    _observed_at: float = attrs.field(default=-math.inf, init=False)
    _serial: int = attrs.field(default=0, init=False)

    def adopt(self, protections: Protections, serial: int, now: float, drain_timeout: float) -> None:
        """Envoy gets these policies in the configuration ``serial``."""
        before, self._protections = self._protections, protections
        listeners = {name.listener for name in protections if name.direction is not Direction.OUTBOUND}
        self.generations = {listener: self.generations.get(listener, 0) for listener in listeners}
        for name, added in added_protections(before, protections).items():
            if not any(protection.ends_streams for protection in added):
                continue
            prefix = f"http.{name.direction}_{name.listener};"
            if CLIENT_CERTIFICATE in added or OWN_MACHINE in added:
                self._plaintext_statistics.add(f"{prefix}.downstream_cx_active")
            else:
                since = self._changes[name.listener].since if name.listener in self._changes else now
                self._changes[name.listener] = _Change(f"{prefix}.downstream_rq_active", since, serial)
            self._changed_at, self._serial = now, serial
            self._denied_from = min(self._denied_from, now + drain_timeout)

    @property
    def may_exist(self) -> bool:
        """Whether a stream from before the last change may still run."""
        return self._denied_from < math.inf

    def observe(self, now: float, applied_serial: int, stats: Mapping[str, int]) -> bool:
        """Returns whether a listener has a new generation.

        Args:
            now: When the statistics were requested.
            applied_serial: The configuration that Envoy ran then.
            stats: Envoy's ``TRAFFIC_STATISTICS``; empty if it has not responded.
        """
        self._observed_at, before = now, self.generations
        for listener, change in list(self._changes.items()):
            is_idle = applied_serial >= change.serial and stats.get(change.statistic) == 0
            if is_idle or listener not in self.generations:
                del self._changes[listener]
            elif now >= change.since + MAX_IDLE_WAIT:
                self.generations = {**self.generations, listener: self.generations[listener] + 1}
                del self._changes[listener]
        active, _ = count_activity(stats)
        active += sum(stats.get(name, 0) for name in self._plaintext_statistics)
        has_ended = bool(stats) and not active and applied_serial >= self._serial
        if (has_ended and not self._changes) or now > self._changed_at + MAX_IDLE_WAIT + DRAIN_TIME:
            self._denied_from = math.inf
            self._plaintext_statistics.clear()
        return self.generations != before

    def differences(self) -> Iterator[Difference]:
        """The report, while it matters."""
        if self._observed_at >= self._denied_from:
            problem = (
                "access rules have changed, but Envoy ends the running streams and TCP connections of denied clients "
                f"only after {MAX_STREAM_AGE:g} s"
            )
            if self._plaintext_statistics:
                problem += ", and an older HTTP connection without mutual TLS can send one more request"
            yield Difference(problem, "wait, or stop and start the proxy")
