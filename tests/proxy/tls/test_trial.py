"""Settings that cannot work are reported when the proxy gets them."""

from __future__ import annotations

from datetime import UTC, datetime

import attrs
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding
from trio.testing import wait_all_tasks_blocked

from meshd.protocol.snapshot.cluster import Cluster, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.tls import trial
from meshd.proxy.tls.provider import CertificateCheck
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.builders.tls import IdentityHolder, proxy_tls, web_secret

RSA, ECDSA = ("ECDHE-RSA-AES128-GCM-SHA256",), ("ECDHE-ECDSA-AES128-GCM-SHA256",)


def servers(*settings):
    chains = tuple(FilterChain(f"c{index}", tls=each) for index, each in enumerate(settings))
    return Snapshot(listeners=(Listener("https", 443, Direction.GATEWAY, chains),))


async def problems(nursery, *snapshots, names=("site",), uses_envoy=False):
    found = []
    tls = proxy_tls(IdentityHolder(None), dict.fromkeys(names, web_secret("site")))
    check = CertificateCheck(tls, lambda: 0.0, Registry(), found.append)
    check.uses_envoy = uses_envoy
    nursery.start_soon(check.run)
    for snapshot in snapshots:
        check.submit(snapshot)
        await wait_all_tasks_blocked()
    return found


async def reports(*arguments, **options):
    return [each.text for each in await problems(*arguments, **options)]


@pytest.mark.parametrize(
    ("settings", "text", "also_with_envoy"),
    [
        ({"cipher_suites": ("NO-SUCH",)}, "has no cipher suite for 'NO-SUCH'", False),
        ({"ecdh_curves": ("P-1",)}, "supports none of the curves", False),
        ({"maximum_version": "TLSv1_1"}, "'TLSv1_1' is not supported", False),
        ({"minimum_version": "TLSv1_3", "maximum_version": "TLSv1_2"}, "lower than the minimum", False),
        (
            {"cipher_suites": RSA},
            "clients without TLS 1.3 cannot connect, because no cipher suite fits the ECDSA",
            True,
        ),
        ({"cipher_suites": RSA, "maximum_version": "TLSv1_2"}, "every TLS handshake fails", True),
    ],
)
async def test_a_problem_is_reported_until_it_is_corrected(nursery, settings, text, also_with_envoy):
    good = DownstreamTls("site", validation="", cipher_suites=ECDSA)
    bad = servers(attrs.evolve(good, **settings))
    problem, withdrawal = await reports(nursery, servers(good), bad, bad, servers(good))
    assert (text in problem, withdrawal) == (True, "")
    assert bool(await reports(nursery, bad, uses_envoy=True)) is also_with_envoy


async def test_a_problem_is_logged_once(nursery, caplog):
    bad = servers(DownstreamTls("site", validation="", cipher_suites=RSA))
    await reports(nursery, bad, bad)
    assert caplog.text.count("no cipher suite fits") == 1


@pytest.mark.parametrize(("suites", "expected"), [(ECDSA, ""), (RSA, "Ed25519 certificate: add ECDHE-ECDSA-")])
def test_an_ed25519_key_needs_a_suite_for_ecdsa(suites, expected):
    key, name, now = Ed25519PrivateKey.generate(), x509.Name.from_rfc4514_string("CN=site"), datetime.now(UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now).sign(key, None)
    tls = DownstreamTls("site", validation="", cipher_suites=suites)
    problem = trial.find_problem(tls, [certificate.public_bytes(Encoding.PEM).decode()], uses_envoy=False)
    assert (expected in problem, bool(problem)) == (True, bool(expected))


async def test_servers_with_one_certificate_have_separate_problems(nursery):
    first, second = (DownstreamTls("site", validation="", cipher_suites=each) for each in (("NO-SUCH",), RSA))
    reported = {each.key: each.text for each in await problems(nursery, servers(first, second), servers(second))}
    (remaining,) = filter(None, reported.values())
    assert "no cipher suite fits" in remaining


async def test_settings_for_servers_are_tried_too(nursery):
    cluster = Cluster("a", tls=UpstreamTls(TlsMode.SIMPLE, ecdh_curves=("P-1",)))
    (problem,) = await reports(nursery, Snapshot(clusters=(cluster,)))
    assert "supports none of the curves" in problem


async def test_many_certificates_with_one_setting_need_one_context(nursery):
    trial._try.cache_clear()
    names = [f"site{index}" for index in range(50)]
    snapshot = servers(*(DownstreamTls(name, validation="", cipher_suites=ECDSA) for name in names))
    assert await reports(nursery, snapshot, names=names) == []
    assert trial._try.cache_info().misses == 1
