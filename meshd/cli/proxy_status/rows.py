"""Asks a control plane for the rows of its proxies."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any, NamedTuple

import attrs

from meshd.app.project import find_project
from meshd.cli.clients.control import CONTROL_LIMITS, query_control_plane, resolve_control_plane
from meshd.control.health.rows import status_rows
from meshd.errors import MeshdError
from meshd.features import load_parts
from meshd.protocol.messages.processes import ProcessState
from meshd.protocol.messages.proxy import NodesResponse, NodeStatus
from meshd.text import similar_names
from meshd.unknown import Unknown, UnknownResult

LIMITS = attrs.evolve(CONTROL_LIMITS, answer=7.0, total=7.0)
"""Seconds. The control plane has this data in memory, and waits 5 seconds for other control planes."""
NO_PROXY = "NONE"
"""The status of an instance whose proxy has not started, or has exited with it."""
PROJECT_NAMESPACE = "default"
"""That of the lines of a Procfile."""


class ProxyRows(NamedTuple):
    """One row per proxy, and the hosts of the services that have no proxy left."""

    rows: list[dict[str, Any]]
    hosts_without_proxy: tuple[str, ...]
    unknown: tuple[Unknown, ...] = ()
    """Why proxies may be missing."""


def proxy_rows(control: str = "", names: Sequence[str] = (), namespace: str = "") -> ProxyRows:
    """Ask the control plane for its proxies.

    Args:
        control: As for ``resolve_control_plane``.
        names: Return only proxies with these names, and no hosts.
        namespace: Return only the proxies of this namespace.

    Raises:
        StartError: there is no control plane, or it does not respond (exit code 69).
        MeshdError: no proxy has one of the names, or the namespace.
        UnknownResult: such a proxy may be at a control plane that does not respond.
    """
    service = resolve_control_plane(
        control, fallback_hint="run this command as the user of the control plane", limits=LIMITS
    )
    response = query_control_plane(service, NodesResponse, "nodes")
    hint = "`meshd check` shows the state of the control planes"
    unknown = tuple(Unknown(f"some proxies may be missing: {problem}", hint) for problem in response.incomplete)
    processes: Sequence[ProcessState] = ()
    if not control and find_project(os.environ) is not None:
        try:
            processes = [process for fetch in load_parts("processes") for process in fetch()]
        except UnknownResult as error:
            unknown += error.reasons
    try:
        rows = _rows_of_namespace(instance_rows(response, names, processes), namespace)
    except MeshdError as error:
        if unknown:
            raise UnknownResult(unknown, "no known proxy has this name") from error
        raise
    return ProxyRows(rows, () if names else response.gone, unknown)


def instance_rows(
    response: NodesResponse, names: Sequence[str], processes: Sequence[ProcessState] = ()
) -> list[dict[str, Any]]:
    """Return the rows of the proxies with the states of their instances, and those of the instances without one."""
    instances = {(f"{each.name}.{each.namespace}", each.service_account): each for each in response.instances}
    missing = [
        _without_proxy(each.name, each.namespace, each.service)
        for each in response.instances
        if not each.service_account
    ]
    nodes = (*response.nodes, *missing)
    for process in processes:
        if not any(_is_of(process, each.namespace, each.service, each.status) for each in nodes):
            missing.append(_without_proxy(process.service, PROJECT_NAMESPACE, process.service))
    rows = status_rows(attrs.evolve(response, nodes=(*response.nodes, *missing)), names)
    for row in rows:
        row |= {"state": "", "state_reason": "", "restarts": 0}
        if instance := instances.get((row["name"], row["service_account"])):
            row |= {"state": instance.state, "state_reason": instance.reason, "restarts": instance.restarts}
            row["healthy"] = instance.healthy
            if row["health"] or row["status"] == NO_PROXY:
                row["health"] = "HEALTHY" if instance.healthy else "UNHEALTHY"
    for process in processes:
        _add_process(rows, process)
    return rows


def _without_proxy(name: str, namespace: str, service: str) -> NodeStatus:
    return NodeStatus(name, namespace, "", "sidecar", service, "", NO_PROXY, "", "", "", 0.0, 0.0, False, "")


def _is_of(process: ProcessState, namespace: str, service: str, status: str) -> bool:
    """Whether a row shows a line of the Procfile. After the line's exit, a proxy of its service is that of `meshd run`."""
    is_same_service = (namespace, service) == (PROJECT_NAMESPACE, process.service)
    return is_same_service and (process.exit_code is None or status == NO_PROXY)


def _add_process(rows: Sequence[dict[str, Any]], process: ProcessState) -> None:
    """The launcher knows the state of a line earlier than the control plane, and also after its exit."""
    for row in rows:
        if not _is_of(process, row["namespace"], row["service"], row["status"]):
            continue
        row["process"] = {"name": process.name, "url": process.url, "exit_code": process.exit_code}
        if process.state == "excluded" and row["status"] != NO_PROXY:
            continue
        row |= {
            "state": process.state,
            "state_reason": process.reason,
            "healthy": process.state in {"serving", "running", "done"},
        }
        row["health"] = {"failed": "UNHEALTHY", "serving": "HEALTHY", "running": "HEALTHY"}.get(process.state, "")


def _rows_of_namespace(rows: list[dict[str, Any]], namespace: str) -> list[dict[str, Any]]:
    selected = [row for row in rows if namespace in {"", row["namespace"]}]
    if rows and not selected:
        similar = similar_names(namespace, {row["namespace"] for row in rows})
        hint = f"did you mean {similar[0]}?" if similar else "`meshd proxy-status` without -n shows all proxies"
        raise MeshdError(f"there is no proxy in the namespace {namespace!r}; {hint}")
    return selected
