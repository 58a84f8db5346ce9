"""A RateLimit as traffic meets it: at a workload, at a gateway, and through changes of the configuration."""

from __future__ import annotations

from collections import Counter

import pytest

from meshd.net.grpc.wire import frame
from meshd.net.http.abc import ServerStream
from meshd.policy.limits.service import MESSAGES
from meshd.testing import Mesh, Received, respond
from meshd.testing.apps import Action
from tests.journeys.bookinfo import add_reviews, statuses
from tests.support.builders.resources import (
    DRY_RUN,
    HTTP_GATEWAY,
    app_policy,
    ingress_policy,
    route_to,
    virtual_service,
)
from tests.support.system.pages import example

pytestmark = pytest.mark.slow


EACH_USER = ingress_policy("RateLimit", "door", 'limits: [{requests: 1, per: second, by: ["request.headers[x-user]"]}]')
EACH_USER += HTTP_GATEWAY + route_to("door", "*", "reviews", gateway="door", port=9080)

RETRIED = virtual_service('  - {route: [{destination: {host: reviews}}], retries: {attempts: 3, retryOn: "5xx,429"}}')


def limit(requests: int, burst: int, **metadata: object) -> str:
    limits = f"limits: [{{requests: {requests}, per: minute, burst: {burst}}}]"
    return app_policy("RateLimit", "reviews", limits, **metadata)


async def test_a_workload_takes_so_many_requests_and_no_more(mesh: Mesh) -> None:
    reviews = add_reviews(mesh, limit(requests=6, burst=3))

    assert await statuses(mesh, 5) == [200, 200, 200, 429, 429]
    refused = await mesh.call("productpage", "GET http://reviews/")
    refused.expect(status=429, body="local_rate_limited", headers={"retry-after": "10"})
    said = "RateLimit default/reviews allows 6 requests per minute, 3 at once"
    assert refused.reason == f"RL; {said}; the next request is possible in 10 s"
    record = reviews.sidecar.log[-1]
    assert (record.status, record.flags, record.detail) == (429, ("RL",), "local_rate_limited")
    assert len(reviews.requests) == 3
    await mesh.sleep(20)
    assert await statuses(mesh, 3) == [200, 200, 429]

    # What was used stays used when there is another configuration, of the limit too.
    mesh.service("ratings")
    assert await statuses(mesh, 1) == [429]
    await mesh.apply(limit(requests=6, burst=5))
    assert await statuses(mesh, 3) == [200, 200, 429]

    _, page = await reviews.sidecar.admin("/stats/prometheus")
    assert b'meshd_rate_limited_requests_total{policy="default/reviews"} 6' in page


async def test_grpc_clients_are_told_that_it_is_exhausted(mesh: Mesh) -> None:
    add_reviews(mesh, limit(requests=1, burst=1))
    await mesh.call("productpage", "POST http://reviews/a.B/C", protocol="grpc")
    refused = await mesh.call("productpage", "POST http://reviews/a.B/C", protocol="grpc")
    refused.expect(status=200, grpc_status=8, headers={"retry-after": "60"})


async def test_the_callers_proxy_does_not_try_again(mesh: Mesh) -> None:
    add_reviews(mesh, limit(requests=1, burst=1), RETRIED)
    (await mesh.call("productpage", "GET http://reviews/")).expect(status=200)
    (await mesh.call("productpage", "GET http://reviews/")).expect(status=429, attempts=1)


async def test_a_gateway_limits_each_user(mesh: Mesh) -> None:
    mesh.service("reviews")
    gateway = mesh.gateway()
    mesh.apply(EACH_USER)

    async def ask(user: str) -> int:
        return (await gateway.call("GET", "http://shop.example.com/", headers={"x-user": user})).status

    assert [await ask(user) for user in ("ann", "bob", "ann", "bob", "cid")] == [200, 200, 429, 429, 200]
    refused = await gateway.call("GET", "http://shop.example.com/", headers={"x-user": "ann"})
    # Strangers are told the flag alone.
    refused.expect(status=429, headers={"x-meshd-reason": "RL", "retry-after": "1"})
    await mesh.sleep(1)
    assert await ask("ann") == 200


async def test_the_how_to(mesh: Mesh) -> None:
    reviews = mesh.service("reviews")
    mesh.service("productpage")
    mesh.service("ratelimit", counter(3), port=8081, protocol="grpc", namespace="infra")
    mesh.gateway()
    shared = example("traffic/rate-limits.md", "app: reviews")
    text = shared.replace("  shared: true\n", "")
    redis = shared + "  redis: redis.example:6379\n"
    service = example("traffic/rate-limits.md", "host: ratelimit.infra.svc.cluster.local")
    assert mesh.put(text) == ()
    await mesh.settled()
    assert await statuses(mesh, 21) == [200] * 20 + [429]
    assert "for each source.principal, 20 at once" in reviews.sidecar.log[-1].reason
    assert mesh.put(shared) == ()
    assert mesh.put(redis) == ()
    assert mesh.put(service) == ()


