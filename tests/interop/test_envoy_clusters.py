"""A real Envoy with a snapshot's clusters calls services behind meshd's sidecars, and is called by them."""

from __future__ import annotations

import contextlib
import hashlib
import ssl
import time
from pathlib import Path

import attrs
import pytest

from meshd.certs.tls.contexts import Credential, TlsContexts
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Endpoint, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import (
    DownstreamTls,
    FilterChain,
    FilterChainMatch,
    HttpManager,
    Listener,
    TcpProxy,
)
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse
from tests.interop.agreement.calls import ClientNetwork
from tests.interop.translated import calling, clusters_of, serving
from tests.support.builders.compiled import compiled
from tests.support.builders.configurations import GOLDEN_SNAPSHOTS, SECTION_BREAK, scope_of
from tests.support.builders.pki import RATINGS, REVIEWS, make_ca, make_crl
from tests.support.builders.snapshots import (
    MUTUAL,
    assemble,
    cluster,
    endpoint,
    forward,
    gateway,
    outbound,
    route,
    table,
)
from tests.support.builders.tls import FakeSecret, IdentityHolder
from tests.support.fakes.backends import FakeClient, FakeUpstream
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.sidecars import LOOPBACK, MESH_TLS, LoopbackMesh
from tests.support.servers.envoy import real_envoy

pytestmark = pytest.mark.slow

HTTP_ALPN = ("istio-http/1.0", "istio-http/1.1", "istio-h2")


async def application(loopback: LoopbackMesh) -> tuple[FakeUpstream, int]:
    """One that speaks both versions of HTTP."""
    served = FakeUpstream("ratings")
    address = await loopback.nursery.start(served.run, loopback.network, Address(LOOPBACK, 0))
    return served, address.port


async def sniffing_sidecar(loopback: LoopbackMesh, app: int) -> RunningProxy:
    """A sidecar before an application that has not said what it speaks: ALPN says whether it is HTTP."""
    manager = HttpManager(route_table="in")
    match = FilterChainMatch(destination_port=app, transport_protocol="tls")
    chains = (
        FilterChain("http", attrs.evolve(match, application_protocols=HTTP_ALPN), MUTUAL, http=manager),
        FilterChain("bytes", match, MUTUAL, tcp=TcpProxy((("inbound", 1),))),
    )
    listener = Listener("virtualInbound", 15006, Direction.INBOUND, chains, default_destination_port=app)
    tables = (table(route(forward("inbound")), name="in"),)
    there = {"inbound": [f"{LOOPBACK}:{app}"]}
    return await loopback.proxy(
        assemble((listener,), tables, [cluster("inbound", client_protocol=True)], there), RATINGS
    )


def leading(server: Endpoint) -> Snapshot:
    """The ways to call a sidecar."""
    strict = attrs.evolve(MESH_TLS, mode=TlsMode.ISTIO_MUTUAL)
    other = attrs.evolve(strict, subject_alt_names=(REVIEWS,))
    known = [
        cluster("http1", tls=MESH_TLS),
        cluster("http2", tls=strict, http2=True),
        cluster("either", tls=MESH_TLS, client_protocol=True),
        cluster("nameless", tls=strict),
        cluster("another", tls=other),
    ]
    there = {each.name: [server] for each in known} | {"nameless": [attrs.evolve(server, identity="")]}
    return assemble((), (), known, there)


async def test_envoy_calls_the_mesh(loopback: LoopbackMesh, tmp_path: Path) -> None:
    served, app = await application(loopback)
    into = await sniffing_sidecar(loopback, app)
    server = endpoint(str(into.address("virtualInbound")), mtls=True, identity=RATINGS)
    calls = ClientNetwork(loopback.network)
    client = FakeClient(calls, loopback.nursery)
    with calling(tmp_path, leading(server), loopback.ca.issue(REVIEWS)) as ports:
        for name, http2, version in (
            ("http1", False, "HTTP/1.1"),
            ("http2", False, "HTTP/2"),
            ("either", False, "HTTP/1.1"),
            ("either", True, "HTTP/2"),
            ("nameless", False, "HTTP/1.1"),
        ):
            got = await client.get(Address(LOOPBACK, ports[name]), http2=http2)
            assert (got.status, served.requests[-1].version) == (200, version), name
            certificate = served.requests[-1].headers.get(b"x-forwarded-client-cert") or b""
            assert REVIEWS.encode() in certificate, "it was read as HTTP, and knows who called"
        assert (await client.get(Address(LOOPBACK, ports["another"]))).status == 503, "it is not who is meant"
        got = await client.get(Address(LOOPBACK, ports["tcp http1"]))
        assert (got.status, served.requests[-1].headers.get(b"x-forwarded-client-cert")) == (200, None), "just bytes"
    calls.close()


