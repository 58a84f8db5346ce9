"""Visitors of a site during a release, in a whole mesh on virtual time."""

from __future__ import annotations

from collections import Counter
from contextlib import closing

import pytest

from meshd.control.guards.verdict import Limits, Sample, Verdict
from meshd.features.rollouts.releases.evidence import Evidence, Samples
from meshd.features.rollouts.releases.visitors import compare_same_routes, has_unconfirmed_failures, lacks_visitors
from meshd.net.http.headers import Headers, ResponseHead
from meshd.protocol.messages.outcomes import ONE_VISITOR
from meshd.testing import reset, respond
from meshd.testing.apps import Action
from tests.support.builders.resources import http_gateway, resource
from tests.support.mesh import nginx
from tests.support.mesh.rollouts import RolloutControl

LONG = "{stable: v1, steps: [50], stepDuration: 1h}"
RETRIES = "retries: {attempts: 2, retryOn: 5xx}, "


def application(version):
    statuses = {"/": 200, f"/{version}.js": 200, "/broken": 500}
    return lambda request: respond(statuses.get(request.path, 404), version)


class Browser:
    def __init__(self, gateway, name):
        self.gateway, self.headers = gateway, {"user-agent": str(name)}

    async def get(self, path, **headers):
        answer = await self.gateway.call(f"GET http://shop.test{path}", headers=self.headers | headers)
        if cookie := answer.headers.get("set-cookie"):
            self.headers["cookie"] = cookie.partition(";")[0]
        return answer

    async def load_page(self):
        """The version of a page whose script exists."""
        page = await self.get("/", accept="text/html")
        script = await self.get(f"/{page.text}.js", referer="http://shop.test/")
        assert (page.status, script.status) == (200, 200)
        return page.text


async def open_site(mesh, spec=LONG, rule=""):
    route = f"{{{rule}route: [{{destination: {{host: shop, port: {{number: 80}}}}}}]}}"
    gateway = mesh.gateway()
    shop = await mesh.service("shop", v1=application("v1"), v2=application("v2"))
    await mesh.apply(
        http_gateway("web", namespace="istio-system"),
        resource("VirtualService", "shop", f"{{hosts: [shop.test], gateways: [istio-system/web], http: [{route}]}}"),
        resource("Rollout", "shop", spec),
    )
    await mesh.sleep(3)
    return gateway, shop


async def browser_at(gateway, version, name=""):
    for attempt in range(200):
        browser = Browser(gateway, (name, attempt))
        if await browser.load_page() == version:
            return browser
    raise AssertionError(f"no browser gets {version}")


def row(mesh):
    (found,) = RolloutControl(mesh.control.components).rows()
    return found


async def open_nginx_site(mesh, annotations=None):
    shop = await mesh.service("shop", v1=application("v1"), v2=application("v2"))
    tls = [{"hosts": ["shop.test"], "secretName": "site"}]
    ingress = nginx.ingress({"ssl-redirect": "false", **(annotations or {})}, host="shop.test", to="shop", tls=tls)
    gateway = await nginx.serve(mesh, ingress, nginx.certificate("site", "shop.test"))
    await mesh.apply(resource("Rollout", "shop", LONG))
    await mesh.sleep(3)
    return gateway, shop


@pytest.mark.slow
async def test_a_site_of_ingress_nginx_keeps_its_browsers_and_is_judged(mesh):
    gateway, shop = await open_nginx_site(mesh)
    old_tab, browser = Browser(gateway, "an old tab"), await browser_at(gateway, "v2")
    for _ in range(10):
        assert await browser.load_page() == "v2"
        assert (await old_tab.get("/v1.js", referer="http://shop.test/")).status == 200
    page = await gateway.call("GET https://shop.test/", headers={"accept": "text/html"}, trust=nginx.TRUST)
    assert page.headers["set-cookie"].endswith("Secure; SameSite=None")
    shop["v2"].app.behave(reset())
    for _ in range(30):
        assert await browser.load_page() == "v1"
        await mesh.sleep(1)
    assert (row(mesh).phase, row(mesh).cause) == ("failed", "errors")


@pytest.mark.slow
@pytest.mark.parametrize("annotations", [{"affinity": "cookie"}, {"upstream-hash-by": "$remote_addr"}])
async def test_the_sticky_sessions_of_ingress_nginx_stay_as_they_are(mesh, annotations):
    gateway, _ = await open_nginx_site(mesh, annotations)
    browser = Browser(gateway, "regular")
    assert len({await browser.load_page() for _ in range(10)}) == 1
    assert "meshd-version" not in browser.headers.get("cookie", "")


@pytest.mark.slow
async def test_a_retried_page_gets_its_script_and_counts_against_the_new_version(mesh):
    gateway, shop = await open_site(mesh, rule=RETRIES)
    browser = await browser_at(gateway, "v2")
    shop["v2"].app.behave(lambda request: 500 if request.path == "/" else 404)
    for _ in range(30):
        assert await browser.load_page() == "v1"
        await mesh.sleep(1)
    assert (row(mesh).phase, row(mesh).cause) == ("failed", "errors")


