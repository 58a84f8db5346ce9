from __future__ import annotations

import socket
import threading

import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import DnsUnavailable
from meshd.net.address import is_ip_literal
from meshd.net.dns.resolver import SystemResolver, system_lifetime, system_look_up
from meshd.net.namespace import has_route
from tests.support.system.programs import PATIENCE


class Names:
    """A name service. Set ``answers``; look at ``asked``."""

    def __init__(self, **answers: tuple[str, ...] | OSError) -> None:
        self.answers = answers
        self.asked: list[str] = []

    def __call__(self, name: str) -> tuple[str, ...]:
        self.asked.append(name)
        answer = self.answers.get(name, OSError(-2, "Name or service not known"))
        if isinstance(answer, Exception):
            raise answer
        return answer


@pytest.fixture
def clock(mock_clock):
    """Stands still, as threads take real time; a test moves it with ``jump``."""
    return mock_clock


async def test_literals_are_answered_directly():
    names = Names()
    resolver = SystemResolver(look_up=names)
    assert await resolver.resolve("10.0.0.1") == ("10.0.0.1",)
    assert await resolver.resolve("2001:db8::1") == ("2001:db8::1",)
    assert names.asked == []


async def test_answers_are_kept_for_their_time(clock):
    names = Names(reviews=("10.0.0.1", "10.0.0.2"))
    resolver = SystemResolver(look_up=names, ttl=5)
    assert await resolver.resolve("Reviews.") == ("10.0.0.1", "10.0.0.2")
    clock.jump(4.9)
    assert await resolver.resolve("reviews") == ("10.0.0.1", "10.0.0.2")
    assert names.asked == ["reviews"]
    clock.jump(0.2)
    names.answers["reviews"] = ("10.0.0.3",)
    assert await resolver.resolve("reviews") == ("10.0.0.3",)
    assert names.asked == ["reviews"] * 2


async def test_the_last_good_answer_outlives_a_failure(clock):
    names = Names(reviews=("10.0.0.1",))
    resolver = SystemResolver(look_up=names)
    await resolver.resolve("reviews")
    names.answers["reviews"] = OSError(socket.EAI_AGAIN, "Temporary failure in name resolution")
    for _ in range(3):
        clock.jump(1000)
        assert await resolver.resolve("reviews") == ("10.0.0.1",)
    assert len(names.asked) == 4


async def test_a_removed_name_keeps_its_addresses_for_a_minute(clock):
    names = Names(reviews=("10.0.0.1",))
    resolver = SystemResolver(look_up=names)
    await resolver.resolve("reviews")
    names.answers.clear()
    clock.jump(59)
    assert await resolver.resolve("reviews") == ("10.0.0.1",)
    clock.jump(2)
    with pytest.raises(ConnectionLost, match="not known"):
        await resolver.resolve("reviews")


async def test_a_failed_address_comes_last_and_causes_a_query_at_a_limited_rate(clock):
    names = Names(reviews=("10.0.0.1", "10.0.0.2", "10.0.0.3"))
    resolver = SystemResolver(look_up=names)
    await resolver.resolve("reviews")
    for address in ("10.0.0.1", "10.0.0.2", "10.0.0.1"):
        resolver.report_failure("Reviews.", address)
    assert await resolver.resolve("reviews") == ("10.0.0.3", "10.0.0.2", "10.0.0.1")
    assert len(names.asked) == 1
    clock.jump(1)
    await resolver.resolve("reviews")
    assert len(names.asked) == 2
    clock.jump(600)
    assert await resolver.resolve("reviews") == ("10.0.0.1", "10.0.0.2", "10.0.0.3")


async def test_a_hung_dns_server_delays_clients_only_once_and_its_late_answer_is_used(clock, nursery):
    release = threading.Event()
    answers = [("10.0.0.2",), ("10.0.0.1",)]

    def look_up(name: str) -> tuple[str, ...]:
        if len(answers) == 1:
            release.wait(PATIENCE)
        return answers.pop()

    async def jump() -> None:
        await trio.testing.wait_all_tasks_blocked()
        clock.jump(0.5)

    resolver = SystemResolver(look_up=look_up)
    await resolver.resolve("reviews")
    clock.jump(6)
    nursery.start_soon(jump)
    for _ in range(3):
        assert await resolver.resolve("reviews") == ("10.0.0.1",)
    release.set()
    assert await resolver.look_up("reviews") == ("10.0.0.2",)
    assert await resolver.resolve("reviews") == ("10.0.0.2",)


