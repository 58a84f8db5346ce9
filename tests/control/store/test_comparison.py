"""Whether a store has the resources of a file, also as Kubernetes stores them."""

import pytest

from meshd.config.yaml.loader import Loader
from meshd.control.store.comparison import different_resources
from meshd.control.store.parsed import ParsedTexts

ROUTE = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: a%s}\nspec: {rules: [{%s}]}"
SERVICE = "apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec: {%s}"
BACKEND = "backendRefs: [{name: a, port: 80}]"
DEFAULTS = (
    "matches: [{path: {type: PathPrefix, value: /}}], "
    "backendRefs: [{name: a, port: 80, group: '', kind: Service, weight: 1}]"
)
ADDED = ", labels: {app.kubernetes.io/instance: a}, annotations: {argocd.argoproj.io/tracking-id: a}"


def documents(text, file):
    resources, _ = ParsedTexts().read(Loader(), text, file)
    assert resources[0].entry.document
    return [resource.entry.document for resource in resources]


@pytest.mark.parametrize(
    ("wanted", "stored", "is_same"),
    [
        (ROUTE % ("", BACKEND), ROUTE % (ADDED, DEFAULTS), True),
        (ROUTE % ("", BACKEND), ROUTE % ("", DEFAULTS.replace("value: /", "value: /a")), False),
        (ROUTE % ("", BACKEND), ROUTE % ("", DEFAULTS.replace("weight: 1", "weight: 0")), False),
        (ROUTE % ("", BACKEND), ROUTE % ("", f"{DEFAULTS}, timeouts: {{request: 1s}}"), False),
        (ROUTE % ("", BACKEND), ROUTE % (", annotations: {istio.io/dry-run: 'true'}", DEFAULTS), False),
        (ROUTE % (", namespace: other", BACKEND), ROUTE % ("", DEFAULTS), False),
        (SERVICE % "ports: [{port: 80}]", SERVICE % "clusterIP: 10.0.0.1, ports: [{port: 80, targetPort: 80}]", True),
        (SERVICE % "ports: [{port: 80}]", SERVICE % "clusterIP: 10.0.0.1, ports: [{port: 81, targetPort: 81}]", False),
    ],
)
def test_only_the_additions_of_a_cluster_are_no_difference(wanted, stored, is_same):
    files = documents(wanted, "own.yaml")
    in_cluster = documents(stored, "kubernetes://default/Kind/a")
    assert (not different_resources(files, in_cluster, is_cluster=True)) == is_same
    assert different_resources(files, documents(stored, "store.yaml"), is_cluster=False)
    assert not different_resources(files, documents(wanted, "store.yaml"), is_cluster=False)
