"""The certificates that gateways serve are judged as clients see them."""

from __future__ import annotations

import attrs
import pytest

from meshd.certs.spiffe.svid import utc_text
from meshd.control.api.served_certs import CertificateJudge, ServingProxy, status_of_order
from meshd.protocol.messages.certs import ReportedCertificate
from meshd.protocol.messages.proxy import SecretResponse
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Route, RouteMatch, RouteTable, VirtualHost
from meshd.protocol.snapshot.servers import ServerCertificates, server_certificates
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


def certificate_statuses(proxies, now):
    return CertificateJudge().statuses(proxies, now)


def proxy(name: str, *names: str, files: tuple[ReportedCertificate, ...] = ()) -> ServingProxy:
    servers = (ServerCertificates(names, (HOST,)),)
    return ServingProxy(name, servers, SECRETS.get, lambda each: f"edge/{each}", files)


@pytest.mark.parametrize(
    ("name", "state", "problem"),
    [
        ("good", "ok", ""),
        ("expired", "error", "expired"),
        ("future", "error", "not valid yet"),
        ("soon", "warning", "expires soon"),
        ("other", "error", "not valid for shop.example.com"),
        ("mismatch", "error", "private key"),
        ("empty", "error", "there is no certificate"),
        ("missing", "error", "there is no certificate"),
    ],
)
def test_each_problem_of_a_secret(name: str, state: str, problem: str) -> None:
    (found,) = certificate_statuses([proxy("gw-1", name), proxy("gw-2", name)], NOW)
    assert (found.name, found.state, found.proxies) == (f"Secret edge/{name}", state, ("gw-1", "gw-2"))
    assert problem in found.problem
    assert bool(found.problem) is bool(found.fix) is (state != "ok")


def test_a_certificate_expires_without_any_change() -> None:
    judge = CertificateJudge()
    found = [judge.statuses([proxy("gw", "good")], NOW + days * DAYS)[0] for days in (-31, 0, 45, 47, 61, 0)]
    assert [each.state for each in found] == ["error", "ok", "ok", "warning", "error", "ok"]
    assert {each.expiry for each in found} == {NOW + 60 * DAYS}


def test_equal_gateways_are_judged_once() -> None:
    lookups = []
    first = attrs.evolve(proxy("gw", "good"), secret=lambda name: lookups.append(name) or GOOD)
    (found,) = certificate_statuses([attrs.evolve(first, name=f"gw-{number}") for number in range(1000)], NOW)
    assert (lookups, len(found.proxies)) == (["good"], 100)


def test_one_of_two_gateways_does_not_serve_a_valid_secret() -> None:
    failed = proxy("gw-2", "good", files=(ReportedCertificate("good", problem="Envoy has not loaded it"),))
    found = certificate_statuses([proxy("gw-1", "good"), failed], NOW)
    assert [(each.state, each.proxies, each.problem) for each in found] == [
        ("error", ("gw-2",), "Envoy has not loaded it (at gw-2)"),
        ("ok", ("gw-1",), ""),
    ]


def dates(expires: float, warning: float = 1) -> dict[str, str]:
    return {"expires": utc_text(NOW + expires * DAYS), "warning": utc_text(NOW + warning * DAYS)}


@pytest.mark.parametrize(
    ("order", "reported", "state", "problem"),
    [
        (dates(2), "", "ok", ""),
        (dates(2, -3), "", "warning", "was not renewed"),
        (dates(-1), "", "error", "it has expired"),
        ({**dates(-1), "error": "no route"}, "", "error", "and the renewal failed: no route"),
        (dates(60), "the proxy has not received it", "error", "not received it (at gw)"),
    ],
)
def test_an_automatic_certificate(order: dict[str, str], reported: str, state: str, problem: str) -> None:
    status = status_of_order({"host": HOST, **order}, ("gw",), NOW, reported)
    assert (status.state, problem in status.problem, bool(status.fix)) == (state, True, state != "ok")


