"""Findings, explanations, requests and what is set for a service, in Chromium."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.graph.routes import RouteTable
from meshd.protocol.messages.health import INCIDENTS, TRAFFIC, HealthResponse, Line
from meshd.protocol.messages.operator import GraphNode, InstanceSummary
from meshd.protocol.messages.proxy import NodesResponse
from meshd.protocol.snapshot.names import cluster_text
from tests.control.console.fake import FakeControl, verdict_of
from tests.control.console.meshes import FINDINGS, MESHES, NODES, NOW, REQUESTS, ROUTES, seen, with_routes
from tests.control.console.pages import advance
from tests.support.system.browser import DESKTOP, PHONE, Open

pytestmark = pytest.mark.slow


def test_findings_say_where_and_how_to_mend_them(look: Open, control: FakeControl) -> None:
    control.answers["/debug/verdict"] = (200, verdict_of(HEALTHY, FINDINGS, LINES[1:2]))
    page = look("findings")
    first = page.locator(".finding", has_text="IST0101").first
    first.wait_for()
    content = first.inner_text()
    assert "Error VirtualService default/reviews" in content
    assert "mesh/reviews.yaml:14:22" in content
    assert "How to fix it: Correct the name" in content
    assert "https://istio.io/" in str(first.get_by_role("link").get_attribute("href"))
    page.get_by_text("<b>nothing</b>").wait_for()
    page.get_by_role("link", name="Findings 3 with 2 errors").wait_for()
    control.answers["/debug/findings"] = (200, [])
    advance(page, 30)
    page.get_by_text("No findings in the configuration").wait_for()


LINES = (
    Line(TRAFFIC, "warning", "many requests to <b>web</b> fail", ("<img src=x>: 9 of 20",), "`meshd tap` lists them"),
    Line(TRAFFIC, "error", "all requests to shop fail"),
    Line(INCIDENTS, "ok", "stock: requests failed until 14:09", ("one", "two", "three", "four", "five")),
)
HEALTHY = NodesResponse(NODES.nodes[:1])


@pytest.mark.parametrize("place", ["", "table", "findings"])
def test_the_lines_of_check_are_shown(look: Open, control: FakeControl, place: str) -> None:
    control.answers["/debug/verdict"] = (200, verdict_of(HEALTHY, lines=LINES))
    control.answers["/debug/findings"] = (200, [])
    page = look(place)
    page.get_by_role("link", name="Findings 2 with 1 error").wait_for()
    entries = page.locator(".verdict li, .finding")
    entries.first.wait_for()
    if place != "findings":
        page.locator("summary").press("Enter")
        page.locator("main").focus()
    texts = [" ".join(text.replace("How to fix it:", "→").split()) for text in entries.all_inner_texts()]
    assert texts == [
        "Error all requests to shop fail",
        "Warning many requests to <b>web</b> fail <img src=x>: 9 of 20 → meshd tap lists them",
        "Ended stock: requests failed until 14:09 one two three four five",
    ]
    assert {path for _, path, _ in control.asked if "verdict" in path} == {"/debug/verdict?cached=1"}
    control.answers["/debug/verdict"] = (200, verdict_of(HEALTHY))
    advance(page, 6)
    page.get_by_text("No findings" if place == "findings" else "No problems found.", exact=True).wait_for()
    assert entries.count() == 0
    page.get_by_role("link", name="Findings", exact=True).wait_for()


@pytest.mark.parametrize("size", [DESKTOP, PHONE])
def test_many_problems_leave_room_for_the_map(look: Open, control: FakeControl, size: tuple[int, int]) -> None:
    control.answers["/debug/verdict"] = (200, verdict_of(HEALTHY, lines=LINES * 10))
    page = look(size=size)
    page.locator(".verdict li").first.wait_for()
    page.locator("a.box").first.wait_for()
    assert page.locator(".verdict").bounding_box()["height"] < 0.4 * size[1]
    assert page.evaluate("document.documentElement.scrollWidth") == size[0]
    if size == DESKTOP:
        assert page.evaluate("document.documentElement.scrollHeight") == size[1]


def test_ended_incidents_take_one_line_until_they_are_opened(look: Open, control: FakeControl) -> None:
    control.answers["/debug/verdict"] = (200, verdict_of(HEALTHY, lines=LINES[2:] * 3))
    page = look()
    page.get_by_text("No problems now.").wait_for()
    assert "stock: requests failed" in page.locator(".verdict").inner_text()
    assert page.locator(".verdict").bounding_box()["height"] < 70
    page.get_by_text("Ended incidents").click()
    control.answers["/debug/verdict"] = (200, verdict_of(HEALTHY, lines=LINES))
    advance(page, 6)
    page.get_by_text("all requests to shop fail").wait_for()
    assert page.get_by_text("five", exact=True).is_visible()


def test_what_was_not_observed_gets_no_tick(look: Open, control: FakeControl) -> None:
    control.answers["/debug/verdict"] = (200, HealthResponse(NOW, (Line(TRAFFIC, "ok", "requests succeed"),)))
    page = look()
    ticks = page.locator(".verdict use[href='#icon-ended']")
    ticks.wait_for(state="attached")
    unobserved = Line(TRAFFIC, "ok", "no request was seen", unobserved=True)
    stopped = Line(INCIDENTS, "ok", "stock failed; then its calls stopped", unobserved=True)
    control.answers["/debug/verdict"] = (200, HealthResponse(NOW, (stopped, unobserved)))
    advance(page, 6)
    page.locator("summary", has_text="Not observed no request was seen").wait_for()
    assert ticks.count() == 0
    page.get_by_role("link", name="Findings", exact=True).click()
    page.get_by_role("heading", name="Not observed no request was seen").wait_for()


def test_the_table_shows_a_service_that_refuses_everything_first(look: Open, control: FakeControl) -> None:
    mesh = MESHES["bookinfo"]
    # The shares of these rates do not add up to exactly 1.
    refused = [attrs.evolve(mesh.edges[-1], refused=1.0, rate=rate) for rate in (0.1, 0.3)]
    edges = (*mesh.edges[:-2], *refused)
    control.answers["/debug/graph"] = (200, attrs.evolve(mesh, edges=edges))
    first = look("table").get_by_role("region", name="Services").locator("tbody tr").first
    assert first.locator("th").inner_text() == "ratings"
    assert first.locator("[data-label=Refused]").inner_text() == "100%"


@pytest.mark.parametrize(("minutes", "begin"), [(4, "5 minutes ago"), (20, "20 minutes ago"), (60, "1 hour ago")])
def test_charts_begin_with_the_first_traffic(look: Open, control: FakeControl, minutes: int, begin: str) -> None:
    mesh = MESHES["bookinfo"]
    edges = tuple(attrs.evolve(each, minutes=each.minutes[-minutes:]) for each in mesh.edges)
    control.answers["/debug/graph"] = (200, attrs.evolve(mesh, edges=edges))
    chart = look("service/reviews.default.svc.cluster.local").locator(".chart").first
    chart.get_by_text(begin).wait_for()
    first_bar, whole = chart.locator("rect").first.bounding_box(), chart.bounding_box()
    assert first_bar["x"] - whole["x"] < whole["width"] / 3


def test_sites_have_their_services_and_certificates(look: Open, control: FakeControl) -> None:
    page = look("sites")
    page.get_by_role("table").wait_for()
    wildcard, new, old, shop, api = (" ".join(text.split()) for text in page.locator("tbody tr").all_inner_texts())
    assert wildcard == "http://*.test.example.com/ details:80 none (HTTP) none"
    assert new.endswith("ACME Unknown no connected gateway reports this certificate; start the gateway none")
    assert "/etc/<b>old</b>.pem Error: it has <i>expired</i> → renew it" in old
    assert shop.endswith("(in 60 d) required for /admin --redirect-www")
    assert api.startswith("https://shop.example.com/api ratings:80 ACME")
    assert page.locator("tbody th a").count() == 4, "a wildcard is no link"
    page.get_by_text("VirtualService default/app").wait_for()
    page.get_by_role("link", name="reviews:80").click()
    page.get_by_role("heading", name="Inbound traffic").wait_for()
    control.answers["/debug/sites"] = (200, {"at": NOW, "sites": [], "other_routes": []})
    page.go_back()
    page.get_by_text("meshd publish SERVICE HOST").wait_for()


def test_the_map_stays_without_a_verdict(look: Open, control: FakeControl) -> None:
    page = look()
    page.locator(".verdict li").first.wait_for()
    del control.answers["/debug/verdict"]
    advance(page, 6)
    page.get_by_text("Unknown: the health of the mesh").wait_for()
    assert page.locator(".old-verdict .verdict li.bad").count() == 1
    assert page.locator("a.box").count()


def test_all_views_show_what_the_control_plane_says_about_instances(look: Open, control: FakeControl) -> None:
    summaries = (
        InstanceSummary("ratings.default.svc.cluster.local", "error", "no instance works", "0 of 1 work"),
        InstanceSummary("reviews.default.svc.cluster.local", "warning", "2 of 3 instances work", "2 of 3 work"),
        InstanceSummary("default/reviews-v2", "error", "no instance works", "0 of 1 work"),
        InstanceSummary("details.default.svc.cluster.local", "ok", "1 instance works", "1 of 1 works"),
    )
    graph = with_routes(attrs.evolve(MESHES["bookinfo"], summaries=summaries), ROUTES)
    graph["instances"] = [{"name": "ratings-1", "state": "failed", "reason": "<b>no</b> image", "unmeasured": True}]
    control.answers["/debug/graph"] = (200, graph)
    page = look()
    page.get_by_role("link", name="1 without a working instance").wait_for()
    reviews = page.locator("a.box.fair", has_text="reviews").inner_text()
    assert (reviews.count("2 of 3 work"), reviews.count("0 of 1 work")) == (1, 1)
    page.get_by_role("link", name="Table").click()
    page.get_by_role("row", name="details default v1, v2 1 instance works").wait_for()
    page.get_by_role("row", name="ratings default v1 no instance works").wait_for()
    page.go_back()
    page.get_by_role("link", name="ratings, service in default: no instance works").click()
    page.locator("header.title", has_text="no instance works").wait_for()
    page.get_by_role("row", name="ratings-1 failed <b>no</b> image").wait_for()


def test_a_service_shows_what_is_set_for_it(look: Open) -> None:
    page = look("service/reviews.default.svc.cluster.local")
    page.get_by_role("row", name="uri prefix '/old' a redirect VirtualService default/reviews").wait_for()
    page.get_by_role("row", name="90% to reviews.default.svc.cluster.local port 9080, subset v1").wait_for()
    page.locator(".finding", has_text="2 findings").wait_for()
    page.get_by_role("row", name="AuthorizationPolicy default/second allows all requests reviews-v2").wait_for()
    page.get_by_role("row", name="DestinationRule default/versions v1: 1 workload, v2: 1 workload").wait_for()
    page.get_by_role("row", name="9080 mutual TLS only PeerAuthentication istio-system/strict").wait_for()
    page.get_by_role("region", name="Endpoints").get_by_role("row", name="reviews-v2").wait_for()
    page.get_by_role("link", name="Explain a request to this service").click()
    page.get_by_role("heading", name="The request is allowed").wait_for()


def test_a_service_shows_its_instances_and_marks_events(look: Open, control: FakeControl) -> None:
    control.answers["/debug/graph"][1]["events"][0]["text"] = "<b>change</b>"
    page = look("service/reviews.default.svc.cluster.local")
    rows = page.get_by_role("region", name="Instances").get_by_role("row")
    rows.nth(3).wait_for()
    assert " ".join(rows.nth(1).inner_text().split()).startswith(
        "10.0.0.3:9080 reviews-v3.web-1.9080 v3 serving 4.1/s 38%"
    )
    assert rows.nth(1).get_by_role("cell").nth(-2).inner_text() == "2"
    page.get_by_role("list", name="Marks in the charts").get_by_text("<b>change</b>").wait_for()
    for chart in page.locator(".chart").all():
        places = [float(mark.get_attribute("x1")) for mark in chart.locator("line.event").all()]
        assert len(places) == 3
        assert places == sorted(places)


def test_a_service_shows_the_traffic_of_each_route(look: Open, control: FakeControl) -> None:
    page = look("service/reviews.default.svc.cluster.local")
    routes = page.get_by_role("region", name="Routes in the last minute")
    routes.get_by_role("row", name="GET /reviews/* 9.8/s 16% 0% 4\u20138 ms 32\u201364 ms").wait_for()
    routes.get_by_role("row", name="All other routes").wait_for()
    assert routes.locator(".hint .fair").count() == 0
    assert any("&routes=reviews.default.svc.cluster.local" in path for _, path, _ in control.asked)

    def show(table: RouteTable, text: str) -> None:
        control.answers["/debug/graph"] = (200, with_routes(MESHES["failing"], table))
        page.reload()
        page.get_by_text(text).wait_for()

    first = ROUTES.rows[0]
    show(RouteTable((attrs.evolve(first, path="/<b>x</b>"),), coverage=0.8), "GET /<b>x</b>")
    page.get_by_text("These rows cover only 80% of the requests.").wait_for()
    show(RouteTable((attrs.evolve(first, rate=12.3, errors=0.0),), lacks_errors=True), "The totals have more errors")
    show(RouteTable((), undelivered=attrs.evolve(first, rate=12.3, p50_range_ms=())), "Not delivered")
    show(RouteTable((), coverage=0.0), "No paths were reported.")


def test_destinations_are_shown_as_tap_prints_them(look: Open, control: FakeControl) -> None:
    names = ("outbound_.6379_._.redis.default.svc.cluster.local", "outbound|6379|v2|redis.example", "inbound|6379||")
    tcp = {"method": "", "path": "", "sent_path": "", "status": 0}
    proxies = [
        seen("redis", "inbound", 1.0, **tcp, authority=names[0]),
        *(seen("cart", "outbound", 1.0, **tcp, authority="", cluster=name, reason=f"in {name}") for name in names[1:]),
    ]
    control.answers["/debug/requests"] = (200, REQUESTS | {"proxies": proxies})
    for place in ("requests", "requests/88875c58", "explain?url=http://reviews:9080/"):
        page = look(place)
        page.locator("table, .hops, .way").wait_for()
        content = page.locator(".page").text_content()
        assert not any(raw in content for raw in ("bound|", "outbound_")), content
        assert place.startswith("explain") or all(f"TCP {cluster_text(name)}" in content for name in names)


def test_a_request_is_explained(look: Open, control: FakeControl) -> None:
    page = look("explain")
    page.get_by_label("URL").fill("http://reviews:9080/reviews/0")
    page.get_by_label("From").fill("default/reviews-v1")
    page.get_by_label("Headers").fill("end-user: jason\n\n")
    page.get_by_role("button", name="Explain").click()
    page.get_by_text("It goes to reviews.default.svc.cluster.local port 9080, subset v2.").wait_for()
    asked = next(body for _, path, body in control.asked if path == "/debug/explain")
    call = {
        "method": "GET",
        "url": "http://reviews:9080/reviews/0",
        "headers": ["end-user: jason"],
        "from": "default/reviews-v1",
    }
    assert asked == {"calls": [call], "rows": {"verbose": False}, "steps": False}
    page.locator(".chosen", has_text="header end-user exact 'jason'").wait_for()
    page.get_by_role("heading", name="2. sidecar of default/reviews-v2").wait_for()
    page.get_by_label("URL").fill("http://shop.example/other")
    page.get_by_label("From").fill("ingressgateway")
    page.get_by_label("URL").press("Enter")
    page.get_by_role("heading", name="No route matches (404)").wait_for()
    page.get_by_text("Decided by the gateway istio-system/ingressgateway").wait_for()
    page.get_by_label("From").fill("reviews-v2")
    page.get_by_label("URL").press("Enter")
    page.get_by_role("heading", name="1. sidecar of default/reviews-v2").wait_for()


def test_a_question_that_is_none(look: Open, control: FakeControl) -> None:
    control.answers["/debug/explain"] = (400, {"code": "bad_request", "message": "'x' is no URL: `http://` is missing"})
    page = look("explain")
    page.get_by_label("URL").fill("x")
    page.get_by_role("button", name="Explain").click()
    page.get_by_role("heading", name="Cannot explain this request").wait_for()
    page.locator("code", has_text="http://").wait_for()


def test_requests_are_for_editors_and_live(look: Open, control: FakeControl) -> None:
    control.answers["/debug/requests"] = (
        403,
        {"code": "not_admin", "message": "only operators with the role editor can see recorded requests"},
    )
    page = look("requests")
    page.get_by_text("meshd operator add NAME --role editor").wait_for()
    advance(page, 60)
    page.get_by_label("Editor credential").fill("meshdop1.anna.viewer")
    page.get_by_role("button", name="Log in").click()
    page.get_by_text("only operators with the role editor can see recorded requests").wait_for()
    asked = [each for each in control.asked if each[1] == "/debug/requests"]
    assert len(asked) == 2, "who has been refused is not asked for until somebody says something new"
    control.answers["/debug/requests"] = (200, REQUESTS)
    page.get_by_label("Editor credential").fill("meshdop1.anna.secret")
    page.get_by_role("button", name="Log in").click()
    page.get_by_role("row", name="403 GET ratings:9080/ratings/0 reviews-v2 out").wait_for()
    page.get_by_text("1 of 8 proxies did not respond;").wait_for()
    page.get_by_label("Status", exact=True).select_option("5xx")
    page.get_by_label("Service or proxy").fill("reviews")
    page.get_by_label("Path").fill("/api")
    page.get_by_label("Path").press("Tab")
    advance(page, 2)
    page.get_by_role("row", name="GET reviews:9080/<i>0</i>").wait_for()
    _, _, question = [each for each in control.asked if each[1] == "/debug/requests"][-1]
    assert question == {"proxies": ["reviews"], "status": "5xx", "path": "/api", "since": 60, "limit": 100}


def test_the_story_of_a_request(look: Open, control: FakeControl) -> None:
    page = look("requests/88875c58")
    page.get_by_role("heading", name="GET reviews:9080").wait_for()
    assert page.locator(".who").all_inner_texts() == [
        "1. reviews-v2 inbound",
        "2. reviews-v2 outbound",
        "3. ratings-v1 inbound",
    ]
    page.locator("summary", has_text="reviews-v2 out").click()
    opened = page.locator("details[open]", has_text="reviews-v2 out")
    assert "10.0.0.4:9080, mutual TLS; it responded in 2 ms" in opened.inner_text()
    page.get_by_text("AuthorizationPolicy default/ratings-viewer").first.wait_for()
    control.answers["/debug/requests"] = (200, REQUESTS | {"proxies": []})
    page.reload()
    page.get_by_text("Unknown: no proxy that could be asked has this request").wait_for()
    control.answers["/debug/requests"] = (200, REQUESTS | {"proxies": [], "silent": 0})
    page.reload()
    page.get_by_text("No proxy has a record of").wait_for()


def test_a_version_without_instances_fails_and_no_data_is_not_zero(look: Open, control: FakeControl) -> None:
    mesh = MESHES["bookinfo"]
    host = "reviews.default.svc.cluster.local"
    gone = GraphNode(f"{host} (v4)", f"{host} (v4)", "default", "service", host, "v4")
    https, *others = (each for each in mesh.edges if each.target != "default/reviews-v3")
    lost = attrs.evolve(others[-1], source="default/productpage-v1", target=gone.id, errors=1.0, mutual_tls=0.0)
    edges = (attrs.evolve(https, tls=1.0), *others[:-2], attrs.evolve(lost, tls_unknown=True))
    control.answers["/debug/graph"] = (200, attrs.evolve(mesh, nodes=(gone, *mesh.nodes), edges=edges))
    page = look(f"service/{host}")
    versions = page.get_by_role("region", name="Versions")
    assert "100%" in versions.get_by_role("row", name="v4").inner_text()
    assert versions.get_by_role("row", name="v3").inner_text().count("no data") == 4
    assert "partly" not in page.get_by_role("region", name="Inbound calls").inner_text()
    page.goto(f"{control.url}/#/table")
    idle = page.get_by_role("region", name="Services").get_by_role("row", name="ratings").inner_text()
    assert idle.count("no data") == 4
    clients = page.get_by_role("region", name="Calls").get_by_role("row", name="clients")
    assert clients.locator(".encrypted").inner_text() == "TLS"
