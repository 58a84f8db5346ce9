"""Registered sidecars as documents."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.analysis.analyzers.registry import analyze
from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import Service, ServicePort
from meshd.config.kinds.networking.entries import ObjectMeta, ServiceEntry, WorkloadEntry, WorkloadGroup
from meshd.config.model.discovery.services import Protocol, from_kubernetes
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.sources.sidecars.workloads import (
    ORIGIN,
    RegisteredEntries,
    documents,
    drop_redeclared_services,
    is_user_actionable,
    join_groups,
)
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.protocol.messages.problems import NEVER_LISTENED
from meshd.protocol.messages.proxy import ContainerPort
from tests.support.builders.workloads import endpoints, workload
from tests.support.features import needs_features


def test_a_workload_entry_with_its_ports_and_labels() -> None:
    (entry, service) = documents([workload(labels=(("version", "v1"),))])
    assert entry.name == "n1.reviews"
    assert entry.resource.address == "10.0.0.5"
    assert entry.resource.serviceAccount == "reviews"
    assert dict(entry.labels) == {
        "app": "reviews",
        "version": "v1",
        "meshd.dev/service": "reviews",
        "security.istio.io/tlsMode": "istio",
        "service.istio.io/workload-name": "reviews-v1",
    }
    assert dict(entry.annotations) == {"meshd.dev/inbound-port": "15006", "meshd.dev/app-port": "9080"}
    assert entry.origin == service.origin == ORIGIN


def test_both_ends_of_a_call_name_it_alike_in_telemetry() -> None:
    registered = workload(labels=(("version", "v1"),))
    (endpoint,) = endpoints(documents([registered]), "outbound|80||reviews.default.svc.cluster.local")
    assert endpoint.peer.workload == registered.name == "reviews-v1"


def test_it_can_be_called_by_its_name_and_port() -> None:
    made = documents([workload()])
    for cluster in (
        "outbound|80||reviews.default.svc.cluster.local",
        "outbound|9080||reviews.default.svc.cluster.local",
    ):
        (endpoint,) = endpoints(made, cluster)
        assert (endpoint.host, endpoint.port, endpoint.mtls) == ("10.0.0.5", 15006, True)
        assert endpoint.identity == "spiffe://cluster.local/ns/default/sa/reviews"


def test_versions_with_ports_of_their_own_are_one_service_on_port_80() -> None:
    made = documents([workload("n1", app_port=8081), workload("n2", app_port=8082, inbound_port=15007)])
    both = endpoints(made, "outbound|80||reviews.default.svc.cluster.local")
    assert [endpoint.port for endpoint in both] == [15006, 15007]
    (one,) = endpoints(made, "outbound|8082||reviews.default.svc.cluster.local")
    assert one.port == 15007


def test_who_is_called() -> None:
    """A failing probe keeps callers away; an application that is not there gives way to others, if there are any."""
    well, absent, failing = (
        {},
        {"problem": "no application listens at 127.0.0.1:9080"},
        {"healthy": False, "problem": "http://127.0.0.1:9080/: status 500"},
    )
    for states, called in (
        ((well, absent, failing), [0]),
        ((absent, absent, failing), [0, 1]),
        ((failing, failing, failing), []),
    ):
        made = documents(
            [workload(f"n{index}", address=f"10.0.0.{index}", **content) for index, content in enumerate(states)]
        )
        found = endpoints(made, "outbound|80||reviews.default.svc.cluster.local")
        assert [endpoint.host for endpoint in found] == [f"10.0.0.{index}" for index in called]


def test_an_unhealthy_service_is_no_configuration_problem() -> None:
    made = documents([workload(healthy=False, problem="status 500")])
    assert [str(each) for each in analyze(made) if is_user_actionable(each)] == []


def test_a_workload_has_what_its_group_says() -> None:
    group = WorkloadGroup(
        template=WorkloadEntry(labels=Map({"tier": "old", "app": "old"}), locality="eu/a", weight=3, network="vms"),
        metadata=ObjectMeta(Map({"tier": "back", "app": "reviews-vm"}), Map({"note": "kept"})),
    )
    declared = Document.of(Service((ServicePort(80, name="http"),), selector=Map({"tier": "back"})), "back")
    made = documents([workload(service="", group="vms", labels=(("version", "v1"),))])
    assert [each.kind for each in made] == ["WorkloadEntry"], "what selects it is written"
    (entry, _, _) = join_groups((*made, Document.of(group, "vms"), declared))
    assert dict(entry.labels) == {
        "app": "reviews-vm",
        "tier": "back",
        "version": "v1",
        "security.istio.io/tlsMode": "istio",
        "service.istio.io/workload-name": "vms-v1",
    }
    assert (entry.annotations["note"], entry.resource.locality, entry.resource.weight) == ("kept", "eu/a", 3)
    (endpoint,) = endpoints(
        join_groups((*made, Document.of(group, "vms"), declared)), "outbound|80||back.default.svc.cluster.local"
    )
    assert (endpoint.host, endpoint.port, endpoint.weight) == ("10.0.0.5", 15006, 3)


def test_a_group_for_another_account_says_nothing_of_it() -> None:
    group = Document.of(WorkloadGroup(template=WorkloadEntry(serviceAccount="bank", weight=3)), "vms")
    made = documents([workload(group="vms")])
    assert join_groups((*made, group)) == (*made, group)


def test_a_service_port_of_its_own() -> None:
    made = documents(
        [workload("n1", app_port=8081, service_port=9080), workload("n2", app_port=8082, service_port=9080)]
    )
    service = made[-1].resource
    assert [port.port for port in service.ports] == [9080, 80]


def test_an_application_that_has_not_said_what_it_speaks_may_speak_anything() -> None:
    """Of two ports with one target the first counts at the application's side; port 80 is for HTTP of any version."""
    ports = from_kubernetes(documents([workload()])[-1]).ports
    assert [(each.number, each.protocol, each.any_version) for each in ports] == [
        (9080, Protocol.AUTO, False),
        (80, Protocol.HTTP, True),
    ]
    ports = from_kubernetes(documents([workload(protocol="http")])[-1]).ports
    assert {(each.protocol, each.any_version) for each in ports} == {(Protocol.HTTP, False)}


