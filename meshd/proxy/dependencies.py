"""The objects that the data plane gets from its process: network, clock, TLS, logs and metrics."""

from __future__ import annotations

import logging
import random
import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import attrs

from meshd.errors import ProblemKind, RuntimeProblem
from meshd.net.abc import Network, Resolver
from meshd.net.address import Address
from meshd.net.forward_proxy import ForwardProxy
from meshd.net.http.limits import HttpLimits, WindowBudget
from meshd.net.log_limit import LogLimit
from meshd.net.tcp import Pipes
from meshd.net.timers import Timers
from meshd.policy.context import run_inline
from meshd.policy.outages import Outages
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.addresses import Bindings, OwnConnections
from meshd.proxy.downstream.plaintext import PlaintextClients
from meshd.proxy.downstream.server_first import ServerFirstHistory
from meshd.proxy.flags import SIDECAR
from meshd.proxy.limits import DnsLimits, Memory, NoOtherWorkers, OtherWorkers, ProxyLimits
from meshd.proxy.tasks import BackgroundTasks
from meshd.proxy.tls.provider import TlsProvider
from meshd.request.exchange import ConnectionInfo, Subrequest, SubrequestResult
from meshd.telemetry.logs.writer import LogWriter
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import Backlog, Observer
from meshd.telemetry.recorder.observer import Recorder
from meshd.units import HOURS

if TYPE_CHECKING:
    from meshd.net.local.listeners import LocalPorts
    from meshd.policy.limits.leases.ledger import LeaseStore
    from meshd.proxy.downstream.users import OutboundUsers
    from meshd.proxy.own_path import OwnPath
    from meshd.proxy.upstream.endpoint import Ejection

UNLOADED = "the configuration of a service"
"""The name under which a proxy reports a part that it cannot load, in the place of a resource."""

_log = logging.getLogger(__name__)


def ignore_ejection(_cluster: str, _host: str, _ejection: Ejection | None) -> None:
    """The default: does nothing."""


def ignore_problem(_problem: RuntimeProblem) -> None:
    """The default: does nothing."""


@attrs.define(eq=False)
class BackgroundClient:
    """Sends the subrequests that belong to no client. The part that runs the clusters sets ``send``."""

    send: Callable[[ConnectionInfo, Subrequest], Awaitable[SubrequestResult]] = attrs.field(init=False, repr=False)


