"""The wanted sidecars, gateway and rules for a state of the engine."""

from __future__ import annotations

from itertools import product

import attrs
import pytest

from meshd.features.docker.capture import plan
from meshd.features.docker.capture.containers import (
    AGENT_LABEL,
    COMPOSE_HOOK,
    COMPOSE_NUMBER,
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    HOST,
    INJECT,
    OWNER,
    PORTS,
    ROLE,
    SERVICE_ACCOUNT,
)
from meshd.features.docker.capture.plan import (
    Failure,
    Interface,
    find_repairs,
    hold_without_engine,
    make_plan,
    wanted_hold,
)
from meshd.features.docker.capture.rules import Hold, chain_of
from tests.support.builders.containers import LABELLED, container, state_of

WEB = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "web"}


@pytest.mark.parametrize("network", ["back", "b0"])
def test_only_a_captured_member_is_released_and_other_networks_never_wait(network):
    for outcome, bridge in product(("captured", "failed", "unknown interfaces", "undecided"), ("br-b0", "")):
        db = container("db", network=network)
        interfaces = [
            Interface(name="veth-db", index=1, bridge=bridge),
            Interface(name="veth-old", index=2, bridge="br-b0"),
            Interface(name="veth-other", index=3, bridge="br-e0"),
        ]
        state = state_of(undecided=[db]) if outcome == "undecided" else state_of(db)
        failures = {"failed": [Failure(db, "", frozenset({1}))], "unknown interfaces": [Failure(db, "", None)]}
        before = Hold(released=frozenset({"veth-old", "veth-gone"}))
        hold = wanted_hold(make_plan(state), interfaces, failures.get(outcome, ()), before)
        assert hold.released == {"veth-old", "veth-other", *(["veth-db"] if outcome == "captured" else [])}
        assert hold.bridges == {"br-b0", "br-d0"}
        assert hold.ports - {"veth-db"} == {"veth-old"}


def test_a_stopped_member_keeps_its_network_held_and_the_gateway_running():
    wanted = make_plan(state_of(container("db", {**LABELLED, HOST: "a.test"}, "back", pid=0), container("b", pid=0)))
    hold = wanted_hold(wanted, [Interface(name="br-b0", hardware_address="02:01")], (), Hold())
    assert (wanted.sidecars, wanted.needs_gateway) == ({}, True)
    assert (hold.hardware_addresses, hold.opened) == ({"02:01"}, {"br-d0"})


def test_without_the_engine_new_containers_pass_only_outside_of_the_mesh():
    hold = hold_without_engine([Interface(name="veth-new"), Interface(name="eth0")], Hold(bridges=frozenset({"br-b0"})))
    assert (hold.released, hold.exempt, hold.bridges) == (set(), {"veth-new"}, {"br-b0"})


def test_an_invalid_label_gives_no_sidecar():
    wanted = make_plan(state_of(container("db", {**LABELLED, PORTS: "htpp"})))
    assert (list(wanted.refused), wanted.sidecars, wanted.needs_gateway) == (["db"], {}, False)


def test_an_agent_leaves_the_project_of_another_agent_alone():
    agents = [container(each, {ROLE: "agent", COMPOSE_PROJECT: each}) for each in ("blog", "shop")]
    wanted = make_plan(state_of(*agents, container("db"), container("loose", {INJECT: "true"}), project="blog"))
    assert (list(wanted.members), wanted.opened) == (["loose"], set())


@pytest.mark.parametrize(
    ("labels", "volumes_from", "is_member"),
    [
        (WEB, ("other", "web"), True),
        ({**WEB, **LABELLED, SERVICE_ACCOUNT: "front", HOST: "a.test", COMPOSE_HOOK: "pre_start"}, (), True),
        (WEB, (), False),
        (WEB, ("db",), False),
        ({}, ("web",), False),
        ({**WEB, INJECT: "false"}, ("web",), False),
    ],
)
def test_only_a_hook_gets_the_identity_of_its_service_and_it_serves_nothing(labels, volumes_from, is_member):
    web = container("web", {**WEB, **LABELLED, SERVICE_ACCOUNT: "front", HOST: "a.test"}, pid=0)
    hook = container("hook", labels, volumes_from=volumes_from, exposed=("80/tcp",))
    state = state_of(web, container("db", pid=0), hook)
    state.summaries[-1]["NetworkSettings"]["Networks"]["default"]["IPAddress"] = "10.0.0.9"
    wanted = make_plan(state)
    assert ("10.0.0.9" in wanted.bridges["default"].outsiders) != is_member
    found = wanted.sidecars.values()
    assert [(each.service_account, each.ports, each.sites) for each in found] == [("front", (), ())] * is_member


