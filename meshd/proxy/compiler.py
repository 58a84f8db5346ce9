"""Compiles a snapshot into the listeners, filter chains and routes that the proxy runs (``config.py``).

All work that does not depend on a request is done here, when a snapshot is applied.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cache, partial
from typing import TYPE_CHECKING

import attrs

from meshd.errors import ConfigError
from meshd.features import load_part
from meshd.net.http.paths import normalizer
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.chains import needs_inspection, server_first_ports
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import BLOCK_ALL, VIRTUAL_INBOUND, VIRTUAL_OUTBOUND
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import VirtualHost
from meshd.proxy.config import (
    CompiledConnectionManager,
    CompiledFilterChain,
    CompiledListener,
    CompiledSnapshot,
    RecordedVersion,
    Services,
)
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.downstream.http import enter_route
from meshd.proxy.http.chain import compile_chain
from meshd.proxy.http.envoy_filters import ReroutingAction, ServerHeader, after_route_filters
from meshd.proxy.http.fallback import with_fallback
from meshd.proxy.http.forwarder import forward
from meshd.proxy.http.replies import local_response
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.retries import RetryPlan
from meshd.proxy.http.router import (
    UNPLANNED,
    CompiledVirtualHost,
    RouteEntry,
    RoutePlan,
    Router,
    Selector,
    is_shared,
    reject_misdirected_requests,
)
from meshd.proxy.http.signed import compared_url_parts
from meshd.proxy.isolation import Isolation
from meshd.proxy.metrics import ProxyCounters
from meshd.proxy.reasons import blocked_host_reason, wanted_address
from meshd.request.exchange import (
    AnyConnectionFilter,
    Exchange,
    NamedFilter,
    Next,
    Response,
)
from meshd.request.filter_state import FilterStateClaim
from meshd.telemetry import peers
from meshd.telemetry.metrics.istio import MessageMetrics, TcpMetrics
from meshd.telemetry.metrics.labels import OnDemandPeers
from meshd.telemetry.metrics.routes import count_routes
from meshd.telemetry.observers import Observer, ObserverContext, Observers, Reader, compile_observers
from meshd.telemetry.registry import OBSERVERS

if TYPE_CHECKING:
    from meshd.policy.error_pages import EarlyErrorPages
    from meshd.policy.local_replies import ReplyRewriter
    from meshd.policy.plan import ChainPlan
    from meshd.protocol.snapshot.filters import FilterSpec
    from meshd.proxy.http.intercepts import Intercepts
    from meshd.telemetry.recorder.observer import Recorder


_HTTP_PROTOCOLS = frozenset(("http/1.0", "http/1.1", "h2c"))
"""The protocols that can be detected in plaintext."""


def compile_config(
    snapshot: Snapshot,
    deps: EngineDependencies,
    claim: FilterStateClaim,
    previous: CompiledSnapshot | None = None,
    *,
    services: Services | None = None,
    isolate: bool = False,
) -> CompiledSnapshot:
    """Compile a snapshot. Routes that are equal in the version ``previous`` are reused.

    ``claim`` holds the state of filters. The caller releases it after a failure, or when the result is no longer used.
    ``services`` compiles the on-demand services. With ``isolate``, an invalid part refuses its traffic instead of
    raising an error.

    Raises:
        ConfigError: the proxy cannot run the snapshot; the error names the part.
    """
    context = filter_context(deps, claim)
    before = previous.router if previous is not None else None
    isolation = Isolation()
    router = _compile_router(snapshot, before, context, isolation if isolate else None)
    inline_tables = {table.name for table in snapshot.route_tables}

    def selector(http: HttpManager) -> Selector:
        is_on_demand = http.route_by_port or http.route_table not in inline_tables
        return services.selector(http) if services is not None and is_on_demand else router.selector(http)

    compile_one = partial(compile_listener, selector=selector, context=context, deps=deps)
    listeners = _compile_listeners(snapshot.listeners, compile_one, isolation if isolate else None)
    telemetry = snapshot.telemetry
    recorded = RecordedVersion(snapshot.version)
    on_demand = None if services is None else OnDemandPeers(services.cluster, services.caller)
    is_path_failure = None if deps.own_path is None else deps.own_path.has_failed
    return CompiledSnapshot(
        snapshot=snapshot,
        listeners=listeners if services is None else services.with_listeners(listeners),
        outbound=_outbound_by_port(each.listener for each in listeners.values()),
        router=router,
        node_metadata=peers.encode(telemetry.node),
        observers=compile_snapshot_observers(snapshot, router, services, claim, deps, recorded=recorded),
        tcp_metrics=TcpMetrics(
            deps.registry, telemetry, snapshot.clusters, snapshot.endpoints, on_demand, is_path_failure=is_path_failure
        ),
        message_metrics=MessageMetrics(deps.registry, telemetry, snapshot.clusters, on_demand),
        filter_state=claim,
        services=services,
        recorded=recorded,
        isolation=isolation,
        intercepts=_compile_intercepts(snapshot),
    )


def _compile_intercepts(snapshot: Snapshot) -> Intercepts | None:
    if snapshot.process is None or not snapshot.process.intercepts:
        return None
    # Few proxies ever know an intercept.
    from meshd.proxy.http.intercepts import Intercepts

    return Intercepts(snapshot.process.intercepts)


def filter_context(deps: EngineDependencies, claim: FilterStateClaim) -> FilterContext:
    """The environment of filters whose state belongs to a claim."""
    return FilterContext(
        deps.rng,
        claim,
        deps.registry,
        deps.others,
        deps.wall_clock,
        deps.adapters,
        deps,
        deps.pool,
        deps.memory.used,
        secret=deps.secret,
        in_thread=deps.in_thread,
        memory_limit=deps.limits.memory,
        child_memory=deps.child_memory,
        list_watchers=deps.list_watchers,
        log_default=deps.log_default,
    )


def _compile_listeners(
    listeners: Iterable[Listener], compile_one: Callable[[Listener], CompiledListener], isolation: Isolation | None
) -> dict[str, CompiledListener]:
    compiled: dict[str, CompiledListener] = {}
    for listener in listeners:
        if listener.name in compiled:
            raise ConfigError("two listeners have the same name", origin=f"listener {listener.name}")
        try:
            compiled[listener.name] = compile_one(listener)
        except Exception:
            if isolation is None:
                raise
            compiled[listener.name] = compile_one(isolation.check_listener(listener, compile_one))
    return compiled


def _compile_router(
    snapshot: Snapshot, before: Router | None, context: FilterContext, isolation: Isolation | None
) -> Router:
    try:
        router = Router.compile(snapshot.route_tables, before)
        plan_routes(router.entries(), context)
    except Exception:
        if isolation is None:
            raise
        isolation.check_tables(snapshot.route_tables, partial(compile_virtual_host, context=context))
        return _compile_router(isolation.apply(snapshot), before, context, None)
    return router


def compile_virtual_host(
    host: VirtualHost, context: FilterContext, before: CompiledVirtualHost | None = None
) -> CompiledVirtualHost:
    """Compile a virtual host with its filters. ``before`` is used again if it is equal. Raises as ``compile_config``."""
    compiled = before if before is not None and before.virtual_host == host else CompiledVirtualHost(host)
    plan_routes(compiled.entries(), context)
    return compiled


def compile_snapshot_observers(
    snapshot: Snapshot,
    router: Router,
    services: Services | None,
    claim: FilterStateClaim,
    deps: EngineDependencies,
    *,
    recorded: RecordedVersion,
) -> Observers:
    """The functions that process the finished exchanges of a configuration."""
    record = deps.recorder.reader(snapshot.version)
    if record is not None:
        record = Reader(partial(_record_exchanges, deps.recorder, recorded))
    context = ObserverContext(
        snapshot.telemetry,
        snapshot.clusters,
        deps.registry,
        deps.log_writer,
        deps.wall_clock,
        claim,
        record,
        deps.backlog,
        None if services is None else OnDemandPeers(services.cluster),
    )
    observers = (*OBSERVERS, *_route_observers(router, services), *_mixer_observers(snapshot), *deps.observers)
    compiled = compile_observers(observers, context)
    return compiled if deps.own_path is None else deps.own_path.divert(compiled)


def _record_exchanges(recorder: Recorder, recorded: RecordedVersion, exchanges: Iterator[Exchange], now: float) -> None:
    # The recorder may have been turned off since these exchanges began.
    if (reader := recorder.reader(recorded.version)) is not None:
        reader.read(exchanges, now)


def _route_observers(router: Router, services: Services | None) -> Iterator[Observer]:
    """Metrics of single routes, for routes that configure them."""
    if (services is not None and services.counts_routes) or any(entry.route.stat_prefix for entry in router.entries()):
        yield Observer("route-statistics", count_routes, connections=False)


def _mixer_observers(snapshot: Snapshot) -> Iterator[Observer]:
    """The observer for the rules of Istio 1.4 (Mixer)."""
    if snapshot.telemetry.mixer is not None:
        yield load_part("mixer", "observer")(snapshot.telemetry.mixer)


def _outbound_by_port(listeners: Iterable[Listener]) -> dict[int, tuple[Listener, ...]]:
    """The outbound listeners by port. Those for one service, also of ``--bind``, are not included.

    ``virtualInbound`` is included, as in Istio: outbound connections to that port end in its black hole.
    """
    fallbacks: list[Listener] = []
    by_port: dict[int, list[Listener]] = {0: []}
    for listener in listeners:
        if listener.name == VIRTUAL_OUTBOUND:
            fallbacks.append(listener)
        elif listener.name == VIRTUAL_INBOUND or (
            listener.direction is Direction.OUTBOUND and (listener.host or not listener.bound) and not listener.service
        ):
            by_port.setdefault(listener.port, []).append(listener)
    return {port: (*each, *fallbacks) for port, each in by_port.items()}


def compile_listener(
    listener: Listener, selector: Callable[[HttpManager], Selector], context: FilterContext, deps: EngineDependencies
) -> CompiledListener:
    """Compile a listener. ``selector`` is ``Router.selector``. Raises as ``compile_config``."""
    chains: dict[str, CompiledFilterChain] = {}
    chains_by_id: dict[int, CompiledFilterChain] = {}
    for chain in listener.every_chain:
        origin = f"listener {listener.name}, filter chain {chain.name}"
        if (chain.http is None) == (chain.tcp is None):
            raise ConfigError("a filter chain must be either HTTP or TCP", origin=origin)
        manager = None
        if chain.http is not None:
            try:
                manager = _compile_manager(chain, chain.http, selector(chain.http), context)
                if deps.limits.refuse_misdirected and is_shared(listener, chain):
                    count_misdirected = ProxyCounters(deps.registry).misdirected.labels(listener.name).inc
                    manager = attrs.evolve(
                        manager, select=reject_misdirected_requests(manager.select, listener, chain, count_misdirected)
                    )
            except ConfigError as error:
                raise ConfigError(error.message, origin=origin, path=error.path, code=error.code) from error
        filters = _connection_filters(chain.filters, context)
        chains_by_id[id(chain)] = CompiledFilterChain(chain, filters, manager, chain.tcp)
        # Open connections must not find a refusal as the new version of their chain: it has no filter that ends them.
        if chain.tcp is None or not chain.tcp.is_refusal:
            chains.setdefault(chain.kind, chains_by_id[id(chain)])
    selects_by_first_bytes = needs_inspection(listener, listener.default_destination_port or listener.port)
    return CompiledListener(
        listener,
        chains,
        chains_by_id,
        inspects=selects_by_first_bytes or any(chain.tls is not None for chain in listener.every_chain),
        inspects_http=any(_HTTP_PROTOCOLS.intersection(chain.match.application_protocols) for chain in listener.chains),
        server_first=server_first_ports(listener),
        explicit=any(chain.http is not None and chain.http.route_by_port for chain in listener.chains),
    )


def _compile_manager(
    chain: FilterChain, http: HttpManager, select: Selector, context: FilterContext
) -> CompiledConnectionManager:
    plan = _plan_chain(http, context)
    run, route_part = _compile_http_chain(http, *(plan or ((), ())))
    return CompiledConnectionManager(
        http=http,
        chain=chain,
        select=select,
        normalize=normalizer(http.path_normalization),
        run=run,
        enter_route=route_part,
        error_pages=_error_pages(http.filters),
        reply_rewriter=_reply_rewriter(http.filters),
        plan=plan,
        compared_url_parts=cache(partial(compared_url_parts, http.filters)),
    )


def _plan_chain(http: HttpManager, context: FilterContext) -> ChainPlan | None:
    if not http.filters:
        return None
    # Many proxies have no filters and need not load these modules.
    from meshd.policy.plan import plan_chain
    from meshd.policy.scopes import merge_checks

    plan = plan_chain(http, partial(_http_filters, context=context))
    return plan._replace(last=tuple(merge_checks(plan.last)))


def _compile_http_chain(
    http: HttpManager, first: tuple[NamedFilter, ...], last: tuple[NamedFilter, ...]
) -> tuple[Next, Next]:
    """The whole chain, and its part that begins with the filters of the route."""
    if http.sets_server:
        first = (NamedFilter("server-header", ServerHeader(http)), *first)
    route_part = after_route_filters(last, enter_route) if last else enter_route
    return compile_chain(first, route_part, last), route_part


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


def _reply_rewriter(specifications: Collection[FilterSpec]) -> ReplyRewriter | None:
    if not specifications:
        return None
    from meshd.protocol.snapshot.mutations import LocalReplies

    replies = next((each for each in specifications if isinstance(each, LocalReplies)), None)
    if replies is None:
        return None
    # Most proxies have no such settings.
    from meshd.policy.local_replies import ReplyRewriter

    return ReplyRewriter(replies)


def _http_filters(specifications: Collection[FilterSpec], context: FilterContext) -> tuple[NamedFilter, ...]:
    if not specifications:
        return ()
    # Many proxies have no filters and need not load these modules.
    from meshd.policy.chain import build_proxy_filters

    return build_proxy_filters(specifications, context)


def _connection_filters(
    specifications: Collection[FilterSpec], context: FilterContext
) -> tuple[AnyConnectionFilter, ...]:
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
    if entry.virtual_host == BLOCK_ALL:
        config = exchange.config
        request = exchange.request
        clusters = config.clusters_like(wanted_address(request).host)
        reply.reason = blocked_host_reason(clusters, request, config.snapshot.telemetry.node.namespace)
    response = local_response(exchange, reply)
    entry.edit_response(exchange, response.head)
    return response


def plan_routes(entries: Iterable[RouteEntry], context: FilterContext) -> None:
    """Compile the filters and actions of routes. Raises as ``compile_config``."""
    for entry in entries:
        if entry.plan is not UNPLANNED:
            context.kept.share(entry.plan.kept)
            continue
        try:
            entry.plan = _plan_route(entry, context)
        except ConfigError as error:
            origin = f"virtual host {entry.virtual_host}, route {entry.route.name}"
            raise ConfigError(error.message, origin=error.origin or origin, path=error.path, code=error.code) from error


def _with_rerouting(filters: tuple[NamedFilter, ...], action: Next) -> Next:
    if not any(each.reroutes for each in filters):
        return action
    return ReroutingAction(filters, action, enter_route)


def _plan_route(entry: RouteEntry, context: FilterContext) -> RoutePlan:
    mark = context.kept.mark()
    filters = _http_filters(entry.route.filters, context)
    action = entry.forward
    if action is None:
        direct = _with_rerouting(filters, _direct_response)
        state_keys = context.kept.since(mark)
        return RoutePlan(compile_chain(filters, direct), kept=state_keys, filters=filters, action=direct)
    policy = action.retry
    retry = RetryPlan.of(policy) if policy is not None and (policy.attempts > 0 or policy.per_try_timeout) else None
    run_action: Next = forward
    # Few proxies have any of these.
    if action.session is not None:
        from meshd.proxy.http.sessions import make_sticky_forwarder

        run_action = make_sticky_forwarder(action.session, context.wall_clock, context.kept)
    state_keys = context.kept.since(mark)
    if action.mirrors:
        from meshd.proxy.http.subrequests import make_mirroring_forwarder

        run_action = make_mirroring_forwarder(action, run_action, context)
    if action.fallback is not None:
        run_action = with_fallback(entry.route, action, run_action)
    run_action = _with_rerouting(filters, run_action)
    return RoutePlan(
        compile_chain(filters, run_action),
        timeout=action.timeout,
        retry=retry,
        missing_cluster_status=action.missing_cluster_status,
        kept=state_keys,
        filters=filters,
        action=run_action,
    )
