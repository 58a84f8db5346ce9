"""Action CUSTOM: who is asked, and why nobody can be."""

from __future__ import annotations

import pytest

from meshd.protocol.snapshot.filters import ExternalAuthorization
from tests.support.builders.compiled import GATEWAY, SIDECAR, compiled
from tests.support.builders.resources import authorization_policy, dns_service, http_gateway, mesh_config, resource

SERVICE = resource("Service", "auth", "{ports: [{name: http, port: 8000}, {name: grpc, port: 9000}]}", namespace="%s")
ASK = "{action: CUSTOM, provider: {name: p}, rules: [{}]}"
HOST = "auth.default.svc.cluster.local"
HTTP = f"service: {HOST}, port: 8000"


def mesh(*providers: str) -> str:
    """A mesh's settings, with the service behind them."""
    return mesh_config(f"extensionProviders: [{', '.join(providers)}]") + SERVICE % "default"


def asked(text: str) -> dict[bool, ExternalAuthorization]:
    """What is asked of requests (True) and of connections (False)."""
    listener = next(each for each in compiled(text, SIDECAR).listeners if each.name == "virtualInbound")
    found = {}
    for chain in listener.every_chain:
        for each in chain.http.filters if chain.http is not None else chain.filters:
            if isinstance(each, ExternalAuthorization):
                found[chain.http is not None] = each
    return found


@pytest.mark.parametrize(
    ("providers", "why"),
    [
        ((), "MeshConfig has no extensionProvider 'p'; it has no authorizer"),
        (("{name: q, envoyExtAuthzHttp: {}}",), "no extensionProvider 'p'; it has q"),
        (("{name: p, prometheus: {}}",), "is not an authorizer"),
        ((f"{{name: p, envoyExtAuthzHttp: {{{HTTP}}}}}",) * 2, "more than once"),
        (("{name: p, envoyExtAuthzHttp: {service: x.y, port: 1}}",), "there is no service x.y"),
        ((f"{{name: p, envoyExtAuthzHttp: {{service: other/{HOST}, port: 1}}}}",), "in namespace other"),
        ((f"{{name: p, envoyExtAuthzHttp: {{{HTTP}, statusOnError: abc}}}}",), '"abc" is not a valid HTTP status'),
        ((f"{{name: p, envoyExtAuthzHttp: {{{HTTP}, pathPrefix: check}}}}",), '"check" is not a path'),
        ((f'{{name: p, envoyExtAuthzHttp: {{{HTTP}, headersToUpstreamOnAllow: ["*"]}}}}',), '"*" alone'),
        ((f"{{name: p, envoyExtAuthzHttp: {{{HTTP}, includeRequestBodyInCheck: {{}}}}}}",), "maxRequestBytes"),
        ((f'{{name: p, envoyExtAuthzHttp: {{{HTTP}, includeAdditionalHeadersInCheck: {{a: "%X%"}}}}}}',), "%X%"),
    ],
)
def test_who_cannot_be_asked_refuses_everywhere(providers: tuple[str, ...], why: str) -> None:
    found = asked(mesh(*providers) + authorization_policy(ASK))
    assert why in found[True].problem
    assert found[False].problem == found[True].problem


def test_one_workload_has_one_provider() -> None:
    both = mesh(*(f"{{name: {name}, envoyExtAuthzHttp: {{{HTTP}}}}}" for name in "pq"))
    text = both + authorization_policy(ASK, "a") + authorization_policy(ASK.replace("p}", "q}"), "b")
    assert "all policies of a workload must name the same provider, but they name p, q" in asked(text)[True].problem
    assert len(asked(text)[True].policies) == 2


def test_http_asks_about_requests_only_and_grpc_about_connections_too() -> None:
    (only,) = asked(mesh(f"{{name: p, envoyExtAuthzHttp: {{{HTTP}}}}}") + authorization_policy(ASK)).values()
    assert (only.grpc, only.timeout, only.error_status, only.cluster) == (False, 600.0, 403, f"outbound|8000||{HOST}")
    given = f"service: {HOST}, port: 9000, timeout: 1s, includeRequestBodyInCheck: {{maxRequestBytes: 5, packAsBytes: true}}"
    found = asked(mesh(f"{{name: p, envoyExtAuthzGrpc: {{{given}}}}}") + authorization_policy(ASK))
    assert {each.cluster for each in found.values()} == {f"outbound|9000||{HOST}"}
    assert (found[True].grpc, found[True].timeout, found[True].max_body_size, found[True].raw_body) == (
        True,
        1.0,
        5,
        True,
    )
    assert found[True].identity == found[False].identity == "spiffe://cluster.local/ns/default/sa/default"


