"""MeshConfig and MeshNetworks in files of their own, for whoever watches a store."""

from __future__ import annotations

import itertools
import math
from pathlib import Path

import pytest

from meshd.app.mesh_config import with_settings_of
from meshd.app.settings import MeshFiles
from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.merge import apply_source_set, combine_sources
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.loader import Loader
from meshd.control.sources.files import Store
from meshd.errors import StartError
from tests.support.builders.resources import mesh_config
from tests.support.fakes.process import ManualClock
from tests.support.system.programs import finished, run_until


def root(store: Store) -> tuple[str, list[str]]:
    while (sources := store.read()).pending:
        pass
    merged = combine_sources([apply_source_set({}, sources)])
    return Mesh.of(merged.documents).root_namespace, [finding.code for finding in merged.findings]


def test_a_file_takes_the_place_of_the_store_s_settings(tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "store" / "istio.yaml").write_text(mesh_config("rootNamespace: of-the-store"))
    own = tmp_path / "mesh.yaml"
    own.write_text("rootNamespace: mine")
    plain = DirectoryStore([tmp_path / "store"], Loader(), wall_clock=lambda: math.inf)
    assert with_settings_of(plain, MeshFiles()) is plain
    store = with_settings_of(plain, MeshFiles(own), itertools.count().__next__)
    assert root(plain)[0] == "of-the-store"
    assert root(store) == ("mine", [])
    before, after = store.read(), store.read()
    assert [id(entry) for entry in before.entries] == [id(entry) for entry in after.entries], "it is no news"
    # What cannot be used replaces nothing, and is told.
    for broken in ("rootNamespace: [", "rootNamespaces: other", ""):
        own.write_text(broken)
        namespace, codes = root(store)
        assert (namespace, len(codes)) == ("mine", 1)
    own.unlink()
    assert root(store) == ("mine", ["MD0007"])
    own.write_text("rootNamespace: other")
    assert root(store) == ("other", [])


@pytest.mark.parametrize("half", ["{}", "trustDomain: b\n", "trustDomain: a\nrootNamespace: mi"])
def test_a_half_written_file_waits(tmp_path, half):
    file, clock = tmp_path / "mesh", ManualClock()
    file.write_text("trustDomain: a\nrootNamespace: mine\n")
    store = with_settings_of(DirectoryStore([], Loader(), wall_clock=clock), MeshFiles(file), clock)
    before = list(store.read().entries)
    file.write_text(half)
    for seconds, is_unchanged in ((0, True), (2.5, True), (1, False)):
        clock.now += seconds
        assert (list(store.read().entries) == before) is is_unchanged


@pytest.mark.parametrize("form", [str, mesh_config])
def test_a_removed_field_waits_in_flow_style_too(tmp_path, form):
    file, clock = tmp_path / "mesh", ManualClock()
    file.write_text(form("{rootNamespace: mine, trustDomain: a}"))
    store = with_settings_of(DirectoryStore([], Loader(), wall_clock=clock), MeshFiles(file), clock)
    before = list(store.read().entries)
    file.write_text(form("{rootNamespace: mine}"))
    for seconds, is_unchanged in ((0, True), (2.5, True), (1, False)):
        clock.now += seconds
        assert (list(store.read().entries) == before) is is_unchanged


@pytest.mark.parametrize("flag", ["mesh_config", "mesh_networks"])
@pytest.mark.parametrize("text", ["", "# later\n", "---\n", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio}"])
def test_an_empty_file_does_not_mean_the_defaults(tmp_path, flag, text):
    file, store = tmp_path / "mesh", DirectoryStore([], Loader(), wall_clock=lambda: math.inf)
    file.write_text(text)
    with pytest.raises(StartError, match="has no settings"):
        with_settings_of(store, MeshFiles(**{flag: file}))
    file.write_text("{}")
    assert root(with_settings_of(store, MeshFiles(**{flag: file}), itertools.count().__next__)) == ("istio-system", [])


def test_a_file_that_cannot_be_used_from_the_start(tmp_path: Path) -> None:
    store = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: math.inf)
    with pytest.raises(StartError, match=r"nowhere\.yaml") as raised:
        with_settings_of(store, MeshFiles(mesh_networks=tmp_path / "nowhere.yaml"))
    assert raised.value.exit_code == 65


@pytest.mark.slow
def test_control_plane_and_gateway_take_them(tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "mesh.yaml").write_text("rootNamespace: [")
    listen = ("--listen", "127.0.0.1:0", "--console", "off")
    for command in (("control", "--store", "store", *listen), ("gateway", "--config", "store", "--admin", "off")):
        code, text = finished(tmp_path, *command, "--mesh-config", "mesh.yaml")
        assert (code, "mesh.yaml:1" in text) == (65, True), text
    (tmp_path / "mesh.yaml").write_text("rootNamespace: mine")
    run_until(tmp_path, ("control", "--store", "store", *listen, "--mesh-config", "mesh.yaml"), "INFO serving")
