"""A container's instance has the agent's facts, whatever its sidecar says."""

import pytest

from meshd.config.model.proxy import ProxyAttributes
from meshd.control.instances.containers import Container
from meshd.control.instances.instance import State, follow_instance
from meshd.control.instances.sidecars import Proxy
from meshd.control.registry.status import NodeKey
from meshd.control.sources.sidecars.workloads import Workload
from meshd.features.docker.instances import read_container
from meshd.protocol.messages.builds import BUILD, BUILD_TAG
from meshd.protocol.messages.docker import ContainerCrash, ContainerProblem, ContainerStatus
from meshd.protocol.messages.proxy import Registration

HOST = "web.shop.svc.cluster.local"
WORKLOAD = Workload("shop", "web", "web.web-1.m1", Registration("sidecar", "web"))
PROXY = Proxy(
    NodeKey("spiffe://cluster.local/ns/shop/sa/web", WORKLOAD.node), WORKLOAD, ProxyAttributes(namespace="shop")
)
FATAL, ERROR = ContainerProblem("wrong port", is_error=True, is_fatal=True), ContainerProblem("typo", is_error=True)


def read(condition, proxy=None, **fields):
    container = Container("m1", ContainerStatus(HOST, "web-1", condition, **{"created": 100} | fields))
    return read_container(container.id, container, proxy, None)


@pytest.mark.parametrize(
    ("condition", "proxy", "fields", "state", "reason"),
    [
        ("running", PROXY, {}, State.SERVING, ""),
        ("running", None, {"reason": "not yet"}, State.STARTING, "not yet"),
        ("created", None, {}, State.STARTING, "it has not been started yet"),
        ("not_started", None, {"reason": "no \x1bmount"}, State.FAILED, "no ?mount"),
        ("unhealthy", PROXY, {"reason": "no curl"}, State.FAILED, "no curl"),
        ("unhealthy", PROXY._replace(is_starting=True), {"reason": "no curl"}, State.STARTING, "no curl"),
        ("paused", PROXY, {}, State.STOPPED, "it is paused"),
        ("running", PROXY, {"problems": (FATAL, ERROR)}, State.FAILED, "wrong port"),
        ("outside", None, {"problems": (FATAL,)}, State.FAILED, "wrong port"),
        ("running", PROXY, {"problems": (ERROR,)}, State.SERVING, ""),
        ("of a later release", PROXY, {}, State.SERVING, ""),
    ],
)
def test_the_state_and_its_reason(condition, proxy, fields, state, reason):
    instance = read(condition, proxy, **fields)
    assert (instance.state, instance.reason, instance.is_faulty) == (state, reason, state is State.FAILED)
    assert (instance.errors == ("typo",)) == instance.text.endswith("typo") == (ERROR in fields.get("problems", ()))


@pytest.mark.parametrize("proxy", [PROXY, None], ids=["registered", "unregistered"])
def test_a_container_in_a_crash_loop_has_failed_while_it_is_down(proxy):
    down = read("restarting", proxy, restarts=3, exit_code=1, is_running=False)
    assert (down.state, down.is_in_crash_loop) == (State.FAILED, True)
    assert down.reason == "it has had 3 restarts, and last exited with code 1"
    up = read("restarting", proxy, restarts=3, exit_code=1, is_running=True)
    assert (up.state is State.FAILED, up.is_in_crash_loop) == (False, True)


def test_a_stopped_container_keeps_its_build():
    build = read("stopped", build_labels=((BUILD, "abc"), (BUILD_TAG, "7"), ("version", "v2"))).build
    assert (build.key, build.tag) == (("v2", "abc"), "7")


def test_a_restart_keeps_each_crash_once_and_a_new_container_has_none():
    first, second = ContainerCrash(110.5, 1), ContainerCrash(120.5, 137, is_out_of_memory=True)
    instance = None
    for crashes in ((first,), (first,), (first, second), ()):
        instance = follow_instance(instance, read("restarted", PROXY, restarts=2, crashes=crashes), 130)
    assert [crash.reason for crash in instance.crashes] == ["exit code 1", "exit code 137 (out of memory)"]
    assert not follow_instance(instance, read("running", PROXY, created=140), 150).crashes
