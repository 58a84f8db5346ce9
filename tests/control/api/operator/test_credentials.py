"""Which stored records and which callers count as operators."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshd.certs.spiffe.id import SpiffeId
from meshd.control.api.operator.credentials import OperatorAuthenticator, OperatorStore
from meshd.control.api.operator.roles import Role
from meshd.control.api.requests import Caller, Refusal
from meshd.control.api.server import bearer_credential
from meshd.errors import IdentityError
from meshd.net.address import Address
from meshd.net.http.headers import Headers
from tests.support.builders.pki import RATINGS, REVIEWS

PEER = Address("10.0.0.5", 4000)


@pytest.mark.parametrize("change", [{"name": "bob"}, {"role": "root"}, {"expires": "never"}, {"more": "1"}, None])
def test_a_damaged_or_missing_record_is_no_operator(tmp_path: Path, change: dict[str, str] | None) -> None:
    store, path = OperatorStore(tmp_path / "operators", lambda: 0.0), tmp_path / "operators/ann.json"
    _, credential = store.add("ann", Role.VIEWER)
    if change is None:
        path.unlink()
    else:
        path.write_text(json.dumps(json.loads(path.read_text()) | change))
    with pytest.raises(IdentityError, match=r"does not know|cannot read"):
        store.check(credential)
    assert store.list() == ()


def test_only_the_listed_workloads_are_admins(tmp_path: Path) -> None:
    access = OperatorAuthenticator(OperatorStore(tmp_path, lambda: 0.0), lambda _caller: False, frozenset({REVIEWS}))
    assert access.require(Caller(PEER, SpiffeId.parse(REVIEWS)), Role.ADMIN, "apply").name == REVIEWS
    for caller in (Caller(PEER, SpiffeId.parse(RATINGS)), Caller(PEER)):
        with pytest.raises(Refusal, match="only operators can"):
            access.require(caller, Role.VIEWER, "look")


@pytest.mark.parametrize(("value", "credential"), [(b"bearer  a", "a"), (b"Basic a", "")])
def test_only_the_bearer_scheme_has_a_credential(value: bytes, credential: str) -> None:
    assert bearer_credential(Headers.of([(b"authorization", value)])) == credential
