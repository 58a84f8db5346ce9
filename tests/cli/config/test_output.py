"""The commands that change the configuration, as people type them who know kubectl."""

from __future__ import annotations

import re
from contextlib import nullcontext
from pathlib import Path

import pytest
import typer
import yaml

from meshd.cli.config.output import finish_change, parse_selection, show_difference, wait_for_proxies
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import HELD_BACK, NOT_CONFIRMED, Finding
from meshd.protocol.messages.operator import (
    ChangeResponse,
    FindingRow,
    ObjectChange,
    RejectedPart,
    WaitRequest,
    WaitResponse,
)
from meshd.unknown import UnknownResult
from tests.support.system.commands import invoke
from tests.support.system.programs import finished, running_control

ROUTE = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: NAME, labels: {app: NAME}}
spec:
  hosts: [NAME.example.com]
  http:
  - directResponse: {status: 200}  # fine
"""


@pytest.mark.parametrize(
    ("typed", "names", "namespace"),
    [
        ("vs", {"vs": []}, "here"),
        ("vs,dr a b", {"vs": ["a", "b"], "dr": ["a", "b"]}, "here"),
        ("vs/a dr/b vs/c", {"vs": ["a", "c"], "dr": ["b"]}, "here"),
        # As messages and `meshd history` name them.
        ("VirtualService shop/a", {"VirtualService": ["a"]}, "shop"),
        ("vs/shop/a dr/shop/b", {"vs": ["a"], "dr": ["b"]}, "shop"),
        ("vs/a b", "'b' must have the form KIND/NAME", ""),
        ("vs shop/a b", "only one namespace", ""),
    ],
)
def test_objects_are_named_in_either_way(typed: str, names: dict[str, list[str]] | str, namespace: str) -> None:
    if isinstance(names, str):
        with pytest.raises(typer.BadParameter, match=names):
            parse_selection(typed.split(), "here")
    else:
        assert parse_selection(typed.split(), "here") == (names, namespace)


@pytest.mark.parametrize(
    "arguments", [("delete",), ("delete", "vs"), ("delete", "--all"), ("delete", "vs", "a", "-l", "x")]
)
def test_what_would_delete_too_much_is_no_wish(arguments: tuple[str, ...]) -> None:
    result = invoke(*arguments)
    assert result.exit_code == 2


@pytest.mark.slow
def test_objects_are_edited_and_chosen_by_label(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "routes.yaml").write_text("---\n".join(ROUTE.replace("NAME", name) for name in "abc"))
    (tmp_path / "store" / "mine.yaml").write_text(ROUTE.replace("NAME", "mine"))
    with running_control(tmp_path, "--console", "off"):
        assert finished(tmp_path, "apply", "-f", "routes.yaml")[0] == 0
        text = finished(tmp_path, "get", "vs", "-l", "app in (a, b)", "-o", "yaml")[1]
        assert [each["metadata"]["name"] for each in yaml.safe_load_all(text)] == ["a", "b"]
        for editor, code, expected_output in (
            ("sed -i s/200/404/", 0, "VirtualService default/a configured"),
            ("true", 0, "nothing was changed"),
            ("false", 1, "the editor 'false' exited with code 1"),
            ("no-such-editor", 78, "cannot be edited with 'no-such-editor'"),
        ):
            monkeypatch.setenv("EDITOR", editor)
            found = finished(tmp_path, "edit", "vs", "a")
            assert (found[0], expected_output in found[1]) == (code, True), found
        # What is refused is not lost, and neither are remarks.
        monkeypatch.setenv("EDITOR", "sed -i s/hosts/hsots/")
        code, text = finished(tmp_path, "edit", "vs", "a")
        (kept,) = re.findall(r"your text is in (\S+)", text)
        assert (code, "# fine" in Path(kept).read_text()) == (65, True), text
        Path(kept).unlink()
        assert "is defined in mine.yaml:1:1: edit it there" in finished(tmp_path, "edit", "vs", "default/mine")[1]
        assert finished(tmp_path, "get", "vs", "mien") == (1, 'meshd: there is no vs mien; did you mean "mine"?\n')
        code, text = finished(tmp_path, "get", "vs", "-n", "defalt")
        assert (code, "did you mean default?" in text) == (0, True)
        assert (
            "no vs mine in the namespace shop; it exists in default" in finished(tmp_path, "get", "vs", "shop/mine")[1]
        )
        (tmp_path / "empty.yaml").write_text("# nothing\n")
        (tmp_path / "claim.yaml").write_text("{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}}")
        for command, code in (("apply", 1), ("diff", 2), ("delete", 1)):
            ended = finished(tmp_path, command, "-f", "empty.yaml")
            assert ended == (code, "meshd: there is no resource for meshd in empty.yaml\n")
            assert finished(tmp_path, command, "-f", "claim.yaml")[0] == code
        assert finished(tmp_path, "delete", "vs", "-l", "app!=mine,app!=c")[0] == 0
        assert [each for each in "abc" if f" {each} " in finished(tmp_path, "get", "vs")[1]] == ["c"]


@pytest.mark.slow
def test_a_comparison_checks_as_apply_does_and_output_can_be_applied(tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "c.yaml").write_text(ROUTE.replace("NAME", "c"))
    (tmp_path / "store" / "mine.yaml").write_text(ROUTE.replace("NAME", "mine"))
    with running_control(tmp_path, "--console", "off"):
        assert finished(tmp_path, "apply", "-f", "c.yaml")[0] == 0
        (tmp_path / "changed.yaml").write_text(ROUTE.replace("NAME", "mine").replace("200", "201"))
        code, text = finished(tmp_path, "diff", "-f", "changed.yaml")
        assert (code, "`meshd apply` would reject the files because of this" in text) == (1, True), text
        (tmp_path / "wrong.yaml").write_text(ROUTE.replace("hosts", "hsots"))
        assert {finished(tmp_path, command, "-f", "wrong.yaml")[0] for command in ("apply", "diff")} == {65}
        again = finished(tmp_path, "get", "vs", "c", "-o", "yaml")[1].replace("200", "201")
        (tmp_path / "again.yaml").write_text(again)
        code, text = finished(tmp_path, "apply", "-f", "again.yaml")
        assert (code, "remove the old resourceVersion from again.yaml" in text) == (0, True), text
        (tmp_path / "again.yaml").write_text(again.replace("201", "202"))
        code, text = finished(tmp_path, "apply", "-f", "again.yaml")
        assert (code, "VirtualService default/c has changed since you read it" in text) == (1, True), text


def test_a_change_that_waits_is_not_blamed_on_the_version_in_force(monkeypatch, capsys):
    monkeypatch.setattr("meshd.cli.config.client.wait_for_version", lambda *_: WaitResponse("868d99620d59", done=False))
    with pytest.raises(typer.Exit):
        wait_for_proxies("", WaitRequest(), 1)
    message = capsys.readouterr().err
    assert "meshd check" in message
    assert "868d99620d59" not in message


@pytest.mark.parametrize("is_own", [True, False])
def test_a_change_fails_only_for_the_problems_of_its_resources(monkeypatch, capsys, is_own):
    def wait_for_version(_control, request, _timeout):
        assert request == WaitRequest("1", resources=("Adapter shop/keys",))
        return WaitResponse("1", done=True, rejected=(RejectedPart("web", "Adapter a/b", "old code", is_own),))

    monkeypatch.setattr("meshd.cli.config.client.wait_for_version", wait_for_version)
    response = ChangeResponse("1", (ObjectChange("configured", "Adapter shop/keys"),))
    with pytest.raises(typer.Exit) if is_own else nullcontext():
        finish_change(response, "", dry_run=False, wait=True, timeout=1)
    output = capsys.readouterr()
    assert "web REFUSED: Adapter a/b: old code" in (output.out if is_own else output.err)


@pytest.mark.parametrize(
    ("wait", "done", "error"), [(True, True, None), (True, False, typer.Exit), (False, True, UnknownResult)]
)
def test_a_wait_decides_about_a_change_that_was_read_back_late(monkeypatch, wait, done, error):
    def wait_for_version(_control, request, _timeout):
        assert not request.version
        return WaitResponse("new", done=done)

    monkeypatch.setattr("meshd.cli.config.client.wait_for_version", wait_for_version)
    finding = FindingRow(**Finding(NOT_CONFIRMED, Level.WARNING, "late").to_json())
    response = ChangeResponse("old", (ObjectChange("created", "VirtualService default/b"),), (finding,))
    with pytest.raises(error) if error else nullcontext():
        finish_change(response, "", dry_run=False, wait=wait, timeout=1)


def test_a_held_route_fails_its_change() -> None:
    changes = (ObjectChange("created", "VirtualService default/b"),)
    finding = FindingRow(**Finding(HELD_BACK, Level.ERROR, "held", "VirtualService default/b").to_json())
    with pytest.raises(typer.Exit):
        finish_change(ChangeResponse("1", changes, (finding,)), "", dry_run=False, wait=False, timeout=1)


@pytest.mark.parametrize(("text", "note"), [("a: (hidden)\n", "only hidden values differ"), ("", "no texts")])
def test_a_change_without_different_lines_is_a_difference(
    text: str, note: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert not show_difference([ObjectChange("unchanged", "Secret default/a")])
    assert not capsys.readouterr().out
    assert show_difference([ObjectChange("configured", "Secret default/a", before=text, after=text)])
    output = capsys.readouterr().out
    assert "+++ Secret default/a (configured)" in output
    assert note in output


@pytest.mark.slow
def test_diff_never_succeeds_for_a_change_with_hidden_values(tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    file = tmp_path / "keys.yaml"
    policy = (
        "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: keys}\n"
        'spec: {rules: [{when: [{key: "request.headers[x-api-key]", values: [KEYS]}]}]}\n'
    )
    with running_control(tmp_path, "--console", "off"):
        file.write_text(policy.replace("KEYS", "hushA, hushB"))
        assert finished(tmp_path, "apply", "-f", file.name, "--force")[0] == 0
        for keys, expected_code, expected_text in (
            ("hushA, hushB", 0, ""),
            ("hushA, hushA", 1, "(hidden, changed)"),
            ("hushB, hushA", 1, "only hidden values differ"),
            ("(hidden-value)", 4, "not compared"),
        ):
            file.write_text(policy.replace("KEYS", keys))
            code, text = finished(tmp_path, "diff", "-f", file.name)
            assert (code, expected_text in text, "hush" in text) == (expected_code, True, False), text
