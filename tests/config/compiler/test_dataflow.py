"""What did not change is not compiled again, and is the very same object."""

from __future__ import annotations

import pytest

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_halves, compile_snapshot
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.encoder import join
from meshd.protocol.snapshot.formats import FORMAT
from tests.config.compiler.cases import tracing_mesh
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, resource


def service(number: int, timeout: int = 1) -> str:
    return (
        app_service(f"s{number}", "{port: 80, name: http}")
        + resource(
            "VirtualService",
            f"s{number}",
            f"{{hosts: [s{number}], http: [{{timeout: {timeout}s, route: [{{destination: {{host: s{number}}}}}]}}]}}",
        )
        + resource("WorkloadEntry", f"s{number}", f"{{address: 10.0.0.{number}, labels: {{app: s{number}}}}}")
    )


def mesh(*, changed: int = -1) -> list[Document]:
    return [each for number in range(20) for each in documents(service(number, 2 if number == changed else 1))]


def test_calls_with_equal_arguments_are_made_once() -> None:
    flow = MeshDataflow()
    made: list[int] = []

    def double(value: int) -> int:
        made.append(value)
        return 2 * value

    assert [flow.call(double, 1), flow.call(double, 1), flow.call(double, 2)] == [2, 2, 4]
    assert made == [1, 2]
    assert flow.computed == 2


def test_what_two_meshes_did_not_use_is_forgotten() -> None:
    flow = MeshDataflow()
    made: list[int] = []

    def note(value: int) -> None:
        made.append(value)

    first, second, third = (Mesh.of([]) for _ in range(3))
    for each in (first, first, second):
        flow.advance_to(each)
        flow.call(note, 1)
    assert made == [1]
    flow.advance_to(third)
    flow.advance_to(first)
    flow.call(note, 1)
    assert made == [1, 1]


@pytest.mark.slow
def test_one_change_compiles_one_service_again() -> None:
    flow = MeshDataflow()
    scope = ProxyAttributes(labels=(("app", "s1"),), app_ports=(80,))
    before = compile_snapshot(Mesh.of(mesh()), scope, flow)
    made = flow.computed
    after = compile_snapshot(Mesh.of(mesh(changed=7)), scope, flow)
    # The excerpt of one host is compiled as it was and as it is. Then the parts that contain it are put together.
    assert flow.computed - made == 24
    (old,), (new,) = ([each for each in found.route_tables if each.name == "80"] for found in (before, after))
    changed = [b.name for a, b in zip(old.virtual_hosts, new.virtual_hosts, strict=True) if a is not b]
    assert changed == ["s7.default.svc.cluster.local:80"]
    assert all(a is b for a, b in zip(before.clusters[-20:], after.clusters[-20:], strict=True))
    ours, theirs = (
        join(*compile_halves(Mesh.of(mesh(changed=each)), scope, flow), flow.encoded, FORMAT) for each in (-1, 7)
    )
    assert 0 < len(theirs.since(ours)) <= 3


@pytest.mark.slow
def test_what_has_not_changed_for_long_is_not_compiled_again_with_its_neighbour() -> None:
    """Routes change all day, then one endpoint."""
    flow, builder, scope = MeshDataflow(), MeshBuilder(), ProxyAttributes(namespace="default")
    before = mesh()
    compile_snapshot(builder.build(before), scope, flow)
    for number in range(5):
        compile_snapshot(builder.build(mesh(changed=number)), scope, flow)
    moved = [each for each in documents(service(3).replace("10.0.0.3", "10.0.0.99")) if each.kind == "WorkloadEntry"]
    now = [moved[0] if each.key == moved[0].key else each for each in mesh(changed=4)]
    made = flow.computed
    compile_snapshot(builder.build(now), scope, flow)
    assert flow.computed - made < 20, "fewer than there are services"


@pytest.mark.slow
def test_a_memo_changes_nothing_but_the_work() -> None:
    flow = MeshDataflow()
    for documents_ in (mesh(), mesh(changed=3), mesh()):
        built = Mesh.of(documents_)
        for scope in (
            ProxyAttributes(),
            ProxyAttributes(namespace="other"),
            ProxyAttributes(labels=(("app", "s2"),), app_ports=(80,)),
        ):
            assert compile_snapshot(built, scope, flow) == compile_snapshot(built, scope)


