"""A difference is reported only for a configuration that it affects. ``tests/interop/modes`` shows the effects."""

import pytest

from meshd.envoy.stats import expression_tags
from meshd.envoy.unsupported import check_cluster, check_retries, check_server_names
from meshd.protocol.snapshot.cluster import Cluster, OutlierDetection, TlsMode, UpstreamTls, Zones
from meshd.protocol.snapshot.names import CANARY_SUBSET
from meshd.protocol.snapshot.root import Measures, MetricChange, Tag
from meshd.protocol.snapshot.route import (
    Forward,
    Origin,
    RetryPolicy,
    Rewrite,
    Route,
    RouteMatch,
    RouteTable,
    VirtualHost,
    WeightedCluster,
)

RESOURCE = "VirtualService a/b"


def route(**fields):
    return Route("", RouteMatch(), Forward((WeightedCluster("c"),), **fields), origin=Origin(RESOURCE))


def reported(check, *arguments):
    differences = []
    check(*arguments, differences.append)
    return [difference.resource for difference in differences]


def test_retries_after_a_reset():
    for retry in (None, RetryPolicy(per_try_timeout=1), RetryPolicy(on=("unavailable",))):
        assert reported(check_retries, route(retry=retry)) == [RESOURCE]
    for retry in (RetryPolicy(), RetryPolicy(on=("reset",), per_try_timeout=1)):
        assert reported(check_retries, route(retry=retry)) == []


@pytest.mark.parametrize(
    ("domain", "new_host", "sni", "expected"),
    [
        ("shop", "", "", [RESOURCE]),
        ("api", "shop", "", [RESOURCE]),
        ("api", "", "", []),
        ("shop", "api:443", "", []),
        ("shop", "", "api", []),
    ],
)
def test_another_host_for_a_tls_server(domain, new_host, sni, expected):
    table = RouteTable("80", (VirtualHost("", (domain,), (route(rewrite=Rewrite(host=new_host)),)),))
    cluster = Cluster("c", service="api", tls=UpstreamTls(TlsMode.SIMPLE, sni))
    assert reported(check_server_names, [table], {"c": cluster}) == expected


def test_zones_differ_only_if_endpoints_are_ejected():
    zones = Zones("a", ())
    assert reported(check_cluster, Cluster("c", zones=zones)) == []
    assert reported(check_cluster, Cluster("c", zones=zones, outlier_detection=OutlierDetection())) == ["cluster c"]


def test_a_release_names_its_service():
    canary = Cluster(f"outbound|80|{CANARY_SUBSET}|shop", subset=CANARY_SUBSET)
    assert set(reported(check_cluster, canary)) == {"cluster outbound|80||shop"}


@pytest.mark.parametrize(
    ("expression", "tags", "reports"),
    [
        ("", 0, 0),
        ("upstream_peer.app + string(response.code)", 0, 0),
        ("request.host", 1, 0),
        ("response.code_details", 1, 0),
        ("request.host == upstream_peer.app", 0, 1),
        ("request.method + request.path", 0, 1),
    ],
)
def test_who_computes_a_metric_label(expression, tags, reports):
    differences = []
    measures = Measures(changes=(MetricChange("istio_requests_total", tags=(Tag("a", expression),)),))
    assert len(expression_tags(measures, differences.append)) == tags
    assert len(differences) == reports
