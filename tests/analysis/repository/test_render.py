"""``meshd analyze --render`` with the real helm and kubectl, and with programs that misbehave."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import yaml

from meshd.analysis.repository.packages import Package, Tool
from meshd.analysis.repository.render import api_versions, render
from tests.support.builders.repositories import CHART, OVERLAYS, ROUTE, SERVICE, found, run_analyze, write
from tests.support.builders.resources import peer_authentication

pytestmark = pytest.mark.slow
needs_helm = pytest.mark.skipif(not shutil.which("helm"), reason="helm is not installed")
needs_kubectl = pytest.mark.skipif(not shutil.which("kubectl"), reason="kubectl is not installed")


def test_charts_get_the_versions_of_all_definitions() -> None:
    served = set()
    for file in (Path(__file__).parents[3] / "deploy/chart/definitions").iterdir():
        spec = yaml.load(file.read_text(), yaml.CSafeLoader)["spec"]
        versions = [f"{spec['group']}/{each['name']}" for each in spec["versions"] if each["served"]]
        served.update(versions, (f"{each}/{spec['names']['kind']}" for each in versions))
    assert served <= set(api_versions())


@needs_helm
def test_a_template_that_needs_an_api_of_istio_is_rendered(tmp_path: Path) -> None:
    condition = '{{- if .Capabilities.APIVersions.Has "networking.istio.io/v1/VirtualService" }}\n'
    guarded = condition + ROUTE.replace("host: shop", "host: nowhere") + "{{- end }}\n"
    write(tmp_path, {**CHART, "chart/templates/route.yaml": guarded})
    assert found(tmp_path, "--render") == ["Info IST0101 chart/templates/route.yaml (rendered)"]


@needs_kubectl
def test_each_overlay_is_analyzed(tmp_path: Path) -> None:
    write(tmp_path, {**OVERLAYS, "prod/unused.yaml": ROUTE.replace("host: shop", "host: other")})
    assert found(tmp_path, "--render", "--complete") == [
        "Error IST0101 dev (rendered)",
        "Warning MD0190 prod/unused.yaml",
    ]


@needs_kubectl
def test_plugins_do_not_run(tmp_path: Path) -> None:
    annotation = 'config.kubernetes.io/function: "exec: {path: ./plugin}"'
    files = {
        "kustomization.yaml": "generators: [plugin.yaml]",
        "plugin.yaml": f"apiVersion: a/v1\nkind: A\nmetadata:\n  name: a\n  annotations:\n    {annotation}\n",
        "plugin": f"#!/bin/sh\ntouch {tmp_path}/ran\n",
    }
    (write(tmp_path, files) / "plugin").chmod(0o755)
    code, output = run_analyze(tmp_path, "--render")
    assert (code, (tmp_path / "ran").exists()) == (4, False)
    assert "not analyzed: 1 kustomization" in output


@needs_helm
def test_a_chart_with_its_default_values(tmp_path: Path) -> None:
    labels = "\n  name: other\n  labels:\n    app: a\n    app: b"
    files = {
        "chart/values.yaml": "host: nowhere\n",
        "chart/templates/other.yaml": SERVICE.replace("{name: shop}", labels),
        "chart/templates/optional.yaml": f"{{{{ if .Values.more }}}}\n{ROUTE}{{{{ end }}}}",
    }
    assert found(write(tmp_path, {**CHART, **files}), "--render", "--complete") == [
        "Error IST0101 chart/templates/route.yaml (rendered)",
        "Warning MD0190 chart/templates/optional.yaml",
    ]


@needs_helm
def test_a_missing_dependency(tmp_path: Path) -> None:
    dependency = "dependencies: [{name: db, version: 1.0.0, repository: 'https://example.invalid'}]\n"
    write(tmp_path, {**CHART, "chart/Chart.yaml": CHART["chart/Chart.yaml"] + dependency})
    code, output = run_analyze(tmp_path, "--render")
    assert code == 4
    assert "chart: its dependencies are missing (db): run `helm dependency build` first\n" in output


@pytest.mark.parametrize(
    ("script", "timeout", "message"),
    [
        ("", 600, "install kustomize or kubectl, or add it to PATH"),
        ("echo Warning: old >&2; echo Error: no such file >&2; exit 1", 600, "kustomize failed: no such file"),
        ("exit 3", 600, "kustomize exited with status 3"),
        (f"{shutil.which('sleep')} 600", 0.05, "kustomize was killed; the time limit is 0.05 s"),
        (f"{shutil.which('yes')}", 600, "kustomize wrote more than 67108864 bytes"),
    ],
)
def test_a_program_that_gives_no_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, timeout: float, message: str
) -> None:
    if script:
        (write(tmp_path, {"kustomize": f"#!/bin/sh\n{script}\n"}) / "kustomize").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    rendered = render(Package(Tool.KUSTOMIZE, str(tmp_path)), "default", timeout)
    assert not rendered.texts
    assert [(each.level, each.message) for each in rendered.findings] == [
        ("Error", f"skipped kustomization: {message}")
    ]


def test_a_remote_base_starts_no_program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = {"kustomize": f"#!/bin/sh\n: >{tmp_path}/ran\n", "a/route.yaml": ROUTE}
    files["a/kustomization.yaml"] = "resources: [github.com/a/b, route.yaml]"
    (write(tmp_path, files) / "kustomize").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    code, output = run_analyze(tmp_path, "--render")
    assert (code, (tmp_path / "ran").exists()) == (4, False)
    assert "it needs the network for a remote base (github.com/a/b)" in output


@needs_kubectl
@pytest.mark.parametrize(("field", "conflicts"), [("resources", False), ("components", True)])
def test_overlays_that_share_a_base_are_alternatives(tmp_path: Path, field: str, *, conflicts: bool) -> None:
    kind = "" if field == "resources" else "apiVersion: kustomize.config.k8s.io/v1alpha1\nkind: Component\n"
    files = {"base/kustomization.yaml": f"{kind}resources: [a.yaml]", "base/a.yaml": peer_authentication("{}")}
    for name in ("staging", "production"):
        files[f"{name}/kustomization.yaml"] = f"{field}: [../base]\nnamespace: store\nnamePrefix: {name}-"
    assert any("MD0051" in each for each in found(write(tmp_path, files), "--render")) == conflicts
