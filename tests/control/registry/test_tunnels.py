"""From the registrations of tunnels to the snapshots of all proxies, and to the state of the instance."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.analysis.explain.endpoints import endpoint_names
from meshd.app.control.tunnels import check_tunnels
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.discovery.tunnels import TUNNEL_ROUTE
from meshd.config.model.discovery.workloads import MACHINE
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import SERVICE_LABEL
from meshd.control.graph.builder import CallReports
from meshd.control.instances.instance import State
from meshd.control.registry import proxies
from meshd.control.registry.proxies import NodeFile, TooManyNodes
from meshd.control.registry.status import MAX_OVERLAP_TIME, NodeKey, duplicate_name_findings
from meshd.control.sources.sidecars import workloads
from meshd.control.sources.sidecars.tunnels import CLOSED, NO_GATEWAY, tunnel_documents
from meshd.control.sources.sidecars.workloads import THIS_MACHINE, Workload
from meshd.protocol.messages.docker import TUNNEL_MACHINE
from meshd.protocol.messages.proxy import ContainerPort, Registration
from meshd.protocol.snapshot.cluster import RemoteNetwork
from meshd.protocol.snapshot.instances import instance_id
from meshd.protocol.snapshot.tunnels import TunnelGateway, TunnelPermit, Tunnels
from tests.support.builders.compiled import endpoints
from tests.support.builders.control_parts import make_nodes
from tests.support.builders.documents import documents
from tests.support.builders.instances import inventory_of
from tests.support.builders.resources import resource
from tests.support.builders.workloads import DOMAIN, HOST, node_key, register, workload

REVIEWS = f"outbound|9080||{HOST}"
DB = "outbound|9080||db.default.svc.cluster.local"
VIA = RemoteNetwork("tunnel", (("10.0.0.1", 15009),))
AT_HOME = {"address": "192.168.1.10", "tunnel": True}


@pytest.fixture
async def nodes(autojump_clock):
    return make_nodes(trio.current_time)


def gateway(nodes, *open_for, namespace="istio-system", address="10.0.0.1", **fields):
    fields = {"open_tunnels": tuple(each.workload.address for each in open_for), **fields}
    registration = Registration("gateway", address=address, tunnel_port=15009, **fields)
    key = NodeKey(f"spiffe://{DOMAIN}/ns/{namespace}/sa/edge", address)
    return nodes.register(key, Workload(namespace, "edge", address, registration), DOMAIN, 7.0)


def mesh_of(nodes, text):
    return Mesh.of((*workloads.documents(nodes.endpoints), *tunnel_documents(nodes.endpoints), *documents(text)))


def snapshot(nodes, node, text="", flow=None):
    return compile_snapshot(mesh_of(nodes, text), node.scope, flow)


def db(nodes):
    return register(nodes, "db", "db", service="db")


async def test_two_homes_may_have_the_same_address(nodes):
    gateway(nodes, register(nodes, "a", **AT_HOME), register(nodes, "b", **AT_HOME))
    caller = snapshot(nodes, db(nodes))
    first, second = endpoints(caller, REVIEWS)
    assert first.via == second.via == VIA
    assert instance_id(first.host, first.port) != instance_id(second.host, second.port)
    assert not first.is_addressable
    backends = mesh_of(nodes, "").backends[HOST, "default"][0][1]
    assert [first.name in endpoint_names(each) for each in backends] == [True, False]


async def test_callers_use_only_the_gateways_that_have_the_tunnel(nodes):
    home, caller, flow = register(nodes, **AT_HOME), db(nodes), MeshDataflow()
    gateway(nodes, address="10.0.0.2")
    for open_for, expected in (((), []), ((home,), [VIA]), ((), [])):
        gateway(nodes, *open_for)
        assert [each.via for each in endpoints(snapshot(nodes, caller, flow=flow), REVIEWS)] == expected


async def test_a_hot_restart_keeps_the_tunnels_and_renews_the_connections(nodes):
    gateway(nodes, register(nodes, **AT_HOME))
    [before] = endpoints(snapshot(nodes, db(nodes)), REVIEWS)
    gateway(nodes, open_tunnels=None, process="next")
    [after] = endpoints(snapshot(nodes, db(nodes)), REVIEWS)
    assert after.members != before.members


def silence(nodes, node):
    nodes._drop(node.key)
    nodes.silent.note(node, trio.current_time())


async def test_the_sidecar_reports_its_tunnel_to_a_silent_gateway(nodes):
    home, caller = register(nodes, open_tunnels=("10.0.0.1:15009",), **AT_HOME), db(nodes)
    edge = gateway(nodes, home)
    before = [snapshot(nodes, each) for each in (home, caller)]
    silence(nodes, edge)
    assert [snapshot(nodes, each) for each in (home, caller)] == before
    home = register(nodes, **AT_HOME)
    assert not endpoints(snapshot(nodes, caller), REVIEWS)
    assert nodes.tunnels().with_route(home.workload).registration.problem == CLOSED
    assert snapshot(nodes, home).tunnels == before[0].tunnels


@pytest.mark.parametrize(
    ("open_tunnels", "hosts"), [((), {"10.0.0.2"}), (("10.0.0.1:15009",), {"10.0.0.1", "10.0.0.2"})]
)
async def test_another_gateway_replaces_a_silent_one_that_nobody_uses(nodes, open_tunnels, hosts):
    home = register(nodes, open_tunnels=open_tunnels, **AT_HOME)
    silence(nodes, gateway(nodes, home))
    gateway(nodes, home, address="10.0.0.2")
    assert {each.host for each in snapshot(nodes, home).tunnels.gateways} == hosts


async def test_a_silent_sidecar_that_only_calls_keeps_its_permit(nodes):
    home, edge = register(nodes, service="", inbound_port=0, **AT_HOME), gateway(nodes)
    before = snapshot(nodes, edge).tunnels
    silence(nodes, home)
    assert snapshot(nodes, edge).tunnels == before
    nodes.remove(home.key)
    assert not snapshot(nodes, edge).tunnels.permits


MACHINE_LOCAL = ["127.0.0.1", "127.8.9.1", "::1", "0.0.0.0", "::", "::ffff:127.0.0.1", "::ffff:7f00:1", "169.254.7.7", "fe80::7"]  # fmt: skip
EAST_WEST = resource(
    "Gateway",
    "east-west",
    "{selector: {istio: eastwest}, servers: [{port: {number: 15443, name: tls, protocol: TLS}, hosts: ['*'],"
    " tls: {mode: AUTO_PASSTHROUGH}}]}",
    namespace="istio-system",
)


def relay(nodes, kind, machine, **fields):
    fields |= (
        {"address": "10.0.0.1", "tunnel_port": 15009} if kind == "tunnels" else {"labels": (("istio", "eastwest"),)}
    )
    edge = Workload("istio-system", "edge", "edge", Registration("gateway", **fields), machine=machine)
    return nodes.register(NodeKey(f"spiffe://{DOMAIN}/ns/istio-system/sa/edge", "edge"), edge, DOMAIN, 7.0)


def relayed_hosts(nodes, edge, text=""):
    groups = (
        each for each in snapshot(nodes, edge, EAST_WEST + text).endpoints if each.cluster.startswith("outbound_.")
    )
    return {each.host for group in groups for each in group.endpoints}


@pytest.mark.parametrize("kind", ["tunnels", "east-west"])
@pytest.mark.parametrize(
    ("own", "other"), [(THIS_MACHINE, THIS_MACHINE), (THIS_MACHINE, "192.0.2.1"), ("192.0.2.1", THIS_MACHINE), ("", "")]
)
async def test_a_gateway_relays_to_no_local_address_of_another_machine(nodes, kind, own, other):
    edge = relay(nodes, kind, own)
    for number, address in enumerate(["10.0.0.5", *MACHINE_LOCAL]):
        named = attrs.evolve(workload(f"n{number}", address=address), machine=other)
        nodes.register(node_key(f"n{number}"), named, DOMAIN, 7.0)
    assert relayed_hosts(nodes, edge) == {"10.0.0.5", *(MACHINE_LOCAL if own == other != "" else ())}


@pytest.mark.parametrize("kind", ["tunnels", "east-west"])
async def test_a_written_entry_cannot_claim_the_machine_of_the_gateway(nodes, kind):
    db(nodes)
    spec = {"address": "127.0.0.1", "serviceAccount": "db", "labels": {SERVICE_LABEL: "db"}}
    entry = resource("WorkloadEntry", "written", spec, annotations={MACHINE: THIS_MACHINE})
    assert "127.0.0.1" in {each.host for each in endpoints(snapshot(nodes, db(nodes), entry), DB)}
    assert relayed_hosts(nodes, relay(nodes, kind, THIS_MACHINE), entry) == {"10.0.0.5"}


NAMED = resource(
    "ServiceEntry",
    "named",
    "{hosts: [named.test], location: MESH_INTERNAL, resolution: DNS, ports: [{number: 80, name: tcp, protocol: TCP}],"
    " endpoints: [{address: vm.test, serviceAccount: other}]}",
)


@pytest.mark.parametrize("envoy", [False, True])
async def test_envoy_relays_to_no_name(nodes, envoy):
    edge = relay(nodes, "east-west", THIS_MACHINE, envoy=envoy)
    assert relayed_hosts(nodes, edge, NAMED) == (set() if envoy else {"vm.test"})


async def test_a_gateway_has_a_permit_for_each_registered_sidecar(nodes):
    home, edge, flow = register(nodes, **AT_HOME), gateway(nodes), MeshDataflow()
    permit = TunnelPermit(home.workload.address, f"spiffe://{DOMAIN}/ns/default/sa/reviews", "n1", (15006,))
    assert snapshot(nodes, edge, flow=flow).tunnels.permits == (permit,)
    nodes.remove(home.key)
    assert snapshot(nodes, edge, flow=flow).tunnels == Tunnels()
    register(nodes, service="", inbound_port=0, **AT_HOME)
    assert snapshot(nodes, edge, flow=flow).tunnels.permits == (attrs.evolve(permit, ports=()),)


async def test_another_identity_cannot_have_the_same_address(nodes):
    assert workload(tunnel=True).address != workload(account="other", tunnel=True).address


async def test_the_gateway_of_a_team_takes_no_tunnels(nodes):
    home = register(nodes, **AT_HOME)
    team = gateway(nodes, home, namespace="team")
    assert snapshot(nodes, team).tunnels is None
    assert snapshot(nodes, home).tunnels == Tunnels()
    assert not endpoints(snapshot(nodes, db(nodes)), REVIEWS)


async def test_written_resources_cannot_describe_tunnels(nodes):
    text = resource("ConfigMap", "meshd-tunnels", "{}", namespace="meshd-system").replace("spec", "data")
    entry = attrs.evolve(workloads.documents([workload()])[0], origin=documents(text)[0].origin)
    entry = attrs.evolve(entry, annotations=type(entry.annotations)({TUNNEL_ROUTE: "no JSON"}))
    assert Mesh.of((*documents(text), entry)).tunnels is None


OUTSIDE = resource(
    "ServiceEntry",
    "outside",
    "{hosts: [example.test], resolution: STATIC, ports: [{number: 80, name: http, protocol: HTTP}],"
    " endpoints: [{address: 192.0.2.1, serviceAccount: other}]}",
)


async def test_the_calls_of_the_sidecar_take_the_tunnel_only_to_the_mesh(nodes):
    home, _, edge = register(nodes, **AT_HOME), db(nodes), gateway(nodes, tunnel_host="vps.example.com")
    own = snapshot(nodes, home, OUTSIDE)
    identity = f"spiffe://{DOMAIN}/ns/istio-system/sa/edge"
    assert own.tunnels == Tunnels((TunnelGateway(identity, "vps.example.com", 15009, "10.0.0.1", 15009, "10.0.0.1"),))
    assert [(each.host, each.via) for each in endpoints(own, DB)] == [("10.0.0.5", VIA)]
    assert [each.via for each in endpoints(own, "outbound|80||example.test")] == [None]
    relayed = [each for each in snapshot(nodes, edge, OUTSIDE).endpoints if each.cluster.startswith("outbound_.")]
    assert {each.host for group in relayed for each in group.endpoints} == {"10.0.0.5"}


async def test_the_containers_of_one_machine_call_each_other_directly(nodes):
    def container(name, machine):
        fields = {"ports": (ContainerPort(9080),), "labels": ((TUNNEL_MACHINE, machine),)}
        return register(nodes, name, app_port=0, address=f"172.18.0.{len(nodes) + 2}", tunnel=True, **fields)

    first, second = container("a", "home"), container("b", "office")
    gateway(nodes, first, second)
    seen = {each.host: each.via for each in endpoints(snapshot(nodes, first), REVIEWS)}
    assert seen == {"172.18.0.2": None, second.workload.address: VIA}
    # A container without a tunnel is the last choice only for its own machine.
    gateway(nodes)
    assert [each.host for each in endpoints(snapshot(nodes, first), REVIEWS)] == ["172.18.0.2"]


@pytest.mark.parametrize(
    ("kind", "spec", "is_blocked"),
    [
        ("PeerAuthentication", "{mtls: {mode: DISABLE}}", True),
        ("PeerAuthentication", "{mtls: {mode: STRICT}}", False),
        ("DestinationRule", "{host: reviews, trafficPolicy: {tls: {mode: DISABLE}}}", True),
        ("DestinationRule", "{host: reviews, trafficPolicy: {tls: {mode: ISTIO_MUTUAL, sni: a.test}}}", True),
        ("DestinationRule", "{host: reviews, trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}}", False),
        ("DestinationRule", "{host: db, trafficPolicy: {tls: {mode: DISABLE}}}", False),
    ],
)
async def test_check_names_the_settings_that_cannot_pass_a_tunnel(nodes, kind, spec, is_blocked):
    gateway(nodes, register(nodes, **AT_HOME))
    db(nodes)
    lines = check_tunnels(mesh_of(nodes, resource(kind, "rule", spec)))
    assert [line.details for line in lines] == [(HOST,)] * is_blocked


async def test_other_proxies_keep_their_snapshots(nodes):
    caller = db(nodes)
    before = snapshot(nodes, caller)
    gateway(nodes, register(nodes, service="", **AT_HOME))
    assert snapshot(nodes, caller).version == before.version


async def test_an_instance_is_ready_only_while_its_tunnel_works(nodes, autojump_clock):
    inventory = inventory_of(nodes, CallReports(), trio.current_time)

    def state():
        [instance], [row] = inventory.of(HOST), [each for each in nodes.rows(lambda _: "") if each.name == "n1"]
        return instance.state, instance.reason, row.healthy

    await trio.sleep(1)
    home = register(nodes, **AT_HOME)
    assert state() == (State.FAILED, NO_GATEWAY, False)
    gateway(nodes)
    assert state() == (State.STARTING, CLOSED, False)
    gateway(nodes, home)
    assert state() == (State.SERVING, "", True)
    home.start_deadline = 0
    gateway(nodes)
    assert state() == (State.FAILED, CLOSED, False)


async def test_tunnels_are_known_after_a_restart_and_at_other_control_planes(nodes, tmp_path):
    home = register(nodes, **AT_HOME)
    edge = gateway(nodes, home)
    NodeFile(tmp_path / "nodes.json", nodes)._prepare_save()()
    restarted, other = make_nodes(trio.current_time), make_nodes(trio.current_time)
    NodeFile(tmp_path / "nodes.json", restarted).load()
    other.set_remote({home.key: home}, [home.key])
    gateway(other, home)
    for each in (restarted, other):
        assert [snapshot(each, node) for node in (home, edge)] == [snapshot(nodes, node) for node in (home, edge)]


async def test_one_identity_cannot_take_all_tunnels(nodes, monkeypatch):
    monkeypatch.setattr(proxies, "MAX_TUNNELS", 9)
    for number in range(8):
        register(nodes, f"n{number}", **AT_HOME)
    with pytest.raises(TooManyNodes, match="tunnels"):
        register(nodes, "n8", **AT_HOME)
    register(nodes, "n0", **AT_HOME)
    register(nodes, "n8", "other", **AT_HOME)


async def test_two_homes_with_the_same_hostname_are_reported(nodes, autojump_clock):
    for number in range(int(MAX_OVERLAP_TIME) + 4):
        nodes.register(node_key(), workload(**AT_HOME), DOMAIN, 7.0, connection=f"192.0.2.{number % 2}:4000")
        await trio.sleep(1)
    assert nodes.duplicates


@pytest.mark.parametrize(
    ("process_at", "is_reported"),
    [(lambda second: second % 2, True), (lambda _: 0, False), (lambda second: second > 8 or second % 2 == 1, False)],
    ids=["two machines", "two connections of one proxy", "a hot restart"],
)
async def test_two_machines_behind_one_nat_are_reported(nodes, autojump_clock, process_at, is_reported):
    for second in range(int(MAX_OVERLAP_TIME) + 4):
        sender = {"connection": f"192.0.2.1:400{second % 2}", "process": b"%d" % process_at(second)}
        nodes.register(node_key(), workload(**AT_HOME), DOMAIN, 7.0, **sender)
        await trio.sleep(1)
    findings = duplicate_name_findings(nodes.duplicates)
    assert ["at 192.0.2.1:4000 and 192.0.2.1:4001." in each.message for each in findings] == [True] * is_reported
