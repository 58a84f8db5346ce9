"""Three control planes, an etcd and chance: whatever happens in whatever order, nobody is let in twice, or in spite of a ban."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from random import Random

import pytest
import trio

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
        control_node = rng.choice(self.planes)
        match rng.choice(EVENTS):
            case "token":
                make = control_node.replica.settle(
                    lambda: control_node.tokens.create("default", "web", ttl=86400, prune=False)[1]
                )
                self.tokens.append(await make)
            case "race" if self.tokens:
                token = rng.choice(self.tokens)
                async with trio.open_nursery() as race:
                    for each in self.planes:
                        race.start_soon(self.redeem, each, token, f"key {rng.random()}")
            case "ban":
                name = f"{WEB}{rng.randrange(5)}"
                await control_node.ban(name)
                self.banned.add(name)
            case "unban":
                name = f"{WEB}{rng.randrange(5)}"
                self.banned.discard(name)
                await control_node.replica.settle(lambda: control_node.bans.remove("identity", name))
            case "cut":
                control_node.client.cut = True
                etcd.tell()
            case "heal":
                self.heal()
            case "lose":
                control_node.client.loses_answer = True
            case "restart":
                control_node.scope.cancel()
                await trio.sleep(0.01)
                self.planes[self.planes.index(control_node)] = await ReplicaNode(etcd, control_node.state).start(
                    nursery
                )
            case "pause":
                await trio.sleep(8 * rng.random())
            case "moment":
                await trio.sleep(rng.random() / 3)
            case "backup":
                self.backup = etcd.backup()
            case "set_back" if self.backup[1]:
                etcd.set_back(self.backup)

    def heal(self) -> None:
        for control_node in self.planes:
            control_node.client.cut = False

    async def redeem(self, control_node: ReplicaNode, token: str, key: str) -> None:
        await trio.sleep(self.rng.random() / 100)
        try:
            if await control_node.redeem(token, key) == "issued":
                self.given[token].add(key)
        except SharedStateUnavailable:
            pass


@pytest.mark.parametrize("seed", range(4))
async def test_whatever_happens(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, nursery: trio.Nursery, seed: int
) -> None:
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
    for control_node in context.planes:
        assert context.banned <= {ban.name for ban in control_node.bans.all}
        files = (
            path for path in control_node.state.glob("*/*") if path.parent.name in {"ca", "roots", "bans", "tokens"}
        )
        states.append({path.relative_to(control_node.state): path.read_bytes() for path in files})
    assert states[0] == states[1] == states[2]
