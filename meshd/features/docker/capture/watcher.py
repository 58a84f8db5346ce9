"""Compares a Docker engine and the kernel with the wanted state of ``plan.py``, and repairs each difference.

Events only start a pass sooner, so a lost event has no lasting effect. The order of a pass keeps a labelled container
closed:

1. List the interfaces of the machine.
2. Read the labelled containers. The engine describes a starting container only after its start. So each listed
   interface of a labelled container now belongs to one that is known to run, or has ended.
3. Capture the new ones.
4. Tell all sidecars about them.
5. Release the listed interfaces, except those of containers that could not be captured.

Another task repairs the rules of the machine, so that a slow engine does not delay this.

While nothing changes, neither task starts a child process: the engine's list of containers and the versions of the
rules (``versions.py``) tell what must be read again.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote

import attrs
import trio

from meshd.errors import BUG, DeadlineExceeded, MeshdError
from meshd.features.docker.capture import plan, problems, rules
from meshd.features.docker.capture.addresses import fixed_addresses
from meshd.features.docker.capture.containers import (
    COMPOSE_PROJECT,
    INJECT,
    ROLE,
    SHARED_ROLE,
    Container,
    Summary,
    name_of,
    networks_of,
)
from meshd.features.docker.capture.engine import refusal_of
from meshd.features.docker.capture.exits import ExitHistory, record_event
from meshd.features.docker.capture.firewall import Firewall
from meshd.features.docker.capture.gateway import DockerGateway, gateway_name, name_prefix, remove_gateway
from meshd.features.docker.capture.kernel import Kernel
from meshd.features.docker.capture.lookups import LookupGate
from meshd.features.docker.capture.names import NameHistory
from meshd.features.docker.capture.plan import EngineState, Failure, Interface, Plan, Repair
from meshd.features.docker.capture.problems import MachineState
from meshd.features.docker.capture.project import find_control_errors, find_missing_dependencies, find_other_meshes
from meshd.features.docker.capture.proxies import ProxyContext, wait_exit
from meshd.features.docker.capture.rules import Hold
from meshd.features.docker.capture.settings import DockerSettings
from meshd.features.docker.capture.sidecar import SCAN_INTERVAL, CapturedContainer
from meshd.features.docker.capture.statuses import Observation, find_statuses
from meshd.net.owners import BUG_TTL, Contained, Owner, run_job, run_owned
from meshd.net.timers import next_tick
from meshd.protocol.messages.docker import (
    MAX_PROBLEM_LENGTH,
    MAX_REPORTED_CONTAINERS,
    MAX_REPORTED_OUTSIDERS,
    MAX_REPORTED_PROBLEMS,
    ContainerProblem,
    EngineReport,
    GatewayRoutes,
    problem_lines,
)
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

PASS_INTERVAL: Final = 10 * SECONDS
"""The time between two full passes, which also compare the rules in the containers, and the proxies."""
REPAIR_INTERVAL: Final = 3 * SECONDS
"""For the rules of the machine. Several repairs fit into one lease."""
INSPECT_TIMEOUT: Final = 5 * SECONDS
"""How long a container whose start hangs can delay those in other networks."""
MAX_PARALLEL_INSPECTIONS: Final = 16
EXIT_TIMEOUT: Final = 1 * SECONDS
"""How long the engine may need to notice that the process of a container has ended."""
RETRY_INTERVAL: Final = 0.5 * SECONDS
PENDING_HEALTH: Final = ("starting", "unhealthy")
HEALTH_FILE: Final = Path("/run/meshd-agent/health")
"""For the health check of the agent's container: until which second of the epoch it is healthy, or 0 and the reason."""


