"""Each roster keeps the records of control planes: with a directory, a real etcd and a real API server."""

from __future__ import annotations

import time
from contextlib import closing

import attrs
import pytest

from meshd.app.control.kubernetes.store import server_for_url
from meshd.certs.tls.clients import client_context
from meshd.control.peers.directory import DirectoryRoster
from meshd.control.peers.etcd import EtcdRoster
from meshd.control.peers.kubernetes import GROUP, POD_START_PERIOD, LeaseRoster
from meshd.control.peers.table import Peer
from meshd.net.clients.etcd import EtcdClient
from meshd.net.clients.service import Service
from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.servers.kubernetes import PODS, kubernetes, needs_kubernetes

FIRST, SECOND = Peer("a:15012", "10.0.0.1:15012", ("root",)), Peer("Host_B/2:15012")


async def heartbeats(roster) -> dict[Peer, str]:
    return {each.peer: each.heartbeat for each in await roster.read()}


async def check_roster(first, second) -> None:
    for roster, peer in ((first, FIRST), (second, SECOND)):
        await roster.read()
        await roster.renew(peer)
    before = await heartbeats(second)
    assert set(before) == {FIRST, SECOND}
    await first.read()
    await first.renew(FIRST)
    assert (await heartbeats(second))[FIRST] != before[FIRST]
    await first.renew(stopped := attrs.evolve(FIRST, stopped=True))
    assert set(await heartbeats(second)) == {stopped, SECOND}
    for _ in range(2):
        await first.remove(SECOND.name)
    assert set(await heartbeats(second)) == {stopped}
    await second.renew(SECOND)
    assert set(await heartbeats(first)) == {stopped, SECOND}, (
        "a removed control plane that runs writes its record again"
    )


async def test_a_directory(tmp_path) -> None:
    (tmp_path / "damaged.json").write_text("{")
    clock = iter(range(100)).__next__
    await check_roster(DirectoryRoster(tmp_path, clock), DirectoryRoster(tmp_path, clock))


@pytest.mark.slow
@needs_etcd
async def test_etcd(deps, tmp_path) -> None:
    with (
        Etcd(tmp_path) as server,
        closing(EtcdClient([Service("etcd", f"{server.url}/v3/")], None, client_context(deps))) as client,
    ):
        await check_roster(EtcdRoster(client, "peers/"), second := EtcdRoster(client, "peers/"))
        assert await client.list_members() == (server.url,)
        server.ask("lease/revoke", {"ID": second._lease})
        assert (await heartbeats(second))[SECOND] == ""


@pytest.mark.slow
@needs_kubernetes
async def test_kubernetes(deps, tmp_path) -> None:
    with kubernetes(tmp_path) as cluster:
        owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "control-1", "uid": "1"}
        for name, template in (("a", "1"), ("pending", "1"), ("next-release", "2")):
            metadata = {"name": name, "labels": {"pod-template-hash": template}, "ownerReferences": [owner]}
            spec = {"containers": [{"name": "control", "image": "meshd"}], "nodeName": "dead"}
            cluster.ask("POST", PODS, {"metadata": metadata, "spec": spec})
        with closing(server_for_url(str(cluster.kubeconfig()), deps)) as server:
            await check_roster(*(LeaseRoster(server, "default", "", 15012, time.time) for _ in range(2)))
            roster = LeaseRoster(server, "default", "a", 15012, lambda: time.time() + POD_START_PERIOD + 1)
            await roster.read()
            await roster.renew(FIRST)
            leases = cluster.ask("GET", f"/{GROUP}/namespaces/default/leases")["items"]
            assert [ref["name"] for each in leases for ref in each["metadata"].get("ownerReferences", ())] == ["a"]
            assert set(await heartbeats(roster)) == {FIRST, SECOND, Peer("pending:15012")}
            cluster.ask("DELETE", f"{PODS}/pending")
            assert set(await heartbeats(roster)) == {FIRST, SECOND}, "its ReplicaSet replaces a terminating pod"
