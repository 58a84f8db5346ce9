"""What exceeds a limit is refused or reported. It is never accepted silently."""

from __future__ import annotations

import mmap
from random import Random
from types import SimpleNamespace

import attrs
import pytest

from meshd.app.workers.limits import NOTE_TABLE_SIZE, SharedNotes, WorkerPosition
from meshd.control.registry.proxies import TooManyNodes
from meshd.policy.context import FilterContext
from meshd.policy.limits.leases.client import open_lease_client
from meshd.policy.limits.quota import CompiledQuota
from meshd.protocol.snapshot.filters import Quota
from meshd.protocol.snapshot.limits import Allowance
from meshd.request.filter_state import OneProcess
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.builders.exchanges import exchange_at
from tests.support.builders.resources import resource
from tests.support.features import needs_features
from tests.support.mesh.filters import LIMIT, limiter
from tests.support.mesh.nginx import config_map, ingress, serve

PLANS = Allowance("Quota default/plans", 100, period="day")
ENTRY = (
    "{hosts: [stock.test], location: MESH_INTERNAL, resolution: STATIC, ports: [{number: 80, name: http}], "
    "workloadSelector: {labels: {app: page}}}"
)


def limit_findings(mesh):
    return [each.message for each in mesh.control.findings if each.code == "MD0107"]


def evictions(registry):
    return sum(each.value for each in registry._families["meshd_limit_evictions_total"]._children.values())


@needs_features("nginx")
async def test_a_client_behind_too_many_proxies_does_not_get_the_address_of_one(mesh):
    from meshd.features.nginx.filters.client import MAX_ADDRESSES

    client = mesh.outsider()
    settings = {"use-forwarded-headers": "true", "proxy-real-ip-cidr": f"10.0.0.0/8,{client.ip}"}
    gateway = await serve(mesh, config_map(settings), ingress({"whitelist-source-range": "10.0.0.0/8"}))
    proxies = ["10.0.0.1"] * MAX_ADDRESSES
    for addresses, status in (
        (proxies, 200),
        (["11.0.0.1", *proxies], 400),
        ([*proxies, "11.0.0.1", *proxies[1:]], 403),
    ):
        answer = await client.call("GET http://a.test/", to=gateway, headers={"x-forwarded-for": ",".join(addresses)})
        assert answer.status == status


@needs_features("nginx")
@pytest.mark.parametrize(("excess", "status"), [(-1, 404), (1, 403)])
async def test_a_long_path_opens_no_way_around_a_prefix_location(mesh, excess, status):
    from meshd.features.nginx.model.hosts import MAX_ENDING_SIZE

    size = MAX_ENDING_SIZE + excess
    snippet = {"server-snippet": "location ^~ /admin/ { return 404; }"}
    gateway = await serve(mesh, ingress(snippet, "/", "~/admin/" + "a" * size))
    assert (await gateway.call(f"GET http://a.test/admin/{'a' * (size - 1)}b")).status == status


async def test_a_full_memory_of_services_forgets_none_and_refuses_new_ones(mesh, monkeypatch):
    monkeypatch.setattr("meshd.control.sources.tombstone_file.MAX_SERVICES", 2)
    await mesh.service("old")
    await mesh.service("page")
    await mesh.workload("old").proxy.stop()
    await mesh.sleep(5)
    nodes, services = mesh.control.components.nodes, mesh.control.components.services
    (page,) = nodes

    def register(service):
        workload = attrs.evolve(page.workload, registration=attrs.evolve(page.workload.registration, service=service))
        nodes.register(attrs.evolve(page.key, name=service), workload, "cluster.local", 0.0)

    with pytest.raises(TooManyNodes, match="meshd forget"):
        register("new")
    register("page")
    mesh.put(resource("ServiceEntry", "stock", ENTRY), "entry.yaml")
    await mesh.sleep(5)
    assert [each.name for each in services.gone] == ["old"]
    assert len(limit_findings(mesh)) == 1
    await mesh.delete("entry.yaml")
    assert services.forget("old", "default")
    assert services.forget("stock.test", "default")
    await mesh.sleep(5)
    assert limit_findings(mesh) == []
    register("new")


async def test_the_identities_that_a_machine_does_not_get_are_reported(mesh, monkeypatch):
    monkeypatch.setattr("meshd.control.api.proxy.nodes.MAX_NODE_ENTRIES", 2)
    spec = "{serviceAccount: a, nodes: ['*'], selectors: {uids: [5]}}"
    for names, problems in (("abc", [True]), ("ab", [])):
        mesh.put("\n---\n".join(resource("WorkloadIdentity", name, spec) for name in names), "identities.yaml")
        await mesh.settled()
        entries = mesh.control.components.api_context.agents._current("web-1").entries
        assert [each.name for each in entries] == ["default/a", "default/b"]
        assert ["web-1" in each and "default/c" in each for each in limit_findings(mesh)] == problems


@pytest.mark.parametrize("has_workers", [False, True])
def test_a_full_table_keeps_a_reached_limit_and_reports_lost_counts(monkeypatch, has_workers):
    monkeypatch.setattr("meshd.policy.limits.buckets.MAX_BUCKETS", 4)
    monkeypatch.setattr("meshd.app.workers.limits.NOTES_PER_WORKER", 1)
    registry, notes = Registry(), SharedNotes(mmap.mmap(-1, NOTE_TABLE_SIZE), 0, WorkerPosition(0, 1))
    limit = attrs.evolve(LIMIT, requests=1, seconds=1.0, burst=2, by=("request.path",))
    item = limiter(limit, registry=registry, processes=SimpleNamespace(notes=notes) if has_workers else OneProcess())
    refused = [item.request(exchange_at(1 + number / 100, path=path)) for number, path in enumerate("aabcdefa")]
    assert [each is not None for each in refused] == [*[False] * 7, True]
    assert evictions(registry) == 2
    item.request(exchange_at(10.0, path="g"))
    assert evictions(registry) == 2, "an empty bucket is no loss"


def test_a_forgotten_share_with_unreported_use_is_reported(monkeypatch):
    monkeypatch.setattr("meshd.policy.limits.leases.ledger.MAX_SHARES", 1)
    monkeypatch.setattr("meshd.policy.limits.leases.ledger.MAX_EVICTED_SHARES", 1)
    context = FilterContext(Random(1))
    shares = open_lease_client(PLANS, "", context).shares
    shares.touch("a", 0.0).take(0.0)
    shares.touch("b", 0.0).take(0.0)
    shares.touch("c", 0.0)
    assert evictions(context.registry) == 1


@pytest.mark.parametrize(("failure_deny", "status"), [(True, 503), (False, None)])
def test_a_consumer_for_which_a_busy_pool_has_not_responded_is_unknown(failure_deny, status):
    quota = CompiledQuota(Quota(PLANS, failure_deny=failure_deny), FilterContext(Random(1)))
    reply = quota.check(quota.demand(exchange_at(0.0)).share, 0.0)
    assert (reply and reply.status) == status
