"""``meshd proxy-status``, ``quota`` and ``forget``: what the control plane knows of its proxies and quotas."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import attrs

from meshd.certs.spiffe.svid import utc_text
from meshd.cli.clients import control as clients_control
from meshd.config.model.hosts import matches_workload_name
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.clients import Service, ServiceError
from meshd.net.clients.service import response_error_message
from meshd.protocol.messages.proxy import Behind, ForgetRequest, ForgetResponse, NodesResponse, NodeStatus, write
from meshd.protocol.messages.quota import QuotaRequest, QuotaRow, QuotasResponse

# ``meshd proxy-status``: the state of the proxies, from the control plane.

LIMITS = attrs.evolve(clients_control.LIMITS, answer=5.0, total=5.0)
"""Seconds. The control plane has this data in memory, so it hangs if it needs longer."""
NOT_BACK = "it has not connected since the control plane started"
SHORT = 12
"""Characters of a version in the table."""


def proxy_rows(
    console: Address | None, control: str = "", names: Sequence[str] = ()
) -> tuple[list[dict[str, Any]], tuple[str, ...]]:
    """One row per proxy, and the hosts of services without a proxy.

    Args:
        console: The address of the control plane's console; None uses its API.
        control: As for ``control_plane_client.resolve_control_plane``.
        names: Return only proxies with these names (see ``is_called``), and no hosts.

    Raises:
        StartError: there is no control plane, or it does not respond (exit code 69).
        MeshdError: no proxy has one of the names.
    """
    service = clients_control.console(console, LIMITS) if console else _api(control)
    (answer,) = clients_control.ask(service, NodesResponse, "nodes")
    return rows_of(answer, names), () if names else answer.gone


def rows_of(answer: NodesResponse, names: Sequence[str] = ()) -> list[dict[str, Any]]:
    """One row per proxy of a control plane. ``names`` and errors as for ``proxy_rows``."""
    behind = {(each.namespace, each.name, each.service_account): each for each in answer.behind}
    ejecting = {(each.namespace, each.name, each.service_account): each.hosts for each in answer.ejecting}
    placed = {(each.namespace, each.name, each.service_account): each.cluster for each in answer.placed}
    unwell = {(each.namespace, each.name, each.service_account): each.trouble for each in answer.unwell}
    absent = {(each.namespace, each.name, each.service_account): each.reason for each in answer.absent}
    starting = {(each.namespace, each.name, each.service_account) for each in answer.starting}
    served: dict[str, list[str]] = {}
    for certificate in answer.certificates:
        for proxy in certificate.proxies if certificate.state == "error" else ():
            served.setdefault(proxy, []).append(f"{certificate.name}: {certificate.problem}")

    def row(node: NodeStatus, since: float = 0.0) -> dict[str, Any]:
        key = (node.namespace, node.name, node.service_account)
        # An older control plane does not report absent proxies, but the time of the last request is enough.
        away = _gone(node, since) if since else absent.get(key, "" if node.last_seen else NOT_BACK)
        found = _row(node, behind.get(key), unwell.get(key, ""))
        if away:
            found |= {"status": "SILENT" if since else "UNKNOWN", "healthy": False, "health": ""}
        found["served_certificates"] = served.get(f"{node.name}.{node.namespace}", [])
        more = {"silent_since": _when(since), "cluster": placed.get(key, ""), "absent": away}
        return {**found, "ejected": ejecting.get(key, 0), **more, "starting": key in starting and not away}

    # A proxy that returned with another identity has two rows.
    silent = sorted(answer.silent, key=lambda each: (each.node.namespace, each.node.name))
    every = [*((node, 0.0) for node in answer.nodes), *((each.node, each.since) for each in silent)]
    for name in names:
        if not any(_is_called(node, name) for node, _ in every):
            raise MeshdError(f"there is no proxy {name!r}; `meshd proxy-status` without a name shows all proxies")
    meant = [each for each in every if not names or any(_is_called(each[0], name) for name in names)]
    return [row(*each) for each in meant]


def _gone(node: NodeStatus, since: float) -> str:
    """The last request of a silent proxy. If the control plane has restarted since then, the exact time is unknown."""
    return f"no request since {_when(since)}{'' if node.last_seen else ', when the control plane started'}"


def _is_called(node: NodeStatus, name: str) -> bool:
    names = (node.name, node.namespace, node.name, node.service)
    return matches_workload_name(name, *names, service_account=node.service_account)


def _api(control: str) -> Service:
    return attrs.evolve(
        clients_control.resolve_control_plane(control, otherwise="run this command as the user of the control plane"),
        limits=LIMITS,
    )


def _row(node: NodeStatus, behind: Behind | None, trouble: str) -> dict[str, Any]:
    return {
        # A node agent has no namespace.
        "name": f"{node.name}.{node.namespace}" if node.namespace else node.name,
        "kind": node.kind,
        "namespace": node.namespace,
        "status": node.status,
        "version": node.applied[:SHORT],
        "published": node.published[:SHORT],
        "last_seen": _when(node.last_seen),
        "certificate": _when(node.certificate_expiry),
        "service": node.service,
        "service_account": node.service_account,
        "address": node.address,
        "healthy": node.healthy,
        # A proxy that serves nothing has no address, and no service with a health.
        "health": "" if not node.address or not node.namespace else "HEALTHY" if node.healthy else "UNHEALTHY",
        "trouble": trouble,
        "release": node.release,
        "reason": node.reason,
        "left_out": list(behind.left_out) if behind else [],
        "held_back": behind.held_back if behind else "",
    }


def _when(seconds: float) -> str:
    return utc_text(seconds) if seconds else ""


# ``meshd forget``: removes services and silent proxies from the control plane's memory.


def forget(name: str, namespace: str, control: str = "") -> ForgetResponse:
    """Remove a service, or silent proxies.

    Args:
        name: The service as callers in ``namespace`` name it, or a proxy's name.
        namespace: The namespace of the callers.
        control: As for ``control_plane_client.resolve_control_plane``.

    Raises:
        MeshdError: there is no lost service or silent proxy with this name.
        StartError: the control plane does not respond (exit code 69).
    """
    asked = write(ForgetRequest(name, namespace))
    own = clients_control.resolve_control_plane(
        control, otherwise="do nothing: callers of the service then get status 503"
    )
    try:
        (answer,) = clients_control.ask(own, ForgetResponse, "forget", [asked])
    except ServiceError as error:
        raise MeshdError(response_error_message(error.body)) from error
    return answer


# ``meshd quota``: the usage of quotas, as counted by the control plane.


def quota_rows(asked: QuotaRequest, *, reset: bool, control: str) -> list[dict[str, Any]]:
    """One row per quota. The row of a named quota also has its consumers.

    Args:
        asked: The quota and its consumers.
        reset: Set this consumer's usage to zero.
        control: As for ``control_plane_client.resolve_control_plane``.

    Raises:
        MeshdError: there is no such quota or consumer.
        StartError: the control plane does not respond, or this user may not use it (exit code 69).
    """
    service = clients_control.resolve_control_plane(control, otherwise="read the response header x-quota-remaining")
    question = "quotas/reset" if reset else "quotas"
    body = write(asked) if asked.name else None
    try:
        (answer,) = clients_control.ask(service, QuotasResponse, question, [body])
    except ServiceError as error:
        raise MeshdError(response_error_message(error.body)) from error
    return [_quota_row(each, with_consumers=bool(asked.name)) for each in answer.quotas]


def _quota_row(quota: QuotaRow, *, with_consumers: bool) -> dict[str, Any]:
    row = {
        "quota": quota.name,
        "amount": quota.amount,
        "per": quota.per,
        "begun": utc_text(quota.begun),
        "ends": utc_text(quota.ends),
        "consumers": quota.consumers,
        "counted": f"in the Redis at {quota.redis}" if quota.redis else "here",
    }
    if with_consumers:
        row["used"] = [
            {"consumer": each.consumer, "used": each.used, "left": max(0, quota.amount - each.used)}
            for each in quota.used
        ]
    return row
