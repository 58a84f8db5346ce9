"""``meshd version``: a line for people, one object for programs."""

from __future__ import annotations

import json

import pytest
import yaml

import meshd.net.http.headers
from meshd import __version__
from meshd.protocol.snapshot.formats import FORMAT
from tests.support.system.commands import invoke


@pytest.mark.slow
def test_programs_get_one_object() -> None:
    for output, load in (("json", json.loads), ("yaml", yaml.safe_load)):
        result = invoke("version", "-o", output)
        assert result.exit_code == 0
        assert load(result.stdout)["meshd"] == __version__


@pytest.mark.slow
def test_people_get_a_line() -> None:
    result = invoke("version")
    assert result.stdout.startswith(f"meshd {__version__} (Python ")
    assert invoke("version", "--short").output == f"{__version__}\n"
    assert invoke("--version").output == f"meshd {__version__}\n"


def test_it_says_which_form_runs() -> None:
    compiled = not meshd.net.http.headers.__file__.endswith(".py")
    result = invoke("version", "-o", "json")
    assert json.loads(result.stdout)["compiled"] is compiled
    assert json.loads(result.stdout)["format"] == FORMAT
    text = "compiled to C" if compiled else "plain Python"
    lines = invoke("version").stdout.splitlines()
    assert f"request path: {text}" in lines
    reason = json.loads(result.stdout)["not_compiled_because"]
    assert (reason is None) is compiled
    assert (f"not compiled because: {reason}" in lines) is not compiled
    assert f"configuration format: {FORMAT}" in lines
