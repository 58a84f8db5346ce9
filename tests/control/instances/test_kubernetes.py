"""Pods with the statuses and events of a real node (Kubernetes 1.34), about 80 seconds after their creation."""

import copy
import json
from pathlib import Path

import attrs
import pytest

from meshd.config.model.discovery.split import Split
from meshd.config.model.mesh import Mesh
from meshd.control.instances.instance import State, follow_instance
from meshd.control.instances.kubernetes import START_TIME, read_pod
from meshd.control.sources.kubernetes.conversion import trim_object
from meshd.control.sources.kubernetes.events import read_events
from meshd.protocol.messages.builds import epoch_seconds
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, resource
from tests.support.features import needs_features

RECORDED = json.loads(Path(__file__).with_name("recorded_pods.json").read_text())
NOW = epoch_seconds("2027-01-05T16:51:33Z")
LATER = NOW + START_TIME
REFUSED = "connect: connection refused"


def recorded(name):
    return copy.deepcopy(next(pod for pod in RECORDED["pods"] if pod["metadata"]["name"] == name))


def events_of(_cluster, _namespace, uid):
    return read_events(event for event in RECORDED["events"] if event["involvedObject"]["name"] == uid)


def read(pod, now=NOW, events=events_of, mesh=None):
    (document,) = documents(json.dumps({"apiVersion": "v1", "kind": "Pod", **trim_object("Pod", pod)}))
    return read_pod(document, None, mesh, now, events)


def condition(pod, name):
    return next(each for each in pod["status"]["conditions"] if each["type"] == name)


def application(pod):
    return pod["status"]["containerStatuses"][0]


@pytest.mark.parametrize(
    ("name", "texts"),
    [
        (
            "secret",
            ['PodInitializing: FailedMount (MountVolume.SetUp failed for volume "v" : secret "absent" not found)'],
        ),
        ("sandbox", ["FailedCreatePodSandBox (Failed to create pod sandbox", "invalid argument"]),
        ("claim", ["Unschedulable", 'persistentvolumeclaim "absent" not found']),
        ("gated", ["SchedulingGated (example.com/quota)"]),
        ("gate", ["ReadinessGatesNotReady", "example.com/lb"]),
        ("init-hangs", ["the init container migrate still runs"]),
        ("native-startup", ["the startup probe of the container sql", REFUSED]),
        ("startup", ["the startup probe of the container app", REFUSED]),
        ("readiness", ["the readiness probe of the container app fails", REFUSED]),
        ("proxy-unready", ["the readiness probe of the container istio-proxy fails", REFUSED]),
    ],
)
def test_a_pod_that_does_not_become_ready_fails_with_the_reason_of_kubernetes(name, texts):
    early, late = read(recorded(name)), read(recorded(name), LATER)
    assert (early.is_faulty, late.state, late.crashes) == (False, State.FAILED, ())
    assert all(text in early.reason and text in late.reason for text in texts), late.reason
    assert late.reason.startswith("it has not become ready since 16:50")


@pytest.mark.parametrize("name", ["secret", "readiness"])
def test_a_pod_is_reported_without_its_events(name):
    instance = read(recorded(name), LATER, lambda *_: None)
    assert instance.is_faulty
    assert instance.reason.endswith("; the reason is in its events")


@pytest.mark.parametrize(("name", "seconds"), [("good", 700), ("secret", -70), ("crashes", 0), ("claim", 700)])
def test_events_are_read_only_if_they_can_add_something(name, seconds):
    read(recorded(name), NOW + seconds, lambda *_: pytest.fail("a request for events"))


@needs_features("rollouts")
@pytest.mark.parametrize(("withheld", "state"), [(("1.1",), State.HELD), ((), State.FAILED)])
def test_an_unready_proxy_is_held_only_by_a_rollout(withheld, state):
    pod = recorded("proxy-unready")
    pod["metadata"]["labels"] = {"app": "shop", "pod-template-hash": "b"}
    split = Split("1.0", "1.1", builds=((("", "b"), "1.1"),), withheld=withheld)
    service, rollout = documents(
        "\n---\n".join((app_service("shop", "{name: http, port: 80}"), resource("Rollout", "shop", "{}")))
    )
    mesh = Mesh.of((service, attrs.evolve(rollout, status=split.to_status())))
    assert read(pod, LATER, mesh=mesh).state is state


