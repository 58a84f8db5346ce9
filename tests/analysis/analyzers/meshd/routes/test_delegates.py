"""Delegates that are missing, cannot be used, contradict, or are named by nobody."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.routes.delegates import check_delegates
from tests.support.builders.analyzers import assert_needs_all, lines
from tests.support.builders.resources import document

ROUTE = "route: [{destination: {host: a}}]"


def root(*routes: str, name: str = "root") -> str:
    inner = ", ".join(f"{{{route}}}" for route in routes)
    return document("VirtualService", f"{{hosts: [{name}], http: [{inner}]}}", name=name)


def delegate(*routes: str, name: str = "d", more: str = "", namespace: str = "default") -> str:
    inner = ", ".join(f"{{{route}}}" for route in routes or (ROUTE,))
    spec = f"{{{more}http: [{inner}]}}"
    return document("VirtualService", spec, name=name, metadata=f"namespace: {namespace}")


def test_fine() -> None:
    assert lines(check_delegates, root("match: [{uri: {prefix: /a}}], delegate: {name: d}"), delegate()) == []


def test_missing() -> None:
    [line] = lines(check_delegates, root("delegate: {name: d, namespace: other}"))
    assert line.startswith("MD0029 4:")
    assert "other/d does not exist" in line


@pytest.mark.parametrize(
    ("other", "why"),
    [
        (delegate(more="hosts: [x], "), "has hosts, so it is not a delegate"),
        (delegate(more="exportTo: [other], "), "is not exported to namespace default"),
    ],
)
def test_unusable(other: str, why: str) -> None:
    [line] = lines(check_delegates, root("delegate: {name: d}"), other)
    assert line.startswith("MD0030 4:")
    assert why in line


def test_a_delegate_that_delegates() -> None:
    found = lines(check_delegates, root("delegate: {name: d}"), delegate("delegate: {name: e}"), delegate(name="e"))
    assert [line[:6] for line in found] == ["MD0030"]
    assert "there is only one level" in found[0]


def test_circles() -> None:
    found = lines(check_delegates, delegate("delegate: {name: e}"), delegate("delegate: {name: d}", name="e"))
    circles = [line for line in found if "form a cycle" in line]
    assert len(circles) == 2
    assert "default/d to default/e to default/d" in circles[0]
    [own] = [line for line in lines(check_delegates, delegate("delegate: {name: d}")) if line.startswith("MD0030")]
    assert "default/d to default/d" in own


def test_a_rule_that_contradicts() -> None:
    found = lines(
        check_delegates,
        root("match: [{uri: {prefix: /a}}], delegate: {name: d}"),
        delegate(f"match: [{{uri: {{prefix: /a/b}}}}], {ROUTE}", f"match: [{{uri: {{prefix: /c}}}}], {ROUTE}"),
    )
    assert [line[:6] for line in found] == ["MD0031"]
    assert "rule 1 matches requests that the delegating rule of default/root does not match" in found[0]


def test_named_by_nobody() -> None:
    [line] = lines(check_delegates, root(ROUTE), delegate())
    assert line.startswith("MD0032 8:18 this VirtualService has no hosts and is not used as a delegate")


def test_check_delegates_with_an_unreadable_document() -> None:
    assert_needs_all("VirtualService", check_delegates, delegate())
