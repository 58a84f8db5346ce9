"""Routes that no request can reach."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.istio.virtual_services import check_reachability
from meshd.analysis.analyzers.registry import run
from tests.support.builders.analyzers import ISTIO_ANALYZERS
from tests.support.builders.documents import LOADER
from tests.support.builders.resources import document

ROUTE = "route: [{destination: {host: a}}]"


def of(kind: str, *routes: str) -> list[str]:
    inner = ", ".join(f"{{{route}}}" for route in routes)
    [loaded] = LOADER.load(document("VirtualService", f"{{hosts: [a], {kind}: [{inner}]}}"), "f.yaml")
    assert loaded.document is not None
    return [problem.text for problem in check_reachability(loaded.document)]


def match(conditions: str) -> str:
    return f"match: [{conditions}], {ROUTE}"


def test_after_one_that_takes_everything() -> None:
    late = match("{uri: {exact: /late}}, {uri: {exact: /later}}")
    assert of("http", match("{uri: {exact: /early}}"), ROUTE, late, ROUTE) == [
        "spec.http[2]: rule 2 is never used: an earlier rule without matches matches every request",
        "spec.http[3]: rule 3 is never used: an earlier rule without matches also matches every request",
    ]


def test_rules_of_one_number_are_told_apart_as_by_istio() -> None:
    """It says once what holds for the second HTTP rule and the second TCP rule alike, and no more."""
    again, late = f"http: [{{{ROUTE}}}, {{{ROUTE}}}]", f"tcp: [{{{ROUTE}}}, {{match: [{{port: 1}}], {ROUTE}}}]"
    documents = [LOADER.load(document("VirtualService", f"{{hosts: [a], {again}, {late}}}"), "f.yaml")[0].document]
    found = run(AnalyzerContext.of(document for document in documents if document is not None), ISTIO_ANALYZERS)
    assert [each.code for each in found if each.code == "IST0130"] == ["IST0130", "IST0130"]


def test_rules_are_called_by_their_names() -> None:
    """Two of one name are one to Istio, and a named one is not the nameless one of its number."""
    http = ", ".join(f"{{{each}}}" for each in (ROUTE, f"name: b, {ROUTE}", f"name: b, {ROUTE}"))
    [loaded] = LOADER.load(
        document("VirtualService", f"{{hosts: [a], http: [{http}], tcp: [{{{ROUTE}}}, {{{ROUTE}}}]}}"), "f"
    )
    assert loaded.document is not None
    found = [each for each in run(AnalyzerContext.of([loaded.document]), ISTIO_ANALYZERS) if each.code == "IST0130"]
    assert sorted(each.message.partition(" is")[0] for each in found) == ['rule "b"', "rule 1"]


@pytest.mark.parametrize("nearly", ["{}", "{uri: {prefix: /}}", "{uri: {prefix: /}, port: 80}", "{headers: {x: {}}}"])
def test_what_istio_does_not_take_for_everything(nearly: str) -> None:
    assert of("http", match(nearly), ROUTE) == []


def test_the_same_matches_again() -> None:
    one, two = "{uri: {exact: /a}}", "{uri: {exact: /b}}"
    assert of(
        "http", match(one), match(two), match(f"{two}, {{name: other, {one[1:]}"), match(f"{one}, {{port: 1}}")
    ) == [
        "spec.http[2].match[0]: match 0 of rule 2 has no effect: rule 1 has the same match",
        'spec.http[2].match[1]: match "other" of rule 2 has no effect: rule 0 has the same match',
        "spec.http[2]: rule 2 is never used: earlier rules have all its matches",
        "spec.http[3].match[0]: match 0 of rule 3 has no effect: rule 0 has the same match",
    ]


def test_the_same_match_twice_in_one_rule() -> None:
    assert of("http", match("{uri: {exact: /a}}, {uri: {exact: /a}}"), ROUTE) == [
        "spec.http[0].match[1]: match 1 of rule 0 has no effect: rule 0 has the same match"
    ]


def test_tcp_and_tls() -> None:
    assert of("tcp", ROUTE, match("{port: 1}")) == [
        "spec.tcp[1]: rule 1 is never used: an earlier rule without matches matches every request"
    ]
    assert of("tls", match("{sniHosts: [a]}"), match("{sniHosts: [b]}"), match("{sniHosts: [a]}")) == [
        "spec.tls[2].match[0]: match 0 of rule 2 has no effect: rule 0 has the same match",
        "spec.tls[2]: rule 2 is never used: earlier rules have all its matches",
    ]


WITHIN = "spec.http[1].match[0]: match 0 of rule 1 (prefix {}) is included in the earlier match 0 of rule 0 (prefix {})"


@pytest.mark.parametrize(
    "conditions",
    [
        "",
        ", port: 80",
        ", method: {exact: POST}",
        ", authority: {prefix: a}",
        ", headers: {x: {exact: z}}",
        ", queryParams: {x: {regex: z}}",
        ", withoutHeaders: {x: {}}",
    ],
)
def test_a_prefix_within_an_earlier_one(conditions: str) -> None:
    first, second = match(f"{{uri: {{prefix: /a}}{conditions}}}"), match(f"{{uri: {{prefix: /a/b}}{conditions}}}")
    assert of("http", first, second) == [WITHIN.format("/a/b", "/a")]
    assert of("http", second, first) == []


@pytest.mark.parametrize(
    "conditions",
    [
        ", port: 80",
        ", method: {exact: POST}",
        ", authority: {exact: a}",
        ", headers: {x: {exact: z}}",
        ", queryParams: {x: {exact: z}}",
        ", withoutHeaders: {x: {exact: z}}",
    ],
)
def test_a_prefix_with_a_condition_that_the_earlier_one_has_not(conditions: str) -> None:
    assert of("http", match("{uri: {prefix: /a}}"), match(f"{{uri: {{prefix: /a/b}}{conditions}}}")) == []


def test_a_condition_that_begins_like_the_earlier_ones() -> None:
    """Istio compares the beginnings of texts, whatever they mean."""
    first = match("{uri: {prefix: /a}, headers: {x: {prefix: abc}}}")
    assert of("http", first, match("{uri: {prefix: /a/b}, headers: {x: {prefix: ab}}}")) == [
        WITHIN.format("/a/b", "/a")
    ]
    assert of("http", first, match("{uri: {prefix: /a/b}, headers: {x: {prefix: b}}}")) == []
