"""The service graph as tables, Graphviz or Mermaid. Pure.

Names may come from untrusted clients. Control characters are therefore made visible.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from meshd.cli.output import table
from meshd.durations import describe_milliseconds
from meshd.grouping import grouped
from meshd.protocol.messages.operator import GraphEdge, GraphNode, GraphResponse, Load
from meshd.text import printable


def sort_edges_by_call_order(edges: Iterable[GraphEdge]) -> list[GraphEdge]:
    """The order of requests: callers before the services that they call, and the busiest edge of a caller first."""
    calls = grouped((edge.source, edge) for edge in edges)
    called = {edge.target for each in calls.values() for edge in each}
    # In a cycle, one node must be the first.
    waiting = [*(source for source in calls if source not in called), *calls]
    result: list[GraphEdge] = []
    while waiting:
        ordered = sorted(calls.pop(waiting.pop(0), ()), key=lambda edge: -edge.rate)
        result += ordered
        waiting[:0] = [edge.target for edge in ordered if edge.target in calls]
    return result


_EMPTY_CELL: Final = "-"
_NO_DATA: Final = "n/a"
_DOMAIN: Final = ".svc.cluster.local"

EDGE_COLUMNS: Final = ("from", "to", "req/s", "errors", "refused", "p50", "p99", "mtls")
LOAD_COLUMNS: Final = ("workload", "req/s", "errors", "refused", "p50", "p99", "own")
"""The column ``refused`` appears only if there are refused requests."""
TCP_WAIT_NOTE: Final = "* includes the wait for TCP calls, such as to a database or by HTTPS"


def displayed_names(nodes: Iterable[GraphNode]) -> Mapping[str, str]:
    """The displayed name of each node, by its ID. If two have the same name, the namespace is added."""
    nodes = tuple(nodes)
    name_counts = Counter(node.name for node in nodes)

    def name(node: GraphNode) -> str:
        if node.kind == "unknown" and not node.namespace:
            return "(outside)"
        if name_counts[node.name] > 1 and node.namespace:
            return f"{node.name}.{node.namespace}"
        return node.name.replace(f"{_DOMAIN} (", " (").removesuffix(_DOMAIN)

    return {node.id: printable(name(node)) for node in nodes}


def edge_table(graph: GraphResponse, edges: Sequence[GraphEdge], width: int) -> list[str]:
    """A table with one line per edge."""
    names = displayed_names(graph.nodes)
    rows = [
        (
            names.get(edge.source, edge.source),
            names.get(edge.target, edge.target),
            format_rate(edge.rate),
            format_share(edge.errors) if edge.rate else _NO_DATA,
            format_share(edge.refused),
            *_durations(edge.protocol, edge.p50_ms, edge.p99_ms),
            _protection(edge),
        )
        for edge in edges
    ]
    return _table(EDGE_COLUMNS, rows, width, names=2)


def load_table(graph: GraphResponse, loads: Sequence[Load], width: int) -> list[str]:
    """A table with one line per workload."""
    names = displayed_names(graph.nodes)
    rows = [
        (
            names.get(load.id, load.id),
            format_rate(load.rate),
            format_share(load.errors),
            format_share(load.refused),
            *_load_durations(load),
        )
        for load in loads
    ]
    return _table(LOAD_COLUMNS, rows, width, names=1)


def _load_durations(load: Load) -> list[str]:
    p50, p99, own = _durations(load.protocol, load.p50_ms, load.p99_ms, load.own_ms)
    return [p50, p99, f"*{own}" if load.has_tcp_calls else own]


def _table(columns: Sequence[str], cells: Iterable[Sequence[str]], width: int, *, names: int) -> list[str]:
    rows = [dict(zip(columns, each, strict=True)) for each in cells]
    if all(row["refused"] == _EMPTY_CELL for row in rows):
        columns = [column for column in columns if column != "refused"]
    return table(columns, rows, width, names=names).split("\n")


def _durations(protocol: str, *milliseconds: float) -> list[str]:
    """The cells for the median and further durations. The median is 0 only if there is no data."""
    if protocol == "tcp":
        return ["tcp"] * len(milliseconds)
    return [describe_milliseconds(each) if milliseconds[0] else _NO_DATA for each in milliseconds]


def _protection(edge: GraphEdge) -> str:
    if edge.tls_unknown:
        return _NO_DATA
    if edge.mutual_tls:
        return "yes" if edge.mutual_tls == 1 else format_share(edge.mutual_tls)
    if edge.tls:
        return "tls" if edge.tls == 1 else f"{format_share(edge.tls)} tls"
    return "no"


def format_rate(value: float) -> str:
    """Requests per second."""
    if value >= 10_000:
        return f"{value / 1000:.0f}k"
    return f"{value:.0f}" if value >= 100 else f"{value:.1f}" if value >= 0.1 or not value else f"{value:.2f}"


def format_share(value: float) -> str:
    """A share in per cent. Zero is "-", and no other share is rounded to 0 or 100."""
    if not value:
        return _EMPTY_CELL
    if 0.995 <= value < 1:
        return "99%"
    return f"{100 * value:.0f}%" if value >= 0.0995 else f"{max(100 * value, 0.1):.1f}%"


_SHAPES: Final = {"gateway": "house", "outside": "ellipse", "unknown": "ellipse"}
_ERROR_THRESHOLD: Final = 0.01
"""The share of errors from which an edge is red."""
_REFUSAL_THRESHOLD: Final = 0.1
"""The share of refused requests from which an edge is orange.

