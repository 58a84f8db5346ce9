"""The port of a site: after `meshd init`, without root, and with `meshd gateway --port`."""

from __future__ import annotations

import pytest

from meshd.cli.publish.ports import parse_site_url
from meshd.config.documents.publish import Site, site_url
from meshd.errors import ConfigError, MeshdError
from meshd.testing import Mesh
from tests.support.builders.sites import Store

WITHOUT_ROOT = {80: 0, 443: 0}
MOVED = {80: 8080, 443: 9443}


@pytest.mark.parametrize(
    ("has_starter", "listen_ports", "site", "url"),
    [
        (False, {}, "a.localhost", "http://a.localhost/"),
        (False, {}, "a.localhost:9000/api", "http://a.localhost:9000/api"),
        (False, WITHOUT_ROOT, "a.test", "http://a.test:8000/"),
        (False, WITHOUT_ROOT, "https://a.test", "https://a.test:8443/"),
        (False, WITHOUT_ROOT, "a.com", "https://a.com/"),
        (False, MOVED, "a.com", "https://a.com:9443/"),
        (False, MOVED, "a.test:8080", "http://a.test:8080/"),
        (True, {}, "a.localhost/api", "http://a.localhost:8000/api"),
        (True, {}, "https://localhost", "https://localhost:8443/"),
        (True, {}, "a.test/api", "http://a.test/api"),
        (True, {}, "intranet", "http://intranet/"),
        (True, WITHOUT_ROOT, "a.test", "http://a.test:8000/"),
        (True, MOVED, "a.localhost", "http://a.localhost:8080/"),
    ],
)
def test_the_url_stays_and_can_be_unpublished(
    has_starter: bool, listen_ports: dict[int, int], site: str, url: str
) -> None:
    store = Store(has_starter=has_starter, listen_ports=listen_ports)
    before = dict(store.resources)
    assert site_url(store.publish("shop", site).site, listen_ports) == url
    published = dict(store.resources)
    store.publish("shop", site)
    assert store.resources == published
    assert [row["url"] for row in store.listed()] == [url]
    store.unpublish(url)
    assert store.resources == before


def test_a_port_that_the_gateway_may_not_open_is_replaced() -> None:
    store = Store(has_starter=True)
    store.publish("shop", "a.test")
    store.listen_ports = WITHOUT_ROOT
    store.publish("shop", "a.test/api")
    assert [row["url"] for row in store.listed()] == ["http://a.test:8000/", "http://a.test:8000/api"]
    assert len(store.specs("Gateway")) == 1


@pytest.mark.parametrize("site", ["https://b.localhost:8000", "http://b.localhost:8443"])
def test_a_port_keeps_its_protocol(site: str) -> None:
    store = Store(has_starter=True)
    store.publish("shop", "https://a.localhost")
    with pytest.raises(MeshdError, match="for another protocol"):
        store.publish("shop", site)
    assert store.publish("shop", "http://a.localhost:8443").site.port == 8443


def test_no_other_path_moves_silently() -> None:
    store = Store(has_starter=True)
    store.publish("api", "localhost/api")
    with pytest.raises(MeshdError, match="http://localhost:8000/api would move to http://localhost:9000/api"):
        store.publish("shop", "localhost:9000")
    assert store.publish("shop", "localhost:8000/shop").notes == ()
    assert (
        "http://localhost:8000/api moves to https://localhost:8443/api"
        in store.publish("shop", "https://localhost").notes
    )


@pytest.mark.parametrize("text", ["a.test:0", "a.test:65536", f"a.test:{'9' * 5000}", "a.test:http"])
def test_an_invalid_port(text: str) -> None:
    with pytest.raises(ConfigError):
        parse_site_url(text)


def test_an_ipv6_address_has_no_port() -> None:
    assert parse_site_url("::1") == (Site("::1"), 0)


@pytest.mark.slow
async def test_sites_beside_the_routes_of_the_starter(mesh: Mesh) -> None:
    store = Store(has_starter=True)
    for site in ("api.localhost", "localhost/api", "shop.localhost/api", "127.0.0.1/v1", "*.a.localhost"):
        store.publish("api", site)
    store.publish("api", "http://admin.localhost/api", "/api/admin")
    mesh.service("app", port=8080)
    mesh.service("api")
    mesh.apply(store.text())
    edge = mesh.gateway()
    for url in ("api.localhost/", "localhost/api", "shop.localhost/api/a", "127.0.0.1/v1", "b.a.localhost/"):
        (await edge.call(f"GET http://{url.replace('/', ':8000/', 1)}")).expect(served_by="api")
    for url in ("localhost/", "shop.localhost/apiary", "shop-localhost/api", "other.test/api", "admin.localhost/"):
        (await edge.call(f"GET http://{url.replace('/', ':8000/', 1)}")).expect(served_by="app")
    (await edge.call("GET http://admin.localhost:8000/api/admin")).expect(status=401)
    assert [finding.code for finding in mesh.control.findings] == []


@pytest.mark.slow
@pytest.mark.parametrize("service", ["api", "app"])
async def test_the_starter_is_no_way_around_a_password(mesh: Mesh, service: str) -> None:
    """The starter's Gateway also accepts the host at its own port, and sends it to ``app``."""
    store = Store(has_starter=True)
    store.publish(service, "https://a.localhost", "")
    mesh.service("app", port=8080)
    mesh.service("api")
    mesh.apply(store.text())
    edge = mesh.gateway()
    (await edge.call("GET http://other.test:8000/")).expect(status=401 if service == "app" else 200)
    program = mesh.control.program
    codes = {finding.code for finding in await program.pipeline.current_findings()}
    assert "MD0262" not in codes
