"""One change after the other: whatever is kept from before, everybody gets what he would get without it."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import cycle, islice
from typing import Any

import attrs
import pytest

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, HTTPRoute, VirtualService
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.yaml.document import Document
from tests.config.compiler.cases import MESHES, SCOPES, scopes_for
from tests.support.builders.configurations import GOLDEN_SNAPSHOTS
from tests.support.builders.documents import documents


def each_mesh(*quick: str) -> list[Any]:
    """Every mesh with two proxies after each change, which take turns, and in `make test-long` with all of them."""
    return [
        pytest.param(name, at_once, marks=marks)
        for name in MESHES
        for at_once, marks in ((2, () if name in quick else pytest.mark.slow), (len(SCOPES), pytest.mark.long))
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "at_once"), each_mesh(*(name for name in MESHES if not (GOLDEN_SNAPSHOTS / f"{name}.yaml").exists()))
)
@pytest.mark.sample(3)
def test_nobody_is_left_with_what_was(name: str, at_once: int) -> None:
    """Each document goes, comes back, and says for a while what another one of its kind does."""
    every = documents(MESHES[name])
    scopes = scopes_for(name, 5)
    turns = cycle(scopes)
    flow, kept = MeshDataflow(), MeshBuilder()
    whole = {scope: compile_snapshot(Mesh.of(every), scope) for scope in scopes}
    for gone in range(len(every)):
        less = [*every[:gone], *every[gone + 1 :]]
        left = every[gone]
        others = (each.resource for each in less if each.key.kind == left.key.kind and each.resource != left.resource)
        changed = attrs.evolve(left, resource=next(others, left.resource))
        for listed in (less, every, [*every[:gone], changed, *every[gone + 1 :]] if changed != left else [], every):
            if listed:
                mesh = Mesh.of(listed)
                now = kept.build(listed)
                for scope in islice(turns, min(at_once, len(scopes))):
                    wanted = whole[scope] if listed is every else compile_snapshot(mesh, scope)
                    assert compile_snapshot(now, scope, flow) == wanted
        # Other proxies see the same changes of the next document.
        next(turns)


def edited(document: Document) -> Iterator[Document]:
    """What people change all day: one after the other, the last one as it was."""
    given = document.resource
    if isinstance(given, VirtualService):
        slow = tuple(attrs.evolve(each, timeout=7.0) for each in given.http)
        elsewhere = tuple(attrs.evolve(each, match=(HTTPMatchRequest(port=9999),)) for each in given.http)
        for http in (slow, elsewhere, slow, given.http[:1], (), (*slow, HTTPRoute()), given.http):
            yield attrs.evolve(document, resource=attrs.evolve(given, http=http))
        yield attrs.evolve(document, resource=attrs.evolve(given, hosts=(*given.hosts, "new.example")))
    elif isinstance(given, WorkloadEntry):
        for address in ("10.9.9.9", "10.0.0.1"):
            yield attrs.evolve(document, resource=attrs.evolve(given, address=address))
    yield document


@pytest.mark.slow
@pytest.mark.parametrize(("name", "at_once"), each_mesh("near"))
@pytest.mark.sample(9)
def test_other_routes_and_endpoints_are_everybody_s(name: str, at_once: int) -> None:
    every = list(documents(MESHES[name]))
    scopes = scopes_for(name, 4)
    turns = cycle(scopes)
    flow, kept = MeshDataflow(), MeshBuilder()
    for at, document in enumerate(every):
        for form in edited(document) if isinstance(document.resource, VirtualService | WorkloadEntry) else ():
            every[at] = form
            mesh, now = Mesh.of(every), kept.build(every)
            for scope in islice(turns, min(at_once, len(scopes))):
                assert compile_snapshot(now, scope, flow) == compile_snapshot(mesh, scope)
        next(turns)
