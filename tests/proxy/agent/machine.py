"""The agent of a machine in a control plane's mesh, for proxies whose identity it lends."""

from __future__ import annotations

from collections.abc import Callable

import trio

from meshd.certs.authority import Subject
from meshd.certs.workload_api.server import WorkloadApiServer
from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.net.memory import memory_pair
from meshd.net.timers import Timers
from meshd.protocol.messages.node import Entry, Selectors
from meshd.proxy.agent.settings import NodeAgentSocket
from tests.certs.workload_api.fakes import Ring, Visitor
from tests.proxy.agent.harness import TRUST_DOMAIN, ControlHarness

REVIEWS, RATINGS = (f"spiffe://{TRUST_DOMAIN}/ns/default/sa/{name}" for name in ("reviews", "ratings"))


class Machine:
    """The machine's agent, in the control plane's mesh."""

    def __init__(
        self,
        control: ControlHarness,
        clock: Callable[[], float],
        timers: Timers,
        nursery: trio.Nursery,
        uid: int = 1000,
    ) -> None:
        self.control = control
        self.uid = uid
        self.ring = Ring(clock())
        self.ring.change(bundles={TRUST_DOMAIN: control.authority.bundle})
        self.lend(RATINGS, REVIEWS)
        self.calls = 0
        self.away = False
        self.door = WorkloadApiServer(self.ring, timers, clock)
        self._nursery = nursery
        self._open: list[Connection] = []
        self.lender = NodeAgentSocket("/run/agent.sock", self._connect, timers)

    def lend(self, *names: str, ttl: float = 0.0) -> None:
        entries = tuple(Entry(name, name, Selectors(uids=(self.uid,))) for name in names)
        identities = {name: self.control.authority.make_identity(Subject(name), ttl) for name in names}
        self.ring.change(entries=entries, identities=identities)

    def go(self) -> None:
        """As when it is killed."""
        self.away = True
        for connection in self._open:
            connection.abort(ConnectionLost("it has gone"))

    async def _connect(self) -> Connection:
        self.calls += 1
        if self.away:
            raise ConnectionLost("connection refused")
        near, far = memory_pair()
        self._open.append(far)
        self._nursery.start_soon(self.door.serve_caller, far, Visitor())
        return near
