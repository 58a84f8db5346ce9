"""Real proxies run inserted filters where, and in the order in which, Istio would."""

from __future__ import annotations

import json
from typing import Any

import attrs
import pytest

from meshd.analysis.describe.subject import describe
from meshd.analysis.explain.text import explanation_text
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh as MeshModel
from meshd.config.model.proxy import ProxyAttributes
from meshd.net.address import Address
from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.request.exchange import ConnectionInfo, Exchange
from meshd.telemetry.attributes import FinishedExchange, vocabulary
from meshd.telemetry.cel.compiler import compile_cel
from meshd.testing import Mesh
from tests.support.builders.analysis import configuration, explained, origin_of
from tests.support.builders.compiled import GATEWAY
from tests.support.builders.documents import documents
from tests.support.builders.envoy import TYPES, http_filter, manager, patch, route_patch
from tests.support.builders.envoy_filters import (
    ON,
    RBAC_NAME,
    TWO_SITES,
    at_gateway,
    envoy_filter,
    filter_settings,
    guard,
    host_patch,
    mark,
    script,
    security,
    within,
)

pytestmark = pytest.mark.slow

OFF = {"@type": f"{TYPES}.filters.http.lua.v3.LuaPerRoute", "disabled": True}
NO_ADMIN = security(
    "AuthorizationPolicy", {"action": "DENY", "rules": [{"to": [{"operation": {"paths": ["/admin"]}}]}]}, namespace="istio-system"
)  # fmt: skip


def of_class(name: str, filter_class: str) -> dict[str, Any]:
    return {"applyTo": "HTTP_FILTER", "patch": {"operation": "ADD", "filterClass": filter_class, "value": mark(name)}}


def for_version(version: str, name: str = "a") -> dict[str, Any]:
    return patch("HTTP_FILTER", "INSERT_FIRST", {**mark(name), "name": "lua"}, proxy={"proxyVersion": version})


def ranked(name: str, priority: int = 0, **metadata: Any) -> str:
    spec = {"priority": priority, "configPatches": [within("SIDECAR_INBOUND", http_filter(mark(name)))]}
    return guard("networking.istio.io/v1alpha3", "EnvoyFilter", spec, name=name, **metadata)


def marks(answer: Any) -> str:
    return "".join(reversed(answer.headers.get("x-marks", "").replace(" ", "").split(",")))


async def at_urls(mesh: Mesh, text: str, *urls: str, **more: Any) -> list[str]:
    assert not [each for each in mesh.put(text) if each.level == "Error"]
    mesh.service("web")
    gateway = mesh.gateway()
    return [marks(await gateway.call(url if " " in url else f"GET http://{url}", **more)) for url in urls]


POSITIONS = {
    "around authorization": (
        [http_filter(mark("d")), http_filter(mark("c"), "INSERT_AFTER", RBAC_NAME), http_filter(mark("b"), beside=RBAC_NAME), http_filter(mark("a"), "INSERT_FIRST")],
        ["abcd", "ab"],
    ),
    "beside each other": (
        [http_filter(mark("b"), beside=RBAC_NAME), http_filter(mark("c"), "INSERT_AFTER", "b"), http_filter(mark("a"), beside="b")],
        ["abc", "abc"],
    ),
    "classes": ([of_class("d", "UNSPECIFIED"), of_class("c", "STATS"), of_class("b", "AUTHZ"), of_class("a", "AUTHN")], ["abcd", "a"]),
    "missing neighbour": ([http_filter(mark("a"), beside="envoy.filters.http.jwt_authn")], ["", ""]),
    "old name": ([http_filter(mark("a"), beside="envoy.router")], ["a", ""]),
    "removed and replaced": (
        [http_filter(mark("a")), http_filter(mark("b")), http_filter(None, "REMOVE", "a"), http_filter(mark("c"), "REPLACE", "b")],
        ["c", ""],
    ),
    "versions": ([for_version("^1\\.20"), for_version("^1\\.21")], ["a", "a"]),
    "overlapping versions": ([for_version("^1\\.", "b"), for_version("^1\\.2")], ["ab", "ab"]),
    "versions that may protect": ([for_version("^1\\.20", "b"), for_version("^1\\.21")], ["ab", "ab"]),
}  # fmt: skip


