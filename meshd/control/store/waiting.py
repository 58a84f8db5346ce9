"""Finds out whether resources are in force: at the proxies, with all that they must load for them.

A wait judges some resources, or the whole store if it names none. It uses only what is known. A proxy without a
connection counts until it returns, is forgotten, or is known to have ended. A problem counts for as long as it lasts.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol

import attrs
import trio

from meshd.caches import put_newest
from meshd.certs.spiffe.svid import utc_text
from meshd.config.model.findings import Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.peers.exchange import GRACE_PERIOD
from meshd.control.peers.table import LOSS_TIMEOUT
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.silent import MAX_SILENT_PROXIES
from meshd.control.registry.status import AGENT_TIMEOUT, NOT_IN_FORCE, Node, absence_reason, absent_agents, sync_status
from meshd.control.sources.sidecars.workloads import ORIGIN
from meshd.control.store.apply import ConfigurationChanger
from meshd.control.store.changes import FIRST_SEEN, Change, ConfigurationHistory
from meshd.control.store.plan import ChangeNotPossible
from meshd.errors import ConnectionLost, ConnectionRefused, ProblemKind
from meshd.net.abc import Network
from meshd.net.address import Address
from meshd.protocol.messages.operator import (
    CONTROL_PLANE,
    UNKNOWN_STATE,
    MissingPart,
    RejectedPart,
    WaitingProxy,
    WaitResponse,
)
from meshd.protocol.messages.proxy import NodeStatus, PollStatus
from meshd.protocol.messages.reports import MAX_PROBLEMS, ReportedProblem
from meshd.text import first_names
from meshd.units import SECONDS

CHECK_INTERVAL: Final = 0.1 * SECONDS
CHECK_PAUSE_FACTOR: Final = 20
"""After a slow check, the next one starts after this multiple of its duration."""
USUAL_DELAY: Final = 1 * SECONDS
"""Most changes arrive within this time. Only then is it worth finding out which proxies they concern."""
MAX_LISTED_WAITING: Final = 50
MAX_LISTED_RESOURCES: Final = 100
"""For one proxy."""
MAX_CACHED_PROXIES: Final = 2 * MAX_SILENT_PROXIES
CONNECT_TIMEOUT: Final = 0.2 * SECONDS
IDENTITY: Final = "WorkloadIdentity "
CLUSTER_KINDS: Final = ("ConfigMap ", "Ingress ", "Secret ", "Service ")
UNRECORDED: Final = "resources that the history no longer lists"

AppliesTo = Callable[[ProxyAttributes], bool]
"""Returns whether one resource can change the calls of a proxy."""


class ResourceEffects(Protocol):
    """Connects resources with proxies. Where it cannot tell, it names more."""

    def applies_to(self, document: Document) -> AppliesTo: ...

    def causes_of(self, problem: ReportedProblem, proxy: ProxyAttributes) -> Sequence[str]:
        """Return the resources that are not in force if a proxy reports this problem."""
        ...

    def users_of(self, certificate: str, proxy: ProxyAttributes) -> Sequence[str]:
        """Return the Secret of a served certificate, and the resources that need it."""
        ...


@attrs.define(eq=False)
class ResourceVersions:
    """Resources by name, each with the proxies to which one of its versions applies."""

    versions: Sequence[tuple[str, AppliesTo]]
    _found: dict[ProxyAttributes | None, tuple[str, ...]] = attrs.field(factory=dict, init=False)

    def resources_for(self, scope: ProxyAttributes | None) -> tuple[str, ...]:
        """Return those that apply to a proxy; all if its scope is unknown. Its replicas get the stored result."""
        if (found := self._found.get(scope)) is None:
            found = tuple(sorted({name for name, applies_to in self.versions if scope is None or applies_to(scope)}))
            put_newest(self._found, scope, found, MAX_CACHED_PROXIES)
        return found


@attrs.frozen
class AbsentProxy:
    """A proxy that has not unregistered, and is not connected."""

    name: str
    scope: ProxyAttributes | None
    last_seen: float
    current_until: float
    """It has all changes before this time. Both times are seconds since the epoch."""
    local_place: tuple[str, int] | None
    """Where it accepts calls, if that is on the control plane's machine."""


@attrs.frozen
class WaitFacts:
    """What the control plane knows beside its connected proxies."""

    wall_clock: Callable[[], float]
    effects: ResourceEffects
    agents: Callable[[], Sequence[NodeStatus]]
    has_peers: Callable[[], bool]
    network: Network | None
    store_problem: Callable[[], str]
    """Returns why the changes of the store do not arrive; "" if they do."""
    findings: Callable[[], Awaitable[Iterable[Finding]]]
    """Waits for the analysis of the latest changes. Raises Refusal before the first one."""
    others: Callable[[], Iterable[WaitingProxy]]
    """Returns what else must still follow the present version."""