async def test_the_mesh_calls_envoy(loopback: LoopbackMesh, tmp_path: Path) -> None:
    served, app = await application(loopback)
    calls = ClientNetwork(loopback.network)
    client = FakeClient(calls, loopback.nursery)
    here = assemble((), (), [cluster("inbound", client_protocol=True)], {"inbound": [f"{LOOPBACK}:{app}"]})
    ways = {
        "anybody": MUTUAL,
        "reviews": attrs.evolve(MUTUAL, subject_alt_names=(REVIEWS,)),
        "ratings": attrs.evolve(MUTUAL, subject_alt_names=(RATINGS,)),
        "others": attrs.evolve(MUTUAL, trust_domains=("elsewhere",)),
    }
    between = loopback.ca.intermediate()
    own = attrs.evolve(between.issue(RATINGS), crl_pem=make_crl(loopback.ca) + make_crl(between))
    with serving(tmp_path, here, ways, own) as ports:
        for way, http2, status in (
            ("anybody", False, 200),
            ("anybody", True, 200),
            ("reviews", False, 200),
            ("ratings", False, 503),
            ("others", False, 503),
        ):
            server = endpoint(f"{LOOPBACK}:{ports[way]}", mtls=True, identity=RATINGS)
            known = cluster("ratings", tls=MESH_TLS, http2=http2)
            out = await loopback.proxy(
                outbound(route(forward("ratings")), clusters=[known], endpoints={"ratings": [server]}), REVIEWS
            )
            got = await client.get(out.address("virtualOutbound"))
            assert got.status == status, way
            if status == 200:
                assert (served.requests[-1].headers.get(b"x-forwarded-client-cert") or b"").endswith(
                    f"URI={REVIEWS}".encode()
                )
    calls.close()


async def test_envoy_calls_servers_outside_the_mesh(loopback: LoopbackMesh, tmp_path: Path) -> None:
    shown = loopback.ca.issue(dns=["a.example"])
    loopback.secrets["a"] = FakeSecret(shown.chain_pem, shown.key_pem, loopback.ca.root_pem)
    held = {"kubernetes://x": loopback.secrets["a"], "kubernetes://x-cacert": loopback.secrets["a"]}
    roots = tmp_path / "roots.pem"
    roots.write_text(loopback.ca.root_pem)
    there = await loopback.proxy(gateway(route(DirectResponse(200)), tls=DownstreamTls("a", "a", True)))
    mutual = UpstreamTls(TlsMode.MUTUAL, credential="kubernetes://x", validation="kubernetes://x-cacert")
    simple = UpstreamTls(TlsMode.SIMPLE, ca_certificates=str(roots))
    table = (
        ("one", "a.example", mutual, {"a.example": 200, "b.example": 503, "10.0.0.1": 200}),
        ("pattern", "*.example", mutual, {"a.example": 200, "b.example": 503}),
        ("names", "b.example", attrs.evolve(mutual, subject_alt_names=("a.example",)), {"b.example": 200}),
        ("others", "a.example", attrs.evolve(mutual, subject_alt_names=("b.example",)), {"a.example": 503}),
        ("said", "b.example", attrs.evolve(mutual, sni="a.example"), {"b.example": 200}),
        ("anybody", "b.example", attrs.evolve(mutual, insecure_skip_verify=True), {"b.example": 200}),
        ("stranger", "a.example", attrs.evolve(mutual, validation=""), {"a.example": 503}),
        ("no certificate", "a.example", simple, {"a.example": 503}),
    )
    server = str(there.address())
    known = [cluster(name, service=service, tls=tls) for name, service, tls, _ in table]
    snapshot = assemble((), (), known, {each.name: [server] for each in known})
    calls = ClientNetwork(loopback.network)
    client = FakeClient(calls, loopback.nursery)
    with calling(tmp_path, snapshot, held=held) as ports:
        for name, _, _, expected in table:
            for host, status in expected.items():
                got = await client.get(Address(LOOPBACK, ports[name]), host=host)
                assert got.status == status, (name, host)
    calls.close()


