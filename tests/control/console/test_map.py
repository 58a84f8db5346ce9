"""The map and its tables in Chromium."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from meshd.protocol.messages.health import INCIDENTS, TRAFFIC, HealthResponse, Line
from tests.control.console.fake import FakeControl
from tests.control.console.meshes import MESHES, NOW, bookinfo, console_graph, edge, node, reported
from tests.control.console.pages import RATINGS, REVIEWS, advance
from tests.support.system.browser import PHONE, Open
from tests.support.system.http import fetch

pytestmark = pytest.mark.slow

PLACES = """async ([answer, down]) => {
  const { services } = await import("./console/graph.js");
  const { layout } = await import("./console/layout.js");
  const { boxes, calls } = services(answer);
  const size = { along: down ? 46 : 150, across: down ? 150 : 46 };
  const found = layout(boxes.map((box) => ({ id: box.id, first: box.kind === "gateway", ...size })),
    calls.map((call) => ({ ...call, along: 60, across: 20 })), 30);
  const labels = [...found.lines.values()].map((line) => ({ ...line.label, size: { along: 60, across: 20 } }));
  return [...[...found.boxes.values()].map((at) => ({ ...at, size })), ...labels];
}"""


LAPTOP = (1366, 768)
CUT_BOXES = """() => {
  const frame = document.querySelector(".map").getBoundingClientRect();
  return [...document.querySelectorAll(".box")].filter((box) => {
    const { left, right, top, bottom } = box.getBoundingClientRect();
    const isOutside = left < frame.left || right > frame.right || top < frame.top || bottom > frame.bottom;
    return isOutside || box.scrollWidth > box.clientWidth;
  }).map((box) => box.querySelector(".name").innerText);
}"""


def incident(service: str, state: str = "warning") -> Line:
    return Line(INCIDENTS, state, f"{service} fails", ("one", "two", "three"), "a hint", service=service)


@pytest.mark.parametrize(("place", "state"), [("", "warning"), ("table", "error")])
def test_an_incident_is_marked_at_its_place(look: Open, control: FakeControl, place: str, state: str) -> None:
    gateway = "istio-system/istio-ingressgateway"
    others = (incident(REVIEWS, "ok"), Line(TRAFFIC, "error", "no incident", service=REVIEWS))
    control.answers["/debug/verdict"] = (
        200,
        HealthResponse(NOW, (incident(gateway), incident(RATINGS, state), *others)),
    )
    page = look(place)
    page.get_by_role("link", name="Incident at istio-ingressgateway").wait_for()
    assert page.locator(".incident").all_inner_texts() == ["Incident"] * 2
    page.get_by_role("link", name="Incident at ratings").click()
    page.locator(".finding:focus", has_text=f"{RATINGS} fails").wait_for()
    page.go_back()
    page.locator(".incident").first.wait_for()
    del control.answers["/debug/verdict"]
    advance(page, 6)
    page.get_by_text("Unknown: the health of the mesh").wait_for()
    assert page.locator(".incident").count() == 2


def test_a_large_map_opens_at_the_incident_and_fits_on_request(look: Open, control: FakeControl) -> None:
    last = [each for each in MESHES["shop"].nodes if each.namespace != "legacy"][-1]
    control.answers["/debug/graph"] = (200, MESHES["shop"])
    control.answers["/debug/verdict"] = (200, HealthResponse(NOW, (incident(last.service),)))
    page = look()
    page.locator(".incident").wait_for()
    cut = page.evaluate(CUT_BOXES)
    assert cut
    assert last.name not in cut
    page.get_by_role("button", name="Fit to window").click()
    assert page.evaluate(CUT_BOXES) == []


def test_seven_layers_fit_a_laptop(look: Open, control: FakeControl) -> None:
    mesh = MESHES["store"]
    edges = tuple(attrs.evolve(each, refused=1.0) for each in mesh.edges)
    control.answers["/debug/graph"] = (200, attrs.evolve(mesh, edges=edges))
    control.answers["/debug/verdict"] = (200, HealthResponse(NOW, (incident(RATINGS),)))
    page = look(size=LAPTOP)
    page.locator(".incident").wait_for()
    assert page.evaluate(CUT_BOXES) == []


def test_a_phone_uses_its_whole_width(look: Open) -> None:
    page = look(size=PHONE)
    page.locator(".box").first.wait_for()
    assert page.locator(".sheet").bounding_box()["width"] == pytest.approx(PHONE[0], abs=1)


def test_a_database_with_open_connections_is_busy(look: Open, control: FakeControl) -> None:
    changes = {
        "default/mysql": {"open_connections": 0.0, "bytes_rate": 500.0},
        "default/redis": {"open_connections": 0.2, "rate": 30.0},
        "default/queue": {"open_connections": 0.0},
    }
    edges = tuple(attrs.evolve(each, **changes.get(each.target, {})) for each in MESHES["store"].edges)
    control.answers["/debug/graph"] = (200, attrs.evolve(MESHES["store"], edges=edges))
    page = look()
    assert "10 open" in page.get_by_role("link", name="mongodb, service in default: 10 open connections").inner_text()
    assert "5 open" in page.get_by_role("link", name="user calls mongodb: 5 open connections").inner_text()
    page.get_by_role("link", name="mysql, service in default: 1 kB per second").wait_for()
    page.get_by_role("link", name="redis, service in default: 60 connections per second").wait_for()
    assert page.locator(".line.idle").count() == 2, "those to the queue"
    page.get_by_role("link", name="Table").click()
    page.get_by_role("row", name="mongodb default 10 open").wait_for()
    page.get_by_role("row", name="user → mongodb 5 open").wait_for()


def test_it_shows_who_calls_whom_and_what_fails(look: Open) -> None:
    page = look()
    call = page.get_by_role("link", name="productpage calls reviews")
    label = call.get_attribute("aria-label")
    assert label is not None
    assert "12 requests per second" in label
    assert "13% failed" in label
    assert "mutual TLS" in label
    assert "bad" in (page.get_by_role("link", name="reviews, service").get_attribute("class") or "")
    page.get_by_text("4 failing calls").wait_for()


def test_it_shows_who_is_refused(look: Open, control: FakeControl) -> None:
    mesh = bookinfo()
    control.answers["/debug/graph"] = (
        200,
        attrs.evolve(mesh, edges=tuple(attrs.evolve(each, refused=0.25) for each in mesh.edges)),
    )
    call = look().get_by_role("link", name="productpage calls reviews")
    assert "25% refused" in (call.get_attribute("aria-label") or "")
    assert "fair" in (call.get_attribute("class") or "")


def test_it_lives_and_the_reader_keeps_their_place(look: Open, control: FakeControl) -> None:
    page = look()
    page.get_by_role("link", name="ratings, service").focus()
    control.answers["/debug/graph"] = (200, bookinfo())
    advance(page, 5)
    page.get_by_text("4 failing calls").wait_for(state="detached")
    assert "ratings, service" in str(page.evaluate("document.activeElement.ariaLabel"))
    assert page.locator(".box.near").count() == 2
    page.get_by_role("button", name="Pause").click()

    def asked() -> int:
        return sum("graph" in path for _, path, _ in control.asked)

    before = asked()
    advance(page, 60)
    page.get_by_role("button", name="Pause").click()
    page.get_by_text("Live").wait_for()
    assert asked() == before + 1


def test_the_keyboard_walks_the_map(look: Open) -> None:
    page = look()
    page.get_by_role("link", name="productpage, service").focus()
    page.keyboard.press("ArrowRight")
    page.keyboard.press("ArrowRight")
    page.keyboard.press("ArrowDown")
    assert "reviews, service" in str(page.evaluate("document.activeElement.ariaLabel"))
    page.keyboard.press("Enter")
    page.get_by_role("heading", name="reviews").wait_for()
    assert page.evaluate("document.activeElement.id") == "content"


def test_a_filter_leaves_a_service_and_its_neighbours(look: Open) -> None:
    page = look()
    page.get_by_label("Filter by name").fill("rating")
    page.get_by_text("2 of 4 services").wait_for()
    assert page.locator(".box").count() == 2
    page.get_by_label("Filter by name").fill("nobody has this name")
    page.get_by_text("No service matches the filter.").wait_for()
    page.get_by_label("Filter by name").fill("")
    page.get_by_label("Namespace", exact=True).select_option("istio-system")
    page.get_by_text("1 of 4 services, 1 gateway").wait_for()


@pytest.mark.parametrize("down", [False, True])
@pytest.mark.parametrize("mesh", ["failing", "shop", "strange"])
@pytest.mark.sample(1)
def test_nothing_covers_anything(look: Open, mesh: str, down: bool) -> None:
    page = look("table")
    placed: list[Any] = page.evaluate(PLACES, [console_graph(MESHES[mesh], {}), down])
    assert len(placed) > 5
    for at, one in enumerate(placed):
        for other in placed[:at]:
            apart = [
                abs(one[way] - other[way]) * 2 >= one["size"][way] + other["size"][way] - 0.01 for way in one["size"]
            ]
            assert any(apart), (one, other)


def test_names_are_text_wherever_they_are_shown(look: Open, control: FakeControl) -> None:
    control.answers["/debug/graph"] = (200, MESHES["strange"])
    evil = "<script>alert(1)</script>"
    page = look()
    page.locator(".box", has_text=evil).click()
    page.get_by_role("heading", name=evil).wait_for()
    page.get_by_role("link", name=f"{evil} → https://api.example/%2F../?a=b#c").click()
    page.get_by_role("heading", name="api.example").wait_for()
    page.goto(f"{control.url}/#/table")
    page.get_by_role("link", name="خدمة-المدفوعات", exact=True).wait_for()
    assert page.locator("script").count() == 1


def test_long_names_are_not_cut(look: Open, control: FakeControl) -> None:
    names = ("istio-ingressgateway", "public-gateway-of-the-shop-meshd", "w" * 63)
    gateways, shop = [node(name, "edge", "gateway") for name in names], node("shop-v1")
    control.answers["/debug/graph"] = (200, reported([*gateways, shop], [edge(each, shop, 1.0) for each in gateways]))
    page = look()
    page.locator(".box").first.wait_for()
    is_cut = "(each) => each.scrollWidth > each.clientWidth + 1 || each.scrollHeight > each.clientHeight + 1"
    assert page.locator(".box, .name bdi").evaluate_all(f"(all) => all.filter({is_cut}).map((e) => e.innerText)") == []


def test_an_empty_mesh_says_what_to_do(look: Open, control: FakeControl) -> None:
    control.answers["/debug/graph"] = (200, MESHES["empty"])
    page = look(size=PHONE)
    page.get_by_text("meshd sidecar --upstream").wait_for()
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE[0]
    page.get_by_role("button", name="Zoom in").click()
    control.answers["/debug/graph"] = (200, MESHES["bookinfo"])
    advance(page, 5)
    page.get_by_role("link", name="reviews, service").wait_for()


def test_a_private_console_asks_for_a_credential_and_keeps_it_in_the_tab(look: Open, control: FakeControl) -> None:
    control.credential = "meshdop1.anna.secret"
    page = look()
    page.get_by_text("This console is only available to operators.").wait_for()
    assert page.locator(".box").count() == 0
    page.get_by_label("Operator credential").fill("meshdop1.anna.wrong")
    page.get_by_role("button", name="Log in").click()
    page.get_by_text("does not accept this credential").wait_for()
    page.get_by_label("Operator credential").fill("meshdop1.anna.secret")
    page.get_by_role("button", name="Log in").click()
    page.get_by_role("link", name="reviews, service").wait_for()
    assert page.get_by_label("Operator credential").count() == 0
    assert page.evaluate("[localStorage.length, document.cookie]") == [0, ""]
    page.reload()
    page.get_by_role("link", name="reviews, service").wait_for()


def test_another_user_learns_how_to_get_access(look: Open, control: FakeControl) -> None:
    refusal = {"code": "untrusted_user", "message": "the user anna is not in the group", "mend": "run `sudo usermod`"}
    control.answers["/debug/graph"] = (401, refusal)
    page = look()
    page.get_by_text("the user anna is not in the group").wait_for()
    page.get_by_text("sudo usermod").wait_for()
    page.get_by_label("Operator credential").wait_for()


def test_a_control_plane_that_goes_is_told_and_what_was_known_stays(look: Open, control: FakeControl) -> None:
    page = look()
    page.get_by_role("link", name="reviews, service").wait_for()
    control.answers["/debug/graph"] = (503, {"code": "not_ready", "message": "there is nothing to tell yet"})
    advance(page, 5)
    page.get_by_text("there is nothing to tell yet").wait_for()
    page.get_by_role("link", name="reviews, service").wait_for()
    control.answers["/debug/graph"] = (200, attrs.evolve(bookinfo(), silent=2))
    advance(page, 5)
    page.get_by_text("there is nothing to tell yet").wait_for(state="detached")


def test_a_service_has_its_last_hour_and_its_neighbours(look: Open) -> None:
    page = look(f"service/{REVIEWS}")
    page.get_by_role("heading", name="reviews").wait_for()
    page.get_by_role("img", name="Each minute of the last hour").wait_for()
    page.get_by_text("it has no ready instance").wait_for()
    page.get_by_role("link", name="reviews → ratings").click()
    page.get_by_role("heading", name="reviews → ratings").wait_for()
    page.get_by_role("cell", name="38%").first.wait_for()
    assert page.url.endswith(f"#/call/{REVIEWS}/{RATINGS}")


def test_it_loads_little(look: Open) -> None:
    page = look()
    page.locator(".box").first.wait_for()
    loaded = []
    page.on("response", lambda response: loaded.append(response.url))
    page.reload()
    page.locator(".box").first.wait_for()
    sizes = [len(fetch(url).text) for url in set(loaded) if "/debug/" not in url]
    assert 100_000 < sum(sizes) < 220_000, sizes
