"""A whole mesh in this process gets the markers. No page, response of the API, log, span or open file has one."""

from __future__ import annotations

import inspect
import json
import logging
import os
import re
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import attrs
import pytest

from meshd.app.control.console import console_handlers
from meshd.app.control.watchers import NAME_SEARCH_INTERVAL
from meshd.app.process.logs import JsonFormatter, TextFormatter
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh as CompiledMesh
from meshd.control.api.operator import console
from meshd.control.api.operator.roles import Role
from meshd.masking import mask_data
from meshd.net.http.headers import Headers
from meshd.protocol.messages.admin import PAGES
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.root import AccessLog, LogCollector, LogForm
from meshd.protocol.snapshot.tracing import Collector, Form, Tag, TagKind, Tracing
from meshd.request.exchange import Exchange
from meshd.telemetry.collectors.logs import entry_of, record_of
from meshd.telemetry.logs.formatter import compile_format
from meshd.telemetry.tracing.spans import Tags
from meshd.testing import Mesh
from meshd.testing.processes import API, CONSOLE
from tests.support.builders.documents import documents
from tests.support.builders.exchanges import finished
from tests.support.builders.secrets import (
    HEADERS,
    LOG_FORMAT,
    PATHS,
    PUBLIC_PATHS,
    REQUESTS,
    configuration,
    markers_in,
    open_files_with_markers,
)
from tests.support.fakes.backends import FakeClient
from tests.support.mesh.control_client import Client
from tests.support.mesh.proxies import GATEWAY, SERVICES, SIDECAR, start_proxy
from tests.support.mesh.shop import Open, open_shop
from tests.support.servers.envoy import translated

__all__ = ["open_shop"]

SAMPLE = (REQUESTS[0], *REQUESTS[-12:])
IN_PATHS = REQUESTS[-14 - len(PATHS) : -12]
CHANGED = {
    "name": "changed.yaml",
    "text": configuration().replace("hushentries", "hushnew").replace("hushhash", "hushnewh"),
}
CALLS = [
    {"method": "GET", "url": f"http://shop.test:8080{target}", "headers": [f"{name}: {value}" for name, value in headers.items()], "through": "istio-ingressgateway"}
    for target, headers in (SAMPLE[2], SAMPLE[4], *SAMPLE[-3:-1])
]  # fmt: skip
PROXIES = ("web", "istio-ingressgateway")
BODIES: dict[str, list[dict[str, Any]]] = {
    "objects": [{"texts": True}],
    "apply": [{"texts": [CHANGED], "dry_run": True, "force": True}],
    "delete": [{"texts": [CHANGED], "dry_run": True, "force": True}],
    "rollback": [{"dry_run": True, "force": True}],
    "history": [{"version": "VERSION"}],
    "wait": [{"seconds": 0}],
    "configuration": [{"proxy": name} for name in PROXIES],
    "explain": [{"calls": CALLS, "text": {"verbose": True}, "rows": {"verbose": True}}],
    "describe": [{"describe": {"name": name}} for name in ("web", "istio-system/istio-ingressgateway")],
    "requests": [{"since": 600, "limit": 200}],
    "recall": [{"id": "REQUEST"}],
    # A comparison takes seconds, so the test with real processes has it.
    "traffic": [{}],
    "quotas": [{}],
    "page": [{"proxy": name, "page": page} for name in PROXIES for page in PAGES],
}
"""Requests for each POST that reads something."""
ONLY_CHANGES = {
    *("accept-loss", "guard", "forget", "rollouts", "notifications/test", "certificates/retry", "quotas/reset"),
    *("tokens", "tokens/revoke", "bans", "bans/lift", "intercept"),
}
"""Their responses have nothing of resources or of requests."""
OF_CREDENTIALS = {"certificates", "node/challenge", "node/join"}
NOT_ALLOWED = {"not_admin", "certificate_required", "no_workload", "no_node", "no_docker_node", "unregistered"}


@pytest.fixture(autouse=True)
def secret_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHOP_TOKEN", "hushvariable")


