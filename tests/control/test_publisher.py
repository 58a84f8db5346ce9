"""Publishing by assignment."""

from __future__ import annotations

import threading
from collections.abc import Mapping

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from meshd.control import publisher as publisher_module
from meshd.control.publisher import MAX_VERSIONS_PER_SCOPE, Publisher
from meshd.control.registry.status import NO_DEVIATION, Deviation
from meshd.errors import ConfigError
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import EncodeMemo, SnapshotHalf, join
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.root import SecretRef, Snapshot
from tests.support.mesh.control import mark_of, snapshot

Mesh = Mapping[str, Snapshot]


class Compiler:
    def __init__(self) -> None:
        self.calls: list[str] = []

    def __call__(self, mesh: Mesh, scope: str) -> tuple[SnapshotHalf, None]:
        self.calls.append(scope)
        if scope not in mesh:
            raise ConfigError(f"nothing for {scope}")
        return SnapshotHalf(mesh[scope]), None


@pytest.fixture
def compiler() -> Compiler:
    return Compiler()


@pytest.fixture
def publisher(compiler: Compiler) -> Publisher[Mesh, str]:
    return Publisher(compiler, lambda own, shared, _: join(own, shared, EncodeMemo(), FORMAT))


async def test_nothing_before_the_first_mesh(publisher: Publisher[Mesh, str]) -> None:
    assert publisher.current("a") is None
    assert publisher.generation == 0


async def test_compiled_when_asked_and_once(publisher: Publisher[Mesh, str], compiler: Compiler) -> None:
    publisher.publish({"a": snapshot("one"), "b": snapshot("two")})
    assert compiler.calls == []
    first = publisher.current("a")
    assert publisher.current("a") is first
    assert compiler.calls == ["a"]
    assert first is not None
    assert mark_of(decode(first.manifest, first.parts.__getitem__)) == "one"


async def test_equal_configuration_has_an_equal_version(publisher: Publisher[Mesh, str]) -> None:
    publisher.publish({"a": snapshot("one")})
    before = publisher.current("a")
    publisher.publish({"a": snapshot("one"), "b": snapshot("new")})
    assert publisher.generation == 2
    assert publisher.current("a") is before


async def test_waiting(publisher: Publisher[Mesh, str], autojump_clock: MockClock) -> None:
    publisher.publish({"a": snapshot("one"), "b": snapshot("x")})
    known = publisher.current("a")
    assert known is not None
    got: list[object] = []

    async def wait() -> None:
        got.append(await publisher.wait(lambda: "a", {known.version}, 30))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await wait_all_tasks_blocked()
        publisher.publish({"a": snapshot("one"), "b": snapshot("y")})
        await wait_all_tasks_blocked()
        assert got == [], "nothing has changed for this one"
        publisher.publish({"a": snapshot("two")})
        await wait_all_tasks_blocked()
        assert got[0] == publisher.current("a")
    began = trio.current_time()
    assert await publisher.wait(lambda: "a", {publisher.current("a").version}, 30) is None  # type: ignore[union-attr]
    assert trio.current_time() - began == 30


async def test_a_scope_that_goes_or_changes_while_it_waits(publisher: Publisher[Mesh, str]) -> None:
    publisher.publish({"a": snapshot("one"), "b": snapshot("two")})
    scope: list[str | None] = ["a"]
    known = publisher.current("a")
    assert known is not None
    got: list[object] = []

    async def wait() -> None:
        got.append(await publisher.wait(lambda: scope[0], {known.version}, 30))

    for new in ("b", None):
        async with trio.open_nursery() as nursery:
            scope[0] = "a"
            nursery.start_soon(wait)
            await wait_all_tasks_blocked()
            scope[0] = new
            publisher.wake()
    assert got == [publisher.current("b"), None]


async def test_a_mesh_that_cannot_be_compiled_leaves_the_last_good_one(
    publisher: Publisher[Mesh, str], compiler: Compiler
) -> None:
    publisher.publish({"a": snapshot("one")})
    good = publisher.current("a")
    assert publisher.deviation("a") == NO_DEVIATION
    publisher.publish({"b": snapshot("two")})
    assert publisher.current("a") is good
    assert publisher.current("a") is good
    assert publisher.deviation("a") == Deviation(held_back="nothing for a")
    assert len(compiler.calls) == 2
    with pytest.raises(ConfigError, match="nothing for c"):
        publisher.current("c")
    assert publisher.statistics()["failed"] == 2


