"""``meshd ca``: shows and rotates the root certificates of the mesh."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Any

import typer

from meshd.cli.clock import format_time
from meshd.cli.options.choices import choice
from meshd.cli.options.state import StateOption
from meshd.cli.output import OutputOption, emit_data, print_message, table, terminal_width

app = typer.Typer(help="Show and rotate the mesh's CA.")

STEPS = ("prepare", "activate", "forget")


@app.command("show")
def show(
    pem: Annotated[
        bool, typer.Option("--pem", help="Print all trusted root certificates as PEM instead, for --trust-bundle.")
    ] = False,
    state: StateOption = None,
    output: OutputOption = "table",
) -> None:
    """Show the CA, the trusted root certificates, and when they expire."""
    from meshd.cli.ca import rotation

    if pem:
        print(rotation.trust_bundle_pem(state), end="")
        return
    status = rotation.show(state)
    if output != "table":
        emit_data(output, status)
        return
    print("\n".join(f"{name}: {text}" for name, text in _summary(status) if text))
    rows = [row | {name: format_time(row[name]) for name in ("not_after", "in_use_until")} for row in status["roots"]]
    print()
    print(table(("state", "not_after", "in_use_until", "hash"), rows, terminal_width()))


def _summary(status: dict[str, Any]) -> list[tuple[str, str]]:
    signer = {"own": "meshd's own root", "files": "your own CA"}.get(status["source"], status["source"])
    return [
        ("signer", f"{signer}, in {status['origin']}, until {format_time(status['not_after'])}"),
        ("control planes", str(status["running"] or "none running")),
        ("problem", status["problem"]),
        ("these proxies do not trust the next root yet", status["lacking"]),
    ]


@app.command("rotate")
def rotate(
    what: Annotated[
        str | None,
        typer.Argument(
            parser=partial(choice, choices=STEPS), metavar="[prepare|activate|forget]", help="The step to run."
        ),
    ] = None,
    everything: Annotated[
        bool,
        typer.Option(
            "--all",
            envvar="MESHD_CA_ROTATE_ALL",
            help="Let the control plane run all steps, each as soon as it is safe.",
        ),
    ] = False,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Run the step even if some proxies lose their connections and must rejoin the mesh. With --all, begin although the last rotation has not ended.",
        ),
    ] = False,
    state: StateOption = None,
) -> None:
    """Rotate the root certificate with zero downtime.

    prepare: create a new root and make all proxies trust it. activate: sign with the new root. forget: stop trusting
    the old root; with --force, also replace the keys for workload tokens.

    Example: meshd ca rotate --all
    """
    if (what is None) != everything:
        raise typer.BadParameter(f"give one of {', '.join(STEPS)}, or --all for all of them", param_hint="STEP")
    from meshd.cli.ca import rotation

    print_message(rotation.rotate(state, what or "all", force=force))
