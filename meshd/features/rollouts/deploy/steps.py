"""Decides about the next step of a deployment. Pure.

The command stores nothing. Each step follows from the containers and the state of the Rollout, so a second run
continues where the first one ended. The control plane judges the calls, and these rules only add what it cannot see:
containers that exit, and the deadline.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from meshd.features.rollouts.deploy.messages import PublishedSite, Sidecar
from meshd.features.rollouts.deploy.project import Replica, Service
from meshd.protocol.messages.graph import MAX_NAME_LENGTH
from meshd.protocol.messages.rollouts import (
    ABORT,
    ACCEPT,
    BY_DEPLOY,
    DEPLOY,
    ERRORS,
    FAILED,
    HELD,
    NO_REQUESTS,
    PROGRESSING,
    PROMOTE,
    REPORT_FAILURE,
    RETRY,
    RETURNED,
    SERVING,
    UNJUDGED,
    InactiveVersion,
    RolloutRequest,
    RolloutRow,
    version_name,
)
from meshd.text import first_names, mask_unprintable

MAX_RESTARTS: Final = 3
"""As ``MAX_CRASHES`` of the control plane. An application may exit once because its database is not ready."""


@attrs.frozen
class Wait:
    """There is no verdict yet."""

    reason: str


@attrs.frozen
class Success:
    """The new containers serve, and all others can go."""

    reason: str


@attrs.frozen
class Failure:
    """The new containers must not replace the old ones."""

    reason: str
    replica: Replica | None = None
    """The container whose log explains it."""
    is_verdict: bool = False
    """Whether the Rollout has ended the release, and so knows of the failure."""


Step = Wait | Success | Failure | RolloutRequest


@attrs.frozen
class Observation:
    """The containers of a service and its Rollout at one time."""

    new: tuple[Replica, ...]
    """Those that the file describes."""
    old: tuple[Replica, ...]
    row: RolloutRow | None
    """A label's Rollout exists only while a container with the label has a sidecar."""
    sidecars: tuple[Sidecar, ...] = ()
    """Those of the service, on all machines."""
    sites: tuple[PublishedSite, ...] = ()

    def _sidecars_of(self, replica: Replica) -> list[Sidecar]:
        # A node is named SERVICE.CONTAINER.MACHINE.PORT. Earlier containers and other machines have the same name.
        hostname = replica.name.replace("_", "-")
        named = (each for each in self.sidecars if f".{hostname}." in each.node)
        return [each for each in named if each.created in (0, int(replica.created))]

    def version_of(self, replicas: Sequence[Replica]) -> str | None:
        """Return the version of the first container that has registered."""
        for replica in replicas:
            for sidecar in self._sidecars_of(replica):
                return self._version(sidecar)
        return None

    def _version(self, sidecar: Sidecar) -> str | None:
        return None if self.row is None else self.row.version_of_build(sidecar.build, sidecar.label)

    @property
    def ready_versions(self) -> set[str | None]:
        return {self._version(each) for each in self.sidecars if each.is_ready}

    def ready(self, replicas: Sequence[Replica]) -> list[Replica]:
        """The control plane remembers a registration for a while, so the engine must agree."""
        running = (each for each in replicas if each.is_running and each.container.health in {"", "healthy"})
        return [each for each in running if any(sidecar.is_ready for sidecar in self._sidecars_of(each))]

    def are_workers(self, replicas: Sequence[Replica]) -> bool:
        """Whether some containers run, and no program in them has opened a port."""
        sidecars = [self._sidecars_of(replica) for replica in replicas if replica.is_running]
        return bool(sidecars) and all(own and not any(sidecar.has_listened for sidecar in own) for own in sidecars)

    def is_stable(self, replicas: Sequence[Replica]) -> bool:
        version = self.version_of(replicas)
        return self.row is not None and version is not None and version == self.row.stable

    @property
    def has_returned(self) -> bool:
        """Whether the new containers have the requests because their version was stable before."""
        return self.row is not None and self.row.cause == RETURNED and self.is_stable(self.new)

    def is_released(self, replicas: Sequence[Replica]) -> bool:
        """Whether one of these containers waits for its verdict."""
        if self.row is None or self.row.phase not in (HELD, PROGRESSING):
            return False
        return any(self.version_of([each]) == self.row.canary for each in replicas)


