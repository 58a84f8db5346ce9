"""Declared long polls reach the service from each source."""

from __future__ import annotations

import json

import attrs
import pytest

from meshd.analysis.analyzers.registry import analyze
from meshd.config.model.discovery.services import merge_declarations
from meshd.config.model.mesh import Mesh
from meshd.control.sources.instances import CONSUL, NOMAD, Instance, service_documents
from meshd.control.sources.nomad_services import ServiceName, read_registrations
from meshd.control.sources.sidecars.workloads import documents
from meshd.protocol.messages.long_polls import LONG_POLLS
from tests.support.builders.workloads import workload
from tests.support.fakes.registries import registration
from tests.support.features import needs_features


def service_of(resources):
    (service,) = Mesh.of(resources).services
    return service


def consul_service(value):
    meta = (("meshd-long-polls", value), ("protocol", "http"))
    instance = Instance("web", "web-1", "node", "10.0.0.1", 8080, "dc1", meta=meta)
    return service_documents(CONSUL, "consul://", (instance,))


def test_the_paths_of_all_accepted_sidecars_count():
    members = [
        workload("old"),
        workload("a", long_polls="/poll"),
        workload("b", long_polls="/poll,/events"),
        attrs.evolve(workload("other", long_polls="/checkout"), refused="another account"),
    ]
    assert service_of(documents(members)).long_polls == ("/events", "/poll")
    assert LONG_POLLS not in documents(members[:1])[-1].annotations


@needs_features("docker")
@pytest.mark.parametrize(
    ("label", "expected"),
    [("/poll, /events", "/poll,/events"), ("poll", ""), ("/a," * 9999, "")],
    ids=["valid", "invalid", "large"],
)
def test_the_label_changes_nothing_else_of_a_container(label, expected):
    from meshd.features.docker.capture.containers import workload_of
    from tests.support.builders.containers import LABELLED, container

    labelled = workload_of(container("web", {**LABELLED, LONG_POLLS: label}))
    assert labelled == attrs.evolve(workload_of(container("web", LABELLED)), long_polls=expected)


def test_metadata_in_consul():
    resources = consul_service("/poll")
    assert service_of(resources).long_polls == ("/poll",)
    assert analyze(resources) == ()


def test_invalid_metadata_keeps_the_service_and_has_a_finding():
    resources = consul_service("poll")
    assert service_of(resources).long_polls == ()
    assert [each.code for each in analyze(resources)] == ["IST0125"]


def test_a_tag_in_nomad():
    body = json.dumps([registration("a", tags=["protocol=http", "meshd-long-polls=/events,/poll"])]).encode()
    (found,) = read_registrations(ServiceName("default", "web"), body)
    resources = service_documents(NOMAD, "nomad://", (found.instance,))
    assert service_of(resources).long_polls == ("/events", "/poll")
    assert analyze(resources) == ()


def test_each_declaration_of_a_host_adds_its_paths():
    services = (service_of(consul_service("")), service_of(consul_service("/poll")))
    assert merge_declarations(services).long_polls == ("/poll",)
