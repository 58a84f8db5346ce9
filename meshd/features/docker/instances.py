"""Reads a container from the report of its machine's agent, and from its sidecar. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.config.model.hosts import namespace_of
from meshd.config.model.mesh import Mesh
from meshd.control.instances.builds import Build, build_of_labels
from meshd.control.instances.containers import Container
from meshd.control.instances.instance import Crash, Instance, InstanceId, Platform, State
from meshd.control.instances.sidecars import Proxy, read_sidecar
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.builds import BUILD_CREATED, to_label_value
from meshd.protocol.messages.docker import ContainerCondition, ContainerCrash, ContainerStatus
from meshd.protocol.messages.problems import PAUSED, ApplicationFault
from meshd.protocol.messages.proxy import Registration
from meshd.text import format_count, mask_unprintable

LOG_HINT: Final = "`docker logs NAME` on that machine shows a container's output"
HEALTH_HINT: Final = (
    "correct the health check or the application; "
    "`docker inspect --format '{{json .State.Health}}' NAME` on that machine shows the last results"
)
SETTINGS_HINT: Final = "after a change, create the container again, as with `docker compose up --detach`"
START_HINT: Final = "correct the cause, and start it, as with `docker compose up --detach`"


def container_id(workload: Workload) -> InstanceId | None:
    """Return the container of a sidecar; None unless the agent of a Docker machine has started it."""
    registration = workload.registration
    if registration.ports or BUILD_CREATED in dict(registration.labels):
        return InstanceId(Platform.DOCKER, "", workload.hostname)
    return None


def read_container(
    instance_id: InstanceId, container: Container | None, proxy: Proxy | None, mesh: Mesh | None
) -> Instance:
    """Return the instance of a container, a proxy, or both."""
    if proxy is not None:
        instance = read_sidecar(instance_id, proxy, mesh)
        is_cut_off = proxy.unreachable_reason or proxy.workload.registration.fault is ApplicationFault.NO_TUNNEL
        hint = instance.hint if instance.state is State.SILENT or is_cut_off else LOG_HINT
        build = _with_place(instance.build, proxy.workload.registration)
        instance = attrs.evolve(instance, title=f"the container {instance.machine}", hint=hint, build=build)
    else:
        assert container is not None
        instance = _without_sidecar(container)
    if container is None:
        return instance
    is_starting = proxy is not None and proxy.is_starting
    instance = _with_condition(_with_facts(instance, container), container.status, is_starting=is_starting)
    return _with_problems(instance, container.status)


def _with_place(build: Build, registration: Registration) -> Build:
    """A sidecar keeps its labels when its machine gets another address, or loses it."""
    if not (build.id and registration.ports) or registration.tunnel:
        return build
    return attrs.evolve(build, place=to_label_value(registration.address) if registration.ports[0].inbound_port else "")


def loopback_reason(status: ContainerStatus) -> str:
    """Return why no other container can reach this one."""
    return f"it listens only on loopback (127.0.0.1 or ::1), at port {', '.join(map(str, status.ports))}"


def _without_sidecar(container: Container) -> Instance:
    host = container.status.host
    namespace = namespace_of(host)
    return Instance(
        id=container.id,
        title="",
        namespace=namespace,
        services=(host,),
        workload=f"{namespace}/{host.partition('.')[0]}",
        build=build_of_labels({}),
        state=State.STARTING,
        machine=container.id.name,
    )


def _with_facts(instance: Instance, container: Container) -> Instance:
    status = container.status
    instance = attrs.evolve(
        instance,
        title=f"the container {mask_unprintable(status.name)} on {container.machine}",
        created=status.created or instance.created,
        started=max(instance.started, status.started, status.finished if status.restarts else 0),
        restarts=status.restarts,
        crashes=tuple(map(_crash_of, status.crashes)),
        is_present=True,
    )
    if labels := dict(status.build_labels):
        instance = attrs.evolve(instance, build=build_of_labels(labels))
    # The agent sends these labels while there is no ready sidecar, so a proxy is then that of an earlier start.
    if not instance.is_registered or (labels and instance.state is State.SILENT):
        reason = "its sidecar is starting" if status.is_running else "Docker is restarting it"
        return attrs.evolve(instance, state=State.STARTING, reason=reason, hint=LOG_HINT, since=0.0, is_unhealthy=False)
    return instance


def _with_condition(instance: Instance, status: ContainerStatus, *, is_starting: bool) -> Instance:
    """The agent knows better than a sidecar why a container does not serve."""
    reason = mask_unprintable(status.reason)
    exited = f"it has exited with {_exit_text(status)}"
    if status.restarts:
        exited += f", after {format_count(status.restarts, 'restart')}"
    outcome: tuple[State, str, str]
    match status.condition:
        case ContainerCondition.RESTARTING:
            return _in_crash_loop(instance, status)
        case ContainerCondition.CREATED:
            outcome = State.STARTING, "it has not been started yet", ""
        case ContainerCondition.NOT_STARTED:
            outcome = State.FAILED, reason, START_HINT
        case ContainerCondition.UNHEALTHY:
            # Without a ``start_period``, the first checks of a normal start can fail.
            is_early = is_starting or not instance.is_registered
            outcome = State.STARTING if is_early else State.FAILED, reason, HEALTH_HINT
        case ContainerCondition.FAILED:
            outcome = State.FAILED, exited, f"{LOG_HINT}; then start or remove it"
        case ContainerCondition.UNREACHABLE:
            outcome = State.FAILED, loopback_reason(status), "let the application listen on 0.0.0.0 or ::"
        case ContainerCondition.PAUSED:
            outcome = State.STOPPED, PAUSED, "`docker unpause NAME` on that machine continues it"
        case ContainerCondition.STOPPED:
            outcome = State.STOPPED, reason or "it was stopped", LOG_HINT
        case ContainerCondition.EXITED:
            outcome = State.STOPPED, exited, LOG_HINT
        case ContainerCondition.OUTSIDE:
            instance = attrs.evolve(instance, is_in_mesh=False)
            outcome = State.RUNNING, "it has no sidecar of its own", ""
        case _ if reason and instance.state in (State.STARTING, State.RUNNING):
            outcome = instance.state, reason, HEALTH_HINT
        case _:
            return instance
    state, reason, hint = outcome
    return attrs.evolve(instance, state=state, reason=reason, hint=hint)


def _in_crash_loop(instance: Instance, status: ContainerStatus) -> Instance:
    # A worker does not fail again and again.
    state = State.STARTING if instance.state is State.RUNNING else instance.state
    return attrs.evolve(
        instance,
        state=state if status.is_running else State.FAILED,
        reason=f"it has had {format_count(status.restarts, 'restart')}, and last exited with {_exit_text(status)}",
        hint=LOG_HINT,
        is_in_crash_loop=True,
    )


def _with_problems(instance: Instance, status: ContainerStatus) -> Instance:
    problems = list(status.problems)
    # The reason for a crash loop stays the same between two crashes.
    if problems and problems[0].is_fatal and not instance.is_in_crash_loop:
        reason = mask_unprintable(problems.pop(0).text)
        instance = attrs.evolve(
            instance, state=State.FAILED, reason=reason, hint="", is_in_mesh=True, is_unhealthy=True
        )
    errors = tuple(mask_unprintable(each.text) for each in problems if each.is_error)
    warnings = tuple(mask_unprintable(each.text) for each in problems if not each.is_error)
    hint = SETTINGS_HINT if problems and not instance.is_faulty else instance.hint
    return attrs.evolve(instance, errors=errors, warnings=warnings, hint=hint)


def _crash_of(crash: ContainerCrash) -> Crash:
    return Crash(crash.at, f"exit {_exit_text(crash)}" if crash.exit_code else "")


def _exit_text(end: ContainerStatus | ContainerCrash) -> str:
    return f"code {end.exit_code} (out of memory)" if end.is_out_of_memory else f"code {end.exit_code}"
