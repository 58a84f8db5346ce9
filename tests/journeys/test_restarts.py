"""A scenario for each row of docs/reference/state.md. It creates the state, and the last part then disturbs the mesh."""

from __future__ import annotations

import json
import os
import re

import pytest

from meshd.certs.authority import Subject
from meshd.certs.spiffe.bundle import write_bundle
from meshd.control.api.operator.roles import Role
from meshd.control.autosave import save_json
from meshd.control.ca.bans import IDENTITY, Ban, Bans
from meshd.control.ca.site_permits import SitePermits
from meshd.control.guards.rises import Scope
from meshd.control.guards.watch import Guard, Watch
from meshd.control.health.notifications.state import BEGAN, Notice, NotificationState, Outbox
from meshd.control.health.notifications.store import STATE_FILE, NotificationStore
from meshd.control.replicas.agreement import SingleControlPlane
from meshd.control.replicas.checkpoint import ETCD_NAMES, NAMES
from meshd.control.replicas.state import SHARED_DIRECTORIES
from meshd.disk.files import ensure_directory
from meshd.errors import ConnectionLost
from meshd.protocol.messages.rollouts import RolloutRequest
from meshd.testing import Mesh, hang, respond
from meshd.units import DAYS
from tests.journeys.bookinfo import add_reviews, ask_as, call_reviews, page_and_reviews, root_counts, statuses
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import (
    app_policy,
    app_service,
    dns_service,
    mesh_config,
    resource,
    virtual_service,
    workload_entry,
)
from tests.support.builders.tokens import Signer
from tests.support.disturbances.memory import RETURN_TIME, add_replica
from tests.support.disturbances.plan import LastPart, listed_files, restart_section
from tests.support.mesh.control_client import root_rotation
from tests.support.mesh.rollouts import RolloutControl
from tests.support.system.paths import ROOT

slow, state = pytest.mark.slow, pytest.mark.state
OK = "HTTP/1.1 200 OK"


def test_each_row_has_a_scenario() -> None:
    rows = re.findall(r"^\| (?!state \|)([^|]+) \|", restart_section(), re.MULTILINE)
    paths = (*ROOT.glob("tests/journeys/test_*.py"), *ROOT.glob("tests/robustness/changes/test_*.py"))
    texts = (path.read_text(encoding="utf-8") for path in paths)
    marks = (
        mark for text in texts for mark in re.findall(r"^@(?:pytest\.mark\.)?state\(([^)]*)\)", text, re.MULTILINE)
    )
    assert {name for mark in marks for name in re.findall(r'"([^"]+)"', mark)} == set(rows)


def test_the_page_says_which_files_a_new_control_plane_gets() -> None:
    assert listed_files("shared") == set(SHARED_DIRECTORIES)
    assert listed_files("copied") == set(ETCD_NAMES)
    assert listed_files("copied in Kubernetes") == set(NAMES) - set(ETCD_NAMES)


async def check_reviews(mesh: Mesh) -> None:
    assert await statuses(mesh, 1) == [200]


# The control plane.


@slow
@state("CA and trusted roots")
async def test_a_root_rotation_continues(mesh: Mesh, last_part: LastPart) -> None:
    await page_and_reviews(mesh)
    pin = mesh.control.components.authority.pin
    root_rotation(mesh).prepare()
    await mesh.sleep(10)

    async def both_are_trusted() -> None:
        await call_reviews(mesh)
        assert root_counts(mesh) == {2}

    async def the_old_one_signs() -> None:
        assert mesh.control.components.authority.pin == pin
        assert (mesh.control.state / "next-ca").exists()

    await last_part.require(both_are_trusted)
    await last_part.require_finally(the_old_one_signs)


@slow
@state("latest keys of joined machines")
async def test_a_sleeping_machine_returns_after_a_restart(mesh: Mesh) -> None:
    await page_and_reviews(mesh)
    await mesh.control.stop()
    mesh.clocks.leap(3 * DAYS)
    mesh.control.start()
    await mesh.sleep(RETURN_TIME)
    assert [each.identity.not_after > mesh.wall_clock() for each in mesh.proxies] == [True, True]


