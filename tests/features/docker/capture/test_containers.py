"""What the labels of a container mean."""

from __future__ import annotations

import math

import attrs
import pytest

from meshd.errors import ConfigError
from meshd.features.docker.capture.containers import (
    COMPOSE_NUMBER,
    COMPOSE_PROJECT,
    COMPOSE_REPLACE,
    ICC_OPTION,
    INJECT,
    Bridge,
    Container,
    _is_selectable,
    _set_fields,
    closed_ports,
    docker_names,
    has_rollout_label,
    is_closed_network,
    is_labelled,
    is_owner,
    is_successor,
    name_of,
    workload_of,
)
from meshd.features.docker.capture.engine import refusal_of
from meshd.protocol.messages.docker import ALL_PERMISSIVE, permissive_ports

COMPOSE = {"com.docker.compose.project": "My_Shop", "com.docker.compose.service": "web_app"}


def container(labels=(), **others):
    return Container(id="1", name="my_shop-web_app-1", labels=COMPOSE | dict(labels), **others)


def test_the_names_are_those_of_compose_unless_labels_change_them():
    workload = workload_of(container({"version": "v2", "description": "not a value of a selector"}))
    assert (workload.host, workload.service_account) == ("web-app.my-shop.svc.cluster.local", "web-app")
    assert workload.labels == (("version", "v2"),)
    named = workload_of(container({f"meshd.dev/{each}": each for each in ("service", "namespace", "service-account")}))
    assert (named.host, named.service_account) == ("service.namespace.svc.cluster.local", "service-account")
    assert workload_of(Container(id="1", name="eager_bell")).host == "eager-bell.default.svc.cluster.local"


def test_the_ports_are_the_exposed_and_the_listening_ones_unless_a_label_lists_them():
    exposed = container({"traffic.sidecar.istio.io/excludeInboundPorts": "9100,514"})
    exposed = attrs.evolve(exposed, exposed=("514/udp", "53/udp", "8080/tcp", "9100/tcp"))
    assert workload_of(exposed).with_listening({80, 8080, 9100, 15006, 40000}) == ((8080, ""), (80, ""))
    assert closed_ports(exposed, workload_of(exposed)) == ()
    assert closed_ports(attrs.evolve(exposed, bound=exposed.exposed), workload_of(exposed)) == ("53/udp",)
    listed = workload_of(container({"meshd.dev/ports": "9090/GRPC, 25"}, exposed=("80/tcp",)))
    assert listed.with_listening({80}) == ((9090, "grpc"), (25, ""))


def test_the_outsiders_of_a_bridge_are_the_machine_and_the_containers_without_a_sidecar():
    ranges = [{"Subnet": "172.18.0.0/16"}, {"Subnet": "fd00::/64", "Gateway": "fd00::9/64"}]
    plain = {"NetworkSettings": {"Networks": {"back": {"IPAddress": "172.18.0.5"}, "web": {"IPAddress": "172.19.0.5"}}}}
    plain |= {"Names": ["/Cache-1"], "Labels": COMPOSE}
    bridge = Bridge.of({"Name": "back", "Id": "0123456789abcdef", "IPAM": {"Config": ranges}}, [plain])
    assert bridge == Bridge(
        id="0123456789abcdef",
        interface="br-0123456789ab",
        labels={},
        subnets=("172.18.0.0/16", "fd00::/64"),
        gateways=("172.18.0.1", "fd00::9"),
        outsiders=("172.18.0.1", "fd00::9", "172.18.0.5"),
        outsider_names=frozenset({"cache-1", "web_app"}),
    )


def test_a_container_of_compose_run_gets_no_requests():
    labels = {"com.docker.compose.oneoff": "True", "meshd.dev/host": "shop.example.com"}
    workload = workload_of(container(labels, exposed=("80/tcp",)))
    assert (workload.with_listening({80}), workload.sites) == ((), ())


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (container(network_mode="host"), "no network of its own"),
        (container(network_mode="container:2"), "no network of its own"),
        (container(network_mode="none"), "no network of its own"),
        (container({"meshd.dev/ports": ",".join(map(str, range(1, 300)))}), "too many"),
        (container(user="65523"), "like its sidecar"),
        (container(user="65523:1"), "like its sidecar"),
        (container(runtime="runsc"), "bypasses a sidecar"),
        (container({"meshd.dev/permissive-ports": "90-80"}), "not a port"),
        (container({"meshd.dev/permissive-ports": "0-80"}), "not a port"),
        (container({"meshd.dev/permissive-ports": "65535-65536"}), "not a port"),
        (container({"meshd.dev/permissive-ports": "1-128,443"}), "too many"),
        (container({"traffic.sidecar.istio.io/excludeInboundPorts": "1-129"}), "too large"),
        (container(exposed=("15001/tcp",)), "reserved"),
        (container({"meshd.dev/service": "a.b"}), "not a valid name"),
        (container({"meshd.dev/ports": "80/htpp"}), "not a protocol"),
        (container({"traffic.sidecar.istio.io/excludeOutboundPorts": "80 -j ACCEPT"}), "not a port"),
        (container({"meshd.dev/host": "shop.example.com:8080"}), "meshd.dev/host: .* has a port"),
        (container({f"label-{number}": "x" for number in range(65)}), "the limit is 64"),
    ],
)
def test_a_mistake_is_refused(wrong, message):
    with pytest.raises(ConfigError, match=message):
        workload_of(wrong)


