"""The Envoy process: starts and restarts it, reads its log, and updates its configuration in order.

A new configuration replaces the old one without a gap: first clusters and their endpoints, then filters, then listeners
and routes, and finally the removal of old resources. This order only prevents errors. Access does not depend on it,
because a route table selects its filters (``slots.py``).
"""

from __future__ import annotations

import itertools
import logging
import os
import re
import subprocess
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

import attrs
import trio

from meshd.certs.x509.keygen import child_environment
from meshd.children import RestartBackoff, describe_exit, die_with_parent, wait_exit
from meshd.envoy.networks import NETWORK_PREFIX
from meshd.envoy.protections import Protections, stricter_listeners
from meshd.envoy.resources import CLUSTERS, LISTENERS, SECRETS, Key, Resource, Resources, discovery_response
from meshd.envoy.runtime.admin import EnvoyAdmin
from meshd.envoy.runtime.xds import NO_REASON, XdsServer
from meshd.envoy.slots import Placement, SeparatedChain, place, refusing_table
from meshd.errors import StartError, describe_os_error
from meshd.net.backoff import Backoff
from meshd.net.http.abc import ServerStream
from meshd.net.owners import Contained, Owner, record_restart
from meshd.units import KIB, SECONDS

logger = logging.getLogger(__name__)


MAX_LINE_SIZE = 64 * KIB
"""Maximum bytes of a log line. Longer lines are split."""
MAX_ERROR_LINES = 20
"""Number of error lines to keep. They contain the reason of the end of Envoy."""
_REJECTION: Final = re.compile(r"discovery:(\w+) rejected")
"""The log line about a rejected response, with the kind of its resources."""
UNANSWERED_PREFIXES = ("REST update for ", "REST config: initial fetch timeout for /v3/discovery:secrets")
"""The beginnings of lines about unanswered requests for configuration.

Envoy repeats these requests, and they fail when it ends. A certificate that does not exist yet gets no answer, and the
supervisor itself reports missing certificates.
"""
UNSTABLE_APIS = (
    "Http1ProtocolOptions.allow_custom_methods",
    "v3.CustomResponse",
    "v3.LocalResponsePolicy",
    "filters.network.ext_proc.v3.",
)
"""The translation uses these. Envoy warns about them at each change, and users cannot act on that."""
LEVELS = {
    "trace": logging.DEBUG,
    "debug": logging.DEBUG,
    "info": logging.DEBUG,
    "warning": logging.WARNING,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "critical": logging.ERROR,
}
APPLY_TIMEOUT = 10 * SECONDS
"""Seconds for Envoy to apply a part of a configuration. Then the change begins again, with the newest configuration."""
POLL_BACKOFF = Backoff(first=0.002 * SECONDS, maximum=0.1 * SECONDS)
"""Seconds between checks whether it is ready."""
EXIT_TIMEOUT = 2 * SECONDS
"""Seconds for Envoy to write its last log lines and end. Then it is killed."""
WARMING_CLUSTERS: Final = "^cluster_manager[.]warming_clusters$"
WARMING_LISTENERS: Final = "^listener_manager[.]total_listeners_warming$"
STARTED_STATISTICS: Final = "^listener_manager[.]workers_started$"
STARTING: Final = "Envoy is starting"


