"""Secrets behave like etcd, and control planes agree through them: on a real API server and on its fake."""

from __future__ import annotations

from contextlib import asynccontextmanager, closing
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from meshd.app.control.kubernetes.state import open_secret_client, state_store_of
from meshd.app.process.runtime import open_dependencies
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.replicas.kubernetes.client import SecretClient
from meshd.control.sources.kubernetes.kinds import Resource
from meshd.errors import ConfigError
from meshd.net.clients.etcd import Compare
from meshd.net.clients.service import ServiceError
from tests.control.replicas.nodes import WEB, ReplicaNode, until_agreed
from tests.support.fakes.etcd import FakeEtcd
from tests.support.fakes.objects import FakeCluster
from tests.support.servers.kubernetes import kubernetes, needs_kubernetes

SECRETS = "api/v1/namespaces/default/secrets"
HEAD = f"{SECRETS}/state"
LARGE = bytes(400_000)


@pytest.fixture(scope="module")
def real_store(tmp_path_factory):
    with kubernetes(tmp_path_factory.mktemp("kubernetes")) as started:
        yield Path(f"kubernetes:{started.kubeconfig()}")


@pytest.fixture(params=["fake", pytest.param("real", marks=[pytest.mark.slow, needs_kubernetes])])
def store(request, monkeypatch, tmp_path):
    if request.param == "real":
        return request.getfixturevalue("real_store")
    return FakeCluster().install(monkeypatch, tmp_path)


@pytest.fixture
def clock(request):
    return None if request.node.name.endswith("[real]") else trio.testing.MockClock(autojump_threshold=0)


@asynccontextmanager
async def clients(store, name):
    secret = ServiceAddress("default", name)
    async with open_dependencies() as deps:
        with (
            closing(open_secret_client(store, secret, deps)) as one,
            closing(open_secret_client(store, secret, deps)) as other,
        ):
            one.holder, other.holder = "one", "other"
            yield one, other


async def names_of(client):
    resource = Resource("", "v1", "secrets", "Secret", "", "type=meshd.dev/state", f"meshd.dev/state={client.name}")
    names, after = [], None
    while after != "":
        items, _, after = await client.server.page(resource, after)
        names += [each["metadata"]["name"] for each in items]
    return names


async def test_conditions_watches_and_leases(clock, store):
    async with clients(store, "keys") as (one, other), trio.open_nursery() as nursery:
        assert await one.get("a") == (None, 0)
        assert await one.change([Compare("a")], {"a": b"1", "b": b"", "c": b"3"}, leases={"c": "one"}) == 1
        assert await other.change([Compare("a")], {"a": b"2"}) is None
        assert await other.change([Compare("a", value=b"other")], {"a": b"2"}) is None
        assert await other.change([Compare("a", 1), Compare("none", value=b"")], {"a": b"2"}) is None
        assert await other.change([Compare("a", 1, "LESS")], {"a": b"2"}) is None
        assert (await other.get_all(""))["b"].value == b""
        nursery.start_soon(one.change, [Compare("a", 1), Compare("a", 2, "LESS")], {"log/1": LARGE}, ["b"])
        batch = await other.wait_events("", 1)
        assert ({each.key: each.value for each in batch.events}, batch.revision) == ({"log/1": LARGE, "b": None}, 2)
        assert [set(await other.get_all(*each)) for each in (("log/", 0), ("", 1))] == [{"1"}, {"log/1"}]
        other.running = lambda: {"one"}
        for _ in range(2):
            await other.keep_alive("other")
        assert set(await other.get_all("")) == {"a", "c", "log/1"}
        other.running = frozenset
        for _ in range(2):
            assert await one.keep_alive("one")
            assert "c" in await other.get_all("")
            await other.keep_alive("other")
        await one.remove("log/", "log0")
        assert set(await other.get_all("")) == {"a"}
        await one.change([Compare("a", value=b"1")], {"c": b"3"}, leases={"c": "one"})
        await one.grant(60)
        assert set(await other.get_all("")) == {"a"}, "a restarted container leaves no report"
        one.holder = ""
        with pytest.raises(ServiceError, match="without a name"):
            await one.grant(60)
        assert set(await other.get_all("")) == {"a"}
        assert await names_of(one) == ["keys"]


