"""Guarded changes, and rises in failures, in a whole mesh under steady requests on virtual time."""

from __future__ import annotations

import json
from contextlib import closing, suppress
from typing import Any

import attrs
import pytest
import trio

from meshd.control.api.requests import Refusal
from meshd.control.health.verdict import merge_health
from meshd.control.state.names import AUDIT_LOG
from meshd.control.store.apply import ChangeResult, ConfigurationChanger, DryRunResult
from meshd.errors import ConfigError, MeshdError
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.health import HealthResponse, Line
from meshd.protocol.messages.operator import ChangeRequest, GuardRequest, RollbackRequest, SentText
from meshd.protocol.messages.proxy import read, write
from meshd.testing import Mesh, respond
from meshd.testing.workloads import Gateway
from tests.support.builders.resources import app_policy, http_gateway, ingress_policy, resource, subsets
from tests.support.mesh.shop import EVA, Open, Shop, open_shop

__all__ = ["open_shop"]

pytestmark = pytest.mark.slow

HOST = "shop.example.com"
TO_REVIEWS = "route: [{destination: {host: reviews, port: {number: 80}}}]"
DOOR = http_gateway("door", HOST)
DENY = app_policy("AuthorizationPolicy", "reviews", "action: DENY", "rules: [{}]")
KEYS = ingress_policy("AccessList", "keys", 'action: ALLOW, by: "request.headers[x-api-key]", entries: [abc]')
OTHER = resource("VirtualService", "other", "{hosts: [other.example.com], http: [{directResponse: {status: 200}}]}")
SUBSET_USER = resource(
    "VirtualService", "user", "{hosts: [productpage], http: [{route: [{destination: {host: reviews, subset: v1}}]}]}"
)


def site(rule: str = TO_REVIEWS) -> str:
    return resource("VirtualService", "shop", f"{{hosts: [{HOST}], gateways: [door], http: [{{{rule}}}]}}")


NO_ROUTE = site(f"match: [{{uri: {{prefix: /v2}}}}], {TO_REVIEWS}")
HARMLESS = site(f"timeout: 5s, {TO_REVIEWS}")


@attrs.define
class Site:
    """A gateway in front of ``reviews``."""

    shop: Shop
    gateway: Gateway

    @classmethod
    async def open(cls, mesh: Mesh, open_shop: Open) -> Site:
        opened = cls(await open_shop(mesh), mesh.gateway())
        await mesh.settled()
        assert "version" in await opened.shop.apply(DOOR + site())
        await mesh.sleep(2)
        await opened.serve(25)
        return opened

    async def serve(self, seconds: int) -> int:
        """Send a request each half second. Return the last status."""
        for _ in range(2 * seconds):
            status = 0
            with suppress(MeshdError):
                status = (await self.shop.mesh.call(self.gateway, f"GET http://{HOST}/")).status
            await trio.sleep(0.5)
        return status

    async def guard(self, text: str, seconds: int = 60) -> str:
        response = await self.shop.apply(text, guard=seconds)
        assert "guard" in response, response
        return str(response["guard"])

    async def state(self, guard: str) -> tuple[str, str]:
        response = await self.shop.ask("guard", GuardRequest(guard), EVA)
        return response["state"], response.get("reason", "")

    async def lines(self, word: str) -> list[Line]:
        health = await self.shop.mesh.control.components.api_context.health.answer("")
        return [each for each in health.lines if word in "\n".join((each.text, *each.details))]

    async def replay(self, text: str) -> TrafficResponse:
        request = TrafficRequest(3600, (SentText("new.yaml", text),), time_limit=1.0)
        return read(TrafficResponse, (await self.shop.mesh.control.components.calls.answer(write(request))).body)

    def audit(self) -> list[dict[str, Any]]:
        lines = (self.shop.mesh.control.components.state / AUDIT_LOG).read_text().splitlines()
        return [json.loads(each) for each in lines if "guard" in each]


@pytest.fixture
def open_site(open_shop: Open) -> Any:
    return lambda mesh: Site.open(mesh, open_shop)


BAD_CHANGES = {
    "deny": (DENY, "would get 403", "got a 4xx status"),
    "keys": (KEYS, "may fail", "got a 4xx status"),
    "no route": (NO_ROUTE, "would get 404", "got a 4xx status"),
    "no port": (site(TO_REVIEWS.replace("80", "81")), "would get 503", "failed"),
    "no listener": (http_gateway("door", HOST, 81), "would fail", "requests have stopped"),
}