@pytest.mark.parametrize("case", POSITIONS)
@pytest.mark.sample(3)
async def test_positions(mesh: Mesh, case: str) -> None:
    patches, expected = POSITIONS[case]
    text = TWO_SITES + NO_ADMIN + at_gateway(*(within("GATEWAY", {"match": {}, **each}) for each in patches))
    assert await at_urls(mesh, text, "a.test/", "a.test/admin") == expected


ROUTES = {
    "port": ([patch("HTTP_FILTER", "INSERT_FIRST", mark("a"), listener={"portNumber": 81})], ["", "", "a", ""]),
    "off for a route": ([http_filter(mark("a")), route_patch("admin", filter_settings("a", OFF))], ["a", "", "a", "a"]),
    "on for a route": ([http_filter({**mark("a"), "disabled": True}), route_patch("admin", filter_settings("a", ON))], ["", "a", "", ""]),
    "the route wins": (
        [http_filter(mark("a")), route_patch("admin", filter_settings("a", ON)), host_patch("a.test:80", filter_settings("a", OFF))],
        ["", "a", "a", "a"],
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", ROUTES)
async def test_matches_and_settings_of_routes(mesh: Mesh, case: str) -> None:
    patches, expected = ROUTES[case]
    text = TWO_SITES + at_gateway(*(within("GATEWAY", each) for each in patches))
    assert await at_urls(mesh, text, "a.test/", "a.test/admin", "a.test:81/", "b.test/") == expected


async def test_one_of_two_hosts_with_the_same_routes(mesh: Mesh) -> None:
    sites = TWO_SITES.replace("  hosts: [a.test]\n", "  hosts: [a.test, b.test]\n")
    text = sites + at_gateway(
        within("GATEWAY", http_filter(mark("a"))), host_patch("b.test:80", filter_settings("a", OFF))
    )
    assert await at_urls(mesh, text, "a.test/", "b.test/") == ["a", ""]


async def test_cors_responds_before_the_last_filters(mesh: Mesh) -> None:
    sites = TWO_SITES.replace("{name: admin,", "{name: admin, corsPolicy: {allowOrigins: [{exact: 'http://o.test'}]},")
    patches = (http_filter(mark("a"), "INSERT_FIRST"), http_filter(mark("b")))
    text = sites + at_gateway(*(within("GATEWAY", each) for each in patches))
    headers = {"origin": "http://o.test", "access-control-request-method": "PUT"}
    assert await at_urls(mesh, text, "OPTIONS http://a.test/admin", "a.test/admin", headers=headers) == ["a", "ab"]


async def test_the_order_of_resources(mesh: Mesh) -> None:
    old = {"creationTimestamp": "2020-01-01T00:00:00Z"}
    resources = (ranked("z", -1), ranked("y", namespace="istio-system"), ranked("x", **old), ranked("a"), ranked("b"))
    mesh.put("".join(resources) + ranked("c", namespace="other"))
    mesh.service("web"), mesh.service("client")
    assert marks(await mesh.call("client", "GET http://web:9080/")) == "zyxab"


async def test_contexts_and_selectors_follow_changes(mesh: Mesh) -> None:
    mesh.service("web"), mesh.service("client")
    for context, app, expected in (
        ("SIDECAR_OUTBOUND", "client", "a"),
        ("SIDECAR_OUTBOUND", "web", ""),
        ("SIDECAR_INBOUND", "web", "a"),
        ("ANY", "", "aa"),
        ("GATEWAY", "", ""),
    ):
        mesh.put(envoy_filter(within(context, http_filter(mark("a"))), app=app), "filter")
        await mesh.settled()
        assert marks(await mesh.call("client", "GET http://web:9080/")) == expected, (context, app)


async def test_the_newest_copy_of_a_harmless_filter_runs(mesh: Mesh) -> None:
    code = 'function envoy_on_response(h) h:headers():add("x-marks", "%s") end'
    patches = (
        patch("HTTP_FILTER", "INSERT_FIRST", script("lua", code % each), proxy={"proxyVersion": f"^1\\.{each}\\."})
        for each in (9, 21, 20)
    )
    assert await at_urls(mesh, TWO_SITES + at_gateway(*(within("GATEWAY", each) for each in patches)), "a.test/") == [
        "21"
    ]


def test_the_access_logs_of_sidecars() -> None:
    def logged(context: str, port: int) -> dict[str, Any]:
        form = {"text_format": f"audit {context} {port}"}
        config = {"@type": f"{TYPES}.access_loggers.stream.v3.StdoutAccessLog", "log_format": form}
        each = within(context, manager({"access_log": [{"typed_config": config}]}))
        each["match"]["listener"]["portNumber"] = port
        return each

    text = envoy_filter(*(logged(f"SIDECAR_{side}", port) for side in ("INBOUND", "OUTBOUND") for port in (9080, 81)))
    text += guard("v1", "Service", {"selector": {"app": "web"}, "ports": [{"name": "http", "port": 9080}]}, name="web")
    sidecar = ProxyAttributes("sidecar", "default", labels=(("app", "web"),))
    logs = compile_snapshot(MeshModel.of(documents(text)), sidecar, MeshDataflow()).telemetry.access_logs
    assert [(each.layout, bool(each.chains)) for each in logs.server] == [
        ("", False),
        ("audit SIDECAR_INBOUND 9080", True),
    ]
    address = Address("127.0.0.1", 15001)
    connection = ConnectionInfo(Direction.OUTBOUND, address, address, 9080)
    ended = FinishedExchange(
        Exchange(connection, RequestHead(b"GET", b"/"), 0.0, cluster="outbound|9080||web"), 0.0, 0.0
    )
    assert [compile_cel(each.condition, vocabulary(Peer()))(ended) for each in logs.client[1:]] == [True, False]


async def test_the_server_header_of_an_error(mesh: Mesh) -> None:
    mesh.put(TWO_SITES + at_gateway(manager({"server_name": "shop"})))
    answer = await mesh.gateway().call("GET http://a.test/")
    assert (answer.status, answer.headers["server"]) == (503, "shop")


async def test_a_route_disables_the_filter_of_a_request_authentication(mesh: Mesh) -> None:
    rules = {
        "selector": {"matchLabels": dict(GATEWAY.labels)},
        "jwtRules": [{"issuer": "a", "jwksUri": "http://keys.test/"}],
    }
    off = {"@type": f"{TYPES}.filters.http.jwt_authn.v3.PerRouteConfig", "disabled": True}
    disabling = at_gateway(route_patch("admin", filter_settings("envoy.filters.http.jwt_authn", off)))
    mesh.put(TWO_SITES + security("RequestAuthentication", rules, namespace="istio-system") + disabling)
    mesh.service("web")
    gateway, headers = mesh.gateway(), {"authorization": "Bearer invalid"}
    answers = [await gateway.call(f"GET http://a.test{each}", headers=headers) for each in ("/", "/admin")]
    assert [each.status for each in answers] == [401, 200]


async def test_an_outbound_filter_for_a_host_without_a_service(mesh: Mesh) -> None:
    rules = {"hosts": ["old.test"], "http": [{"directResponse": {"status": 410}}]}
    text = guard("networking.istio.io/v1", "VirtualService", rules)
    mesh.put(text + envoy_filter(within("SIDECAR_OUTBOUND", http_filter(mark("a")))))
    mesh.service("client")
    answer = await mesh.call("client", "GET http://old.test/")
    assert (answer.status, marks(answer)) == (410, "a")


GUARD = http_filter(script("a", 'function envoy_on_request(h) h:respond({[":status"] = "401"}, "") end'))


async def test_a_lost_filter_that_another_resource_enables(mesh: Mesh) -> None:
    unknown = {"name": "a", "disabled": True, "typed_config": {"@type": "a/b.v3.Login"}}
    enabling = envoy_filter(route_patch("admin", filter_settings("a", ON)), name="other", namespace="istio-system")
    mesh.put(TWO_SITES + at_gateway(within("GATEWAY", http_filter(unknown))) + enabling)
    mesh.service("web")
    gateway = mesh.gateway()
    assert [(await gateway.call(f"GET http://a.test{each}")).status for each in ("/", "/admin")] == [200, 403]


def compiled(*patches: Any, scope: ProxyAttributes = GATEWAY) -> Snapshot:
    web = guard("v1", "Service", {"ports": [{"name": "http", "port": 9080}]}, name="web")
    return compile_snapshot(MeshModel.of(documents(TWO_SITES + web + at_gateway(*patches))), scope, MeshDataflow())


def test_settings_of_listeners_and_clusters() -> None:
    probes = [{"level": 1, "name": 9, "int_value": 1}, {"level": 6, "name": 4, "int_value": 45}]
    own = {
        "connect_timeout": "2s",
        "dns_refresh_rate": "7s",
        "upstream_connection_options": {"tcp_keepalive": {"keepalive_time": 30}},
    }
    snapshot = compiled(
        patch("LISTENER", "MERGE", {"socket_options": probes, "per_connection_buffer_limit_bytes": 99}, listener={"portNumber": 81}),
        patch("CLUSTER", "MERGE", own, cluster={"service": "web.default.svc.cluster.local"}),
    )  # fmt: skip
    listeners = {each.port: (each.keepalive, each.chains[0].http.buffer_limit) for each in snapshot.listeners}
    assert listeners == {80: (None, 0), 81: ((45, 0, 0), 99)}
    changed = [each for each in snapshot.clusters if each.limits.connect_timeout == 2]
    assert [(each.service_name, each.keepalive, each.dns_refresh) for each in changed] == [("web", (30, 0, 0), 7)]


def test_explain_shows_the_filter_and_the_line_of_its_patch() -> None:
    text = envoy_filter().replace("[]", f"[\n{json.dumps(within('SIDECAR_INBOUND', GUARD))}]")
    found = explained(text, from_="default/web")
    (step,) = (
        each
        for each in found.hops[-1].decision.steps
        if each.resource == "EnvoyFilter default/guard" and each.name == "a"
    )
    assert step.file == origin_of("applyTo", text)
    assert "a: inserted by EnvoyFilter default/guard" in explanation_text(found)


def test_describe_shows_the_resource() -> None:
    text = envoy_filter(within("SIDECAR_INBOUND", GUARD), app="reviews")
    (line,) = (
        each for each in describe(configuration(text), "reviews", "default").policies if "guard" in each.resource
    )
    assert (line.does, line.file) == ("adds the HTTP filter a", origin_of("EnvoyFilter", text))


def test_describe_lists_the_resources_where_their_filters_run() -> None:
    patches = {
        "a": manager({"server_name": "a"}),
        "b": http_filter(mark("b")),
        "c": http_filter(mark("c"), beside=RBAC_NAME),
        "d": http_filter(mark("d"), "INSERT_FIRST"),
    }
    text = "".join(envoy_filter(each, app="reviews", name=name) for name, each in patches.items())
    lines = describe(configuration(text + NO_ADMIN), "reviews", "default").policies
    names = [each.resource.removeprefix("EnvoyFilter default/").partition(" ")[0] for each in lines]
    assert names == ["d", "c", "AuthorizationPolicy", "b", "a"]


@pytest.mark.parametrize(
    ("action", "services"),
    [({"cluster": "outbound|80||a.default.svc.cluster.local"}, "a"), ({"cluster": "outbound|1||none"}, ""), ({"cluster_header": "x-to"}, "ab")],
)  # fmt: skip
def test_envoy_gets_the_clusters_that_its_patches_need(action: dict[str, str], services: str) -> None:
    text = "".join(guard("v1", "Service", {"ports": [{"name": "http", "port": 80}]}, name=each) for each in "ab")
    text += TWO_SITES + at_gateway(route_patch("admin", {"route": action}))
    snapshot = compile_snapshot(MeshModel.of(documents(text)), attrs.evolve(GATEWAY, envoy=True), MeshDataflow())
    assert "".join(each.service_name for each in snapshot.clusters if each.service_name in ("a", "b")) == services