PLANS = """
apiVersion: meshd.dev/v1
kind: RateLimit
metadata: {name: plans}
spec:
  selector: {matchLabels: {app: reviews}}
  rateLimitHeaders: true
  limits:
  - {requests: 3, per: minute, by: ["request.headers[x-key]"], when: [{key: "request.headers[x-plan]", values: [gold]}]}
  - {requests: 1, per: minute, by: ["request.headers[x-key]"], when: [{key: "request.headers[x-plan]", notValues: [gold]}]}
"""


async def test_plans_have_amounts_of_their_own_and_callers_see_what_is_left(mesh: Mesh) -> None:
    add_reviews(mesh, PLANS)

    async def left(key: str, plan: str) -> tuple[int, str | None, str | None]:
        got = await mesh.call("productpage", "GET http://reviews/", headers={"x-key": key, "x-plan": plan})
        return got.status, got.headers.get("x-ratelimit-remaining"), got.headers.get("x-ratelimit-reset")

    assert [await left("a", "gold") for _ in range(4)] == [
        (200, "2", "0"),
        (200, "1", "0"),
        (200, "0", "20"),
        (429, "0", "20"),
    ]
    assert [await left("b", "free") for _ in range(2)] == [(200, "0", "60"), (429, "0", "60")]


async def test_a_dry_run_lets_everybody_pass_and_is_counted(mesh: Mesh) -> None:
    reviews = add_reviews(mesh, limit(requests=1, burst=1, annotations=DRY_RUN))
    assert await statuses(mesh, 3) == [200] * 3
    _, page = await reviews.sidecar.admin("/stats/prometheus")
    assert b'meshd_rate_limit_dry_run_requests_total{policy="default/reviews",result="denied"} 2' in page


SERVICE = """
apiVersion: meshd.dev/v1
kind: RateLimit
metadata: {name: customers}
spec:
  service:
    host: HOST
    port: 8081
    domain: shop
    descriptors:
    - entries: [{key: customer, by: "request.headers[x-key]"}]
"""


def counter(most: int) -> Action:
    """A service that counts for ever, for all that ask it."""
    seen: Counter[bytes] = Counter()

    async def act(stream: ServerStream, received: Received) -> None:
        asked = MESSAGES.RateLimitRequest.FromString(received.body[5:])
        seen[asked.SerializeToString()] += 1
        code = 1 if seen[asked.SerializeToString()] <= most else 2
        said = frame(MESSAGES.RateLimitResponse(overall_code=code).SerializeToString())
        answered = respond(200, said, {"content-type": "application/grpc"}, trailers={"grpc-status": "0"})
        await answered.act(stream, received)

    return Action(act)


async def test_a_service_counts_for_several_proxies(mesh: Mesh) -> None:
    for name in ("reviews", "ratings", "productpage"):
        mesh.service(name)
    counting = mesh.service("ratelimit", counter(3), port=8081, protocol="grpc")
    await mesh.apply(SERVICE.replace("HOST", "ratelimit"))

    async def ask(whom: str, key: str) -> int:
        return (await mesh.call("productpage", f"GET http://{whom}/", headers={"x-key": key})).status

    assert [await ask(whom, "a") for whom in ("reviews", "ratings") * 2] == [200, 200, 200, 429]
    assert await ask("ratings", "b") == 200
    # It is a workload of the namespace, too, and not asked about questions.
    assert len(counting.requests) == 5
    assert {each.principal for each in counting.sidecar.log} == {
        "cluster.local/ns/default/sa/reviews",
        "cluster.local/ns/default/sa/ratings",
    }


async def test_a_service_that_is_not_there(mesh: Mesh) -> None:
    mesh.service("reviews")
    mesh.service("productpage")
    document = SERVICE.replace("HOST", "nobody")
    await mesh.apply(document)
    (await mesh.call("productpage", "GET http://reviews/", headers={"x-key": "a"})).expect(status=200)
    await mesh.apply(document.replace("domain:", "failureModeDeny: true\n    domain:"))
    refused = await mesh.call("productpage", "GET http://reviews/", headers={"x-key": "a"})
    refused.expect(status=500)
    assert "there is no service nobody.default.svc.cluster.local; correct the resource" in refused.reason