@pytest.mark.parametrize(("text", "state"), [(DENY, "taken_back"), (HARMLESS, "uncertain")])
async def test_without_calls_the_recorded_ones_decide(mesh: Mesh, open_site: Any, text, state) -> None:
    site = await open_site(mesh)
    await trio.sleep(30)
    guard = await site.guard(text, 10)
    await trio.sleep(25)
    assert (await site.state(guard))[0] == state
    assert await site.serve(1) == 200


async def test_a_busy_route_does_not_hide_the_predicted_failure_of_a_rare_one(mesh: Mesh, open_site: Any) -> None:
    site = await open_site(mesh)
    await mesh.call(site.gateway, f"DELETE http://{HOST}/")
    await site.serve(60)
    no_delete = app_policy(
        "AuthorizationPolicy", "reviews", "action: DENY", "rules: [{to: [{operation: {methods: [DELETE]}}]}]"
    )
    guard = await site.guard(no_delete)
    await site.serve(70)
    state, reason = await site.state(guard)
    assert (state, "DELETE" in reason) == ("taken_back", True), reason


@pytest.mark.parametrize(("has_rare_call", "expected"), [(True, "uncertain"), (False, "passed")])
async def test_live_calls_must_cover_what_the_replay_leaves_open(
    mesh: Mesh, open_site: Any, *, has_rare_call: bool, expected: str
) -> None:
    site = await open_site(mesh)
    if has_rare_call:
        await mesh.call(site.gateway, f"DELETE http://{HOST}/")
    await site.serve(60)
    # The record has no headers.
    rules = "rules: [{when: [{key: 'request.headers[x-old]', values: ['1']}]}]"
    guard = await site.guard(app_policy("AuthorizationPolicy", "reviews", "action: DENY", rules))
    await site.serve(70)
    state, reason = await site.state(guard)
    assert (state, "may fail" in reason) == (expected, has_rare_call), reason


async def test_bad_changes_are_predicted_and_taken_back(mesh: Mesh, open_site: Any) -> None:
    site = await open_site(mesh)
    good = (await site.shop.ask("history"))["version"]
    for name, (text, predicted, reason) in BAD_CHANGES.items():
        replay = await site.replay(text)
        assert predicted in f"{replay.text} {replay.unknown}", name
        guard = (await site.shop.apply(text, guard=120, force=True))["guard"]
        assert await site.serve(2) != 200, name
        assert await site.serve(23) == 200, name
        state, found = await site.state(guard)
        assert (state, reason in found) == ("taken_back", True), (name, found)
        assert (await site.shop.ask("history"))["version"] == good
        assert await site.lines("more calls have failed") == []
        await site.serve(20)
    assert [(each["event"], each["by"], each.get("result")) for each in site.audit()[:3]] == [
        ("guard_started", "anna", None),
        ("configuration_changed", "anna", None),
        ("guard_ended", "anna", "taken_back"),
    ]
    peer = HealthResponse(0.0, tuple(await site.lines("a guard has rolled back")))
    assert {each.state for each in merge_health(HealthResponse(0.0), {"peer": peer}).lines} == {"warning"}
    assert await site.lines("succeed")


async def test_a_good_change_stays(mesh: Mesh, open_site: Any) -> None:
    site = await open_site(mesh)
    assert await site.replay(HARMLESS) == TrafficResponse()
    await site.serve(45)
    guard = await site.guard(HARMLESS, 70)
    assert "guard" not in await site.shop.apply(HARMLESS, guard=60), "nothing has changed"
    assert "guard" not in await site.shop.apply(DENY, guard=60, dry_run=True)
    assert len(await site.lines("a guard is watching")) == 1
    await site.serve(80)
    assert (await site.state(guard))[0] == "passed"
    guard = await site.guard(OTHER, 10)
    # The service is none of those that the change affects.
    mesh.services["reviews"].behave(respond(500))
    await site.serve(20)
    assert await site.state(guard) == ("uncertain", "too few calls to tell: 0 before the change, and 0 after it")
    guard = await site.guard(HARMLESS.replace("5s", "6s"), 10)
    await site.serve(20)
    state, reason = await site.state(guard)
    assert (state, "another cause" in reason) == ("uncertain", True), "the calls were already failing"
    assert await site.lines("guard") == await site.lines("more calls have failed") == []
    with pytest.raises(Refusal, match="does not know this guard"):
        await site.state("0")
    with pytest.raises(ConfigError, match="10 to 1800 seconds"):
        ChangeRequest(guard=1801)


