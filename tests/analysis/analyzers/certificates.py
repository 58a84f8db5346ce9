"""A Secret with a certificate, and a Gateway that uses it."""

from __future__ import annotations

import textwrap
from datetime import UTC, datetime

from tests.support.builders.pki import DAY, TestCa, make_ca

NOW = 1_800_000_000.0
TIME = datetime.fromtimestamp(NOW, UTC)
CA = make_ca("Example Root", not_before=NOW - 300 * DAY, not_after=NOW + 3000 * DAY)
OLD_CA = make_ca("Old Root", not_before=NOW - 300 * DAY, not_after=NOW - DAY)


def secret(
    name: str = "cert",
    *,
    ca: TestCa = CA,
    end: float = 90 * DAY,
    dns: str = "shop.example.com",
    key: str = "",
    namespace: str = "default",
    roots: str = "",
    annotations: str = "",
    **options: object,
) -> str:
    """A Secret with a certificate that is valid until ``end`` seconds after ``NOW``."""
    made = ca.issue(dns=[dns], not_before=NOW - 300 * DAY, not_after=NOW + end, **options)
    data = {"tls.crt": made.chain_pem, "tls.key": key or made.key_pem, **({"ca.crt": roots} if roots else {})}
    texts = "".join(f"  {each}: |\n{textwrap.indent(text, '    ')}" for each, text in data.items())
    head = f"metadata: {{name: {name}, namespace: {namespace}, annotations: {{{annotations}}}}}"
    return f"apiVersion: v1\nkind: Secret\n{head}\nstringData:\n{texts}"


def gateway(tls: str = "mode: SIMPLE, credentialName: cert", hosts: str = "shop.example.com") -> str:
    return f"""
    apiVersion: networking.istio.io/v1
    kind: Gateway
    metadata: {{name: door}}
    spec:
      selector: {{istio: ingressgateway}}
      servers:
      - port: {{name: https, number: 443, protocol: HTTPS}}
        hosts: ["{hosts}"]
        tls: {{{tls}}}
    """
