"""RequestAuthentications: which rules hold, what becomes of them, and how principals are compared."""

from __future__ import annotations

import json

import pytest

from meshd.config.compiler.policies.authn import OwnIssuer, compile_tokens, principal_match, rules_for
from meshd.config.kinds.security import JWTRule
from meshd.config.model.mesh import Mesh
from meshd.protocol.snapshot.claims import principal
from meshd.protocol.snapshot.filters import TokenRule
from meshd.protocol.snapshot.matching import match_string
from tests.config.model.documents import documents

TEXT = """
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: all, namespace: default}
spec:
  jwtRules:
  - issuer: you
    audiences: [a]
    jwks: '{"keys": [{"kty": "EC", "x": "1", "d": "secret"}, {"kty": "oct", "k": "secret"}]}'
    fromHeaders: [{name: X-Jwt, prefix: "T "}]
    fromParams: [p]
    fromCookies: [c]
    outputPayloadToHeader: x-p
    outputClaimToHeaders: [{header: x-c, claim: a.b}]
    forwardOriginalToken: true
    timeout: 2s
    spaceDelimitedClaims: [mine]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: one, namespace: default}
spec: {selector: {matchLabels: {app: web}}, jwtRules: [{issuer: me, jwksUri: "https://me/keys"}]}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: elsewhere, namespace: other}
spec: {jwtRules: [{issuer: them}]}
"""

OWN = OwnIssuer.of("cluster.local", '{"keys": [{"kty": "EC", "x": "ours"}]}')


def test_every_field_and_no_secret() -> None:
    policies = Mesh.of(documents(TEXT)).request_authentications
    assert rules_for(policies, "third", (), "istio-system") == ()
    assert compile_tokens((), OWN, reroute=True) is None
    found = compile_tokens(rules_for(policies, "default", (("app", "web"),), "istio-system"), OWN, reroute=True)
    assert found is not None
    assert found.reroute
    me, you = found.rules
    assert me == TokenRule("me", keys_url="https://me/keys", lists=("permission", "scope"))
    assert json.loads(you.keys) == {"keys": [{"kty": "EC", "x": "1"}]}
    assert you == TokenRule(
        "you",
        ("a",),
        keys=you.keys,
        timeout=2.0,
        headers=(("x-jwt", "T "),),
        parameters=("p",),
        cookies=("c",),
        keep=True,
        payload_header="x-p",
        claim_headers=(("x-c", "a.b"),),
        lists=("mine", "permission", "scope"),
    )


@pytest.mark.parametrize(
    ("written", "issuer", "subject", "expected"),
    [
        ("*", "me", "anna", True),
        ("*", "me", "", False),
        ("https://me/anna", "https://me", "anna", True),
        ("https://me/anna", "https:/", "me/anna", False),
        ("https://me/*", "https://me", "any/thing", True),
        ("https://me/*", "https://me/evil", "anna", False),
        ("https://me/an*", "https://me", "anna", True),
        ("https://me/an*", "https://me", "eve", False),
        ("*/anna", "https://me", "anna", True),
        ("*/anna", "https://me", "x/anna", False),
        ("*.org/anna", "https://me.org", "anna", True),
        ("*na", "me", "anna", True),
        ("m*", "me", "anna", True),
        ("m*", "you", "anna", False),
    ],
)
def test_principals(written: str, issuer: str, subject: str, *, expected: bool) -> None:
    found = principal({"iss": issuer, "sub": subject})
    assert any(match_string(principal_match(written), each) for each in found) is expected


def test_nobody_names_the_keys_of_the_meshs_own_tokens() -> None:
    own, other = "spiffe://cluster.local", "spiffe://partner.example"
    rules = (
        JWTRule(issuer=own),
        JWTRule(issuer=other),
        JWTRule(issuer=own, jwksUri="https://x/keys"),
        JWTRule(issuer=own, jwks="{}"),
    )
    found = compile_tokens(rules, OWN, reroute=False)
    assert found is not None
    assert [each.keys for each in found.rules] == ['{"keys":[{"kty":"EC","x":"ours"}]}', "", "", '{"keys":[{}]}']