async def test_a_policy_is_undone_only_for_the_calls_that_it_denies(mesh: Mesh, open_site: Any) -> None:
    site = await open_site(mesh)
    admin = app_policy("AuthorizationPolicy", "reviews", "action: DENY", "rules: [{to: [{operation: {paths: [/a]}}]}]")
    strict = resource(
        "PeerAuthentication", "strict", "{selector: {matchLabels: {app: productpage}}, mtls: {mode: STRICT}}"
    )
    guards = [await site.guard(admin, 15), await site.guard(strict, 15)]
    mesh.services["reviews"].behave(respond(500))
    await site.serve(25)
    states = [await site.state(each) for each in guards]
    assert [state for state, _ in states] == ["uncertain", "uncertain"]
    assert "no calls to productpage.default.svc.cluster.local could be compared" in states[1][1]


async def test_denied_connections_undo_a_policy(mesh: Mesh, open_shop: Open) -> None:
    site = Site(await open_shop(mesh), mesh.gateway())
    mesh.service("db", b"rows", protocol="tcp", port=5432)
    worker = (await mesh.service("worker", binds=["db:5432"])).workload

    async def query(seconds: int) -> None:
        for _ in range(seconds):
            with closing(await worker.connect("db:5432")) as connection, suppress(MeshdError):
                await connection.receive()
            await trio.sleep(1)

    await query(20)
    guard = await site.guard(app_policy("AuthorizationPolicy", "db"))
    await query(25)
    state, reason = await site.state(guard)
    assert (state, "connections were refused" in reason) == ("taken_back", True), reason


async def test_later_changes_stay(mesh: Mesh, open_site: Any) -> None:
    site = await open_site(mesh)
    guard = await site.guard(DENY)
    await site.shop.apply(OTHER)
    assert await site.serve(20) == 200
    assert (await site.state(guard))[0] == "taken_back"
    assert (site.shop.store / "applied/default/VirtualService-other.yaml").exists()
    await site.serve(20)

    guard = await site.guard(HARMLESS)
    await site.serve(12)
    await site.shop.apply(KEYS)
    assert await site.serve(60) == 403
    assert (await site.state(guard))[0] == "uncertain", "the later change is the cause"
    (line,) = await site.lines("more calls have failed")
    assert (await site.shop.ask("history"))["version"] in line.hint
    await site.shop.ask("rollback", RollbackRequest())
    await site.serve(20)

    guard = await site.guard(DENY + subsets("reviews", "v1"))
    assert "version" in await site.shop.apply(SUBSET_USER, force=True)
    assert await site.serve(15) == 403
    state, reason = await site.state(guard)
    assert (state, "it cannot be rolled back" in reason) == ("failed", True), reason
    assert [each.state for each in await site.lines("has failed")] == ["warning"]

    guard = await site.guard(NO_ROUTE)
    await site.shop.apply(NO_ROUTE.replace("/v2", "/v3"))
    assert await site.serve(5) == 404
    assert await site.state(guard) == (
        "replaced",
        "a later change has replaced applied/default/VirtualService-shop.yaml",
    )


async def test_a_change_just_before_the_undo_is_not_broken(mesh: Mesh, open_site: Any, monkeypatch) -> None:
    site, undo = await open_site(mesh), ConfigurationChanger.undo

    async def edit_and_undo(*arguments: Any) -> ChangeResult:
        (site.shop.store / "user.yaml").write_text(SUBSET_USER)
        return await undo(*arguments)

    monkeypatch.setattr(ConfigurationChanger, "undo", edit_and_undo)
    guard = await site.guard(DENY + subsets("reviews", "v1"))
    await site.serve(20)
    state, reason = await site.state(guard)
    assert (state, "that would cause errors" in reason) == ("failed", True), reason


async def test_a_change_that_is_read_back_late_keeps_its_guard(mesh: Mesh, open_site: Any, monkeypatch) -> None:
    """The watch of a cluster can be late, and the store then seems to have the old resources."""
    site, writes = await open_site(mesh), []

    async def write_later(_: object, result: DryRunResult, __: object) -> tuple[()]:
        writes.append(result.write)
        return ()

    with monkeypatch.context() as patch:
        patch.setattr(ConfigurationChanger, "_write", write_later)
        guard = await site.guard(DENY)
    await site.serve(4)
    await writes[0]()
    assert await site.serve(25) == 200
    assert (await site.state(guard))[0] == "taken_back"


