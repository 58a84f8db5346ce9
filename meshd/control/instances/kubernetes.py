"""Reads a pod from what the kubelet reports about it. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.config.kinds.fields import look_up, look_up_list, look_up_text
from meshd.config.model.discovery.kubernetes import PROXY, controller_of
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Crash, Instance, InstanceId, Platform, State, clock_text
from meshd.control.instances.sidecars import Proxy, read_sidecar, selecting_services
from meshd.control.registry.pods import PodProblem, last_crash_of, problem_of
from meshd.protocol.messages.builds import (
    POD_CONTENT,
    POD_CRASHES,
    POD_HELD,
    POD_UNREADY,
    RESTARTED_AT,
    TEMPLATE_HASH,
    build_key,
    epoch_seconds,
    image_tag,
    to_label_value,
)
from meshd.text import format_count, mask_unprintable
from meshd.units import MINUTES, SECONDS

START_TIME: Final = 10 * MINUTES
"""For a pod to get a node, and to become ready. Source: the default ``progressDeadlineSeconds`` of a Deployment."""
BACKOFF_RESET_TIME: Final = 10 * MINUTES
"""After a run of this length, the kubelet forgets the earlier crashes of a container."""
MIN_STABLE_TIME: Final = 60 * SECONDS
"""A container has left its crash loop after running for this time, and for twice as long as before its last crash."""


def pod_id(pod: Document) -> InstanceId:
    """The names of pods from other clusters end with the cluster's mark."""
    return InstanceId(Platform.KUBERNETES, pod.namespace, pod.name)


def read_pod(pod: Document, proxy: Proxy | None, mesh: Mesh | None, now: float) -> Instance:
    """Return the instance of a pod, which need not have a proxy yet."""
    crash, crashes = last_crash_of(pod), pod.status.get(POD_CRASHES)
    instance = Instance(
        id=pod_id(pod),
        title=mask_unprintable(f"pod {pod.name}"),
        namespace=pod.namespace,
        services=selecting_services(mesh, pod.namespace, pod.labels),
        workload=f"{pod.namespace}/{controller_of(pod.name, pod.labels, pod.status)}",
        build=_build_of(pod),
        state=State.SERVING,
        hint=_hint(pod),
        created=epoch_seconds(pod.creation_timestamp),
        started=crash.running_since or crash.finished if crash else 0.0,
        restarts=int(look_up(crashes, "count") or 0),
        crashes=(Crash(crash.finished, str(crash)),) if crash else (),
        host=str(pod.status.get("podIP") or ""),
        machine=pod.name,
        version=pod.labels.get("version", ""),
        is_in_mesh=_is_in_mesh(pod),
    )
    instance = _with_state(instance, pod, now)
    return instance if proxy is None else _with_sidecar(instance, read_sidecar(instance.id, proxy, mesh))


def read_unlisted_pod(instance_id: InstanceId, proxy: Proxy, mesh: Mesh | None) -> Instance:
    """Return the instance of an injected proxy whose pod the control plane does not know."""
    instance = read_sidecar(instance_id, proxy, mesh)
    instance = attrs.evolve(instance, title=f"pod {instance.machine}")
    if instance.state is State.SILENT:
        # Another pod has probably taken its place.
        return attrs.evolve(instance, state=State.STOPPED, is_unhealthy=False, is_present=False)
    return instance


def _with_sidecar(instance: Instance, sidecar: Instance) -> Instance:
    instance = attrs.evolve(
        instance,
        services=tuple(dict.fromkeys((*sidecar.services[:1], *instance.services))),
        workload=sidecar.workload,
        started=max(instance.started, sidecar.started),
        host=sidecar.host or instance.host,
        port=sidecar.port,
        version=sidecar.version,
        proxy=sidecar.proxy,
        is_registered=sidecar.is_registered,
        is_gateway=sidecar.is_gateway,
    )
    if instance.state is State.SERVING and sidecar.state is State.FAILED:
        # A sidecar that the user has added probes the application itself.
        reason, hint = sidecar.reason, sidecar.hint
        return attrs.evolve(instance, state=State.FAILED, reason=reason, hint=hint, is_unhealthy=True, is_in_mesh=True)
    return instance


def _is_in_mesh(pod: Document) -> bool:
    """The failures of a Job's pods concern only that Job."""
    if "batch.kubernetes.io/job-name" in pod.labels or "job-name" in pod.labels:
        return False
    spec = pod.resource.get("spec")
    containers = (*look_up_list(spec, "containers"), *look_up_list(spec, "initContainers"))
    return any(look_up(container, "name") == PROXY for container in containers)