def test_an_event_about_an_earlier_step_explains_nothing():
    pod = recorded("secret")
    condition(pod, "Ready")["lastTransitionTime"] = "2027-01-05T16:51:30Z"
    assert read(pod, LATER).reason.endswith("PodInitializing")


@pytest.mark.parametrize(
    ("name", "restarts", "text"),
    [
        ("crashes", 3, "Error with exit code 1 in the container app"),
        ("init-crashes", 3, "Error with exit code 3 in the container migrate"),
        ("native-crashes", 2, "Error with exit code 2 in the container sql"),
        ("liveness", 3, "Error with exit code 137 in the container app: Liveness probe failed"),
    ],
)
def test_a_crash_of_any_container_counts_before_its_restart(name, restarts, text):
    instance = read(recorded(name))
    assert (instance.state, instance.is_in_crash_loop, instance.restarts) == (State.FAILED, True, restarts)
    assert text in instance.reason
    assert [crash.reason.startswith(text) for crash in instance.crashes] == [True]


def test_a_crash_is_one_fact_from_the_exit_to_the_next_start():
    pod, instance = recorded("crashes"), None
    status = application(pod)
    end = status["state"]
    for change in (
        {},
        {"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": end},
        {"state": {"running": {"startedAt": "2027-01-05T16:51:32Z"}}, "restartCount": 4},
    ):
        status.update(change)
        instance = follow_instance(instance, read(pod), NOW)
        assert (len(instance.crashes), instance.restarts, instance.is_in_crash_loop) == (
            1,
            status["restartCount"],
            True,
        )


@pytest.mark.parametrize("has_sandbox_condition", [True, False])
def test_a_reboot_is_no_crash(has_sandbox_condition):
    pod = recorded("rebooted")
    if not has_sandbox_condition:
        pod["status"]["conditions"].remove(condition(pod, "PodReadyToStartContainers"))
    instance = read(pod)
    assert (instance.state, instance.crashes, instance.restarts) == (State.SERVING, (), 0)
    application(pod)["restartCount"] = 2
    application(pod)["lastState"]["terminated"]["finishedAt"] = "2027-01-05T16:59:00Z"
    assert read(pod).restarts == 1


@pytest.mark.parametrize(
    ("cause", "state"), [("eviction", State.FAILED), ("deletion", State.STOPPED), ("reboot", State.STARTING)]
)
def test_an_end_that_kubernetes_has_caused_is_no_crash(cause, state):
    pod = recorded("crashes")
    application(pod).update(restartCount=0, lastState={})
    if cause == "eviction":
        pod["status"]["conditions"].append({"type": "DisruptionTarget", "status": "True", "message": "low on memory"})
    elif cause == "deletion":
        pod["metadata"]["deletionTimestamp"] = "2027-01-05T16:51:30Z"
    else:
        condition(pod, "PodReadyToStartContainers")["status"] = "False"
    instance = read(pod)
    assert (instance.state, instance.crashes, instance.is_in_crash_loop) == (state, (), False)


def test_a_crash_of_the_proxy_is_a_fault_but_none_of_the_application():
    pod = recorded("native-crashes")
    proxy, sql = pod["status"]["initContainerStatuses"]
    proxy["name"], sql["name"] = sql["name"], proxy["name"]
    instance = read(pod)
    assert (instance.is_in_crash_loop, instance.crashes) == (True, ())
    assert "exit code 2 in the container istio-proxy" in instance.reason


@pytest.mark.parametrize(("index", "is_new"), [(0, False), (1, True)])
def test_the_image_of_a_native_sidecar_is_part_of_the_build(index, is_new):
    pod = recorded("native-crashes")
    pod["metadata"]["labels"] = {"pod-template-hash": "a"}
    before = read(pod).build.content
    pod["status"]["initContainerStatuses"][index]["imageID"] = "sha256:other"
    assert (read(pod).build.content != before) == is_new


def test_the_saved_copy_of_an_earlier_release_still_opens():
    status = {"conditions": [{"type": "Ready", "status": "False"}], "platformProblem": {"reason": "ErrImagePull"}}
    status |= {"applicationCrashes": {"count": 1, "last": ""}, "lastCrash": {"reason": "Error"}}
    (pod,) = documents(json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "status": status}))
    assert read_pod(pod, None, None, NOW, events_of).state is State.STARTING