async def test_a_scanner_after_a_restart_causes_no_rollback(mesh: Mesh, open_site: Any) -> None:
    site = await open_site(mesh)
    guard = await site.guard(HARMLESS, 120)
    await site.serve(20)
    await mesh.control.kill()
    await site.serve(20)
    await mesh.control.restart()
    for _ in range(30):
        await site.serve(1)
        for _ in range(2):
            assert (await mesh.call(site.gateway, "GET http://other.example.com/")).status == 404
    assert await site.state(guard) == ("watching", "")


async def test_a_guard_outlives_its_operator_and_a_restart(mesh: Mesh, open_site: Any) -> None:
    site = await open_site(mesh)
    with trio.move_on_after(0):
        await site.shop.apply(DENY, guard=10)
    (file,) = (mesh.control.components.state / "guards").iterdir()
    await mesh.sleep(1)
    await mesh.control.kill()
    assert await site.serve(20) == 403
    await mesh.control.restart()
    assert await site.serve(40) == 200
    assert (await site.state(file.stem))[0] == "taken_back"

    guard = await site.guard(HARMLESS, 10)
    await mesh.control.kill()
    await mesh.sleep(620)
    await mesh.control.restart()
    await mesh.sleep(5)
    state, reason = await site.state(guard)
    assert (state, "the change stays active" in reason) == ("uncertain", True)
    await mesh.sleep(620)
    await mesh.control.restart()
    await mesh.sleep(5)
    assert await site.lines("has failed") == [], "a guard ends only once"
    assert [each["result"] for each in site.audit() if "result" in each] == ["taken_back", "uncertain"]

    file.write_text(json.dumps({**json.loads(file.read_text()), "owner": "another:15012"}))
    await mesh.control.restart()
    with pytest.raises(Refusal, match="does not know this guard"):
        await site.state(file.stem)


async def test_an_incident_lists_only_the_changes_of_its_services(mesh: Mesh, open_site: Any) -> None:
    site = await open_site(mesh)
    await site.serve(200)
    await site.shop.apply(OTHER)
    await site.serve(5)
    await site.shop.apply(KEYS)
    await site.serve(50)
    (line,) = await site.lines("just before")
    (before,) = [detail for detail in line.details if detail.startswith("just before")]
    assert ("/keys" in before, "/other" in before) == (True, False)
    assert await site.lines("more calls have failed") == [line]


async def test_check_names_the_edited_file_until_calls_succeed(mesh: Mesh, open_site: Any) -> None:
    site = await open_site(mesh)
    good = (await site.shop.apply(HARMLESS))["version"]
    await site.serve(8)
    (site.shop.store / "keys.yaml").write_text(KEYS)
    assert await site.serve(15) == 403
    (line,) = await site.lines("more calls have failed")
    assert (line.state, line.text.endswith(", keys.yaml)")) == ("warning", True)
    assert line.hint.endswith(f"`meshd rollback {good}`")
    assert await site.lines("succeed") == []
    (detail,) = line.details
    assert detail.startswith("istio-system/istio-ingressgateway → reviews.default.svc.cluster.local: 100% of the")
    await site.shop.apply(OTHER)
    await site.serve(130)
    (line,) = await site.lines("more calls have failed")
    assert line.part == "incidents"
    assert f"`meshd rollback {good}`, which also undoes later changes; " in line.hint
    (site.shop.store / "keys.yaml").unlink()
    assert await site.serve(20) == 200
    assert await site.lines("more calls have failed") == []

    await site.shop.apply(HARMLESS.replace("5s", "6s"))
    await site.serve(25)
    mesh.services["reviews"].behave(respond(500))
    await site.serve(30)
    assert await site.lines("more calls have failed") == [], "the failures began later"


async def test_a_gateway_is_not_undone_for_another_host(mesh: Mesh, open_site: Any) -> None:
    site = await open_site(mesh)
    guard = await site.guard(http_gateway("new", "new.example.com", 88), 15)
    mesh.services["reviews"].behave(respond(429))
    await site.serve(25)
    assert (await site.state(guard))[0] == "uncertain"
