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
from meshd.protocol.messages.graph import NOT_SENT
from meshd.protocol.messages.recorder import MAX_TAP_REQUESTS, ProxyTapResult, RecordedRequest, TapRequest, TapResponse
from meshd.telemetry.calls.facts import flag_meaning, hop_facts, request_line, result_text
from meshd.telemetry.calls.hops import Hop, HopNode, build_tree, group_by_request, has_failed
from meshd.telemetry.calls.paths import fold_path
from meshd.telemetry.calls.summary import level_of, summarize_request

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
    if own and not message.status.startswith(("4", "5")):
        # The successful requests that other proxies have dropped would not be in this list.
        everything = attrs.evolve(everything, incomplete=own[0].incomplete)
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


def _is_failed_call(request: RecordedRequest, hosts: Collection[str]) -> bool:
    if request.is_inbound:
        return False
    # The caller's proxy may have responded before it chose a cluster.
    names = (request.cluster.rpartition("|")[2], request.virtual_host.rpartition(":")[0])
    return any(name in hosts for name in names) and has_failed(request)


def request_list(response: TapResponse) -> dict[str, Any]:
    """Return a row for each request, the newest first."""
    hops = sorted(_hops(response), key=lambda hop: hop.record.ended, reverse=True)
    return {
        "rows": [_row(hop) for hop in hops],
        "incomplete": [attrs.asdict(row) for row in response.incomplete],
        **_missing_records(response),
    }


def request_path(response: TapResponse, prefix: str, hop_key: str = "") -> dict[str, Any]:
    """Return the summary and the hops of a request or trace. If several IDs have the prefix, only these IDs.

    Args:
        response: The records that a search for the prefix has found.
        prefix: The beginning of an ID.
        hop_key: The key of a row, or a kind of call such as ``GET /orders/*``.
            It selects one request, because a client can use the same ID for several.
    """
    by_id = group_by_request(_hops(response), prefix)
    ids = list(by_id)
    found = by_id[ids[0]] if len(ids) == 1 else []
    hop_key = _key_of_call(found, hop_key) or hop_key
    hops = _same_request(found, hop_key) if hop_key else found
    page = {"ids": ids[:MAX_LISTED_IDS], "hops": [], "others": len(found) - len(hops), **_missing_records(response)}
    page["chosen"] = hop_key
    if len(ids) > MAX_LISTED_IDS:
        page["more"] = True
    if hops:
        summary = summarize_request(hops, is_cut=response.more)
        page["summary"] = attrs.asdict(summary, filter=lambda field, _: field.name != "nodes")
        page["hops"] = [
            {**_row(node.hop), "facts": hop_facts(node.hop.proxy, node.record), **_missing_hops(node)}
            for node in summary.nodes
        ]
    return page


def _key_of_call(hops: Sequence[Hop], call: str) -> str:
    """Return the key of a hop with a method and a folded path, if possible at the server; "" if there is none."""
    matching = [hop for hop in hops if f"{hop.record.method} {fold_path(hop.record.path)}" == call]
    return _key(max(matching, key=lambda hop: (hop.record.is_inbound, hop.record.ended))) if matching else ""


def _same_request(hops: Sequence[Hop], hop_key: str) -> list[Hop]:
    """Return the hops of the request that has this hop."""
    nodes = build_tree(hops)
    chosen = next((node for node in nodes if _key(node.hop) == hop_key), None)
    if chosen is None:
        return []
    *_, root = chosen.path_to_root()
    roots = [node for node in nodes if node.parent is None and (node is root or _is_other_part(node, root))]
    return [node.hop for part in roots for node in part.descendants()]


def _is_other_part(node: HopNode, root: HopNode) -> bool:
    """Whether two chains of calls belong to one request, with a missing record between them."""
    is_repeated = node.hop.place == root.hop.place and node.is_inbound == root.is_inbound
    return not is_repeated and node.record.started <= root.record.ended and root.record.started <= node.record.ended


def _hops(response: TapResponse) -> Iterator[Hop]:
    has_several_namespaces = len({proxy.namespace for proxy in response.proxies}) > 1
    for proxy in response.proxies:
        name = proxy.workload or proxy.name
        if has_several_namespaces:
            name = f"{proxy.namespace}/{name}"
        for record in proxy.requests:
            yield Hop(name, record, _name(proxy))


def _name(proxy: ProxyTapResult) -> str:
    return f"{proxy.namespace}/{proxy.name}"


def _key(hop: Hop) -> str:
    return f"{hop.instance}/{hop.record.worker}/{hop.record.number}/{hop.record.direction}"


def _row(hop: Hop) -> dict[str, Any]:
    record = hop.record
    return {
        "key": _key(hop),
        "id": record.id,
        "proxy": hop.proxy,
        "direction": record.direction,
        "request": request_line(hop.proxy, record),
        "status": result_text(record),
        "level": level_of(record),
        "flags": {flag: flag_meaning(flag) for flag in record.flags},
        "started": record.started,
        "ended": record.ended,
        "duration_ms": record.duration_ms,
    }


def _missing_records(response: TapResponse) -> dict[str, Any]:
    return {
        "more": response.more,
        "asked": response.queried,
        "silent": response.silent,
        "older": response.older,
        "not_recording": [attrs.asdict(row) for row in response.not_recording],
    }


def _missing_hops(node: HopNode) -> dict[str, str]:
    """Return the proxies before and after a hop that have no record of it."""
    record = node.record
    was_sent = NOT_SENT.isdisjoint(record.flags)
    service = record.cluster.rpartition("|")[2].partition(".")[0]
    return {
        "missing_before": (record.caller or record.principal) if node.lacks_sender else "",
        "missing_after": f"{service} at {record.host}" if node.lacks_receiver and was_sent else "",
    }
