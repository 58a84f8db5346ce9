"""Bundles as SPIFFE has them: ours can be read by others, theirs by us, and nonsense by nobody."""

from __future__ import annotations

import json
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from meshd.certs.jwt.keys import read_keys
from meshd.certs.spiffe.bundle import (
    MAX_REFRESH_INTERVAL,
    MIN_REFRESH_INTERVAL,
    REFRESH_INTERVAL,
    read_bundle,
    write_bundle,
)
from meshd.errors import IdentityError
from tests.support.builders.pki import REVIEWS, make_ca

ROOT, RSA = make_ca(), make_ca("rsa", key=rsa.generate_private_key(65537, 2048))
TOKENS = {"kty": "EC", "use": "jwt-svid", "kid": "1", "crv": "P-256", "x": "a", "y": "b"}


def plain(**more: Any) -> dict[str, Any]:
    return {**json.loads(write_bundle([ROOT.pem], 7)), **more}


def test_a_bundle_comes_back_without_what_is_for_others() -> None:
    written = write_bundle([ROOT.pem, RSA.pem], 7, refresh=60, tokens=[TOKENS])
    found = read_bundle(written)
    assert (found.roots, found.sequence, found.refresh) == ((ROOT.pem, RSA.pem), 7, 60)
    assert json.loads(found.tokens) == {"keys": [{name: value for name, value in TOKENS.items() if name != "use"}]}
    keys = json.loads(written)["keys"]
    assert [each["kty"] for each in keys] == ["EC", "RSA", "EC"]
    # The numbers beside the certificates are those of its keys, as any reader of JSON Web Keys has them.
    assert len(read_keys({"keys": [{**each, "use": "sig"} for each in keys[:2]]})) == 2


@pytest.mark.parametrize(
    ("change", "roots", "refresh"),
    [
        ({"keys": []}, 0, REFRESH_INTERVAL),
        ({"spiffe_refresh_hint": 1}, 1, MIN_REFRESH_INTERVAL),
        ({"spiffe_refresh_hint": 10**9}, 1, MAX_REFRESH_INTERVAL),
        ({"spiffe_refresh_hint": "60", "spiffe_sequence": None, "more": 1}, 1, REFRESH_INTERVAL),
        ({"keys": [{"use": "other"}, {}, 5]}, 0, REFRESH_INTERVAL),
    ],
)
def test_what_is_strange_and_good(change: dict[str, Any], roots: int, refresh: float) -> None:
    found = read_bundle(json.dumps(plain(**change)).encode())
    assert (len(found.roots), found.refresh) == (roots, refresh)


@pytest.mark.parametrize(
    "source",
    [
        b"",
        b"[]",
        b'{"keys": 5}',
        b'{"keys": [], "keys": []}',
        json.dumps({"keys": [{"use": "x509-svid"}]}).encode(),
        json.dumps({"keys": [{"use": "x509-svid", "x5c": ["aaaa"]}]}).encode(),
        b" " * 2_000_000,
    ],
)
def test_what_is_none(source: bytes) -> None:
    with pytest.raises(IdentityError):
        read_bundle(source)


def test_a_workload_vouches_for_nobody() -> None:
    leaf = ROOT.issue(REVIEWS).chain_pem
    assert read_bundle(write_bundle([leaf], 1)).roots == ()
