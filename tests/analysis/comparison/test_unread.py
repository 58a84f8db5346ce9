"""The result is unknown if a change touches what meshd cannot read or render, and only then."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.support.builders.git import RENAMED, SHOP, commit, git, needs_git, needs_helm
from tests.support.builders.repositories import CERTIFICATE, CHART, OVERLAYS, ROUTE, SERVICE, SOPS, run_analyze, write

pytestmark = [pytest.mark.slow, needs_git]
UNREAD = {
    "chart": (CHART, "chart/values.yaml"),
    "overlay": (OVERLAYS, "base/route.yaml"),
    "SOPS": ({"a.yaml": ROUTE.replace("shop", "other") + SOPS}, "a.yaml"),
    "git-crypt": ({"a.yaml": "\0GITCRYPT\0abc"}, "a.yaml"),
    "LFS": ({"a.yaml": "version https://git-lfs.github.com/spec/v1\noid sha256:1\n"}, "a.yaml"),
    "template": ({"a.yaml.j2": ROUTE}, "a.yaml.j2"),
    "hidden": ({".deploy/a.yaml": ROUTE}, ".deploy/a.yaml"),
}


def result(root: Path, *flags: str) -> int:
    return run_analyze(root, "--against", "HEAD", *flags)[0]


@pytest.mark.parametrize("kind", UNREAD)
def test_only_a_change_of_an_unread_input_is_unknown(tmp_path: Path, kind: str) -> None:
    files, name = UNREAD[kind]
    others = {path: text.replace("shop", "web") for path, text in SHOP.items()}
    commit(tmp_path, others | files)
    assert run_analyze(tmp_path)[0] == 4
    assert result(write(tmp_path, {"chart/README.md": "", "mesh/route.yaml": others["mesh/route.yaml"] + "#\n"})) == 0
    assert result(write(tmp_path, {name: files[name] + "#\n"}), "--failure-threshold", "Warning") == 4
    assert result(tmp_path, "-S", "MD0190") == 0
    (tmp_path / name).unlink()
    assert result(tmp_path) in ({1, 4} if kind == "overlay" else {4})
    (tmp_path / "mesh/service.yaml").unlink()
    assert result(tmp_path) == 1


def test_json_stays_a_list_that_shows_the_unknown(tmp_path: Path) -> None:
    write(commit(tmp_path, CHART), {"chart/values.yaml": "host: store\n"})
    code, output = run_analyze(tmp_path, "--against", "HEAD", "-o", "json", "--output-threshold", "Error")
    [finding] = json.loads(output)
    [reason] = finding["unknown"]
    assert (code, reason["hint"]) == (4, "add --render to analyze it with helm")


def test_changes_that_meshd_would_not_check(tmp_path: Path) -> None:
    commit(tmp_path, {**OVERLAYS, "secret.yaml": CERTIFICATE})
    image = OVERLAYS["prod/kustomization.yaml"] + "\nimages: [{name: shop, newTag: v2}]\n"
    assert (
        result(write(tmp_path, {"prod/kustomization.yaml": image, "secret.yaml": CERTIFICATE.replace("[a]", "[b]")}))
        == 0
    )


def test_an_ignored_input_is_no_part_of_the_change(tmp_path: Path) -> None:
    commit(tmp_path, {**SHOP, ".gitignore": "chart/\n.local/\n"})
    assert result(write(tmp_path, {**CHART, ".local/route.yaml": ROUTE})) == 0


def with_backend(root: Path, repository: str, version: str = "1.0.0") -> Path:
    dependency = f"dependencies: [{{name: db, version: {version}, repository: '{repository}'}}]\n"
    files = {
        "app/Chart.yaml": f"apiVersion: v2\nname: app\nversion: 1.0.0\n{dependency}",
        "app/templates/route.yaml": ROUTE.replace("host: shop", "host: app-shop"),
        "app/templates/app.yaml": SHOP["mesh/app.yaml"],
    }
    return write(root, files)


def backend(directory: Path, service: str, version: str = "1.0.0") -> Path:
    text = service.replace("{name: ", "\n  name: {{ .Release.Name }}-", 1).replace("}\nspec", "\nspec")
    return write(directory, {"Chart.yaml": f"apiVersion: v2\nname: db\nversion: {version}\n", "templates/a.yaml": text})


def pack(chart: Path, root: Path) -> None:
    subprocess.run(["helm", "package", chart, "--destination", root / "app/charts"], check=True, capture_output=True)


@needs_helm
@pytest.mark.parametrize("is_built", [False, True])
def test_a_local_dependency_has_the_files_of_each_revision(tmp_path: Path, *, is_built: bool) -> None:
    backend(tmp_path / "db", SERVICE)
    commit(with_backend(tmp_path, "file://../db"), {".gitignore": "charts/\n"})
    if is_built:
        pack(tmp_path / "db", tmp_path)
    backend(tmp_path / "db", RENAMED)
    assert (result(tmp_path / "app", "--render"), result(tmp_path / "app")) == (1, 4)


@needs_helm
@pytest.mark.parametrize("ignored", ["", "charts/\n"])
def test_another_version_of_a_packed_dependency(tmp_path: Path, ignored: str) -> None:
    root = tmp_path / "repo"
    old, new = backend(tmp_path / "1/db", SERVICE), backend(tmp_path / "2/db", RENAMED, "2.0.0")
    pack(old, root)
    commit(with_backend(root, "https://charts.test"), {".gitignore": ignored})
    (root / "app/charts/db-1.0.0.tgz").unlink()
    pack(new, with_backend(root, "https://charts.test", "2.0.0"))
    if ignored:
        code, output = run_analyze(root, "--against", "HEAD", "--render")
        assert (code, "helm pull db --repo https://charts.test --version 1.0.0" in output) == (4, True)
        pack(old, root)
    assert result(root, "--render") == 1


@needs_helm
def test_a_chart_that_gets_a_missing_dependency_has_not_lost_its_service(tmp_path: Path) -> None:
    commit(
        tmp_path, {**CHART, "route.yaml": ROUTE.replace("{name: shop}", "{name: other}").replace("[shop]", "[a.test]")}
    )
    write(tmp_path, {"chart/Chart.yaml": CHART["chart/Chart.yaml"] + "dependencies: [{name: db, version: 1.0.0}]\n"})
    assert result(tmp_path, "--render") == 4


@needs_helm
@pytest.mark.parametrize("name", ["chart/values-prod.yaml", "chart/ci/a,b-values.yaml", "chart/env/prod.yaml"])
def test_a_chart_is_compared_with_each_changed_values_file(tmp_path: Path, name: str) -> None:
    commit(tmp_path, {**CHART, name: "host: shop\n", "chart/values-test.yaml": ""})
    write(tmp_path, {"chart/README.md": "a", "chart/artifacthub-repo.yml": "owners: []\n"})
    assert result(tmp_path) == 0
    write(tmp_path, {name: "host: shop\nreplicas: 2\n", "chart/values-test.yaml": "replicas: 1\n"})
    assert (result(tmp_path, "--render"), result(tmp_path)) == (0, 4)
    code, output = run_analyze(write(tmp_path, {name: "host: store\n"}), "--against", "HEAD", "--render")
    assert (code, name in output) == (1, True)


@needs_helm
@pytest.mark.parametrize(
    ("earlier", "current", "expected"),
    [
        (None, "host: shop.other.test", 0),
        (None, "host: [", 4),
        ("host: shop", "host: [", 1),
        ("host: [[", "host: [", 4),
        ("host: shop", "{host: 'ENC[a]', sops: {}}", 4),
    ],
)
def test_new_and_unreadable_values(tmp_path: Path, earlier: str | None, current: str, expected: int) -> None:
    commit(tmp_path, CHART | ({"chart/values-prod.yaml": earlier} if earlier else {}))
    assert result(write(tmp_path, {"chart/values-prod.yaml": current}), "--render") == expected


def test_a_file_with_one_readable_version_is_unknown(tmp_path: Path) -> None:
    pointer = {"mesh/service.yaml": UNREAD["LFS"][0]["a.yaml"]}
    assert result(write(commit(tmp_path, SHOP), pointer)) == 4
    assert result(write(commit(tmp_path, pointer), {"mesh/service.yaml": RENAMED})) == 4


def test_a_file_that_only_has_another_time_needs_no_earlier_version(tmp_path: Path) -> None:
    commit(tmp_path, {**SHOP, ".gitattributes": "service.yaml filter=remote\n"})
    git(tmp_path, "config", "filter.remote.smudge", "false")
    os.utime(tmp_path / "mesh/service.yaml", (1, 1))
    assert result(tmp_path) == 0
