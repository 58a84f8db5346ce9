"""Matches that no request fulfils are found, and those that one can fulfil are not."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.authz_values import check_policy_values
from meshd.analysis.analyzers.meshd.routes.matches import impossible_http_route_matches, impossible_matches
from tests.support.builders.analyzers import findings, policy, service, virtual_service

TO = "route: [{destination: {host: a}}]"


def messages(match: str, *, hosts: str = "a", more: str = "", others: tuple[str, ...] = ()) -> list[str]:
    """What the analysis says about a rule with one match."""
    source = virtual_service(f"match: [{{{match}}}], {TO}", hosts=hosts, more=more)
    found = findings(impossible_matches, source, *others)
    assert {each.code for each in found} <= {"MD0014"}
    return [each.message for each in found]


@pytest.mark.parametrize(
    ("match", "remedy"),
    [
        ('uri: {exact: "/a b"}', 'write "/a%20b"'),
        ('uri: {prefix: "/a b"}', 'write "/a%20b"'),
        ('uri: {exact: "/é"}', 'write "/%C3%A9"'),
        ('uri: {exact: "/a\\tb"}', 'write "/a%09b"'),
        ('uri: {exact: "/a#b"}', 'do not send the "#"'),
        ("uri: {exact: /a/../b}", 'write "/b"'),
        ("uri: {exact: /%41}", 'write "/A"'),
        ('uri: {exact: ""}', 'write "/"'),
        ('uri: {regex: "/a b.*"}', 'write "%20"'),
        ('uri: {regex: "/é[0-9]+"}', 'write "%C3%A9"'),
        ("method: {exact: get}", "write GET"),
        ("method: {prefix: p}", "write POST or PUT"),
        ("method: {regex: get|post}", "write GET or POST"),
        ('method: {exact: ""}', "such as GET"),
        ("scheme: {exact: HTTPS}", "write https"),
        ("scheme: {exact: ws}", "the scheme is http or https"),
        ('authority: {exact: ""}', "leave out authority"),
        ('authority: {exact: "http://a"}', "not a host"),
        ("authority: {exact: a.example.com.}", "remove the dot"),
        ('headers: {x: {exact: " a"}}', 'write "a"'),
        ('headers: {x: {exact: "a\\nb"}}', "no line breaks"),
        ("headers: {x: {exact: a}}, withoutHeaders: {X: {}}", "withoutHeaders excludes"),
        ('queryParams: {q: {exact: "a b"}}', 'write "a%20b"'),
        ('queryParams: {"a=b": {exact: c}}', 'write "a%3Db"'),
        ("gateways: [other]", "not bound to this gateway"),
        ('headers: {"@request.auth.claims.sub": {exact: me}}', "only gateways can route by JWT claims"),
    ],
)
def test_a_match_that_nobody_fulfils(match: str, remedy: str) -> None:
    [message] = messages(match)
    assert remedy in message


@pytest.mark.fast_sample(8)
@pytest.mark.parametrize(
    "match",
    [
        "uri: {exact: /}",
        'uri: {prefix: ""}',
        "uri: {exact: /a%20b}",
        "uri: {prefix: /a/..}",
        "uri: {prefix: /a%}",
        "uri: {exact: //a}",
        'uri: {regex: "/a( b)?"}',
        'uri: {regex: "/a ?b"}',
        'uri: {regex: "/(a b|c)"}',
        "uri: {exact: /A%c3}, ignoreUriCase: true",
        "method: {exact: GET}",
        "method: {exact: PURGE}",
        'method: {regex: "(?i)get"}',
        'method: {regex: "\\\\w+"}',
        "scheme: {exact: https}",
        "authority: {exact: Reviews}",
        "authority: {exact: 'a:80'}",
        "headers: {X-Upper: {exact: a}}",
        'headers: {x: {exact: ""}}',
        "headers: {x: {exact: a}}, withoutHeaders: {x: {exact: b}}",
        'queryParams: {q: {exact: "a=b"}}',
        "gateways: [mesh]",
        "port: 81",
    ],
)
def test_a_match_that_some_request_fulfils(match: str) -> None:
    assert messages(match) == []


def test_ports_of_services() -> None:
    known = service("a", "{name: http, port: 80}, {name: more, port: 81}")
    assert messages("port: 81", others=(known,)) == []
    [message] = messages("port: 82", others=(known,))
    assert message == "no service of this VirtualService has port 82, only 80, 81, so this match has no effect"
    assert messages("port: 82", hosts="a, unknown", others=(known,)) == []
    sidecar = "apiVersion: networking.istio.io/v1\nkind: Sidecar\nmetadata: {name: s}\nspec: {egress: [{port: {number: 82, protocol: HTTP}, hosts: ['./*']}]}\n"
    assert messages("port: 82", others=(known, sidecar)) == []


GATEWAY = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: door}
spec: {servers: [{port: {number: 443, name: https, protocol: HTTPS}, hosts: ["*"], tls: {mode: PASSTHROUGH}}]}
"""


def test_ports_and_hosts_of_gateways() -> None:
    bound = "gateways: [door]"
    assert messages("port: 443", hosts="a.example.com", more=bound, others=(GATEWAY,)) == []
    [message] = messages("port: 80", hosts="a.example.com", more=bound, others=(GATEWAY,))
    assert "no gateway of this VirtualService has port 80, only 443" in message
    assert messages("port: 80", hosts="a.example.com", more=bound) == []
    [message] = messages("authority: {exact: b.example.com}", hosts="a.example.com", more=bound)
    assert "only gets requests for a.example.com" in message
    assert messages("authority: {exact: 'b.example.com:443'}", hosts="'*.example.com'", more=bound) == []


def test_tcp_and_tls_rules() -> None:
    known = service("a", "{name: tcp, port: 5432}")
    for kind, match in (("tcp", "port: 81"), ("tls", "port: 81, sniHosts: [a]")):
        source = virtual_service(f"match: [{{{match}}}], {TO}", kind=kind)
        [found] = findings(impossible_matches, source, known)
        assert "has port 81, only 5432" in found.message


def test_http_routes() -> None:
    source = """
    apiVersion: gateway.networking.k8s.io/v1
    kind: HTTPRoute
    metadata: {name: r}
    spec:
      rules:
      - matches: [{path: {type: Exact, value: "/a%41"}}, {path: {value: /a}, queryParams: [{name: q, value: "a b"}]}]
    """
    assert [each.origin.line for each in findings(impossible_http_route_matches, source)] == [7, 7]


def test_paths_of_policies() -> None:
    source = policy("AuthorizationPolicy", '{rules: [{to: [{operation: {paths: ["/a b*", "/ok"]}}]}]}')
    [found] = [each for each in findings(check_policy_values, source) if each.code == "MD0054"]
    assert 'write "/a%20b*"' in found.message
