"""Flags and output of the commands that evaluate configuration with recorded traffic."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from meshd.cli.options import parsers
from meshd.cli.output import emit_data, print_message
from meshd.text import first_names, printable
from meshd.unknown import Unknown, UnknownResult

if TYPE_CHECKING:
    from meshd.protocol.messages.evaluation import TrafficResponse
    from meshd.protocol.messages.operator import ChangeRequest

WOULD_FAIL = 3
"""The exit code if calls that succeed now would fail."""


def traffic_source(text: str) -> Path | float:
    """Parse the value of ``--traffic``: a file, or a duration for the record of the control plane."""
    if re.fullmatch(r"[0-9.]+(ms|s|m|h|d)", text) and not Path(text).exists():
        return parsers.seconds(text)
    if text[:1].isdigit() and not Path(text).exists():
        raise typer.BadParameter(f"{text!r} is neither a duration, as in 1h, nor a file", param_hint="--traffic")
    return Path(text)


def recorded_seconds(text: str) -> float:
    """Parse the value of ``--traffic`` for a command that needs the record of the control plane."""
    source = traffic_source(text)
    if not isinstance(source, float):
        raise typer.BadParameter("expected a duration, as in 1h", param_hint="--traffic")
    return source


TrafficOption = Annotated[
    str,
    typer.Option(
        "--traffic",
        metavar="DURATION|FILE",
        help="Show how the change would affect recorded calls: a time range such as 1h, or a file.",
    ),
]
CurrentOption = Annotated[
    list[Path] | None,
    typer.Option(
        "--current", metavar="PATH", help="With --traffic FILE: the current configuration files (repeatable)."
    ),
]


CheckTrafficOption = Annotated[
    str,
    typer.Option(
        "--traffic",
        metavar="DURATION",
        help="First replay the recorded calls of a time range such as 1h. Apply the change only if it certainly breaks none of them.",
    ),
]


def check_traffic(request: ChangeRequest, traffic: str, control: str) -> TrafficResponse:
    """Print what a change would do to the calls of the last hours. Unless forced, exit if calls would or may fail."""
    seconds = recorded_seconds(traffic)
    from meshd.cli.clients.traffic import evaluate_traffic
    from meshd.protocol.messages.evaluation import TrafficRequest

    response = evaluate_traffic(TrafficRequest(int(seconds), request.texts, request.namespace), control)
    print(response.text, file=sys.stderr)
    print_notes(response.notes, response.silent)
    if response.failing and not request.force:
        print_message("nothing is applied, because calls would fail; use --force to apply it")
        raise typer.Exit(WOULD_FAIL)
    reasons = response.unknown
    if reasons and not request.force:
        raise UnknownResult(reasons, "nothing is applied (--force applies it)")
    print_notes([str(each) for each in reasons])
    return response


def print_notes(notes: Sequence[str], silent: Sequence[str] = (), effect: str = "their calls are missing here") -> None:
    """Tell the user what a result does not cover. ``silent``: the services whose calls are not recorded."""
    for note in notes:
        print_message(printable(note))
    if silent:
        print_message(
            f"some proxies of {first_names(silent)} do not report their calls, because they run Envoy: {effect}"
        )


def show_effect_on_traffic(
    paths: Sequence[Path], traffic: str, current: Sequence[Path] | None, *, namespace: str, control: str, output: str
) -> None:
    """Print what the resources of ``paths`` would do to recorded calls, and exit as ``print_comparison``."""
    if not traffic:
        raise typer.BadParameter("--current and --output need --traffic", param_hint="--traffic")
    record = traffic_source(traffic)
    if isinstance(record, float):
        if current:
            raise typer.BadParameter(
                "this needs --traffic FILE: the control plane already has the current configuration",
                param_hint="--current",
            )
        from meshd.cli.clients.traffic import evaluate_traffic
        from meshd.cli.files.upload import read_texts
        from meshd.protocol.messages.evaluation import TrafficRequest

        response = evaluate_traffic(TrafficRequest(int(record), read_texts(paths), namespace), control)
        print_notes(response.notes, response.silent)
        print_comparison(response.text, json.loads(response.data), output, response.failing, response.unknown)
        return
    if not current:
        raise typer.BadParameter("give the files of the current configuration", param_hint="--current")
    from meshd.analysis.traffic.report import comparison_text, comparison_to_json
    from meshd.cli.files.traffic import compare_with_files

    comparison, notes = compare_with_files(paths, current, record, namespace)
    print_notes(notes)
    text = "\n".join(comparison_text(comparison))
    print_comparison(text, comparison_to_json(comparison, notes), output, comparison.failing, comparison.unknown)


def print_comparison(text: str, data: object, output: str, failing: int, unknown: Sequence[Unknown]) -> None:
    """Print a comparison. Exit with 3 if calls that succeed now would fail, and else with 4 if they may."""
    if output == "table":
        print(text)
    else:
        emit_data(output, data)
    if failing:
        print_notes([str(each) for each in unknown])
        raise typer.Exit(WOULD_FAIL)
    if unknown:
        raise UnknownResult(unknown)
