"""``meshd propose``: writes configuration that fits the recorded traffic."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import expand_flag_groups
from meshd.cli.options.traffic import (
    print_comparison,
    print_notes,
    recorded_seconds,
    traffic_source,
)
from meshd.cli.output import OutputOption, print_message
from meshd.text import format_count, printable
from meshd.unknown import Unknown, UnknownResult

if TYPE_CHECKING:
    from meshd.protocol.messages.operator import ChangeResponse

app = typer.Typer(help="Generate configuration from recorded traffic.")

NameArgument = Annotated[
    str,
    typer.Argument(
        metavar="[SERVICE|NAMESPACE]",
        help="Only for this service, as in reviews or reviews.shop, or for this namespace.",
        show_default="the whole mesh",
    ),
]
TrafficOption = Annotated[
    str,
    typer.Option(
        "--traffic",
        metavar="DURATION|FILE",
        help="The recorded calls: a time range such as 7d, or a file.",
        show_default="all calls that the control plane has recorded",
    ),
]
FromLogOption = Annotated[
    list[Path] | None,
    parsers.file_option(
        "--from-log",
        help="An Istio or Envoy access log, plain or compressed; `-` is standard input (repeatable).",
    ),
]


class ProposalFlags(NamedTuple):
    """The subject of a proposal, and the source of its calls."""

    name: NameArgument = ""
    file: shared.FilesOption = None
    traffic: TrafficOption = ""
    from_log: FromLogOption = None


@app.callback()
def propose() -> None:
    """Propose configuration that fits the recorded traffic.

    The proposals are only printed, and never applied, except with --dry-run.
    """


@app.command()
@expand_flag_groups
def policies(
    *,
    flags: ProposalFlags,
    paths: Annotated[
        bool | None,
        typer.Option(
            "--paths/--no-paths",
            help="Whether to allow only the recorded methods and paths. Without them, the policies say who may call whom.",
            show_default="--no-paths in `meshd up`, otherwise --paths",
        ),
    ] = None,
    dry_run: Annotated[
        bool,
        typer.Option(
            "--dry-run",
            help="Also apply the policies in dry-run mode, where they deny nothing. `meshd propose status` shows what "
            "they would deny.",
        ),
    ] = False,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Print the smallest set of AuthorizationPolicies that allows the recorded calls.

    With a file or a log, -f must name the files with the services and workloads. For an existing Istio mesh, use the
    output of `kubectl get services,pods -A -o yaml`. meshd tests the policies with the calls before it prints them.
    Read the messages on standard error: they name the lines and calls that the policies do not cover.

    Example: meshd propose policies -f mesh.yaml --from-log access.log > policies.yaml
    """
    from meshd.protocol.messages.evaluation import POLICIES, POLICIES_WITH_PATHS, POLICIES_WITHOUT_PATHS

    if dry_run and (flags.file or flags.from_log):
        raise typer.BadParameter("needs the calls and the configuration of a control plane", param_hint="--dry-run")
    kind = {None: POLICIES, True: POLICIES_WITH_PATHS, False: POLICIES_WITHOUT_PATHS}[paths]
    text, unknown = print_proposal(kind, flags, control)
    if dry_run:
        from meshd.cli.propose.rollout import apply_in_dry_run

        print_changes(apply_in_dry_run(text, control))
    _check_known(unknown)


@app.command()
@expand_flag_groups
def sidecars(*, flags: ProposalFlags, control: shared.ControlOrConsoleOption = "") -> None:
    """Print a Sidecar for each namespace, with the services that its workloads call.

    The proxies of a large mesh then need less memory, and get fewer updates. Namespaces with a Sidecar are skipped.
    """
    _check_known(print_proposal("sidecars", flags, control).unknown)


@app.command()
@expand_flag_groups
def timeouts(*, flags: ProposalFlags, control: shared.ControlOrConsoleOption = "") -> None:
    """Print a VirtualService with a timeout for each service: three times its p99.9 latency.

    Services with fewer than 1,000 requests or with a VirtualService are skipped.
    """
    _check_known(print_proposal("timeouts", flags, control).unknown)


