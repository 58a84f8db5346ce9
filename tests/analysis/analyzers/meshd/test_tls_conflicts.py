"""TLS that the other side does not speak, and TLS that policies cannot look into."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.tls import check_application_tls, check_double_tls, tls_conflicts
from tests.support.builders.analyzers import codes, lines, policy, rule, service, workload
from tests.support.builders.resources import dns_service, route_to

SERVICE = service("a", "{name: http, port: 80}, {name: tcp, port: 9000, targetPort: 9001}", selector="app: a")


def peers(mode: str, more: str = "", *, namespace: str = "default") -> str:
    return policy("PeerAuthentication", f"{{mtls: {{mode: {mode}}}{more}}}", name="peers", namespace=namespace)


def tls(mode: str, host: str = "a") -> str:
    return rule(f"{{host: '{host}', trafficPolicy: {{tls: {{mode: {mode}}}}}}}")


@pytest.mark.parametrize(
    ("client", "server", "why"),
    [
        ("DISABLE", "STRICT", "accepts only mTLS (PeerAuthentication default/peers), but DISABLE sends no certificate"),
        ("SIMPLE", "STRICT", "accepts only mTLS (PeerAuthentication default/peers), but SIMPLE sends no certificate"),
        (
            "ISTIO_MUTUAL",
            "DISABLE",
            "accepts only plaintext (PeerAuthentication default/peers), but ISTIO_MUTUAL sends mTLS",
        ),
    ],
)
def test_modes_that_do_not_meet(client: str, server: str, why: str) -> None:
    [line] = lines(tls_conflicts, tls(client), peers(server), SERVICE)
    assert line.startswith("MD0036 4:")
    assert f"every call is refused: port 80 of a.default.svc.cluster.local {why}" in line


def test_wildcards_subsets_and_ports() -> None:
    assert codes(tls_conflicts, tls("DISABLE", "*.default.svc.cluster.local"), peers("STRICT"), SERVICE) == ["MD0036"]
    subset = rule("{host: a, subsets: [{name: v1, trafficPolicy: {tls: {mode: DISABLE}}}]}")
    assert codes(tls_conflicts, subset, peers("STRICT"), SERVICE) == ["MD0036"]
    one = "{host: a, trafficPolicy: {portLevelSettings: [{port: {number: 9000}, tls: {mode: ISTIO_MUTUAL}}]}}"
    ports = ", selector: {matchLabels: {app: a}}, portLevelMtls: {9001: {mode: DISABLE}}"
    [line] = lines(tls_conflicts, rule(one), peers("STRICT", ports), SERVICE, workload("a", "app: a"))
    assert "port 9000 of a.default.svc.cluster.local accepts only plaintext" in line


@pytest.mark.parametrize(
    "documents",
    [
        (tls("ISTIO_MUTUAL"), peers("STRICT"), SERVICE),
        (tls("DISABLE"), peers("PERMISSIVE"), SERVICE),
        (tls("DISABLE"), peers("DISABLE"), SERVICE),
        (tls("DISABLE"), SERVICE),
        (tls("DISABLE", "b"), peers("STRICT"), SERVICE),
        (rule("{host: a, trafficPolicy: {loadBalancer: {simple: RANDOM}}}"), peers("STRICT"), SERVICE),
        # Everybody obeys a rule that is more specific.
        (tls("DISABLE", "*.local"), peers("STRICT"), SERVICE, rule("{host: a}", name="own")),
        # How one calls a service without a sidecar in a mesh that is STRICT.
        (tls("DISABLE"), peers("STRICT", namespace="istio-system"), SERVICE),
        # Some of its workloads take plaintext.
        (
            tls("DISABLE"),
            peers("STRICT", ", selector: {matchLabels: {version: v1}}"),
            SERVICE,
            workload("one", "app: a, version: v1"),
            workload("two", "app: a, version: v2"),
        ),
    ],
)
def test_modes_that_meet_or_nobody_knows(documents: tuple[str, ...]) -> None:
    assert codes(tls_conflicts, *documents) == []


def test_a_strict_mesh_whose_workloads_are_known_to_be_in_it() -> None:
    strict = peers("STRICT", namespace="istio-system")
    assert codes(tls_conflicts, tls("DISABLE"), strict, SERVICE, workload("a", "app: a")) == ["MD0036"]


HTTPS = service("a", "{name: http, port: 80}, {name: https-web, port: 443}", selector="app: a")
POLICY = policy("AuthorizationPolicy", "{rules: [{}]}")
A = workload("a", "app: a")


def test_tls_of_the_application_under_a_policy() -> None:
    [line] = lines(check_application_tls, HTTPS, POLICY, A)
    assert line.startswith("MD0059 4:")
    assert "the application uses its own TLS on port 443" in line


@pytest.mark.parametrize(
    "documents",
    [
        (HTTPS, POLICY, A, peers("STRICT")),
        (HTTPS, A),
        (HTTPS, POLICY),
        (SERVICE, POLICY, A),
        (HTTPS, policy("AuthorizationPolicy", "{rules: [{}], selector: {matchLabels: {app: b}}}"), A),
    ],
)
def test_tls_that_is_looked_into_or_not_guarded(documents: tuple[str, ...]) -> None:
    assert codes(check_application_tls, *documents) == []


def external(protocol: str) -> str:
    return dns_service("api", "api.example.com", f"{{number: 443, name: a, protocol: {protocol}}}")


ROUTE = route_to("api", "api.example.com", "api.example.com", port=443)


def test_calls_that_are_encrypted_twice() -> None:
    [line] = lines(check_double_tls, tls("SIMPLE", "api.example.com"), external("HTTPS"))
    assert "calls to port 443 of api.example.com are encrypted twice, and fail" in line
    assert "(protocol HTTPS), and SIMPLE encrypts them again" in line


@pytest.mark.parametrize(
    "documents",
    [
        (tls("SIMPLE", "api.example.com"), external("HTTP")),
        (tls("DISABLE", "api.example.com"), external("TLS")),
        # The application calls http://, and the route leads to the port for HTTPS.
        (tls("SIMPLE", "api.example.com"), external("HTTPS"), ROUTE),
        (tls("SIMPLE"), service("a", "{name: https, port: 443}")),
    ],
)
def test_calls_that_are_encrypted_once(documents: tuple[str, ...]) -> None:
    assert lines(check_double_tls, *documents) == []
