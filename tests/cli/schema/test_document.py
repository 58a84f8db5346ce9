"""The JSON Schema accepts what meshd accepts, and finds the usual mistakes."""

from __future__ import annotations

import json
from functools import cache

import pytest
import yaml
from jsonschema import Draft7Validator

from meshd.cli.schema.document import schema_text
from meshd.config.documents.source import read_entries
from meshd.config.documents.starter import starter_files
from meshd.config.kinds.problems import Level
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.parser import parse
from tests.support.builders.corpus import corpus_path
from tests.support.system.pages import USER_PAGES, yaml_blocks
from tests.support.system.paths import EXAMPLES

pytestmark = pytest.mark.slow


@cache
def validator():
    return Draft7Validator(json.loads(schema_text()))


def problems_of(value):
    return [f"{error.json_path}: {error.message[:200]}" for error in validator().iter_errors(value)]


def assert_accepts_valid_documents(texts):
    loader, wrong = Loader(without_certificate=None), []
    values = {json.dumps(tree.value): tree.value for text in texts for tree in parse(text).trees}
    assert len(values) > 100
    for text, value in values.items():
        if problems := problems_of(value):
            findings = [each for entry in read_entries(loader, text, "a.json") for each in entry.findings]
            wrong += [] if any(each.level is Level.ERROR for each in findings) else [(text[:120], problems)]
    assert wrong == []


def test_it_accepts_the_examples_and_the_manual():
    blocks = [block.text for page in USER_PAGES for block in yaml_blocks(page)]
    assert_accepts_valid_documents([*blocks, *(file.read_bytes() for file in EXAMPLES.rglob("*.yaml"))])


@pytest.mark.corpus
@pytest.mark.long
def test_it_accepts_the_corpus():
    directories = map(corpus_path, ("istio", "istio-1.4.0", "gateway-api/conformance"))
    assert_accepts_valid_documents(file.read_bytes() for each in directories for file in each.rglob("*.yaml"))


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ("servers:", "severs:"),
        ("number: 8000", "number: many"),
        ("mode: STRICT", "mode: strict"),
        ("kind: VirtualService", "kind: VirtualServise"),
        ("kind: VirtualService", ""),
        ("security.istio.io/v1", "security.istio.io/v9"),
        ("name: default, ", ""),
        ("namespace:", "namespase:"),
        ("  mtls:", "mtls:"),
        ("  - route:", "  - timeout: soon\n    route:"),
        ("status: 200", "statsu: 200"),
    ],
)
def test_it_finds_mistakes(right, wrong):
    text = "---\n".join(starter_files().values())
    assert not any(map(problems_of, yaml.safe_load_all(text)))
    items = list(yaml.safe_load_all(text.replace(right, wrong)))
    assert problems_of({"apiVersion": "v1", "kind": "List", "items": items})
