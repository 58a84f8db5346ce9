"""A proxy's configuration as tables."""

from __future__ import annotations

from meshd.cli.proxy_config.tables import KINDS, for_table
from tests.support.builders.compiled import compiled
from tests.support.builders.resources import app_service, joined, resource, virtual_service

TEXT = joined(
    app_service("reviews", "{name: http, port: 9080}"),
    """
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: one}
spec: {address: "fd00::1", serviceAccount: shop, labels: {app: reviews, version: v1, security.istio.io/tlsMode: istio}}
""",
    resource("DestinationRule", "reviews", "{host: reviews, subsets: [{name: v1, labels: {version: v1}}]}"),
    virtual_service("""
  - match: [{uri: {prefix: /old}, method: {exact: GET}, headers: {x-user: {exact: a}}}]
    redirect: {uri: /new}
  - match: [{uri: {exact: /none}}, {uri: {regex: "/a.*"}}]
    directResponse: {status: 404}
  - route:
    - {destination: {host: reviews, subset: v1}, weight: 90}
    - {destination: {host: reviews}, weight: 10}
"""),
)


def rows(kind: str) -> list[dict[str, object]]:
    snapshot = compiled(TEXT)
    make, columns = KINDS[kind]
    found = list(make(snapshot))
    assert all(set(columns) <= row.keys() for row in found)
    return found


def test_routes() -> None:
    of_reviews = [row for row in rows("routes") if row["because_of"] == "VirtualService default/reviews"]
    assert [(row["match"], row["goes_to"]) for row in of_reviews] == [
        ("/old*, method GET, header x-user", "redirect 301"),
        ("/none", "answer 404"),
        ("~/a.*", "answer 404"),
        (
            "/*",
            "90 outbound|9080|v1|reviews.default.svc.cluster.local, 10 outbound|9080||reviews.default.svc.cluster.local",
        ),
    ]


def test_the_rest() -> None:
    assert {"virtualInbound", "virtualOutbound"} <= {row["name"] for row in rows("listeners")}
    clusters = {row["name"]: row for row in rows("clusters")}
    assert clusters["outbound|9080|v1|reviews.default.svc.cluster.local"]["endpoints"] == 1
    assert clusters["outbound|9080||reviews.default.svc.cluster.local"]["tls"] == "mesh, where they can"
    (endpoint,) = [row for row in rows("endpoints") if "|v1|" in str(row["cluster"])]
    assert (endpoint["address"], endpoint["identity"]) == (
        "[fd00::1]:9080",
        "spiffe://cluster.local/ns/default/sa/shop",
    )
    assert rows("secrets") == []


def test_tables_have_other_words_than_json() -> None:
    assert for_table(KINDS["routes"][1], [])[0] == ("table", "host", "match", "destination", "resource")
    columns, listeners = for_table(KINDS["listeners"][1], rows("listeners"))
    assert columns[-1] == "protocols"
    assert [row["protocols"] for row in listeners] == [row["takes"] for row in rows("listeners")]
    assert "auto mTLS" in {row["tls"] for row in for_table((), rows("clusters"))[1]}