@attrs.define(eq=False)
class EngineWatcher:
    """The creator calls ``hold``, then ``run``, and ``stop`` after it has cancelled that."""

    context: ProxyContext
    """It has the engine and the kernel."""
    settings: DockerSettings
    project: str | None
    """The Compose project of the agent's own container; None if it does not run in one."""
    wall_clock: Callable[[], float]
    health_file: Path = HEALTH_FILE
    history: NameHistory = NameHistory()
    save_history: Callable[[NameHistory], None] = lambda _history: None
    """Gets each new value for the next agent, in a thread."""
    routes: GatewayRoutes = GatewayRoutes()
    """The last ones from the control plane. ``set_routes`` changes them."""
    report: EngineReport = attrs.field(factory=EngineReport, init=False)
    reported: trio.Event = attrs.field(factory=trio.Event, init=False)
    """Set and replaced when ``report`` has changed."""
    joined: trio.Event = attrs.field(factory=trio.Event, init=False)
    """The creator sets it when the control plane has responded. Until then, applications would wait for sidecars."""
    holds_others: trio.Event = attrs.field(factory=trio.Event, init=False)
    """Set when the rules concern a network outside of the agent's project."""
    _firewall: Firewall = attrs.field(init=False)
    _firewall_lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    _gateway: DockerGateway = attrs.field(init=False)
    _lookups: LookupGate = attrs.field(init=False)
    _state: EngineState = attrs.field(init=False)
    _info: Summary | None = attrs.field(default=None, init=False)
    """The response to ``/info``; None if the engine may have restarted."""
    _interfaces: list[Interface] | None = attrs.field(default=None, init=False)
    """None if they may have changed."""
    _machine: MachineState = attrs.field(factory=MachineState, init=False)
    _plan: Plan = attrs.field(init=False)
    _hold: Hold = attrs.field(factory=Hold, init=False)
    _captured: dict[str, CapturedContainer] = attrs.field(factory=dict, init=False)
    _failures: dict[str, Failure] = attrs.field(factory=dict, init=False)
    _exits: dict[str, ExitHistory] = attrs.field(factory=dict, init=False)
    _restarts: dict[str, tuple[float, str]] = attrs.field(factory=dict, init=False)
    """When and why the process of a namespace's proxy has last ended, by the name of its container."""
    _repairs: frozenset[Repair] = attrs.field(factory=frozenset, init=False)
    """Those that the last full pass has found."""
    _changed_ids: set[str] = attrs.field(factory=set, init=False)
    _inspected: dict[str, object] = attrs.field(factory=dict, init=False)
    """The version of each container's summary before its last inspection."""
    _published: object = attrs.field(default=None, init=False)
    """The version of the last states for the sidecars."""
    _has_hold: bool = attrs.field(default=False, init=False)
    _has_read_engine: bool = attrs.field(default=False, init=False)
    _engine_problem: str = attrs.field(default="", init=False)
    _rules_problem: str = attrs.field(default="", init=False)
    _refusal: str = attrs.field(default="", init=False)
    _engine_notes: tuple[str, ...] = attrs.field(default=(), init=False)
    _plan_warnings: tuple[str, ...] = attrs.field(default=(), init=False)
    _notes: tuple[problems.Note, ...] = attrs.field(default=(), init=False)
    _next_full_pass: float = attrs.field(default=0.0, init=False)
    _wake: trio.Event = attrs.field(factory=trio.Event, init=False)

    def __attrs_post_init__(self) -> None:
        name = gateway_name(self.project)
        self.context = attrs.evolve(
            self.context, name_prefix=name_prefix(self.project), note_restart=self._note_restart
        )
        self._state, self._plan = EngineState(project=self.project), Plan(history=self.history)
        self._firewall = Firewall(rules.chain_of(self.project), self.wall_clock, self._kernel)
        self._lookups = LookupGate(self._kernel)
        self._gateway = DockerGateway(name, self._firewall.chain, self.context, self.settings, self._publish)

    @property
    def _kernel(self) -> Kernel:
        return self.context.kernel

    def set_routes(self, routes: GatewayRoutes) -> None:
        """Start or remove the gateway, and let it join the networks of these services."""
        self.routes = routes
        self._publish()

    async def hold(self) -> None:
        """Hold all containers that start from now on. The engine need not run yet.

        Raises:
            StartError: the rules cannot be installed.
        """
        async with self._firewall_lock:
            self._hold, self._has_hold = await trio.to_thread.run_sync(self._firewall.start), True

    async def run(self) -> None:
        """Watch the engine until cancelled. Cancellation: the rules stay, and the proxies continue."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._lookups.run)
            nursery.start_soon(run_job, self._watch_events)
            nursery.start_soon(run_job, self._watch_interfaces)
            nursery.start_soon(run_job, self._keep_rules)
            nursery.start_soon(run_job, self._scan_containers)
            nursery.start_soon(run_job, self._report_join)
            await run_job(self._run_passes, nursery)

    async def _run_passes(self, nursery: trio.Nursery) -> None:
        # After a bug, the event for a new interface may be lost.
        self._interfaces = None
        while True:
            self._wake, before = trio.Event(), (self._hold, *self._find_health_errors())
            await self._try_pass(nursery)
            self._publish()
            if (self._hold, *self._find_health_errors()) != before:
                await self._apply_hold()
            if self._plan.history != self.history:
                with _log_failure("save the owners of names"):
                    await trio.to_thread.run_sync(self.save_history, self._plan.history)
                    self.history = self._plan.history
            is_unfinished = self._engine_problem or self._plan.undecided
            with trio.move_on_at(trio.current_time() + RETRY_INTERVAL if is_unfinished else self._next_full_pass):
                await self._wake.wait()
            if is_unfinished or self._wake.is_set():
                self._interfaces = None

    async def wait_applications(self) -> None:
        """At ``docker compose down``, wait while applications stop. Their last calls need the rules."""
        with suppress(MeshdError):
            if await self._is_removed():
                # Compose needs a moment between a service and its dependencies.
                deadline = trio.current_time() + EXIT_TIMEOUT
                while self._captured and trio.current_time() < deadline:
                    await trio.sleep(EXIT_TIMEOUT / 10)
                    if any(each.is_stopping for each in self._captured.values()):
                        deadline = trio.current_time() + 2 * EXIT_TIMEOUT

    async def stop(self) -> bool:
        """Remove the rules and the gateway if the mesh is being removed. Otherwise hold only its bridges.

        Returns:
            Whether the machine needs no agent any more.
        """
        if self._refusal:
            return True
        with _log_failure("keep the lasting rules"):
            await trio.to_thread.run_sync(self._firewall.leave, self._hold if self._has_read_engine else None)
        with _log_failure("remove the rules and the gateway"):
            if await self._is_removed():
                await trio.to_thread.run_sync(self._firewall.remove, self._firewall.chain)
                await remove_gateway(self.context.engine, self._gateway.name)
                return True
        return False

    async def _is_removed(self) -> bool:
        """``docker compose down`` removes the service ``mesh`` before it stops the agent."""
        if self.project is None:
            return not await self.context.engine.list_containers(INJECT)
        controls = await self.context.engine.list_containers(f"{ROLE}=control")
        return bool(self.project) and all(each["Labels"].get(COMPOSE_PROJECT) != self.project for each in controls)

    async def _watch_events(self) -> None:
        def read_all() -> None:
            self._next_full_pass, self._info = 0.0, None
            self._changed_ids.update(self._state.details)
            # Events may be lost, such as the stop of all containers with the engine.
            self._exits.clear()
            self._wake.set()

        while True:
            # The passes report an engine that does not respond.
            with suppress(MeshdError):
                await self.context.engine.watch(read_all, self._note_event)
            self._wake.set()
            await trio.sleep(RETRY_INTERVAL)

    def _note_event(self, event: Summary) -> None:
        attributes, action = event["Actor"].get("Attributes") or {}, event["Action"]
        identifier = attributes.get("container", "") if event["Type"] == "network" else event["Actor"]["ID"]
        # A pass may come too late for the next start.
        if action in {"create", "die"} and not self._refusal and self._state.is_candidate(attributes):
            self._lookups.hold(identifier, is_new=action == "create")
        elif action == "destroy":
            self._lookups.release(identifier)
        if action == "create":
            for other, each in self._captured.items():
                if other != identifier:
                    each.note_creation(attributes)
        if action == "kill" and identifier in self._captured:
            self._captured[identifier].note_signal(attributes.get("signal", ""))
        if event["Type"] == "container" and self._state.is_candidate(attributes):
            self._record_exit(identifier, event)
        if attributes.get(ROLE) not in {"sidecar", SHARED_ROLE}:
            self._changed_ids.add(identifier)
            self._wake.set()

    def _note_restart(self, proxy: str, reason: str) -> None:
        self._restarts[proxy] = trio.current_time(), reason
        self._update_report()

    def _record_exit(self, identifier: str, event: Summary) -> None:
        history = self._exits.pop(identifier, ExitHistory())
        if event["Action"] != "destroy":
            # A container can end before its first inspection.
            container = self._state.details.get(identifier) or Container(id=identifier, name="")
            self._exits[identifier] = record_event(history, container, event, self.wall_clock())

    async def _watch_interfaces(self) -> None:
        with trio.socket.from_stdlib_socket(self._kernel.open_interface_monitor()) as monitor:
            while True:
                # The kernel reports lost messages as an error.
                with suppress(OSError):
                    await monitor.recv(1)
                self._wake.set()

    async def _scan_containers(self) -> None:
        """A task for each container would cost more than the scans."""
        while True:
            await trio.sleep_until(next_tick(SCAN_INTERVAL))
            for each in list(self._captured.values()):
                await each.scan()

    async def _keep_rules(self) -> None:
        while True:
            await trio.sleep_until(next_tick(REPAIR_INTERVAL))
            # A pass waits while the engine starts, but the containers of other programs need not.
            foreign = self._kernel.foreign_interfaces() - self._hold.released
            self._hold = attrs.evolve(self._hold, exempt=self._hold.exempt | foreign)
            await self._apply_hold()

    async def _report_join(self) -> None:
        await self.joined.wait()
        await self._apply_hold()

    async def _apply_hold(self) -> None:
        firewall = self._firewall
        async with self._firewall_lock:
            try:
                if self._refusal:
                    await trio.to_thread.run_sync(firewall.remove, firewall.chain)
                elif self._has_hold:
                    apply = partial(firewall.apply, self._hold, is_complete=self._has_read_engine)
                    await trio.to_thread.run_sync(apply)
                self._rules_problem = ""
            except (MeshdError, OSError) as error:
                self._rules_problem = f"the agent cannot change the host's firewall rules: {error}"
            problem = next(self._find_health_errors(), "")
            if self.project is not None:
                is_ready = self._has_read_engine and self.joined.is_set()
                until = self.wall_clock() + rules.LEASE_TTL if is_ready else None
                # The file is in memory, so a thread would cost more than the work.
                _write_health(self.health_file, problem, until)
        self._update_report()

    async def _try_pass(self, nursery: trio.Nursery) -> None:
        try:
            if self._interfaces is None:
                self._interfaces = await trio.to_thread.run_sync(self._kernel.list_interfaces)
            await self._run_pass(self._interfaces, nursery)
            self._engine_problem = ""
        except (MeshdError, OSError) as error:
            cause = f"the agent cannot use the engine at {self.settings.socket}: {error}"
            self._engine_problem = f"new containers wait in the networks of the mesh, because {cause}"
            self._next_full_pass, self._info = 0.0, None
            # At boot, the engine starts containers before it responds, and nothing tells yet which are labelled.
            if self._has_read_engine or not isinstance(error, DeadlineExceeded):
                self._hold = plan.hold_without_engine(self._interfaces or (), self._hold)

    async def _run_pass(self, interfaces: list[Interface], nursery: trio.Nursery) -> None:
        if is_full := trio.current_time() >= self._next_full_pass:
            self._next_full_pass = trio.current_time() + PASS_INTERVAL
            await self._read_machine()
            # No event tells the output of a health check that keeps failing.
            self._changed_ids.update(key for key, each in self._plan.members.items() if each.health in PENDING_HEALTH)
        if self._refusal:
            return
        state = self._state = await self._read_engine()
        wanted = self._plan = plan.make_plan(state, self._plan.history)
        self._gateway.avoid(fixed_addresses(state.summaries, state.networks))
        for identifier in state.details.keys() - wanted.members.keys():
            self._lookups.release(identifier)
        await self._capture_members(nursery, is_full=is_full)
        if not self._has_read_engine:
            self._has_read_engine = True
            nursery.start_soon(run_job, self._gateway.run)
        self._hold = plan.wanted_hold(wanted, interfaces, list(self._failures.values()), self._hold)
        self._plan_warnings = (
            *find_other_meshes(state),
            *problems.find_gaps(state, wanted, self._machine),
            *find_missing_dependencies(state),
        )
        policies = {key: each.policies for key, each in self._captured.items()}
        self._notes = tuple(problems.find_notes(state, wanted, self._machine, policies))
        if wanted.holds_others(self.project):
            self.holds_others.set()
        if is_full:
            # A difference that lasts for only one pass may be a start or a stop in progress.
            before, self._repairs = self._repairs, frozenset(plan.find_repairs(state, wanted, self.wall_clock()))
            nursery.start_soon(run_owned, Contained(Owner.JOB, "repair"), self._repair, before & self._repairs)

    async def _read_machine(self) -> None:
        engine = self.context.engine
        # The engine starts several programs for these requests.
        if (info := self._info) is None:
            info = self._info = await engine.request("GET", "/info")
            self._refusal = refusal_of(await engine.request("GET", "/version"), info)
        if not self._refusal and not self._has_hold:
            await self.hold()
        self._lookups.directory = self._kernel.machine_path(info.get("DockerRootDir", "")) / "containers"
        uses_nftables = "nftables" in (info.get("FirewallBackend") or {}).get("Driver", "")
        async with self._firewall_lock:
            filters_ipv6 = uses_nftables or await trio.to_thread.run_sync(self._firewall.has_docker_ipv6)
        self._machine = MachineState(
            features=self._firewall.features,
            filters_ipv4=self._kernel.filters_bridges("iptables"),
            filters_ipv6=self._kernel.filters_bridges("ip6tables"),
            docker_filters_ipv6=filters_ipv6,
            docker_uses_nftables=uses_nftables,
            has_ipv6="global" in self._kernel.ipv6_scopes(),
        )
        untested = "Docker Desktop is not tested: check that a container without the label cannot bypass STRICT"
        self._engine_notes = (untested,) if "Docker Desktop" in info.get("OperatingSystem", "") else ()

    async def _read_engine(self) -> EngineState:
        async def inspect(identifier: str, version: object) -> None:
            async with limiter:
                with trio.move_on_after(INSPECT_TIMEOUT), suppress(MeshdError):
                    details[identifier] = await engine.inspect(identifier)
                    self._inspected[identifier] = version

        engine, limiter = self.context.engine, trio.CapacityLimiter(MAX_PARALLEL_INSPECTIONS)
        changed, self._changed_ids = self._changed_ids, set()
        unchanged = (self._inspected.keys() & self._state.details.keys()) - changed - self._failures.keys()
        self._inspected = {each: self._inspected[each] for each in unchanged}
        state = EngineState(project=self.project, summaries=await engine.list_containers())
        details: dict[str, Container | None] = {}
        async with trio.open_nursery() as nursery:
            for summary in state.summaries:
                identifier = summary["Id"]
                if not state.is_candidate(summary["Labels"]):
                    self._lookups.release(identifier)
                    continue
                if (known := self._state.details.get(identifier)) is not None and self._kernel.is_running(known):
                    details[identifier] = known
                else:
                    self._lookups.hold(identifier, is_new=summary["State"] == "created")
                version = _version_of(summary)
                if identifier not in details or self._inspected.get(identifier) != version:
                    nursery.start_soon(inspect, identifier, version)
        return attrs.evolve(state, details=details, networks=await engine.request("GET", "/networks"))

    async def _capture_members(self, nursery: trio.Nursery, *, is_full: bool) -> None:
        async def capture(container: Container) -> None:
            if not (reason := self._plan.refused.get(container.id)):
                with Contained(Owner.RESOURCE, container.name) as contained:
                    try:
                        await self._capture(container, nursery, is_full=is_full)
                    except (MeshdError, OSError) as error:
                        reason = str(error)
                if contained.error is not None:
                    reason = BUG
            if reason and (failure := await self._examine_failure(container, reason)) is not None:
                failures[container.id] = failure
                if container.run not in reported:
                    problem = self._describe_failure(failure)
                    await trio.to_thread.run_sync(self._kernel.write_stderr, container, problem)

        running = {each.run: each for each in self._plan.members.values() if each.pid}
        for identifier in [key for key, each in self._captured.items() if each.container.run not in running]:
            self._captured.pop(identifier).end()
        failures: dict[str, Failure] = {}
        reported = {each.container.run for each in self._failures.values()}
        async with trio.open_nursery() as capture_nursery:
            for container in running.values():
                capture_nursery.start_soon(capture, container)
        self._failures = dict(sorted(failures.items()))

    async def _capture(self, container: Container, nursery: trio.Nursery, *, is_full: bool) -> None:
        iptables, is_retry = self._firewall.iptables, container.id in self._failures
        if (known := self._captured.get(container.id)) is not None:
            is_changed = known.container.endpoints != container.endpoints
            if is_retry or is_changed or (is_full and not await known.has_rules(iptables)):
                await known.capture(container, iptables, is_retry=is_retry)
            known.container = container
            return
        workload = self._plan.sidecars[container.id]
        captured = CapturedContainer(container, workload, self.context, self.settings, self._publish)
        with ExitStack() as failure:
            failure.callback(captured.close)
            await captured.adopt_or_bind()
            if is_retry:
                await captured.capture(container, iptables, is_retry=True)
            failure.pop_all()
        nursery.start_soon(
            run_owned, Contained(Owner.RESOURCE, container.name, partial(self._forget, captured)), captured.run
        )
        if not is_retry:
            # The sidecar starts meanwhile. It serves nothing before its first state, which follows the capture.
            try:
                await captured.capture(container, iptables)
            except (MeshdError, OSError):
                captured.end()
                raise
        logger.info("the connections of a container are captured", extra={"container": container.name})
        self._captured[container.id] = captured

    async def _examine_failure(self, container: Container, reason: str) -> Failure | None:
        """Find the interfaces that must stay closed. Returns None if the container needs no capture after all."""

        def find_interfaces() -> frozenset[int]:
            with self._kernel.inside(container):
                return frozenset(self._kernel.outer_interfaces().values())

        if self._kernel.is_running(container):
            self._lookups.release(container.id)
        if not container.has_own_network:
            return None if problems.shares_sidecar(container, self._plan) else Failure(container, reason)
        with suppress(MeshdError, OSError):
            return Failure(container, reason, await trio.to_thread.run_sync(find_interfaces))
        with trio.move_on_after(EXIT_TIMEOUT), suppress(MeshdError):
            await wait_exit(self.context.engine, container.id)
        with trio.move_on_after(INSPECT_TIMEOUT), suppress(MeshdError):
            present = await self.context.engine.inspect_running(container.id)
            if present is None or present.run != container.run:
                return None
        return Failure(container, reason, None)

    def _forget(self, captured: CapturedContainer, _error: Exception) -> None:
        """Its rules keep the container closed, until a later pass captures it again."""
        if self._captured.get(captured.container.id) is captured:
            del self._captured[captured.container.id]

    async def _repair(self, repairs: frozenset[Repair]) -> None:
        """The next full pass finds a difference again if its repair fails."""
        engine = self.context.engine
        self._gateway.refresh()
        with _log_failure("remove the rules of ended agents"):
            async with self._firewall_lock:
                await trio.to_thread.run_sync(self._firewall.remove_others, self._plan.agents)
        for repair in repairs:
            with _log_failure(repr(repair)):
                match repair:
                    case plan.RemoveProxy():
                        await engine.remove(repair.id)
                    case plan.RemoveGateway():
                        await remove_gateway(engine, repair.name)
                    case plan.UnpauseProxy():
                        await engine.request("POST", f"/containers/{repair.id}/unpause")
                    case plan.RenameProxy():
                        await engine.request("POST", f"/containers/{repair.id}/rename?name={quote(repair.name)}")

    @property
    def _needs_gateway(self) -> bool:
        """The gateway at the other end of the tunnels publishes the hosts of a machine behind NAT."""
        # Beside a control plane outside Docker, its own gateway has the ports.
        has_routes = self.routes.needs_gateway and self.settings.local_control is not None
        has_hosts = self._plan.needs_gateway or has_routes
        return bool(self.settings.tunnel_address) or (has_hosts and not self.settings.tunnel_machine)

    def _publish(self) -> None:
        """Send the present state to all proxies, and update the report."""
        captured = list(self._captured.values())
        for each in captured:
            if each.is_ready and self._lookups.holds(each.container.id) and self._kernel.is_running(each.container):
                self._lookups.release(each.container.id)
        # A running proxy would end its connections to the containers that a new agent has not found yet.
        if self._has_read_engine:
            gateway = self._gateway.tunnel_container
            version = [(each, each.version) for each in captured], self._plan.bridges, self._plan.history, gateway
            before, self._published = self._published, version
            # Each sidecar gets all containers, so this work grows with the square of their number.
            for each in captured if self._published != before else ():
                each.publish(captured, self._plan.bridges, self._plan.history, gateway)
            services = frozenset(self.routes.services)
            self._gateway.update(captured, self._plan.bridges, services, is_needed=self._needs_gateway)
        self._update_report()

    def _update_report(self) -> None:
        now = self.wall_clock()
        observations = dict(self._observe(now))
        statuses = find_statuses(self._state, self._plan, observations, self.settings.machine, now)
        errors, warnings = [*self._find_engine_errors(), self._gateway.problem], [*self._find_limits()]
        for identifier in sorted(observations.keys() - self._plan.hosts.keys()):
            for problem in observations[identifier].problems:
                lines = errors if problem.is_error else warnings
                lines.append(f"{self._plan.members[identifier].name}: {problem.text}")
        report = EngineReport(
            len(self._captured),
            _limited(errors, problem_lines(statuses, are_errors=True)),
            _limited(warnings, problem_lines(statuses, are_errors=False)),
            notes=_limited((*self._engine_notes, *(each.text for each in self._notes if not each.is_warning))),
            outsiders=self._find_outsiders(),
            services=self._plan.services,
            routes=self.routes.version if self._gateway.is_settled else self.report.routes,
        ).with_statuses(statuses)
        names = sorted(each.name for each in self._plan.members.values() if each.pid)
        names += [self._gateway.name] if self._needs_gateway else []
        if self._has_read_engine and len(names) <= MAX_REPORTED_CONTAINERS:
            report = attrs.evolve(report, containers=tuple(names), is_complete=True)
        if report != self.report:
            for text in sorted({*report.errors, *report.warnings} - {*self.report.errors, *self.report.warnings}):
                logger.warning("%s", text)
            self.report = report
            self.reported.set()
            self.reported = trio.Event()

    def _observe(self, now: float) -> Iterator[tuple[str, Observation]]:
        protected = [each for each in self._plan.sidecars.values() if each.password]
        for identifier in self._plan.members:
            history = self._exits.get(identifier, ExitHistory())
            found: list[ContainerProblem] = []
            if (failure := self._failures.get(identifier)) is not None:
                found.append(problems.fatal(problems.describe_failure(failure, self._plan)))
            if (captured := self._captured.get(identifier)) is None:
                yield identifier, Observation(history, found)
            else:
                found += captured.find_problems(protected, now)
                yield identifier, Observation(history, found, captured.loopback, has_sidecar=captured.is_ready)

    def _describe_failure(self, failure: Failure) -> str:
        return f"{failure.container.name}: {problems.describe_failure(failure, self._plan)}"

    def _find_outsiders(self) -> tuple[tuple[str, str], ...]:
        outsiders = (each for each in self._state.summaries if each["Id"] not in self._plan.members)
        named = (
            (one, name_of(each)) for each in outsiders for addresses in networks_of(each).values() for one in addresses
        )
        return tuple(sorted(named)[:MAX_REPORTED_OUTSIDERS])

    def _find_health_errors(self) -> Iterator[str]:
        """The errors that make the agent unhealthy: a labelled container may be open, or other containers wait."""
        yield from self._find_engine_errors()
        for each in self._failures.values():
            if problems.is_open(each, self._plan) or each.interfaces is None:
                yield self._describe_failure(each)

    def _find_engine_errors(self) -> Iterator[str]:
        yield from filter(None, (self._refusal, self._engine_problem, self._rules_problem))
        yield from problems.find_machine_errors(self._plan, self._machine)
        if self.settings.local_control is not None:
            yield from find_control_errors(self._state, lambda path: os.path.isdir(self._kernel.machine_path(path)))  # noqa: PTH112

    def _find_limits(self) -> Iterator[str]:
        yield from self._plan_warnings
        for proxy, (time, reason) in self._restarts.items():
            if trio.current_time() < time + BUG_TTL:
                yield f"{proxy}: its process {reason}, and was restarted: see `docker logs {proxy}`"
        yield from (each.text for each in self._notes if each.is_warning)
        for summary in self._plan.undecided:
            yield f"{name_of(summary)}: new containers in its networks wait until it has started: remove it if it hangs"
        for captured in self._captured.values():
            yield from (f"{captured.container.name}: {each}" for each in captured.limits)
        if self._has_read_engine and not self._lookups.works:
            yield "the first lookup of a container may miss names of the mesh: let the agent use fanotify"


@contextmanager
def _log_failure(repair: str) -> Iterator[None]:
    try:
        yield
    except (MeshdError, OSError) as error:
        logger.warning("a repair has failed", extra={"repair": repair, "error": str(error)})


def _version_of(summary: Summary) -> object:
    """The parts of a summary that can change. Its status has the age of the container, and then its health."""
    health = summary.get("Status", "").partition("(")[2]
    return name_of(summary), summary["State"], health, summary.get("NetworkSettings")


def _write_health(file: Path, problem: str, until: float | None) -> None:
    # Without the file, the health check waits.
    with suppress(OSError):
        if not problem and until is None:
            file.unlink()
            return
        draft = file.with_suffix(".new")
        draft.write_text(f"0 {problem}\n" if problem else f"{until:.0f}\n", encoding="utf-8", errors="replace")
        draft.replace(file)


def _limited(found: Iterable[str], repeated: Iterable[str] = ()) -> tuple[str, ...]:
    """``repeated`` are lines that the report also has in another place, so they get only the remaining room."""
    lines = list(dict.fromkeys(each[:MAX_PROBLEM_LENGTH] for each in found if each))
    if len(lines) > MAX_REPORTED_PROBLEMS:
        lines[MAX_REPORTED_PROBLEMS - 1 :] = [f"and {len(lines) - MAX_REPORTED_PROBLEMS + 1} more"]
    return tuple(dict.fromkeys((*lines, *repeated)))[:MAX_REPORTED_PROBLEMS]
