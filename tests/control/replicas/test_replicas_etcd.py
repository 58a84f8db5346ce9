"""The same with a real etcd: what it does when it compacts, ends leases, asks for a password, or was set back."""

from __future__ import annotations

import shutil
from base64 import b64encode
from pathlib import Path

import attrs
import pytest
import trio

from meshd.app.control.replication import LIMITS
from meshd.app.control.store_url import EtcdSettings, services_of
from meshd.app.process.runtime import ProcessDependencies, open_dependencies
from meshd.certs.tls.clients import client_context
from meshd.control.replicas.agreement import SharedStateUnavailable
from meshd.net.address import Address
from meshd.net.clients.etcd import Compare, EtcdClient
from meshd.net.clients.service import ServiceError
from tests.control.replicas.nodes import WEB, ReplicaNode, until_agreed
from tests.support.fakes.etcd import FakeEtcd
from tests.support.servers.etcd import Etcd, cluster, needs_etcd

pytestmark = [pytest.mark.slow, needs_etcd]


def client_of(deps: ProcessDependencies, *servers: Etcd, login: tuple[str, str] | None = None) -> EtcdClient:
    outside = client_context(deps)
    at = EtcdSettings(tuple(Address("127.0.0.1", server.port) for server in servers))
    return EtcdClient([attrs.evolve(each, limits=LIMITS) for each in services_of(at)], login, outside)


def real(path: Path, deps: ProcessDependencies, *servers: Etcd) -> ReplicaNode:
    node = ReplicaNode(FakeEtcd(), path)
    node.replica.copy.store.client = client_of(deps, *servers)
    return node


async def test_keys_leases_and_watches(deps: ProcessDependencies, tmp_path: Path) -> None:
    with Etcd(tmp_path) as server:
        client = client_of(deps, server)
        lease = await client.grant(1)
        assert await client.keep_alive(lease)
        first = await client.change([Compare("a")], {"a": b"1", "b": b"2", "c": b"3"}, leases={"c": lease})
        assert first is not None
        assert await client.change([Compare("a", value=b"other")], {"a": b"4"}) is None
        assert await client.change([Compare("a", value=b"1")], {"x/a": b""}, ["b"]) == first + 1
        found, revision = await client.get_some(["a", "b", "x/a"])
        assert ({key: item.value for key, item in found.items()}, revision) == ({"a": b"1", "x/a": b""}, first + 1)
        news = await client.wait_events("x/", first)
        assert [(each.key, each.value) for each in news.events or ()] == [("x/a", b"")]
        news = await client.wait_events("c", first)
        assert [(each.key, each.value) for each in news.events or ()] == [("c", None)], "its lease has ended"
        assert not await client.keep_alive(lease)
        assert set(await client.get_all("x/", first)) == {"a"}
        await client.remove("x/", "x0")
        news = await client.wait_events("x/", first + 1)
        assert [(each.key, each.value) for each in news.events or ()] == [("x/a", None)]
        server.ask("kv/compaction", {"revision": str(news.revision)})
        assert (await client.wait_events("x/", first)).events is None, "it cannot be told any more"
        client.close()


async def test_control_planes_agree_whatever_becomes_of_their_etcd(tmp_path: Path) -> None:
    with Etcd(tmp_path / "etcd") as server:
        async with open_dependencies() as deps, trio.open_nursery() as nursery:
            one = await real(tmp_path / "one", deps, server).start(nursery)
            other = await real(tmp_path / "other", deps, server).start(nursery)
            text = await one.create_token()
            server.kill()
            shutil.copytree(server.directory / "data", tmp_path / "backup")
            server.start()
            await until_agreed(one)
            assert await one.redeem(text, "key") == "issued"
            assert "used already" in await other.redeem(text, "another")
            await one.ban(WEB)
            await other.assert_banned(WEB)
            # A backup knows neither the ban nor that the token was used.
            await trio.sleep(1)
            server.kill()
            shutil.rmtree(server.directory / "data")
            shutil.copytree(tmp_path / "backup", server.directory / "data")
            server.start()
            for node in (other, one):
                await until_agreed(node)
                await node.assert_banned(WEB)
                assert "used already" in await node.redeem(text, "another")
            # Compacted while one was away.
            other.scope.cancel()
            assert await one.replica.settle(lambda: one.bans.all)
            await one.ban("spiffe://cluster.local/ns/default/sa/shop")
            revision = server.ask("kv/range", {"key": "YQ=="})["header"]["revision"]
            server.ask("kv/compaction", {"revision": revision})
            again = await real(tmp_path / "other", deps, server).start(nursery)
            await again.assert_banned("spiffe://cluster.local/ns/default/sa/shop")
            nursery.cancel_scope.cancel()


