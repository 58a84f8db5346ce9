"""A datacenter as a source, on virtual time: what changes, what fails, and what is lost and comes back."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from meshd.control.sources import consul as sources_consul
from meshd.control.sources.consul import OUTAGE_GRACE_PERIOD, ConsulSource
from meshd.control.sources.supervisor import State
from meshd.errors import ConfigError
from meshd.net.clients.service import Service
from tests.support.fakes.registries import ADDRESS, Consul, SupervisedSource
from tests.support.fakes.services import client_context

NAME = f"consul://{ADDRESS}"


class Datacenter(SupervisedSource):
    """A source with its own agent."""

    def __init__(self, nursery: trio.Nursery, read=lambda: Service("Consul", f"http://{ADDRESS}")) -> None:
        context = client_context(nursery)
        self.consul = Consul(context.network, nursery)
        super().__init__(ConsulSource(NAME, read, context), nursery)


@pytest.fixture
async def source(nursery: trio.Nursery) -> Datacenter:
    source = Datacenter(nursery)
    await source.consul.start()
    source.consul.put("reviews", 1)
    source.consul.put("reviews", 2)
    return await source.start(2)


async def test_instances_come_fall_ill_and_go(source: Datacenter, autojump_clock: MockClock) -> None:
    assert source.called == {"reviews-1", "reviews-2"}
    assert source.state == (State.WORKING, "")
    before = {each.name: each for each in source.merged[-1].documents}
    source.consul.put("ratings", 1)
    source.consul.put("reviews", 2, "critical")
    await trio.sleep(1)
    assert source.called == {"reviews-1", "ratings-1"}
    assert all(each is before[each.name] for each in source.merged[-1].documents if each.name == "reviews.dc1")
    source.consul.remove("reviews")
    await trio.sleep(1)
    assert source.called == {"ratings-1"}


@pytest.mark.slow
async def test_questions_wait_and_nothing_is_read_in_vain(source: Datacenter, autojump_clock: MockClock) -> None:
    await trio.sleep(sources_consul.RESYNC_INTERVAL / 2)
    asked = len(source.consul.upstream.requests)
    await trio.sleep(2 * sources_consul.RESYNC_INTERVAL)
    assert len(source.consul.upstream.requests) - asked <= 2 * (2 * 15 + 3), "two that wait, and a reading a minute"
    assert len(source.merged) == 1


@pytest.mark.slow
async def test_a_busy_catalog_is_read_now_and_then(source: Datacenter, autojump_clock: MockClock) -> None:
    asked = len(source.consul.asked("catalog/services?index"))
    for _ in range(1000):
        source.consul.tell()
        await trio.sleep(0.1)
    assert len(source.consul.asked("catalog/services?index")) - asked < 60


async def test_a_short_absence_is_not_worth_a_word(source: Datacenter, autojump_clock: MockClock) -> None:
    source.consul.upstream.stop()
    await trio.sleep(OUTAGE_GRACE_PERIOD / 2)
    await source.consul.start()
    source.consul.put("reviews", 3)
    await trio.sleep(4)
    assert source.called == {"reviews-1", "reviews-2", "reviews-3"}
    assert source.status.failures == 0


@pytest.mark.slow
async def test_a_long_absence_is_told_and_changes_nothing(source: Datacenter, autojump_clock: MockClock) -> None:
    source.consul.upstream.stop()
    await trio.sleep(600)
    state, problem = source.state
    assert state is State.FAILING
    assert "did not respond" in problem
    assert source.called == {"reviews-1", "reviews-2"}
    await source.consul.start()
    source.consul.remove("reviews", [1])
    await trio.sleep(10)
    assert source.called == {"reviews-2"}
    assert source.state == (State.WORKING, "")


async def test_servers_that_begin_anew_take_nothing_away_before_their_agents_return(
    source: Datacenter, autojump_clock: MockClock
) -> None:
    source.consul.upstream.stop()
    await trio.sleep(1)
    source.consul.index, source.consul.services = 3, {"consul": {}}
    await source.consul.start()
    await trio.sleep(5)
    assert source.called == {"reviews-1", "reviews-2"}
    state, problem = source.state
    assert state is State.WORKING
    assert "servers may have lost data" in problem
    source.consul.put("reviews", 2)
    source.consul.put("ratings", 1)
    await trio.sleep(5)
    assert source.called == {"reviews-1", "reviews-2", "ratings-1"}
    await trio.sleep(sources_consul.ANTI_ENTROPY_PERIOD + sources_consul.HIDDEN_RECHECK_INTERVAL)
    assert source.called == {"reviews-2", "ratings-1"}
    assert source.state == (State.WORKING, "")


async def test_it_is_noticed_whoever_asks_first(source: Datacenter, autojump_clock: MockClock) -> None:
    await trio.sleep(sources_consul.RESYNC_INTERVAL - 3)
    source.consul.index, source.consul.services = 3, {"consul": {}}
    await trio.sleep(5)
    assert source.called == {"reviews-1", "reviews-2"}
    assert "servers may have lost data" in source.state[1]


async def test_servers_without_a_leader_are_not_believed(source: Datacenter, autojump_clock: MockClock) -> None:
    source.consul.headers = [(b"x-consul-knownleader", b"false")]
    source.consul.remove("reviews")
    await trio.sleep(5)
    assert source.called == {"reviews-1", "reviews-2"}
    source.consul.headers = [(b"x-consul-knownleader", b"true")]
    await trio.sleep(5)
    assert source.called == set()


async def test_a_token_that_is_taken_back_takes_no_service_with_it(
    source: Datacenter, autojump_clock: MockClock
) -> None:
    source.consul.refuse = {"": (403, "ACL not found")}
    source.consul.tell()
    await trio.sleep(2)
    assert source.state == (State.FAILING, "Consul responded with status 403: ACL not found")
    assert source.called == {"reviews-1", "reviews-2"}


async def test_a_token_that_sees_nothing_removes_nothing(source: Datacenter, autojump_clock: MockClock) -> None:
    source.consul.hide("")
    await trio.sleep(5)
    assert source.called == {"reviews-1", "reviews-2"}
    await trio.sleep(10)
    state, problem = source.state
    assert state is State.FAILING
    assert problem == (
        "Consul shows no service, not even its own; give the token the permissions service:read and node:read"
    )
    assert source.called == {"reviews-1", "reviews-2"}
    source.consul.show()
    source.consul.remove("reviews", [1])
    await trio.sleep(6)
    assert source.called == {"reviews-2"}
    assert source.state == (State.WORKING, "")


@pytest.mark.parametrize("marked", [True, False])
async def test_services_that_the_token_cannot_see_stay(
    source: Datacenter, marked: bool, autojump_clock: MockClock
) -> None:
    """Consul does not mark incomplete responses to requests without a token."""
    source.consul.put("consul", 1)
    source.consul.put("ratings", 1)
    source.consul.put("ratings", 2)
    await trio.sleep(1)
    source.consul.hide("reviews", "consul", marked=marked)
    source.consul.remove("ratings", [1])
    await trio.sleep(15)
    state, problem = source.state
    assert state is State.WORKING
    assert "the token has no permission to read all instances of r" in problem
    assert source.called >= {"reviews-1", "reviews-2", "ratings-2"}
    assert ("ratings-1" in source.called) is not marked, "an unmarked response may be incomplete for every service"
    # Consul reports no change of rights, so the source reads again by itself.
    source.consul.show(quietly=True)
    await trio.sleep(sources_consul.HIDDEN_RECHECK_INTERVAL + 1)
    assert source.called == {"reviews-1", "reviews-2", "ratings-2"}
    assert source.state == (State.WORKING, "")


async def test_nodes_that_the_token_cannot_see_keep_their_instances(
    source: Datacenter, autojump_clock: MockClock
) -> None:
    source.consul.hidden_instances = {"reviews-2"}
    source.consul.tell()
    await trio.sleep(5)
    assert source.called == {"reviews-1", "reviews-2"}
    assert "the token has no permission to read all instances of reviews: give it" in source.state[1]


async def test_a_token_for_some_services_notices_their_end(source: Datacenter, autojump_clock: MockClock) -> None:
    source.consul.put("secret", 1)
    source.consul.hide("secret")
    source.consul.put("ratings", 1)
    await trio.sleep(1)
    source.consul.remove("ratings")
    await trio.sleep(sources_consul.ABSENCE_TIMEOUT / 2)
    assert "ratings-1" in source.called
    await trio.sleep(sources_consul.ABSENCE_TIMEOUT)
    assert "ratings-1" not in source.called


async def test_a_new_credential_is_used_at_once(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    token = "only-ratings"

    def read() -> Service:
        if not token:
            raise ConfigError("the token file is empty")
        return Service("Consul", f"http://{ADDRESS}", headers=(("x-consul-token", token),))

    source = Datacenter(nursery, read)
    await source.consul.start()
    source.consul.put("reviews", 1)
    source.consul.put("ratings", 1)
    source.consul.hidden_from = {"only-ratings": {"reviews"}, "all": set()}.get
    await source.start()
    assert source.called == {"ratings-1"}
    token = "all"
    await trio.sleep(3)
    assert source.called == {"ratings-1", "reviews-1"}
    token = ""
    count = len(source.sets)
    await trio.sleep(30)
    assert len(source.sets) == count
    assert source.state == (State.FAILING, "the token file is empty")
    token = "all"
    source.consul.put("reviews", 2)
    await trio.sleep(6)
    assert source.called == {"ratings-1", "reviews-1", "reviews-2"}


async def test_a_server_that_forgets_the_time_is_not_asked_without_end(
    source: Datacenter, autojump_clock: MockClock
) -> None:
    """Older releases have answered 0, which would not wait."""
    source.consul.index = -1
    source.consul.tell()
    asked = len(source.consul.upstream.requests)
    await trio.sleep(40)
    assert len(source.consul.upstream.requests) - asked < 120


async def test_a_changed_check_reads_only_its_service(source: Datacenter, autojump_clock: MockClock) -> None:
    consul = source.consul
    consul.put("ratings", 1)
    await trio.sleep(5)
    before = len(consul.asked("health/service/"))
    for status, called in (("critical", set()), ("passing", {"reviews-1"})):
        consul.check("reviews", 1, status)
        await trio.sleep(5)
        assert source.called == {"ratings-1", "reviews-2", *called}
    assert [each.rpartition("/")[2] for each in consul.asked("health/service/")[before:]] == ["reviews", "reviews"]
