"""Converts the gateways of an IstioOperator, with their Services. Pure.

Source: ``operator/pkg/component/component.go`` and ``operator/pkg/render/manifest.go`` of Istio. The Helm values of
``istio-ingressgateway`` apply to all ingress gateways, whatever their names are. The same holds for egress gateways.
"""

from __future__ import annotations

from typing import Any, Final

import attrs

from meshd.config.kinds.containers import GATEWAY_RESOURCES
from meshd.config.kinds.mesh.installation import overlay
from meshd.config.model.replacement import ISTIO_NAMESPACE, REPLACES
from meshd.features.mixer.migration.operator.deployments import convert_deployment
from meshd.features.mixer.migration.operator.fields import Field, take_first, take_merged, without_empty
from meshd.features.mixer.migration.operator.profiles import EGRESS, INGRESS
from meshd.features.mixer.migration.results import ConversionEffect

CHART_KEYS: Final = {INGRESS: "gateway", EGRESS: "egressGateway"}
"""The chart's values for Istio's usual gateways. They get no name, so that ``values-istio.yaml`` can set one."""
SERVICE_FIELDS: Final[dict[str, type]] = {
    "allocateLoadBalancerNodePorts": bool,
    "clusterIP": str,
    "externalIPs": list,
    "healthCheckNodePort": int,
    "internalTrafficPolicy": str,
    "ipFamilies": list,
    "loadBalancerClass": str,
    "loadBalancerIP": str,
    "loadBalancerSourceRanges": list,
    "sessionAffinity": str,
    "sessionAffinityConfig": dict,
    "trafficDistribution": str,
}
"""The fields of the chart's ``serviceSpec``."""
_EXCLUSIVE_FIELDS: Final = ("clusterIP", "externalIPs", "healthCheckNodePort", "loadBalancerIP")
_IN_USE: Final = "Istio's gateway still uses it"


