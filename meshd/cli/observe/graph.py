"""``meshd graph``: gets the service graph from the control plane, and shows it as tables, Graphviz or Mermaid.

Names may come from untrusted clients. Control characters are therefore made visible.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.cli.clients import control as clients_control
from meshd.config.model.hosts import matches_workload_name
from meshd.net.address import Address
from meshd.net.clients import Service
from meshd.protocol.messages.operator import GraphEdge, GraphNode, GraphResponse
from meshd.text import printable, similar_names

# Gets the service graph from a control plane, and filters it.

LIMITS = attrs.evolve(clients_control.LIMITS, answer=10.0, total=10.0)
OTHERWISE = "look at the requests of this machine's proxies with `meshd tap`"
MOST_NAMED: Final = 3
"""The number of names in one message."""
_MACHINE_AND_PORT: Final = re.compile(r"\.\S+\.[0-9]+(\.\S+)?")
"""The end of ``reviews-v1.host-7.15006.default``."""


def graph_control_plane(console: Address | None, control: str) -> Service:
    """The control plane to ask.

    Args:
        console: The address of its console; None uses its API.
        control: As for ``control_plane_client.resolve_control_plane``.

    Raises:
        StartError: there is none (exit code 69).
    """
    if console is not None:
        return clients_control.console(console, LIMITS)
    return attrs.evolve(clients_control.resolve_control_plane(control, otherwise=OTHERWISE), limits=LIMITS)


def question(seconds: float) -> str:
    """The request for rates over this time."""
    return f"graph?seconds={seconds:.0f}"


def ask(service: Service, seconds: float) -> GraphResponse:
    """The graph of the last ``seconds``.

    Raises:
        StartError: the control plane does not return it (exit code 69).
    """
    (answer,) = clients_control.ask(service, GraphResponse, question(seconds), otherwise=OTHERWISE)
    return answer


def filter_graph(graph: GraphResponse, names: tuple[str, ...]) -> GraphResponse:
    """The edges from and to workloads with these names, and their nodes. Without names, everything."""
    if not names:
        return graph
    meant = node_ids_by_name(graph, names)
    edges = tuple(edge for edge in graph.edges if {edge.source, edge.target} & meant)
    ends = meant.union(*({edge.source, edge.target} for edge in edges))
    return attrs.evolve(graph, edges=edges, nodes=tuple(node for node in graph.nodes if node.id in ends))


def node_ids_by_name(graph: GraphResponse, names: tuple[str, ...]) -> set[str]:
    """The IDs of the nodes with one of these names."""
    return {each for name in names for each in _node_ids(graph, name)}


def unknown_names(graph: GraphResponse, names: tuple[str, ...]) -> list[str]:
    """The names that no node has."""
    return [name for name in names if not _node_ids(graph, name)]


def _node_ids(graph: GraphResponse, name: str) -> set[str]:
    """The nodes with this name, or the workload of the proxy with this name in `meshd proxy-status`."""
    if found := {node.id for node in graph.nodes if _is_called(node, name)}:
        return found
    workloads = [node for node in graph.nodes if _is_proxy_of(name, node)]
    # ``shop.eu.host-7.15006`` begins like the workload ``shop``, too.
    longest = max((len(node.name) for node in workloads), default=0)
    return {node.id for node in workloads if len(node.name) == longest}


def _is_proxy_of(name: str, node: GraphNode) -> bool:
    space, slash, bare = name.rpartition("/")
    if slash and space != node.namespace:
        return False
    return bare.startswith(f"{node.name}.") and _MACHINE_AND_PORT.fullmatch(bare, len(node.name)) is not None


def no_calls(graph: GraphResponse, names: tuple[str, ...]) -> str:
    """The message for an empty graph: no proxy reports requests, there were none, or no node has the name."""
    if not graph.connected:
        return (
            "no proxy is connected to the control plane, so there is no data about requests; `meshd proxy-status` lists "
            "the proxies"
        )
    strangers = unknown_names(graph, names)
    if not strangers:
        whom = f" from or to {', '.join(names)}" if names else ""
        away = f"; {note}" if (note := absent_note(graph, names)) else ""
        return (
            f"there were no requests{whom} in the last {graph.seconds:.0f} s; new ones appear after some seconds{away}"
        )
    known = {word for node in graph.nodes for word in (node.name, node.service.partition(".")[0]) if word}
    alike = dict.fromkeys(near for name in strangers for near in similar_names(name, known))
    hint = f"; did you mean {' or '.join(alike)}?" if alike else ""
    return f"the requests of the last {graph.seconds:.0f} s have no workload or service with the name {', '.join(strangers)}{hint}"


def absent_note(graph: GraphResponse, names: tuple[str, ...] = ()) -> str:
    """Which workloads report nothing now, because their proxies are not connected; "" if there is none."""
    meant = node_ids_by_name(graph, names) if names else {node.id for node in graph.nodes}
    shown = displayed_names(graph.nodes)
    absent = [shown[each] for each in graph.absent if each in meant]
    if not absent:
        return ""
    more = f" and {len(absent) - MOST_NAMED} more" if len(absent) > MOST_NAMED else ""
    verb = "is" if len(absent) == 1 else "are"
    return f"{', '.join(absent[:MOST_NAMED])}{more} {verb} not connected now; `meshd proxy-status` shows why"


def _is_called(node: GraphNode, name: str) -> bool:
    """Whether a node has this name. A host may be shortened."""
    return (
        name == node.id
        or matches_workload_name(name, node.name, node.namespace)
        or f"{node.service}.".startswith(f"{name}.")
    )


# The traffic of each workload, computed from the edges to it.


@attrs.frozen
class Load:
    """The traffic of a workload. Durations are milliseconds."""

    id: str
    protocol: str
    rate: float
    """Requests per second; new connections if its protocol is ``tcp``."""
    errors: float
    """The share of failed requests."""
    p50_ms: float
    p99_ms: float
    own_ms: float
    """The approximate average time that the workload itself needs, without the services that it calls."""
    refused: float = 0.0
    """The share of requests that were rejected."""


def loads(graph: GraphResponse) -> tuple[Load, ...]:
    """One row for each workload with incoming requests."""
    called: dict[str, list[GraphEdge]] = {}
    calls: dict[str, list[GraphEdge]] = {}
    for edge in graph.edges:
        called.setdefault(edge.target, []).append(edge)
        if edge.protocol != "tcp":
            calls.setdefault(edge.source, []).append(edge)
    return tuple(_load(name, edges, calls.get(name, ())) for name, edges in called.items())


def _load(name: str, edges: list[GraphEdge], calls: Iterable[GraphEdge]) -> Load:
    requests = [edge for edge in edges if edge.protocol != "tcp"]
    counted = requests or edges
    rate = sum(edge.rate for edge in counted)
    failed = sum(edge.rate * edge.errors for edge in counted)
    waited = sum(edge.rate * edge.mean_ms for edge in calls)
    own = (sum(edge.rate * edge.mean_ms for edge in requests) - waited) / rate if rate else 0.0
    return Load(
        id=name,
        protocol=counted[0].protocol,
        rate=rate,
        errors=failed / rate if rate else 0.0,
        p50_ms=quantile(requests, 0.5),
        p99_ms=quantile(requests, 0.99),
        own_ms=max(own, 0.0),
        refused=sum(edge.rate * edge.refused for edge in counted) / rate if rate else 0.0,
    )


def quantile(edges: Sequence[GraphEdge], share: float) -> float:
    """The approximate time in milliseconds within which this share of the requests of several edges ends."""
    busy = [edge for edge in edges if edge.rate]
    if len(busy) < 2:
        return {0.5: busy[0].p50_ms, 0.99: busy[0].p99_ms}[share] if busy else 0.0
    total = sum(edge.rate for edge in busy)
    before, ended = 0.0, 0.0
    for moment in sorted({each for edge in busy for each in (edge.p50_ms, edge.p90_ms, edge.p99_ms)}):
        now = sum(edge.rate * _ended(edge, moment) for edge in busy) / total
        if now >= share:
            return before + (moment - before) * (share - ended) / (now - ended)
        before, ended = moment, now
    return before


def _ended(edge: GraphEdge, moment: float) -> float:
    """The share of an edge's requests that end within this number of milliseconds."""
    low, share = 0.0, 0.0
    for duration, upto in ((edge.p50_ms, 0.5), (edge.p90_ms, 0.9), (edge.p99_ms, 0.99)):
        if moment < duration:
            return share + (upto - share) * (moment - low) / (duration - low)
        low, share = duration, upto
    return share


