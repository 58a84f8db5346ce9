"""Scopes at real gateways: with several workers, and with Envoy, which denies what it cannot enforce."""

from __future__ import annotations

import pytest

from tests.support.builders.scopes import USERS, resource, to
from tests.support.builders.tokens import basic
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import fetch
from tests.support.system.programs import answering, running_gateway

pytestmark = pytest.mark.slow

PROTECTIONS = {
    "password": ("Password", USERS),
    "denied": ("AccessList", "entries: [127.0.0.0/8]"),
    "others-denied": ("AccessList", "entries: [192.0.2.1]"),
    "allowed": ("AccessList", "action: ALLOW, entries: [127.0.0.0/8]"),
    "others-allowed": ("AccessList", "action: ALLOW, entries: [192.0.2.1]"),
    "secret": ("AccessList", "secret: list"),
}
SECRET = "{apiVersion: v1, kind: Secret, metadata: {name: list, namespace: istio-system}, stringData: {entries: '::2'}}"


@pytest.mark.parametrize("envoy", [False, True])
def test_scopes(tmp_path, envoy):
    config = f"{answering(8080, 'hello')}\n---\n{SECRET}\n"
    for name, (kind, spec) in PROTECTIONS.items():
        config += resource(kind, f"{spec}, " + to(f"paths: [/{name}/*], notPaths: ['*.css']"), name, "istio-system")
    config += resource("RateLimit", f"limits: [{{requests: 1, per: hour, {to('paths: [/in]')}}}]", "a", "istio-system")
    flags = ("--envoy", envoy_path(), "--workers", "1") if envoy else ("--workers", "2")
    with running_gateway(tmp_path, *flags, config=config) as (gateway, address, _):

        def status(path, **options):
            return fetch(f"http://{address}{path}", **options).status

        expected = [403, 403, 200, 200, 403, 403] if envoy else [401, 403, 200, 200, 403, 200]
        for form in ("/{}", "//{}/", "/%2F{}", "/{};.css"):
            assert [status(form.format(each)) for each in PROTECTIONS] == expected, form
        assert {status(form.format(each)) for each in PROTECTIONS for form in ("/{}/a.css", "/{}x")} == {200}
        assert [status(each) for each in ("/in", "//IN/", "/")] == [200, 429, 200]
        assert status("/password", **basic("ann:secret")) == (403 if envoy else 200)
        if envoy:
            gateway.wait_for("Password istio-system/password .all traffic in its scope is denied")
        else:
            assert 429 in [status("/password", **basic(f"ann:{each}")) for each in range(18)]
