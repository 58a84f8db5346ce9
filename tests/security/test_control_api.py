"""The real control plane serves each request only to the callers that the table in the manual names."""

from __future__ import annotations

import re
from types import SimpleNamespace

import pytest

from meshd.app.control.api import open_whole_mesh
from meshd.certs.authority import Subject
from meshd.certs.spiffe.federation import read_banned
from meshd.certs.spiffe.id import SpiffeId
from meshd.control.api.operator.roles import Role
from meshd.control.api.requests import Caller
from meshd.control.api.server import ControlApi, bearer_credential
from meshd.control.ca.acceptance import _revocation_problem
from meshd.control.ca.ban_editor import BanEditor
from meshd.control.ca.signing.rotation import PROPAGATION_TIME
from meshd.net.http.headers import Headers
from meshd.protocol.messages.operator import BanRequest
from meshd.protocol.messages.proxy import CONTROL_PATH, MAX_MESSAGE_SIZE
from meshd.testing import Mesh
from meshd.testing.processes import API
from tests.support.builders.pki import load_ca, make_ca, make_crl
from tests.support.builders.tls import der, issue
from tests.support.fakes.process import memory_dependencies
from tests.support.features import needs_all_features
from tests.support.mesh.control_client import REGISTRATION, Client, identity_of, start_control
from tests.support.system.paths import DOCS

PAGES = (DOCS / "reference/control-api.md", DOCS / "develop/private-api.md")
OPERATORS = {"viewer", "editor", "admin"}
CALLERS = {"stranger", "workload", "proxy", "node agent", *OPERATORS}
PERMISSIONS = {
    "everybody": CALLERS,
    "viewer": OPERATORS,
    "viewer, or a certificate of the mesh": {"workload", "proxy", "node agent", *OPERATORS},
    "editor": {"editor", "admin"},
    "editor; with `dry_run` viewer": {"editor", "admin"},
    "admin": {"admin"},
    "a certificate": {"workload", "proxy"},
    "a node agent": {"node agent"},
    # None of the callers is named in a flag.
    "a node agent in `--docker-nodes`": set(),
    "a registered proxy": {"proxy"},
    "a registered proxy, or one that drains": {"proxy"},
    "a registered proxy, or one that has just stopped": {"proxy"},
    "a proxy whose configuration names it": {"proxy"},
}
REFUSALS = {"not_admin", "certificate_required", "no_workload", "no_node", "no_docker_node", "unregistered"}
RESOURCE = "{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: a}, spec: {}}"
BODIES = {
    "/v1/apply": {"texts": [{"name": "a.yaml", "text": RESOURCE}]},
    "/v1/delete": {"texts": [{"name": "a.yaml", "text": RESOURCE}]},
    "/v1/rollback": {},
    "/v1/accept-loss": {"source": "files"},
    "/v1/node/proxy-tokens": {"namespace": "default", "service_account": "web", "container": "a"},
}
"""These requests need a valid body. All others are refused before their body is read."""
TESTED_ELSEWHERE = {"POST /v1/certificates", "POST /v1/node/join", "POST /v1/peer/exchange", "POST /v1/peer/leases"}


def documented_permissions() -> dict[str, str]:
    tables = [
        page.read_text().partition("| request | purpose | permission |")[2].partition("\n\n")[0] for page in PAGES
    ]
    rows = [line.strip("| ").split(" | ") for table in tables for line in table.splitlines()[2:]]
    return {request: row[-1] for row in rows for request in re.findall(r"`([^`]+)`", row[0])}


@needs_all_features
async def test_each_request_needs_its_documented_permission(mesh: Mesh) -> None:
    for name in ("a", "b"):
        await mesh.apply(RESOURCE.replace("name: a", f"name: {name}"))
    components = mesh.control.components
    control = SimpleNamespace(clock=mesh.wall_clock, authority=components.authority)
    paths = {"proxy": "/ns/default/sa/web", "workload": "/ns/default/sa/reviews", "node agent": "/meshd/node/one"}

    async def refusals(caller: str, requests: list[str]) -> set[str]:
        identity, headers = None, {"meshd_node": "one"}
        if caller in paths:
            identity = components.authority.make_identity(Subject(f"spiffe://cluster.local{paths[caller]}"), 0.0)
        elif caller in OPERATORS:
            _, credential = components.api_context.access.operators.add(caller, Role[caller.upper()])
            headers["authorization"] = f"Bearer {credential}"
        client = Client(control, identity, mesh.network.machine("10.9.0.1"), API)
        answers = {}
        for request in requests:
            method, path = request.split()
            if caller == "proxy":
                assert (await client.ask("PUT", "/v1/registration", REGISTRATION, **headers)).status == 200
            body = BODIES.get(path, b"invalid" if method in {"POST", "PUT"} else b"")
            answers[request] = await client.ask(method, path.replace("{", "").replace("}", ""), body, **headers)
        assert not [request for request, answer in answers.items() if answer.status in {405, 429, 500}]
        if caller == "editor":
            assert (await client.ask("POST", "/v1/apply", b"x" * (MAX_MESSAGE_SIZE + 1), **headers)).status == 400
        return {request for request, answer in answers.items() if answer.status >= 400 and answer.code in REFUSALS}

    permissions = {key: value for key, value in documented_permissions().items() if key not in TESTED_ELSEWHERE}
    assert len(permissions) > 40
    for caller in sorted(CALLERS):
        expected = {request for request, permission in permissions.items() if caller not in PERMISSIONS[permission]}
        assert await refusals(caller, list(permissions)) == expected, caller


