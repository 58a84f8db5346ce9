"""`meshd publish` without arguments."""

from __future__ import annotations

import attrs

from meshd.analysis.sites.listing import COLUMNS, other_routes, site_rows
from meshd.analysis.sites.stored import StoredSites
from meshd.config.documents.publish import CertificateFiles, Destination, Site, route_resources
from meshd.config.yaml.document import HOST_LABEL_FILE
from tests.support.builders.sites import Store, row_of


def test_each_site_with_its_settings() -> None:
    store = Store(has_starter=True)
    store.publish("shop", "a.com", "/admin", redirect_www=True)
    store.publish("api", "a.com/api", strip_prefix=True, host_header="localhost:4000")
    store.publish("blog", "b.com", "", files=CertificateFiles("/b.crt", "/b.key"))
    store.publish("shop", "https://c.test")
    assert [[row[column] for column in COLUMNS] for row in store.listed({"c.test"})] == [
        ["https://a.com/", "shop:80", "ACME", "/admin", "--redirect-www"],
        [
            "https://a.com/api",
            "api:80",
            "ACME",
            "/api/admin",
            "--strip-prefix --host-header localhost:4000 --redirect-www",
        ],
        ["https://b.com/", "blog:80", "/b.crt", "/", ""],
        ["https://c.test/", "shop:80", "local CA", "/admin", ""],
    ]
    assert other_routes(store.planner().stored) == ["VirtualService default/app"]


def test_the_sites_of_labels() -> None:
    destination = Destination("web.shop.svc.cluster.local", 3000)
    routes = dict.fromkeys((Site("a.com", https=True), Site("b.test", "/x"), Site("localhost")), destination)
    resources = route_resources(routes, namespace="istio-system", redirect=True, www_hosts=["a.com"])
    stored = StoredSites([attrs.evolve(row_of(each), origin=f"{HOST_LABEL_FILE}:1") for each in resources])
    assert [(row["url"], row["service"], row["source"]) for row in site_rows(stored, {80: 8080}, ())] == [
        (url, "web.shop:3000", "label") for url in ("https://a.com/", "http://b.test:8080/x", "http://localhost:8080/")
    ]
    assert other_routes(stored) == []
