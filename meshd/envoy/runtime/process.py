"""The Envoy process: starts and restarts it, reads its log, and updates its configuration in order.

A new configuration replaces the old one without a gap: first clusters and their endpoints, then listeners and routes,
and finally the removal of old resources. Policies that protect more come before the routes, and all others after them, so
a site is never open while it is added or removed. Routes that the change removes are withdrawn even earlier, because the
new policies may no longer cover them.
"""

from __future__ import annotations

import logging
import os
import subprocess
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

import attrs
import trio

from meshd.certs.x509.keygen import child_environment
from meshd.children import RestartBackoff, describe_exit, die_with_parent, wait_exit
from meshd.envoy.ecds import listener_of, refusing_filters
from meshd.envoy.networks import NETWORK_PREFIX
from meshd.envoy.protections import Protections, added_protections, stricter_listeners
from meshd.envoy.resources import CLUSTERS, FILTERS, LISTENERS, Key, Resource, Resources, discovery_response
from meshd.envoy.runtime.admin import EnvoyAdmin
from meshd.envoy.runtime.xds import XdsServer
from meshd.envoy.withdrawn_routes import without_withdrawn_routes
from meshd.errors import StartError, describe_os_error
from meshd.net.http.abc import ServerStream
from meshd.net.owners import Contained, Owner, record_restart
from meshd.units import KIB, SECONDS

logger = logging.getLogger(__name__)


MAX_LINE_SIZE = 64 * KIB
"""Maximum bytes of a log line. Longer lines are split."""
MAX_ERROR_LINES = 20
"""Number of error lines to keep.

They contain the reason of a rejected configuration, or of the end of Envoy.
"""
UNANSWERED_PREFIXES = ("REST update for ", "REST config: initial fetch timeout for /v3/discovery:secrets")
"""The beginnings of lines about unanswered requests for configuration.

Envoy repeats these requests, and they fail when it ends. A certificate that does not exist yet gets no answer, and the
supervisor itself reports missing certificates.
"""
UNSTABLE_APIS = ("Http1ProtocolOptions.allow_custom_methods", "v3.CustomResponse", "v3.LocalResponsePolicy")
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
"""Seconds for Envoy to apply a part of a configuration.

It may wait for a certificate that does not exist yet.
"""
MIN_POLL_INTERVAL = 0.002 * SECONDS
MAX_POLL_INTERVAL = 0.1 * SECONDS
"""Seconds between checks whether it is ready; doubled each time."""
EXIT_TIMEOUT = 2 * SECONDS
"""Seconds for Envoy to write its last log lines and end. Then it is killed."""
WARMING_STATISTICS: Final = "^(cluster_manager[.]warming_clusters|listener_manager[.]total_listeners_warming)$"
STARTED_STATISTICS: Final = "^listener_manager[.]workers_started$"
NO_REASON: Final = "it gives no reason"
STARTING: Final = "Envoy is starting"


class EnvoyProcess:
    """One run of Envoy, with the last errors of its log."""

    def __init__(self) -> None:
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
        logger.log(number, "Envoy: %s", message, extra={"component": name} if name else {})


@attrs.frozen
class EnvoyConfiguration:
    """The desired configuration of Envoy. ``serial`` grows with each change."""

    serial: int
    resources: Resources
    secrets: Mapping[Key, Resource]

    @property
    def all_resources(self) -> dict[Key, Resource]:
        """All resources that Envoy may request."""
        return {
            CLUSTERS: discovery_response("clusters", self.resources.clusters.values()),
            **self.resources.others,
            **self.secrets,
        }


