"""Charts, kustomizations and templates are recognized, and a skipped one is always reported."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.analysis.repository.packages import find_packages
from tests.support.builders.repositories import CHART, GIT, OVERLAYS, ROUTE, SERVICE, found, run_analyze, write


def test_packages_are_skipped_with_one_line_for_each_tool(tmp_path: Path) -> None:
    code, output = run_analyze(write(tmp_path, {**OVERLAYS, **CHART}))
    assert code == 4
    assert output.replace(f"{tmp_path}/", "").splitlines() == [
        "Verdict",
        "  No mesh resources were analyzed.",
        "  Not analyzed (MD0190): 1 Helm chart, 2 kustomizations",
        "    dev, prod: add --render to analyze it with kustomize",
        "    chart: add --render to analyze it with helm",
        "  Checked: 0 of 5 resources",
        "  Not checked: 3 in kustomizations, 2 in Helm charts",
        "",
        (
            "The input counts as incomplete, so a reference to an absent resource is an Info. If no other source adds "
            "resources, use --complete."
        ),
        "3 warnings in 0 documents of 0 files; not analyzed: 1 Helm chart, 2 kustomizations.",
    ]
    assert found(tmp_path) == ["Warning MD0190 chart", "Warning MD0190 dev", "Warning MD0190 prod"]


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    "flags",
    [
        ("--ignore-unknown",),
        ("--output-threshold", "Error"),
        ("-S", "MD0190"),
        ("-n", "other"),
        ("--analyzer", "meshd.Unenforced"),
    ],
)
def test_no_flag_hides_that_something_was_skipped(tmp_path: Path, flags: tuple[str, ...]) -> None:
    output = run_analyze(write(tmp_path, CHART), *flags)[1]
    assert output.endswith("; not analyzed: 1 Helm chart.\n")
    assert "No problems" not in output


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("flags", [(), ("--no-recursive",)])
@pytest.mark.parametrize("name", ["chart", "dev"])
def test_a_check_of_only_a_skipped_directory_is_unknown(tmp_path: Path, name: str, flags: tuple[str, ...]) -> None:
    write(tmp_path, {**OVERLAYS, **CHART})
    assert run_analyze(tmp_path / name, *flags)[0] == 4
    assert found(tmp_path / name, *flags) == [f"Error MD0190 {tmp_path / name}"]


def test_a_named_file_of_a_package_is_read(tmp_path: Path) -> None:
    write(tmp_path, CHART)
    assert run_analyze(tmp_path, tmp_path / "chart/templates/route.yaml")[0] == 65


def test_a_kustomization_without_changes_needs_no_rendering(tmp_path: Path) -> None:
    write(tmp_path, {name: text for name, text in OVERLAYS.items() if name.startswith("base/")})
    assert found(tmp_path) == []
    assert "Runs unchanged: 1 of 1 resource of the mesh (1 VirtualService)" in run_analyze(tmp_path)[1]


@pytest.mark.parametrize(
    "text",
    [
        "resources: ['https://example.invalid/a.yaml']",
        "resources: ['github.com/a/b/c?ref=v1']",
        "bases: ['git@example.invalid:a/b']",
        "components: ['example.invalid/a/b//c']",
        "patches: [{path: 'http://example.invalid/a.yaml'}]",
        "configMapGenerator: [{name: a, files: ['b=https://example.invalid/b']}]",
        "helmCharts: [{name: a}]",
    ],
)
def test_what_needs_the_network_is_refused_also_in_a_base(tmp_path: Path, text: str) -> None:
    write(tmp_path, {"a/kustomization.yaml": "resources: [../.b]", ".b/kustomization.yaml": text})
    [package] = find_packages([tmp_path]).packages
    assert "`kustomize build`" in package.skip_reason.text


def test_the_local_bases_of_a_refused_overlay_are_packages(tmp_path: Path) -> None:
    write(tmp_path, {**OVERLAYS, "all/kustomization.yaml": "resources: [../dev, ../prod, 'github.com/a/b']"})
    packages = find_packages([tmp_path]).packages
    assert [(Path(each.directory).name, bool(each.skip_reason)) for each in packages] == [
        ("all", True),
        ("dev", False),
        ("prod", False),
    ]


def test_loops_end(tmp_path: Path) -> None:
    write(tmp_path, {"a/kustomization.yaml": "resources: [../b]", "b/kustomization.yaml": "resources: [../a]"})
    (tmp_path / "a/up").symlink_to(tmp_path)
    assert len(find_packages([tmp_path]).packages) == 1


def test_an_unused_component_is_reported(tmp_path: Path) -> None:
    write(
        tmp_path,
        {"a/kustomization.yaml": "kind: Component\nnamePrefix: a\nresources: [route.yaml]", "a/route.yaml": ROUTE},
    )
    assert found(tmp_path, "--render") == ["Warning MD0190 a"]


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("host", ["{{ .Host }}", "'${HOST}'", "'<<host>>'", "'$(HOST).example.com'"])
def test_templates_of_other_tools(tmp_path: Path, host: str) -> None:
    write(tmp_path, {"route.yaml": ROUTE.replace("[shop]", f"\n  - {host}"), "service.yaml": SERVICE})
    assert run_analyze(tmp_path)[0] != 0
    assert found(write(tmp_path, GIT)) == ["Warning MD0190 route.yaml"]


def test_mistakes_in_a_repository_stay_errors(tmp_path: Path) -> None:
    files = {"ci.yaml": "a: [", "broken.yaml": f"{ROUTE}a: [", "wrong.yaml": ROUTE.replace("hosts", "host")}
    errors = [each for each in found(write(tmp_path, {**GIT, **files})) if each.startswith("Error")]
    assert {"Error MD0001 broken.yaml", "Error IST0106 wrong.yaml"} <= set(errors)
    assert not any("ci.yaml" in each for each in errors)


def test_a_patch_that_no_kustomization_lists(tmp_path: Path) -> None:
    write(tmp_path, {**OVERLAYS, "prod/old.yaml": f"{ROUTE}$patch: delete\n"})
    assert found(tmp_path) == ["Warning MD0190 dev", "Warning MD0190 prod", "Warning MD0190 prod/old.yaml"]


@pytest.mark.parametrize("text", ["components: {}", "kind: Bundle\nwait:\n  kind: Service\n"])
def test_files_of_other_programs(tmp_path: Path, text: str) -> None:
    assert found(write(tmp_path, {**GIT, "tool.yaml": text})) == []


def test_files_that_make_a_program_download_something(tmp_path: Path) -> None:
    files = {
        "chart/values.schema.json": '{"$ref": "https://example.invalid/schema.json"}',
        "a/kustomization.yaml": "transformers: [patch.yaml]",
        "a/patch.yaml": "apiVersion: builtin\nkind: PatchTransformer\npath: https://example.invalid/patch.yaml\n",
    }
    packages = find_packages([write(tmp_path, {**CHART, **files})]).packages
    assert ["it needs the network" in each.skip_reason.text for each in packages] == [True, True]
