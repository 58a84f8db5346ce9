"""Which machines get join tokens for their containers, and what ``meshd check`` says about them."""

from __future__ import annotations

import json
import math

import attrs
import pytest
import trio

from meshd.certs.authority import Subject
from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.crypto import make_key_and_request
from meshd.control.ca.ban_editor import BanEditor
from meshd.control.ca.bans import IDENTITY, NODE, Ban
from meshd.control.ca.serials import machine_prefix, prefix_of
from meshd.control.ca.site_permits import SITES_DIRECTORY, SitePermits
from meshd.control.sources.sidecars.claim_files import ClaimFiles
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.features.docker.api import REPORT_TTL
from meshd.net.token_bucket import Buckets, Rate
from meshd.protocol.messages.docker import (
    ContainerProblem,
    ContainerService,
    ContainerStatus,
    EngineReport,
    fit_report,
    problem_lines,
)
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, write
from tests.support.builders.workloads import container, servers
from tests.support.mesh.control_client import Client, request

TOKENS = "/v1/node/proxy-tokens"
CERTIFICATES = "/v1/certificates"
SHOP_ID = "spiffe://cluster.local/ns/store/sa/shop"
SHOP = {"namespace": "store", "service_account": "shop", "container": "store-shop-1"}


def client(control, path):
    return Client(control, control.authority.make_identity(Subject(f"spiffe://cluster.local/{path}")))


@pytest.mark.parametrize("banned", [(NODE, "docker-1"), (IDENTITY, "spiffe://cluster.local/ns/store/sa/shop")])
async def test_an_allowed_machine_gets_a_token_until_a_ban(control, banned):
    machine = client(control, "meshd/node/docker-1")
    control.docker.allowed += ("other",)
    token = (await machine.ask("POST", TOKENS, SHOP)).json["token"]
    assert "container_admitted" in (control.state / "audit.log").read_text()
    assert control.tokens.check(token).identity == "ns/store/sa/shop"
    assert control.tokens.check(token).state(control.clock() + 301) == "expired"
    control.authority.bans.add(Ban(*banned, 0.0, "stolen"))
    assert (await machine.ask("POST", TOKENS, SHOP)).status == 403


async def test_a_ban_of_a_machine_ends_the_certificates_of_its_containers(control):
    async def token_of(machine):
        token = (await client(control, f"meshd/node/{machine}").ask("POST", TOKENS, SHOP)).json["token"]
        return {"authorization": f"Bearer {token}"}

    async def certify(caller, **headers):
        key = make_key_and_request()
        chain = (await caller.ask("POST", CERTIFICATES, {"csr": key.csr_pem}, **headers)).json["chain"]
        return Client(control, Identity(SHOP_ID, chain, key.key_pem, control.authority.bundle.pem, 0.0, math.inf, ""))

    # The sidecars do not name their machines, and have renewed their certificates.
    stolen, other = [await certify(await certify(Client(control), **await token_of(f"docker-{n}"))) for n in (1, 2)]
    unused = await token_of("docker-1")
    editor = BanEditor(control.authority.state, "cluster.local", control.clock)
    ban = editor.begin("", "docker-1")
    assert [each.identity for each in editor.certificates(ban)] == [SHOP_ID] * 2
    for caller, headers in ((stolen, {}), (Client(control), unused)):
        assert (
            "node docker-1 is banned" in (await caller.ask("POST", CERTIFICATES, request(), **headers)).json["message"]
        )
    assert (await stolen.ask("GET", "/v1/bundle")).code == "banned"
    assert (await other.ask("POST", CERTIFICATES, request())).status == 200


@pytest.mark.parametrize(
    ("path", "wanted"),
    [
        ("meshd/node/web-1", SHOP),
        ("ns/store/sa/shop", SHOP),
        ("meshd/node/docker-1", SHOP | {"namespace": "meshd-system", "service_account": "control"}),
        ("meshd/node/docker-1", SHOP | {"namespace": "", "service_account": ""}),
    ],
)
async def test_other_requests_get_no_token(control, path, wanted):
    assert (await client(control, path).ask("POST", TOKENS, wanted)).status == 403
    assert not control.tokens.list()


async def test_only_the_identity_of_a_labelled_container_publishes_its_host(control):
    sites = PublishedSites(SitePermits(control.authority.state / SITES_DIRECTORY).allows)
    shop, thief = container("shop", "shop.test", "bank.test"), container("a", "shop.test")
    assert sites.entries([shop, thief]) == ()
    wanted = SHOP | {"namespace": shop.namespace, "service_account": shop.service_account, "sites": ["shop.test"]}
    assert (await client(control, "meshd/node/web-1").ask("POST", TOKENS, wanted)).status == 403
    assert sites.entries([shop, thief]) == ()
    await client(control, "meshd/node/docker-1").ask("POST", TOKENS, wanted)
    assert servers(sites, shop, attrs.evolve(thief, service_account="thief")) == {"http": ("shop.test",)}
    assert not list(sites.check())


