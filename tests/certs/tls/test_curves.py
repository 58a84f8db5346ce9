"""The elliptic curves of a TLS context: what a handshake uses, and what this Python can set."""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from typing import Any

import pytest

from meshd.certs.tls import curves as tls_curves
from meshd.certs.tls.contexts import Credential, TlsContexts
from meshd.certs.tls.curves import curves_for_client, set_curves
from meshd.certs.tls.servers import gateway_server
from meshd.errors import ConfigError
from meshd.net.sniffing import classify
from tests.support.builders.pki import make_ca
from tests.support.builders.tls import IdentityHolder, handshake_sync


def handshake(server_curves: tuple[str, ...], client_curves: tuple[str, ...]) -> bool:
    """Whether a client with these curves can connect to a gateway's server with those."""
    ca = make_ca()
    identity = ca.issue(dns=["x"])
    contexts = TlsContexts(IdentityHolder(), wall_clock=time.time)
    credential = Credential(identity.chain_pem, identity.key_pem)
    server = gateway_server(contexts, credential, ecdh_curves=server_curves)
    client = contexts.web_client(roots_pem=ca.root_pem, ecdh_curves=client_curves)
    with suppress(ssl.SSLError):
        return bool(handshake_sync(client, server, "x"))
    return False


def test_a_handshake_uses_only_the_configured_curves() -> None:
    assert handshake((), ("P-384",))
    assert handshake(("P-384",), ())
    assert handshake(("P-256",), ("P-256",))
    assert not handshake(("P-256",), ("P-521",))
    assert not handshake(("P-384",), ("P-256",))


def test_curves_that_nothing_supports() -> None:
    with pytest.raises(ConfigError, match="supports none of the curves nonsense: add P-256"):
        handshake(("nonsense",), ())


@pytest.mark.skipif(tls_curves.SETS_LISTS, reason="this Python sets all curves")
def test_the_first_curve_that_the_client_supports() -> None:
    curves = ("X25519MLKEM768", "P-384", "P-256")
    assert curves_for_client(curves, bytes((0x11, 0xEC, 0, 23, 0, 24))) == ("P-384",)
    assert curves_for_client(curves, bytes((0, 29, 0, 23))) == ("P-256",)
    assert curves_for_client(curves, bytes((0, 29))) == curves, "the handshake then fails"
    assert curves_for_client(curves, b"") == curves
    assert curves_for_client(("P-384",), bytes((0, 23))) == ("P-384",)


def test_a_newer_python_gets_the_whole_list(monkeypatch: pytest.MonkeyPatch) -> None:
    class NewContext:
        groups = ""

        def __init__(self, _protocol: object = None) -> None:
            pass

        def set_groups(self, groups: str) -> None:
            if "Kyber" in groups:
                raise ssl.SSLError(1, "unknown group")
            self.groups = groups

    monkeypatch.setattr(tls_curves, "SETS_LISTS", True)
    monkeypatch.setattr(tls_curves.ssl, "SSLContext", NewContext)
    tls_curves.is_usable.cache_clear()
    try:
        context: Any = NewContext()
        set_curves(context, ("X25519MLKEM768", "X25519Kyber768Draft00", "P-256"))
        assert context.groups == "X25519MLKEM768:P-256"
        assert curves_for_client(("P-256", "P-384"), b"") == ("P-256", "P-384")
    finally:
        tls_curves.is_usable.cache_clear()


def offered_curves(data: bytes) -> bytes:
    found = classify(data, tls=True, http=False)
    return found.hello.curves if found and found.hello else b""


def test_the_curves_in_a_client_hello() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.set_ecdh_curve("secp384r1")
    sent = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent).do_handshake()
    data = sent.read()
    assert offered_curves(data) == bytes((0, 24))
    message = data[5:]
    pieces = [message[at : at + 50] for at in range(0, len(message), 50)]
    assert offered_curves(b"".join(b"\x16\x03\x01" + len(each).to_bytes(2) + each for each in pieces)) == bytes((0, 24))
    for end in range(len(data)):
        assert offered_curves(data[:end]) in {b"", bytes((0,)), bytes((0, 24))}, "no input raises an exception"
