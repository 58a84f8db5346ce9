"""One start of a labelled container, in the node agent: its capture, its sidecar, and its state for the mesh."""

from __future__ import annotations

import math
import os
import signal
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final

import attrs
import trio

from meshd.children import RestartBackoff
from meshd.errors import ConnectionLost, MeshdError
from meshd.features.docker.capture import containers, placement, problems, proxies
from meshd.features.docker.capture.closed_ports import ClosedPorts
from meshd.features.docker.capture.containers import (
    Bridge,
    Container,
    ContainerWorkload,
)
from meshd.features.docker.capture.kernel import Iptables
from meshd.features.docker.capture.messages import (
    PROXY_PORTS,
    REPLACEMENT_WAIT,
    ContainerState,
    Peer,
    Policies,
    ProxyPlan,
    find_sole_replaced,
    is_findable,
)
from meshd.features.docker.capture.names import NameHistory, unrelated_names
from meshd.features.docker.capture.packets import SIDECAR_USER
from meshd.features.docker.capture.pings import Pings, ping_destinations
from meshd.features.docker.capture.placement import STOP_TIMEOUT, Application, Sidecar
from meshd.features.docker.capture.proxies import MachinePort, ProxyContext, ProxyLink
from meshd.features.docker.capture.redirect import CaptureStatus
from meshd.features.docker.capture.settings import DockerSettings
from meshd.features.docker.capture.syn_queue import Verdict
from meshd.features.docker.capture.udp_log import UdpLog
from meshd.net.address import Address
from meshd.net.handover import BoundSocket
from meshd.net.timers import next_tick
from meshd.protocol.messages.docker import ContainerCondition, ContainerProblem
from meshd.protocol.messages.problems import HEALTH_PENDING, NEVER_LISTENED, PAUSED, STOPPING, ApplicationFault
from meshd.protocol.messages.proxy import MAX_CONTAINER_PORTS, ContainerPort
from meshd.units import SECONDS

START_PERIOD: Final = 10 * SECONDS
"""For this time after its capture, a container may open its first ports."""
PORT_TIMEOUT: Final = 30 * SECONDS
"""An application may open other ports before its main one. A sidecar waits as long before it reports a failure."""
START_SCAN_INTERVAL: Final = 0.1 * SECONDS
SCAN_INTERVAL: Final = 1 * SECONDS
MAX_STOP_DURATION: Final = 300 * SECONDS
"""How long callers avoid a container after its stop signal, at most."""
MAX_RETRY_DELAY: Final = 5 * SECONDS
SIDECAR_CHECK_INTERVAL: Final = 5 * SECONDS
SIDECAR_TIMEOUT: Final = 60 * SECONDS
"""After this time without a sidecar, its connections fail. The kernel has accepted them, so TCP has no limit."""
HEALTH_PROBLEMS: Final = {
    "unhealthy": "its health check fails",
    "paused": PAUSED,
}


