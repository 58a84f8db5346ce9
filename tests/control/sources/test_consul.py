"""A datacenter as a source, on virtual time: what changes, what fails, and what is lost and comes back."""

from __future__ import annotations

import time
from random import Random

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.config.documents.merge import MergeResult
from meshd.config.documents.source import SourceSet
from meshd.config.documents.version import Change
from meshd.control.sources import consul as sources_consul
from meshd.control.sources.consul import OUTAGE_GRACE_PERIOD, ConsulSource
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.supervisor import State, Supervisor
from meshd.errors import ConfigError
from meshd.net.clients.http import ClientContext
from meshd.net.clients.service import Service
from meshd.net.memory import MemoryNetwork
from tests.support.fakes.registries import ADDRESS, Consul
from tests.support.fakes.services import client_context

NAME = f"consul://{ADDRESS}"


@attrs.define(eq=False)
class RunningSource:
    """A source, who runs it, and what is in force of it."""

    supervisor: Supervisor
    consul: Consul
    merged: list[MergeResult]

    @property
    def called(self) -> set[str]:
        """The instances that are in force, and well."""
        return {each.name.partition(".")[0] for each in self.merged[-1].documents if _is_called(each)}

    @property
    def state(self) -> tuple[State, str]:
        status = self.supervisor.status[NAME]
        return status.state, status.problem


def _is_called(document: object) -> bool:
    return getattr(document, "kind", "") == "WorkloadEntry" and not getattr(document, "status", None)


async def _serve(nursery: trio.Nursery) -> tuple[Consul, ClientContext]:
    network = MemoryNetwork()
    consul = Consul(network, nursery)
    await consul.start()
    return consul, client_context(nursery, network)


@pytest.fixture
async def harness(nursery: trio.Nursery) -> RunningSource:
    consul, context = await _serve(nursery)
    merged: list[MergeResult] = []

    def take(now: MergeResult, _: Change) -> None:
        merged.append(now)

    ingest = SourceMerger(take)
    made = ConsulSource(NAME, lambda: Service("Consul", f"http://{ADDRESS}"), context)
    supervisor = Supervisor([made], ingest.accept, wall_clock=time.time, rng=Random(2))
    consul.put("reviews", 1)
    consul.put("reviews", 2)
    nursery.start_soon(ingest.run)
    nursery.start_soon(supervisor.run)
    await trio.sleep(2)
    return RunningSource(supervisor, consul, merged)


async def test_instances_come_fall_ill_and_go(harness: RunningSource, autojump_clock: MockClock) -> None:
    assert harness.called == {"reviews-1", "reviews-2"}
    assert harness.state == (State.WORKING, "")
    before = {each.name: each for each in harness.merged[-1].documents}
    harness.consul.put("ratings", 1)
    harness.consul.put("reviews", 2, "critical")
    await trio.sleep(1)
    assert harness.called == {"reviews-1", "ratings-1"}
    assert all(each is before[each.name] for each in harness.merged[-1].documents if each.name == "reviews.dc1")
    harness.consul.remove("reviews")
    await trio.sleep(1)
    assert harness.called == {"ratings-1"}


async def test_questions_wait_and_nothing_is_read_in_vain(harness: RunningSource, autojump_clock: MockClock) -> None:
    await trio.sleep(sources_consul.RESYNC_INTERVAL / 2)
    asked = len(harness.consul.upstream.requests)
    await trio.sleep(2 * sources_consul.RESYNC_INTERVAL)
    assert len(harness.consul.upstream.requests) - asked <= 2 * (2 * 15 + 3), "two that wait, and a reading a minute"
    assert len(harness.merged) == 1


@pytest.mark.slow
async def test_a_busy_catalog_is_read_now_and_then(harness: RunningSource, autojump_clock: MockClock) -> None:
    asked = len(harness.consul.asked("catalog/services?index"))
    for _ in range(1000):
        harness.consul.tell()
        await trio.sleep(0.1)
    assert len(harness.consul.asked("catalog/services?index")) - asked < 60


