"""A site that fails its visitors in each way that an alert reports, for the tests of all platforms."""

from __future__ import annotations

import json
import re
import time

from tests.support.builders.pki import DAY, make_ca
from tests.support.builders.resources import resource

VISITOR_ALERTS = {"ManyErrors", "SlowRequests", "WebsiteCertificateExpires"}
SITE = """
import http.server, sys, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(1.2 if self.path == "/slow" else 0)
        self.send_error(500)
http.server.ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
"""


def expiring_certificate(namespace: str) -> str:
    """A Gateway for port 443 whose certificate is valid for three more days."""
    now = time.time()
    period = {"not_before": now - 87 * DAY, "not_after": now + 3 * DAY}
    identity = make_ca(**period).issue(None, dns=("old.test",), **period)
    data = {"tls.crt": identity.chain_pem, "tls.key": identity.key_pem}
    secret = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "old", "namespace": namespace},
        "stringData": data,
    }
    server = "{port: {number: 443, name: https, protocol: HTTPS}, hosts: [old.test], tls: {mode: SIMPLE, credentialName: old}}"
    gateway = resource(
        "Gateway", "old", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}", namespace=namespace
    )
    return f"{gateway}\n---\n{json.dumps(secret)}\n"


def without_delays(rules: str) -> str:
    return re.sub(r"for: \w+", "for: 0s", rules)


def query(expression: str) -> str:
    """The command that asks the Prometheus of a node or an engine."""
    return f"curl -sS http://127.0.0.1:9090/api/v1/query --data-urlencode 'query={expression}'"


def wait_firing(node, alerts, visit: str = "true", labels: str = "") -> None:
    """Repeat a visit until all these alerts fire."""
    firing = query(f'ALERTS{{alertstate="firing", {labels}}}')
    node.until(f"{visit} >/dev/null; {firing}", r"\A" + "".join(f'(?=.*"{each}")' for each in alerts))