@pytest.mark.slow
def test_what_a_proxy_serves_follows_the_endpoints() -> None:
    flow, builder = MeshDataflow(), MeshBuilder()
    here, there = (ProxyAttributes(address=address, app_ports=(80,)) for address in ("10.0.0.3", "10.0.0.99"))
    for address in ("10.0.0.3", "10.0.0.99", "10.0.0.5", "10.0.0.3"):
        moved = [each for each in documents(service(3).replace("10.0.0.3", address)) if each.kind == "WorkloadEntry"]
        built = builder.build([moved[0] if each.key == moved[0].key else each for each in mesh()])
        for scope in (here, there):
            found = compile_snapshot(built, scope, flow)
            assert found == compile_snapshot(built, scope)
            assert any(each.service.startswith("s3.") for each in found.telemetry.served) == (address == scope.address)


def test_proxies_share_what_is_the_same_for_both() -> None:
    flow = MeshDataflow()
    built = Mesh.of(mesh())
    compile_snapshot(built, ProxyAttributes(labels=(("app", "s1"),)), flow)
    made = flow.computed
    compile_snapshot(built, ProxyAttributes(labels=(("app", "s2"),)), flow)
    # Its services, their rules, and its half of the snapshot.
    assert flow.computed == made + 3


@pytest.mark.slow
def test_functions_of_the_mesh_are_called_again_when_what_they_read_has_changed() -> None:
    flow, made = MeshDataflow(), list[str]()

    def hosts(mesh: Mesh) -> tuple[str, ...]:
        made.append("hosts")
        return tuple(service.host for service in mesh.services)

    def count(mesh: Mesh, more: int) -> int:
        made.append("count")
        return len(flow.call(hosts, mesh)) + more

    def rules(mesh: Mesh) -> int:
        made.append("rules")
        return len(mesh.virtual_services)

    def ask(*, changed: int = -1, services: int = 20) -> tuple[int, int]:
        made.clear()
        flow.advance_to(Mesh.of(mesh(changed=changed)[: 3 * services]))
        return flow.call(count, flow.mesh, 1), flow.call(rules, flow.mesh)

    assert (ask(), made) == ((21, 20), ["count", "hosts", "rules"])
    assert (ask(), made) == ((21, 20), [])
    assert (ask(changed=3), made) == ((21, 20), ["rules"])
    assert (ask(services=19), made) == ((20, 19), ["hosts", "count", "rules"])


@pytest.mark.slow
def test_a_proxy_s_own_half_stays_whatever_routes_and_servers_others_have() -> None:
    flow = MeshDataflow()
    telling = documents(tracing_mesh("defaultProviders: {tracing: [otel]}"))
    scope = ProxyAttributes(labels=(("app", "s1"),), app_ports=(80,))
    own, shared = compile_halves(Mesh.of([*mesh(), *telling]), scope, flow)
    rule = resource("DestinationRule", "s9", "{host: s9}")
    for changed in (mesh(changed=7), mesh()[:-1], [*mesh(), *documents(rule)]):
        now, others = compile_halves(Mesh.of([*changed, *telling]), scope, flow)
        assert now is own
        assert others is not shared


def test_who_was_asked_may_read_more_later() -> None:
    """An equal answer leaves alone whoever has asked, who must still hear of what it was made of since."""

    def keys(mesh: Mesh) -> str:
        return mesh.jwks if mesh.home else ""

    def outcome(mesh: Mesh, flow: MeshDataflow) -> str:
        return f"keys: {flow.call(keys, mesh)}"

    flow = MeshDataflow()
    found = []
    for home, jwks in (("", ""), ("a", ""), ("a", "k"), ("", "k"), ("", ""), ("b", "")):
        flow.advance_to(Mesh(home=home, jwks=jwks))
        found.append(flow.call(outcome, flow.mesh, flow))
    assert found == ["keys: ", "keys: ", "keys: k", "keys: ", "keys: ", "keys: "]
