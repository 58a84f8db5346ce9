from __future__ import annotations

import copy
import re

import pytest
import yaml

from meshd.capture.docker.containers import (
    EXCLUDED_INBOUND,
    EXCLUDED_OUTBOUND,
    ICC_OPTION,
    INJECT,
    OPENED_BY_AGENT,
    ROLE,
    SERVICE,
    Container,
    workload_of,
)
from meshd.errors import ConfigError
from meshd.protocol.messages.docker import MAX_PERMISSIVE_PORTS, PERMISSIVE_PORTS
from tests.app.compose.projects import override_of, values_of
from tests.support.system.pages import example

CLOSED = {"driver_opts": {ICC_OPTION: "false"}, "labels": {OPENED_BY_AGENT: "true"}}
SERVICES = {
    "dns": {"ports": ["53:53", "53:53/udp", "127.0.0.1:8080:80"], "labels": {EXCLUDED_INBOUND: "9000, 54/udp"}},
    "a_b": {"environment": {"STATSD_HOST": "a-b", "PASSWORD": "hunter2"}, "networks": ["back", "shared"]},
    "a-b": {"profiles": ["metrics"], "networks": ["back"]},
    "job": {"restart": "no", "command": "migrate hunter2", "labels": {"token": "hunter2"}},
    "vpn": {"devices": ["/dev/net/tun"]},
    "helper": {"network_mode": "service:dns", "expose": ["67/udp"]},
    "x" * 70: {"network_mode": "bridge"},
}
NETWORKS = {"back": {"internal": True}, "shared": {"external": True, "name": "hunter2"}}


def applied(override, **project):
    """The project as Compose prints it with this override."""
    project = copy.deepcopy(project)
    for section, entries in yaml.safe_load(override.text).items():
        for name, entry in entries.items():
            for field, values in entry.items():
                project[section].setdefault(name, {}).setdefault(field, {}).update(values)
    return project


def test_the_example_of_the_manual():
    page = "reference/compose-override.md"
    project = yaml.safe_load(example(page, "image: example/shop"))
    assert override_of(**project).text == example(page, "has printed it")


def test_the_agent_accepts_the_labels_and_keeps_the_services_apart():
    override = override_of(SERVICES, networks=NETWORKS)
    workloads = {
        name: workload_of(Container(id="", name=name, labels=each["labels"]))
        for name, each in yaml.safe_load(override.text)["services"].items()
    }
    assert workloads.keys() == SERVICES.keys() - {"vpn", "helper"}
    assert len({each.service for each in workloads.values()}) == len(workloads)
    assert workloads["dns"].excluded_inbound == (9000,)
    assert workloads["dns"].udp_inbound == (range(53, 55), range(67, 68))
    assert values_of(PERMISSIVE_PORTS, SERVICES) == {"dns": "53,80"}
    assert "stays open until the agent runs" in override.text
    assert "9000: the project already has it" in override.text
    assert "hunter2" not in repr(override)


def test_each_exception_has_a_comment():
    lines = override_of(SERVICES, networks=NETWORKS).text.splitlines()
    labels = (PERMISSIVE_PORTS, EXCLUDED_INBOUND, EXCLUDED_OUTBOUND, SERVICE)
    before = [lines[index - 1] for index, each in enumerate(lines) if each.strip().startswith(labels)]
    assert len(before) == 6
    assert all(each.strip().startswith("# ") for each in before)


def test_a_project_with_its_override_gives_the_same_file():
    first = override_of(SERVICES, networks=NETWORKS)
    assert override_of(**applied(first, services=SERVICES, networks=NETWORKS)) == first


def test_an_update_changes_only_the_changed_services():
    def blocks(services):
        return set(re.findall(r"^  \S.*\n(?:    .*\n)*", override_of(services).text, re.MULTILINE))

    updated = dict(reversed(SERVICES.items())) | {"new": {"ports": ["9:9/udp"], "expose": ["8/udp"]}}
    del updated["job"]
    assert sorted(each.split()[0] for each in blocks(SERVICES) ^ blocks(updated)) == ["job:", "new:"]


@pytest.mark.parametrize(
    ("service", "reason"),
    [
        ({"network_mode": "host", "ports": [80]}, "the network of the machine"),
        ({"network_mode": "none"}, "no network"),
        ({"network_mode": "container:other"}, "outside this project"),
        ({"network_mode": "container:other", "depends_on": ["b"]}, "outside this project"),
        ({"network_mode": "service:a"}, "outside this project"),
        ({"labels": {INJECT: False}}, "says so"),
        ({"provider": {"type": "model"}}, "no container"),
        ({"runtime": "runsc"}, "runtime"),
        ({"sysctls": ["net.ipv4.conf.all.src_valid_mark=1"]}, "VPN"),
        ({"image": "example/openvpn", "cap_add": ["net_admin"]}, "VPN"),
        ({"image": "example/ipsec-vpn", "privileged": True}, "VPN"),
        ({"ports": ["14990-15000"]}, "15000 to 15090"),
    ],
)
def test_a_service_that_cannot_have_a_sidecar_stays_outside_with_a_reason(service, reason):
    override = override_of({"a": service, "b": {"network_mode": "service:a"}})
    assert yaml.safe_load(override.text) == {"services": {}}
    assert [each.split(":")[0] for each in override.warnings] == [
        "a stays outside the mesh",
        "b stays outside the mesh",
    ]
    assert reason in override.warnings[0]
    assert f"# {override.warnings[0]}" in override.text


