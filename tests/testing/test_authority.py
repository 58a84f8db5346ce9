"""A site with an automatic certificate works in `meshd test` and in `meshd.testing`."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh
from tests.support.fakes.acme import HOST, SITE
from tests.support.system.programs import finished

pytestmark = pytest.mark.slow

PASSWORD = """
apiVersion: meshd.dev/v1
kind: Password
metadata: {name: login, namespace: istio-system}
spec:
  to: [{operation: {paths: [/account/*]}}]
  selector: {matchLabels: {istio: ingressgateway}}
  users: ["admin:$2b$10$W.0i1IYfTTkww05VOSN82uucof/DfMEaVaOU5xG/whB2kDsO2Ljxm"]
"""
CASES = f"""
apiVersion: meshd.dev/v1
kind: MeshTest
metadata: {{name: site}}
config: [site.yaml]
cases:
- {{name: open, through: ingressgateway, call: "GET https://{HOST}/", expect: {{status: 200, verdict: direct-response}}}}
- {{name: closed, through: ingressgateway, call: "GET https://{HOST}/account", expect: {{status: 401}}}}
- name: login
  through: ingressgateway
  call: GET https://{HOST}/account
  headers: {{authorization: Basic YWRtaW46YS1sb25nLXJhbmRvbS1wYXNzd29yZA==}}
  expect: {{status: 200}}
"""


async def test_hosts_get_their_certificates_also_later_and_after_a_restart(mesh: Mesh) -> None:
    mesh.put(SITE, "site.yaml")
    edge = await mesh.gateway()
    (await edge.call(f"GET https://{HOST}/")).expect(status=200)
    await mesh.control.restart()
    mesh.put(SITE.replace(f"[{HOST}]", f"[{HOST}, '*.example.org']"), "site.yaml")
    await mesh.settled()
    for host in (HOST, "a.example.org"):
        (await edge.call(f"GET https://{host}/")).expect(status=200)


def test_cases_call_a_site(tmp_path) -> None:
    (tmp_path / "site.yaml").write_text(f"{SITE}---{PASSWORD}")
    (tmp_path / "cases.yaml").write_text(CASES)
    code, output = finished(tmp_path, "test", "cases.yaml")
    assert code == 0, output
