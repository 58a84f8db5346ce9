"""Handshakes that fail, from the side of who calls: the step, the cause, and what mends it."""

from __future__ import annotations

import ssl
import time
from collections.abc import Awaitable, Callable

import pytest
import trio

from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import Credential, TlsSettings, mesh_context
from meshd.certs.tls.diagnosis import CLIENT, CONNECTION, SERVER, TLS, Attempt, ExpectedCertificate, diagnose
from meshd.certs.tls.peers import verify_spiffe
from meshd.certs.tls.probe import probe_handshake
from meshd.certs.x509.crypto import load_certificates
from meshd.errors import MeshdError
from meshd.net.abc import Connection
from meshd.net.memory import memory_pair
from meshd.net.tls.connection import NO_APPLICATION_PROTOCOL, wrap_server
from tests.support.builders.pki import DAY, RATINGS, REVIEWS, make_ca
from tests.support.builders.tls import with_chains

CA, OTHER = make_ca(), make_ca("other")
SERVER_SIDE = CA.issue(REVIEWS)
US = CA.issue(RATINGS)
EXPIRED = CA.issue(RATINGS, not_before=time.time() - 21 * DAY, not_after=time.time() - 20 * DAY)

Serve = Callable[[Connection], Awaitable[None]]


def mesh(identity: Identity = SERVER_SIDE, domain: str = "cluster.local", **settings: str) -> Serve:
    context = mesh_context(identity, TlsSettings(**settings), server=True, wall_clock=time.time)  # type: ignore[arg-type]

    async def serve(connection: Connection) -> None:
        await wrap_server(connection, context, verify=verify_spiffe(trust_domains=[domain]))
        await trio.sleep_forever()

    return serve


def says(answer: bytes) -> Serve:
    async def serve(connection: Connection) -> None:
        await connection.receive()
        if answer:
            await connection.send(answer)
        await connection.aclose()

    return serve


async def says_nothing(_connection: Connection) -> None:
    await trio.sleep_forever()


CASES: dict[str, tuple[Serve, Identity | None, str, str]] = {
    "good": (mesh(), US, "", ""),
    "good, TLS 1.2": (mesh(maximum_version="TLSv1_2"), US, "", ""),
    "plain text": (says(b"HTTP/1.1 400 Bad Request\r\n\r\n"), US, TLS, "uses plain HTTP at this port"),
    "another protocol": (says(b"\x05\0\0\0\x0a8.0.36"), US, TLS, "a protocol other than TLS"),
    "closed": (says(b""), US, TLS, "plaintext at this port, or it does not support the requested name"),
    "silent": (says_nothing, US, TLS, "does not respond to the TLS handshake"),
    "other protocols": (says(NO_APPLICATION_PROTOCOL), US, TLS, "none of the protocols that we offer"),
    "a stranger's server": (mesh(OTHER.issue(REVIEWS, bundle_pem=CA.root_pem)), US, SERVER, "signed by 'CN=other'"),
    "strict, and nothing shown": (mesh(), None, CLIENT, "mutual TLS is STRICT"),
    "strict, TLS 1.2": (mesh(maximum_version="TLSv1_2"), None, CLIENT, "mutual TLS is STRICT"),
    "we are strangers": (
        mesh(),
        OTHER.issue(RATINGS),
        CLIENT,
        "does not trust the CA that signed our certificate, 'CN=other'",
    ),
    "we have expired": (mesh(), EXPIRED, CLIENT, "rejects our certificate: it expired 20 days ago"),
    "another domain there": (mesh(domain="else"), US, CLIENT, "after it had received our certificate"),
}


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize("name", with_chains(CASES, "strict, TLS 1.2"))
async def test_the_step_and_the_cause(name: str, nursery: trio.Nursery, autojump_clock: object) -> None:
    serve, identity, step, message = CASES[name]
    ours, theirs = memory_pair()

    async def be_server() -> None:
        try:
            await serve(theirs)
        except MeshdError:
            theirs.close()

    nursery.start_soon(be_server)
    credential = Credential(identity.chain_pem, identity.key_pem) if identity else None
    tried = await probe_handshake(ours, server_name="reviews", alpn=("istio",), credential=credential)
    expected = ExpectedCertificate(
        now=time.time(), roots=(CA.certificate,), trust_domains=("cluster.local",), purpose="server"
    )
    chain = tuple(load_certificates(identity.chain_pem)) if identity else ()
    found = diagnose(tried, expected, client_chain=chain, alpn=("istio",))
    assert [each.name for each in found.steps if each.ok is False] == [step] * bool(step)
    assert message in "".join(each.message for each in found.faults[:1])
    assert bool(found.faults) is bool(step)


def test_nobody_is_there() -> None:
    found = diagnose(Attempt(unreachable="10.0.0.1:1: connection refused"), ExpectedCertificate(now=0, roots=()))
    assert [(each.name, each.ok) for each in found.steps][:2] == [(CONNECTION, False), (TLS, None)]


async def test_what_is_too_weak_for_the_mesh_is_seen_all_the_same(nursery: trio.Nursery) -> None:
    ours, theirs = memory_pair()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers("AES128-SHA:@SECLEVEL=0")
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    nursery.start_soon(_refuse_all, theirs, context)
    tried = await probe_handshake(ours)
    assert diagnose(tried, ExpectedCertificate(now=0, roots=())).faults[0].code in {"refused", "tls"}


async def _refuse_all(connection: Connection, context: ssl.SSLContext) -> None:
    """A server without a certificate."""
    with pytest.raises(MeshdError):
        await wrap_server(connection, context)
