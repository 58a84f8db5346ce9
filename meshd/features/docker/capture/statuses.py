"""The status of each container of a service, for the control plane's inventory of instances. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.features.docker.capture import containers
from meshd.features.docker.capture.containers import (
    COMPOSE_ONE_OFF,
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    ROLE,
    Container,
    Summary,
)
from meshd.features.docker.capture.exits import ExitHistory, find_condition, find_crashes
from meshd.features.docker.capture.plan import EngineState, Plan
from meshd.features.docker.capture.problems import Loopback, find_label_problems, shares_sidecar
from meshd.grouping import grouped
from meshd.protocol.messages.builds import to_label_value
from meshd.protocol.messages.docker import (
    FAULTS,
    MAX_CONTAINER_PROBLEMS,
    MAX_NAME_LENGTH,
    MAX_PROBLEM_LENGTH,
    ContainerCondition,
    ContainerProblem,
    ContainerStatus,
)
from meshd.units import MINUTES

START_TIMEOUT: Final = 10 * MINUTES
"""For the start of a new container, and then for its health check, whatever its ``start_period``. As for a pod."""
STOP_CODES: Final = frozenset({"0", "137", "143"})
"""A dependency with such an exit code may only have been stopped, and Compose then starts it first."""


class Observation(NamedTuple):
    """What the agent knows about a container, besides the engine's description."""

    history: ExitHistory = ExitHistory()
    problems: Sequence[ContainerProblem] = ()
    loopback: Loopback | None = None
    has_sidecar: bool = False


def find_statuses(
    state: EngineState, plan: Plan, observations: Mapping[str, Observation], machine: str, now: float
) -> list[ContainerStatus]:
    """The containers of all services, those with a fault first. ``observations`` has IDs as keys."""
    statuses = list(_find_outside_statuses(state))
    dependencies = _Dependencies(state)
    for host, members in grouped((host, plan.members[key]) for key, host in plan.hosts.items()).items():
        for container in _without_replaced(members):
            observation = observations.get(container.id, Observation())
            status = _with_condition(_describe(host, container, observation, machine), container, observation, now)
            if status.condition == ContainerCondition.CREATED:
                status = _without_start(status, dependencies.find_failure(container.labels), now)
            if container.pid:
                is_shared = shares_sidecar(container, plan)
                problems = (*observation.problems, *find_label_problems(container.labels, is_shared=is_shared))
                status = attrs.evolve(status, problems=_most_serious(problems))
                if is_shared and status.condition not in FAULTS:
                    status = attrs.evolve(status, condition=ContainerCondition.OUTSIDE)
            statuses.append(status)
    return sorted(statuses, key=_rank)


def _without_replaced(members: Sequence[Container]) -> Iterator[Container]:
    """A container that does not run is history once a newer one of its service has taken its place."""
    last_created = max(each.created for each in members)
    last_started = max((each.created for each in members if each.started), default=0)
    for container in members:
        is_replaced = container.finished < last_created if container.finished else container.created < last_started
        if container.pid or container.is_restarting or not is_replaced:
            yield container


def _describe(host: str, container: Container, observation: Observation, machine: str) -> ContainerStatus:
    labels = {}
    if not observation.has_sidecar:
        labels = containers.build_labels(container, host.partition(".")[0], machine)
        labels["version"] = to_label_value(container.labels.get("version", ""))
    return ContainerStatus(
        host,
        container.name[:MAX_NAME_LENGTH],
        ContainerCondition.RUNNING,
        exit_code=container.exit_code,
        is_out_of_memory=container.is_out_of_memory,
        restarts=container.restarts,
        finished=container.finished,
        is_running=bool(container.pid),
        created=container.created,
        started=container.started,
        build_labels=tuple(each for each in labels.items() if each[1]),
    )


def _with_condition(
    status: ContainerStatus, container: Container, observation: Observation, now: float
) -> ContainerStatus:
    status = attrs.evolve(status, crashes=find_crashes(container, observation.history, now))
    if container.start_error and not (container.pid or container.is_restarting):
        reason = f"Docker cannot start it: {container.start_error}"
        return attrs.evolve(status, condition=ContainerCondition.NOT_STARTED, reason=reason)
    if not (container.pid or container.is_restarting or container.finished):
        return attrs.evolve(status, condition=ContainerCondition.CREATED)
    status = attrs.evolve(status, condition=find_condition(container, observation.history, now))
    if not container.pid:
        return status
    if container.health == "paused":
        return attrs.evolve(status, condition=ContainerCondition.PAUSED)
    if status.condition == ContainerCondition.RESTARTING:
        # A new start clears these two.
        last = status.crashes[-1]
        return attrs.evolve(status, exit_code=last.exit_code, is_out_of_memory=last.is_out_of_memory)
    loopback = observation.loopback
    if loopback is not None and (loopback.condition in FAULTS or container.health != "unhealthy"):
        return attrs.evolve(status, condition=loopback.condition, ports=loopback.ports)
    return _with_health(status, container, now)


