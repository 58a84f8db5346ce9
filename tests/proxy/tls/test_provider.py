"""A certificate that cannot work is said when the configuration is applied, not at the first client's handshake."""

from __future__ import annotations

import logging

import attrs
import trio.testing

from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls
from tests.support.builders.snapshots import cluster, forward, gateway, route
from tests.support.builders.tls import CA, OTHER_CA, FakeSecret, IdentityHolder, issue, proxy_tls
from tests.support.mesh.engine import RunningProxy


def warnings(caplog) -> list[str]:
    return [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]


async def test_each_fault_is_said_once(nursery, autojump_clock, tmp_path, caplog):
    good, other = issue(None, dns=["a"]), issue(None, dns=["b"], ca=OTHER_CA)
    secrets = {
        "kubernetes://good": FakeSecret(good.chain_pem, good.key_pem),
        "kubernetes://mixed": FakeSecret(good.chain_pem, other.key_pem),
        "kubernetes://leaf-as-roots": FakeSecret(good.chain_pem, good.key_pem, ca_pem=good.chain_pem),
    }
    roots = tmp_path / "roots.pem"
    roots.write_text(CA.root_pem)
    missing = UpstreamTls(TlsMode.SIMPLE, ca_certificates=str(tmp_path / "none.pem"))
    clusters = [cluster("a", tls=missing), cluster("b", tls=UpstreamTls(TlsMode.SIMPLE, ca_certificates=str(roots)))]
    for name, why in (
        ("kubernetes://good", None),
        ("kubernetes://mixed", "the private key does not match the certificate"),
        ("kubernetes://leaf-as-roots", "not of an authority: use the certificate of the authority"),
        ("kubernetes://none", "the secret kubernetes://none is missing"),
    ):
        caplog.clear()
        tls = DownstreamTls(name, validation=name if "roots" in name else "", require_client_certificate=False)
        snapshot = gateway(route(forward("a")), clusters=clusters, tls=tls)
        proxy = await RunningProxy.start(nursery, snapshot, tls=proxy_tls(IdentityHolder(None), secrets))
        await trio.testing.wait_all_tasks_blocked()
        logged = warnings(caplog)
        assert logged[-1] == f"a: TLS cannot work: {tmp_path / 'none.pem'} cannot be read: No such file or directory"
        assert len(logged) == (1 if why is None else 2)
        assert why is None or (why in logged[0] and name in logged[0])
        proxy.apply(attrs.evolve(snapshot, version="2"))
        await trio.testing.wait_all_tasks_blocked()
        assert warnings(caplog) == logged