# The order of edges and workloads.

Weight = Callable[[Load | GraphEdge], tuple[float, ...]]
ORDERS: Final[Mapping[str, Weight]] = {
    "rate": lambda each: (each.rate,),
    "errors": lambda each: (each.rate * each.errors, each.rate),
    "time": lambda each: (each.own_ms if isinstance(each, Load) else each.p99_ms, each.rate),
}
"""The sort keys: most requests, most failures, or highest latency."""


def sort_edges_by_call_order(edges: Iterable[GraphEdge]) -> list[GraphEdge]:
    """The order of requests: callers before the services that they call, and the busiest edge of a caller first."""
    calls: dict[str, list[GraphEdge]] = {}
    for edge in edges:
        calls.setdefault(edge.source, []).append(edge)
    called = {edge.target for each in calls.values() for edge in each}
    # In a cycle, one node must be the first.
    waiting = [*(source for source in calls if source not in called), *calls]
    found: list[GraphEdge] = []
    while waiting:
        ordered = sorted(calls.pop(waiting.pop(0), ()), key=lambda edge: -edge.rate)
        found += ordered
        waiting[:0] = [edge.target for edge in ordered if edge.target in calls]
    return found


# Tables of the service graph that fit a terminal.

LEAST_WIDTH: Final = 80
_LEAST_NAME: Final = 12
_GAP: Final = "  "
_NONE: Final = "-"
_DOMAIN: Final = ".svc.cluster.local"

