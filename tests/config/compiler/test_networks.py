"""The endpoints of instances in other networks, and the announcements that they depend on."""

from __future__ import annotations

import pytest

from meshd.config.compiler.networks import MAX_GATEWAYS_PER_INSTANCE
from meshd.config.model.discovery.announcements import INSTANCE_ROUTING
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.cluster import RemoteNetwork
from tests.support.builders.compiled import compiled, endpoints
from tests.support.builders.configurations import WEB_SERVICE, web_entry
from tests.support.builders.resources import resource
from tests.support.features import needs_features
from tests.support.mesh.networks import EAST_WEST, NETWORK, SERVICE

WEB = "outbound|80||web.default.svc.cluster.local"
WEST = RemoteNetwork("west", (("192.0.2.2", 15443),))


def gateway_pods(*announcements, addresses="192.0.2.2"):
    text = "\n---" + (SERVICE % ("eastwest", "west", addresses)).replace("spec: {", "spec: {selector: {app: gate}, ")
    for number, value in enumerate(announcements):
        label = f', {INSTANCE_ROUTING}: "{value}"' if value else ""
        spec = f"{{address: 10.9.0.{number + 1}, labels: {{app: gate{label}}}}}"
        text += "---\n" + resource("WorkloadEntry", f"gate-{number}", spec, namespace="istio-system")
    return text


def instance(name, address, network="west"):
    return web_entry(name, address, f"serviceAccount: {name}, network: {network}")


def seen(text, network="east", **attributes):
    return endpoints(compiled(text, ProxyAttributes(labels=((NETWORK, network),), **attributes)), WEB)


TWO = WEB_SERVICE + instance("a", "10.2.0.1") + instance("b", "10.2.0.2")


def test_each_instance_is_an_endpoint_with_its_own_identity():
    first, second = seen(TWO + gateway_pods("true", "true"))
    assert (first.name, first.via, first.identity) == ("10.2.0.1:80", WEST, "spiffe://cluster.local/ns/default/sa/a")
    assert second.via is first.via


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("announcements", [(), ("",), ("true", ""), ("true", "false")])
def test_all_gateways_must_announce_it(announcements):
    assert [each.name for each in seen(TWO + gateway_pods(*announcements))] == ["192.0.2.2:15443"]


def test_a_gateway_changes_with_the_instances_behind_it():
    [before] = seen(TWO + gateway_pods())
    [after] = seen(TWO.replace("10.2.0.2", "10.2.0.3") + gateway_pods())
    assert before.members != after.members


def test_networks_may_have_the_same_address():
    text = TWO + instance("c", "10.2.0.1", "east") + gateway_pods("true")
    addressable = {each.name: each.is_addressable for each in seen(text)}
    assert addressable == {"10.2.0.1%east:80": True, "10.2.0.1%west:80": False, "10.2.0.2:80": True}


def test_an_instance_has_a_limited_number_of_gateways():
    addresses = ", ".join(f"192.0.2.{number}" for number in range(1, 18))
    first, _ = seen(TWO + gateway_pods("true", addresses=addresses))
    assert 1 < len(first.via.gateways) <= MAX_GATEWAYS_PER_INSTANCE


@needs_features("rollouts")
def test_a_gateway_knows_all_mesh_instances_of_its_network():
    text = TWO.replace("app: web}, serviceAccount: a", "app: web, version: v1}, serviceAccount: a")
    text += web_entry("plain", "10.2.0.9", "network: west") + resource("Rollout", "web", "{service: web, stable: v1}")
    scope = ProxyAttributes(kind="gateway", labels=(("istio", "eastwestgateway"), (NETWORK, "west")))
    snapshot = compiled(f"{text}{gateway_pods('true')}---{EAST_WEST}", scope)
    exposed = endpoints(snapshot, "outbound_.80_._.web.default.svc.cluster.local")
    assert [(each.host, each.unready) for each in exposed] == [("10.2.0.1", False), ("10.2.0.2", True)]