async def run_mesh(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    await mesh.service("web")
    gateway = await mesh.gateway()
    assert not markers_in(json.dumps(await shop.apply(configuration(), force=True)))
    await mesh.sleep(2 * NAME_SEARCH_INTERVAL)
    statuses = set()
    # The other queries differ only for ``mask_url``, which the tests of the logs check.
    for target, headers in (*IN_PATHS, *SAMPLE):
        statuses.add((await mesh.call(gateway, f"GET http://shop.test:8080{target}", headers=headers)).status)
    assert statuses >= {200, 301, 401, 403, 429}
    # Proxies report their calls in this time.
    await mesh.sleep(10)


def operator(mesh: Mesh, role: Role) -> Any:
    components = mesh.control.components
    _, credential = components.api_context.access.operators.add(role.word, role)
    control = SimpleNamespace(clock=mesh.wall_clock, authority=components.authority)
    client = Client(control, None, mesh.network.machine("10.9.0.1"), API)
    return lambda method, path, body=b"": client.ask(method, path, body, authorization=f"Bearer {credential}")


def bodies(mesh: Mesh, name: str) -> list[bytes]:
    version = mesh.control.components.api_context.changer.history.version
    request = mesh.workload("web").proxy.log[-1].request_id
    return [json.dumps(each).replace("VERSION", version).replace("REQUEST", request).encode() for each in BODIES[name]]


async def api_outputs(mesh: Mesh, role: Role) -> dict[str, bytes]:
    ask, outputs = operator(mesh, role), {}
    for raw_method, path in mesh.control.components.api._by_path:
        method, name = raw_method.decode(), path.removeprefix("/v1/")
        request = f"{method} {path}"
        if method == "POST" and name in ONLY_CHANGES | OF_CREDENTIALS:
            continue
        if role is Role.ADMIN and name in ("objects", "quotas"):
            # Editors need the keys, to change them and to bill their customers.
            continue
        for index, body in enumerate(bodies(mesh, name) if method == "POST" and name in BODIES else [b""]):
            answer = await ask(method, path, body)
            # A new route for operators fails here until it has a body.
            assert answer.status == 200 or answer.code in NOT_ALLOWED, (request, answer.body)
            outputs[f"{role.word} {request} {index}"] = answer.body
    return outputs


async def console_outputs(mesh: Mesh) -> dict[str, bytes]:
    components, client, outputs = mesh.control.components, FakeClient(mesh.network), {}
    source = inspect.getsource(console)
    paths = {
        *re.findall(r'(?:==|case) "(/debug/\w+)"', source),
        *console_handlers(components.api_context, components.api),
    }
    for path in sorted({*paths, "/metrics"}):
        query = "?host=web.default.svc.cluster.local" * (path == "/debug/service")
        answer = await client.get(CONSOLE, path + query, host="localhost:15014")
        assert answer.status == 200, (path, answer.body)
        outputs[f"GET {path}"] = answer.body
    names = {*re.findall(r'(?:case|\|) "(\w+)"', source), *components.api.operator_handlers.changes.by_name}
    # Only editors may see requests.
    for name in sorted(names - ONLY_CHANGES - {"requests"}):
        for index, body in enumerate(bodies(mesh, name)):
            answer = await client.request(CONSOLE, "POST", f"/debug/{name}", host="localhost:15014", body=body)
            assert answer.status == 200, (name, answer.body)
            outputs[f"POST /debug/{name} {index}"] = answer.body
    return outputs


async def admin_outputs(mesh: Mesh) -> dict[str, bytes]:
    outputs = {}
    for proxy in (mesh.workload("web").proxy, mesh.gateways[0].proxy):
        _, listing = await proxy.admin("/help")
        for path in re.findall(r"GET +(\S+)", listing.decode()):
            outputs[f"{proxy.name} {path}"] = (await proxy.admin(path))[1]
        assert b"/last?page=2" in outputs[f"{proxy.name} /requests"]
        assert b"x-" in outputs[f"{proxy.name} /config_dump"]
    return outputs


async def test_no_output_of_a_mesh_has_a_secret(
    mesh: Mesh, open_shop: Open, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    caplog.set_level(logging.DEBUG, "meshd")
    await run_mesh(mesh, open_shop)
    outputs = await admin_outputs(mesh) | await console_outputs(mesh)
    outputs |= await api_outputs(mesh, Role.VIEWER) | await api_outputs(mesh, Role.ADMIN)
    for formatter in (TextFormatter(), JsonFormatter()):
        outputs[type(formatter).__name__] = "\n".join(map(formatter.format, caplog.records)).encode()
    outputs["audit log"] = (mesh.control.state / "audit.log").read_bytes()
    leaks = {name: sorted(markers) for name, body in outputs.items() if (markers := markers_in(body))}
    assert not leaks, json.dumps(leaks)
    assert b"x-partner" in outputs["viewer GET /v1/calls 0"]
    assert b"x-region: west" in outputs["viewer POST /v1/explain 0"]
    assert not open_files_with_markers(mesh.directory) | open_files_with_markers(tmp_path)


async def test_only_an_editor_gets_a_text_that_can_be_applied(mesh: Mesh, open_shop: Open) -> None:
    await (await open_shop(mesh)).apply(configuration(), force=True)
    editor, viewer = operator(mesh, Role.EDITOR), operator(mesh, Role.VIEWER)

    async def text(ask: Any, kind: str, name: str) -> str:
        return (await ask("POST", "/v1/objects", {"kind": kind, "name": name, "texts": True})).json["objects"][0][
            "text"
        ]

    async def apply(edited: str) -> Any:
        return await editor("POST", "/v1/apply", {"texts": [{"name": "a.yaml", "text": edited}], "force": True})

    true, masked = await text(editor, "AccessList", "former"), await text(viewer, "AccessList", "former")
    assert (markers_in(true), markers_in(masked)) == ({"hushdenied"}, set())
    assert not markers_in(await text(editor, "Secret", "keys"))
    assert (await apply(masked.replace("app: web", "app: shop"))).code == "hidden"
    assert (await apply(masked)).json["changes"][0]["action"] == "unchanged"
    changed = await apply(true.replace("hushdenied", "hushother"))
    assert not markers_in(changed.body)
    assert "(hidden, changed)" in changed.json["changes"][0]["after"]
    assert (await editor("POST", "/v1/rollback", {"force": True})).status == 200
    assert markers_in(await text(editor, "AccessList", "former")) == {"hushdenied"}


async def test_a_viewer_gets_no_consumer_that_a_policy_compares(mesh: Mesh, open_shop: Open) -> None:
    text = configuration().replace('by: ["request.headers[x-api-key]"]', 'by: ["request.headers[x-customer]"]')
    await (await open_shop(mesh)).apply(text, force=True)
    await mesh.sleep(2 * NAME_SEARCH_INTERVAL)
    query = {"name": "default/plans", "consumer": ["hushshort"]}
    answer = await operator(mesh, Role.VIEWER)("POST", "/v1/quotas", query)
    assert answer.json["quotas"][0]["used"][0]["consumer"].startswith("~")


def exchanges(detail: str = "via_upstream") -> Iterator[Exchange]:
    for target, headers in REQUESTS:
        exchange = finished()
        exchange.detail, exchange.request.target, exchange.original_path = detail, target.encode(), target.encode()
        exchange.request.headers = Headers.of((name.encode(), value.encode()) for name, value in headers.items())
        exchange.response_headers = Headers.of([(b"location", target.encode()), (b"set-cookie", b"a=hushresponse")])
        exchange.request_id = b"id-1"
        yield exchange


@pytest.mark.parametrize(
    "settings",
    [
        AccessLog(),
        AccessLog(encoding="JSON"),
        AccessLog(format=LOG_FORMAT),
        AccessLog(encoding="JSON", format=json.dumps({"line": LOG_FORMAT, "path": "%REQ(:PATH)%"})),
    ],
)
@pytest.mark.parametrize("detail", ["via_upstream", "rbac_access_denied"])
def test_no_access_log_has_a_secret(settings: AccessLog, detail: str) -> None:
    render = compile_format(settings)
    lines = [render(exchange, 101.0, 1e9) for exchange in exchanges(detail)]
    assert not markers_in(b"".join(lines))
    assert b"/open?page=2&access_token=***&last=1" in lines[0]
    assert b"/last?page=2" in lines[-1]
    assert not [path for path in PUBLIC_PATHS if path.encode() not in b"".join(lines)]


def test_a_batch_of_lines_is_the_same_as_single_lines() -> None:
    render, lines = compile_format(AccessLog()), []
    batch = [finished(), *exchanges()]
    expected = [render(exchange, 101.0, 1e9) for exchange in batch]
    render.add(batch, 1e9 - 101.0, lines)
    assert lines == expected


def test_no_collector_gets_a_secret() -> None:
    names = ("authorization", "referer", "location", "set-cookie")
    collector = LogCollector("p", LogForm.OTLP, "log", "c", "host")
    collector = attrs.evolve(collector, labels=(("all", LOG_FORMAT),), request_headers=names, response_headers=names)
    tags = (*(Tag(name, TagKind.HEADER, name) for name in names), Tag("all", TagKind.FORMAT, LOG_FORMAT))
    tags += (Tag("variable", TagKind.ENVIRONMENT, "SHOP_TOKEN"),)
    span = Tags(Tracing("p", Collector(Form.OTLP_HTTP, "c", "host"), tags=tags), Peer(), os.environ)
    for encode in (
        record_of(collector, compile_format(AccessLog()), line_feed=False),
        entry_of(attrs.evolve(collector, form=LogForm.ENVOY_HTTP), Peer()),
        lambda *arguments: json.dumps(span.of_request(*arguments)).encode(),
    ):
        sent = b"".join(encode(exchange, 101.0, 1e9) for exchange in exchanges())
        assert not markers_in(sent)
        assert b"/last?page=2" in sent


def test_envoy_s_configuration_has_no_secret(tmp_path: Path) -> None:
    # Only a supervisor can translate the other kinds, so the test with real processes has them.
    known = (
        each
        for each in documents(configuration(logs=tmp_path))
        if each.kind not in ("EnvoyFilter", "Password", "Quota")
    )
    mesh = CompiledMesh.of((*SERVICES, *known))
    for scope in (SIDECAR, GATEWAY):
        translation = translated(compile_snapshot(mesh, scope), "/run")
        resources = [json.loads(each.body) for (kind, _), each in translation.others.items() if kind != "endpoints"]
        assert len(markers_in(json.dumps(resources))) > 5
        assert not markers_in(json.dumps(mask_data(resources)))


async def test_a_header_still_gets_the_true_value(nursery: Any, autojump_clock: Any) -> None:
    rules = '[{headers: {request: {set: {x-a: "%REQ(authorization)%", x-b: "%REQ(:path)%"}}}}]'
    proxy = await start_proxy(
        nursery, f"{{apiVersion: meshd.dev/v1, kind: HeaderPolicy, metadata: {{name: a}}, spec: {{rules: {rules}}}}}"
    )
    assert await proxy.status("/?token=hush", HEADERS) == 200
    assert (proxy.received("x-a"), proxy.received("x-b")) == ("Bearer hushbearer", "/?token=hush")