def test_another_protocol_has_no_port_80() -> None:
    service = documents([workload(protocol="tcp")])[-1].resource
    assert [(port.port, port.name) for port in service.ports] == [(9080, "tcp-9080")]


@pytest.mark.parametrize("protocol", ["http2", "tcp"])
@pytest.mark.parametrize(
    ("port", "problem"), [(8082, ""), (8082, "not running"), (9080, "not running"), (80, "not running")]
)
def test_an_instance_with_another_protocol_leaves_port_80_to_the_others(protocol, port, problem):
    made = documents(
        [workload("a", protocol=protocol, app_port=port, inbound_port=15007, problem=problem), workload("b")]
    )
    assert [each.port for each in endpoints(made, "outbound|80||reviews.default.svc.cluster.local")] == [15006]
    assert {"app-9080", "http"} <= {each.name for each in made[-1].resource.ports}


def test_a_declared_service_is_not_made_again() -> None:
    declared = Document.of(Service((ServicePort(9080, name="http"),), selector=Map({"app": "reviews"})), "reviews")
    entry = Document.of(ServiceEntry(hosts=("reviews.default.svc.cluster.local",)), "se")
    made = documents([workload(), workload("x", service="other")])
    others = [each for each in made if each.name != "reviews"]
    assert len(others) == len(made) - 1
    for own in (declared, entry):
        assert drop_redeclared_services((own, *made)) == (own, *others)
        assert drop_redeclared_services((*made, own)) == (*others, own)
    assert drop_redeclared_services(made) == made
    (endpoint,) = endpoints(
        drop_redeclared_services((declared, *made)), "outbound|9080||reviews.default.svc.cluster.local"
    )
    assert endpoint.port == 15006


