"""Revocation lists: whom they take back, and what becomes of those that they say nothing of."""

from __future__ import annotations

import ssl
import time

import attrs
import pytest

from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import mesh_context
from meshd.certs.x509.crl import MAX_PEM_SIZE, Revocations, read_lists
from meshd.errors import IdentityError
from tests.support.builders.pki import DAY, RATINGS, REVIEWS, make_ca, make_crl
from tests.support.builders.tls import handshake_error

ROOT = make_ca("root")
BETWEEN = ROOT.intermediate("between")
GOOD, BAD = BETWEEN.issue(REVIEWS), BETWEEN.issue(RATINGS)


def chain(identity: Identity) -> list[bytes]:
    """As OpenSSL gives it: leaf first, root last."""
    blocks = (identity.chain_pem + identity.bundle_pem).split("-----BEGIN CERTIFICATE-----")[1:]
    return [ssl.PEM_cert_to_DER_cert(f"-----BEGIN CERTIFICATE-----{block}") for block in blocks]


def test_a_certificate_that_was_taken_back_is_refused_and_no_other() -> None:
    revocations = Revocations(read_lists(make_crl(BETWEEN, BAD) + "\nwords between\n" + make_crl(ROOT)))
    revocations.check(chain(GOOD), time.time())
    with pytest.raises(IdentityError, match="certificate has been revoked"):
        revocations.check(chain(BAD), time.time())
    with pytest.raises(IdentityError, match="certificate has been revoked"):
        revocations.check(chain(BAD)[:1], time.time())


def test_who_needs_an_authority_that_was_taken_back_is_refused() -> None:
    between = Identity("", "", "", "", 0, 0, f"{BETWEEN.certificate.serial_number:x}")
    revocations = Revocations(read_lists(make_crl(ROOT, between)), strict=False)
    with pytest.raises(IdentityError, match="a CA above it has been revoked"):
        revocations.check(chain(GOOD), time.time())


def test_lists_of_ones_own_must_tell_of_everybody_and_in_time() -> None:
    old = read_lists(make_crl(BETWEEN, BAD, next_update=time.time() - 60) + make_crl(ROOT))
    partial = read_lists(make_crl(BETWEEN, BAD))
    with pytest.raises(IdentityError, match="has been outdated since 20"):
        Revocations(old).check(chain(GOOD), time.time())
    with pytest.raises(IdentityError, match="no revocation list from the CA"):
        Revocations(partial).check(chain(GOOD), time.time())
    for lists in (old, partial):
        Revocations(lists, strict=False).check(chain(GOOD), time.time() + DAY)
        with pytest.raises(IdentityError, match="revoked"):
            Revocations(lists, strict=False).check(chain(BAD), time.time())
    Revocations((*old, *partial)).check(chain(GOOD), time.time())
    Revocations(partial).check(chain(GOOD)[:2], time.time())


@pytest.mark.parametrize("revoked", [GOOD, BAD], ids=["server", "client"])
async def test_the_mesh_s_lists_count_on_both_sides(revoked: Identity) -> None:
    crl = make_crl(BETWEEN, revoked)
    server = mesh_context(attrs.evolve(GOOD, crl_pem=crl), server=True, wall_clock=time.time)
    client = mesh_context(attrs.evolve(BAD, crl_pem=crl), server=False, wall_clock=time.time)
    assert "certificate has been revoked" in await handshake_error(client, server)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "there is no revocation list"),
        (ROOT.pem, "there is no revocation list"),
        (make_crl(ROOT).replace("-----END X509 CRL-----", ""), "there is no revocation list"),
        (make_crl(ROOT)[:120] + "\n-----END X509 CRL-----\n", "cannot be read"),
        ("x" * (MAX_PEM_SIZE + 1), "the limit is"),
    ],
)
def test_what_is_no_list_is_told(text: str, why: str) -> None:
    with pytest.raises(IdentityError, match=why):
        read_lists(text)


def test_a_list_applies_even_if_a_certificate_spells_its_issuer_differently() -> None:
    renamed = chain(BAD)[0].replace(b"between", b"BETWEEN")
    with pytest.raises(IdentityError, match="has been revoked"):
        Revocations(read_lists(make_crl(BETWEEN, BAD)), strict=False).check([renamed, *chain(BAD)[1:]], time.time())


def test_a_certificate_is_revoked_also_if_the_chain_omits_its_issuer() -> None:
    leaf, *_, root = chain(BAD)
    with pytest.raises(IdentityError, match="certificate has been revoked"):
        Revocations(read_lists(make_crl(BETWEEN, BAD)), strict=False).check([leaf, root], time.time())


def test_a_list_revokes_its_own_signer_only_as_a_leaf() -> None:
    root = Identity("", "", "", "", 0, 0, f"{ROOT.certificate.serial_number:x}")
    revocations = Revocations(read_lists(make_crl(ROOT, root)), strict=False)
    revocations.check(chain(GOOD), time.time())
    with pytest.raises(IdentityError, match="revoked"):
        revocations.check(chain(GOOD)[-1:], time.time())
