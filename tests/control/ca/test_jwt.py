"""The keys that sign tokens: one a day, known before it signs, and known as long as a token of it lives."""

from __future__ import annotations

import json
import stat
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from meshd.certs.jwt.keys import read_keys
from meshd.certs.jwt.tokens import read_token
from meshd.control.ca.jwt import RETRY_INTERVAL, JwtAuthority, replace_keys
from meshd.errors import IdentityError
from meshd.units import DAYS
from tests.support.builders.pki import key_to_pem
from tests.support.fakes.process import ManualClock

SUBJECT = "spiffe://example.org/ns/shop/sa/payments"
NOW = 20_000 * DAYS + 100.5


def test_a_token_says_who_and_for_whom(tmp_path: Path) -> None:
    wall = ManualClock(NOW)
    authority = JwtAuthority(tmp_path / "jwt", "example.org", wall)
    made = authority.sign(SUBJECT, ("db", "cache"))
    token = read_token(made.token.encode())
    issued = int(wall.now)
    assert token.claims == {
        "iss": "spiffe://example.org",
        "sub": SUBJECT,
        "aud": ["db", "cache"],
        "iat": issued,
        "exp": issued + 300,
    }
    assert (made.issued_at, made.expires_at) == (issued, issued + 300)
    (key,) = [each for each in read_keys(json.loads(authority.jwks)) if each.id == token.key]
    assert key.verifies("ES256", token.signature, token.signed)
    assert not key.verifies("ES256", token.signature, token.signed + b"x")
    assert {stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "jwt").iterdir()} == {0o600}


def test_every_key_is_known_before_it_signs_and_after(tmp_path: Path) -> None:
    wall = ManualClock(NOW)
    authority = JwtAuthority(tmp_path, "example.org", wall)
    known: set[str] = set()
    used = []
    for _ in range(4):
        before, known = known, {each.id for each in read_keys(json.loads(authority.jwks))}
        used.append(read_token(authority.sign(SUBJECT, ("db",)).token.encode()).key)
        assert not before or used[-1] in before
        assert {*used[-2:]} <= known
        assert len(known) <= 3
        # Another control plane with this directory has the same keys.
        assert JwtAuthority(tmp_path, "example.org", wall).jwks == authority.jwks
        wall.now += DAYS
    assert len(set(used)) == 4
    assert len(list(tmp_path.iterdir())) == 3


def test_a_broken_key_signs_nothing(tmp_path: Path) -> None:
    wall = ManualClock(NOW)
    (tmp_path / f"{int(wall.now // DAYS)}.pem").write_text("nonsense")
    tmp_path.chmod(0o700)
    authority = JwtAuthority(tmp_path, "example.org", wall)
    with pytest.raises(IdentityError, match="no usable key for signing tokens"):
        authority.sign(SUBJECT, ("db",))


@pytest.mark.parametrize(
    "key", [ec.generate_private_key(ec.SECP384R1()), ed25519.Ed25519PrivateKey.generate()], ids=type
)
def test_a_key_of_another_type_is_not_used(tmp_path: Path, key, caplog) -> None:
    authority = JwtAuthority(tmp_path, "example.org", ManualClock(NOW))
    assert (len(json.loads(authority.jwks)["keys"]), caplog.text) == (2, "")
    for name in ("20001.pem", "other.pem"):
        (tmp_path / name).write_text(key_to_pem(key))
    before = authority.jwks
    authority.reload()
    assert authority.jwks == before
    assert len(json.loads(JwtAuthority(tmp_path, "example.org", ManualClock(NOW)).jwks)["keys"]) == 1


def test_replaced_keys_are_used_after_a_reload(tmp_path):
    authority = JwtAuthority(tmp_path / "jwt", "cluster.local", lambda: 1e9)
    before = authority.jwks
    replace_keys(tmp_path / "jwt")
    authority.reload()
    assert authority.jwks != before


@pytest.mark.parametrize("is_repaired", [True, False])
def test_an_unreadable_key_is_tried_again_while_it_is_needed(tmp_path, is_repaired):
    clock = ManualClock(10 * DAYS)
    authority = JwtAuthority(tmp_path / "jwt", "cluster.local", clock)
    (tmp_path / "jwt/9.pem").write_text("damaged")
    assert authority.jwks
    assert authority.time_to_rotation == RETRY_INTERVAL
    if is_repaired:
        (tmp_path / "jwt/9.pem").unlink()
    else:
        clock.now += DAYS
    authority.reload()
    assert authority.jwks
    assert authority.time_to_rotation == DAYS
