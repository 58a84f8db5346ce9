"""One case a file in ``tests/golden/gateway_deployment``: resources, a rule of dashes, the objects that a Gateway gets.

``MESHD_UPDATE_GOLDEN=1`` writes them anew; read the diff.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest
import yaml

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
