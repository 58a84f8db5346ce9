"""The order in which an Envoy is told of a change, and what is kept for one that refuses it."""

from __future__ import annotations

import json
from collections.abc import Iterable
from functools import partial
from typing import Any, cast

import attrs
import trio
from trio.testing import MockClock

from meshd.envoy.resources import CLUSTERS, FILTERS, LISTENERS, Key, Resources, discovery_response
from meshd.envoy.runtime.admin import EnvoyAdmin
from meshd.envoy.runtime.process import EnvoyConfiguration, EnvoyManager, EnvoyProcess, SentConfiguration
from meshd.envoy.runtime.xds import XdsServer


class Envoy:
    """Asks as one does, and refuses what has a name that it does not like."""

    def __init__(self) -> None:
        self.xds = XdsServer()
        self.has: list[tuple[str, list[str]]] = []
        """What it has taken, in order."""

    async def stats(self, _pattern: str) -> dict[str, int]:
        return {"warming": 0}

    async def follow(self, key: Key) -> None:
        version = ""
        while True:
            found = await self.xds.next_version(key, version)
            names = [each["name"] for each in json.loads(found.body)["resources"]]
            await trio.sleep(0.01)
            if "bad" not in names:
                version = found.version
                self.has.append((key[0], names))


def wanted(serial: int, clusters: Iterable[str], listener: str, route: str) -> EnvoyConfiguration:
    def written(name: str, **more: Any) -> bytes:
        return json.dumps({"name": name, **more}).encode()

    others = {
        LISTENERS: discovery_response("listeners", [written(listener)]),
        ("routes", "r"): discovery_response("routes", [written(route)]),
    }
    return EnvoyConfiguration(serial, Resources(str(serial), {name: written(name) for name in clusters}, others), {})


async def test_new_clusters_come_first_and_old_ones_go_last(autojump_clock: MockClock) -> None:
    envoy, refused = Envoy(), dict[str, str]()
    manager = EnvoyManager(cast("EnvoyAdmin", envoy), list, refused.__setitem__)
    reported = SentConfiguration()
    async with trio.open_nursery() as nursery:
        for key in (CLUSTERS, LISTENERS, ("routes", "r")):
            nursery.start_soon(envoy.follow, key)
        assert await manager.change(envoy.xds, reported, wanted(0, ["a", "b"], "l1", "to-a"))
        envoy.has.clear()
        assert await manager.change(envoy.xds, reported, wanted(1, ["b", "c"], "l1", "to-c"))
        await trio.sleep(1)
        assert envoy.has == [("clusters", ["a", "b", "c"]), ("routes", ["to-c"]), ("clusters", ["b", "c"])]

        envoy.has.clear()
        assert not await manager.change(envoy.xds, reported, wanted(2, ["d"], "bad", "to-d"))
        await trio.sleep(1)
        assert refused["listeners"] == "it gives no reason"
        assert ("clusters", ["b", "c", "d"]) in envoy.has
        assert ("clusters", ["d"]) not in envoy.has, "what it has kept may lead to the others"
        assert await manager.change(envoy.xds, reported, wanted(3, ["d"], "l2", "to-d"))
        await trio.sleep(1)
        assert refused["listeners"] == ""
        assert envoy.has[-1] == ("clusters", ["d"])
        nursery.cancel_scope.cancel()


async def start_following(nursery, *more_keys):
    """An Envoy, and a function that changes its configuration."""
    envoy = Envoy()
    for key in (CLUSTERS, LISTENERS, ("routes", "r"), *more_keys):
        nursery.start_soon(envoy.follow, key)
    return envoy, partial(EnvoyManager(envoy, list, lambda *_: None).change, envoy.xds, SentConfiguration())


async def test_routes_return_while_a_draining_listener_still_has_them(autojump_clock, nursery):
    _, change = await start_following(nursery)
    without_routes = wanted(1, ["a"], "l2", "to-a")
    del without_routes.resources.others["routes", "r"]
    for configuration in (wanted(0, ["a"], "l1", "to-a"), without_routes, wanted(2, ["a"], "l1", "to-a")):
        assert await change(configuration)


async def test_a_cluster_that_returns_during_its_removal_comes_before_its_route(autojump_clock, nursery):
    envoy, change = await start_following(nursery)
    await change(wanted(0, ["a", "b"], "l1", "to-b"))
    await change(wanted(1, ["a"], "l1", "to-a"))
    await trio.sleep(0.001)
    envoy.has.clear()
    await change(wanted(2, ["a", "b"], "l1", "to-b"))
    assert envoy.has == [("clusters", ["a"]), ("clusters", ["a", "b"]), ("routes", ["to-b"])]


async def test_a_change_ends_when_envoy_has_the_renewed_secret(autojump_clock, nursery):
    envoy, change = await start_following(nursery, ("secrets", "s"))
    for name in ("old", "new"):
        secrets = {("secrets", "s"): discovery_response("secrets", [json.dumps({"name": name}).encode()])}
        await change(attrs.evolve(wanted(0, ["a"], "l1", "to-a"), secrets=secrets))
        assert ("secrets", [name]) in envoy.has


async def test_a_policy_stays_while_envoy_rejects_the_removal_of_its_route(autojump_clock, nursery):
    envoy, change = await start_following(nursery, (FILTERS, "f"))
    for route, policy, expected in (("a", "password", "password"), ("bad", "none", "password"), ("b", "none", "none")):
        configuration = wanted(0, ["a"], "l1", route)
        configuration.resources.others[FILTERS, "f"] = discovery_response(
            FILTERS, [json.dumps({"name": policy}).encode()]
        )
        assert await change(configuration) == (route != "bad")
        await trio.sleep(1)
        assert dict(envoy.has)[FILTERS] == [expected]


def test_only_the_unstable_apis_of_patches_cause_a_warning():
    process = EnvoyProcess()
    for name in ("v3.CustomResponse", "v3.Other"):
        process._log_line(f"warning misc {name} is marked as work-in-progress")
    assert list(process.errors) == ["v3.Other is marked as work-in-progress"]
