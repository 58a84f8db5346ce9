"""The supervisor of ``--envoy``: checks each configuration, translates it, and runs an Envoy that carries the proxy's traffic.

``EnvoyDataPlane`` is a ``DataPlane`` (``app/proxy/data_plane.py``), like a ``WorkerSupervisor``. The
supervisor's own engine checks each configuration and holds its addresses, but serves no traffic. The supervisor
translates each accepted configuration, and Envoy requests it in parts. A thread translates, because requests wait for the
decisions of this process meanwhile.

::

    EnvoyDataPlane
    ├ XdsServer        answers Envoy's requests for configuration (xds.py)
    ├ EnvoyManager     starts, configures and restarts Envoy (process.py)
    ├ EnvoyPatcher     applies EnvoyFilters, and loads Wasm modules (patches.py)
    ├ KeyServer        loads the keys of token issuers (keys.py)
    ├ PolicyServer     decides about the requests that Envoy asks about (policies.py)
    ├ InboundServer    decides about the connections that Envoy asks about (inbound.py)
    ├ OutboundServer   decides about the users of the outbound and bound ports (outbound.py)
    └ _watch_identity  translates again when certificates change without a new configuration
"""

from __future__ import annotations

import json
import logging
import os
import shutil
import socket
import tempfile
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.app.envoy import lost_messages
from meshd.app.envoy.denials import DeniedConnections
from meshd.app.envoy.keys import KeyServer
from meshd.app.envoy.old_streams import OldStreams
from meshd.app.envoy.outages import CalledServices
from meshd.app.envoy.pages import BOUNDS, EnvoyAdminPages, EnvoyMetrics
from meshd.app.envoy.rejections import RejectionSearch, rejected_listeners
from meshd.app.envoy.reports import RejectionReports
from meshd.app.envoy.translation import Part, SecretTranslator, SnapshotTranslator, envoy_limits
from meshd.app.process.resources import AUTO, workers_for
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.data_plane import with_drain_pages
from meshd.app.settings import ProxySettings, SidecarSettings
from meshd.certs.credentials import Credentials
from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.clients import client_context
from meshd.control.api.listener import ApiListener, ServingLimits
from meshd.control.discovery import runtime_directory
from meshd.disk import files
from meshd.envoy import stats
from meshd.envoy.bootstrap import bootstrap
from meshd.envoy.context import EnvoySockets
from meshd.envoy.ecds import FilterSeparator, disabled_filters
from meshd.envoy.filters.jwt import KEYS_PATH
from meshd.envoy.listeners import addressed_listeners
from meshd.envoy.resources import FILTERS, KINDS, EndpointIdentity, Resources
from meshd.envoy.runtime import inbound, outbound, policies
from meshd.envoy.runtime.admin import TRAFFIC_STATISTICS, EjectionReporter, EnvoyAdmin, wait_idle
from meshd.envoy.runtime.binary import ENVOY_LEVELS, command, find
from meshd.envoy.runtime.modules import load
from meshd.envoy.runtime.patches import EnvoyPatcher
from meshd.envoy.runtime.process import EnvoyManager
from meshd.envoy.runtime.serving import EnvoyServing
from meshd.envoy.sans import Withdrawal
from meshd.envoy.tls import names_of_mesh
from meshd.errors import ConfigError, MeshdError, ProblemKind, RuntimeProblem, StartError
from meshd.net.access import can_mark_sockets
from meshd.net.address import Address
from meshd.net.http.abc import ServerStream
from meshd.net.http.limits import HttpLimits
from meshd.net.network import SocketNetwork
from meshd.net.owners import Contained, Owner, run_job
from meshd.net.unix import listen_unix
from meshd.protocol.messages.health import RESTART_PERIOD
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.admin.server import Action, Page, Query
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.downstream.callers import RefusedCallers
from meshd.proxy.engine import Engine
from meshd.proxy.isolation import FailedParts, Isolation
from meshd.proxy.limits import Readiness
from meshd.text import first_names
from meshd.units import SECONDS

if TYPE_CHECKING:
    from meshd.protocol.messages.calls import ComparedNames, RecordedCalls


logger = logging.getLogger(__name__)


