"""Values of AuthorizationPolicies that match nothing or are got around."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.authz_values import (
    NORMALIZATION_ORDER,
    UNNORMALIZED_PATTERNS,
    check_policy_values,
)
from meshd.config.kinds.mesh.config import NormalizationType
from meshd.net.http.paths import normalizer
from tests.support.builders.analyzers import codes, lines, policy
from tests.support.builders.resources import mesh_config


def operation(fields: str, action: str = "ALLOW") -> str:
    return policy("AuthorizationPolicy", f"{{action: {action}, rules: [{{to: [{{operation: {{{fields}}}}}]}}]}}")


def mesh(mode: str) -> str:
    return mesh_config(f"pathNormalization: {{normalization: {mode}}}")


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ("methods: [get]", 'write "GET"'),
        ("paths: [admin]", 'write "/admin"'),
        ("paths: ['/a?b=c']", "paths exclude the query string"),
        (r"paths: ['/a\b']", "proxies replace backslashes with slashes"),
        ("paths: ['/a/../b']", "proxies resolve dot segments"),
        ("paths: ['/%61']", "proxies decode"),
        ("hosts: ['http://a']", "without a scheme and a path"),
        ("ports: ['80'], notPorts: ['80', '81']", "notPorts excludes all values of ports"),
        ("methods: [GET], notMethods: ['*']", "notMethods excludes all values of methods"),
    ],
)
def test_values_that_match_nothing(fields: str, why: str) -> None:
    found = lines(check_policy_values, operation(fields))
    assert [line[:8] for line in found] == ["MD0054 4"]
    assert why in found[0]


@pytest.mark.parametrize(
    ("rule", "why"),
    [
        ("{from: [{source: {principals: [default]}}]}", "is not a possible principal of a caller"),
        ("{from: [{source: {principals: [ns/default/sa/a]}}]}", "is not a possible principal of a caller"),
        (
            "{from: [{source: {namespaces: [a], notNamespaces: [a]}}]}",
            "notNamespaces excludes all values of namespaces",
        ),
        ("{when: [{key: source.ip, values: [10.0.0.1], notValues: [10.0.0.1]}]}", "all values of source.ip"),
    ],
)
def test_rules_that_match_nothing(rule: str, why: str) -> None:
    [line] = lines(check_policy_values, policy("AuthorizationPolicy", f"{{rules: [{rule}]}}"))
    assert line.startswith("MD0054 4:")
    assert why in line


@pytest.mark.parametrize(
    "fields",
    [
        "methods: [GET, '*'], paths: [/a, /b*, '*.html', '*', '/a/{*}/b', '/%2F'], hosts: [a, 'b:*'], ports: ['80']",
        "ports: ['80', '81'], notPorts: ['80']",
        "paths: ['//a']",
    ],
)
def test_values_that_match(fields: str) -> None:
    assert codes(check_policy_values, operation(fields)) == []


def test_principals_that_match() -> None:
    rule = "{from: [{source: {principals: [cluster.local/ns/a/sa/b, '*/sa/b', td.example/other]}}]}"
    assert codes(check_policy_values, policy("AuthorizationPolicy", f"{{rules: [{rule}]}}")) == []


@pytest.mark.parametrize(
    ("fields", "action"),
    [
        ("paths: [/admin]", "DENY"),
        ("notPaths: [/admin*]", "ALLOW"),
        ("methods: [post]", "DENY"),
        ("notMethods: [post]", "ALLOW"),
    ],
)
def test_a_denied_value_needs_no_other_spellings(fields: str, action: str) -> None:
    assert codes(check_policy_values, operation(fields, action)) == []


def test_a_host_without_its_port() -> None:
    [line] = lines(check_policy_values, operation("hosts: [a.example]", "DENY"))
    assert line.startswith("MD0056 4:")
    assert 'in Istio, requests with "Host: a.example:80" and "Host: a.example." bypass this rule' in line
    assert 'add "a.example:*" and "a.example."' in line
    [line] = lines(check_policy_values, operation("notHosts: ['*.example']"))
    assert '"Host: x.example:80"' in line


@pytest.mark.parametrize(
    ("fields", "action"),
    [
        ("hosts: [a.example]", "ALLOW"),
        ("hosts: [a.example, 'a.example:*']", "DENY"),
        ("hosts: ['a.example*']", "DENY"),
        ("hosts: ['a.example:8080']", "DENY"),
    ],
)
def test_hosts_with_their_ports(fields: str, action: str) -> None:
    assert codes(check_policy_values, operation(fields, action)) == []


@pytest.mark.parametrize("mode", NORMALIZATION_ORDER)
def test_the_patterns_are_what_the_proxies_normalize(mode: NormalizationType) -> None:
    """The table says the same as the code that normalises."""
    normalize = normalizer(mode.value)
    for text in (
        "/a/../b",
        "/a/./b",
        "/a/..",
        r"/a\b",
        "/%61",
        "/%2D",
        "/%7E",
        "/a//b",
        "/a%2fb",
        "/a%5Cb",
        "/%20",
        "/a.b",
    ):
        changed = any(
            NORMALIZATION_ORDER.index(mode) >= NORMALIZATION_ORDER.index(since) and each.search(text)
            for each, since, _ in UNNORMALIZED_PATTERNS
        )
        assert changed is (normalize(text.encode()) != text.encode()), text
