"""A store that has its say is asked first, and what it objects to is not written."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import attrs
import pytest

from meshd.config.documents.source import Entry, read_entries
from meshd.config.documents.version import object_digests, version_of
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Key
from meshd.config.yaml.loader import Loader
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.requests import Refusal
from meshd.control.sources.files import inline
from meshd.control.store.apply import (
    ApplyOptions,
    ChangeDependencies,
    ChangeOptions,
    ChangeRefused,
    ConfigurationChanger,
    DryRunResult,
)
from meshd.control.store.changes import Change, ConfigurationHistory
from meshd.control.store.history import History, VersionHistory
from meshd.control.store.layout import Layout
from meshd.control.store.plan import (
    ChangeNotPossible,
    NotWritable,
    OutdatedChange,
    Plan,
    StoreContent,
    StoreView,
    digest_of,
    place_of,
    plan_texts,
)
from meshd.protocol.messages.operator import SentText
from tests.support.builders.resources import resource

ROUTE = resource("VirtualService", "reviews", "{hosts: [reviews], http: [{directResponse: {status: 200}}]}")


@attrs.define
class FakeKeeper:
    """Objects to what it is told to."""

    refused: tuple[Finding, ...] = ()
    found: tuple[Finding, ...] = ()
    full: bool = False
    read: list[Key] = attrs.field(factory=list)
    written: list[ApplyOptions] = attrs.field(factory=list)

    def read_text(self, _name: str) -> bytes | None:
        return None

    def keys_of(self, names: Iterable[str]) -> tuple[Key, ...]:
        return tuple(names)

    async def present(self, keys: Iterable[Key]) -> StoreView:
        self.read += keys
        return StoreView(StoreContent(), str, str, lambda _name: None)

    async def validate(self, plan: Plan, way: ApplyOptions) -> DryRunResult:
        async def write() -> None:
            if self.full:
                raise NotWritable("it is full")
            self.written.append(way)

        return DryRunResult(plan, write, self.refused, self.found)


def changer_for(store: FakeKeeper, directory: Path, audit: list[str]) -> ConfigurationChanger:
    deps = ChangeDependencies(
        writable=None,
        content=StoreContent,
        layout=None,
        documents=lambda: (),
        analyze=lambda _before, _after: (),
        refresh=lambda: None,
        settled=lambda: True,
        record=lambda event, **_: audit.append(event),
        work=inline,
        validating=store,
        warn=AsyncMock(return_value=()),
        source_problem=str,
        without_certificate=Level.ERROR,
        catch_up=AsyncMock(),
        rescan=lambda: None,
        accept_loss=AsyncMock(),
        pending=lambda: None,
        drop=lambda _keys: None,
        **dict.fromkeys(("registered", "errors", "definitions", "kept", "notes"), tuple),
    )
    history = VersionHistory(History(directory), inline, lambda: 0.0, lambda *_: None)
    history.recorded = ConfigurationHistory(changes=(Change("1", 0.0),))
    return ConfigurationChanger(deps, history)


async def apply(store: FakeKeeper, directory: Path, role: Role = Role.EDITOR, **options: Any) -> list[str]:
    """Apply the route; returns what the audit log has of it."""
    audit: list[str] = []
    who = ChangeOptions(Operator("anna", role), "apply", **options)
    try:
        await changer_for(store, directory, audit).apply([SentText("sent.yaml", ROUTE)], "default", who)
    except NotWritable:
        audit.append("refused")
    return audit


async def test_what_it_does_not_take_is_not_written(tmp_path: Path) -> None:
    wrong = (Finding("MD0130", Level.ERROR, "no"),)
    for store, code in ((FakeKeeper(refused=wrong), "unusable"), (FakeKeeper(found=wrong), "refused")):
        with pytest.raises(ChangeRefused) as raised:
            await apply(store, tmp_path)
        assert (raised.value.code, raised.value.findings, store.written) == (code, wrong, [])
    # On what it merely warns of one can insist, and on nothing else.
    store = FakeKeeper(found=wrong)
    assert await apply(store, tmp_path, force=True) == ["configuration_changed"]
    assert store.written == [ApplyOptions(force=True)]
    with pytest.raises(ChangeRefused):
        await apply(FakeKeeper(refused=wrong), tmp_path, force=True)


async def test_a_rehearsal_is_all_that_a_dry_run_is(tmp_path: Path) -> None:
    store = FakeKeeper(found=(Finding("MD0130", Level.ERROR, "no"),))
    assert (await apply(store, tmp_path, dry_run=True), store.written) == ([], [])


async def test_the_audit_log_says_what_was_not_done(tmp_path: Path) -> None:
    content = await apply(FakeKeeper(full=True), tmp_path)
    assert content == ["configuration_changed", "configuration_not_changed", "refused"]


async def test_the_request_of_a_viewer_does_not_reach_the_validation_of_the_store(tmp_path: Path) -> None:
    await apply(store := FakeKeeper(), tmp_path, Role.VIEWER)
    assert store.written == [ApplyOptions(skip_validation=True)]


async def test_a_restore_and_changes_that_write_nothing(tmp_path: Path, autojump_clock) -> None:
    changer, options = changer_for(store := FakeKeeper(), tmp_path, []), ChangeOptions(Operator("a", Role.EDITOR), "")
    await changer.restore({"a": ROUTE.encode()} | changer.texts_after(0), options)
    await changer.apply([SentText("found.yaml", "a: b", named=False)], "default", options)
    with pytest.raises(ChangeRefused):
        await changer.apply([SentText("named.yaml", "a: b", named=True)], "default", options)
    changer.history.recorded = ConfigurationHistory()
    with pytest.raises(Refusal, match="has not read its store"):
        await changer.restore({"b": ROUTE.encode()}, options)
    assert (store.read, store.written) == (["a"], [ApplyOptions(whole=True)])


@pytest.mark.parametrize(
    ("change", "is_writable", "is_checked"),
    [({"by": "anna"}, True, True), ({"files": ("a",)}, True, True), ({}, True, False), ({"by": "anna"}, False, False)],
)
async def test_a_rollback_must_reach_its_version_unless_another_source_has_changed(
    tmp_path, monkeypatch, change, is_writable, is_checked
):
    changer = changer_for(FakeKeeper(), tmp_path, [])
    changer.deps = attrs.evolve(
        changer.deps, writable=object() if is_writable else None, content=lambda: StoreContent((), {"copy": "1"})
    )
    changes = Change("3", 0.0, **change), Change("2", 0.0, by="bob", texts={"a": ("", "1")}), Change("1", 0.0)
    changer.history.recorded = ConfigurationHistory(changes=changes)
    monkeypatch.setattr(ConfigurationChanger, "restore", restore := AsyncMock())
    options = ChangeOptions(Operator("anna", Role.EDITOR), "rollback")
    await changer.rollback(0, options)
    with pytest.raises(ChangeNotPossible):
        await changer.rollback(1, options)
    await changer.rollback(2, options)
    texts, options = restore.call_args.args
    assert (options.version == "1", "copy" in texts) == (is_checked, is_writable)


OPTIONS = ChangeOptions(Operator("anna", Role.EDITOR), "apply")


def document_of(name, file):
    (entry,) = read_entries(Loader(), ROUTE.replace("reviews", name), file)
    return entry.document


def changer_of_files(directory, **dependencies):
    """Its files are in /store, and cannot be read."""
    changer = changer_for(FakeKeeper(), directory, [])
    defaults = {"writable": FakeKeeper(), "validating": None, "layout": Layout(Path("/store"))}
    changer.deps = attrs.evolve(changer.deps, **defaults | dependencies)
    return changer


@pytest.mark.parametrize("whole", [False, True])
async def test_a_plan_knows_where_each_resource_comes_from(tmp_path, whole):
    written, overridden = document_of("a", "/store/a.yaml"), document_of("a", "/store/b.yaml")
    registered = attrs.evolve(document_of("b", "a sidecar"), marks=None)
    content = StoreContent((Entry(written.key, written),))
    documents = written, registered, attrs.evolve(written, derived=True)
    changer = changer_of_files(
        tmp_path, documents=lambda: documents, definitions=lambda: (overridden,), content=lambda: content
    )
    present = await changer._present([] if whole else [written.key, registered.key], whole=whole)
    assert (len(present.content.entries), len(present.in_force["a.yaml"])) == (1, 1)
    assert present.last_valid.keys() == {"a.yaml", "b.yaml"}
    assert [bool(present.registered(each.key)) for each in (written, registered)] == [False, True]


async def test_a_deletion_is_known_from_its_resource_or_from_its_text(tmp_path):
    a, b, c = keys = [document_of(each, "").key for each in "abc"]
    changer = changer_of_files(tmp_path)
    texts = {place_of(b): ("1", ""), place_of(c): ("", "1")}
    change = Change("1", 0.0, objects=(("deleted", str(a)), ("created", str(c))), texts=texts)
    changer.history.recorded = ConfigurationHistory(changes=(change,))
    present = await changer._present(keys, whole=False)
    assert [present.was_deleted(each) for each in keys] == [True, True, False]


async def test_a_change_reads_the_latest_edits_and_needs_its_version_and_a_writable_store(tmp_path, monkeypatch):
    monkeypatch.setattr(ConfigurationChanger, "read_edits", read_edits := AsyncMock())
    changer = changer_of_files(tmp_path, writable=None)
    for since, message in (("2", "the current version is 1"), ("1", "is read-only")):
        with pytest.raises(OutdatedChange if since == "2" else ChangeNotPossible, match=message):
            await changer.apply([SentText("sent.yaml", ROUTE)], "default", attrs.evolve(OPTIONS, since=since))
    assert read_edits.await_count == 2


async def test_an_invalid_resource_is_not_written(tmp_path):
    with pytest.raises(ChangeRefused):
        await changer_of_files(tmp_path).restore({"a.yaml": ROUTE.replace("200", "1").encode()}, OPTIONS)


async def test_a_rollback_must_result_in_its_version_unless_it_is_forced(tmp_path):
    # The second resource is unchanged, and another source overrides it.
    same = ROUTE.replace("reviews", "same").encode()
    content = StoreContent(read_entries(Loader(), same, "same.yaml"))
    present = StoreView(content, str, str, {"same.yaml": same}.get)
    plan = plan_texts({"a.yaml": ROUTE.encode(), "same.yaml": same}, present)
    verify = partial(changer_of_files(tmp_path)._verify, plan, present)
    version = version_of(object_digests([document_of("reviews", "a.yaml")]))
    assert (
        verify(attrs.evolve(OPTIONS, version=version)) == verify(attrs.evolve(OPTIONS, version="2", force=True)) == ()
    )
    with pytest.raises(ChangeNotPossible):
        verify(attrs.evolve(OPTIONS, version="2"))


async def test_only_a_change_of_resources_is_analyzed(tmp_path):
    changer = changer_for(FakeKeeper(), tmp_path, audit := [])
    changer.deps = attrs.evolve(changer.deps, analyze=lambda *_: (Finding("MD0130", Level.ERROR, "no"),))
    with pytest.raises(ChangeRefused):
        await changer.apply([SentText("sent.yaml", ROUTE)], "default", OPTIONS)
    result = await changer.apply([], "default", OPTIONS)
    assert (result.findings, result.previous, audit) == ((), "", [])


async def test_a_kept_resource_is_dropped_although_no_text_changes(tmp_path, autojump_clock):
    kept, changer = document_of("a", "a.yaml"), changer_for(FakeKeeper(), tmp_path, [])
    changer.deps = attrs.evolve(
        changer.deps, documents=lambda: (kept,), kept=lambda: [(kept.key, "a.yaml")], drop=Mock()
    )
    await changer.delete([kept.key], OPTIONS)
    changer.deps.drop.assert_called_once_with({kept.key})


@pytest.mark.parametrize(("whole", "before"), [(False, {"a": "1"}), (True, {"a": "1", "b": "2"})])
async def test_a_change_is_announced_with_the_texts_that_it_replaces(tmp_path, monkeypatch, whole, before):
    monkeypatch.setattr(History, "announce", announce := Mock())
    result = DryRunResult(Plan((), {"a": b"new"}, {"a": "1", "b": "2"}), AsyncMock())
    await changer_of_files(tmp_path)._write_texts(result, attrs.evolve(OPTIONS, whole=whole))
    (announced,) = announce.call_args.args
    assert (announced.by, announced.texts, announced.before) == ("anna", {"a": digest_of(b"new")}, before)
