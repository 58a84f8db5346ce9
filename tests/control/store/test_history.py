"""What the configuration was can be told, and had again."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest

from meshd.config.documents.version import version_of
from meshd.control.sources.kubernetes.conversion import mark_unknown_content
from meshd.control.store import changes as rules
from meshd.control.store import history as module
from meshd.control.store.changes import (
    UNKNOWN,
    AnnouncedChange,
    Change,
    ConfigurationHistory,
    extend_history,
    without_oldest,
)
from meshd.control.store.history import History
from meshd.control.store.plan import digest_of
from tests.support.fakes.disk import disk_full

ROUTE, SERVICE = "networking.istio.io/VirtualService/default/reviews", "/Service/default/reviews"

PLACE = "kubernetes://default/VirtualService/reviews"


class Life:
    """A store that changes, and its history."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.history = History(directory)
        self.now = 1000.0

    def put(self, marks: dict[str, str], **texts: bytes) -> ConfigurationHistory:
        self.now += 1
        digests = {name: digest_of(text) for name, text in texts.items()}
        self.history.keep_texts(digests, {digest_of(text): text for text in texts.values()})
        return self.history.record(marks, digests, self.now)


@pytest.fixture
def life(tmp_path: Path) -> Life:
    return Life(tmp_path / "history")


def test_every_change_says_what_changed_and_which_files(life: Life) -> None:
    life.put({SERVICE: "1"}, a=b"a")
    past = life.put({SERVICE: "2", ROUTE: "1"}, a=b"A", b=b"b")
    newest, first = past.changes
    assert (first.how, first.count, first.objects) == ("first seen", 1, ())
    assert (newest.by, newest.files, newest.time) == ("", ("a", "b"), 1002.0)
    assert newest.objects == (
        ("configured", "Service default/reviews"),
        ("created", "VirtualService default/reviews"),
    )
    assert newest.version == past.version == version_of({ROUTE: "1", SERVICE: "2"})


def test_objects_of_a_cluster_are_no_edited_files(tmp_path: Path) -> None:
    history = History(tmp_path, "kubernetes")
    for number, digests in enumerate(({}, {PLACE: "a"}, {PLACE: "b"})):
        history.announce(AnnouncedChange("anna", "apply", {PLACE: "b"}))
        past = history.record({ROUTE: str(number)}, digests, 0.0)
    newest, before, _ = past.changes
    assert (newest.by, newest.how, newest.files, newest.texts) == ("anna", "apply", (), {PLACE: ("a", "b")})
    assert (before.by, before.how, before.files) == ("", "kubernetes", ())
    history.authors = lambda names: f"who wrote {len([*names])}"
    assert history.record({ROUTE: "3"}, {PLACE: "c"}, 0.0).changes[0].how == "who wrote 1"


def test_a_clusters_history_without_texts_leads_nowhere_wrong() -> None:
    """As releases wrote it that did not remember what objects said."""
    changes = (Change("b", 2.0, how="kubernetes", count=1), Change("a", 1.0, how="first seen"))
    old = mark_unknown_content(ConfigurationHistory({ROUTE: "1", SERVICE: "1"}, {}, changes, "1"))
    assert mark_unknown_content(old) == old
    assert old.digests == {PLACE: UNKNOWN}
    past = extend_history(
        old, {ROUTE: "2"}, {PLACE: "b"}, AnnouncedChange(), now=3.0, release="1", default_author="kubernetes"
    )
    assert past.texts_after(1) == {PLACE: UNKNOWN}, "not that it was not there"
    assert UNKNOWN in past.texts_after(2).values()
    assert mark_unknown_content(ConfigurationHistory()) == ConfigurationHistory()
    same = attrs.evolve(old, changes=(attrs.evolve(old.changes[0], version=version_of(old.marks)),))
    known = extend_history(same, same.marks, {PLACE: "a"}, AnnouncedChange(), now=3.0, release="1")
    assert known.digests == {PLACE: "a"}


def test_an_operator_is_named_for_what_he_did_and_for_nothing_else(life: Life) -> None:
    life.put({SERVICE: "1"}, a=b"a", b=b"b")
    life.history.announce(AnnouncedChange("anna", "apply", {"a": digest_of(b"A")}))
    change = life.put({SERVICE: "2"}, a=b"A", b=b"B").changes[0]
    assert (change.by, change.how, change.files) == ("anna", "apply", ("b",))
    life.put({SERVICE: "1"}, a=b"a", b=b"b")
    # Somebody writes by hand what she has once applied.
    change = life.put({SERVICE: "2"}, a=b"A", b=b"b").changes[0]
    assert (change.by, change.files) == ("", ("a",))


def test_it_outlives_the_process_and_sees_what_happened_meanwhile(life: Life) -> None:
    before = life.put({SERVICE: "1"}, a=b"a")
    again = Life(life.directory)
    assert again.history.recorded == before
    assert again.put({SERVICE: "1"}, a=b"a") is again.history.recorded
    assert len(again.history.recorded.changes) == 1
    past = Life(life.directory).put({}, b=b"nothing")
    assert past.changes[0].objects == (("deleted", "Service default/reviews"),)


