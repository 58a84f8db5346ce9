"""Validation of AuthorizationPolicies, PeerAuthentications and RequestAuthentications."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document


def policy(spec: str, metadata: str = "") -> list[str]:
    return problem_lines(document("AuthorizationPolicy", spec, metadata=metadata))


def rule(inner: str) -> list[str]:
    return policy(f"{{rules: [{{{inner}}}]}}")


@pytest.mark.parametrize(
    "spec",
    [
        "{}",
        "{rules: []}",
        "{action: DENY, rules: [{}]}",
        "{targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: x}]}",
        "{rules: [{from: [{source: {principals: ['*/sa/x', a/b], namespaces: [prod]}}]}]}",
        "{rules: [{from: [{source: {serviceAccounts: [prod/x, z]}}]}]}",
        "{rules: [{to: [{operation: {methods: [GET], paths: ['/a*', '*.html', '*', '/a/{*}/b/{**}'], ports: ['80']}}]}]}",
        "{rules: [{when: [{key: 'request.headers[x]', values: [a]}, {key: source.ip, notValues: [10.0.0.0/8]}]}]}",
        "{rules: [{when: [{key: 'request.headers[:path]', values: ['*token=a']}]}]}",
    ],
)
def test_good_policies(spec: str) -> None:
    assert policy(spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("{action: DENY}", "DENY without rules never applies"),
        ("{action: CUSTOM, rules: [{}]}", "CUSTOM needs provider.name"),
        ("{provider: {name: x}}", "a provider needs action CUSTOM"),
        ("{targetRefs: [{kind: Pod, name: x}]}", '"Pod" is not one of Gateway'),
        ("{selector: {}, targetRefs: [{kind: Gateway, name: x}]}", "only one of targetRefs or selector"),
    ],
)
def test_bad_policies(spec: str, message: str) -> None:
    assert any(message in line for line in policy(spec)), policy(spec)


@pytest.mark.parametrize(
    ("inner", "message"),
    [
        ("from: []", "from is empty: remove it to match everything"),
        ("to: []", "to is empty"),
        ("from: [{}]", "from[0]: source is missing"),
        ("from: [{source: {}}]", "the source is empty"),
        ("to: [{}]", "operation is missing"),
        ("to: [{operation: {}}]", "the operation is empty"),
        ("from: [{source: {principals: ['']}}]", "principals[0]: the value is empty"),
        ("from: [{source: {ipBlocks: [x]}}]", '"x" is not an IP address'),
        ("from: [{source: {serviceAccounts: [a/b/c]}}]", '"a/b/c" is not a service account'),
        ("from: [{source: {serviceAccounts: ['a/*']}}]", "is not a service account"),
        (
            "from: [{source: {serviceAccounts: [a], namespaces: [b]}}]",
            "serviceAccounts already identify the caller",
        ),
        (
            f"from: [{{source: {{serviceAccounts: [{', '.join('a' * 17)}]}}}}]",
            "there are 17 service accounts, but the limit is 16",
        ),
        (
            "from: [{source: {principals: ['spiffe://a/ns/b/sa/c']}}]",
            "write principals without spiffe://, because Istio does not match them",
        ),
        (
            "from: [{source: {principals: ['a*b']}}]",
            'warning MD0005 spec.rules[0].from[0].source.principals[0]: in "a*b" a "*" is a wildcard only',
        ),
        ("to: [{operation: {ports: [http]}}]", '"http" is not a port'),
        ("to: [{operation: {ports: [80]}}]", "expected text, found the number 80; put it in quotes"),
        ("to: [{operation: {paths: ['/a/{x}']}}]", 'error spec.rules[0].to[0].operation.paths[0]: "/a/{x}" has braces'),
        ("to: [{operation: {paths: ['/a b/{*}']}}]", "write other characters as %XX"),
        ("to: [{operation: {paths: ['/{*}/{x}']}}]", "is not a path template"),
        ("to: [{operation: {paths: ['/{**}/{*}']}}]", "{**} must be the last operator"),
        ("to: [{operation: {paths: ['/a{*}']}}]", "{*} and {**} must be whole segments"),
        ("to: [{operation: {paths: ['/a//{*}']}}]", "it has an empty segment"),
        ("to: [{operation: {paths: ['/{*}/*']}}]", 'no other "*" or braces'),
        ("when: [{key: source.ip}]", "set values or notValues"),
        ("when: [{key: source.ip, values: [x]}]", '"x" is not an IP address'),
        ("when: [{key: destination.port, values: ['65536']}]", '"65536" is not a port'),
        (
            "when: [{key: source.color, values: [x]}]",
            '"source.color" is not an attribute of a request',
        ),
        (
            "when: [{key: 'request.headers[]', values: [x]}]",
            "is not an attribute of a request",
        ),
        (
            "when: [{key: 'request.headers[bad name]', values: [x]}]",
            'warning MD0005 spec.rules[0].when[0].key: requests cannot have a header with the name "',
        ),
        ("when: [{key: source.ip, values: ['']}]", "the value is empty"),
    ],
)
def test_bad_rules(inner: str, message: str) -> None:
    assert any(message in line for line in rule(inner)), rule(inner)


def test_dry_run() -> None:
    annotation = "annotations: {istio.io/dry-run: 'VALUE'}"
    assert policy("{}", annotation.replace("VALUE", "false")) == []
    assert policy("{}", annotation.replace("VALUE", "true")) == []
    assert policy("{action: AUDIT, rules: [{}]}") == []
    assert policy("{}", annotation.replace("VALUE", "maybe"))[0].startswith("error metadata.annotations")


@pytest.mark.parametrize(
    "source",
    [
        *("namespaces: [a]", "notNamespaces: [a]", "principals: [a]", "notPrincipals: [a]"),
        *("requestPrincipals: [a]", "notRequestPrincipals: [a]", "serviceAccounts: [a]"),
    ],
)
def test_what_a_provider_cannot_be_asked(source: str) -> None:
    found = policy(f"{{action: CUSTOM, provider: {{name: a}}, rules: [{{from: [{{source: {{{source}}}}}]}}]}}")
    assert any("is not supported with action CUSTOM" in line for line in found), found


@pytest.mark.parametrize("key", ["source.namespace", "source.principal", "request.auth.principal"])
def test_conditions_a_provider_cannot_be_asked(key: str) -> None:
    found = policy(f"{{action: CUSTOM, provider: {{name: a}}, rules: [{{when: [{{key: {key}, values: [a]}}]}}]}}")
    assert any(f"{key} is not supported with action CUSTOM" in line for line in found), found


SELECTOR = "selector: {matchLabels: {a: b}}"
KEY = '{"kty": "RSA", "n": "a", "e": "AQAB"}'


def of(kind: str, spec: str, metadata: str = "") -> list[str]:
    found = problem_lines(document(kind, f"{{{spec}}}", metadata=metadata))
    return [line for line in found if "MD0002" not in line and "MD0003" not in line]


def authn_rule(fields: str) -> list[str]:
    return of("RequestAuthentication", f"jwtRules: [{{{fields}}}]")


@pytest.mark.parametrize(
    "fields",
    [
        "issuer: a.b",
        "issuer: '', jwksUri: 'https://a.b/c'",
        f"issuer: a.b, jwks: '{KEY}'",
        f"issuer: a.b, jwks: '{{\"keys\": [{KEY}]}}'",
        (
            "issuer: a, fromHeaders: [{name: a, prefix: b}], fromParams: [a], fromCookies: [b], timeout: 5s,"
            " outputClaimToHeaders: [{header: x-a, claim: b.c}], audiences: [a], spaceDelimitedClaims: [scope]"
        ),
    ],
)
def test_good_rules(fields: str) -> None:
    assert authn_rule(fields) == []


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ("", "the issuer is missing"),
        ("issuer: a, jwksUri: 'ftp://a'", "its scheme must be http:// or https://"),
        ("issuer: a, jwksUri: 'https://a:b'", "is not a valid URL for keys"),
        ("issuer: a, jwksUri: 'https://a b/c'", "its host has a space"),
        ("issuer: a, jwksUri: 'http://a'", "warning MD0005 spec.jwtRules[0].jwksUri"),
        (f"issuer: a, jwksUri: 'https://{'a' * 2048}'", "longer than 2048"),
        (f"issuer: a, jwksUri: 'https://a', jwks: '{KEY}'", "only one of jwks or jwksUri"),
        ("issuer: a, jwks: x", "it is not JSON"),
        ("issuer: a, jwks: '[]'", 'it has no list "keys"'),
        ("issuer: a, jwks: '{\"keys\": [{}]}'", 'a key has no "kty"'),
        (f"issuer: a, jwks: '{'[' * 5000}'", "jwks"),
        ('issuer: a, jwks: \'{"kty": "oct", "k": "x"}\'', "write only public keys here"),
        ("issuer: a, audiences: ['']", "audiences[0]: the value is empty"),
        ("issuer: a, fromParams: ['']", "fromParams[0]: the value is empty"),
        ("issuer: a, fromCookies: ['']", "fromCookies[0]: the value is empty"),
        ("issuer: a, fromHeaders: [{name: ''}]", "the header name is empty"),
        ("issuer: a, outputClaimToHeaders: [{header: 'a%', claim: b}]", '"a%" is not a valid header name'),
        ("issuer: a, outputClaimToHeaders: [{header: a, claim: ''}]", "the claim name is empty"),
        ("issuer: a, timeout: 0s", "0s is too short"),
        (f"issuer: a, spaceDelimitedClaims: [{', '.join(['a'] * 65)}]", "more than 64 claims"),
    ],
)
def test_bad_rules_of_authn(fields: str, message: str) -> None:
    assert any(message in line for line in authn_rule(fields)), authn_rule(fields)


def test_only_authorization_is_tried() -> None:
    found = of("RequestAuthentication", "", "annotations: {istio.io/dry-run: 'true'}")
    assert found == [
        (
            'error metadata.annotations["istio.io/dry-run"]: '
            "only an AuthorizationPolicy supports dry run: remove istio.io/dry-run"
        )
    ]


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("portLevelMtls: {80: {mode: STRICT}}", "portLevelMtls needs a selector"),
        (f"{SELECTOR}, portLevelMtls: {{}}", "portLevelMtls is empty"),
        (f"{SELECTOR}, portLevelMtls: {{0: {{}}}}", '"0" is not a port'),
        (f"{SELECTOR}, portLevelMtls: {{http: {{}}}}", '"http" is not a port'),
        ("selector: {}", "warning spec.selector"),
    ],
)
def test_bad_peer_authentication(spec: str, message: str) -> None:
    assert any(message in line for line in of("PeerAuthentication", spec)), of("PeerAuthentication", spec)


def test_good_peer_authentication() -> None:
    for spec in ("", "mtls: {mode: STRICT}", f"{SELECTOR}, portLevelMtls: {{80: {{mode: DISABLE}}}}"):
        assert of("PeerAuthentication", spec) == []


def test_required_tokens_in_the_same_place() -> None:
    def found(*rules: str) -> list[str]:
        spec = f"{{jwtRules: [{', '.join(f'{{issuer: i.{number}, {authn_rule}}}' for number, authn_rule in enumerate(rules))}]}}"
        return [each.split(":")[0] for each in problem_lines(document("RequestAuthentication", spec))]

    required, elsewhere = "presence: REQUIRED", "fromHeaders: [{name: X-Scope}]"
    assert found(required) == []
    assert found("presence: OPTIONAL", "audiences: [a]") == []
    assert found(required, elsewhere) == []
    assert found(required, f"{required}, {elsewhere}") == []
    warned = "warning MD0005 spec.jwtRules"
    assert found(required, "presence: OPTIONAL") == [f"{warned}[1]"]
    assert found(required, required) == [f"{warned}[0]", f"{warned}[1]"]
    assert found(required, "fromParams: [access_token, other]") == []


@pytest.mark.parametrize(
    ("action", "value", "message"),
    [
        ("DENY", 'Bearer realm=\\"a\\"', None),
        ("ALLOW", "Bearer", "only a policy with action DENY"),
        ("DENY", "Bearer a\\r\\nset-cookie: b", "write one line"),
        ("DENY", "", "write one line"),
        ("DENY", f"Bearer {'a' * 2048}", "at most 2048"),
    ],
    ids=["valid", "allow", "two lines", "empty", "long"],
)
def test_www_authenticate(action: str, value: str, message: str | None) -> None:
    text = document("AuthorizationPolicy", f"{{action: {action}, rules: [{{}}]}}")
    annotations = f'metadata: {{annotations: {{meshd.dev/www-authenticate: "{value}"}}, '
    lines = problem_lines(text.replace("metadata: {", annotations))
    assert [message in each for each in lines] == ([True] if message else [])
