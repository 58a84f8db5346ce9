"""The annotations of ingress-nginx that concern single requests, with requests through a gateway."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.http.headers import ResponseHead
from meshd.testing import Action, respond
from tests.support.builders.resources import authorization_policy
from tests.support.mesh.nginx import SETTING, ingress, mirror, seen, serve, without_sidecar

DENY_ADMIN = authorization_policy(
    '{action: DENY, rules: [{to: [{operation: {paths: ["/admin*"]}}]}]}', "admin", "istio-system"
)


@pytest.mark.slow
async def test_headers_for_the_application(mesh) -> None:
    annotations = {"upstream-vhost": "$service_name.$namespace", "x-forwarded-prefix": "/$1", "rewrite-target": "/$2"}
    gateway = await serve(mesh, ingress(annotations, "~/(v[0-9])/(.*)"))
    got = seen(
        await gateway.call("GET http://a.test/v1/x", headers={"proxy": "p", "x_user": "forged", "x-real-ip": "1.1.1.1"})
    )
    assert (got["host"], got["path"], got["x-forwarded-prefix"]) == ("web.default", "/x", "/v1")
    assert (got["x-forwarded-host"], got["x-real-ip"]) == ("a.test", got["x-forwarded-for"])
    assert got.keys().isdisjoint(("proxy", "x_user"))


@pytest.mark.slow
async def test_redirects(mesh) -> None:
    gateway = await serve(
        mesh,
        ingress({"permanent-redirect": "https://b.test$request_uri"}, "/a"),
        ingress({"permanent-redirect": "https://b.test", "permanent-redirect-code": "308"}, "/b", name="b"),
        ingress({"temporal-redirect": "https://b.test$uri"}, "/c", name="c"),
    )
    for path, expected in (
        ("/a/x?y=1", (301, "https://b.test/a/x?y=1")),
        ("/b/x?y=1", (308, "https://b.test")),
        ("/c/%0D%0Ax:y", (302, "https://b.test/c/%0D%0Ax:y")),
    ):
        answer = await gateway.call(f"GET http://a.test{path}")
        assert (answer.status, answer.headers["location"]) == expected


@pytest.mark.slow
async def test_cors(mesh) -> None:
    listed = {"cors-allow-origin": "https://*.b.test, https://c.test", "cors-allow-methods": "PUT", "cors-max-age": "5"}
    gateway = await serve(
        mesh,
        ingress({"enable-cors": "true", "auth-type": "basic", "auth-secret": "missing"}, "/all"),
        ingress({"enable-cors": "true", "cors-expose-headers": "x-a", **listed}, "/some", name="some"),
    )
    answer = await gateway.call("OPTIONS http://a.test/all", headers={"origin": "https://x.test"})
    assert (answer.status, answer.headers["access-control-allow-origin"]) == (204, "*")
    assert answer.headers["access-control-max-age"] == "1728000"
    answer = await gateway.call("GET http://a.test/some", headers={"origin": "https://x.b.test"})
    assert {name.removeprefix("access-control-"): value for name, value in answer.headers.items()}.items() >= {
        "allow-origin": "https://x.b.test",
        "allow-credentials": "true",
        "allow-methods": "PUT",
        "expose-headers": "x-a",
        "max-age": "5",
    }.items()
    for origin in ("https://y.x.b.test", "https://c.test.x.test"):
        answer = await gateway.call("OPTIONS http://a.test/some", headers={"origin": origin})
        assert (answer.status, answer.headers.get("access-control-allow-origin")) == (200, None)


@pytest.mark.slow
async def test_the_body_size(mesh) -> None:
    gateway = await serve(
        mesh,
        ingress(),
        ingress({"proxy-body-size": "1k", "proxy-request-buffering": "on"}, "/small", name="small"),
        ingress({"proxy-body-size": "0"}, "/any", name="any"),
    )
    for path, size, status in (
        ("/", 2**20, 200),
        ("/", 2**20 + 1, 413),
        ("/small", 1024, 200),
        ("/small", 1025, 413),
        ("/any", 2**20 + 1, 200),
    ):
        assert (await gateway.call(f"POST http://a.test{path}", body=b"x" * size)).status == status


@pytest.mark.slow
async def test_the_read_timeout(mesh) -> None:
    gateway = await serve(
        mesh,
        ingress(to="slow"),
        ingress({"proxy-read-timeout": "5"}, "/short", name="short", to="slow"),
        ingress({"proxy-read-timeout": "5", "proxy-next-upstream": "error"}, "/once", name="once", to="slow"),
        ingress({"proxy-read-timeout": "120"}, "/long", name="long", to="slow"),
        slow=respond(delay=90),
    )
    for method, path, expected in (
        ("POST", "/", (504, 60, 1)),
        ("POST", "/short", (504, 5, 1)),
        ("GET", "/short", (504, 15, 3)),
        ("GET", "/once", (504, 5, 1)),
        ("GET", "/long", (200, 90, 1)),
    ):
        answer = await gateway.call(f"{method} http://a.test{path}", timeout=200)
        assert (answer.status, round(answer.took), answer.attempts) == expected


@pytest.mark.slow
async def test_the_size_of_a_response_head(mesh) -> None:
    sized = without_sidecar(mesh, lambda request: respond(headers={"a": "a" * int(request.path.rpartition("/")[2])}))
    gateway = mesh.gateway()
    await mesh.apply(SETTING, sized, ingress(), ingress({"proxy-buffer-size": "16k"}, "/large", name="large"))
    paths = ("/3000", "/5000", "/large/15000", "/large/17000")
    assert [(await gateway.call(f"GET http://a.test{each}")).status for each in paths] == [200, 502, 200, 502]


async def test_policies_and_applications_get_the_same_path(mesh) -> None:
    gateway = mesh.gateway()
    await mesh.apply(SETTING, without_sidecar(mesh, mirror), ingress())
    assert seen(await gateway.call("GET http://a.test/admin/../a"))["path"] == "/admin/../a"
    await mesh.apply(DENY_ADMIN)
    assert seen(await gateway.call("GET http://a.test/admin/../a"))["path"] == "/a"


@pytest.mark.slow
async def test_an_internal_redirect_after_an_upload(mesh) -> None:
    gateway = await serve(
        mesh,
        ingress(),
        ingress({}, "/upload", name="upload", to="upload"),
        upload=lambda request: respond(headers={"x-accel-redirect": request.headers["x-to"]}),
    )
    for target, status in (("/a b", 200), ("/a/../b", 404), ("@named", 404), ("/upload", 500)):
        answer = await gateway.call("POST http://a.test/upload", headers={"x-to": target}, body=b"a" * 500_000)
        assert answer.status == status
        assert status != 200 or (seen(answer)["path"], seen(answer).get("content-length", "0")) == ("/a%20b", "0")


@pytest.mark.slow
async def test_rates(mesh) -> None:
    friend, stranger = mesh.outsider(), mesh.outsider()
    gateway = await serve(
        mesh,
        ingress({"limit-rps": "1", "limit-whitelist": friend.ip}, "/a", "/b"),
        ingress({"limit-rpm": "1", "limit-burst-multiplier": "2"}, "/c", name="c"),
    )

    async def passed(client, paths: str) -> int:
        statuses = [(await client.call(f"GET http://a.test/{path}", to=gateway)).status for path in paths]
        assert set(statuses) <= {200, 503}
        return statuses.count(200)

    assert [await passed(stranger, "ab" * 5), await passed(friend, "ab" * 5), await passed(friend, "c" * 5)] == [
        6,
        10,
        3,
    ]
    await mesh.sleep(2.1)
    assert [await passed(stranger, "aaaa"), await passed(friend, "c")] == [2, 0]


@pytest.mark.slow
async def test_running_requests(mesh) -> None:
    gateway = await serve(mesh, ingress({"limit-connections": "2"}, to="slow"), slow=respond(delay=5))
    statuses: list[int] = []

    async def call() -> None:
        statuses.append((await gateway.call("GET http://a.test/")).status)

    for _ in range(2):
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(call)
    assert statuses == [503, 200, 200] * 2


@pytest.mark.slow
async def test_timeouts_of_uploads_and_websockets(mesh) -> None:
    gateway = await serve(mesh, ingress({"proxy-send-timeout": "20", "proxy-read-timeout": "5"}), web=upgrade)
    for head, status, seconds in (
        (b"POST / HTTP/1.1\r\ncontent-length: 9", b"504", 20),
        (b"GET / HTTP/1.1\r\nconnection: upgrade\r\nupgrade: websocket", b"101", 5),
    ):
        connection = await mesh.outsider()._client.connect(Address(gateway.ip, 80))
        started = mesh.now()
        await connection.send(head + b"\r\nhost: a.test\r\n\r\n")
        assert (await connection.receive()).split()[1] == status
        if status == b"101":
            with suppress(MeshdError):
                await connection.receive()
        assert round(mesh.now() - started) == seconds


def upgrade(_request) -> Action:
    async def act(stream, _received) -> None:
        await stream.respond(ResponseHead(101, upgrade=b"websocket"), end=False)
        await trio.sleep(100)

    return Action(act)