@attrs.define(eq=False, on_setattr=attrs.setters.frozen)
class EngineDependencies:
    """Created by ``app`` or by a test. Only the limits change, with ``Engine.set_limits``."""

    network: Network
    resolver: Resolver
    timers: Timers
    """Its ``run`` is in the nursery of the process."""
    rng: random.Random
    tls: TlsProvider
    wall_clock: Callable[[], float]
    """Seconds since the epoch; only for access logs and certificates."""
    registry: Registry
    bindings: Bindings = Bindings()
    limits: ProxyLimits = attrs.field(default=SIDECAR.proxy, on_setattr=attrs.setters.NO_OP)
    http_limits: HttpLimits = attrs.field(default=SIDECAR.http, on_setattr=attrs.setters.NO_OP)
    dns_limits: DnsLimits = attrs.field(default=SIDECAR.dns, on_setattr=attrs.setters.NO_OP)
    limit_watchers: list[Callable[[], None]] = attrs.field(factory=list, init=False)
    """Called after the limits have changed. A part that keeps the value of a limit adds its function."""
    memory: Memory = Memory(used=lambda: 0, shrink=lambda: None)
    """The memory use for ``ProxyLimits.memory``; unknown by default."""
    child_memory: set[Callable[[], int]] = attrs.field(factory=set)
    """For each child process that counts in this limit, a fast function that returns its bytes."""
    max_sockets: int = sys.maxsize
    """The file descriptors that connections may use."""
    window_budget: WindowBudget = attrs.field(
        init=False,
        default=attrs.Factory(lambda self: WindowBudget(self.limits.h2_window_budget), takes_self=True),
    )
    pipes: Pipes = attrs.field(default=attrs.Factory(lambda self: Pipes(self.limits.relay_pipes), takes_self=True))
    """Pipes for TCP connections without TLS on both sides."""
    log_writer: LogWriter | None = None
    """Writes the access log; None: no access log."""
    log_limit: LogLimit = attrs.field(default=attrs.Factory(lambda self: LogLimit(self.timers), takes_self=True))
    """Limits log messages that clients and servers can cause frequently."""
    _default_log: LogLimit = attrs.field(
        init=False,
        default=attrs.Factory(lambda self: LogLimit(self.timers, first=1, period=1 * HOURS), takes_self=True),
    )
    """One message for each reason is enough: scanners and browsers cause these events all the time."""
    others: OtherWorkers = NoOtherWorkers()
    """The other processes of the same proxy."""
    on_ejection: Callable[[str, str, Ejection | None], None] = ignore_ejection
    """Called with the cluster, the address and the ejection when a host is ejected; with None when it was removed before
    the end of its ejection."""
    forward_proxy: ForwardProxy = ForwardProxy()
    """For the calls of filters, not for the traffic of applications."""
    redis_logins: str = ""
    """The file with the passwords for Redis servers on this machine, or ""."""
    own_connections: OwnConnections = attrs.field(factory=OwnConnections)
    """``network`` records the connections that it opens, to detect when the kernel captures them."""
    local_ports: LocalPorts | None = None
    """Lets the other sidecars of the process call this one in memory."""
    server_first: ServerFirstHistory = attrs.field(factory=ServerFirstHistory)
    """Which destinations seem to have a server-first protocol."""
    plaintext_clients: PlaintextClients = attrs.field(factory=PlaintextClients)
    """Which clients count as those of this machine."""
    outbound_users: OutboundUsers | None = None
    """Which users of this machine may call through a sidecar; None: all."""
    adapters: str = ""
    """The directory with policy code of this machine (adapters), or ""."""
    secret: Callable[[str], str] = lambda _name: ""
    """This field and the next one are those of ``FilterContext``."""
    in_thread: Callable[[Callable[[], bool]], Awaitable[bool]] = run_inline
    lists: str = ""
    """The directory with lists of callers on this machine, or ""."""
    list_watchers: list[Callable[[str], None]] = attrs.field(factory=list, init=False)
    """See ``FilterContext``. The engine adds its review of open connections."""
    copies: str = ""
    """The directory in which filters save loaded lists and keys for the next start, or ""."""
    tasks: BackgroundTasks = attrs.field(factory=BackgroundTasks)
    """The background work of filters. The engine runs it."""
    background_client: BackgroundClient = attrs.field(factory=BackgroundClient, init=False)
    report_problem: Callable[[RuntimeProblem], None] = ignore_problem
    """Called when a problem begins, changes or ends."""
    outages: Outages = attrs.field(
        init=False,
        default=attrs.Factory(
            lambda self: Outages(self.tasks.start, self.registry, self.report_problem), takes_self=True
        ),
    )
    """Follows the requests of filters to their services."""
    pool: LeaseStore | None = None
    """Counts requests for all proxies together; None: no shared limits."""
    observers: tuple[Observer, ...] = ()
    """Additional observers of finished exchanges, besides ``telemetry/registry.py``."""
    own_path: OwnPath | None = None
    """Set in a sidecar with a tunnel."""
    recorder: Recorder = attrs.field(
        default=attrs.Factory(lambda self: Recorder(self.limits.recorded, self.wall_clock), takes_self=True)
    )
    """Remembers the last exchanges."""
    backlog: Backlog = attrs.field(init=False)
    """Finished exchanges that are not logged, counted and recorded yet."""

    @backlog.default
    def _make_backlog(self) -> Backlog:
        writer = self.log_writer
        backlog = Backlog() if writer is None else Backlog(writer.expect)
        self.registry.catch_up = backlog.catch_up
        self.recorder.catch_up = backlog.catch_up
        if writer is not None:
            writer.catch_up = backlog.catch_up
        return backlog

    def send_subrequest(self, subrequest: Subrequest) -> Awaitable[SubrequestResult]:
        """Send a request of a filter's background work to a cluster."""
        nowhere = Address("", 0)
        return self.background_client.send(ConnectionInfo(Direction.OUTBOUND, nowhere, nowhere, 0), subrequest)

    def log_default(self, event: str, reason: str, peer: Address, /) -> None:
        """The ``DefaultLog`` of filters."""
        self._default_log.log(_log, logging.INFO, event, kind={"reason": reason}, extra={"peer": peer.host})

    def on_problem(self, resource: str, part: str, problem: str, /) -> None:
        """Report why the proxy cannot apply a part of a resource; "" when it can again."""
        self.report_problem(RuntimeProblem(ProblemKind.RESOURCE, resource, problem, part))