async def test_a_failure_is_told_and_believed_for_a_moment(clock):
    names = Names()
    resolver = SystemResolver(look_up=names)
    for _ in range(3):
        with pytest.raises(ConnectionLost, match="cannot resolve 'nowhere': Name or service not known"):
            await resolver.resolve("nowhere")
    assert names.asked == ["nowhere"]
    clock.jump(1.1)
    names.answers["nowhere"] = ("10.0.0.1",)
    assert await resolver.resolve("nowhere") == ("10.0.0.1",)


async def test_an_empty_answer_is_a_failure():
    with pytest.raises(ConnectionLost, match="no address"):
        await SystemResolver(look_up=Names(empty=())).resolve("empty")


@pytest.mark.parametrize("name", ["", ".", "x" * 300, "münchen.example"])
async def test_what_is_no_name_is_not_asked(name):
    names = Names()
    with pytest.raises(ConnectionLost, match="not a valid host name"):
        await SystemResolver(look_up=names).resolve(name)
    assert names.asked == []


async def test_a_label_that_idna_refuses_is_a_failure():
    def look_up(name: str) -> tuple[str, ...]:
        raise UnicodeError("label empty or too long")

    with pytest.raises(ConnectionLost, match="label empty"):
        await SystemResolver(look_up=look_up).resolve("a..b")


async def test_one_look_up_for_many_askers_and_a_cancelled_one_harms_no_other():
    release = threading.Event()
    queries = []

    def look_up(name: str) -> tuple[str, ...]:
        queries.append(name)
        release.wait(PATIENCE)
        return ("10.0.0.1",)

    resolver = SystemResolver(look_up=look_up)
    answers = []

    async def ask() -> None:
        answers.append(await resolver.resolve("reviews"))

    async def ask_and_give_up(scope: trio.CancelScope) -> None:
        with scope:
            await ask()

    async with trio.open_nursery() as nursery:
        scope = trio.CancelScope()
        nursery.start_soon(ask_and_give_up, scope)
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(5):
            nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        assert resolver._limiter.borrowed_tokens == 1
        scope.cancel()
        await trio.testing.wait_all_tasks_blocked()
        release.set()
    assert answers == [("10.0.0.1",)] * 5
    assert len(queries) == 1


async def test_look_ups_are_bounded_in_number_and_time(clock):
    release = threading.Event()
    running = most = 0

    def look_up(name: str) -> tuple[str, ...]:
        nonlocal running, most
        running += 1
        most = max(most, running)
        release.wait(PATIENCE)
        running -= 1
        return ("10.0.0.1",)

    resolver = SystemResolver(look_up=look_up, concurrency=2, timeout=3)

    async def ask(name: str) -> None:
        with pytest.raises(ConnectionLost, match="DNS did not answer within 3 s"):
            await resolver.resolve(name)

    async with trio.open_nursery() as nursery:
        for name in ("a", "b", "c", "d"):
            nursery.start_soon(ask, name)
        for _ in range(2):
            await trio.testing.wait_all_tasks_blocked()
            clock.jump(3.1)
    release.set()
    assert most <= 2


@pytest.mark.parametrize(
    ("silent", "other"), [("h{}.dead.corp.test", "pay.good.corp.test"), ("www.h{}.dead.test", "pay.good.test")]
)
async def test_a_silent_zone_delays_no_other_name(silent, other):
    release = threading.Event()

    def look_up(name):
        assert name == other or release.wait(PATIENCE)
        return ("10.0.0.1",)

    resolver = SystemResolver(look_up=look_up)
    async with trio.open_nursery() as nursery:
        for number in range(70):
            nursery.start_soon(resolver.resolve, silent.format(number))
        await trio.testing.wait_all_tasks_blocked()
        assert await resolver.resolve(other) == ("10.0.0.1",)
        assert len(nursery.child_tasks) == 70
        release.set()


