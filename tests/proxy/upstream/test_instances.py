"""A call to one instance reaches it, and checks its identity. ``tests/features/docker/programs/test_network.py`` has real calls."""

from __future__ import annotations

import attrs
import pytest

from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, RemoteNetwork
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.endpoint import Host, HostView
from meshd.proxy.upstream.instances import DirectAddress, Instance, OutsideDestination
from tests.support.builders.snapshots import A, tcp
from tests.support.mesh.engine import RunningProxy

WEB, ADDRESS = "web.shop.svc.cluster.local", Address("10.0.0.1", 80)
INSTANCE = Instance(service=WEB, identity="web", names=frozenset({"web-1"}), address=ADDRESS, registered=ADDRESS)
PLAIN = Endpoint(ADDRESS.host, 80, mtls=False, identity="web")
OTHER = attrs.evolve(PLAIN, host="10.0.0.2")


@pytest.mark.parametrize(
    ("authority", "routed", "is_meant"),
    [
        (b"web", {}, True),
        (b"web.shop:80", {"service": WEB}, False),
        (b"we", {"service": WEB}, True),
        (b"a.test", {"service": WEB, "subset": "v1"}, False),
        (b"a.test", {"service": "other"}, False),
        (b"web-1", {"service": "other"}, True),
    ],
)
def test_which_requests_stay_with_the_instance(authority, routed, is_meant):
    instance = attrs.evolve(INSTANCE)
    assert [instance.is_meant(authority, Cluster("c", **routed)) for _ in range(2)] == [is_meant] * 2


@pytest.mark.parametrize(
    ("endpoints", "changes", "has_mtls", "is_member"),
    [
        (None, {}, True, False),
        ((), {}, True, False),
        ((attrs.evolve(PLAIN, identity="earlier"),), {}, True, False),
        ((OTHER, attrs.evolve(OTHER, port=81, mtls=True)), {}, True, False),
        ((attrs.evolve(PLAIN, via=RemoteNetwork("east", ())),), {}, True, False),
        ((OTHER,), {}, False, False),
        ((OTHER, PLAIN), {}, False, True),
        ((PLAIN, attrs.evolve(OTHER, mtls=True)), {"is_stopping": True}, False, False),
        ((OTHER,), {"registered": Address(OTHER.host, 80)}, False, False),
    ],
)
async def test_only_the_endpoints_of_its_identity_turn_mutual_tls_off(nursery, endpoints, changes, has_mtls, is_member):
    routed = (await RunningProxy.start(nursery, tcp(("c", 1), endpoints={"c": [A]}))).engine.upstreams["c"]
    upstream, instance = Upstream(routed.cluster, routed.connector, float), attrs.evolve(INSTANCE, **changes)
    # The results for an earlier upstream and for earlier endpoints must not stay.
    instance.find_host(lambda _: routed, routed)
    upstream.adopt(routed.cluster, [attrs.evolve(PLAIN, port=82)])
    instance.find_host(lambda _: upstream, routed)
    upstream.adopt(routed.cluster, endpoints or ())
    found, host = instance.find_host(lambda _: None if endpoints is None else upstream, routed)
    assert (str(host.address), host.endpoint.identity, host.endpoint.mtls) == (str(ADDRESS), "web", has_mtls)
    assert isinstance(host.address, DirectAddress) != is_member
    assert (found is not upstream) == host.retired == found.cluster.client_protocol == (endpoints is None)
    upstream.retired = True
    assert attrs.evolve(INSTANCE, identity="new").find_host(lambda _: upstream, routed).host.retired
    assert attrs.evolve(INSTANCE, accepts_mtls=False).find_host(lambda _: None, routed).upstream.cluster.tls is None


async def test_earlier_calls_do_not_turn_mutual_tls_off(nursery):
    upstream = (await RunningProxy.start(nursery, tcp(("c", 1), endpoints={"c": [A]}))).engine.upstreams["c"]
    upstream.hosts[OTHER.host, 80, False, "view"] = HostView(Host(OTHER), "client", b"", "")
    for accepts_mtls in (False, True):
        _, host = attrs.evolve(INSTANCE, accepts_mtls=accepts_mtls).find_host(lambda _: upstream, upstream)
        assert host.endpoint.mtls == accepts_mtls


def test_an_outside_address_is_meant_only_by_its_names():
    destination = OutsideDestination("10.0.0.1", 80, frozenset({"db"}))
    assert [destination.is_meant(each) for each in (b"db:80", b"db.", b"web")] == [True, True, False]
