"""The recorded requests as the console shows them: the recent ones of a service, and the path of one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from typing import Any, Final

import attrs
import trio

from meshd.config.model.mesh import Mesh
from meshd.control.api.context import ApiContext
from meshd.control.api.operator.merge import merge_taps
from meshd.control.api.requests import Refusal
from meshd.control.registry.status import named_nodes, workload_of
from meshd.grouping import grouped
from meshd.protocol.messages.graph import NOT_SENT
from meshd.protocol.messages.recorder import MAX_TAP_REQUESTS, ProxyTapResult, TappedRequest, TapRequest, TapResponse
from meshd.telemetry.calls.hops import Hop, HopNode, build_tree, has_failed

MAX_LISTED_IDS: Final = 20

Tap = Callable[[TapRequest], Awaitable[TapResponse]]


async def recent_requests(context: ApiContext, tap: Tap, message: TapRequest) -> TapResponse:
    """Return the requests of the named proxies, and the failed calls to their services, which they may not have seen.

    Raises:
        Refusal: no proxy or service has one of the names, or the operator may not see requests.
    """
    nodes = context.nodes.local_and_remote
    hosts = {name: _service_hosts(context, name) for name in message.proxies}
    # A service whose instances have all stopped has no proxy.
    names = tuple(name for name in message.proxies if named_nodes(name, nodes) or not hosts[name])
    if not any(hosts.values()):
        return await tap(message)
    queries = [attrs.evolve(message, proxies=(), limit=MAX_TAP_REQUESTS)]
    if names:
        queries.append(attrs.evolve(message, proxies=names))
    everything, *own = await _tap_together(tap, queries)
    return with_failed_calls(own, everything, set().union(*hosts.values()), message.limit)


async def _tap_together(tap: Tap, queries: Sequence[TapRequest]) -> list[TapResponse]:
    """Each query waits for the next polls of the proxies, which can take seconds."""
    responses: dict[TapRequest, TapResponse] = {}
    refusals: list[Refusal] = []

    async def send(query: TapRequest) -> None:
        try:
            responses[query] = await tap(query)
        except Refusal as refusal:
            refusals.append(refusal)

    # A bug in one query ends the request.
    async with trio.open_nursery() as query_nursery:
        for query in queries:
            query_nursery.start_soon(send, query)
    if refusals:
        raise refusals[0]
    return [responses[query] for query in queries]


def _service_hosts(context: ApiContext, name: str) -> set[str]:
    """Return the hosts of the services with a name. The name of one version or proxy is none of them."""
    mesh = context.publisher.mesh
    known = {workload_of(node).service for node in named_nodes(name, context.nodes.local_and_remote)}
    known.update(mesh.by_host if isinstance(mesh, Mesh) else ())
    prefix = ".".join(reversed(name.split("/")))
    return {host for host in known if f"{host}.".startswith(f"{prefix}.")}


def with_failed_calls(
    own: list[TapResponse], everything: TapResponse, hosts: Collection[str], limit: int
) -> TapResponse:
    """Return the requests in ``own``, and those of ``everything`` that another proxy has sent to the hosts in vain."""
    listed = {_name(proxy) for response in own for proxy in response.proxies}
    callers = tuple(
        attrs.evolve(proxy, requests=tuple(each for each in proxy.requests if _is_failed_call(each, hosts)))
        for proxy in everything.proxies
        if _name(proxy) not in listed
    )
    merged = merge_taps([*own, attrs.evolve(everything, proxies=callers)], limit)
    return attrs.evolve(everything, proxies=merged.proxies, more=merged.more)


def _is_failed_call(request: TappedRequest, hosts: Collection[str]) -> bool:
    if request.direction == "inbound":
        return False
    # The caller's proxy may have responded before it chose a cluster.
    names = (request.cluster.rpartition("|")[2], request.virtual_host.rpartition(":")[0])
    return any(name in hosts for name in names) and has_failed(attrs.asdict(request, recurse=False))


def request_path(response: TapResponse, prefix: str) -> dict[str, Any]:
    """Return the hops of the request or trace whose ID begins with a text. If there are several, only their IDs."""
    proxies = {_name(proxy): attrs.asdict(attrs.evolve(proxy, requests=())) for proxy in response.proxies}
    by_id = grouped(
        (each.id if each.id.startswith(prefix) else each.trace, Hop(_name(proxy), attrs.asdict(each)))
        for proxy in response.proxies
        for each in proxy.requests
    )
    ids = [prefix] if prefix in by_id else list(by_id)
    nodes = _in_call_order(by_id[ids[0]]) if len(ids) == 1 else ()
    return {
        "hops": [{"proxy": proxies[node.hop.proxy], "record": node.record, **_missing_hops(node)} for node in nodes],
        "ids": ids[:MAX_LISTED_IDS],
        "more": response.more or len(ids) > MAX_LISTED_IDS,
        "asked": response.queried,
        "silent": response.silent,
        "older": response.older,
        "not_recording": [attrs.asdict(each) for each in response.not_recording],
    }


def _name(proxy: ProxyTapResult) -> str:
    return f"{proxy.namespace}/{proxy.name}"


def _in_call_order(hops: Collection[Hop]) -> Iterator[HopNode]:
    """Each hop follows its caller, even if the clock of its machine is behind."""
    nodes = build_tree(sorted(hops, key=lambda hop: (hop.started, hop.record["direction"] == "inbound")))
    return (each for node in nodes if node.parent is None for each in node.descendants())


def _missing_hops(node: HopNode) -> dict[str, str]:
    """Return the proxies before and after a hop that have no record of it."""
    record = node.record
    was_sent = NOT_SENT.isdisjoint(record["flags"])
    service = record["cluster"].rpartition("|")[2].partition(".")[0]
    return {
        "missing_before": (record["caller"] or record["principal"]) if node.lacks_sender else "",
        "missing_after": f"{service} at {record['host']}" if node.lacks_receiver and was_sent else "",
    }
