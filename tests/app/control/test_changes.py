"""The analysis after moved endpoints."""

from __future__ import annotations

from functools import partial

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.analysis.analyzers.incremental import IncrementalAnalysis
from meshd.app.control.changes import BackgroundAnalysis, findings_of_change, only_new_addresses
from meshd.config.documents import version
from meshd.config.documents.merge import MergeResult
from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import Service, ServicePort
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.sources.files import inline
from tests.support.builders.documents import LOADER, documents_by_key
from tests.support.builders.large_mesh import service_text
from tests.support.builders.random_mesh import FILES, RandomMesh
from tests.support.counting import calls

SERVICE = Document.of(Service(ports=(ServicePort(80),), selector=Map({"app": "a"})), "a")
ONE, TWO = (Document.of(WorkloadEntry(address=f"10.0.0.{at}", labels=Map({"app": "a"})), f"a{at}") for at in (1, 2))


def changed(document: Document, **fields: object) -> Document:
    return attrs.evolve(document, resource=attrs.evolve(document.resource, **fields))


def test_only_an_unused_address_needs_no_analysis() -> None:
    mesh = Mesh.of((SERVICE, ONE, TWO))
    assert only_new_addresses([ONE], [changed(ONE, address="10.0.0.9")], mesh)
    for fields in ({"address": "10.0.0.2"}, {"address": "a.example"}, {"address": "10.0.0.9", "labels": Map()}):
        assert not only_new_addresses([ONE], [changed(ONE, **fields)], mesh)
    assert not only_new_addresses([ONE], [], mesh)
    assert not only_new_addresses([], [ONE], mesh)
    assert not only_new_addresses([SERVICE], [changed(SERVICE, clusterIP="10.0.0.9")], mesh)


@pytest.mark.slow
def test_no_analyzer_reads_the_address_of_an_endpoint() -> None:
    checked = 0
    for seed in range(4):
        world = RandomMesh(seed)
        for _ in range(40):
            world.change()
        loaded = (each.document for file in FILES for each in LOADER.load(world.text(file), file))
        before = tuple({each.key: each for each in loaded if each is not None}.values())
        for old in [each for each in before if each.kind == "WorkloadEntry"][:2]:
            new = changed(old, address="127.0.0.9")
            assert only_new_addresses([old], [new], Mesh.of(before))
            after = tuple(new if each is old else each for each in before)
            found = findings_of_change(IncrementalAnalysis().plan(before, after), before, after)
            assert not [each for each in found if each.resource != str(new.key)]
            checked += 1
    assert checked


async def slow(function):
    await trio.sleep(0.5)
    return function()


def start_analysis(nursery, monkeypatch, work, seconds_per_document):
    monkeypatch.setattr(version, "FEW_DOCUMENTS", 0)
    monkeypatch.setattr(version, "SECONDS_PER_DOCUMENT", seconds_per_document)
    analysis = BackgroundAnalysis(lambda: 0.0, lambda: None)
    nursery.start_soon(analysis.run, work, lambda _: True, lambda: 0.0)
    return analysis


async def test_moves_are_analyzed_at_once(nursery, autojump_clock, monkeypatch):
    analysis = start_analysis(nursery, monkeypatch, inline, 10)
    for number, each in enumerate((ONE, TWO, ONE, TWO)):
        analysis.update(MergeResult((SERVICE, each)), moved=number > 0)
        await trio.sleep(0.001)
        assert not analysis.notes(is_urgent=False)


async def test_after_a_slow_analysis_moves_wait_and_other_changes_do_not(
    nursery: trio.Nursery, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    analysis = start_analysis(nursery, monkeypatch, slow, 10)

    async def is_analyzed(*documents: Document, moved: bool) -> bool:
        analysis.update(MergeResult(documents), moved=moved)
        await trio.sleep(15)
        return not analysis.notes(is_urgent=False)

    assert await is_analyzed(SERVICE, TWO, moved=False)
    assert await is_analyzed(SERVICE, ONE, moved=True)
    # Further moves do not postpone the analysis that the first one has scheduled.
    assert [await is_analyzed(SERVICE, each, moved=True) for each in (TWO, ONE, TWO, ONE)] == [
        False,
        False,
        True,
        False,
    ]
    assert await is_analyzed(ONE, moved=False)


async def test_old_findings_say_so_until_somebody_waits_for_new_ones(nursery, autojump_clock, monkeypatch):
    analysis = start_analysis(nursery, monkeypatch, slow, 100)
    for each in (TWO, ONE):
        analysis.update(MergeResult((SERVICE, each)), moved=each is ONE)
        await trio.sleep(100)
    assert analysis.notes(is_urgent=False) == ()

    documents = (SERVICE, TWO)
    analysis.update(MergeResult(documents), moved=True)
    await trio.sleep(7)
    (note,) = analysis.notes(is_urgent=False)
    assert "the changes of the last 7 s are not analyzed yet" in note.message
    with trio.fail_after(1):
        await analysis.catch_up()
        assert analysis.notes(is_urgent=False) == ()
        analysis.update(MergeResult(documents), moved=True)
        await analysis.catch_up()


@pytest.mark.slow
def test_a_plan_is_checked_without_an_analysis_of_the_whole_mesh():
    def counts(services):
        text = "---".join(service_text(number, []) for number in range(10, 10 + services))
        before, analysis = tuple(documents_by_key(text).values()), BackgroundAnalysis(lambda: 0.0, lambda: None)
        edits = (documents_by_key(service_text(number, []).replace("subset: v1", "subset: v2")) for number in (10, 11))
        first, second = (tuple(edit.get(each.key, each) for each in before) for edit in edits)
        assert len(analysis.check_plan(before, first)) == 1
        # The first plan was not applied.
        work = calls(partial(analysis.check_plan, before, second), builtin=False)
        assert analysis.check_plan(before, second) == findings_of_change(
            IncrementalAnalysis().plan(before, second), before, second
        )
        return work

    assert counts(50) < 1.5 * counts(5)
