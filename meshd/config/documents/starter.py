"""The first configuration: the files of ``meshd init``, and hints for the files of other proxies. Pure."""

from __future__ import annotations

import re
from typing import Final

SCHEMA_FILE: Final = "meshd.schema.json"

_ROUTES: Final = """\
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: public
  annotations: {galley.istio.io/analyze-suppress: IST0162}  # The port needs no Service.
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 8000, name: http, protocol: HTTP}
    hosts: ["*"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: app}
spec:
  hosts: ["*"]
  gateways: [public]
  http:
  - route:
    - destination: {host: %s}
"""
MINIMAL_GATEWAY: Final = (
    _ROUTES % "app.internal"
    + """\
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: app}
spec:
  hosts: [app.internal]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports: [{number: 8080, name: http, protocol: HTTP}]  # Your application's port.
"""
)

_FILES: Final = {
    "gw.yaml": """\
# For `meshd gateway --config gw.yaml`: forwards port 8000 to the application, without a control plane or a sidecar.
# It ignores config/ and `meshd publish`, with their passwords. Check this file alone: `meshd analyze gw.yaml`.
"""
    + MINIMAL_GATEWAY,
    "config/app.yaml": """\
# `meshd sidecar --upstream :8080 --service app` adds an endpoint to this service.
apiVersion: v1
kind: Service
metadata:
  name: app
  annotations: {galley.istio.io/analyze-suppress: MD0037}  # It has no endpoint until the sidecar starts.
spec:
  selector: {app: app}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
# For `meshd gateway` without --config: forwards port 8000 to the service, with mutual TLS.
"""
    + _ROUTES % "app",
    "config/mtls.yaml": """\
# STRICT: sidecars accept only mutual TLS. PERMISSIVE: also plaintext, from anybody.
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: istio-system}  # This namespace makes it mesh-wide.
spec:
  mtls:
    mode: STRICT
""",
    "config/test.yaml": """\
# `meshd test config` runs these cases in a simulated mesh. The control plane ignores them.
apiVersion: meshd.dev/v1
kind: MeshTest
metadata: {name: app}
services:
  app: hello  # The simulated application's response.
cases:
- name: the gateway reaches the application with mutual TLS
  through: istio-ingressgateway
  call: GET http://localhost:8000/
  expect: {status: 200, body: hello, mtls: mutual}
""",
}

_PROXY_PATTERNS: Final = {
    "Envoy": r"\b(?:static|dynamic)_?[rR]esources\b|\bfilter_chains\b",
    "Traefik": r"\b(?:entry[Pp]oints|routers|certificatesResolvers)\"?[:.\]]|\btraefik\.(?:io|containo\.us)/",
    "Kong": r"\b_format_version\b|\bconfiguration\.konghq\.com/",
    "APISIX": r"^apisix:|^#END$|\bapisix\.apache\.org/",
    "Contour": r"\bprojectcontour\.io/",
    "Spring Cloud Gateway": r"^spring[:.]",
    "nginx": r"\b(?:proxy_pass|worker_processes|server_name) |^(?:server|http|events) ?\{",
    "Caddy": r"\b(?:reverse_proxy|file_server)\b",
    "HAProxy": r"^(?:frontend|backend|listen) \w",
    "Apache httpd": r"<VirtualHost\b|\bProxyPass ",
}


def starter_files() -> dict[str, str]:
    """The YAML files by their relative paths, with the comment that connects an editor to the schema."""
    files = {}
    for name, text in _FILES.items():
        # The comment applies only to its own document.
        comment = f"# yaml-language-server: $schema={'../' * name.count('/') or './'}{SCHEMA_FILE}\n"
        files[name] = comment + text.replace("---\n", f"---\n{comment}")
    return files


def detect_proxy(text: str) -> str:
    """The proxy for which a text without mesh resources was probably written, or ""."""
    return next((name for name, pattern in _PROXY_PATTERNS.items() if re.search(pattern, text, re.MULTILINE)), "")
