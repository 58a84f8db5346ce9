"""Meshes to look at: what a control plane would tell the console of them."""

from __future__ import annotations

import itertools
import json
from collections.abc import Mapping
from random import Random
from typing import Any

import attrs

from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Origin
from meshd.control.graph.api import matching_services
from meshd.control.graph.builder import service_of
from meshd.control.graph.figures import LastHour, loads, service_calls
from meshd.control.graph.routes import RouteTable, RouteTraffic
from meshd.grouping import grouped
from meshd.protocol.messages.operator import Event, GraphEdge, GraphNode, GraphResponse, InstanceTraffic, Minute
from meshd.protocol.messages.proxy import NodesResponse, NodeStatus, read, write
from tests.support.builders.graphs import SECONDS, measured

NOW = 1_797_750_000
DOMAIN = "svc.cluster.local"


def node(workload: str, namespace: str = "default", kind: str = "sidecar", service: str | None = None) -> GraphNode:
    """A workload ``reviews-v1`` of the service ``reviews``."""
    name, _, version = workload.partition("-v")
    offered = f"{service or name}.{namespace}.{DOMAIN}" if kind == "sidecar" else ""
    return GraphNode(f"{namespace}/{workload}", workload, namespace, kind, offered, f"v{version}" if version else "")


def outside(host: str, kind: str = "outside") -> GraphNode:
    return GraphNode(f"{kind}/{host}", host, "", kind)


def edge(
    source: GraphNode,
    target: GraphNode,
    rate: float,
    errors: float = 0.0,
    p50: float = 4.0,
    mutual_tls: float = 1.0,
    protocol: str = "http",
) -> GraphEdge:
    """A call whose last hour went like its last minute, but for errors, which are new."""
    chance = Random(f"{source.id} {target.id}")
    minutes = tuple(
        Minute(
            at=NOW - 60 * ago,
            requests=(requests := round(60 * rate * chance.uniform(0.7, 1.3))),
            errors=round(requests * errors) if ago < 12 else 0,
            p50_ms=p50 * chance.uniform(0.9, 1.2),
            p99_ms=p50 * chance.uniform(4, 9),
            bytes=requests * 2000,
        )
        for ago in range(59, -1, -1)
    )
    slow = (p50, 3 * p50, 8 * p50)
    return GraphEdge(source.id, target.id, protocol, rate, errors, *slow, 2000 * rate, mutual_tls, minutes)


def reported(nodes: list[GraphNode], edges: list[GraphEdge]) -> GraphResponse:
    return GraphResponse(NOW, 60.0, tuple(nodes), tuple(edges))


def bookinfo(failing: float = 0.0) -> GraphResponse:
    """The demo; with ``failing`` the third version of the reviews is refused by the ratings."""
    clients = outside("clients", "unknown")
    gateway = node("istio-ingressgateway", "istio-system", "gateway")
    page, ratings = node("productpage-v1"), node("ratings-v1")
    details, reviews = [node(f"details-v{n}") for n in (1, 2)], [node(f"reviews-v{n}") for n in (1, 2, 3)]
    return reported(
        [clients, gateway, page, *details, *reviews, ratings],
        [
            edge(clients, gateway, 12.4, failing / 4, 21.0, mutual_tls=0.0),
            edge(gateway, page, 12.4, failing / 4, 19.0),
            *(edge(page, each, 6.2, 0.0, 1.2) for each in details),
            *(edge(page, each, 4.1, failing if each is reviews[2] else 0.0, 5.5) for each in reviews),
            *(edge(each, ratings, 4.1, failing if each is reviews[2] else 0.0, 1.1) for each in reviews[1:]),
        ],
    )


def shop(services: int = 100) -> GraphResponse:
    """A mesh as it grows over years: three gateways, some layers, one service that everybody calls, a circle."""
    chance = Random(4)
    words = ["cart", "catalog", "price", "stock", "order", "payment", "invoice"]
    words += ["search", "account", "mail", "image", "review", "tax", "address"]
    roles = ["api", "worker", "store", "cache", "rules", "events", "report", "sync"]
    names = [f"{word}-{role}" for role in roles for word in words][: services - 3]
    spaces = ["shop", "billing", "platform"]
    gateways = [node(f"{each}-gateway", "istio-system", "gateway") for each in ("public", "partner", "internal")]
    members = [node(each, spaces[at % 3]) for at, each in enumerate(names)]
    layers = [gateways, members[:14], members[14:40], members[40:74], members[74:]]
    edges = []
    for above, below in itertools.pairwise(layers):
        for at, each in enumerate(below):
            callers = [chance.choice(above), above[at % len(above)]][: chance.choice([1, 2, 2])]
            broken = 0.31 if at == 9 and below is layers[3] else 0.004 if chance.random() < 0.05 else 0.0
            slow = chance.uniform(0.6, 60)
            edges += [edge(one, each, chance.paretovariate(0.8), broken, slow) for one in dict.fromkeys(callers)]
    busy = members[20]
    known = {(each.source, each.target) for each in edges}
    edges += [edge(each, busy, 3.0) for each in members[:14] if (each.id, busy.id) not in known]
    edges.append(edge(busy, members[2], 0.2))
    silent = [node(f"old-{word}", "legacy") for word in words[:4]]
    return reported([*gateways, *members, *silent], edges)