EDGES: Final = ("from", "to", "req/s", "errors", "refused", "p50", "p99", "mtls")
LOADS: Final = ("workload", "req/s", "errors", "refused", "p50", "p99", "own")
_REFUSED: Final = "refused"
"""The column of rejected requests. It appears only if there are some."""


def displayed_names(nodes: Iterable[GraphNode]) -> Mapping[str, str]:
    """The displayed name of each node, by its ID. If two have the same name, the namespace is added."""
    nodes = tuple(nodes)
    often = Counter(node.name for node in nodes)

    def name(node: GraphNode) -> str:
        if node.kind == "unknown" and not node.namespace:
            return "(outside)"
        if often[node.name] > 1 and node.namespace:
            return f"{node.name}.{node.namespace}"
        return node.name.removesuffix(_DOMAIN)

    return {node.id: printable(name(node)) for node in nodes}


def edge_table(graph: GraphResponse, edges: Sequence[GraphEdge], width: int) -> list[str]:
    """A table with one line per edge."""
    called = displayed_names(graph.nodes)
    rows = [
        (
            called.get(edge.source, edge.source),
            called.get(edge.target, edge.target),
            rate(edge.rate),
            share(edge.errors),
            share(edge.refused),
            *_durations(edge.protocol, edge.p50_ms, edge.p99_ms),
            "no" if not edge.mutual_tls else "yes" if edge.mutual_tls == 1 else share(edge.mutual_tls),
        )
        for edge in edges
    ]
    return table(EDGES, rows, width, stretched=2)


def load_table(graph: GraphResponse, loads: Sequence[Load], width: int) -> list[str]:
    """A table with one line per workload."""
    called = displayed_names(graph.nodes)
    rows = [
        (
            called.get(load.id, load.id),
            rate(load.rate),
            share(load.errors),
            share(load.refused),
            *_durations(load.protocol, load.p50_ms, load.p99_ms, load.own_ms),
        )
        for load in loads
    ]
    return table(LOADS, rows, width, stretched=1)


def table(head: Sequence[str], rows: Iterable[Sequence[str]], width: int, *, stretched: int) -> list[str]:
    """Lines of at most ``width`` characters (0: no limit).

    The first columns are texts and are shortened. The others are numbers.
    """
    lines = [tuple(name.upper() for name in head), *rows]
    at = head.index(_REFUSED) if _REFUSED in head else None
    if at is not None and all(line[at] == _NONE for line in lines[1:]):
        lines = [(*line[:at], *line[at + 1 :]) for line in lines]
    widths = [max(len(line[at]) for line in lines) for at in range(len(lines[0]))]
    room = max(width, LEAST_WIDTH) - sum(widths[stretched:]) - len(_GAP) * (len(widths) - 1)
    while width and sum(widths[:stretched]) > room and max(widths[:stretched]) > _LEAST_NAME:
        widths[widths.index(max(widths[:stretched]))] -= 1
    return [
        _GAP.join(
            _cut(text, size).ljust(size) if at < stretched else text.rjust(size)
            for at, (text, size) in enumerate(zip(line, widths, strict=True))
        ).rstrip()
        for line in lines
    ]


