"""Binds the listeners of a configuration, accepts their connections, and drains listeners that were removed.

``Acceptors`` has one ``Acceptor`` for each bound address. A connection passes these methods of its acceptor:

1. ``_accept_all`` accepts it, and ``_admit`` starts its task if the limits allow it (``admission.py``).
2. ``_run_connection`` is that task. It owns the connection, so a failure or a bug ends only this connection.
3. ``_serve`` finds its filter chain (``dispatch.py``), and serves it there as HTTP or TCP (``serving.py``).

Each acceptor has its own nursery for these tasks, so a drain sets a deadline on this nursery.

``prepare`` binds the addresses that a new configuration needs in addition; ``commit`` switches to it. A listener with
the same address keeps its socket, even with another name. Listeners that the configuration no longer has drain.

A client that is connected may already have sent its request. So a listener that ends still serves the connections in
the kernel's queue (``net/backlog.py``).
"""

from __future__ import annotations

import errno
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.errors import ConfigError, ConnectionLost, with_cause
from meshd.net import abc as net
from meshd.net import open_files
from meshd.net.address import Address
from meshd.net.http.handler import IDLE_GRACE, Drain
from meshd.net.memory import Wire
from meshd.net.network import SocketListener
from meshd.net.owners import Contained, Owner, abort_owner, is_expected, report_bug, run_job, run_owned
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.addresses import Binding
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.downstream.context import AdmittedConnection, DownstreamContext
from meshd.proxy.downstream.dispatch import NewConnection, choose_chain, read_proxy_protocol
from meshd.proxy.downstream.draining import ActiveFilterChains
from meshd.proxy.downstream.http import HttpConnection
from meshd.proxy.downstream.monitor import OverloadMonitor
from meshd.proxy.downstream.review import REMOVED_REASON, ConnectionReview, review_connection
from meshd.proxy.downstream.serving import serve_http, serve_tcp
from meshd.proxy.http.replies import OVERLOAD_REASON
from meshd.proxy.overload import NEW_WORK_SIZE
from meshd.proxy.tls.provider import has_operator_trust

if TYPE_CHECKING:
    from meshd.proxy.downstream.reuse import ReuseSession

if TYPE_CHECKING:
    from meshd.proxy.downstream.certificates import CertificateReview

_log = logging.getLogger(__name__)

FIRST_UNPRIVILEGED_PORT: Final = 1024
"""Linux's default for ``net.ipv4.ip_unprivileged_port_start``."""


_LIMIT_REASONS: Final = {
    "limit": "the proxy has reached its limit of open connections (--limit connections, connections-per-listener)",
    "source_limit": "this client has too many connections (--limit connections-per-source)",
}
HANDSHAKE_WAIT: Final = 1.0
"""Maximum seconds that a listener waits for unfinished TCP handshakes when it ends (the first timeout of TCP)."""
HANDSHAKE_POLL_INTERVAL: Final = 0.02


