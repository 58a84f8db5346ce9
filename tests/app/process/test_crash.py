"""An unexpected exception begins with one plain line, and ends with the versions."""

from __future__ import annotations

import json
import os
import sys

import pytest
import trio

from meshd import __version__
from meshd.app.process.crash import describe_cause
from tests.support.system.programs import run_command


def test_the_first_line_names_the_cause_inside_of_groups():
    with pytest.raises(ValueError) as raised:
        trio.CancelScope(deadline=float("nan"))
    text = describe_cause(ExceptionGroup("tasks", [ExceptionGroup("tasks", [raised.value])]))
    assert text == "with an unexpected ValueError in the library trio: deadline must not be NaN"


def test_the_standard_library_is_not_blamed():
    with pytest.raises(ValueError) as raised:
        exec("json.loads('')", {"__name__": "meshd.part", "json": json})
    assert " in meshd.part: " in describe_cause(raised.value)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("library", "arguments", "program"),
    [
        ("typer", "meshd version", "the command version"),
        ("cryptography", "meshd control --store . --listen 127.0.0.1:0 --console off", "the command control"),
        ("attrs", "meshd.app.process.launcher meshd.app.workers.program", "the process meshd.app.workers.program"),
    ],
)
def test_a_broken_library_gets_a_report(library, arguments, program, tmp_path):
    (tmp_path / f"{library}.py").write_text("raise ValueError('two\\nlines')")
    variables = os.environ | dict.fromkeys(("HOME", "XDG_STATE_HOME", "MESHD_RUNTIME_DIR"), str(tmp_path))
    command = [sys.executable, "-m", *arguments.split()]
    done = run_command(command, cwd=tmp_path, env=variables)
    first, second, *_, version, libraries = done.stderr.splitlines()
    assert first == f"meshd: {program} has failed with an unexpected ValueError in the library {library}: two lines"
    assert "Traceback" in second
    assert version.startswith(f"meshd {__version__} (Python 3.")
    assert f"trio {trio.__version__}" in libraries
    assert done.returncode == 1
