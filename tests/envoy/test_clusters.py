"""Clusters as Envoy's."""

from __future__ import annotations

from collections.abc import Iterator

import attrs
import pytest

from meshd.envoy.clusters import cluster, tunneling_config, uses_eds
from meshd.envoy.context import EnvoySockets
from meshd.envoy.endpoints import load_assignment
from meshd.envoy.values import Json
from meshd.protocol.snapshot.cluster import (
    Balancing,
    Cluster,
    ConnectionLimits,
    Discovery,
    Endpoint,
    EndpointGroup,
    OutlierDetection,
    TlsMode,
    Tunnel,
    UpstreamTls,
    Zones,
)

PLACES = EnvoySockets("/run/envoy")
AUTO = UpstreamTls(TlsMode.AUTO, sni="outbound_.80_._.a.b", trust_domains=("cluster.local", "old"))
ID = "spiffe://cluster.local/ns/default/sa/a"
OPTIONS = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"


def made(given: Cluster, *endpoints: Endpoint) -> Json:
    return cluster(given, EndpointGroup(given.name, endpoints) if endpoints else None, PLACES, pytest.fail)


def contexts(given: Json) -> Iterator[tuple[str, Json]]:
    """Each transport socket's settings, by the match's name."""
    for each in [*given.get("transport_socket_matches", ()), given]:
        socket = each.get("transport_socket")
        if socket is not None:
            yield each["name"], socket["typed_config"]


def identities(context: Json) -> list[str]:
    known = context["common_tls_context"]["combined_validation_context"]["default_validation_context"]
    found = [each["matcher"] for each in known["match_typed_subject_alt_names"]]
    return [each.get("exact") or each.get("suffix") or each["safe_regex"]["regex"] for each in found]


def test_endpoints_are_followed_in_a_file() -> None:
    endpoint = Endpoint("10.0.0.1", 80)
    given = Cluster("outbound|80||a.b")
    assert made(given, endpoint)["eds_cluster_config"] == {"eds_config": PLACES.source("eds", "a")}
    assert uses_eds(given, EndpointGroup(given.name, ()))
    nobody = made(Cluster("BlackHoleCluster"))
    assert (nobody["type"], nobody["load_assignment"]["endpoints"]) == ("STATIC", [])


def test_endpoints_by_priority_and_locality() -> None:
    near, far = "r/z/s", "r/y"
    group = EndpointGroup(
        "a",
        (
            Endpoint("10.0.0.1", 80, locality=near, locality_weight=7),
            Endpoint("10.0.0.2", 80, locality=far, priority=4, weight=3),
            Endpoint("10.0.0.3", 80, locality=near, locality_weight=7),
        ),
    )
    first, second = load_assignment(Cluster("a"), group)["endpoints"]
    assert (len(first["lb_endpoints"]), first["load_balancing_weight"]) == (2, 7)
    assert second["locality"] == {"region": "r", "zone": "y", "sub_zone": ""}
    assert second["priority"] == 1, "Envoy knows no gaps"
    assert second["lb_endpoints"][0]["load_balancing_weight"] == 3
    assert "locality_weighted_lb_config" in made(Cluster("a"), *group.endpoints)["common_lb_config"]


@pytest.mark.parametrize(("weights", "policy"), [((1, 1), "RANDOM"), ((1, 3), "ROUND_ROBIN")])
def test_weights_hold_whoever_is_next(weights: tuple[int, int], policy: str) -> None:
    endpoints = (Endpoint(f"10.0.0.{weight}", 80, weight) for weight in weights)
    assert made(Cluster("a", balancing=Balancing.RANDOM), *endpoints)["lb_policy"] == policy


def test_zones_are_localities_that_weigh() -> None:
    here = Zones("a", (("a", 2), ("b", 8)), 1)
    group = EndpointGroup(
        "c", tuple(Endpoint(f"10.0.0.{at}", 80, locality="a" if at == 1 else "b") for at in range(1, 11))
    )
    for zones, even in ((here, True), (attrs.evolve(here, min_size=11), False)):
        given = Cluster("c", zones=zones)
        first, second = (each["load_balancing_weight"] for each in load_assignment(given, group)["endpoints"])
        assert (first == second) == even, "half of what comes from here stays, or else each host gets the same"
        assert "locality_weighted_lb_config" in made(given, *group.endpoints)["common_lb_config"]


