"""``meshd check`` without anybody to ask."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from meshd.cli.check import mesh
from meshd.cli.check.command import nagios_report
from meshd.control.health.lines import as_unknown
from meshd.errors import MeshdError
from meshd.protocol.messages.health import Line
from meshd.unknown import UnknownResult
from tests.support.system.commands import invoke


def test_no_mesh_is_not_well() -> None:
    for arguments in ([], ["-o", "json"]):
        result = invoke("check", *arguments)
        assert result.exit_code == 1
        assert "start one with `meshd control`" in result.stdout
    (line,) = json.loads(result.stdout)
    assert (line["part"], line["state"]) == ("control plane", "error")


SOON = "1 of 1 server certificate expires soon"
WARNED = (
    Line("control plane", "ok", "the configuration has no errors"),
    Line("proxies", "warning", SOON, ("file shop.crt | it expires soon",), "renew it"),
)


@pytest.mark.parametrize(
    ("arguments", "code"), [([], 0), (["--failure-threshold", "warning"], 1), (["-o", "nagios"], 1)]
)
def test_monitoring_can_count_warnings(monkeypatch: pytest.MonkeyPatch, arguments: list[str], code: int) -> None:
    monkeypatch.setattr(mesh, "check_mesh", lambda _control, _now: iter(WARNED))
    result = invoke("check", *arguments)
    assert (result.exit_code, SOON in result.stdout) == (code, True)


def test_the_first_line_for_nagios_names_all_problems() -> None:
    assert nagios_report(WARNED[:1]) == ("MESHD OK - no problems", 0)
    failed = Line("control plane", "error", "no control plane responds", hint="start it")
    text, code = nagios_report((*WARNED, failed))
    assert text.splitlines() == [
        f"MESHD CRITICAL - no control plane responds; {SOON} (file shop.crt / it expires soon)",
        "no control plane responds: start it",
        f"{SOON}: renew it",
    ]
    assert code == 2


def test_a_skipped_check_is_unknown_unless_another_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [*WARNED, as_unknown(Line("proxies", "ok", "2 proxies are not checked", hint="wait"))]
    monkeypatch.setattr(mesh, "check_mesh", lambda _control, _now: iter(lines))
    result = invoke("check", "-o", "json")
    assert isinstance(result.exception, UnknownResult)
    row = json.loads(result.stdout)[-1]
    assert (row["state"], row["unknown"]) == ("unknown", [{"missing": "2 proxies are not checked", "hint": "wait"}])
    assert invoke("check", "-o", "nagios").exit_code == 3
    lines.append(Line("proxies", "error", "1 proxy is silent"))
    assert isinstance(invoke("check").exception, SystemExit)
    assert invoke("check", "-o", "nagios").exit_code == 2


def test_a_check_that_cannot_run_is_unknown_for_nagios(monkeypatch: pytest.MonkeyPatch) -> None:
    def check(_control: str, _now: float) -> Iterator[Line]:
        raise MeshdError("the credential\nhas expired")

    monkeypatch.setattr(mesh, "check_mesh", check)
    result = invoke("check", "-o", "nagios")
    assert (result.exit_code, result.stdout) == (3, "MESHD UNKNOWN - the credential has expired\n")