def test_a_typing_error_in_the_label_does_not_leave_a_container_open():
    values = ("true", "ture", "", "False", "no")
    assert [is_labelled({"sidecar.istio.io/inject": each}) for each in values] == [True, True, True, False, False]
    assert not is_labelled({})


@pytest.mark.parametrize(("project", "owner"), [("old", "old"), ("new", "new"), ("other", "old"), ("", "old")])
def test_each_container_has_one_agent(project, owner):
    assert [each for each in ("old", "new") if is_owner(project, ["old", "new"], each)] == [owner]


def test_engines_that_cannot_be_captured_are_refused():
    assert not refusal_of({"ApiVersion": "1.41"}, {"SecurityOptions": ["name=seccomp,profile=builtin"]})
    assert not refusal_of({"ApiVersion": "1.52"}, {"SecurityOptions": None})
    assert "too old" in refusal_of({"ApiVersion": "1.9", "Version": "0.8"}, {})
    assert "rootless" in refusal_of({"ApiVersion": "1.44"}, {"SecurityOptions": ["name=rootless"]})
    assert "Podman" in refusal_of({"ApiVersion": "1.41", "Components": [{"Name": "Podman Engine"}]}, {})


def test_the_response_of_the_engine():
    state = {"Pid": 7, "Running": True, "StartedAt": "now"}
    plain = {"Id": "1", "Name": "/db", "Image": "", "State": state, "Config": {}, "HostConfig": {}}
    least = Container(id="1", name="db", pid=7, started_at="now")
    assert (Container.of(plain), least.run) == (least, "1 now")
    assert not any(
        Container.of(plain | {"State": state | each}).pid for each in ({"Running": False}, {"Restarting": True})
    )
    assert Container.of(plain | {"State": state | {"Paused": True}}).health == "paused"
    state["Health"] = {"Status": "healthy"}
    plain["Config"] = {"Labels": COMPOSE, "User": "1337", "ExposedPorts": {"80/tcp": {}}, "Hostname": "a", "Image": "b"}
    plain["Config"] |= {"StopSignal": "9", "StopTimeout": -1}
    plain["HostConfig"] = {"NetworkMode": "host", "VolumesFrom": ["web"], "RestartPolicy": {"Name": "always"}}
    plain["Mounts"] = [{"Destination": "/a", "Source": "/b"}]
    plain["NetworkSettings"] = {
        "Networks": {"back": {"IPAddress": "10.0.0.1", "GlobalIPv6Address": "fd00::1", "EndpointID": "e"}},
        "Ports": {"1/tcp": None, "2/tcp": [{"HostIp": "127.0.0.1"}], "3/tcp": [{"HostIp": "::1"}, {"HostIp": "::"}]},
    }
    plain["NetworkSettings"]["Ports"]["4/tcp"] = [{"HostIp": "0.0.0.0"}]
    found = Container.of(plain)
    assert found.published_ipv6 == (3,)
    assert (found.labels, found.user, found.network_mode, found.volumes_from) == (COMPOSE, "1337", "host", ("web",))
    assert (found.exposed, found.published, found.endpoints, found.has_ipv6) == (("80/tcp",), (3, 4), {"e"}, True)
    assert (found.hostname, found.image_name, found.mounts, found.health) == ("a", "b", {"/a": "/b"}, "healthy")
    assert (found.starts_at_boot, found.stop_signal, found.stop_timeout, least.has_ipv6) == (True, "9", math.inf, False)


def test_each_label_excludes_only_its_direction_and_a_site_gets_no_private_port():
    labels = {
        f"traffic.sidecar.istio.io/exclude{name}Ports": port for name, port in (("Inbound", "1"), ("Outbound", "2"))
    }
    workload = workload_of(container(labels | {"meshd.dev/host": "a.test"}, exposed=("22/tcp", "8080/tcp")))
    assert (workload.excluded_inbound, workload.excluded_outbound, workload.labels) == ((1,), (2,), ())
    for change, ports in (({}, [8080, 80, 22]), ({"sites": ()}, [22, 8080, 80]), ({"finds_ports": False}, [22, 8080])):
        assert [each.number for each in attrs.evolve(workload, **change).with_listening({80})] == ports


def test_a_project_without_an_agent_is_served_and_a_bridge_can_have_any_name():
    assert (is_owner("a", [], "b"), is_owner("a", ["b"], None), is_owner("b", ["b"], None)) == (True, True, False)
    network = {"Name": "a", "Id": "1", "Options": {"com.docker.network.bridge.name": "lan", ICC_OPTION: "False"}}
    bridge = Bridge.of(network | {"IPAM": {"Config": [{}, {"Subnet": "10.0.0.1/8"}]}}, [])
    assert (bridge.interface, bridge.is_closed) == ("lan", True)
    assert [name_of({"Id": "1", "Names": each}) for each in (None, ["/web/link", "/db"])] == ["1", "db"]


