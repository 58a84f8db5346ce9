"""A sidecar's snapshot for one host gives the same explanations and descriptions as its whole snapshot."""

from __future__ import annotations

from random import Random

import pytest

from meshd.analysis.describe.routing import routes_to_service, sidecar_scope
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.config.documents.source import read_entries
from tests.support.builders.documents import LOADER
from tests.support.builders.random_mesh import random_resource


def random_config(seed: int) -> MeshConfiguration:
    random = Random(seed)
    texts = (random_resource(random, (0.0, 0.05, 0.2)[seed % 3]) for _ in range(24))
    entries = (entry for text in texts for entry in read_entries(LOADER, text, "mesh.yaml"))
    return MeshConfiguration.of({each.key: each.document for each in entries if each.document}.values(), complete=True)


class WholeConfiguration(MeshConfiguration):
    def for_host(self, host: str) -> MeshConfiguration:
        return self


def compare(seed: int) -> int:
    """Return the number of services that have needed only a part of the mesh."""
    parts = random_config(seed)
    whole = WholeConfiguration(parts.documents, parts.mesh, complete=True)
    smaller = 0
    for service in whole.mesh.services:
        scope = sidecar_scope(whole, service)
        hosts = (host for table in whole.snapshot(scope).route_tables for host in table.virtual_hosts)
        expected = [(host.domains, route) for host in hosts if host.service == service.host for route in host.routes]
        assert [(each.hosts, each.route) for each in routes_to_service(parts, service)] == expected
        smaller += not parts.for_host(service.host).snapshot(scope).version
        for table in whole.snapshot(scope).route_tables:
            if table.name.isdigit() and (names := parts.host_names(scope, int(table.name))):
                assert names == [host.name for host in table.virtual_hosts]
        for port in service.ports:
            request = ExplainRequest("GET", f"http://{service.host.replace('*', 'x')}:{port.number}/")
            assert explain(parts, request).hops == explain(whole, request).hops
    return smaller


@pytest.mark.slow
def test_a_plain_mesh_needs_only_a_part() -> None:
    assert compare(0)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 60))
def test_random_meshes(seed: int) -> None:
    compare(seed)
