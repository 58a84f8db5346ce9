"""The sites of the console."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.sites.view import sites_view
from meshd.config.documents.publish import CertificateFiles
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import HOST_LABEL_FILE
from meshd.control.api.served_certs import merge_statuses, name_of_file, status_of_order
from meshd.protocol.messages.operator import InstanceSummary
from meshd.protocol.messages.proxy import AbsentNode, CertificateStatus, NodesResponse
from meshd.protocol.snapshot.root import FILE_CERTIFICATE
from tests.support.builders.documents import documents
from tests.support.builders.resources import joined, resource
from tests.support.builders.sites import Store, with_gateway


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
        assert site == row | {
            "service_host": "shop.default.svc.cluster.local",
            "served": site["served"],
            "problems": site["problems"],
        }


IN_USE = "listener 0.0.0.0_443: cannot listen on :443: Address already in use; stop it; listener 0.0.0.0_9: other"


@pytest.mark.parametrize("source", ["command", "label"])
def test_a_site_that_is_not_served_says_why(source: str) -> None:
    store = Store()
    store.publish("shop", "acme.com")
    store.publish("web", "http://plain.com")
    rows = [attrs.evolve(row, origin=HOST_LABEL_FILE) if source == "label" else row for row in store.planner().rows]

    def problems(nodes: NodesResponse, *summaries: InstanceSummary) -> list[str]:
        sites = sites_view(rows, nodes, [], 0, summaries)["sites"]
        assert [(site["source"], site["certificate"]) for site in sites] == [(source, "ACME"), (source, "")]
        return [", ".join("{state}: {problem}".format(**each) for each in site["problems"]) for site in sites]

    in_use = "at the gateway gateway-0: cannot listen on :443: Address already in use; stop it"
    absent = AbsentNode("gateway-0", "istio-system", "gateway", "its connection has ended")
    assert problems(with_gateway()) == ["", ""]
    assert problems(with_gateway(IN_USE)) == [f"error: {in_use}", ""]
    assert problems(with_gateway(IN_USE, "")) == [f"warning: {in_use}", ""]
    for stopped in (NodesResponse(()), attrs.evolve(with_gateway(), absent=(absent,))):
        assert problems(stopped) == ["error: no gateway is connected"] * 2
    assert problems(NodesResponse((), incomplete=("b",))) == ["warning: it is unknown whether a gateway runs"] * 2
    down = InstanceSummary("web.default.svc.cluster.local", "error", "no instance works", "")
    assert problems(with_gateway(), down) == ["", "error: web:80: no instance works"]


def test_a_site_without_its_service_or_port_says_so() -> None:
    store = Store()
    for name in ("forgotten", "moved", "web"):
        store.publish(name, f"http://{name}.com")
    ports = {"moved": 81, "web": 80}
    texts = (resource("Service", name, f"{{ports: [{{name: http, port: {port}}}]}}") for name, port in ports.items())
    services = Mesh.of(documents(joined(*texts))).by_host
    sites = sites_view(store.planner().rows, with_gateway(), [], 0, services=services)["sites"]
    assert [[each["problem"] for each in site["problems"]] for site in sites] == [
        ["forgotten:80: the mesh has no such service"],
        ["moved:80: the service does not have this port"],
        [],
    ]
    assert [bool(site["service_host"]) for site in sites] == [False, True, True]
