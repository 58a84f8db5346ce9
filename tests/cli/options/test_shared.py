"""Options in groups are options like others."""

from __future__ import annotations

from typing import Annotated, NamedTuple

import pytest
import typer
from typer.testing import CliRunner

from meshd.cli.options.shared import expand_flag_groups


class HostOptions(NamedTuple):
    host: Annotated[str, typer.Option("--host", help="Which machine.")]
    port: Annotated[int, typer.Option("--port", help="Which door.")] = 80


app = typer.Typer(context_settings={"auto_envvar_prefix": "SAY"}, rich_markup_mode=None, add_completion=False)


@app.command()
@expand_flag_groups
def say(
    *,
    what: Annotated[str, typer.Argument()] = "hello",
    place: HostOptions,
    loud: Annotated[bool, typer.Option("--loud", help="Be heard.")] = False,
) -> None:
    """Say something."""
    print(what, *place, loud)  # noqa: T201


@pytest.mark.parametrize(
    ("arguments", "said"),
    [("--host a", "hello a 80 False"), ("bye --host a --port 1 --loud", "bye a 1 True"), ("", "hello b 80 False")],
)
def test_a_command_reads_them_as_one_value(arguments: str, said: str) -> None:
    assert CliRunner().invoke(app, arguments.split(), env={"SAY_HOST": "b"}).output == f"{said}\n"


def test_users_see_one_list_in_order() -> None:
    text = CliRunner().invoke(app, ["--help"]).output
    assert "Say something." in text
    places = [text.index(each) for each in ("--host", "required", "--port", "default: 80", "--loud")]
    assert places == sorted(places)
    assert "Missing option '--host'" in CliRunner().invoke(app, []).output
