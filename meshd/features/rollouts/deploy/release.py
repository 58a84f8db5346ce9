"""Deploys one service: checks it, starts the new containers, follows ``steps.py``, and removes the losers."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import attrs
import trio

from meshd.cli.clients.runner import map_concurrently
from meshd.cli.output import print_message
from meshd.config.model.hosts import service_host
from meshd.errors import ConfigError, MeshdError, StartError
from meshd.features.docker.capture.containers import (
    COMPOSE_SERVICE,
    HOST,
    INJECT,
    ROLLOUT,
    has_rollout_label,
    is_labelled,
    workload_of,
)
from meshd.features.rollouts.deploy import advice, project, steps
from meshd.features.rollouts.deploy.compose import Compose
from meshd.features.rollouts.deploy.docker import DockerError
from meshd.features.rollouts.deploy.mesh import ControlPlane
from meshd.features.rollouts.deploy.messages import MeshState
from meshd.features.rollouts.deploy.probes import Prober, site_paths
from meshd.features.rollouts.deploy.project import Replica
from meshd.features.rollouts.deploy.steps import Attempt, Failure, Observation, Success, Wait
from meshd.protocol.messages.rollouts import PROGRESSING, RETRY, RolloutRequest, RolloutRow, version_name
from meshd.text import first_names, mask_unprintable
from meshd.units import SECONDS

POLL_INTERVAL: Final = 2 * SECONDS
START_POLL_INTERVAL: Final = 1 * SECONDS
"""Until a release begins. A return has none, and is urgent."""
PRINT_INTERVAL: Final = 15 * SECONDS
"""Between two lines about the same step."""
RESTART_TIMEOUT: Final = 60 * SECONDS
"""How long a deployment continues without the control plane."""
DELIVERY_TIME: Final = 2 * SECONDS
"""Until callers have stopped sending requests to a version."""
PAGE_LOAD_TIME: Final = 5 * SECONDS
"""As in the control plane: after a return, pages that are loading still get their scripts from the other version."""
MAX_DEPLOY_REQUESTS: Final = 3
"""If all of them fail, the control plane releases the newest version that runs."""
LOG_LINES: Final = 20
PROBE_TIME: Final = 45 * SECONDS
"""How long probes get to bring a verdict. At their default rate, a promotion needs half a minute."""
WORKER_WATCH_TIME: Final = 15 * SECONDS
"""How long containers that get no release must keep running."""
WORKER_START_TIME: Final = 30 * SECONDS
"""How long the first containers of a service get to open a port."""


@attrs.frozen(kw_only=True)
class Options:
    """The arguments of the command."""

    services: tuple[str, ...]
    compose_flags: tuple[str, ...] = ()
    image_flags: tuple[str, ...] = ()
    no_deps: bool = False
    timeout: float
    """For each service; 0 if the user has set none."""
    drain_timeout: float
    probes: tuple[str, ...] = ()
    probe_rate: float
    share_volumes: bool = False
    renew_anon_volumes: bool = False
    control: str = ""


def _format_limit(seconds: float) -> str:
    return f"{seconds:g}s" if seconds % 60 else f"{seconds / 60:g}m"


def _join_sentences(*sentences: str) -> str:
    return ". ".join(filter(None, sentences))


def _is_same_directory(first: str, second: str) -> bool:
    return os.path.realpath(first) == os.path.realpath(second)


def _has_old_version(replicas: Sequence[Replica]) -> bool:
    """Whether there is a version to keep. After a reboot, both versions of a release may be stopped."""
    return any(each.is_running for each in replicas) or len({each.build for each in replicas}) > 1


@attrs.define(eq=False)
class Release:
    """One service in one run of the command, while that has the project's lock."""

    options: Options
    compose: Compose
    control: ControlPlane
    prober: Prober
    _plain_reason: str = attrs.field(default="", init=False)
    """Why the service is updated without a release; "" if it gets one."""
    _probing_since: float | None = attrs.field(default=None, init=False)
    _new_ids: frozenset[str] = attrs.field(default=frozenset(), init=False)
    _deploy_requests_left: int = attrs.field(default=MAX_DEPLOY_REQUESTS, init=False)
    _printed: object = attrs.field(default=None, init=False)
    _printed_at: float = attrs.field(default=0.0, init=False)

    @property
    def name(self) -> str:
        return self.compose.service.name

    @property
    def _timeout(self) -> float:
        return self.options.timeout or project.default_timeout(self.compose.service)

    async def find_missing_rollout(self, max_wait: float) -> str:
        """Return why the service has no Rollout, or "". ``max_wait``: for the control plane."""
        service = self.compose.service
        if not is_labelled(service.labels):
            self._plain_reason = "it is not in the mesh"
            return f'{service.name} is not in the mesh: add the label {INJECT}: "true"'
        observation = await self._observe(max_wait)
        if observation.row is None and not has_rollout_label(service.labels):
            self._plain_reason = "it has no Rollout"
            return f'{service.name} has no Rollout: add the label {ROLLOUT}: "true" to it, and run this command again'
        if HOST not in service.labels and observation.are_workers(observation.old):
            self._plain_reason = "it has opened no port"
        return ""

    async def check(self, confirm: Callable[[str], bool]) -> None:
        """Raise ``ConfigError`` if the service cannot be deployed. It follows ``find_missing_rollout``."""
        service = self.compose.service
        if service.scale == 0:
            raise ConfigError(f"{service.name} has no container to release: set its replicas to 1 or more")
        old = await self.compose.list_replicas()
        if not old:
            await self._check_project_name()
        if self._plain_reason or not _has_old_version(old) or await self._is_up_to_date(old):
            return
        conflicts = list(project.find_conflicts(service, old, await self.compose.list_others()))
        if not conflicts and (changed := await self.compose.find_recreated()):
            conflicts.append(f"the settings of {changed} have changed, so Compose would stop its containers")
        if conflicts:
            hint = f"`docker compose up --detach {service.name}` replaces it without a comparison"
            raise ConfigError(f"{service.name} cannot run twice: {'; '.join(conflicts)}. {hint}")
        if not self.options.share_volumes and (shared := project.shared_volumes(service, old)):
            problem = f"two versions of {service.name} would write to {', '.join(shared)}, which can damage a database"
            await _require_consent(confirm, problem, "mount it with :ro, or allow this with --share-volumes")
        if not self.options.renew_anon_volumes and (paths := project.anonymous_volumes(service, old)):
            problem = f"the new version of {service.name} would not get the anonymous volume at {', '.join(paths)}"
            await _require_consent(confirm, problem, "use a named volume, or allow this with --renew-anon-volumes")

    async def _check_project_name(self) -> None:
        """Refuse to start a second copy of a project, with empty volumes, because its name was forgotten."""
        service, flags = self.compose.service, self.options.compose_flags
        if os.environ.get("COMPOSE_PROJECT_NAME") or any(each.startswith("--project-name=") for each in flags):
            return
        replicas = await self.compose.docker.list_containers(f"{COMPOSE_SERVICE}={service.name}")
        for name, directory in project.find_other_projects(service, replicas):
            if _is_same_directory(directory, project.project_directory(flags)):
                problem = f"{service.name} already runs from this directory, in the project {name}"
                raise ConfigError(f"{problem}: add `-p {name}`, or `-p {service.project}` to start a second project")

    async def _is_up_to_date(self, replicas: Sequence[Replica]) -> bool:
        build = await self.compose.find_build(replicas)
        count = project.wanted_count(self.compose.service, replicas)
        return len(replicas) == count and all(each.is_running and each.build == build for each in replicas)

    async def run(self, waited_since: float | None, later: Collection[str]) -> str:
        """Return the result, or raise as ``deploy``.

        Args:
            waited_since: A version that has failed after this time is not retried.
            later: The services that the command deploys next.
        """
        deadline = trio.current_time() + self._timeout
        before = await self.compose.list_replicas()
        if self._plain_reason:
            return await self._update(before, deadline)
        new = await self._create(before, deadline)
        self._new_ids = frozenset(each.id for each in new)
        observation = await self._observe()
        await self._remove(observation, steps.find_leftovers(observation))
        since = min(each.created for each in new)
        attempt = Attempt(restarts={each.id: each.restarts for each in new}, since=min(since, waited_since or since))
        if failure := await self._start(new, deadline):
            raise MeshdError(await self._roll_back(await self._observe(), failure))
        observation, success = await self._wait_success(attempt, deadline)
        if observation.row is not None and observation.row.failing:
            self._print(f"warning: {observation.row.failing}")
        if self._new_ids == {each.id for each in before} and all(each.is_running for each in before):
            return self._describe_unchanged()
        if observation.old:
            await self._replace(observation.old)
        await self._name_outdated(observation.old, new[0], later)
        return success.reason

    async def _update(self, before: Sequence[Replica], deadline: float) -> str:
        if await self._is_up_to_date(before):
            return self._describe_unchanged()
        await self.compose.update(deadline)
        for _ in range(round(WORKER_WATCH_TIME / START_POLL_INTERVAL)):
            await trio.sleep(START_POLL_INTERVAL)
            if failure := steps.find_failed_start(await self.compose.list_replicas()):
                await self._print_log(failure.replica)
                raise MeshdError(
                    f"{self.name}: {failure.reason}. It has replaced the old version, because {self._plain_reason}"
                )
        return f"updated without a comparison, because {self._plain_reason}"

    async def _name_outdated(self, old: Sequence[Replica], new: Replica, later: Collection[str]) -> None:
        try:
            for other in await self.compose.find_outdated(old, new):
                if other.name not in later:
                    self._print(f"warning: {advice.describe_outdated(self.compose.service, other)}")
        except DockerError as error:
            # The deployment itself has succeeded.
            self._print(f"warning: other services may still run the old image: {error}")

    async def _wait_success(self, attempt: Attempt, deadline: float) -> tuple[Observation, Success]:
        """Return when the old containers are drained and no longer needed. Otherwise roll back, and raise."""
        while True:
            verdict = await self._wait_verdict(attempt, deadline)
            attempt = attrs.evolve(attempt, has_begun=True, may_be_worker=isinstance(verdict, Success))
            observation = await self._observe()
            if isinstance(verdict, Success):
                await self._drain(observation, observation.old)
            elif steps.may_remove_new(observation):
                await self._abort(observation, observation.new, verdict.reason)
            # A version can still fail during the drain, and can be promoted just before the abort.
            observation = await self._observe()
            serves = isinstance(steps.decide(observation, attempt), Success)
            if isinstance(verdict, Success) and serves:
                return observation, verdict
            if isinstance(verdict, Failure) and not serves:
                raise MeshdError(await self._roll_back(observation, verdict))

    async def _create(self, before: Sequence[Replica], deadline: float) -> list[Replica]:
        count = project.wanted_count(self.compose.service, before)
        limit = _format_limit(self._timeout)
        self._print(f"deploying {self.compose.service.image}, with a time limit of {limit}")
        if not _has_old_version(before):
            return await self.compose.replace_stopped(count, deadline)
        try:
            new = await self.compose.create_beside(count, deadline)
        except DockerError as error:
            await self._remove_unstarted()
            undo = advice.describe_undo(self.compose.service, before[0], None)
            raise MeshdError(_join_sentences(str(error), "The old version stays", undo)) from error
        if not new[0].has_started:
            await self._check_files(before[0], new[0])
        return new

    async def _check_files(self, old: Replica, new: Replica) -> None:
        """Refuse to release the settings of too few files. Only a new container tells which ones Compose has read."""
        for flag, path in project.find_omitted_files(old, new, self.options.compose_flags):
            if os.path.exists(path):  # noqa: ASYNC240, PTH110 - one local file, and no error for a private one
                await self._remove_unstarted()
                problem = f"{old.name} was created with {path}, but the new version would not use that file"
                raise ConfigError(f"{problem}: name each file that you want with {flag}")

    async def _remove_unstarted(self) -> None:
        for replica in await self.compose.list_replicas():
            if not replica.has_started:
                await self.compose.remove(replica)

    async def _start(self, new: Sequence[Replica], deadline: float) -> Failure | None:
        if all(replica.is_running for replica in new):
            return None
        before = await self.compose.list_others()
        try:
            await self.compose.start(deadline)
        except DockerError as error:
            after = await self.compose.list_others()
            return steps.find_failed_dependency(self.compose.service, before, after) or Failure(str(error))
        return None

    async def _wait_verdict(self, attempt: Attempt, deadline: float) -> Success | Failure:
        self._probing_since, started = None, trio.current_time()
        # The prober reports its own errors.
        async with trio.open_nursery() as nursery:
            while True:
                observation = await self._observe()
                if observation.is_released(observation.new) and not attempt.has_begun:
                    attempt = attrs.evolve(attempt, has_begun=True)
                    await self._switch_to_virtual_address(observation.old)
                self._start_probes(observation, nursery)
                step = steps.decide(observation, self._with_times(attempt, observation, started))
                if not isinstance(step, Failure) and await self._name_wanted_version(observation):
                    continue
                if isinstance(step, RolloutRequest):
                    step = await self._request(step)
                if isinstance(step, Wait) and trio.current_time() >= deadline:
                    step = self._describe_timeout(observation, step)
                if not isinstance(step, Wait):
                    nursery.cancel_scope.cancel()
                    break
                self._print_progress(observation.row, step)
                await trio.sleep(POLL_INTERVAL if attempt.has_begun else START_POLL_INTERVAL)
        return step

    def _start_probes(self, observation: Observation, nursery: trio.Nursery) -> None:
        ready = observation.ready(observation.old + observation.new)
        if self._probing_since is not None or not ready:
            return
        paths = self.options.probes
        if not paths and observation.row and observation.row.needs_probes and observation.is_released(observation.new):
            paths = tuple(site_paths(workload_of(ready[0].container), observation.sites))
            if paths:
                self._print("too few requests reach the new version, so the command sends some to its site")
        if paths:
            self._probing_since = trio.current_time()
            nursery.start_soon(self.prober.run, ready[0], paths, observation.sites)

    def _with_times(self, attempt: Attempt, observation: Observation, started: float) -> Attempt:
        """Return the attempt that knows for what it has waited long enough."""
        now = trio.current_time()
        are_probes_new = self._probing_since is not None and now - self._probing_since < PROBE_TIME
        is_first = not observation.old and HOST not in self.compose.service.labels
        return attrs.evolve(
            attempt,
            may_skip_verdict=not (self.options.timeout or are_probes_new),
            may_be_worker=is_first and now - started >= WORKER_START_TIME,
        )

    async def _name_wanted_version(self, observation: Observation) -> bool:
        """Return whether a request was sent. Only one is applied, so that later decisions of operators stand."""
        request = steps.deploy_request(observation, observation.new)
        if request is None or not self._deploy_requests_left:
            return False
        self._deploy_requests_left -= 1
        with suppress(ConfigError, StartError):
            await self.control.send(request)
            self._deploy_requests_left = 0
        return True

    async def _request(self, request: RolloutRequest) -> Wait:
        try:
            await self.control.send(request)
        except (ConfigError, StartError) as error:
            # The next observation shows whether the request is still needed.
            return Wait(str(error))
        if request.action == RETRY:
            return Wait(f"starting a new release of {version_name(request.version)}")
        return Wait(f"{version_name(request.version)} is the stable version")

    async def _observe(self, max_wait: float = RESTART_TIMEOUT) -> Observation:
        name, namespace = self.compose.service.mesh_name
        state = await self._fetch_state(max_wait)
        replicas = await self.compose.list_replicas()
        return Observation(
            new=tuple(each for each in replicas if each.id in self._new_ids),
            old=tuple(each for each in replicas if each.id not in self._new_ids),
            row=next((each for each in state.rollouts if each.service == service_host(name, namespace)), None),
            sidecars=tuple(each for each in state.sidecars if each.service == name),
            sites=tuple(each for each in state.sites if each.destination == service_host(name, namespace)),
        )

    async def _fetch_state(self, max_wait: float) -> MeshState:
        deadline = trio.current_time() + max_wait
        while True:
            try:
                return await self.control.send()
            except StartError:
                if trio.current_time() >= deadline:
                    raise
            self._print_progress(None, Wait("waiting for the control plane"))
            await trio.sleep(POLL_INTERVAL)

    async def _abort(self, observation: Observation, losers: Sequence[Replica], reason: str) -> None:
        if request := steps.abort_request(observation, losers, reason):
            # The release may have ended meanwhile.
            with suppress(ConfigError):
                await self.control.send(request)

    async def _drain(self, observation: Observation, losers: Sequence[Replica]) -> None:
        await self._abort(observation, losers, "the file names another version")
        if running := [each for each in losers if each.is_running]:
            self._print(f"draining and removing {first_names(each.name for each in running)}")
            await trio.sleep(PAGE_LOAD_TIME if observation.has_returned else DELIVERY_TIME)
            await map_concurrently(running, partial(self.compose.drain, seconds=self.options.drain_timeout))

    async def _remove(self, observation: Observation, losers: Sequence[Replica]) -> None:
        await self._drain(observation, losers)
        await map_concurrently(losers, self.compose.remove)

    async def _roll_back(self, observation: Observation, failure: Failure) -> str:
        """Remove the new containers, and return the last message."""
        if request := steps.restore_request(observation):
            with suppress(ConfigError, StartError):
                await self.control.send(request)
                observation = await self._observe()
        await self._print_log(failure.replica or next(iter(observation.new), None))
        if not observation.new:
            return f"{self.name}: {failure.reason}"
        if steps.may_remove_new(observation):
            await self._remove(observation, (*observation.new, *steps.find_leftovers(observation)))
            if report := steps.failure_report(observation, failure):
                # The rollback is complete, so its reason matters more than an error here.
                with suppress(ConfigError, StartError):
                    await self.control.send(report)
            result = "The old version stays"
            if (jobs := self.compose.service.jobs) and not self.options.no_deps:
                result += f", but the changes of {first_names(jobs)} are not undone"
        else:
            result = "Its containers stay, because no other version can take their place"
        undo = ""
        if observation.old:
            stable = [replica for replica in observation.old if observation.is_stable([replica])]
            undo = advice.describe_undo(self.compose.service, (stable or observation.old)[0], observation.new[0])
        return _join_sentences(f"{self.name}: {failure.reason}", result, undo)

    async def _print_log(self, replica: Replica | None) -> None:
        if replica is not None and replica.has_started:
            log = await self.compose.docker.attempt("logs", f"--tail={LOG_LINES}", replica.id)
            self._print(f"the last log lines of {replica.name}:" if log else f"the log of {replica.name} is empty")
            for line in log.splitlines():
                print(f"  {mask_unprintable(line.expandtabs())}", file=sys.stderr)

    async def _switch_to_virtual_address(self, old: Sequence[Replica]) -> None:
        """In the release that adds the label, nginx would otherwise send all requests to the old containers."""
        if has_rollout_label(self.compose.service.labels):
            for replica in project.find_direct_callers(old, await self.compose.list_others()):
                if is_labelled(replica.container.labels):
                    await self.compose.reload_nginx(replica)

    async def _replace(self, old: Sequence[Replica]) -> None:
        """Remove the drained containers, and take care of the callers that may have kept their addresses."""
        service = self.compose.service
        others = await self.compose.list_others()
        callers = project.find_direct_callers(old, others)
        # First nginx learns the new addresses, and then it forgets the old ones.
        reloaded = [each for each in callers if await self.compose.reload_nginx(each)]
        await map_concurrently(old, self.compose.remove)
        for replica in reloaded:
            await self.compose.reload_nginx(replica)
        for replica, wants_restart in project.find_dependents(service, others):
            if wants_restart:
                self._print(f"restarting {replica.name}, because its depends_on has `restart: true`")
                await self.compose.docker.run("restart", replica.id)
            elif replica in callers and replica not in reloaded:
                self._print(f"warning: it has a new address: restart {replica.name} if that resolves names only once")

    def _describe_timeout(self, observation: Observation, wait: Wait) -> Failure:
        hint = "raise --timeout"
        if not self.options.probes and observation.ready(observation.new):
            hint += ", or send requests with --probe /PATH"
        if self.options.timeout and observation.row is not None and observation.row.needs_probes:
            hint += "; without --timeout, a version that cannot be evaluated goes on"
        limit = _format_limit(self._timeout)
        return Failure(f"there was no verdict within {limit} ({wait.reason}): {hint}")

    def _describe_unchanged(self) -> str:
        service = self.compose.service
        if self.options.image_flags:
            return "nothing has changed"
        hint = "--build builds" if "build" in service.settings else "--pull always pulls"
        return f"nothing has changed; {hint} {service.image} again"

    def _print_progress(self, row: RolloutRow | None, wait: Wait) -> None:
        state: object = wait.reason
        if row is not None and row.phase == PROGRESSING and wait.reason == row.message:
            # The figures in the message change with each report.
            state = row.since, row.percent
        now = trio.current_time()
        if state != self._printed or now >= self._printed_at + PRINT_INTERVAL:
            self._print(wait.reason)
            if row is not None and row.blind:
                self._print(f"warning: {row.blind}: give them the label {INJECT}, or use --probe")
            self._printed, self._printed_at = state, now

    def _print(self, message: str) -> None:
        print_message(f"{self.name}: {message}")


async def _require_consent(confirm: Callable[[str], bool], problem: str, hint: str) -> None:
    # The lock must be renewed while the user thinks.
    if not await trio.to_thread.run_sync(confirm, problem, abandon_on_cancel=True):
        raise ConfigError(f"{problem}: {hint}")