@attrs.define
class SentConfiguration:
    """The resources that Envoy has received."""

    clusters: Mapping[str, bytes] = attrs.field(factory=dict)
    listeners: str = ""
    """Their version."""
    filters: frozenset[Key] = frozenset()
    protections: Protections = attrs.field(factory=dict)
    """Those in these filters."""
    routes: Mapping[Key, Resource] = attrs.field(factory=dict)
    removed_filters: frozenset[Key] = frozenset()
    """Those of removed filter chains, whose connections may still be open."""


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
    rejected: dict[str, str] = attrs.field(factory=dict, init=False)
    """For each kind, the name of the resource that Envoy has rejected in the last change."""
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

    def want(self, resources: Resources, secrets: Mapping[Key, Resource]) -> None:
        """Set the desired configuration."""
        self._wanted = EnvoyConfiguration(self.next_serial, resources, secrets)
        self._changed.set()
        self._changed = trio.Event()

    async def handle(self, stream: ServerStream) -> None:
        """Respond to a request of the current Envoy for its configuration."""
        await self.xds.handle(stream)

    async def wait_done(self) -> None:
        """Wait until Envoy runs the desired configuration."""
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
        self.xds, self.process, self._applied_serial, self.waiting = XdsServer(), EnvoyProcess(), -1, STARTING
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
        """Replace the configuration. Returns whether Envoy has accepted it."""
        self.rejected = {}
        all_resources = wanted.all_resources
        delayed = _delayed_endpoints(wanted, sent.clusters)
        immediate = {key: each for key, each in all_resources.items() if key not in delayed}
        used_secrets = list(filter(xds.is_requested, wanted.secrets))
        accepted = await self._send_clusters(xds, sent, wanted.resources.clusters, immediate)
        filters = {key: each for key, each in all_resources.items() if key[0] == FILTERS}
        used_filters = {key: each for key, each in filters.items() if key in sent.filters}
        routes = {key: each for key, each in all_resources.items() if key[0] == "routes"}
        is_stricter = bool(added_protections(sent.protections, wanted.resources.protections))
        if is_stricter and not await self._send_filters_first(xds, used_filters, sent.routes, routes):
            return False
        xds.show({key: each for key, each in immediate.items() if key != CLUSTERS and key not in used_filters})
        if not await self._wait_accepted(xds, [LISTENERS]):
            # Envoy does not request the routes of rejected listeners.
            return False
        if sent.listeners != all_resources[LISTENERS].version:
            sent.listeners = all_resources[LISTENERS].version
            await self._wait_warm()
        if delayed:
            xds.show({key: all_resources[key] for key in delayed})
        accepted &= await self._send_filters_last(xds, used_filters, [*routes])
        accepted &= await self._wait_accepted(xds, [*filters])
        refusals = _refuse_at_removed_chains(xds, sent, frozenset(filters), wanted.resources.protections)
        sent.filters, sent.protections, sent.routes = frozenset(filters), wanted.resources.protections, routes
        await _wait_endpoints_and_secrets(xds, used_secrets)
        if accepted:
            # Otherwise the remaining resources could still lead to removed ones.
            sent.clusters = dict(wanted.resources.clusters)
            xds.show(all_resources)
            xds.keep_only({**all_resources, **refusals})
        return accepted

    async def _send_clusters(
        self, xds: XdsServer, sent: SentConfiguration, wanted: Mapping[str, bytes], resources: Mapping[Key, Resource]
    ) -> bool:
        """Add the new clusters to the old ones, with their endpoints and secrets. Returns whether Envoy accepts them."""
        before = sent.clusters
        sent.clusters = clusters = {**before, **wanted}
        needed = {key: each for key, each in resources.items() if key[0] in {"endpoints", "secrets"}}
        changed = [name for name, each in clusters.items() if before.get(name) != each]
        xds.show(needed | {CLUSTERS: discovery_response("clusters", clusters.values())})
        accepted = await self._wait_accepted(xds, [CLUSTERS])
        if not accepted:
            # Otherwise each later response would contain the rejected cluster.
            sent.clusters = before
        if changed:
            xds.endpoints.repeat(name for name in changed if name in before)
            await self._wait_warm()
        return accepted

    async def _send_filters_first(
        self, xds: XdsServer, filters: Mapping[Key, Resource], old: Mapping[Key, Resource], new: Mapping[Key, Resource]
    ) -> bool:
        """Send new policies before the new routes, but after the removal of old ones. Returns whether Envoy has them."""
        changed = [key for key in old.keys() & new.keys() if old[key].version != new[key].version]
        tables = {key: await trio.to_thread.run_sync(without_withdrawn_routes, old[key], new[key]) for key in changed}
        xds.show(tables)
        # A rejected table must not keep a policy away. The new table gets the same rejection.
        await self._wait_accepted(xds, [*tables])
        self.rejected.pop("routes", None)
        xds.show(filters)
        return await self._wait_accepted(xds, [*filters])

    async def _send_filters_last(self, xds: XdsServer, filters: Mapping[Key, Resource], routes: list[Key]) -> bool:
        """Remove policies only after the routes that need them. Returns whether Envoy has the new routes."""
        has_routes = await self._wait_accepted(xds, routes)
        if has_routes:
            xds.show(filters)
        return has_routes

    async def _wait_accepted(self, xds: XdsServer, keys: list[Key]) -> bool:
        """Wait until Envoy has received these resources, but not longer than a limit."""
        with trio.move_on_after(APPLY_TIMEOUT):
            for key in keys:
                accepted = await xds.wait_acknowledged(key)
                while not accepted and key[0] in {"routes", FILTERS} and not self.reasons(key[0]):
                    # A new listener also requests these again, so only the log shows a rejection.
                    await trio.sleep(MAX_POLL_INTERVAL)
                    accepted = await xds.wait_acknowledged(key)
                self._refused(key[0], "" if accepted else [NO_REASON, *self.reasons(key[0])][-1])
                if not accepted:
                    self.rejected[key[0]] = key[1]
                    return False
            return True
        return False

    async def _wait_warm(self) -> None:
        """Wait until the new resources are usable, but not longer than a limit."""
        with trio.move_on_after(APPLY_TIMEOUT):
            await self._wait_for_stats(WARMING_STATISTICS, 0)

    async def _wait_for_stats(self, pattern: str, wanted: int) -> None:
        delay = MIN_POLL_INTERVAL
        while True:
            stats = await self._admin.stats(pattern)
            if stats and all(value == wanted for value in stats.values()):
                return
            await trio.sleep(delay)
            delay = min(2 * delay, MAX_POLL_INTERVAL)

    def reasons(self, kind: str) -> list[str]:
        """Envoy's log lines about rejected resources of a kind, the newest last."""
        return [each for each in self.process.errors if f"discovery:{kind} rejected" in each]


