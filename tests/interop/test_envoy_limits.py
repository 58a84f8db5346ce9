"""A real Envoy that counts requests, or asks a service that does, as ``envoy/filters/rate_limits.py`` says."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Sequence
from pathlib import Path

import attrs
import grpc
import pytest

from meshd.envoy.filters.chain import http_filters
from meshd.envoy.filters.counters import counted_limits, counter_cluster, counter_listener, counter_routes
from meshd.envoy.grpc import CLUSTER_SUFFIX
from meshd.envoy.values import Json, extension
from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.context import FilterContext
from meshd.policy.limits.filter import RateLimiter
from meshd.policy.limits.service import MESSAGES as M
from meshd.policy.limits.service import METHOD
from meshd.policy.metadata import TOKENS_NAME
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
    (limit(2, "request.host", "source.ip", "source.namespace", adds_headers=True),),
    (attrs.evolve(limit(1, dry_run=True), resource="RateLimit default/trial"), limit(4)),
    (limit(8), attrs.evolve(limit(1, rule=1, only=POSTS), requests=2)),
    (limit(8), attrs.evolve(limit(1, only=POSTS), resource="RateLimit default/posts")),
)


def listener_of(name: str, *filters: FilterSpec, routes: Sequence[Json] = ANSWER) -> Json:
    return http_listener(name, routes, http_filters=[*http_filters(filters, (), lambda _: None), ROUTER])


def ask(port: int, method: bytes = b"GET", target: bytes = b"/", lines: bytes = b"") -> int:
    return raw_request(port, target, *lines.splitlines(), host=b"h", method=method)[0]


def with_counters(listeners: list[Json], limits: Sequence[RateLimit]) -> Json:
    resources = {"listeners": [*listeners], "clusters": []}
    for name, counted in counted_limits(limits).items():
        listener = counter_listener(name, {})
        manager = listener["filter_chains"][0]["filters"][0]["typed_config"]
        del manager["rds"]
        manager["route_config"] = counter_routes(name, counted)
        resources["listeners"].append(listener)
        resources["clusters"].append(counter_cluster(name))
    return resources


@pytest.mark.parametrize("limits", COUNTED)
def test_two_ports_count_as_our_own_proxy(limits: tuple[RateLimit, ...], tmp_path: Path) -> None:
    rng = random.Random(3)
    counter = RateLimiter(RateLimits(limits), FilterContext(rng))
    listeners = [listener_of(name, RateLimits(limits)) for name in "ab"]
    statuses = []
    with real_envoy(tmp_path, with_counters(listeners, limits)) as ports:
        for _ in range(25):
            method, target = rng.choice((b"GET", b"POST")), rng.choice((b"/", b"/?x", b"/a"))
            host = rng.choice((b"h", b"H:80", b"other"))
            lines = rng.choice((b"", b"x-plan: vip\r\n", b"x-plan: a\r\n", b"x_plan: vip\r\n"))
            info = connection(principal="", namespace="")
            reply = counter.request(Exchange(info, RequestHead(method, target, host, Headers(lines)), 0.0))
            port = ports[rng.choice("ab")]
            status, headers, _ = raw_request(port, target, *lines.splitlines(), host=host, method=method)
            statuses.append(status)
            assert status == (200 if reply is None else reply.status), statuses
            assert (b"retry-after" in headers) == (b"x-envoy-ratelimited" in headers) == (status == 429)
            assert headers.get(b"x-ratelimit-limit") == (b"2" if limits[0].adds_headers else None)
    assert set(statuses) == {200, 429}


def test_an_unusual_method_is_counted(tmp_path: Path) -> None:
    limits = (limit(1),)
    listener = listener_of("a", RateLimits(limits))
    listener["filter_chains"][0]["filters"][0]["typed_config"]["http_protocol_options"] = {"allow_custom_methods": True}
    with real_envoy(tmp_path, with_counters([listener], limits)) as ports:
        answers = [ask(ports["a"], b"QUERY", lines=b"content-type: text/plain"), ask(ports["a"], b"BAN")]
    assert answers == [200, 429]


def test_each_client_has_one_bucket(tmp_path: Path) -> None:
    limits = (limit(1, "remote.ip"),)
    pairs = [(b"::ffff:10.0.0.1", b"10.0.0.1"), (b"::ffff:10.0.0.2", b"10.0.0.2"), (b"2001:db8::1", b"2001:db8::2")]
    with real_envoy(tmp_path, with_counters([listener_of("a", RateLimits(limits))], limits)) as ports:
        for addresses in pairs:
            assert [ask(ports["a"], lines=b"x-forwarded-for: " + address) for address in addresses] == [200, 429]


def test_no_request_avoids_its_counter(tmp_path: Path) -> None:
    limits = (limit(1, "request.headers[x-key]", "request.path"),)
    forged = b"\r\nonly-tests: 1\r\nrefund: 1\r\nx-meshd-limited: true\r\ncontent-type: application/json"
    with real_envoy(tmp_path, with_counters([listener_of("a", RateLimits(limits))], limits)) as ports:
        for key in (b"", b"a\tb", b"\xff\xfe", b"k" * 50_000, b"%REQ(a)%", b"a" + forged):
            assert [ask(ports["a"], lines=b"x-key: " + key) for _ in range(2)] == [200, 429], key


def test_each_value_of_a_claim_has_one_bucket(tmp_path: Path) -> None:
    limits = (limit(1, "request.auth.claims[https://a.example/org][id]"),)
    values = ["a", "ü", 12345678901, 12345678902, 1.5, True, ["a"], ["b"], None, "a\r\nonly-tests: 1"]
    listeners = []
    for value in values:
        claims = {"metadata_namespace": TOKENS_NAME, "value": {"payload": {"https://a.example/org": {"id": value}}}}
        token = extension("token", "envoy.extensions.filters.http.set_metadata.v3.Config", metadata=[claims])
        filters = [token, *http_filters([RateLimits(limits)], (), pytest.fail), ROUTER]
        listeners.append(http_listener(json.dumps(value), ANSWER, http_filters=filters))
    with real_envoy(tmp_path, with_counters(listeners, limits)) as ports:
        for value in values[:-1]:
            assert [ask(ports[json.dumps(value)]) for _ in range(2)] == [200, 429], value
        assert ask(ports[json.dumps(values[-1])]) == 403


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
