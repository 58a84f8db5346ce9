"""The certificates that gateways serve are judged as clients see them."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.api.served_certs import ServerCertificates, ServingProxy, certificate_statuses, server_certificates
from meshd.protocol.messages.certs import FileCertificate
from meshd.protocol.messages.proxy import SecretResponse
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.units import DAYS
from tests.support.builders.pki import make_ca

NOW = 1_800_000_000.0
HOST = "shop.example.com"
CA = make_ca("Example Root", not_before=NOW - 300 * DAYS, not_after=NOW + 3000 * DAYS)


def secret(name: str, *, begin: float = -30, end: float = 60, host: str = HOST) -> SecretResponse:
    made = CA.issue(dns=(host,), not_before=NOW + begin * DAYS, not_after=NOW + end * DAYS)
    return SecretResponse(name, "1", made.chain_pem, made.key_pem)


GOOD = secret("good")
SECRETS = {
    "good": GOOD,
    "expired": secret("expired", end=-1),
    "future": secret("future", begin=1),
    "soon": secret("soon", end=3),
    "other": secret("other", host="other.example.com"),
    "mismatch": attrs.evolve(GOOD, key=secret("").key),
    "empty": SecretResponse("empty", "1"),
}


def proxy(name: str, *names: str, files: tuple[FileCertificate, ...] = ()) -> ServingProxy:
    servers = (ServerCertificates(names, (HOST,)),)
    return ServingProxy(name, servers, SECRETS.get, lambda each: f"edge/{each}", files)


@pytest.mark.parametrize(
    ("name", "state", "problem"),
    [
        ("good", "ok", ""),
        ("expired", "error", "expired"),
        ("future", "error", "not valid yet"),
        ("soon", "warning", "expires soon"),
        ("other", "warning", "not valid for shop.example.com"),
        ("mismatch", "error", "private key"),
        ("empty", "error", "there is no certificate"),
        ("missing", "error", "there is no certificate"),
    ],
)
def test_each_problem_of_a_secret(name: str, state: str, problem: str) -> None:
    (found,) = certificate_statuses([proxy("gw-1", name), proxy("gw-2", name)], NOW)
    assert (found.name, found.state, found.proxies) == (f"Secret edge/{name}", state, ("gw-1", "gw-2"))
    assert problem in found.problem
    assert bool(found.problem) is (state != "ok")


def test_a_certificate_expires_without_any_change() -> None:
    (before,), (after,) = (certificate_statuses([proxy("gw", "good")], NOW + days * DAYS) for days in (0, 61))
    assert (before.state, after.state) == ("ok", "error")
    assert before.expiry == after.expiry == pytest.approx(NOW + 60 * DAYS, abs=1)


def test_the_worst_comes_first_and_one_certificate_of_several_is_enough_for_a_host() -> None:
    found = certificate_statuses([proxy("gw", "good", "other"), proxy("gw", "soon"), proxy("gw", "expired")], NOW)
    assert [(each.name[12:], each.state) for each in found] == [
        ("expired", "error"),
        ("soon", "warning"),
        ("good", "ok"),
        ("other", "ok"),
    ]


NAME = "file-cert:/etc/shop.crt~/etc/shop.key"


@pytest.mark.parametrize(
    ("report", "state", "problem"),
    [
        (FileCertificate(NAME, GOOD.certificate), "ok", ""),
        (FileCertificate(NAME, SECRETS["expired"].certificate, "the certificate expired"), "error", "it has expired"),
        (FileCertificate(NAME, GOOD.certificate, "the private key does not match"), "error", "does not match"),
        (FileCertificate(NAME, "", "No such file"), "error", "No such file"),
        (FileCertificate(NAME, "nonsense"), "error", "certificate"),
    ],
)
def test_files_on_the_machine_of_a_proxy(report: FileCertificate, state: str, problem: str) -> None:
    (found,) = certificate_statuses([proxy("gw", NAME, files=(report,))], NOW)
    assert (found.name, found.state) == ("file /etc/shop.crt of gw", state)
    assert problem in found.problem


def test_an_older_proxy_does_not_report_its_files() -> None:
    assert certificate_statuses([proxy("gw", NAME)], NOW) == ()


def test_the_certificates_of_listeners_with_their_hosts() -> None:
    def chain(certificate: str, *hosts: str) -> FilterChain:
        return FilterChain("chain", FilterChainMatch(server_names=hosts), DownstreamTls(certificate))

    chains = (chain("kubernetes://a", "one"), chain("kubernetes://a", "two"), chain("kubernetes://b"), chain("default"))
    snapshot = attrs.evolve(Snapshot("1"), listeners=(Listener("in", 443, Direction.INBOUND, chains),))
    assert server_certificates(snapshot) == (
        ServerCertificates(("kubernetes://a",), ("one", "two")),
        ServerCertificates(("kubernetes://b",), ("*",)),
    )
