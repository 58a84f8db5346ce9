"""``meshd graph``: its flags, and the flags and messages that ``meshd top`` shares."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import attrs
import typer

from meshd.cli.options import parsers, shared
from meshd.cli.output import emit_data, output_option, print_message, terminal_width

if TYPE_CHECKING:
    from meshd.protocol.messages.operator import GraphResponse


DRAWING_FORMATS = ("dot", "mermaid")
MAX_WINDOW = 3600.0
UNKNOWN_NAME = 1
"""The exit code for a name that matches no workload."""


def since(text: str | float) -> float:
    """Parse a duration up to one hour, which is what the control plane remembers."""
    value = parsers.seconds(text)
    if not 1 <= value <= MAX_WINDOW:
        raise typer.BadParameter(
            f"{text!r} is not valid: expected 1s to 1h, because the control plane keeps one hour of data"
        )
    return value


NamesArgument = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[NAME]...",
        help="Show only these services or workloads, their callers, and the services that they call: reviews, reviews-v1, default/reviews, or a host.",
    ),
]
SinceOption = Annotated[
    float,
    typer.Option(
        "--since", parser=since, metavar="DURATION", help="The time range, as in 10m; at most 1h.", show_default="1m"
    ),
]


def graph(
    names: NamesArgument = None,
    since: SinceOption = 60.0,
    control: shared.ControlOrConsoleOption = "",
    output: Annotated[
        str, output_option(*DRAWING_FORMATS, help="The output format. dot is for Graphviz, mermaid for Mermaid.")
    ] = "table",
) -> None:
    """Show the service graph, with requests, errors, latency and mutual TLS.

    The control plane collects this from the proxies and keeps it for one hour. Requests appear a few seconds after they
    end.
    """
    from meshd.cli.graph.client import fetch_graph, filter_graph, graph_control_plane, no_calls_message
    from meshd.cli.graph.text import dot_lines, mermaid_lines

    selection = tuple(names or ())
    full_graph = fetch_graph(graph_control_plane(control), since)
    subgraph = filter_graph(full_graph, selection)
    if output in ("json", "yaml"):
        emit_data(output, attrs.asdict(subgraph))
    elif output == "table":
        _print_graph(subgraph, no_calls_message(full_graph, selection))
        print_notes(full_graph, selection)
    else:
        print("\n".join((dot_lines if output == "dot" else mermaid_lines)(subgraph)))
    fail_for_unknown(full_graph, selection, explained=output == "table" and not subgraph.edges)


def fail_for_unknown(graph: GraphResponse, selection: tuple[str, ...], *, explained: bool) -> None:
    """End with an error if a name is unknown. ``explained``: the output contains the reason already."""
    from meshd.cli.graph.client import no_calls_message, unknown_names

    if unknown := unknown_names(graph, selection):
        if not explained:
            print_message(no_calls_message(graph, tuple(unknown)))
        raise typer.Exit(UNKNOWN_NAME)


def print_notes(graph: GraphResponse, selection: tuple[str, ...]) -> None:
    """Say which calls are missing, and which instances do not work."""
    from meshd.cli.graph.client import filter_graph, instances_note

    for gap in graph.gaps:
        print_message(gap)
    # The message for an empty graph has this note already.
    if filter_graph(graph, selection).edges and (note := instances_note(graph, selection)):
        print_message(note)


def _print_graph(subgraph: GraphResponse, empty_message: str) -> None:
    from meshd.cli.graph.text import edge_table, sort_edges_by_call_order

    edges = sort_edges_by_call_order(subgraph.edges)
    if edges:
        print("\n".join(edge_table(subgraph, edges, terminal_width())))
    else:
        print_message(empty_message)
