"""Whoever has a certificate of a namespace cannot have another service's calls sent to itself."""

from __future__ import annotations

import pytest

from meshd.control.audit import AuditWriteError
from meshd.testing import Mesh
from tests.support.builders.resources import app_service, resource
from tests.support.mesh.control_client import audit_lines

pytestmark = pytest.mark.slow


SERVICE = app_service("payments", "{port: 80, name: http, targetPort: 9080}")
GROUP = resource(
    "WorkloadGroup", "payments", "{metadata: {labels: {app: payments}}, template: {serviceAccount: payments}}"
)


async def test_a_refused_sidecar_stays_registered_while_the_disk_is_full(mesh, monkeypatch):
    def fail(_line):
        raise AuditWriteError("the disk is full")

    await mesh.service("frontend", labels={"app": "payments"})
    monkeypatch.setattr(mesh.control.components.audit, "append", fail)
    mesh.apply(f"{SERVICE}\n---{GROUP}")
    await mesh.sleep(12)
    assert [bool(node.workload.refused) for node in mesh.control.components.nodes] == [True]


async def test_a_sidecar_that_may_not_serve_gets_no_calls_and_says_why(
    mesh: Mesh, caplog: pytest.LogCaptureFixture
) -> None:
    mesh.service("payments", v1=b"paid")
    mesh.service("caller")
    await mesh.service("frontend", labels={"app": "payments"})
    mesh.apply(SERVICE)

    async def answering() -> set[str]:
        return {(await mesh.call("caller", "GET http://payments/")).served_by for _ in range(9)}

    assert await answering() == {"payments-v1", "frontend"}, "nobody has said who serves it"
    mesh.apply(GROUP)
    assert await answering() == {"payments-v1"}
    await mesh.sleep(11)
    told = "frontend may not serve payments.default.svc.cluster.local, because WorkloadGroup default/payments names"
    assert f"this proxy gets no requests from callers: {told}" in caplog.text
    (unhealthy,) = mesh.control.components.api.operator_handlers.nodes_response().unhealthy
    assert (unhealthy.service_account, unhealthy.problem.startswith(told)) == ("frontend", True)
    lines = audit_lines(mesh.control.state)
    (line,) = [line for line in lines if line["event"] == "endpoint_refused"]
    assert line["identity"] == "spiffe://cluster.local/ns/default/sa/frontend"
    mesh.apply(GROUP.replace("Account: payments", "Account: frontend").replace("name: payments", "name: also"))
    assert await answering() == {"payments-v1", "frontend"}
    await mesh.sleep(11)
    assert mesh.control.components.api.operator_handlers.nodes_response().unhealthy == ()