def test_automatic_mutual_tls_is_for_endpoints_that_speak_it() -> None:
    endpoints = (Endpoint("10.0.0.1", 80, mtls=True, identity=ID), Endpoint("10.0.0.2", 80))
    given = Cluster("a", tls=AUTO)
    named, plain = contexts(made(given, *endpoints))
    assert identities(named[1]) == [ID, ID.replace("cluster.local", "old")]
    assert (named[0], plain[0]) == ("tlsMode-istio", "tlsMode-disabled")
    assert named[1]["common_tls_context"]["alpn_protocols"] == ["istio-http/1.1", "istio", "http/1.1"]
    found = load_assignment(given, EndpointGroup("a", endpoints))["endpoints"][0]["lb_endpoints"]
    assert [each.get("metadata") is not None for each in found] == [True, False]


def test_who_has_no_known_name_is_no_excuse_for_the_others() -> None:
    endpoints = (Endpoint("10.0.0.1", 80, mtls=True, identity=ID), Endpoint("10.0.0.2", 80, mtls=True))
    found = dict(contexts(made(Cluster("a", tls=AUTO), *endpoints)))
    assert identities(found["tlsMode-istio"])[0] == ID
    assert [each[:11] for each in identities(found["tlsMode-istio-unnamed"])] == ["spiffe://cl", "spiffe://ol"]
    strict = made(Cluster("a", tls=attrs.evolve(AUTO, mode=TlsMode.ISTIO_MUTUAL)), *endpoints)
    assert [name for name, _ in contexts(strict)] == ["tlsMode-istio-unnamed", "a"], "and nobody in plaintext"


@pytest.mark.parametrize(
    ("given", "spoken"),
    [
        (Cluster("a"), "explicit_http_config http_protocol_options"),
        (Cluster("a", http2=True), "explicit_http_config http2_protocol_options"),
        (Cluster("a", client_protocol=True), "use_downstream_protocol_config http_protocol_options"),
        (Cluster("a", Discovery.ORIGINAL_DESTINATION), "use_downstream_protocol_config http_protocol_options"),
    ],
)
def test_protocols(given: Cluster, spoken: str) -> None:
    options = made(given)["typed_extension_protocol_options"][OPTIONS]
    found, version = spoken.split()
    assert version in options[found]


def test_limits_and_ejections() -> None:
    limits = ConnectionLimits(max_connections=3, retry_percent=25.0, retry_interval=2.0, max_requests_per_connection=9)
    detection = OutlierDetection(
        consecutive_5xx=0, consecutive_gateway_errors=2, min_health_percent=40, error_codes=(404,)
    )
    found = made(Cluster("a", limits=limits, outlier_detection=detection))
    (threshold,) = found["circuit_breakers"]["thresholds"]
    assert (threshold["max_connections"], threshold["max_requests"]) == (3, 2**32 - 1)
    assert threshold["retry_budget"]["budget_interval"] == "2s"
    assert found["outlier_detection"]["enforcing_consecutive_5xx"] == 0
    assert found["outlier_detection"]["enforcing_consecutive_gateway_failure"] == 100
    assert found["common_lb_config"]["healthy_panic_threshold"] == {"value": 40}


def test_servers_outside_the_mesh_are_called_what_requests_call_them() -> None:
    simple = UpstreamTls(TlsMode.SIMPLE)
    found = made(Cluster("a", service="a.example", tls=simple))
    ((_, context),) = contexts(found)
    assert (context["sni"], context["auto_sni_san_validation"]) == ("a.example", True)
    assert found["typed_extension_protocol_options"][OPTIONS]["upstream_http_protocol_options"] == {"auto_sni": True}
    ((_, context),) = contexts(made(Cluster("a", service="*.example", tls=simple)))
    assert "sni" not in context
    assert identities(context) == [".example"]
    skipped = attrs.evolve(simple, insecure_skip_verify=True)
    ((_, context),) = contexts(made(Cluster("a", service="a.example", tls=skipped)))
    assert context["common_tls_context"]["validation_context"] == {}


def test_connections_that_say_whose_they_are_and_tunnels() -> None:
    found = made(Cluster("a", tls=AUTO, proxy_protocol="V2"), Endpoint("10.0.0.1", 80))
    assert all(context["config"] == {"version": "V2"} for _, context in contexts(found)), "also in plaintext"
    assert tunneling_config(Cluster("a", tunnel=Tunnel("b:1")))["tunneling_config"]["hostname"] == "b:1"
    assert tunneling_config(Cluster("a")) == {}
