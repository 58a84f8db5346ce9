"""What a shell offers for a line that is being typed."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from meshd.cli import completion
from meshd.cli.commands import ALIASES, COMMANDS
from meshd.cli.completion import SCRIPTS, completions
from meshd.protocol.messages.operator import ObjectRow, ObjectsResponse
from tests.support.features import needs_features
from tests.support.system.programs import run_command


def names(*words: str) -> list[str]:
    return [value for value, _ in completions(words)]


def test_commands_without_loading_any() -> None:
    assert names("") == [*COMMANDS, *ALIASES, "--help", "--version"]
    assert all(about for _, about in completions([""]))
    assert names("proxy-") == ["proxy-status", "proxy-config"]
    assert names("--v") == ["--version"]
    assert names("nonsense", "") == []


def test_commands_of_groups_and_their_flags() -> None:
    assert names("token", "") == ["create", "list", "revoke"]
    assert "--service-account" in names("token", "create", "--")
    assert names("token", "nonsense", "") == []
    assert all(about for _, about in completions(("tap", "--")))


@pytest.mark.parametrize(
    ("words", "values"),
    [
        (("tap", "--output", ""), ["table", "json", "yaml"]),
        (("tap", "--output", "=", "j"), ["json"]),
        (("tap", "-o", "j"), ["json"]),
        (("completion", ""), ["bash", "zsh", "fish"]),
        (("proxy-config", "--control", "https://a", "li"), ["listeners"]),
        (("version", "--short", ""), []),
        (("check", "--failure-threshold", ""), ["Warning", "Error"]),
        (("get", "virtual"), ["virtualservice"]),
        (("edit", "virtual"), ["virtualservice"]),
    ],
)
def test_values_that_the_help_names(words: tuple[str, ...], values: list[str]) -> None:
    assert names(*words) == values


def test_names_of_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(completion._COMPLETERS, "PROXY", lambda: ["reviews-v1.default", "web.default"])  # type: ignore[arg-type]
    assert names("proxy-config", "routes", "r") == ["reviews-v1.default"]
    assert names("pc", "routes", "r") == ["reviews-v1.default"]
    assert names("proxy-config", "routes", "web.default", "") == []


@needs_features("rollouts")
@pytest.mark.parametrize(
    "command", ["forget", "describe", "publish", "rollout status", "rollout abort", "propose policies"]
)
def test_commands_offer_the_services(monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    monkeypatch.setattr("meshd.cli.proxy_status.rows.proxy_rows", lambda: ([{"service": "reviews"}], ("ratings",), ()))
    assert names(*command.split(), "r") == ["reviews", "ratings"]


def test_services_without_a_proxy_are_offered(monkeypatch: pytest.MonkeyPatch) -> None:
    def query(_control: object, _kind: type, _path: str, request: bytes) -> ObjectsResponse:
        kind = json.loads(request)["kind"]
        value = json.dumps({"spec": {"hosts": ["db.test", "*.test"]}}) if kind == "ServiceEntry" else ""
        return ObjectsResponse("1", (ObjectRow(kind, "v1", "default", "web", "", value=value),))

    monkeypatch.setattr("meshd.cli.proxy_status.rows.proxy_rows", lambda: ([], (), ()))
    monkeypatch.setattr("meshd.cli.clients.control.resolve_control_plane", lambda *_, **__: None)
    monkeypatch.setattr("meshd.cli.clients.control.query_control_plane", query)
    assert names("describe", "") == ["web", "db.test"]


def test_without_a_mesh_nothing_is_offered() -> None:
    assert names("proxy-config", "routes", "") == []
    assert names("tap", "") == []


@pytest.mark.parametrize("shell", SCRIPTS)
def test_shells_can_read_their_scripts(shell: str, tmp_path: Path) -> None:
    if shutil.which(shell) is None:
        pytest.skip(f"needs {shell}")
    (tmp_path / "script").write_text(SCRIPTS[shell])
    done = run_command([shell, "-n", str(tmp_path / "script")])
    assert (done.returncode, done.stderr) == (0, "")


def test_bash_completes_by_it(tmp_path: Path) -> None:
    (tmp_path / "meshd").write_text(f'#!/bin/sh\nexec {sys.executable} -m meshd "$@"\n')
    (tmp_path / "meshd").chmod(0o755)
    words = f"COMP_WORDS=({tmp_path}/meshd proxy-); COMP_CWORD=1; _meshd_completion; printf '%s ' \"${{COMPREPLY[@]}}\""
    done = subprocess.run(["bash", "-c", f"{SCRIPTS['bash']}\n{words}"], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["proxy-status", "proxy-config"]
