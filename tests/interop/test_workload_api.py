"""The agent's socket as others use it: py-spiffe, grpcio, and an Envoy that has its certificate and roots from there."""

from __future__ import annotations

import hashlib
import http.client
import http.server
import os
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import attrs
import grpc
import pytest
import trio
import yaml

from meshd.certs.spiffe.svid import Identity
from meshd.certs.workload_api.messages import WORKLOAD
from meshd.certs.workload_api.server import WorkloadApiServer, open_socket
from meshd.certs.x509.roots import der
from meshd.net.timers import Timers
from meshd.protocol.messages.node import Selectors
from tests.support.builders.envoy import named, static_cluster
from tests.support.builders.pki import load_identity
from tests.support.builders.resources import peer_authentication
from tests.support.fakes.workload_api import BATCH, OURS, PARTNER, WEB, FakeKeyring
from tests.support.mesh.sidecars import LoopbackMesh
from tests.support.servers.envoy import real_envoy
from tests.support.system import programs
from tests.support.system.http import Handler, ThreadedServer, fetch
from tests.support.system.programs import PATIENCE

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[2] / "examples" / "security" / "envoy.yaml"
STRICT = peer_authentication("{mtls: {mode: STRICT}}", "istio-system")
T = TypeVar("T")


@attrs.frozen(eq=False)
class Agent:
    """An agent's socket, with a keyring that a test fills."""

    path: Path
    ring: FakeKeyring

    @property
    def target(self) -> str:
        return f"unix://{self.path}"


@pytest.fixture
async def agent(loopback: LoopbackMesh, tmp_path: Path) -> Agent:
    ring, path, timers = FakeKeyring(time.time()), tmp_path / "run" / "agent.sock", Timers()
    await trio.Path(path.parent).mkdir(mode=0o700)
    for_us = Selectors(uids=(os.geteuid(),))
    ring.change(entries=tuple(attrs.evolve(each, selectors=for_us) for each in ring.snapshot.entries))
    loopback.nursery.start_soon(timers.run)
    loopback.nursery.start_soon(WorkloadApiServer(ring, timers, time.time).serve, open_socket(loopback.network, path))
    return Agent(path, ring)


async def away(function: Callable[..., T], *arguments: Any) -> T:
    """Do what blocks in a thread, so that the agent can answer."""
    with trio.fail_after(PATIENCE):
        return await trio.to_thread.run_sync(partial(function, *arguments), abandon_on_cancel=True)


async def test_py_spiffe(agent: Agent) -> None:
    spiffe = pytest.importorskip("spiffe")
    client = await away(spiffe.WorkloadApiClient, agent.target)
    context = await away(client.fetch_x509_context)
    assert [(str(each.spiffe_id), each.hint or "") for each in context.x509_svids] == [(WEB, "outside"), (BATCH, "")]
    assert {each.trust_domain.name for each in context.x509_bundle_set.bundles} == {OURS, PARTNER}
    token = await away(client.fetch_jwt_svid, {"shop"})
    proven = await away(client.validate_jwt_svid, token.token, "shop")
    assert str(proven.spiffe_id) == WEB
    bundles = await away(client.fetch_jwt_bundles)
    # With the keys it can judge a token by itself.
    bundle = bundles.get_bundle_for_trust_domain(spiffe.TrustDomain(OURS))
    assert str((await away(spiffe.JwtSvid.parse_and_validate, token.token, bundle, {"shop"})).spiffe_id) == WEB


async def test_py_spiffe_follows_renewals(agent: Agent) -> None:
    spiffe = pytest.importorskip("spiffe")
    source = await away(lambda: spiffe.X509Source(socket_path=agent.target))
    first = source.get_x509_context().default_svid.leaf.serial_number
    agent.ring.renew("default/web")
    with trio.fail_after(PATIENCE):
        while source.get_x509_context().default_svid.leaf.serial_number == first:  # noqa: ASYNC110 - it has no event for us
            await trio.sleep(0.01)
    await away(source.close)


async def test_grpcio(agent: Agent) -> None:
    def fetch(channel: grpc.Channel, *metadata: tuple[str, str]) -> Any:
        method = channel.unary_stream("/SpiffeWorkloadAPI/FetchX509SVID")
        return next(iter(method(b"", metadata=metadata, timeout=PATIENCE)))

    with grpc.insecure_channel(f"unix:{agent.path}") as channel:
        answer = WORKLOAD.X509SVIDResponse.FromString(await away(fetch, channel, ("workload.spiffe.io", "true")))
        assert answer.svids[0].spiffe_id == WEB
        with pytest.raises(grpc.RpcError) as caught:
            await away(fetch, channel)
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        agent.ring.change(entries=())
        with pytest.raises(grpc.RpcError) as caught:
            await away(fetch, channel, ("workload.spiffe.io", "true"))
        assert (caught.value.code(), caught.value.details()) == (
            grpc.StatusCode.PERMISSION_DENIED,
            "no identity issued",
        )


