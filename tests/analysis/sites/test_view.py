"""The sites of the console."""

from __future__ import annotations

from meshd.analysis.sites.view import sites_view
from meshd.config.documents.publish import CertificateFiles
from meshd.control.api.served_certs import merge_statuses, name_of_file, status_of_order
from meshd.protocol.messages.proxy import CertificateStatus, NodesResponse
from meshd.protocol.snapshot.root import FILE_CERTIFICATE
from tests.support.builders.sites import Store


def file_status(path: str, proxy: str, host: str, state: str) -> CertificateStatus:
    name = name_of_file(f"{FILE_CERTIFICATE}{path}~/key", proxy)
    return CertificateStatus(name, state, (proxy,), (host,), automatic=False)


def test_each_site_has_the_worst_state_of_its_own_certificate() -> None:
    store = Store()
    for host in ("a.com", "b.com"):
        store.publish("shop", host, files=CertificateFiles("/shared.crt", "/key"))
    for site in ("https://c.test", "d.com", "http://e.com"):
        store.publish("shop", site)
    order = {"host": "c.test", "issuer": "local CA", "expires": "2030-01-01T00:00:00Z"}
    statuses = [
        file_status("/shared.crt", "one", "a.com", "ok"),
        file_status("/shared.crt", "one", "b.com", "ok"),
        file_status("/shared.crt", "two", "b.com", "warning"),
        *(file_status("/other.crt", "three", host, "error") for host in ("a.com", "c.test")),
        status_of_order(order, ("one",), 0),
        status_of_order({"host": "e.com"}, ("one",), 0),
    ]
    nodes = NodesResponse((), certificates=merge_statuses(statuses))
    sites = sites_view(store.planner().rows, nodes, [order], 0)["sites"]
    assert [site["served"] and site["served"]["state"] for site in sites] == ["ok", "warning", "ok", None, None]
    for site, row in zip(sites, store.listed({"c.test"}), strict=True):
        assert site == row | {"service_host": "shop.default.svc.cluster.local", "served": site["served"]}
