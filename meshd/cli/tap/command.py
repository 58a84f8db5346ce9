"""``meshd tap``: its flags."""

from __future__ import annotations

import gc
from typing import TYPE_CHECKING, Annotated, NamedTuple

import attrs
import typer

from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import expand_flag_groups
from meshd.cli.output import OutputOption, emit_stream_item, print_message, terminal_width
from meshd.errors import ConfigError

if TYPE_CHECKING:
    from meshd.cli.clients.proxy import AdminEndpoint
    from meshd.cli.tap.watch import TapOptions
    from meshd.protocol.messages.recorder import RecordedRequest


class FilterFlags(NamedTuple):
    """Filters for requests."""

    since: Annotated[
        float,
        parsers.duration_option(
            "--since",
            help="Show the requests in this time range, as in 10m, then exit.",
            show_default="new requests only",
        ),
    ] = 0.0
    follow: Annotated[bool, typer.Option("--follow", "-f", help="With --since: continue with new requests.")] = False
    status: Annotated[
        str,
        typer.Option(
            "--status",
            metavar="CODE",
            help="Show only these status codes: 503, or a class such as 4xx. 5xx includes requests that got no response.",
        ),
    ] = ""
    path: Annotated[str, typer.Option("--path", metavar="PREFIX", help="Show only paths with this prefix.")] = ""
    request: Annotated[
        str,
        typer.Option(
            "--id",
            envvar="MESHD_TAP_ID",
            metavar="ID",
            help="Show only the request or trace with this ID prefix.",
        ),
    ] = ""

    def options(self, proxies: list[str] | None) -> TapOptions:
        """The filters in the form that proxies accept."""
        from meshd.cli.tap.watch import TapOptions
        from meshd.telemetry.recorder.json import RecordFilter

        values = (("status", self.status), ("path", self.path), ("id", self.request))
        filters = {name: value for name, value in values if value}
        try:
            RecordFilter.read(filters, wall=0.0)
        except ConfigError as error:
            raise typer.BadParameter(str(error)) from error
        return TapOptions(tuple(proxies or ()), filters, self.since, self.follow or not self.since)


ProxiesArgument = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[PROXY|ADMIN-ADDRESS]...",
        help="A service, workload or process: reviews, reviews-v1, default/reviews, or a process ID. Or the address of an admin interface, as in :15000."
        " Without an argument: all your proxies on this machine.",
    ),
]
MeshOption = Annotated[
    bool,
    typer.Option(
        "--mesh",
        help="Show all proxies of the mesh, on all machines, through the control plane. You must be an editor.",
    ),
]


@expand_flag_groups
def tap(
    *,
    proxies: ProxiesArgument = None,
    mesh: MeshOption = False,
    control: shared.ControlOrConsoleOption = "",
    filter_flags: FilterFlags,
    output: OutputOption = "table",
) -> None:
    """Watch live requests and connections as they finish.

    A request through two sidecars has two lines: "out" from the client's sidecar, and "in" from the server's. `meshd
    why ID` explains what the proxies did with it. Tokens, cookies and other credentials are shown as ***. With
    `--output json`, each request is one line.

    With --since, exit code 4 means that no record was found, but a proxy could not be asked.
    """
    from meshd.cli.clients.runner import run_async, while_output_is_open
    from meshd.cli.tap.positions import ResourcePositions
    from meshd.cli.tap.text import TABLE_HEADER, connection_reason, record_line
    from meshd.cli.tap.watch import tap, tap_mesh

    width = terminal_width()
    pending_header = [TABLE_HEADER] if output == "table" else []
    positions = ResourcePositions(control)

    def show(proxy: AdminEndpoint, record: RecordedRequest) -> None:
        if output != "table":
            names = {"proxy": proxy.name, "namespace": proxy.namespace, "node": proxy.node}
            emit_stream_item(output, names | attrs.asdict(record))
            return
        # The table head is printed only with the first row. An empty table, or an error below it, would be confusing.
        while pending_header:
            print(pending_header.pop())
        print(record_line(proxy.name, record, width, None), flush=True)
        for text in connection_reason(attrs.evolve(record, reason=positions.add_to(record.reason)), width):
            print(text, flush=True)

    parsers.reject_console_url(control)
    options = filter_flags.options(proxies)
    if options.follow:
        # Failed requests leave garbage, and the command can run for days.
        gc.enable()
    if mesh or control:
        run_async(while_output_is_open, tap_mesh, options, control, show, print_message)
    else:
        run_async(while_output_is_open, tap, options, show, print_message)