@attrs.frozen
class GatewayConverter:
    """Converts the gateways in ``spec``. ``beside_istio``: Istio's gateways keep their addresses and node ports."""

    spec: Field
    beside_istio: bool

    def convert(self) -> dict[str, Any]:
        """The values of all enabled gateways."""
        values: dict[str, Any] = {}
        names = set()
        for list_name, usual_name in (("ingressGateways", INGRESS), ("egressGateways", EGRESS)):
            helm = self.spec["values"]["gateways"][usual_name]
            for component in _select_gateways(self.spec["components"][list_name], helm):
                name = component["name"].take(str) or usual_name
                if name in names:
                    raise component["name"].error("the chart has all gateways in one namespace: use different names")
                names.add(name)
                gateway = self._convert_gateway(component, helm, usual_name)
                if name == usual_name:
                    values[CHART_KEYS[name]] = {"enabled": True, **gateway}
                else:
                    extra_gateways = values.setdefault("extraGateways", {})
                    extra_gateways[name] = {"serviceAccount": f"{name}-service-account", **gateway}
        return values

    def _convert_gateway(self, component: Field, helm: Field, usual_name: str) -> dict[str, Any]:
        global_values = self.spec["values"]["global"]
        k8s = component["k8s"]
        gateway = {"podLabels": self._convert_labels(component, usual_name)}
        gateway |= self._convert_service(k8s, helm)
        gateway |= convert_deployment(k8s, helm, global_values, GATEWAY_RESOURCES)
        # Unless the values repeat the defaults, a gateway gets the resources of sidecars, unlike in Istio.
        gateway["resources"] = overlay(GATEWAY_RESOURCES, gateway.get("resources"))
        # Istio applies these two defaults to gateways, but not to istiod.
        node_selector = take_first(dict, helm["nodeSelector"], global_values["defaultNodeSelector"]) or {}
        gateway["nodeSelector"] = node_selector | take_merged(k8s["nodeSelector"])
        tolerations = take_first(list, k8s["tolerations"], helm["tolerations"], global_values["defaultTolerations"])
        return without_empty({**gateway, "tolerations": tolerations})

    def _convert_labels(self, component: Field, usual_name: str) -> dict[str, Any]:
        """Labels with which the Gateways and policies of Istio's gateway select the new one."""
        labels = {"istio": usual_name.removeprefix("istio-")} | take_merged(component["label"])
        # The chart sets the label app itself. REPLACES makes selectors match the old value.
        app = labels.pop("app", usual_name)
        default_namespace = self.spec["values"]["global"]["istioNamespace"]
        namespace = take_first(str, component["namespace"], default_namespace) or ISTIO_NAMESPACE
        if namespace != ISTIO_NAMESPACE:
            message = (
                f"the gateway runs in the chart's namespace, with another identity: copy its Secrets from {namespace}"
            )
            component["namespace"].remark(ConversionEffect.DIFFERS, message)
        return {**labels, REPLACES: f"{app}.{namespace}"}

    def _convert_service(self, k8s: Field, helm: Field) -> dict[str, Any]:
        service = k8s["service"]
        service_spec: dict[str, Any] = {}
        for name, expected in SERVICE_FIELDS.items():
            if self.beside_istio and name in _EXCLUSIVE_FIELDS and service[name].value != "None":
                service[name].leave_out(ConversionEffect.NOTE, _IN_USE)
                helm[name].leave_out(ConversionEffect.NOTE, _IN_USE)
            else:
                service_spec[name] = take_first(expected, service[name], helm[name])
        annotations = (k8s["serviceAnnotations"], helm["serviceAnnotations"])
        for field in annotations:
            if self.beside_istio and field.is_set:
                message = "both gateways have them: remove those that claim an address or a DNS name"
                field.remark(ConversionEffect.DIFFERS, message)
        return {
            "serviceType": _convert_service_type(k8s, helm),
            "ports": self._convert_ports(service["ports"], helm["ports"]),
            "serviceAnnotations": take_merged(*annotations),
            "externalTrafficPolicy": take_first(str, service["externalTrafficPolicy"], helm["externalTrafficPolicy"]),
            "ipFamilyPolicy": take_first(str, service["ipFamilyPolicy"], helm["ipFamilyPolicy"]),
            "serviceSpec": without_empty(service_spec),
        }

    def _convert_ports(self, own_ports: Field, default_ports: Field) -> list[dict[str, Any]]:
        ports = []
        for field in own_ports.elements() or default_ports.elements():
            if field["protocol"].take(str) not in (None, "TCP"):
                field.leave_out(ConversionEffect.LOST, "the gateway serves only TCP, so it has no HTTP/3")
                continue
            port = field.take_fields(name=str, port=int, targetPort=object, appProtocol=str)
            if "port" not in port:
                raise field.error("the field `port` is missing")
            if self.beside_istio:
                field["nodePort"].leave_out(ConversionEffect.NOTE, _IN_USE)
            else:
                port |= field.take_fields(nodePort=int)
            ports.append(port)
        return ports


def _convert_service_type(k8s: Field, helm: Field) -> str | None:
    service_type = take_first(str, k8s["service"]["type"], helm["type"])
    has_patch = any(patch["kind"].value == "Service" for patch in k8s["overlays"].elements())
    if has_patch and service_type != "ClusterIP":
        # The other fields stay, so that the gateway still has its loadBalancerSourceRanges if the user exposes it.
        reason = (
            f"a patch may keep the Service private, so serviceType is ClusterIP instead of {service_type}: "
            "change it back, or remove any node ports, externalTrafficPolicy and load balancer settings"
        )
        k8s["overlays"].leave_out(ConversionEffect.LOST, reason)
        return "ClusterIP"
    return service_type


def _select_gateways(components: Field, helm: Field) -> list[Field]:
    """The gateways of one list that the values contain."""
    enables_all = helm["enabled"].take(bool)
    helm["name"].leave_out(ConversionEffect.NOTE, "the name under `components` counts, as in Istio")
    selected = []
    for component in components.elements():
        if component["enabled"].take(bool) is False and not enables_all:
            component.leave_out(ConversionEffect.NOTE, "the gateway is disabled")
        elif component["label"]["topology.istio.io/network"].is_set:
            hint = "the chart's value `network` adds an east-west gateway (docs/operate/multi-cluster.md)"
            component.leave_out(ConversionEffect.LOST, hint)
        else:
            selected.append(component)
    if not selected:
        helm.leave_out(ConversionEffect.NOTE, "no gateway uses these values")
    elif enables_all is False:
        helm["enabled"].leave_out(ConversionEffect.DIFFERS, "the gateway stays enabled: disable it under `components`")
    return selected
