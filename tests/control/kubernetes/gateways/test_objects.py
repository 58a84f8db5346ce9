"""One case a file in ``tests/golden/gateway_deployment``: resources, a rule of dashes, the objects that a Gateway gets.

``MESHD_UPDATE_GOLDEN=1`` writes them anew; read the diff.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from meshd.config.model.gateway_api.own_proxies import with_istio_class
from meshd.control.kubernetes.gateways.plan import deployment_plan
from tests.support.builders.documents import documents
from tests.support.builders.gateway_api import CLASS, PROXY_TEMPLATE, deployed_gateway
from tests.support.builders.resources import resource

FOLDER = Path(__file__).parents[3] / "golden" / "gateway_deployment"
RULE = re.compile(r"^-{10,}$\n?", re.MULTILINE)


class Plain(yaml.SafeDumper):
    """Writes equal parts twice instead of an alias."""

    def ignore_aliases(self, data: object) -> bool:
        return True


@pytest.mark.parametrize("path", sorted(FOLDER.glob("*.yaml")), ids=lambda path: path.stem)
def test_golden(path: Path) -> None:
    configuration, expected = RULE.split(path.read_text())
    (plan,) = deployment_plan(documents(configuration), PROXY_TEMPLATE).gateways
    assert plan.fault is None
    found = [each.owned_by("0a-uid") for each in plan.objects]
    if os.environ.get("MESHD_UPDATE_GOLDEN"):
        written = yaml.dump_all(found, Dumper=Plain, sort_keys=False, width=110)
        path.write_text("\n".join((configuration.rstrip(), "-" * 40, written)))
        return
    assert found == list(yaml.safe_load_all(expected))


def gateway(parameters: str) -> str:
    reference = 'infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: own}}'
    return CLASS + deployed_gateway(more=reference) + resource("ConfigMap", "own", yaml.safe_load(parameters))


@pytest.mark.parametrize(
    ("parameters", "message"),
    [
        ("deploymnt: ''", "unknown key deploymnt: use serviceAccount, service, deployment"),
        ("deployment: '{'", "the value of deployment is not YAML"),
        ("deployment: '[1]'", "the value of deployment is not a YAML object"),
        ("service: 'metadata: {name: other}'", "the patch service changes the kind, the name"),
        ("service: 'metadata: null'", "the patch service changes the kind, the name"),
        ("service: 'kind: Secret'", "the patch service changes the kind, the name"),
        ("deployment: 'metadata: {ownerReferences: []}'", "the patch deployment changes the kind, the name, the owner"),
        ("deployment: 'metadata: {labels: null}'", "or a label by which"),
        (
            "service: 'spec: {ports: [{name: a}]}'",
            "the patch service is invalid: the element needs the field containerPort",
        ),
    ],
)
def test_invalid_parameters_have_a_reason(parameters: str, message: str) -> None:
    (plan,) = deployment_plan(documents(gateway(parameters)), PROXY_TEMPLATE).gateways
    assert plan.fault is not None
    assert plan.fault.reason == "InvalidParameters"
    assert message in plan.fault.message
    assert plan.objects == ()


def test_empty_parameters_change_nothing() -> None:
    (plan,) = deployment_plan(documents(gateway("deployment: ''")), PROXY_TEMPLATE).gateways
    assert [each.kind.kind for each in plan.objects] == ["ServiceAccount", "Service", "Deployment"]


def istio_objects(more: str = "", others: str = "", kind: str = "istio") -> dict[str, Any]:
    annotations = "annotations: {example.com/team: a, prometheus.io/port: '1', gateway.istio.io/name-override: edge}"
    text = deployed_gateway(labels="audience: staff, app: web", kind=kind, more=more)
    text = CLASS + others + text.replace("generation: 2,", f"generation: 2, {annotations},")
    (plan,) = deployment_plan(with_istio_class(tuple(documents(text))), PROXY_TEMPLATE).gateways
    return {"fault": plan.fault, **{each.kind.kind: each.value for each in plan.objects}}


@pytest.mark.parametrize(
    ("kind", "more", "copies"),
    [
        ("istio", "", True),
        ("istio", "infrastructure: {}", True),
        ("istio", "infrastructure: {labels: {}, annotations: {}}", False),
        ("istio", "infrastructure: {labels: {a: b}, annotations: {a: b}}", False),
        ("meshd", "", False),
    ],
)
def test_pods_of_the_class_istio_get_the_metadata_of_their_gateway(kind: str, more: str, copies: bool) -> None:
    pod = istio_objects(more, kind=kind)["Deployment"]["spec"]["template"]
    assert ("audience" in pod["metadata"]["labels"]) == copies
    assert ("audience=staff" in pod["spec"]["containers"][0]["args"]) == copies, "policies select these labels"
    assert ("example.com/team" in pod["metadata"]["annotations"]) == copies
    assert pod["metadata"]["annotations"]["prometheus.io/port"] != "1"
    assert pod["metadata"]["labels"]["service.istio.io/canonical-name"] == "edge"


def defaults(name: str, data: dict[str, str], namespace: str = "istio-system", of: str = "istio", day: int = 5) -> str:
    metadata = {"name": name, "namespace": namespace, "creationTimestamp": f"2026-01-0{day}T00:00:00Z"}
    metadata |= {"labels": {"gateway.istio.io/defaults-for-class": of}}
    return yaml.safe_dump({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}) + "---\n"


INTERNAL, NODE_PORT = ({"service": f"spec: {{type: {each}}}"} for each in ("ClusterIP", "NodePort"))


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        (defaults("a", INTERNAL), "ClusterIP"),
        (defaults("a", NODE_PORT) + defaults("b", INTERNAL, day=4), "ClusterIP"),
        (defaults("a", INTERNAL, of="meshd"), "LoadBalancer"),
        (defaults("a", INTERNAL, namespace="default"), "LoadBalancer"),
    ],
)
def test_the_oldest_defaults_of_the_class_apply(others: str, expected: str) -> None:
    spec = istio_objects(others=others)["Service"]["spec"]
    assert (spec["type"], spec["ipFamilyPolicy"]) == (expected, "PreferDualStack")


def test_the_parameters_of_a_gateway_change_the_defaults() -> None:
    others = defaults("a", {"service": "spec: {type: ClusterIP, sessionAffinity: ClientIP}"})
    others += defaults("own", NODE_PORT, namespace="default")
    found = istio_objects('infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: own}}', others)
    assert (found["Service"]["spec"]["type"], found["Service"]["spec"]["sessionAffinity"]) == ("NodePort", "ClientIP")


def test_invalid_defaults_create_no_load_balancer() -> None:
    found = istio_objects(others=defaults("internal", {"servce": "spec: {type: ClusterIP}"}))
    assert "the ConfigMap istio-system/internal has the unknown key servce" in found.pop("fault").message
    assert not found