class Acceptor:
    """One bound address. ``Acceptors`` creates, renames and drains it. Its socket can stay for several snapshots."""

    def __init__(
        self,
        context: DownstreamContext,
        name: str,
        listener: net.Listener,
        *,
        monitor: OverloadMonitor,
        review: ConnectionReview,
    ) -> None:
        self._context = context
        self._monitor = monitor
        self._review = review
        self._listener = listener
        self.address: Address = listener.address
        self.drain_signal = Drain()
        self._chains = ActiveFilterChains(self.drain_signal)
        self._http_limits = context.deps.http_limits
        self._certificate_review: CertificateReview | None = None
        self.name = name
        self.open = 0
        """The number of its connections, which ``ConnectionLimits`` counts."""
        self.connections: trio.Nursery | None = None
        """Runs the task of each connection. None while ``run`` does not run."""
        self.listening = True
        self._queue: list[net.Connection] = []
        """The connections that were still waiting when the listener was closed."""
        self._last_config: CompiledSnapshot | None = None
        """Set when the listener was removed, for the connections that it accepts afterwards."""
        self._deadline = math.inf
        self.done = trio.Event()

    async def run(self) -> None:
        """Accept until ``stop_listening`` or ``drain``; return when the last connection has ended."""
        try:
            async with trio.open_nursery() as connections:
                self.connections = connections
                connections.cancel_scope.deadline = self._deadline
                # A bug in accepting leaves the socket and the other connections open.
                local_ports = self._context.deps.local_ports
                with nullcontext() if local_ports is None else local_ports.listening(self):
                    await run_job(self._accept_all, connections)
        finally:
            self.connections = None
            self.stop_listening()
            for unserved in self._queue:
                unserved.abort(ConnectionLost("the proxy is stopping"))
            self.done.set()

    async def _accept_all(self, connections: trio.Nursery) -> None:
        if isinstance(self._listener, SocketListener):
            self._listener.on_shed = self._count_shed
            # Usually the socket calls ``_admit`` itself, without waking this task. The loop gets the other connections.
            self._listener.serve_directly(partial(self._admit, connections), self._has_room)
        while self.listening or self._queue:
            try:
                connection = await self._listener.accept() if self.listening else self._queue.pop(0)
            except trio.ClosedResourceError:
                self.listening = False
                continue
            try:
                if self._has_room() or await self._make_room(connection):
                    self._admit(connections, connection)
                else:
                    self._close_over_limit(connection, "limit")
            except Exception as error:  # noqa: BLE001
                abort_owner(connection, error, self.name)
            # A closed connection may keep its last error, and with it a whole configuration.
            del connection

    def _count_shed(self) -> None:
        """The socket has refused a new TLS client, because the process has not enough CPU time (load shedding)."""
        self._context.counters.refused.labels(self.name, "overload").inc()

    def _has_room(self) -> bool:
        return not self._context.admission.full(self)

    def _admit(self, connections: trio.Nursery, connection: net.Connection) -> None:
        try:
            # Counted here and not in the task, so that the limit also holds for a burst of connections.
            source = self._count_connection(connection)
            if source is None:
                self._close_over_limit(connection, "source_limit")
            else:
                connections.start_soon(self._run_connection, connection, source)
        except Exception as error:  # noqa: BLE001
            abort_owner(connection, error, self.name)

    def _count_connection(self, connection: net.Connection) -> str | None:
        """Count a connection for the limits. Returns its source, or None if its client has too many."""
        admission = self._context.admission
        # With the PROXY protocol, the peer is a load balancer. The client is counted when the header has named it.
        client = None if self._expects_proxy_protocol() else connection.peer.host
        source = admission.enter(self, client)
        if source is not None and admission.open == 1:
            # The monitor does not run while the proxy has no connections.
            self._monitor.start()
        return source

    async def _make_room(self, connection: net.Connection) -> bool:
        try:
            return await self._context.admission.make_room(self)
        except trio.Cancelled:
            # No task owns the connection yet, so its client would wait for ever.
            connection.abort(ConnectionLost("the proxy is stopping"))
            raise

    def _close_over_limit(self, connection: net.Connection, reason: str) -> None:
        # ``ConnectionLimits`` has already counted it.
        self._context.log_refusal(connection, self.name, reason, _LIMIT_REASONS[reason])
        connection.abort(ConnectionLost(_LIMIT_REASONS[reason]))

    def stop_listening(self) -> None:
        """Close the listener. The connections in its queue are still served."""
        if self.listening and self.connections is not None and isinstance(self._listener, net.QueueingListener):
            self._queue = self._listener.take_queue()
        self.listening = False
        self._listener.close()

    def _stop_after_handshakes(self, listener: net.QueueingListener, deadline: float) -> None:
        if self.listening and trio.current_time() < deadline and listener.has_handshakes():
            poll = partial(self._stop_after_handshakes, listener, deadline)
            self._context.deps.timers.after(HANDSHAKE_POLL_INTERVAL, poll)
        else:
            self.stop_listening()

    @property
    def is_outbound(self) -> bool:
        """Whether the application of a sidecar connects here."""
        listener = self._config().listeners.get(self.name)
        return listener is not None and listener.listener.direction is Direction.OUTBOUND

    def _config(self) -> CompiledSnapshot:
        """The active configuration, or the last one that had this listener."""
        return self._last_config or self._context.config

    def remove(self, deadline: float) -> None:
        """The next configuration lacks this listener: drain with the active one."""
        self._last_config = self._config()
        self.drain(deadline)

    def drain_removed_chains(self, deadline: float) -> None:
        """End the connections whose filter chain the configuration no longer has (``draining.py``)."""
        deps = self._context.deps
        self._chains.adopt(self._config(), self.name, deps.timers, deadline)
        if self._http_limits != deps.http_limits:
            self._http_limits = deps.http_limits
            self._chains.renew_http(deps.timers, deadline)

    def captured_chains(self) -> list[tuple[str, FilterChain]]:
        """The filter chains that have captured connections now, each with the name of its listener."""
        return self._chains.captured()

    def drain(self, deadline: float) -> None:
        """Stop listening, let running exchanges end, and close the rest at ``deadline`` (trio's clock)."""
        listener = self._listener
        if self.drain_signal.ending or self.is_outbound or not isinstance(listener, net.QueueingListener):
            # A local handshake takes no time, and other workers may still need an outbound port.
            self.stop_listening()
        else:
            listener.refuse_new_clients()
            self._stop_after_handshakes(listener, trio.current_time() + HANDSHAKE_WAIT)
        self.drain_signal.begin()
        self._deadline = min(self._deadline, deadline)
        if self.connections is not None:
            self.connections.cancel_scope.deadline = self._deadline

    def accept_tunnel(self, client: Address, destination: Address, tunnel_host: str) -> net.Connection | None:
        """Accept the connection inside a CONNECT tunnel, as if it had been captured on its way to ``destination``.

        ``tunnel_host`` is the name that was resolved to ``destination``, or "".

        Returns:
            The client's end of the connection. None when a limit is reached.
        """
        if self.connections is None or not self._has_room():
            return None
        wire = Wire((client, self.address))
        wire.captured_from = destination
        source = self._count_connection(wire.server)
        if source is None:
            return None
        self.connections.start_soon(self._run_connection, wire.server, source, tunnel_host)
        return wire.client

    def accept_relayed(self, connection: net.Connection) -> bool:
        """Accept a caller that a gateway has relayed (``proxy/tunnels/``). False when a limit is reached."""
        if self.connections is None or not self.listening or not self._has_room():
            return False
        source = self._count_connection(connection)
        if source is not None:
            self.connections.start_soon(partial(self._run_connection, is_relayed=True), connection, source)
        return source is not None

    def takes_local(self) -> bool:
        """See ``LocalAcceptor``."""
        if self.connections is None or not self.listening or self.drain_signal.ending:
            return False
        listener = self._config().listeners.get(self.name)
        return listener is not None and listener.listener.direction is Direction.INBOUND and self._has_room()

    def accept_local(self, connection: net.Connection) -> None:
        """See ``LocalAcceptor``."""
        assert self.connections is not None
        self._admit(self.connections, connection)

    def _expects_proxy_protocol(self) -> bool:
        """Whether each connection starts with a PROXY protocol header, as load balancers send it."""
        listener = self._config().listeners.get(self.name)
        return listener is not None and listener.listener.proxy_protocol

    async def _run_connection(
        self, connection: net.Connection, source: str, tunnel_host: str = "", *, is_relayed: bool = False
    ) -> None:
        """The task of one connection. ``source`` is the key under which the limit for each client has counted it."""
        counters = self._context.counters
        name = self.name
        gauge = counters.open.labels(name)
        gauge.inc()
        counters.accepted.labels(name).inc()
        accepted = NewConnection(connection, name, self.address, tunnel_host)
        accepted.is_relayed = is_relayed
        try:
            if self._expects_proxy_protocol():
                accepted.load_balancer = connection.peer
            is_served = await self._serve(accepted)
            if is_served and accepted.session is not None:
                # An idle connection must not make the proxy refuse the next one of the same client.
                self._context.admission.sources.leave(source)
                source = ""
                await self._serve_streams(accepted, accepted.session)
        except trio.Cancelled:
            # The deadline of a drain. A reset shows the client that the response is incomplete.
            connection.abort(ConnectionLost("the proxy is stopping"))
            raise
        except Exception as error:  # noqa: BLE001 - a bug ends its connection and nothing else
            if is_expected(error):
                _log.debug("connection ended", extra={"listener": name, "reason": str(error)})
            else:
                report_bug(error, Owner.CONNECTION, name)
            connection.abort(error)
        except BaseExceptionGroup as group:
            # The connection was cancelled, and another task of it failed at the same time. This concerns only this
            # connection.
            connection.abort(ConnectionLost("the proxy is stopping"))
            cancelled = group.subgroup(trio.Cancelled)
            raise cancelled or group from None
        finally:
            gauge.inc(-1)
            self._release(accepted, source)

    async def _serve_streams(self, accepted: NewConnection, session: ReuseSession) -> None:
        """Serve the further TCP connections, called streams, that another proxy sends after one handshake (``reuse.py``)."""
        sources = self._context.admission.sources
        while await self._wait_next_stream(session) and self.listening:
            source = sources.enter(accepted.connection.peer.host)
            if source is None:
                # The client then tries a new connection, whose refusal is counted and logged.
                return
            try:
                is_served = await self._serve(accepted)
            finally:
                sources.leave(source)
            if not is_served:
                return

    async def _wait_next_stream(self, session: ReuseSession) -> bool:
        admission = self._context.admission
        if admission.waiting_acceptors:
            return False
        admission.idle_sessions[session] = self
        try:
            return await session.wait_open(self.drain_signal, self._context.deps.timers)
        finally:
            admission.idle_sessions.pop(session, None)

    def _release(self, accepted: NewConnection, source: str) -> None:
        connection = accepted.connection
        try:
            if accepted.session is not None:
                accepted.session.reusable.close()
            connection.close()
            self._context.connections.pop(connection, None)
            self._context.admission.leave(self, source)
        except Exception as error:  # noqa: BLE001
            abort_owner(connection, error, self.name)

    async def _serve(self, accepted: NewConnection) -> bool:
        """Serve a connection, or one of its streams. Returns False if it was refused."""
        context = self._context
        connection = accepted.connection
        source = ""
        context.runtime.overload.spend(NEW_WORK_SIZE)
        context.connections[connection] = self, trio.current_time()
        if accepted.load_balancer is not None:
            client = await read_proxy_protocol(context, accepted)
            if client is None:
                return False
            source = client
        try:
            serve = await self._prepare_serving(accepted)
            # This function keeps no reference to the configuration, because a connection may last longer than many of
            # them.
            if serve is not None:
                await serve()
        finally:
            context.admitted.pop(connection, None)
            if source:
                context.admission.sources.leave(source)
        return serve is not None

    async def _prepare_serving(self, accepted: NewConnection) -> Callable[[], Awaitable[None]] | None:
        """Find the filter chain for a connection. Returns the function that serves it, or None if it was refused."""
        context = self._context
        accepted_at = context.runtime.now()
        chosen = await choose_chain(context, accepted, self._config())
        if chosen is None:
            return None
        info = chosen.info
        chain = chosen.chain.chain
        manager = chosen.chain.manager
        admitted = AdmittedConnection(chosen.connection, info, chain.filters)
        context.admitted[accepted.connection] = admitted
        if chain.tls is not None and info.mtls and has_operator_trust(chain.tls):
            self._review_certificate(accepted.connection, chain.tls)
        chain_connections = self._chains.of(info.listener, chain, captured=info.captured)
        if manager is None:
            admitted.tcp = chosen.tcp or chosen.create_tcp(context.runtime)
        is_accepted = False
        try:
            if self._refuse_if_overloaded(accepted, admitted):
                return None
            if self._config() is not chosen.config:
                # The configuration has changed during the handshake. A slow client must not gain time by this.
                self.drain_removed_chains(accepted_at + context.drain_timeout())
                if not await review_connection(context, admitted, self._config()):
                    return None
                if chain_connections.deadline <= context.runtime.now():
                    context.refuse(chosen.connection, accepted.listener, "no_filter_chain", REMOVED_REASON)
                    return None
            is_accepted = True
        finally:
            if not is_accepted and chosen.tcp is not None:
                # It may already be connected to the server.
                chosen.tcp.discard()
        if manager is None:
            assert admitted.tcp is not None
            return partial(serve_tcp, admitted.tcp, chain_connections)
        http = HttpConnection(
            context,
            info,
            chosen.connection,
            manager,
            config=chosen.config,
            last_config=chain_connections.last_config,
            accept_tunnel=self.accept_tunnel,
            on_outdated_request=self._review.schedule_after_drain,
        )
        return partial(serve_http, context, http, manager.http, accepted.listener, chain_connections)

    def _refuse_if_overloaded(self, accepted: NewConnection, admitted: AdmittedConnection) -> bool:
        """This concerns only TCP. With HTTP, each request has its own destination, and is refused by itself."""
        overload = self._context.runtime.overload
        if admitted.tcp is None or not overload.active:
            return False
        if not overload.refuses(admitted.tcp.destination(), admitted.info.listener):
            return False
        self._context.refuse(admitted.connection, accepted.listener, "overload", OVERLOAD_REASON)
        return True

    def _review_certificate(self, connection: net.Connection, tls: DownstreamTls) -> None:
        if self._certificate_review is None:
            # Few proxies verify clients from outside the mesh, and one without TLS needs none of these modules.
            from meshd.proxy.downstream.certificates import CertificateReview

            self._certificate_review = CertificateReview(self._context)
        self._certificate_review.add(connection, tls)


