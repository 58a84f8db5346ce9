"""Old names of flags still work, but users do not see them."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated

import pytest
import typer
from typer.testing import CliRunner

from meshd.cli.classes import Command
from meshd.cli.options.shared import FilesOption
from meshd.cli.output import OutputOption

app = typer.Typer(context_settings={"auto_envvar_prefix": "READ"}, rich_markup_mode=None, add_completion=False)


@app.command(cls=Command)
def read(
    file: FilesOption = None,
    output: OutputOption = "table",
    recursive: Annotated[bool, typer.Option("--recursive/--no-recursive", "-R", help="All.")] = True,
) -> None:
    """Read files."""
    print(*map(str, file or ()), output, recursive)  # noqa: T201


@pytest.mark.parametrize(
    ("arguments", "printed"),
    [
        ("-f a --filename b --file c", "a b c table True"),
        ("--filename=a -o text", "a table True"),
        ("-o yaml --no-recursive", "yaml False"),
    ],
)
def test_old_names_have_the_same_effect(arguments: str, printed: str) -> None:
    assert CliRunner().invoke(app, arguments.split()).output == f"{printed}\n"


@pytest.mark.parametrize(
    ("variables", "printed"),
    [({"READ_FILENAME": "a b"}, "a b"), ({"READ_FILE": "c"}, "c"), ({"READ_FILENAME": "a", "READ_FILE": "c"}, "c")],
)
def test_old_variables_have_the_same_effect(
    variables: dict[str, str], printed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "environ", dict(os.environ) | variables)
    assert CliRunner().invoke(app, []).output == f"{printed} table True\n"


def test_help_and_errors_show_only_the_present_names(tmp_path: Path) -> None:
    for arguments in (["--help"], ["-f"], ["-o", "xml"]):
        text = CliRunner().invoke(app, arguments).output
        assert "--filename" not in text
        assert "FILENAME" not in text
    assert "-f, --file PATH" in CliRunner().invoke(app, ["--help"]).output
