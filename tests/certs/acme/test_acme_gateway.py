"""A real gateway with --acme, and an authority that connects to its ports."""

from __future__ import annotations

import http.client
import signal
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from hashlib import sha256
from pathlib import Path

import attrs
import pytest
from cryptography import x509

from tests.support.builders.pki import make_ca, tls_server
from tests.support.fakes.acme import HOST, SITE, FakeAuthority, Wanted
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.programs import PATIENCE, QUIET, Program, running_forked

PROOF = x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31")


@attrs.define(eq=False)
class Site:
    """Where the gateway listens, as its log says."""

    authority: FakeAuthority
    plain: int = 0
    secure: int = 0
    known: threading.Event = attrs.Factory(threading.Event)

    def find(self, program: Program) -> None:
        self.secure = int(program.wait_for(r"INFO ready.*_443=127\.0\.0\.1:(\d+)")[1])
        self.plain = int(program.wait_for(r"INFO ready.*_80=127\.0\.0\.1:(\d+)")[1])
        self.known.set()

    def verify(self, wanted: Wanted) -> str:
        """What a real authority does (RFC 8555, section 8.3, and RFC 8737, section 3)."""
        assert self.known.wait(60)
        if wanted.kind == "http-01":
            path = f"/.well-known/acme-challenge/{wanted.token}"
            with closing(http.client.HTTPConnection("127.0.0.1", self.plain, timeout=PATIENCE)) as connection:
                connection.request("GET", path, headers={"host": wanted.host, "connection": "close"})
                found = connection.getresponse().read().decode()
            return "" if found == wanted.key_authorization else "unauthorized"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols(["acme-tls/1"])
        with (
            socket.create_connection(("127.0.0.1", self.secure), 30) as plain,
            context.wrap_socket(plain, server_hostname=wanted.host) as tls,
        ):
            assert tls.selected_alpn_protocol() == "acme-tls/1"
            shown = x509.load_der_x509_certificate(tls.getpeercert(binary_form=True) or b"")
        proof = shown.extensions.get_extension_for_oid(PROOF)
        assert proof.critical
        assert isinstance(proof.value, x509.UnrecognizedExtension)
        return "" if proof.value.value[2:] == sha256(wanted.key_authorization.encode()).digest() else "unauthorized"

    def page(self) -> tuple[str, int]:
        """What a browser gets that trusts the authority, and the certificate's serial number."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=self.authority.ca.pem)
        with (
            socket.create_connection(("127.0.0.1", self.secure), 30) as plain,
            context.wrap_socket(plain, server_hostname=HOST) as tls,
        ):
            tls.sendall(f"GET / HTTP/1.1\r\nhost: {HOST}\r\nconnection: close\r\n\r\n".encode())
            text = b"".join(iter(lambda: tls.recv(4096), b"")).decode()
            return text.rpartition("\r\n")[2], int(str((tls.getpeercert() or {})["serialNumber"]), 16)


@contextmanager
def serving(directory: Path) -> Iterator[Site]:
    """The authority behind HTTPS on loopback."""
    ca, lock = make_ca(), threading.Lock()
    identity = ca.issue(dns=["localhost"])
    (directory / "roots.pem").write_text(ca.pem)

    class Page(Handler):
        protocol_version = "HTTP/1.1"

        def answer(self) -> None:
            body = self.read_body()
            with lock:
                status, headers, data = site.authority.respond(self.command, self.path, body)
            self.reply(status, data if self.command != "HEAD" else b"", headers.items())

        do_GET = do_HEAD = do_POST = answer

    with ThreadedServer(Page, tls=tls_server(identity)) as server:
        site = Site(FakeAuthority(f"https://localhost:{server.server_port}", time.time))
        site.authority.check = site.verify
        yield site


def gateway(directory: Path, site: Site) -> tuple[str, ...]:
    (directory / "site.yaml").write_text(SITE)
    ports = ("--port", "80=127.0.0.1:0", "--port", "443=127.0.0.1:0")
    acme = ("--acme", "you@example.com", "--acme-directory", f"{site.authority.url}/directory")
    files = ("--config", str(directory / "site.yaml"), "--state", str(directory / "state"))
    return ("gateway", *files, *ports, *QUIET, *acme, "--acme-ca-file", str(directory / "roots.pem"))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["tls-alpn-01", pytest.param("http-01", marks=pytest.mark.long)])
def test_no_connection_fails_during_renewals_and_after_a_crash(tmp_path: Path, kind: str) -> None:
    with serving(tmp_path) as site:
        site.authority.kinds = (kind, "dns-01")
        site.authority.lifetime = 30
        arguments = gateway(tmp_path, site)
        with running_forked(tmp_path, *arguments) as program:
            site.find(program)
            program.wait_for("INFO received a certificate")
            seen = set()
            while len(seen) < 3:
                text, serial = site.page()
                assert text == "hello"
                seen.add(serial)
                time.sleep(0.1)
            program.signal(signal.SIGKILL)
            program.wait()
        with running_forked(tmp_path, *arguments) as program:
            site.find(program)
            assert site.page()[0] == "hello", "the stored certificate is in use at once"
            assert len(site.authority.accounts) == 1
            assert program.stop() == 0