async def test_names_are_bounded():
    resolver = SystemResolver(look_up=lambda name: ("10.0.0.1",), max_entries=3)
    for name in "abcdef":
        await resolver.resolve(name)
    assert len(resolver._entries) == 3


async def test_the_system_knows_localhost():
    addresses = await SystemResolver().resolve("localhost")
    assert set(addresses) <= {"127.0.0.1", "::1"}
    assert addresses


def test_a_link_local_address_keeps_its_zone(monkeypatch: pytest.MonkeyPatch) -> None:
    found = [
        (socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("fe80::1", 0, 0, 2)),
        (socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("fd00::1", 0, 0, 0)),
        (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("10.0.0.1", 0)),
    ]
    monkeypatch.setattr("socket.getaddrinfo", lambda *_, **__: found)
    monkeypatch.setattr("meshd.net.dns.resolver.has_route", lambda _: True)
    addresses = system_look_up("printer.local")
    assert addresses == ("fe80::1%2", "fd00::1", "10.0.0.1")
    assert all(map(is_ip_literal, addresses))


async def test_who_follows_a_name_hears_what_holds_now(clock):
    measured = []

    async def lifetime(name: str, addresses: tuple[str, ...]) -> float:
        measured.append((name, addresses))
        return 30.0

    names = Names(api=("10.0.0.1",))
    resolver = SystemResolver(look_up=names, lifetime=lifetime)
    assert await resolver.look_up("10.0.0.9") == ("10.0.0.9",)
    assert await resolver.look_up("API") == await resolver.look_up("api.") == ("10.0.0.1",)
    assert (names.asked, await resolver.lifetime("api")) == (["api"], 30.0)
    clock.jump(0.5)
    assert await resolver.lifetime("api") == 29.5, "several follow one name"
    assert measured == [("api", ("10.0.0.1",))]
    clock.jump(0.6)
    names.answers["api"] = OSError(socket.EAI_AGAIN, "Temporary failure in name resolution")
    with pytest.raises(ConnectionLost, match="Temporary failure"):
        await resolver.look_up("api")
    clock.jump(1.1)
    del names.answers["api"]
    assert await resolver.look_up("api") == ()
    assert await resolver.resolve("api") == ("10.0.0.1",), "others would rather have an old answer than none"


async def test_of_names_of_this_machine_no_server_is_asked(tmp_path, monkeypatch):
    hosts = tmp_path / "hosts"
    hosts.write_text("127.0.0.1 localhost\n10.0.0.1\tapi.test API # mine\n")
    monkeypatch.setattr("meshd.net.dns.resolver.HOSTS", hosts)
    monkeypatch.setattr("meshd.net.dns.client.read_resolv_conf", lambda: pytest.fail("a server would be asked"))
    for name in ("localhost", "app.localhost", "api.test", "api"):
        assert await system_lifetime(name, ("10.0.0.1",)) == 0


@pytest.mark.parametrize(
    ("routes", "left"),
    [
        ("both", ("fd00::1", "fd00::2", "10.0.0.1")),
        ("10.0.0.1", ("10.0.0.1",)),
        ("none", ("fd00::1", "fd00::2", "10.0.0.1")),
    ],
)
def test_addresses_of_a_family_that_is_not_here_are_left_out(monkeypatch, routes: str, left: tuple[str, ...]) -> None:
    found = [(0, 0, 0, "", (address, 0)) for address in ("fd00::1", "fd00::2", "10.0.0.1")]
    monkeypatch.setattr("socket.getaddrinfo", lambda *_, **__: found)
    monkeypatch.setattr("meshd.net.dns.resolver.has_route", lambda address: routes in ("both", address))
    assert system_look_up("api.test") == left


def test_there_is_a_way_to_oneself() -> None:
    assert has_route("127.0.0.1")


@pytest.mark.parametrize(("code", "is_unavailable"), [(socket.EAI_NONAME, False), (socket.EAI_AGAIN, True)])
async def test_a_failure_of_dns_differs_from_an_unknown_name(code, is_unavailable):
    with pytest.raises(ConnectionLost) as raised:
        await SystemResolver(look_up=Names(shop=OSError(code, "failed"))).resolve("shop")
    assert isinstance(raised.value, DnsUnavailable) is is_unavailable
