"""Finds out whether a version of the configuration is in force: at the proxies, with all that they must load for it."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from typing import Any, Final, TypeVar

import attrs
import trio

from meshd.caches import put_newest
from meshd.certs.spiffe.svid import utc_text
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.model.hosts import resolve
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.secrets import split_secret_name
from meshd.config.yaml.document import Document
from meshd.control.graph.builder import MINUTE, SLOT, Account, CallReports, Window, complete_window, report_lateness
from meshd.control.peers.exchange import GRACE_PERIOD
from meshd.control.peers.table import LOSS_TIMEOUT
from meshd.control.publisher import Publisher
from meshd.control.registry.pods import is_injected
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.silent import MAX_SILENT_PROXIES, SilentProxy
from meshd.control.registry.status import AGENT_TIMEOUT, Node, absence_reason, absent_agents, sync_status, workload_of
from meshd.control.sources.sidecars.workloads import ORIGIN
from meshd.control.store.absent import EVERY_EFFECT, AbsentProxy, EffectOnProxy, Life, Situation, Traffic, traffic_of
from meshd.control.store.apply import ConfigurationChanger
from meshd.control.store.changes import FIRST_SEEN, Change, ConfigurationHistory
from meshd.control.store.plan import ChangeNotPossible
from meshd.errors import ConnectionLost, ConnectionRefused, ProblemKind
from meshd.grouping import grouped
from meshd.net.abc import Network
from meshd.net.address import Address
from meshd.protocol.messages.operator import (
    UNKNOWN_STATE,
    GraphNode,
    MissingPart,
    RejectedPart,
    WaitingProxy,
    WaitResponse,
)
from meshd.protocol.messages.problems import SUBJECTS
from meshd.protocol.messages.proxy import NodeStatus, PollStatus
from meshd.protocol.messages.reports import ReportedProblem, one_line
from meshd.text import first_names
from meshd.units import SECONDS

CHECK_INTERVAL: Final = 0.1 * SECONDS
CHECK_PAUSE_FACTOR: Final = 20
"""After a slow check, the next one starts after this multiple of its duration."""
MAX_LISTED_WAITING: Final = 50
MAX_REPEATED_NAMES: Final = 5000
"""After this number of resource names, a response names each resource only for one proxy."""
MAX_CACHED_PROXIES: Final = 2 * MAX_SILENT_PROXIES
RECENT_PERIOD: Final = 5 * MINUTE
"""The routes of a host concern an absent sidecar that has called the host within this time."""
CONNECT_TIMEOUT: Final = 0.2 * SECONDS
CONTROL_PLANE: Final = "the control plane"
CERTIFICATE_KINDS: Final = ("Gateway ", "ListenerSet ", "Ingress ")
"""The beginnings of the names of resources that make a proxy serve a certificate."""

UNRECORDED: Final = "resources that the history no longer lists"

Key = TypeVar("Key")


@attrs.define(eq=False)
class MissedChanges:
    """The resources that have changed since some time."""

    effects: Sequence[tuple[str, EffectOnProxy]]
    """The names of the resources, with the effects of their old and new versions."""
    _found: dict[tuple[ProxyAttributes | None, Situation], tuple[str, ...]] = attrs.field(factory=dict, init=False)

    def resources_for(self, scope: ProxyAttributes | None, situation: Situation) -> tuple[str, ...]:
        """Return those that can change the calls of a proxy. Its replicas and the next request get the stored result."""
        if (found := self._found.get((scope, situation))) is None:
            effects = ((name, effect_on(scope) if scope else EVERY_EFFECT) for name, effect_on in self.effects)
            found = tuple(sorted({name for name, effect in effects if situation.may_carry_calls(effect)}))
            put_newest(self._found, (scope, situation), found, MAX_CACHED_PROXIES)
        return found


@attrs.frozen
class FailedFilter:
    """An Adapter with its problem at one proxy. ``is_outdated``: its previous code still runs there."""

    resource: str
    text: str
    is_outdated: bool


@attrs.frozen
class WaitFacts:
    """What the control plane knows beside its connected proxies."""

    graph: CallReports
    wall_clock: Callable[[], float]
    effect_of: Callable[[Document], EffectOnProxy]
    agents: Callable[[], Sequence[NodeStatus]]
    has_peers: Callable[[], bool]
    network: Network | None


@attrs.define(eq=False)
class RolloutWaiter:
    """Finds out whether every proxy runs the present configuration, and which proxies do not."""

    changer: ConfigurationChanger
    nodes: Nodes
    version_of: Callable[[Node], str]
    """Returns the version that a proxy should run now, "" if it should keep its present one."""
    publisher: Publisher[Any, ProxyAttributes]
    facts: WaitFacts
    _changed: dict[tuple[float, int, bool], MissedChanges] = attrs.field(factory=dict, init=False)
    """By the time of the newest change, the number of changes, and whether the history has all of them."""

    async def wait(self, seconds: float) -> WaitResponse:
        """Wait until all connected proxies run the present version, or the time is over."""
        with trio.move_on_after(seconds):
            while True:
                await self.publisher.catch_up(node.scope for node in self.nodes)
                started = trio.current_time()
                response = self._check()
                if response.done or response.is_final:
                    return response
                await trio.sleep(max(CHECK_INTERVAL, CHECK_PAUSE_FACTOR * (trio.current_time() - started)))
        # The file must know who is behind before the operator does, because the next step may be a restart.
        self.nodes.find_lagging()
        return self._check()

    def _check(self) -> WaitResponse:
        history = self.changer.history
        connected = [node for node in self.nodes.members() if not self._is_absent(node)]
        waiting = (*self._waiting(connected), *self._waiting_agents(), *self._unknown_proxies())
        done = not waiting and self.changer.deps.settled() and history.settled
        more = max(0, len(waiting) - MAX_LISTED_WAITING)
        agents = tuple(row.name for row in self.facts.agents() if row.status == "SYNCED")
        listed = waiting[:MAX_LISTED_WAITING]
        return WaitResponse(history.version, done, len(connected), listed, more, current_agents=agents)

    def _is_absent(self, node: Node) -> bool:
        # A proxy that was restored from the file gets time to return.
        return bool(node.last_seen and absence_reason(node, trio.current_time(), self.nodes.limits.ttl))

    def _waiting(self, nodes: Sequence[Node]) -> Iterator[WaitingProxy]:
        for node in nodes:
            status_report = node.status or PollStatus()
            status = sync_status(status_report, self.version_of(node))
            if reason := absence_reason(node, trio.current_time(), self.nodes.limits.ttl):
                yield WaitingProxy(node.full_name, UNKNOWN_STATE, reason)
            elif status != "SYNCED":
                # The change that is being compiled may be the correction.
                is_pending = self.publisher.is_pending(node.scope)
                held_back = "" if is_pending else self.publisher.deviation(node.scope).held_back
                yield WaitingProxy(
                    node.full_name, "HELD_BACK" if held_back else status, held_back or status_report.reason
                )

    def _waiting_agents(self) -> Iterator[WaitingProxy]:
        # An agent with a reason is banned or too old, and gets no identities at all.
        behind = [row for row in self.facts.agents() if row.status != "SYNCED" and not row.reason]
        absent = {each.name for each in absent_agents(behind, self.facts.wall_clock())}
        return (WaitingProxy(row.name, row.status, "it is a node agent") for row in behind if row.name not in absent)

    def _unknown_proxies(self) -> Iterator[WaitingProxy]:
        """A control plane that has lost its registrations knows its proxies only when they have returned."""
        if not self.nodes.may_lack_proxies or self.facts.has_peers():
            return
        changes = self.changer.history.recorded.changes
        # A store in a cluster outlasts the state directory with the history.
        has_run_before = self.changer.deps.validating is not None or (changes and changes[-1].time < self.nodes.started)
        if has_run_before:
            yield WaitingProxy(CONTROL_PLANE, UNKNOWN_STATE, "it has just started, and does not know all proxies yet")

    def failed_filters(self) -> list[FailedFilter]:
        """A proxy confirms a version even if a filter cannot load, and its previous code or settings stay active."""
        failures: dict[str, FailedFilter] = {}
        for node in self.nodes:
            for row in node.problems.rows:
                if row.kind in SUBJECTS or not row.key.startswith("Adapter "):
                    continue
                # `--wait` fails for previous code, so no other problem may hide that.
                if row.key not in failures or not failures[row.key].is_outdated:
                    text = f"{row.key} at {node.full_name}: {row.problem}"
                    failures[row.key] = FailedFilter(row.key, text, row.kind == ProblemKind.PREVIOUS_CODE)
        return list(failures.values())

    def _change_of(self, version: str) -> tuple[set[str], float]:
        """Return the resources that a version has changed, and when it was published. "" is the last version."""
        history = self.changer.history
        index = history.recorded.find(version or history.recorded.version)
        if index is None:
            return set(), math.inf
        change = history.recorded.changes[index]
        return {name for _, name in change.objects}, history.published_at(change.version)

    def rejected_parts(self, version: str) -> tuple[RejectedPart, ...]:
        """Return each resource that is rejected or not loaded, with one of its proxies. ``version``: the change to judge."""
        changed, published_at = self._change_of(version)
        first_reports = _earliest(each for node in self.nodes for each in node.rejected_since.items())
        authentications = cache(self._authentications)
        parts: dict[str, RejectedPart] = {}
        for node in self.nodes:
            for row, since in () if self._is_absent(node) else node.rejected_since.items():
                status = "REFUSED" if row.kind == ProblemKind.NOT_APPLIED else "NOT_LOADED"
                # A proxy often knows only its listener or cluster, and not the resource that it rejects.
                is_new = first_reports[row] >= published_at and since > node.configured_at
                for resource in _resources_of(row, node, authentications):
                    fails_wait = resource in changed or is_new
                    if resource not in parts or fails_wait:
                        parts[resource] = RejectedPart(node.full_name, resource, row.problem, fails_wait, status)
        return tuple(sorted(parts.values(), key=lambda part: not part.fails_wait)[:MAX_LISTED_WAITING])

    def _authentications(self) -> Mapping[str, Sequence[tuple[str, EffectOnProxy]]]:
        """Return the RequestAuthentications by issuer."""
        return grouped(
            (one_line(rule.issuer), (str(document.key), self.facts.effect_of(document)))
            for document in self.changer.deps.documents()
            if document.kind == "RequestAuthentication"
            for rule in getattr(document.resource, "jwtRules", ())
        )

    async def missing_parts(self, version: str) -> tuple[MissingPart, ...]:
        """Return what is missing although the connected proxies run a version."""
        parts = [*self._missing_certificates(version), *await self._absent_agents()]
        connected = self._connected_workloads()
        absent = tuple(self._absent_proxies(connected))
        accounts = _by_participant(self.facts.graph.accounts if absent else ())
        taken = (
            {node.local_place for node in self.nodes if node.last_seen and not self._is_absent(node)} if absent else ()
        )
        lateness = report_lateness(len(self.nodes.local_and_remote), is_relayed=bool(self.nodes.remote))
        for proxy in absent:
            # The port of a sidecar that has ended may now belong to another one.
            if proxy.local_place is None or proxy.local_place not in taken:
                parts += await self._missing_at(proxy, accounts, lateness, has_replicas=proxy.workload in connected)
            await trio.lowlevel.checkpoint()
        return tuple(_shortened(parts))

    def _missing_certificates(self, version: str) -> Iterator[MissingPart]:
        changed, published_at = self._change_of(version)
        servers = sorted(name for name in changed if name.startswith(CERTIFICATE_KINDS))
        first_reports = _earliest(
            ((node.workload.namespace, name), since)
            for node in self.nodes
            for name, since in node.unserved_since.items()
        )
        for node in self.nodes:
            for row in () if self._is_absent(node) else node.certificates.rows:
                if not row.problem:
                    continue
                secret = split_secret_name(row.name, node.workload.namespace)
                resources = sorted(changed & {f"Secret {'/'.join(secret or ())}"})
                if first_reports[node.workload.namespace, row.name] >= published_at:
                    resources += servers
                if resources:
                    problem = f"it cannot serve the certificate {row.name}: {row.problem}"
                    yield MissingPart(node.full_name, tuple(resources), problem, "run `meshd check`", is_certain=True)

    async def _absent_agents(self) -> list[MissingPart]:
        behind = [row for row in self.facts.agents() if row.status != "SYNCED"]
        last_seen = {row.name: row.last_seen for row in behind}
        parts = []
        for agent in absent_agents(behind, self.facts.wall_clock()):
            # Its last contact may be the response with the change, which it has not confirmed.
            changed = await self._changed_since(last_seen[agent.name] - AGENT_TIMEOUT)
            if resources := sorted(
                {name for name, _ in changed.effects if name.startswith(("WorkloadIdentity ", UNRECORDED))}
            ):
                problem = f"this node agent may still issue the earlier identities: {agent.reason}"
                parts.append(MissingPart(agent.name, tuple(resources), problem, _forget_hint(agent.name)))
        return parts

    def _connected_workloads(self) -> Collection[GraphNode]:
        if not (self.nodes.remote or self.nodes.silent.rows or any(map(self._is_absent, self.nodes))):
            return ()
        local = (node for node in self.nodes if node.last_seen and not self._is_absent(node))
        remote = (self.nodes.remote[key] for key in self.nodes.remote_connected)
        return {workload_of(node) for node in (*local, *remote) if node.workload.registration.healthy}

    def _absent_proxies(self, connected: Collection[GraphNode]) -> Iterator[AbsentProxy]:
        for node in self.nodes:
            if not self._is_absent(node) or node.key in self.nodes.remote_connected:
                continue
            if sync_status(node.status or PollStatus(), self.version_of(node)) != "SYNCED":
                yield _absent_node(node, node.last_seen, self.nodes.current_until(node))
        for node in self.nodes.stranded():
            last_seen = self.facts.wall_clock() - LOSS_TIMEOUT - GRACE_PERIOD
            yield _absent_node(node, last_seen, last_seen)
        services = {each.service for each in connected} - self._hosts_with_subsets() - {""} if connected else set()
        for silent in self.nodes.silent:
            yield _absent_silent(
                silent, has_replicas=silent.workload in connected or silent.workload.service in services
            )

    def _hosts_with_subsets(self) -> set[str]:
        """A silent sidecar may be the only one in its subset, although its service has others."""
        rules = (each for each in self.changer.deps.documents() if isinstance(each.resource, DestinationRule))
        return {resolve(each.resource.host, each.namespace) for each in rules if each.resource.subsets}

    async def _missing_at(
        self, proxy: AbsentProxy, accounts: Mapping[str, Sequence[Account]], lateness: float, *, has_replicas: bool
    ) -> list[MissingPart]:
        changed = await self._changed_since(proxy.current_until)
        if not changed.effects:
            return []
        traffic = self._traffic_of(proxy, accounts, lateness, has_replicas=has_replicas)
        situation = Situation(proxy.workload.kind == GATEWAY, proxy.is_endpoint, has_replicas, traffic, Life.UNCERTAIN)
        # Its port is tried only if the result can matter.
        if proxy.local_place and changed.resources_for(proxy.scope, attrs.evolve(situation, life=Life.RUNS)):
            situation = attrs.evolve(situation, life=await self._life_at(proxy.local_place))
        resources = changed.resources_for(proxy.scope, situation)
        if not resources:
            return []
        is_certain = traffic.has_unreported_calls or situation.life is Life.RUNS
        problem = (
            f"it {'still runs' if is_certain else 'may still run'} without the change of {first_names(resources)},"
            f" because it has not contacted the control plane since {utc_text(proxy.last_seen)}"
        )
        hint = "restore its connection, or stop it" if is_certain else _forget_hint(proxy.name)
        return [MissingPart(proxy.name, resources, problem, hint, is_certain)]

    def _traffic_of(
        self, proxy: AbsentProxy, accounts: Mapping[str, Sequence[Account]], lateness: float, *, has_replicas: bool
    ) -> Traffic:
        now, graph, workload = self.facts.wall_clock(), self.facts.graph, proxy.workload
        own = {*accounts.get(workload.id, ()), *accounts.get(workload.service, ())}
        # The calls around its last contact may be in reports that are no longer sent.
        first_slot = math.ceil((proxy.last_seen + lateness) / SLOT)
        since_contact = complete_window(now, MINUTE, lateness if has_replicas else 0.0, first_slot * SLOT)
        traffic = traffic_of(workload, own, since_contact, _recent_window(now))
        services = {graph.nodes[name].service for name in traffic.called_hosts if name in graph.nodes}
        return attrs.evolve(traffic, called_hosts=traffic.called_hosts | services)

    async def _life_at(self, place: tuple[str, int]) -> Life:
        """Only on this machine does a refused connection prove that a sidecar has ended. Elsewhere it may be a firewall."""
        if self.facts.network is None:
            return Life.UNCERTAIN
        with trio.move_on_after(CONNECT_TIMEOUT):
            try:
                (await self.facts.network.connect(Address(*place))).close()
            except ConnectionLost as error:
                return Life.ENDED if isinstance(error, ConnectionRefused) else Life.UNCERTAIN
            return Life.RUNS
        return Life.UNCERTAIN

    async def _changed_since(self, moment: float) -> MissedChanges:
        """Return the resources that are different from those at a time; all, if the history does not reach back to it."""
        history = self.changer.history.recorded
        count = sum(change.time > moment for change in history.changes)
        if not count:
            return MissedChanges(())
        is_complete = count < len(history.changes) or history.changes[-1].how == FIRST_SEEN
        key = history.changes[0].time, count, is_complete
        if (changed := self._changed.get(key)) is None:
            present = None if is_complete else self.changer.deps.documents()
            changed = await self.changer.deps.work(partial(self._read_changes, history, count, present))
            self._changed = {each: known for each, known in self._changed.items() if each[0] == key[0]} | {key: changed}
        return changed

    def _read_changes(
        self, history: ConfigurationHistory, count: int, present: Iterable[Document] | None
    ) -> MissedChanges:
        """Read the newest changes. ``present``: all resources, if earlier changes were missed too."""
        documents = [each for each in present or () if each.origin != ORIGIN]
        without_content = [] if present is None else [UNRECORDED]
        texts = {name: (then, history.digests.get(name, "")) for name, then in history.texts_after(count).items()}
        try:
            steps = self.changer.steps_of(Change("", 0.0, texts=texts))
        except ChangeNotPossible:
            without_content += (name for change in history.changes[:count] for _, name in change.objects)
        else:
            versions = (each for step in steps for each in (step.before, step.after))
            documents += (each.entry.document for each in versions if each and each.entry.document)
        effects = [(str(each.key), self.facts.effect_of(each)) for each in documents]
        return MissedChanges([*effects, *((name, lambda _proxy: EVERY_EFFECT) for name in without_content)])


def _earliest(times: Iterable[tuple[Key, float]]) -> Mapping[Key, float]:
    return {key: min(each) for key, each in grouped(times).items()}


def _resources_of(
    row: ReportedProblem, node: Node, authentications: Callable[[], Mapping[str, Sequence[tuple[str, EffectOnProxy]]]]
) -> Sequence[str]:
    """A proxy knows only the issuer of the keys that it cannot load."""
    if row.kind != ProblemKind.MISSING_KEYS:
        return (row.key,)
    resources = [name for name, effect_on in authentications().get(row.key, ()) if effect_on(node.scope).inbound]
    return resources or (f"issuer {row.key}",)


def _shortened(parts: Iterable[MissingPart]) -> Iterator[MissingPart]:
    """Limit a response. A command looks only at its own resources, so each resource keeps its most certain part."""
    listed: set[str] = set()
    name_count = 0
    for index, part in enumerate(sorted(parts, key=lambda part: not part.is_certain)):
        if index < MAX_LISTED_WAITING and name_count < MAX_REPEATED_NAMES:
            yield part
        elif not listed.issuperset(part.resources):
            yield attrs.evolve(part, resources=tuple(name for name in part.resources if name not in listed))
        listed.update(part.resources)
        name_count += len(part.resources)


def _by_participant(accounts: Iterable[Account]) -> Mapping[str, Sequence[Account]]:
    """Return the accounts of each workload and of each service."""
    return grouped(
        (name, each) for each in accounts for name in (each.key.source, each.key.target, each.key.service) if name
    )


def _recent_window(now: float) -> Window:
    return Window(range(int((now - RECENT_PERIOD) // MINUTE), int(now // MINUTE) + 1), range(0), RECENT_PERIOD)


def _absent_node(node: Node, last_seen: float, current_until: float) -> AbsentProxy:
    is_endpoint = node.workload.affects_endpoints or is_injected(node.workload)
    return AbsentProxy(
        node.full_name, workload_of(node), node.scope, last_seen, current_until, is_endpoint, node.local_place
    )


def _absent_silent(silent: SilentProxy, *, has_replicas: bool) -> AbsentProxy:
    # The cluster decides whether a pod is an endpoint.
    is_endpoint = bool(silent.injected) or (bool(silent.endpoint) and not has_replicas)
    return AbsentProxy(
        f"{silent.node.name}.{silent.node.namespace}",
        silent.workload,
        silent.scope,
        silent.since,
        silent.current_until or silent.since,
        is_endpoint,
        next(iter(silent.local_place), None),
    )


def _forget_hint(name: str) -> str:
    return f"restore its connection, or run `meshd forget {name}` if it is gone"
