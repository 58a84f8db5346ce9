"""An IstioOperator has the settings of a mesh that has no ConfigMap ``istio``."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.config.documents.merge import IncrementalMerge, MergeResult
from meshd.config.documents.offline import LoadedConfig, load
from meshd.config.documents.source import SourceSet, read_entries
from meshd.config.documents.version import object_digests
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.problems import Level
from meshd.config.model.settings import config_of, settings_of
from meshd.config.yaml.loader import Loader

DEFAULT = 10.0
FIVE = "  meshConfig: {connectTimeout: 5s}\n"
SIX = FIVE.replace("5", "6")
MAP = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio, namespace: istio-system}\ndata: {mesh: '%s'}\n"


def operator(spec: str, metadata: str = "") -> str:
    return f"apiVersion: install.istio.io/v1alpha1\nkind: IstioOperator\nmetadata: {{{metadata}}}\nspec:\n{spec}"


def read(directory: Path, *texts: str, **files: Path) -> LoadedConfig:
    paths = [directory / f"{index}.yaml" for index in range(len(texts))]
    for path, text in zip(paths, texts, strict=True):
        path.write_text(text)
    return load(paths, files.get("mesh"), files.get("networks"))


def settings(found: LoadedConfig) -> ConfigMap:
    return settings_of(found.documents)


def timeout(found: LoadedConfig | MergeResult) -> float:
    return config_of(found.documents).connectTimeout


def unused(found: LoadedConfig) -> list[str]:
    return [each.message for each in found.findings if each.code == "MD0003"]


@pytest.mark.parametrize("metadata", ["", "name: a", "namespace: istio-system"])
def test_the_settings_count(tmp_path: Path, metadata: str) -> None:
    found = read(tmp_path, operator(FIVE, metadata))
    assert timeout(found) == 5
    assert [(each.level, "Helm chart" in each.message) for each in found.findings] == [(Level.INFO, True)]


def test_mesh_config_overrides_the_helm_values_and_each_field_keeps_its_line(tmp_path: Path) -> None:
    values = "  values:\n    meshConfig: {connectTimeout: 1s, ingressClass: a}\n    global: {meshNetworks: {b: {}}}\n"
    found = read(tmp_path, operator(FIVE + values))
    networks = settings(found).meshNetworks
    assert networks is not None
    assert (timeout(found), config_of(found.documents).ingressClass, list(networks.networks)) == (5, "a", ["b"])
    paths = ("mesh.connectTimeout", "mesh.ingressClass", "meshNetworks.networks.b")
    assert [found.documents[0].origin_of(f"data.{each}").line for each in paths] == [5, 7, 8]


@pytest.mark.parametrize(
    ("spec", "path", "line"),
    [
        ("  meshConfig:\n    connectTimeout: 2h\n", "spec.meshConfig.connectTimeout", 6),
        (FIVE + "  values:\n    meshConfig: {typo: 1}\n", "spec.values.meshConfig.typo", 7),
        ("  meshConfig: text\n", "spec.meshConfig", 5),
    ],
)
def test_an_error_has_its_line_and_no_setting_counts(tmp_path: Path, spec: str, path: str, line: int) -> None:
    found = read(tmp_path, operator(spec))
    assert [(each.path, each.origin.line) for each in found.errors] == [(path, line)]
    assert timeout(found) == DEFAULT


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    ("texts", "reason"),
    [
        ([operator(FIVE, "namespace: default")], "not in the root namespace"),
        ([operator(FIVE), operator(SIX), operator(SIX, "name: c")], "different settings"),
        ([f"{operator(FIVE)}---\n{operator(SIX)}"], "different settings"),
        ([operator(FIVE), operator("  meshConfig: {typo: 1}\n", "name: b")], "different settings"),
        ([operator("  meshConfig: {connectTimeout: 5s, rootNamespace: a}\n")], "rootNamespace"),
        ([operator(FIVE), MAP % "{}"], "takes precedence"),
        ([operator(FIVE), MAP % "typo: 1"], "takes precedence"),
    ],
)
def test_one_finding_says_why_no_setting_counts(tmp_path: Path, texts: list[str], reason: str) -> None:
    found = read(tmp_path, *texts)
    assert timeout(found) == DEFAULT
    assert [reason in each for each in unused(found)] == [True]


@pytest.mark.parametrize("other", [operator(FIVE), operator("  profile: demo\n"), MAP % "connectTimeout: 5s"])
def test_an_object_that_agrees_is_no_conflict(tmp_path: Path, other: str) -> None:
    found = read(tmp_path, operator(FIVE), other)
    assert (timeout(found), unused(found)) == (5, [])


def test_separate_files_replace_their_part(tmp_path: Path) -> None:
    (mesh := tmp_path / "mesh").write_text("connectTimeout: 7s")
    (networks := tmp_path / "networks").write_text("networks: {a: {}}")
    assert timeout(read(tmp_path, operator(FIVE), mesh=mesh)) == 7
    found = read(tmp_path, operator(FIVE), networks=networks)
    assert timeout(found) == 5
    assert settings(found).meshNetworks is not None


def test_a_store_follows_changes_and_keeps_the_last_valid_settings() -> None:
    merge, loader = IncrementalMerge(), Loader()
    for spec, expected in ((FIVE, 5), (SIX, 6), ("  meshConfig: {typo: 1}\n", 6), ("  profile: demo\n", DEFAULT)):
        merge.accept(SourceSet("store", read_entries(loader, operator(spec), "a.yaml")))
        assert timeout(merge.result()) == expected


def test_the_version_depends_only_on_written_objects(tmp_path: Path) -> None:
    marks = object_digests(read(tmp_path, operator(FIVE)).documents)
    assert list(marks) == ["install.istio.io/IstioOperator/default/installed-state"]
