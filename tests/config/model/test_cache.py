"""What a document is made into is made once."""

from __future__ import annotations

import attrs

from meshd.config.kinds.kubernetes import Service, ServicePort
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.cache import IncrementalCache
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document

ROUTE = Document.of(VirtualService(hosts=("a",)), "route")
SERVICE = Document.of(Service(ports=(ServicePort(80),)), "a")


def test_the_same_document_keeps_what_it_became() -> None:
    kept = IncrementalCache()
    before = Mesh.of((ROUTE, SERVICE), kept)
    other = Document.of(VirtualService(hosts=("b",)), "other")
    after = Mesh.of((ROUTE, SERVICE, other), kept)
    assert after.virtual_services[1] is before.virtual_services[0]
    assert after.services[0] is before.services[0]
    changed = Mesh.of((attrs.evolve(ROUTE, resource=VirtualService(hosts=("c",))), SERVICE), kept)
    assert [rule.resource.hosts for rule in changed.virtual_services] == [("c",)]


def test_what_else_it_depends_on_is_heeded() -> None:
    kept = IncrementalCache()
    made: list[tuple[str, int]] = []

    def make(document: Document, number: int) -> tuple[str, int]:
        made.append((document.name, number))
        return made[-1]

    for number in (1, 2, 2):  # Small numbers are the same objects everywhere.
        kept.turn()
        assert kept.call(make, ROUTE, number) == ("route", number)
    assert made == [("route", 1), ("route", 2)]


def test_it_forgets_what_was_not_used_last_time() -> None:
    kept = IncrementalCache()
    first = Mesh.of((ROUTE,), kept).virtual_services[0]
    Mesh.of((), kept)
    assert Mesh.of((ROUTE,), kept).virtual_services[0] is not first


def test_a_copy_changes_by_itself() -> None:
    kept = IncrementalCache()
    before = Mesh.of((ROUTE, SERVICE), kept)
    copy = kept.copy()
    changed = attrs.evolve(ROUTE, resource=VirtualService(hosts=("c",)))
    after = Mesh.of((changed, SERVICE), copy)
    assert [rule.resource.hosts for rule in after.virtual_services] == [("c",)]
    assert after.services == before.services
    assert Mesh.of((changed, SERVICE), copy.copy()).virtual_services[0] is after.virtual_services[0]
    assert Mesh.of((ROUTE, SERVICE), kept).virtual_services[0] is before.virtual_services[0]
