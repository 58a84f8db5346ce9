"""Each file has one result, whichever directory above it is named."""

import os
import shutil
from pathlib import Path
from random import Random

import pytest

from meshd.analysis.repository.content import read_content
from meshd.analysis.repository.files import Outcome
from meshd.config.kinds.problems import Level
from tests.support.builders.documents import LOADER
from tests.support.builders.repositories import CHART, GIT, OVERLAYS, ROUTE, SERVICE, found, run_analyze, write
from tests.support.seeds import more_seeds

BROKEN = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: shop}\nspec: {acton: DENY}\n"
STACK = "Resources:\n  Files:\n    Properties: {BucketName: !Ref Name}\n"
OF_MESH = (ROUTE, BROKEN, f"{ROUTE}a: [", ROUTE.replace("[shop]", "\n  - {{ .Host }}"), ROUTE + "sops: {mac: a}\n")
FOREIGN = (STACK, "kind: pipeline\nsteps: []\n", "a: [", "- hosts: all\n", "a: {{ b }}\n", "")
DIRECTORIES = ("a", "b", "templates", "templates", "charts", "patches", "crds", ".hidden")
NAMES = ("a.yaml", "b.yaml", "c.yml", "d.YAML", "e.yaml.j2", "f.yaml.txt", ".g.yaml", "h")


def random_repository(random):
    directories, files = [Path()], {}
    for _ in range(7):
        directories.append(random.choice(directories) / random.choice(DIRECTORIES))
    for number in range(16):
        text = random.choice((*OF_MESH, *FOREIGN, SERVICE)).replace("name: shop", f"name: n{number}")
        files[random.choice(directories) / random.choice(NAMES)] = text
    plain = list(files)
    for directory in random.sample(directories, random.randrange(4)):
        listed = ", ".join(
            os.path.relpath(each, directory)
            for each in plain
            if directory in each.parents[:2] and random.random() < 0.4
        )
        name, text = random.choice(
            (
                *(("Chart.yaml", CHART["chart/Chart.yaml"] + more) for more in ("", "", "type: library\n")),
                *(
                    ("kustomization.yaml", f"resources: [{listed}]\n{more}")
                    for more in ("", "namespace: a", "namespace: a\nkind: Component")
                ),
            )
        )
        files[directory / name] = text
    return files


def check_repository(root, files, *, rendered):
    def results(directory):
        content = read_content([directory], LOADER, recursive=True, rendered=rendered)
        expected = [str(root / each) for each in files if (root / each).is_relative_to(directory)]
        assert [each.path for each in content.results] == sorted(expected)
        named = {each.origin.file for each in content.findings if each.level is not Level.INFO}
        for result in content.results:
            text = files[Path(result.path).relative_to(root)]
            levels = {each.level for entry in (result, *result.entries) for each in entry.findings} - {Level.INFO}
            packages = {each.directory for each in content.repository.packages_of(result.path)}
            assert (result.outcome is Outcome.SKIPPED) == (result.reason is not None)
            if text in FOREIGN:
                assert not levels
            elif "istio.io" in text:
                assert result.outcome is not Outcome.FOREIGN
                assert result.outcome is not Outcome.SKIPPED or levels or packages & named
        return {each.path: each for each in content.results}, content.repository

    whole, repository = results(write(root, {**GIT, **files}))
    for directory in {parent for each in files for parent in each.parents if ".hidden" not in parent.parts}:
        part, _ = results(root / directory)
        packages = [each.parent for each in files if each.name in ("Chart.yaml", "kustomization.yaml")]
        named = [root / each for each in packages if each.is_relative_to(directory)]
        for path, result in part.items():
            own = [each for each in named if Path(path).is_relative_to(each)]
            # A package counts by itself if it is named without another one that uses its files.
            is_shared = any(Path(each.directory) not in named for each in repository.packages_of(path))
            if not (own and is_shared) and set(map(str, own)) <= repository.charts | repository.kustomizations:
                assert (result.outcome, result.findings) == (whole[path].outcome, whole[path].findings), directory
                assert [each.findings for each in result.entries] == [each.findings for each in whole[path].entries]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(20), *more_seeds()])
def test_results_cover_all_files_and_do_not_depend_on_the_named_directory(tmp_path, seed):
    check_repository(tmp_path, random_repository(Random(seed)), rendered=False)


@pytest.mark.slow
@pytest.mark.skipif(not (shutil.which("helm") and shutil.which("kubectl")), reason="helm or kubectl is not installed")
@pytest.mark.parametrize("seed", [*range(3), *more_seeds()])
def test_the_same_holds_with_rendering(tmp_path, seed):
    files = random_repository(Random(seed)) | {Path(name): text for name, text in (CHART | OVERLAYS).items()}
    check_repository(tmp_path, files, rendered=True)


@pytest.mark.parametrize("name", ["chart/a.yaml", "chart/manual/a.YML", "chart/crds/a.yaml", "plain/a.yaml"])
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_broken_policy_beside_a_package_is_an_error(tmp_path, name, encoding):
    write(tmp_path, {**CHART, "plain/kustomization.yaml": "resources: [a.yaml]", name: ""})
    (tmp_path / name).write_text(BROKEN, encoding)
    assert f"Error IST0106 {name}" in found(tmp_path)


def test_a_store_names_what_it_does_not_read(tmp_path):
    write(tmp_path, {"a.yaml.txt": ROUTE, ".b.yaml": ROUTE, "c.yaml~": ROUTE, "stack.yaml": STACK})
    assert (
        found(tmp_path, "--ignore-unknown")
        == found(tmp_path)
        == ["Warning MD0072 .b.yaml", "Warning MD0072 a.yaml.txt"]
    )


def test_a_check_of_only_skipped_templates_fails(tmp_path):
    assert found(write(tmp_path, CHART) / "chart/templates") == [f"Error MD0190 {tmp_path}/chart"]


def test_subdirectories_can_be_left_out(tmp_path):
    assert found(write(tmp_path, {"a.YAML": SERVICE, "deep/b.yaml": BROKEN}), "--no-recursive") == []


@pytest.mark.slow
def test_empty_input_is_unknown(tmp_path: Path) -> None:
    write(tmp_path, {"mesh/a.yaml": SERVICE, "empty/README": ""})
    assert run_analyze(tmp_path / "empty")[0] == 4
    assert run_analyze(tmp_path / "mesh", "-", stdin="")[0] == 4
    assert run_analyze(tmp_path / "mesh", tmp_path / "empty")[0] == 0
