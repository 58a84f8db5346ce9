"""A revocation list is reported before and after its end, wherever it stands."""

from __future__ import annotations

import pytest
import trio

from meshd.certs.x509.crl import RevocationList, expiry_of_lists
from meshd.errors import ProblemKind
from meshd.net.owners import process_problems
from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.proxy.tls.provider import LIST_CHECK_INTERVAL, CertificateCheck
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.builders.pki import DAY, make_crl
from tests.support.builders.snapshots import cluster, forward, gateway, route
from tests.support.builders.tls import CA, EPOCH, FakeSecret, IdentityHolder, proxy_tls, web_secret
from tests.support.fakes.telemetry import samples

LISTS = make_crl(CA, now=EPOCH, next_update=EPOCH + 9 * DAY)
SECRETS = {
    "site": web_secret("a"),
    "kubernetes://a/key": FakeSecret("", "", CA.pem, LISTS),
    "kubernetes://a/roots": FakeSecret("", "", CA.pem + LISTS),
}


@pytest.mark.parametrize(("lifetime", "period"), [(1, 0.2), (30, 6), (365, 14)])
def test_the_warning_period_depends_on_the_lifetime(lifetime, period):
    expiry = expiry_of_lists([RevocationList(b"ca", frozenset(), lifetime * DAY)])
    assert expiry.expires_at - expiry.warns_at == pytest.approx(period * DAY)


@pytest.mark.parametrize("source", ["key", "roots", "servers", "file", "environment"])
async def test_a_list_is_reported_until_it_is_unused(nursery, autojump_clock, tmp_path, monkeypatch, source):
    file = tmp_path / "ca.pem"
    file.write_text(CA.pem + LISTS)
    monkeypatch.setenv("SSL_CERT_FILE", str(file))
    place, tls = {
        "key": ("a/key", DownstreamTls("site", validation="kubernetes://a/key")),
        "roots": ("a/roots", DownstreamTls("site", validation="kubernetes://a/roots")),
        "servers": ("a/key", UpstreamTls(TlsMode.SIMPLE, validation="kubernetes://a/key")),
        "file": (str(file), UpstreamTls(TlsMode.SIMPLE, ca_certificates=str(file), revocations=str(file))),
        "environment": ("SSL_CERT_FILE or SSL_CERT_DIR", UpstreamTls(TlsMode.SIMPLE)),
    }[source]
    now, registry = EPOCH, Registry()
    check = CertificateCheck(proxy_tls(IdentityHolder(None), SECRETS), lambda: now, registry, [].append)
    nursery.start_soon(check.run)
    settings = {"tls": tls} if isinstance(tls, DownstreamTls) else {"clusters": [cluster("a", tls=tls)]}
    check.submit(gateway(route(forward("a")), **settings))

    async def problems_at(day):
        nonlocal now
        now = EPOCH + day * DAY
        await trio.sleep(LIST_CHECK_INTERVAL + 1)
        return list(process_problems().current())

    assert await problems_at(6) == []
    for name, day in (("expiry", 9), ("warning", 7)):
        assert samples(registry, f"meshd_revocation_list_{name}_timestamp_seconds") == [
            ({"list": place}, EPOCH + day * DAY)
        ]
    assert await problems_at(8) == [(ProblemKind.EXPIRING_LIST, place)]
    assert await problems_at(10) == [
        (ProblemKind.EXPIRING_LIST if source == "environment" else ProblemKind.EXPIRED_LIST, place)
    ]
    check.submit(gateway(route(forward("a"))))
    assert await problems_at(10) == []
    assert samples(registry, "meshd_revocation_list_expiry_timestamp_seconds") == []
