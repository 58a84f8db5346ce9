"""TLS to servers outside the mesh, whom they are called, who is believed, and what is said if not."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest
import trio

from meshd.app.proxy.certs.files import FileSecrets, certificate_problem
from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import Credential, TlsContexts
from meshd.certs.tls.servers import gateway_server
from meshd.net.abc import Network
from meshd.net.address import Address
from meshd.net.http.headers import RequestHead
from meshd.net.memory import MemoryNetwork
from meshd.net.network import open_socket_network
from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.proxy.tls.handshakes import TlsKeys
from meshd.proxy.tls.provider import MeshTls
from tests.support.builders.pki import DAY, HOUR, make_crl, make_lasting_ca
from tests.support.builders.snapshots import cluster, forward, gateway, route
from tests.support.builders.tls import FakeSecret, IdentityHolder
from tests.support.fakes.backends import FakeUpstream, read_answer
from tests.support.fakes.connections import begin_request
from tests.support.mesh.engine import EPOCH, RunningProxy

HOST = "api.example.com"
CA = make_lasting_ca("public")
OTHER = make_lasting_ca("other")


def web(*names: str, ca=CA, begin: float = EPOCH - HOUR) -> Identity:
    return ca.issue(None, dns=names or [HOST], not_before=begin, not_after=begin + DAY)


SERVERS = {"good": web(), "expired": web(begin=EPOCH - 2 * DAY), "other": web("other.example.com"), "revoked": web()}


def clock() -> float:
    return EPOCH


class TlsCaller:
    """A proxy that calls one server by TLS."""

    def __init__(self, nursery: trio.Nursery, network: Network, directory: Path) -> None:
        self.nursery, self.network, self.directory = nursery, network, directory
        self.secrets: dict[str, FakeSecret] = {}
        self.with_files = FileSecrets
        self.called: list[str | None] = []
        (directory / "ca").write_text(CA.pem)
        (directory / "other").write_text(OTHER.pem)
        (directory / "crl").write_text(make_crl(CA, SERVERS["revoked"], now=EPOCH))
        (directory / "old").write_text(make_crl(CA, now=EPOCH, next_update=EPOCH - HOUR))

    async def start(
        self, server: str = "good", *, client_roots: str = "", mode: TlsMode = TlsMode.SIMPLE, **tls: object
    ) -> None:
        """``tls``: as ``UpstreamTls``; the names of files are those in ``directory``."""
        contexts = TlsContexts(IdentityHolder(), wall_clock=clock)
        shown = Credential(SERVERS[server].chain_pem, SERVERS[server].key_pem)
        context = gateway_server(
            contexts,
            shown,
            alpn=("http/1.1",),
            client_roots_pem=client_roots,
            require_client_certificate=bool(client_roots),
        )
        context.sni_callback = lambda _tls, name, _context: self.called.append(name)
        self.server = FakeUpstream(context=lambda: context)
        address = await self.nursery.start(self.server.run, self.network, Address("127.0.0.1", 0))
        files = {
            name: str(self.directory / str(value))
            if name in ("ca_certificates", "revocations") and value != "system"
            else value
            for name, value in tls.items()
        }
        one = cluster("c", service=HOST, tls=UpstreamTls(mode, **files))
        snapshot = gateway(route(forward("c")), clusters=[one], endpoints={"c": [str(address)]}, port=0)
        keys = TlsKeys(contexts, IdentityHolder(), self.with_files(self.secrets), lambda path: Path(path).read_text())
        self.proxy = await RunningProxy.start(self.nursery, snapshot, network=self.network, tls=MeshTls(lambda: keys))

    async def get(self, host: str = HOST):
        return await self.proxy.client.get(self.proxy.address("0.0.0.0_0"), host=host)


@pytest.fixture
def outside(nursery, tmp_path) -> TlsCaller:
    return TlsCaller(nursery, MemoryNetwork(), tmp_path)


async def test_over_real_sockets(tmp_path) -> None:
    async with open_socket_network() as network, trio.open_nursery() as nursery:
        outside = TlsCaller(nursery, network, tmp_path)
        await outside.start(ca_certificates="ca", revocations="crl")
        client = await outside.proxy.client.connection(outside.proxy.address("0.0.0.0_0"))
        stream = await begin_request(client, RequestHead(b"GET", b"/", HOST.encode()), end=True)
        assert (await read_answer(stream)).status == 200
        client.close()
        nursery.cancel_scope.cancel()
    assert outside.called == [HOST]


UNKNOWN = "no trusted certificate authority signed it"


@pytest.mark.parametrize(
    ("server", "tls", "why"),
    [
        ("good", {"ca_certificates": "ca"}, ""),
        ("good", {"ca_certificates": "other"}, UNKNOWN),
        ("good", {"ca_certificates": "ca", "cipher_suites": ("ECDHE-ECDSA-AES128-GCM-SHA256",)}, ""),
        ("good", {"ca_certificates": "ca", "cipher_suites": ("NONE-SUCH",)}, "no cipher suite for 'NONE-SUCH'"),
        ("good", {}, UNKNOWN),
        ("good", {"ca_certificates": "system"}, UNKNOWN),
        ("good", {"insecure_skip_verify": True}, ""),
        ("expired", {"insecure_skip_verify": True, "ca_certificates": "other", "revocations": "crl"}, ""),
        ("expired", {"ca_certificates": "ca"}, "certificate has expired"),
        ("other", {"ca_certificates": "ca"}, "certificate is not valid for 'api.example.com'"),
        ("other", {"ca_certificates": "ca", "sni": "other.example.com"}, ""),
        ("other", {"ca_certificates": "ca", "subject_alt_names": ("x", "other.example.com")}, ""),
        ("good", {"ca_certificates": "ca", "subject_alt_names": ("x",)}, "none of the names x"),
        ("good", {"ca_certificates": "ca", "revocations": "crl"}, ""),
        ("revoked", {"ca_certificates": "ca", "revocations": "crl"}, "certificate has been revoked"),
        ("good", {"ca_certificates": "ca", "revocations": "old"}, "the revocation list has been outdated since"),
        ("good", {"ca_certificates": "ca", "revocations": "none"}, "none cannot be read: No such file"),
    ],
)
async def test_who_is_believed_and_what_is_said_if_not(outside, server, tls, why) -> None:
    await outside.start(server, **tls)
    reply = await outside.get()
    assert reply.status == (503 if why else 200)
    (line,) = await outside.proxy.logs()
    assert why in str(line["upstream_transport_failure_reason"])


async def test_the_server_is_called_what_the_request_calls_it(outside) -> None:
    """Its certificate may be for that name, or for the one that the configuration has."""
    await outside.start(ca_certificates="ca")
    for host in (HOST, "www.example.com:443", "www.example.com", "127.0.0.1", "API.example.com."):
        assert (await outside.get(host)).status == 200
    assert outside.called == [HOST, "www.example.com"], "one connection for each name"


async def test_beyond_the_most_names_the_server_has_its_own(outside, monkeypatch) -> None:
    monkeypatch.setattr("meshd.proxy.upstream.views.MAX_SERVER_NAMES", 0)
    await outside.start(ca_certificates="ca")
    assert (await outside.get("www.example.com")).status == 200
    assert outside.called == [HOST]


async def test_a_secret_that_is_renewed_counts_for_new_connections(outside) -> None:
    first, second = (web("client", ca=OTHER) for _ in range(2))
    name, roots = "kubernetes://own", "kubernetes://own-cacert"
    outside.secrets[name] = FakeSecret(first.chain_pem, first.key_pem)
    outside.secrets[roots] = FakeSecret(ca_pem=CA.pem, crl_pem=make_crl(CA, SERVERS["revoked"], now=EPOCH))
    await outside.start(client_roots=OTHER.pem, mode=TlsMode.MUTUAL, credential=name, validation=roots)
    shown = []
    for secret in (first, second):
        outside.secrets[name] = FakeSecret(secret.chain_pem, secret.key_pem)
        for _ in range(2):
            assert (await outside.get()).status == 200
        shown.append(outside.server.connections)
        if secret is first:
            pooled = outside.proxy.engine.upstreams["c"].only.pool.idle[0]
            pooled.client.close()
    assert shown == [1, 2]
    outside.secrets[roots] = FakeSecret(ca_pem=CA.pem, crl_pem=make_crl(CA, SERVERS["good"], now=EPOCH))
    assert (await outside.get()).status == 200, "connections that are there live on"
    outside.proxy.engine.upstreams["c"].only.pool.idle[0].client.close()
    assert (await outside.get()).status == 503
    assert "revoked" in str((await outside.proxy.logs())[-1]["upstream_transport_failure_reason"])


async def test_a_pair_of_files_of_which_only_one_is_replaced(outside) -> None:
    """Programs replace a certificate and its key one after the other. Until both fit, the old pair stays in use."""
    contexts = TlsContexts(IdentityHolder(), wall_clock=clock)
    outside.with_files = partial(FileSecrets, check=partial(certificate_problem, contexts))
    first, second = (web("client", ca=OTHER) for _ in range(2))
    certificate, key = (outside.directory / name for name in ("client.crt", "client.key"))
    certificate.write_text(first.chain_pem)
    key.write_text(first.key_pem)
    named = {"client_certificate": str(certificate), "private_key": str(key)}
    await outside.start(client_roots=OTHER.pem, mode=TlsMode.MUTUAL, ca_certificates="ca", **named)
    received: list[bytes | None] = []
    outside.server._verify = lambda peer: received.append(peer.getpeercert(binary_form=True)) or ""

    async def shown() -> bytes | None:
        assert (await outside.get()).status == 200
        outside.proxy.engine.upstreams["c"].only.pool.idle[0].client.close()
        return received[-1]

    old = await shown()
    certificate.write_text(second.chain_pem)
    (outside.directory / "ca").write_text("")
    assert await shown() == old
    key.write_text(second.key_pem)
    assert await shown() != old


async def test_revocation_lists_stay_in_use_while_their_file_is_written(outside) -> None:
    outside.with_files = partial(
        FileSecrets, check=partial(certificate_problem, TlsContexts(IdentityHolder(), wall_clock=clock))
    )
    lists = outside.directory / "crl"
    valid = lists.read_text()
    await outside.start("revoked", ca_certificates="ca", revocations="crl")
    for unfinished in (valid, "", valid[:40]):
        lists.write_text(unfinished)
        assert (await outside.get()).status == 503
        assert "has been revoked" in str((await outside.proxy.logs())[-1]["upstream_transport_failure_reason"])


async def test_a_file_without_revocation_lists_permits_no_server(outside) -> None:
    (outside.directory / "crl").write_text("")
    await outside.start(ca_certificates="ca", revocations="crl")
    assert (await outside.get()).status == 503


async def test_the_configured_curves(outside) -> None:
    await outside.start(ca_certificates="ca", ecdh_curves=("P-384",))
    assert (await outside.get()).status == 200
    await outside.start(ca_certificates="ca", ecdh_curves=("nonsense",))
    assert (await outside.get()).status == 503
