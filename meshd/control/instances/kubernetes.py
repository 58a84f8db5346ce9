"""Reads a pod from what the kubelet reports about it. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import attrs

from meshd.config.kinds.fields import look_up, look_up_list, look_up_text
from meshd.config.kinds.pods import job_of, ready_status
from meshd.config.model.discovery.kubernetes import PROXY, controller_of, named_ports
from meshd.config.model.discovery.services import Service
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Crash, Instance, InstanceId, Platform, PodDetails, State, clock_text
from meshd.control.instances.sidecars import Proxy, read_sidecar, selecting_services
from meshd.control.registry.pods import PodProblem, last_crashes_of, problem_of
from meshd.control.sources.kubernetes.events import PodEvent
from meshd.protocol.messages.builds import (
    POD_CONTENT,
    POD_HELD,
    POD_UID,
    RESTARTED_AT,
    SINCE_START,
    TEMPLATE_HASH,
    build_key,
    epoch_seconds,
    image_tag,
    to_label_value,
)
from meshd.text import format_count, mask_unprintable
from meshd.units import MINUTES, SECONDS

START_TIME: Final = 10 * MINUTES
"""For each step of a pod's start. Source: the default ``progressDeadlineSeconds`` of a Deployment."""
BACKOFF_RESET_TIME: Final = 10 * MINUTES
"""After a run of this length, the kubelet forgets the earlier crashes of a container."""
MIN_STABLE_TIME: Final = 60 * SECONDS
"""A container has left its crash loop after running for this time, and for twice as long as before its last crash."""
USUAL_START_TIME: Final = 30 * SECONDS
"""The events of a pod are read once it has made no progress for this time."""
_STANDBY_REASONS: Final = frozenset({"ReadinessProbe", "ReadinessGatesNotReady"})

EventsOf = Callable[[str, str, str], Sequence[PodEvent] | None]
"""``PodEvents.of``."""


def pod_id(pod: Document) -> InstanceId:
    """The names of pods from other clusters end with the cluster's mark."""
    return InstanceId(Platform.KUBERNETES, pod.namespace, pod.name)


def read_pod(pod: Document, proxy: Proxy | None, mesh: Mesh | None, now: float, events_of: EventsOf) -> Instance:
    """Return the instance of a pod, which need not have a proxy yet."""
    hosts = selecting_services(mesh, pod.namespace, pod.labels)
    services = _services_at(mesh, hosts, pod.namespace)
    problem = problem_of(pod)
    details = PodDetails(
        labels=pod.labels,
        uid=look_up_text(pod.status, POD_UID),
        has_proxy_container=_has_proxy_container(pod),
        portless_services=tuple(service.host for service in services if not _has_port(pod, service)),
        lacks_image=problem is not None and problem.is_about_image,
    )
    # The failures of a Job's pods concern only that Job.
    is_in_mesh = (details.has_proxy_container or proxy is not None) and not job_of(pod.labels)
    reader = _Reader(pod, now, events_of if is_in_mesh else lambda *_: None)
    # The sidecar reports its own restarts, which are none of the application.
    crashes = [crash for crash in last_crashes_of(pod) if crash.container != PROXY]
    instance = Instance(
        id=pod_id(pod),
        title=mask_unprintable(f"pod {pod.name}"),
        namespace=pod.namespace,
        services=hosts,
        workload=f"{pod.namespace}/{controller_of(pod.name, pod.labels, pod.status)}",
        build=_build_of(pod),
        state=State.SERVING,
        hint=_hint(pod),
        created=epoch_seconds(pod.creation_timestamp),
        started=max((crash.running_since or crash.finished for crash in crashes), default=0.0),
        restarts=sum(min(crash.number, crash.restarts) for crash in crashes),
        crashes=tuple(Crash(crash.finished, reader.explain(crash)) for crash in crashes),
        host=str(pod.status.get("podIP") or ""),
        machine=pod.name,
        version=pod.labels.get("version", ""),
        pod=details,
        is_in_mesh=is_in_mesh,
    )
    if _is_held(pod, services, proxy):
        instance = reader.with_crash_loop(attrs.evolve(instance, state=State.HELD))
    else:
        instance = reader.with_state(instance, problem)
    return instance if proxy is None else _with_sidecar(instance, read_sidecar(instance.id, proxy, mesh))


def _services_at(mesh: Mesh | None, hosts: Iterable[str], namespace: str) -> list[Service]:
    if mesh is None:
        return []
    return [service for host in hosts for service in mesh.by_host.get(host, ()) if service.namespace == namespace]


def _has_port(pod: Document, service: Service) -> bool:
    names = named_ports(pod.resource.get("spec"))
    return any(isinstance(port.target, int) or port.target in names for port in service.ports)


