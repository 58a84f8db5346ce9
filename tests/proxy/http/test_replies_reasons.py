"""Every response that the proxy itself creates has ``x-meshd-reason`` with the cause and the fix, inside the mesh."""

from __future__ import annotations

import ast
from collections.abc import Iterator, Sequence
from pathlib import Path

import attrs
import pytest
import trio

from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.filters import Authorization, Cors, Fault, FaultAbort
from meshd.protocol.snapshot.matches import MatchKind, Percent, StringMatch
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Origin, Redirect, VirtualHost
from meshd.proxy.downstream.context import OVERLOADED
from meshd.proxy.http.replies import reason_header
from tests.fakes import Answer, hang, reset
from tests.proxy.rig import Rig
from tests.proxy.snapshots import PASSTHROUGH, cluster, forward, outbound, route

PACKAGE = Path(__file__).parents[3] / "meshd"
APP = "10.0.0.1:9080"
RULE = Origin("VirtualService default/shop", 2)
DB = "data.default.svc.cluster.local"
ALWAYS = Percent(1_000_000)


def service(port: int, **more: object) -> Cluster:
    return Cluster(
        f"outbound|{port}||{DB}", service=DB, service_name="data", service_namespace="default", port=port, **more
    )  # type: ignore[arg-type]


def blocking(*clusters: Cluster) -> Snapshot:
    """As the control plane configures it for ``REGISTRY_ONLY``."""
    found = outbound(route(DirectResponse(502)), clusters=clusters)
    (table,) = found.route_tables
    hosts = (VirtualHost("block_all", ("*",), table.virtual_hosts[0].routes),)
    return attrs.evolve(found, route_tables=(attrs.evolve(table, virtual_hosts=hosts),))


LEADING = outbound(route(forward("c")), endpoints={"c": [APP]})
CASES: dict[str, tuple[Snapshot, dict[str, object], int, Sequence[str]]] = {
    "a missing port": (
        outbound(route(forward("outbound|81||x", missing=(("outbound|81||x", "x exists, but ..."),)))),
        {},
        503,
        ("NC; x exists, but ...",),
    ),
    "a missing port, from an older control plane": (
        outbound(route(forward(f"outbound|81||{DB}")), clusters=[service(80)]),
        {},
        503,
        ("NC; ", f"{DB} exists, but it has no port 81; its ports are 80", "correct the port"),
    ),
    "a missing subset": (
        outbound(route(forward(f"outbound|80|v9|{DB}")), clusters=[service(80)]),
        {},
        503,
        ("no DestinationRule defines its subset v9", "define the subset"),
    ),
    "a missing host": (
        outbound(route(forward("outbound|80||date.default.svc.cluster.local")), clusters=[service(80)]),
        {},
        503,
        ("does not exist", "like it: data.default", "Correct the host"),
    ),
    "a blocked host": (
        blocking(),
        {"host": "api.example.com"},
        502,
        ("-; api.example.com is not a service", "REGISTRY_ONLY", "add a ServiceEntry"),
    ),
    "a blocked port": (blocking(service(80)), {"host": f"{DB}:81"}, 502, ("without a port 81; its ports are 80",)),
    "a direct response": (
        outbound(route(DirectResponse(418), origin=RULE)),
        {},
        418,
        ("-; VirtualService default/shop rule 2 sends this response itself",),
    ),
    "a rule without a backend": (
        outbound(route(DirectResponse(500), origin=Origin("HTTPRoute default/shop", 1))),
        {},
        500,
        ("-; HTTPRoute default/shop rule 1 has no backend that it may use", "add a backend"),
    ),
    "a redirect": (
        outbound(route(Redirect(301, path="/new"), origin=RULE)),
        {},
        301,
        ("-; VirtualService default/shop rule 2 redirects",),
    ),
    "no route": (
        outbound(route(forward("c"), "/other"), endpoints={"c": [APP]}),
        {},
        404,
        ("NR; ", "does not match GET /", "add a route to a VirtualService"),
    ),
    "no endpoint": (outbound(route(forward("c")), clusters=["c"]), {}, 503, ("UH; c has no endpoint",)),
    "no endpoint of a ServiceEntry": (
        outbound(route(forward(f"outbound|80||{DB}")), clusters=[service(80, external=True)]),
        {},
        503,
        ("UH; ", "has no endpoints: add `endpoints` to its ServiceEntry"),
    ),
    "a limit": (
        outbound(route(forward("c")), clusters=[cluster("c", max_requests=0)], endpoints={"c": [APP]}),
        {},
        503,
        ("UO; ", "c is at its limit max_requests=0", "raise http2MaxRequests"),
    ),
    "no answer in time": (
        outbound(route(forward("c", timeout=0.1)), endpoints={"c": [APP]}),
        {},
        504,
        ("UT; the server did not respond in time", f"at {APP}", "raise the timeout of the route"),
    ),
    "an unknown name": (
        outbound(route(forward("PassthroughCluster")), clusters=[PASSTHROUGH]),
        {"host": "nobody.example"},
        503,
        ("DF; ", "nobody.example", "correct the name, or add a ServiceEntry"),
    ),
    "a stopped server": (
        outbound(route(forward("c")), endpoints={"c": ["10.0.0.9:1"]}),
        {},
        503,
        ("UF; remote connection failure: connection refused; at 10.0.0.9:1: start the service",),
    ),
    "plain text to a server that may need TLS": (
        outbound(
            route(forward("c")),
            clusters=[cluster("c", tls_reason="DestinationRule default/c says DISABLE")],
            endpoints={"c": ["10.0.0.8:1"]},
        ),
        {},
        503,
        ("UC; ", "sent plain text, because DestinationRule default/c says DISABLE", "ISTIO_MUTUAL"),
    ),
    "another protocol": (
        LEADING,
        {"method": "CONNECT", "host": "shop:80"},
        403,
        ("-; this listener does not allow a change of protocol", "use CONNECT only"),
    ),
    "an injected fault": (
        outbound(route(forward("c"), filters=(Fault(abort=FaultAbort(ALWAYS, http_status=503)),))),
        {},
        503,
        ("FI; ", "injects this fault", "remove `fault`"),
    ),
    "a denied request": (
        outbound(route(forward("c")), http={"filters": (Authorization(allow=()),)}),
        {},
        403,
        ("-; ", "so all requests are denied"),
    ),
    "a preflight request": (
        outbound(route(forward("c"), filters=(Cors((StringMatch(MatchKind.EXACT, "https://a"),)),))),
        {"method": "OPTIONS", "headers": [(b"origin", b"https://a"), (b"access-control-request-method", b"GET")]},
        200,
        ("-; the CORS policy of the route allows this preflight request",),
    ),
}


