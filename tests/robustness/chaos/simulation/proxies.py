"""The proxies of a run: real engines that can be reconfigured, stopped and killed."""

from __future__ import annotations

import logging
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from random import Random
from unittest.mock import patch

import attrs
import trio

from meshd.certs.tls.contexts import TlsContexts
from meshd.control.quotas.counters import SharedQuotas
from meshd.errors import first_error
from meshd.net.address import Address
from meshd.net.http.h2.state import DEFAULT_WINDOW
from meshd.net.http.limits import HttpLimits
from meshd.net.owners import OWN_PROBLEMS, Problems
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.http.mirror import MirrorBuffer
from meshd.proxy.tls.handshakes import TlsKeys
from meshd.proxy.tls.provider import MeshTls
from meshd.request.exchange import SpoolSpace
from meshd.telemetry.observers import Observer
from meshd.testing.machines import ProcessNetwork
from tests.robustness.chaos.simulation.configuration import APP_VIP, INBOUND_PORT, OUTBOUND_PORT, PORT
from tests.robustness.chaos.simulation.history import History, Violation
from tests.robustness.chaos.simulation.scenario import IDLE_MEMORY, Buffers, Scenario
from tests.robustness.chaos.simulation.tls import identity
from tests.support.builders.tls import IdentityHolder, secret_of
from tests.support.mesh.engine import EPOCH, FakeMemory, RunningProxy


@cache
def _tls_keys(role: str) -> TlsKeys:
    holder, secret = IdentityHolder(identity(role)), secret_of(identity())
    return TlsKeys(TlsContexts(holder, wall_clock=lambda: EPOCH), holder, {"kubernetes://web": secret}, read_file=str)


def describe_crash(problem: str, error: BaseException) -> Violation:
    error = first_error(error) if isinstance(error, ExceptionGroup) else error
    frames = traceback.extract_tb(error.__traceback__)
    place = f" in {frames[-1].name}" if frames else ""
    return Violation("Alive", f"{problem}: {type(error).__name__}{place}", "".join(traceback.format_exception(error)))


class BugHandler(logging.Handler):
    """A proxy survives most of its bugs, and logs them with a traceback."""

    def __init__(self, history: History) -> None:
        super().__init__()
        self._history = history

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info and not _SOCKETS.get(_Sockets(None)).is_killed:
            self._history.violations.append(describe_crash("a proxy logged a bug", record.exc_info[1]))


class BodyBuffers:
    """Shrinks and watches the buffers that have no setting."""

    def __init__(self, buffers: Buffers) -> None:
        self._buffers = buffers
        self._mirror_buffer, self._spool_space = MirrorBuffer(buffers.mirror_size), SpoolSpace(buffers.spool_size)

    @contextmanager
    def installed(self) -> Iterator[None]:
        with (
            patch("meshd.proxy.http.spool.PIECE_SIZE", self._buffers.spool_piece_size),
            patch("meshd.features.nginx.filters.block.SpoolSpace", lambda: self._spool_space),
            patch("meshd.proxy.http.subrequests.MirrorBuffer", lambda _size: self._mirror_buffer),
        ):
            yield

    def counters(self) -> dict[str, int]:
        return {"mirror buffer": self._mirror_buffer.held, "spool": self._buffers.spool_size - self._spool_space.free}


class _Sockets(ProcessNetwork):
    def __init__(self, network) -> None:
        super().__init__(network)
        self.connections = []
        self.is_killed = False
        """The tasks of a killed proxy still run until their cancellation. Their errors do not count."""

    def hold(self, connection):
        self.connections.append(connection)
        return super().hold(connection)


_SOCKETS: ContextVar[_Sockets] = ContextVar("the sockets of the proxy that runs this task")


