"""What other tools keep in YAML is told from objects with a mistake in them."""

from __future__ import annotations

import pytest

from meshd.config.yaml.loader import Loader


def said(text: str) -> list[str]:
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
    [found] = said(text)
    assert found.startswith("Error ")
    assert message in found


@pytest.mark.parametrize("head", ["", "apiVersion: kustomize.config.k8s.io/v1beta1\nkind: Kustomization\n"])
def test_a_kustomization_that_changes_its_files(head: str) -> None:
    [found] = said(f"{head}resources: [a.yaml]\nnamespace: shop\npatches: [{{path: b.yaml}}]\n")
    assert found.startswith("Warning meshd reads the files without the changes of this kustomization (namesp")
    assert "`kustomize build`" in found