@attrs.frozen(kw_only=True)
class Attempt:
    """What one run knows besides its last observation."""

    restarts: Mapping[str, int]
    """The IDs of the new containers, and how often each had restarted before."""
    since: float
    """An earlier verdict is about other containers of the same version. In seconds since the epoch."""
    has_begun: bool = False
    """Whether it has seen the release in progress."""
    may_skip_verdict: bool = False
    """Whether a version that cannot be judged goes on. Probes get their time first."""
    may_be_worker: bool = False
    """Whether containers that still have no port need none."""


def decide(observation: Observation, attempt: Attempt) -> Step:
    """Return the next step after the new containers have started."""
    if failure := _find_crash(observation, attempt):
        return failure
    row, version = observation.row, observation.version_of(observation.new)
    ready = observation.ready(observation.new)
    unready = first_names(each.name for each in observation.new if each not in ready)
    if attempt.may_be_worker and observation.are_workers(observation.new):
        return Success("it runs, and has opened no port")
    starting = Wait(f"waiting for {unready} to open a port and become healthy")
    if row is None or version is None:
        return starting if unready else Wait("waiting for the Rollout")
    inactive = next((each for each in row.inactive if each.version == version), None)
    if inactive is not None and (failure := _find_rollback(inactive, row, attempt)):
        return failure
    if unready:
        return starting
    if (row.stable, row.phase, row.cause) == (version, UNJUDGED, ERRORS):
        return Failure(f"{version_name(version)} fails its calls: {row.message}")
    if not observation.old and observation.ready_versions == {version}:
        return _judge_alone(row, version, inactive)
    if inactive is not None:
        return RolloutRequest(RETRY, row.name, row.namespace, version, BY_DEPLOY)
    return _accept_request(row, version, attempt) or _follow_release(observation, row, version)


def _accept_request(row: RolloutRow, version: str, attempt: Attempt) -> RolloutRequest | None:
    is_given_up = row.unjudgeable and row.canary == version and attempt.may_skip_verdict
    return RolloutRequest(ACCEPT, row.name, row.namespace, version) if is_given_up else None


def deploy_request(observation: Observation, replicas: Sequence[Replica]) -> RolloutRequest | None:
    """Return the request that names the version of some containers as the wanted one; None while it has no name."""
    row, version = observation.row, observation.version_of(replicas)
    if row is None or version is None:
        return None
    if version == row.stable and row.phase in (HELD, PROGRESSING):
        # The request would end that release, which may be one of another machine.
        return None
    return RolloutRequest(DEPLOY, row.name, row.namespace, version, replicas=len(replicas))


def restore_request(observation: Observation) -> RolloutRequest | None:
    """Return the request that names the old version as the wanted one again, after a failure."""
    ready = observation.ready(observation.old)
    if observation.has_returned and ready:
        # No verdict ends a return, so only this request takes the traffic from containers that crash.
        return deploy_request(observation, [replica for replica in ready if replica.build == ready[0].build])
    return deploy_request(observation, [replica for replica in ready if observation.is_stable([replica])])


def _find_crash(observation: Observation, attempt: Attempt) -> Failure | None:
    if len(observation.new) < len(attempt.restarts):
        return Failure("another command has removed a new container")
    for replica in observation.new:
        restarts = replica.restarts - attempt.restarts[replica.id]
        if replica.state in {"exited", "dead"}:
            return Failure(f"{replica.name} has exited with code {replica.exit_code}", replica)
        if restarts >= MAX_RESTARTS or (replica.state == "restarting" and replica.restarts >= MAX_RESTARTS):
            return Failure(f"{replica.name} has exited {replica.restarts} times", replica)
        if replica.is_running and replica.container.health == "unhealthy":
            return Failure(f"{replica.name} fails its health check", replica)
    return None


def find_failed_start(replicas: Sequence[Replica]) -> Failure | None:
    """Return the failure of containers that were updated without a release. A job may exit with code 0."""
    for replica in replicas:
        if not replica.is_running and replica.exit_code:
            return Failure(f"{replica.name} has exited with code {replica.exit_code}", replica)
        if replica.restarts:
            return Failure(f"{replica.name} has exited, and was restarted", replica)
        if replica.is_running and replica.container.health == "unhealthy":
            return Failure(f"{replica.name} fails its health check", replica)
    return None