def test_texts_of_any_version_can_be_had(life: Life) -> None:
    life.put({SERVICE: "1"}, a=b"one")
    life.put({SERVICE: "2"}, a=b"two", b=b"b")
    past = life.put({SERVICE: "3"}, a=b"three")
    assert past.texts_after(0) == {}
    assert past.texts_after(1) == {"a": digest_of(b"two"), "b": digest_of(b"b")}
    assert past.texts_after(2) == {"a": digest_of(b"one"), "b": ""}
    assert life.history.text(digest_of(b"one")) == b"one"
    assert past.find(version_of({SERVICE: "1"})[:5]) == 2
    assert past.find("zzz") is None
    assert past.find("") is None


def test_it_is_bounded(life: Life, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "MAX_CHANGES", 5)
    for number in range(10):
        past = life.put({SERVICE: str(number)}, a=str(number).encode())
    assert [change.time for change in past.changes] == [1010.0, 1009.0, 1008.0, 1007.0, 1006.0]
    assert len(list((life.directory / "texts").iterdir())) == 6
    # Large texts go sooner; the last change is always told.
    monkeypatch.setattr(module, "MAX_HISTORY_SIZE", 5_000)
    for number in range(5):
        past = life.put({SERVICE: f"large {number}"}, a=str(number).encode() * 2_000)
    assert len(past.changes) == 2
    sizes = {digest_of(b"a"): 10**9}
    change = attrs.evolve(past.changes[0], texts={"a": (digest_of(b"a"), "")})
    assert len(without_oldest(ConfigurationHistory(changes=(change, change)), sizes, 10).changes) == 1


def test_the_history_continues_when_its_index_is_readable_again(life: Life) -> None:
    life.put({SERVICE: "1"}, a=b"a")
    index = life.directory / "index.json"
    intact = index.read_bytes()
    index.write_text('{"changes": 1}')
    restarted = Life(life.directory)
    restarted.put({SERVICE: "2"}, a=b"b")
    assert index.read_text() == '{"changes": 1}'
    assert b"a" in [path.read_bytes() for path in life.directory.glob("texts/*")]
    index.write_bytes(intact)
    restarted.put({SERVICE: "3"}, a=b"c")
    assert restarted.history.recorded.changes[-1].version == life.history.recorded.changes[0].version


def test_a_disk_that_takes_nothing_costs_only_the_history(
    life: Life, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:

    monkeypatch.setattr(module.files, "write", disk_full)
    monkeypatch.setattr(module.files, "write_all", disk_full)
    life.put({SERVICE: "1"}, a=b"a")
    assert life.put({SERVICE: "2"}, a=b"b").version == version_of({SERVICE: "2"})
    assert caplog.text.count("the history of the configuration cannot be written") == 1


def test_what_changes_without_a_text_has_a_reason() -> None:
    first = extend_history(ConfigurationHistory(), {SERVICE: "1"}, {"a": "x"}, AnnouncedChange(), now=1, release="1")
    for release, elsewhere, how in (("2", "", "meshd 2"), ("1", "kubernetes", "kubernetes")):
        after = extend_history(
            first, {SERVICE: "2"}, {"a": "x"}, AnnouncedChange(), now=2, release=release, default_author=elsewhere
        )
        assert (after.changes[0].how, after.changes[0].files) == (how, ())


def test_a_large_index_is_written_at_intervals(life: Life, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "pause_after_move", lambda _: 10.0)
    for number in range(3):
        past = life.put({SERVICE: str(number)}, a=b"%d" % number)
    assert (len(past.changes), len(History(life.directory).recorded.changes)) == (3, 1)
    life.history.flush()
    assert History(life.directory).recorded == past
    life.history.announce(AnnouncedChange("anna", "apply", {"a": digest_of(b"new")}))
    assert life.put({SERVICE: "new"}, a=b"new") == History(life.directory).recorded


@pytest.mark.parametrize(
    ("latest", "is_rollback"),
    [
        (Change("3", 0.0, "anna", "rollback by the guard of 2", texts={"a": ("bad", "good")}), True),
        (Change("3", 0.0, "anna", "apply", texts={"a": ("bad", "good")}), False),
        (Change("3", 0.0, files=("a",), texts={"a": ("bad", "good")}), False),
        (Change("3", 0.0, how="kubernetes", texts={"a": ("bad", "good")}), True),
        (Change("3", 0.0, how="kubernetes", texts={"a": ("bad", "good"), "b": ("", "new")}), False),
        (Change("3", 0.0, how="kubernetes"), False),
    ],
)
def test_a_rollback_is_known_from_its_author_or_in_a_cluster_from_its_content(latest, is_rollback) -> None:
    history = ConfigurationHistory(changes=(latest, Change("2", 0.0, texts={"a": ("good", "bad")})))
    assert history.ends_with_rollback == is_rollback