async def test_concurrent_writes_lose_no_key_and_leave_no_part(clock, store):
    async def write(client):
        for number in range(6):
            assert await client.change((), {f"log/{client.holder}-{number}": LARGE[:100_000]})

    async with clients(store, "race") as (one, other):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write, one)
            nursery.start_soon(write, other)
        assert len(await one.get_all("log/")) == 12
        assert 2 <= len(await names_of(one)) <= 5


async def test_a_missing_part_with_bans_is_never_ignored(clock, store):
    async with clients(store, "parts") as (one, other):
        await one.change((), {"files/f/bans/1": LARGE, "log/1": LARGE})
        _, bans, log = await names_of(one)
        await one.server.exchange("DELETE", f"{SECRETS}/{bans}")
        with pytest.raises(ConfigError, match=f"{bans} are missing: restore"):
            await other.get("a")
        unused = {"name": "parts-log-0", "labels": {"meshd.dev/state": "parts"}}
        await one.server.exchange("POST", SECRETS, {"metadata": unused, "type": "meshd.dev/state"})
        await one.repair()
        assert "parts-log-0" in await names_of(one), "a write may be about to name it"
        await one.repair()
        assert await names_of(one) == ["parts", bans, log]
        await one.server.exchange("DELETE", f"{SECRETS}/{log}")
        assert set(await other.get_all("")) == {"files/f/bans/1"}


async def test_control_planes_agree_and_write_a_deleted_secret_back(clock, store, tmp_path):
    async with clients(store, "mesh") as both, trio.open_nursery() as nursery:
        one, other = nodes = [ReplicaNode(FakeEtcd(), tmp_path / client.holder) for client in both]
        async with trio.open_nursery() as starting:
            for node, client in zip(nodes, both, strict=True):
                node.replica.copy.store = state_store_of(client)
                starting.start_soon(node.start, nursery)
        assert one.key == other.key
        text = await one.create_token()
        found = []

        async def redeem(node):
            found.append(await node.redeem(text, node.state.name))

        async with trio.open_nursery() as redeeming:
            for node in nodes:
                redeeming.start_soon(redeem, node)
        assert found.count("issued") == 1
        await one.ban(WEB)
        await other.assert_banned(WEB)
        await one.replica.wait_log()
        assert one.log == ["certificate_issued"]
        await both[0].server.exchange("DELETE", f"{SECRETS}/mesh")
        for node in nodes:
            await until_agreed(node)
        async with clients(store, "mesh") as (client, _):
            new = ReplicaNode(FakeEtcd(), tmp_path / "new")
            new.replica.copy.store, client.holder = state_store_of(client), "new"
            await new.start(nursery)
            assert new.key == one.key
            await new.assert_banned(WEB)
            assert "used already" in await new.redeem(text, "another")
            nursery.cancel_scope.cancel()


@pytest.fixture
def cluster():
    return FakeCluster()


def client_of(cluster):
    return SecretClient(cluster, "default", "state")


@pytest.mark.parametrize("key", ["files/f/bans/1", "files/f/operators/1", "files/f/tokens/1.used", "files/f/acme/1"])
async def test_a_part_that_decides_about_access_must_exist(clock, cluster, key):
    await client_of(cluster).change((), {key: LARGE})
    cluster.objects = {HEAD: cluster.objects[HEAD]}
    with pytest.raises(ConfigError, match="are missing"):
        await client_of(cluster).get(key)