@pytest.mark.parametrize(
    ("labels", "fields", "expected"),
    [
        ({OWNER: "db 2"}, {}, []),
        ({OWNER: "db 1"}, {}, [plan.RemoveProxy("db-sidecar")]),
        ({OWNER: "gone 1"}, {}, [plan.RemoveProxy("db-sidecar")]),
        ({OWNER: "db 2"}, {"pid": 0}, [plan.RemoveProxy("db-sidecar")]),
        ({OWNER: "db 2"}, {"health": "paused"}, [plan.UnpauseProxy("db-sidecar")]),
        ({OWNER: "renamed "}, {}, [plan.RenameProxy("db-sidecar", "renamed-sidecar")]),
        ({OWNER: "image", AGENT_LABEL: chain_of("shop")}, {}, []),
        ({OWNER: "image", AGENT_LABEL: chain_of("gone")}, {}, [plan.RemoveGateway("db-sidecar")]),
        ({}, {"pid": 0}, []),
        ({OWNER: "db 2 10.0.0.1"}, {}, []),
        ({OWNER: "stopped "}, {}, [plan.RemoveProxy("db-sidecar")]),
        ({OWNER: "foreign 1"}, {"health": "paused"}, []),
        ({OWNER: "renamed "}, {"health": "paused"}, [plan.RenameProxy("db-sidecar", "renamed-sidecar")]),
        ({OWNER: "image", AGENT_LABEL: chain_of("shop")}, {"health": "paused"}, [plan.UnpauseProxy("db-sidecar")]),
    ],
)
def test_proxies_are_repaired(labels, fields, expected):
    others = container("renamed", health="paused"), container("stopped", pid=0), container("foreign", {})
    state = state_of(container("db", started_at="2"), *others, container("db-sidecar", labels, **fields))
    assert list(find_repairs(state, make_plan(state), now=1000)) == expected
    assert list(find_repairs(state, make_plan(state), now=1)) == ([] if "pid" in fields else expected)


def test_only_containers_without_the_label_are_outsiders_and_all_bridges_are_held_at_first():
    state = state_of(container("db"), container("plain", {}), undecided=[container("new")])
    for each in state.summaries:
        each["NetworkSettings"]["Networks"]["default"]["IPAddress"] = each["Id"]
    named = (
        {"Name": each, "Id": each, "Driver": "bridge", "Options": {"com.docker.network.bridge.name": each}}
        for each in "a*"
    )
    wanted = make_plan(attrs.evolve(state, networks=(*state.networks, *named)))
    assert (wanted.bridges["default"].outsiders, set(wanted.bridges)) == (("plain",), {"default", "back", "other", "a"})
    hold = wanted_hold(wanted, [Interface(name="eth0", bridge="a", hardware_address="02:02")], (), Hold())
    assert (hold.temporary_bridges, hold.released, hold.hardware_addresses) == ({"docker0", "br-+", "a"}, set(), set())


def test_one_network_of_another_project_is_enough_to_outlast_it():
    assert make_plan(state_of(container("web"), container("db", network="back"))).holds_others("shop")


@pytest.mark.parametrize("is_one_off", [False, True])
def test_a_one_off_container_keeps_no_service(is_one_off):
    labels = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "web"}
    history = make_plan(state_of(container("web", LABELLED | labels | {COMPOSE_NUMBER: "1"}))).history
    labels |= {"com.docker.compose.oneoff": "True"} if is_one_off else {COMPOSE_NUMBER: "1"}
    for more in ({}, LABELLED | {"meshd.dev/ports": "invalid"}):
        assert bool(make_plan(state_of(container("web", labels | more)), history).services) != is_one_off
