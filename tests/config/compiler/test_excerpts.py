"""An update with excerpts has the result of a new compilation, and its work does not grow with the mesh."""

from __future__ import annotations

from functools import partial
from random import Random

import pytest

from meshd.config.compiler import endpoint_updates
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_halves, compile_snapshot
from meshd.config.compiler.view import ProxyView
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.incremental import persistent
from meshd.protocol.snapshot import encoder
from tests.support.builders.compiled import compiled_halves
from tests.support.builders.documents import documents_by_key
from tests.support.builders.large_mesh import LAYOUTS, changed_route, new_service, service_text
from tests.support.builders.random_mesh import EDIT_SCOPES, random_ingress, random_published, random_resource
from tests.support.counting import calls
from tests.support.mesh.nginx import SETTING
from tests.support.seeds import more_seeds


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(6), *more_seeds()])
@pytest.mark.sample(1)
def test_random_changes_give_the_result_of_a_new_compilation(seed, monkeypatch):
    random, present, builder, flow = Random(seed), {}, MeshBuilder(), MeshDataflow()
    makers = (random_resource, random_published) if seed % 2 else (random_resource,)
    for _ in range(40 * (seed % 2)):
        present |= documents_by_key(random.choice(makers)(random, 0.03))
    monkeypatch.setattr(endpoint_updates, "MAX_SELECTED_CLUSTERS", 2)
    for _ in range(50):
        for _ in range(random.choice((1, 1, 2))):
            present |= documents_by_key(random.choice(makers)(random, (0.03, 0.12, 0.3)[seed % 3]))
        if present and random.random() < 0.3:
            del present[random.choice(list(present))]
        mesh, fresh = builder.build(present.values()), Mesh.of(present.values())
        for field in ("services", "by_host", "virtual_services", "gateways"):
            assert getattr(mesh, field) == getattr(fresh, field)
        for scope in random.sample(EDIT_SCOPES, 2):
            found = compiled_halves(mesh, scope, flow)
            with monkeypatch.context() as plain:
                plain.setattr(ProxyView, "outbound_mesh", property(lambda view: view.mesh))
                plain.setattr(endpoint_updates, "MAX_SELECTED_CLUSTERS", 1000)
                assert found == compiled_halves(fresh, scope, MeshDataflow())


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(4), *more_seeds()])
@pytest.mark.sample(1)
def test_random_ingresses_give_the_result_of_a_new_compilation(seed, monkeypatch):
    random, present, builder, flow = Random(seed), {}, MeshBuilder(), MeshDataflow()
    ingress, setting = partial(random_ingress, class_name="nginx" if seed % 3 else "istio"), documents_by_key(SETTING)
    makers = (*(ingress, random_resource) * 4, *((random_published,) if seed % 4 == 3 else ()))
    for changes in (30, *random.choices((1, 1, 2), k=40)):
        for _ in range(changes):
            present |= documents_by_key(random.choice(makers)(random, (0.03, 0.15)[seed % 2]))
        if random.random() < 0.3:
            del present[random.choice(list(present))]
        documents = (present | setting).values()
        mesh, fresh = builder.build(documents), Mesh.of(documents)
        for field in ("virtual_services", "gateways", "nginx", "gateway_secrets"):
            assert getattr(mesh, field) == getattr(fresh, field)
        if random.random() < 0.9:
            with monkeypatch.context() as large:
                large.setattr(encoder, "MIN_REUSED_CHAINS", 2)
                found = compile_snapshot(mesh, EDIT_SCOPES[2], flow)
            expected = compile_snapshot(fresh, EDIT_SCOPES[2])
            assert (found, found.version) == (expected, expected.version)


@pytest.mark.slow
def test_the_work_for_a_change_does_not_grow_with_the_mesh(monkeypatch):
    monkeypatch.setattr(persistent, "CHUNK_SIZE", 4)
    edits = (
        service_text(10, []).replace("10s", "9s"),
        service_text(11, []).replace("subset: v1", "subset: v2"),
        service_text(12, []).replace("500", "600"),
        service_text(8, []),
        service_text(9, []),
    )

    def counts(services):
        present, builder, flow = {}, MeshBuilder(), MeshDataflow()
        for text in ("---".join(service_text(number, []) for number in range(10, 10 + services)), *edits):
            present |= documents_by_key(text)
            yield calls(partial(compile_halves, builder.build(present.values()), EDIT_SCOPES[0], flow))
        for key in documents_by_key(edits[0]):
            del present[key]
        yield calls(partial(compile_halves, builder.build(present.values()), EDIT_SCOPES[0], flow))

    for small, large in list(zip(counts(10), counts(100), strict=True))[1:]:
        assert large < 1.3 * small


@pytest.mark.slow
@pytest.mark.parametrize("name", [each for each in LAYOUTS if each != "sidecars"])
@pytest.mark.sample(2)
def test_other_kinds_of_routes_need_few_calls_for_each_service(name, monkeypatch):
    monkeypatch.setattr(endpoint_updates, "MAX_SELECTED_CLUSTERS", 2)
    layout = LAYOUTS[name]

    def counts(services):
        present, builder, flow = {}, MeshBuilder(), MeshDataflow()

        def compile_all():
            mesh = builder.build(present.values())
            return [compile_halves(mesh, scope, flow) for scope in EDIT_SCOPES[::2]]

        first = "---".join((layout.common, *(layout.documents(number) for number in range(services))))
        for text in (first, *(edit(layout, services, 0)[1] for edit in (changed_route, new_service))):
            present |= documents_by_key(text)
            yield calls(compile_all, builtin=False)

    (small, *small_edits), (large, *large_edits) = counts(30), counts(90)
    for few, many in zip(small_edits, large_edits, strict=True):
        assert many - few < (large - small) / 25


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(2), *more_seeds()])
@pytest.mark.sample(1)
def test_removed_services_give_the_result_of_a_new_compilation(seed):
    random, present, builder, flow = Random(seed), {}, MeshBuilder(), MeshDataflow()
    for _ in range(60):
        present |= documents_by_key(random_resource(random, (0.02, 0.08)[seed % 2]))
    services = [key for key in present if key.kind in ("Service", "ServiceEntry")]
    for key in random.sample(services, len(services)):
        found = compiled_halves(builder.build(present.values()), EDIT_SCOPES[0], flow)
        assert found == compiled_halves(Mesh.of(present.values()), EDIT_SCOPES[0], MeshDataflow())
        del present[key]
