"""Runs outlier detection for the endpoints of a cluster.

``rules.py`` decides about ejections and their length. This module is loaded when the first cluster
needs it.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from math import ceil

import trio

from meshd.net.timers import Timer
from meshd.protocol.snapshot.cluster import OutlierDetection
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.own_path import NOTICE_TIME, OwnPath
from meshd.proxy.upstream.endpoint import ConsecutiveErrors, Host
from meshd.proxy.upstream.hosts import Members
from meshd.proxy.upstream.outliers.rules import Detector, Record
from meshd.text import format_count

_log = logging.getLogger(__name__)


MAX_LISTED_HOSTS = 3
"""Number of hosts in the error message when all are ejected."""


class Outliers:
    """Outlier detection for one upstream (its ``Watcher``). Created and ended by ``Upstreams``.

    A default for the whole mesh creates one for every cluster, and most clusters never fail. So the object is small,
    and has metrics only after a failure.
    """

    __slots__ = ("_deps", "_detector", "_hosts", "_members", "_timer")

    def __init__(self, members: Members, settings: OutlierDetection, deps: EngineDependencies) -> None:
        self._members = members
        self._deps = deps
        self._detector = Detector(settings, trio.current_time)
        self._hosts: dict[Record, Host] = {}
        self._timer: Timer | None = None

    @property
    def settings(self) -> OutlierDetection:
        return self._detector.settings

    def watch(self, hosts: Sequence[Host]) -> None:
        present = set(hosts)
        self._forget([record for record, host in self._hosts.items() if host not in present])
        watched = set(self._hosts.values())
        for host in hosts:
            if host not in watched:
                record = self._detector.add(host.outcomes, self._on_errors)
                self._hosts[record] = host
                host.outcomes = record
        self._update_views()

    def end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self.watch(())

    def _forget(self, records: Sequence[Record]) -> None:
        ejected = len(self._detector.ejected)
        for record in records:
            host = self._hosts.pop(record)
            host.healthy, host.ejection = True, None
            host.outcomes = record.plain()
            if record in self._detector.ejected:
                self._deps.on_ejection(self._members.cluster.name, host.name, None)
            self._detector.forget(record)
        if len(self._detector.ejected) < ejected:
            self._update_gauge()

    def _update_views(self) -> None:
        """Results of a view count for its host."""
        for view in self._members.hosts.values():
            if view.base is not None:
                view.outcomes = view.base.outcomes

    # Results of hosts.

    def aborted(self, name: str) -> None:
        record = self._record(name)
        if record is not None:
            record.aborted()

    def eject(self, name: str, errors: ConsecutiveErrors) -> None:
        record = self._record(name)
        if record is not None and self._detector.eject(record, errors):
            self._mark_ejected(record)

    def _record(self, name: str) -> Record | None:
        return next((record for record, host in self._hosts.items() if host.name == name), None)

    def _on_errors(self, record: Record, errors: ConsecutiveErrors) -> None:
        """A host has enough consecutive errors."""
        if record.timeouts and self._own_path(record) is not None:
            # Short timeouts pass before the sidecar notices that its tunnel is down.
            self._deps.timers.after(NOTICE_TIME, partial(self._try_ejection, record, errors))
        else:
            self._try_ejection(record, errors)

    def _own_path(self, record: Record) -> OwnPath | None:
        """Set if this sidecar reaches the host through its own tunnel."""
        host = self._hosts.get(record)
        return None if host is None or host.endpoint.via is None else self._deps.own_path

    def _try_ejection(self, record: Record, errors: ConsecutiveErrors) -> None:
        if (path := self._own_path(record)) is not None and path.is_down():
            record.reset()
            return
        ejected = self._detector.eject(record, errors)
        if ejected is None:
            return
        host, cluster, registry = self._hosts[record], self._members.cluster.name, self._deps.registry
        if not ejected:
            registry.counter(
                "meshd_outlier_ejections_refused_total",
                "Failing hosts that were not ejected, because maxEjectionPercent of the cluster's hosts were already ejected.",
                ("cluster",),
            ).labels(cluster).inc()
            limit_text = f"maxEjectionPercent is {self.settings.max_ejection_percent}, and the cluster has {format_count(len(self._hosts), 'host')}"
            self._log(logging.INFO, "failing host not ejected", host, reason=errors.value, most=limit_text)
            return
        registry.counter(
            "meshd_outlier_ejections_total",
            "Hosts ejected by outlier detection, by kind of error.",
            ("cluster", "reason"),
        ).labels(cluster, errors.value).inc()
        self._mark_ejected(record)
        assert host.ejection is not None
        seconds = round(host.ejection.until - trio.current_time(), 1)
        self._log(logging.WARNING, "host ejected", host, reason=host.ejection.reason, seconds=seconds)
        self._deps.on_ejection(cluster, host.name, host.ejection)

    def _mark_ejected(self, record: Record) -> None:
        host = self._hosts[record]
        host.healthy, host.ejection = False, record.ejection
        self._changed()

    def _check(self) -> None:
        """An interval has ended."""
        self._timer = None
        returned = self._detector.check()
        for record in returned:
            host = self._hosts[record]
            host.healthy, host.ejection = True, None
            self._log(logging.INFO, "ejected host in use again", host)
        if returned:
            self._changed()
        else:
            self._schedule()

    def _changed(self) -> None:
        self._update_gauge()
        self._members.rebalance()
        self._schedule()

    def _schedule(self) -> None:
        deadline = self._detector.due() if self._timer is None else None
        if deadline is not None:
            self._timer = self._deps.timers.at(deadline, self._check)

    # Explanations and metrics.

    def ejection_reason(self) -> str:
        now = trio.current_time()
        ejections = [
            f"{host.name} after {host.ejection.reason}, for {max(1, ceil(host.ejection.until - now))} s more"
            for host in self._hosts.values()
            if host.ejection is not None
        ]
        if not ejections:
            return ""
        named = "; ".join(ejections[:MAX_LISTED_HOSTS]) + ("; ..." if len(ejections) > MAX_LISTED_HOSTS else "")
        return f"{len(ejections)} of {format_count(len(self._hosts), 'host')} {'is' if len(ejections) == 1 else 'are'} ejected: {named}"

    def _update_gauge(self) -> None:
        family = self._deps.registry.gauge(
            "meshd_outlier_ejected_hosts", "Hosts that are currently ejected.", ("cluster",)
        )
        family.labels(self._members.cluster.name).set(len(self._detector.ejected))

    def _log(self, level: int, message: str, host: Host, **more: object) -> None:
        kind = {"cluster": self._members.cluster.name}
        self._deps.log_limit.log(_log, level, message, kind=kind, extra={"host": host.name, **more})
