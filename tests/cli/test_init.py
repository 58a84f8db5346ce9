"""``meshd init``. ``tests/journeys/test_starter.py`` runs the steps that it prints."""

from __future__ import annotations

import re

import pytest

from meshd.analysis.repository.selection import Request
from meshd.config.documents.starter import starter_files
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import StartError
from tests.support.builders.analysis import analyse
from tests.support.system.commands import invoke


@pytest.mark.slow
def test_the_files_pass_test_and_analysis(tmp_path):
    (tmp_path / "config").mkdir()
    assert invoke("init", tmp_path).exit_code == 0
    result = invoke("test", tmp_path / "config")
    assert (result.exit_code, "1 passed" in result.output) == (0, True), result.output
    for name in ("config", "gw.yaml"):
        result = invoke("analyze", tmp_path / name, "--failure-threshold", "Warning")
        assert result.exit_code == 0, result.output
    schema = invoke("schema").stdout
    for file in tmp_path.rglob("*.yaml"):
        for document in file.read_text().split("---\n"):
            path = re.match(r"# yaml-language-server: \$schema=(.*)", document)[1]
            assert (file.parent / path).read_text() == schema


def test_it_overwrites_nothing_and_leaves_an_existing_store_alone(tmp_path):
    (tmp_path / "config").mkdir()
    own = [tmp_path / "config/strict.yaml", tmp_path / "gw.yaml"]
    for file in own:
        file.write_text("mine")
    (tmp_path / "meshd.schema.json").symlink_to("missing")
    before = set(tmp_path.rglob("*"))
    result = invoke("init", tmp_path)
    assert (result.exit_code, result.output.count("already exists")) == (0, 3)
    assert set(tmp_path.rglob("*")) == before
    assert [file.read_text() for file in own] == ["mine", "mine"]
    # The gateway would publish the store with its Secrets.
    assert re.search(r"http.server .*? -d (.*)", result.output)[1] == '"$(mktemp -d)"'


@pytest.mark.slow
def test_a_directory_that_cannot_be_created(tmp_path):
    (tmp_path / "file").touch()
    error = invoke("init", tmp_path / "file/new").exception
    assert isinstance(error, StartError)
    assert "meshd init DIR" in str(error)


@pytest.mark.parametrize(("label", "codes"), [("ingressgateway", []), ("other", ["IST0162"])])
def test_a_registered_gateway_needs_no_service(tmp_path, label, codes):
    (tmp_path / "app.yaml").write_text(re.sub(r".*analyze-suppress.*\n", "", starter_files()["config/app.yaml"]))
    report = analyse(Request(paths=(tmp_path,)), proxies=(ProxyAttributes("gateway", labels=[("istio", label)]),))
    assert [each.code for each in report.findings] == codes
