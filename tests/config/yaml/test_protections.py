"""Which unreadable texts may be protections."""

import gzip

import pytest

from meshd.config.documents.source import read_entries
from meshd.config.kinds.problems import Level
from meshd.config.yaml.loader import Loader
from tests.support.features import needs_features

PASSWORD = """\
apiVersion: meshd.dev/v1
kind: Password
metadata: {name: login, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  users: ["admin:$2b$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy"]
"""
SERVICE = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {ports: [{port: 80}]}\n"


def may_protect(text):
    entries = read_entries(Loader(), text, "a.yaml")
    errors = [entry for entry in entries if any(finding.level is Level.ERROR for finding in entry.findings)]
    assert errors
    return any(entry.may_protect for entry in errors)


@pytest.mark.parametrize(
    "text",
    [
        PASSWORD.replace('"]', '"'),
        PASSWORD.replace("  users", "\tusers"),
        PASSWORD.replace(": ", ":"),
        f"{SERVICE}---\n{PASSWORD[:-3]}\n---\n{SERVICE}",
        SERVICE + PASSWORD,
        PASSWORD[:16],
        f"# f\xfcr alle\n{PASSWORD}".encode("latin-1"),
        PASSWORD.encode("utf-16")[:-1],
        PASSWORD.encode("cp500"),
        gzip.compress(PASSWORD.encode()),
        PASSWORD.replace("kind:", "knid:"),
        PASSWORD.replace("apiVersion", "apiversion"),
        PASSWORD.replace("Password", "Pasword"),
        PASSWORD.replace("Password", "BasicAuth"),
        PASSWORD.replace("meshd.dev/v1", "meshd.dev/v2"),
        PASSWORD.replace("meshd.dev", "mesh.io"),
        PASSWORD.replace("meshd.dev", "gateway.networking.k8s.io"),
        PASSWORD.replace("meshd.dev", "apps"),
        PASSWORD.replace("meshd.dev", "meshd.io").replace("Password", "Pasword"),
        PASSWORD.replace("name: login, ", ""),
        PASSWORD.replace("{matchLabels: {istio: ingressgateway}}", "ingressgateway"),
        '{"apiVersion": "security.istio.io/v1", "kind": "AuthorizationPolicy",',
        "apiVersion: networking.istio.io/v1\nkind: VirtualService\nspec: {http: [{directResponse: {status: 403}\n",
        "apiVersion: gateway.envoyproxy.io/v1alpha1\nkind: SecurityPolicy\nspec: {targetRefs: [\n",
    ],
    ids=lambda _: "",
)
def test_may_be_a_protection(text):
    assert may_protect(text)


@needs_features("rollouts")
@pytest.mark.parametrize(
    "text",
    [
        SERVICE[:-3],
        f"# The Password is in another file.\n# kind: Password\n{SERVICE[:-3]}",
        f"{PASSWORD}---\n{SERVICE[:-3]}\n---\n{PASSWORD}",
        f"# f\xfcr alle\n{SERVICE}".encode("latin-1"),
        SERVICE.replace("Service", "Servce"),
        SERVICE.replace("port: 80", "port: eighty"),
        "apiVersion: meshd.dev/v1\nkind: Rollout\nspec: {steps: [\n",
        "apiVersion: networking.istio.io/v1\nkind: DestinationRule\nspec: {host: [\n",
        "services:\n  db:\n    environment: [PASSWORD=a\n",
        '{"compilerOptions": {"strict": true,, }',
        "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: a}\nspec: {action: AUDIT, rule: 1}",
    ],
    ids=lambda _: "",
)
def test_cannot_be_a_protection(text):
    assert not may_protect(text)
