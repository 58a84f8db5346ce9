"""A real Envoy that counts requests, or asks a service that does, as ``envoy/filters/rate_limits.py`` says."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Sequence
from pathlib import Path

import grpc
import pytest

from meshd.envoy.filters.chain import http_filters, table_filters
from meshd.envoy.grpc import CLUSTER_SUFFIX
from meshd.envoy.values import Json, typed
from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.context import FilterContext
from meshd.policy.limits.filter import RateLimiter
from meshd.policy.limits.service import MESSAGES as M
from meshd.policy.limits.service import METHOD
from meshd.protocol.snapshot.filters import (
    AuthorizationRule,
    Condition,
    DescriptorEntry,
    FilterSpec,
    Operation,
    RateLimit,
    RateLimitDescriptor,
    RateLimits,
    RateLimitService,
)
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.request.exchange import Exchange
from tests.support.builders.envoy import ANSWER, HTTP2, ROUTER, http_listener, static_cluster
from tests.support.builders.exchanges import connection
from tests.support.servers.envoy import raw_request, real_envoy
from tests.support.servers.web import grpc_server
from tests.support.system.http import Handler, ThreadedServer

pytestmark = pytest.mark.slow

HOUR = 3600.0
VIP = AuthorizationRule(conditions=(Condition("request.headers[x-plan]", (StringMatch(MatchKind.EXACT, "vip"),)),))
POSTS = AuthorizationRule(operations=(Operation(methods=(StringMatch(MatchKind.EXACT, "POST"),)),))


def limit(burst: int, *by: str, rule: int = 0, **more: object) -> RateLimit:
    return RateLimit("RateLimit default/web", rule, 1, HOUR, burst, by, **more)  # type: ignore[arg-type]


COUNTED = (
    (limit(3),),
    (limit(2, "request.headers[x-plan]"),),
    (limit(2, "request.path", "request.method"),),
    (limit(2, only=VIP),),
    (limit(3, "remote.ip", only=POSTS),),
    (limit(2, "source.principal", "request.auth.principal"),),
    (limit(1, dry_run=True), limit(4, rule=1)),
)


def listener_of(name: str, *filters: FilterSpec, routes: Sequence[Json] = ANSWER) -> Json:
    return http_listener(name, routes, http_filters=[*http_filters(filters, (), lambda _: None), ROUTER])


def ask(port: int, method: bytes = b"GET", target: bytes = b"/", lines: bytes = b"") -> int:
    return raw_request(port, target, *lines.splitlines(), host=b"h", method=method)[0]


def test_requests_are_counted_as_by_our_own_proxy(tmp_path: Path) -> None:
    rng = random.Random(3)
    listeners = [listener_of(str(number), RateLimits(limits)) for number, limits in enumerate(COUNTED)]
    with real_envoy(tmp_path, {"listeners": listeners}) as ports:
        for number, limits in enumerate(COUNTED):
            counter = RateLimiter(RateLimits(limits), FilterContext(rng))
            statuses = []
            for _ in range(25):
                method, target = rng.choice((b"GET", b"POST")), rng.choice((b"/", b"/?x", b"/a"))
                lines = rng.choice((b"", b"x-plan: vip\r\n", b"x-plan: a\r\n", b"x_plan: vip\r\n"))
                info = connection(principal="", namespace="")
                asked = Exchange(info, RequestHead(method, target, b"h", Headers(lines)), 0.0)
                reply = counter.request(asked)
                statuses.append(ask(ports[str(number)], method, target, lines))
                assert statuses[-1] == (200 if reply is None else reply.status), (number, statuses)
            assert set(statuses) == {200, 429}


def test_chains_with_one_route_configuration_count_together(tmp_path: Path) -> None:
    limits = (RateLimits((limit(3),)),)
    said = {"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": ANSWER}], "name": "r"}
    table = typed("envoy.config.route.v3.RouteConfiguration", typed_per_filter_config=table_filters(limits), **said)
    (tmp_path / "r.json").write_text(json.dumps({"resources": [table]}))
    source = {"path_config_source": {"path": str(tmp_path / "r.json")}, "resource_api_version": "V3"}
    listeners = []
    for name in "ab":
        filters = [*http_filters(limits, (), lambda _: None, by_table=True), ROUTER]
        made: Json = http_listener(
            name, (), http_filters=filters, rds={"route_config_name": "r", "config_source": source}
        )
        del made["filter_chains"][0]["filters"][0]["typed_config"]["route_config"]
        listeners.append(made)
    with real_envoy(tmp_path, {"listeners": listeners}) as ports:
        assert [ask(ports[name]) for name in "ababb"] == [200, 200, 200, 429, 429]


@pytest.fixture
def counter() -> Iterator[tuple[int, list[dict[str, str]]]]:
    """The port of a service that refuses customers called ``over``, and what it was asked about."""
    asked: list[dict[str, str]] = []

    def decide(message: bytes, _context: grpc.ServicerContext) -> bytes:
        found = [
            {each.key: each.value for each in said.entries}
            for said in M.RateLimitRequest.FromString(message).descriptors
        ]
        asked.extend(found)
        over = any(each.get("customer") == "over" for each in found)
        return M.RateLimitResponse(overall_code=2 if over else 1).SerializeToString()  # type: ignore[no-any-return]

    with grpc_server({METHOD: decide}) as port:
        yield port, asked


class Backend(Handler):
    """Envoy asks the service only about requests that it forwards."""

    do_GET = do_POST = Handler.reply


def test_a_service_is_asked_about_what_it_counts(counter: tuple[int, list[dict[str, str]]], tmp_path: Path) -> None:
    port, asked = counter
    customer = DescriptorEntry("customer", by="request.headers[x-customer]")
    service = RateLimitService(
        "RateLimit default/shop",
        "shop",
        (
            RateLimitDescriptor((DescriptorEntry("kind", "all"), customer)),
            RateLimitDescriptor((DescriptorEntry("path", by="request.path"), DescriptorEntry("kind", "post")), POSTS),
        ),
        cluster="counter",
        host="counter",
        timeout=5,
        own_ports=(9,),
    )
    routes: list[Json] = [{"match": {"prefix": "/"}, "route": {"cluster": "backend"}}]
    listener = listener_of("a", service, routes=routes)
    with ThreadedServer(Backend) as backend:
        clusters = [
            static_cluster("backend", backend.server_port),
            static_cluster(f"counter{CLUSTER_SUFFIX}", port, typed_extension_protocol_options=HTTP2),
        ]
        with real_envoy(tmp_path, {"listeners": [listener], "clusters": clusters}) as ports:
            assert ask(ports["a"]) == 200
            assert asked == [], "it is described by nothing"
            assert ask(ports["a"], lines=b"x-customer: a\r\n") == 200
            assert ask(ports["a"], b"POST", b"/b?c") == 200
            assert ask(ports["a"], lines=b"x-customer: over\r\n") == 429
    assert asked == [
        {"kind": "all", "customer": "a"},
        {"path": "/b", "kind": "post"},
        {"kind": "all", "customer": "over"},
    ]
