"""A StatefulSet's way of life: workloads that are called one by one, by names below their service's."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh
from tests.support.builders.resources import resource, virtual_service

pytestmark = pytest.mark.slow


DB = resource(
    "Service", "db", "{clusterIP: None, selector: {app: db}, ports: [{port: 80, name: http, targetPort: 9080}]}"
)
DB += virtual_service("  - {route: [{destination: {host: db}}], headers: {response: {set: {x-rule: db}}}}", "db")


async def test_each_workload_is_called_by_its_own_name(mesh: Mesh) -> None:
    mesh.service("db", versions={"0": b"0", "1": b"1"})
    mesh.service("page")
    mesh.apply(DB)
    for name in ("db-0.db", "db-1.db.default", "db-1.db.default.svc.cluster.local:80", "db-0.db."):
        answer = await mesh.call("page", f"GET http://{name}/")
        answer.expect(status=200, mtls=True, body=name[3:4].encode(), headers={"x-rule": "db"})
    answers = [await mesh.call("page", "GET http://db/") for _ in range(20)]
    assert {answer.body for answer in answers} == {b"0", b"1"}
    nobody = await mesh.call("page", "GET http://db-2.db/")
    assert "no endpoint of db.default.svc.cluster.local is called db-2" in nobody.expect(status=503).reason


async def test_each_workload_is_called_by_its_address_under_strict(mesh: Mesh) -> None:
    db = mesh.service("db", versions={"0": b"0", "1": b"1"})
    mesh.service("page")
    mesh.apply(DB + resource("PeerAuthentication", "default", "{mtls: {mode: STRICT}}"))
    for number, workload in 3 * [*enumerate(db.workloads)]:
        answer = await mesh.call("page", f"GET http://{workload.address.host}/")
        answer.expect(status=200, mtls=True, body=b"%d" % number, headers={"x-rule": "db"})


BYTES = resource("Service", "db", "{clusterIP: None, selector: {app: db}, ports: [{port: 5432, name: tcp}]}")


async def test_a_client_of_bytes_has_a_port_for_the_one_it_means(mesh: Mesh) -> None:
    mesh.apply(BYTES)
    mesh.service("db", versions={"0": b"0", "1": b"1"}, protocol="tcp", port=5432)
    page = mesh.service("page", binds=["db-1.db:5432"]).workload
    for _ in range(5):
        connection = await page.connect("db-1.db:5432")
        assert await connection.receive() == b"1"
        connection.close()
