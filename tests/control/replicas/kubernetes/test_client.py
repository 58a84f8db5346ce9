"""Secrets of a real API server behave like etcd, and control planes agree through them."""

from __future__ import annotations

from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
import trio

from meshd.app.control.kubernetes.state import open_secret_client, state_store_of
from meshd.app.process.runtime import open_dependencies
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.errors import ConfigError
from meshd.net.clients.etcd import Compare
from meshd.net.clients.service import ServiceError
from tests.control.replicas.fake_etcd import FakeEtcd
from tests.control.replicas.test_replicas_etcd import until_agreed
from tests.control.replicas.test_transactions import WEB, ControlNode
from tests.support.servers.kubernetes import kubernetes, needs_kubernetes

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_kubernetes]

SECRETS = "/api/v1/namespaces/default/secrets"
LARGE = bytes(400_000)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with kubernetes(tmp_path_factory.mktemp("kubernetes")) as started:
        yield started


@asynccontextmanager
async def clients(cluster, name):
    store, secret = Path(f"kubernetes:{cluster.kubeconfig()}"), ServiceAddress("default", name)
    async with open_dependencies() as deps:
        with (
            closing(open_secret_client(store, secret, deps)) as one,
            closing(open_secret_client(store, secret, deps)) as other,
        ):
            one.holder, other.holder = "one", "other"
            yield one, other


def names_of(cluster, name):
    found = cluster.ask("GET", f"{SECRETS}?labelSelector=meshd.dev/state={name}")["items"]
    return sorted(each["metadata"]["name"] for each in found)


async def test_conditions_watches_and_leases(cluster):
    async with clients(cluster, "keys") as (one, other), trio.open_nursery() as nursery:
        assert await one.get("a") == (None, 0)
        assert await one.change([Compare("a")], {"a": b"1", "b": b"", "c": b"3"}, leases={"c": "one"}) == 1
        assert await other.change([Compare("a")], {"a": b"2"}) is None
        assert await other.change([Compare("a", value=b"other")], {"a": b"2"}) is None
        assert (await other.get_all(""))["b"].value == b""
        nursery.start_soon(one.change, [Compare("a", 1)], {"log/1": LARGE}, ["b"])
        batch = await other.wait_events("", 1)
        assert ({each.key: each.value for each in batch.events}, batch.revision) == ({"log/1": LARGE, "b": None}, 2)
        other.running = lambda: {"one"}
        for _ in range(2):
            await other.keep_alive("other")
        assert set(await other.get_all("")) == {"a", "c", "log/1"}
        other.running = frozenset
        for _ in range(2):
            await other.keep_alive("other")
        await one.remove("log/", "log0")
        assert set(await other.get_all("")) == {"a"}
        await one.change((), {"c": b"3"}, leases={"c": "one"})
        await one.grant(60)
        assert set(await other.get_all("")) == {"a"}, "a restarted container leaves no report"
        one.holder = ""
        with pytest.raises(ServiceError, match="without a name"):
            await one.grant(60)
        assert set(await other.get_all("")) == {"a"}
    assert names_of(cluster, "keys") == ["keys"]


async def test_concurrent_writes_lose_no_key_and_leave_no_part(cluster):
    async def write(client):
        for number in range(6):
            assert await client.change((), {f"log/{client.holder}-{number}": LARGE[:100_000]})

    async with clients(cluster, "race") as (one, other):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write, one)
            nursery.start_soon(write, other)
        assert len(await one.get_all("log/")) == 12
    assert 2 <= len(names_of(cluster, "race")) <= 5


async def test_a_missing_part_with_bans_is_never_ignored(cluster):
    async with clients(cluster, "parts") as (one, other):
        await one.change((), {"files/f/bans/1": LARGE, "log/1": LARGE})
        _, bans, log = names_of(cluster, "parts")
        cluster.ask("DELETE", f"{SECRETS}/{bans}")
        with pytest.raises(ConfigError, match=f"{bans} are missing: restore"):
            await other.get("a")
        unused = {"name": "parts-log-0", "labels": {"meshd.dev/state": "parts"}}
        cluster.ask("POST", SECRETS, {"metadata": unused, "type": "meshd.dev/state"})
        await one.repair()
        assert "parts-log-0" in names_of(cluster, "parts"), "a write may be about to name it"
        await one.repair()
        assert names_of(cluster, "parts") == ["parts", bans, log]
        cluster.ask("DELETE", f"{SECRETS}/{log}")
        assert set(await other.get_all("")) == {"files/f/bans/1"}


async def test_control_planes_agree_and_write_a_deleted_secret_back(cluster, tmp_path):
    async with clients(cluster, "mesh") as both, trio.open_nursery() as nursery:
        one, other = nodes = [ControlNode(FakeEtcd(), tmp_path / client.holder) for client in both]
        async with trio.open_nursery() as starting:
            for node, client in zip(nodes, both, strict=True):
                node.replica.copy.store = state_store_of(client)
                starting.start_soon(node.start, nursery)
        assert one.key == other.key
        text = (await one.replica.settle(lambda: one.tokens.create("default", "web")))[1]
        found = []

        async def redeem(node):
            found.append(await node.redeem(text, node.state.name))

        async with trio.open_nursery() as redeeming:
            for node in nodes:
                redeeming.start_soon(redeem, node)
        assert found.count("issued") == 1
        await one.ban(WEB)
        await other.replica.settle(other.refuses(WEB))
        await one.replica.wait_log()
        assert one.log == ["certificate_issued"]
        cluster.ask("DELETE", f"{SECRETS}/mesh")
        for node in nodes:
            await until_agreed(node)
        async with clients(cluster, "mesh") as (client, _):
            new = ControlNode(FakeEtcd(), tmp_path / "new")
            new.replica.copy.store, client.holder = state_store_of(client), "new"
            await new.start(nursery)
            assert new.key == one.key
            await new.replica.settle(new.refuses(WEB))
            assert "used already" in await new.redeem(text, "another")
            nursery.cancel_scope.cancel()
