"""After any sequence of changes, the findings are those of a new analysis."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from random import Random

import pytest
import yaml

from meshd.analysis.analyzers.groups import document_order
from meshd.analysis.analyzers.incremental import IncrementalAnalysis
from meshd.config.model.mesh import MeshBuilder
from meshd.incremental import persistent
from meshd.incremental.persistent import SortedMap
from tests.support.builders.analysis import fresh_findings
from tests.support.builders.corpus import corpus_path
from tests.support.builders.documents import accepted_documents
from tests.support.builders.large_mesh import service_text
from tests.support.builders.random_mesh import RandomMesh
from tests.support.builders.resources import resource
from tests.support.counting import calls
from tests.support.seeds import more_seeds


def check_changes(changes):
    """Each document is added, or removed if it is there. Returns the codes that were found."""
    analysis, present, codes = IncrementalAnalysis(), {}, set()
    for document, is_removed in changes:
        if present.pop(document.key, None) is None or not is_removed:
            present[document.key] = document
        found = analysis.update(tuple(present.values()))
        assert found == fresh_findings(present.values())
        codes.update(each.code for each in found)
    return codes


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(3), *more_seeds()])
def test_random_changes(seed):
    world = RandomMesh(seed)
    values = (world.random.choice((world.usual, world.unusual, world.unusual))() for _ in range(120))
    loaded = (
        each
        for number, value in enumerate(values)
        for each in accepted_documents(yaml.safe_dump(value), f"{number}.yaml")
    )
    assert len(check_changes((each, world.random.random() < 0.6) for each in loaded)) >= 8


@pytest.mark.corpus
@pytest.mark.slow
@pytest.mark.long
def test_the_examples_of_istio_in_any_order():
    random, codes = Random(0), set()
    for file in sorted(corpus_path("istio/pkg/config/analysis").rglob("*.yaml")):
        documents = accepted_documents(file.read_bytes(), file.name)
        codes |= check_changes((each, True) for _ in range(2) for each in random.sample(documents, len(documents)))
    assert len(codes) > 30


def test_a_file_with_certificates_is_read_again_after_each_change():
    rule = resource(
        "DestinationRule", "a", "{host: a.example, trafficPolicy: {tls: {mode: SIMPLE, caCertificates: /ca.pem}}}"
    )
    paths, documents = [], accepted_documents(rule, "a.yaml")
    analysis = IncrementalAnalysis(lambda path: paths.append(path) or "")
    for changed in (documents, [*documents, *accepted_documents(service_text(9, []), "b.yaml")]):
        analysis.update(tuple(changed), datetime(2026, 1, 1, tzinfo=UTC))
    assert paths == ["/ca.pem", "/ca.pem"]


@pytest.mark.slow
def test_the_work_for_a_change_does_not_grow_with_the_mesh(monkeypatch):
    monkeypatch.setattr(persistent, "CHUNK_SIZE", 4)

    def counts(services):
        analysis, builder, present = IncrementalAnalysis(), MeshBuilder(), SortedMap()
        everything = "---".join(service_text(number, []) for number in range(10, 10 + services))
        for text in (
            everything,
            service_text(10, []).replace("10s", "9s"),
            service_text(9, []),
            service_text(9, [], 1),
        ):
            present = present.updated({document_order(each): each for each in accepted_documents(text, "a.yaml")})
            mesh = builder.build(present.values())
            yield calls(partial(analysis.update, present.values(), None, mesh))

    for small, large in list(zip(counts(10), counts(100), strict=True))[1:]:
        assert large < 1.3 * small
