"""A token that a machine's agent gets for a program, as another program's sidecar checks it."""

from __future__ import annotations

import pytest

from meshd.control.ca import jwt
from meshd.testing import Mesh
from tests.support.builders.resources import resource

pytestmark = pytest.mark.slow


ISSUER = '{issuer: "spiffe://cluster.local", audiences: [payments]}'
SUBJECT = '{key: "request.auth.claims[sub]", values: ["spiffe://cluster.local/ns/default/sa/orders"]}'
ONLY_ORDERS = resource("RequestAuthentication", "workloads", f"{{jwtRules: [{ISSUER}]}}")
ONLY_ORDERS += resource("AuthorizationPolicy", "only-orders", f"{{rules: [{{when: [{SUBJECT}]}}]}}")


@pytest.fixture
def short_days(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each has a key of its own."""
    monkeypatch.setattr(jwt, "DAYS", 60.0)


@pytest.mark.usefixtures("short_days")
@pytest.mark.undisturbed(reason="its keys change each minute; test_restarts.py has keys of a day")
async def test_the_mesh_knows_its_own_tokens(mesh: Mesh) -> None:
    payments = mesh.service("payments")
    mesh.service("client")
    await mesh.apply(ONLY_ORDERS)

    async def call(account: str, audience: str = "payments") -> int:
        spiffe_id = f"spiffe://cluster.local/ns/default/sa/{account}"
        token = mesh.control.components.ca.jwt.sign(spiffe_id, (audience,)).token
        headers = {"authorization": f"Bearer {token}"}
        return (await mesh.call("client", "GET http://payments/", headers=headers)).status

    assert await call("orders") == 200
    assert await call("reviews") == 403
    assert await call("orders", "somebody") == 403
    # Every day, here a minute, has another key; proxies know it before it signs.
    for _ in range(2):
        await mesh.sleep(60)
        assert await call("orders") == 200
    assert len(payments.requests) == 3
