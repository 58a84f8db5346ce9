"""The inventory reads an instance again only when its facts can have changed."""

from meshd.config.model.hosts import service_host
from meshd.config.model.mesh import Mesh
from meshd.control.graph.builder import CallReports
from meshd.control.instances import inventory as inventory_module
from meshd.control.instances.instance import State, follow_instance
from meshd.control.registry.status import NodeKey
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.proxy import Registration
from tests.support.builders.control_parts import make_nodes
from tests.support.builders.documents import documents
from tests.support.builders.instances import inventory_of
from tests.support.builders.resources import resource


def register(nodes, service):
    registration = Registration(service=service, address="10.0.0.1", inbound_port=15006, app_port=80)
    key = NodeKey(f"spiffe://cluster.local/ns/default/sa/{service}", f"{service}.host.80")
    return nodes.register(key, Workload("default", service, key.name, registration), "cluster.local", 0)


async def test_only_changes_are_read(mock_clock, monkeypatch):
    clock, meshes, read = lambda: 1000 + mock_clock.current_time(), [Mesh.of(())], []
    nodes = make_nodes(clock)
    inventory = inventory_of(nodes, CallReports(), clock, mesh=lambda: meshes[-1])
    db, cache = register(nodes, "db"), register(nodes, "cache")

    def states(service):
        return [instance.state for instance in inventory.of(service_host(service, "default"))]

    def follow(before, seen, now):
        read.append(seen.proxy)
        return follow_instance(before, seen, now)

    assert (states("db"), states("store")) == ([State.SERVING], [])
    monkeypatch.setattr(inventory_module, "follow_instance", follow)

    meshes.append(Mesh.of(documents(resource("Service", "store", "{selector: {app: cache}, ports: [{port: 80}]}"))))
    assert (states("store"), read) == ([State.SERVING], [cache.key])

    nodes.poll_interrupted(db)
    assert (states("db"), read) == ([State.UNKNOWN], [cache.key, db.key])
