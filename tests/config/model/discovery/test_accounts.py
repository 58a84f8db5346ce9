"""Who adds endpoints to a service, and who does not."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.model.mesh import Mesh
from meshd.control.sources.sidecars.workloads import (
    Workload,
    documents,
    drop_redeclared_services,
    join_groups,
    refusal_of,
)
from tests.support.builders.documents import documents as written
from tests.support.builders.resources import app_service, deployment, resource
from tests.support.builders.workloads import workload as registered_workload

SERVICE = app_service("payments", "{port: 80, name: http, targetPort: 9080}", annotations="{ANNOTATIONS}")
GROUP = resource(
    "WorkloadGroup", "payments", "{metadata: {labels: {app: payments}}, template: {serviceAccount: payments}}"
)
ENTRY = resource(
    "WorkloadEntry", "old-machine", "{address: 10.9.9.9, labels: {app: payments}, serviceAccount: payments}"
)
SERVICE_ENTRY = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: payments}
spec:
  hosts: [payments.example]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP, targetPort: 9080}]
  workloadSelector: {labels: {app: payments}}
  subjectAltNames: [SAN]
---
"""
DEPLOYMENT = deployment("payments", "app: payments", "serviceAccountName: bookinfo-payments")
PLAIN = SERVICE.replace("ANNOTATIONS", "")


def workload(account: str, number: int, **attributes: object) -> Workload:
    content = {"service": "payments", "address": f"10.0.0.{number}", **attributes}
    return registered_workload(f"{account}-{number}", account, **content)


def mesh(text: str, *workloads: Workload) -> Mesh:
    return Mesh.of(join_groups(drop_redeclared_services((*(written(text) if text else ()), *documents(workloads)))))


def served_by(found: Mesh) -> set[str]:
    """The accounts of registered workloads that get the calls; of two services those of the written one's."""
    host = min({host for host, _ in found.backends}, key=len)
    every = (each for _, listed in found.backends[host, "default"] for each in listed)
    return {each.service_account for each in every if each.host.startswith("10.0.0.")}


@pytest.mark.parametrize(
    ("text", "accounts"),
    [
        ("", {"payments", "frontend"}),
        (PLAIN, {"payments", "frontend"}),
        (PLAIN + DEPLOYMENT, {"payments", "frontend"}),
        (PLAIN + GROUP.replace("serviceAccount: payments", ""), {"payments", "frontend"}),
        (PLAIN + GROUP.replace("app: payments", "app: others"), {"payments", "frontend"}),
        (PLAIN + GROUP, {"payments"}),
        (
            PLAIN + GROUP + GROUP.replace("payments}}\n", "frontend}}\n").replace("name: p", "name: f"),
            {"payments", "frontend"},
        ),
        (GROUP, {"payments"}),
        (PLAIN + ENTRY, {"payments"}),
        (SERVICE.replace("ANNOTATIONS", "alpha.istio.io/kubernetes-serviceaccounts: 'x, payments'"), {"payments"}),
        (
            SERVICE.replace(
                "ANNOTATIONS", "alpha.istio.io/canonical-serviceaccounts: spiffe://cluster.local/ns/default/sa/payments"
            ),
            {"payments"},
        ),
        (SERVICE_ENTRY.replace("SAN", "spiffe://cluster.local/ns/default/sa/payments"), {"payments"}),
        (SERVICE_ENTRY.replace("SAN", "payments.example"), {"payments", "frontend"}),
    ],
)
def test_who_serves(text: str, accounts: set[str]) -> None:
    members = (workload("payments", 1), workload("frontend", 2))
    found = mesh(text, *members)
    assert served_by(found) == accounts
    refused = {each.service_account for each in members if refusal_of(found, each)}
    assert refused == {"payments", "frontend"} - accounts


def test_a_refusal_says_why_and_what_to_do() -> None:
    found = mesh(PLAIN + GROUP, workload("payments", 1))
    message = refusal_of(found, workload("frontend", 2, service="shop", labels=(("app", "payments"),)))
    assert message == (
        "frontend may not serve payments.default.svc.cluster.local, because WorkloadGroup default/payments names payments;"
        " start the sidecar with --service-account payments, or create a WorkloadGroup with the service's labels and"
        " serviceAccount: frontend"
    )
    assert not refusal_of(found, workload("frontend", 2, service="shop"))
    assert not refusal_of(found, workload("frontend", 2, app_port=0)), "it serves nobody"


def test_one_who_may_not_serve_has_no_say_in_what_the_service_is() -> None:
    known = mesh(GROUP, workload("payments", 2))
    stranger = workload("frontend", 1, service_port=7000, protocol="tcp")
    stranger = attrs.evolve(stranger, refused=refusal_of(known, stranger))
    assert stranger.refused
    found = mesh(GROUP, stranger, workload("payments", 2))
    assert {port.number for port in found.services[0].ports} == {80, 9080}


def test_a_restriction_needs_all_labels_and_keeps_written_workloads() -> None:
    service = SERVICE_ENTRY.replace("SAN", "a.example").replace("app: payments", "app: payments, b: c")
    assert not refusal_of(mesh(service + GROUP), workload("frontend", 2, labels=(("app", "payments"), ("b", "c"))))
    assert "10.9.9.9" in repr(mesh(PLAIN + GROUP + ENTRY.replace(", serviceAccount: payments", "")).backends)