async def test_a_short_absence_is_not_worth_a_word(harness: RunningSource, autojump_clock: MockClock) -> None:
    harness.consul.upstream.stop()
    await trio.sleep(OUTAGE_GRACE_PERIOD / 2)
    await harness.consul.start()
    harness.consul.put("reviews", 3)
    await trio.sleep(4)
    assert harness.called == {"reviews-1", "reviews-2", "reviews-3"}
    assert harness.supervisor.status[NAME].failures == 0


@pytest.mark.slow
async def test_a_long_absence_is_told_and_changes_nothing(harness: RunningSource, autojump_clock: MockClock) -> None:
    harness.consul.upstream.stop()
    await trio.sleep(600)
    state, problem = harness.state
    assert state is State.FAILING
    assert "did not respond" in problem
    assert harness.called == {"reviews-1", "reviews-2"}
    await harness.consul.start()
    harness.consul.remove("reviews", [1])
    await trio.sleep(10)
    assert harness.called == {"reviews-2"}
    assert harness.state == (State.WORKING, "")


async def test_servers_that_begin_anew_take_nothing_away_before_their_agents_return(
    harness: RunningSource, autojump_clock: MockClock
) -> None:
    harness.consul.upstream.stop()
    await trio.sleep(1)
    harness.consul.index, harness.consul.services = 3, {"consul": {}}
    await harness.consul.start()
    await trio.sleep(5)
    assert harness.called == {"reviews-1", "reviews-2"}
    state, problem = harness.state
    assert state is State.WORKING
    assert "servers have lost data" in problem
    harness.consul.put("reviews", 2)
    harness.consul.put("ratings", 1)
    await trio.sleep(5)
    assert harness.called == {"reviews-1", "reviews-2", "ratings-1"}
    await trio.sleep(sources_consul.ANTI_ENTROPY_PERIOD)
    assert harness.called == {"reviews-2", "ratings-1"}
    assert harness.state == (State.WORKING, "")


async def test_it_is_noticed_whoever_asks_first(harness: RunningSource, autojump_clock: MockClock) -> None:
    await trio.sleep(sources_consul.RESYNC_INTERVAL - 3)
    harness.consul.index, harness.consul.services = 3, {"consul": {}}
    await trio.sleep(5)
    assert harness.called == {"reviews-1", "reviews-2"}
    assert "servers have lost data" in harness.state[1]


async def test_servers_without_a_leader_are_not_believed(harness: RunningSource, autojump_clock: MockClock) -> None:
    harness.consul.headers = [(b"x-consul-knownleader", b"false")]
    harness.consul.remove("reviews")
    await trio.sleep(5)
    assert harness.called == {"reviews-1", "reviews-2"}
    harness.consul.headers = [(b"x-consul-knownleader", b"true")]
    await trio.sleep(5)
    assert harness.called == set()


async def test_a_token_that_is_taken_back_takes_no_service_with_it(
    harness: RunningSource, autojump_clock: MockClock
) -> None:
    harness.consul.refuse = {"": (403, "ACL not found")}
    harness.consul.tell()
    await trio.sleep(2)
    assert harness.state == (State.FAILING, "Consul responded with status 403: ACL not found")
    assert harness.called == {"reviews-1", "reviews-2"}


async def test_a_token_that_sees_nothing_removes_nothing(harness: RunningSource, autojump_clock: MockClock) -> None:
    harness.consul.hide("")
    await trio.sleep(5)
    assert harness.called == {"reviews-1", "reviews-2"}
    await trio.sleep(10)
    state, problem = harness.state
    assert state is State.FAILING
    assert problem == (
        "Consul shows no service, not even its own; give the token the rights service:read and node:read"
    )
    assert harness.called == {"reviews-1", "reviews-2"}
    harness.consul.show()
    harness.consul.remove("reviews", [1])
    await trio.sleep(6)
    assert harness.called == {"reviews-2"}
    assert harness.state == (State.WORKING, "")