class EnvoyProcess:
    """One run of Envoy, with the last errors of its log. ``on_rejection`` gets a kind of resources and a log line."""

    def __init__(self, on_rejection: Callable[[str, str], None] = lambda _kind, _line: None) -> None:
        self._on_rejection = on_rejection
        self.pid = 0
        self.ended = trio.Event()
        self.errors: deque[str] = deque(maxlen=MAX_ERROR_LINES)

    async def run_once(self, command: list[str]) -> str:
        """Start Envoy and read its log until it ends. Returns how it ended.

        Raises:
            OSError: it cannot be started.

        Cancellation: the process ends at once.
        """
        reading, writing = os.pipe()
        try:
            # See ``die_with_parent``: trio would fork in a worker thread.
            process = subprocess.Popen(  # noqa: ASYNC220, S603 - a few milliseconds; our own command line
                command,
                stdin=subprocess.DEVNULL,
                stderr=writing,
                env={name: value for name, value in child_environment().items() if not name.startswith("MESHD_")},
                # The supervisor gets the signals of a terminal, and lets requests finish first.
                start_new_session=True,
                preexec_fn=die_with_parent(),  # noqa: PLW1509 - one system call, nothing that a thread could hold
            )
        except BaseException:
            os.close(reading)
            raise
        finally:
            os.close(writing)
        self.pid = process.pid
        try:
            async with trio.lowlevel.FdStream(reading) as stream:
                await self._read_log(stream)
            return describe_exit(await wait_exit(process))
        finally:
            process.kill()
            process.wait()
            self.pid = 0
            self.ended.set()

    async def _read_log(self, stream: trio.lowlevel.FdStream) -> None:
        tail = b""
        async for piece in stream:
            *lines, tail = (tail + piece).split(b"\n")
            if len(tail) > MAX_LINE_SIZE:
                lines, tail = [*lines, tail], b""
            for line in lines:
                self._log_line(line.decode("utf-8", "replace"))
        self._log_line(tail.decode("utf-8", "replace"))

    def _log_line(self, line: str) -> None:
        level, _, more = line.partition(" ")
        name, space, message = more.partition(" ")
        if level not in LEVELS or not space:
            # Envoy writes such lines before it has read its flags, and when it crashes.
            level, name, message = "warning", "", line
        if not message.strip():
            return
        number = logging.DEBUG if message.startswith(UNANSWERED_PREFIXES) else LEVELS[level]
        if "marked as work-in-progress" in message and any(name in message for name in UNSTABLE_APIS):
            number = logging.DEBUG
        if number >= logging.WARNING:
            self.errors.append(message)
            if rejection := _REJECTION.search(message):
                self._on_rejection(rejection[1], message)
        logger.log(number, "Envoy: %s", message, extra={"component": name} if name else {})


@attrs.frozen
class EnvoyConfiguration:
    """The desired configuration of Envoy. ``serial`` grows with each change."""

    serial: int
    resources: Resources
    secrets: Mapping[Key, Resource]
    chains: tuple[SeparatedChain, ...] = ()

    @property
    def all_resources(self) -> dict[Key, Resource]:
        """All resources that Envoy may request, except those of ``chains``."""
        return {
            CLUSTERS: discovery_response("clusters", self.resources.clusters.values()),
            **self.resources.others,
            **self.secrets,
        }


@attrs.frozen
class RejectedSecret:
    """A secret that Envoy cannot load."""

    resource: Resource
    reason: str
    earlier: Resource | None
    """The version that Envoy still uses."""


@attrs.define
class SentConfiguration:
    """The resources that Envoy has received."""

    clusters: Mapping[str, bytes] = attrs.field(factory=dict)
    listeners: str = ""
    """Their version, once they serve."""
    protections: Protections = attrs.field(factory=dict)
    """Those in these listeners."""
    placements: Mapping[str, Placement] = attrs.field(factory=dict)
    """By the names of their tables. That of a removed chain stays while its connections drain."""


