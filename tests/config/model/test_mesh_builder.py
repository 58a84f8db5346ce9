"""What a document is made into is made once."""

from __future__ import annotations

import attrs

from meshd.config.kinds.kubernetes import Service, ServicePort
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.mesh import MeshBuilder
from meshd.config.yaml.document import Document

ROUTE = Document.of(VirtualService(hosts=("a",)), "route")
SERVICE = Document.of(Service(ports=(ServicePort(80),)), "a")


def test_the_same_document_keeps_what_it_became() -> None:
    builder = MeshBuilder()
    before = builder.build((ROUTE, SERVICE))
    other = Document.of(VirtualService(hosts=("b",)), "other")
    after = builder.build((ROUTE, SERVICE, other))
    assert after.virtual_services[1] is before.virtual_services[0]
    assert after.services[0] is before.services[0]
    changed = builder.build((attrs.evolve(ROUTE, resource=VirtualService(hosts=("c",))), SERVICE))
    assert [rule.resource.hosts for rule in changed.virtual_services] == [("c",)]


def test_it_forgets_what_was_not_used_last_time() -> None:
    builder = MeshBuilder()
    first = builder.build((ROUTE,)).virtual_services[0]
    builder.build(())
    assert builder.build((ROUTE,)).virtual_services[0] is not first


def test_a_copy_changes_by_itself() -> None:
    builder = MeshBuilder()
    before = builder.build((ROUTE, SERVICE))
    copy = builder.copy()
    changed = attrs.evolve(ROUTE, resource=VirtualService(hosts=("c",)))
    after = copy.build((changed, SERVICE))
    assert [rule.resource.hosts for rule in after.virtual_services] == [("c",)]
    assert after.services == before.services
    assert copy.copy().build((changed, SERVICE)).virtual_services[0] is after.virtual_services[0]
    assert builder.build((ROUTE, SERVICE)).virtual_services[0] is before.virtual_services[0]
