"""Route tables in Envoy's words. What a real Envoy makes of them is asked in ``tests/envoy/routes/test_routes_agreement.py``."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

import attrs
import pytest

from meshd.envoy.context import EnvoySockets, TranslationContext
from meshd.envoy.filters.chain import session_filters
from meshd.envoy.routes.actions import hash_policy, split_header_operations
from meshd.envoy.routes.tables import Routing, explicit_proxy, route_configuration, single_virtual_host_configuration
from meshd.envoy.values import Json
from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Cluster, HashCookie, Hashing, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction, HeaderMatch, HeaderOperations, MatchKind, Percent, StringMatch
from meshd.protocol.snapshot.migration import with_service_listeners
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import (
    DirectResponse,
    Forward,
    Mirror,
    Origin,
    Redirect,
    RetryPolicy,
    Route,
    RouteMatch,
    RouteTable,
    Session,
    VirtualHost,
    WeightedCluster,
)
from tests.support.builders.routes import exact, route, table
from tests.support.builders.snapshots import service_cluster
from tests.support.servers.envoy import fail_on_difference


def routes(*listed: Route, hashing: Mapping[str, Hashing] | None = None) -> list[Json]:
    made = route_configuration(table(*listed, name="http.80"), fail_on_difference, hashing=hashing or {})
    (host,) = made["virtual_hosts"]
    found: list[Json] = host["routes"]
    return found


def action(**values: Any) -> Json:
    """What becomes of ``Forward`` to the cluster ``c``."""
    *_, found = routes(route("c", action=Forward((WeightedCluster("c"),), **values)))
    made: Json = found["route"]
    return made


def test_a_domain_is_the_first_virtual_host_s_that_has_it() -> None:
    hosts = (VirtualHost("a", ("A.shop", "b"), ()), VirtualHost("b", ("b", "*"), ()), VirtualHost("c", ("a.shop",), ()))
    made = route_configuration(RouteTable("80", hosts), fail_on_difference)
    assert [(each["name"], each["domains"]) for each in made["virtual_hosts"]] == [("a", ["a.shop", "b"]), ("b", ["*"])]
    assert made["ignore_port_in_host_matching"]


def test_a_pinned_virtual_host_takes_every_host() -> None:
    made = single_virtual_host_configuration(
        RouteTable("80", (VirtualHost("a", ("a",), ()), VirtualHost("b", ("b",), ()))), "b", fail_on_difference
    )
    assert made["name"] == "80/b"
    assert [(each["name"], each["domains"]) for each in made["virtual_hosts"]] == [("b", ["*"])]
    with pytest.raises(ConfigError, match="no virtual host 'c'"):
        single_virtual_host_configuration(RouteTable("80", ()), "c", fail_on_difference)


def test_an_explicit_proxy_says_ports_in_domains() -> None:
    rest = VirtualHost("rest", ("*",), ())
    tables = [
        RouteTable("80", (VirtualHost("a:80", ("a",), ()), rest)),
        RouteTable("9080", (VirtualHost("a:9080", ("a", "b"), ()), rest)),
        RouteTable("http_proxy", (rest,)),
    ]
    made = explicit_proxy(tables, fail_on_difference)
    assert {each["name"]: set(each["domains"]) for each in made["virtual_hosts"]} == {
        "a:80": {"a:80", "a"},
        "a:9080": {"a:9080", "b:9080", "b"},
        "rest": {"*:80", "*:9080", "*"},
    }
    with pytest.raises(ConfigError, match="the ports of a"):
        explicit_proxy([RouteTable("80", (VirtualHost("a", ("a.*",), ()),))], fail_on_difference)


def test_a_tunnel_leads_to_the_named_one_of_several_databases() -> None:
    names = {name: f"outbound|3306||{name}.shop.svc.cluster.local" for name in ("orders", "users")}
    clusters = tuple(service_cluster(f"{name}.shop.svc.cluster.local", 3306) for name in names)
    first = FilterChain("first", tcp=TcpProxy(((names["orders"], 1),)))
    listener = Listener("0.0.0.0_3306", 3306, Direction.OUTBOUND, (first,), bound=False)
    snapshot = with_service_listeners(Snapshot(clusters=clusters, listeners=(listener,)))
    made = explicit_proxy((), fail_on_difference, listeners=snapshot.listeners, namespace="shop")
    found = {
        domain: each["routes"][0]["route"]
        for each in made["virtual_hosts"]
        if each["routes"]
        for domain in each["domains"]
    }
    for name, cluster in names.items():
        assert found[f"{name}:3306"]["cluster"] == found[f"{name}.shop:3306"]["cluster"] == cluster


@pytest.mark.parametrize("others", [(), (("plain", 1),)], ids=["alone", "weighted"])
@pytest.mark.parametrize("mode", TlsMode)
def test_a_tunnel_offers_tcp_only_with_the_tls_of_the_mesh(mode, others) -> None:
    chain = FilterChain("tcp", tcp=TcpProxy((("c", 1), *others)))
    context = TranslationContext(
        EnvoySockets("/run"),
        fail_on_difference,
        listeners=(Listener("0.0.0.0_3306", 3306, Direction.OUTBOUND, (chain,), bound=False),),
        clusters={"c": Cluster("c", tls=UpstreamTls(mode)), "plain": Cluster("plain")},
    )
    made = Routing("proxy", HttpManager("http_proxy", route_by_port=True)).make(context)
    (tunnel,) = (each for host in made["virtual_hosts"] for each in host["routes"])
    destination = tunnel["route"]["weighted_clusters"]["clusters"][0] if others else tunnel
    offers = [str(each).count("istio-peer-exchange,istio") for each in (destination, made)]
    assert offers == ([1, 1] if mode in {TlsMode.ISTIO_MUTUAL, TlsMode.AUTO} else [0, 0])


def test_who_waits_for_how_long() -> None:
    plain = action()
    assert plain["cluster"] == "c"
    assert plain["timeout"] == "0s"
    assert "retry_policy" not in plain
    assert plain["max_stream_duration"] == {"grpc_timeout_header_max": "0s"}
    assert action(timeout=1.5)["timeout"] == "1.5s"
    wanted = RouteMatch(headers=(HeaderMatch("a", StringMatch(MatchKind.EXACT, "b")),))
    forward = Forward((WeightedCluster("c"),), timeout=1.5)
    grpc, others = routes(attrs.evolve(route("c", action=forward), match=wanted))
    # Envoy ignores the route's timeout beside this field, and the field for both is deprecated.
    assert grpc["route"]["max_stream_duration"] == {"grpc_timeout_header_max": "1.5s"}
    assert "timeout" not in grpc["route"]
    assert "max_stream_duration" not in others["route"]
    assert [each["name"] for each in grpc["match"].pop("headers")] == ["a", "grpc-timeout"]
    assert grpc["match"].pop("grpc") == {}
    assert [each["name"] for each in others["match"].pop("headers")] == ["a"]
    assert grpc["match"] == others["match"]
    assert "max_grpc_timeout" not in str((grpc, others))


def test_retries() -> None:
    policy = RetryPolicy(
        3, ("connect-failure", "retriable-status-codes"), (503,), 0.5, 0.1, 1.0, host_selection_attempts=4
    )
    made = action(retry=policy)["retry_policy"]
    assert made["retry_on"] == "connect-failure,retriable-status-codes,retriable-headers"
    (header,) = made["retriable_headers"]
    assert header == {"name": "x-meshd-reason", "string_match": {"safe_regex": {"regex": r"(URX,)?UF\C*"}}}
    assert (made["num_retries"], made["retriable_status_codes"], made["per_try_timeout"]) == (3, [503], "0.5s")
    assert made["retry_back_off"] == {"base_interval": "0.1s", "max_interval": "1s"}
    assert made["host_selection_retry_max_attempts"] == 64, "sixty more"
    assert "retry_priority" not in made


def test_the_default_repeats_no_answer_of_an_application() -> None:
    made = action(retry=RetryPolicy())["retry_policy"]
    assert made["retry_on"] == "connect-failure,refused-stream,retriable-status-codes,retriable-headers"


def test_what_may_have_been_executed_is_repeated_only_where_that_is_harmless() -> None:
    retry = RetryPolicy(1, ("gateway-error", "retriable-4xx"))
    forward = Forward((WeightedCluster("c"),), retry=retry)
    harmless, others = routes(route("c", action=forward))
    (method,) = harmless["match"]["headers"]
    assert method["name"] == ":method"
    assert harmless["route"]["retry_policy"]["retry_on"] == "gateway-error,retriable-4xx,retriable-headers"
    assert "headers" not in others["match"]
    values = others["route"]["retry_policy"]
    assert set(values["retry_on"].split(",")) == {
        *("retriable-4xx", "connect-failure", "refused-stream", "reset-before-request", "retriable-status-codes"),
        "retriable-headers",
    }
    assert values["retriable_status_codes"] == [502, 503, 504]
    (only,) = routes(route("c", RouteMatch(method=exact("POST")), action=forward))
    assert only["route"]["retry_policy"] == values


def test_copies_are_like_their_requests() -> None:
    (made,) = action(mirrors=(Mirror("copy", Percent(250_000)),))["request_mirror_policies"]
    assert made["cluster"] == "copy"
    assert made["runtime_fraction"]["default_value"] == {"numerator": 250_000, "denominator": "MILLION"}
    assert made["disable_shadow_host_suffix_append"]


def test_a_destination_that_is_missing() -> None:
    assert action(missing_cluster_status=500)["cluster_not_found_response_code"] == "INTERNAL_SERVER_ERROR"
    odd = Route(
        "r", RouteMatch(), Forward((WeightedCluster("c"),), missing_cluster_status=418), origin=Origin("VS a/b")
    )
    with pytest.raises(ConfigError, match="418") as caught:
        routes(odd)
    assert caught.value.origin == "VS a/b"


@pytest.mark.parametrize(
    ("hashing", "made"),
    [
        (Hashing(header="x-user"), {"header": {"header_name": "x-user"}}),
        (Hashing(query="user"), {"query_parameter": {"name": "user"}}),
        (Hashing(source=True), {"connection_properties": {"source_ip": True}}),
        (Hashing(cookie=HashCookie("u", "/")), {"cookie": {"name": "u", "path": "/"}}),
        (Hashing(cookie=HashCookie("u", ttl=0)), {"cookie": {"name": "u", "path": "", "ttl": "0s"}}),
        (Hashing(), None),
    ],
)
def test_hashing(hashing: Hashing, made: Json | None) -> None:
    assert hash_policy(hashing) == made


def test_a_route_to_several_has_what_each_wants_hashed() -> None:
    forward = Forward((WeightedCluster("a"), WeightedCluster("b", 2), WeightedCluster("c", 0)))
    hashed = {"a": Hashing(header="x"), "b": Hashing(query="y"), "c": Hashing(source=True)}
    (made,) = routes(route("r", action=forward), hashing=hashed)
    assert [*map(list, made["route"]["hash_policy"])] == [["header"], ["query_parameter"]]


def test_sessions() -> None:
    forward = Forward((WeightedCluster("a"),), session=Session("stay", lifetime=60, permanent=True, guarded=True))
    (made,) = routes(route("r", action=forward))
    (of_the_chain,) = session_filters([table(route("a")), table(route("r", action=forward))])
    assert of_the_chain["name"] in made["typed_per_filter_config"]
    assert session_filters([table(route("a"))]) == []
    state = made["typed_per_filter_config"]["envoy.filters.http.stateful_session"]["stateful_session"]["session_state"]
    assert state["typed_config"]["cookie"] == {
        "name": "stay",
        "path": "/",
        "ttl": "60s",
        "attributes": [{"name": "SameSite", "value": "Lax"}],
    }


def test_what_is_given_by_tls_comes_back_by_tls() -> None:
    forward = Forward((WeightedCluster("a"), WeightedCluster("b")), session=Session("stay", guarded=True))
    assert "Secure" not in json.dumps(
        route_configuration(table(route("r", action=forward), name="http.80"), fail_on_difference)
    )
    made = json.dumps(
        route_configuration(table(route("r", action=forward), name="https.443.web.gw.shop"), fail_on_difference)
    )
    # Two destinations with a route each, and a third one that draws: their own cookies, and two that it tells.
    assert made.count("Secure") == 5


def test_a_session_stays_with_one_of_several_destinations() -> None:
    both = (WeightedCluster("a"), WeightedCluster("b", 0))
    to_a, to_b, drawn = routes(route("r", action=Forward(both, session=Session("stay"))))
    assert (to_a["route"]["cluster"], to_b["route"]["cluster"]) == ("a", "b")
    for there, weighted in zip((to_a, to_b), drawn["route"]["weighted_clusters"]["clusters"], strict=True):
        cookie = weighted["response_headers_to_add"][0]["header"]["value"].partition(";")[0]
        (wanted,) = there["match"]["headers"]
        assert re.fullmatch(wanted["string_match"]["safe_regex"]["regex"], f"x=1; {cookie}; y=2")
        assert not re.fullmatch(wanted["string_match"]["safe_regex"]["regex"], f"not{cookie}")
    values: list[str] = []
    route_configuration(table(route("r", action=Forward(both, session=Session(header="x")))), values.append)
    assert len(values) == 1


def test_redirects_write_no_port_that_goes_without_saying() -> None:
    plain, other = routes(route("r", action=Redirect(port_from_request=True)))
    assert "port_redirect" not in plain["redirect"]
    assert plain["match"]["headers"][0]["name"] == ":authority"
    assert other["redirect"]["port_redirect"] == 80
    (made,) = routes(route("r", action=Redirect(host="new", scheme="https", port=443)))
    assert made["redirect"] == {
        "response_code": "MOVED_PERMANENTLY",
        "scheme_redirect": "https",
        "host_redirect": "new",
    }


@pytest.mark.parametrize("body", [{"body": "é" * 3000}, {"binary_body": "////" * 1500}])
def test_a_long_body_is_allowed_for(body) -> None:
    made = route_configuration(table(route("r", action=DirectResponse(200, **body))), fail_on_difference)
    assert made["max_direct_response_body_size_bytes"] == 6000


def test_a_header_gets_another_name() -> None:
    edits = HeaderOperations(remove=("old", "x"), set=(("new", "%REQ(OLD)%"), ("y", "1")), add=(("x", "%REQ(old)%"),))
    first, second = split_header_operations(edits, "request")
    assert first == HeaderOperations(set=(("new", "%REQ(OLD)%"), ("x", "%REQ(old)%")))
    assert second == HeaderOperations(remove=("old",), set=(("y", "1"),))
    weighted = (WeightedCluster("a", request_headers=edits), WeightedCluster("b"))
    with pytest.raises(ConfigError, match="before it reads them"):
        routes(route("r", action=Forward(weighted)))


def test_a_value_that_envoy_cannot_cut() -> None:
    edits = HeaderOperations(set=(("x-r", "%REQ_WITHOUT_QUERY(referer)%"),))
    with pytest.raises(ConfigError, match="REQ_WITHOUT_QUERY"):
        routes(route("r", request_headers=edits))


def test_a_route_says_where_it_is_from_and_how_it_is_counted() -> None:
    match = RouteMatch(path=StringMatch(MatchKind.PREFIX, "/v1"))
    forward = Forward((WeightedCluster("outbound|80||shop.test"),), retry=RetryPolicy())
    (made,) = routes(Route("r", match, forward, origin=Origin("VirtualService a/b", 1), stat_prefix="v1"))
    assert made["metadata"]["filter_metadata"]["meshd"] == {"resource": "VirtualService a/b", "rule": 1, "match": -1}
    assert made["stat_prefix"] == "v1"
    assert made["decorator"]["operation"] == "shop.test:80/v1*"