async def test_a_change_whose_response_is_lost_happens_once(clock, cluster):
    cluster.on_request = lambda method, path, value: value and cluster.put(path, value) and 409
    assert await client_of(cluster).change([Compare("log/1")], {"log/1": LARGE}) == 1
    assert await client_of(cluster).get_all("log/")


@pytest.mark.parametrize("is_head", [False, True])
@pytest.mark.parametrize(("status", "text"), [(403, "needs"), (500, "with 500$")])
async def test_a_failed_change_leaves_the_old_state(clock, cluster, is_head, status, text):
    await client_of(cluster).change((), {"log/1": LARGE})
    cluster.on_request = lambda _, path, value: value and (path == HEAD) == is_head and status
    with pytest.raises(ServiceError, match=text):
        await client_of(cluster).change([Compare("log/1", 1)], {"log/1": LARGE + b"new"})
    assert len((await client_of(cluster).get("log/1"))[0].value) == len(LARGE)
    cluster.on_request = lambda *_: status
    with pytest.raises(ServiceError):
        await client_of(cluster).get("log/1")


async def test_a_read_begins_again_if_a_change_replaces_its_parts(clock, cluster):
    await client_of(cluster).change((), {"log/1": LARGE})
    before = dict(cluster.objects)
    await client_of(cluster).change((), {"log/1": LARGE})
    after, cluster.objects = cluster.objects, before
    cluster.on_request = lambda _, path, __: path != HEAD and setattr(cluster, "objects", after)
    assert (await client_of(cluster).get("log/1"))[0].revision == 2


async def test_a_repair_deletes_only_parts_and_none_without_a_head(clock, cluster):
    client = client_of(cluster)
    await client.change((), {"log/1": LARGE})
    cluster.put(f"{HEAD}-copy", cluster.objects[HEAD], name="state-copy")
    for lost in (None, HEAD):
        cluster.objects.pop(lost, None)
        before = set(cluster.objects)
        await client.repair()
        await client.repair()
        assert set(cluster.objects) == before


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_watch_reports_that_the_secret_was_replaced(clock, cluster, is_deleted):
    reader, writer = client_of(cluster), client_of(cluster)
    await writer.change((), {"a": b""})
    old = cluster.objects[HEAD]
    await reader.change((), {"b": b""})
    assert (await reader.wait_events("", 1)).events is None
    if is_deleted:
        del cluster.objects[HEAD]
    else:
        cluster.put(HEAD, old)
        await reader.get("a")
    for key in "cde":
        revision = await writer.change((), {key: b""})
    await reader.get("a")
    assert (await reader.wait_events("", 2)).events is None
    await writer.change((), {"x/1": b"", "y": b""})
    with trio.fail_after(1):
        assert [each.key for each in (await reader.wait_events("x/", revision)).events] == ["x/1"]


async def test_a_watch_waits_without_requests_and_reports_the_changes_in_their_order(clock, cluster, nursery):
    async def write():
        await trio.sleep(100)
        await writer.change((), {"a": b""})

    reader, writer = client_of(cluster), client_of(cluster)
    for revision in (0, 1):
        cluster.on_request = Mock(return_value=None)
        nursery.start_soon(write)
        with trio.fail_after(101):
            assert (await reader.wait_events("", revision)).revision == revision + 1
        assert cluster.on_request.call_count < 9
    for puts in ({"b": b""}, {"log/1": LARGE}):
        await writer.change((), puts)
    assert [each.key for each in (await reader.wait_events("", 2)).events] == ["b", "log/1"]
    assert (await reader.wait_events("", 2)).events is None, "deletions since then are unknown"
    assert [each.get("immutable") for each in cluster.objects.values()] == [None, True]
    cluster.put(HEAD, cluster.objects[HEAD], uid="restored")
    with trio.fail_after(1):
        assert (await reader.wait_events("", 4)).events is None
    for secret in reversed(cluster.objects.values()):
        del secret["data"]
        with pytest.raises(ConfigError, match="restore it"):
            await client_of(cluster).get("a")
