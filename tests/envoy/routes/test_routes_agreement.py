"""Generated routes in a real Envoy do what meshd's own router does with the same snapshot."""

from __future__ import annotations

import http.client
import time
from collections.abc import Iterator, Mapping
from itertools import product
from pathlib import Path

import attrs
import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.proxy import ProxyAttributes
from meshd.envoy.filters.chain import http_filters
from meshd.envoy.routes.tables import explicit_proxy, port_of, route_configuration
from meshd.protocol.snapshot.filters import TokenRule, TokenRules
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import HeaderMatch, HeaderOperations, MatchKind, QueryMatch, StringMatch
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import (
    DirectResponse,
    Forward,
    Redirect,
    Rewrite,
    Route,
    RouteMatch,
    RouteTable,
    Session,
    VirtualHost,
    WeightedCluster,
)
from meshd.proxy.http.router import Router
from tests.envoy.comparison import Ask, asked, asks, by_envoy, by_meshd
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.configurations import (
    BOOKINFO_NETWORKING,
    GOLDEN_SNAPSHOTS,
    PRODUCTPAGE,
    SECTION_BREAK,
    bookinfo,
    scope_of,
)
from tests.support.builders.corpus import corpus_path, expectations
from tests.support.builders.gateway_api import (
    GATEWAY_NAME_LABEL,
    conformance_gateways,
    conformance_mesh,
)
from tests.support.builders.tokens import Signer

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PATHS = [
    None,
    *(StringMatch(kind, "/foo") for kind in MatchKind if kind not in {MatchKind.REGEX, MatchKind.SUFFIX}),
    StringMatch(MatchKind.PREFIX, "/foo/"),
    StringMatch(MatchKind.PREFIX, "/Foo", ignore_case=True),
    StringMatch(MatchKind.PATH_PREFIX, "/"),
    StringMatch(MatchKind.PATH_PREFIX, "/FOO/", ignore_case=True),
    StringMatch(MatchKind.EXACT, "/FOO", ignore_case=True),
    StringMatch(MatchKind.SUFFIX, "/x"),
    StringMatch(MatchKind.REGEX, "/(foo|a)/.*"),
]
NEW = ["/", "/bar", "/bar/", "bar", "", "/%REQ(x)%/a%20b"]


def forward(**rewrite: object) -> Forward:
    return Forward((WeightedCluster("c"),), rewrite=Rewrite(**rewrite))  # type: ignore[arg-type]


def rewrites() -> Iterator[tuple[StringMatch | None, Forward | Redirect]]:
    """Every path form with every change."""
    for path, new in product(PATHS, NEW):
        yield path, forward(prefix=new)
        yield path, Redirect(prefix=new)
        if new:
            yield path, forward(full=new)
            yield path, Redirect(path=new)
    for path in PATHS:
        yield path, forward(regex=("^/([^/]*)/?(.*)$", r"/\2/\1"), host="other:80")


@pytest.mark.parametrize("step", [5, pytest.param(1, marks=pytest.mark.long)])
def test_paths(tmp_path: Path, step: int) -> None:
    tables = [
        one_host(f"t{index}", Route("r", RouteMatch(path=path), action))
        for index, (path, action) in enumerate(rewrites())
    ]
    targets = ["/", "/foo", "/foo/", "/foo/x", "/foo//x", "/foobar/x", "/FOO/x?q=/foo", "/a/b/x", "/foo?q", "/bar/foo"]
    compare(tmp_path, {table: [Ask(target) for target in targets] for table in tables[::step]})


S, K = StringMatch, MatchKind
ASKED = [
    RouteMatch(method=S(K.EXACT, "POST")),
    RouteMatch(method=S(K.REGEX, "PUT|DELETE"), path=S(K.PREFIX, "/a")),
    RouteMatch(authority=S(K.PREFIX, "shop")),
    RouteMatch(authority=S(K.EXACT, "SHOP:80", ignore_case=True)),
    RouteMatch(scheme=S(K.EXACT, "https")),
    *(
        RouteMatch(headers=(HeaderMatch("x-a", S(kind, "ab", ignore_case=case), invert, treat_missing_as_empty=empty),))
        for kind in MatchKind
        for case in (False, True)
        for invert in (False, True)
        for empty in {invert, invert and kind is K.PRESENT}
    ),
    RouteMatch(headers=(HeaderMatch("host", S(K.PREFIX, "shop")), HeaderMatch(":path", S(K.SUFFIX, "=1")))),
    *(RouteMatch(query=(QueryMatch("q", S(kind, "ab")),)) for kind in MatchKind),
    RouteMatch(claims=(HeaderMatch("[a]", S(K.EXACT, "ab")),)),
    RouteMatch(claims=(HeaderMatch("[a]", S(K.EXACT, "ab"), invert=True),)),
]
WORDS = ("", "a", "ab", "AB", "abc", "cab", "ab/c", "x,ab")