class Proxy:
    def __init__(self, scenario: Scenario, history: History, network, role: str, host: str) -> None:
        self.role, self.host, self.name = role, host, f"{role} {host}"
        self._scenario, self._history, self._network = scenario, history, network
        self.running: RunningProxy | None = None

    async def run(self, snapshot_of: Callable, task_status=trio.TASK_STATUS_IGNORED) -> None:
        scenario = self._scenario
        machine = self._network.for_proxy(self.host)
        self._sockets = sockets = _Sockets(machine)
        _SOCKETS.set(sockets)
        OWN_PROBLEMS.set(Problems())
        try:
            async with trio.open_nursery() as process_nursery:
                running = await RunningProxy.start(
                    process_nursery,
                    network=sockets,
                    local_ports=getattr(machine, "local_ports", None),
                    tls=MeshTls(lambda: _tls_keys(self.role)),
                    rng=Random(f"{scenario.seed} {self.name}"),
                    bindings=self._bindings(),
                    limits=scenario.limits,
                    http_limits=self._http_limits(),
                    pool=SharedQuotas(None, lambda: EPOCH + trio.current_time()),
                    observers=(Observer("simulation", lambda _context: self._observe, connections=False),),
                    memory=FakeMemory(used=IDLE_MEMORY).memory,
                )
                running.apply(snapshot_of(self))
                self.running, self._first_tasks = running, Counter(_task_names(process_nursery))
                task_status.started()
        except ExceptionGroup as group:
            if not sockets.is_killed:
                self._history.violations.append(describe_crash("a proxy ended", group))
                self.running = None
        finally:
            sockets.die()

    def _observe(self, exchange, *_) -> None:
        self._history.observed[self.role, exchange.request.target.decode()] += 1

    def _http_limits(self) -> HttpLimits:
        limits = self._scenario.http_limits
        if self.role == self._scenario.setup.chain[0]:
            return limits
        # Users cannot set a smaller window, and the previous proxy relies on it for the first piece of a body.
        return attrs.evolve(limits, h2_stream_window=max(limits.h2_stream_window, DEFAULT_WINDOW))

    def _bindings(self) -> Bindings:
        ports = {"virtualInbound": INBOUND_PORT, "virtualOutbound": OUTBOUND_PORT}
        if self._scenario.setup.protocol == "TCP":
            ports |= {"virtualOutbound": OUTBOUND_PORT + 1, f"{APP_VIP}_{PORT}": OUTBOUND_PORT}
        return Bindings(names=tuple((name, Binding(Address("", port))) for name, port in ports.items()))

    def kill(self) -> None:
        """End the process, as SIGKILL does."""
        running, self.running = self.running, None
        self._sockets.is_killed = True
        running.nursery.cancel_scope.cancel()
        for connection in self._sockets.connections:
            self._network.close_as_kernel(connection)
        self._sockets.die()

    def request_counters(self) -> dict[str, int]:
        """The numbers that are zero while no request runs."""
        engine = self.running.engine
        counters = {"window budget": engine.deps.window_budget.taken}
        for name in ("active", "pending", "retries"):
            counters[name] = sum(abs(getattr(each.usage, name)) for each in engine.upstreams.values())
        counters["waiting calls"] = sum(each.connector.waiting_calls.used for each in engine.upstreams.values())
        hosts = (host for upstream in engine.upstreams.values() for host in upstream.hosts.values())
        return counters | {"requests of hosts": sum(abs(host.active) for host in hosts)}

    def connection_counters(self) -> dict[str, int]:
        """The numbers that are zero while no connection is open."""
        engine = self.running.engine
        engine.deps.pipes.close()
        new_tasks = Counter(sorted(_task_names(self.running.nursery))) - self._first_tasks
        return {
            "client connections": engine.open_connections(),
            "server connections": sum(abs(each.usage.connections) for each in engine.upstreams.values()),
            "sockets": sum(not self._network.is_closed(each) for each in self._sockets.connections),
            "pipes": engine.deps.pipes.open,
            **{f"task {name}": count for name, count in new_tasks.items()},
        }


def _task_names(nursery: trio.Nursery) -> list[str]:
    names = [task.name for task in nursery.child_tasks]
    return names + [name for task in nursery.child_tasks for each in task.child_nurseries for name in _task_names(each)]