def store() -> GraphResponse:
    """Seven layers, with databases whose clients keep their connections open."""
    requests = {
        "clients": "gateway",
        "gateway": "web",
        "web": "catalogue user cart shipping payment ratings",
        "shipping": "cart",
        "payment": "user cart pay.example",
        "cart": "catalogue",
        "ratings": "catalogue",
    }
    pools = {
        "mongodb": "catalogue user",
        "redis": "user cart",
        "mysql": "shipping ratings",
        "queue": "payment dispatch",
    }
    nodes = {
        "clients": outside("clients", "unknown"),
        "gateway": node("istio-ingressgateway", "istio-system", "gateway"),
        "pay.example": outside("pay.example"),
    }

    def find(name: str) -> GraphNode:
        return nodes.setdefault(name, node(name))

    edges = [edge(find(source), find(target), 12.5) for source in requests for target in requests[source].split()]
    for database, clients in pools.items():
        for client in clients.split():
            idle = edge(find(client), find(database), 0.0, p50=0.0, protocol="tcp")
            edges.append(attrs.evolve(idle, open_connections=5.0))
    return reported(list(nodes.values()), edges)


def strange() -> GraphResponse:
    """Names that somebody has chosen to be a nuisance, and some that are merely from elsewhere."""
    evil = node("<script>alert(1)</script>", 'a"onfocus="alert(2)')
    arabic, long = (
        node("خدمة-المدفوعات", "متجر"),
        node("a-service-with-a-name-of-more-letters-than-any-box-has-room-for" * 2),
    )
    database, host = outside("db.example:5432"), outside("https://api.example/%2F../?a=b#c")
    nobody = attrs.evolve(arabic, id="nobody", name="", kind="service")
    return reported(
        [evil, arabic, long, database, host, nobody],
        [
            edge(evil, nobody, 0.1, 1.0),
            edge(evil, arabic, 3.0),
            edge(arabic, long, 0.02, 0.5),
            edge(long, evil, 1.0, mutual_tls=0.4),
            edge(arabic, database, 0.4, protocol="tcp", mutual_tls=0.0),
            edge(evil, host, 900.0, 0.0004, 2400.0, mutual_tls=0.0),
            edge(arabic, arabic, 1.0),
        ],
    )


def proxy(workload: str, address: str, healthy: bool = True) -> NodeStatus:
    service = workload.partition("-v")[0]
    version = "5f1c" * 16
    names = (f"{workload}.web-1.9080", "default", f"bookinfo-{service}", "sidecar", service, address)
    return NodeStatus(*names, "SYNCED", version, version, "", NOW - 2.0, NOW + 4e8, healthy, "0.1.0")


NODES = NodesResponse(
    (
        proxy("reviews-v1", "10.0.0.1:9080"),
        proxy("reviews-v2", "10.0.0.2:9080"),
        proxy("reviews-v3", "10.0.0.3:9080", healthy=False),
    )
)

FINDINGS = (
    Finding(
        "IST0101",
        Level.ERROR,
        "Referenced host+subset in destinationrule not found: reviews+v4",
        "VirtualService default/reviews",
        Origin("mesh/reviews.yaml", 14, 22),
        "spec.http[1].route[0].destination.subset",
    ),
    Finding(
        "MD0012",
        Level.WARNING,
        "prefix '/api' also takes '/apix'",
        "VirtualService default/shop",
        Origin("mesh/shop.yaml", 9, 18),
        "spec.http[0].match[0].uri.prefix",
    ),
    Finding(
        "MD0070",
        Level.INFO,
        "<b>nothing</b> is selected",
        "AuthorizationPolicy default/old",
        Origin("mesh/old.yaml", 3),
    ),
)

MESHES = {
    "bookinfo": bookinfo(),
    "failing": bookinfo(0.38),
    "shop": shop(),
    "store": store(),
    "empty": reported([], []),
    "strange": strange(),
}

ROUTES = RouteTable(
    (
        RouteTraffic("GET", "", "/reviews/*", 9.8, 0.16, 0.0, (4, 8), (32, 64)),
        RouteTraffic("POST", "", "/reviews", 1.5, 0.0, 0.0, (8, 16), (32, 64)),
        RouteTraffic("GET", "", "/reviews/*/photos", 0.8, 0.0, 0.0, (2, 4), (8, 16)),
    ),
    other=RouteTraffic("", "", "", 0.2, 0.0, 0.0, (0, 1), (2, 4)),
)
"""Of the reviews in the mesh ``failing``."""