async def test_a_majority_decides(tmp_path: Path) -> None:
    with cluster(tmp_path / "etcd") as servers:
        async with open_dependencies() as deps, trio.open_nursery() as nursery:
            one = await real(tmp_path / "one", deps, *servers).start(nursery)
            other = await real(tmp_path / "other", deps, *reversed(servers)).start(nursery)
            text = await one.create_token()
            servers[0].kill()
            await until_agreed(one)
            assert await one.redeem(text, "key") == "issued"
            servers[1].kill()
            # The last one still knows everything, and must not be believed.
            for node in (one, other):
                with pytest.raises(SharedStateUnavailable):
                    await node.redeem(text, "another")
            servers[1].launch()
            for node in (one, other):
                await until_agreed(node)
                assert "used already" in await node.redeem(text, "another")
            nursery.cancel_scope.cancel()


async def test_an_etcd_that_asks_for_a_password(tmp_path: Path) -> None:
    def named(text: str) -> str:
        return b64encode(text.encode()).decode()

    with Etcd(tmp_path / "etcd") as server:
        for name in ("root", "meshd"):
            server.add_user(name, f"{name}'s")
        keys = {"permType": "READWRITE", "key": named("state/"), "range_end": named("state0")}
        server.ask("auth/role/grant", {"name": "meshd", "perm": keys})
        server.ask("auth/enable", {})
        async with open_dependencies() as deps, trio.open_nursery() as nursery:
            node = real(tmp_path / "one", deps, server)
            with pytest.raises(ServiceError):
                await node.replica.copy.store.read_change_log()
            node.replica.copy.store.client.close()
            node.replica.copy.store.client = client_of(deps, server, login=("meshd", "meshd's"))
            await node.start(nursery)
            await node.ban(WEB)
            await node.assert_banned(WEB)
            await node.replica.wait_log()
            nursery.cancel_scope.cancel()


async def test_tokens_become_old_when_users_change(deps: ProcessDependencies, tmp_path: Path) -> None:
    for command in (("genrsa", "-out", "key", "2048"), ("rsa", "-in", "key", "-pubout", "-out", "public")):
        await trio.run_process(("openssl", *command), cwd=tmp_path, capture_stderr=True)
    tokens = f"jwt,pub-key={tmp_path}/public,priv-key={tmp_path}/key,sign-method=RS256,ttl=10m"
    with Etcd(tmp_path / "etcd", "--auth-token", tokens) as server:
        client = client_of(deps, server, login=("root", "pass"))
        assert await client.get("a") == (None, 1), "authentication is not enabled yet"
        server.add_user("root", "pass")
        server.ask("auth/enable", {})
        assert await client.change((), {"a": b"1"}) == 2
        token = server.ask("auth/authenticate", {"name": "root", "password": "pass"})["token"]
        server.ask("auth/user/add", {"name": "other", "password": "pass"}, token)
        assert await client.change((), {"a": b"2"}) == 3
        server.ask("auth/user/delete", {"name": "other"}, client._token)
        assert (await client.wait_events("a", 2)).revision == 3
        client.close()


async def test_a_watch_ends_without_a_leader(deps: ProcessDependencies, tmp_path: Path) -> None:
    with cluster(tmp_path) as servers:
        client = client_of(deps, servers[2])

        async def watch() -> None:
            with pytest.raises(ServiceError, match="no leader"):
                await client.wait_events("a", 1)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            await trio.sleep(0.5)
            for server in servers[:2]:
                server.kill()
            with trio.fail_after(60):
                await watch()
        # Only now both watches have given their connections back.
        client.close()
