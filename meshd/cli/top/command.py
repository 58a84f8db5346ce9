"""``meshd top``: its flags."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated

from meshd.cli.graph.command import NamesArgument, SinceOption, fail_for_unknown, print_notes
from meshd.cli.options import parsers, shared
from meshd.cli.output import OutputOption, emit_data, print_message, terminal_width

if TYPE_CHECKING:
    from meshd.cli.top.screen import Ranking
    from meshd.protocol.messages.operator import GraphResponse


ORDERS = ("rate", "errors", "time")


def top(
    names: NamesArgument = None,
    sort: Annotated[
        str,
        parsers.choice_option(
            "--sort",
            choices=ORDERS,
            help="The sort order: rate (most requests), errors (most failures), or time (slowest).",
        ),
    ] = "rate",
    since: SinceOption = 60.0,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Show the workloads and connections with the most requests, failures or latency.

    On a terminal the table refreshes until you press q or Ctrl-C. Press r, e or t to change the sort order. In a pipe
    or file it is printed once. OWN is the approximate time spent in the workload itself, excluding the services that it
    calls by HTTP or gRPC. With a *, it includes the wait for TCP calls, such as to a database.
    """
    import trio

    from meshd.cli.graph.client import fetch_graph, graph_control_plane, unknown_names
    from meshd.cli.top.screen import Ranking, Top, ranking_json, watch

    service, selection = graph_control_plane(control), tuple(names or ())
    graph = fetch_graph(service, since)
    ranking = Ranking.of(graph, selection, sort)
    if output != "table":
        emit_data(output, ranking_json(graph, ranking))
    elif unknown_names(graph, selection) or not sys.stdout.isatty():
        _print_once(graph, ranking)
    fail_for_unknown(graph, selection, explained=output == "table" and not ranking.edges)
    if output == "table" and sys.stdout.isatty():
        trio.run(watch, service, Top(graph, selection, since, sort))


def _print_once(graph: GraphResponse, ranking: Ranking) -> None:
    from meshd.cli.graph.client import no_calls_message
    from meshd.cli.top.screen import page_lines

    if ranking.edges:
        print("\n".join(page_lines(graph, ranking, terminal_width())))
    else:
        print_message(no_calls_message(graph, ranking.names))
    print_notes(graph, ranking.names)
