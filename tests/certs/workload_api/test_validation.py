"""Which tokens prove who they say."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshd.certs.workload_api.validation import check_svid
from meshd.errors import IdentityError
from tests.support.builders.tokens import Signer

NOW = 1_800_000_000.0
OURS, THEIRS = Signer("ES256", kid="one"), Signer("PS256", kid="one")
EDWARDS = Signer("EdDSA", kid="edwards")
KEYS = {
    "cluster.local": json.dumps({"keys": [{**OURS.jwk, "use": "jwt-svid"}, EDWARDS.jwk]}),
    "partner.example": json.dumps({"keys": [THEIRS.jwk, {**OURS.jwk, "kid": "x509", "use": "x509-svid"}]}),
}
GOOD: dict[str, Any] = {"sub": "spiffe://cluster.local/web", "aud": ["shop", "bank"], "exp": NOW + 60, "team": "one"}


def check(token: str) -> Any:
    return check_svid(token, "shop", KEYS, local_domain="cluster.local", now=NOW)


def test_good_tokens() -> None:
    proven = check(OURS.token(**GOOD))
    assert (proven.spiffe_id, proven.claims["team"], proven.claims["aud"]) == (GOOD["sub"], "one", ["shop", "bank"])
    # What a partner says beyond SPIFFE's claims means nothing here.
    foreign = check(THEIRS.token(**{**GOOD, "sub": "spiffe://partner.example/web", "aud": "shop"}))
    assert foreign.claims == {"sub": "spiffe://partner.example/web", "aud": ["shop"], "exp": NOW + 60}


@pytest.mark.parametrize(
    ("signer", "header", "claims", "why"),
    [
        (Signer("ES256", kid="one"), {}, {}, "signature does not match its key"),
        (THEIRS, {}, {}, "signature does not match its key"),
        (OURS, {}, {"sub": "spiffe://partner.example/web"}, "signature does not match its key"),
        (OURS, {"kid": None}, {}, "does not name its key"),
        (OURS, {"kid": "x509"}, {"sub": "spiffe://partner.example/web"}, "there is no key 'x509'"),
        (OURS, {}, {"sub": "spiffe://other.example/web"}, "there is no key 'one' of trust domain 'other.example'"),
        (OURS, {}, {"sub": "web"}, "is not a valid SPIFFE ID"),
        (OURS, {}, {"sub": None}, "is not a valid SPIFFE ID"),
        (OURS, {}, {"exp": None}, "missing exp"),
        (OURS, {}, {"exp": NOW - 61}, "expired"),
        (OURS, {}, {"aud": None}, "is for"),
        (OURS, {}, {"aud": "https://shop"}, "is for"),
        (EDWARDS, {}, {}, "signature algorithm EdDSA is not allowed"),
    ],
)
def test_tokens_that_prove_nothing(signer: Signer, header: dict[str, Any], claims: dict[str, Any], why: str) -> None:
    with pytest.raises(IdentityError, match=why):
        check(signer.token(header, **{**GOOD, **claims}))


def test_what_is_no_token() -> None:
    for text in ("", "a.b", "ä.ö.ü"):
        with pytest.raises(IdentityError):
            check(text)
