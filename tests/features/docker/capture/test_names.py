"""The name of a directory merges no projects, grants no rights and hides no host."""

from __future__ import annotations

import attrs
import pytest

from meshd.features.docker.capture.containers import (
    COMPOSE_NUMBER,
    COMPOSE_ONE_OFF,
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    HOST,
    INJECT,
    NAMESPACE,
    PORTS,
    shadowed_names,
    workload_of,
)
from meshd.features.docker.capture.names import NameHistory, unrelated_names
from meshd.features.docker.capture.plan import make_plan
from meshd.protocol.messages.docker import ContainerService
from meshd.protocol.messages.proxy import read, write
from tests.support.builders.containers import LABELLED, container, state_of


def member(name, project, labels=(), **fields):
    return container(name, LABELLED | {COMPOSE_PROJECT: project, COMPOSE_SERVICE: "nas"} | dict(labels), **fields)


def last_plan(*states):
    history = NameHistory()
    for each in states:
        plan = make_plan(state_of(*each), history)
        history = read(NameHistory, write(plan.history))
    return plan


FIRST, SECOND = member("first", "my_app"), member("second", "my-app")


@pytest.mark.parametrize(
    ("later", "accepted"),
    [
        ([], {"first"}),
        ([[SECOND, member("first", "my_app", pid=0)]], set()),
        ([[SECOND]], set()),
        ([[SECOND], [SECOND, member("new", "my_app")]], {"new"}),
        ([[SECOND], [member("new", "my-app")]], {"new"}),
        ([[FIRST, member("new", "my-app", {NAMESPACE: "my-app"})]], {"first", "new"}),
    ],
)
def test_a_namespace_stays_with_its_first_project(later, accepted):
    plan = last_plan([FIRST, SECOND], *later)
    assert plan.sidecars.keys() == accepted
    assert all("my-app" in each and "my_app" in each for each in plan.refused.values())


@pytest.mark.parametrize("project", ["istio-system", "istio_system", "meshd-system"])
def test_only_a_label_selects_a_system_namespace(project):
    plan = last_plan([member("a", project), member("b", project, {NAMESPACE: "istio-system"})])
    assert (set(plan.refused), set(plan.sidecars)) == ({"a"}, {"b"})


def test_only_the_names_of_unrelated_projects_may_be_real_hosts_also_after_their_removal():
    others = [member("a", "lan", network="other"), member("b", "blog"), member("c", "shop", network="back")]
    for plan in (last_plan(others), last_plan(others, [])):
        assert unrelated_names(plan.history, container("caller"), "shop") == ("nas.lan",)


def test_an_alias_with_a_dot_belongs_to_its_container():
    device = member("Box.lan", "shop", aliases={"default": ("nas", "nas.lan", "nas.shop"), "other": ("nas.blog",)})
    assert shadowed_names(container("caller"), [(device, workload_of(device))], []) == {"nas.lan", "box.lan"}


def test_the_services_include_stopped_ones_and_are_complete_or_unknown():
    assert last_plan([member("a", "lan", pid=0)]).services == (ContainerService("lan", "nas", is_running=False),)
    assert make_plan(state_of(undecided=[FIRST])).services is None


def test_a_service_that_loses_its_label_is_not_removed():
    plain = member("b", "lan", {INJECT: "false", COMPOSE_NUMBER: "1"})
    assert last_plan([plain]).services == ()
    assert last_plan([member("a", "lan")], [plain]).services == (ContainerService("lan", "nas", is_running=False),)


def test_a_container_that_is_removed_between_the_list_and_its_inspection_has_not_lost_its_label():
    """A service without hosts would give them to a copy of its project at once."""
    owner = member("a", "lan", {HOST: "a.test", COMPOSE_NUMBER: "1"})
    before = last_plan([owner])
    assert before.services == (ContainerService("lan", "nas", ("a.test",)),)
    assert make_plan(attrs.evolve(state_of(owner), details={"a": None}), before.history).services == ()


@pytest.mark.parametrize("fault", [{PORTS: "x"}, {HOST: "a.test,b.test:80"}])
def test_a_service_with_a_faulty_label_counts_as_stopped_and_so_keeps_its_host(fault):
    labels = {HOST: "a.test"} | fault
    others = member("b", "lan_", {HOST: "c.test"}), member("c", "lan", {NAMESPACE: "?"})
    plan = last_plan([member("a", "lan", labels), *others])
    assert plan.refused.keys() == {"a", "b", "c"}
    assert plan.services == (ContainerService("lan", "nas", tuple(labels[HOST].split(",")), is_running=False),)


def test_without_a_history_a_running_member_gets_the_namespace():
    unlabelled = container("plain", {COMPOSE_PROJECT: "my_app", COMPOSE_SERVICE: "nas"})
    plan = last_plan([member("first", "my_app", pid=0), unlabelled, SECOND])
    assert (set(plan.sidecars), plan.refused) == ({"second"}, {})


def test_a_service_that_joins_the_network_of_a_caller_is_no_longer_unrelated():
    plan = last_plan([member("a", "lan", network="other")], [member("a", "lan")])
    assert unrelated_names(plan.history, container("caller"), "shop") == ()


def test_a_new_project_does_not_get_the_namespace_of_a_stopped_one():
    (owner,) = last_plan([FIRST], [member("first", "my_app", pid=0), SECOND]).history.owners
    assert (owner.project, owner.refused) == ("my_app", ("second",))


def test_a_container_of_compose_run_is_no_service():
    assert last_plan([member("a", "lan", {COMPOSE_ONE_OFF: "True"})]).services == ()
