"""Logs the warnings about a sidecar's snapshots: each one when it begins, and not again for every snapshot."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress

import attrs

from meshd.app.proxy.binds import unresolved_binds
from meshd.app.proxy.sources.plain import VERSION
from meshd.app.proxy.warnings import exposure_warning, local_only_note
from meshd.app.settings import ServiceBind, SidecarSettings
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.upstream.inbound import loopback_ports

logger = logging.getLogger(__name__)


@attrs.define(eq=False)
class WarningLog:
    """Remembers which warnings a sidecar has logged."""

    _settings: SidecarSettings
    _inbound: Address | None
    _exposure_warning: str = attrs.field(default="", init=False)
    _local_only_note: str = attrs.field(default="", init=False)
    _warned_of_loopback: bool = attrs.field(default=False, init=False)
    _invalid_binds: Mapping[ServiceBind, frozenset[int]] = attrs.field(factory=dict, init=False)
    """The binds without a destination, and the ports that their services have."""

    def update(self, received: Snapshot, adapted: Snapshot, *, is_tproxy: bool) -> None:
        """The sidecar now runs a snapshot. ``adapted`` is the same one with the sidecar's flags."""
        upstream = self._settings.upstream
        if upstream is not None and self._inbound is not None:
            self._log_exposure(received, self._inbound, upstream)
        elif is_tproxy:
            self._log_loopback_ports(adapted)
        if self._settings.binds and received.version != VERSION:
            # The hints need further services. If these cannot be read, their first call reports it.
            with suppress(ConfigError):
                self._log_bind_problems(adapted)

    def _log_exposure(self, snapshot: Snapshot, inbound: Address, upstream: Address) -> None:
        """Whether clients outside of the mesh can reach the application."""
        is_in_mesh = snapshot.version != VERSION and not self._settings.config
        warning = exposure_warning(snapshot, inbound, upstream, mesh=is_in_mesh, is_auto=self._settings.finds_upstream)
        if warning and warning != self._exposure_warning:
            logger.warning("%s", warning)
        self._exposure_warning = warning
        note = local_only_note(snapshot, inbound, upstream)
        if note and note != self._local_only_note:
            logger.info("%s", note)
        self._local_only_note = note

    def _log_loopback_ports(self, snapshot: Snapshot) -> None:
        ports = loopback_ports(snapshot)
        if ports and not self._warned_of_loopback:
            logger.warning(
                "the application does not see the addresses of its callers at port %s, because a Sidecar resource forwards them to loopback: "
                "use `defaultEndpoint: 0.0.0.0:PORT` to keep their addresses",
                ", ".join(map(str, sorted(ports))),
            )
        self._warned_of_loopback = bool(ports)

    def _log_bind_problems(self, snapshot: Snapshot) -> None:
        """Log each bind without a destination, and again when its service appears or gets other ports."""
        before = self._invalid_binds
        problems = {}
        if invalid := unresolved_binds(snapshot, self._settings.binds):
            # Most binds are correct.
            from meshd.app.proxy.bind_hints import bind_problems

            for problem in bind_problems(snapshot, invalid):
                # Each process of a project has these binds, whether or not it may call their services.
                if problem.bind.variable and not (
                    problem.ports and problem.bind.host == self._settings.workload.service
                ):
                    continue
                problems[problem.bind] = problem.ports
                if before.get(problem.bind) != problem.ports:
                    logger.warning("%s", problem.message)
        for bind in before:
            if bind not in problems and not bind.variable:
                logger.info("the service of --bind %s:%d exists now", bind.host, bind.port)
        self._invalid_binds = problems
