"""Runs a scenario on virtual time: starts proxies and peers, injects the faults, and waits until all is over."""

from __future__ import annotations

import logging
import os
import time
from collections import Counter
from collections.abc import Callable
from unittest.mock import patch

import trio
from trio.testing import MockClock

from meshd.internals.scheduler import seeded_scheduler
from meshd.net.network import open_socket_network
from meshd.net.owners import BUG_FILE_VARIABLE
from tests.robustness.chaos.simulation import checks, configuration
from tests.robustness.chaos.simulation.generation import generate
from tests.robustness.chaos.simulation.history import CHECKS, OPEN, History, Violation
from tests.robustness.chaos.simulation.networks import InMemory, InOneProcess, OnSockets
from tests.robustness.chaos.simulation.peers import Peers, wait
from tests.robustness.chaos.simulation.proxies import BodyBuffers, BugHandler, Proxy, describe_crash
from tests.robustness.chaos.simulation.scenario import TICK, Fault, Scenario
from tests.robustness.chaos.simulation.success import check_success
from tests.support.wakeups import BROKEN_PROMISES

CALLS_TIMEOUT = 1000.0
"""Seconds. This is longer than all pauses of a scenario, and shorter than the idle timeouts, which would hide a hang."""
PHASE_PAUSE = 10.0
"""Seconds between two phases."""
SETTLE_PAUSES = (0.5, 2, 8, 30, 60, 200)
"""Seconds between the checks whether everything has ended."""
KERNEL_DELAY = 0.001
"""Real seconds without an event on a socket, after which the clock jumps."""
KERNEL_PAUSES = (0.05, 0.5, 2, 5)
"""Real seconds between the last checks on sockets."""


def simulate(seed: int, *, sockets: bool = False, shared: bool = False, access_logs: bool = False) -> History:
    """Run and check the scenario of a seed. ``shared``: on sockets, the proxies call each other in memory."""
    scenario, history = generate(seed, sockets=sockets), History()
    buffers = BodyBuffers(scenario.buffers)

    async def main() -> None:
        if sockets:
            async with open_socket_network() as network:
                machines = InOneProcess(network._poller) if shared else OnSockets(network)
                await _Run(scenario, history, buffers, machines).run(access_logs=access_logs)
        else:
            await _Run(scenario, history, buffers, InMemory(scenario)).run(access_logs=access_logs)

    logger, handler = logging.getLogger("meshd"), BugHandler(history)
    logger.addHandler(handler)
    try:
        # The handler reports the bugs, with their seed.
        with seeded_scheduler(seed), buffers.installed(), patch.dict(os.environ, {BUG_FILE_VARIABLE: ""}):
            trio.run(main, clock=MockClock(autojump_threshold=KERNEL_DELAY if sockets else 0))
    except Exception as error:  # noqa: BLE001 - it is reported with its seed
        history.violations.append(describe_crash("the run ended", error))
    finally:
        logger.removeHandler(handler)
    history.violations += checks.check_safety(scenario, history)
    if BROKEN_PROMISES:
        history.violations.append(Violation("Progress", "the poller would sleep on", BROKEN_PROMISES[0]))
        BROKEN_PROMISES.clear()
    if not sockets:
        # The clock does not wait for the kernel's timers, so a call on sockets can reach any timeout.
        history.violations += [*checks.check_progress(history), *check_success(scenario, history)]
    history.violations.sort(key=lambda violation: CHECKS.index(violation.check))
    return history


def repeat_command(seed: int, *, sockets: bool = False, shared: bool = False) -> str:
    return f"python -m {__package__} --seed {seed}{' --sockets' * sockets}{' --shared' * shared}"


def _nonzero(counters: list[dict[str, int]]) -> Counter[str]:
    return sum((Counter({name: abs(value) for name, value in each.items()}) for each in counters), Counter())


