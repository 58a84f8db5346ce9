"""The compiler's thread and the event loop share meshes and configurations. Neither may change them.

No threads run here. Each side does its work in turn, and all objects that the other side can reach are compared.
"""

from enum import Enum
from functools import cached_property

import attrs
import pytest
from trio.testing import wait_all_tasks_blocked

from meshd.app.control.compiler import ContainedCompiler
from meshd.config.model.mesh import MeshBuilder
from meshd.control.publisher import Publisher
from meshd.incremental.persistent import Chunks
from tests.config.compiler.cases import MESHES, scopes_for
from tests.support.builders.documents import documents


def members(value):
    """Attributes that are derived at their first use are included, so they too must never change afterwards."""
    if isinstance(value, Chunks):
        return [value.chunks, value.flat]
    found = [*value] if isinstance(value, (tuple, list, set, frozenset, dict)) else []
    if isinstance(value, dict):
        found += value.values()
    names = set(getattr(value, "__dict__", ()))
    for base in type(value).__mro__:
        if base.__module__.startswith("meshd."):
            names.update(getattr(base, "__slots__", ()))
            names.update(name for name, each in vars(base).items() if isinstance(each, cached_property))
    return found + [
        getattr(value, name, None) for name in sorted(names - {"__weakref__", "_attrs_cached_hash", "_hash"})
    ]


class SharedValues:
    def __init__(self):
        self._seen = {}

    def add(self, value):
        if id(value) in self._seen or isinstance(value, (str, bytes, int, float, Enum, type)):
            return
        assert not attrs.has(type(value)) or type(value).__setattr__ is not object.__setattr__, type(value)
        self._seen[id(value)] = value, members(value)
        for each in self._seen[id(value)][1]:
            self.add(each)

    def changed(self):
        return [value for value, old in self._seen.values() if [*map(id, old)] != [*map(id, members(value))]]


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.slow if index else ()) for index, name in enumerate(MESHES)]
)
async def test_only_frozen_values_cross(nursery, name):
    shared, builder, compiler = SharedValues(), MeshBuilder(), ContainedCompiler()
    publisher, every = Publisher(compiler.compile, compiler.write), tuple(documents(MESHES[name]))
    scopes = [attrs.evolve(each, packs=bool(index % 2)) for index, each in enumerate(scopes_for(name, 5))]
    results = []

    async def work(function):
        shared.add(function.args)
        results.append(function())
        shared.add(results[-1])
        return results[-1]

    nursery.start_soon(publisher.run, work)
    await wait_all_tasks_blocked()
    for compiler.documents in (every[1:], every, every[:-1]):
        publisher.publish(builder.build(compiler.documents))
        shared.add(publisher.mesh)
        await publisher.catch_up(scopes)
    assert len(results) >= 3
    assert shared.changed() == []