def judged_among(names: Iterable[str], own: Collection[str]) -> tuple[str, ...]:
    """Return the resources that a wait for ``own`` judges."""
    return tuple(name for name in names if not own or name in own)


def any_deleted(resource: str) -> str:
    """Return the name in ``Finding.opened_by`` for each deleted resource with the kind and namespace of this one."""
    return f"deleted {resource.partition('/')[0]}"


@attrs.define(eq=False)
class RolloutWaiter:
    """Finds out which proxies do not run the resources ``own``. If these are none, it judges the whole store."""

    changer: ConfigurationChanger
    nodes: Nodes
    version_of: Callable[[Node], str]
    """Returns the version that a proxy should run now, "" if it should keep its present one."""
    publisher: Publisher[Any, ProxyAttributes]
    facts: WaitFacts
    _changed: dict[tuple[float, int, bool], ResourceVersions] = attrs.field(factory=dict, init=False)
    """By the time of the newest change, the number of changes, and whether the history has all of them."""

    async def wait(self, seconds: float, own: Collection[str]) -> WaitResponse:
        """Wait until the connected proxies that the resources concern run the present version, or the time is over."""
        if not own:
            return await self._wait(seconds, None)
        deadline = trio.current_time() + seconds
        response = await self._wait(min(seconds, USUAL_DELAY), None)
        if response.done:
            return response
        versions = await self._versions_of(own)
        return await self._wait(max(0.0, deadline - trio.current_time()), versions)

    async def _wait(self, seconds: float, own: ResourceVersions | None) -> WaitResponse:
        with trio.move_on_after(seconds):
            while True:
                await self.publisher.catch_up(node.scope for node in self.nodes)
                started = trio.current_time()
                response = self._check(own)
                if response.done or response.is_final:
                    return response
                await trio.sleep(max(CHECK_INTERVAL, CHECK_PAUSE_FACTOR * (trio.current_time() - started)))
        # The file must know who is behind before the operator does, because the next step may be a restart.
        self.nodes.find_lagging()
        return self._check(own)

    def _check(self, own: ResourceVersions | None) -> WaitResponse:
        history = self.changer.history
        connected = [node for node in self.nodes if not self._is_absent(node)]
        waiting: list[WaitingProxy] = []
        unconcerned: list[RejectedPart] = []
        for node in connected:
            if (row := self._waiting_row(node)) is None:
                continue
            if own is None or own.resources_for(node.scope):
                waiting.append(row)
            else:
                problem = "this proxy lacks it, but none of your resources applies to it"
                unconcerned.append(RejectedPart(row.name, f"version {history.version}", problem, status=row.status))
        if own is None or any(name.startswith(IDENTITY) for name, _ in own.versions):
            waiting += self._waiting_agents()
        waiting += self._unknown_proxies()
        waiting += self.facts.others()
        return WaitResponse(
            history.version,
            not waiting and self.changer.deps.settled() and history.settled,
            len(connected) - len(unconcerned),
            tuple(waiting[:MAX_LISTED_WAITING]),
            len(waiting[MAX_LISTED_WAITING:]),
            rejected=tuple(unconcerned[:MAX_LISTED_WAITING]),
            current_agents=tuple(row.name for row in self.facts.agents() if row.status == "SYNCED"),
        )

    async def _versions_of(self, own: Collection[str]) -> ResourceVersions:
        """Return the present versions of resources, and the earlier ones that a connected proxy may still run."""
        behind = [node for node in self.nodes if not self._is_absent(node) and self._waiting_row(node)]
        oldest = min(map(self.nodes.current_until, behind), default=math.inf)
        versions: list[tuple[str, AppliesTo]] = []
        for changed in await self._possibly_missed(oldest, math.inf):
            versions += ((name, applies_to) for name, applies_to in changed.versions if name in own)
        for document in self.changer.deps.documents():
            if (name := str(document.key)) in own:
                versions.append((name, self.facts.effects.applies_to(document)))
        without_content = set(own) - {name for name, _ in versions}
        return ResourceVersions([*versions, *((name, _applies_to_all) for name in without_content)])

    def _is_absent(self, node: Node) -> bool:
        # A proxy that was restored from the file gets time to return.
        return bool(node.last_seen and absence_reason(node, trio.current_time(), self.nodes.limits.ttl))

    def _connected(self) -> Iterator[Node]:
        return (node for node in self.nodes if not self._is_absent(node))

    def _waiting_row(self, node: Node) -> WaitingProxy | None:
        """Return why a proxy does not run the present version; None if it does."""
        if reason := absence_reason(node, trio.current_time(), self.nodes.limits.ttl):
            return WaitingProxy(node.full_name, UNKNOWN_STATE, reason)
        report = node.status or PollStatus()
        status = sync_status(report, self.version_of(node))
        if status == "SYNCED":
            return None
        # The change that is being compiled may be the correction.
        is_pending = self.publisher.is_pending(node.scope)
        held_back = "" if is_pending else self.publisher.deviation(node.scope).held_back
        return WaitingProxy(node.full_name, "HELD_BACK" if held_back else status, held_back or report.reason)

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

    def rejected_parts(self, own: Collection[str]) -> list[RejectedPart]:
        """Return each resource that is rejected or not loaded, with one of its proxies."""
        parts: dict[str, RejectedPart] = {}
        for node in self._connected():
            for row in node.problems.rows:
                if row.kind not in NOT_IN_FORCE:
                    continue
                causes = self.facts.effects.causes_of(row, node.scope)
                fails_wait = not own or bool(judged_among(causes, own))
                resource = row.key
                if row.kind == ProblemKind.MISSING_KEYS:
                    # A proxy knows only the issuer of the keys that it cannot load.
                    resource = next(iter(judged_among(causes, own) or causes), f"issuer {row.key}")
                if resource not in parts or fails_wait:
                    status = "REFUSED" if row.kind == ProblemKind.NOT_APPLIED else "NOT_LOADED"
                    parts[resource] = RejectedPart(node.full_name, resource, row.problem, fails_wait, status)
            for oversized in self.publisher.deviation(node.scope).oversized:
                resource = oversized.resource or oversized.part
                problem = f"{oversized.part} is too large, and refuses traffic"
                parts[resource] = RejectedPart(node.full_name, resource, problem, not own or resource in own)
        return list(parts.values())

    async def missing_parts(self, own: Collection[str]) -> tuple[MissingPart, ...]:
        """Return what is missing although the connected proxies run a version."""
        parts = [*self._missing_certificates(own), *self._incomplete_reports(own), *await self._absent_agents(own)]
        taken = {node.local_place for node in self._connected() if node.last_seen} - {None}
        for proxy in tuple(self._absent_proxies()):
            if len(parts) >= MAX_LISTED_WAITING:
                break
            # The port of a sidecar that has ended may now belong to another one.
            if proxy.local_place not in taken:
                parts += await self._missing_at(proxy, own)
            await trio.lowlevel.checkpoint()
        return tuple(parts[:MAX_LISTED_WAITING])

    def _missing_certificates(self, own: Collection[str]) -> Iterator[MissingPart]:
        for node in self._connected():
            for row in node.certificates.rows:
                if not row.problem:
                    continue
                resources = judged_among(self.facts.effects.users_of(row.name, node.scope), own)
                if resources or not own:
                    problem = f"it cannot serve the certificate {row.name}: {row.problem}"
                    listed = resources[:MAX_LISTED_RESOURCES]
                    yield MissingPart(node.full_name, listed, problem, "run `meshd check`", is_certain=True)

    def _incomplete_reports(self, own: Collection[str]) -> Iterator[MissingPart]:
        """The problems of other resources may have left no room in a report for those of the judged ones."""
        full = [node for node in self._connected() if _is_report_full(node)]
        if not own or not full:
            return
        documents = [document for document in self.changer.deps.documents() if str(document.key) in own]
        present = ResourceVersions([(str(each.key), self.facts.effects.applies_to(each)) for each in documents])
        for node in full:
            if resources := present.resources_for(node.scope):
                problem = "it has more problems than it can report"
                hint = "correct those that `meshd check` shows"
                yield MissingPart(node.full_name, resources[:MAX_LISTED_RESOURCES], problem, hint)

    async def _absent_agents(self, own: Collection[str]) -> list[MissingPart]:
        behind = [row for row in self.facts.agents() if row.status != "SYNCED"]
        last_seen = {row.name: row.last_seen for row in behind}
        parts = []
        for agent in absent_agents(behind, self.facts.wall_clock()):
            # Its last contact may be the response with the change, which it has not confirmed.
            changed = await self._changed_since(last_seen[agent.name] - AGENT_TIMEOUT)
            identities = (name for name in changed.resources_for(None) if name.startswith((IDENTITY, UNRECORDED)))
            if resources := judged_among(identities, own):
                problem = f"this node agent may still issue the earlier identities: {agent.reason}"
                listed = resources[:MAX_LISTED_RESOURCES]
                parts.append(MissingPart(agent.name, listed, problem, _forget_hint(agent.name)))
        return parts

    def _absent_proxies(self) -> Iterator[AbsentProxy]:
        for node in self.nodes:
            if not self._is_absent(node) or node.key in self.nodes.remote_connected:
                continue
            if sync_status(node.status or PollStatus(), self.version_of(node)) != "SYNCED":
                current_until = self.nodes.current_until(node)
                yield AbsentProxy(node.full_name, node.scope, node.last_seen, current_until, node.local_place)
        for node in self.nodes.stranded():
            last_seen = self.facts.wall_clock() - LOSS_TIMEOUT - GRACE_PERIOD
            yield AbsentProxy(node.full_name, node.scope, last_seen, last_seen, node.local_place)
        for silent in self.nodes.silent:
            name, place = f"{silent.node.name}.{silent.node.namespace}", next(iter(silent.local_place), None)
            yield AbsentProxy(name, silent.scope, silent.since, silent.current_until or silent.since, place)

    async def _missing_at(self, proxy: AbsentProxy, own: Collection[str]) -> list[MissingPart]:
        missed = await self._possibly_missed(proxy.current_until, proxy.last_seen)
        resources = judged_among(sorted({name for each in missed for name in each.resources_for(proxy.scope)}), own)
        if not resources or await self._has_ended(proxy):
            return []
        problem = (
            f"it may still run without the change of {first_names(resources)},"
            f" because it has not contacted the control plane since {utc_text(proxy.last_seen)}"
        )
        return [MissingPart(proxy.name, resources[:MAX_LISTED_RESOURCES], problem, _forget_hint(proxy.name))]

    async def _has_ended(self, proxy: AbsentProxy) -> bool:
        """Only on this machine does a refused connection prove that a sidecar has ended. Elsewhere it may be a firewall."""
        if self.facts.network is None or proxy.local_place is None:
            return False
        with trio.move_on_after(CONNECT_TIMEOUT):
            try:
                (await self.facts.network.connect(Address(*proxy.local_place))).close()
            except ConnectionLost as error:
                return isinstance(error, ConnectionRefused)
        return False

    async def _possibly_missed(self, current_until: float, last_contact: float) -> list[ResourceVersions]:
        """A proxy may have got any of the changes between two times. Return what it lacks in each of these cases."""
        changes = self.changer.history.recorded.changes
        times = [current_until, *(change.time for change in changes if current_until < change.time <= last_contact)]
        return [await self._changed_since(time) for time in times]

    async def _changed_since(self, moment: float) -> ResourceVersions:
        """Return the resources that are different from those at a time; all, if the history does not reach back to it."""
        history = self.changer.history.recorded
        count = sum(change.time > moment for change in history.changes)
        if not count:
            return ResourceVersions(())
        is_complete = count < len(history.changes) or history.changes[-1].how == FIRST_SEEN
        key = history.changes[0].time, count, is_complete
        if (changed := self._changed.get(key)) is None:
            read = partial(self._read_changes, history, count, self.changer.deps.documents(), is_complete=is_complete)
            changed = await self.changer.deps.work(read)
            self._changed = {each: known for each, known in self._changed.items() if each[0] == key[0]} | {key: changed}
        return changed

    def _read_changes(
        self, history: ConfigurationHistory, count: int, present: Sequence[Document], *, is_complete: bool
    ) -> ResourceVersions:
        """Read the newest changes. ``is_complete``: no earlier ones were missed."""
        listed = {name for change in history.changes[:count] for _, name in change.objects}
        texts = {name: (then, history.digests.get(name, "")) for name, then in history.texts_after(count).items()}
        try:
            documents, without_content = self._documents_in(texts), set[str]()
        except ChangeNotPossible:
            documents, without_content = [], listed
        if self.changer.deps.validating is not None:
            # The history has no texts of a cluster's own objects, such as Secrets.
            without_text = {name for name in listed if name.startswith(CLUSTER_KINDS)}
            documents += (document for document in present if str(document.key) in without_text)
            without_content |= without_text - {str(document.key) for document in documents}
        if not is_complete:
            documents += (document for document in present if document.origin != ORIGIN)
            without_content.add(UNRECORDED)
        versions = [(str(document.key), self.facts.effects.applies_to(document)) for document in documents]
        return ResourceVersions([*versions, *((name, _applies_to_all) for name in without_content)])

    def _documents_in(self, texts: Mapping[str, tuple[str, str]]) -> list[Document]:
        """Return both versions of the resources that differ between the old and new texts."""
        steps = self.changer.steps_of(Change("", 0.0, texts=texts))
        versions = (version for step in steps for version in (step.before, step.after) if version)
        return [version.entry.document for version in versions if version.entry.document]


def _applies_to_all(_proxy: ProxyAttributes) -> bool:
    return True


def _is_report_full(node: Node) -> bool:
    """A report has a row for each resource before any has a second one, and begins with the worst certificates."""
    certificates = node.certificates
    lacks_certificates = certificates.more > 0 and all(row.problem for row in certificates.rows)
    return lacks_certificates or len({row.resource for row in node.problems.rows}) >= MAX_PROBLEMS


def _forget_hint(name: str) -> str:
    return f"restore its connection, or run `meshd forget {name}` if it is gone"
