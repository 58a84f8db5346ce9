"""What is in force: last good forms, deletions, and objects defined twice."""

from __future__ import annotations

import attrs

from meshd.config.documents.merge import EffectiveSourceSet, Merged, apply_source_set, combine
from meshd.config.documents.source import Entry, SourceSet
from meshd.config.kinds.fields import Map
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Origin


def document(name: str, host: str = "a", file: str = "f.yaml", line: int = 1) -> Document:
    return Document.of(VirtualService(hosts=(host,)), name, origin=Origin(file, line, 1))


def good(name: str, host: str = "a", file: str = "f.yaml", rank: float = 1.0, line: int = 1) -> Entry:
    made = document(name, host, file, line)
    return Entry(made.key, made, (), rank, file)


def bad(name: str, file: str = "f.yaml") -> Entry:
    finding = Finding("IST0106", Level.ERROR, "broken", f"VirtualService default/{name}", Origin(file, 5, 1))
    return Entry(document(name).key, None, (finding,), 2.0, file)


def rounds(*sets: SourceSet) -> Merged:
    settled = EffectiveSourceSet()
    for each in sets:
        settled = apply_source_set(settled.good, each)
    return combine([settled])


def files(*entries: Entry, unsure: tuple[str, ...] = ()) -> SourceSet:
    return SourceSet("files", entries, (), unsure)


def hosts(merged: Merged) -> dict[str, str]:
    return {each.name: each.resource.hosts[0] for each in merged.documents}


def codes(merged: Merged) -> list[str]:
    return [finding.code for finding in merged.findings]


def test_the_latest_form_is_in_force() -> None:
    assert hosts(rounds(files(good("a", "one")), files(good("a", "two")))) == {"a": "two"}


def test_a_broken_form_never_replaces_a_good_one() -> None:
    merged = rounds(files(good("a", "one"), good("b")), files(bad("a"), good("b", "new")))
    assert hosts(merged) == {"a": "one", "b": "new"}
    assert codes(merged) == ["IST0106", "MD0008"]
    assert str(merged.findings[1]) == (
        "f.yaml:5:1: info MD0008 VirtualService default/a: the last valid version stays in force until you correct this one"
    )


def test_the_last_good_form_survives_many_broken_ones() -> None:
    assert hosts(rounds(files(good("a", "one")), files(bad("a")), files(bad("a")), files(bad("a")))) == {"a": "one"}


def test_broken_from_the_beginning_is_not_there() -> None:
    merged = rounds(files(bad("a")))
    assert merged.documents == ()
    assert codes(merged) == ["IST0106"]


def test_deleted_is_gone() -> None:
    assert hosts(rounds(files(good("a"), good("b")), files(good("b")))) == {"b": "a"}


def test_what_could_not_be_read_is_not_deleted() -> None:
    before = files(good("a", file="d/f.yaml"), good("b", file="d/e/g.yaml"), good("c", file="other.yaml"))
    assert hosts(rounds(before, files(unsure=("d/f.yaml",)))) == {"a": "a"}
    assert hosts(rounds(before, files(unsure=("d/",)))) == {"a": "a", "b": "a"}
    assert hosts(rounds(before, files(unsure=("d",)))) == {}


def test_what_has_no_name_may_be_what_was_there() -> None:
    nameless = Entry(
        None, None, (Finding("MD0004", Level.INFO, "no kind", origin=Origin("f.yaml", 1, 1)),), 2.0, "f.yaml"
    )
    merged = rounds(files(good("a")), files(nameless, unsure=("f.yaml",)))
    assert hosts(merged) == {"a": "a"}
    assert codes(merged) == ["MD0004", "MD0008"]


def test_unsure_does_not_keep_what_changed() -> None:
    assert hosts(rounds(files(good("a", "one")), files(good("a", "two"), unsure=("f.yaml",)))) == {"a": "two"}


def created(entry: Entry, at: str) -> Entry:
    return attrs.evolve(entry, document=attrs.evolve(entry.document, creation_timestamp=at))


def test_of_two_files_what_was_created_later_wins() -> None:
    old = created(good("a", "old", "z.yaml"), "2024-01-31T12:00:00.000000Z")
    new = created(good("a", "new", "b.yaml", line=7), "2024-02-01T12:00:00.000000Z")
    bare = good("a", "bare", "zz.yaml")
    for entries in ((old, new, bare), (bare, new, old)):
        merged = rounds(files(*entries))
        assert hosts(merged) == {"a": "new"}
        assert str(merged.findings[0]) == (
            "z.yaml:1:1: warning MD0006 VirtualService default/a: this object is also defined in b.yaml:7:1, "
            "which has the later creationTimestamp and therefore counts; remove one of them"
        )
        assert codes(merged) == ["MD0006", "MD0006"]


def test_what_was_given_later_wins() -> None:
    merged = rounds(files(good("a", "piped", "a.yaml", rank=2.0), good("a", "file", "z.yaml")))
    assert hosts(merged) == {"a": "piped"}
    assert "which was added later and therefore counts" in merged.findings[0].message


def test_three_times_in_one_file_each_is_told_who_wins() -> None:
    merged = rounds(files(*(good("a", host, line=line) for line, host in enumerate(("one", "two", "three"), 1))))
    assert hosts(merged) == {"a": "three"}
    assert [(finding.origin.line, finding.code) for finding in merged.findings] == [(1, "MD0006"), (2, "MD0006")]
    assert all(
        "f.yaml:3:1, which comes later in the file and therefore counts" in finding.message
        for finding in merged.findings
    )


def test_of_two_files_the_last_by_name_wins() -> None:
    merged = rounds(files(good("a", "one", "b.yaml"), good("a", "two", "c.yaml"), good("a", "three", "a.yaml")))
    assert hosts(merged) == {"a": "two"}
    assert codes(merged) == ["MD0006", "MD0006"]
    assert all(
        "c.yaml:1:1, which has the later file name and therefore counts" in finding.message
        for finding in merged.findings
    )


def test_within_a_file_the_later_wins() -> None:
    merged = rounds(files(good("a", "one"), good("a", "two", line=9)))
    assert hosts(merged) == {"a": "two"}
    assert "f.yaml:9:1, which comes later in the file and therefore counts" in merged.findings[0].message


def test_a_newer_broken_file_does_not_silence_an_older_good_one() -> None:
    assert hosts(rounds(files(good("a", "old", "a.yaml"), bad("a", "b.yaml")))) == {"a": "old"}


def test_sources_are_put_together() -> None:
    made = Document.of(VirtualService(hosts=("x",)), "b", labels=Map({"a": "b"}))
    registrations = apply_source_set({}, SourceSet.of("registrations", [made]))
    merged = combine([apply_source_set({}, files(good("a"))), registrations])
    assert hosts(merged) == {"a": "a", "b": "x"}


def test_a_written_object_wins_over_one_that_meshd_made() -> None:
    made = Document.of(VirtualService(hosts=("made",)), "a", origin=Origin("registration"))
    merged = combine(
        [apply_source_set({}, files(good("a", "written"))), apply_source_set({}, SourceSet.of("registrations", [made]))]
    )
    assert hosts(merged) == {"a": "written"}
    assert merged.findings == (), "there is nothing that anybody could remove"


def test_the_order_of_documents_is_that_of_their_keys() -> None:
    merged = rounds(files(good("c"), good("a"), good("b")))
    assert [each.name for each in merged.documents] == ["a", "b", "c"]


def test_what_did_not_change_is_the_same_object() -> None:
    entry = good("a")
    assert rounds(files(entry), files(entry, good("b"))).documents[0] is entry.document
