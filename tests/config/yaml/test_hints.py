"""Hints for characters that look like others, and for files of other tools."""

from __future__ import annotations

import pytest

from meshd.config.yaml.loader import Loader
from meshd.config.yaml.parser import parse

RULE = """apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: a
  annotations: {{note: "“quoted” "}}
spec:
  hosts: [a]
  http:
  - match:
    - headers:
        user: {{exact: {exact}}}
    route:
    - destination: {{host: a}}
"""


def problem_lines(exact: str) -> list[str]:
    [loaded] = Loader().load(RULE.format(exact=exact), "f.yaml")
    assert loaded.document is not None, loaded.problems
    assert all(loaded.origin_of(problem).line == 11 for problem in loaded.problems)
    return [f"{problem.level} {problem.message}" for problem in loaded.problems]


@pytest.mark.parametrize("exact", ["jason", "Größe", "'größer als'", "'10\u00a0€'", "'{{name}}'", "“a” oder “b”"])
def test_what_may_be_meant(exact: str) -> None:
    assert problem_lines(exact) == []


@pytest.mark.parametrize(
    ("exact", "found"),
    [
        ("“jason”", "this text contains typographic quotes"),
        ("„jason“", "this text contains typographic quotes"),
        ("jason\u00a0", "a no-break space (U+00A0)"),
        ("'\u200bjason'", "a zero-width space (U+200B)"),
        ("'{{ .Values.user }}'", "looks like an unrendered template"),
        ("'x-{{ include `a` . }}'", "looks like an unrendered template"),
    ],
)
def test_what_nobody_means(exact: str, found: str) -> None:
    [message] = problem_lines(exact)
    assert message.startswith("Warning ")
    assert found in message


@pytest.mark.parametrize(
    ("change", "remedy"),
    [
        (("spec", "\u00a0spec"), "replace the no-break space (U+00A0) with a normal space"),
        (("    route:", "    \u2013 route:"), 'start list items with a normal hyphen "-"'),
    ],
)
def test_keys(change: tuple[str, str], remedy: str) -> None:
    text = RULE.format(exact="jason").replace(*change)
    [loaded] = Loader().load(text, "f.yaml")
    assert any(
        f"this key contains a character that looks like another one; {remedy}" in problem.message
        for problem in loaded.problems
    )


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("a: 1\nb:\u00a02\nc: 3\n", "replace the no-break space (U+00A0) with a normal space"),
        ("a:\n\u2013 b: 1\n  c: 2\n", 'start list items with a normal hyphen "-"'),
        ("a: 1\nb\uff1a 2\nc: 3\n", 'write a normal colon ":" after a key'),
        ("a: [“b: c, d”: e\n", "replace the typographic quotes"),
    ],
)
def test_what_is_no_yaml_for_it(text: str, remedy: str) -> None:
    assert remedy in parse(text).problems[0].hint


def file_problem_lines(text: str) -> list[str]:
    return [f"{problem.level} {problem.message}" for each in Loader().load(text, "f") for problem in each.problems]


@pytest.mark.parametrize(
    "text",
    [
        "apiVersion: v2\nname: shop\nversion: 0.1.0\n",
        "replicaCount: 1\nimage: {repository: nginx}\n",
        "services:\n  web: {image: nginx}\n",
        "on: push\njobs: {}\n",
        "- hosts: all\n  tasks: []\n",
        "- {op: replace, path: /spec/replicas, value: 1}\n",
        "resources: [a.yaml]\n",
        '{"name": "shop", "version": "1.0.0"}',
    ],
)
def test_others_files(text: str) -> None:
    [loaded] = Loader().load(text, "f")
    [problem] = loaded.problems
    assert problem.code == "MD0067"
    assert problem.message.startswith("this is not a mesh object: a ")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("apiVersion: v1\nspec: {}\n", 'the field "kind" is missing'),
        ("apiVersion: v1\n", 'the field "kind" is missing'),
        ("kind: Service\nspec: {}\n", 'the field "apiVersion" is missing'),
        ("apiVersion: v1\nKind: Service\n", 'the field "kind" is missing'),
        ("[{apiVersion: v1, kind: Service}]", 'put its items under "items" of a "kind: List"'),
        ("just words", "expected an object with apiVersion and kind"),
    ],
)
def test_an_object_with_a_mistake(text: str, message: str) -> None:
    [found] = file_problem_lines(text)
    assert found.startswith("Error ")
    assert message in found


@pytest.mark.parametrize("head", ["", "apiVersion: kustomize.config.k8s.io/v1beta1\nkind: Kustomization\n"])
def test_a_kustomization_that_changes_its_files(head: str) -> None:
    [found] = file_problem_lines(f"{head}resources: [a.yaml]\nnamespace: shop\npatches: [{{path: b.yaml}}]\n")
    assert found.startswith("Warning meshd reads the files without the changes of this kustomization (namesp")
    assert "`kustomize build`" in found