def test_a_host_of_several_namespaces_needs_one() -> None:
    entry = dns_service("auth", "auth.example", namespace="%s")
    text = (
        mesh("{name: p, envoyExtAuthzHttp: {service: WHERE, port: 80}}")
        + entry % "a"
        + entry % "b"
        + authorization_policy(ASK)
    )
    assert "several namespaces (a, b)" in asked(text.replace("WHERE", "auth.example"))[True].problem
    assert asked(text.replace("WHERE", "b/auth.example"))[True].problem == ""


def test_a_gateway_reaches_whom_it_asks() -> None:
    text = http_gateway("web")
    provider = mesh(f"{{name: p, envoyExtAuthzHttp: {{{HTTP}}}}}")
    snapshot = compiled(provider + text + authorization_policy(ASK, namespace="istio-system"), GATEWAY)
    assert f"outbound|8000||{HOST}" in {each.name for each in snapshot.clusters}
    assert f"outbound|8000||{HOST}" in {each.cluster for each in snapshot.endpoints}


def test_the_settings_of_a_provider() -> None:
    body = "includeRequestBodyInCheck: {maxRequestBytes: 10, packAsBytes: true}"
    settings = f'{HTTP}, {body}, statusOnError: "503", includeRequestHeadersInCheck: [X-User]'
    found = asked(mesh(f"{{name: p, envoyExtAuthzHttp: {{{settings}}}}}") + authorization_policy(ASK))[True]
    assert (found.error_status, found.fail_open, found.partial_body, found.raw_body) == (503, False, False, False)
    assert [each.value for each in found.request_headers] == ["x-user"]


def test_only_the_named_provider_gets_only_the_custom_policies() -> None:
    body = "includeRequestBodyInCheck: {maxRequestBytes: 5}"
    providers = f"{{name: q, envoyExtAuthzHttp: {{{HTTP}}}}}", f"{{name: p, envoyExtAuthzGrpc: {{{HTTP}, {body}}}}}"
    custom = authorization_policy(ASK.replace("[{}]", "[{to: [{operation: {paths: [/a]}}]}]"))
    found = asked(mesh(*providers) + custom + authorization_policy("{rules: [{}]}", "other"))
    assert (found[True].problem, found[True].grpc, found[True].raw_body) == ("", True, False)
    # A connection has no path, so the rule selects all connections.
    assert [[bool(each.rules[0].operations) for each in found[http].policies] for http in (True, False)] == [
        [True],
        [False],
    ]


def test_a_policy_without_a_provider_refuses() -> None:
    assert asked(mesh() + authorization_policy("{action: CUSTOM, rules: [{}]}"))[True].problem


def test_the_old_name_of_the_request_headers() -> None:
    found = asked(
        mesh(f"{{name: p, envoyExtAuthzHttp: {{{HTTP}, includeHeadersInCheck: [a]}}}}") + authorization_policy(ASK)
    )[True]
    assert [each.value for each in found.request_headers] == ["a"]


def test_the_path_and_the_headers_of_a_check() -> None:
    settings = (
        f"{HTTP}, pathPrefix: /check, failOpen: true, clearRouteCache: true, includeAdditionalHeadersInCheck: {{a: b}}, "
        "headersToUpstreamOnAllow: [c], headersToDownstreamOnAllow: [d], headersToDownstreamOnDeny: [e]"
    )
    found = asked(mesh(f"{{name: p, envoyExtAuthzHttp: {{{settings}}}}}") + authorization_policy(ASK))[True]
    assert (found.host, found.path_prefix, found.fail_open, found.reroute) == (HOST, "/check", True, True)
    assert found.added_headers == (("a", "b"),)
    assert [each.value for each in (*found.upstream_headers, *found.allowed_headers, *found.denied_headers)] == [*"cde"]
