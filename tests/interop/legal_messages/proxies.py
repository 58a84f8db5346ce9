"""Sends cases through meshd's own proxy on virtual time, or through a real Envoy with the same snapshots."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import attrs
import h2.exceptions
import h11
import trio
import trio.testing

from meshd.errors import MeshdError
from meshd.net.abc import Network
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import RouteMatch
from tests.interop.legal_messages.messages import Case, Message
from tests.interop.legal_messages.peers import Http1Peer, Http2Peer, call, serve
from tests.interop.runs import in_trio
from tests.support.builders.snapshots import cluster, forward, gateway, outbound, route
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.connections import open_sockets
from tests.support.mesh.engine import RunningProxy
from tests.support.servers.envoy import merged_resources, real_envoy

TIMEOUT = 30.0
"""Seconds after which a call has no response."""
PEERS = {False: Http1Peer, True: Http2Peer}
FAILURES = (MeshdError, h11.RemoteProtocolError, h2.exceptions.ProtocolError)
Way = tuple[bool, bool]
"""Whether the proxy is a gateway, and whether its server uses HTTP/2."""
WAYS = [(is_gateway, http2) for is_gateway in (False, True) for http2 in (False, True)]


@attrs.frozen
class Result:
    """The messages that have arrived. A response that failed is the text of its error."""

    case: Case
    request: Message | None
    response: Message | str


def is_at_gateway(case: Case) -> bool:
    """Half of the cases use a gateway, the others a sidecar."""
    return case.number // 4 % 2 == 0


def _snapshot(way: Way, server: Address) -> Snapshot:
    is_gateway, http2 = way
    name = f"server-{is_gateway}-{http2}"
    parts = {"clusters": [cluster(name, http2=http2)], "endpoints": {name: [str(server)]}}
    everything = route(forward(name), match=RouteMatch())
    snapshot = (gateway if is_gateway else outbound)(everything, **parts)
    listener = attrs.evolve(snapshot.listeners[0], name=name, port=8000 + WAYS.index(way))
    return attrs.evolve(snapshot, listeners=(listener,))


async def _start_servers(nursery, network: Network, cases: Sequence[Case], received) -> dict[Way, Snapshot]:
    by_number, snapshots = {case.number: case for case in cases}, {}
    for way in WAYS:

        async def behave(connection, _upstream, http2=way[1]) -> None:
            with suppress(*FAILURES):
                await serve(PEERS[http2](connection, is_client=False), by_number, received)

        snapshots[way] = _snapshot(way, await nursery.start(RawUpstream(behave).run, network, Address("127.0.0.1", 0)))
    return snapshots


async def _send(network: Network, proxies: Mapping[Way, Address], cases: Sequence[Case], received) -> list[Result]:
    """The cases use their connections one after the other, so that a wrong end of a message breaks the next one."""
    peers, results = {}, []
    for case in cases:
        way = (is_at_gateway(case), case.server_http2)
        peer = peers.pop((way, case.client_http2), None)
        peer = peer or PEERS[case.client_http2](await network.connect(proxies[way]), is_client=True)
        response: Message | str = "no response"
        with trio.move_on_after(TIMEOUT):
            try:
                response = await call(peer, case.request)
            except FAILURES as error:
                response = repr(error)
        results.append(Result(case, received.get(case.number), response))
        if peer.is_open and isinstance(response, Message) and case.number in received:
            peers[way, case.client_http2] = peer
        else:
            peer.connection.close()
    for peer in peers.values():
        peer.connection.close()
    return results


@in_trio(virtual_time=True)
async def through_meshd(nursery, cases: Sequence[Case]) -> list[Result]:
    network, received, proxies = MemoryNetwork(), {}, {}
    for way, snapshot in (await _start_servers(nursery, network, cases, received)).items():
        proxies[way] = (await RunningProxy.start(nursery, snapshot, network=network)).address(
            snapshot.listeners[0].name
        )
    return await _send(network, proxies, cases, received)


@in_trio(virtual_time=False)
async def through_envoy(nursery, cases: Sequence[Case], folder: Path) -> list[Result]:
    received = {}
    network = await open_sockets(nursery)
    snapshots = await _start_servers(nursery, network, cases, received)
    with real_envoy(folder, merged_resources(snapshots.values(), folder / "access.log")) as ports:
        proxies = {way: Address("127.0.0.1", ports[each.listeners[0].name]) for way, each in snapshots.items()}
        return await _send(network, proxies, cases, received)
