"""The earlier revision is what a checkout would give, and only its needed files are read."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from meshd.analysis.comparison.checkout import Checkout
from meshd.analysis.comparison.git import Git
from meshd.analysis.comparison.needs import Needs
from meshd.analysis.repository.charts import chart_inputs
from tests.support.builders.git import RENAMED, SHOP, commit, git, needs_git
from tests.support.builders.repositories import CHART, ROUTE, SERVICE, SOPS, run_analyze, write
from tests.support.builders.resources import resource

pytestmark = [pytest.mark.slow, needs_git]
CHANGE = {"mesh/service.yaml": RENAMED}
HARMLESS = {"mesh/service.yaml": f"{SERVICE}# A comment.\n"}
WITHOUT_SERVICE = {name: text for name, text in SHOP.items() if "service" not in name}


def result(path: Path) -> int:
    return run_analyze(path, "--against", "HEAD^")[0]


def follow_hint(path: Path) -> None:
    code, output = run_analyze(path, "--against", "HEAD^")
    assert code == 4, output
    command = re.findall(r"`git (.*?)`", output)[0]
    subprocess.run(f"git -c protocol.file.allow=always {command}", shell=True, check=True, capture_output=True)


def test_only_needed_files_are_written(tmp_path: Path) -> None:
    needed = {
        **SHOP,
        **CHART,
        "chart/templates/files.yaml": '{{ .Files.Glob "rules/*" }}',
        "chart/rules/a.txt": "",
        "chart/charts/db-1.0.0.tgz": "",
        "app/kustomization.yaml": "configMapGenerator: [{files: [key=../shared/icon.png]}]\ntransformers: [t.yaml]",
        "app/t.yaml": "apiVersion: builtin\nkind: PatchTransformer\npath: a.patch",
        "app/a.patch": "",
        "shared/icon.png": "",
        "mesh/list.yaml": resource("AccessList", "a", "{file: blocked.txt}"),
        "mesh/blocked.txt": "",
    }
    others = dict.fromkeys(["mesh/a.mp4", "chart/logo.png", "chart/README.md", "app/a.png", "other/a.yaml"], "")
    commit(tmp_path / "repo", needed | others)
    for name in list(needed | others)[::2]:
        (tmp_path / "repo" / name).unlink()
    target = tmp_path / "earlier"
    Checkout(tmp_path / "repo", Needs({"mesh"}, ()), target).write(Git(tmp_path / "repo"), "HEAD")
    assert {name for name in needed | others if (target / name).exists()} == set(needed)


def test_a_chart_reads_the_files_that_its_values_and_its_other_files_name(tmp_path: Path) -> None:
    """``tpl`` renders any text as a template."""
    files = {
        **CHART,
        "chart/values.yaml": """route: '{{ tpl (.Files.Get "a.txt") . }}'""",
        "chart/a.txt": '{{ .Files.Get "b.txt" }}',
        "chart/b.txt": "route",
        "chart/c.txt": "unused",
    }
    commit(tmp_path / "repo", files)
    inputs = chart_inputs([str(tmp_path / "repo/chart")])
    assert sorted(Path(file).name for file in inputs if file.endswith(".txt")) == ["a.txt", "b.txt"]
    target = tmp_path / "earlier"
    Checkout(tmp_path / "repo", Needs({"chart"}, ()), target).write(Git(tmp_path / "repo"), "HEAD")
    assert sorted(file.name for file in target.glob("chart/*.txt")) == ["a.txt", "b.txt"]


def filtered(root: Path, smudge: str = "sh tools/unpack") -> Path:
    git(write(root, {"tools/unpack": "gzip -d"}), "init", "--quiet")
    git(root, "config", "filter.packed.clean", "gzip -n")
    git(root, "config", "filter.packed.smudge", smudge)
    return commit(root, {**SHOP, ".gitattributes": "service.yaml filter=packed\n"})


def test_a_filter_runs_in_the_working_tree(tmp_path: Path) -> None:
    assert result(commit(filtered(tmp_path), CHANGE)) == 1


def test_the_attributes_are_those_of_the_earlier_revision(tmp_path: Path) -> None:
    root = filtered(tmp_path, "gzip -d")
    assert result(commit(root, {**CHANGE, ".gitattributes": ""})) == 1


def test_line_ends_and_encodings_are_no_change(tmp_path: Path) -> None:
    attributes = {".gitattributes": "*.yaml text eol=crlf working-tree-encoding=UTF-16\n"}
    (tmp_path / "a.yaml").write_text(ROUTE + SOPS, "utf-16", newline="\r\n")
    commit(tmp_path, attributes)
    # Git takes the file for changed, so it writes the earlier version.
    os.utime(tmp_path / "a.yaml", (1, 1))
    assert run_analyze(tmp_path, "--against", "HEAD")[0] == 0


def test_a_failing_filter_counts_only_for_a_changed_file(tmp_path: Path) -> None:
    root = commit(filtered(tmp_path), HARMLESS)
    git(root, "config", "filter.packed.smudge", "echo no key >&2; false")
    code, output = run_analyze(root, "--against", "HEAD^")
    assert (code, "no key" in output) == (4, True)
    assert result(commit(root, {"README": ""})) == 0


def test_a_clone_without_the_filter(tmp_path: Path) -> None:
    git(tmp_path, "clone", commit(filtered(tmp_path / "origin"), CHANGE), "clone")
    assert result(tmp_path / "clone") == 4
    assert result(commit(tmp_path / "clone", {"README": ""})) == 0


@pytest.mark.parametrize(
    ("name", "code"), [("mesh/logo.png", 0), ("mesh/data.json", 0), ("other/Chart.yaml", 0), ("mesh/b.yaml", 4)]
)
def test_a_missing_object(tmp_path: Path, name: str, code: int) -> None:
    commit(commit(tmp_path, {**SHOP, name: '{"a": 1}'}), {name: '{"a": 2}'})
    object_id = git(tmp_path, "rev-parse", f"HEAD^:{name}").strip()
    (tmp_path / ".git/objects" / object_id[:2] / object_id[2:]).unlink()
    assert result(tmp_path / "mesh") == code


@pytest.mark.parametrize("omitted", ["blob:none", "tree:0"])
def test_a_partial_clone_fetches_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, omitted: str) -> None:
    def files(text: str) -> dict[str, str]:
        return {
            f"mesh/{number}.{suffix}": f"# {text} {number} {suffix}" for number in range(5) for suffix in ("yml", "js")
        }

    origin = commit(commit(tmp_path / "origin", SHOP | files("old")), CHANGE | files("new"))
    git(origin, "config", "uploadpack.allowFilter", "true")
    git(tmp_path, "clone", f"--filter={omitted}", origin.as_uri(), "clone")
    if omitted == "blob:none":
        origin.rename(tmp_path / "away")
        assert result(tmp_path / "clone") == 4
        (tmp_path / "away").rename(origin)
    monkeypatch.setenv("GIT_TRACE", str(tmp_path / "trace"))
    assert result(tmp_path / "clone") == 1
    assert (tmp_path / "trace").read_text().count("built-in: git fetch") == (1 if omitted == "blob:none" else 2)
    assert git(tmp_path / "clone", "rev-list", "--objects", "--missing=print", "HEAD").count("?") == 5


@pytest.mark.parametrize("patterns", [("--cone", "mesh"), ("--no-cone", "/mesh/")])
def test_changes_outside_a_sparse_checkout(tmp_path: Path, patterns: tuple[str, ...]) -> None:
    commit(tmp_path, {**WITHOUT_SERVICE, "other/a.yaml": SERVICE, "other/ci.yaml": "a: 1"})
    (tmp_path / "other/a.yaml").unlink()
    commit(tmp_path, {"other/b.yaml": SERVICE, "other/ci.yaml": "a: 2"})
    commit(tmp_path, {"other/b.yaml": RENAMED})
    git(tmp_path, "sparse-checkout", "set", *patterns)
    assert (result(tmp_path), result(tmp_path / "mesh")) == (4, 0)
    git(tmp_path, "checkout", "HEAD^")
    assert result(tmp_path) == 0


def test_a_named_link_has_its_earlier_target(tmp_path: Path) -> None:
    write(tmp_path, {f"v{number}/{name}": text for number in (1, 2) for name, text in SHOP.items()})
    (write(tmp_path, {"v2/mesh/service.yaml": ""}) / "current").symlink_to("v1")
    (commit(tmp_path, {}) / "current").unlink()
    (tmp_path / "current").symlink_to("v2")
    assert result(commit(tmp_path, {}) / "current") == 1


@pytest.fixture
def superproject(tmp_path: Path) -> Path:
    """Its last commit updates a submodule, which renames the Service."""
    services = commit(tmp_path / "services", {"service.yaml": SERVICE})
    root = commit(tmp_path / "repo", WITHOUT_SERVICE)
    git(root, "submodule", "add", services.as_uri(), "services")
    commit(root, {})
    commit(services, {"service.yaml": RENAMED})
    git(root, "submodule", "update", "--remote")
    return commit(root, {})


def test_a_submodule_that_is_not_initialized(tmp_path: Path, superproject: Path) -> None:
    git(tmp_path, "clone", superproject, "clone")
    assert result(tmp_path / "clone/mesh") == 0
    assert run_analyze(tmp_path / "clone", "--against", "HEAD")[0] == 0
    follow_hint(tmp_path / "clone")
    assert result(tmp_path / "clone") == 1


def test_a_submodule_that_is_not_updated(superproject: Path) -> None:
    git(superproject / "services", "checkout", "HEAD^")
    follow_hint(superproject)
    assert result(superproject) == 1


def test_a_shallow_submodule_gets_its_earlier_commit(tmp_path: Path, superproject: Path) -> None:
    git(tmp_path, "clone", "--recurse-submodules", "--shallow-submodules", superproject, "clone")
    (tmp_path / "services").rename(tmp_path / "away")
    assert result(tmp_path / "clone") == 4
    (tmp_path / "away").rename(tmp_path / "services")
    assert result(tmp_path / "clone") == 1


def test_a_removed_submodule(superproject: Path) -> None:
    git(superproject, "checkout", "--recurse-submodules", "HEAD^")
    git(superproject, "rm", "services")
    assert result(commit(superproject, {})) == 1
    shutil.rmtree(superproject / ".git/modules")
    assert result(superproject) == 4
