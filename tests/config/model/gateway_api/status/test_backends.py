"""The status of BackendTLSPolicies for the Gateways whose routes lead to their Services."""

from __future__ import annotations

import pytest

from meshd.config.model.gateway_api.status.conditions import ResourceStatus
from meshd.config.model.gateway_api.status.evaluation import resource_statuses
from meshd.config.model.mesh import Mesh
from tests.config.model.documents import documents
from tests.config.model.gateway_api.status.test_evaluation import CLASS, DOOR, SERVICE, route, words

AUTHORITY = """
apiVersion: v1
kind: ConfigMap
metadata: {name: roots}
data: {ca.crt: "-----BEGIN CERTIFICATE-----"}
---
"""
OK = {"Accepted": "True Accepted", "ResolvedRefs": "True ResolvedRefs"}


def policy(
    name: str = "tls", target: str = "kind: Service, name: web", authority: str = "ConfigMap, name: roots"
) -> str:
    return f"""
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {{name: {name}, generation: 4}}
spec:
  targetRefs: [{{group: "", {target}}}]
  validation: {{hostname: web.example.com, caCertificateRefs: [{{group: "", kind: {authority}}}]}}
---
"""


def statuses(*policies: str, rest: str = SERVICE) -> dict[str, ResourceStatus]:
    found = documents(CLASS + DOOR + AUTHORITY + rest + route() + "".join(policies))
    made = resource_statuses(found, Mesh.of(found), {})
    return {each.document.name: each for each in made if each.document.kind == "BackendTLSPolicy"}


@pytest.mark.parametrize(
    ("authority", "expected"),
    [
        ("ConfigMap, name: roots", OK),
        (
            "ConfigMap, name: nobody",
            {"Accepted": "False NoValidCACertificate", "ResolvedRefs": "False InvalidCACertificateRef"},
        ),
        ("Secret, name: roots", {"Accepted": "False NoValidCACertificate", "ResolvedRefs": "False InvalidKind"}),
    ],
)
def test_the_certificates_of_a_policy(authority: str, expected: dict[str, str]) -> None:
    [(gateway, conditions)] = statuses(policy(authority=authority))["tls"].ancestors or ()
    assert (gateway.namespace, gateway.name) == ("default", "door")
    assert words(conditions) == expected


def test_the_older_of_two_policies_for_a_service_applies() -> None:
    found = statuses(
        policy("a"), policy("b"), policy("c", target="kind: Service, name: web, sectionName: http"), rest=NAMED
    )
    said = {name: words(conditions) for name, each in found.items() for _, conditions in each.ancestors or ()}
    assert said == {"a": OK, "b": OK | {"Accepted": "False Conflicted"}, "c": OK}


NAMED = SERVICE.replace("port: 80", "port: 80, name: http")


def test_a_policy_has_no_status_if_no_route_leads_to_its_service() -> None:
    assert not statuses(policy(target="kind: Service, name: other"))


def test_the_written_status() -> None:
    written = statuses(policy())["tls"].written({"ancestors": [{"controllerName": "example.com/other"}]}, "now")
    other, own = written["ancestors"]
    assert other == {"controllerName": "example.com/other"}
    assert own["ancestorRef"] == {
        "group": "gateway.networking.k8s.io",
        "kind": "Gateway",
        "name": "door",
        "namespace": "default",
    }
    assert {each["observedGeneration"] for each in own["conditions"]} == {4}