async def test_only_a_complete_report_of_an_allowed_machine_removes_silent_proxies(control):
    seen = []
    control.docker.on_containers = lambda *arguments: seen.append(arguments)
    for machine, is_complete in (("docker-1", True), ("docker-2", False), ("other", True)):
        report = json.loads(write(EngineReport(containers=("db",), is_complete=is_complete)))
        await client(control, f"meshd/node/{machine}").ask("PUT", "/v1/node/containers", report)
    assert seen == [("docker-1", ("db",))]


async def test_only_an_allowed_machine_claims_a_host_and_an_uncertain_report_keeps_it(control, tmp_path):
    async def report(machine, services):
        message = json.loads(write(EngineReport(services=services)))
        assert (await client(control, f"meshd/node/{machine}").ask("PUT", "/v1/node/containers", message)).status == 204
        return [len(each) for each in claimed]

    claimed, services = [], (ContainerService("store", "shop", ("shop.test",), is_running=True),)
    assert await report("docker-1", services) == []
    control.docker.claims = ClaimFiles(tmp_path / "claims", control.clock, claimed.append, lambda _: None)
    assert await report("other", services) == []
    assert await report("docker-1", services) == await report("docker-1", None) == [1]


async def test_check_shows_a_report_while_it_is_recent(control, autojump_clock):
    report = {"captured": 2, "errors": ["store-db-1: it has no network"], "new": 1}
    report["warnings"] = [f"web-{number}: add a label" for number in range(9)]
    await client(control, "meshd/node/docker-1").ask("PUT", "/v1/node/containers", report)
    assert [(line.state, line.details) for line in control.docker.check()] == [
        ("error", ("store-db-1: it has no network",)),
        ("warning", tuple(report["warnings"])),
    ]
    await trio.sleep(REPORT_TTL)
    assert not list(control.docker.check())


async def test_hundreds_of_containers_arrive_and_a_shortened_report_is_no_success(control):
    async def send(machine, report):
        response = await client(control, machine).ask("PUT", "/v1/node/containers", json.loads(write(report)))
        return response.status, [(line.details, bool(line.unknown)) for line in control.docker.check()]

    problem = ContainerProblem("x" * 200, is_error=True)
    statuses = [ContainerStatus("db.shop", f"db-{each}", "failed", problems=(problem,)) for each in range(300)]
    report = EngineReport(errors=tuple(problem_lines(statuses[:32], are_errors=True))).with_statuses(statuses)
    assert await send("ns/shop/sa/db", report) == (413, [])
    assert await send("meshd/node/docker-1", report) == (204, [((), False)])
    assert len(control.docker.statuses()["docker-1"]) == 300
    short = fit_report(report, MAX_MESSAGE_SIZE)
    assert await send("meshd/node/docker-1", short) == (204, [((), False), ((), True)])


async def test_a_worker_that_listens_on_loopback_has_a_note(control):
    status = {"host": "db.shop", "name": "db-1", "condition": "loopback", "ports": [9229]}
    await client(control, "meshd/node/docker-1").ask("PUT", "/v1/node/containers", {"statuses": [status]})
    _, line = control.docker.check()
    assert (line.state, line.details) == ("ok", ("db-1: it listens only on loopback (127.0.0.1 or ::1), at port 9229",))


async def test_the_tokens_of_a_machine_have_a_limit(control):
    machine, control.docker._rates = client(control, "meshd/node/docker-1"), Buckets(Rate(0.001, 1.0))
    assert [(await machine.ask("POST", TOKENS, SHOP)).status for _ in range(2)] == [200, 429]


def test_only_certificates_of_a_machine_have_its_prefix() -> None:
    assert prefix_of(f"{machine_prefix('a')}12") == machine_prefix("a") != machine_prefix("b")
    assert machine_prefix("") == prefix_of(40 * "1") == ""


async def test_an_address_names_a_container_only_on_the_machine_of_the_proxy(control):
    for number in (1, 2):
        report = {"outsiders": [["172.18.0.3", f"proxy-{number}"]]}
        await client(control, f"meshd/node/docker-{number}").ask("PUT", "/v1/node/containers", report)
    assert control.docker.container_at("web.shop-web-1.docker-2.80", "172.18.0.3") == "proxy-2"
    assert control.docker.container_at("web.other.80", "172.18.0.3") == ""


async def test_only_a_recent_report_of_an_allowed_machine_explains_a_service(control, autojump_clock):
    status = {"host": "db.shop.svc.cluster.local", "name": "db-1", "condition": "failed", "exit_code": 137, "new": 1}
    for machine in ("docker-1", "other"):
        await client(control, f"meshd/node/{machine}").ask("PUT", "/v1/node/containers", {"statuses": [status]})
    assert list(control.docker.statuses()) == ["docker-1"]
    assert [container.machine for container in control.docker.gone_containers((status["host"],))] == ["docker-1"]
    await trio.sleep(REPORT_TTL)
    assert not list(control.docker.gone_containers((status["host"],)))
