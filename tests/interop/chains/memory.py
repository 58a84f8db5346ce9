"""A gateway and two sidecars with mutual TLS in memory, on virtual time."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import attrs
import trio

from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork, Wire
from meshd.protocol.snapshot.cluster import Peer
from tests.interop.chains.peers import Client, Server
from tests.interop.chains.scripts import Script, report
from tests.interop.runs import in_trio
from tests.support.builders.pki import RATINGS
from tests.support.builders.snapshots import cluster, endpoint, forward, gateway_to, inbound, outbound, route
from tests.support.fakes.backends import RawUpstream
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.sidecars import APP, MESH_TLS, SIDECAR, SidecarPair

TIMEOUT = 20.0
PAUSE = 3.0
"""Seconds after a group of exchanges, in which each side must notice their ends."""
LATENCIES = (0, 0, 0.0005, 0.003, 0.01)
WINDOWS = (65_536, 65_536, 200_000, 2_000_000)
MAX_GROUP_SIZE = 4


async def _start_proxies(nursery, pair: SidecarPair, hops: Sequence[bool]) -> list[RunningProxy]:
    sidecar = endpoint(SIDECAR, mtls=True, identity=RATINGS, peer=Peer("ratings-v1"))
    everything = route(forward("c"))
    await pair.start_proxies(
        nursery,
        outbound(everything, clusters=[cluster("c", http2=hops[2], tls=MESH_TLS)], endpoints={"c": [sidecar]}),
        inbound(everything, clusters=[cluster("c", http2=hops[3])], endpoints={"c": [APP]}),
    )
    snapshot = gateway_to(str(pair.client_side.address("virtualOutbound")), http2=hops[1])
    gateway = await RunningProxy.start(nursery, snapshot, network=pair.client_side.network)
    return [gateway, pair.client_side, pair.server_side]


def _groups(rng: Random, scripts: Sequence[Script]) -> list[list[Script]]:
    """Scripts that run at the same time. Only a single one may reset a connection, which others could share."""
    rest, groups = rng.sample(scripts, len(scripts)), []
    while rest:
        size = rng.choice((1, 1, MAX_GROUP_SIZE))
        group, rest = rest[:size], rest[size:]
        groups.append([attrs.evolve(each, resets=each.resets and size == 1) for each in group])
    return groups


@in_trio(virtual_time=True)
async def run_in_memory(nursery, scripts: Sequence[Script], versions: str) -> list[str]:
    """The problems of the scripts. ``versions`` has the HTTP version of each hop: four, or one without proxies."""
    hops = [each == "2" for each in versions]
    rng, pair = Random(f"{scripts[0].number} {hops}"), SidecarPair()
    network: MemoryNetwork = pair.network

    def disturb(wire: Wire) -> None:
        wire.latency, wire.window = rng.choice(LATENCIES), rng.choice(WINDOWS)

    network.on_wire = disturb
    groups = _groups(rng, scripts)
    server = Server({script.number: script for group in groups for script in group}, hops[-1])
    machine, address, proxies = network.machine("10.0.0.2"), Address.parse(APP), []
    await nursery.start(RawUpstream(server.serve).run, machine, address)
    if len(hops) > 1:
        proxies = await _start_proxies(nursery, pair, hops)
        machine, address = proxies[0].network, proxies[0].address()
    client, seen = Client(nursery, lambda: machine.connect(address), hops[0]), {}
    for group in groups:
        seen |= await client.call_all(group, TIMEOUT)
        await trio.sleep(PAUSE)
    found = report(list(server.scripts.values()), seen, server.seen, [await proxy.logs() for proxy in proxies])
    for at, proxy in enumerate(proxies):
        if proxy.sample("meshd_bugs_total") or proxy.engine.deps.window_budget.taken:
            found.append(f"proxy {at} has met a bug, or has kept a window")
    return found
