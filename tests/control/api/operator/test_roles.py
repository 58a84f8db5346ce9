"""Operators: who they are, and what each role may do."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.control.api.operator.credentials import OperatorStore
from meshd.control.api.operator.roles import Operator, Role
from meshd.errors import ConfigError, IdentityError
from meshd.units import DAYS
from tests.support.fakes.process import ManualClock
from tests.support.mesh.control import RunningControl
from tests.support.mesh.control_client import Client, audit_lines


def test_a_credential_is_good_until_it_ends_or_is_taken_back(tmp_path: Path) -> None:
    clock = ManualClock()
    store = OperatorStore(tmp_path / "operators", clock)
    _, first = store.add("alice", Role.VIEWER, ttl=60)
    assert store.check(first) == Operator("alice", Role.VIEWER)
    _, second = store.add("alice", Role.ADMIN, ttl=60)
    assert store.check(second) == Operator("alice", Role.ADMIN)
    for wrong in (first, second[:-1], second.replace("alice", "bob"), "meshdop1.x", "", "x" * 10_000):
        with pytest.raises(IdentityError, match="does not know this operator credential"):
            store.check(wrong)
    assert [each.name for each in store.list()] == ["alice"]
    assert second.rpartition(".")[2] not in (tmp_path / "operators/alice.json").read_text()
    clock.now += 60
    with pytest.raises(IdentityError, match="the credential of alice has expired"):
        store.check(second)
    assert not store.remove("../operators/alice")
    assert store.remove("alice")
    assert not store.remove("alice")
    assert store.list() == ()


@pytest.mark.parametrize(("name", "ttl"), [("", 1), ("../x", 1), ("a b", 1), ("a", 0), ("a", 3651 * DAYS)])
def test_what_is_no_operator(tmp_path: Path, name: str, ttl: float) -> None:
    with pytest.raises(ConfigError):
        OperatorStore(tmp_path, ManualClock()).add(name, Role.VIEWER, ttl=ttl)


REQUESTS = [
    ("GET", "/v1/operator", {}, Role.VIEWER),
    ("GET", "/v1/nodes", {}, Role.VIEWER),
    ("GET", "/v1/findings", {}, Role.VIEWER),
    ("GET", "/v1/registrations", {}, Role.VIEWER),
    ("POST", "/v1/configuration", {"proxy": "x"}, Role.VIEWER),
    ("POST", "/v1/certificates/retry", {}, Role.EDITOR),
    ("POST", "/v1/forget", {"service": "x"}, Role.EDITOR),
    ("POST", "/v1/recall", {"id": "88875c58"}, Role.EDITOR),
    ("POST", "/v1/requests", {"status": "5xx"}, Role.EDITOR),
    ("GET", "/v1/tokens", {}, Role.ADMIN),
    ("POST", "/v1/tokens", {"service_account": "reviews"}, Role.ADMIN),
    ("POST", "/v1/tokens/revoke", {"id": "0" * 16}, Role.ADMIN),
]


@pytest.mark.parametrize("role", Role)
async def test_each_role_may_do_what_it_says(control: RunningControl, role: Role) -> None:
    _, credential = control.operators.add("alice", role)
    client = Client(control)
    for method, path, body, needed in REQUESTS:
        answer = await client.ask(method, path, body or b"", authorization=f"Bearer {credential}")
        if role < needed:
            assert (answer.status, answer.code) == (403, "not_admin"), path
            assert f"alice has the role {role.word}" in answer.json["message"]
        else:
            assert answer.status in {200, 400}, path
    control.operators.remove("alice")
    answer = await client.ask("GET", "/v1/nodes", authorization=f"Bearer {credential}")
    assert (answer.status, answer.code) == (401, "no_credential")


@pytest.mark.parametrize(("shown", "reported"), [({}, False), ({"authorization": "Bearer mistaken"}, True)])
async def test_a_wrong_credential_is_called_one(control: RunningControl, shown: dict[str, str], reported: bool) -> None:
    answer = await Client(control).ask("GET", "/v1/nodes", **shown)
    assert (answer.status, "the credential in the request is not valid" in answer.json["message"]) == (403, reported)


async def test_an_operator_is_no_workload(control: RunningControl) -> None:
    """Its credential gets no certificate."""
    _, credential = control.operators.add("alice", Role.ADMIN)
    answer = await Client(control).ask("POST", "/v1/certificates", {"csr": "x"}, authorization=f"Bearer {credential}")
    assert answer.status == 403


async def test_a_token_made_from_elsewhere_works_and_is_recorded(control: RunningControl) -> None:
    _, credential = control.operators.add("alice", Role.ADMIN)
    asked = {"service_account": "reviews", "namespace": "shop", "ttl": 60}
    answer = await Client(control).ask("POST", "/v1/tokens", asked, authorization=f"Bearer {credential}")
    token = control.tokens.check(answer.json["token"])
    assert token.identity == answer.json["made"]["identity"] == "ns/shop/sa/reviews"
    assert answer.json["ca_hash"] == control.authority.pin
    last = audit_lines(control.state)[-1]
    assert (last["event"], last["by"], last["token"]) == ("token_created", "alice", token.id)