def described(config=(), host=(), network=()):
    plain = {"Id": "1", "Name": "/db", "Image": "", "State": {"Pid": 7, "Running": True, "StartedAt": "now"}}
    return Container.of(plain | {"Config": dict(config), "HostConfig": dict(host), "NetworkSettings": dict(network)})


def test_null_means_that_a_field_is_not_set():
    assert described({"Labels": None, "ExposedPorts": None}, {"Links": None}, {"Ports": None}) == described()


def test_a_successor_replaces_only_its_own_instance():
    labels = COMPOSE | {COMPOSE_REPLACE: "1"}
    others = COMPOSE, labels | {COMPOSE_PROJECT: "blog"}, labels | {COMPOSE_NUMBER: "2"}
    assert [is_successor(each, container()) for each in (labels, *others)] == [True, False, False, False]


def test_a_port_without_a_protocol_is_tcp():
    ports = {"8080": None, "9000-9001": None, "53/UDP": [{"HostIp": "127.0.0.1"}], "0": None, "54/udp": None}
    found = described({"ExposedPorts": ports}, network={"Ports": ports})
    assert [each.number for each in workload_of(found).ports] == [8080, 9000, 9001]
    assert closed_ports(found, workload_of(found)) == ("53/udp",)


def test_an_exclusion_for_udp_keeps_tcp_in_the_mesh():
    labels = {"traffic.sidecar.istio.io/excludeInboundPorts": "53/udp, 10000-20000/UDP, 21-22"}
    dns = container(labels, exposed=("53/tcp",), bound=("53/udp", "20000/udp", "22/udp", "22/sctp"))
    workload = workload_of(dns)
    assert (workload.ports, workload.excluded_inbound) == (((53, ""),), (21, 22))
    assert closed_ports(dns, workload) == ("22/sctp",)


def test_the_proxy_gets_the_permissive_ports_as_labels():
    labels = {"meshd.dev/permissive-ports": "80, 8000-8001", "meshd.dev/permissive-ports.22-22": "true"}
    assert permissive_ports(workload_of(container(labels)).labels) == {80, 8000, 8001}


def test_a_star_makes_all_ports_permissive():
    assert workload_of(container({"meshd.dev/permissive-ports": " * "})).labels == (ALL_PERMISSIVE,)


def test_the_settings_for_names_and_routes():
    endpoint = {"Aliases": ["API"], "Links": ["shop-db-1:Base"], "IPAMConfig": {"LinkLocalIPs": ["169.254.8.8"]}}
    host = {"Links": ["/cache:/db/redis"], "Runtime": "runc", "Sysctls": {"net.ipv4.ip_forward": "1"}}
    found = described(host=host, network={"Networks": {"back": endpoint}})
    assert (found.aliases, found.links) == ({"back": ("api",)}, {"base", "redis"})
    assert (found.link_local_addresses, found.runtime, found.is_router) == (("169.254.8.8",), "runc", True)


@pytest.mark.parametrize(
    ("links", "aliases", "network", "outsiders", "expected"),
    [
        ({"base"}, ("cache", "reader"), "front", {"db"}, ()),
        ({"db"}, (), "front", set(), ("db",)),
        (set(), ("db",), "front", set(), ("db",)),
        (set(), (), "back", {"db"}, ("db",)),
        (set(), (), "back", set(), ()),
    ],
)
def test_docker_answers_if_the_name_of_a_service_means_another_container(links, aliases, network, outsiders, expected):
    caller = container(networks={"front": ()}, links=links)
    db = container({"com.docker.compose.service": "db"}, networks={network: ()}, aliases={network: ("db",)})
    cache = container({"com.docker.compose.service": "cache"}, networks={"front": ()}, aliases={"front": aliases})
    bridge = Bridge(interface="br-1", labels={}, subnets=(), outsiders=(), outsider_names=outsiders)
    assert docker_names(caller, [(each, workload_of(each)) for each in (db, cache)], [bridge]) == expected


@pytest.mark.parametrize(("value", "closed"), [("False", True), ("f", True), ("0", True), ("true", False), ("", False)])
def test_each_spelling_of_false_closes_a_network(value, closed):
    assert is_closed_network({ICC_OPTION: value}) == closed


def test_empty_fields_of_the_engine_count_as_missing():
    assert _set_fields({"a": None, "b": "", "c": 0}) == {"c": 0}


def test_the_label_for_injection_is_not_a_label_of_the_workload():
    assert [_is_selectable(each, "true") for each in (INJECT, "app")] == [False, True]


@pytest.mark.parametrize("value", ["False", "no", "off", "true", "typo"])
def test_only_a_clear_no_asks_for_no_rollout(value):
    assert has_rollout_label({"meshd.dev/rollout": value}) == (value in ("true", "typo"))


def test_the_label_with_a_password_is_not_registered():
    assert not _is_selectable("meshd.dev/password", "secret")