@pytest.mark.parametrize("marked", [True, False])
async def test_services_that_the_token_cannot_see_stay(
    harness: RunningSource, marked: bool, autojump_clock: MockClock
) -> None:
    """Consul does not mark incomplete responses to requests without a token."""
    harness.consul.put("consul", 1)
    harness.consul.put("ratings", 1)
    harness.consul.put("ratings", 2)
    await trio.sleep(1)
    harness.consul.hide("reviews", "consul", marked=marked)
    harness.consul.remove("ratings", [1])
    await trio.sleep(15)
    state, problem = harness.state
    assert state is State.WORKING
    assert "the token has no right to read all instances of r" in problem
    assert harness.called >= {"reviews-1", "reviews-2", "ratings-2"}
    assert ("ratings-1" in harness.called) is not marked, "an unmarked response may be incomplete for every service"
    # Consul reports no change of rights, so the source reads again by itself.
    harness.consul.show(quietly=True)
    await trio.sleep(sources_consul.HIDDEN_RECHECK_INTERVAL + 1)
    assert harness.called == {"reviews-1", "reviews-2", "ratings-2"}
    assert harness.state == (State.WORKING, "")


async def test_nodes_that_the_token_cannot_see_keep_their_instances(
    harness: RunningSource, autojump_clock: MockClock
) -> None:
    harness.consul.hidden_instances = {"reviews-2"}
    harness.consul.tell()
    await trio.sleep(5)
    assert harness.called == {"reviews-1", "reviews-2"}
    assert "the token has no right to read all instances of reviews: give it" in harness.state[1]


async def test_a_token_for_some_services_notices_their_end(harness: RunningSource, autojump_clock: MockClock) -> None:
    harness.consul.put("secret", 1)
    harness.consul.hide("secret")
    harness.consul.put("ratings", 1)
    await trio.sleep(1)
    harness.consul.remove("ratings")
    await trio.sleep(sources_consul.ABSENCE_TIMEOUT / 2)
    assert "ratings-1" in harness.called
    await trio.sleep(sources_consul.ABSENCE_TIMEOUT)
    assert "ratings-1" not in harness.called


async def test_a_new_credential_is_used_at_once(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    consul, context = await _serve(nursery)
    consul.put("reviews", 1)
    consul.put("ratings", 1)
    tokens = {"only-ratings": {"reviews"}, "all": set[str]()}
    consul.hidden_from = lambda token: tokens[token]
    token = "only-ratings"

    def read() -> Service:
        if not token:
            raise ConfigError("the token file is empty")
        return Service("Consul", f"http://{ADDRESS}", headers=(("x-consul-token", token),))

    sets: list[SourceSet] = []
    supervisor = Supervisor([ConsulSource(NAME, read, context)], sets.append, wall_clock=time.time, rng=Random(2))
    nursery.start_soon(supervisor.run)

    def called() -> set[str]:
        documents = [entry.document for entry in sets[-1].entries if entry.document is not None]
        return {each.name.partition(".")[0] for each in documents if _is_called(each)}

    await trio.sleep(1)
    assert called() == {"ratings-1"}
    token = "all"
    await trio.sleep(3)
    assert called() == {"ratings-1", "reviews-1"}
    token = ""
    count = len(sets)
    await trio.sleep(30)
    assert len(sets) == count
    status = supervisor.status[NAME]
    assert (status.state, status.problem) == (State.FAILING, "the token file is empty")
    token = "all"
    consul.put("reviews", 2)
    await trio.sleep(6)
    assert called() == {"ratings-1", "reviews-1", "reviews-2"}


async def test_a_server_that_forgets_the_time_is_not_asked_without_end(
    harness: RunningSource, autojump_clock: MockClock
) -> None:
    """Older releases have answered 0, which would not wait."""
    harness.consul.index = -1
    harness.consul.tell()
    asked = len(harness.consul.upstream.requests)
    await trio.sleep(40)
    assert len(harness.consul.upstream.requests) - asked < 120


async def test_a_changed_check_reads_only_its_service(harness: RunningSource, autojump_clock: MockClock) -> None:
    consul = harness.consul
    consul.put("ratings", 1)
    await trio.sleep(5)
    before = len(consul.asked("health/service/"))
    for status, called in (("critical", set()), ("passing", {"reviews-1"})):
        consul.check("reviews", 1, status)
        await trio.sleep(5)
        assert harness.called == {"ratings-1", "reviews-2", *called}
    assert [each.rpartition("/")[2] for each in consul.asked("health/service/")[before:]] == ["reviews", "reviews"]