@attrs.define(eq=False)
class EnvoyManager:
    """Keeps an Envoy running with the desired configuration."""

    _admin: EnvoyAdmin
    _command: Callable[[], list[str]]
    """The command that starts an Envoy."""
    _refused: Callable[[str, str], None]
    """Called with a kind of resources and the reason why Envoy rejects them, "" when it accepts them."""
    on_rejected: Callable[[], None] = lambda: None
    """Called when Envoy has not accepted the desired configuration. It may set another one."""
    on_accepted: Callable[[], None] = lambda: None
    """Called when Envoy runs the desired configuration."""
    xds: XdsServer = attrs.field(factory=XdsServer, init=False)
    process: EnvoyProcess = attrs.field(factory=EnvoyProcess, init=False)
    """The current Envoy. Each one has its own configuration server."""
    waiting: str = attrs.field(default=STARTING, init=False)
    """Why Envoy does not serve, "" when it does."""
    rejected: dict[str, Key] = attrs.field(factory=dict, init=False)
    """For each kind, a resource that Envoy has rejected in the last change."""
    accepted_serial: int = attrs.field(default=-1, init=False)
    """The ``serial`` of the last configuration that an Envoy has accepted."""
    ending: bool = attrs.field(default=False, init=False)
    _wanted: EnvoyConfiguration | None = attrs.field(default=None, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)
    _applied_serial: int = attrs.field(default=-1, init=False)
    _progress: trio.Event = attrs.field(factory=trio.Event, init=False)
    _has_served: bool = attrs.field(default=False, init=False)

    @property
    def next_serial(self) -> int:
        """The ``serial`` that the next desired configuration gets."""
        return 0 if self._wanted is None else self._wanted.serial + 1

    @property
    def is_current(self) -> bool:
        """Whether Envoy has accepted the desired configuration."""
        return self._wanted is not None and self.accepted_serial == self._wanted.serial

    def rejected_secrets(self) -> dict[Key, RejectedSecret]:
        """Those of the desired configuration. They do not hold up its other parts."""
        rejected = {}
        for key, resource in self._wanted.secrets.items() if self._wanted is not None else ():
            if self.xds.is_shown(key, resource) and (reason := self.xds.rejection(key)):
                rejected[key] = RejectedSecret(resource, reason, self.xds.last_usable(key))
        return rejected

    def want(self, resources: Resources, secrets: Mapping[Key, Resource], chains: tuple[SeparatedChain, ...]) -> None:
        """Set the desired configuration."""
        self._wanted = EnvoyConfiguration(self.next_serial, resources, secrets, chains)
        self._changed.set()
        self._changed = trio.Event()

    async def handle(self, stream: ServerStream) -> None:
        """Respond to a request of the current Envoy for its configuration."""
        await self.xds.handle(stream)

    async def wait_done(self) -> None:
        """Wait for the end of an attempt to apply the desired configuration."""
        serial = self._wanted.serial if self._wanted is not None else -1
        while self._applied_serial < serial:
            await self._progress.wait()

    async def run(self, on_restart: Callable[[], None]) -> None:
        """Run an Envoy until cancelled, or until it ends on request. ``on_restart`` is called for each new process.

        Raises:
            StartError: it cannot be started at all.
        """
        while self._wanted is None:
            await self._changed.wait()
        backoff = RestartBackoff()
        while True:
            started = trio.current_time()
            exit_reason = "a bug in meshd"
            with Contained(Owner.JOB, "Envoy"):
                exit_reason = await self._run_once()
            self.waiting = "Envoy has ended"
            if self.ending:
                return
            on_restart()
            record_restart("Envoy", exit_reason)
            delay = backoff.record_exit(trio.current_time() - started)
            if backoff.exhausted and not self._has_served:
                raise StartError(
                    f"Envoy failed to start ({exit_reason}): {' '.join([*self.process.errors][-1:]) or 'it wrote no error'}"
                )
            logger.warning("Envoy has ended; a new process replaces it", extra={"reason": exit_reason, "delay": delay})
            await trio.sleep(delay)

    async def _run_once(self) -> str:
        """Run one Envoy until it ends. Returns how it ended."""
        self.xds = XdsServer()
        self.process = EnvoyProcess(self.xds.record_rejection)
        self._applied_serial = -1
        self.waiting = STARTING
        exit_reason = ""
        # A bug in this nursery ends the Envoy, which may have missed a policy.
        async with trio.open_nursery() as process_nursery:
            process_nursery.start_soon(self._configure, self.xds)
            try:
                exit_reason = await self.process.run_once(self._command())
            except OSError as error:
                exit_reason = f"it cannot be started: {describe_os_error(error)}"
            process_nursery.cancel_scope.cancel()
        return exit_reason

    async def end(self) -> None:
        """Stop Envoy, and let it write its last log lines."""
        self.ending = True
        if self.process.pid and await self._admin.post("/quitquitquit"):
            with trio.move_on_after(EXIT_TIMEOUT):
                await self.process.ended.wait()

    async def _configure(self, xds: XdsServer) -> None:
        sent, done = SentConfiguration(), -1
        while True:
            wanted, changed = self._wanted, self._changed
            assert wanted is not None
            if wanted.serial == done:
                await changed.wait()
                continue
            accepted = await self.change(xds, sent, wanted)
            if accepted or self.rejected:
                # Otherwise Envoy was only slow, and gets the same configuration again.
                done = wanted.serial
            if self.rejected and wanted is self._wanted:
                self.on_rejected()
                if wanted is not self._wanted:
                    continue
            if accepted:
                self.accepted_serial = wanted.serial
                if wanted is self._wanted:
                    self.on_accepted()
            self._applied_serial = wanted.serial
            if accepted and self.waiting:
                await self._wait_for_stats(STARTED_STATISTICS, 1)
                self.waiting, self._has_served = "", True
            self._progress.set()
            self._progress = trio.Event()

    async def change(self, xds: XdsServer, sent: SentConfiguration, wanted: EnvoyConfiguration) -> bool:
        """Replace the configuration. Returns whether Envoy has accepted and uses all of it."""
        self.rejected = {}
        resources = wanted.all_resources
        delayed = _delayed_endpoints(wanted, sent.clusters)
        immediate = {key: each for key, each in resources.items() if key not in delayed and key != CLUSTERS}
        accepted = await self._send_clusters(xds, sent, wanted.resources.clusters, immediate)
        if not accepted and not self.rejected:
            # Envoy is only slow. A route must not come before its cluster.
            return False
        placements = _place_chains(xds, sent, wanted)
        if not await self._send_filters(xds, placements):
            # The new tables would get the 503 of a lock.
            return False
        tables = {placement.table_key: placement.table for placement in placements}
        xds.show(immediate | tables)
        if not await self._wait_accepted(xds, [LISTENERS]):
            # Envoy does not request the routes of rejected listeners.
            return False
        if sent.listeners != resources[LISTENERS].version:
            is_warm = await self._wait_warm(WARMING_LISTENERS)
            sent.listeners = resources[LISTENERS].version if is_warm else ""
            accepted &= is_warm
        xds.show({key: resources[key] for key in delayed})
        refusals = _refuse_at_removed_chains(xds, sent, tables, wanted.resources.protections)
        resources |= tables
        accepted &= await self._wait_accepted(xds, [key for key in resources if key[0] == "routes"])
        accepted &= await self._wait_accepted(xds, [key for placement in placements for key in placement.filters])
        accepted &= await _wait_answered(xds, [*wanted.secrets, *refusals])
        if not accepted:
            # The remaining resources could still lead to removed ones.
            return False
        sent.clusters = dict(wanted.resources.clusters)
        for placement in placements:
            resources |= placement.filters
            resources |= placement.free_slots
        xds.show(resources)
        xds.keep_only(resources | refusals)
        return True

    async def _send_clusters(
        self, xds: XdsServer, sent: SentConfiguration, wanted: Mapping[str, bytes], resources: Mapping[Key, Resource]
    ) -> bool:
        """Add the new clusters to the old ones, with their endpoints and secrets. Returns whether Envoy accepts them."""
        before = sent.clusters
        sent.clusters = clusters = {**before, **wanted}
        needed = {key: each for key, each in resources.items() if key[0] in {"endpoints", SECRETS}}
        changed = [name for name, each in clusters.items() if before.get(name) != each]
        xds.show(needed | {CLUSTERS: discovery_response("clusters", clusters.values())})
        accepted = await self._wait_accepted(xds, [CLUSTERS])
        if not accepted:
            # Otherwise each later response would contain the rejected cluster.
            sent.clusters = before
        if changed:
            xds.endpoints.repeat(name for name in changed if name in before)
            # A cluster can wait for a name server that never responds, and must not hold up the others.
            await self._wait_warm(WARMING_CLUSTERS)
        return accepted

    async def _send_filters(self, xds: XdsServer, placements: Iterable[Placement]) -> bool:
        """Fill the slots. Returns whether Envoy has the filters of the chains that it already runs."""
        filters: dict[Key, Resource] = {}
        for placement in placements:
            # The other slot may still have the filters in use, so it changes only if it is new or was rejected.
            for key, empty in placement.free_slots.items():
                if not xds.is_requested(key):
                    filters[key] = empty
                elif xds.was_refused(key) or not xds.has(key):
                    # The drain of a returning chain can end at any moment. Its new listener then requests the slot again.
                    filters[key] = xds.last_usable(key) or empty
            filters |= placement.filters
        xds.show(filters)
        return await self._wait_accepted(xds, [key for key in filters if xds.is_requested(key)])

    async def _wait_accepted(self, xds: XdsServer, keys: Collection[Key]) -> bool:
        """Wait until Envoy has received these resources of one kind, but not longer than a limit."""
        with trio.move_on_after(APPLY_TIMEOUT):
            # The next attempt must know all rejections, because a rejected resource can stay in Envoy.
            rejected = [key for key in keys if not await xds.wait_acknowledged(key)]
            if rejected:
                key = rejected[0]
                self.rejected[key[0]] = key
                self._refused(key[0], xds.rejection(key) or NO_REASON)
                return False
            for kind in {kind for kind, _ in keys}:
                self._refused(kind, "")
            return True
        return False

    async def _wait_warm(self, pattern: str) -> bool:
        """Wait until the new resources are usable, but not longer than a limit. Returns whether they are."""
        with trio.move_on_after(APPLY_TIMEOUT):
            await self._wait_for_stats(pattern, 0)
            return True
        return False

    async def _wait_for_stats(self, pattern: str, wanted: int) -> None:
        for polls in itertools.count(1):
            stats = await self._admin.stats(pattern)
            if stats and all(value == wanted for value in stats.values()):
                return
            await trio.sleep(POLL_BACKOFF.bound(polls))


