"""Change after change: what is in force is what it would be without anything that was kept from before."""

from __future__ import annotations

import random

import attrs
import pytest

from meshd.config.documents.merge import EffectiveSourceSet, Merged, apply_source_set, combine
from meshd.config.documents.source import Entry, SourceSet
from meshd.config.documents.version import Change
from meshd.config.kinds.fields import LabelsSelector, Map
from meshd.config.kinds.kubernetes import Service, ServicePort
from meshd.config.kinds.networking.entries import Resolution, ServiceEntry, WorkloadEntry
from meshd.config.model.cache import IncrementalCache, IncrementalResults, replace_objects
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document, Origin
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.control.sources.sidecars.workloads import ORIGIN
from tests.config.documents.test_merge import bad, good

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


@pytest.mark.parametrize("seed", range(20))
def test_it_is_as_if_everything_were_looked_at(seed: int) -> None:
    chance = random.Random(seed)
    handed: list[tuple[Merged, Change]] = []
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
        wanted = combine(settled[name] for name in sorted(settled))
        assert handed[-1][0] == wanted


def test_a_document_that_stands_alone_is_put_where_the_old_one_was() -> None:
    made: list[int] = []

    def make(things: tuple[str, ...]) -> tuple[str, ...]:
        made.append(len(things))
        return things

    followed = IncrementalResults(make, replace_objects)
    one, two, three = (f"x{each}" for each in "123")
    assert followed.of((one, two)) == ("x1", "x2")
    assert followed.of((one, three)) == ("x1", "x3")
    assert made == [2]
    assert followed.of((one,)) == ("x1",)
    assert made == [2, 1]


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
    kept = IncrementalCache()
    for _ in range(40):
        workloads[chance.randrange(12)] = workload(chance.randrange(12))
        workloads = list({each.name: each for each in workloads}.values())
        workloads += [workload(number) for number in range(12) if f"w{number}" not in {each.name for each in workloads}]
        now, wanted = Mesh.of((*services, *workloads), kept), Mesh.of((*services, *workloads))
        assert (now.backends, now.unwell, now.services) == (wanted.backends, wanted.unwell, wanted.services)