@app.command()
@expand_flag_groups
def outlier_detection(*, flags: ProposalFlags, control: shared.ControlOrConsoleOption = "") -> None:
    """Print a DestinationRule with outlier detection for each service with failed requests.

    Services with a DestinationRule are skipped.
    """
    _check_known(print_proposal("outlier-detection", flags, control).unknown)


class PrintedProposal(NamedTuple):
    """The text of a proposal, and why it may refuse calls that succeed now."""

    text: str
    unknown: Sequence[Unknown]


def _check_known(unknown: Sequence[Unknown]) -> None:
    if unknown:
        raise UnknownResult(unknown, "the proposal may refuse calls that succeed now")


def print_proposal(kind: str, flags: ProposalFlags, control: str) -> PrintedProposal:
    """Print a proposal and what it does not consider."""
    name, file, traffic, logs = flags
    source = traffic_source(traffic) if traffic else 0.0
    if isinstance(source, float) and not logs:
        if file:
            raise typer.BadParameter("give recorded calls in a file or an access log with -f", param_hint="--from-log")
        from meshd.cli.clients.traffic import evaluate_traffic
        from meshd.protocol.messages.evaluation import TrafficRequest

        response = evaluate_traffic(TrafficRequest(int(source), service=name, proposal=kind), control)
        _print_result(response.text, response.notes, response.outside)
        print_notes((), response.silent, "the proposal is incomplete, and has no policy that refuses their calls")
        return PrintedProposal(response.text, response.unknown)
    if not file:
        raise typer.BadParameter("give the files with the services and workloads", param_hint="--file")
    if traffic and isinstance(source, float):
        raise typer.BadParameter("a duration needs a control plane, not --from-log", param_hint="--traffic")
    from meshd.cli.propose.local import propose_from_files

    proposal = propose_from_files(kind, name, file, [*([source] if isinstance(source, Path) else ()), *(logs or ())])
    _print_result(proposal.text, proposal.notes, proposal.outside)
    return PrintedProposal(proposal.text, proposal.unknown)


def _print_result(text: str, notes: Sequence[str], outside: int) -> None:
    print(text, end="", flush=True)
    print_notes(notes)
    if outside:
        print_message(f"no policy is needed for {format_count(outside, 'call')} to services without known workloads")


def print_changes(response: ChangeResponse) -> None:
    """Tell the user about the changed policies."""
    from meshd.cli.config.output import check_confirmed, confirmation_warnings, show_findings

    for change in response.changes:
        print_message(f"{printable(change.object)} {change.action}")
    show_findings(confirmation_warnings(response))
    check_confirmed(response)


@app.command()
def record(
    traffic: Annotated[
        str,
        typer.Option(
            "--traffic", metavar="DURATION", help="Only calls in this time range, as in 1h.", show_default="all calls"
        ),
    ] = "",
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Print the recorded calls of the mesh, for `--traffic FILE` of other commands.

    A pipeline can use the file without a control plane. It contains no bodies, no query strings and no secrets.

    Example: meshd propose record > calls.jsonl
    """
    since = recorded_seconds(traffic) if traffic else 0.0
    from meshd.cli.clients.traffic import exported_calls

    response = exported_calls(since, control)
    for line in response.lines:
        print(line)
    if not response.lines:
        print_notes(["no calls are recorded: send requests through the mesh, and wait a few seconds"])
    if response.left_out:
        missing = format_count(response.left_out, "kind of old calls is", "kinds of old calls are")
        print_notes([f"the record was full, so {missing} missing"])


@app.command()
def status(output: OutputOption = "table", control: shared.ControlOrConsoleOption = "") -> None:
    """Show the calls that the dry-run policies would have denied since they were applied.

    Exit code 3: there are such calls; 4: the result is unknown.
    """
    from meshd.cli.propose.rollout import evaluate_dry_run

    response = evaluate_dry_run(control)
    print_notes(response.notes, response.silent)
    unknown = response.unknown
    text = response.text if unknown else f"{response.text}\nTo enforce the policies: meshd propose enforce"
    print_comparison(text, json.loads(response.data), output, response.failing, unknown)


@app.command()
def enforce(control: shared.ControlOrConsoleOption = "") -> None:
    """Enforce the dry-run policies. `meshd rollback` undoes it."""
    from meshd.cli.propose.rollout import enforce_policies

    print_changes(enforce_policies(control))