@slow
@state("bans")
async def test_a_ban_stays(mesh: Mesh, last_part: LastPart) -> None:
    await page_and_reviews(mesh)
    make_identity = mesh.control.components.authority.make_identity
    stolen, other = (make_identity(Subject(f"spiffe://cluster.local/ns/default/sa/{name}")) for name in "ab")
    Bans(mesh.control.state / "bans", mesh.wall_clock).add(Ban(IDENTITY, stolen.spiffe_id, mesh.wall_clock(), "stolen"))
    await mesh.sleep(10)

    async def is_banned() -> None:
        assert (await ask_as(mesh, stolen), await ask_as(mesh, other)) == ("refused", OK)

    await last_part.require(is_banned)


@slow
@state("join tokens", "operators", "hosts of containers")
async def test_credentials_stay(mesh: Mesh, last_part: LastPart) -> None:
    await mesh.service("reviews")
    context = mesh.control.components.api_context
    (used,) = context.tokens.list()
    _, credential = context.access.operators.add("ann", Role.VIEWER)
    SitePermits(mesh.control.state / "sites").add("default", "reviews", "shop.example.com")
    await mesh.sleep(2)

    async def are_known() -> None:
        context = mesh.control.components.api_context
        assert {each.state(mesh.wall_clock()) for each in context.tokens.list() if each.id == used.id} == {"used"}
        assert context.access.operators.check(credential).role is Role.VIEWER
        assert SitePermits(mesh.control.state / "sites").allows("default", "reviews", "shop.example.com")

    await last_part.require_finally(are_known)


@slow
@state("keys for workload tokens", "number of the published trust bundle")
async def test_a_workload_token_stays_valid(mesh: Mesh, last_part: LastPart) -> None:
    rules = "jwtRules: [{issuer: 'spiffe://cluster.local', audiences: [reviews]}]"
    await add_reviews(mesh, app_policy("RequestAuthentication", "reviews", rules))
    numbers = []

    async def is_valid() -> None:
        agents = mesh.control.components.ca
        token = agents.jwt.sign("spiffe://cluster.local/ns/default/sa/orders", ("reviews",)).token
        assert await statuses(mesh, 1, {"authorization": f"Bearer {token}"}) == [200]
        numbers.append(json.loads((await agents.published.answer(None)).body)["spiffe_sequence"])
        assert numbers == sorted(numbers)

    await last_part.require_finally(is_valid)


@slow
@state("roots of other trust domains")
async def test_another_domain_is_trusted_while_its_endpoint_fails(mesh: Mesh, last_part: LastPart, monkeypatch) -> None:
    theirs = make_ca("theirs", not_before=mesh.wall_clock() - DAYS)
    bundles = [write_bundle([theirs.pem], 1, refresh=10)]

    async def fetch_once(*_) -> bytes:
        if not bundles:
            raise ConnectionLost("the endpoint is down")
        return bundles.pop()

    monkeypatch.setattr("meshd.app.control.ca._fetch_bundle", fetch_once)
    await mesh.control.restart()
    rules = "rules: [{from: [{source: {principals: [other.example/ns/web/sa/shop]}}]}]"
    policy = app_policy("AuthorizationPolicy", "reviews", rules)
    entry = {"trustDomains": ["other.example"], "spiffeBundleUrl": "https://other.example/bundle"}
    await add_reviews(mesh, mesh_config(json.dumps({"caCertificates": [entry]})), policy)
    await mesh.sleep(20)
    home = (mesh.control.state / "ca/root.pem").read_text()
    shop = theirs.issue("spiffe://other.example/ns/web/sa/shop", not_before=mesh.wall_clock() - 60, bundle_pem=home)

    async def is_trusted() -> None:
        assert await ask_as(mesh, shop) == OK

    await last_part.require(is_trusted)


@slow
@state("registered proxies", "certificate and configuration of a proxy")
async def test_all_instances_stay_known(mesh: Mesh) -> None:
    add_reviews(mesh, v1=200, v2=200, v3=200)
    await check_reviews(mesh)