def resources(path: Path) -> dict[str, list[Any]]:
    """Those of examples/security/envoy.yaml, at this socket and a free port."""
    found: dict[str, list[Any]] = yaml.safe_load(EXAMPLE.read_text(encoding="utf-8"))["static_resources"]
    found["listeners"][0]["address"]["socket_address"]["port_value"] = 0
    (place,) = found["clusters"][0]["load_assignment"]["endpoints"][0]["lb_endpoints"]
    place["endpoint"]["address"]["pipe"]["path"] = str(path)
    return found


async def shown(port: int, ring: FakeKeyring, client: Identity | None) -> bytes | None:
    """The certificate that the server shows, once it has answered a request; None when nobody listens."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cadata=ring.ca.pem)
    if client is not None:
        load_identity(context, client)
    try:
        tcp = await trio.open_tcp_stream("127.0.0.1", port)
    except OSError:
        return None
    async with trio.SSLStream(tcp, context, https_compatible=True) as stream:
        await stream.send_all(b"GET / HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n")
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 204")
        return bytes(stream.getpeercert(binary_form=True))


async def test_an_envoy_serves_with_its_certificate_and_each_renewal(agent: Agent, tmp_path: Path) -> None:
    ring = agent.ring
    binary = Path(pytest.importorskip("envoy").__file__).parent / "_bin" / "envoy"
    # It is known by what it is.
    digest = hashlib.sha256(await away(binary.read_bytes)).hexdigest()
    ring.change(
        entries=tuple(attrs.evolve(each, selectors=Selectors(sha256=(digest,))) for each in ring.snapshot.entries)
    )
    envoy = real_envoy(tmp_path, resources(agent.path))
    ports = await away(envoy.__enter__)
    try:
        friend = ring.ca.issue(BATCH)
        with trio.fail_after(PATIENCE):
            # It listens once it has its secrets.
            while (first := await shown(ports["web"], ring, friend)) is None:  # noqa: ASYNC110
                await trio.sleep(0.05)
            assert first == der(ring.snapshot.identities["default/web"].chain_pem)
            ring.renew("default/web")
            while await shown(ports["web"], ring, friend) == first:  # noqa: ASYNC110
                await trio.sleep(0.05)
            for stranger in (None, ring.partner.issue(WEB)):
                with pytest.raises(trio.BrokenResourceError):
                    await shown(ports["web"], ring, stranger)
    finally:
        envoy.__exit__(None, None, None)


def calling(path: Path, port: int) -> dict[str, list[Any]]:
    """An Envoy that sends what it gets to a port, with its certificate, and to nobody who has none of the mesh."""
    found = resources(path)
    (chain,) = found["listeners"][0]["filter_chains"]
    secrets = chain.pop("transport_socket")["typed_config"]["common_tls_context"]
    tls = {
        "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
        "common_tls_context": secrets,
    }
    cluster = static_cluster("sidecar", port, transport_socket=named("envoy.transport_sockets.tls", tls))
    (host,) = chain["filters"][0]["typed_config"]["route_config"]["virtual_hosts"]
    host["routes"] = [{"match": {"prefix": "/"}, "route": {"cluster": "sidecar"}}]
    return {**found, "clusters": [*found["clusters"], cluster]}


async def test_an_envoy_and_a_sidecar_know_each_other_without_a_control_plane(agent: Agent, tmp_path: Path) -> None:
    ports = [
        part for name in ("inbound", "outbound", "admin", "health", "stats") for part in (f"--{name}", "127.0.0.1:0")
    ]

    def play(server: ThreadedServer) -> tuple[int, int]:
        config = tmp_path / "strict.yaml"
        config.write_text(STRICT)
        command = ("sidecar", "--config", str(config), "--upstream", f":{server.server_address[1]}", *ports)
        with programs.running(tmp_path, *command) as sidecar:
            sidecar.wait_for("mutual TLS is available")
            port = int(sidecar.wait_for(r"virtualInbound=127\.0\.0\.1:(\d+)")[1])
            with real_envoy(tmp_path, calling(agent.path, port)) as envoy:
                deadline = time.monotonic() + PATIENCE
                # It listens once it has its secrets.
                while not (found := ask("127.0.0.1", envoy["web"])) and time.monotonic() < deadline:
                    time.sleep(0.05)
            plain = ask("127.0.0.1", port)
        return found, plain

    # The application has no methods; who comes without a certificate does not get that far.
    with ThreadedServer(Handler) as server:
        assert await away(play, server) == (501, 0)


def ask(host: str, port: int) -> int:
    """The status of an answer, 0 for none."""
    with suppress(OSError, http.client.HTTPException):
        return fetch(f"http://{host}:{port}/").status
    return 0