@attrs.define(eq=False)
class CapturedContainer:
    """The watcher calls ``adopt_or_bind``, then ``capture`` and ``run``, ``scan`` regularly, and ``end`` when the container has stopped."""

    container: Container
    workload: ContainerWorkload
    context: ProxyContext
    settings: DockerSettings
    on_change: Callable[[], None]
    is_ready: bool = False
    """Whether its sidecar has begun to serve."""
    has_exited: bool = attrs.field(default=False, init=False)
    """Whether its process has ended. The engine may not know it yet."""
    problem: str = ""
    """Why it has no sidecar."""
    loopback: problems.Loopback | None = attrs.field(default=None, init=False)
    """Set if its application listens only on loopback."""
    _link: ProxyLink = attrs.field(init=False)
    _closed_ports: ClosedPorts = attrs.field(init=False)
    _pings: Pings = attrs.field(init=False)
    _udp_log: UdpLog = attrs.field(init=False)
    _sidecar: Sidecar | None = attrs.field(default=None, init=False)
    _tunnel_port: int = attrs.field(default=0, init=False)
    _is_moving: bool = attrs.field(default=False, init=False)
    """Whether its running sidecar does not know the present address of the machine yet."""
    _listening: frozenset[int] = attrs.field(factory=frozenset, init=False)
    _known_ports: frozenset[int] = attrs.field(factory=frozenset, init=False)
    """A port stays in the service while the application restarts inside of its container."""
    _rules_hash: int = attrs.field(default=0, init=False)
    """That of the rules which the agent has installed."""
    _scanned: object = attrs.field(default=None, init=False)
    _status: CaptureStatus = attrs.field(factory=CaptureStatus, init=False)
    _status_version: object = attrs.field(default=None, init=False)
    _installed: trio.Event = attrs.field(factory=trio.Event, init=False)
    _replacement_deadline: float = attrs.field(default=-math.inf, init=False)
    _stop_deadline: float = attrs.field(default=-math.inf, init=False)
    _is_new: bool = attrs.field(default=True, init=False)
    _is_overdue: bool = attrs.field(default=False, init=False)
    """Whether it has had no working sidecar for ``SIDECAR_TIMEOUT``."""
    _has_listened: bool = attrs.field(default=False, init=False)
    _ended: trio.Event = attrs.field(factory=trio.Event, init=False)

    def __attrs_post_init__(self) -> None:
        self._link = ProxyLink(self.context, self._note_ready, user=SIDECAR_USER)
        self._pings = Pings(self.context.kernel)
        self._udp_log = UdpLog(self.context.kernel)
        self._closed_ports = ClosedPorts(self.context.kernel)

    def _note_ready(self) -> None:
        self.is_ready = True
        if self._is_moving and self._sidecar is not None:
            self._sidecar.note_moved(self._machine_port)
            self._end_move()
        self.on_change()

    @property
    def is_stopping(self) -> bool:
        """Whether callers should prefer other instances."""
        return trio.current_time() < self._stop_deadline + SCAN_INTERVAL

    @property
    def policies(self) -> Policies:
        """What its sidecar forbids."""
        return self._link.policies

    @property
    def _is_replaced(self) -> bool:
        return trio.current_time() < self._replacement_deadline

    @property
    def _is_unreachable(self) -> bool:
        return self.loopback is not None and self.loopback.condition == ContainerCondition.UNREACHABLE

    def note_creation(self, labels: Mapping[str, str]) -> None:
        """The engine has created another container. If it is the successor, this one is about to stop."""
        if containers.is_successor(labels, self.container):
            stop_duration = min(self.container.stop_timeout, MAX_STOP_DURATION)
            self._replacement_deadline = trio.current_time() + stop_duration + REPLACEMENT_WAIT
            self.on_change()

    def note_signal(self, number: str) -> None:
        """The engine has no state for a container that stops. One that outlives its time to stop was only signalled."""
        if number in {self.container.stop_signal_number, str(signal.SIGKILL)}:
            self._stop_deadline = trio.current_time() + min(self.container.stop_timeout, MAX_STOP_DURATION)
            self.on_change()

    @property
    def limits(self) -> tuple[str, ...]:
        """What the capture cannot do, because the kernel lacks a module."""
        return tuple(filter(None, (self._closed_ports.problem, self._pings.problem)))

    def find_problems(self, workloads: Iterable[ContainerWorkload], now: float) -> Iterator[ContainerProblem]:
        """The problems of its sidecar and its ports. ``workloads`` are those of all containers."""
        container, workload = self.container, self.workload
        if self.problem:
            yield problems.fatal(self.problem)
        elif self._is_overdue and not self._link.is_serving:
            yield problems.fatal(self._overdue_problem)
        is_starting = self._is_new or container.health == "starting" or now < container.started + PORT_TIMEOUT
        is_excused = is_starting or self.is_stopping or self._is_unreachable
        if not is_excused and (wrong := problems.find_wrong_port(workload, self._known_ports, self._listening)):
            yield wrong
        for text in problems.find_refused_visitors(container, workload, self.policies):
            yield ContainerProblem(text, is_error=True)
        yield from problems.find_password_problems(container, workload, self.policies, workloads)
        yield from map(ContainerProblem, problems.find_port_problems(container, workload))
        if self._status.has_dropped_udp:
            yield ContainerProblem(
                f"UDP packets were dropped, because a sidecar handles only TCP: {self._udp_log.hint}"
            )

    @property
    def _overdue_problem(self) -> str:
        name = self.container.sidecar_name
        if placement.shares_proxy(self.context, self.workload):
            name = placement.shared_proxy_name(self.context, self.workload.namespace)
        return f"its sidecar is not ready: see `docker logs {name}`"

    @property
    def _application(self) -> Application:
        return Application(self.container, self.workload, uses_tunnel=bool(self.settings.tunnel_machine))

    @property
    def _machine_port(self) -> MachinePort:
        return MachinePort(self.settings.advertise, self._tunnel_port)

    async def capture(self, container: Container, iptables: Iptables, *, is_retry: bool = False) -> None:
        """Redirect all connections of the container to the ports of its sidecar. A second call replaces the rules.

        Raises:
            MeshdError, OSError: the container is not captured.
        """

        def install() -> CaptureStatus:
            with self.context.kernel.inside(container):
                self.context.kernel.capture(container, self.workload, iptables, is_retry=is_retry)
                self._closed_ports.install(iptables, SIDECAR_USER)
                self._pings.install(iptables, has_ipv6=container.has_ipv6)
                self._udp_log.install(iptables, has_ipv6=container.has_ipv6)
                return self._read_status(container, iptables)

        self._rules_hash = (await trio.to_thread.run_sync(install)).rules_hash
        self._installed.set()
        self.container = container
        await self._read_ports()

    async def has_rules(self, iptables: Iptables) -> bool:
        """Whether the rules in the container are unchanged. A program with NET_ADMIN can remove them."""

        def read() -> None:
            with self.context.kernel.inside(self.container):
                self._read_status(self.container, iptables)

        # This check needs less time than a thread does.
        with self.context.kernel.inside(self.container):
            version = self._read_version(self.container, iptables)
        if version is None or version != self._status_version:
            await trio.to_thread.run_sync(read)
            self._udp_log.read()
        return self._status.rules_hash == self._rules_hash

    def _read_version(self, container: Container, iptables: Iptables) -> object:
        """Equal versions have an equal status; None if it is unknown. This thread must be in the container's network."""
        kernel = self.context.kernel
        rule_version = kernel.rule_version()
        return rule_version and (rule_version, kernel.count_lost_packets(container), iptables, container.has_ipv6)

    def _read_status(self, container: Container, iptables: Iptables) -> CaptureStatus:
        version = self._read_version(container, iptables)
        self._status, self._status_version = self.context.kernel.read_capture(container, iptables), version
        return self._status

    async def adopt_or_bind(self) -> None:
        """Find its running sidecar, or bind the ports for a new one. A sidecar that does not fit the rules is removed."""
        self._end_move()
        if (
            running := await placement.find_sidecar(self.context, self._application, self.settings.advertise)
        ) is not None:
            self._sidecar, self.is_ready = running.sidecar, True
            self._link.sockets, self._tunnel_port = running.sockets, running.machine.port
            if running.machine.host != self.settings.advertise:
                await self._move(running.sidecar)
            return
        sockets = await trio.to_thread.run_sync(proxies.bind_sidecar_ports, self.context.kernel, self.container)
        self._link.sockets = sockets
        sockets += self._bind_machine_port()

    def _bind_machine_port(self) -> list[BoundSocket]:
        sockets = [proxies.bind_tunnel(self.settings.advertise)] if self.settings.advertise else []
        self._tunnel_port = sockets[0].address.port if sockets else 0
        return sockets

    async def _move(self, sidecar: Sidecar) -> None:
        """A running sidecar gets the new address of the machine, so that no connection ends."""
        kept = [each for each in self._link.sockets if each.address.port in PROXY_PORTS]
        for each in self._link.sockets:
            if each not in kept:
                each.sock.close()
        if kept:
            self._link.sockets = kept + self._bind_machine_port()
        else:
            self._link.added_sockets, self._is_moving = self._bind_machine_port(), True
        await sidecar.move(self._machine_port, self._link.sockets)

    def _end_move(self) -> None:
        for each in self._link.added_sockets:
            each.sock.close()
        self._link.added_sockets, self._is_moving = (), False

    def close(self) -> None:
        """Close the agent's copies of the sidecar's sockets."""
        self._end_move()
        self._forget_sidecar()
        self._pings.close()
        self._udp_log.close()
        for each in self._link.sockets:
            each.sock.close()
        self._link.sockets = ()

    def _forget_sidecar(self) -> None:
        if self._sidecar is not None:
            self._sidecar.close()
        self._sidecar = None

    def end(self) -> None:
        """Let the sidecar leave the mesh."""
        self._link.publish(ContainerState(has_ended=True))
        self._ended.set()

    async def run(self) -> None:
        """Keep a sidecar running until ``end``. Cancellation: the sidecar continues."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._serve_closed_ports)
                nursery.start_soon(self._limit_waiting)
                if not await self._start_link(nursery):
                    nursery.cancel_scope.cancel()
                    return
                nursery.start_soon(self._watch_start)
                nursery.start_soon(self._wait_exit)
                async with trio.open_nursery() as sidecar_nursery:
                    sidecar_nursery.start_soon(self._keep_sidecar)
                    await self._ended.wait()
                    sidecar_nursery.cancel_scope.cancel()
                await self._remove_sidecar()
                nursery.cancel_scope.cancel()
        finally:
            self.close()

    async def _serve_closed_ports(self) -> None:
        await self._installed.wait()
        await self._closed_ports.run(self.container)

    async def _limit_waiting(self) -> None:
        """Without a sidecar, show the reason in the container's output, and later end its connections."""
        last_served, has_notice = trio.current_time(), False
        while True:
            await trio.sleep_until(next_tick(SIDECAR_CHECK_INTERVAL))
            if self._link.is_serving:
                last_served, has_notice, self._is_overdue = trio.current_time(), False, False
                continue
            self._is_overdue = trio.current_time() >= last_served + SIDECAR_TIMEOUT
            problem = self.problem or self._overdue_problem
            if (self.problem or self._is_overdue) and not has_notice:
                await trio.to_thread.run_sync(
                    self.context.kernel.write_stderr, self.container, f"{self.container.name}: {problem}"
                )
                has_notice = True
            if self._is_overdue:
                self._link.close_waiting()

    async def _start_link(self, nursery: trio.Nursery) -> bool:
        """Try until the container has ended. Another agent may still have the ports."""
        while not self._ended.is_set():
            try:
                await nursery.start(self._link.serve, self.container)
            except OSError as error:
                self.problem = f"the agent cannot listen in its network: {error.strerror}"
            else:
                return True
            with trio.move_on_after(SCAN_INTERVAL):
                await self._ended.wait()
        return False

    async def _remove_sidecar(self) -> None:
        if self._sidecar is not None:
            with suppress(MeshdError):
                with trio.move_on_after(STOP_TIMEOUT):
                    await self._sidecar.wait_exit()
                await self._sidecar.remove()

    async def _keep_sidecar(self) -> None:
        backoff = RestartBackoff()
        while True:
            started = trio.current_time()
            try:
                await self._run_sidecar()
            except (MeshdError, OSError) as error:
                # A sidecar may outlive the engine's process, and the watcher reports an engine that does not respond.
                if not (self._sidecar is not None and isinstance(error, ConnectionLost)):
                    self.problem = f"it has no sidecar, so its connections wait: {error}"
            self.on_change()
            await trio.sleep(min(backoff.record_exit(trio.current_time() - started), MAX_RETRY_DELAY))

    async def _run_sidecar(self) -> None:
        if self._sidecar is not None and not await self._sidecar.is_running():
            self._forget_sidecar()
        if self._sidecar is None and not self._link.sockets:
            await self.adopt_or_bind()
            self.on_change()
        sidecar = self._sidecar or await self._start_sidecar()
        sidecar.keep_log()
        self.problem = ""
        self.on_change()
        ending = await sidecar.wait_exit()
        # A sidecar can notice the end of its container before the agent does.
        if self.context.kernel.is_running(self.container):
            self.problem = f"its sidecar {ending}, and is restarting"

    async def _start_sidecar(self) -> Sidecar:
        workload = self.workload
        plan = ProxyPlan(
            hostname=self.container.name,
            namespace=workload.namespace,
            service=workload.service,
            service_account=workload.service_account,
            labels=containers.registered_labels(self.container, workload, self.settings.machine),
            sites=workload.sites,
        )
        sidecar = await placement.create_sidecar(
            self.context, self._application, plan, self._machine_port, self._link.sockets
        )
        self._sidecar = sidecar
        await sidecar.start()
        return sidecar

    async def _watch_start(self) -> None:
        with trio.move_on_after(START_PERIOD):
            while True:
                await trio.sleep_until(next_tick(START_SCAN_INTERVAL))
                await self.scan()
        self._is_new = False

    async def _wait_exit(self) -> None:
        """The engine reports the end only after its cleanup, and Compose removes the network right after that."""
        # Linux before 5.3 lacks this call, and so does the Python of conda.
        with suppress(OSError, AttributeError), ExitStack() as files:
            process = os.pidfd_open(self.container.pid)  # type: ignore[attr-defined, unused-ignore]
            files.callback(os.close, process)
            await trio.lowlevel.wait_readable(process)
            self.has_exited = True
            self.on_change()

    async def scan(self) -> None:
        """Report a change of its ports, and the end of its start or its stop."""
        await self._read_ports()
        self.loopback = await self._read_loopback()
        scanned = (self._listening, self.loopback, self._is_new, self.is_stopping, self._is_replaced)
        before, self._scanned = self._scanned, scanned
        if scanned != before:
            self.on_change()

    async def _read_loopback(self) -> problems.Loopback | None:
        # Some databases listen only on loopback while they create their data.
        is_starting = self._is_new or self.container.health == "starting"
        is_reachable = any(port in self._known_ports or is_findable(port) for port in self._listening)
        if is_starting or is_reachable or self.is_stopping:
            return None
        ports = self._closed_ports.listening_ports(loopback=True)
        if ports is None:
            read = partial(self.context.kernel.listening_ports, self.container, loopback=True)
            ports = await trio.to_thread.run_sync(read)
        return problems.find_loopback(self.container, self.workload, self._known_ports, ports)

    async def _read_ports(self) -> None:
        self._has_listened |= not self._listening.isdisjoint(self._known_ports)
        if (listening := self._closed_ports.listening_ports()) is None:
            listening = await trio.to_thread.run_sync(self.context.kernel.listening_ports, self.container)
        if listening != self._listening or not self._known_ports:
            ports = self.workload.with_listening(self._known_ports | listening)
            self._listening, self._known_ports = listening, frozenset(each.number for each in ports)

    @property
    def _registered_host(self) -> str:
        return self.settings.advertise or self.container.address

    @property
    def _is_healthy(self) -> bool:
        return self.container.health not in {"unhealthy", "paused"}

    @property
    def version(self) -> object:
        """It changes with each value of this container that ``publish`` uses, also that of another container."""
        return self.container, self._listening, self._is_unreachable, self.policies, self.as_peer(self.container)

    def publish(
        self,
        others: Sequence[CapturedContainer],
        bridges: Mapping[str, Bridge],
        history: NameHistory = NameHistory(),
        gateway: Container | None = None,
    ) -> None:
        """Send the present state to the sidecar. ``gateway``: that of this machine, if it takes tunnels."""
        ports = self.workload.with_listening(self._known_ports)
        problem = HEALTH_PROBLEMS.get(self.container.health, "")
        fault = ApplicationFault.UNHEALTHY
        if self.is_stopping or self.container.health == "paused":
            fault = ApplicationFault.STOPPED
        if self.is_stopping:
            problem = STOPPING
        elif ports and self._listening.isdisjoint(self._known_ports):
            # Workers and jobs often share the image of a server. Only the labels promise a port.
            is_promised = self.workload.sites or not self.workload.finds_ports
            is_expected = self._has_listened or (is_promised and self.container.health != "starting")
            if not (problem or is_expected):
                fault = ApplicationFault.NEVER_LISTENED
            closed = "it listens only on loopback" if self._is_unreachable else "no process listens at its ports"
            problem = problem or (closed if is_expected else NEVER_LISTENED)
        elif self.container.health == "starting":
            problem, fault = HEALTH_PENDING, ApplicationFault.HEALTH_PENDING
        joined = [bridges[name] for name in self.container.networks if name in bridges]
        members = [(each.container, each.workload) for each in others]
        neighbours = (each for each in members if each[1].namespace == self.workload.namespace)
        shadowed = containers.shadowed_names(self.container, members, joined) & {each.name for each in history.services}
        state = ContainerState(
            address=self.container.address,
            registered_host=self._registered_host,
            tunnel_port=self._tunnel_port,
            gateway_hosts=self._gateway_hosts(gateway),
            ports=tuple(ContainerPort(each.number, each.protocol, self._tunnel_port) for each in ports),
            sites=self.workload.sites,
            password=self.workload.password,
            long_polls=self.workload.long_polls,
            healthy=self._is_healthy,
            trouble=problem,
            problem_kind=fault.value if problem else "",
            peers=tuple(each.as_peer(self.container) for each in others),
            subnets=tuple(subnet for each in joined for subnet in each.subnets),
            outsiders=tuple(address for each in joined for address in each.outsiders),
            relays=tuple(address for each in joined for address in each.gateways if self.container.published),
            docker_names=(*containers.docker_names(self.container, neighbours, joined), *sorted(shadowed)),
            unrelated_names=unrelated_names(history, self.container, self.workload.namespace),
        )
        self._link.publish(state)
        peers = {host: each for each, peer in zip(others, state.peers, strict=True) for host in peer.addresses}
        self._closed_ports.neighbours.update({host: each.check_port for host, each in peers.items()}, state.outsiders)
        replaced = (each for each in find_sole_replaced(state.peers) if each.run != self.container.run)
        self._closed_ports.neighbours.set_replaced(
            {host for each in replaced for host in each.addresses}, trio.current_time()
        )
        self._pings.allow(ping_destinations(self.policies, peers))
        listening = (Address(host, port) for host, each in peers.items() for port in each.open_ports())
        self._closed_ports.set_open(frozenset((*listening, *(Address(each, 0) for each in state.outsiders))))

    def _gateway_hosts(self, gateway: Container | None) -> tuple[tuple[str, str], ...]:
        """An internal network has no route to the published port of the gateway."""
        shared = () if gateway is None else _shared_addresses(gateway, self.container)
        return tuple((self.settings.tunnel_address, host) for host in shared[:1])

    def open_ports(self) -> list[int]:
        """The ports that need no ``check_port``; 0 stands for all."""
        if self._link.inbound.are_forwarded:
            return [0]
        listening = [] if self.is_stopping else sorted(each for each in self._listening if each not in PROXY_PORTS)
        return [*listening[:MAX_CONTAINER_PORTS], *self.workload.excluded_inbound]

    def check_port(self, port: int) -> Verdict:
        """The verdict for a new connection to this container."""
        if not self._closed_ports.is_closed(port):
            return Verdict.ACCEPT
        has_opened_port = self._has_listened or not self._listening.isdisjoint(self._known_ports)
        # The application may be waiting for its own sidecar.
        is_starting = not self.is_ready or (self._is_new and not has_opened_port)
        return Verdict.WAIT if is_starting and not self.is_stopping else Verdict.REFUSE

    def as_peer(self, caller: Container) -> Peer:
        """This container, as the proxy of another one sees it."""
        ports = tuple(sorted(self._known_ports))
        return Peer(
            run=self.container.run,
            service=self.workload.host,
            account=f"ns/{self.workload.namespace}/sa/{self.workload.service_account}",
            names=(self.container.name.lower(), self.container.hostname.lower(), self.container.id[:12]),
            addresses=_shared_addresses(self.container, caller),
            own_address=self.container.address,
            registered_host=self._registered_host,
            tunnel_port=self._tunnel_port,
            ports=ports if self._is_healthy else (),
            service_ports=ports,
            finds_ports=self.workload.finds_ports and len(ports) < MAX_CONTAINER_PORTS,
            excluded_ports=self.workload.excluded_inbound,
            inbound=self._link.inbound,
            is_starting=self._is_new and self.workload.finds_ports and not self._known_ports,
            is_stopping=self.is_stopping,
            is_replaced=self._is_replaced,
            has_closed_ports=self._has_listened and self._listening.isdisjoint(ports),
            has_rollout=containers.has_rollout_label(self.container.labels),
            has_sidecar=self.is_ready,
        )


def _shared_addresses(container: Container, caller: Container) -> tuple[str, ...]:
    shared = (addresses for name, addresses in container.networks.items() if name in caller.networks)
    return tuple(address for addresses in shared for address in addresses)