WATCH_INTERVAL = 1 * SECONDS
"""Seconds between two checks for a new certificate."""
COUNT_INTERVAL = 5 * SECONDS
"""Seconds between two reads of Envoy's counters. Envoy updates its histograms at the same interval."""
COUNT_PAUSE_FACTOR = 20
"""The pause after a read is at least this many times as long as the read."""
APPLY_TIMEOUT = 10 * SECONDS
"""Seconds to wait until Envoy runs a new configuration. Then the proxy polls again, but does not confirm it yet."""
TRANSLATION_TIMEOUT = 60 * SECONDS
"""Seconds to wait for its translation before that."""
SEARCH_RETRY_DELAY = 5 * SECONDS
"""Seconds after a failed search for rejected parts. Envoy keeps their older versions meanwhile."""
MAX_COMMANDS: Final = 16
"""Maximum number of commands that wait to be sent to Envoy's admin interface."""
MAX_REQUESTS: Final = 1_000_000
"""Maximum open requests. Envoy has one for each resource."""
OFF = "off"
WASM_LOADING: Final = "a Wasm module is loading"
PREFIX: Final = "meshd-envoy-"
"""The beginning of the directory names. The process ID follows."""
_RESTARTED: Final = ("meshd_envoy_restarted_total", "Envoy processes that exited unexpectedly and were replaced.")


