"""What is in force: last good forms, deletions, and objects defined twice."""

from __future__ import annotations

import random

import attrs
import pytest

from meshd.config.documents.merge import EffectiveSourceSet, MergeResult, apply_source_set, combine_sources
from meshd.config.documents.source import Entry, SourceSet
from meshd.config.documents.version import Change
from meshd.config.kinds.fields import LabelsSelector, Map
from meshd.config.kinds.kubernetes import Service, ServicePort
from meshd.config.kinds.networking.entries import Resolution, ServiceEntry, WorkloadEntry
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.yaml.document import Document, Origin
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.control.sources.sidecars.workloads import ORIGIN


def document(name: str, host: str = "a", file: str = "f.yaml", line: int = 1) -> Document:
    return Document.of(VirtualService(hosts=(host,)), name, origin=Origin(file, line, 1))


def good(name: str, host: str = "a", file: str = "f.yaml", rank: float = 1.0, line: int = 1) -> Entry:
    made = document(name, host, file, line)
    return Entry(made.key, made, (), rank, file)


def bad(name: str, file: str = "f.yaml") -> Entry:
    finding = Finding("IST0106", Level.ERROR, "broken", f"VirtualService default/{name}", Origin(file, 5, 1))
    return Entry(document(name).key, None, (finding,), 2.0, file)


def rounds(*sets: SourceSet) -> MergeResult:
    settled = EffectiveSourceSet()
    for each in sets:
        settled = apply_source_set(settled.good, each)
    return combine_sources([settled])


def files(*entries: Entry, uncertain: tuple[str, ...] = ()) -> SourceSet:
    return SourceSet("files", entries, (), uncertain)


def hosts(merged: MergeResult) -> dict[str, str]:
    return {each.name: each.resource.hosts[0] for each in merged.documents}


def codes(merged: MergeResult) -> list[str]:
    return [finding.code for finding in merged.findings]


def test_the_latest_form_is_in_force() -> None:
    assert hosts(rounds(files(good("a", "one")), files(good("a", "two")))) == {"a": "two"}


def test_a_broken_form_never_replaces_a_good_one() -> None:
    merged = rounds(files(good("a", "one"), good("b")), files(bad("a"), good("b", "new")))
    assert hosts(merged) == {"a": "one", "b": "new"}
    assert codes(merged) == ["IST0106", "MD0008"]
    assert str(merged.findings[1]) == (
        "f.yaml:5:1: info MD0008 VirtualService default/a: the last valid version stays active until you correct this one"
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
    assert hosts(rounds(before, files(uncertain=("d/f.yaml",)))) == {"a": "a"}
    assert hosts(rounds(before, files(uncertain=("d/",)))) == {"a": "a", "b": "a"}
    assert hosts(rounds(before, files(uncertain=("d",)))) == {}


def test_what_has_no_name_may_be_what_was_there() -> None:
    nameless = Entry(
        None, None, (Finding("MD0004", Level.INFO, "no kind", origin=Origin("f.yaml", 1, 1)),), 2.0, "f.yaml"
    )
    merged = rounds(files(good("a")), files(nameless, uncertain=("f.yaml",)))
    assert hosts(merged) == {"a": "a"}
    assert codes(merged) == ["MD0004", "MD0008"]


def test_unsure_does_not_keep_what_changed() -> None:
    assert hosts(rounds(files(good("a", "one")), files(good("a", "two"), uncertain=("f.yaml",)))) == {"a": "two"}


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
            "which has the later creationTimestamp and takes precedence; remove one of them"
        )
        assert codes(merged) == ["MD0006", "MD0006"]


def test_what_was_given_later_wins() -> None:
    merged = rounds(files(good("a", "piped", "a.yaml", rank=2.0), good("a", "file", "z.yaml")))
    assert hosts(merged) == {"a": "piped"}
    assert "which was added later and takes precedence" in merged.findings[0].message


def test_three_times_in_one_file_each_is_told_who_wins() -> None:
    merged = rounds(files(*(good("a", host, line=line) for line, host in enumerate(("one", "two", "three"), 1))))
    assert hosts(merged) == {"a": "three"}
    assert [(finding.origin.line, finding.code) for finding in merged.findings] == [(1, "MD0006"), (2, "MD0006")]
    assert all(
        "f.yaml:3:1, which comes later in the file and takes precedence" in finding.message
        for finding in merged.findings
    )


def test_of_two_files_the_last_by_name_wins() -> None:
    merged = rounds(files(good("a", "one", "b.yaml"), good("a", "two", "c.yaml"), good("a", "three", "a.yaml")))
    assert hosts(merged) == {"a": "two"}
    assert codes(merged) == ["MD0006", "MD0006"]
    assert all(
        "c.yaml:1:1, which has the later file name and takes precedence" in finding.message
        for finding in merged.findings
    )


def test_within_a_file_the_later_wins() -> None:
    merged = rounds(files(good("a", "one"), good("a", "two", line=9)))
    assert hosts(merged) == {"a": "two"}
    assert "f.yaml:9:1, which comes later in the file and takes precedence" in merged.findings[0].message


