"""Registrations as a source: published whole, and only when they changed."""

from __future__ import annotations

import trio
from trio.testing import MockClock

from meshd.config.documents.source import SourceSet
from meshd.config.model.discovery.workloads import LAST_CHOICE
from meshd.control.registry.proxies import Nodes, ProxySource
from tests.control.registry.test_proxies import enter, key, wall


async def test_changes_are_published_and_renewals_are_not(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    seen: list[SourceSet] = []
    nodes = Nodes(wall)
    nursery.start_soon(nodes.run)
    nursery.start_soon(ProxySource(nodes).run, seen.append)
    await trio.sleep(1)
    assert seen == [SourceSet("registrations")], "at once, even if empty"
    for index in range(50):
        enter(nodes, f"n{index}", address=f"10.0.0.{index}")
    await trio.sleep(1)
    assert [len(each.entries) for each in seen] == [0, 51], "fifty that come together are one publication"
    for _ in range(5):
        await trio.sleep(5)
        for index in range(50):
            enter(nodes, f"n{index}", address=f"10.0.0.{index}")
    assert len(seen) == 2
    nodes.remove(key("n7"))
    await trio.sleep(1)
    assert [len(each.entries) for each in seen] == [0, 51, 50]
    await trio.sleep(60)
    assert {each.document.annotations[LAST_CHOICE] for each in seen[-1].entries if each.document} == {"true"}
