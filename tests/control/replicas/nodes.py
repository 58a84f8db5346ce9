"""The replicated state of one control plane."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio

from meshd.control.api.operator.credentials import OperatorStore
from meshd.control.audit import AuditLog
from meshd.control.ca.authority import open_authority
from meshd.control.ca.bans import IDENTITY, Ban, Bans
from meshd.control.ca.tokens import TokenStore
from meshd.control.replicas.agreement import SharedStateUnavailable
from meshd.control.replicas.state import Encryption, StateFiles, StateStore
from meshd.control.replicas.sync import StateCopy, initialize_copy, read_mark
from meshd.control.replicas.transactions import Replica
from meshd.errors import IdentityError
from tests.support.fakes.etcd import FakeClient, FakeEtcd
from tests.support.mesh.control import WallClock

WEB = "spiffe://cluster.local/ns/default/sa/web"
SEAL = Encryption((b"k" * 32,))


class ReplicaNode:
    """What a control plane has of the state."""

    def __init__(self, etcd: FakeEtcd, state: Path) -> None:
        self.state, self.clock, self.client = state, WallClock(), FakeClient(etcd)
        state.mkdir(mode=0o700, exist_ok=True)
        ledger = StateStore(self.client, "state/", SEAL)  # type: ignore[arg-type]
        copy = StateCopy(StateFiles(state), ledger, state / "audit.log", self.clock, read_mark(state))
        self.replica = Replica(copy)
        self.scope = trio.CancelScope()

    async def start(self, nursery: trio.Nursery) -> ReplicaNode:
        await initialize_copy(
            self.replica.copy, lambda: open_authority(self.state, "cluster.local", self.clock) and None
        )
        self.tokens = TokenStore(self.state / "tokens", self.clock)
        self.bans = Bans(self.state / "bans", self.clock)
        self.operators = OperatorStore(self.state / "operators", self.clock)
        self.replica.audit = self.audit = AuditLog(self.state / "audit.log", self.clock)
        nursery.start_soon(self._run)
        return self

    async def _run(self) -> None:
        try:
            with self.scope:
                await self.replica.run()
        finally:
            self.replica.copy.store.client.close()
            self.audit.close()

    @property
    def key(self) -> bytes:
        return (self.state / "ca" / "key.pem").read_bytes()

    @property
    def log(self) -> list[str]:
        return [json.loads(line)["event"] for line in (self.state / "audit.log").read_bytes().splitlines()]

    async def redeem(self, text: str, pin: str) -> str:
        """As a proxy that shows a token for its first certificate."""

        def act() -> None:
            self.tokens.redeem(text, pin)
            self.audit.write("certificate_issued", identity=WEB, not_after=self.clock() + 60)

        try:
            await self.replica.settle(act)
        except IdentityError as error:
            return str(error)
        return "issued"

    async def create_token(self, **options: object) -> str:
        return (await self.replica.settle(lambda: self.tokens.create("default", "web", **options)))[1]

    async def ban(self, identity: str) -> None:
        await self.replica.settle(lambda: self.bans.add(Ban(IDENTITY, identity, self.clock())))

    async def assert_banned(self, identity: str) -> None:
        def act() -> None:
            with pytest.raises(IdentityError, match="is banned"):
                self.bans.check(identity)

        await self.replica.settle(act)


async def until_agreed(control_node: ReplicaNode) -> None:
    with trio.fail_after(30):
        while True:
            try:
                return await control_node.replica.settle(lambda: None)
            except SharedStateUnavailable:
                await trio.sleep(0.1)