@pytest.mark.parametrize("name", CASES)
async def test_the_reason_has_the_cause_and_the_fix(nursery: trio.Nursery, autojump_clock: object, name: str) -> None:
    snapshot, request, status, texts = CASES[name]
    rig = await Rig.start(nursery, snapshot)
    await rig.upstream(APP, behaviour=hang())
    await rig.upstream("10.0.0.8:1", behaviour=reset())
    more = {"host": "shop", **request}
    got: Answer = await rig.client.request(rig.address("virtualOutbound"), str(more.pop("method", "GET")), "/", **more)
    reason = got.header("x-meshd-reason") or ""
    assert got.status == status, reason
    assert [text for text in texts if text not in reason] == [], reason


def test_too_little_memory() -> None:
    text = reason_header(OVERLOADED, stranger=False).decode()
    assert text.startswith("OM; the proxy has not enough memory")
    assert "raise --limit memory" in text


LATER = {
    "ext_authz/filter.py": "``_refusal`` adds the reason",
    "ext_authz/http_check_messages.py": "``_refusal`` adds the reason",
    "ext_authz/grpc_check_messages.py": "``_refusal`` adds the reason",
    "mixer/grpc_adapters.py": "``_refusal`` of the check adds the reason",
    "dns_server.py": "a DNS response",
    "mesh_dns_records.py": "a DNS response",
}


@pytest.mark.slow
def test_every_reply_in_the_source_has_a_reason() -> None:
    missing = [
        f"{path.relative_to(PACKAGE)}:{call.lineno}"
        for room in ("proxy", "policy")
        for path in (PACKAGE / room).rglob("*.py")
        for call in _replies(path)
        if not any(each.arg == "reason" for each in call.keywords) and not any(map(str(path).endswith, LATER))
    ]
    assert missing == []


def _replies(path: Path) -> Iterator[ast.Call]:
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "Reply":
            yield node