def test_matches(tmp_path: Path) -> None:
    """Each by itself, before a route for the rest."""
    rest = Route("rest", RouteMatch(), DirectResponse(418, "tea" * 2000))
    tables = [one_host(f"t{index}", Route("r", match, forward()), rest) for index, match in enumerate(ASKED)]
    listed = [
        *(Ask("/a?z=1", host, method) for host in ("a", "shop:80", "SHOP:80") for method in ("GET", "POST", "PUT")),
        *(Ask("/?z=1", headers=(("x-a", value),)) for value in WORDS),
        Ask("/", headers=(("x-a", "c"), ("x-a", "ab"))),
        *(Ask(f"/?z=1&q={value}&q=ab") for value in WORDS if value != "x,ab"),
        Ask("/?q"),
    ]
    compare(tmp_path, dict.fromkeys(tables, listed))


E = HeaderOperations
EDITS = [
    E(remove=("x-a",), set=(("x-b", "%REQ(x-a)%"),)),
    E(remove=("x-a", "x-b"), add=(("x-b", "was %REQ(X-A?x-c)%"), ("x-d", "2"))),
    E(remove=("x-a",), set=(("x-a", "%REQ(x-a)%!"), ("x-c", ""), ("x-d", "100%%"))),
    E(set=(("x-a", "1"), ("x-b", "%REQ(x-c)%")), add=(("x-a", "2"), ("x-e", "%PROTOCOL% %UPSTREAM_CLUSTER%"))),
    E(set=(("x-v", "%VIRTUAL_HOST_NAME%"), ("x-p", "%REQ_WITHOUT_QUERY(:path):4% %REQ_WITHOUT_QUERY(:PATH)%"))),
    E(remove=("x-c", "host"), add=(("x-b", "%REQ(:path):3%"), ("x-b", "%REQ(x-none)%"))),
]


def test_headers(tmp_path: Path) -> None:
    """Of requests and answers, by routes and by destinations."""
    tables = []
    pairs = [*((each, E()) for each in EDITS), *((E(), each) for each in EDITS[3:]), (EDITS[4], EDITS[3])]
    for index, (mine, its) in enumerate(pairs):
        weighted = WeightedCluster("c", request_headers=its, response_headers=its, host_rewrite="other")
        for host in ("", "mine:80"):
            action = Forward((weighted, WeightedCluster("d", 0)), rewrite=Rewrite(host=host))
            route = Route("r", RouteMatch(), action, request_headers=mine, response_headers=mine)
            tables.append(one_host(f"t{index}{host}", route))
    for index, mine in enumerate(EDITS):
        route = Route("r", RouteMatch(), DirectResponse(503), response_headers=mine)
        tables.append(one_host(f"d{index}", route))
    some = (("x-a", "a"), ("x-b", "b"), ("x-c", "c"))
    compare(tmp_path, {table: [Ask("/path?z=1"), Ask("/path", headers=some)] for table in tables})


def test_a_virtual_host_that_wants_tls(tmp_path: Path) -> None:
    host = VirtualHost("v", ("*",), (Route("r", RouteMatch(), forward()),), require_tls=True)
    asks_for = [Ask("/a?b=c", name) for name in ("a", "A:80", "a:8080", "a:443", "[::1]:80")]
    compare(tmp_path, {RouteTable("http.80", (host,)): asks_for})


def golden_snapshots() -> Iterator[tuple[str, Snapshot]]:
    for path in sorted(GOLDEN_SNAPSHOTS.glob("*.yaml")):
        configuration, scope, _ = SECTION_BREAK.split(path.read_text())
        yield path.stem, compiled(configuration, scope_of(scope))


def bookinfo_snapshots() -> Iterator[tuple[str, Snapshot]]:
    for path in sorted(corpus_path(BOOKINFO_NETWORKING).glob("virtual-service-*.yaml")):
        yield path.stem, compiled(bookinfo("destination-rule-all", path.stem), PRODUCTPAGE)
    yield "bookinfo-gateway", compiled(bookinfo("bookinfo-gateway"), GATEWAY)


