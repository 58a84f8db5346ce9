"""What the labels of a container mean."""

from __future__ import annotations

import attrs
import pytest

from meshd.app.docker.containers import Bridge, Container, closed_ports, is_labelled, is_owner, workload_of
from meshd.app.docker.engine import refusal_of
from meshd.errors import ConfigError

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
    assert closed_ports(exposed, workload_of(exposed)) == ("53/udp",)
    listed = workload_of(container({"meshd.dev/ports": "9090/GRPC, 25"}, exposed=("80/tcp",)))
    assert listed.with_listening({80}) == ((9090, "grpc"), (25, ""))


def test_the_outsiders_of_a_bridge_are_the_machine_and_the_containers_without_a_sidecar():
    ranges = [{"Subnet": "172.18.0.0/16"}, {"Subnet": "fd00::/64", "Gateway": "fd00::9/64"}]
    plain = {"NetworkSettings": {"Networks": {"back": {"IPAddress": "172.18.0.5"}, "web": {"IPAddress": "172.19.0.5"}}}}
    bridge = Bridge.of({"Name": "back", "Id": "0123456789abcdef", "IPAM": {"Config": ranges}}, [plain])
    assert bridge == Bridge(
        id="0123456789abcdef",
        interface="br-0123456789ab",
        labels={},
        subnets=("172.18.0.0/16", "fd00::/64"),
        outsiders=("172.18.0.1", "fd00::9", "172.18.0.5"),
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
        (container(user="1337:1"), "like its sidecar"),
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