def _is_held(pod: Document, services: Iterable[Service], proxy: Proxy | None) -> bool:
    """The probe of a proxy also fails without a Rollout. After a promotion, it takes a moment to succeed."""
    hold = pod.status.get(POD_HELD)
    splits = [service.split for service in services if service.split is not None]
    if not (hold and splits):
        return False
    is_connected = proxy is not None and proxy.silent is None
    return (hold == SINCE_START and is_connected) or any(split.unready_reason(pod.labels) for split in splits)


def as_last_known(instance: Instance) -> Instance:
    """Return a pod whose cluster cannot be read now. A known fault stays."""
    if instance.state is not State.SERVING or instance.is_in_crash_loop:
        return instance
    return attrs.evolve(instance, state=State.UNKNOWN, reason="its cluster cannot be read; it was last ready")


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
    is_probed = instance.pod.has_proxy_container
    if instance.state is State.SERVING and sidecar.state in (State.SILENT, State.UNKNOWN) and not is_probed:
        # The readiness of the pod does not include a sidecar that the user has added.
        return attrs.evolve(
            instance, state=sidecar.state, reason=sidecar.reason, hint=sidecar.hint, since=sidecar.since
        )
    if sidecar.state is not State.FAILED or instance.state in (State.HELD, State.STOPPED):
        return instance
    # A sidecar that the user has added probes the application itself.
    if instance.state is not State.FAILED and not instance.is_in_crash_loop:
        instance = attrs.evolve(instance, reason=sidecar.reason, hint=sidecar.hint)
    return attrs.evolve(instance, state=State.FAILED, is_unhealthy=True, may_be_standby=False)


def _has_proxy_container(pod: Document) -> bool:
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


@attrs.frozen
class _Reader:
    pod: Document
    now: float
    events_of: EventsOf

    def explain(self, problem: PodProblem) -> str:
        """Return the reason. A normal start costs no request for events."""
        is_early = problem.starting_since is not None and self.now < problem.starting_since + USUAL_START_TIME
        is_old = problem.running_since and self.now > problem.running_since + BACKOFF_RESET_TIME
        if not problem.needs_events or is_early or is_old:
            return str(problem)
        return problem.explain(
            self.events_of(self.pod.cluster, self.pod.namespace, look_up_text(self.pod.status, POD_UID))
        )

    def with_state(self, instance: Instance, problem: PodProblem | None) -> Instance:
        readiness = ready_status(self.pod.status)
        if problem is not None:
            return self._with_problem(instance, problem)
        if readiness == "True":
            return self.with_crash_loop(instance)
        if readiness is not None:
            # The saved copy of a cluster may be from a release that has named the reason otherwise.
            return attrs.evolve(instance, state=State.STARTING)
        # The source removes the conditions of a pod that is being deleted.
        return attrs.evolve(instance, state=State.STOPPED, reason="it is being deleted")

    def _with_problem(self, instance: Instance, problem: PodProblem) -> Instance:
        instance = attrs.evolve(
            instance,
            state=State.FAILED,
            reason=self.explain(problem),
            hint=_hint(self.pod, problem),
            may_be_standby=problem.reason in _STANDBY_REASONS and problem.container != PROXY,
        )
        # Some kubelets show the last exit instead of CrashLoopBackOff during their pause.
        is_repeated = problem.restarts and problem.finished - problem.started < BACKOFF_RESET_TIME
        if problem.reason == "CrashLoopBackOff" or is_repeated:
            reason = f"{instance.reason}; {format_count(instance.restarts or problem.restarts, 'restart')}"
            return attrs.evolve(instance, reason=reason, is_in_crash_loop=True)
        if problem.starting_since is None:
            return self.with_crash_loop(instance) if problem.is_about_probe else instance
        # After a reboot, the application starts again without a crash.
        instance = attrs.evolve(instance, started=max(instance.started, problem.starting_since))
        if self.now > problem.starting_since + START_TIME:
            reason = f"it has not become ready since {clock_text(problem.starting_since)}: {instance.reason}"
            return attrs.evolve(instance, reason=reason)
        # The cluster may be adding a node or a volume.
        state = State.WAITING if problem.reason == "Unschedulable" else State.STARTING
        return self.with_crash_loop(attrs.evolve(instance, state=state, may_be_standby=False))

    def with_crash_loop(self, instance: Instance) -> Instance:
        crash = next((each for each in reversed(last_crashes_of(self.pod)) if _is_in_crash_loop(each, self.now)), None)
        if crash is None:
            return instance
        reason = (
            f"it runs again after {self.explain(crash)}; {format_count(instance.restarts or crash.restarts, 'restart')}"
        )
        return attrs.evolve(instance, reason=reason, hint=_hint(self.pod, crash), is_in_crash_loop=True)


def _is_in_crash_loop(crash: PodProblem, now: float) -> bool:
    """Whether a container that runs now has crashed soon after an earlier restart, and may do so again."""
    last_run = crash.finished - crash.started
    if crash.number < 2 or last_run >= BACKOFF_RESET_TIME:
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
