"""``meshd graph``, ``top`` and ``tap``: commands that show the traffic of the mesh."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import attrs
import typer

from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import grouped
from meshd.cli.output import OutputOption, columns_of_terminal, emit_data, emit_one_of_many, print_message
from meshd.errors import ConfigError

if TYPE_CHECKING:
    from meshd.cli.clients.proxy import Proxy
    from meshd.cli.observe.tap import TapOptions
    from meshd.cli.observe.top import Ranking
    from meshd.net.address import Address
    from meshd.protocol.messages.operator import GraphResponse

# ``meshd graph``.

FORMATS = ("table", "json", "yaml", "dot", "mermaid")
LONGEST = 3600.0
MOST_LESS = 60.0
"""Seconds by which an answer may be shorter than requested, because the control plane stores whole minutes."""
UNKNOWN_NAME = 1
"""The exit code if no workload has a name."""


def output_format(text: str) -> str:
    """Parse the name of an output format."""
    return parsers.chosen("table" if text == "text" else text, FORMATS)


def since(text: str | float) -> float:
    """Parse a duration up to one hour, which is what the control plane remembers."""
    value = parsers.seconds(text)
    if not 1 <= value <= LONGEST:
        raise typer.BadParameter(
            f"{text!r} is not valid: expected 1s to 1h, because the control plane remembers one hour"
        )
    return value


NamesArgument = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[NAME]...",
        help="Show only these services or workloads, their callers, and the services that they call: reviews, reviews-v1, default/reviews, or a host.",
        show_default=False,
    ),
]
SinceOption = Annotated[
    float,
    typer.Option(
        "--since", parser=since, metavar="DURATION", help="The time range, as in 10m; at most 1h.", show_default="1m"
    ),
]


def control_of(console: str, control: str) -> Address | None:
    """The address of the console, if a flag names it."""
    if console and control:
        raise typer.BadParameter("give --console or --control, not both", param_hint="--console")
    return parsers.address(console) if console else None


def graph(
    names: NamesArgument = None,
    since: SinceOption = 60.0,
    console: shared.ConsoleOption = "",
    control: shared.AskedControlOption = "",
    output: Annotated[
        str,
        typer.Option(
            "--output",
            "-o",
            parser=output_format,
            metavar="|".join(FORMATS),
            help="The output format. dot is for Graphviz, mermaid for Mermaid.",
        ),
    ] = "table",
) -> None:
    """Show which services call each other, with the number of requests, failures, latency, and use of mutual TLS.

    The control plane collects this from the proxies and keeps it for one hour. Requests appear some seconds after
    they end.
    """
    from meshd.cli.observe import graph

    where = control_of(console, control)
    whole, only = graph.ask(graph.graph_control_plane(where, control), since), tuple(names or ())
    found = graph.filter_graph(whole, only)
    if output in ("json", "yaml"):
        emit_data(output, attrs.asdict(found))
    elif output == "table":
        _show(found, since, graph.no_calls(whole, only))
        _note_absent(whole, only)
    else:
        print("\n".join((graph.dot if output == "dot" else graph.mermaid)(found)))
    _fail_for_unknown(whole, only, told=output == "table" and not found.edges)


def _fail_for_unknown(graph: GraphResponse, only: tuple[str, ...], *, told: bool) -> None:
    """End with an error if a name is unknown. ``told``: the output contains the reason already."""
    from meshd.cli.observe.graph import no_calls, unknown_names

    if strangers := unknown_names(graph, only):
        if not told:
            print(f"meshd: {no_calls(graph, tuple(strangers))}", file=sys.stderr)
        raise typer.Exit(UNKNOWN_NAME)


def _note_absent(graph: GraphResponse, only: tuple[str, ...]) -> None:
    """Say which workloads have old data, if there is any data."""
    from meshd.cli.observe.graph import absent_note, filter_graph

    if filter_graph(graph, only).edges and (note := absent_note(graph, only)):
        print(f"meshd: {note}", file=sys.stderr)


def _show(found: GraphResponse, since: float, otherwise: str) -> None:
    from meshd.cli.observe.graph import edge_table, sort_edges_by_call_order

    edges = sort_edges_by_call_order(found.edges)
    if edges:
        print("\n".join(edge_table(found, edges, columns_of_terminal())))
    else:
        print(f"meshd: {otherwise}", file=sys.stderr)
    if edges and found.seconds < since - MOST_LESS:
        print(f"meshd: the control plane has data for the last {found.seconds:.0f} s only", file=sys.stderr)
    if found.left_out:
        print(f"meshd: {found.left_out} more edges are missing, because there are too many", file=sys.stderr)


# ``meshd top``.

ORDERS = ("rate", "errors", "time")


def order(text: str) -> str:
    """Parse the name of an order."""
    return parsers.chosen(text, ORDERS)


def top(
    names: NamesArgument = None,
    sort: Annotated[
        str,
        typer.Option(
            "--sort",
            parser=order,
            metavar="|".join(ORDERS),
            help="The order: rate (most requests), errors (most failures), or time (slowest).",
        ),
    ] = "rate",
    since: SinceOption = 60.0,
    console: shared.ConsoleOption = "",
    control: shared.AskedControlOption = "",
    output: OutputOption = "table",
) -> None:
    """Show the workloads and connections with the most requests, failures or latency.

    On a terminal the table is updated until you press q or Ctrl-C. Press r, e or t to change the order. In a pipe or
    file it is printed once. OWN is the approximate time that a workload itself needs, without the services that it
    calls.
    """
    from meshd.cli.observe import graph as asking
    from meshd.cli.observe import top

    service, only = asking.graph_control_plane(control_of(console, control), control), tuple(names or ())
    graph = asking.ask(service, since)
    found = top.Ranking.of(graph, only, sort)
    if output != "table":
        emit_data(output, top.plain(graph, found))
    elif asking.unknown_names(graph, only) or not sys.stdout.isatty():
        _print_once(graph, found)
    _fail_for_unknown(graph, only, told=output == "table" and not found.edges)
    if output == "table" and sys.stdout.isatty():
        from meshd.cli.observe.top import Top, watch

        watch(service, Top(graph, only, since, sort))


def _print_once(graph: GraphResponse, found: Ranking) -> None:
    from meshd.cli.observe.graph import no_calls
    from meshd.cli.observe.top import page

    if found.edges:
        print("\n".join(page(graph, found, columns_of_terminal())))
        _note_absent(graph, found.names)
    else:
        print(f"meshd: {no_calls(graph, found.names)}", file=sys.stderr)


# ``meshd tap``.


class Which(NamedTuple):
    """Filters for requests."""

    since: Annotated[
        float,
        typer.Option(
            "--since",
            parser=parsers.seconds,
            metavar="DURATION",
            help="Show the requests of this time, as in 10m, then exit.",
            show_default="new requests only",
        ),
    ] = 0.0
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="With --since: continue with new requests.", show_default=False)
    ] = False
    status: Annotated[
        str,
        typer.Option(
            "--status", metavar="CODE", help="Show only these status codes: 503, or a class as 5xx.", show_default=False
        ),
    ] = ""
    path: Annotated[
        str,
        typer.Option("--path", metavar="PREFIX", help="Show only paths that begin with this text.", show_default=False),
    ] = ""
    request: Annotated[
        str,
        typer.Option(
            "--id",
            envvar="MESHD_TAP_ID",
            metavar="ID",
            help="Show only the request or trace whose ID begins with this text.",
            show_default=False,
        ),
    ] = ""

    def looking(self, proxies: list[str] | None) -> TapOptions:
        """The filters in the form that proxies accept."""
        from meshd.cli.observe.tap import TapOptions
        from meshd.telemetry.recorder.json import Wanted

        named = (("status", self.status), ("path", self.path), ("id", self.request))
        filters = {name: value for name, value in named if value}
        try:
            Wanted.read(filters, wall=0.0)
        except ConfigError as error:
            raise typer.BadParameter(str(error)) from error
        return TapOptions(tuple(proxies or ()), filters, self.since, self.follow or not self.since)


ProxiesArgument = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[PROXY|ADMIN-ADDRESS]...",
        help="A service, workload or process: reviews, reviews-v1, default/reviews, or a process ID. Or the address of an admin interface, as in :15000."
        " Without an argument: all your proxies on this machine.",
        show_default=False,
    ),
]
MeshOption = Annotated[
    bool,
    typer.Option(
        "--mesh",
        help="Show all proxies of the mesh, on all machines, through the control plane. You must be an editor.",
        show_default=False,
    ),
]


@grouped
def tap(
    *,
    proxies: ProxiesArgument = None,
    mesh: MeshOption = False,
    control: shared.AskedControlOption = "",
    which: Which,
    output: OutputOption = "table",
) -> None:
    """Show requests and connections as soon as they finish.

    A request through two sidecars has two lines: "out" from the sidecar of the caller, and "in" from the sidecar of
    the called service. `meshd why ID` explains what the proxies did with it. Tokens, cookies and other credentials
    are shown as ***. With `--output json`, each request is one line.
    """
    from meshd.cli.observe.positions import ResourcePositions
    from meshd.cli.observe.tap import tap
    from meshd.cli.observe.text import HEAD, connection_reason, line

    width = columns_of_terminal()
    heads = [HEAD] if output == "table" else []
    positions = ResourcePositions(control)

    def show(proxy: Proxy, record: Mapping[str, Any]) -> None:
        if output != "table":
            emit_one_of_many(output, {"proxy": proxy.name, "namespace": proxy.namespace, **record})
            return
        # The table head is printed only with the first row. An empty table, or an error below it, would be confusing.
        while heads:
            print(heads.pop())
        print(line(proxy.name, record, width, None), flush=True)
        for text in connection_reason({**record, "reason": positions.add_to(record["reason"])}, width):
            print(text, flush=True)

    if control.startswith("http://"):
        raise typer.BadParameter("the console has no requests: give the API address, https://HOST:15012")
    looking = which.looking(proxies)
    if mesh or control:
        from meshd.cli.observe.tap import tap_mesh

        tap_mesh(looking, control, show, print_message)
    else:
        tap(looking, show, print_message)