def _place_chains(xds: XdsServer, sent: SentConfiguration, wanted: EnvoyConfiguration) -> list[Placement]:
    placements = {}
    for chain in wanted.chains:
        before = sent.placements.get(chain.table_name)
        placements[chain.table_name] = place(chain, before, xds.acknowledged_version, wanted.serial)
    in_use = {name: each for name, each in sent.placements.items() if xds.is_requested(each.table_key)}
    sent.placements = in_use | placements
    return [*placements.values()]


def _refuse_at_removed_chains(
    xds: XdsServer, sent: SentConfiguration, tables: Collection[Key], protections: Protections
) -> dict[Key, Resource]:
    """A connection of a removed chain gets no more policies. So its next request fails if its listener has a new one."""
    removed = [placement for placement in sent.placements.values() if placement.table_key not in tables]
    stricter = stricter_listeners(sent.protections, protections) if removed else ()
    sent.protections = protections
    refusals = {}
    for placement in removed:
        if placement.chain.listener in stricter:
            refusals[placement.table_key] = refusing_table(placement.chain.table_name)
    xds.show(refusals)
    return refusals


async def _wait_answered(xds: XdsServer, keys: Iterable[Key]) -> bool:
    """Returns whether Envoy has answered for the endpoints, and for those of these resources that it uses."""
    with trio.move_on_after(APPLY_TIMEOUT):
        await xds.endpoints.wait_acknowledged()
        for key in filter(xds.is_requested, keys):
            await xds.wait_acknowledged(key)
        return True
    return False


def _delayed_endpoints(wanted: EnvoyConfiguration, sent_clusters: Mapping[str, bytes]) -> set[Key]:
    """The endpoints of clusters in use that lead to a new internal listener. Envoy must get that listener first."""
    new_clusters = wanted.resources.clusters.keys() - sent_clusters.keys()
    listener_names = [name.encode() for name in new_clusters if name.startswith(NETWORK_PREFIX)]
    delayed = set()
    for (kind, cluster), resource in wanted.resources.others.items():
        if kind == "endpoints" and cluster in sent_clusters and any(name in resource.body for name in listener_names):
            delayed.add((kind, cluster))
    return delayed