def conformance_snapshots() -> Iterator[tuple[str, Snapshot]]:
    cases = expectations("gateway-api-conformance")["cases"]
    for case in (each for each in cases if each["name"].startswith("HTTPRoute")):
        manifests = tuple(case["manifests"])
        for namespace, name in conformance_gateways(manifests):
            scope_there = ProxyAttributes(kind="gateway", namespace=namespace, labels=((GATEWAY_NAME_LABEL, name),))
            yield case["name"], compile_snapshot(conformance_mesh(manifests), scope_there)


SOURCES = [golden_snapshots, pytest.param(bookinfo_snapshots, marks=pytest.mark.corpus)]


def without_filters(table: RouteTable) -> RouteTable:
    """Faults and the like are another test's."""
    hosts = (
        attrs.evolve(host, routes=tuple(attrs.evolve(route, filters=()) for route in host.routes))
        for host in table.virtual_hosts
    )
    return attrs.evolve(table, virtual_hosts=tuple(hosts))


@pytest.mark.parametrize("snapshots", [*SOURCES, pytest.param(conformance_snapshots, marks=pytest.mark.corpus)])
@pytest.mark.sample(1)
def test_documents(tmp_path: Path, snapshots) -> None:
    """Every route table of every snapshot, asked for what its routes are about."""
    found = dict.fromkeys(without_filters(table) for _, each in snapshots() for table in each.route_tables)
    tables = {attrs.evolve(table, name=f"{index}:{port_of(table)}"): table for index, table in enumerate(found)}
    compare(tmp_path, {table: list(asks(table)) for table in tables})


def test_sessions_stay_with_their_destination(tmp_path: Path) -> None:
    """Also at one that gets no new ones any more."""
    clusters = (WeightedCluster("a", 1), WeightedCluster("b", 1))
    shares = {"even": clusters, "over": (WeightedCluster("a", 1), WeightedCluster("b", 0))}
    configurations = {
        name: route_configuration(_to(Forward(each, session=Session("stay", guarded=True, lifetime=60)), name), print)
        for name, each in shares.items()
    }
    with asked(tmp_path, configurations) as connections:

        def ask(name: str, cookies: str) -> tuple[str, str]:
            connections[name].request("GET", "/", headers={"cookie": f"x=1; {cookies}"})
            answer = connections[name].getresponse()
            answer.read()
            given = answer.headers.get_all("set-cookie", [])
            assert all("SameSite=Lax" in each and "Max-Age=60" in each for each in given)
            return answer.getheader("x-cluster") or "", "; ".join(each.partition(";")[0] for each in given)

        begun = dict(ask("even", "") for _ in range(40))
        assert set(begun) == {"a", "b"}
        for cluster, cookies in begun.items():
            assert {ask(name, cookies) for name in shares for _ in range(5)} == {(cluster, "")}


def one_host(name: str, *routes: Route) -> RouteTable:
    return RouteTable(name, (VirtualHost("v", ("*",), routes),))


def _to(action: Forward, name: str) -> RouteTable:
    return one_host(name, Route("r", RouteMatch(), action))


def test_a_token_chooses_the_route(tmp_path: Path) -> None:
    signer = Signer()
    rules = TokenRules((TokenRule("me", keys=signer.jwks),), reroute=True)
    admins = (HeaderMatch("[realm][groups]", S(K.EXACT, "admin")),)
    outsiders = (HeaderMatch("[realm][groups]", S(K.PREFIX, "staff"), invert=True),)
    claims = {"admins": admins, "outsiders": outsiders, "rest": ()}
    found = one_host("http.80", *(Route(name, RouteMatch(claims=each), forward()) for name, each in claims.items()))
    tokens = {
        "admins": {"groups": ["staff-a", "admin"]},
        "outsiders": {"groups": "guest"},
        "rest": {"groups": ["staff-b", 7]},
    }
    with asked(
        tmp_path, {"in": route_configuration(found, print)}, http_filters([rules], [found], print)
    ) as connections:

        def ask(*lines: tuple[str, str]) -> str:
            return by_envoy(connections["in"], Ask(headers=lines)).route

        values = {
            name: signer.token(iss="me", sub="a", exp=int(time.time()) + 600, realm=each)
            for name, each in tokens.items()
        }
        assert {name: ask(("authorization", f"Bearer {each}")) for name, each in values.items()} == {
            name: name for name in tokens
        }
        assert ask() == "outsiders"


PORTS = ("", ":80", ":9080", ":8000", ":1234")


