"""Who may intercept which service."""

import math

import attrs
import pytest

from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.api.operator.credentials import OWNER
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.requests import Refusal
from meshd.control.intercepts.permission import (
    OPERATORS_ANNOTATION,
    counting_warnings,
    diversion_problem,
    find_namespace,
    leak_warnings,
    permitted_sidecars,
)
from meshd.control.registry.status import Node, NodeKey
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.intercepts import ALLOW_LABEL
from meshd.protocol.messages.proxy import CONTROL_NAMESPACE, Registration
from meshd.protocol.snapshot.formats import FIRST_FORMAT

OPEN = Document("Namespace", "v1", "", "staging", None, labels={ALLOW_LABEL: "true"})


def sidecars(namespace):
    workload = Workload(namespace, "api", "api-1", Registration("sidecar", "api"))
    key = NodeKey(f"spiffe://cluster.local/ns/{namespace}/sa/api", workload.node)
    return [Node(key, workload, ProxyAttributes(namespace=namespace), math.inf)]


@pytest.mark.parametrize(
    "change",
    [{"name": "other"}, {"kind": "ConfigMap"}, {"api_version": "example.com/v1"}, {"cluster": "west"}],
    ids=str,
)
def test_no_other_resource_takes_the_place_of_the_namespace(change):
    assert find_namespace([attrs.evolve(OPEN, **change), OPEN], "staging") is OPEN


@pytest.mark.parametrize("labels", [{}, {ALLOW_LABEL: "false"}], ids=["no label", "false"])
def test_a_namespace_needs_the_label(labels):
    with pytest.raises(Refusal, match="intercepts are off in staging"):
        permitted_sidecars(OWNER, attrs.evolve(OPEN, labels=labels), sidecars("staging"))


def test_the_label_does_not_open_the_namespace_of_the_control_plane():
    with pytest.raises(Refusal, match="cannot be intercepted"):
        permitted_sidecars(OWNER, attrs.evolve(OPEN, name=CONTROL_NAMESPACE), sidecars(CONTROL_NAMESPACE))


def test_a_list_of_operators_excludes_everybody_else_but_the_owner():
    namespace = attrs.evolve(OPEN, annotations={OPERATORS_ANNOTATION: "ann"})
    for operator in (Operator("ann", Role.VIEWER), OWNER):
        assert permitted_sidecars(operator, namespace, sidecars("staging")) == sidecars("staging")
    with pytest.raises(Refusal, match="bob may not intercept"):
        permitted_sidecars(Operator("bob", Role.ADMIN), namespace, sidecars("staging"))


def test_proxies_that_cannot_keep_an_intercept_in_the_mesh_are_named():
    def proxy(kind, namespace, **scope):
        workload = Workload(namespace, "api", kind, Registration(kind))
        return Node(NodeKey("", kind), workload, ProxyAttributes(namespace=namespace, **scope), math.inf)

    older = [proxy(kind, name, reads=FIRST_FORMAT) for kind, name in (("gateway", "edge"), ("sidecar", "staging"))]
    harmless = [proxy("gateway", "new"), proxy("sidecar", "other", reads=FIRST_FORMAT)]
    assert list(leak_warnings([*harmless, proxy("sidecar", "staging", envoy=True)], "staging")) == []
    of_older, of_envoy = leak_warnings([*older, *harmless, proxy("gateway", "envoy", envoy=True)], "staging")
    assert of_older.endswith(f"upgrade {older[0].full_name}, {older[1].full_name}")
    assert "gateway.envoy without --envoy" in of_envoy
    assert diversion_problem(older[1], OPEN) == ""
    assert "older release" in diversion_problem(older[1], OPEN, has_paths=True)


@pytest.mark.parametrize(("change", "count"), [({}, 0), ({"envoy": True}, 1), ({"reads": FIRST_FORMAT}, 1)], ids=str)
def test_the_proxies_that_count_a_developers_traffic_are_named(change, count):
    (node,) = sidecars("shop")
    node.scope = attrs.evolve(node.scope, **change)
    assert [warning.rpartition(": ")[2] for warning in counting_warnings([node])] == ["api-1.shop"] * count