@pytest.mark.slow
@pytest.mark.parametrize("death", ["application", "sidecar"])
async def test_no_request_fails_when_the_only_new_instance_is_gone(mesh, death):
    gateway, shop = await open_site(mesh)
    await {"application": shop["v2"].app.stop, "sidecar": shop["v2"].proxy.kill}[death]()
    answers = [await gateway.call("POST http://shop.test/", body="order") for _ in range(20)]
    assert Counter(answer.text for answer in answers) == {"v1": 20}


@pytest.mark.slow
async def test_a_post_that_the_new_version_may_have_executed_is_not_repeated(mesh):
    gateway, shop = await open_site(mesh)
    browser = await browser_at(gateway, "v2")
    shop["v2"].app.behave(reset())
    answer = await gateway.call("POST http://shop.test/", headers=browser.headers, body="order")
    assert (answer.status, [each.method for each in shop.requests].count("POST")) == (503, 1)
    assert (await browser.get("/")).text == "v1"


@pytest.mark.slow
@pytest.mark.parametrize(("page_loads", "phase"), [(1, "progressing"), (2, "failed")])
async def test_a_file_of_the_old_version_counts_only_if_a_reload_misses_it_again(mesh, page_loads, phase):
    gateway, _ = await open_site(mesh)
    for name in range(30):
        browser = Browser(gateway, name)
        for _ in range(page_loads):
            await browser.load_page()
            await browser.get("/v1.js", referer="http://shop.test/")
        await mesh.sleep(0.5)
    await mesh.sleep(10)
    assert row(mesh).phase == phase


def websocket_server(frames):
    async def act(stream, _request):
        await stream.respond(ResponseHead(101, Headers(), upgrade=b"websocket"), end=False)
        await stream.send(frames, end=True)

    return Action(act)


@pytest.mark.slow
@pytest.mark.sample(1)
@pytest.mark.parametrize("frames", [b"", b"\x88\x02\x03\xf3"])
async def test_a_version_that_drops_websockets_is_rolled_back(mesh, frames):
    front = mesh.service("front", binds=["shop:80"]).workload
    await mesh.service("shop", v1=websocket_server(b"\x81\x02v1"), v2=websocket_server(frames))
    await mesh.apply(resource("Rollout", "shop", LONG))
    for _ in range(80):
        with closing(await front.connect("shop:80")) as connection:
            await connection.send(b"GET / HTTP/1.1\r\nhost: shop\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
            assert b" 101 " in await connection.receive()
            await mesh.sleep(0.5)
    assert (row(mesh).phase, row(mesh).cause) == ("failed", "errors")


@pytest.mark.slow
@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("path", "message"), [("/missing", "errors of a single visitor"), ("/broken", "requests of a single one failed")]
)
async def test_one_busy_visitor_rolls_back_no_identical_version(mesh, path, message):
    gateway, _ = await open_site(mesh, "{stable: v1, steps: [50], stepDuration: 5s, maxErrorIncrease: 30}")
    busy, *others = [await browser_at(gateway, version, name) for name, version in enumerate(("v2", "v2", "v1"))]
    for _ in range(100):
        if row(mesh).phase != "progressing" or message in row(mesh).message:
            break
        for browser in others:
            await browser.load_page()
            await busy.get(path)
        await mesh.sleep(2)
    assert message in row(mesh).message


@pytest.mark.slow
async def test_a_release_without_a_visitor_at_the_new_version_goes_on_and_then_says_so(mesh):
    gateway, _ = await open_site(mesh, "{stable: v1, steps: [40, 50], stepDuration: 5s}")
    for _ in range(100):
        await Browser(gateway, "an old tab").get("/v1.js", referer="http://shop.test/")
        await mesh.sleep(1)
    assert (row(mesh).percent, "waiting for a new visitor at v2" in row(mesh).message) == (50, True)


@pytest.mark.parametrize("outcome", ["failed", "rejected", "redirected"])
@pytest.mark.parametrize(("stable_calls", "verdict"), [(20, Verdict.GOOD), (1, Verdict.WORSE)])
def test_more_calls_of_a_route_that_never_worked_are_no_rise(outcome, stable_calls, verdict):
    gone = Samples(Sample(stable_calls, **{outcome: stable_calls}), Sample(800, **{outcome: 800}))
    evidence = Evidence().add({"GET /": Samples(Sample(2000), Sample(1200)), "GET /gone": gone}, is_warm=True)
    assert compare_same_routes(evidence, Limits()).verdict is verdict


@pytest.mark.parametrize(
    ("own", "other", "expected"), [(0, 100, True), (0, 99, False), (5, 200, False), (10, 9999, False)]
)
def test_a_version_lacks_visitors_if_chance_does_not_explain_its_few_calls(own, other, expected):
    assert lacks_visitors(Sample(own), Sample(other), 10) is expected


@pytest.mark.parametrize(("stable", "canary", "expected"), [(0, 11, True), (0, 10, False), (5, 50, False)])
def test_the_failures_of_one_visitor_delay_a_promotion_unless_they_are_usual(stable, canary, expected):
    personal = Samples(Sample(stable, stable), Sample(canary, canary))
    evidence = Evidence().add({"GET /": Samples(Sample(1000), Sample(1000)), ONE_VISITOR: personal}, is_warm=True)
    assert (has_unconfirmed_failures(evidence, Limits()), evidence.all_calls.total.canary.failed) == (expected, 0)