INSTANCES = tuple(
    InstanceTraffic(f"reviews-v{n}.web-1.9080", f"10.0.0.{n}:9080", f"v{n}", False, 4.1, errors, 0.0, 5.5, 44.0, **more)
    for n, errors, more in (
        (3, 0.38, {"state": "serving", "started": NOW - 300, "restarts": 2}),
        (1, 0.0, {"state": "serving", "started": NOW - 400_000}),
        (2, 0.0, {"state": "serving"}),
    )
)
EVENTS = (
    Event(NOW - 2100, "change", "change 3f2a9c1e by ci (VirtualService default/reviews changed)", "3f2a9c1e"),
    Event(NOW - 720, "release", "v3 started"),
    Event(NOW - 300, "restart", "instance 10.0.0.3 restarted"),
)


def with_routes(graph: GraphResponse, routes: RouteTable) -> dict[str, Any]:
    """The response to ``GET /debug/graph?routes=HOST``."""
    lists = {"instances": INSTANCES, "events": EVENTS}
    rows = {name: [json.loads(write(row)) for row in own] for name, own in lists.items()}
    return {**json.loads(write(graph)), "routes": json.loads(write(routes)), **rows}


def console_graph(answer: GraphResponse | dict[str, Any], query: Mapping[str, str]) -> dict[str, Any]:
    """The response to ``GET /debug/graph?services=1`` about a mesh with these edges."""
    plain = answer if isinstance(answer, dict) else json.loads(write(answer))
    graph = read(GraphResponse, json.dumps(plain).encode(), limit=2**30, lenient=True)
    parts, matches = measured(graph), matching_services(query.get("routes", ""), graph.nodes)
    names = {each.id: service_of(each) for each in graph.nodes}
    incoming = [each for each in graph.edges if [names[each.target]] == matches]
    charted = [each for each in incoming if query.get("caller") in (None, names[each.source])]
    by_time = grouped((minute.at, minute) for each in charted for minute in each.minutes)
    minutes = [
        attrs.evolve(same[0], requests=sum(each.requests for each in same), errors=sum(each.errors for each in same))
        for _, same in sorted(by_time.items())
    ]
    lists = {
        "services": loads(parts, SECONDS, by_service=True),
        "loads": loads(parts, SECONDS),
        "calls": service_calls(parts, SECONDS),
        "edges": incoming,
    }
    written = {name: [json.loads(write(each)) for each in items] for name, items in lists.items()}
    return {**plain, **written, "matches": matches, "hour": json.loads(write(LastHour.of(minutes)))}


def seen(workload: str, way: str, ago: float, **others: Any) -> dict[str, Any]:
    """A proxy with one request, as ``POST /debug/requests`` has it."""
    request = {
        "number": 1, "worker": 0, "protocol": "HTTP/1.1", "bytes_received": 0, "bytes_sent": 120,
        "id": "88875c58-8d1e-4114-a30e-72e46e5f07c4", "trace": "", "began": "2026-12-18T05:39:27.271Z",
        "ended": NOW - ago, "duration_ms": 3.2, "direction": way, "client": "10.0.0.9:53982", "principal": "", "caller": "",
        "local": "10.0.0.1:9080", "method": "GET", "authority": "ratings:9080", "path": "/ratings/0", "sent_path": "/ratings/0",
        "status": 200, "grpc_status": -1, "flags": [], "detail": "via_upstream", "reason": "", "answered_by": "", "policies": [],
        "virtual_host": "", "route": "", "document": "", "rule": -1, "cluster": "outbound|9080||ratings.default.svc.cluster.local",
        "host": "10.0.0.4:9080", "mtls": True, "upstream_mtls": True, "attempts": 1, "tries": [], "failure": "",
        "service_time_ms": 2, "version": "5f1c",
    }  # fmt: skip
    return {
        "name": f"{workload}.web-1.9080",
        "workload": workload,
        "namespace": "default",
        "kind": "sidecar",
        "requests": [request | others],
    }


REFUSED = {
    "status": 403,
    "reason": "no ALLOW rule matches: AuthorizationPolicy default/ratings-viewer rule 0: source principal: exact "
    "'cluster.local/ns/default/sa/bookinfo-productpage' != 'cluster.local/ns/default/sa/bookinfo-reviews'",
    "answered_by": "authorization",
    "detail": "rbac_access_denied_matched_policy[none]",
    "host": "",
}
REQUESTS = {
    "asked": 8,
    "silent": 1,
    "older": 0,
    "more": False,
    "proxies": [
        seen("ratings-v1", "inbound", 2.001, duration_ms=0.4, cluster="inbound|9080||", **REFUSED),
        seen("reviews-v2", "outbound", 2.0, status=403),
        seen("reviews-v2", "inbound", 1.999, authority="reviews:9080", path="/<i>0</i>", duration_ms=9.1),
    ],
}