def find_failed_dependency(service: Service, before: Sequence[Replica], after: Sequence[Replica]) -> Failure | None:
    """Return why Compose has not started a service, from the project's containers before and after the attempt."""
    earlier_runs = {(replica.id, replica.container.started_at) for replica in before if not replica.is_running}
    conditions = set()
    for dependent in (service, *service.dependencies):
        for name, settings in (dependent.settings.get("depends_on") or {}).items():
            conditions.add((name, settings["condition"]))
    for replica in after:
        if (replica.id, replica.container.started_at) in earlier_runs:
            continue
        must_complete = (replica.service, "service_completed_successfully") in conditions
        must_be_healthy = (replica.service, "service_healthy") in conditions
        if (must_complete or must_be_healthy) and not replica.is_running and replica.exit_code:
            return Failure(f"its dependency {replica.name} has exited with code {replica.exit_code}", replica)
        if must_be_healthy and replica.container.health == "unhealthy":
            return Failure(f"its dependency {replica.name} fails its health check", replica)
    return None


def _find_rollback(inactive: InactiveVersion, row: RolloutRow, attempt: Attempt) -> Failure | None:
    reason = f"{version_name(inactive.version)} was rolled back: {inactive.reason}"
    if inactive.aborted:
        command = f"meshd rollout retry {row.name} -n {row.namespace} --version {inactive.version}"
        return Failure(f"{reason}; to deploy it again, first run `{command}`", is_verdict=True)
    if _is_verdict(inactive, row, attempt):
        return Failure(reason, is_verdict=inactive.version not in row.unready)
    return None


def _is_verdict(inactive: InactiveVersion, row: RolloutRow, attempt: Attempt) -> bool:
    """Whether a version has lost its requests in this deployment, and not in an earlier one."""
    if attempt.has_begun or inactive.version in row.unready:
        return True
    if inactive.standby:
        # It was only absent, as during a reboot.
        return False
    return (row.phase, row.canary) == (FAILED, inactive.version) and row.since >= attempt.since


def _judge_alone(row: RolloutRow, version: str, inactive: InactiveVersion | None) -> Step:
    name = version_name(version)
    if inactive is not None and inactive.failed and not inactive.standby:
        hint = f"`meshd rollout promote {row.name} -n {row.namespace}` accepts it"
        return Failure(f"{name} is the only version, but its release has failed: {inactive.reason}; {hint}")
    if row.stable != version:
        # The next release needs it as the stable version.
        return Wait(row.message)
    return Success(f"{name} is ready, and there is no other version to compare it with")


def _follow_release(observation: Observation, row: RolloutRow, version: str) -> Step:
    old_version = observation.version_of(observation.ready(observation.old))
    if row.stable is None and old_version is not None:
        # The Rollout was created while several versions ran.
        return RolloutRequest(PROMOTE, row.name, row.namespace, old_version)
    if row.stable != version or (row.phase == UNJUDGED and row.cause not in (SERVING, NO_REQUESTS)):
        return Wait(row.message)
    if row.canary is not None:
        return Success(f"{version_name(version)} is the stable version")
    return Success(row.message)


def find_leftovers(observation: Observation) -> list[Replica]:
    """Return the containers of interrupted deployments. Compose would start them together with the new ones."""
    stable_builds = {each.build for each in observation.ready(observation.old) if observation.is_stable([each])}
    if not stable_builds:
        # Any container that has run may be the one to return to.
        return [each for each in observation.old if not each.has_started]
    return [each for each in observation.old if not each.has_started or each.build not in stable_builds]


def may_remove_new(observation: Observation) -> bool:
    """Whether the service serves at least as well without the containers that have failed."""
    if not observation.ready(observation.new):
        return bool(observation.old)
    return bool(observation.ready(observation.old)) and not observation.is_stable(observation.new)


def abort_request(observation: Observation, losers: Sequence[Replica], reason: str) -> RolloutRequest | None:
    """Return the request that takes the traffic from containers before they stop, if they still have a share."""
    row = observation.row
    if row is None or not observation.is_released(losers):
        return None
    return RolloutRequest(ABORT, row.name, row.namespace, row.canary, _reported_reason(reason))


def failure_report(observation: Observation, failure: Failure) -> RolloutRequest | None:
    """Return the request that fires the alert for a failure that only this command has seen."""
    row = observation.row
    if row is None or failure.is_verdict:
        return None
    return RolloutRequest(REPORT_FAILURE, row.name, row.namespace, reason=_reported_reason(failure.reason))


def _reported_reason(reason: str) -> str:
    return mask_unprintable(f"{BY_DEPLOY}, {reason}")[:MAX_NAME_LENGTH]