class EnvoyDataPlane:
    """A ``DataPlane`` with an Envoy."""

    def __init__(
        self,
        engine: Engine,
        deps: ProcessDependencies,
        settings: ProxySettings,
        credentials: Credentials,
        max_workers: int,
        *,
        on_differences: Callable[[frozenset[Difference]], None],
    ) -> None:
        """``engine`` checks configurations and never runs. Raises StartError if there is no suitable Envoy.

        With ``--workers auto``, the first configuration sets the number of threads, at most ``max_workers``.
        """
        self._program = find(settings.envoy)
        self._engine = engine
        self._deps = deps
        self._credentials = credentials
        self._max_workers = max_workers
        self._limits = envoy_limits(engine.deps.limits, engine.deps.http_limits)
        self._sockets = _new_sockets(deps)
        assert isinstance(deps.network, SocketNetwork)
        self._admin = EnvoyAdmin(self._sockets.admin, deps.network, deps.timers)
        self._translator = SnapshotTranslator(self._sockets, self._limits, _access_log(settings), _checks_users(engine))
        self._policies = policies.PolicyServer(engine)
        self._rejections = RejectionReports(engine.deps.report_problem)
        self._manager = EnvoyManager(
            self._admin,
            self._command,
            self._rejections.record,
            self._follow_rejection,
            self._finish_change,
        )
        self._patcher = EnvoyPatcher(
            Path(self._sockets.folder),
            lambda module: load(module, client_context(deps)),
            engine.deps.report_problem,
        )
        self._metrics = _create_metrics(engine.deps, self._admin, lambda: self._translator.translator.known)
        self._ejections = EjectionReporter(self._admin, engine.deps.on_ejection)
        self._keys = KeyServer(engine.deps, engine.deps.registry, self._admin.stats)
        self._called_services = CalledServices(engine.deps.outages, self._admin.stats)
        self._serving = EnvoyServing(self._admin)
        self._pages = EnvoyAdminPages(engine, self._admin, self._metrics)
        self._restarted = engine.deps.registry.counter(*_RESTARTED).labels()
        self.count = settings.workers
        self._snapshot: Snapshot | None = None
        """The last one that is translated."""
        self._newest: tuple[Snapshot, CompiledSnapshot] | None = None
        """The last one that the engine has accepted, with the engine's form of it."""
        self._needs_translation = trio.Event()
        self._translating = trio.Lock()
        """Held while a thread uses the translator."""
        self._translated = trio.Event()
        """Set when the thread has nothing more to do."""
        self._separator = FilterSeparator(self._sockets)
        self._secrets = SecretTranslator()
        self._old_streams = OldStreams()
        self._lost_messages = lost_messages.LostMessages()
        self._loss_differences: frozenset[Difference] = frozenset()
        self._unpatched: Resources | None = None
        self._withdrawals: Mapping[str, Withdrawal] = {}
        self._identity: Identity | None = None
        """These two are those of the last translation."""
        self._settings = settings
        self._isolation = Isolation()
        self._failed_parts = FailedParts(engine.deps.report_problem)
        self._on_differences = on_differences
        self._snapshot_differences: frozenset[Difference] = frozenset()
        self._needs_search = trio.Event()
        self._valid_without_patches: Snapshot | None = None
        self._was_ready = False
        self._level = settings.logging.level
        self._commands, self._queued_commands = trio.open_memory_channel[tuple[str, Query]](MAX_COMMANDS)

    def prepare(self, snapshot: Snapshot) -> Resources | None:
        """Translate the first snapshot for Envoy. A part with an unsupported setting refuses its traffic.

        Raises:
            ConfigError: the snapshot comes from files, and has such a part.
        """
        if self._snapshot is not None:
            return None
        identity = self._credentials.identity.current
        isolate = not self._settings.is_standalone
        return self._translator.translate(snapshot, self._planned_addresses(snapshot), identity, isolate=isolate)

    def commit(self, snapshot: Snapshot, prepared: Resources | None) -> None:
        config = self._engine.config
        assert config is not None
        self._newest = snapshot, config
        if prepared is None:
            self._translate_again()
            return
        if self._planned_addresses(snapshot) != self._engine.addresses:
            # A port 0 has become a real port.
            prepared = self._translator.translate(
                snapshot, self._engine.addresses, self._credentials.identity.current, isolate=True
            )
        if self.count == AUTO:
            self.count = workers_for(snapshot.concurrency, self._max_workers)
        self._identity = self._credentials.identity.current
        self._set_resources(snapshot, config, prepared)
        self._translated.set()

    def _planned_addresses(self, snapshot: Snapshot) -> dict[str, Address]:
        bindings = self._engine.deps.bindings.plan(snapshot.listeners, {})
        return {name: binding.address for name, binding in bindings.items()}

    def _translate_again(self) -> None:
        self._needs_translation.set()
        if self._translated.is_set():
            self._translated = trio.Event()

    async def _translate_changes(self) -> None:
        """Translate the newest snapshot. Those that arrive meanwhile are translated together."""
        while True:
            await self._needs_translation.wait()
            async with self._translating:
                self._needs_translation = trio.Event()
                problem = "a bug in meshd"
                with Contained(Owner.RESOURCE, "a configuration for Envoy"):
                    problem = await self._translate_newest()
            self._rejections.record_translation(problem)
            if not self._needs_translation.is_set():
                self._translated.set()

    async def _translate_newest(self) -> str:
        """Returns why it has no translation, or ""."""
        assert self._newest is not None
        snapshot, config = self._newest
        identity = self._credentials.identity.current
        self._translator.withdrawals = self._secrets.withdrawals
        translate = partial(self._translator.translate, snapshot, self._engine.addresses, identity, isolate=True)
        try:
            resources = await trio.to_thread.run_sync(translate, abandon_on_cancel=True)
            self._identity = identity
            self._set_resources(snapshot, config, resources)
        except ConfigError as error:
            return str(error)
        return ""

    def _set_resources(self, snapshot: Snapshot, config: CompiledSnapshot, resources: Resources) -> None:
        self._snapshot = snapshot
        self._metrics.adopt(snapshot)
        self._called_services.adopt(snapshot)
        self._policies.adopt(config, resources.delegated, resources.named_routes)
        drain_timeout = self._engine.drain_timeout(stopping=False)
        self._old_streams.adopt(resources.protections, self._manager.next_serial, trio.current_time(), drain_timeout)
        self._unpatched, self._isolation = resources, self._translator.isolation
        self._withdrawals = self._translator.withdrawals
        self._snapshot_differences = self._translator.differences
        self._failed_parts.update(self._isolation.errors)
        self._send()

    def _send(self) -> None:
        snapshot, resources = self._snapshot, self._unpatched
        assert snapshot is not None
        assert resources is not None
        running = self._isolation.apply(snapshot)
        secrets = self._secrets.translate(
            resources.secrets,
            self._identity,
            self._engine.deps.tls.secrets,
            domains=names_of_mesh(running),
            now=trio.current_time(),
        )
        self._rejections.record_secrets(
            self._secrets.rejections, self._secrets.invalid, snapshot.telemetry.node.namespace
        )
        if self._withdrawals != self._secrets.withdrawals:
            # The secrets have new names, which the listeners and clusters do not know yet.
            self._translate_again()
            return
        patched = self._patcher.apply(resources, running)
        if self._patcher.holds_back:
            # The end of the download sends the change.
            return
        disabled = disabled_filters(self._patcher.patches)
        separation = self._separator.separate(patched.others, self._old_streams.generations, disabled)
        self._manager.want(attrs.evolve(patched, others=separation.others), secrets, separation.chains)
        self._report_differences()

    def _finish_change(self) -> None:
        if not self._patcher.holds_back:
            self._policies.retire_unused()
            self._patcher.record_acceptance()
        self._rejections.record_acceptance()
        self._replace_secrets()

    def _replace_secrets(self) -> bool:
        """Returns whether Envoy has rejected one, which may also be the cause of other rejections."""
        rejected = self._manager.rejected_secrets()
        # A new name is still on its way to the listeners and clusters, or a module is loading.
        if not rejected or self._withdrawals != self._secrets.withdrawals or self._patcher.holds_back:
            return bool(rejected)
        self._secrets.reject(rejected)
        self._patcher.start_again()
        self._send()
        return True

    def _report_differences(self) -> None:
        self._on_differences(
            self._snapshot_differences.union(
                self._patcher.differences,
                self._secrets.differences(trio.current_time()),
                self._old_streams.differences(),
                self._policies.differences(),
                self._loss_differences,
            )
        )

    def _follow_rejection(self) -> None:
        assert self._snapshot is not None
        is_searched = _structure(self._isolation.apply(self._snapshot)) == self._valid_without_patches
        if not self._retry_without_patches(only_suspects=not is_searched):
            self._needs_search.set()

    def _retry_without_patches(self, *, only_suspects: bool) -> bool:
        """Returns whether there is another attempt."""
        kind = next((each for each in KINDS if each in self._manager.rejected), "")
        if not kind or not self._patcher.reject(kind, self._rejections.by_kind[kind], only_suspects=only_suspects):
            return False
        self._send()
        return True

    async def _replace_rejected(self) -> None:
        """Replace the parts that Envoy rejects even without patches, so that it accepts the others."""
        # A bug may have interrupted a search.
        is_unfinished = True
        while True:
            if not (is_unfinished and self._rejections.by_kind):
                await self._needs_search.wait()
            # The result of the last search may not have reached Envoy yet.
            await self._wait_attempt()
            self._needs_search, is_unfinished = trio.Event(), False
            if not self._rejections.by_kind:
                continue
            assert self._snapshot is not None
            assert self._unpatched is not None
            sent = self._isolation.apply(self._snapshot)
            search = RejectionSearch(
                self._program.path, self._translator.context(sent), self._unpatched, sent.endpoints
            )
            try:
                if await self._reject(await search.find()) or await self._reject(await self._still_rejected(sent)):
                    self._patcher.start_again()
                    self._translate_again()
            except (OSError, ConfigError) as error:
                logger.warning("cannot find the part that Envoy rejects: %s", error)
                if is_unfinished := isinstance(error, OSError):
                    await trio.sleep(SEARCH_RETRY_DELAY)

    async def _reject(self, reasons: Mapping[Part, str]) -> bool:
        """Returns whether one of the parts is new."""
        async with self._translating:
            return bool(reasons) and self._translator.reject(reasons)

    async def _wait_attempt(self) -> None:
        await self._translated.wait()
        await self._manager.wait_done()

    async def _still_rejected(self, searched: Snapshot) -> Mapping[Part, str]:
        """After a search that has found nothing, try the patches. Returns the listeners to close if that is over too."""
        self._valid_without_patches = _structure(searched)
        await self._wait_attempt()
        if self._replace_secrets():
            return {}
        snapshot = self._snapshot
        assert snapshot is not None
        if _structure(self._isolation.apply(snapshot)) != self._valid_without_patches:
            # The rejection of a newer snapshot starts its own search.
            return {}
        rejected = self._manager.rejected.values()
        if rejected and not any(map(self._manager.xds.rejection, rejected)):
            # Envoy has accepted a repetition, so the patches were not the cause.
            self._patcher.start_again()
            self._send()
            return {}
        if self._retry_without_patches(only_suspects=False):
            return {}
        for kind in ("routes", FILTERS, "listeners"):
            key = self._manager.rejected.get(kind)
            if key is not None and (reason := self._manager.xds.rejection(key)):
                return rejected_listeners(snapshot, key, reason)
        return {}

    async def wait_applied(self) -> None:
        with trio.move_on_after(TRANSLATION_TIMEOUT):
            await self._translated.wait()
        with trio.move_on_after(APPLY_TIMEOUT):
            await self._manager.wait_done()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run an Envoy until cancelled; then it ends, too.

        Raises:
            StartError: it cannot be started at all.
        """
        folder, path, network = Path(self._sockets.folder), self._sockets.configuration, self._deps.network
        assert isinstance(network, SocketNetwork)
        # Envoy resets a call whenever its client leaves, and that must not end the calls of other clients.
        http = HttpLimits(stream_idle_timeout=0.0, h2_max_streams=MAX_REQUESTS, h2_premature_resets=MAX_REQUESTS)
        limits = ServingLimits(max_connections=MAX_REQUESTS, max_anonymous=MAX_REQUESTS, http=http)
        try:
            remove_abandoned_directories(folder.parent)
            files.ensure_directory(folder)
            listener = network.hold_listener(listen_unix(Path(path), mode=0o600), Address(path, 0))
        except ConfigError as error:
            raise StartError(str(error)) from error
        try:
            async with trio.open_nursery() as envoy_nursery:
                envoy_nursery.start_soon(ApiListener(self._handle, self._deps.timers, limits=limits).serve, listener)
                envoy_nursery.start_soon(run_job, self._watch_identity)
                envoy_nursery.start_soon(run_job, self._patcher.run, self._send)
                envoy_nursery.start_soon(run_job, self._replace_rejected)
                envoy_nursery.start_soon(run_job, self._send_commands)
                envoy_nursery.start_soon(run_job, self._poll_counters)
                envoy_nursery.start_soon(run_job, self._probe)
                envoy_nursery.start_soon(run_job, self._translate_changes)
                envoy_nursery.start_soon(self._policies.run)
                envoy_nursery.start_soon(run_job, self._manager.run, self._restarted.inc)
                task_status.started()
        finally:
            self._admin.close()
            shutil.rmtree(folder, ignore_errors=True)

    @cached_property
    def _inbound(self) -> inbound.InboundServer:
        return inbound.InboundServer(self._engine.deps)

    @cached_property
    def _outbound(self) -> outbound.OutboundServer:
        return outbound.OutboundServer(self._engine.deps)

    async def _handle(self, stream: ServerStream) -> None:
        if outbound.HEADER in stream.request.headers:
            await self._outbound.handle(stream)
        elif inbound.HEADER in stream.request.headers:
            await self._inbound.handle(stream)
        elif stream.request.target in policies.METHODS:
            await self._policies.handle(stream)
        elif stream.request.path == KEYS_PATH.encode():
            await self._keys.handle(stream)
        else:
            await self._manager.handle(stream)

    def _command(self) -> list[str]:
        assert self._snapshot is not None
        node = self._snapshot.telemetry.node
        file = Path(self._sockets.folder) / "bootstrap.json"
        can_mark = can_mark_sockets()
        bootstrap_config = bootstrap(
            self._deps.hostname, node, self._sockets, self._limits, stats.buckets(BOUNDS), marks_sockets=can_mark
        )
        # A restart must not need the disk.
        if files.read(file) != (data := json.dumps(bootstrap_config).encode()):
            files.write(file, data, flush=False)
        self._metrics.begin()
        return command(self._program, str(file), workers=self.count, level=self._level)

    async def _poll_counters(self) -> None:
        while True:
            started = trio.current_time()
            await self._metrics.poll()
            if self._snapshot is not None:
                await self._ejections.poll(self._snapshot)
            await self._called_services.poll()
            await self._follow_lost_messages()
            # A page with thousands of series takes long, and must not keep the processor busy.
            await trio.sleep(max(COUNT_INTERVAL, COUNT_PAUSE_FACTOR * (trio.current_time() - started)))

    async def _probe(self) -> None:
        """Report an Envoy that hangs, does not start again, or does not listen."""
        responded_at = trio.current_time()
        while True:
            await trio.sleep(COUNT_INTERVAL)
            with suppress(MeshdError):
                if self._snapshot is not None:
                    await self._admin.get("/ready")
                responded_at = trio.current_time()
            silent = trio.current_time() - responded_at >= RESTART_PERIOD
            self._engine.deps.report_problem(
                RuntimeProblem(ProblemKind.OWN_PROCESS, "Envoy", "Envoy does not respond" if silent else "")
            )
            closed = self._serving.closed_listeners(() if self._manager.ending else self._engine.addresses.values())
            problem = f"Envoy does not listen at {first_names(closed)}" if closed else ""
            self._engine.deps.report_problem(RuntimeProblem(ProblemKind.OWN_LISTENER, "Envoy", problem))

    async def certificate_problems(self, chains: Mapping[str, str]) -> Mapping[str, str]:
        return await self._serving.certificate_problems(chains, self._manager.process.pid)

    async def _follow_lost_messages(self) -> None:
        if self._snapshot is None or not isinstance(self._settings, SidecarSettings):
            return
        self._lost_messages.observe(trio.current_time(), await self._admin.stats(lost_messages.STATISTICS))
        listeners = addressed_listeners(self._snapshot) if self._lost_messages.has_losses else ()
        self._loss_differences = frozenset(self._lost_messages.differences(listeners, self._engine.addresses))

    async def _follow_old_streams(self) -> None:
        if self._old_streams.may_exist:
            asked_at, serial = trio.current_time(), self._manager.accepted_serial
            stats = await self._admin.stats(TRAFFIC_STATISTICS)
            if self._old_streams.observe(asked_at, serial, stats):
                self._send()

    async def _watch_identity(self) -> None:
        identity = self._identity
        while True:
            await trio.sleep(WATCH_INTERVAL)
            await self._follow_old_streams()
            self._report_differences()
            # Envoy can request a secret later than the rest of a change.
            self._replace_secrets()
            self._engine.deps.on_problem("Envoy", "endpoints", self._manager.xds.endpoints.problem)
            if self._secrets.has_new_files(self._engine.deps.tls.secrets):
                self._send()
            if self._snapshot is not None and self._credentials.identity.current is not identity:
                # The secrets also contain the banned identities.
                identity = self._credentials.identity.current
                self._translate_again()

    def loading_filter(self) -> str:
        """See ``Engine.loading_filter``."""
        return self._engine.loading_filter()

    async def wait_filters(self) -> str:
        return await self._engine.wait_filters()

    def pending_change(self) -> str:
        if not self._translated.is_set():
            return "the configuration is not translated for Envoy yet"
        if self._patcher.loading:
            return WASM_LOADING
        if not self._manager.is_current:
            return self._rejections.summary or "Envoy has not accepted the configuration yet"
        return (
            self._rejections.translation_problem or self._manager.xds.endpoints.problem or self._engine.loading_data()
        )

    def expect_end(self) -> None:
        """The proxy is about to stop: an Envoy that ends now is not replaced."""
        self._manager.ending = True

    def stop_inbound(self) -> None:
        """Envoy can begin a graceful drain only once, so it keeps its listeners until ``drain``."""

    async def drain(self) -> None:
        """Drain: report "not ready", accept nothing new, let requests finish, and close the rest at the deadline.

        See ``Engine.drain``.
        """
        limits = self._engine.deps.limits
        await self._end(self._engine.drain, grace=limits.drain_grace, stopping=True)

    async def hand_over(self) -> None:
        """Drain while another process accepts in our place; see ``Engine.hand_over``."""
        await self._end(self._engine.hand_over, grace=0.0, stopping=False)

    async def _end(self, stop_engine: Callable[[], Awaitable[None]], *, grace: float, stopping: bool) -> None:
        self.expect_end()
        # The supervisor's engine has no requests. It only closes its sockets.
        async with trio.open_nursery() as drain_nursery:
            drain_nursery.start_soon(stop_engine)
            # From now on, Envoy tells clients in each response to connect again.
            await self._admin.post("/drain_listeners", {"graceful": "", "skip_exit": ""})
            await trio.sleep(grace)
            await self._admin.post("/drain_listeners")
            with trio.move_on_after(self._engine.drain_timeout(stopping=stopping)):
                await wait_idle(self._admin)
            await self._metrics.poll()
        await self._manager.end()
        await self._policies.end()

    @property
    def ready(self) -> Readiness:
        engine = self._engine
        if engine.draining or engine.config is None:
            return engine.ready
        return Readiness(engine.missing_certificate or self._not_serving_reason())

    def _not_serving_reason(self) -> str:
        """An Envoy that rejected a configuration keeps the old one, if it has one."""
        if self._manager.waiting:
            return self._rejections.summary or self._manager.waiting
        self._was_ready = self._was_ready or not self._patcher.loading
        return "" if self._was_ready else WASM_LOADING

    def close_revoked(self) -> None:
        """Envoy gets the bans with its next secrets. This process has only the links of tunnels."""
        self._engine.deps.tls.close_revoked()

    def set_level(self, level: str) -> None:
        self._level = level
        self._queue_command("/logging", {"level": ENVOY_LEVELS[level]})

    def adopt_settings(self, log_format: str) -> None:
        """Envoy keeps the limits of its start, and this process writes its log."""

    def reopen_logs(self) -> None:
        self._queue_command("/reopen_logs", {})

    def _queue_command(self, path: str, query: Query) -> None:
        with suppress(trio.WouldBlock):
            self._commands.send_nowait((path, query))

    async def _send_commands(self) -> None:
        async for path, query in self._queued_commands:
            await self._admin.post(path, query)

    def count_calls(self, names: ComparedNames | None) -> None:
        """Envoy does not report them."""

    async def kinds_of_calls(self) -> tuple[RecordedCalls, ...]:
        await trio.lowlevel.checkpoint()
        return ()

    @property
    def recording_problem(self) -> str:
        return "--envoy"

    async def requests(self, query: Query) -> Page:  # noqa: ARG002 - the interface has it
        """Envoy does not record requests."""
        return Page(b'{"requests": []}\n', content_type="application/json")

    def pages(self) -> dict[str, Action]:
        return with_drain_pages(self, self._pages.pages())


def _checks_users(engine: Engine) -> bool:
    return engine.deps.outbound_users is not None


def _access_log(settings: ProxySettings) -> str:
    destination = settings.logging.access_log
    return "" if destination == OFF else destination


def _structure(snapshot: Snapshot) -> Snapshot:
    """A snapshot without the parts that change all the time."""
    return attrs.evolve(snapshot, version="", endpoints=())


def _new_sockets(deps: ProcessDependencies) -> EnvoySockets:
    """Their directory has a random name, so that no other process can have created it before."""
    name = f"{PREFIX}{os.getpid()}-{deps.rng.getrandbits(64):016x}"
    return EnvoySockets(str(_temporary_directory() / name))


def _temporary_directory() -> Path:
    try:
        return Path(tempfile.gettempdir())
    except FileNotFoundError:
        # Containers may have a read-only file system. The directory for sockets is always writable.
        return runtime_directory(os.environ)


def remove_abandoned_directories(parent: Path) -> None:
    """Remove the directories of killed proxies. Several proxies may do this at the same time."""
    for folder in parent.glob(f"{PREFIX}*"):
        number = folder.name.removeprefix(PREFIX).partition("-")[0]
        if number.isdecimal() and not Path(f"/proc/{number}").exists() and _is_abandoned(folder):
            shutil.rmtree(folder, ignore_errors=True)


def _is_abandoned(folder: Path) -> bool:
    """Whether the directory is ours and no process listens there.

    Containers may share directories, but not process IDs.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(0)
        try:
            if folder.stat().st_uid != os.geteuid():
                return False
            probe.connect(EnvoySockets(str(folder)).configuration)
        except ConnectionRefusedError:
            return True
        except OSError:
            # It does not exist yet or any more, or its queue of connections is full.
            return False
    return False


def _create_metrics(
    deps: EngineDependencies, admin: EnvoyAdmin, get_identities: Callable[[], Mapping[str, EndpointIdentity]]
) -> EnvoyMetrics:
    denials = DeniedConnections(RefusedCallers(deps.timers, deps.report_problem))
    return EnvoyMetrics(deps.registry, admin, get_identities, denials)
