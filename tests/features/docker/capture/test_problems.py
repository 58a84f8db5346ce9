"""What ``meshd check`` says about a Docker machine."""

from __future__ import annotations

import re
from contextlib import nullcontext

import attrs
import pytest

from meshd.errors import ConfigError
from meshd.features.docker.capture import problems
from meshd.features.docker.capture.containers import (
    COMPOSE_DEPENDENCIES,
    COMPOSE_PROJECT,
    HOST,
    INJECT,
    INTERCEPTION_MODE,
    KNOWN_LABELS,
    PORTS,
    workload_of,
)
from meshd.features.docker.capture.messages import Policies
from meshd.features.docker.capture.plan import Failure, Plan, make_plan
from meshd.features.docker.capture.problems import MachineState
from meshd.features.docker.capture.rules import NftFeatures
from meshd.protocol.messages.docker import BEHIND_PASSWORD
from tests.support.builders.containers import LABELLED, container, state_of
from tests.support.builders.scopes import HASH
from tests.support.features import needs_features

MACHINE = MachineState(features=NftFeatures(has_owners=True))
WAITING = {**LABELLED, COMPOSE_DEPENDENCIES: "db:service_started:false,mesh-ready:service_started:false"}


def says(found, expected):
    text = "".join(found)
    return expected in text if expected else not text


@pytest.mark.parametrize(
    ("fields", "machine", "expected"),
    [
        ({}, {}, ""),
        ({"network": "back"}, {}, "docker compose down"),
        ({"network": "back", "labels": WAITING}, {}, ""),
        ({"network": "back", "labels": {INJECT: "true", COMPOSE_PROJECT: "blog"}}, {}, ""),
        ({"network": "back", "labels": WAITING, "starts_at_boot": True}, {}, "the network back is open"),
        ({"network": "lan"}, {}, "use a bridge"),
        ({}, {"filters_ipv4": False}, "bridge-nf-call-iptables=1"),
        ({}, {"features": None}, "install nftables"),
        ({}, {"features": NftFeatures()}, "nft flush ruleset"),
    ],
)
def test_each_gap_has_a_warning(fields, machine, expected):
    state = state_of(container("db", **fields))
    assert says(problems.find_gaps(state, make_plan(state), attrs.evolve(MACHINE, **machine)), expected)


PUBLISHED = {"published": (25,), "bound": ("25/tcp",)}


@pytest.mark.parametrize(
    ("fields", "has_ipv6", "policy", "expected"),
    [
        ({"starts_at_boot": True}, False, {"allows_egress": False}, "calls to the outside"),
        ({**PUBLISHED, "starts_at_boot": True}, False, {"checks_callers": True}, "published port 25 is open"),
        ({**PUBLISHED, "labels": WAITING, "published_ipv6": (25,)}, True, {"checks_callers": True}, "0.0.0.0:25:25"),
        ({**PUBLISHED, "labels": WAITING, "published_ipv6": (25,)}, False, {"checks_callers": True}, ""),
        ({**PUBLISHED, "labels": WAITING}, True, {"checks_callers": True}, ""),
    ],
)
def test_a_way_past_the_sidecar_is_a_warning_only_with_a_policy(fields, has_ipv6, policy, expected):
    state = state_of(container("mail", **fields))
    for policies in (Policies(), Policies(**policy)):
        notes = list(problems.find_notes(state, make_plan(state), MachineState(has_ipv6=has_ipv6), {"mail": policies}))
        assert says((each.text for each in notes), expected)
        assert says((each.text for each in notes if each.is_warning), expected if policies != Policies() else "")


@pytest.mark.parametrize(
    ("labels", "policies", "expected"),
    [
        ({}, Policies(), ""),
        ({}, Policies(is_strict=True), "port 25: add it to the label meshd.dev/permissive-ports"),
        ({}, Policies(is_strict=True, exceptions=(25,)), ""),
        ({"meshd.dev/permissive-ports": "25"}, Policies(exceptions=(25,)), "portLevelMtls"),
        ({"traffic.sidecar.istio.io/excludeInboundPorts": "25"}, Policies(is_strict=True), ""),
    ],
)
def test_a_published_port_that_refuses_all_visitors_is_an_error(labels, policies, expected):
    mail = container("mail", labels, bound=("25/tcp", "53/udp", "15090/tcp"))
    assert says(problems.find_refused_visitors(mail, workload_of(mail), policies), expected)


