"""JSON of an API server means what the same object means in a file."""

from __future__ import annotations

import json
from pathlib import Path

import attrs
import pytest

from meshd.config.kinds.problems import Level
from meshd.config.yaml.loader import Loaded, Loader, ObjectLoader
from meshd.config.yaml.parser import Limits, parse

EXAMPLES = sorted((Path(__file__).parents[3] / "examples").rglob("*.yaml"))
PLACE = "kubernetes://default/VirtualService/reviews"


def plain(loaded: Loaded) -> object:
    """All but the places."""
    document = loaded.document
    return (
        loaded.key,
        None if document is None else (document.resource, document.labels, document.annotations, document.status),
        [attrs.astuple(problem) for problem in loaded.problems],
    )


@pytest.mark.parametrize("file", EXAMPLES, ids=lambda file: file.name)
def test_it_is_what_a_file_says(file: Path) -> None:
    text = file.read_text(encoding="utf-8")
    values = [json.dumps(tree.value) for tree in parse(text).trees]
    if '"kind": "MeshTest"' in "".join(values):
        pytest.skip("cases, and no objects")
    loader = ObjectLoader()
    found = [each for value in values for each in loader.load(value, PLACE)]
    assert [plain(each) for each in found] == [plain(each) for each in Loader().load(text, str(file))]
    assert {str(each.origin) for each in found} <= {PLACE}


def test_mistakes_name_the_field_and_no_line() -> None:
    value = {
        "apiVersion": "networking.istio.io/v1",
        "kind": "VirtualService",
        "metadata": {"name": "reviews"},
        "spec": {"hosts": ["reviews"], "htp": []},
    }
    (loaded,) = ObjectLoader().load(json.dumps(value), PLACE)
    assert loaded.document is None
    (problem,) = loaded.problems
    assert problem.path == ("spec", "htp")
    assert str(loaded.origin_of(problem)) == PLACE


def test_the_settings_of_a_mesh_are_read() -> None:
    data = {"mesh": "trustDomain: example.org\nrootNamespace: 7\n"}
    value = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "istio", "namespace": "istio-system"}}
    (loaded,) = ObjectLoader().load(json.dumps(value | {"data": data}), PLACE)
    wrong = [problem.path for problem in loaded.problems if problem.level is Level.ERROR]
    assert wrong == [("data", "mesh", "rootNamespace")]
    data["mesh"] = "trustDomain: example.org\n"
    (loaded,) = ObjectLoader().load(json.dumps(value | {"data": data}), PLACE)
    assert loaded.document is not None
    assert loaded.document.resource.mesh.trustDomain == "example.org"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("{", "is not valid JSON"),
        ("[" * 70 + "]" * 70, "more than 64 levels"),
        ("[" * 100_000 + "]" * 100_000, "more than 64 levels"),
        ('"' + "x" * 2000 + '"', "but the limit is 1000"),
    ],
)
def test_what_cannot_be_an_object(text: str, words: str) -> None:
    limits = Limits(max_bytes=1000) if "x" in text else Limits()
    (loaded,) = ObjectLoader(limits).load(text, PLACE)
    assert words in loaded.problems[0].message
    assert loaded.document is None