async def test_workloads_that_are_called_one_by_one(loopback: LoopbackMesh, tmp_path: Path) -> None:
    servers = {f"db-{at}": FakeUpstream(f"db-{at}") for at in range(2)}
    there = []
    for at, (name, served) in enumerate(servers.items()):
        address = await loopback.nursery.start(served.run, loopback.network, Address(f"127.0.0.{at + 2}", 0))
        there.append(endpoint(str(address), hostname=name))
    known = cluster("db", service="db.default.svc.cluster.local", headless=True)
    calls = ClientNetwork(loopback.network)
    client = FakeClient(calls)
    with calling(tmp_path, assemble((), (), [known], {"db": there})) as ports:
        for _ in range(3):
            for at, (name, expected) in enumerate({"db-0": b"db-0", "db-1": b"db-1"}.items()):
                got = await client.get(Address(LOOPBACK, ports["db"]), host=f"{name}.db.default:5432")
                assert got.body == expected
                got = await client.get(Address(LOOPBACK, ports[f"tcp db 127.0.0.{at + 2}"]))
                assert got.body == expected
        assert (await client.get(Address(LOOPBACK, ports["db"]), host="db-7.db")).status == 503
        found = {(await client.get(Address(LOOPBACK, ports["db"]), host="db")).body for _ in range(30)}
        assert found == {b"db-0", b"db-1"}
    calls.close()


async def test_clients_of_an_envoy_prove_who_they_are(loopback: LoopbackMesh, tmp_path: Path) -> None:
    other, web, gone = make_ca("other"), loopback.ca.issue(dns=["web"]), loopback.ca.issue(dns=["gone"])
    digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(web.chain_pem)).hexdigest()
    banned = "spiffe://cluster.local/ns/a/sa/banned"
    # An even and an odd number of digits, and a number whose encoding in the certificate begins with a zero byte.
    singles = [loopback.ca.issue(REVIEWS, serial=each << 144 | 0xAB) for each in (0x7ABC, 0xABC, 0xAB)]
    bans = [banned, *(f"serial {each.serial}" for each in singles)]
    own = attrs.evolve(loopback.ca.issue(RATINGS), banned="\n".join(bans))
    own = attrs.evolve(own, foreign_pem=f"# spiffe://other.example\n{other.root_pem}")
    held = {"web": loopback.web, "roots": FakeSecret("", "", loopback.ca.root_pem, make_crl(loopback.ca, gone))}
    ways = {
        "anybody": DownstreamTls("web", "", False),
        "listed": DownstreamTls("web", "roots", revocations="roots"),
        "shown": DownstreamTls("web", "roots", False, trust_anyone=True),
        "known": DownstreamTls("web", "roots", certificate_hashes=(digest,)),
        "mesh": attrs.evolve(MUTUAL, trust_domains=("cluster.local", "other.example")),
    }
    clients = {
        "nobody": (None, {"anybody", "shown"}),
        "web": (web, {"anybody", "listed", "known", "shown"}),
        "gone": (gone, {"anybody", "shown"}),
        "reviews": (loopback.ca.issue(REVIEWS), {"anybody", "listed", "mesh", "shown"}),
        "friend": (other.issue("spiffe://other.example/ns/a/sa/b"), {"anybody", "mesh", "shown"}),
        "liar": (other.issue(REVIEWS), {"anybody", "shown"}),
        "banned": (loopback.ca.issue(banned), {"anybody", "listed", "shown"}),
        **{f"banned certificate {each.serial}": (each, {"anybody"}) for each in singles},
        "machine": (loopback.ca.issue("spiffe://cluster.local/meshd/node/a"), {"anybody", "listed", "shown"}),
    }
    _, app = await application(loopback)
    here = assemble((), (), ["inbound"], {"inbound": [f"{LOOPBACK}:{app}"]})
    contexts = TlsContexts(IdentityHolder(None), wall_clock=time.time)
    with serving(tmp_path, here, ways, own, held) as ports:
        for name, (shown, expected) in clients.items():
            credential = Credential(shown.chain_pem, shown.key_pem) if shown is not None else None
            context = contexts.web_client(credential=credential, insecure_skip_verify=True)
            found = set()
            for way in ways:
                calls = ClientNetwork(loopback.network)
                with contextlib.suppress(MeshdError):
                    await FakeClient(calls).get(Address(LOOPBACK, ports[way]), context=context)
                    found.add(way)
                calls.close()
            assert found == expected, (name, found)


def test_envoy_takes_the_clusters_of_every_golden_snapshot(tmp_path: Path) -> None:
    known = []
    for file in sorted(GOLDEN_SNAPSHOTS.glob("*.yaml")):
        configuration, scope, _ = SECTION_BREAK.split(file.read_text())
        # There may be one of each name only.
        known += [
            each | {"name": f"{file.stem} {each['name']}"}
            for each in clusters_of(compiled(configuration, scope_of(scope)), tmp_path)
        ]
    assert len(known) > 100
    with real_envoy(tmp_path, {"clusters": known, "listeners": []}):
        pass
