"""Roots of several trust domains in one mesh: each vouches for its own, whichever side shows the certificate."""

from __future__ import annotations

import time

import attrs
import pytest

from meshd.certs.spiffe.federation import read_banned, read_federated_roots, write_banned, write_federated_roots
from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import mesh_context
from meshd.certs.tls.peers import verify_spiffe
from meshd.errors import IdentityError
from meshd.net.tls.connection import TlsConnection
from tests.support.builders.pki import RATINGS, REVIEWS, make_ca
from tests.support.builders.tls import handshake, needs_chains

OURS, THEIRS, THIRD = make_ca("ours"), make_ca("theirs"), make_ca("third").intermediate()
STRANGER = "spiffe://other.example/ns/web/sa/shop"
FOREIGN = write_federated_roots({"other.example": THEIRS.pem, "third.example": THIRD.root_pem})
DOMAINS = ("cluster.local", "other.example", "third.example")


def known(identity: Identity) -> Identity:
    """As the mesh's control plane gives it."""
    return attrs.evolve(identity, bundle_pem=OURS.pem, foreign_pem=FOREIGN)


@pytest.mark.parametrize("foreign_serves", [False, True])
@pytest.mark.parametrize(
    ("foreign", "accepted"),
    [
        (OURS.issue(RATINGS), True),
        (THEIRS.issue(STRANGER), True),
        pytest.param(THIRD.issue("spiffe://third.example/x"), True, marks=needs_chains),
        (THEIRS.issue(RATINGS), False),
        (OURS.issue(STRANGER), False),
        (THEIRS.issue("spiffe://third.example/x"), False),
        (make_ca("nobody").issue(STRANGER), False),
        (THEIRS.issue("spiffe://fourth.example/x"), False),
    ],
    ids=["ours", "theirs", "third", "theirs says ours", "ours says theirs", "theirs says third", "nobody", "fourth"],
)
async def test_a_bundle_vouches_for_its_own_domain(foreign: Identity, accepted: bool, foreign_serves: bool) -> None:
    home = known(OURS.issue(REVIEWS))
    own = mesh_context(home, server=not foreign_serves, wall_clock=time.time)
    theirs = mesh_context(attrs.evolve(foreign, bundle_pem=OURS.pem), server=foreign_serves)
    verify = verify_spiffe(trust_domains=DOMAINS)
    if foreign_serves:
        judged, _ = await handshake(own, theirs, verify=verify)
    else:
        _, judged = await handshake(theirs, own, server_verify=verify)
    assert isinstance(judged, TlsConnection) is accepted, judged


def test_both_texts_come_back_as_they_were() -> None:
    assert dict(read_federated_roots(FOREIGN)) == {"other.example": THEIRS.pem, "third.example": THIRD.root_pem}
    assert dict(read_federated_roots("")) == {}
    text = write_banned([REVIEWS, REVIEWS], [0xAB, 1])
    assert text == f"{REVIEWS}\nserial 1\nserial ab"
    assert (read_banned(f"{text}\n").identities, read_banned(text).serials) == ({REVIEWS}, {1, 0xAB})


@pytest.mark.parametrize("text", ["reviews", "serial x", f"{REVIEWS}\nhttps://x"])
def test_what_is_no_text_of_bans(text: str) -> None:
    with pytest.raises(IdentityError):
        read_banned(text)


@pytest.mark.parametrize("text", [OURS.pem, " ", "# spiffe://a\nhello", f"hello\n{FOREIGN}"])
def test_what_is_no_text_of_roots(text: str) -> None:
    with pytest.raises(IdentityError):
        read_federated_roots(text)
