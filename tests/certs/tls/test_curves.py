"""The elliptic curves of a TLS context: what a handshake uses, and what this Python can set."""

from __future__ import annotations

import os
import re
import ssl
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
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
def test_the_first_curve_that_the_client_supports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_curves, "default_curves", lambda: ("X25519", "P-256"))
    curves = ("X25519MLKEM768", "P-384", "P-256")
    assert curves_for_client(curves, bytes((0x11, 0xEC, 0, 23, 0, 24))) == ("P-384",)
    assert curves_for_client(curves, bytes((0, 29, 0, 23))) == ("P-256",)
    assert curves_for_client(curves, bytes((0, 29))) == curves, "the handshake then fails"
    assert curves_for_client(curves, b"") == curves
    assert curves_for_client(("P-384",), bytes((0, 23))) == ("P-384",)


@pytest.mark.parametrize(
    ("own", "offered", "expected"),
    [
        ("P-384 P-256 X25519", (24, 25, 23, 29), ("P-256",)),
        ("X25519 P-256 P-384", (0x0A0A, 4588, 24, 23), ("P-256",)),
        ("P-384 P-256", (29, 24, 23), ("P-256",)),
        ("P-384 P-256 X25519", (0x0A0A, 4588, 29, 23, 24), ()),
        ("P-384 P-256 X25519", (24, 25), ()),
        ("P-384 P-521", (24, 23), ()),
        ("X25519MLKEM768 P-384 P-256", (24, 4588, 23), ()),
    ],
)
def test_a_cheap_curve_replaces_an_expensive_one_that_both_sides_only_prefer(monkeypatch, own, offered, expected):
    monkeypatch.setattr(tls_curves, "default_curves", lambda: tuple(own.split()))
    assert curves_for_client((), b"".join(number.to_bytes(2) for number in offered)) == expected


@pytest.mark.skipif(tls_curves.is_usable("X25519MLKEM768"), reason="this Python can set the post-quantum exchange")
def test_a_post_quantum_exchange_that_is_off_is_logged_once(monkeypatch, caplog) -> None:
    monkeypatch.setattr(tls_curves, "default_curves", lambda: ("X25519", "P-256"))
    tls_curves._warn_once.cache_clear()
    curves = ("X25519MLKEM768", "P-256")
    for _ in range(2):
        assert handshake(curves_for_client(curves, bytes((0x11, 0xEC, 0, 23))), curves)
    assert [re.findall(r"exchange is off (.*):", message) for message in caplog.messages] == [
        ["for clients"],
        ["for connections to servers outside the mesh"],
    ]


@pytest.mark.slow
@pytest.mark.parametrize("groups", ["", "P-384:P-521:P-256:X25519"])
def test_the_curves_of_real_handshakes_with_the_settings_of_a_machine(tmp_path, groups) -> None:
    settings = tmp_path / "openssl.cnf"
    sections = f"openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n[c]\nGroups = {groups}\n"
    settings.write_text(sections if groups else "")
    command = [sys.executable, Path(__file__).with_name("key_exchanges.py")]
    environment = {**os.environ, "OPENSSL_CONF": str(settings)}
    lines = subprocess.run(command, env=environment, check=True, capture_output=True, text=True).stdout.splitlines()
    usual = "P-256" if groups else "X25519MLKEM768" if ssl.OPENSSL_VERSION_INFO >= (3, 5) else "X25519"
    assert dict(line.split(": ") for line in lines) == {
        "sidecars": usual,
        "gateway": usual,
        "gateway with ecdhCurves": usual if usual == "X25519MLKEM768" else "P-384",
        "gateway with ecdhCurves and an old client": "P-384",
        "gateway with ecdhCurves and a client with another curve": "refused",
    }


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