@pytest.mark.parametrize(
    "service",
    [
        {"devices": ["/dev/net/tun"], "labels": {INJECT: "true"}},
        {"ports": ["15001/udp", 15091]},
        {"ports": [15002], "labels": {INJECT: "true"}},
        {"image": "example/dhcp", "cap_add": ["NET_ADMIN"]},
        {"image": "example/vpn-console", "sysctls": {"net.ipv4.ip_forward": 0}},
    ],
)
def test_a_service_that_only_resembles_an_unsupported_one_gets_the_label(service):
    assert values_of(INJECT, {"a": service}) == {"a": "true"}


def test_the_owner_of_a_shared_network_gets_the_exceptions():
    services = {
        "a": {"network_mode": "service:b", "environment": {"NTP_SERVER": "time.example.com"}},
        "b": {"network_mode": "container:box"},
        "c": {"container_name": "box"},
    }
    assert values_of(INJECT, services) == {"c": "true"}
    assert values_of(EXCLUDED_OUTBOUND, services) == {"c": "123/udp"}
    assert "# a uses the network of c" in override_of(services).text
    assert override_of(services).warnings == ()


def test_too_many_published_ports_stay_closed():
    services = {"a": {"ports": [f"1-{MAX_PERMISSIVE_PORTS}"]}, "b": {"ports": [f"1-{MAX_PERMISSIVE_PORTS}", 8080]}}
    assert values_of(PERMISSIVE_PORTS, services) == {"a": f"1-{MAX_PERMISSIVE_PORTS}"}
    assert "# It publishes more" in override_of(services).text
    (warning,) = override_of(services).warnings
    assert re.match("b publishes more .* PeerAuthentication", warning)


@pytest.mark.parametrize(
    ("network", "reason"),
    [
        (None, ""),
        ({"internal": True, "driver": "bridge", "driver_opts": {ICC_OPTION: "true"}}, ""),
        ({"labels": CLOSED["labels"]}, ""),
        (CLOSED, ""),
        ({"external": {"name": "old"}}, "it is external"),
        ({"driver": "macvlan"}, "only a bridge"),
        ({"driver_opts": {ICC_OPTION: "false"}}, "must not open it"),
        (CLOSED | {"driver_opts": {ICC_OPTION: "true"}}, "keeps it open"),
    ],
)
def test_networks_are_closed_where_that_is_possible(network, reason):
    services = {"a": {"networks": ["net"]}, "b": {"networks": ["other"], "labels": {INJECT: "false"}}}
    text = override_of(services, networks={"net": network, "other": None}).text
    assert yaml.safe_load(text).get("networks", {}) == ({} if reason else {"net": CLOSED})
    assert reason in text


def test_a_project_that_includes_the_mesh_waits_for_it():
    services = {"mesh": {"labels": {ROLE: "control"}, "ports": [15012]}, "mesh-ready": {}, "a": {}}
    override = override_of(services)
    assert yaml.safe_load(override.text)["services"] == {
        "a": {"labels": {INJECT: "true"}, "depends_on": ["mesh-ready"]}
    }
    assert override.warnings == ()


@pytest.mark.parametrize(("version", "expected"), [("2.1", "2.1"), (3, "3"), ('3"\nx: y', None)])
def test_the_version_of_an_old_file_is_repeated(version, expected):
    assert yaml.safe_load(override_of({"a": {}}, version=version).text).get("version") == expected


@pytest.mark.parametrize("name", ["no", "1e3", "null", "a.b", "${A}'\"\\", "a\nb: c #", "a\u2028b\x85\x7f\x1b", "é😀"])
def test_names_stay_text(name):
    sender = {"networks": [name], "environment": {name: "udp://a.example:1"}}
    override = override_of({name: sender, f"{name}2": {"network_mode": "host"}})
    plain = yaml.safe_load(override.text)
    assert {key: list(each) for key, each in plain.items()} == {"services": [name], "networks": [name]}
    assert plain["services"][name]["labels"].keys() - {SERVICE} == {INJECT, EXCLUDED_OUTBOUND}
    assert "$" not in str(plain["services"][name])
    assert all(each.isprintable() for each in (*override.text.split("\n"), *override.warnings))


def test_an_invalid_label_is_not_repeated():
    with pytest.raises(ConfigError, match=f"services.a.labels.{PERMISSIVE_PORTS}: expected ports"):
        override_of({"a": {"ports": [80], "labels": {PERMISSIVE_PORTS: '$A"'}}})


def test_published_udp_opens_no_tcp_port():
    services = {"a": {"ports": ["1000-2000/udp", 80]}}
    assert [values_of(each, services)["a"] for each in (PERMISSIVE_PORTS, EXCLUDED_INBOUND)] == ["80", "1000-2000/udp"]


def test_a_star_excludes_no_port():
    with pytest.raises(ConfigError, match="expected ports"):
        override_of({"a": {"expose": ["9/udp"], "labels": {EXCLUDED_INBOUND: "*"}}})


def test_only_a_service_without_a_usable_name_gets_another_identity():
    services = {"a-b": {}, "a_b": {}, "a.b": {"labels": {SERVICE: "own"}}, "c_d": {}, "_": {}}
    assert {name: each[:-8] for name, each in values_of(SERVICE, services).items()} == {"a_b": "a-b-", "_": "service-"}
