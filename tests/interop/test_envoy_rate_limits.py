"""A real Envoy and a meshd gateway before the same backend, with the same limits, and with one rate limit service."""

from __future__ import annotations

import http.client
import http.server
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import attrs
import grpc
import pytest

from meshd.policy.limits.service import MESSAGES as M
from meshd.policy.limits.service import METHOD
from tests.interop.runs import real_gateway
from tests.support.builders.envoy import HTTP2, ROUTER, http_listener, local_limit, named, static_cluster, typed
from tests.support.builders.resources import resource, static_service
from tests.support.servers.envoy import real_envoy
from tests.support.servers.web import grpc_server
from tests.support.system import programs
from tests.support.system.http import Handler, ThreadedServer

pytestmark = pytest.mark.slow

LOCAL = resource("RateLimit", "local", "{rateLimitHeaders: true, limits: [{requests: 6, per: minute, burst: 3}]}")
ASKED = """
---
apiVersion: meshd.dev/v1
kind: RateLimit
metadata: {name: asked}
spec:
  rateLimitHeaders: true
  service:
    host: counter.example
    port: 8081
    domain: shop
    timeout: 5s
    failureModeDeny: DENY
    descriptors:
    - entries: [{key: generic_key, value: all}, {key: customer, by: "request.headers[x-customer]"}]
"""


@attrs.frozen
class Servers:
    """What stands behind both proxies, and what it has got."""

    backend: int
    counter: int
    heard: list[tuple[str, ...]]
    asked: list[bytes]


class Backend(Handler):
    """Keeps what the service has told it."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.server.heard.append(tuple(self.headers.get_all("x-told", [])))  # type: ignore[attr-defined]
        self.reply()


def answers(asked: list[bytes]) -> Any:
    """What the service says: the customer's name is the answer that it gets."""

    def decide(message: bytes, context: grpc.ServicerContext) -> bytes:
        asked.append(message)
        question = M.RateLimitRequest.FromString(message)
        what = question.descriptors[0].entries[1].value
        if what == "broken":
            context.abort(grpc.StatusCode.UNAVAILABLE, "out of order")
        said = M.RateLimitResponse(overall_code=2 if what == "over" else 1, raw_body=b"too many" * (what == "over"))
        for requests, unit, left, reset, name in ((10, 1, 7, 1, "per-ip"), (1000, 3, 4, 1800, "")):
            status = said.statuses.add(code=said.overall_code, limit_remaining=left)
            status.current_limit.requests_per_unit, status.current_limit.unit = requests, unit
            status.current_limit.name, status.duration_until_reset.seconds = name, reset
        said.request_headers_to_add.add(key="X-Told", value="yes")
        said.response_headers_to_add.add(key="X-Said", value="a")
        said.response_headers_to_add.add(key="X-Said", value="b")
        return said.SerializeToString()  # type: ignore[no-any-return]

    return {METHOD: decide}


@pytest.fixture(scope="module")
def servers() -> Iterator[Servers]:
    heard: list[tuple[str, ...]] = []
    asked: list[bytes] = []
    with ThreadedServer(Backend) as server, grpc_server(answers(asked)) as port:
        server.heard = heard
        yield Servers(server.server_port, port, heard, asked)


@contextmanager
def theirs(home: Path, servers: Servers, settings: dict[str, object], actions: list[object]) -> Iterator[int]:
    """An Envoy with one filter before its router; gives its port."""
    kind = "local_ratelimit.v3.LocalRateLimit" if "token_bucket" in settings else "ratelimit.v3.RateLimit"
    filters = [named("limits", typed(kind, **settings)), ROUTER]
    route = {"cluster": "backend", "rate_limits": [{"actions": actions}] if actions else []}
    listener = http_listener("door", [{"match": {"prefix": "/"}, "route": route}], http_filters=filters)
    clusters = [
        static_cluster("backend", servers.backend),
        static_cluster("counter", servers.counter, typed_extension_protocol_options=HTTP2),
    ]
    with real_envoy(home, {"listeners": [listener], "clusters": clusters}) as ports:
        yield ports["door"]


@contextmanager
def ours(home: Path, servers: Servers, limits: str) -> Iterator[int]:
    """A meshd gateway with a RateLimit; gives its port."""
    door = programs.answering(8080).replace('directResponse: {status: 200, body: {string: "TEXT"}}', "route: ROUTE")
    text = door.replace("ROUTE", "[{destination: {host: backend.example}}]") + limits.replace(
        "metadata: {", "metadata: {namespace: istio-system, "
    )
    text += static_service("backend.example", target=servers.backend)
    text += static_service("counter.example", number=8081, protocol="GRPC", target=servers.counter)
    with real_gateway(home, text, {"door": 8080}) as ports:
        yield ports["door"]


def ask(port: int, customer: str = "") -> dict[str, object]:
    """What a client gets, as far as limits say it."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=programs.PATIENCE)) as client:
        client.request("GET", "/", headers={"x-customer": customer} if customer else {})
        with client.getresponse() as answer:
            names = [f"x-ratelimit-{name}" for name in ("limit", "remaining", "reset")]
            told = {name: answer.headers.get_all(name) for name in (*names, "x-said", "x-envoy-ratelimited")}
            return {"status": answer.status, "body": answer.read(), **told}


def test_a_limit_of_ones_own(tmp_path: Path, servers: Servers) -> None:
    bucket = {"max_tokens": 3, "tokens_per_fill": 6, "fill_interval": "60s"}
    settings = local_limit(3, token_bucket=bucket, enable_x_ratelimit_headers="DRAFT_VERSION_03")
    with theirs(tmp_path, servers, settings, []) as envoy_port, ours(tmp_path, servers, LOCAL) as port:
        began = time.monotonic()
        for _ in range(5):
            expected, found = ask(envoy_port), ask(port)
            # The two requests are not sent at the same moment, and the seconds are rounded.
            resets = [each.pop("x-ratelimit-reset") for each in (expected, found)]
            seconds = [int(value) for (value,) in resets]
            assert abs(seconds[0] - seconds[1]) <= time.monotonic() - began + 1
            # By this the caller's proxy knows not to try again; Envoy says it for its services' limits only.
            assert found.pop("x-envoy-ratelimited") == (["true"] if found["status"] == 429 else None)
            expected.pop("x-envoy-ratelimited")
            assert found == expected


@pytest.mark.parametrize("deny", [False, True])
def test_a_service_that_counts(tmp_path: Path, servers: Servers, deny: bool) -> None:
    settings: dict[str, object] = {
        "domain": "shop",
        "timeout": "5s",
        "failure_mode_deny": deny,
        "enable_x_ratelimit_headers": "DRAFT_VERSION_03",
        "rate_limit_service": {
            "transport_api_version": "V3",
            "grpc_service": {"envoy_grpc": {"cluster_name": "counter"}},
        },
    }
    header = {"header_name": "x-customer", "descriptor_key": "customer"}
    actions: list[object] = [{"generic_key": {"descriptor_value": "all"}}, {"request_headers": header}]
    limits = ASKED.replace("DENY", str(deny).lower())
    with theirs(tmp_path, servers, settings, actions) as envoy_port, ours(tmp_path, servers, limits) as port:
        for customer in ("good", "over", "broken", ""):
            found = []
            for each in (envoy_port, port):
                servers.heard.clear()
                servers.asked.clear()
                found.append((ask(each, customer), tuple(servers.heard), tuple(servers.asked)))
            assert found[0] == found[1], customer