@needs_all_features
async def test_each_route_has_a_row(mesh: Mesh) -> None:
    await mesh.settled()
    context = mesh.control.components.api_context
    api = ControlApi(
        context,
        mesh.control.components.api.gate,
        open_whole_mesh(context, mesh.control.components.ca.identity, memory_dependencies(), bool),
    )
    routes = {f"{method.decode()} {path}" for method, path in api._by_path}
    assert routes == {each.partition("{")[0] for each in documented_permissions()}


def ban(control, **target):
    editor = BanEditor(control.state, "cluster.local", control.clock)
    message = editor.resolve(BanRequest(**target))
    begun = editor.begin(message.what, message.node)
    return editor.with_similar_names(editor.finish(begun, editor.certificates(begun)))


async def register(control, identity):
    client = Client(control, identity)
    assert (await client.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="db-0")).status == 200
    return client


@pytest.mark.parametrize("event", ["identity", "serial", "name", "list", "expiry", "root"])
async def test_an_open_connection_loses_every_route(tmp_path, nursery, autojump_clock, monkeypatch, event):
    control = await start_control(tmp_path, nursery)
    client = await register(control, identity := identity_of(control))
    # All requests must use the connection from before the event.
    monkeypatch.setattr("meshd.control.api.listener.wrap_server", None)
    monkeypatch.setattr("meshd.net.http.h1.server.H1ServerStream.close_after", lambda _: None)
    if event == "list":
        (control.state / "ca/ca-crl.pem").write_text(make_crl(load_ca(control.state / "ca"), identity))
        control.authority.reload()
    elif event == "expiry":
        control.authority.wall_clock = lambda: identity.not_after
    elif event == "root":
        (root,) = (control.state / "roots").glob("*.pem")
        (control.state / "ca").rename(tmp_path / "old")
        control.authority.source.ensure()
        control.authority.reload()
        root.unlink()
        control.authority.reload()
        assert (await client.ask("GET", "/v1/bundle")).status == 200
        control.clock.skew = PROPAGATION_TIME + 1
    else:
        ban(control, what={"identity": identity.spiffe_id, "serial": identity.serial, "name": "db-0.default"}[event])
    code = "certificate_expired" if event in {"expiry", "root"} else "banned"
    for request in documented_permissions():
        assert (await client.ask(*request.partition("{")[0].split(), meshd_node="another-name")).code == code, request


@pytest.mark.parametrize("argument", ["what", "node"])
async def test_a_printed_name_bans_one_proxy_whoever_requested_its_certificate(tmp_path, nursery, argument):
    control = await start_control(tmp_path, nursery)
    identities = [identity_of(control, namespace=each) for each in ("dev", "prod")]
    clients = [await register(control, each) for each in identities]
    editor = BanEditor(control.state, "cluster.local", control.clock)
    for node, identity, client in zip(list(control.nodes), identities, clients, strict=True):
        row = ban(control, **{argument: node.full_name})
        assert (row.known, row.certificates) == (True, 1)
        assert read_banned(control.authority.bans.text()).serials == {int(identity.serial, 16)}
        assert [each for each in clients if (await each.ask("GET", "/v1/bundle", meshd_node="db-0")).status == 403] == [
            client
        ]
        editor.unban("", editor.resolve(BanRequest(**{argument: node.full_name})).node)


def test_only_the_exact_identity_is_a_control_plane() -> None:
    callers = (Caller(API, SpiffeId("cluster.local", path)) for path in (CONTROL_PATH, f"{CONTROL_PATH}2"))
    assert [each.is_control_plane for each in callers] == [True, False]


def test_only_the_scheme_bearer_has_a_credential() -> None:
    assert [bearer_credential(Headers.of([(b"authorization", each)])) for each in (b"bearer a", b"Basic a")] == [
        "a",
        "",
    ]


async def test_a_ban_reaches_the_open_connections_of_sidecars(mesh: Mesh) -> None:
    mesh.service("web"), mesh.service("thief")
    assert (await mesh.call("thief", "GET http://web/")).status == 200
    components = mesh.control.components
    _, credential = components.api_context.access.operators.add("alice", Role.ADMIN)
    control = SimpleNamespace(clock=mesh.wall_clock, authority=components.authority)
    client, ban = (
        Client(control, None, mesh.network.machine("10.9.0.1"), API),
        {"what": mesh.workload("thief").proxy.identity.spiffe_id},
    )
    assert (await client.ask("POST", "/v1/bans", ban, authorization=f"Bearer {credential}")).status == 200
    await mesh.sleep(15)
    assert (await mesh.workload("thief").call("GET http://web/")).status == 503


def test_a_ca_of_the_mesh_needs_no_list_of_its_own():
    assert _revocation_problem((der(issue(None, dns=["a"])),), make_crl(make_ca("another"))) == ""
