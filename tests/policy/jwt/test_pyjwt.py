"""meshd never accepts a token that PyJWT refuses.

Two rules of Envoy are outside the comparison: ``iat`` may be in the future, and an audience may have a scheme.
"""

import json
import random
import time
from functools import cache

import jwt
import pytest
from hypothesis import event, given, settings
from hypothesis import strategies as st

from meshd.policy.context import FilterContext
from meshd.policy.jwt.filter import make_tokens
from meshd.protocol.snapshot.filters import TokenRule, TokenRules
from tests.support.builders.exchanges import exchange
from tests.support.builders.tokens import Signer

pytestmark = pytest.mark.slow

ALGORITHMS = ["RS256", "RS512", "PS256", "ES256", "ES384", "ES512", "EdDSA"]
HEADER_NAMES = ["alg", "kid", "typ", "crit", "b64", "jwk"]
CLAIM_NAMES = ["iss", "sub", "aud", "exp", "nbf", "iat", "jti"]
# PyJWT reads the real clock, so all times are far from now.
SAMPLES = [None, True, False, 0, -1, 1e9, 9e9, 2**64, float("nan"), "", "9000000000", "none", "HS256", "ME", [], {}]
SAMPLES += [["shop"], ["shop", 1], ["other"], ["b64"], ["me"], "shops", *ALGORITHMS]
VALUES = st.sampled_from(SAMPLES) | st.text(max_size=3)
signer_for = cache(Signer)


def compare(signer, token):
    """Return whether meshd accepts the token. PyJWT must then read the same claims."""
    rules = TokenRules((TokenRule(issuer="me", keys=signer.jwks, audiences=("shop",)),))
    sent = exchange(headers=(("Authorization", f"Bearer {token}"),))
    if make_tokens(rules, FilterContext(random.Random(1), wall_clock=time.time)).request(sent) is not None:
        return False
    key = jwt.PyJWK(signer.jwk, signer.algorithm)
    claims = jwt.decode(token, key, issuer="me", audience="shop", options={"verify_iat": False})
    assert sent.request.claims == claims
    return True


def parts(signer, members):
    header, claims = {"alg": signer.algorithm, "kid": signer.kid}, {"iss": "me", "sub": "anna", "aud": "shop"}
    for name, value in members.items():
        (header if name in HEADER_NAMES else claims)[name] = value
    return json.dumps(header), json.dumps(claims)


@st.composite
def edited(draw, text, pieces):
    if draw(st.integers(0, 3)) < 3:
        return text
    at = draw(st.integers(0, len(text)) | st.sampled_from([1, len(text) - 1, len(text)]))
    return text[:at] + draw(st.sampled_from(pieces)) + text[at + draw(st.integers(0, 1)) :]


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_each_member_with_each_sample(algorithm):
    signer = signer_for(algorithm)
    assert compare(signer, signer.raw(*parts(signer, {})))
    for name in HEADER_NAMES + CLAIM_NAMES:
        for value in SAMPLES:
            compare(signer, signer.raw(*parts(signer, {name: value})))


@settings(max_examples=1000)
@given(
    st.sampled_from(ALGORITHMS),
    st.dictionaries(st.sampled_from(HEADER_NAMES + CLAIM_NAMES), VALUES, max_size=2),
    st.data(),
)
def test_edits_before_and_after_the_signature(algorithm, members, data):
    signer = signer_for(algorithm)
    pieces = [
        "",
        " ",
        '"',
        "\\",
        "\\ud800",
        "\ufeff",
        "\0",
        ",",
        "}",
        '"exp": 1,',
        ', "iss": "other"',
        '"alg": "none",',
    ]
    token = signer.raw(*(data.draw(edited(text, pieces)) for text in parts(signer, members)))
    event("accepted", compare(signer, data.draw(edited(token, ["", ".", "=", "A", "B", "-", "+", "/", "AAAA"]))))