def _cut(text: str, width: int) -> str:
    """Shorten the middle of a name. Its end is more important: a version, or a hash."""
    if len(text) <= width:
        return text
    end = (width - 1) // 3
    return f"{text[: width - 1 - end]}…{text[len(text) - end :]}"


def _durations(protocol: str, *milliseconds: float) -> list[str]:
    return ["tcp" if protocol == "tcp" else duration(each) for each in milliseconds]


def rate(value: float) -> str:
    """Requests per second."""
    if value >= 10_000:
        return f"{value / 1000:.0f}k"
    return f"{value:.0f}" if value >= 100 else f"{value:.1f}" if value >= 0.1 or not value else f"{value:.2f}"


def share(value: float) -> str:
    """A share in per cent. Zero is "-", and a small share is never rounded to zero."""
    if not value:
        return _NONE
    return f"{100 * value:.0f}%" if value >= 0.0995 else f"{max(100 * value, 0.1):.1f}%"


def duration(milliseconds: float) -> str:
    """A time with its unit, in three digits."""
    if milliseconds < 10:
        return f"{milliseconds:.1f}ms"
    if milliseconds < 999.5:
        return f"{milliseconds:.0f}ms"
    return f"{milliseconds / 1000:.1f}s" if milliseconds < 99_950 else f"{milliseconds / 1000:.0f}s"


# The service graph as text for Graphviz and Mermaid.

_SHAPES: Final = {"gateway": "house", "outside": "ellipse", "unknown": "ellipse"}
_BAD: Final = 0.01
"""The share of errors from which an edge is red."""
_OFTEN_REFUSED: Final = 0.1
"""The share of rejected requests from which an edge is orange.

Source: Kiali marks a service as degraded at this share of 4xx responses.
"""


def dot(graph: GraphResponse) -> Iterator[str]:
    """Lines for ``dot -Tsvg``. Source: Graphviz' language. Quotes and backslashes in texts need an escape."""
    yield "digraph mesh {"
    yield "  rankdir=LR;"
    yield "  node [shape=box, style=rounded, fontname=Helvetica];"
    yield "  edge [fontname=Helvetica, fontsize=10];"
    called = _called(graph)
    for node in graph.nodes:
        if node.id in called:
            yield f"  {_quoted(node.id)} [label={_quoted(called[node.id])}, shape={_SHAPES.get(node.kind, 'box')}];"
    for edge in graph.edges:
        colour = f", color={found}" if (found := _colour(edge)) else ""
        yield f"  {_quoted(edge.source)} -> {_quoted(edge.target)} [label={_quoted(_told(edge))}{colour}];"
    yield "}"


def mermaid(graph: GraphResponse) -> Iterator[str]:
    """Lines for a ``mermaid`` block in Markdown.

    Source: Mermaid's flowcharts. Texts use codes such as ``#34;``.
    """
    called = _called(graph)
    ids = {node: f"n{number}" for number, node in enumerate(called)}
    yield "flowchart LR"
    for node, name in called.items():
        yield f'  {ids[node]}["{_coded(name)}"]'
    for edge in graph.edges:
        yield f'  {ids[edge.source]} -->|"{_coded(_told(edge))}"| {ids[edge.target]}'
    for colour in ("red", "orange"):
        found = [str(number) for number, edge in enumerate(graph.edges) if _colour(edge) == colour]
        if found:
            yield f"  linkStyle {','.join(found)} stroke:{colour}"


def _colour(edge: GraphEdge) -> str:
    return "red" if edge.errors >= _BAD else "orange" if edge.refused >= _OFTEN_REFUSED else ""


def _called(graph: GraphResponse) -> dict[str, str]:
    """The names of all nodes with an edge."""
    every = displayed_names(graph.nodes)
    ends = dict.fromkeys(end for edge in graph.edges for end in (edge.source, edge.target))
    return {end: every.get(end, end) for end in ends}


def _told(edge: GraphEdge) -> str:
    failed = f", {share(edge.errors)} fail" if edge.errors else ""
    failed += f", {share(edge.refused)} refused" if edge.refused else ""
    if edge.protocol == "tcp":
        return f"{rate(edge.rate)} connections/s{failed}"
    return f"{rate(edge.rate)}/s, {duration(edge.p50_ms)}{failed}"


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _coded(text: str) -> str:
    return "".join(each if each.isalnum() or each in " .,-/()%_" else f"#{ord(each)};" for each in text)
