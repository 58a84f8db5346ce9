"""``meshd check``, the console and the metric get one verdict, and each client sees only what it may."""

from __future__ import annotations

import json

import pytest
import trio

from meshd.control.api.operator.roles import ANONYMOUS, Operator, Role
from meshd.control.health.api import MAX_CACHE_TTL, MIN_CACHE_TTL, cache_ttl
from meshd.control.health.checker import CACHED_PROBE_MAX_AGE
from meshd.protocol.messages.health import ERROR, PROXIES, WARNING, Check, HealthResponse, Line
from meshd.testing import Mesh
from tests.support.builders.resources import resource
from tests.support.mesh.control_client import Client, identity_of

REFUSED = Line(PROXIES, WARNING, "refused", ("203.0.113.7 calls port 80", "2001:db8::7 calls"), check=Check.REQUESTS)
UNKNOWN_HOST = resource("VirtualService", "web", "{hosts: [web], http: [{route: [{destination: {host: nobody}}]}]}")


class FakeChecks:
    def __init__(self, *lines: Line) -> None:
        self.lines, self.calls = lines, []

    async def __call__(self, identity: str, *, cached: bool = False) -> HealthResponse:
        self.calls.append((identity, cached))
        await trio.sleep(0.1)
        return HealthResponse(0.0, self.lines)


async def ask_as(control, role: Role, path: str):
    credential = control.operators.add(f"user-{len(control.operators.list())}", role)[1]
    return await Client(control).ask("GET", path, authorization=f"Bearer {credential}")


@pytest.mark.parametrize("path", ["/v1/health", "/v1/verdict", "/v1/verdict?cached=1"])
async def test_only_editors_see_the_addresses_of_clients(autojump_clock, control, path):
    control.api.context.health.answer = FakeChecks(REFUSED)
    for role in (Role.EDITOR, Role.VIEWER, Role.ADMIN):
        text = json.dumps((await ask_as(control, role, path)).json)
        assert "calls port 80" in text
        assert ("203.0.113.7" in text, "2001:db8::7" in text) == (role != Role.VIEWER,) * 2, role


async def test_a_workload_gets_only_its_own_lines(autojump_clock, control):
    checks = control.api.context.health.answer = FakeChecks()
    workload = Client(control, identity_of(control, "reviews"))
    assert (await workload.ask("GET", "/v1/verdict")).status == 403
    assert (await workload.ask("GET", "/v1/health")).status == 200
    assert checks.calls == [("spiffe://cluster.local/ns/default/sa/reviews", False)]
    for path in ("/v1/verdict", "/v1/health"):
        assert (await Client(control).ask("GET", path)).status == 403


async def test_consoles_share_one_verdict(autojump_clock, control):
    checks = control.api.context.health.answer = FakeChecks()
    async with trio.open_nursery() as consoles:
        for _ in range(5):
            consoles.start_soon(control.api.health.show_verdict, "cached=1", ANONYMOUS)
    assert checks.calls == [("", True)]
    await trio.sleep(MIN_CACHE_TTL)
    await control.api.health.show_verdict("cached=1", ANONYMOUS)
    await control.api.health.show_verdict("", ANONYMOUS)
    assert checks.calls == [("", True), ("", True), ("", False)], "the command never gets an old verdict"


def test_the_verdict_about_a_large_mesh_is_kept_longer():
    assert [cache_ttl(proxies) for proxies in (3, 1000, 100_000)] == [MIN_CACHE_TTL, 20, MAX_CACHE_TTL]


async def problems(response) -> list[str]:
    return [line["check"] for line in json.loads((await response).body)["lines"] if line["state"] != "ok"]


@pytest.mark.slow
async def test_the_verdict_has_all_lines_and_the_older_page_only_its_own(mesh: Mesh):
    web = await mesh.service("web")
    await mesh.service("page")
    mesh.put(UNKNOWN_HOST)
    await web.workload.proxy.kill()
    await mesh.sleep(20)
    components = mesh.control.components
    health = components.api.health
    found = await problems(health.show_verdict("", ANONYMOUS))
    assert set(found) == {Check.CONFIGURATION, Check.PROXIES}
    assert await problems(health.show_health(Operator("anna", Role.EDITOR))) == []
    await mesh.sleep(MIN_CACHE_TTL)
    assert await problems(health.show_verdict("cached=1", ANONYMOUS)) == found
    await components.check_metrics.update()
    page = b"".join(components.registry.render()).decode()
    assert all(f'meshd_control_check_state{{check="{check}"}} 2' in page for check in found)


@pytest.mark.slow
async def test_a_console_repeats_no_recent_probe(mesh: Mesh):
    probes = []

    async def probe_vault() -> Exception:
        probes.append(trio.current_time())
        return OSError("refused")

    await mesh.service("page")
    mesh.control.components.api_context.health.vault = probe_vault
    for _ in range(int(CACHED_PROBE_MAX_AGE // 5) + 2):
        verdict = json.loads((await mesh.control.components.api.health.show_verdict("cached=1", ANONYMOUS)).body)
        assert [line["state"] for line in verdict["lines"] if line["check"] == Check.SIGNER] == [ERROR]
        await mesh.sleep(5)
    assert len(probes) == 2
