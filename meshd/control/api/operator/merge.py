"""Combines the responses of several control planes into one about the whole mesh. Pure.

In each sequence of responses, that of the control plane that the operator has asked comes first.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TypeVar

import attrs

from meshd.control.api.served_certs import merge_statuses
from meshd.control.store.waiting import MAX_LISTED_WAITING
from meshd.protocol.messages.operator import WaitResponse
from meshd.protocol.messages.proxy import ForgetResponse, NamedNode, NodesResponse
from meshd.protocol.messages.recorder import NotRecording, RecallResponse, TapResponse

Row = TypeVar("Row", bound=NamedNode)


def _key(row: NamedNode) -> tuple[str, str, str]:
    return row.namespace, row.name, row.service_account


def merge_nodes(responses: Sequence[NodesResponse]) -> NodesResponse:
    """All rows about a proxy come from the control plane that is connected to it, or that has heard from it last."""
    best: dict[tuple[str, str, str], tuple[bool, float, int]] = {}
    for number, response in enumerate(responses):
        absent = set(map(_key, response.absent))
        for row in response.nodes:
            rank = (_key(row) not in absent, row.last_seen, number)
            best[_key(row)] = max(rank, best.get(_key(row), rank))

    def rows(lists: Iterable[Iterable[Row]]) -> tuple[Row, ...]:
        owned = (row for number, each in enumerate(lists) for row in each if best.get(_key(row), (-1,))[-1] == number)
        return tuple(sorted(owned, key=_key))

    without_proxy = {_key(row): row for each in reversed(responses) for row in each.instances if _key(row) not in best}
    silent = sorted((row for each in responses for row in each.silent), key=lambda row: row.since)
    return attrs.evolve(
        responses[0],
        nodes=rows(each.nodes for each in responses),
        behind=rows(each.behind for each in responses),
        unhealthy=rows(each.unhealthy for each in responses),
        ejecting=rows(each.ejecting for each in responses),
        placed=rows(each.placed for each in responses),
        absent=rows(each.absent for each in responses),
        starting=rows(each.starting for each in responses),
        stuck=rows(each.stuck for each in responses),
        gateways=rows(each.gateways for each in responses),
        instances=(*rows(each.instances for each in responses), *without_proxy.values()),
        silent=tuple({_key(row.node): row for row in silent if _key(row.node) not in best}.values()),
        gone=tuple(dict.fromkeys(host for each in responses for host in each.gone)),
        containers=tuple(dict.fromkeys(row for response in responses for row in response.containers)),
        certificates=merge_statuses(row for each in responses for row in each.certificates),
        unserved=tuple(text for text in responses[0].unserved if all(text in each.unserved for each in responses)),
        more_certificates=max(each.more_certificates for each in responses),
    )


def merge_waits(responses: Sequence[WaitResponse]) -> WaitResponse:
    """A change has arrived when all control planes have it, and all their proxies run it."""
    version = responses[0].version
    current_agents = {name for response in responses for name in response.current_agents}
    responses = [_without_agents(each, current_agents) for each in responses]
    waiting = tuple(dict.fromkeys(row for each in responses for row in each.waiting))
    return WaitResponse(
        version,
        all(each.done and each.version == version for each in responses),
        sum(each.proxies for each in responses),
        waiting[:MAX_LISTED_WAITING],
        sum(each.more for each in responses) + len(waiting[MAX_LISTED_WAITING:]),
        responses[0].errors,
        tuple(dict.fromkeys(part for response in responses for part in response.rejected)),
        tuple({(part.proxy, part.resources): part for each in responses for part in each.missing}.values()),
    )


def _without_agents(response: WaitResponse, names: set[str]) -> WaitResponse:
    """A node agent polls one control plane at a time, so it is behind at those that it has left."""
    waiting = tuple(row for row in response.waiting if row.name not in names)
    missing = tuple(part for part in response.missing if part.proxy not in names)
    done = response.done or (bool(response.waiting) and not waiting and not response.more)
    return attrs.evolve(response, done=done, waiting=waiting, missing=missing)


def merge_recalls(responses: Sequence[RecallResponse]) -> RecallResponse:
    """Return the records of one request."""
    proxies = {(proxy.namespace, proxy.name): proxy for each in responses for proxy in each.proxies}
    queried, silent = sum(each.queried for each in responses), sum(each.silent for each in responses)
    return RecallResponse(tuple(proxies.values()), queried, silent, _merge_not_recording(responses))


def merge_taps(responses: Sequence[TapResponse], limit: int) -> TapResponse:
    """Return the newest requests."""
    proxies = tuple({(proxy.namespace, proxy.name): proxy for each in responses for proxy in each.proxies}.values())
    requests = [(seen, number) for number, proxy in enumerate(proxies) for seen in proxy.requests]
    newest = sorted(requests, key=lambda each: each[0].ended, reverse=True)[:limit]
    return TapResponse(
        tuple(
            attrs.evolve(proxies[number], requests=tuple(seen for seen, owner in newest if owner == number))
            for number in dict.fromkeys(owner for _, owner in newest)
        ),
        sum(each.queried for each in responses),
        sum(each.silent for each in responses),
        sum(each.older for each in responses),
        len(requests) > limit or any(each.more for each in responses),
        _merge_not_recording(responses),
        tuple({row.proxy: row for response in responses for row in response.incomplete}.values()),
    )


def _merge_not_recording(responses: Sequence[RecallResponse | TapResponse]) -> tuple[NotRecording, ...]:
    return tuple(dict.fromkeys(proxy for response in responses for proxy in response.not_recording))


def merge_forgotten(responses: Sequence[ForgetResponse]) -> ForgetResponse:
    """Return all that was removed."""
    return ForgetResponse(
        max(each.host for each in responses),
        tuple(dict.fromkeys(name for each in responses for name in each.proxies)),
        tuple(dict.fromkeys(name for each in responses for name in each.control_planes)),
    )
