"""The catalog is whole: every analysis has its codes, every code its meaning."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from meshd.analysis.analyzers.context import Analyzer, AnalyzerContext
from meshd.analysis.analyzers.registry import ALL_ANALYZERS, CODES, MODULES, run
from meshd.config.kinds.problems import IRRELEVANT_KIND, KIND_NOT_SUPPORTED, LARGE_TABLE, NO_OBJECT, SYNTAX_ERROR
from meshd.config.model import codes, findings
from meshd.config.model.findings import Finding
from tests.support.builders.analyzers import ISTIO_ANALYZERS
from tests.support.builders.corpus import expectations
from tests.support.builders.documents import documents
from tests.support.builders.resources import document, resource
from tests.support.features import sources_of

OF_READING = {"IST0106", "IST0133", "MD0002", "MD0005", "MD0006", "MD0007", "MD0008", "MD0070", "MD0072"} | {
    "MD0275",
    KIND_NOT_SUPPORTED,
    IRRELEVANT_KIND,
    LARGE_TABLE,
    NO_OBJECT,
    SYNTAX_ERROR,
}
"""Found while documents are read, by no analysis."""


def test_names_are_unique() -> None:
    assert len({analysis.name for analysis in ALL_ANALYZERS}) == len(ALL_ANALYZERS)


@pytest.mark.slow
def test_every_code_is_defined_once_and_registered() -> None:
    defined = [
        getattr(findings, node.args[0].id) if isinstance(node.args[0], ast.Name) else node.args[0].value
        for path in (*sources_of("analysis/analyzers"), Path(codes.__file__))
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "Code"
    ]
    assert sorted(defined) == sorted(CODES)
    assert len({code.name for code in CODES.values()}) == len(CODES)


def test_every_module_with_analyzers_is_listed() -> None:
    with_analyzers = [path for path in sources_of("analysis/analyzers") if "\n@analyzer(" in path.read_text()]
    assert sorted(with_analyzers) == sorted(Path(module.__file__) for module in MODULES)


def test_the_help_of_every_code_has_whole_sentences() -> None:
    for code, advice in CODES.items():
        assert advice.meaning.endswith("."), code
        assert not advice.hint or advice.hint.endswith("."), code


def test_every_code_is_found_by_somebody_or_says_why_not() -> None:
    found = {code.code for analysis in ALL_ANALYZERS for code in analysis.codes}
    unfound = {code for code, advice in CODES.items() if not advice.unused_reason} - found - OF_READING
    assert {code for code in unfound if code.startswith("IST")} == set()
    assert {code for code, advice in CODES.items() if advice.unused_reason} & found == set()


@pytest.mark.corpus
def test_codes_are_istios() -> None:
    istios = expectations("analyzers")["codes"]
    ours = {code.code: (code.name, code.level.value) for code in CODES.values() if code.code.startswith("IST")}
    documented = {"IST0178": ("EnvoyFilterMayClearRouteCache", "Warning")}  # Newer than the release in the table.
    assert ours == {code: (each["name"], each["level"]) for code, each in istios.items()} | documented


@pytest.mark.parametrize("analysis", ALL_ANALYZERS, ids=lambda analysis: analysis.name)
def test_an_analysis_finds_nothing_in_nothing(analysis: Analyzer) -> None:
    assert run(AnalyzerContext.of([]), [analysis]) == ()


def of_rules(rule: str) -> tuple[Finding, ...]:
    """What is said of a VirtualService with one rule three times, a line each."""
    source = f"{{hosts: [a.example.com],\n http: [\n{rule},\n{rule},\n{rule}]}}"
    return run(AnalyzerContext.of(documents(document("VirtualService", source))), ISTIO_ANALYZERS)


def test_the_same_twice_is_said_once() -> None:
    rule = "{fault: {delay: {percent: 1, fixedDelay: 1s}}, route: [{destination: {host: a}}]}"
    [finding] = [each for each in of_rules(rule) if each.code == "IST0002"]
    assert finding.message == "percent is deprecated: use percentage.value (also in lines 7, 8)"
    assert finding.origin.line == 6


def test_what_istio_reports_for_every_line_is_said_of_every_line() -> None:
    found = [each for each in of_rules("{route: [{destination: {host: lost.example.com}}]}") if each.code == "IST0101"]
    assert [each.origin.line for each in found] == [6, 7, 8]
    assert len({each.message for each in found}) == 1


@pytest.mark.parametrize("where", ["kube-system", "kube-public", "kube-node-lease", "local-path-storage"])
def test_namespaces_of_kubernetes_are_left_alone(where: str) -> None:
    service = resource("Service", "x", "{ports: [{port: 80, name: x}]}", namespace=where)
    found = documents(service + resource("Namespace", where, "{}"))
    assert len(found) == 2
    assert run(AnalyzerContext.of(found), ISTIO_ANALYZERS) == ()


def test_what_depends_on_who_is_there_is_left_out_of_a_running_mesh() -> None:
    def always(_: AnalyzerContext) -> tuple[Finding, ...]:
        return (Finding("IST0127", CODES["IST0127"].level, "m"),)

    analysis = Analyzer("x", "y", (CODES["IST0127"],), always, delayed=True)
    assert run(AnalyzerContext.of([], in_files=False), [analysis]) == ()
    assert len(run(AnalyzerContext.of([]), [analysis])) == 1
