"""If Python reports only the peer's own certificate, no peer gets in that the whole chain would keep out."""

from __future__ import annotations

import contextlib
import ssl
import time

import attrs
import pytest

from meshd.certs.spiffe.federation import write_federated_roots
from meshd.certs.tls.chains import rebuild_chain
from meshd.certs.tls.contexts import mesh_context
from meshd.certs.tls.untrusted import is_client_chain_verified, trust_anyone
from meshd.errors import IdentityError
from meshd.internals import tls_chain, tls_messages
from meshd.internals.switch import Internal
from tests.support.builders.pki import DAY, RATINGS, REVIEWS, make_ca, make_crl
from tests.support.builders.tls import handshake_sync

ROOT = make_ca()
OURS, THEIRS = ROOT.intermediate("ours"), ROOT.intermediate("theirs")
REFUSED = (IdentityError, ssl.SSLCertVerificationError)


@pytest.fixture(autouse=True)
def without_chains(monkeypatch):
    monkeypatch.delattr(ssl.SSLObject, "get_verified_chain", raising=False)
    monkeypatch.setattr(tls_chain, "IS_PUBLIC", False)
    monkeypatch.setattr(tls_chain, "INTERNAL", Internal("tls_chain", lambda: False))


def simulated_clock():
    return time.time()


def server_context(wall_clock=time.time, **fields):
    return mesh_context(attrs.evolve(OURS.issue(REVIEWS), **fields), server=True, wall_clock=wall_clock)


def handshake(context, identity):
    return handshake_sync(mesh_context(identity, server=False, mode=ssl.CERT_NONE), context)


def accept(context, identity):
    context.check_peer(handshake(context, identity))


@pytest.mark.parametrize("wall_clock", [time.time, simulated_clock])
def test_an_expired_intermediate_is_refused(wall_clock):
    # It has the name of a valid one.
    expired = make_ca("ours", parent=ROOT, not_before=time.time() - 2 * DAY, not_after=time.time() - DAY)
    context = server_context(wall_clock)
    for ca in (ROOT, OURS):
        accept(context, ca.issue(RATINGS))
    with pytest.raises(REFUSED, match=r"expired|cannot be checked"):
        accept(context, attrs.evolve(expired, chain_pem=expired.pem, root_pem=ROOT.pem).issue(RATINGS))


def test_an_unknown_intermediate_is_accepted_unless_it_could_be_revoked():
    accept(server_context(), THEIRS.issue(RATINGS))
    revoked = OURS.issue(RATINGS)
    context = server_context(crl_pem=make_crl(OURS, revoked))
    accept(context, OURS.issue(RATINGS))
    with pytest.raises(IdentityError, match="revoked"):
        accept(context, revoked)
    with pytest.raises(IdentityError, match=r"theirs.* cannot be checked"):
        accept(context, THEIRS.issue(RATINGS))


def test_a_foreign_root_is_valid_only_for_its_domain():
    foreign = make_ca("foreign")
    context = server_context(foreign_pem=write_federated_roots({"other.example": foreign.pem}))
    accept(context, foreign.issue("spiffe://other.example/a"))
    for ca in (foreign, foreign.intermediate("ours")):
        with pytest.raises(IdentityError):
            accept(context, ca.issue(RATINGS))


@pytest.mark.parametrize("has_messages", [False, True])
def test_a_client_of_an_unknown_issuer_never_counts_as_verified(has_messages, monkeypatch):
    def is_verified(ca):
        trust_anyone(context := server_context())
        return is_client_chain_verified(handshake(context, ca.issue(RATINGS)))

    monkeypatch.setattr(tls_messages.INTERNAL, "_problem", "" if has_messages else "it is off")
    assert is_verified(OURS)
    with contextlib.nullcontext() if has_messages else pytest.raises(ssl.SSLCertVerificationError):
        assert not is_verified(make_ca("unknown"))


def test_a_chain_has_a_limited_length(monkeypatch):
    assert len(rebuild_chain(ssl.PEM_cert_to_DER_cert(OURS.pem), ROOT.pem, "")) == 2
    monkeypatch.setattr("meshd.certs.tls.chains.MAX_CHAIN_LENGTH", 0)
    with pytest.raises(IdentityError, match="cannot be checked"):
        rebuild_chain(ssl.PEM_cert_to_DER_cert(THEIRS.pem), ROOT.pem, "")
