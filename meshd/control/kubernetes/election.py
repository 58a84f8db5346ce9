"""Chooses one of several control planes as the writer: the one that holds a Lease of the Kubernetes cluster.

The rules are those of Kubernetes' own programs (client-go's ``leaderelection``). The holder renews the Lease. Another
control plane takes it after it has seen no renewal for the whole duration, measured with its own clock, so that the
clocks need not be equal.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from random import Random
from typing import Any, Final

import attrs
import trio

from meshd.control.sources.kubernetes.client import CONFLICT, FORBIDDEN, MISSING, ApiServer, fetch_optional
from meshd.net.clients.service import ServiceError
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

log = logging.getLogger(__name__)
_NO_LEASE = "the status of Gateway API objects is not written, because the Lease cannot be read or written"


LEASE_DURATION: Final = 15
"""Seconds without a renewal after which another control plane may take the Lease."""
RENEW_INTERVAL: Final = 4 * SECONDS
GROUP: Final = "apis/coordination.k8s.io/v1"


@attrs.frozen
class LeaseState:
    """The last known state of the Lease: its holder, the holder's renewal time, and when it was first seen here."""

    holder: str
    renewed: str
    since: float

    def updated(self, spec: Mapping[str, Any], now: float) -> LeaseState:
        """Return the new state of the Lease, or the same one if nothing has changed."""
        holder, renewed = str(spec.get("holderIdentity") or ""), str(spec.get("renewTime") or "")
        return self if (holder, renewed) == (self.holder, self.renewed) else LeaseState(holder, renewed, now)

    def may_take(self, name: str, now: float) -> bool:
        """Whether the Lease is ours, free or expired."""
        return self.holder in {"", name} or now - self.since > LEASE_DURATION


@attrs.define(eq=False)
class Election:
    """Takes part in the election while ``run`` runs.

    Args:
        server: The cluster.
        namespace: The namespace of the Lease.
        lease: Its name.
        name: The unique name of this control plane.
        wall_clock: Seconds since 1970.
        rng: For the pauses.
    """

    server: ApiServer
    namespace: str
    lease: str
    name: str
    wall_clock: Callable[[], float]
    rng: Random
    _state: LeaseState = attrs.field(default=LeaseState("", "", 0.0), init=False)
    _renewed_at: float | None = attrs.field(default=None, init=False)
    _problems: ProblemLog = attrs.field(factory=lambda: ProblemLog(log, _NO_LEASE), init=False)

    @property
    def elected(self) -> bool:
        """Whether the Lease is certainly ours. Without a renewal, another control plane may take it after some time."""
        return self._renewed_at is not None and trio.current_time() - self._renewed_at < LEASE_DURATION - RENEW_INTERVAL

    async def run(self) -> None:
        """Take and renew the Lease, until cancelled."""
        while True:
            try:
                if await self._renew():
                    self._renewed_at = trio.current_time()
            except ServiceError as error:
                self._log_failure(error)
            else:
                self._problems.set("")
            await trio.sleep(RENEW_INTERVAL * (0.75 + 0.5 * self.rng.random()))

    async def _renew(self) -> bool:
        started = trio.current_time()
        path = f"{GROUP}/namespaces/{self.namespace}/leases"
        new_lease: dict[str, Any] = {"metadata": {"name": self.lease, "namespace": self.namespace}}
        lease = await fetch_optional(self.server, f"{path}/{self.lease}") or new_lease
        spec = lease.get("spec") or {}
        self._state = self._state.updated(spec, started)
        if not self._state.may_take(self.name, started):
            return False
        ours = self._state.holder == self.name
        now = datetime.fromtimestamp(self.wall_clock(), UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
        changed = {"holderIdentity": self.name, "leaseDurationSeconds": LEASE_DURATION, "renewTime": now}
        if not ours:
            changed |= {"acquireTime": now, "leaseTransitions": int(spec.get("leaseTransitions") or 0) + 1}
        existed = "resourceVersion" in lease["metadata"]
        try:
            await self.server.exchange(
                "PUT" if existed else "POST",
                f"{path}/{self.lease}" if existed else path,
                lease | {"spec": spec | changed},
            )
        except ServiceError as error:
            if error.status == CONFLICT:
                # Another control plane was faster.
                return False
            raise
        if not ours:
            log.info("this control plane now writes the status of Gateway API objects", extra={"lease": self.lease})
        return True

    def _log_failure(self, error: ServiceError) -> None:
        problem = str(error)
        if error.status == FORBIDDEN:
            problem = (
                f'grant "get", "create" and "update" on leases in the namespace {self.namespace} '
                "to the control plane's service account"
            )
        elif error.status == MISSING:
            problem = f"the namespace {self.namespace} does not exist"
        self._problems.set(problem)
