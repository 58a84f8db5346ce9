"""Filters with the services that they call: an authorizer, a collector of spans, and rate limits."""

from __future__ import annotations

import random
from collections.abc import Mapping

import attrs
import trio

from meshd.policy.context import FilterContext
from meshd.policy.limits.filter import RateLimiter
from meshd.protocol.snapshot.filters import (
    AuthorizationPolicy,
    AuthorizationRule,
    ExternalAuthorization,
    FilterSpec,
    Operation,
    RateLimit,
    RateLimits,
    RateLimitService,
)
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.root import AccessLog, Snapshot
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.protocol.snapshot.tracing import Collector, Form, Tracing
from meshd.request.filter_state import FilterStateStore
from tests.support.builders.snapshots import cluster, forward, gateway, inbound, outbound, route, with_access_log
from tests.support.fakes.backends import Answer, Behaviour, FakeUpstream
from tests.support.fakes.telemetry import ReceivedSpan, received
from tests.support.mesh.engine import RunningProxy

APP, AUTH = "10.0.0.1:9080", "10.0.0.2:8000"
COLLECTOR = "10.0.0.2:4318"
LIMIT = RateLimit("RateLimit default/reviews", 0, requests=60, seconds=60.0, burst=5)


def ext_authz(path: str = "/", **more: object) -> ExternalAuthorization:
    """Ask about everything below a path."""
    below = StringMatch(MatchKind.PREFIX, path)
    rules = (AuthorizationRule(operations=(Operation(paths=(below,)),)),)
    policies = (AuthorizationPolicy("ns[default]-policy[ask]", rules),)
    return ExternalAuthorization("opa", policies, cluster="auth", host="auth.test", **more)  # type: ignore[arg-type]


@attrs.frozen
class ProxyWithService:
    """An application whose sidecar asks a service about each request."""

    proxy: RunningProxy
    app: FakeUpstream
    service: FakeUpstream

    async def call(self, method: str = "GET", target: str = "/a?b=c", **more: object) -> Answer:
        return await self.proxy.client.request(self.proxy.address("virtualInbound"), method, target, **more)


async def with_service(
    nursery: trio.Nursery,
    spec: ExternalAuthorization | RateLimitService,
    *script: Behaviour,
    log: AccessLog = AccessLog(encoding="JSON"),
) -> ProxyWithService:
    """The service responds with the behaviours of ``script``."""
    clusters = ["app", cluster(spec.cluster, http2=isinstance(spec, RateLimitService) or spec.grpc)]
    endpoints = {"app": [APP], spec.cluster: [AUTH]}
    snapshot = inbound(route(forward("app")), permissive=True, filters=(spec,), clusters=clusters, endpoints=endpoints)
    proxy = await RunningProxy.start(nursery, with_access_log(snapshot, log))
    found = ProxyWithService(proxy, await proxy.upstream(APP, "app"), await proxy.upstream(AUTH, spec.cluster))
    found.service.script(*script)
    return found


def tracing(form: Form = Form.OTLP_HTTP, **more: object) -> Tracing:
    """All requests, unless said otherwise."""
    given = {"per_ten_thousand": 10_000, **more}
    return Tracing("otel", Collector(form, "collector", "otel.test"), **given)  # type: ignore[arg-type]


class TracingProxy:
    """One proxy between a client and a backend, and a collector."""

    def __init__(self, proxy: RunningProxy, app: FakeUpstream, collector: FakeUpstream, listener: str) -> None:
        self.proxy, self.app, self.collector, self.listener = proxy, app, collector, listener

    @classmethod
    async def open(
        cls, nursery: trio.Nursery, specification: Tracing | None, side: str = "outbound", *more: FilterSpec
    ) -> TracingProxy:
        """``side``: where the proxy stands."""
        proxy = await RunningProxy.start(nursery, tracing_snapshot(specification, side, *more))
        app, collector = await proxy.upstream(APP, "app"), await proxy.upstream(COLLECTOR, "collector")
        names = {"outbound": "virtualOutbound", "inbound": "virtualInbound", "gateway": "0.0.0.0_80"}
        return cls(proxy, app, collector, names[side])

    async def call(self, headers: Mapping[str, str] | None = None, target: str = "/a?b=c") -> dict[str, str]:
        """A request; gives the headers that the backend got."""
        await self.ask(headers, target)
        return {name.decode(): value.decode() for name, value in self.app.requests[-1].headers.items()}

    async def ask(self, headers: Mapping[str, str] | None = None, target: str = "/a?b=c") -> Answer:
        """A request; gives its answer."""
        items = [(name.encode(), value.encode()) for name, value in (headers or {}).items()]
        return await self.proxy.client.get(self.proxy.address(self.listener), target, headers=items)

    async def spans(self) -> list[ReceivedSpan]:
        """What the collector has heard once all has come."""
        await trio.sleep(2)
        return received(self.collector)


def tracing_snapshot(specification: Tracing | None, side: str, *others: FilterSpec) -> Snapshot:
    """A proxy with one route; its gateway tries three times."""
    filters = (*others, specification) if specification is not None else others
    grpc = specification is not None and specification.collector.form is Form.OTLP_GRPC
    more = {
        "clusters": ["app", cluster("collector", http2=grpc)],
        "endpoints": {"app": [APP], "collector": [COLLECTOR]},
    }
    retry = RetryPolicy(attempts=2, on=("5xx",))
    if side == "gateway":
        return gateway(route(forward("app", retry=retry)), filters=filters, **more)  # type: ignore[arg-type]
    if side == "inbound":
        return inbound(route(forward("app")), permissive=True, filters=filters, **more)  # type: ignore[arg-type]
    return outbound(route(forward("app")), http={"filters": filters}, **more)  # type: ignore[arg-type]


def limiter(*limits: RateLimit, store: FilterStateStore | None = None, **context: object) -> RateLimiter:
    given = FilterContext(random.Random(1), (store or FilterStateStore()).claim(), **context)  # type: ignore[arg-type]
    return RateLimiter(RateLimits(limits), given)