@pytest.mark.parametrize("snapshots", SOURCES)
@pytest.mark.sample(1)
def test_explicit_proxies(tmp_path: Path, snapshots) -> None:
    """Hosts with each port and without one, at the port where a request says itself where it is going."""
    apart = [
        _by_port({"80": ("a.shop", "*.mall"), "9080": ("b.shop", "*.b.mall", "*"), "http_proxy": ("c.shop", "*.far")}),
        _by_port({"8000": ("a.shop", "*.mall"), "9080": ("a.shop", "b.shop"), "http_proxy": ("c.shop", "*.far", "*")}),
    ]
    compiled_ones = [
        tuple(
            without_filters(table) for table in each.route_tables if table.name.isdigit() or table.name == "http_proxy"
        )
        for name, each in snapshots()
        if name in {"unregistered-hosts", "headless-and-alias", "egress-proxy", "virtual-service-all-v1"}
    ]
    found = [*apart, *compiled_ones]
    configurations = {str(number): explicit_proxy(tables, print) for number, tables in enumerate(found)}
    wrong = []
    with asked(tmp_path, configurations) as connections:
        for number, tables in enumerate(found):
            select = Router.compile(tables).selector(HttpManager(route_by_port=True))
            hosts = {
                domain.replace("*", "x") for table in tables for host in table.virtual_hosts for domain in host.domains
            }
            for host, port in product(sorted({*hosts, "x.b.mall", "nobody"}), PORTS):
                ask = Ask("/x", f"{host}{port}")
                wrong += difference(number, connections[str(number)], select, ask, 80)
    assert not wrong, "\n".join([f"{len(wrong)} differ", *wrong[:10]])


@pytest.mark.parametrize(
    ("authority", "cluster"),
    [
        ("api.example.com:443", "outbound|443||api.example.com"),
        ("other.example.com:443", "PassthroughCluster"),
        ("db.default:3306", "outbound|3306|a|db.default.svc.cluster.local"),
        ("10.9.0.1:3306", "outbound|3306|a|db.default.svc.cluster.local"),
        ("anybody:8443", "PassthroughCluster"),
        # Requests there have routes of their own.
        ("db.default:80", ""),
    ],
)
def test_tunnels(tunnelling: http.client.HTTPConnection, authority: str, cluster: str) -> None:
    tunnelling.request("CONNECT", authority, headers={"host": authority})
    answer = tunnelling.getresponse()
    assert (answer.status, answer.getheader("x-cluster", "")) == (200 if cluster else 404, cluster)
    tunnelling.close()


@pytest.fixture(scope="module")
def tunnelling(tmp_path_factory: pytest.TempPathFactory) -> Iterator[http.client.HTTPConnection]:
    """An explicit proxy of a mesh with services of several kinds."""
    configuration, scope, _ = SECTION_BREAK.split((GOLDEN_SNAPSHOTS / "tcp-and-tls-services.yaml").read_text())
    found = compiled(configuration, scope_of(scope))
    made = explicit_proxy(found.route_tables, print, listeners=found.listeners)
    with asked(tmp_path_factory.mktemp("tunnels"), {"out": made}) as connections:
        yield connections["out"]


def _by_port(domains: Mapping[str, tuple[str, ...]]) -> tuple[RouteTable, ...]:
    """Tables in which each domain has a virtual host and a cluster of its own, but no route for ``/no``."""
    return tuple(
        RouteTable(
            name,
            tuple(
                VirtualHost(
                    f"{each}:{name}",
                    (each,),
                    (Route(each, RouteMatch(path=S(K.PREFIX, "/x")), Forward((WeightedCluster(f"{each}:{name}"),))),),
                )
                for each in listed
            ),
        )
        for name, listed in domains.items()
    )


def difference(name: object, envoy: http.client.HTTPConnection, select, ask: Ask, port: int) -> list[str]:
    theirs = by_envoy(envoy, ask)
    ours = by_meshd(select, ask, port, theirs.cluster)
    return [f"{name}\n {ask}\n ours   {ours}\n theirs {theirs}"] if ours != theirs else []


def compare(folder: Path, tables: dict[RouteTable, list[Ask]]) -> None:
    """Both are asked, and must agree."""
    configurations = {table.name: route_configuration(table, print) for table in tables}
    router = Router.compile(tables)
    wrong = []
    with asked(folder, configurations) as connections:
        for table, listed in tables.items():
            select = router.selector(HttpManager(route_table=table.name))
            for ask in dict.fromkeys(listed):
                wrong += difference(table, connections[table.name], select, ask, port_of(table))
    assert not wrong, "\n".join([f"{len(wrong)} differ", *wrong[:10]])