def test_a_newer_broken_file_does_not_silence_an_older_good_one() -> None:
    assert hosts(rounds(files(good("a", "old", "a.yaml"), bad("a", "b.yaml")))) == {"a": "old"}


def test_sources_are_put_together() -> None:
    made = Document.of(VirtualService(hosts=("x",)), "b", labels=Map({"a": "b"}))
    registrations = apply_source_set({}, SourceSet.of("registrations", [made]))
    merged = combine_sources([apply_source_set({}, files(good("a"))), registrations])
    assert hosts(merged) == {"a": "a", "b": "x"}


def test_a_written_object_wins_over_one_that_meshd_made() -> None:
    made = Document.of(VirtualService(hosts=("made",)), "a", origin=Origin("registration"))
    merged = combine_sources(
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


NAMES = "abcdefgh"


def edited(chance: random.Random, entries: list[Entry], file: str, rank: float) -> list[Entry]:
    """As somebody might: other content, mostly."""
    at = chance.randrange(len(entries)) if entries else 0
    name = chance.choice(NAMES)
    match chance.choice(("content", "content", "content", "content", "line", "break", "remove", "add", "rank")):
        case "add":
            return [*entries, good(name, "new", file, rank)]
        case "remove":
            return entries[:at] + entries[at + 1 :]
        case _ if not entries:
            return entries
        case "break":
            new = attrs.evolve(bad(entries[at].key.name, file), rank=rank)  # type: ignore[union-attr]
        case "rank":
            new = attrs.evolve(entries[at], rank=rank + 1)
        case "line":
            new = good(entries[at].key.name, "moved", file, rank, line=chance.randrange(9))  # type: ignore[union-attr]
        case _:
            new = good(entries[at].key.name, f"{chance.random()}", file, rank)  # type: ignore[union-attr]
    return [*entries[:at], new, *entries[at + 1 :]]


@pytest.mark.fast_sample(5)
@pytest.mark.parametrize("seed", range(20))
def test_it_is_as_if_everything_were_looked_at(seed: int) -> None:
    chance = random.Random(seed)
    handed: list[tuple[MergeResult, Change]] = []
    ingest = SourceMerger(lambda merged, change: handed.append((merged, change)))
    sets = {"one": [good(name, "x", "one") for name in NAMES], "two": [good("a", "y", "two", 0.0)]}
    settled: dict[str, EffectiveSourceSet] = {}
    for _ in range(60):
        source = chance.choice(("one", "one", "one", "two"))
        sets[source] = edited(chance, sets[source], source, 1.0 if source == "one" else 0.0)
        incoming = SourceSet(source, tuple(sets[source]))
        settled[source] = apply_source_set(settled.get(source, EffectiveSourceSet()).good, incoming)
        ingest.accept(incoming)
        ingest.flush()
        wanted = combine_sources(settled[name] for name in sorted(settled))
        assert handed[-1][0] == wanted


def test_who_gives_way_is_found_again_when_somebody_declares_the_same() -> None:
    """A new form of a document that says something of others changes what others are."""
    registered = Document.of(Service(), "a", origin=ORIGIN)
    entry = Document.of(ServiceEntry(hosts=("other",)), "e", origin=Origin("f"))
    joined = SidecarMergeCache()
    assert joined.of((registered, entry), ()) == (registered, entry)
    entry = attrs.evolve(entry, resource=ServiceEntry(hosts=("a.default.svc.cluster.local",)))
    assert joined.of((registered, entry), ()) == (entry,)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_workloads_that_move_are_behind_their_services(seed: int) -> None:
    chance = random.Random(seed)
    ports = (ServicePort(80, "http"), ServicePort(81, "other"))
    services = [Document.of(Service(selector=Map({"app": name}), ports=ports), name) for name in "abc"]
    services.append(Document.of(Service(selector=Map({"version": "v1"}), ports=ports), "both"))
    entry = ServiceEntry(hosts=("e",), workloadSelector=LabelsSelector(Map({"app": "a"})), resolution=Resolution.STATIC)
    services.append(Document.of(entry, "e"))

    def workload(number: int) -> Document:
        labels = Map({"app": "abcd"[number % 4], "version": chance.choice(("v1", "v1", "v1", "v2"))})
        # Some have the address of others.
        address = f"10.0.0.{chance.randrange(6)}" if chance.random() < 0.9 else ""
        spec = WorkloadEntry(address=address, labels=labels, weight=chance.randrange(3), serviceAccount="x")
        return Document.of(spec, f"w{number}")

    workloads = [workload(number) for number in range(12)]
    builder = MeshBuilder()
    for _ in range(40):
        workloads[chance.randrange(12)] = workload(chance.randrange(12))
        workloads = list({each.name: each for each in workloads}.values())
        workloads += [workload(number) for number in range(12) if f"w{number}" not in {each.name for each in workloads}]
        now, wanted = builder.build((*services, *workloads)), Mesh.of((*services, *workloads))
        assert (now.backends, now.health_problems, now.services) == (
            wanted.backends,
            wanted.health_problems,
            wanted.services,
        )
