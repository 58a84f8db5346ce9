"""What meshd does not support fails no comparison in a repository that has nothing of meshd."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from meshd.analysis.analyzers.registry import CODES
from meshd.cli.analyze.verdict import DIFFERENCE_CODES
from tests.support.builders.git import SHOP, commit, needs_git
from tests.support.builders.repositories import run_analyze, write
from tests.support.builders.resources import resource

ALSO_PROBLEMS_WITHOUT_MESHD = {
    *("IST0152", "IST0153", "IST0154", "MD0001", "MD0004", "MD0058", "MD0071", "MD0072", "MD0147", "MD0163"),
    *("MD0172", "MD0190"),
}
ONLY_OF_A_RUNNING_MESH = {"MD0090", "MD0091", "MD0174"}


def test_each_code_about_support_is_classified() -> None:
    """A new code that names meshd or support needs ``only_unsupported``, ``unsupported_phrase``, or a place above."""
    about_support = {code for code in CODES if re.search(r"\bmeshd\b(?! [a-z-]+`| check)|support", CODES[code].meaning)}
    marked = {code for code in CODES if CODES[code].only_unsupported or CODES[code].unsupported_phrase}
    assert (about_support | DIFFERENCE_CODES) - marked - ONLY_OF_A_RUNNING_MESH <= ALSO_PROBLEMS_WITHOUT_MESHD
    assert marked.isdisjoint(ALSO_PROBLEMS_WITHOUT_MESHD)


AMBIENT = "apiVersion: v1\nkind: Namespace\nmetadata: {name: default, labels: {istio.io/dataplane-mode: ambient}}\n"
PLUGIN = resource("WasmPlugin", "a", "{url: 'oci://a.test/a', phase: AUTHN}", api="extensions.istio.io/v1alpha1")
JOB = {"ci.yml": "script: [python3 tools/meshd analyze --against HEAD^ .]", "notes.yaml": "a: 1 # For meshd."}
OWN = {"other/settings.yaml": "metadata: {annotations: {meshd.dev/envoy: 'true'}}"}


@pytest.mark.slow
@needs_git
@pytest.mark.parametrize("added", [AMBIENT, PLUGIN], ids=["ambient", "plugin"])
def test_only_a_repository_for_meshd_fails(tmp_path: Path, added: str) -> None:
    def result(threshold: str) -> int:
        return run_analyze(tmp_path / "mesh", "--against", "HEAD", "--failure-threshold", threshold)[0]

    write(commit(tmp_path, SHOP | JOB), {"mesh/added.yaml": added})
    assert result("Info") == 0
    write(tmp_path, OWN)
    assert result("Error") == 1
