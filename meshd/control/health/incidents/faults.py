"""Says why an instance does not work, from the facts of its owner: Docker, the kubelet or its sidecar. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

import attrs

from meshd.config.kinds.fields import look_up, look_up_text
from meshd.config.model.discovery.kubernetes import PROXY
from meshd.config.yaml.document import Document
from meshd.control.graph.activity import container_hostname, is_container
from meshd.control.graph.instances import Instance, Location, address_text
from meshd.control.health.containers import LOG_HINT, describe_container
from meshd.control.health.incidents.restarts import current_crash_loop
from meshd.control.health.incidents.text import clock_text, instance_text
from meshd.control.registry.pods import PodProblem, last_crash_of, problem_of
from meshd.control.registry.silent import SilentProxy
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.builds import POD_UNREADY, epoch_seconds
from meshd.protocol.messages.docker import ContainerCondition, ContainerStatus
from meshd.protocol.messages.problems import ApplicationFault
from meshd.text import format_count, mask_unprintable
from meshd.units import MINUTES, SECONDS

POD_START_TIME: Final = 10 * MINUTES
"""For a pod to get a node, and to become ready. Source: the default ``progressDeadlineSeconds`` of a Deployment."""
BACKOFF_RESET_TIME: Final = 10 * MINUTES
"""After a run of this length, the kubelet forgets the earlier crashes of a container."""
MIN_STABLE_TIME: Final = 60 * SECONDS
"""A container has left its crash loop after running for this time, and for twice as long as before its last crash."""
PROCESS_HINT: Final = "read the log of its application"


class FaultKind(IntEnum):
    """The more important ones have higher values."""

    STOPPED = 0
    """On purpose, or for an unknown reason. It only explains another incident."""
    WAITING = 1
    """This can be a normal part of a start."""
    FAILED = 2
    CRASH_LOOP = 3


@attrs.frozen
class Fault:
    """An instance that does not work, or that is in a crash loop. Times are seconds since the epoch."""

    instance: str
    """It stays the same while the reason changes."""
    kind: FaultKind
    text: str
    """A sentence with the name of the instance."""
    hint: str
    last_crash: float | None = None
    """Set while it runs between two crashes."""
    first_crash: float | None = None
    """Set if the owner knows when the loop began."""
    is_unhealthy: bool = False
    """Whether its sidecar reports this, so that ``meshd check`` has an error about it anyway."""
    needs_warning: bool = True
    """Whether ``meshd check`` must show it also if its service has no incident."""
    is_silent: bool = False
    """Whether it is only known that its proxy does not report."""


_CONTAINER_KINDS: Final[dict[str, FaultKind]] = {
    ContainerCondition.RESTARTING: FaultKind.CRASH_LOOP,
    ContainerCondition.FAILED: FaultKind.FAILED,
    ContainerCondition.UNREACHABLE: FaultKind.FAILED,
    ContainerCondition.STOPPED: FaultKind.STOPPED,
    ContainerCondition.EXITED: FaultKind.STOPPED,
}
_CONTAINER_HINTS: Final[dict[str, str]] = {
    ContainerCondition.FAILED: f"{LOG_HINT}; then start or remove it",
    ContainerCondition.UNREACHABLE: "let the application listen on 0.0.0.0 or ::",
}


def container_fault(status: ContainerStatus, machine: str) -> Fault | None:
    """Return what the agent of a Docker machine reports about a container."""
    kind = _CONTAINER_KINDS.get(status.condition)
    if kind is None:
        return None
    last_crash = None
    if kind is FaultKind.CRASH_LOOP and status.is_running:
        last_crash = status.finished
    text = f"on {machine}, the container {describe_container(status)}"
    hint = _CONTAINER_HINTS.get(status.condition, LOG_HINT)
    return Fault(container_hostname(status.name, machine), kind, text, hint, last_crash)


def sidecar_fault(workload: Workload) -> Fault | None:
    """Return what a sidecar reports about its application, after the time for its start."""
    registration = workload.registration
    if not registration.failure or registration.fault is ApplicationFault.NOT_PROBED:
        return None
    if not is_container(workload):
        address = address_text(Location(workload.node, *workload.place), with_port=True)
        hint = "start or fix the application, or correct --upstream or its probe"
        text = f"instance {address or workload.node}: {registration.failure}"
        return Fault(workload.node, FaultKind.FAILED, text, hint, is_unhealthy=True, needs_warning=False)
    kind = FaultKind.STOPPED if registration.fault is ApplicationFault.STOPPED else FaultKind.FAILED
    text = f"the container {workload.hostname}: {registration.failure}"
    return Fault(workload.hostname, kind, text, LOG_HINT, is_unhealthy=True, needs_warning=False)


def silence_fault(proxy: SilentProxy) -> Fault:
    """Return the fault of a proxy that has stopped without unregistering, as after a power failure."""
    text = f"the proxy {proxy.node.name} has not reported since {clock_text(proxy.since)}"
    hint = f"check its machine, and start it again, or remove it with `meshd forget {proxy.node.name}.{proxy.node.namespace}`"
    return Fault(proxy.node.name, FaultKind.FAILED, text, hint, is_unhealthy=True, needs_warning=False, is_silent=True)


def process_fault(instance: Instance, siblings: Sequence[Instance], now: float) -> Fault | None:
    """Return the crash loop or the exit of an instance that is neither a pod nor a container."""
    loop = current_crash_loop(instance.restart_times, now)
    has_calls = any(not (each.requests.is_empty and each.connections.is_empty) for each in siblings)
    # Without an exit code, a job that nobody calls may be restarted on purpose.
    if loop is not None and (has_calls or instance.exit_code):
        text = f"instance {instance_text(instance, siblings, now)} has restarted {loop.restarts} times"
        text += f" since {clock_text(loop.began)}"
        if instance.exit_code:
            text += f", and last exited with code {instance.exit_code}"
        last_crash = None if instance.has_failed else loop.last
        return Fault(instance.location.name, FaultKind.CRASH_LOOP, text, PROCESS_HINT, last_crash, loop.began)
    if instance.has_failed:
        text = f"instance {instance_text(instance, siblings, now)} has exited with code {instance.exit_code}"
        hint = f"{PROCESS_HINT}; then start it, or remove the service with `meshd forget NAME`"
        return Fault(instance.location.name, FaultKind.FAILED, text, hint)
    return None


def pod_fault(pod: Document, now: float) -> Fault | None:
    """Return what the kubelet reports about a pod of the mesh. The failures of a Job's pods concern only that Job."""
    if not _has_proxy(pod) or "batch.kubernetes.io/job-name" in pod.labels or "job-name" in pod.labels:
        return None
    problem, crash = problem_of(pod), last_crash_of(pod)
    if problem is not None:
        return _stopped_pod_fault(pod, problem, now)
    if crash is not None and _is_in_crash_loop(crash, now):
        reason = f"it runs again after {crash}; {format_count(crash.restarts, 'restart')}"
        return attrs.evolve(_describe_pod(pod, FaultKind.CRASH_LOOP, reason, crash), last_crash=crash.finished)
    if reason := _unready_reason(pod, now):
        # In some applications, only the leader is ready.
        return attrs.evolve(_describe_pod(pod, FaultKind.FAILED, reason), needs_warning=False)
    return None


