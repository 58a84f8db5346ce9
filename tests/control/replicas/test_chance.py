"""Three control planes, an etcd and chance: whatever happens in whatever order, nobody is let in twice, or in spite of a ban."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from random import Random

import pytest
import trio

from meshd.control.replicas.agreement import SharedStateUnavailable
from tests.control.replicas.fake_etcd import FakeEtcd
from tests.control.replicas.test_transactions import WEB, Plane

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


class World:
    """What happens, and what is known to have happened."""

    def __init__(self, path: Path, seed: int) -> None:
        self.rng, self.etcd, self.path = Random(seed), FakeEtcd(), path
        self.planes: list[Plane] = []
        self.tokens: list[str] = []
        self.given: defaultdict[str, set[str]] = defaultdict(set)
        """The keys that have a certificate by each token."""
        self.banned: set[str] = set()
        self.backup = self.etcd.backup()

    async def step(self, nursery: trio.Nursery) -> None:
        rng, etcd = self.rng, self.etcd
        plane = rng.choice(self.planes)
        match rng.choice(EVENTS):
            case "token":
                make = plane.replica.settle(lambda: plane.tokens.create("default", "web", ttl=86400, prune=False)[1])
                self.tokens.append(await make)
            case "race" if self.tokens:
                token = rng.choice(self.tokens)
                async with trio.open_nursery() as race:
                    for each in self.planes:
                        race.start_soon(self.redeem, each, token, f"key {rng.random()}")
            case "ban":
                name = f"{WEB}{rng.randrange(5)}"
                await plane.ban(name)
                self.banned.add(name)
            case "unban":
                name = f"{WEB}{rng.randrange(5)}"
                self.banned.discard(name)
                await plane.replica.settle(lambda: plane.bans.remove("identity", name))
            case "cut":
                plane.client.cut = True
                etcd.tell()
            case "heal":
                self.heal()
            case "lose":
                plane.client.loses_answer = True
            case "restart":
                plane.scope.cancel()
                await trio.sleep(0.01)
                self.planes[self.planes.index(plane)] = await Plane(etcd, plane.state).start(nursery)
            case "pause":
                await trio.sleep(8 * rng.random())
            case "moment":
                await trio.sleep(rng.random() / 3)
            case "backup":
                self.backup = etcd.backup()
            case "set_back" if self.backup[1]:
                etcd.set_back(self.backup)

    def heal(self) -> None:
        for plane in self.planes:
            plane.client.cut = False

    async def redeem(self, plane: Plane, token: str, key: str) -> None:
        await trio.sleep(self.rng.random() / 100)
        try:
            if await plane.redeem(token, key) == "issued":
                self.given[token].add(key)
        except SharedStateUnavailable:
            pass


@pytest.mark.parametrize("seed", range(4))
async def test_whatever_happens(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, nursery: trio.Nursery, seed: int
) -> None:
    world = World(tmp_path, seed)
    for number in range(3):
        world.planes.append(await Plane(world.etcd, tmp_path / str(number)).start(nursery))
    for _ in range(STEPS):
        try:
            await world.step(nursery)
        except SharedStateUnavailable:
            continue
    world.heal()
    await trio.sleep(30)
    assert all(len(keys) == 1 for keys in world.given.values())
    states = []
    for plane in world.planes:
        assert world.banned <= {ban.name for ban in plane.bans.all}
        files = (path for path in plane.state.glob("*/*") if path.parent.name in {"ca", "roots", "bans", "tokens"})
        states.append({path.relative_to(plane.state): path.read_bytes() for path in files})
    assert states[0] == states[1] == states[2]
