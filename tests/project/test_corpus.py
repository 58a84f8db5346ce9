"""The mark ``corpus``: which tests run, are skipped or fail, with all, some or none of Istio's data."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.builders import corpus

pytestmark = pytest.mark.slow

TESTS = """
import subprocess, sys
import pytest
from tests.support.builders.corpus import corpus_cache, corpus_cases, corpus_path, expectations

cached_path = corpus_cache(corpus_path)

@pytest.fixture(scope="module")
def module_fixture():
    return corpus_path("istio")

@pytest.mark.corpus
def test_marked():
    assert cached_path("istio").is_dir()

@corpus_cases("case", lambda: expectations("table"))
def test_table(case):
    assert case == 1

@corpus_cases("one, other", lambda: expectations("empty"))
def test_empty(one, other):
    pass

@pytest.mark.corpus
def test_fixture(module_fixture):
    pass

def test_unmarked():
    corpus_path("istio")

def test_unmarked_cached():
    cached_path("istio")

def test_unmarked_child():
    subprocess.run([sys.executable, "-c", "import os; os.environ['MESHD_CORPUS']"], check=True)
"""
UNMARKED = {"unmarked", "unmarked_cached", "unmarked_child"}
MARKED = {"marked", "table", "empty", "fixture"}


@pytest.mark.parametrize(
    ("directory", "passed", "skipped", "reasons"),
    [
        ("", set(), MARKED, {corpus.NO_CORPUS}),
        ("complete", {"marked", "table"}, set(), set()),
        ("public", {"marked"}, {"table", "empty"}, {corpus.NO_EXPECTATIONS}),
        ("partial", {"marked"}, set(), set()),
        ("missing", set(), set(), set()),
    ],
    ids=["unset", "complete", "public", "partial", "missing"],
)
def test_outcomes(tmp_path, directory, passed, skipped, reasons):
    for name in ("complete/istio", "complete/expectations", "public/istio", "partial/istio", "partial/expectations"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "complete/expectations/table.json").write_text("[1]")
    (tmp_path / "complete/expectations/empty.json").write_text("[]")
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = corpus\n")
    (tmp_path / "test_data.py").write_text(TESTS)
    output = subprocess.run(
        [sys.executable, "-m", "pytest", "-v", "-rs", "--tb=no", "--disable-plugin-autoload", "-p", corpus.__name__],
        cwd=tmp_path,
        env=os.environ | {corpus.VARIABLE: directory, "PYTHONPATH": str(Path(__file__).parents[2])},
        capture_output=True,
        text=True,
        check=False,
    ).stdout
    outcomes = dict(re.findall(r"^test_data.py::test_(\w+).*? (PASSED|SKIPPED|FAILED|ERROR)", output, re.MULTILINE))
    assert outcomes.keys() == MARKED | UNMARKED, output
    assert {name for name, outcome in outcomes.items() if outcome == "PASSED"} == passed
    assert {name for name, outcome in outcomes.items() if outcome == "SKIPPED"} == skipped
    assert set(re.findall(r"^SKIPPED \[\d+\] \S+ (.*)", output, re.MULTILINE)) == reasons
