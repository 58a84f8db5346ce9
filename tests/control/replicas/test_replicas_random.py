"""Three control planes, an etcd and chance: whatever happens in whatever order, nobody is let in twice, or in spite of a ban."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from random import Random

import pytest
import trio
from trio.testing import MockClock

from meshd.control.replicas.agreement import SharedStateUnavailable
from tests.control.replicas.nodes import WEB, ReplicaNode
from tests.support.fakes.etcd import FakeEtcd

pytestmark = pytest.mark.slow
STEPS = 150
EVENTS = (
    "token",
    "ban",
    "unban",
    "cut",
    "heal",
    "lose",
    "restart",
    "pause",
    "moment",
    "backup",
    "set_back",
    *3 * ("race",),
)


class RandomReplicas:
    """What happens, and what is known to have happened."""

    def __init__(self, path: Path, seed: int) -> None:
        self.rng, self.etcd, self.path = Random(seed), FakeEtcd(), path
        self.planes: list[ReplicaNode] = []
        self.tokens: list[str] = []
        self.given: defaultdict[str, set[str]] = defaultdict(set)
        """The keys that have a certificate by each token."""
        self.banned: set[str] = set()
        self.backup = self.etcd.backup()

    async def step(self, nursery: trio.Nursery) -> None:
        rng, etcd = self.rng, self.etcd
        node = rng.choice(self.planes)
        match rng.choice(EVENTS):
            case "token":
                self.tokens.append(await node.create_token(ttl=86400, prune=False))
            case "race" if self.tokens:
                token = rng.choice(self.tokens)
                async with trio.open_nursery() as race:
                    for each in self.planes:
                        race.start_soon(self.redeem, each, token, f"key {rng.random()}")
            case "ban":
                name = f"{WEB}{rng.randrange(5)}"
                await node.ban(name)
                self.banned.add(name)
            case "unban":
                name = f"{WEB}{rng.randrange(5)}"
                self.banned.discard(name)
                await node.replica.settle(lambda: node.bans.remove("identity", name))
            case "cut":
                node.client.cut = True
                etcd.tell()
            case "heal":
                self.heal()
            case "lose":
                node.client.loses_answer = True
            case "restart":
                node.scope.cancel()
                await trio.sleep(0.01)
                self.planes[self.planes.index(node)] = await ReplicaNode(etcd, node.state).start(nursery)
            case "pause":
                await trio.sleep(8 * rng.random())
            case "moment":
                await trio.sleep(rng.random() / 3)
            case "backup":
                self.backup = etcd.backup()
            case "set_back" if self.backup[1]:
                etcd.set_back(self.backup)

    def heal(self) -> None:
        for node in self.planes:
            node.client.cut = False

    async def redeem(self, node: ReplicaNode, token: str, key: str) -> None:
        await trio.sleep(self.rng.random() / 100)
        try:
            if await node.redeem(token, key) == "issued":
                self.given[token].add(key)
        except SharedStateUnavailable:
            pass


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.sample(2)
async def test_whatever_happens(tmp_path: Path, autojump_clock: MockClock, nursery: trio.Nursery, seed: int) -> None:
    context = RandomReplicas(tmp_path, seed)
    for number in range(3):
        context.planes.append(await ReplicaNode(context.etcd, tmp_path / str(number)).start(nursery))
    for _ in range(STEPS):
        try:
            await context.step(nursery)
        except SharedStateUnavailable:
            continue
    context.heal()
    await trio.sleep(30)
    assert all(len(keys) == 1 for keys in context.given.values())
    states = []
    for node in context.planes:
        assert context.banned <= {ban.name for ban in node.bans.all}
        files = (path for path in node.state.glob("*/*") if path.parent.name in {"ca", "roots", "bans", "tokens"})
        states.append({path.relative_to(node.state): path.read_bytes() for path in files})
    assert states[0] == states[1] == states[2]
