"""A real Envoy does not read the requests in a tunnel, so the server must not trust their headers."""

from __future__ import annotations

from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.programs import (
    FREE_PORTS,
    PATIENCE,
    QUIET,
    needs_linux,
    outbound_address,
    replace_file,
    running,
    running_control,
    until,
)

pytestmark = [pytest.mark.slow, needs_linux]

CLIENT_CERT = "x-forwarded-client-cert"
ROUTES = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: raw}
spec:
  hosts: [raw.test]
  ports: [{number: 7001, name: tcp-one, protocol: TCP}, {number: 7002, name: tcp-two, protocol: TCP}]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: hello}
spec: {host: hello, subsets: [{name: all}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: raw}
spec:
  hosts: [raw.test]
  tcp:
  - match: [{port: 7001}]
    route: [{destination: {host: hello, port: {number: PORT}}}]
  - route:
    - {destination: {host: hello, port: {number: PORT}}, weight: 50}
    - {destination: {host: hello, port: {number: PORT}, subset: all}, weight: 50}
"""


class Echo(Handler):
    def do_GET(self):
        self.reply(200, ",".join(self.headers.get_all(CLIENT_CERT, [])).encode())


def callers(proxy, port):
    """The header that the application gets if the client sets it in a tunnel."""
    with closing(HTTPConnection(proxy.rpartition("/")[2], timeout=PATIENCE)) as connection:
        connection.set_tunnel("raw.test", port)
        connection.request("GET", "/", headers={CLIENT_CERT: "URI=forged"})
        return connection.getresponse().read().decode()


def test_a_request_in_a_tunnel_cannot_name_another_caller(tmp_path):
    sidecar = ("sidecar", *FREE_PORTS, *QUIET)
    with ThreadedServer(Echo) as app, running_control(tmp_path), ExitStack() as mesh:
        replace_file(tmp_path / "store" / "a.yaml", ROUTES.replace("PORT", str(app.server_port)))
        hello = ("--service", "hello", "--upstream", f":{app.server_port}", "--protocol", "http")
        caller = ("--service", "client", "--envoy", envoy_path(), "--workers", "1")
        _, client = (mesh.enter_context(running(tmp_path, *sidecar, *own)) for own in (hello, caller))
        proxy = outbound_address(client)
        for port in (7001, 7002):
            until(lambda port=port: "URI=spiffe://" in callers(proxy, port), ignoring=OSError)
            assert "forged" not in callers(proxy, port)
