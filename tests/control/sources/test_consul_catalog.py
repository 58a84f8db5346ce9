"""Consul's services as the mesh has them: names, ports, labels, health, and sidecars beside them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.analysis.analyzers.registry import analyze
from meshd.config.kinds.networking.entries import Location, Resolution
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.workloads import Backend
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import Loader
from meshd.control.sources import consul_catalog
from meshd.control.sources.consul_catalog import Index, Instance, documents_of, read_instances, read_names
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.errors import ConfigError
from tests.support.builders.corpus import corpus_path
from tests.support.builders.resources import resource
from tests.support.builders.workloads import ONE, TWO, registered

PLACE = "consul://127.0.0.1:8500"
HOST = "reviews.service.consul"


def backends(documents: tuple[Document, ...], host: str = HOST) -> dict[int, list[Backend]]:
    """By port, who serves it in a mesh."""
    return {port: list(found) for port, found in Mesh.of(documents).backends[host, "default"]}


def addresses(documents: tuple[Document, ...], host: str = HOST) -> dict[int, list[tuple[str, int]]]:
    return {port: [(each.host, each.port) for each in found] for port, found in backends(documents, host).items()}


def test_each_named_port_is_a_service_and_the_default_one_is_the_main_service() -> None:
    def entry(number: int) -> dict[str, Any]:
        ports = [{"Name": "Metrics", "Port": 9100 + number}, {"Name": "api", "Port": 9080, "Default": True}]
        service = {"Service": "reviews", "ID": f"r{number}", "Port": 0, "Ports": ports, "Meta": {"protocol": "tcp"}}
        return {"Node": {"Node": "here", "Address": f"10.0.0.{number}", "Datacenter": "dc1"}, "Service": service}

    documents = documents_of(PLACE, read_instances(json.dumps([entry(1), entry(2)]).encode()))
    assert addresses(documents) == {9080: [("10.0.0.1", 9080), ("10.0.0.2", 9080)]}
    assert addresses(documents, "reviews.service.api.port.consul") == addresses(documents)
    assert addresses(documents, "reviews.service.metrics.port.consul")[80] == [("10.0.0.1", 9101), ("10.0.0.2", 9102)]


def test_a_recorded_service() -> None:
    documents = documents_of(PLACE, read_instances(RECORDED_REVIEWS))
    assert addresses(documents) == {
        80: [("127.0.0.1", 9082), ("127.0.0.2", 9080)],
        9080: [("127.0.0.2", 9080)],
        9081: [],
        9082: [("127.0.0.1", 9082)],
    }, "whose check is critical is not called; a warning is none"
    (unhealthy,) = (each for each in documents if each.name == "reviews-2.here.dc1")
    assert str(unhealthy.origin) == f"{PLACE}/reviews/here/reviews-2"
    assert unhealthy.labels == {}
    assert unhealthy.resource.labels["version"] == "v2"


def test_every_instance_has_a_port_of_its_own_and_port_80_has_all() -> None:
    assert addresses(documents_of(PLACE, (ONE, TWO))) == {
        80: [("10.0.0.1", 9080), ("10.0.0.2", 21007)],
        9080: [("10.0.0.1", 9080)],
        21007: [("10.0.0.2", 21007)],
    }


@pytest.mark.parametrize(
    ("protocols", "port_80"),
    [
        (["grpc"], "grpc"),
        (["", "grpc"], "grpc"),
        (["", ""], "http"),
        (["http", "grpc"], "http"),
        (["tcp"], ""),
        (["http", "tcp"], ""),
    ],
)
def test_what_port_80_speaks(protocols: list[str], port_80: str) -> None:
    instances = tuple(
        attrs.evolve(ONE, id=str(number), port=9000 + number, meta=(("protocol", protocol),))
        for number, protocol in enumerate(protocols)
    )
    (entry, *_) = documents_of(PLACE, instances)
    assert {port.number: port.protocol for port in entry.resource.ports}.get(80, "") == port_80


def test_words_of_istios_registry() -> None:
    instance = attrs.evolve(ONE, tags=("version|v1|x", "primary", "team|a"), meta=(("team", "b"), ("zone", "c")))
    (service, workload) = documents_of(PLACE, (instance,))
    labels = workload.resource.labels
    assert (labels["version"], labels["team"], labels["zone"], labels["app"]) == ("v1", "a", "c", "reviews")
    assert "primary" not in labels
    assert workload.resource.locality == "dc1"
    assert service.resource.location is Location.MESH_INTERNAL
    outer = attrs.evolve(ONE, address="localhost", meta=(("external", "yes"),))
    (service, _) = documents_of(PLACE, (outer,))
    assert (service.resource.location, service.resource.resolution) == (Location.MESH_EXTERNAL, Resolution.DNS)
    assert addresses(documents_of(PLACE, (outer,)))[9080] == [("localhost", 9080)]


@pytest.mark.parametrize("field", [{"port": 0}, {"kind": "connect-proxy"}, {"service": "consul"}, {"address": ""}])
def test_what_nobody_calls(field: dict[str, Any]) -> None:
    assert documents_of(PLACE, (attrs.evolve(ONE, **field),)) == ()


def test_datacenters_are_one_service() -> None:
    far = attrs.evolve(TWO, datacenter="dc2", port=9080)
    documents = (*documents_of(PLACE, (ONE,)), *documents_of(f"{PLACE}?dc=dc2", (far,)))
    found = backends(documents)[80]
    assert [(each.host, each.locality) for each in found] == [("10.0.0.1", "dc1"), ("10.0.0.2", "dc2")]


def test_there_is_nothing_to_say_about_them() -> None:
    assert analyze(documents_of(PLACE, (ONE, TWO))) == ()


def joined(
    instances: tuple[Instance, ...], *others: Document, here: tuple[str, ...] = ()
) -> dict[tuple[str, int], Backend]:
    documents = tuple(SidecarMergeCache().of((*documents_of(PLACE, instances), *others), here))
    return {(each.host, each.port): each for each in backends(documents)[80]}


def test_an_instance_is_reached_through_the_sidecar_beside_it() -> None:
    found = joined((ONE, TWO), *registered("10.0.0.1", 9080))
    assert found.keys() == {("10.0.0.1", 15006), ("10.0.0.2", 21007)}
    beside = found["10.0.0.1", 15006]
    assert (beside.mtls, beside.service_account, beside.app_port) == (True, "reviews", 9080)
    assert not found["10.0.0.2", 21007].mtls


def test_at_another_port_is_another_application() -> None:
    assert joined((ONE,), *registered("10.0.0.1", 9081)).keys() == {("10.0.0.1", 9080)}


def test_a_sidecar_of_another_namespace_is_known_by_no_wrong_name() -> None:
    (found,) = joined((ONE,), *registered("10.0.0.1", 9080, namespace="shop")).values()
    assert (found.mtls, found.service_account) == (True, "")


@pytest.mark.parametrize("address", ["127.0.0.1", "10.0.0.9", "192.168.0.9"])
def test_a_sidecar_beside_the_control_plane_has_registered_from_loopback(address: str) -> None:
    """And an agent for development knows no better of the instance either."""
    local = attrs.evolve(ONE, address=address)
    others = registered("127.0.0.1", 9080, anywhere=True)
    assert joined((local,), *others, here=("10.0.0.9", "192.168.0.9")).keys() == {("10.0.0.9", 15006)}


def test_a_sidecar_that_finds_its_application_unhealthy_is_believed() -> None:
    assert joined((ONE,), *registered("10.0.0.1", 9080, healthy=False, problem="it answers 500")) == {}


def test_a_service_of_ones_own_gives_them_one_port() -> None:
    yaml = resource(
        "Service", "shop", "{selector: {meshd.dev/consul-service: reviews}, ports: [{port: 7000, name: http}]}"
    )
    (own,) = (each.document for each in Loader().load(yaml, "shop.yaml") if each.document)
    found = addresses((*documents_of(PLACE, (ONE, TWO)), own), "shop.default.svc.cluster.local")
    assert found == {7000: [("10.0.0.1", 9080), ("10.0.0.2", 21007)]}


@pytest.mark.corpus
def test_istios_samples_are_understood() -> None:
    samples = corpus_path("istio-1.4.0/samples/bookinfo/platform/consul")
    names = ("productpage", "reviews", "ratings", "details")
    versions = [f"v{number}" for number in (1, 2, 3)]
    documents = [
        document
        for name in names
        for document in documents_of(
            PLACE,
            tuple(
                attrs.evolve(ONE, service=name, id=each, address=f"10.0.1.{each[1:]}", tags=(f"version|{each}",))
                for each in versions
            ),
        )
    ]
    for file in ("destination-rule-all.yaml", "virtual-service-reviews-50-v3.yaml"):
        documents += [each.document for each in Loader().load((samples / file).read_text(), file) if each.document]
    assert not [str(each) for each in analyze(documents) if each.level is not Level.INFO]


def test_the_first_question_does_not_wait() -> None:
    assert Index().query == "consistent"
    assert Index().after("17").query == "index=17&wait=4s"


@pytest.mark.parametrize("content", ["0", "", "-3", "seventeen", "²", "9" * 40])
def test_what_is_no_index_waits_nevertheless(content: str) -> None:
    assert Index().after(content) == Index(1, 1)


def test_a_query_after_a_failure_does_not_wait() -> None:
    assert Index().after("17").reset().query == "consistent"


RECORDED_REVIEWS = (Path(__file__).parent / "recorded" / "reviews.json").read_bytes()


def test_the_instances_of_a_recorded_service() -> None:
    assert read_instances(RECORDED_REVIEWS) == (
        Instance(
            *("reviews", "reviews-1", "here", "127.0.0.2", 9080, "dc1"),
            tags=("version|v1", "primary"),
            meta=(("protocol", "http"),),
        ),
        Instance(
            *("reviews", "reviews-2", "here", "127.0.0.1", 9081, "dc1"),
            tags=("version|v2",),
            meta=(("protocol", "http"),),
            problem="""Consul's check "Service 'reviews' check" is critical""",
        ),
        Instance("reviews", "reviews-3", "here", "127.0.0.1", 9082, "dc1"),
    )


