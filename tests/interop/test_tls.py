"""TLS begun, ended and passed on, with curl, openssl and nginx at the ends; and servers that speak first."""

from __future__ import annotations

import smtplib
import socketserver
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest
import trio
from cryptography.hazmat.primitives.asymmetric import rsa

from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import DirectResponse
from tests.support.builders.pki import make_ca, make_crl
from tests.support.builders.snapshots import assemble, cluster, forward, gateway, route
from tests.support.builders.tls import FakeSecret
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.sidecars import LOOPBACK, WEB, WEB_TLS, LoopbackMesh
from tests.support.servers.web import find, nginx
from tests.support.system.http import ThreadedServer
from tests.support.system.programs import PATIENCE

SECURE = """
ssl_certificate {home}/web.pem; ssl_certificate_key {home}/web.pem; ssl_client_certificate {home}/roots.pem;
location / {{ return 200 "$ssl_server_name $ssl_client_verify $scheme"; }}
"""


@attrs.frozen
class Files:
    """Certificates on disk."""

    home: Path
    web: str
    roots: str


@pytest.fixture
def files(loopback: LoopbackMesh, tmp_path: Path) -> Files:
    web, roots = tmp_path / "web.pem", tmp_path / "roots.pem"
    web.write_text(loopback.web.certificate_pem + loopback.web.key_pem)
    roots.write_text(loopback.ca.root_pem)
    return Files(tmp_path, str(web), str(roots))


async def run(program: str, *arguments: str):
    with trio.fail_after(PATIENCE):
        return await trio.run_process(
            [find(program), *arguments], capture_stdout=True, capture_stderr=True, check=False
        )


async def curl(
    proxy: RunningProxy, *flags: str, scheme: str = "https", listener: str = "0.0.0.0_80"
) -> tuple[int, str]:
    """Exit code and body."""
    url = f"{scheme}://localhost:{proxy.address(listener).port}/"
    done = await run("curl", "-sS", "--max-time", "10", *flags, url)
    return done.returncode, done.stdout.decode()


@pytest.mark.slow
async def test_tls_ends_at_a_gateway(loopback: LoopbackMesh, files: Files) -> None:
    answer = route(DirectResponse(200, "safe"))
    simple = await loopback.proxy(gateway(answer, tls=WEB_TLS))
    assert await curl(simple, "--cacert", files.roots) == (0, "safe")
    assert await curl(simple) == (60, ""), "curl does not know this authority"
    assert await curl(simple, "--cacert", files.roots, "--tls-max", "1.1") == (35, "")
    mutual = await loopback.proxy(gateway(answer, tls=DownstreamTls(WEB, validation=WEB)))
    assert await curl(mutual, "--cacert", files.roots, "--cert", files.web) == (0, "safe")
    assert (await curl(mutual, "--cacert", files.roots))[0] != 0, "it has shown no certificate"


@pytest.mark.slow
async def test_openssl_gets_the_certificate_whose_signatures_it_knows(loopback: LoopbackMesh) -> None:
    old = loopback.ca.issue(dns=["localhost"], key=rsa.generate_private_key(65537, 2048))
    loopback.secrets["old"] = FakeSecret(old.chain_pem, old.key_pem)
    proxy = await loopback.proxy(gateway(route(DirectResponse(200)), tls=attrs.evolve(WEB_TLS, certificates=("old",))))
    address = f"localhost:{proxy.address().port}"
    for version in ("-tls1_2", "-tls1_3"):
        for algorithm, kind in (("rsa_pss_rsae_sha256", "RSA-PSS"), ("ecdsa_secp256r1_sha256", "ECDSA")):
            done = await run("openssl", "s_client", version, "-sigalgs", algorithm, "-connect", address)
            assert f"Peer signature type: {kind}" in done.stdout.decode()