async def assert_no_gap(mesh: Mesh) -> None:
    """The proxies return at different times."""
    page = mesh.workload("productpage").proxy
    version = page.version
    for _ in range(int(RETURN_TIME * 5)):
        await mesh.sleep(0.2)
        assert page.version == version
    await check_reviews(mesh)


@slow
@pytest.mark.undisturbed(reason="it is a disturbance itself")
@pytest.mark.parametrize("mesh_seed", [1, 2])
@pytest.mark.parametrize("cause", ["backup", "replica", "lost_file"])
async def test_old_registrations_remove_no_instance(mesh: Mesh, cause: str, monkeypatch) -> None:
    """The control plane has stored its registrations before the instances of reviews have joined."""
    first = mesh.control
    if cause == "replica":
        await first.stop()
        second = add_replica(mesh, monkeypatch)
        await first.restart()
        await second.restart()
    await mesh.service("productpage")
    await mesh.sleep(1)
    await first.kill()
    old = (first.state / "nodes.json").read_bytes()
    await first.restart()
    await mesh.service("reviews", v1=200, v2=200, v3=200)
    await first.kill()
    (first.state / "nodes.json").write_bytes(b"" if cause == "lost_file" else old)
    if cause == "backup":
        (first.state / "nodes.restored").touch()
    if cause == "replica":
        await second.kill()
    await mesh.sleep(20)
    # A new process has short pauses, so it finds the control plane before the others.
    await mesh.workload("productpage").proxy.restart()
    first.start()
    await assert_no_gap(mesh)


@slow
@state("silent proxies")
async def test_a_silent_sidecar_stays_the_last_choice(mesh: Mesh, last_part: LastPart) -> None:
    reviews = await add_reviews(mesh)
    await reviews.sidecar.kill()
    await mesh.sleep(60)
    assert mesh.control.components.nodes.silent.rows
    assert await statuses(mesh, 1) == [503]


@slow
@state("removed services")
async def test_a_removed_service_is_not_called_in_plain_text(mesh: Mesh, last_part: LastPart) -> None:
    reviews = await add_reviews(mesh)
    await reviews.sidecar.stop()
    mesh.names["reviews"] = (mesh.service("impostor", sidecar=False).workload.ip,)
    await mesh.sleep(1)
    assert (await mesh.call("productpage", "GET http://reviews:9080/")).status == 503


@slow
@state("instances that had a sidecar")
async def test_a_stopped_sidecar_is_not_bypassed(mesh: Mesh, last_part: LastPart) -> None:
    reviews = await add_reviews(mesh)
    written = workload_entry("old", reviews.workload.ip, "app: reviews")
    await mesh.apply(app_service("reviews", "{port: 9080, name: http}"), written)
    await reviews.sidecar.stop()
    await mesh.sleep(1)

    async def is_closed() -> None:
        assert mesh.control.components.services.sidecars.written
        assert (await mesh.call("productpage", "GET http://reviews:9080/")).flags == ("UH",)

    await last_part.require_finally(is_closed)


@slow
@state("disconnected node agents")
@pytest.mark.undisturbed("restore", "replica", reason="these begin without the list, as the page says")
async def test_a_lost_node_agent_stays_listed(mesh: Mesh, last_part: LastPart) -> None:
    await mesh.control.stop()
    agent = {"name": "web-1", "at": mesh.wall_clock() - 600, "certificate_expiry": mesh.wall_clock() + DAYS}
    (mesh.control.state / "agents.json").write_text(json.dumps([agent | {"address": "10.0.9.1", "known": []}]))
    await mesh.control.restart()

    async def is_listed() -> None:
        assert [row.name for row in mesh.control.components.api_context.agents.rows()] == ["web-1"]

    await last_part.require_finally(is_listed)


@slow
@state("guards of changes")
@pytest.mark.undisturbed("restore", "replica", reason="these begin without guards, as the page says")
async def test_a_guard_continues(mesh: Mesh, last_part: LastPart) -> None:
    now, owner = mesh.wall_clock(), mesh.control.components.api_context.peers.local().name
    await mesh.control.stop()
    guard = Guard("a", owner, "anna", Watch("new", "old", now, now + 1800, Scope(), ()), {})
    save_json(ensure_directory(mesh.control.state / "guards") / "a.json", Guard, guard)
    await mesh.control.restart()

    async def is_watching() -> None:
        assert (await mesh.control.components.api_context.guards.status("a", 0)).state == "watching"

    await last_part.require_finally(is_watching)


