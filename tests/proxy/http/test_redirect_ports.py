"""A redirect that keeps the port names the port of the Gateway, not the ``targetPort`` of its Service."""

from __future__ import annotations

import pytest

from tests.support.builders.resources import resource
from tests.support.mesh.proxies import GATEWAY, start_proxy

REDIRECT = {"uri": "/moved", "derivePort": "FROM_REQUEST_PORT"}
SELECTOR = {"istio": "ingressgateway"}


@pytest.mark.parametrize(("port", "location"), [(80, "http://a.test/moved"), (81, "http://a.test:81/moved")])
@pytest.mark.parametrize("kind", ["VirtualService", "HeaderPolicy"])
async def test_a_redirect_names_the_port_that_clients_call(nursery, kind: str, port: int, location: str) -> None:
    service = {"selector": SELECTOR, "ports": [{"name": "http", "port": port, "targetPort": 8080}]}
    server = {"port": {"number": port, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}
    rule = {"redirect": REDIRECT} if kind == "VirtualService" else {"directResponse": {"status": 200}}
    text = resource("Service", "front", service, namespace="istio-system")
    text += resource("Gateway", "public", {"selector": SELECTOR, "servers": [server]})
    text += resource("VirtualService", "site", {"hosts": ["*"], "gateways": ["public"], "http": [rule]})
    if kind == "HeaderPolicy":
        text += resource(kind, "moved", {"rules": [{"redirect": REDIRECT}]}, namespace="istio-system")
    proxy = await start_proxy(nursery, text, GATEWAY)
    answer = await proxy.client.get(proxy.address(8080), host="a.test")
    assert answer.header("location") == location
