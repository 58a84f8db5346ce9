"""The entry point of the conversion: IstioOperators are the input, and the chart's values are the output. Pure.

Files are merged over their profile as by ``istioctl install -f A -f B``: maps are merged, and lists replaced.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from functools import reduce
from typing import Any, Final

from meshd.config.kinds.fields import thaw
from meshd.config.kinds.mesh.installation import INSTALLATION, overlay
from meshd.config.yaml.loader import objects_of
from meshd.config.yaml.origins import Origin, format_path
from meshd.config.yaml.parser import parse
from meshd.errors import ConfigError
from meshd.features.mixer.migration.converter import Conversion, Text
from meshd.features.mixer.migration.operator.deployments import convert_deployment
from meshd.features.mixer.migration.operator.fields import Field, Operator, Report, take_first, without_empty
from meshd.features.mixer.migration.operator.gateways import CHART_KEYS, GatewayConverter
from meshd.features.mixer.migration.operator.profiles import BASE, INGRESS, PROFILE_DIFFERENCES, PROFILES
from meshd.features.mixer.migration.operator.resources import CONTROL_RESOURCES, convert_sidecar_resources
from meshd.features.mixer.migration.operator.settings import convert_settings
from meshd.features.mixer.migration.results import ConversionEffect

_UNNEEDED_FIELDS: Final = {
    "*.hub *.tag *.image *.variant": "the value `image` names meshd's image",
    "spec.components.base.enabled": "the chart installs missing resource definitions",
    "spec.components.cni.* spec.values.cni.*": "the DaemonSet meshd-node replaces Istio's CNI plugin",
    "spec.components.ztunnel.* spec.values.ztunnel.*": "sidecars replace ztunnel",
}
"""Patterns for the fields that meshd does not need, with the reason."""
_HINTS: Final = {
    "*.k8s.overlays": "the chart applies no patches: set its values, or use Helm's --post-renderer",
    "*.proxy.include* *.proxy.exclude*": "use the pod annotations traffic.sidecar.istio.io/*",
    "spec.values.global.network": "set `network` if you need an east-west gateway (docs/operate/multi-cluster.md)",
    "spec.addonComponents.* *.kiali.* *.grafana.* spec.values.tracing.*": "the chart installs no add-ons",
    "*.secretVolumes": "name the Secrets in `credentialName`",
}
"""Patterns for the lost fields that have a replacement."""


def find_operators(texts: Iterable[Text]) -> list[Operator]:
    """The IstioOperators in these texts, in order. Unlike other resources, they need no name."""
    operators = []
    for text in texts:
        for value, marks, origin in objects_of(parse(text.text).trees, text.name):
            if isinstance(value, dict) and value.get("kind") == INSTALLATION[1]:
                operators.append(Operator(value, marks, origin))
    return operators


def convert_to_values(texts: Sequence[Text], *, beside_istio: bool = False) -> Conversion:
    """Convert the IstioOperators in these texts to one document with values.

    Args:
        texts: Files with YAML.
        beside_istio: Whether Istio keeps running in the cluster.

    Raises:
        ConfigError: the input is invalid, or does not describe one installation.
    """
    report = Report(_read_installation(texts))
    root = _merge_with_profile(report)
    root.take_fields(apiVersion=str, kind=str, metadata=dict, status=object)
    spec = root["spec"]
    gateways = GatewayConverter(spec, beside_istio).convert()
    has_control_plane = spec["components"]["pilot"]["enabled"]
    if has_control_plane.take(bool) is False:
        message = "there is no control plane, so the values have only gateways: add them to those of your mesh"
        has_control_plane.remark(ConversionEffect.NOTE, message)
        values = gateways
    else:
        values = _convert_mesh(spec)
        if beside_istio:
            values = _adapt_to_running_istio(values, spec)
        elif "revision" in values:
            message = f"only the label istio.io/rev={values['revision']} injects sidecars: meshd has no revision tags"
            spec["revision"].remark(ConversionEffect.DIFFERS, message)
        values |= {key: {"enabled": False} for key in CHART_KEYS.values()}
        values |= gateways
        _report_replaced_gateway(spec["components"]["ingressGateways"])
    for field in root.remaining():
        effect, reason = _explain_omission(field)
        field.remark(effect, f"left out: {reason}")
    messages = sorted(dict.fromkeys(report.messages), key=lambda message: (message.origin.file, message.origin.line))
    # YAML would write parts that appear twice as anchors, so each gets a copy.
    return Conversion((thaw(values),), tuple(messages), len(report.operators))


def _read_installation(texts: Sequence[Text]) -> list[Operator]:
    for text in texts:
        # The unreadable part may have settings that protect the mesh.
        for problem in parse(text.text).problems:
            raise ConfigError(str(problem), origin=str(Origin(text.name, problem.line, problem.column)))
    operators = find_operators(texts)
    if not operators:
        raise ConfigError("the input has no IstioOperator")
    names = set()
    for operator in operators:
        name = Field(Report([operator]), (), operator.value)["metadata"]["name"]
        if name.is_set:
            names.add(str(name.value))
        if len(names) > 1:
            raise name.error(f"{' and '.join(sorted(names))} are separate installations: convert one at a time")
    return operators


def _merge_with_profile(report: Report) -> Field:
    written = reduce(overlay, (operator.value for operator in report.operators))
    spec = Field(report, (), written)["spec"]
    if len(report.operators) > 1:
        origins = ", ".join(str(operator.origin) for operator in report.operators)
        spec.remark(ConversionEffect.NOTE, f"merged from {origins}: later values and lists replace earlier ones")
    for operator in report.operators[:-1]:
        own_report = Report([operator], messages=report.messages)
        _report_dropped_fields(Field(own_report, (), operator.value)["spec"], spec.value)
    profile = spec["profile"]
    name = profile.take(str) or "default"
    if name not in PROFILES:
        raise profile.error(f"unknown profile: use one of {', '.join(PROFILES)}, or give your own as the first file")
    if name in PROFILE_DIFFERENCES:
        profile.remark(ConversionEffect.DIFFERS, PROFILE_DIFFERENCES[name])
    if name == "demo":
        profile.remark(ConversionEffect.NOTE, "its provider `skywalking` is left out: meshd does not support it")
    defaults = {"spec": overlay(BASE, PROFILES[name])}
    return Field(report, (), overlay(defaults, written))


def _report_dropped_fields(field: Field, merged: Any) -> None:
    """Report the parts of one file that the merged files lack, such as the annotation of a private load balancer."""
    if merged is None:
        reason = "a later file replaces its list, but older versions of istioctl merge by name: repeat it in that file"
        field.leave_out(ConversionEffect.LOST, reason)
    elif isinstance(field.value, dict) and isinstance(merged, dict):
        for name in field.value:
            _report_dropped_fields(field[name], merged.get(name))
    elif isinstance(field.value, list) and isinstance(merged, list) and field.value != merged:
        items = {str(item.get("name")): item for item in merged if isinstance(item, dict)}
        for element in field.elements():
            if isinstance(element.value, dict) and element["name"].is_set:
                _report_dropped_fields(element, items.get(str(element["name"].value)))


def _convert_mesh(spec: Field) -> dict[str, Any]:
    """All values except those of gateways."""
    helm = spec["values"]
    global_values = helm["global"]
    values = convert_settings(spec)
    revision = take_first(object, helm["revision"], spec["revision"])
    if revision != "default":
        values["revision"] = revision
    if spec["components"]["ztunnel"]["enabled"].take(bool):
        values["ambientOnSidecars"] = True
        message = "ambient pods are unprotected until a restart gives them sidecars"
        spec["components"]["ztunnel"].remark(ConversionEffect.DIFFERS, message)
    values["cluster"] = global_values["multiCluster"]["clusterName"].take(str)
    values["imagePullSecrets"] = [{"name": secret.take(str)} for secret in global_values["imagePullSecrets"].elements()]
    values["sidecar"] = without_empty({"resources": convert_sidecar_resources(global_values["proxy"]["resources"])})
    pilot = spec["components"]["pilot"]
    values["control"] = convert_deployment(pilot["k8s"], helm["pilot"], global_values, CONTROL_RESOURCES)
    values["control"] |= helm["pilot"].take_fields(podLabels=dict)
    return without_empty(values)


def _adapt_to_running_istio(values: dict[str, Any], spec: Field) -> dict[str, Any]:
    """The values for a mesh that shares Istio's CA, and injects only the namespaces that ask for it."""
    control = {**values.get("control", {}), "caSecret": "cacerts"}
    control["trustDomain"] = values.get("meshConfig", {}).get("trustDomain") or "cluster.local"
    adapted = {**values, "revision": "meshd", "control": control}
    if "revision" in values:
        # A revision's ConfigMap has another name, so the chart must still create the one that meshd reads.
        spec["revision"].remark(ConversionEffect.NOTE, "left out: Istio still uses it, so the revision is `meshd`")
        return adapted
    for name, field in (("meshConfig", spec["meshConfig"]), ("meshNetworks", spec["values"]["global"]["meshNetworks"])):
        if adapted.pop(name, None):
            field.remark(ConversionEffect.NOTE, "left out: meshd reads Istio's ConfigMap `istio` in istio-system")
    for field in (
        spec["values"]["pilot"]["traceSampling"],
        spec["values"]["global"]["proxy"]["holdApplicationUntilProxyStarts"],
    ):
        field.leave_out(ConversionEffect.LOST, "Istio's ConfigMap does not have it: set it in `defaultConfig` there")
    namespace = spec["values"]["global"]["istioNamespace"]
    if namespace.peek(str) not in (None, "istio-system"):
        namespace.remark(ConversionEffect.DIFFERS, "copy the ConfigMap `istio` to istio-system, where meshd reads it")
    return adapted


def _report_replaced_gateway(gateways: Field) -> None:
    names = [gateway["name"].value or INGRESS for gateway in gateways.elements()]
    if INGRESS not in names:
        message = f"this list replaces that of the profile: add {INGRESS} if your cluster has it"
        gateways.remark(ConversionEffect.NOTE, message)


def _explain_omission(field: Field) -> tuple[ConversionEffect, str]:
    path = format_path(field.path)
    for effect, reasons in ((ConversionEffect.LOST, _HINTS), (ConversionEffect.NOTE, _UNNEEDED_FIELDS)):
        for patterns, reason in reasons.items():
            if any(fnmatchcase(path, pattern) for pattern in patterns.split()):
                return effect, reason
    return ConversionEffect.LOST, "meshd does not convert this field"
