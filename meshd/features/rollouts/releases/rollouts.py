"""Runs the Rollouts of a mesh: collects the facts, stores the decisions, and publishes them.

Every control plane gets the reports of all proxies and keeps its own facts, so another one can continue at once. Only
one of them decides. The others read its decisions from the shared state.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import Final

import attrs
import trio

from meshd.config.kinds.registry import MESHD
from meshd.config.model.discovery.endpoints import ServiceKey
from meshd.config.model.discovery.split import Split, deciding_rollout, service_key
from meshd.config.model.discovery.workloads import Backend, Backends, ready_versions
from meshd.config.model.hosts import resolve
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.audit import AuditWriteError
from meshd.control.guards.verdict import Sample
from meshd.control.instances.instance import Instance
from meshd.control.replicas.agreement import Agreement
from meshd.errors import ConfigError
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.commands import apply_request
from meshd.features.rollouts.releases.dependencies import follow_dependencies
from meshd.features.rollouts.releases.facts import RECENT_CALLS, Facts
from meshd.features.rollouts.releases.files import DIRECTORY, ProgressFiles
from meshd.features.rollouts.releases.intent import Intent
from meshd.features.rollouts.releases.naming import (
    displaced_owners,
    follow_builds,
    restarting_versions,
    running_builds,
)
from meshd.features.rollouts.releases.periods import Periods
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.reports import direct_calls, reports_by_service
from meshd.features.rollouts.releases.rollout import decide, with_shares
from meshd.features.rollouts.releases.states import Comparing, Replacing
from meshd.features.rollouts.releases.status import (
    DeployFailure,
    RolloutSummary,
    rollout_row,
    unready_instances,
    with_calls,
    with_deploy_failure,
    with_displaced,
    with_portless,
    with_unready,
)
from meshd.features.rollouts.releases.steps import Decision
from meshd.features.rollouts.releases.updates import follow_intents, pending_updates, split_with_holds
from meshd.grouping import grouped
from meshd.incremental.persistent import ChunkCache, concatenate
from meshd.protocol.messages.builds import build_key
from meshd.protocol.messages.graph import SERVER, Signals
from meshd.protocol.messages.health import RESTART_PERIOD
from meshd.protocol.messages.rollouts import (
    DEPLOY,
    FAILED,
    HELD,
    PROGRESSING,
    PROMOTE,
    REPORT_FAILURE,
    RolloutRequest,
    RolloutRow,
)

log = logging.getLogger(__name__)

CHECK_INTERVAL: Final = 1.0
"""Seconds between two decisions, and between two reads of the shared state."""
MIN_CHECK_INTERVAL: Final = 0.05
"""The same when reports or changes arrive."""
REMOVAL_DELAY: Final = 10.0
"""Seconds for which the state of a deleted Rollout stays. A tool may replace its file in two steps."""
ROLLBACK_TIMEOUT: Final = 2.0
"""Seconds for which a rollback waits for the shared state."""
WRITE_TIMEOUT: Final = 6.0
"""The same for other changes. An API server can be slow, but the next rollback also waits for this write."""
IMPLIED_SUFFIX: Final = ".aborted"
"""Ends the name of a Rollout that exists only because a version was aborted."""


@attrs.define(eq=False)
class _Watch:
    """One Rollout in this control plane."""

    document: Document
    progress: Progress
    """The state in force."""
    facts: Facts
    stored: Progress
    """Differs from ``progress`` after a rollback that could not be stored."""
    problem: str = ""
    published: tuple[Document, Split | None, Document] | None = None
    """The last document and split, and the document with this status. The model recognizes it by its identity."""
    unready_since: Mapping[str, float] = attrs.field(factory=dict)
    """The versions that have instances, but no ready one."""
    instances: Sequence[Instance] = ()
    """The oldest first."""
    listed: Sequence[Instance] = ()
    """Also those that have ended, and only tell their crashes."""
    instances_due: float = -math.inf
    backends: Backends | None = None
    portless: Sequence[Instance] = ()
    """The pods with the service's labels that are no instances of it."""
    owners: Mapping[str, str] = attrs.field(factory=dict)
    """The Deployments by their ReplicaSets."""
    intents: Sequence[Intent] | None = None
    """None until the platform has been read."""
    has_instances: bool = False
    """Whether ``instances`` has been looked up."""
    periods: Periods = attrs.field(factory=Periods)
    direct: Sample | None = Sample()
    """The last calls from callers without a proxy; None once a caller has reported one itself."""
    deploy_failure: DeployFailure | None = None
    """It decides nothing, so it is not stored."""

    def take_instances(self, listed: Sequence[Instance], key: ServiceKey) -> None:
        host, namespace = key
        own = [self._with_owner(instance) for instance in listed if instance.namespace == namespace]
        own.sort(key=lambda instance: (instance.created, instance.build.key))
        self.listed = [instance for instance in own if host not in instance.pod.portless_services]
        self.instances, self.has_instances = [instance for instance in self.listed if instance.exists], True
        self.portless = [instance for instance in own if instance.exists and host in instance.pod.portless_services]

    def _with_owner(self, instance: Instance) -> Instance:
        """A ReplicaSet keeps its name when another Deployment adopts it. Only those of the own cluster are watched."""
        build = instance.build
        owner = self.owners.get(f"{build.owner}-{build.id}") or self.owners.get(build.owner, build.owner)
        if owner == build.owner or build.place:
            return instance
        return attrs.evolve(instance, build=attrs.evolve(build, owner=owner))

    def follow_instances(self, now: float) -> None:
        progress = self.progress
        # The pod of a Job often has the labels of the Deployment, and never becomes an endpoint.
        labels = {each.label for each in progress.builds}
        keys = {each.build.key for each in self.instances if each.has_build or each.build.label not in labels}
        if not progress.builds:
            # The first builds get their names in a moment.
            keys = {(label, build_id) for label, build_id in keys if label or not build_id}
        unready = (each for each in map(progress.version_of, keys) if each is not None and each not in self.facts.ready)
        self.unready_since = {each: self.unready_since.get(each, now) for each in sorted(unready)}

    def is_rollback(self, progress: Progress) -> bool:
        """Whether a decision takes requests away from the new version."""
        has_ended = progress.result is not None or progress.postponement is not None
        if self.progress.phase == PROGRESSING and progress.stable == self.progress.stable and has_ended:
            return True
        state = progress.state
        return isinstance(state, Comparing) and state.overloaded_at > 0 and state.started != self.progress.started

    def follow(self, progress: Progress) -> None:
        self.progress, self.facts = progress, self.facts.after(self.progress, progress)

    def note_direct_calls(self, calls: Sample) -> None:
        if self.direct is None:
            return
        if isinstance(self.progress.state, Replacing):
            # The sidecars of both versions report these calls.
            self.direct = Sample()
        else:
            self.direct = self.direct.scaled(min(self.direct.requests, RECENT_CALLS)) + calls

    @property
    def is_implied(self) -> bool:
        return self.document.derived and self.document.name.endswith(IMPLIED_SUFFIX)

    @property
    def is_shown(self) -> bool:
        """A service that was removed after an abort must not be reported for ever."""
        return not (self.is_implied and self.has_instances and not self.instances)

    @property
    def portless_owners(self) -> frozenset[str]:
        owners = frozenset(pod.build.owner for pod in self.portless)
        return owners.difference(instance.build.owner for instance in self.instances)

    def close_period(self, now: float, interval: float) -> bool:
        """Count the reports once all callers have sent one. Return whether they have."""
        period = self.periods.close(now, interval)
        if period is not None:
            self.facts = self.facts.with_period(period, self.document.resource, self.progress)
        return period is not None

    @property
    def split(self) -> Split | None:
        instances = self.instances if self.has_instances else None
        is_manual = self.document.resource.manualStart
        split = split_with_holds(self.progress, instances, self.facts.stable_absence, is_manual=is_manual)
        # A new template that has lost the port must not replace the pods that have it.
        keys = {pod.build.key for pod in self.portless if pod.build.owner in self.portless_owners}
        return split and attrs.evolve(split, portless=tuple(sorted(keys)))

    def with_status(self) -> Document:
        document, split = self.document, self.split
        if self.published is None or self.published[0] is not document or self.published[1] != split:
            self.published = document, split, attrs.evolve(document, status=split.to_status()) if split else document
        return self.published[2]