def test_names_in_order() -> None:
    assert read_names(b'{"reviews": ["version|v1"], "consul": []}') == ("consul", "reviews")


def test_newer_agents_say_more() -> None:
    """Weights came with Consul 1.2.3, kinds with Connect."""
    (passing, critical, warning) = json.loads(RECORDED_REVIEWS)
    for entry in (passing, critical, warning):
        entry["Service"] |= {"Weights": {"Passing": 10, "Warning": 0}, "Kind": "connect-proxy"}
    made = read_instances(json.dumps([passing, warning]).encode())
    assert [(each.weight, each.kind) for each in made] == [(10, "connect-proxy"), (1, "connect-proxy")]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"<html>", "expected JSON"),
        (b"[" * 100_000, "expected JSON"),
        (b"{}", "expected a list of instances, found dict"),
        (b"[1]", "expected an instance, found int"),
        (b'[{"Service": {"Port": "80"}}]', "expected Port to be int, found str"),
        (b'[{"Service": {"Port": true}}]', "expected Port to be int, found bool"),
        (b'[{"Service": {"Meta": {"a": 1}}}]', "expected text, found int"),
    ],
)
def test_something_else(body: bytes, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        read_instances(body)


def test_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consul_catalog, "MAX_INSTANCES", 2)
    monkeypatch.setattr(consul_catalog, "MAX_SERVICES", 2)
    with pytest.raises(ConfigError, match="3 instances; the limit is 2"):
        read_instances(RECORDED_REVIEWS)
    with pytest.raises(ConfigError, match="3 services; the limit is 2"):
        read_names(b'{"a": [], "b": [], "c": []}')
