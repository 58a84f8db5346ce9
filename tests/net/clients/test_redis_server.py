"""The client with a real redis-server, over real sockets."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path

import pytest
import trio
import trustme

from meshd.net.clients.redis import RedisClient, Script
from meshd.net.clients.resp import Command, RedisErrorReply, RedisReply
from meshd.net.clients.service import ServiceError
from tests.support.servers.redis import RealRedis, needs_redis, redis_client

pytestmark = [needs_redis, pytest.mark.slow]


async def test_what_it_answers(tmp_path: Path) -> None:
    with RealRedis(tmp_path) as redis:
        async with redis_client(f"localhost:{redis.port}/3") as client:
            large = "a" * 50_000
            answers = await client.execute(("SET", "a", large), ("GET", "a"), ("GET", "b"), ("HGET", "a", 1), within=5)
            assert answers[:3] == (b"OK", large.encode(), None)
            assert isinstance(answers[3], RedisErrorReply)
            assert answers[3].code == "WRONGTYPE"
            double = Script("return {KEYS[1], tonumber(ARGV[1]) * 2}")
            for _ in range(2):
                assert await client.evaluate(double, ("k",), 21, within=5) == (b"k", 42)
            with pytest.raises(ServiceError, match="returned an error: ERR"):
                await client.evaluate(Script("return redis.call('nothing')"), (), within=5)
        async with redis_client(f"localhost:{redis.port}") as client:
            assert await client.execute(("GET", "a"), within=5) == (None,)


async def test_passwords(tmp_path: Path) -> None:
    with RealRedis(tmp_path, "--requirepass", "open sesame", *["--user", "anna", "on", ">pw", "~*", "+@all"]) as redis:
        where, logins = f"localhost:{redis.port}", tmp_path / "logins"
        async with redis_client(where, logins) as client:
            with pytest.raises(ServiceError, match=r"cannot read the Redis passwords: No such file"):
                await client.execute(("GET", "a"), within=5)
            logins.write_text(f"redis://anna:wrong@{where}")
            with trio.fail_after(60):
                while "WRONGPASS" not in client.problem:  # noqa: ASYNC110 - it is told nobody
                    await trio.sleep(0.01)
                assert "check the user and the password" in client.problem
                logins.write_text(f"redis://anna:pw@{where}")
                assert await persist(client, ("GET", "a")) == (None,)
        logins.write_text(f"redis://:open%20sesame@{where}")
        async with redis_client(where, logins) as client:
            assert await client.execute(("GET", "a"), within=5) == (None,)
        async with redis_client(where) as client:
            with pytest.raises(ServiceError, match="returned an error: NOAUTH"):
                await client.execute(("GET", "a"), within=5)


async def test_tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    credential = authority.issue_cert("localhost").private_key_and_cert_chain_pem
    credential.write_to_path(tmp_path / "own.pem")
    own = str(tmp_path / "own.pem")
    files = ("--tls-cert-file", own, "--tls-key-file", own, "--tls-ca-cert-file", str(tmp_path / "ca.pem"))
    with RealRedis(tmp_path) as port_only:
        port = port_only.port
    with RealRedis(tmp_path, "--port", "0", "--tls-port", str(port), "--tls-auth-clients", "no", *files):
        async with redis_client(f"rediss://localhost:{port}") as client:
            with pytest.raises(ServiceError, match="certificate"):
                await client.execute(("GET", "a"), within=5)
        async with redis_client(f"redis://localhost:{port}") as client:
            with pytest.raises(ServiceError, match=r"cannot be used|TLS"):
                await client.execute(("GET", "a"), within=5)
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        async with redis_client(f"rediss://localhost:{port}") as client:
            assert await client.execute(("GET", "a"), within=5) == (None,)


async def test_one_that_goes_and_comes_back(tmp_path: Path) -> None:
    with RealRedis(tmp_path) as redis:
        async with redis_client(f"localhost:{redis.port}") as client:
            assert await client.execute(("SET", "a", "1"), within=5) == (b"OK",)
            redis.stop()
            with pytest.raises(ServiceError):
                await client.execute(("GET", "a"), within=5)
            redis.start()
            with trio.fail_after(60):
                assert await persist(client, ("GET", "a")) == (None,)


async def test_a_program_that_is_held_up_hears_the_answer(tmp_path: Path) -> None:
    async def hold_up() -> None:
        time.sleep(0.1)  # noqa: ASYNC251 - that is what it does

    with RealRedis(tmp_path) as redis:
        async with redis_client(f"localhost:{redis.port}") as client:
            assert await client.execute(("GET", "a"), within=5) == (None,)
            for _ in range(5):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(hold_up)
                    nursery.start_soon(partial(client.execute, ("GET", "a"), within=0.05))


async def persist(client: RedisClient, command: Command) -> tuple[RedisReply, ...]:
    while True:
        try:
            return await client.execute(command, within=1)
        except ServiceError:
            await trio.sleep(0.01)


async def test_a_failover(tmp_path: Path) -> None:
    write = Script("return redis.call('INCR', KEYS[1])")
    with RealRedis(tmp_path) as redis:
        async with redis_client(f"localhost:{redis.port}") as client:
            assert await client.evaluate(write, ("a",), within=5) == 1
            # Nothing listens at this port of this machine.
            await client.execute(("REPLICAOF", "127.0.0.1", 1), within=5)
            with pytest.raises(ServiceError, match=r"READONLY|MASTERDOWN"):
                await client.evaluate(write, ("a",), within=5)
            with trio.fail_after(60):
                await persist(client, ("REPLICAOF", "NO", "ONE"))
            assert not client.problem, "it has connected again"
            assert await client.evaluate(write, ("a",), within=5) == 2
