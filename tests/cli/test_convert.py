"""``meshd convert`` as it is called: documents on one stream, remarks on the other, and what the exit code says."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import yaml

from tests.support.builders.configurations import MIXER_SERVICES, mixer_denial
from tests.support.system.commands import invoke


def run(*arguments: str, given: str = "") -> tuple[int, str, str]:
    result = invoke(*arguments, input=given)
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result.exit_code, result.stdout, result.stderr


def test_what_comes_out_can_be_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("old.yaml").write_text("---\n".join((mixer_denial('request.method == "POST"'), MIXER_SERVICES)))
    code, out, text = run("convert", "old.yaml")
    assert code == 0
    (policy,) = yaml.safe_load_all(out)
    assert (policy["kind"], policy["spec"]["action"]) == ("AuthorizationPolicy", "DENY")
    assert (
        text
        == "old.yaml:13:1: note rule default/denied: refused callers get the text `RBAC: access denied` instead of `Not allowed`\n"
    )
    assert json.loads(run("convert", "-o", "json", "old.yaml")[1]) == [policy]
    Path("new.yaml").write_text(out)
    assert run("analyze", "new.yaml")[0] == 0


def test_the_exit_code_tells_what_is_not_exact() -> None:
    code, out, text = run("convert", "-", given=mixer_denial('source.labels["a"] == "b"'))
    assert (code, len(list(yaml.safe_load_all(out)))) == (1, 3)
    assert "<stdin>:13:1: stays rule default/denied: it identifies callers by source.labels[a]" in text
    code, out, text = run("convert", "-", given=MIXER_SERVICES)
    assert (code, out) == (0, "")
    assert "nothing to convert" in text


def test_convert_lists_resources(tmp_path: Path) -> None:
    (tmp_path / "old.yaml").write_text("---\n".join((mixer_denial('request.method == "POST"'), MIXER_SERVICES)))
    code, out, _ = run("convert", "-f", str(tmp_path / "old.yaml"), "-o", "table")
    assert code == 0
    assert [line.split()[0] for line in out.splitlines()] == ["KIND", "AuthorizationPolicy"]
