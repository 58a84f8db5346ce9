"""Compiles a snapshot into the listeners, filter chains and routes that the proxy runs.

``compile_chain`` returns ``Next``, which calls the first filter. Neighbouring ``HeadFilter``s share one loop; each
``Filter`` adds one ``await``. Requests pass the filters from first to last, and responses from last to first. A
response that a filter makes itself passes this filter and those before it, like Envoy's local replies.

A chain with filters that wait runs in a cancel scope, because such a wait may have to be ended. Other chains need
none.

All work that does not depend on a request is done here, when a snapshot is applied: chains of filters, routers, and
the plan of every route.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, cast

import attrs
import trio

from meshd.errors import ConfigError
from meshd.exchange import (
    ConnectionInfo,
    Exchange,
    Filter,
    ForConnections,
    HeadFilter,
    Named,
    Next,
    Reply,
    Response,
    waits,
)
from meshd.filter_state import FilterStateClaim, FilterStateStore
from meshd.net.http.validation import normalizer
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.chains import VIRTUAL_INBOUND, VIRTUAL_OUTBOUND, needs_inspection, server_first_ports
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import Route
from meshd.proxy.config import (
    CompiledConnectionManager,
    CompiledFilterChain,
    CompiledListener,
    CompiledSnapshot,
    DateLine,
)
from meshd.proxy.dependencies import ProxyDependencies
from meshd.proxy.downstream.http import enter_route
from meshd.proxy.http.forwarder import forward
from meshd.proxy.http.headers import RequestIds
from meshd.proxy.http.replies import local_response
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.retries import RetryPlan
from meshd.proxy.http.router import UNPLANNED, RouteEntry, RoutePlan, Router, is_shared, reject_misdirected_requests
from meshd.proxy.http.upload import hold_body
from meshd.proxy.metrics import ProxyCounters
from meshd.telemetry import peers
from meshd.telemetry.metrics.istio import MessageMetrics, TcpMetrics
from meshd.telemetry.observers import Observer, ObserverContext, Observers, compile_observers
from meshd.telemetry.registry import OBSERVERS

if TYPE_CHECKING:
    from meshd.callout import Answer, Question
    from meshd.policy.error_pages import EarlyErrorPages
    from meshd.protocol.snapshot.filters import FilterSpec


# Compiles a list of filters into one function. Only filters that wait cost an ``await``.


def compile_chain(filters: Sequence[Named], last: Next) -> Next:
    """One function that runs ``filters`` in order around ``last``."""
    chain = last
    heads: list[Named] = []
    for each in reversed(filters):
        if waits(each.item):
            chain = _waiting(each.name, cast("Filter", each.item), _deciding(heads, chain))
            heads = []
        else:
            heads.insert(0, each)
    chain = _deciding(heads, chain)
    return _scoped(chain) if any(waits(each.item) for each in filters) else chain


def _deciding(heads: Sequence[Named], after: Next) -> Next:
    """Run neighbouring head filters before the rest of the chain."""
    rest = list(heads)
    while rest and getattr(rest[-1].item, "decides_only", False):
        # These filters do not change responses, so this function need not wait for the response.
        after = _refusing(rest.pop(), after)
    if not rest:
        return after
    filters = tuple((each.name, cast("HeadFilter", each.item)) for each in rest)
    if len(filters) == 1:
        return _deciding_one(*filters[0], after)
    backwards = tuple(item for _, item in reversed(filters))

    async def decide(exchange: Exchange) -> Response:
        for at, (name, item) in enumerate(filters):
            reply = item.request(exchange)
            if reply is not None:
                response = _local_response(exchange, name, reply)
                for _, passed in reversed(filters[: at + 1]):
                    passed.response(exchange, response.head)
                return response
        response = await after(exchange)
        for item in backwards:
            item.response(exchange, response.head)
        return response

    return decide


def _local_response(exchange: Exchange, name: str, reply: Reply) -> Response:
    """The response of a filter. It has the headers that the route adds to all its responses, as in Envoy."""
    exchange.answered_by = name
    response = local_response(exchange, reply)
    if isinstance(exchange, ProxyExchange) and exchange.entry is not None:
        exchange.entry.edit_refusal(exchange, response.head, exchange.live.rng)
    return response


def _deciding_one(name: str, item: HeadFilter, after: Next) -> Next:
    ask, amend = item.request, item.response

    async def decide(exchange: Exchange) -> Response:
        reply = ask(exchange)
        response = await after(exchange) if reply is None else _local_response(exchange, name, reply)
        amend(exchange, response.head)
        return response

    return decide


def _refusing(each: Named, after: Next) -> Next:
    name, ask = each.name, cast("HeadFilter", each.item).request

    def decide(exchange: Exchange) -> Awaitable[Response]:
        reply = ask(exchange)
        return after(exchange) if reply is None else _refuse(exchange, name, reply)

    return decide


async def _refuse(exchange: Exchange, name: str, reply: Reply) -> Response:
    return _local_response(exchange, name, reply)


def _waiting(name: str, item: Filter, after: Next) -> Next:
    async def wait(exchange: Exchange) -> Response:
        found = await item(exchange, after)
        return _local_response(exchange, name, found) if isinstance(found, Reply) else found

    return wait


def _scoped(chain: Next) -> Next:
    async def scoped(exchange: Exchange) -> Response:
        assert isinstance(exchange, ProxyExchange)
        outer = exchange.scope
        with trio.CancelScope() as scope:
            exchange.scope = scope
            if exchange.failure is not None:
                scope.cancel()
            try:
                return await chain(exchange)
            finally:
                exchange.scope = outer
        assert exchange.failure is not None
        raise exchange.failure

    return scoped


# Compiles a snapshot into the values that requests and connections use (``proxy/config.py``).

_BLOCK_ALL = "block_all"
"""The virtual host for unknown hosts if ``outboundTrafficPolicy`` is ``REGISTRY_ONLY``."""
_HTTP_PROTOCOLS = frozenset(("http/1.0", "http/1.1", "h2c"))
"""The protocols that can be detected in plaintext."""


def compile_live(
    snapshot: Snapshot,
    world: ProxyDependencies,
    request_ids: RequestIds,
    keeper: FilterStateStore,
    before: CompiledSnapshot | None = None,
) -> CompiledSnapshot:
    """Compile a snapshot. Routes that are equal in the version ``before`` are reused.

    Args:
        snapshot: The snapshot to compile.
        world: The environment of the data plane.
        request_ids: Generates request ids.
        keeper: Holds the state of filters. When the result is no longer used, its ``kept`` must be released.
        before: The version that runs now.

    Raises:
        ConfigError: the proxy cannot run the snapshot; the error names the part.
    """
    kept = keeper.claim()
    try:
        return _compile(snapshot, world, request_ids, kept, before)
    except BaseException:
        kept.release()
        raise


def _compile(
    snapshot: Snapshot,
    world: ProxyDependencies,
    request_ids: RequestIds,
    kept: FilterStateClaim,
    before: CompiledSnapshot | None,
) -> CompiledSnapshot:
    context = FilterContext(
        world.rng,
        kept,
        world.registry,
        world.others,
        world.wall_clock,
        world.adapters,
        world,
        world.pool,
        world.memory.used,
    )
    router = Router.compile(snapshot.route_tables, before.router if before is not None else None)
    _plan_routes(router, context)
    listeners: dict[str, CompiledListener] = {}
    for listener in snapshot.listeners:
        if listener.name in listeners:
            raise ConfigError("two listeners have the same name", origin=f"listener {listener.name}")
        listeners[listener.name] = _compile_listener(listener, router, context, world)
    telemetry = snapshot.telemetry
    counters = ProxyCounters(world.registry)
    return CompiledSnapshot(
        snapshot=snapshot,
        listeners=listeners,
        outbound=_outbound_by_port(snapshot.listeners),
        router=router,
        rng=world.rng,
        timers=world.timers,
        limits=world.limits,
        pipes=world.pipes,
        resolver=world.resolver,
        request_ids=request_ids,
        node_metadata=peers.encode(telemetry.node),
        observers=_compile_observers(snapshot, router, kept, world, counters.bugs.inc),
        tcp_metrics=TcpMetrics(world.registry, telemetry, snapshot.clusters, snapshot.endpoints),
        message_metrics=MessageMetrics(world.registry, telemetry, snapshot.clusters),
        date=DateLine(world.wall_clock),
        introduces=any(cluster.proxy_protocol for cluster in snapshot.clusters),
        slow_bodies=lambda listener: counters.slow_bodies.labels(listener).inc(),
        kept=kept,
        hold_body=hold_body,
        ask=_ask,
    )


def _compile_observers(
    snapshot: Snapshot,
    router: Router,
    kept: FilterStateClaim,
    world: ProxyDependencies,
    on_bug: Callable[[], None],
) -> Observers:
    context = ObserverContext(
        snapshot.telemetry,
        snapshot.clusters,
        world.registry,
        world.log_writer,
        world.wall_clock,
        kept,
        world.recorder.reader(snapshot.version),
        world.backlog,
    )
    observers = (*OBSERVERS, *_of_routes(router), *_of_mixer(snapshot), *world.observers)
    return compile_observers(observers, context, on_bug)


def _ask(live: CompiledSnapshot, connection: ConnectionInfo, question: Question) -> Awaitable[Answer]:
    # Few proxies send such requests.
    from meshd.proxy.http.subrequests import send_callout_request

    return send_callout_request(live, connection, question)


def _of_routes(router: Router) -> Iterator[Observer]:
    """Metrics of single routes, for routes that configure them."""
    if any(entry.route.stat_prefix for entry in router.entries()):
        # Very few proxies need this module.
        from meshd.telemetry.metrics.routes import count_routes

        yield Observer("route-statistics", count_routes, connections=False)


def _of_mixer(snapshot: Snapshot) -> Iterator[Observer]:
    """The observer for the rules of Istio 1.4 (Mixer)."""
    if snapshot.telemetry.mixer is not None:
        # Few proxies have such rules.
        from meshd.policy.mixer.observer import observer_of

        yield observer_of(snapshot.telemetry.mixer)


def _outbound_by_port(listeners: Iterable[Listener]) -> dict[int, tuple[Listener, ...]]:
    """The outbound listeners by port. Listeners of ``--bind`` are for one service and not included.

    ``virtualInbound`` is included, as in Istio: outbound connections to that port end in its black hole.
    """
    rest: list[Listener] = []
    found: dict[int, list[Listener]] = {0: []}
    for listener in listeners:
        if listener.name == VIRTUAL_OUTBOUND:
            rest.append(listener)
        elif listener.name == VIRTUAL_INBOUND or (
            listener.direction is Direction.OUTBOUND and (listener.host or not listener.bound)
        ):
            found.setdefault(listener.port, []).append(listener)
    return {port: (*each, *rest) for port, each in found.items()}


def _compile_listener(
    listener: Listener, router: Router, context: FilterContext, world: ProxyDependencies
) -> CompiledListener:
    chains: dict[str, CompiledFilterChain] = {}
    chosen: dict[int, CompiledFilterChain] = {}
    for chain in listener.every_chain:
        where = f"listener {listener.name}, filter chain {chain.name}"
        if (chain.http is None) == (chain.tcp is None):
            raise ConfigError("a filter chain must be either HTTP or TCP", origin=where)
        manager = None
        if chain.http is not None:
            try:
                manager = _compile_manager(listener, chain, chain.http, router, context)
                if world.limits.refuse_misdirected and is_shared(listener, chain):
                    refused = ProxyCounters(world.registry).misdirected.labels(listener.name).inc
                    manager = attrs.evolve(
                        manager, select=reject_misdirected_requests(manager.select, listener, chain, refused)
                    )
            except ConfigError as error:
                raise ConfigError(error.message, origin=where, path=error.path, code=error.code) from error
        filters = _connection_filters(chain.filters, context)
        chosen[id(chain)] = CompiledFilterChain(chain, filters, manager, chain.tcp)
        chains.setdefault(chain.kind, chosen[id(chain)])
    decides = needs_inspection(listener, listener.default_destination_port or listener.port)
    return CompiledListener(
        listener,
        chains,
        chosen,
        inspects=decides or any(chain.tls is not None for chain in listener.every_chain),
        inspects_http=any(_HTTP_PROTOCOLS.intersection(chain.match.application_protocols) for chain in listener.chains),
        server_first=server_first_ports(listener),
        explicit=any(chain.http is not None and chain.http.route_by_port for chain in listener.chains),
    )


def _compile_manager(
    listener: Listener,
    chain: FilterChain,
    http: HttpManager,
    router: Router,
    context: FilterContext,
) -> CompiledConnectionManager:
    return CompiledConnectionManager(
        http=http,
        chain=chain,
        direction=listener.direction,
        select=router.selector(http),
        normalize=normalizer(http.path_normalization),
        run=compile_chain(_filters(http.filters, context), enter_route),
        error_pages=_error_pages(http.filters),
    )


def _error_pages(specifications: Collection[FilterSpec]) -> EarlyErrorPages | None:
    if not specifications:
        return None
    from meshd.protocol.snapshot.filters import HeaderPolicies

    policies = (each for each in specifications if isinstance(each, HeaderPolicies))
    rules = [rule for each in policies for rule in each.rules if rule.error_page is not None]
    if not rules:
        return None
    # Most proxies have no such pages.
    from meshd.policy.error_pages import EarlyErrorPages

    return EarlyErrorPages(rules)


def _filters(specifications: Collection[FilterSpec], context: FilterContext) -> tuple[Named, ...]:
    if not specifications:
        return ()
    # Many proxies have no filters and need not load these modules.
    from meshd.policy.chain import build_filters

    return build_filters(specifications, context)


def _connection_filters(specifications: Collection[FilterSpec], context: FilterContext) -> tuple[ForConnections, ...]:
    if not specifications:
        return ()
    from meshd.policy.chain import build_connection_filters

    return build_connection_filters(specifications, context)


async def _direct_response(exchange: Exchange) -> Response:
    """A route that responds itself: a redirect or a direct response."""
    assert isinstance(exchange, ProxyExchange)
    entry = exchange.entry
    assert entry is not None
    reply = entry.reply(exchange)
    if entry.virtual_host == _BLOCK_ALL:
        # Loaded here because most proxies refuse no host.
        from meshd.proxy.reasons import blocked_host_reason

        snapshot = exchange.live.snapshot
        reply.reason = blocked_host_reason(snapshot.clusters, exchange.request, snapshot.telemetry.node.namespace)
    response = local_response(exchange, reply)
    entry.edit_response(exchange, response.head)
    return response


def _plan_routes(router: Router, context: FilterContext) -> None:
    for entry in router.entries():
        if entry.plan is not UNPLANNED:
            context.kept.share(entry.plan.kept)
            continue
        try:
            entry.plan = _plan(entry, entry.route, context)
        except ConfigError as error:
            where = f"virtual host {entry.virtual_host}, route {entry.route.name}"
            raise ConfigError(error.message, origin=error.origin or where, path=error.path, code=error.code) from error


def _plan(entry: RouteEntry, route: Route, context: FilterContext) -> RoutePlan:
    mark = context.kept.mark()
    filters = _filters(route.filters, context)
    kept = context.kept.since(mark)
    action = entry.forward
    if action is None:
        return RoutePlan(compile_chain(filters, _direct_response), kept=kept)
    retry = RetryPlan.of(action.retry) if action.retry is not None and action.retry.attempts > 0 else None
    if retry is None and action.retry is not None and action.retry.per_try_timeout:
        retry = RetryPlan.of(action.retry)
    last: Next = forward
    # Few proxies have any of these.
    if action.session is not None:
        from meshd.proxy.http.sessions import make_sticky_forwarder

        last = make_sticky_forwarder(action.session, context.wall_clock)
    if action.mirrors:
        from meshd.proxy.http.subrequests import make_mirroring_forwarder

        last = make_mirroring_forwarder(action, last, context)
    return RoutePlan(
        compile_chain(filters, last),
        timeout=action.timeout,
        retry=retry,
        missing_cluster_status=action.missing_cluster_status,
        kept=kept,
    )
