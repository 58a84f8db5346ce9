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


OPERATOR = "apiVersion: install.istio.io/v1alpha1\nkind: IstioOperator\nspec:\n  profile: minimal\n"


def test_an_istio_operator_becomes_values() -> None:
    code, out, text = run("convert", "-", given=OPERATOR + "  typo: 1\n")
    assert (code, yaml.safe_load(out)["gateway"]) == (1, {"enabled": False})
    assert text.startswith("<stdin>:5:3: lost spec.typo: left out")
    code, out, _ = run("convert", "-", "--beside-istio", "-o", "json", given=OPERATOR)
    assert (code, json.loads(out)["revision"]) == (0, "meshd")


@pytest.mark.parametrize("policies", ["", mixer_denial('request.method == "POST"')], ids=["converted", "mixer"])
def test_an_istio_operator_does_not_change_the_output_for_policies(tmp_path: Path, policies: str) -> None:
    (tmp_path / "old.yaml").write_text(f"{policies}---\n{MIXER_SERVICES}")
    before = run("convert", str(tmp_path))[:2]
    (tmp_path / "operator.yaml").write_text(OPERATOR)
    code, out, text = run("convert", str(tmp_path))
    assert (code, out) == before
    assert "--values converts it" in text
    assert "gateway" in yaml.safe_load(run("convert", str(tmp_path), "--values")[1])
    if policies:
        assert run("convert", *map(str, tmp_path.glob("*.yaml")))[:2] == before
