"""What Istio's task pages promise, where no other test follows them: TCP traffic shifting, authorization of TCP, DENY, dry run."""

from __future__ import annotations

from collections import Counter

import pytest

from meshd.errors import MeshdError
from meshd.testing import Mesh
from tests.support.builders.resources import DRY_RUN, app_policy, app_service, subsets

pytestmark = pytest.mark.slow


ECHO = app_service("echo", "{port: 9000, name: tcp}, {port: 9001, name: tcp-other}") + subsets("echo", "v1", "v2")
ECHO += """
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: echo}
spec:
  hosts: [echo]
  tcp:
  - match: [{port: 9000}]
    route:
    - {destination: {host: echo, port: {number: 9000}, subset: v1}, weight: %d}
    - {destination: {host: echo, port: {number: 9000}, subset: v2}, weight: %d}
"""


async def test_bytes_are_shifted_by_weight(mesh: Mesh) -> None:
    mesh.apply(ECHO % (100, 0))
    mesh.service("echo", protocol="tcp", port=9000, v1=b"one", v2=b"two")
    client = mesh.service("client", binds=["echo:9000"]).workload

    async def heard(times: int) -> Counter[bytes]:
        found: Counter[bytes] = Counter()
        for _ in range(times):
            connection = await client.connect("echo:9000")
            found[await connection.receive()] += 1
            connection.close()
        return found

    assert await heard(10) == {b"one": 10}
    await mesh.apply(ECHO % (80, 20))
    shifted = await heard(40)
    assert shifted.keys() == {b"one", b"two"}
    assert 2 <= shifted[b"two"] <= 16


@pytest.mark.parametrize(
    ("action", "operation", "served"),
    [
        ("ALLOW", 'ports: ["9000", "9001"]', True),
        ("ALLOW", 'ports: ["9001"]', False),
        # Nobody can tell whether bytes are a GET: such a rule allows nobody, and denies whatever else it matches.
        ("ALLOW", 'methods: [GET], ports: ["9000"]', False),
        ("DENY", "methods: [GET]", False),
        ("DENY", 'methods: [GET], ports: ["9000"]', False),
        ("DENY", 'methods: [GET], ports: ["9001"]', True),
    ],
)
async def test_policies_of_requests_before_bytes(mesh: Mesh, action: str, operation: str, served: bool) -> None:
    mesh.service("echo", b"hello", protocol="tcp", port=9000)
    client = mesh.service("client", binds=["echo:9000"]).workload
    rules = f"rules: [{{to: [{{operation: {{{operation}}}}}]}}]"
    mesh.apply(app_policy("AuthorizationPolicy", "echo", f"action: {action}", rules))
    connection = await client.connect("echo:9000")
    try:
        heard = await connection.receive()
    except MeshdError:
        heard = b""
    assert heard == (b"hello" if served else b"")


async def test_what_is_denied_comes_before_what_is_allowed(mesh: Mesh) -> None:
    mesh.service("httpbin")
    mesh.service("curl")
    denied = '{to: [{operation: {methods: [GET]}}], when: [{key: "request.headers[x-token]", notValues: [admin]}]}'
    mesh.apply(app_policy("AuthorizationPolicy", "httpbin", f"action: DENY, rules: [{denied}]", name="deny"))
    mesh.apply(app_policy("AuthorizationPolicy", "httpbin", "rules: [{to: [{operation: {paths: [/ip]}}]}]"))
    for path, token, status in (("ip", "guest", 403), ("ip", "admin", 200), ("get", "admin", 403)):
        answer = await mesh.call("curl", f"GET http://httpbin/{path}", headers={"x-token": token})
        answer.expect(status=status)


async def test_a_policy_in_dry_run_is_only_counted(mesh: Mesh) -> None:
    httpbin = mesh.service("httpbin")
    mesh.service("curl")
    denied = "action: DENY, rules: [{to: [{operation: {paths: [/headers]}}]}]"
    mesh.apply(app_policy("AuthorizationPolicy", "httpbin", denied, annotations=DRY_RUN))
    for path in ("headers", "headers", "ip"):
        (await mesh.call("curl", f"GET http://httpbin/{path}")).expect(status=200)
    _, page = await httpbin.sidecar.admin("/stats/prometheus")
    for result, count in (("denied", 2), ("allowed", 1)):
        labels = f'authz_enforce_result="",authz_dry_run_action="deny",authz_dry_run_result="{result}"'
        assert f"envoy_http_rbac{{{labels}}} {count}\n" in page.decode()
