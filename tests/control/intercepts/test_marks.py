"""Marks stay in the mesh, and their responses stay out of caches."""

from __future__ import annotations

import pytest

from meshd.protocol.snapshot.names import MARK_NAME
from meshd.testing import Mesh, respond
from tests.support.mesh.intercepts import SHOP, SITE, Laptop, open_shop

SECRET = "5f0c" * 8
MARK = f"{MARK_NAME}={SECRET}"
SERVED_BY = "x-meshd-served-by"
CACHE_HEADERS = {
    "cache-control": "public, s-maxage=600",
    "cdn-cache-control": "max-age=600",
    "cloudflare-cdn-cache-control": "max-age=600",
    "surrogate-control": "max-age=600",
    "edge-control": "max-age=600",
    "x-accel-expires": "600",
    "expires": "Fri, 01 Jan 2600 00:00:00 GMT",
}
CACHING_SITE = SITE.replace(
    "timeout: 5s", "headers: {response: {set: {cache-control: max-age=600}, add: {expires: '600'}}}"
)
NO_BAGGAGE = """
apiVersion: meshd.dev/v1
kind: HeaderPolicy
metadata: {name: no-baggage, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  rules: [{headers: {request: {remove: [baggage]}}}]
"""
BLOG = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: blog, namespace: staging}
spec: {hosts: [blog.example], resolution: DNS, ports: [{number: 9080, name: http, protocol: HTTP}]}
"""
TO_BLOG = SITE.replace("host: web, port: {number: 80}", "host: blog.example")
MIRRORED = SITE.replace("timeout: 5s", "mirror: {host: blog.example}")
COPIED = TO_BLOG.replace("timeout: 5s", "headers: {request: {set: {x-context: '%REQ(baggage)%'}}}")


def start_blog(mesh: Mesh):
    mesh.service("blog", sidecar=False)
    blog = mesh.workload("blog")
    mesh._machines.resolver.names["blog.example"] = (blog.ip,)
    return blog


def is_storable(answer) -> bool:
    return any("600" in answer.headers.get(name, "") for name in CACHE_HEADERS)


@pytest.mark.parametrize("site", [TO_BLOG, MIRRORED, COPIED], ids=["route", "mirror", "copied header"])
async def test_a_gateway_sends_no_mark_outside_although_no_intercept_runs(mesh: Mesh, site):
    mesh.apply(site, BLOG)
    blog, gateway = start_blog(mesh), mesh.gateway()
    await mesh.service("web", namespace="staging")
    headers = {"cookie": f"a=1; {MARK}", "baggage": f"{MARK},user=7"}
    (await gateway.call(f"POST {SHOP}/?a=1&{MARK}", headers=headers)).expect(status=200)
    await mesh.settled()
    (received,) = blog.requests
    assert SECRET not in repr(dict(received.headers))
    assert (received.path, received.headers["cookie"], received.headers["baggage"]) == ("/?a=1", "a=1", "user=7")
    (await gateway.call(f"GET {SHOP}/?{MARK}")).expect(status=410)


@pytest.mark.parametrize("documents", [(), (BLOG,)], ids=["passthrough", "ServiceEntry"])
async def test_a_sidecar_sends_marks_only_into_the_mesh(mesh: Mesh, documents):
    mesh.apply(SITE, *documents)
    blog, api = start_blog(mesh), mesh.service("api", namespace="staging")
    await mesh.service("web", namespace="staging")
    headers = {"baggage": MARK, f"Uberctx-{MARK_NAME.title()}": SECRET}
    for host in ("blog.example:9080", "api"):
        (await mesh.call("web", f"GET http://{host}/", headers=headers)).expect(status=200)
    assert "baggage" not in blog.requests[0].headers
    assert SECRET not in repr(dict(blog.requests[0].headers))
    assert api.requests[0].headers["baggage"] == MARK


async def test_no_route_makes_a_marked_response_storable(mesh: Mesh):
    gateway = await open_shop(mesh, NO_BAGGAGE, site=CACHING_SITE)
    ann = await Laptop(mesh, "ann", respond(200, b"ann", headers=CACHE_HEADERS)).intercept("api")
    direct = await mesh.call("web", "GET http://api/", headers=ann.mark)
    # The response of web has the laptop's data, but none of its headers.
    indirect = await gateway.call(f"GET {SHOP}/", headers={"cookie": ann.mark["baggage"]})
    for answer in (direct, indirect):
        answer.expect(body="ann", headers={"cache-control": "private, no-store", "x-accel-expires": "0"})
        assert not is_storable(answer)
    (await gateway.call(f"GET {SHOP}/")).expect(body="api", headers={"cache-control": "max-age=600", SERVED_BY: None})


async def test_a_marked_response_says_who_has_served_it(mesh: Mesh):
    gateway = await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("web")

    async def server(url: str = SHOP) -> str:
        return (await gateway.call(f"GET {url}/", headers={"cookie": ann.mark["baggage"]})).headers[SERVED_BY]

    assert await server() == "intercept of ann"
    assert await server("http://unknown.example.com:8080") == "proxy"
    (await mesh.call("web", "GET http://api/", headers=ann.mark)).expect(headers={SERVED_BY: "real service"})
    with mesh.unplugged(ann.ip):
        answer = await mesh.call("api", "GET http://web/", headers=ann.mark)
        assert answer.headers[SERVED_BY] == "real service, because the intercept of ann does not respond"
    await ann.sidecar.stop()
    await mesh.settled()
    assert await server() == "real service, because no intercept with this mark is running"


async def test_two_marks_pass_an_application_that_keeps_one_member_for_each_key(mesh: Mesh):
    async def front(request):
        members = dict(member.split("=") for member in request.headers["baggage"].split(","))
        headers = {"baggage": ",".join(map("=".join, members.items()))}
        answers = [await request.call(f"GET http://{name}/", headers=headers) for name in ("cart", "api")]
        return respond(200, b" ".join(answer.body for answer in answers))

    mesh.service("cart", namespace="staging")
    mesh.service("front", front, namespace="staging")
    gateway = await open_shop(mesh, site=SITE.replace("host: web", "host: front"))
    ann, bob = await Laptop(mesh, "ann").intercept("cart"), await Laptop(mesh, "bob").intercept("api")
    cookie = f"{MARK_NAME}=ended"
    for laptop in (ann, bob):
        answer = await gateway.call(f"GET {SHOP}/?{laptop.mark['baggage']}", headers={"cookie": cookie})
        cookie = answer.headers["set-cookie"].partition(";")[0]
    # That intercept may start again.
    assert cookie.endswith(".ended")
    (await gateway.call(f"GET {SHOP}/", headers={"cookie": cookie})).expect(body="ann bob")
    lines = [*ann.mark.items(), ("baggage", "user=7"), *bob.mark.items()]
    (await mesh.call("web", "GET http://front/", headers=lines)).expect(body="ann bob")