@slow
@state("sent and waiting notifications")
@pytest.mark.undisturbed("restore", reason="a backup omits them, as the page says")
async def test_a_waiting_notification_is_kept(mesh: Mesh, last_part: LastPart) -> None:
    waiting = NotificationState(1, outbox=Outbox((Notice(BEGAN, "shop", "shop: no instance works", 1.0),)))
    await mesh.control.stop()
    ensure_directory((mesh.control.state / STATE_FILE).parent)
    save_json(mesh.control.state / STATE_FILE, NotificationState, waiting)
    await mesh.control.restart()

    async def is_waiting() -> None:
        store = NotificationStore(mesh.control.state / STATE_FILE, SingleControlPlane(), mesh.wall_clock)
        assert await store.change(lambda stored, _now: stored) == waiting

    await last_part.require_finally(is_waiting)


@slow
@state("progress of Rollouts")
async def test_a_failed_version_gets_no_requests(mesh: Mesh, last_part: LastPart) -> None:
    mesh.service("front")
    await mesh.service("shop", v1="v1", v2="v2")
    await mesh.apply(resource("Rollout", "shop", "{stable: v1}"))
    await mesh.sleep(2)
    await RolloutControl(mesh.control.components).command(RolloutRequest("abort", "shop"), "anna")

    async def is_rolled_back() -> None:
        await mesh.sleep(RETURN_TIME)
        assert [each.phase for each in RolloutControl(mesh.control.components).rows()] == ["failed"]
        assert {(await mesh.call("front", "GET http://shop/")).text for _ in range(10)} == {"v1"}

    await last_part.require_finally(is_rolled_back)


@slow
@state("use of quotas")
async def test_a_used_quota_stays_used(mesh: Mesh, last_part: LastPart) -> None:
    add_reviews(mesh, app_policy("Quota", "reviews", 'amount: 3, per: day, by: ["request.headers[x-key]"]'))
    assert await statuses(mesh, 4, {"x-key": "ann"}) == [200, 200, 200, 429]
    await mesh.sleep(2)

    async def is_used() -> None:
        # A quota allows requests until the proxy has found the control plane again.
        await mesh.sleep(RETURN_TIME)
        assert await statuses(mesh, 1, {"x-key": "ann"}) == [429]

    await last_part.require_finally(is_used)


@slow
@state("use of rate limits")
@pytest.mark.parametrize("shared", ["false", "true"])
async def test_a_rate_limit_applies_again(mesh: Mesh, last_part: LastPart, shared: str) -> None:
    add_reviews(mesh, app_policy("RateLimit", "reviews", f"shared: {shared}, limits: [{{requests: 2, per: hour}}]"))

    async def allows_at_most_one_burst() -> None:
        assert (await statuses(mesh, 3))[-1] == 429

    await last_part.require_finally(allows_at_most_one_burst)


@slow
@state("recorded traffic", "service graph", "audit log")
@pytest.mark.undisturbed("replica", reason="a new control plane with etcd begins its own record")
async def test_calls_stay_recorded(mesh: Mesh, last_part: LastPart) -> None:
    await add_reviews(mesh)
    await mesh.sleep(15)
    await mesh.call("productpage", "DELETE http://reviews/")
    await mesh.sleep(180)
    lines = (mesh.control.state / "audit.log").read_text()
    last_part.repeats_requests = False

    async def are_recorded() -> None:
        components = mesh.control.components
        assert "DELETE" in repr(list(components.calls.record.since()))
        assert (mesh.control.state / "audit.log").read_text().startswith(lines)
        await check_reviews(mesh)
        await mesh.sleep(20)
        assert json.loads((await components.api.graph.show("seconds=60")).body)["edges"]

    await last_part.require_finally(are_recorded)