@pytest.mark.parametrize(("delivered", "state"), [({f"acme:{HOST}"}, "ok"), ((), "error")])
def test_a_stored_certificate_must_be_in_the_configuration_of_the_gateway(delivered, state: str) -> None:
    gateway = attrs.evolve(proxy("gw", f"acme:{HOST}"), delivered=frozenset(delivered))
    assert [each.state for each in CertificateJudge().statuses([gateway], NOW, [{"host": HOST, **dates(60)}])] == [
        state
    ]
    assert [each.state for each in certificate_statuses([gateway], NOW)] == ["warning"], "the order is in progress"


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
        (ReportedCertificate(NAME, GOOD.certificate), "ok", ""),
        (
            ReportedCertificate(NAME, SECRETS["expired"].certificate, "the certificate expired"),
            "error",
            "it has expired",
        ),
        (ReportedCertificate(NAME, GOOD.certificate, "the private key does not match"), "error", "does not match"),
        (ReportedCertificate(NAME, "", "No such file"), "error", "No such file"),
        (ReportedCertificate(NAME, "nonsense"), "error", "certificate"),
    ],
)
def test_files_on_the_machine_of_a_proxy(report: ReportedCertificate, state: str, problem: str) -> None:
    (found,) = certificate_statuses([proxy("gw", NAME, files=(report,))], NOW)
    assert (found.name, found.state) == ("file /etc/shop.crt of gw", state)
    assert problem in found.problem


def test_a_proxy_has_not_reported_its_files_or_only_the_first_chains() -> None:
    assert certificate_statuses([proxy("gw", NAME)], NOW) == ()
    assert certificate_statuses([proxy("gw", NAME, files=(ReportedCertificate(NAME),))], NOW) == ()
    assert [each.state for each in certificate_statuses([proxy("gw", NAME, "other")], NOW)] == ["ok"]


def test_the_certificates_of_listeners_with_their_hosts() -> None:
    def chain(certificate: str, *hosts: str) -> FilterChain:
        return FilterChain("chain", FilterChainMatch(server_names=hosts), DownstreamTls(certificate))

    chains = (chain("kubernetes://a", "one"), chain("kubernetes://a", "two"), chain("kubernetes://b"), chain("default"))
    snapshot = attrs.evolve(Snapshot("1"), listeners=(Listener("in", 443, Direction.INBOUND, chains),))
    assert server_certificates(snapshot) == (
        ServerCertificates(("kubernetes://a",), ("one", "two")),
        ServerCertificates(("kubernetes://b",), ("*",)),
    )


@pytest.mark.parametrize(("is_nginx", "routed"), [(False, ("blog.example.com",)), (True, ())])
def test_a_wildcard_server_has_the_public_hosts_of_its_routes(is_nginx: bool, routed: tuple[str, ...]) -> None:
    hosts = ("blog.example.com", "own.example.com", "*.example.com", "web", "web.default.svc.cluster.local", "10.0.0.1")
    routes = (Route("all", RouteMatch(), DirectResponse(200)),)
    chains = (
        FilterChain("any", tls=DownstreamTls("any"), http=HttpManager("table", shares_hosts=is_nginx)),
        FilterChain("own", FilterChainMatch(server_names=("own.example.com",))),
    )
    snapshot = Snapshot(
        "1",
        listeners=(Listener("in", 443, Direction.GATEWAY, chains),),
        route_tables=(RouteTable("table", tuple(VirtualHost(each, (each,), routes) for each in hosts)),),
    )
    assert server_certificates(snapshot) == (ServerCertificates(("any",), ("*",), routed),)


def test_a_host_with_the_default_certificate_of_ingress_nginx_may_use_only_http() -> None:
    def chain(certificate: str, *hosts: str) -> FilterChain:
        http = HttpManager("table", shares_hosts=True)
        return FilterChain("chain", FilterChainMatch(server_names=hosts), DownstreamTls(certificate), http=http)

    chains = (chain("other", "plain.example.com"), chain("good", "secure.example.com"), chain("other"))
    servers = server_certificates(Snapshot("1", listeners=(Listener("in", 443, Direction.GATEWAY, chains),)))
    found = certificate_statuses([attrs.evolve(proxy("gw"), servers=servers)], NOW)
    assert [(each.name, each.state) for each in found] == [
        ("Secret edge/good", "error"),
        ("Secret edge/other", "warning"),
    ]
