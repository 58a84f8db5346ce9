"""Asking a Redis: one that answers, and everything else that may be where it should be."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

import pytest
import trio
from trio.testing import MockClock

from meshd.errors import ConfigError
from meshd.net.abc import Connection
from meshd.net.clients.redis import RedisClient, RedisLimits, describe_error_reply
from meshd.net.clients.resp import RedisErrorReply, RedisServer, read_server, with_credentials
from meshd.net.clients.service import ServiceError
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.redis import fake_redis
from tests.support.fakes.services import ServiceNetwork


async def echo(connection: Connection, command: list[bytes]) -> None:
    await connection.send(b"$%d\r\n%b\r\n" % (len(command[-1]), command[-1]))


@pytest.fixture
async def client(remote: ServiceNetwork, nursery: trio.Nursery) -> AsyncIterator[RedisClient]:
    made = RedisClient(RedisServer("service"), remote.context)
    made.ensure_running(nursery.start_soon)
    yield made
    made.close()


async def test_questions_share_a_connection(remote: ServiceNetwork, client: RedisClient) -> None:
    upstream = fake_redis(echo)
    await remote.serve(upstream, 6379)
    answers: dict[int, object] = {}

    async def ask(number: int) -> None:
        answers[number] = (await client.execute(("ECHO", number), ("ECHO", "x"), within=1))[0]

    async with trio.open_nursery() as nursery:
        for number in range(100):
            nursery.start_soon(ask, number)
    assert answers == {number: str(number).encode() for number in range(100)}
    assert upstream.connections == 1


@pytest.mark.parametrize(
    ("says", "message"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "the Redis at service:6379 responded like a web server"),
        (b"-NOAUTH Authentication required.\r\n", "returned an error: NOAUTH .*; check the user"),
        (b"-LOADING Redis is loading the dataset in memory\r\n", "returned an error: LOADING"),
        (b"+HELLO\r\n", "did not answer PING with PONG"),
        (b"", "closed the connection"),
        (None, "did not respond within 0.1 s"),
    ],
)
async def test_strangers(
    remote: ServiceNetwork, client: RedisClient, autojump_clock: MockClock, says: bytes | None, message: str
) -> None:
    async def behave(connection: Connection, _: RawUpstream) -> None:
        await connection.receive()
        if says is None:
            await trio.sleep_forever()
        elif says:
            await connection.send(says)

    await remote.serve(RawUpstream(behave), 6379)
    began = trio.current_time()
    with pytest.raises(ServiceError, match=message):
        await client.execute(("GET", "a"), within=0.1)
    waited = trio.current_time()
    assert waited - began <= 0.1
    with pytest.raises(ServiceError, match=message):
        await client.execute(("GET", "a"), within=0.1)
    assert trio.current_time() == waited, "nobody waits for what is known"


async def test_nobody_listens_and_then_somebody_does(
    remote: ServiceNetwork, client: RedisClient, autojump_clock: MockClock
) -> None:
    with pytest.raises(ServiceError, match=r"the Redis at service:6379 .*refused"):
        await client.execute(("ECHO", "a"), within=1)
    await remote.serve(fake_redis(echo), 6379)
    await trio.sleep(5)
    assert client.problem == ""
    assert await client.execute(("ECHO", "a"), within=1) == (b"a",)


async def test_one_that_hangs_is_waited_for_once(
    remote: ServiceNetwork, client: RedisClient, autojump_clock: MockClock
) -> None:
    hangs = True

    async def behave(connection: Connection, command: list[bytes]) -> None:
        if hangs:
            await trio.sleep_forever()
        await echo(connection, command)

    upstream = fake_redis(behave)
    await remote.serve(upstream, 6379)
    for _ in range(2):
        with pytest.raises(ServiceError, match=r"did not respond within 0.1 s"):
            await client.execute(("ECHO", "a"), within=0.1)
    assert trio.current_time() == pytest.approx(0.1)
    hangs = False
    await trio.sleep(1)
    assert await client.execute(("ECHO", "b"), within=0.1) == (b"b",)
    assert upstream.connections == 2


async def test_what_comes_late_is_nobody_elses_answer(
    remote: ServiceNetwork, client: RedisClient, autojump_clock: MockClock
) -> None:
    async def behave(connection: Connection, command: list[bytes]) -> None:
        await trio.sleep(0.2)
        await echo(connection, command)

    await remote.serve(fake_redis(behave), 6379)
    found: dict[str, object] = {}

    async def ask(word: str, within: float) -> None:
        try:
            found[word] = await client.execute(("ECHO", word), within=within)
        except ServiceError as error:
            found[word] = str(error)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask, "a", 1)
        await trio.sleep(0.01)
        nursery.start_soon(ask, "b", 0.3)
        await trio.sleep(0.01)
        nursery.start_soon(ask, "c", 1)
    assert found["a"] == (b"a",)
    assert "within 0.3 s" in str(found["b"])
    assert found["c"] == (b"c",)


async def test_a_connection_that_ends_is_made_again(remote: ServiceNetwork, client: RedisClient) -> None:
    async def behave(connection: Connection, command: list[bytes]) -> None:
        if command[-1] == b"end":
            raise trio.ClosedResourceError
        await echo(connection, command)

    upstream = fake_redis(behave)
    await remote.serve(upstream, 6379)
    assert await client.execute(("ECHO", "a"), within=1) == (b"a",)
    with pytest.raises(ServiceError, match="closed the connection"):
        await client.execute(("ECHO", "end"), within=1)
    assert await client.execute(("ECHO", "b"), within=1) == (b"b",)
    assert upstream.connections == 2


async def test_who_gives_up_leaves_no_trace(
    remote: ServiceNetwork, client: RedisClient, autojump_clock: MockClock
) -> None:
    heard: list[bytes] = []

    async def behave(connection: Connection, command: list[bytes]) -> None:
        heard.append(command[-1])
        await trio.sleep(0.1)
        await echo(connection, command)

    await remote.serve(fake_redis(behave), 6379)
    with trio.move_on_after(0):
        await client.execute(("ECHO", "never sent"), within=1)
    with trio.move_on_after(0.05) as scope:
        await client.execute(("ECHO", "sent"), within=1)
    assert scope.cancelled_caught
    assert await client.execute(("ECHO", "a"), within=1) == (b"a",)
    assert heard == [b"sent", b"a"]


async def test_closing_ends_what_is_begun(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    """Also a connection that is just being made."""
    await remote.serve(fake_redis(echo), 6379)
    for rounds in range(12):
        client = RedisClient(RedisServer("service"), remote.context)
        async with trio.open_nursery() as nursery:
            client.ensure_running(nursery.start_soon)
            nursery.start_soon(give_up, client)
            for _ in range(rounds):
                await trio.lowlevel.checkpoint()
            client.close()
    assert trio.current_time() < 1


async def give_up(client: RedisClient) -> None:
    with contextlib.suppress(ServiceError):
        await client.execute(("ECHO", "a"), within=1)


async def test_questions_are_bounded(remote: ServiceNetwork, nursery: trio.Nursery) -> None:
    async def behave(_: Connection, __: list[bytes]) -> None:
        await trio.sleep_forever()

    await remote.serve(fake_redis(behave), 6379)
    client = RedisClient(RedisServer("service"), remote.context, RedisLimits(waiting=2))
    client.ensure_running(nursery.start_soon)

    async def ask() -> None:
        with pytest.raises(ServiceError, match="is no longer used: the client is closed"):
            await client.execute(("GET", "a"), within=10)

    async with trio.open_nursery() as asking:
        asking.start_soon(ask)
        asking.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(ServiceError, match="has too many pending commands"):
            await client.execute(("GET", "a"), within=10)
        client.close()
    with pytest.raises(ServiceError, match="is no longer used: the client is closed"):
        await client.execute(("GET", "a"), within=10)


@pytest.mark.parametrize(
    ("url", "server"),
    [
        ("localhost:6380", RedisServer("localhost", 6380)),
        ("redis", RedisServer("redis")),
        ("[::1]:7000", RedisServer("::1", 7000)),
        ("redis://redis/2", RedisServer("redis", database=2)),
        ("rediss://redis:1", RedisServer("redis", 1, tls=True)),
    ],
)
def test_urls(url: str, server: RedisServer) -> None:
    assert read_server(url) == server


LOGINS = """
# our machines
redis://anna:p%40ss@redis/2
rediss://:secret@redis:1
"""


def test_passwords_are_for_their_server() -> None:
    server = with_credentials(RedisServer("redis", database=3), LOGINS)
    assert server == RedisServer("redis", database=3, user="anna", password="p@ss")
    assert "p@ss" not in repr(server)
    assert with_credentials(RedisServer("redis", 1), LOGINS) == RedisServer("redis", 1, password="secret", tls=True)
    assert with_credentials(RedisServer("another"), LOGINS) == RedisServer("another")
    with pytest.raises(ConfigError, match=r"^logins:2: '' is not a Redis address") as caught:
        with_credentials(RedisServer("redis"), "\nredis://a:secret@", "logins")
    assert "secret" not in str(caught.value)
    with pytest.raises(ConfigError, match="other users can read a password") as caught:
        read_server("redis://anna:secret@redis")
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "url",
    ["", "http://redis", "redis:port", "redis:99999", "redis://x/db", "redis://a:secret@", "a b", "x/-1", "x?a=1"],
)
def test_what_is_no_url(url: str) -> None:
    with pytest.raises(ConfigError, match="is not a Redis address; expected HOST:PORT") as caught:
        read_server(url)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "error",
    [
        b"READONLY You can't write against a read only replica.",
        b"ERR Error running script (call to f_1): @user_script:1: @user_script: 1: -READONLY You can't write against",
        b"MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
    ],
)
async def test_after_a_failover_it_finds_the_new_primary(
    remote: ServiceNetwork, client: RedisClient, error: bytes, autojump_clock: MockClock
) -> None:
    demoted = False

    async def behave(connection: Connection, command: list[bytes]) -> None:
        await (connection.send(b"-%b\r\n" % error) if demoted else echo(connection, command))

    old, new = fake_redis(behave), fake_redis(echo)
    await remote.serve(old, 6379)
    await remote.serve(new, 6379, "10.0.0.2")
    assert await client.execute(("SET", "a"), within=1) == (b"a",)
    # The old primary keeps its connections, and the name still leads to it for a moment.
    demoted = True
    for _ in range(50):
        with contextlib.suppress(ServiceError):
            await client.execute(("SET", "a"), within=1)
        await trio.sleep(0.1)
    assert 2 <= old.connections < 10, "it connects again, with pauses"
    remote.names["service"] = ("10.0.0.2",)
    with contextlib.suppress(ServiceError):
        await client.execute(("SET", "a"), within=1)
    await trio.sleep(6)
    with contextlib.suppress(ServiceError):
        await client.execute(("SET", "a"), within=1)
    await trio.sleep(6)
    assert await client.execute(("SET", "a"), within=1) == (b"a",)
    assert new.connections == 1


@pytest.mark.parametrize(("code", "hint"), [("WRONGPASS", "the password"), ("NOPERM", "the user's ACL")])
def test_the_hint_fits_the_refusal(code: str, hint: str) -> None:
    assert describe_error_reply(RedisErrorReply(f"{code} refused")).endswith(hint)