def test_a_deleted_pod_that_never_started_is_stopped():
    pod = recorded("secret")
    pod["metadata"]["deletionTimestamp"] = "2027-01-05T16:51:00Z"
    assert read(pod, LATER).state is State.STOPPED


def running_pod():
    pod = recorded("gate")
    condition(pod, "Ready")["status"] = "True"
    return pod


def test_a_ready_pod_serves_until_its_eviction_begins():
    pod = running_pod()
    pod["status"]["conditions"].append({"type": "DisruptionTarget", "status": "True"})
    assert read(pod).state is State.SERVING


def test_old_restarts_of_the_proxy_hide_no_crash_loop():
    pod = running_pod()
    for container in (*pod["status"].get("initContainerStatuses", ()), *pod["status"]["containerStatuses"]):
        container["restartCount"] = 6 if container["name"] == "istio-proxy" else 5
    end = {"reason": "Error", "exitCode": 1, "startedAt": "2027-01-06T10:00:00Z", "finishedAt": "2027-01-06T10:00:05Z"}
    application(pod).update(lastState={"terminated": end}, state={"running": {"startedAt": "2027-01-06T10:00:45Z"}})
    assert read(pod, epoch_seconds("2027-01-06T10:00:50Z")).is_in_crash_loop


COMPLETED = {"reason": "Completed", "exitCode": 0, "finishedAt": "2027-01-05T16:51:20Z"}


@pytest.mark.parametrize(
    ("part", "own", "of_pod", "is_crash"),
    [
        ("initContainers", None, "Always", False),
        ("initContainers", "Never", "Always", False),
        ("initContainers", "OnFailure", "Always", False),
        ("initContainers", "Always", "Never", True),
        ("containers", None, "Always", True),
        ("containers", None, "OnFailure", False),
        ("containers", "Never", "Always", False),
        ("containers", "Always", "Never", True),
    ],
)
def test_exit_code_0_is_a_crash_only_if_the_container_should_always_run(part, own, of_pod, is_crash):
    pod = running_pod()
    pod["spec"]["restartPolicy"] = of_pod
    pod["spec"][part].append({"name": "task", "restartPolicy": own})
    pod["status"][f"{part[:-1]}Statuses"].append({"name": "task", "state": {"terminated": COMPLETED}})
    assert bool(read(pod).crashes) is is_crash


@pytest.mark.parametrize(
    ("reason", "message", "container", "is_cause"),
    [
        ("Unhealthy", "(combined from similar events): Liveness probe failed: reset", "app", True),
        ("Unhealthy", "(combined from similar events): Liveness probe failed: reset", "istio-proxy", True),
        ("Unhealthy", "Liveness probe failed: reset", "istio-proxy", False),
        ("Unhealthy", "Liveness probe errored and resulted in unknown state: reset", "app", False),
        ("ProbeWarning", "Liveness probe warning: reset", "app", False),
        ("FailedPostStartHook", "reset", "app", True),
    ],
)
def test_only_an_event_that_stops_a_container_explains_its_end(reason, message, container, is_cause):
    event = {"type": "Warning", "reason": reason, "message": message, "lastTimestamp": "2027-01-05T16:51:30Z"}
    event["involvedObject"] = {"fieldPath": f"spec.containers{{{container}}}"}
    text = read(recorded("liveness"), events=lambda *_: read_events([event])).reason
    assert ("reset" in text, "combined" in text) == (is_cause, False)


def test_a_restart_of_all_containers_counts_once():
    pod = running_pod()
    for container in (*pod["status"]["initContainerStatuses"], *pod["status"]["containerStatuses"]):
        end = {"reason": "RestartingAllContainers", "exitCode": 137}
        container.update(restartCount=3, lastState={"terminated": end})
        container["state"] = {"running": {"startedAt": "2027-01-05T16:51:30Z"}}
    instance = read(pod)
    assert (instance.restarts, len(instance.crashes), instance.is_in_crash_loop) == (3, 1, True)
    assert "istio-proxy" not in instance.reason


def test_a_pod_keeps_its_addresses_of_both_families():
    pod = running_pod()
    pod["status"]["podIPs"] = [{"ip": "10.244.0.9"}, {"ip": "fd00::9"}]
    assert trim_object("Pod", pod)["status"]["podIPs"] == pod["status"]["podIPs"]
