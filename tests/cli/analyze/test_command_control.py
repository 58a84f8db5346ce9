"""``meshd analyze --control``: what a running control plane has found, as ``meshd analyze PATH`` shows it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.builders.repositories import LOST, SNIFFED_SERVICE, run_analyze
from tests.support.fakes.console import Console
from tests.support.system.programs import finished, running_control


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    mesh = tmp_path / "store"
    mesh.mkdir()
    (mesh / "vs.yaml").write_text(LOST)
    (mesh / "service.yaml").write_text(SNIFFED_SERVICE.replace("shop}", "shop, namespace: default}"))
    return mesh


@pytest.fixture
def found(folder: Path, console: Console) -> str:
    """The console has found what an analysis of the files finds."""
    output = run_analyze(folder, "-o", "json")[1]
    console.answers["/debug/findings"] = (200, output.encode())
    return output


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("form", ["json", "yaml", "log"])
def test_the_same_forms(folder: Path, console: Console, found: str, form: str) -> None:
    assert json.loads(found)
    assert run_analyze("--control", console.url, "-o", form) == run_analyze(folder, "-o", form)
    assert run_analyze("--control", console.url, "-o", form)[0] == 1


def test_for_people(folder: Path, console: Console, found: str) -> None:
    code, output = run_analyze("--control", console.url)
    expected = run_analyze(folder)[1].splitlines()
    where = f"the configuration of the control plane's console at {console.address}"
    assert (code, output.splitlines()) == (1, [*expected[:-2], f"1 error, 1 info in {where}."])


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    "flags",
    [
        ("-S", "IST0101=*"),
        ("-S", "IST0101=*", "--failure-threshold", "Info"),
        ("--output-threshold", "Error"),
        ("-n", "other"),
        ("-n", "other", "-A"),
    ],
)
def test_the_same_choice(folder: Path, console: Console, found: str, flags: tuple[str, ...]) -> None:
    del found
    assert run_analyze("--control", console.url, "-o", "json", *flags) == run_analyze(folder, "-o", "json", *flags)


def test_a_code_of_a_newer_release(console: Console) -> None:
    row = {
        "code": "MD9999",
        "level": "Warning",
        "message": "new",
        "origin": "",
        "reference": "consul://registry:8500",
        "documentationUrl": "https://example.com/md9999",
    }
    console.answers["/debug/findings"] = (200, json.dumps([row]).encode())
    code, output = run_analyze("--control", console.url, "-o", "json")
    assert (code, json.loads(output)) == (0, [row])
    assert run_analyze("--control", console.url, "--failure-threshold", "Warning")[0] == 1


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (("x.yaml",), "not both"),
        (("--mesh-config", "x.yaml"), "needs PATH"),
        (("--mesh-networks", "x.yaml"), "needs PATH"),
        (("--analyzer", "service.PortNameAnalyzer"), "needs PATH"),
        (("--no-recursive",), "needs PATH"),
        (("--ignore-unknown",), "needs PATH"),
    ],
)
def test_what_does_not_go_together(console: Console, flags: tuple[str, ...], message: str) -> None:
    code, output = run_analyze("--control", console.url, *flags)
    assert code == 2
    assert message in " ".join(output.split())


@pytest.mark.slow
def test_nobody_answers(tmp_path: Path, console: Console) -> None:
    console.answers["/debug/findings"] = (404, b'{"code": "not_found", "message": "there are /ready, ..."}')
    code, text = finished(tmp_path, "analyze", "--control", console.url)
    assert code == 69
    assert "is older than this command" in text
    assert "meshd analyze PATH" in text
    code, text = finished(tmp_path, "analyze", "--control", "https://127.0.0.1:1")
    assert code == 69
    assert "no control plane responds at https://127.0.0.1:1: connection refused" in text


@pytest.mark.slow
def test_a_running_control_plane(tmp_path: Path, folder: Path) -> None:
    with running_control(tmp_path) as program:
        # It may not have analysed anything yet; then the command waits instead of finding nothing.
        url = program.wait_for(r"console=(http://\S+)")[1]
        for flags in ((), ("--control", url)):
            code, output = finished(tmp_path, "analyze", "-o", "json", *flags)
            assert code == 1, output
            assert "IST0101" in [each["code"] for each in json.loads(output)]
        code, output = finished(tmp_path, "analyze", "-S", "IST0101=*")
        assert code == 0
        assert "(1 suppressed)" in output


def test_changes_that_are_not_analyzed_yet_make_the_result_unknown(console: Console) -> None:
    row = {"code": "MD0199", "level": "Warning", "message": "not yet", "origin": "", "reference": ""}
    console.answers["/debug/findings"] = (200, json.dumps([{**row, "documentationUrl": ""}]).encode())
    assert run_analyze("--control", console.url)[0] == 4