async def test_parts_are_those_of_the_scopes_own_last_versions(publisher: Publisher[Mesh, str]) -> None:
    versions = []
    for mark in ("one", "two", "three", "four"):
        publisher.publish({"a": snapshot(mark), "b": snapshot("secret")})
        versions.append(publisher.current("a"))
    others = publisher.current("b")
    assert others is not None
    for version in versions[-MAX_VERSIONS_PER_SCOPE:]:
        assert version is not None
        for digest, part in version.parts.items():
            assert next(publisher.parts("a", (digest,))) == part
    assert versions[0] is not None
    gone = set(versions[0].parts) - {digest for version in versions[1:] if version for digest in version.parts}
    assert gone
    assert all(next(publisher.parts("a", (digest,))) is None for digest in gone)
    foreign = set(others.parts) - {digest for version in versions if version for digest in version.parts}
    assert foreign
    assert all(next(publisher.parts("a", (digest,))) is None for digest in foreign)
    assert next(publisher.parts("nobody", (next(iter(others.parts)),))) is None


async def test_forgetting(publisher: Publisher[Mesh, str]) -> None:
    publisher.publish({"a": snapshot("one")})
    publisher.current("a")
    publisher.forget("a")
    publisher.forget("a")
    assert publisher.statistics()["scopes"] == 0


async def test_secrets_are_named_with_their_versions(publisher: Publisher[Mesh, str]) -> None:
    publisher.publish({"a": snapshot("one", secrets=(SecretRef("kubernetes://web", "v1"),))})
    published = publisher.current("a")
    assert published is not None
    assert published.secrets == {"kubernetes://web": "v1"}


async def test_a_bounded_number_of_scopes(
    compiler: Compiler, publisher: Publisher[Mesh, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    from meshd.control import publisher as module

    monkeypatch.setattr(module, "MAX_SCOPES", 2)
    publisher.publish({name: snapshot(name) for name in "abc"})
    for name in "abc":
        publisher.current(name)
    assert publisher.statistics()["scopes"] == 2
    publisher.current("c")
    publisher.current("a")
    assert compiler.calls == ["a", "b", "c", "a"]


async def test_who_waits_for_a_standing_wakes_when_one_changes(publisher: Publisher[Mesh, str]) -> None:
    woken: list[Deviation] = []

    async def wait() -> None:
        await publisher.wait_deviation()
        woken.append(publisher.deviation("a"))

    publisher.publish({"a": snapshot("one")})
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await wait_all_tasks_blocked()
        publisher.current("a")
        await wait_all_tasks_blocked()
        assert woken == []
        publisher.publish({})
        publisher.current("a")
    assert woken == [Deviation(held_back="nothing for a")]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await wait_all_tasks_blocked()
        publisher.forget("a")
    assert woken[1:] == [NO_DEVIATION]


async def test_callers_are_served_during_a_slow_compilation(nursery, monkeypatch):
    monkeypatch.setattr(publisher_module, "STALE_TIMEOUT", 0.0)
    started, finish = trio.Event(), threading.Event()

    def compile_halves(mesh, _scope):
        if mesh == "slow":
            trio.from_thread.run_sync(started.set)
            assert finish.wait(60)
        return SnapshotHalf(Snapshot(trust_domain=mesh)), None

    publisher = Publisher(compile_halves, lambda own, shared, _: join(own, shared, EncodeMemo(), FORMAT))
    nursery.start_soon(publisher.run, trio.to_thread.run_sync)
    await trio.testing.wait_all_tasks_blocked()
    publisher.publish("old")
    old, results = await publisher.latest("a", ()), []

    async def poll(function, *arguments):
        results.append(await function(*arguments))

    publisher.publish("slow")
    async with trio.open_nursery() as polls:
        polls.start_soon(poll, publisher.wait, lambda: "a", (old.version,), 60)
        # A proxy from another control plane must not go back to the old version.
        polls.start_soon(poll, publisher.wait, lambda: "a", ("other",), 60)
        polls.start_soon(poll, publisher.latest, "a", ("other",))
        await started.wait()
        assert await publisher.latest("a", (old.version,)) is publisher.current("a") is old
        assert publisher.is_pending("a")
        # A revocation ends a poll in this way.
        scopes = [None, "a"]
        polls.start_soon(poll, publisher.wait, scopes.pop, (old.version,), 60)
        await trio.testing.wait_all_tasks_blocked()
        publisher.wake()
        await trio.testing.wait_all_tasks_blocked()
        assert results == [None]
        finish.set()
    assert [b"slow" in each.manifest for each in results[1:]] == [True] * 3


async def test_waiting_does_not_bring_a_forgotten_scope_back(publisher, nursery):
    async def work(function):
        publisher.forget("gone")
        return function()

    nursery.start_soon(publisher.run, work)
    await wait_all_tasks_blocked()
    publisher.publish({"a": snapshot("one"), "gone": snapshot("two")})
    with trio.fail_after(10):
        await publisher.catch_up(("a", "gone"))
    assert publisher.statistics()["scopes"] == 1
