"""Gets the service graph from a control plane, and selects its nodes by name."""

from __future__ import annotations

import re
from typing import Final

import attrs

from meshd.cli.clients.control import CONTROL_LIMITS, query_control_plane, resolve_control_plane
from meshd.cli.graph.text import displayed_names
from meshd.config.model.hosts import matches_workload_name
from meshd.net.clients.service import Service
from meshd.protocol.messages.health import ERROR, OK
from meshd.protocol.messages.operator import GraphNode, GraphResponse, InstanceSummary
from meshd.text import first_names, printable, similar_names

LIMITS = attrs.evolve(CONTROL_LIMITS, answer=10.0, total=10.0)
FALLBACK_HINT = "look at the requests of this machine's proxies with `meshd tap`"
_MACHINE_AND_PORT: Final = re.compile(r"\.\S+\.[0-9]+(\.\S+)?")
"""The end of ``reviews-v1.host-7.15006.default``."""


def graph_control_plane(control: str) -> Service:
    """The control plane for the graph, as ``resolve_control_plane`` finds it."""
    return resolve_control_plane(control, fallback_hint=FALLBACK_HINT, limits=LIMITS)


def graph_query(seconds: float) -> str:
    """The request for rates over this time."""
    return f"graph?seconds={seconds:.0f}"


def fetch_graph(service: Service, seconds: float) -> GraphResponse:
    """The graph of the last ``seconds``.

    Raises:
        StartError: the control plane does not return it (exit code 69).
    """
    return query_control_plane(service, GraphResponse, graph_query(seconds), fallback_hint=FALLBACK_HINT)


def filter_graph(graph: GraphResponse, names: tuple[str, ...]) -> GraphResponse:
    """The edges from and to workloads with these names, and their nodes. Without names, everything."""
    if not names:
        return graph
    selected = node_ids_by_name(graph, names)
    edges = tuple(edge for edge in graph.edges if {edge.source, edge.target} & selected)
    ends = selected.union(*({edge.source, edge.target} for edge in edges))
    nodes = tuple(node for node in graph.nodes if node.id in ends)
    return attrs.evolve(graph, edges=edges, nodes=nodes, loads=tuple(load for load in graph.loads if load.id in ends))


def node_ids_by_name(graph: GraphResponse, names: tuple[str, ...]) -> set[str]:
    """The IDs of the nodes with one of these names."""
    return {each for name in names for each in _node_ids(graph, name)}


def unknown_names(graph: GraphResponse, names: tuple[str, ...]) -> list[str]:
    """The names that no node has."""
    return [name for name in names if not _node_ids(graph, name)]


def _node_ids(graph: GraphResponse, name: str) -> set[str]:
    """The nodes with this name, or the workload of the proxy with this name in `meshd proxy-status`."""
    if ids := {node.id for node in graph.nodes if _has_name(node, name)}:
        return ids
    workloads = [node for node in graph.nodes if _is_proxy_of(name, node)]
    # ``shop.eu.host-7.15006`` begins like the workload ``shop``, too.
    longest = max((len(node.name) for node in workloads), default=0)
    return {node.id for node in workloads if len(node.name) == longest}


def _is_proxy_of(name: str, node: GraphNode) -> bool:
    namespace, slash, bare = name.rpartition("/")
    if slash and namespace != node.namespace:
        return False
    return bare.startswith(f"{node.name}.") and _MACHINE_AND_PORT.fullmatch(bare, len(node.name)) is not None


def no_calls_message(graph: GraphResponse, names: tuple[str, ...]) -> str:
    """The message for an empty graph: no proxy reports requests, there were none, or no node has the name."""
    if not graph.connected:
        return (
            "no proxy is connected to the control plane, so there is no data about requests; `meshd proxy-status` lists "
            "the proxies"
        )
    unknown = unknown_names(graph, names)
    if not unknown:
        names_text = f" from or to {', '.join(names)}" if names else ""
        suffix = f"; {note}" if (note := instances_note(graph, names)) else ""
        return f"there were no requests{names_text} in the last {graph.seconds:.0f} s; new ones appear within a few seconds{suffix}"
    words = {word for node in graph.nodes for word in (node.name, node.service.partition(".")[0]) if word}
    similar = dict.fromkeys(each for name in unknown for each in similar_names(name, words))
    hint = f"; did you mean {' or '.join(similar)}?" if similar else ""
    return f"no workload or service named {', '.join(unknown)} had requests in the last {graph.seconds:.0f} s{hint}"


def instance_problems(graph: GraphResponse, names: tuple[str, ...] = ()) -> list[InstanceSummary]:
    """The summaries of the workloads whose instances do not all work, errors first."""
    selected = node_ids_by_name(graph, names) if names else {node.id for node in graph.nodes}
    # A workload whose instances have all left has only the summary of its service.
    summarized = {summary.name for summary in graph.summaries}
    left = (node for node in graph.nodes if node.id in selected and node.id not in summarized)
    shown = selected.union(node.service for node in left if node.id in graph.absent)
    found = (summary for summary in graph.summaries if summary.name in shown and summary.level != OK)
    return sorted(found, key=lambda summary: summary.level != ERROR)


def instances_note(graph: GraphResponse, names: tuple[str, ...] = ()) -> str:
    """Which workloads have instances that do not work; "" if there is none."""
    shown = displayed_names(graph.nodes)
    texts = [
        f"{shown.get(summary.name) or printable(summary.name.partition('.')[0])}: {summary.text}"
        for summary in instance_problems(graph, names)
    ]
    return f"{first_names(texts)}; `meshd proxy-status` shows why" if texts else ""


def _has_name(node: GraphNode, name: str) -> bool:
    """Whether a node has this name. A host may be shortened."""
    return (
        name == node.id
        or matches_workload_name(name, node.name, node.namespace)
        or f"{node.service}.".startswith(f"{name}.")
    )
