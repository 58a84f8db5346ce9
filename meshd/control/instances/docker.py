"""Reads a container from the report of its machine's agent, and from its sidecar. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

import attrs

from meshd.config.model.hosts import namespace_of
from meshd.config.model.mesh import Mesh
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Crash, Instance, InstanceId, Platform, State
from meshd.control.instances.sidecars import Proxy, read_sidecar
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.builds import BUILD_CREATED
from meshd.protocol.messages.docker import ContainerCondition, ContainerStatus
from meshd.text import format_count, mask_unprintable

LOG_HINT: Final = "`docker logs NAME` on that machine shows a container's output"


class Container(NamedTuple):
    """A container that does not serve, or that Docker has restarted. Its agent reports no others."""

    machine: str
    status: ContainerStatus

    @property
    def id(self) -> InstanceId:
        """Its name is ``Workload.hostname`` of its sidecar."""
        return InstanceId(Platform.DOCKER, "", f"{self.status.name}.{self.machine}".replace("_", "-"))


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
        hint = instance.hint if instance.state is State.SILENT else LOG_HINT
        instance = attrs.evolve(instance, title=f"the container {instance.machine}", hint=hint)
    else:
        assert container is not None
        instance = _without_sidecar(container)
    return instance if container is None else _with_status(instance, container)


def _without_sidecar(container: Container) -> Instance:
    host = container.status.host
    namespace = namespace_of(host)
    return Instance(
        id=container.id,
        title="",
        namespace=namespace,
        services=(host,),
        workload=f"{namespace}/{host.partition('.')[0]}",
        build=Build("", ""),
        state=State.STARTING,
        machine=container.id.name,
    )


def _with_status(instance: Instance, container: Container) -> Instance:
    """The agent knows better than a sidecar why a container does not serve."""
    status = container.status
    instance = attrs.evolve(
        instance,
        title=f"the container {mask_unprintable(status.name)} on {container.machine}",
        restarts=status.restarts,
        crashes=_last_crash(status),
        started=max(instance.started, status.finished if status.restarts else 0),
        is_present=True,
    )
    if not instance.is_registered:
        instance = attrs.evolve(instance, state=State.STARTING, reason="")
    exited = f"it has exited with {_exit_text(status)}"
    if status.restarts:
        exited += f", after {format_count(status.restarts, 'restart')}"
    match status.condition:
        case ContainerCondition.RESTARTING:
            reason = f"it has had {format_count(status.restarts, 'restart')}, and last exited with {_exit_text(status)}"
            state = instance.state if status.is_running else State.FAILED
            if state is State.RUNNING:
                # A worker does not fail again and again.
                state = State.STARTING
            return attrs.evolve(instance, state=state, reason=reason, hint=LOG_HINT, is_in_crash_loop=True)
        case ContainerCondition.FAILED:
            return attrs.evolve(
                instance, state=State.FAILED, reason=exited, hint=f"{LOG_HINT}; then start or remove it"
            )
        case ContainerCondition.UNREACHABLE:
            reason = f"it listens only on loopback (127.0.0.1 or ::1), at port {', '.join(map(str, status.ports))}"
            hint = "let the application listen on 0.0.0.0 or ::"
            return attrs.evolve(instance, state=State.FAILED, reason=reason, hint=hint)
        case ContainerCondition.STOPPED:
            return attrs.evolve(instance, state=State.STOPPED, reason="it was stopped", hint=LOG_HINT)
        case ContainerCondition.EXITED:
            return attrs.evolve(instance, state=State.STOPPED, reason=exited, hint=LOG_HINT)
    return instance


def _last_crash(status: ContainerStatus) -> tuple[Crash, ...]:
    is_restarted = status.restarts and status.condition not in (ContainerCondition.STOPPED, ContainerCondition.EXITED)
    if not status.finished or not (is_restarted or status.condition == ContainerCondition.FAILED):
        return ()
    # A new start clears the exit code.
    return (Crash(status.finished, f"exit {_exit_text(status)}" if status.exit_code else ""),)


def _exit_text(status: ContainerStatus) -> str:
    text = f"code {status.exit_code}"
    return f"{text} (out of memory)" if status.is_out_of_memory else text