@attrs.frozen(eq=False)
class Sockets:
    """The sockets for the listeners of a configuration. Created by ``prepare``; passed to ``commit``."""

    bindings: Mapping[str, Binding]
    """The bindings by listener name."""
    opened: Mapping[str, net.Listener]
    """The newly opened sockets by listener name."""
    failures: Mapping[str, ConfigError]
    """The listeners without a socket."""


class Acceptors:
    """All acceptors of an engine. Created by the engine."""

    def __init__(self, context: DownstreamContext, monitor: OverloadMonitor, review: ConnectionReview) -> None:
        self._context = context
        self._monitor = monitor
        self._review = review
        self.by_name: Mapping[str, Acceptor] = {}
        """The acceptors of the active configuration, by the names of their listeners."""
        self._bound: Mapping[str, Binding] = {}
        self._draining: set[Acceptor] = set()
        """Those of removed listeners, until their last connection has ended."""
        self._nursery: trio.Nursery | None = None
        self._ended = trio.Event()

    # Changing the configuration.

    def prepare(self, listeners: Iterable[Listener], *, isolate: bool = False) -> Sockets:
        """Open the missing sockets. Nothing that runs changes.

        Raises:
            ConfigError: an address is not available, or two listeners need it. With ``isolate``, this applies only to
                the listeners of the proxy itself.
        """
        options = self._context.deps.bindings
        failures: dict[str, ConfigError] = {}
        bindings = options.plan(listeners, failures if isolate else None)
        opened: dict[str, net.Listener] = {}
        for name, binding in bindings.items():
            try:
                if self._bound.get(name) != binding and self._previous_name(name, binding, bindings) is None:
                    opened[name] = self._open(name, binding)
            except ConfigError as error:
                if not isolate or options.is_required(name):
                    for listener in opened.values():
                        listener.close()
                    raise
                # A traceback would keep the configuration in memory.
                failures[name] = ConfigError(error.message, origin=error.origin)
        bound = {name: binding for name, binding in bindings.items() if name not in failures}
        return Sockets(bound, opened, failures)

    def commit(self, sockets: Sockets) -> None:
        """Switch to the acceptors of a configuration. ``end_outdated_connections`` must follow when it is active."""
        before = self.by_name
        bound = self._bound
        after: dict[str, Acceptor] = {}
        for name, binding in sockets.bindings.items():
            if name in sockets.opened:
                after[name] = Acceptor(
                    self._context, name, sockets.opened[name], monitor=self._monitor, review=self._review
                )
                self._start(after[name])
            elif bound.get(name) == binding:
                after[name] = before[name]
            else:
                previous_name = self._previous_name(name, binding, sockets.bindings)
                assert previous_name is not None, "prepare opened no socket, although there is none to keep"
                after[name] = before[previous_name]
                after[name].name = name
        self.by_name = after
        self._bound = dict(sockets.bindings)
        self._context.admission.acceptors = tuple(after.values())
        self._context.runtime.listen_addresses.replace(self.addresses.values())
        removed = set(before.values()).difference(after.values())
        if removed:
            deadline = trio.current_time() + self._context.drain_timeout()
            for acceptor in removed:
                acceptor.remove(deadline)
                if self._nursery is not None:
                    self._draining.add(acceptor)

    def end_outdated_connections(self) -> None:
        """End the connections whose filter chain the new configuration no longer has, or that it denies."""
        deadline = trio.current_time() + self._context.drain_timeout()
        for acceptor in self.by_name.values():
            acceptor.drain_removed_chains(deadline)
        self._review.schedule(deadline)

    def _previous_name(self, name: str, binding: Binding, bindings: Mapping[str, Binding]) -> str | None:
        """The old listener with the same address, whose socket a renamed listener takes over."""
        for other, bound in self._bound.items():
            if bound == binding and binding.address.port and other != name and bindings.get(other) != bound:
                return other
        return None

    def _open(self, name: str, binding: Binding) -> net.Listener:
        failure: OSError | None = None
        for acceptor in self._draining:
            if acceptor.address.port == binding.address.port:
                # It may still wait for handshakes.
                acceptor.stop_listening()
        for address in binding.candidates():
            try:
                return self._context.deps.network.listen(address)
            except OSError as error:
                failure = error
        reason = (failure.strerror or str(failure)) if failure is not None else "no port is free"
        hint = _bind_hint(failure, binding.address.port)
        refusal = ConfigError(f"cannot listen on {binding.address}: {reason}; {hint}", origin=f"listener {name}")
        raise with_cause(refusal, failure)

    # Running and ending.

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        """Accept until ``end`` or cancellation."""
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                for acceptor in self.by_name.values():
                    self._start(acceptor)
                task_status.started()
                await self._ended.wait()
        finally:
            self._nursery = None
            self.stop_listening()

    def _start(self, acceptor: Acceptor) -> None:
        # After ``end``, the nursery closes one step before ``run`` returns.
        if self._nursery is not None and not self._ended.is_set():
            self._nursery.start_soon(self._accept, acceptor)

    async def _accept(self, acceptor: Acceptor) -> None:
        try:
            # The listener is closed then, so the proxy is not ready and reports it.
            await run_owned(Contained(Owner.LISTENER, acceptor.name), acceptor.run)
        finally:
            self._draining.discard(acceptor)

    def stop_listening(self) -> None:
        """Accept no more connections."""
        for acceptor in self.by_name.values():
            acceptor.stop_listening()

    def announce_drain(self) -> None:
        """Ask all clients with their next response to open a new connection."""
        for acceptor in self.by_name.values():
            acceptor.drain_signal.announce()

    async def wait_done(self) -> None:
        """Wait until the last connection has ended."""
        if self._nursery is not None:
            for acceptor in (*self.by_name.values(), *self._draining):
                await acceptor.done.wait()

    def drain_inbound(self, deadline: float) -> list[Acceptor]:
        """Drain all acceptors except the outbound ones, and return them."""
        acceptors = [acceptor for acceptor in self.by_name.values() if not acceptor.is_outbound]
        acceptors.extend(self._draining)
        for acceptor in acceptors:
            acceptor.drain(deadline)
        return acceptors

    async def end(self, deadline: float) -> None:
        """Let running exchanges end, and close the rest at ``deadline`` (trio's clock). Then ``run`` returns.

        Outbound listeners end last, because the application may call other services for a running request.
        """
        outbound = [acceptor for acceptor in self.by_name.values() if acceptor.is_outbound]
        others = self.drain_inbound(deadline)
        try:
            if outbound and self._nursery is not None:
                with trio.move_on_at(deadline - IDLE_GRACE):
                    for acceptor in others:
                        await acceptor.done.wait()
        finally:
            for acceptor in outbound:
                acceptor.drain(deadline)
        await self.wait_done()
        self._ended.set()

    # Reading the state.

    @property
    def running(self) -> bool:
        """Whether the acceptors are running."""
        return self._nursery is not None

    @property
    def addresses(self) -> Mapping[str, Address]:
        """The real address of each listener in the current configuration."""
        return {name: acceptor.address for name, acceptor in self.by_name.items()}


def _bind_hint(failure: OSError | None, port: int) -> str:
    if failure is None or failure.errno == errno.EADDRINUSE:
        return "stop the process that uses this address, or choose another one"
    if failure.errno == errno.EACCES and port < FIRST_UNPRIVILEGED_PORT:
        return (
            f"ports below {FIRST_UNPRIVILEGED_PORT} need root or CAP_NET_BIND_SERVICE; a gateway can also use "
            f"meshd-gateway.socket, or --port {port}=:{8000 + port}"
        )
    if failure.errno == errno.EADDRNOTAVAIL:
        return "this host does not have that address: use one that it has, or listen on all addresses"
    if failure.errno in (errno.EMFILE, errno.ENFILE):
        return open_files.EXHAUSTED_HINT
    return "check the limits and permissions of this process, or choose another address"
