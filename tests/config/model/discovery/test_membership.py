"""The sidecars of a machine have one address. Each belongs only to the services that select its own endpoint."""

import pytest

from meshd.config.model.mesh import Mesh
from meshd.control.registry.status import scope_of
from meshd.control.sources.sidecars.workloads import documents
from tests.support.builders.documents import documents as written
from tests.support.builders.resources import resource
from tests.support.builders.workloads import workload


def selecting(name, labels):
    return f"""
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{selector: {{{labels}}}, ports: [{{port: 9080, name: http}}]}}
---
"""


def services_of(workloads, text):
    mesh = Mesh.of((*written(text), *documents(workloads)))
    targets = (mesh.serving.targets(scope_of(each, "cluster.local")) for each in workloads)
    return [{target.service.name for target in own} for own in targets]


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({"service": "cart"}, {"service": "stock"}, [{"cart"}, {"stock"}]),
        ({}, {"labels": (("version", "v2"),)}, [{"reviews"}, {"reviews", "canary"}]),
        ({"service": "", "group": "a"}, {"service": "stock"}, [set(), {"stock"}]),
        (
            {"service": "", "group": "a"},
            {"service": "", "group": "b", "labels": (("version", "v2"),)},
            [set(), {"canary"}],
        ),
    ],
)
def test_applications_with_the_same_port(first, second, expected):
    workloads = [
        workload("one", app_host="127.0.1.1", inbound_port=16006, **first),
        workload("two", app_host="127.0.2.1", inbound_port=17006, **second),
    ]
    assert services_of(workloads, selecting("canary", "version: v2")) == expected


def test_a_written_endpoint_belongs_to_the_sidecar_at_its_address():
    entry = resource("WorkloadEntry", "old", "{address: 10.0.0.5, labels: {role: old}}")
    assert services_of([workload()], selecting("legacy", "role: old") + entry) == [{"reviews", "legacy"}]