@slow
@state("findings and status of proxies", "health of applications")
async def test_problems_are_reported_again(mesh: Mesh) -> None:
    """The last part compares the findings and the status."""
    unloaded = app_policy("AccessList", "reviews", "file: missing.txt")
    reviews = await add_reviews(
        mesh, unloaded, virtual_service("  - route: [{destination: {host: x}}]", "x"), v1=200, v2=200
    )
    await reviews["v2"].app.stop()
    await mesh.sleep(20)
    assert "MD0105" in {each.code for each in mesh.control.findings}
    assert [each.healthy for each in mesh.control.nodes].count(False) == 1
    await check_reviews(mesh)


# Proxies.


@slow
@state("keys of token issuers")
@pytest.mark.parametrize("failure", [503, hang()], ids=["error", "silence"])
async def test_tokens_are_verified_while_the_issuer_fails(mesh: Mesh, last_part: LastPart, failure) -> None:
    signer = Signer()
    issuer = mesh.service("issuer", [respond(200, signer.jwks), failure], sidecar=False).workload
    rules = f"jwtRules: [{{issuer: me, jwksUri: 'http://{issuer.address}/keys'}}]"
    add_reviews(mesh, app_policy("RequestAuthentication", "reviews", rules))
    valid, foreign = ({"authorization": f"Bearer {each.token()}"} for each in (signer, Signer()))

    async def are_verified() -> None:
        assert await statuses(mesh, 1, valid) + await statuses(mesh, 1, foreign) == [200, 401]

    await are_verified()
    await mesh.workload("reviews").proxy.restart()
    await last_part.require(are_verified)


@slow
@pytest.mark.undisturbed(reason="it ends without keys")
async def test_saved_keys_expire_as_loaded_ones_do(mesh: Mesh) -> None:
    signer = Signer()
    issuer = mesh.service("issuer", [respond(200, signer.jwks), 503], sidecar=False).workload
    rules = f"jwtRules: [{{issuer: me, jwksUri: 'http://{issuer.address}/keys'}}]"
    reviews = add_reviews(mesh, app_policy("RequestAuthentication", "reviews", rules))
    valid = {"authorization": f"Bearer {signer.token()}"}
    assert await statuses(mesh, 1, valid) == [200]
    await reviews.sidecar.kill()
    (copy,) = (mesh.directory / "reviews.default/copies").iterdir()
    os.utime(copy, (0, mesh.wall_clock() - 8 * DAYS))
    await reviews.sidecar.restart()
    assert await statuses(mesh, 1, valid) == [401]


@slow
@state("lists of AccessLists")
@pytest.mark.parametrize("failure", [503, "<html>", hang()], ids=["error", "invalid", "silence"])
async def test_a_caller_stays_blocked_while_the_list_fails(mesh: Mesh, last_part: LastPart, failure) -> None:
    address = mesh.service("productpage").workload.ip
    lists = mesh.service("lists", [address, failure], sidecar=False).workload
    reviews = mesh.service("reviews")
    mesh.apply(app_policy("AccessList", "reviews", f"url: 'http://{lists.address}/blocked'"))
    assert await statuses(mesh, 1) == [403]
    await reviews.sidecar.restart()
    assert await statuses(mesh, 1) == [403]
    await mesh.sleep(30)


@slow
@state("ejected endpoints")
async def test_a_failed_instance_is_ejected_again(mesh: Mesh, last_part: LastPart) -> None:
    detection = "outlierDetection: {consecutive5xxErrors: 1, maxEjectionPercent: 50, baseEjectionTime: 1h}"
    rule = resource("DestinationRule", "reviews", f"{{host: reviews, trafficPolicy: {{{detection}}}}}")
    add_reviews(mesh, rule, v1=200, v2=500)
    last_part.repeats_requests = False

    async def fails_at_most_once() -> None:
        assert (await statuses(mesh, 8)).count(500) <= 1

    await last_part.require(fails_at_most_once)


@slow
@state("addresses from DNS")
async def test_a_name_is_resolved_again(mesh: Mesh) -> None:
    mesh.names["api.example.com"] = (mesh.service("api", sidecar=False).workload.ip,)
    mesh.service("productpage")
    mesh.apply(dns_service("api", "api.example.com", "{number: 9080, name: http, protocol: HTTP}"))
    (await mesh.call("productpage", "GET http://api.example.com:9080/")).expect(status=200)