@pytest.mark.slow
async def test_curl_is_kept_out_when_revoked_and_let_in_when_anyone_is(loopback: LoopbackMesh, files: Files) -> None:
    answer = route(DirectResponse(200, "safe"))
    gone, stranger = loopback.ca.issue(dns=["gone"]), make_ca("other").issue(dns=["stranger"])
    loopback.secrets["lists"] = FakeSecret("", "", crl_pem=make_crl(loopback.ca, gone))
    for name, identity in (("gone", gone), ("stranger", stranger)):
        (files.home / name).write_text(identity.chain_pem + identity.key_pem)
    mutual = DownstreamTls(WEB, validation=WEB, revocations="lists")
    proxy = await loopback.proxy(gateway(answer, tls=mutual))
    for certificate, let_in in ((files.web, True), (files.home / "gone", False), (files.home / "stranger", False)):
        code, _ = await curl(proxy, "--cacert", files.roots, "--cert", str(certificate))
        assert (code == 0) == let_in, certificate
    proxy = await loopback.proxy(gateway(answer, tls=attrs.evolve(mutual, trust_anyone=True)))
    for certificate in (files.web, files.home / "gone", files.home / "stranger"):
        assert await curl(proxy, "--cacert", files.roots, "--cert", str(certificate)) == (0, "safe")


@pytest.mark.slow
@pytest.mark.parametrize("mutual", [False, True], ids=["simple", "mutual"])
async def test_tls_begins_here(loopback: LoopbackMesh, files: Files, mutual: bool) -> None:
    verify = f"ssl_verify_client {'on' if mutual else 'off'};"
    with nginx(files.home, SECURE.format(home=files.home) + verify, listen="ssl") as port:
        tls = UpstreamTls(
            TlsMode.MUTUAL if mutual else TlsMode.SIMPLE,
            sni="localhost",
            ca_certificates=files.roots,
            client_certificate=files.web,
            private_key=files.web,
        )
        proxy = await loopback.proxy(
            gateway(route(forward("c")), clusters=[cluster("c", tls=tls)], endpoints={"c": [f"{LOOPBACK}:{port}"]})
        )
        verified = "SUCCESS" if mutual else "NONE"
        assert await curl(proxy, scheme="http") == (0, f"localhost {verified} https")


@pytest.mark.slow
async def test_tls_is_passed_on_by_its_server_name(loopback: LoopbackMesh, files: Files) -> None:
    """Not a byte of it is changed: the certificate is the backend's."""
    chains = [
        FilterChain(name, FilterChainMatch(server_names=(name,), transport_protocol="tls"), tcp=TcpProxy(((name, 1),)))
        for name in ("localhost", "elsewhere.example.com")
    ]
    with nginx(files.home, SECURE.format(home=files.home), listen="ssl") as port:
        listener = Listener("0.0.0.0_443", 443, Direction.GATEWAY, tuple(chains))
        there = {"localhost": [f"{LOOPBACK}:{port}"], "elsewhere.example.com": [f"{LOOPBACK}:1"]}
        proxy = await loopback.proxy(assemble((listener,), (), [], there))
        assert await curl(proxy, "--cacert", files.roots, listener=listener.name) == (0, "localhost NONE https")
        other = ["--connect-to", f"elsewhere.example.com::localhost:{proxy.address(listener.name).port}"]
        done = await run("curl", "-sS", *other, "https://elsewhere.example.com/")
        assert done.returncode == 35


class Mail(socketserver.StreamRequestHandler):
    """Says hello before it is asked, as SMTP and MySQL servers do."""

    def handle(self) -> None:
        self.wfile.write(b"220 mail.example.com ESMTP\r\n")
        for line in self.rfile:
            if line.upper().startswith(b"QUIT"):
                self.wfile.write(b"221 bye\r\n")
                return
            self.wfile.write(b"250 " + line.strip() + b"\r\n")


@pytest.fixture
def mail() -> Iterator[int]:
    with ThreadedServer(Mail) as server:
        yield server.server_port


async def test_a_server_that_speaks_first_behind_two_sidecars(loopback: LoopbackMesh, mail: int) -> None:
    out, into = await loopback.opaque_pair(mail)

    def talk() -> None:
        address = out.address("virtualOutbound")
        with smtplib.SMTP(address.host, address.port, timeout=PATIENCE) as client:
            assert client.noop() == (250, b"noop")
            assert client.docmd("VRFY", "me") == (250, b"VRFY me")

    with trio.fail_after(PATIENCE):
        await trio.to_thread.run_sync(talk)
    assert 'connection_security_policy="mutual_tls"' in into.metrics()