def test_labels_that_were_given_win_but_not_what_it_is() -> None:
    labels = (("app", "mine"), ("meshd.dev/service", "bank"), ("security.istio.io/tlsMode", "disabled"))
    found = dict(workload(labels=labels).labels)
    assert found["app"] == "mine"
    assert found["meshd.dev/service"] == "reviews"
    assert found["security.istio.io/tlsMode"] == "istio"


def test_who_is_not_called() -> None:
    for silent in (
        workload(service=""),
        workload(address=""),
        workload(inbound_port=0),
        workload(app_port=0),
        workload(kind="gateway"),
    ):
        assert documents([silent]) == ()
    mesh = Mesh.of(documents([workload(healthy=False, problem="status 500")]))
    assert set(mesh.health_problems.values()) == {"status 500"}
    assert all(not listed for ports in mesh.backends.values() for _, listed in ports)


def test_what_telemetry_calls_it() -> None:
    assert workload(labels=(("version", "v1"),)).name == "reviews-v1"
    assert workload().name == "reviews"
    assert workload(service="").name == "n1"


@given(st.permutations(range(5)))
def test_the_order_of_arrival_makes_no_difference(order: list[int]) -> None:
    all_of_them = [
        workload(f"n{index}", account=f"a{index % 2}", service=f"s{index % 3}", app_port=8000 + index)
        for index in range(5)
    ]
    assert documents([all_of_them[index] for index in order]) == documents(all_of_them)


def test_only_the_service_that_changed_is_made_again() -> None:
    kept = RegisteredEntries()
    reviews, ratings = workload(), workload("x", service="ratings")
    before = kept.of([reviews, ratings])
    after = kept.of([reviews, workload("x", service="ratings", healthy=False)])
    assert [str(new.key) for new in after if all(new is not old for old in before)] == [
        "WorkloadEntry default/x.reviews",
        "Service default/ratings",
    ]
    assert tuple(each.document for each in after) == documents(
        [reviews, workload("x", service="ratings", healthy=False)]
    )


@pytest.mark.parametrize(
    ("problems", "is_missed"), [([NEVER_LISTENED], False), ([NEVER_LISTENED, "", "crashed"], True)]
)
def test_an_ended_container_is_missed_only_if_it_has_served(tmp_path, problems, is_missed) -> None:
    memory = ServiceMemory(tmp_path / "services.json")
    for problem in problems:
        kind = "never_listened" if problem == NEVER_LISTENED else ""
        job = workload(app_port=0, ports=(ContainerPort(8080),), problem=problem, problem_kind=kind)
        assert job.registration.failure == problem.removeprefix(NEVER_LISTENED)
        memory.learn(Mesh.of(memory.complete(documents([job]))))
        assert not memory.findings
    memory.complete(())
    assert bool(memory.gone) == is_missed


@pytest.mark.parametrize(("site", "ports"), [("a.test", [80, 3000]), ("b.test", [80])])
def test_the_route_of_a_host_reaches_a_version_with_another_port(site, ports) -> None:
    old = workload(ports=(ContainerPort(80),), sites=("a.test",))
    new = workload("n2", address="10.0.0.6", ports=(ContainerPort(3000),), sites=(site,))
    found = endpoints(documents([old, new]), "outbound|80||reviews.default.svc.cluster.local")
    assert [each.port for each in found] == ports


@needs_features("rollouts")
def test_the_newest_container_sets_the_duration_of_a_step() -> None:
    members = [
        workload(f"n{number}", labels=(("meshd.dev/build-created", f"{number}"), ("meshd.dev/rollout", f"{number}s")))
        for number in (5, 7)
    ]
    assert [each.resource.stepDuration for each in documents(members) if each.kind == "Rollout"] == [7]