def _unready_reason(pod: Document, now: float) -> str:
    """Return "" if the application is ready, or may still be starting."""
    unready = pod.status.get(POD_UNREADY)
    if not unready:
        return ""
    container = look_up_text(unready, "container")
    if look_up(unready, "wasReady"):
        return f"the readiness probe of the container {container} fails"
    started = epoch_seconds(look_up_text(unready, "runningSince"))
    if now > started + POD_START_TIME:
        return f"the container {container} has not become ready since its start at {clock_text(started)}"
    return ""


def _has_proxy(pod: Document) -> bool:
    spec = pod.resource.get("spec")
    containers = (*(look_up(spec, "containers") or ()), *(look_up(spec, "initContainers") or ()))
    return any(look_up(container, "name") == PROXY for container in containers)


def _stopped_pod_fault(pod: Document, problem: PodProblem, now: float) -> Fault | None:
    if problem.reason == "SchedulingGated":
        return None
    kind, reason = FaultKind.FAILED, str(problem)
    # Some kubelets show the last exit instead of CrashLoopBackOff during their pause.
    is_repeated = problem.restarts and problem.finished - problem.started < BACKOFF_RESET_TIME
    if problem.reason == "CrashLoopBackOff" or is_repeated:
        kind = FaultKind.CRASH_LOOP
        reason += f"; {format_count(problem.restarts, 'restart')}"
    elif problem.reason == "Unschedulable" and now < epoch_seconds(pod.creation_timestamp) + POD_START_TIME:
        # The cluster may be adding a node or a volume.
        kind = FaultKind.WAITING
    return _describe_pod(pod, kind, reason, problem)


def _is_in_crash_loop(crash: PodProblem, now: float) -> bool:
    """Whether a container that runs now has crashed soon after an earlier restart, and may do so again."""
    last_run = crash.finished - crash.started
    if crash.restarts < 2 or last_run >= BACKOFF_RESET_TIME:
        return False
    stable_time = min(max(MIN_STABLE_TIME, 2 * last_run), BACKOFF_RESET_TIME)
    return now < crash.running_since + stable_time


def _describe_pod(pod: Document, kind: FaultKind, reason: str, problem: PodProblem | None = None) -> Fault:
    # The names of pods from other clusters end with the cluster's mark.
    name = pod.name.rpartition(".")[0] if pod.cluster else pod.name
    hint = f"`kubectl -n {pod.namespace} describe pod {name}` shows its events"
    if problem is not None and problem.exit_code is not None:
        previous = " --previous" if problem.running_since else ""
        hint = f"`kubectl -n {pod.namespace} logs {name} -c {problem.container}{previous}` shows its output"
    if pod.cluster:
        hint += f" in the cluster {pod.cluster}"
    return Fault(pod.name, kind, mask_unprintable(f"pod {pod.name}: {reason}"), hint)