Source: Kiali marks a service as degraded at this share of 4xx responses.
"""


def dot_lines(graph: GraphResponse) -> Iterator[str]:
    """Lines for ``dot -Tsvg``. Source: Graphviz' language. Quotes and backslashes in texts need an escape."""
    yield "digraph mesh {"
    yield "  rankdir=LR;"
    yield "  node [shape=box, style=rounded, fontname=Helvetica];"
    yield "  edge [fontname=Helvetica, fontsize=10];"
    names = _edge_end_names(graph)
    for node in graph.nodes:
        if node.id in names:
            yield f"  {_quote_dot(node.id)} [label={_quote_dot(names[node.id])}, shape={_SHAPES.get(node.kind, 'box')}];"
    for edge in graph.edges:
        colour = f", color={found}" if (found := _colour(edge)) else ""
        yield f"  {_quote_dot(edge.source)} -> {_quote_dot(edge.target)} [label={_quote_dot(_edge_label(edge))}{colour}];"
    yield "}"


def mermaid_lines(graph: GraphResponse) -> Iterator[str]:
    """Lines for a ``mermaid`` block in Markdown.

    Source: Mermaid's flowcharts. Texts use codes such as ``#34;``.
    """
    names = _edge_end_names(graph)
    ids = {node: f"n{number}" for number, node in enumerate(names)}
    yield "flowchart LR"
    for node, name in names.items():
        yield f'  {ids[node]}["{_escape_mermaid(name)}"]'
    for edge in graph.edges:
        yield f'  {ids[edge.source]} -->|"{_escape_mermaid(_edge_label(edge))}"| {ids[edge.target]}'
    for colour in ("red", "orange"):
        numbers = [str(number) for number, edge in enumerate(graph.edges) if _colour(edge) == colour]
        if numbers:
            yield f"  linkStyle {','.join(numbers)} stroke:{colour}"


def _colour(edge: GraphEdge) -> str:
    return "red" if edge.errors >= _ERROR_THRESHOLD else "orange" if edge.refused >= _REFUSAL_THRESHOLD else ""


def _edge_end_names(graph: GraphResponse) -> dict[str, str]:
    names = displayed_names(graph.nodes)
    ends = dict.fromkeys(end for edge in graph.edges for end in (edge.source, edge.target))
    return {end: names.get(end, end) for end in ends}


def _edge_label(edge: GraphEdge) -> str:
    failed = f", {format_share(edge.errors)} fail" if edge.errors else ""
    failed += f", {format_share(edge.refused)} refused" if edge.refused else ""
    if edge.protocol == "tcp":
        return f"{format_rate(edge.rate)} connections/s{failed}"
    median = f", {describe_milliseconds(edge.p50_ms)}" if edge.p50_ms else ""
    return f"{format_rate(edge.rate)}/s{median}{failed}"


def _quote_dot(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _escape_mermaid(text: str) -> str:
    return "".join(each if each.isalnum() or each in " .,-/()%_" else f"#{ord(each)};" for each in text)
