"""``meshd version``: a line for people, one object for programs."""

from __future__ import annotations

import json
import tomllib
from pathlib import Path

import yaml
from typer.testing import CliRunner

import meshd.net.http.headers
from meshd import __version__
from meshd.cli.commands import application
from meshd.cli.version import COMPILED_MODULE
from meshd.protocol.snapshot.formats import FORMAT

app = application()


def test_programs_get_one_object() -> None:
    for output, load in (("json", json.loads), ("yaml", yaml.safe_load)):
        result = CliRunner().invoke(app, ["version", "-o", output])
        assert result.exit_code == 0
        assert load(result.stdout)["meshd"] == __version__


def test_people_get_a_line() -> None:
    result = CliRunner().invoke(app, ["version"])
    assert result.stdout.startswith(f"meshd {__version__} (Python ")
    assert CliRunner().invoke(app, ["version", "--short"]).stdout == f"{__version__}\n"


def test_it_says_which_form_runs() -> None:
    compiled = not meshd.net.http.headers.__file__.endswith(".py")
    result = CliRunner().invoke(app, ["version", "-o", "json"])
    assert json.loads(result.stdout)["compiled"] is compiled
    assert json.loads(result.stdout)["format"] == FORMAT
    text = "compiled to C" if compiled else "plain Python"
    lines = CliRunner().invoke(app, ["version"]).stdout.splitlines()
    assert f"request path: {text}" in lines
    assert f"configuration format: {FORMAT}" in lines


def test_every_compiled_wheel_has_the_module_that_it_looks_for() -> None:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text("utf-8"))
    assert COMPILED_MODULE in project["tool"]["hatch"]["build"]["hooks"]["custom"]["modules"]
