"""Converts what a control plane knows of its proxies into one row for each proxy. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Any

from meshd.certs.spiffe.svid import utc_text
from meshd.config.model.hosts import matches_workload_name, select_proxies
from meshd.errors import MeshdError
from meshd.protocol.messages.proxy import LaggingNode, NodesResponse, NodeStatus, UnhealthyNode

DOWNLOAD_FAILS = "it cannot download its configuration"
SHORT_VERSION_LENGTH = 12
"""Characters of a version in the table."""

_proxy_key = attrgetter("namespace", "name", "service_account")


def status_rows(answer: NodesResponse, names: Sequence[str] = ()) -> list[dict[str, Any]]:
    """One row per proxy of a control plane. With ``names``, only the proxies with these names.

    Raises:
        MeshdError: no proxy has one of the names.
    """
    behind = {_proxy_key(each): each for each in answer.behind}
    ejecting = {_proxy_key(each): each.hosts for each in answer.ejecting}
    clusters = {_proxy_key(each): each.cluster for each in answer.placed}
    problems = {_proxy_key(each): each for each in answer.unhealthy}
    absent = {_proxy_key(each): each.reason for each in answer.absent}
    starting = {_proxy_key(each) for each in answer.starting}
    downloads = {_proxy_key(each): each.problem for each in answer.stuck}
    certificate_errors: dict[str, list[str]] = {}
    for certificate in answer.certificates:
        for proxy in certificate.proxies if certificate.state == "error" else ():
            certificate_errors.setdefault(proxy, []).append(f"{certificate.name}: {certificate.problem}")

    def row(node: NodeStatus, since: float = 0.0) -> dict[str, Any]:
        key = _proxy_key(node)
        absence = _last_request_text(node, since) if since else absent.get(key, "")
        cells = _row(node, behind.get(key), problems.get(key))
        if node.status in ("NEVER", "STALE") and (download := downloads.get(key)):
            cells["reason"] = "; ".join(filter(None, (f"{DOWNLOAD_FAILS}: {download}", node.reason)))
            cells["download_fails"] = True
        if absence:
            cells |= {"status": "SILENT" if since else "UNKNOWN", "healthy": False, "health": ""}
        cells["served_certificates"] = certificate_errors.get(f"{node.name}.{node.namespace}", [])
        more = {"silent_since": _format_time(since), "cluster": clusters.get(key, ""), "absent": absence}
        return {**cells, "ejected": ejecting.get(key, 0), **more, "starting": key in starting and not absence}

    # A proxy that returned with another identity has two rows.
    silent = sorted(answer.silent, key=lambda each: (each.node.namespace, each.node.name))
    proxies = [*((node, 0.0) for node in answer.nodes), *((each.node, each.since) for each in silent)]
    named = {node for name in names for node in _named_nodes(name, [node for node, _ in proxies])}
    return [row(node, since) for node, since in proxies if not names or node in named]


def _last_request_text(node: NodeStatus, since: float) -> str:
    """The last request of a silent proxy. If the control plane has restarted since then, the exact time is unknown."""
    return f"no request since {_format_time(since)}{'' if node.last_seen else ', when the control plane started'}"


def _named_nodes(name: str, nodes: list[NodeStatus]) -> list[NodeStatus]:
    def has_name(node: NodeStatus, *, by_pod: bool) -> bool:
        names = (node.name, node.namespace, node.name, node.service)
        return matches_workload_name(name, *names, service_account=node.service_account, by_pod=by_pod)

    if found := select_proxies(nodes, has_name):
        return found
    raise MeshdError(f"there is no proxy {name!r}; `meshd proxy-status` without a name shows all proxies")


def _row(node: NodeStatus, behind: LaggingNode | None, unhealthy: UnhealthyNode | None) -> dict[str, Any]:
    problem, fault = (unhealthy.problem, unhealthy.fault) if unhealthy else ("", None)
    return {
        # A node agent has no namespace.
        "name": f"{node.name}.{node.namespace}" if node.namespace else node.name,
        "kind": node.kind,
        "namespace": node.namespace,
        "status": node.status,
        "version": node.applied[:SHORT_VERSION_LENGTH],
        "published": node.published[:SHORT_VERSION_LENGTH],
        "last_seen": _format_time(node.last_seen),
        "certificate": _format_time(node.certificate_expiry),
        "service": node.service,
        "service_account": node.service_account,
        "address": node.address,
        "healthy": node.healthy,
        # A proxy that serves nothing has no address, and no service with a health.
        "health": "" if not node.address or not node.namespace else "HEALTHY" if node.healthy else "UNHEALTHY",
        "trouble": problem,
        "problem_kind": fault.value if fault else "",
        "release": node.release,
        "reason": node.reason,
        "download_fails": False,
        "left_out": list(behind.left_out) if behind else [],
        "held_back": behind.held_back if behind else "",
    }


def _format_time(seconds: float) -> str:
    return utc_text(seconds) if seconds else ""