class _Run:
    def __init__(self, scenario: Scenario, history: History, buffers: BodyBuffers, network) -> None:
        self.scenario, self.setup, self.history, self.network = scenario, scenario.setup, history, network
        self.proxies = [
            Proxy(scenario, history, network, role, host)
            for role in self.setup.chain
            for host in configuration.hosts(self.setup, role)
        ]
        self.is_changed = self.denies = False
        self.buffers, self.on_sockets = buffers, isinstance(network, OnSockets)

    @property
    def running(self) -> list[Proxy]:
        return [proxy for proxy in self.proxies if proxy.running is not None]

    def snapshot_of(self, proxy: Proxy):
        state = {"is_changed": self.is_changed, "denies": self.denies}
        return configuration.snapshot(self.setup, proxy.role, proxy.host, **state)

    async def run(self, *, access_logs: bool) -> None:
        async with trio.open_nursery() as self.proxies_nursery:
            for proxy in self.proxies:
                await self.proxies_nursery.start(proxy.run, self.snapshot_of)
            async with trio.open_nursery() as peers_nursery:
                peers = Peers(self.scenario, self.history, self.network, peers_nursery)
                await self.run_calls(peers)
                await self.settle(self.has_open_side)
                if not self.on_sockets:
                    await self.expect_zero(lambda: self.request_counters() + Counter(credit=peers.missing_credit()))
                if self.has_open_side():
                    # A slow mirror has got its request only now.
                    await self.settle(self.has_open_side)
                peers_nursery.cancel_scope.cancel()
            peers.close()
            await self.expect_zero(self.all_counters)
            for proxy in self.running if access_logs else ():
                await proxy.running.log_writer.flush()
                for line in proxy.running.sink.data.decode().splitlines():
                    self.history.note(proxy.name, line)
            self.proxies_nursery.cancel_scope.cancel()

    async def run_calls(self, peers: Peers) -> None:
        for host in configuration.hosts(self.setup, "sidecar"):
            peers.start_server("app", host)
        for service, host in configuration.SERVICES.items():
            if service in self.setup.features:
                peers.start_server(service, host)
        await self.run_phase(0, peers)
        if len(self.scenario.downtimes) > 1:
            await self.settle(self.has_open_side)
            await trio.sleep(PHASE_PAUSE)
            if not self.has_open_side():
                await self.run_phase(1, peers)

    async def run_phase(self, phase: int, peers: Peers) -> None:
        with trio.move_on_after(CALLS_TIMEOUT):
            async with trio.open_nursery() as nursery:
                if (downtime := self.scenario.downtimes[phase]).ticks:
                    self.history.note("applications", f"away for {downtime.ticks} ticks")
                    peers.close_server_connections()
                    for host in configuration.hosts(self.setup, "sidecar"):
                        nursery.start_soon(peers.refuse_connections, host, downtime)
                    await trio.sleep(2 * TICK)
                for client in self.scenario.clients:
                    if client.phase == phase:
                        nursery.start_soon(peers.run_client, client)
                for fault in () if phase else self.scenario.faults:
                    nursery.start_soon(self.run_fault, fault, peers)

    async def settle(self, is_busy: Callable[[], object]) -> None:
        for pause in SETTLE_PAUSES:
            await trio.sleep(pause)
            if not is_busy():
                return

    def has_open_side(self) -> bool:
        return any(side.received.end == OPEN for side in self.history.sides)

    def request_counters(self) -> Counter[str]:
        return _nonzero([self.buffers.counters(), *(proxy.request_counters() for proxy in self.running)])

    def all_counters(self) -> Counter[str]:
        return self.request_counters() + _nonzero([proxy.connection_counters() for proxy in self.running])

    async def expect_zero(self, counters: Callable[[], Counter[str]]) -> None:
        await self.settle(counters)
        for pause in KERNEL_PAUSES if self.on_sockets else ():
            if counters():
                time.sleep(pause)  # noqa: ASYNC251 - the kernel does not use virtual time
                await self.settle(counters)
        for name, value in counters().items():
            self.history.violations.append(Violation("Released", f"not zero: {name}", str(value)))

    async def run_fault(self, fault: Fault, peers: Peers) -> None:
        await wait(fault.start)
        started = trio.current_time()
        await self.inject(fault, peers)
        if fault.kind not in {"reconfigure", "deny"}:
            self.history.fault_periods.append((started, trio.current_time()))

    async def inject(self, fault: Fault, peers: Peers) -> None:
        match fault.kind:
            case "cut" | "stall" if wires := self.network.wires:
                wire = wires[fault.target % len(wires)]
                self.history.note("fault", f"{fault.kind} {wire.client}")
                if fault.kind == "cut":
                    wire.cut()
                else:
                    wire.stall()
                    await wait(fault.duration)
                    wire.resume()
            case "kill" | "stop" if self.running:
                await self.restart(self.running[fault.target % len(self.running)], fault)
            case "outage":
                host = configuration.REPLICAS[fault.target % self.setup.replicas]
                self.history.note("fault", f"outage {host}")
                await peers.refuse_connections(host, fault.duration)
            case "reconfigure":
                self.is_changed = not self.is_changed
                self.apply(fault)
            case "deny" if self.setup.denial and not self.denies:
                self.denies, self.history.denied_since = True, trio.current_time()
                self.apply(fault)

    def apply(self, fault: Fault) -> None:
        self.history.note("fault", fault.kind)
        for proxy in self.running:
            proxy.running.apply(self.snapshot_of(proxy))

    async def restart(self, proxy: Proxy, fault: Fault) -> None:
        self.history.note("fault", f"{fault.kind} {proxy.name}")
        running = proxy.running
        if fault.kind == "stop" and not running.engine.draining:
            await running.engine.drain()
        if proxy.running is running:
            proxy.kill()
            await wait(fault.duration)
            await self.proxies_nursery.start(proxy.run, self.snapshot_of)
