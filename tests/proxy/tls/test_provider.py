"""A certificate that cannot work is said when the configuration is applied, not at the first client's handshake."""

from __future__ import annotations

import logging
from unittest.mock import Mock

import attrs
import trio
import trio.testing

from meshd.certs.tls import contexts, servers
from meshd.net.owners import run_job
from meshd.protocol.snapshot.cluster import Cluster, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChainMatch
from meshd.protocol.snapshot.root import SecretRef, Snapshot
from meshd.proxy.tls.provider import CertificateCheck
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.builders.snapshots import cluster, forward, gateway, gateway_to, route
from tests.support.builders.tls import CA, OTHER_CA, FakeSecret, IdentityHolder, issue, proxy_tls, web_secret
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
        ("kubernetes://leaf-as-roots", "not of a CA: use the certificate of the CA"),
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


async def test_a_change_loads_only_changed_certificates(nursery, autojump_clock, monkeypatch, caplog):
    monkeypatch.setattr(contexts, "MAX_CACHED_CONTEXTS", 1)
    secrets, loaded, load = {name: web_secret(name) for name in "abc"}, [], contexts.load_credential
    for module in (contexts, servers):
        monkeypatch.setattr(module, "load_credential", lambda *given: (loaded.append(given[1]), load(*given)))
    first = gateway_to("10.0.0.1:80")
    (listener,) = first.listeners
    chains = tuple(
        attrs.evolve(
            listener.chains[0], name=name, match=FilterChainMatch(server_names=(name,)), tls=DownstreamTls(name)
        )
        for name in secrets
    )
    tls = proxy_tls(IdentityHolder(None), secrets)
    proxy = await RunningProxy.start(nursery, tls=tls)

    async def loads(*used):
        loaded.clear()
        refs = tuple(SecretRef(name, each.certificate_pem + each.key_pem) for name, each in secrets.items())
        proxy.apply(attrs.evolve(first, listeners=(attrs.evolve(listener, chains=used),), secrets=refs))
        await trio.testing.wait_all_tasks_blocked()
        return len(loaded)

    assert (await loads(*chains[:2]), await loads(*chains)) == (2, 1)
    secrets["b"] = attrs.evolve(secrets["b"], key_pem=secrets["a"].key_pem)
    assert (await loads(*chains), await loads(*chains)) == (1, 0)
    assert ["does not match" in each for each in warnings(caplog)] == [True]
    secrets["b"], compiled = web_secret("b"), proxy.engine.config
    assert await loads(*chains) == 1
    assert proxy.engine.config is compiled, "a renewal needs no compilation"
    loaded.clear()
    for each in 2 * [*secrets.values()]:
        servers.gateway_server(tls._keys.contexts, contexts.Credential(each.certificate_pem, each.key_pem))
    assert len(loaded) == 3, "each certificate keeps its context"
    await trio.sleep(2 * 86400)
    assert await loads(*chains) == 0
    assert sum("expired" in each for each in warnings(caplog)) == 3


async def test_a_check_with_a_bug_is_repeated(autojump_clock, nursery, caplog, expected_bugs):
    check = CertificateCheck(
        Mock(examine=Mock(side_effect=[LookupError, "no roots"]), secrets={}), lambda: 0.0, Registry(), [].append
    )
    nursery.start_soon(run_job, check.run)
    check.submit(Snapshot(clusters=(Cluster("a", tls=UpstreamTls(TlsMode.SIMPLE)),)))
    await trio.sleep(1)
    assert "TLS cannot work: no roots" in caplog.text
    assert "LookupError" in expected_bugs()