def _without_start(status: ContainerStatus, dependency_failure: str, now: float) -> ContainerStatus:
    if dependency_failure:
        reason = dependency_failure[:MAX_PROBLEM_LENGTH]
        return attrs.evolve(status, condition=ContainerCondition.NOT_STARTED, reason=reason)
    if now < status.created + START_TIMEOUT:
        return status
    return attrs.evolve(status, condition=ContainerCondition.STOPPED, reason="it was created, but never started")


def _with_health(status: ContainerStatus, container: Container, now: float) -> ContainerStatus:
    if container.health == "unhealthy":
        reason = ": ".join(filter(None, ("its health check fails", container.health_failure)))
        return attrs.evolve(status, condition=ContainerCondition.UNHEALTHY, reason=reason)
    if container.health != "starting" or not container.health_failure:
        return status
    if now < container.started + START_TIMEOUT:
        return attrs.evolve(status, reason=f"its health check has not succeeded yet: {container.health_failure}")
    reason = f"its health check has never succeeded: {container.health_failure}"
    return attrs.evolve(status, condition=ContainerCondition.UNHEALTHY, reason=reason)


class _Dependencies:
    """The containers of all Compose services. A dependency need not be in the mesh, so only its summary is known."""

    def __init__(self, state: EngineState) -> None:
        listed = (each for each in state.summaries if each["Labels"].get(COMPOSE_ONE_OFF, "").lower() != "true")
        self._details = state.details
        self._by_service = grouped(
            ((each["Labels"].get(COMPOSE_PROJECT), each["Labels"].get(COMPOSE_SERVICE)), each) for each in listed
        )

    def find_failure(self, labels: Mapping[str, str]) -> str:
        """Why Compose does not start a container with these labels; "" if it may still do so."""
        waiting = [labels]
        seen: set[tuple[str, str]] = set()
        while waiting:
            for dependency in containers.dependencies_of(waiting.pop()).items() - seen:
                seen.add(dependency)
                service, condition = dependency
                for summary in self._by_service.get((labels.get(COMPOSE_PROJECT), service), ()):
                    if failure := self._failure_of(summary, condition):
                        return (
                            f"it has not started, because it depends on {containers.name_of(summary)}, which {failure}"
                        )
                    if summary["State"] == "created":
                        waiting.append(summary["Labels"])
        return ""

    def _failure_of(self, summary: Summary, condition: str) -> str:
        text, details = summary.get("Status", ""), self._details.get(summary["Id"])
        if details is not None and details.start_error:
            return "Docker cannot start"
        if condition == "service_healthy" and "(unhealthy)" in text:
            return "is unhealthy"
        is_awaited = condition in {"service_healthy", "service_completed_successfully"}
        code = text.partition("(")[2].partition(")")[0]
        if is_awaited and summary["State"] in {"exited", "restarting"} and code not in STOP_CODES:
            return f"has exited with code {code}"
        return ""


def _find_outside_statuses(state: EngineState) -> Iterator[ContainerStatus]:
    """The containers without a sidecar whose labels are meant for the mesh."""
    for summary in state.summaries:
        labels = summary["Labels"]
        is_outside = not (containers.is_labelled(labels) or ROLE in labels) and state.is_responsible(labels)
        if is_outside and summary["State"] == "running" and (problems := _most_serious(find_label_problems(labels))):
            container = Container(id=summary["Id"], name=containers.name_of(summary)[:MAX_NAME_LENGTH], labels=labels)
            if not container.is_one_off:
                host = containers.service_host_of(container) or container.name
                yield ContainerStatus(
                    host, container.name, ContainerCondition.OUTSIDE, is_running=True, problems=problems
                )


def _most_serious(problems: Iterable[ContainerProblem]) -> tuple[ContainerProblem, ...]:
    return tuple(sorted(problems, key=lambda each: (not each.is_fatal, not each.is_error))[:MAX_CONTAINER_PROBLEMS])


def _rank(status: ContainerStatus) -> tuple[bool, bool, str]:
    """A shortened report has only the first ones."""
    has_fault = status.condition in FAULTS or any(each.is_error for each in status.problems)
    return not has_fault, status.is_running and not status.problems, status.name
