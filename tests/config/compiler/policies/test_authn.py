"""PeerAuthentications and RequestAuthentications."""

from __future__ import annotations

import json

import pytest

from meshd.config.compiler.policies.authn import (
    EffectiveMtlsMode,
    MeshIssuer,
    compile_tokens,
    effective_mtls_mode,
    mode_at,
    peer_authentications_for,
    ports_with_mode,
    rules_for,
)
from meshd.config.compiler.policies.authz import principal_match
from meshd.config.kinds.security import JWTRule
from meshd.config.model.mesh import Mesh
from meshd.protocol.messages.docker import ALL_PERMISSIVE, MAX_PERMISSIVE_PORTS, permissive_label
from meshd.protocol.snapshot.claims import principal
from meshd.protocol.snapshot.filters import TokenRule
from meshd.protocol.snapshot.matching import compile_string
from tests.config.compiler.cases import WEB_SIDECAR
from tests.support.builders.ambient import SETTING
from tests.support.builders.ambient import namespace as ambient_namespace
from tests.support.builders.compiled import MESH_TCP, compiled, selected_chain
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource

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
"""
FOR_WEB = '{selector: {matchLabels: {app: web}}, jwtRules: [{issuer: me, jwksUri: "https://me/keys"}]}'
TEXT += resource("RequestAuthentication", "one", FOR_WEB)
TEXT += resource("RequestAuthentication", "elsewhere", "{jwtRules: [{issuer: them}]}", namespace="other")

OWN = MeshIssuer.of("cluster.local", '{"keys": [{"kty": "EC", "x": "ours"}]}')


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
        ("*/an*", "*", "anna", False),
    ],
)
def test_principals(written: str, issuer: str, subject: str, *, expected: bool) -> None:
    found = principal({"iss": issuer, "sub": subject})
    assert any(compile_string(principal_match(written))(each) for each in found) is expected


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


@pytest.mark.parametrize("jwks", ["[", '{"keys": 1}', '{"keys": [1]}'])
def test_an_invalid_key_set_is_empty(jwks: str) -> None:
    assert compile_tokens((JWTRule(issuer="me", jwks=jwks),), OWN, reroute=False).rules[0].keys == '{"keys":[]}'


LABELS = (("app", "web"),)


def policy(name: str, spec: str, namespace: str = "default", stamp: str = "2020-01-01T00:00:00Z") -> str:
    return resource("PeerAuthentication", name, spec, namespace=namespace, creationTimestamp=f'"{stamp}"')


def mode(text: str, port: int = 80, namespace: str = "default") -> str:
    policies = peer_authentications_for(Mesh.of(documents(text)).peer_authentications, namespace)
    return mode_at(policies, namespace, LABELS, port).value


ROOT = "istio-system"
WEB = "selector: {matchLabels: {app: web}}"


def test_the_default_is_permissive() -> None:
    assert mode("") == "PERMISSIVE"
    assert mode(policy("p", "{}")) == "PERMISSIVE"


def test_scopes() -> None:
    mesh = policy("m", "{mtls: {mode: STRICT}}", ROOT)
    namespace = policy("ns", "{mtls: {mode: DISABLE}}")
    workload = policy("w", f"{{{WEB}, mtls: {{mode: PERMISSIVE}}}}")
    assert mode(mesh) == "STRICT"
    assert mode(mesh + namespace) == "DISABLE"
    assert mode(mesh + namespace + workload) == "PERMISSIVE"
    assert mode(mesh + namespace, namespace="other") == "STRICT"
    assert mode(policy("old", "{mtls: {mode: DISABLE}}", "other", "2019-01-01T00:00:00Z") + mesh) == "STRICT"
    assert mode(mesh, namespace=ROOT) == "STRICT"


def test_unset_takes_the_scope_above() -> None:
    mesh = policy("m", "{mtls: {mode: STRICT}}", ROOT)
    assert mode(mesh + policy("ns", "{mtls: {mode: UNSET}}")) == "STRICT"
    assert mode(mesh + policy("w", f"{{{WEB}}}")) == "STRICT"


def test_the_oldest_of_a_scope_counts() -> None:
    young = policy("a", "{mtls: {mode: STRICT}}", stamp="2022-01-01T00:00:00Z")
    assert mode(young + policy("b", "{mtls: {mode: DISABLE}}")) == "DISABLE"


def test_ports_count_with_a_selector_only() -> None:
    ports = "portLevelMtls: {'80': {mode: DISABLE}, '81': {mode: UNSET}, x: {mode: STRICT}, ²: {}}"
    workload = policy("w", f"{{{WEB}, mtls: {{mode: STRICT}}, {ports}}}")
    assert [mode(workload, port) for port in (80, 81, 82)] == ["DISABLE", "STRICT", "STRICT"]
    policies = peer_authentications_for(Mesh.of(documents(workload)).peer_authentications, "default")
    assert ports_with_mode(policies, "default", LABELS) == (80, 81)
    assert ports_with_mode(policies, "default", (("app", "other"),)) == ()


def test_a_selector_that_does_not_match_and_one_in_the_root_namespace_are_nothing() -> None:
    assert mode(policy("w", "{selector: {matchLabels: {app: other}}, mtls: {mode: STRICT}}")) == "PERMISSIVE"
    assert mode(policy("w", f"{{{WEB}, mtls: {{mode: STRICT}}}}", ROOT)) == "PERMISSIVE"
    assert mode(policy("w", f"{{{WEB}, mtls: {{mode: STRICT}}}}", ROOT), namespace=ROOT) == "PERMISSIVE"


@pytest.mark.parametrize(
    "modes",
    [
        "mtls: {mode: DISABLE}, portLevelMtls: {'70': {mode: STRICT}}",
        "portLevelMtls: {'70': {mode: STRICT}, '90': {mode: DISABLE}}",
    ],
)
def test_ambient_mode_replaces_only_disable(modes: str) -> None:
    text = SETTING + ambient_namespace({"istio.io/dataplane-mode": "ambient"}) + policy("w", f"{{{WEB}, {modes}}}")
    snapshot = compiled(text, WEB_SIDECAR)
    assert selected_chain(snapshot, 90, tls=True, protocols=MESH_TCP).startswith("mtls")
    assert [bool(selected_chain(snapshot, each, tls=False)) for each in (70, 90)] == [False, True]


def test_who_decided() -> None:
    text = (
        policy("m", "{mtls: {mode: STRICT}}", ROOT)
        + policy("ns", "{mtls: {mode: UNSET}}")
        + policy("w", f"{{{WEB}, portLevelMtls: {{'80': {{mode: DISABLE}}, '81': {{mode: UNSET}}}}}}")
    )
    policies = peer_authentications_for(Mesh.of(documents(text)).peer_authentications, "default")

    def decided(port: int, known: tuple[tuple[str, str], ...] = LABELS) -> tuple[str, str, str]:
        found = effective_mtls_mode(policies, "default", known, port)
        return found.mode.value, str(found.policy), found.path

    by_mesh = ("STRICT", "PeerAuthentication istio-system/m", "spec.mtls.mode")
    assert decided(80) == ("DISABLE", "PeerAuthentication default/w", 'spec.portLevelMtls["80"].mode')
    assert decided(81) == decided(82) == decided(80, ()) == by_mesh
    assert effective_mtls_mode((), "default", LABELS, 80) == EffectiveMtlsMode()


def test_a_key_keeps_its_restrictions_and_loses_its_private_part() -> None:
    public = dict.fromkeys(("kty", "kid", "alg", "use", "key_ops", "n", "e"), "a")
    rule = JWTRule(issuer="me", jwks=json.dumps({"keys": [public | {"d": "private"}]}))
    assert json.loads(compile_tokens((rule,), OWN, reroute=False).rules[0].keys) == {"keys": [public]}


@pytest.mark.parametrize(("mode", "expected"), [("STRICT", "PERMISSIVE"), ("DISABLE", "DISABLE")])
def test_the_label_of_a_container_replaces_strict_unless_the_policy_names_the_port(mode, expected):
    text = f"""
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {{name: a, namespace: shop}}
spec: {{selector: {{matchLabels: {{a: b}}}}, mtls: {{mode: {mode}}}, portLevelMtls: {{81: {{mode: STRICT}}}}}}
"""
    policies = peer_authentications_for(Mesh.of(documents(text)).peer_authentications, "shop")
    labels = (("a", "b"), permissive_label(range(80, 82)), (permissive_label(range(82, 83))[0], "false"))
    assert [mode_at(policies, "shop", labels, port).value for port in (80, 81, 82, 0)] == [
        expected,
        "STRICT",
        mode,
        mode,
    ]
    assert ports_with_mode(policies, "shop", labels) == (80, 81)
    assert [mode_at(policies, "shop", (*labels, ALL_PERMISSIVE), port).value for port in (0, 81)] == [
        expected,
        "STRICT",
    ]
    assert ports_with_mode((), "shop", (permissive_label(range(99999)),)) == (*range(1, MAX_PERMISSIVE_PORTS + 1),)