def _refuse_at_removed_chains(
    xds: XdsServer, sent: SentConfiguration, filters: frozenset[Key], protections: Protections
) -> dict[Key, Resource]:
    """A connection of a removed chain gets no more policies. So its next request fails if its listener has a new one."""
    sent.removed_filters = frozenset(filter(xds.is_requested, sent.removed_filters)).union(sent.filters) - filters
    stricter = stricter_listeners(sent.protections, protections) if sent.removed_filters else ()
    refusals = {key: refusing_filters(key[1]) for key in sent.removed_filters if listener_of(key[1]) in stricter}
    xds.show(refusals)
    return refusals


async def _wait_endpoints_and_secrets(xds: XdsServer, secrets: list[Key]) -> None:
    """Without this, ``meshd wait`` could return while Envoy still uses the old ones."""
    with trio.move_on_after(APPLY_TIMEOUT):
        await xds.endpoints.wait_acknowledged()
        for key in secrets:
            await xds.wait_acknowledged(key)


def _delayed_endpoints(wanted: EnvoyConfiguration, sent_clusters: Mapping[str, bytes]) -> set[Key]:
    """The endpoints of clusters in use that lead to a new internal listener. Envoy must get that listener first."""
    new_clusters = wanted.resources.clusters.keys() - sent_clusters.keys()
    listener_names = [name.encode() for name in new_clusters if name.startswith(NETWORK_PREFIX)]
    delayed = set()
    for (kind, cluster), resource in wanted.resources.others.items():
        if kind == "endpoints" and cluster in sent_clusters and any(name in resource.body for name in listener_names):
            delayed.add((kind, cluster))
    return delayed