def test_the_agent_of_the_package_has_no_gap_at_boot():
    state = state_of(container("db", network="back", starts_at_boot=True, published=(80,)), project=None)
    assert not list(problems.find_gaps(state, make_plan(state), MACHINE))
    assert not list(problems.find_notes(state, make_plan(state), MACHINE, {"db": Policies()}))


def test_rules_without_effect_are_an_error():
    assert says(problems.find_machine_errors(Plan(), MachineState(filters_ipv4=False)), "are open")
    assert says(problems.find_machine_errors(Plan(), attrs.evolve(MACHINE, filters_ipv4=False)), "")


@pytest.mark.parametrize(
    ("mode", "expected"),
    [("back", False), ("none", False), ("container:db", False), ("lan", True), ("host", True), ("container:vpn", True)],
)
def test_a_container_that_is_neither_captured_nor_held_is_open(mode, expected):
    failed = container("failed", network=mode, network_mode=mode)
    wanted = make_plan(state_of(failed, container("db"), container("vpn", {})))
    assert problems.is_open(Failure(failed, ""), wanted) == expected


def level_of(problem):
    return "fatal" if problem.is_fatal else "error" if problem.is_error else "warning"


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        *(({each: "1"}, f"error: .*{INJECT}") for each in sorted(KNOWN_LABELS - {INJECT})),
        ({"sidecar.istio.io/injcet": "true"}, f"fatal: .*did you mean {INJECT}"),
        ({"istio-injection": "enabled"}, f"warning: .*{INJECT}"),
        ({INJECT: "false", HOST: "a.test"}, f"warning: .*{INJECT}"),
        ({**LABELLED, "meshd.dev/hosts": "a.test"}, f"error: .*did you mean {HOST}"),
        ({**LABELLED, "mesh.dev/host": "a.test"}, f"error: .*did you mean {HOST}"),
        ({**LABELLED, "meshd.dev/zzz": ""}, "error: .*does not support"),
        ({**LABELLED, "proxy.istio.io/config": "{}"}, "warning: .*does not support"),
        ({**LABELLED, INTERCEPTION_MODE: "NONE"}, "error: .*TPROXY"),
        ({**LABELLED, "meshd.dev/long-polls": "/poll,events"}, "error: .*'events' does not begin with /"),
        ({**LABELLED, "meshd.dev/long-polls": "/poll,/events"}, ""),
        ({**LABELLED, HOST: "a.test", "version": "v1", "example.dev/host": "a"}, ""),
        ({INJECT: "false"}, ""),
    ],
)
def test_a_label_that_does_not_work(labels, expected):
    found = "".join(f"{level_of(each)}: {each.text}" for each in problems.find_label_problems(labels))
    assert re.match(expected or "$", found)


@pytest.mark.parametrize("label", sorted(each for each in KNOWN_LABELS if each.startswith("meshd.dev/")))
def test_each_label_of_meshd_has_an_error_for_an_invalid_value(label):
    web = container("web", LABELLED | {label: "not valid!"})
    refused = make_plan(state_of(web)).refused
    assert refused or [each.is_error for each in problems.find_label_problems(web.labels)] == [True]


@needs_features("rollouts")
@pytest.mark.parametrize("value", ["true", "Off", "1", "30s", "0.5s", "ture", ""])
def test_the_agent_accepts_the_same_rollouts_as_the_control_plane(value):
    from meshd.features.rollouts.kinds import rollout_of_label

    is_invalid = bool(list(problems.find_label_problems(LABELLED | {"meshd.dev/rollout": value})))
    with pytest.raises(ConfigError) if is_invalid else nullcontext():
        rollout_of_label(value, "web")