@attrs.frozen(kw_only=True)
class RolloutDependencies:
    """The other parts of the control plane."""

    files: ProgressFiles
    agreement: Agreement
    audit: Callable[..., None]
    """Raises AuditWriteError."""
    wall_clock: Callable[[], float]
    mesh: Callable[[], Mesh | None]
    publish: Callable[[], None]
    """Builds the mesh again, with ``Rollouts.with_status``."""
    may_decide: Callable[[], bool]
    instances: Callable[[str], Sequence[Instance]]
    """``Inventory.with_crashed``."""
    callers: Callable[[str], set[str]]
    report_interval: Callable[[], float]


def _selection(*, is_rollout: bool) -> ChunkCache[Document, Document]:
    return ChunkCache(lambda some: [each for each in some if _is_rollout(each) == is_rollout])


def _is_rollout(document: Document) -> bool:
    """Argo Rollouts has a kind of the same name."""
    return isinstance(document.resource, Rollout)


@lru_cache
def _implied_rollout(host: str, namespace: str) -> Document:
    """A label's Rollout ends with the instances that have the label, but an abort must outlast them."""
    name = host.partition(".")[0]
    service = name if resolve(name, namespace) == host else host
    return Document("Rollout", f"{MESHD}/v1", namespace, f"{service}{IMPLIED_SUFFIX}", Rollout(service), derived=True)


