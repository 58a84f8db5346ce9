"""A case has no result if it depends on what the simulation cannot run."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.builders.repositories import write
from tests.support.builders.resources import mesh_config, resource
from tests.support.system.commands import invoke

pytestmark = pytest.mark.slow
AT_VAULT = "selector: {matchLabels: {app: vault}}"
PLUGIN = resource(
    "WasmPlugin", "a", f"{{{AT_VAULT}, url: 'oci://a.test/a', phase: AUTHN}}", api="extensions.istio.io/v1alpha1"
)
FOR_ENVOY = PLUGIN.replace("metadata: {", "metadata: {annotations: {meshd.dev/envoy: 'true'}, ")
LIST = resource("AccessList", "a", f"{{{AT_VAULT}, file: blocked.txt}}")
CUSTOM = resource(
    "AuthorizationPolicy", "a", f"{{{AT_VAULT}, action: CUSTOM, provider: {{name: login}}, rules: [{{}}]}}"
)
PROVIDER = "extensionProviders: [{name: login, envoyExtAuthzHttp: {service: page.default.svc.cluster.local, port: 80}}]"
ABSENT = {"a.yaml": CUSTOM, "b.yaml": mesh_config(PROVIDER.replace("page.", "login."))}
LOGIN = resource("Service", "login", "{selector: {app: login}, ports: [{name: http, port: 80}]}", api="v1")
EXTERNAL = resource(
    "ServiceEntry", "login", "{hosts: [login.test], resolution: DNS, ports: [{name: http, number: 80, protocol: HTTP}]}"
)
OUTSIDE = {"b.yaml": mesh_config(PROVIDER.replace("page.default.svc.cluster.local", "login.test")), "c.yaml": EXTERNAL}


@pytest.mark.parametrize(
    ("files", "expected", "result"),
    [
        ({"a.yaml": FOR_ENVOY}, "status: 403", "unknown"),
        ({"a.yaml": PLUGIN}, "status: 200", "failed"),
        ({"a.yaml": LIST}, "status: 200", "unknown"),
        ({"a.yaml": LIST, "blocked.txt": "192.0.2.1\n"}, "verdict: allow", "passed"),
        ({"a.yaml": CUSTOM, "b.yaml": mesh_config(PROVIDER)}, "verdict: allow", "unknown"),
        ({"a.yaml": CUSTOM, "b.yaml": mesh_config(PROVIDER)}, "verdict: allow, status: 200", "passed"),
        (ABSENT, "status: 403", "unknown"),
        (ABSENT | {"c.yaml": LOGIN}, "status: 403", "unknown"),
        (ABSENT | {"c.yaml": LOGIN.replace("app: login", "app: page")}, "status: 200", "passed"),
        (ABSENT | OUTSIDE, "status: 403", "unknown"),
        (ABSENT | {"a.yaml": CUSTOM.replace("[{}]", "[{to: [{operation: {paths: [/a]}}]}]")}, "status: 200", "passed"),
    ],
)
def test_only_the_cases_that_meet_it_are_unknown(
    tmp_path: Path, files: dict[str, str], expected: str, result: str
) -> None:
    cases = (
        "- {name: other, from: page, call: GET http://page/, expect: {status: 200}}\n"
        f"- {{name: vault, from: page, call: GET http://vault/, expect: {{{expected}}}}}\n"
    )
    test = f"apiVersion: meshd.dev/v1\nkind: MeshTest\nservices: {{page: {{}}, vault: {{}}}}\ncases:\n{cases}"
    output = invoke("test", write(tmp_path, {**files, "test.yaml": test}), "-o", "json", "--junit", tmp_path / "a.xml")
    assert [case["result"] for case in json.loads(output.stdout)] == ["passed", result]
    assert ('<error message="the result is unknown"' in (tmp_path / "a.xml").read_text()) == (result == "unknown")
