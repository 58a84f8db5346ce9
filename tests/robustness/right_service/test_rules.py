"""The listener of a service bypasses no rule that applies at the listener of its port."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.net.address import Address
from tests.robustness.right_service.caller import REFUSED, Call, Caller
from tests.robustness.right_service.meshes import Member, parsed
from tests.support.builders.packed import Sender, entry, resource

WEB = Member(0, "kubernetes", "web", "default", ((80, "http"),), rule=False)
DB = Member(1, "registered", "db", "default", ((80, "tcp"), (81, "http")), rule=False)
OTHER = "10.2.0.1"


def forbidden(host):
    return resource("VirtualService", "rule", f"hosts: [{host}], http: [{{directResponse: {{status: 403}}}}]")


@pytest.fixture(params=[False, True], ids=["whole", "packs"])
def reached(request, nursery, autojump_clock):
    async def reached(member, text, *calls):
        """The servers that answer after ``text`` was added to a running mesh."""
        servers = [Address(ip, 80) for ip in (member.server, OTHER)]
        caller, sender = await Caller.start(nursery, calls, servers, dns=True), Sender()
        for added in ((), parsed(text)):
            packed = sender.send_mesh(Mesh.of((*member.documents(), *added)), ProxyAttributes(dns=True))
            caller.apply(packed if request.param else sender.whole())
        return [(await caller.reached(each)).removesuffix(":80") for each in calls]

    return reached


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("member", "name"),
    [
        (WEB, "web.default"),
        (WEB, WEB.address),
        (attrs.evolve(WEB, source="registered", ports=((80, "auto"),)), "web.default.svc"),
    ],
)
async def test_a_rule_for_another_name_of_a_service_applies(reached, member, name):
    calls = (
        call
        for each in (name, "web")
        for call in (Call("dns", "web", 80, "http", each), Call("bind", each, 80, "http", "localhost"))
    )
    assert await reached(member, forbidden(name), *calls) == [REFUSED, REFUSED, WEB.server, WEB.server]


async def test_a_rule_for_one_host_of_a_wildcard_applies(reached):
    text = entry("all", "all.example", 80, "HTTP", OTHER, more=", addresses: [192.0.2.1]")
    text = text.replace("all.example", "*.example") + forbidden("a.example")
    calls = (Call("dns", each, 80, "http", each) for each in ("a.example", "b.example"))
    assert await reached(WEB, text, *calls) == [REFUSED, OTHER]


def denial(chain):
    rbac = "'@type': type.googleapis.com/envoy.extensions.filters.network.rbac.v3.RBAC, stat_prefix: a, rules: {}"
    patch = (
        "applyTo: NETWORK_FILTER, match: {context: SIDECAR_OUTBOUND, listener: {filterChain: {" + chain + "}}}, "
        f"patch: {{operation: INSERT_FIRST, value: {{name: rbac, typed_config: {{{rbac}}}}}}}"
    )
    return resource("EnvoyFilter", "a", f"configPatches: [{{{patch}}}]").replace("/v1", "/v1alpha3")


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(("name", "server"), [("0.0.0.0_80", REFUSED), ("80-http", REFUSED), ("81-http", WEB.server)])
async def test_a_patch_selects_a_chain_by_its_name_in_each_release(reached, name, server):
    assert await reached(WEB, denial(f"name: {name}"), Call("dns", "web", 80, "http", "web")) == [server]


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("way", ["dns", "bind", "connect"])
async def test_a_patch_for_a_server_name_applies(reached, way):
    text = denial("sni: a.example") + "".join(entry(each, f"{each}.example", 80, "TLS", OTHER) for each in "ab")
    calls = (Call(way, each, 80, "tls", each) for each in ("a.example", "b.example"))
    assert await reached(WEB, text, *calls) == [REFUSED, OTHER]


async def test_an_unsupported_virtual_host_refuses_no_other_service(reached):
    host = "{domains: [a.example], routes: [{match: {prefix: /}, direct_response: {status: 403}}], unknown: 1}"
    patch = f"applyTo: VIRTUAL_HOST, match: {{context: SIDECAR_OUTBOUND}}, patch: {{operation: ADD, value: {host}}}"
    text = resource("EnvoyFilter", "a", f"configPatches: [{{{patch}}}]").replace("/v1", "/v1alpha3")
    text += entry("a", "a.example", 80, "HTTP", OTHER)
    calls = (Call("dns", name, 80, "http", name) for name in ("a.example", "web"))
    assert await reached(WEB, text, *calls) == [REFUSED, WEB.server]


async def test_an_egress_listener_for_a_unix_socket_takes_no_service(reached):
    unix = "{port: {number: 0, protocol: HTTP, name: a}, bind: 'unix:///a', hosts: ['*/*']}"
    text = resource("Sidecar", "a", f"egress: [{unix}, {{hosts: ['*/*']}}]")
    assert await reached(DB, text, Call("dns", "db", 80)) == [DB.server]


@pytest.mark.parametrize("name", ["db", "db.default"])
async def test_an_entry_of_another_namespace_takes_no_bind(reached, name):
    spec = f"hosts: [{name}], ports: [{{number: 80, name: a, protocol: TCP}}], resolution: STATIC"
    text = resource("ServiceEntry", "a", f"{spec}, endpoints: [{{address: {OTHER}}}]", "team")
    assert await reached(DB, text, Call("bind", name, 80)) == [DB.server]
