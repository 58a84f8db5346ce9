"""Small repositories for the tests of ``meshd analyze``."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from meshd.unknown import UNKNOWN, UnknownResult
from tests.support.system.commands import invoke

SERVICE = """\
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  ports: [{name: http, port: 80}]
"""
ROUTE = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop]
  http:
  - route:
    - destination: {host: shop}
"""
OVERLAYS = {
    "base/kustomization.yaml": "resources: [service.yaml, route.yaml]\n",
    "base/service.yaml": SERVICE,
    "base/route.yaml": ROUTE,
    "dev/kustomization.yaml": "resources: [../base]\npatches: [{path: patch.yaml}]\n",
    "dev/patch.yaml": ROUTE.replace("host: shop", "host: nowhere").replace("  hosts: [shop]\n", ""),
    "prod/kustomization.yaml": "resources: [../base]\ncommonAnnotations: {stage: prod}\n",
}
CHART = {
    "chart/Chart.yaml": "apiVersion: v2\nname: shop\nversion: 1.0.0\n",
    "chart/values.yaml": "host: shop\n",
    "chart/templates/service.yaml": SERVICE.replace("{name: shop}", "\n  name: {{ .Release.Name }}"),
    "chart/templates/route.yaml": ROUTE.replace("{host: shop}", "\n        host: {{ .Values.host }}"),
}
GIT = {".git/HEAD": ""}


def write(root: Path, files: Mapping[str, str]) -> Path:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root


def found(root: Path, *flags: str) -> list[str]:
    """The level, code and place of each finding, without those about resources that configure no proxy."""
    return [
        f"{each['level']} {each['code']} {each['reference'].removeprefix(f'{root}/').partition(':')[0]}"
        for each in json.loads(run_analyze(root, "-o", "json", *flags)[1])
        if each["code"] not in {"MD0004", "MD0067"}
    ]


ROUTE_TEMPLATE = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: shop
  namespace: {namespace}
  annotations: {{{annotations}}}
spec:
  hosts: [shop]
  http:
  - route:
    - destination: {{host: {host}}}
"""
SNIFFED_SERVICE = SERVICE.replace("name: http", "name: web")

LOST = ROUTE_TEMPLATE.format(host="shopp", namespace="default", annotations="")


def run_analyze(*arguments: object, stdin: str | None = None) -> tuple[int, str]:
    result = invoke("analyze", *arguments, input=stdin)
    if isinstance(result.exception, UnknownResult):
        return UNKNOWN, result.output
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result.exit_code, result.output


SOPS = "sops: {mac: 'ENC[AES256_GCM,data:a]', version: 3.9.0}\n"
SECRET = "apiVersion: v1\nkind: Secret\nmetadata: {name: a}\n"
CERTIFICATE = SECRET + "type: kubernetes.io/tls\ndata: {tls.crt: 'ENC[a]', tls.key: 'ENC[a]'}\n" + SOPS
