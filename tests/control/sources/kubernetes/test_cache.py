"""The objects of a cluster that is the store."""

from meshd.config.documents.merge import apply_source_set
from meshd.control.sources.kubernetes.cache import Objects
from meshd.control.sources.kubernetes.kinds import Resource
from meshd.control.sources.last_valid import LastValidResourceStore

ROUTES = Resource("networking.istio.io", "v1", "virtualservices", "VirtualService")
POLICIES = Resource("security.istio.io", "v1", "authorizationpolicies", "AuthorizationPolicy")


def value(name, version, **spec):
    metadata = {"name": name, "namespace": "shop", "resourceVersion": str(version)}
    return {"metadata": {**metadata, "creationTimestamp": "2020-01-01T00:00:00Z"}, "spec": spec}


def route(name, *hosts):
    return value(name, len(hosts), hosts=list(hosts), http=[{"route": [{"destination": {"host": "web"}}]}])


def hosts_in_force(sources):
    documents = (entry.document for entry in apply_source_set({}, sources).good.values())
    return {host for document in documents for host in getattr(document.resource, "hosts", ())}


def test_a_held_route_stays_held_after_a_restart(tmp_path):
    def start():
        memory = LastValidResourceStore(tmp_path)
        return memory, Objects(last_good=memory)

    def break_and_publish(objects):
        objects.put(POLICIES, value("deny", 2, action="DENNY", rules=[{}]))
        objects.put(ROUTES, route("a", "old.test", "added.test"))
        objects.put(ROUTES, route("b", "new.test"))
        return objects.read()

    memory, objects = start()
    objects.put(POLICIES, value("deny", 1, action="DENY", rules=[{}]))
    objects.put(ROUTES, route("a", "old.test"))
    objects.read()
    break_and_publish(objects)
    memory.save()
    assert hosts_in_force(break_and_publish(start()[1])) == {"old.test"}


def test_a_new_route_waits_while_policies_cannot_be_listed(tmp_path):
    objects = Objects(last_good=LastValidResourceStore(tmp_path))
    objects.put(ROUTES, route("a", "old.test"))
    objects.read()
    objects.set_problem(POLICIES, "forbidden")
    objects.put(ROUTES, route("b", "new.test"))
    assert hosts_in_force(objects.read()) == {"old.test"}
    objects.set_problem(POLICIES, "")
    assert hosts_in_force(objects.read()) == {"old.test", "new.test"}