@pytest.mark.parametrize(
    ("exposed", "labels", "listening", "port", "expected"),
    [
        ((22, 3000), {HOST: "a.test"}, {22, 3000}, 3000, ""),
        ((22,), {HOST: "a.test"}, {2222, 3000}, 3000, ""),
        ((80, 9000), {HOST: "a.test"}, {80, 9000}, 80, ""),
        (
            (3000,),
            {HOST: "a.test"},
            {9090},
            3000,
            'fatal: .*port 3000, but the application listens at 9090.*"9090/http"',
        ),
        ((3000,), {HOST: "a.test"}, {15006}, 3000, ""),
        ((), {HOST: "a.test"}, {7000, 8080}, 7000, "warning: .*also listens at 8080"),
        ((), {HOST: "a.test", PORTS: "8080,7000"}, {7000, 8080}, 8080, ""),
        ((), {HOST: "a.test", PORTS: "22,3000"}, {22, 3000}, 22, "fatal: .*not for HTTP"),
        ((), {HOST: "a.test"}, set(), None, "fatal: .*no port"),
        ((), {PORTS: "5432/tcp"}, {5433}, 5432, "fatal: .*has port 5432, but the application listens at 5433"),
        ((), {PORTS: "5432/tcp"}, {5432, 9187}, 5432, ""),
        ((3000,), {}, {9090}, 3000, ""),
        ((3000,), {}, set(), 3000, ""),
        ((), {}, set(), None, ""),
    ],
)
def test_calls_go_to_the_port_at_which_the_application_listens(exposed, labels, listening, port, expected):
    workload = workload_of(container("git", labels, exposed=[f"{each}/tcp" for each in exposed]))
    assert next((number for number, _ in workload.with_listening(listening)), None) == port
    problem = problems.find_wrong_port(workload, listening, listening)
    assert re.match(expected or "$", f"{level_of(problem)}: {problem.text}" if problem else "")


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"exposed": ("443/udp",), "bound": ("443/tcp",)}, ""),
        ({"bound": ("443/udp",)}, "443/udp is closed, because it is not TCP: add it"),
        ({"bound": ("9/sctp",)}, "9/sctp is closed, because it is not TCP or UDP"),
        ({"is_router": True}, "should forward"),
        ({"link_local_addresses": ("169.254.8.8",)}, "169.254.8.8"),
    ],
)
def test_a_setting_that_does_not_work_has_a_warning(fields, expected):
    web = container("web", **fields)
    assert says(problems.find_port_problems(web, workload_of(web)), expected)


@pytest.mark.parametrize(("labels", "expected"), [({}, "docker network create"), (LABELLED, "declare it")])
def test_the_hint_for_an_open_network_fits_its_creator(labels, expected):
    network = {"Name": "back", "Id": "b0", "Driver": "bridge", "Labels": labels}
    state = attrs.evolve(state_of(container("db", network="back")), networks=[network])
    assert says(problems.find_gaps(state, make_plan(state), MACHINE), expected)


@pytest.mark.parametrize(
    ("site", "published", "policies", "expected"),
    [
        ("a.test", 80, Policies(), "its published port 80 bypasses the gateway"),
        ("a.test", 22, Policies(), ""),
        ("a.test", 80, Policies(is_strict=True), ""),
        ("a.test", 80, Policies(local_ports=(0,), open_ports=(80,)), "its published port 80 bypasses the gateway"),
        ("a.test", 80, Policies(local_ports=(0,)), "its published port 80 refuses other machines"),
        ("a.test", 22, Policies(is_strict=True, exceptions=(22,), local_ports=(22,)), "port 22 refuses other machines"),
        ("a.test/public", 80, Policies(), ""),
        ("b.test", 80, Policies(), ""),
    ],
)
def test_a_published_port_bypasses_a_password(site, published, policies, expected):
    labels = {INJECT: "true", "meshd.dev/ports": "80/http"}
    protected = container("old", labels | {"meshd.dev/host": "a.test", "meshd.dev/password": f"/admin ann:{HASH}"})
    web = container("web", labels | {"meshd.dev/host": site}, published=(published,), bound=(f"{published}/tcp",))
    state = state_of(protected, web, project=None)
    assert Policies.decode(policies.encode()) == policies
    sidecars = make_plan(state).sidecars
    assert BEHIND_PASSWORD in sidecars["old"].labels
    assert (BEHIND_PASSWORD in sidecars["web"].labels) is (site == "a.test")
    found = list(problems.find_password_problems(web, sidecars["web"], policies, sidecars.values()))
    assert says((problem.text for problem in found), expected)
    assert any(problem.is_error for problem in found) is ("bypasses" in expected)