@attrs.define(eq=False)
class Rollouts:
    """The Rollouts of one control plane."""

    _deps: RolloutDependencies
    _watches: dict[ServiceKey, _Watch] = attrs.field(factory=dict, init=False)
    _stored: dict[ServiceKey, Progress] = attrs.field(factory=dict, init=False)
    _has_read: bool = attrs.field(default=False, init=False)
    _deleted: dict[ServiceKey, float] = attrs.field(factory=dict, init=False)
    """When the written Rollouts were deleted whose state is still stored."""
    _rollouts: ChunkCache[Document, Document] = attrs.field(factory=lambda: _selection(is_rollout=True), init=False)
    _others: ChunkCache[Document, Document] = attrs.field(factory=lambda: _selection(is_rollout=False), init=False)
    _wake: trio.Event = attrs.field(factory=trio.Event, init=False)
    _complete_at: float = attrs.field(factory=lambda: trio.current_time() + RESTART_PERIOD, init=False)
    """Until then, instances may be missing because their proxies have not connected again."""

    def with_status(self, documents: Sequence[Document]) -> Sequence[Document]:
        """Note the Rollouts among the resources, and return the resources with the decisions about them."""
        found = grouped((service_key(each), each) for each in self._rollouts(documents))
        if not self._has_read or found.keys() - self._watches.keys():
            self._read_stored()
        if not (found or self._watches or self._stored):
            return documents
        before, self._watches, now = self._watches, {}, trio.current_time()
        self._note_deletions(before, found, now)
        for key, progress in self._stored.items():
            if progress.aborted_versions:
                found.setdefault(key, [_implied_rollout(*key)])
        replaced = {}
        for key, candidates in found.items():
            document, stored = deciding_rollout(candidates), self._stored.get(key, Progress(*key))
            assert document is not None
            facts = Facts.starting_at(now, stored.doubt)
            watch = self._watches[key] = before.get(key) or _Watch(document, stored, facts, stored)
            watch.document = document
            replaced[id(document)] = watch.with_status()
        self._wake.set()
        rollouts = tuple(replaced.get(id(each), each) for candidates in found.values() for each in candidates)
        return concatenate(self._others(documents), rollouts)

    def _note_deletions(self, before: Mapping[ServiceKey, _Watch], found: Container[ServiceKey], now: float) -> None:
        deleted = self._deleted | {key: now for key, watch in before.items() if not watch.document.derived}
        self._deleted = {key: at for key, at in deleted.items() if key in self._stored and key not in found}

    def set_intents(self, key: ServiceKey, intents: Sequence[Intent], owners: Mapping[str, str]) -> None:
        """Note what all Deployments of a service should run, and which ReplicaSets they own."""
        watch = self._watches.get(key)
        if watch is not None and (watch.intents, watch.owners) != (intents, owners):
            watch.intents, watch.owners, watch.instances_due = intents, owners, -math.inf
            self._wake.set()

    def add_report(self, signals: Signals, at: float, proxy: object) -> None:
        """Count the calls in the report of a proxy. ``at``: when it arrived, in seconds since the epoch."""
        if not self._watches:
            return
        hosts = {host for host, _ in self._watches}
        released = {host for (host, _), each in self._watches.items() if each.progress.phase == PROGRESSING}
        reports = reports_by_service(signals, hosts, released)
        called = {row.service for row in signals.seen if row.requests and row.way != SERVER}
        direct, now = direct_calls(signals, hosts), trio.current_time()
        for (host, _), watch in self._watches.items():
            watch.periods.add(proxy, reports.get(host, {}), at - signals.seconds, now)
            if watch.close_period(now, self._deps.report_interval()) and host in released:
                self._wake.set()
            if host in reports:
                watch.direct = None
            elif host in direct:
                watch.note_direct_calls(direct[host])
            if host in reports or host in called:
                watch.facts = attrs.evolve(watch.facts, called_at=now)

    async def run(self) -> None:
        """Decide about all Rollouts, until cancelled."""
        self._read_stored()
        while True:
            with trio.move_on_after(CHECK_INTERVAL if self._watches or self._stored else math.inf):
                await self._wake.wait()
            self._wake = trio.Event()
            self.refresh()
            if self.may_decide():
                for key, watch in tuple(self._watches.items()):
                    await self._advance(key, watch)
                await self._remove_unused()
            await trio.sleep(MIN_CHECK_INTERVAL)

    def _read_stored(self) -> None:
        # A promotion lets Kubernetes delete pods, so it must not take effect while its write can still fail.
        if not self._deps.agreement.is_settling(DIRECTORY):
            self._stored, self._has_read = self._deps.files.read_all(), True

    def refresh(self) -> None:
        """Follow the stored states and the instances."""
        self._read_stored()
        splits = {key: watch.split for key, watch in self._watches.items()}
        self._find_instances()
        now, is_changed = trio.current_time(), False
        for key, watch in self._watches.items():
            stored = self._stored.get(key, Progress(*key))
            is_new = stored != watch.stored
            latest = stored if is_new else watch.progress
            facts = watch.facts.at(now, self._ready(key, latest), watch.progress)
            facts = facts.with_instances(watch.listed, latest, self._deps.wall_clock())
            if now < self._complete_at:
                facts = attrs.evolve(facts, canary_seen=now, watched_since=now)
            restarting = restarting_versions(latest, self._backends(key))
            watch.facts = attrs.evolve(facts, restarting=restarting, report_interval=self._deps.report_interval())
            if is_new:
                watch.stored, watch.problem = stored, ""
                watch.follow(stored)
            watch.close_period(now, self._deps.report_interval())
            watch.follow_instances(now)
            is_changed |= is_new or watch.split != splits[key]
        if is_changed:
            self._deps.publish()

    def _find_instances(self) -> None:
        mesh, now = self._deps.mesh(), trio.current_time()
        if mesh is None:
            return
        for key, watch in self._watches.items():
            # No decision may use an endpoint whose build was not seen.
            backends = mesh.backends.get(key)
            if now >= watch.instances_due or backends != watch.backends:
                watch.instances_due, watch.backends = now + CHECK_INTERVAL, backends
                watch.take_instances(self._deps.instances(key[0]), key)

    def _backends(self, key: ServiceKey) -> Backends:
        mesh = self._deps.mesh()
        return mesh.backends.get(key, ()) if mesh is not None else ()

    def _ready(self, key: ServiceKey, progress: Progress) -> Mapping[str, int]:
        def version_of(backend: Backend) -> str | None:
            return progress.version_of(build_key(backend.labels))

        backends = self._backends(key)
        ready = ready_versions(backends, version_of)
        if blocked := {*progress.aborted_versions, *progress.held_versions}:
            # Callers prefer even an instance whose sidecar is silent to these versions.
            others = (
                (port, tuple(each for each in listed if version_of(each) not in blocked)) for port, listed in backends
            )
            ready |= ready_versions(tuple(others), version_of)
        return ready

    def _decide(self, watch: _Watch) -> Decision:
        now = self._deps.wall_clock()
        decision = decide(watch.document.resource, watch.progress, watch.facts, now)
        if decision.progress.phase not in (FAILED, HELD):
            return decision
        others = {host: other.progress for (host, _), other in self._watches.items()}
        progress = follow_dependencies(decision.progress, watch.progress.started, others, self._deps.callers, now)
        return Decision(with_shares(watch.document.resource, progress, watch.facts, now))

    async def _advance(self, key: ServiceKey, watch: _Watch) -> None:
        expected, now = watch.stored, self._deps.wall_clock()
        progress = self._decide(watch).progress
        informed = follow_intents(follow_builds(watch.progress, watch.instances, now), watch.intents, now)
        if informed != watch.progress and not watch.is_rollback(progress):
            # The next decision needs these names and intents, but a rollback must not depend on a write.
            progress = with_shares(watch.document.resource, informed, watch.facts, now)
        if progress == expected:
            return
        timeout = ROLLBACK_TIMEOUT if watch.is_rollback(progress) else WRITE_TIMEOUT
        problem = f"no response within {timeout:g} s"
        with trio.move_on_after(timeout):
            try:
                # An operator or another control plane may have been faster.
                await self._change(key, lambda stored: progress if stored == expected else stored, "")
            except (AuditWriteError, ConfigError, OSError) as error:
                problem = str(error)
            else:
                return
        if not watch.problem:
            log.warning("the state of a Rollout cannot be stored", extra={"service": key[0], "error": problem})
        watch.problem = problem
        if watch.is_rollback(progress) and watch.stored == expected:
            # A bad version must not keep its traffic because of a full disk.
            watch.follow(progress)
            self._deps.publish()

    async def _change(self, key: ServiceKey, change: Callable[[Progress], Progress], operator: str) -> None:
        """Store and publish a change. Raises as ``change``, ``Agreement.settle`` and the files do."""

        def write() -> Progress | None:
            stored = self._deps.files.read(key)
            progress = change(stored)
            if progress == stored:
                return None
            fields = {"service": progress.host, "namespace": progress.namespace, "phase": progress.phase}
            is_news = operator or (progress.summary, progress.since) != (stored.summary, stored.since)
            if is_news:
                self._deps.audit(
                    "rollout", **fields, message=progress.summary, **({"by": operator} if operator else {})
                )
            self._deps.files.write(progress)
            return progress if is_news else None

        if (progress := await self._deps.agreement.settle(write)) is not None:
            level = logging.WARNING if progress.phase == FAILED else logging.INFO
            log.log(level, "rollout of %s: %s", progress.host, progress.summary)
        self.refresh()

    async def _remove_unused(self) -> None:
        """Remove the state of a deleted Rollout. That of a label stays while the containers are stopped."""
        mesh, now = self._deps.mesh(), trio.current_time()
        assert mesh is not None
        for key, progress in tuple(self._stored.items()):
            if now >= self._deleted.get(key, self._complete_at) + REMOVAL_DELAY and self._is_unused(progress, mesh):
                with trio.move_on_after(WRITE_TIMEOUT), suppress(AuditWriteError, OSError):
                    await self._deps.agreement.settle(partial(self._deps.files.remove, key))

    def _is_unused(self, progress: Progress, mesh: Mesh) -> bool:
        key = progress.host, progress.namespace
        if key in self._deleted:
            return True
        if (watch := self._watches.get(key)) is not None:
            # The stable version runs without the label. A running aborted version would get its share again.
            is_aborted_running = not watch.facts.existing.isdisjoint(progress.aborted_versions)
            return watch.is_implied and progress.stable in watch.facts.ready and not is_aborted_running
        # The removal of the label makes a new build, so the label `version` tells whether the stable one runs.
        labels = {progress.stable, *(each.label for each in progress.builds_of(progress.stable))}
        is_running = not labels.isdisjoint(self._ready(key, Progress(*key)))
        return key not in mesh.backends or is_running

    def rows(self) -> tuple[RolloutRow, ...]:
        """Return the state of each Rollout."""
        return tuple(self._row(key, watch) for key, watch in sorted(self._watches.items()) if watch.is_shown)

    def summaries(self) -> Iterator[RolloutSummary]:
        """Yield the Rollouts with their pods."""
        mesh = self._deps.mesh()
        if mesh is None:
            return
        for key, watch in self._watches.items():
            host, namespace = key
            services = (service for service in mesh.by_host.get(host, ()) if service.namespace == namespace)
            selector = next((service.selector for service in services if service.is_balanced), ())
            pods = tuple(pod for pod in self._deps.instances(host) if pod.is_pod and not pod.build.place)
            versions = grouped({(build.owner, build.version) for build in watch.progress.builds})
            is_in_place = any(len(versions.get(instance.build.owner, ())) > 1 for instance in watch.instances)
            row = self._row(key, watch)
            yield RolloutSummary(watch.document, row, selector, pods, is_in_place, watch.portless_owners, watch.split)

    def may_decide(self) -> bool:
        """Whether this control plane is the one that decides."""
        return self._deps.mesh() is not None and self._deps.may_decide()

    def _row(self, key: ServiceKey, watch: _Watch) -> RolloutRow:
        # Before the first look at the instances, both versions seem to have none.
        decision = self._decide(watch) if watch.has_instances else Decision(watch.progress)
        decision = attrs.evolve(decision, progress=watch.progress)
        mesh = self._deps.mesh()
        exists = mesh is None or key in mesh.backends
        ready = self._ready(key, watch.progress)
        row = rollout_row(watch.document, decision, ready, problem=watch.problem, exists=exists)
        row = attrs.evolve(row, builds=running_builds(watch.progress, watch.instances))
        new = watch.progress.new_versions(watch.unready_since) - set(ready)
        waited = {each: watch.facts.now - watch.unready_since[each] for each in sorted(new)}
        row = with_unready(row, waited, unready_instances(watch.progress, watch.instances), ready)
        row = attrs.evolve(row, pending=pending_updates(watch.progress, row.unready))
        row = with_displaced(row, displaced_owners(watch.progress, watch.instances))
        row = with_portless(row, watch.portless_owners)
        if (deployed := watch.progress.deployed) is not None:
            row = attrs.evolve(row, wanted=deployed.version, wanted_instances=deployed.replicas)
        recent = Sample()
        if row.phase != PROGRESSING:
            recent = watch.facts.recent.beside(watch.progress.usual or watch.facts.recent)
        row = with_calls(row, recent, watch.direct or Sample())
        return with_deploy_failure(row, watch.deploy_failure)

    async def command(self, request: RolloutRequest, operator: str) -> RolloutRow:
        """Start, promote, abort or retry a release, or note that a deployment has failed.

        Raises:
            ConfigError: there is no such Rollout, or the command does not fit its state.
            AuditWriteError: the change cannot be stored.
        """
        key = _find(self._watches, request)
        watch, now = self._watches[key], self._deps.wall_clock()
        if request.action == REPORT_FAILURE:
            watch.deploy_failure = DeployFailure(request.reason, now)
            log.warning("rollout of %s: a deployment by %s has failed: %s", key[0], operator, request.reason)
            return self._row(key, watch)
        request = _with_exact_version(request, self._row(key, watch))

        def change(stored: Progress) -> Progress:
            facts = attrs.evolve(watch.facts, ready=self._ready(key, stored))
            # A held pod may look unready only because of its probe.
            held = set(watch.split.withheld if watch.split else ()) & facts.existing
            ready, unjudgeable = {*facts.ready, *held}, self._decide(watch).unjudgeable
            progress = apply_request(stored, request, operator, ready=ready, now=now, unjudgeable=unjudgeable)
            return with_shares(watch.document.resource, progress, facts, now)

        try:
            await self._change(key, change, operator)
        except OSError as error:
            raise AuditWriteError(f"the state of the Rollout cannot be stored: {error}") from error
        return self._row(key, watch)


def _with_exact_version(request: RolloutRequest, row: RolloutRow) -> RolloutRequest:
    """A label or tag means its latest build, unless it is the name of a version to which the command can apply."""
    version = request.version
    if version is None or version == row.canary or request.action == DEPLOY:
        return request
    is_running = any(each.version == version for each in row.builds)
    if is_running and (request.action == PROMOTE or version != row.stable):
        return request
    return attrs.evolve(request, version=row.newest_version(version))


def _find(watches: Mapping[ServiceKey, _Watch], request: RolloutRequest) -> ServiceKey:
    name, namespace = request.name, request.namespace
    named = (key for key, each in watches.items() if (each.document.name, each.document.namespace) == (name, namespace))
    key = next(named, (resolve(name, namespace), namespace))
    if key not in watches:
        raise ConfigError(f"the namespace {namespace} has no Rollout {name}; `meshd rollout status` lists them")
    return key
