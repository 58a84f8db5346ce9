"""The order in which an Envoy is told of a change, and what is kept for one that refuses it."""

from __future__ import annotations

import json
from collections.abc import Iterable
from functools import partial
from typing import Any, cast

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.envoy.resources import CLUSTERS, FILTERS, LISTENERS, Key, Resources, discovery_response
from meshd.envoy.runtime.admin import EnvoyAdmin
from meshd.envoy.runtime.process import (
    WARMING_CLUSTERS,
    WARMING_LISTENERS,
    EnvoyConfiguration,
    EnvoyManager,
    EnvoyProcess,
    SentConfiguration,
)
from meshd.envoy.runtime.xds import XdsServer
from meshd.envoy.slots import SeparatedChain, Table


class Envoy:
    """Asks as one does, and refuses what has a name that it does not like."""

    def __init__(self) -> None:
        self.xds = XdsServer()
        self.has: list[tuple[str, list[str]]] = []
        """What it has taken, in order."""
        self.stored = {}
        """The last response for each resource, even if it has refused it."""
        self.stalled = ""
        """The kind of resources that it does not answer for."""

    async def stats(self, pattern: str) -> dict[str, int]:
        return {"warming": int(self.stalled == pattern)}

    async def follow(self, key: Key) -> None:
        version = ""
        while True:
            found = await self.xds.next_version(key, version)
            names = [each["name"] for each in json.loads(found.body)["resources"]]
            await trio.sleep(0.01)
            while self.stalled == key[0]:  # noqa: ASYNC110 - virtual time
                await trio.sleep(1)
            is_repeated, self.stored[key] = self.stored.get(key) == found.body, found.body
            if is_repeated and key[0] == FILTERS:
                version = found.version
            elif b'"bad"' not in found.body:
                version = found.version
                self.has.append((key[0], names))
            elif key != LISTENERS:
                self.xds.record_rejection(key[0], "it is bad")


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


def with_chain(serial, route, policy):
    """The fake Envoy reads only names, so each is that of its resource."""
    configuration = wanted(serial, ["a"], "l1", "other")
    table = Table(json.dumps({"route": route}).encode(), {})
    return attrs.evolve(configuration, chains=(SeparatedChain("t", table, "l1", {"f": [{"name": policy}]}),))


async def test_filters_come_before_their_table_and_the_old_ones_go_last(autojump_clock, nursery):
    envoy, change = await start_following(nursery, ("routes", "t"), (FILTERS, "fa;"), (FILTERS, "fb;"))
    assert await change(with_chain(0, "admin", "password"))
    await trio.sleep(1)
    envoy.has.clear()
    assert await change(with_chain(1, "public", "none"))
    await trio.sleep(1)
    assert envoy.has == [(FILTERS, ["fb;"]), ("routes", ["t"]), (FILTERS, ["fa;"])]


async def test_both_slots_return_with_a_chain_whose_drain_ends_meanwhile(autojump_clock, nursery):
    """Its new listener requests both again, and would wait for a missing one."""
    envoy, change = await start_following(nursery, ("routes", "t"), (FILTERS, "fa;"), (FILTERS, "fb;"))
    assert await change(with_chain(0, "public", "none"))
    assert await change(wanted(1, ["a"], "l2", "other"))
    await trio.sleep(1)
    envoy.stalled = WARMING_LISTENERS
    nursery.start_soon(change, with_chain(2, "public", "none"))
    await trio.sleep(1)
    with trio.fail_after(1):
        for slot in ("fa;", "fb;"):
            await envoy.xds.next_version((FILTERS, slot), "")


async def test_a_table_waits_while_envoy_rejects_its_filters(autojump_clock, nursery):
    envoy, change = await start_following(nursery, ("routes", "t"), (FILTERS, "fa;"), (FILTERS, "fb;"))
    assert await change(with_chain(0, "public", "none"))
    await trio.sleep(1)
    envoy.has.clear()
    assert not await change(with_chain(1, "admin", "bad"))
    await trio.sleep(1)
    assert envoy.has == []


@pytest.mark.parametrize("slow", ["clusters", "listeners", "routes", "secrets", WARMING_LISTENERS])
async def test_a_change_is_not_accepted_because_time_has_passed(autojump_clock, nursery, slow):
    def configuration(serial):
        secrets = {("secrets", "s"): discovery_response("secrets", [json.dumps({"name": f"s{serial}"}).encode()])}
        return attrs.evolve(wanted(serial, [f"c{serial}"], f"l{serial}", f"r{serial}"), secrets=secrets)

    envoy, change = await start_following(nursery, ("secrets", "s"))
    assert await change(configuration(0))
    envoy.stalled = slow
    assert not await change(configuration(1))
    assert not await change(configuration(1))
    envoy.stalled = ""
    assert await change(configuration(1))


async def test_a_cluster_that_waits_for_dns_holds_up_no_change(autojump_clock, nursery):
    envoy, change = await start_following(nursery)
    envoy.stalled = WARMING_CLUSTERS
    assert await change(wanted(0, ["a"], "l1", "to-a"))


@pytest.mark.parametrize("route", ["public", "admin"], ids=["in the used slot", "in the free slot"])
async def test_rejected_filters_do_not_stay_in_envoy(autojump_clock, nursery, route):
    """They would make it reject every later listener."""
    envoy, change = await start_following(nursery, ("routes", "t"), (FILTERS, "fa;"), (FILTERS, "fb;"))
    assert await change(with_chain(0, "public", "first"))
    for _ in range(2):
        assert not await change(with_chain(1, route, "bad"))
        await trio.sleep(5)
    assert not await change(with_chain(2, "other", "bad"))
    await trio.sleep(5)
    envoy.stalled = "routes"
    assert not await change(with_chain(3, "other", "second"))
    assert b"first" in envoy.stored[FILTERS, "fa;"]
    assert b"second" in envoy.stored[FILTERS, "fb;"]


def test_only_the_unstable_apis_of_patches_cause_a_warning():
    process = EnvoyProcess()
    for name in ("v3.CustomResponse", "v3.Other"):
        process._log_line(f"warning misc {name} is marked as work-in-progress")
    assert list(process.errors) == ["v3.Other is marked as work-in-progress"]


async def test_an_earlier_line_of_the_log_rejects_no_later_version(autojump_clock, nursery):
    xds, key = XdsServer(), ("routes", "r")
    process = EnvoyProcess(xds.record_rejection)
    xds.show({key: discovery_response("routes", [b"1"])})
    await xds.next_version(key, "")
    process._log_line("warning config REST config for /v3/discovery:routes rejected: too long")
    await xds.next_version(key, "")
    assert xds.rejection(key).endswith("too long")
    xds.show({key: discovery_response("routes", [b"2"])})
    # The second request is that of a new subscriber.
    for _ in range(2):
        await xds.next_version(key, "")
    assert xds.rejection(key) == ""


async def test_a_secret_stays_rejected_although_envoy_acknowledges_its_repetition(autojump_clock, nursery):
    xds, key = XdsServer(), ("secrets", "s")
    xds.show({key: discovery_response("secrets", [b"1"])})
    await xds.next_version(key, "")
    xds.record_rejection("secrets", "no key")
    invalid = await xds.next_version(key, "")
    nursery.start_soon(xds.next_version, key, invalid.version)
    await trio.sleep(1)
    assert xds.rejection(key) == "no key"
    xds.show({key: (valid := discovery_response("secrets", [b"2"]))})
    await trio.sleep(1)
    nursery.start_soon(xds.next_version, key, valid.version)
    assert await xds.wait_acknowledged(key)
