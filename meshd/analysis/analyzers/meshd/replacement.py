"""Protection of Istio's gateway that a gateway of meshd lacks, although it serves the same routes. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.istio.services import selecting_services
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.security import Action, AuthorizationPolicy, RequestAuthentication
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import GATEWAY_PROXY, KnownWorkload
from meshd.config.model.replacement import REPLACES, replaced_namespace, selects_labels
from meshd.config.model.resource import selector_labels, target_refs
from meshd.config.yaml.document import Document

PROTECTION_LOST: Final = Code(
    "MD0181",
    "GatewayLacksProtection",
    Level.WARNING,
    "A security policy protects an Istio gateway, but not the meshd gateway that serves the same routes.",
    f"Give meshd's gateway the label {REPLACES}, and the other labels and the ports of Istio's.",
    only_unsupported=True,
)
TARGET_PORTS: Final = {"8080": "80", "8443": "443"}
"""The ports at which Istio's default gateway listens, with those of its Service."""


@analyzer("meshd.ReplacedGateways", "gateways have the policies of the gateways that they replace", PROTECTION_LOST)
@for_each(AuthorizationPolicy, RequestAuthentication)
def check_replacements(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds policies that miss a gateway because of its namespace, its labels or its ports."""
    if target_refs(document.resource):
        return
    selector = selector_labels(document.resource)
    namespace = None if document.namespace == context.mesh.root_namespace else document.namespace
    by_name = {
        f"{each.namespace}/{each.labels.get('app', each.name)}": each
        for each in context.pods.select(dict([GATEWAY_PROXY]))
    }
    for name, gateway in by_name.items():
        role = gateway.labels.get("istio")
        if role is None or gateway.labels.get(REPLACES) == "none":
            continue
        namespaces = {None, gateway.namespace, replaced_namespace(gateway.namespace, gateway.labels)}
        if namespace in namespaces and selects_labels(selector.items(), gateway.labels):
            if selector and isinstance(document.resource, AuthorizationPolicy):
                yield from _check_ports(context, document.resource, gateway, name)
            continue
        for other in context.pods.select({"istio": role, **selector}, namespace):
            if other.document and other.labels.get("istio") == role and GATEWAY_PROXY not in other.labels.items():
                replaced = f"{other.labels.get('app', other.name)}.{other.namespace}"
                message = (
                    f"this policy protects {replaced}, but not {name}, which also serves the routes for istio={role}: "
                    f"give that gateway the labels of this selector, and {REPLACES}={replaced}"
                )
                yield PROTECTION_LOST.problem(("spec", "selector"), message)
                break


def _check_ports(
    context: AnalyzerContext, policy: AuthorizationPolicy, gateway: KnownWorkload, name: str
) -> Iterator[Problem]:
    services = selecting_services(context, gateway)
    listening = {str(port.targetPort or port.port) for each in services for port in each.resource.ports}
    allows = policy.action is Action.ALLOW
    for index, rule in enumerate(policy.rules):
        operations = (each.operation for each in rule.to if each.operation is not None)
        conditions = (each for each in rule.when if each.key == "destination.port")
        closed = {port for each in operations for port in (each.notPorts if allows else each.ports)}
        closed |= {port for each in conditions for port in (each.notValues if allows else each.values)}
        for target, port in TARGET_PORTS.items():
            if target in closed - listening and port in listening - closed:
                message = f"Istio's gateway listens on port {target}, but {name} on {port}: add this port to the rule"
                yield PROTECTION_LOST.problem(("spec", "rules", index), message)
