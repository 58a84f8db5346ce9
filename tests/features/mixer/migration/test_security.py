"""Istio 1.4's roles and authentication policies, as what is let in afterwards."""

from __future__ import annotations

import pytest

from meshd.features.mixer.migration.results import ConversionEffect
from meshd.testing import Mesh
from tests.support.builders.configurations import converted, converted_yaml

pytestmark = pytest.mark.slow


ROLES = """
apiVersion: rbac.istio.io/v1alpha1
kind: ClusterRbacConfig
metadata: {name: default}
spec: {mode: ON_WITH_INCLUSION, inclusion: {%s}}
---
apiVersion: rbac.istio.io/v1alpha1
kind: ServiceRole
metadata: {name: viewer, namespace: default}
spec:
  rules:
  - services: ["*"]
    methods: [GET]
    constraints: [{key: "destination.labels[app]", values: [reviews, ratings]}]
---
apiVersion: rbac.istio.io/v1alpha1
kind: ServiceRoleBinding
metadata: {name: viewers, namespace: default}
spec:
  subjects: [{user: cluster.local/ns/default/sa/productpage}, {properties: {"request.headers[user]": anna}}]
  roleRef: {kind: ServiceRole, name: viewer}
"""


@pytest.mark.parametrize(
    ("where", "statuses"),
    [
        ("namespaces: [default]", [200, 403, 403, 200, 403]),
        ("services: [reviews.default.svc.cluster.local]", [200, 403, 403, 200, 200]),
        ("namespaces: [other]", [200, 200, 200, 200, 200]),
    ],
)
async def test_roles(mesh: Mesh, where: str, statuses: list[int]) -> None:
    for name in ("productpage", "reviews", "ratings", "details"):
        mesh.service(name)
    conversion = converted(ROLES % where)
    assert conversion.exact, conversion.notes
    assert "&id" not in converted_yaml(conversion)
    if conversion.documents:
        await mesh.apply(converted_yaml(conversion))
    calls = [
        ("productpage", "GET http://reviews/", {}),
        ("productpage", "POST http://reviews/", {}),
        ("ratings", "GET http://reviews/", {}),
        ("ratings", "GET http://reviews/", {"user": "anna"}),
        ("productpage", "GET http://details/", {}),
    ]
    assert [(await mesh.call(who, line, headers=headers)).status for who, line, headers in calls] == statuses


AUTHENTICATION = """
apiVersion: authentication.istio.io/v1alpha1
kind: MeshPolicy
metadata: {name: default}
spec: {peers: [{mtls: {}}]}
---
apiVersion: authentication.istio.io/v1alpha1
kind: Policy
metadata: {name: reviews}
spec:
  targets: [{name: reviews}]
  peers: [{mtls: {mode: PERMISSIVE}}]
  origins: [{jwt: {issuer: "https://issuer.example", jwks: '{"keys": []}', triggerRules: [{includedPaths: [{prefix: /my}]}]}}]
"""


async def test_authentication(mesh: Mesh) -> None:
    for name in ("productpage", "reviews", "ratings"):
        mesh.service(name)
    conversion = converted(AUTHENTICATION)
    assert {remark.effect for remark in conversion.notes} == {ConversionEffect.DIFFERS}
    await mesh.apply(converted_yaml(conversion))
    assert (await mesh.call("productpage", "GET http://reviews/")).status == 200
    assert (await mesh.call("productpage", "GET http://reviews/my/page")).status == 403
    modes = {each["metadata"]["name"]: each["spec"] for each in conversion.documents if each["kind"][:4] == "Peer"}
    assert modes["default"] == {"mtls": {"mode": "STRICT"}}
    assert modes["reviews"]["mtls"] == {"mode": "PERMISSIVE"}


@pytest.mark.parametrize(
    ("before", "after", "why"),
    [
        ("methods: [GET]", "methods: [GET], grpc: yes", "does not support grpc"),
        ("name: viewer}", "name: nobody}", "its role does not exist"),
        ("{kind: ServiceRole, name: viewer}", "viewer", "its role does not exist"),
        ("{namespaces: [default]}", "[default]", "does not match the definition"),
        ('"*"', '"rev*"', "by a pattern"),
        ("subjects: [{user", "subjects: [7, {user", "does not match the definition"),
    ],
)
def test_what_is_lost_is_told(before: str, after: str, why: str) -> None:
    text = (
        (ROLES % "namespaces: [default]")
        .replace(before, after)
        .replace("methods: [GET], grpc", "methods: [GET]\n    grpc")
    )
    conversion = converted(text)
    lost = [remark.message for remark in conversion.notes if remark.effect is ConversionEffect.LOST]
    assert len(lost) == 1
    assert why in lost[0]


@pytest.mark.parametrize(("mode", "refuses"), [("ON", True), ("'ON'", True), ("OFF", False), ("'OFF'", False)])
def test_on_without_quotes_is_no_off(mode: str, refuses: bool) -> None:
    """To YAML it is a yes; taken for another word it would leave everybody in."""
    conversion = converted(ROLES.replace("{mode: ON_WITH_INCLUSION, inclusion: {%s}}", f"{{mode: {mode}}}"))
    assert ("roles-only" in converted_yaml(conversion)) is refuses


def test_a_mode_that_nobody_knows_is_lost() -> None:
    conversion = converted(ROLES.replace("ON_WITH_INCLUSION", "INCLUDE") % "namespaces: [default]")
    assert any("'INCLUDE' is not a valid mode" in remark.message for remark in conversion.notes)
    assert not conversion.exact
