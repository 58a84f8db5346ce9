"""The metrics of a proxy show when the certificates for its clients expire."""

from __future__ import annotations

import pytest

from meshd.app.proxy.certs.metrics import ServedCertificateMetrics, display_name
from meshd.certs.x509.paths import first_expiry
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.builders.pki import make_ca

NOW = 1_800_000_000.0
DAY = 86400.0
CA = make_ca("Example Root", not_before=NOW - 300 * DAY, not_after=NOW + 3 * DAY)


def chain(days: float) -> str:
    return CA.issue(dns=("shop.example.com",), not_before=NOW - DAY, not_after=NOW + days * DAY).chain_pem


def lines(registry: Registry) -> list[str]:
    page = "".join(line for family in registry.families for block in family.blocks() for line in block)
    return [each for each in page.splitlines() if each.startswith("meshd_served_certificate_expiry")]


def test_the_metric_follows_renewed_and_removed_certificates() -> None:
    shop, api = "file-cert:/certs/shop.crt~/certs/shop.key", "kubernetes-gateway://istio-system/api"
    held = {shop: chain(10), api: chain(20)}
    registry = Registry()
    metrics = ServedCertificateMetrics(registry, lambda name: held.get(name, ""), lambda: NOW)
    metrics.adopt([shop, api, "acme:challenge:new.example.com", "acme:new.example.com"])
    name = "meshd_served_certificate_expiry_timestamp_seconds"
    assert lines(registry) == [
        f'{name}{{certificate="/certs/shop.crt"}} {NOW + 10 * DAY:.0f}',
        f'{name}{{certificate="istio-system/api"}} {NOW + 20 * DAY:.0f}',
        f'{name}{{certificate="new.example.com"}} 0',
    ]
    held[shop] = chain(90)
    metrics.adopt([shop])
    assert lines(registry) == [f'{name}{{certificate="/certs/shop.crt"}} {NOW + 90 * DAY:.0f}']


def test_an_intermediate_can_expire_first_but_a_root_does_not_count() -> None:
    root_pem = CA.pem
    assert first_expiry(chain(10) + root_pem, NOW) == NOW + 10 * DAY
    assert first_expiry(root_pem, NOW) == NOW + 3 * DAY, "a self-signed certificate of a server"
    assert first_expiry("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", NOW) == 0


@pytest.mark.parametrize(
    ("name", "shown"), [("kubernetes://shop", "shop"), ("acme:shop.example.com", "shop.example.com")]
)
def test_certificates_have_the_name_that_operators_know(name: str, shown: str) -> None:
    assert display_name(name) == shown


def test_the_certificate_of_the_workload_is_not_a_served_one() -> None:
    chains = tuple(
        FilterChain(each, tls=DownstreamTls(each)) for each in ("default", "kubernetes://b", "kubernetes://a")
    )
    listener = Listener("door", 443, Direction.INBOUND, (*chains, FilterChain("plain")))
    assert Snapshot("1", listeners=(listener,)).served_certificates == ("kubernetes://a", "kubernetes://b")
