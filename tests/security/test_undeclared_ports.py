"""A protection that reads requests refuses the TCP connections that it covers, unless the port is declared as TCP."""

from __future__ import annotations

import logging

import attrs
import pytest

from tests.support.builders.resources import mesh_config, resource
from tests.support.mesh.proxies import CLIENT, UNDECLARED, start_proxy

ADMIN = "to: [{operation: {paths: [/admin]}}]"
BLOCKED = "entries: [192.0.2.1]"
POLICIES = {
    "password": ("Password", "secret: a", False),
    "password for a path": ("Password", f"secret: a, {ADMIN}", False),
    "password for a header": ("Password", "secret: a, when: [{key: 'request.headers[a]', values: [b]}]", False),
    "password for another port": ("Password", "secret: a, to: [{operation: {ports: ['80']}}]", True),
    "password for this client": ("Password", f"secret: a, from: [{{source: {{ipBlocks: [{CLIENT}]}}}}]", False),
    "password for other clients": ("Password", "secret: a, from: [{source: {ipBlocks: [192.0.2.1]}}]", True),
    "adapter": ("Adapter", "file: a.py", False),
    "list of headers": ("AccessList", "by: 'request.headers[user-agent]', entries: [bot]", False),
    "list for a path": ("AccessList", f"{BLOCKED}, {ADMIN}", False),
    "list of addresses": ("AccessList", BLOCKED, True),
    "list for this port": ("AccessList", f"{BLOCKED}, to: [{{operation: {{ports: ['9080']}}}}]", True),
}
"""Each with whether a TCP connection passes."""


@pytest.mark.parametrize("name", POLICIES)
async def test_tcp_does_not_skip_a_protection(nursery, autojump_clock, tmp_path, caplog, name):
    caplog.set_level(logging.INFO)
    kind, spec, passes = POLICIES[name]
    (tmp_path / "a.py").write_text("def check(request, settings):\n    return None\n")
    text = resource(kind, "a", f"{{{spec}}}", namespace="other")
    proxy = await start_proxy(nursery, text, UNDECLARED, adapters=str(tmp_path))
    assert await proxy.forwards() is passes
    details = [record.detail for record in caplog.records if record.getMessage() == "connection refused"]
    assert [f"{kind} other/a" in detail and "declare the port as tcp" in detail for detail in details] == [True] * (
        not passes
    )
    declared = attrs.evolve(proxy, attributes=attrs.evolve(UNDECLARED, protocols=((9080, "tcp"),)))
    declared.load(text)
    assert await declared.forwards()


AUTHORIZER = mesh_config("{extensionProviders: [{name: login, envoyExtAuthzHttp: {service: login.test, port: 80}}]}")
CUSTOM_RULES = {
    "all requests": ("{}", False),
    "a path": (f"{{{ADMIN}}}", False),
    "another port": ("{to: [{operation: {ports: ['80']}}]}", True),
    "second rule": ("{to: [{operation: {ports: ['80']}}]}, {to: [{operation: {ports: ['9080']}}]}", False),
    "other clients": ("{from: [{source: {ipBlocks: [192.0.2.1]}}]}", True),
}


@pytest.mark.parametrize("name", CUSTOM_RULES)
async def test_tcp_does_not_skip_an_http_authorizer(nursery, autojump_clock, caplog, name):
    caplog.set_level(logging.INFO)
    rules, passes = CUSTOM_RULES[name]
    spec = f"{{action: CUSTOM, provider: {{name: login}}, rules: [{rules}]}}"
    text = AUTHORIZER + resource("AuthorizationPolicy", "a", spec, namespace="other")
    proxy = await start_proxy(nursery, text, UNDECLARED)
    assert await proxy.forwards() is passes
    details = [record.detail for record in caplog.records if record.getMessage() == "connection refused"]
    assert ["authorizer login" in each and "declare the port as tcp" in each for each in details] == [True] * (
        not passes
    )
    declared = attrs.evolve(proxy, attributes=attrs.evolve(UNDECLARED, protocols=((9080, "tcp"),)))
    declared.load(text)
    assert await declared.forwards()