def _build_of(pod: Document) -> Build:
    containers = look_up_list(pod.resource.get("spec", "containers"))
    images = (look_up_text(each, "image") for each in containers if look_up_text(each, "name") != PROXY)
    return Build(
        *build_key(pod.labels),
        tag=image_tag(next(images, "")),
        owner=controller_of(pod.name, pod.labels, pod.status),
        place=pod.cluster,
        is_of_deployment=TEMPLATE_HASH in pod.labels,
        restarted_at=to_label_value(pod.annotations.get(RESTARTED_AT, "")),
        content=look_up_text(pod.status, POD_CONTENT),
    )


def _with_state(instance: Instance, pod: Document, now: float) -> Instance:
    problem, crash = problem_of(pod), last_crash_of(pod)
    if problem is not None:
        return _with_problem(instance, pod, problem, now)
    conditions = look_up_list(pod.status, "conditions")
    if not conditions and pod.status.get("phase") != "Pending":
        # The source removes the conditions of a pod that is being deleted.
        return attrs.evolve(instance, state=State.STOPPED, reason="it is being deleted")
    if POD_HELD in pod.status:
        instance = attrs.evolve(instance, state=State.HELD)
    elif not any(look_up_text(condition, "status") == "True" for condition in conditions):
        instance = attrs.evolve(instance, state=State.STARTING)
    if crash is not None and _is_in_crash_loop(crash, now):
        reason = f"it runs again after {crash}; {format_count(crash.restarts, 'restart')}"
        return attrs.evolve(instance, reason=reason, hint=_hint(pod, crash), is_in_crash_loop=True)
    if reason := _unready_reason(pod, now):
        return attrs.evolve(instance, state=State.FAILED, reason=mask_unprintable(reason), may_be_standby=True)
    return instance


def _with_problem(instance: Instance, pod: Document, problem: PodProblem, now: float) -> Instance:
    instance = attrs.evolve(instance, state=State.FAILED, reason=str(problem), hint=_hint(pod, problem))
    if problem.reason == "SchedulingGated":
        return attrs.evolve(instance, state=State.STARTING)
    # Some kubelets show the last exit instead of CrashLoopBackOff during their pause.
    is_repeated = problem.restarts and problem.finished - problem.started < BACKOFF_RESET_TIME
    if problem.reason == "CrashLoopBackOff" or is_repeated:
        reason = f"{problem}; {format_count(problem.restarts, 'restart')}"
        return attrs.evolve(instance, reason=reason, is_in_crash_loop=True)
    if problem.reason == "Unschedulable" and now < instance.created + START_TIME:
        # The cluster may be adding a node or a volume.
        return attrs.evolve(instance, state=State.WAITING)
    return instance


def _unready_reason(pod: Document, now: float) -> str:
    """Return "" if the application is ready, or may still be starting."""
    unready = pod.status.get(POD_UNREADY)
    if not unready:
        return ""
    container = look_up_text(unready, "container")
    if look_up(unready, "wasReady"):
        return f"the readiness probe of the container {container} fails"
    started = epoch_seconds(look_up_text(unready, "runningSince"))
    if now > started + START_TIME:
        return f"the container {container} has not become ready since its start at {clock_text(started)}"
    return ""


def _is_in_crash_loop(crash: PodProblem, now: float) -> bool:
    """Whether a container that runs now has crashed soon after an earlier restart, and may do so again."""
    last_run = crash.finished - crash.started
    if crash.restarts < 2 or last_run >= BACKOFF_RESET_TIME:
        return False
    stable_time = min(max(MIN_STABLE_TIME, 2 * last_run), BACKOFF_RESET_TIME)
    return now < crash.running_since + stable_time


def _hint(pod: Document, problem: PodProblem | None = None) -> str:
    name = pod.name.rpartition(".")[0] if pod.cluster else pod.name
    hint = f"`kubectl -n {pod.namespace} describe pod {name}` shows its events"
    if problem is not None and problem.exit_code is not None:
        previous = " --previous" if problem.running_since else ""
        hint = f"`kubectl -n {pod.namespace} logs {name} -c {problem.container}{previous}` shows its output"
    if pod.cluster:
        hint += f" in the cluster {pod.cluster}"
    return hint
