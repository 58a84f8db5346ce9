"""Istio's annotations on Kubernetes objects: which exist, on which kinds they are allowed, and which values are valid. Pure.

Source: ``istio.io/api/annotation/annotations.yaml`` for the annotations, Istio's ``pkg/kube/inject/validate.go`` for
their values, and Istio's ``analyzers/annotations`` and ``analyzers/maturity`` for the findings.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Iterator
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.index import WORKLOAD_KINDS
from meshd.config.compiler.http import HTTP_10
from meshd.config.kinds.conversion import Converter
from meshd.config.kinds.fields import FALSE, TRUE
from meshd.config.kinds.gateway_api.gateway import Gateway
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.proxy_config import ProxyConfig
from meshd.config.kinds.networking.proxies import ProxyConfig as ProxyConfigResource
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.codes import NOT_SUPPORTED, Code
from meshd.config.model.discovery.kubernetes import KnownWorkload, known_workload
from meshd.config.model.gateway_api.infrastructure import MANAGED, proxy_annotations
from meshd.config.model.gateway_api.status.conditions import decided_own_proxies
from meshd.config.validation.mesh import DNS_AUTO_ALLOCATE, check_proxy_config
from meshd.config.yaml.document import Document, Path
from meshd.config.yaml.parser import parse
from meshd.control.kubernetes.injection.annotations import (
    CONFIG,
    INTERCEPTION_MODES,
    TEMPLATES,
    is_gateway,
    is_interface_name,
    is_port,
    proxy_settings,
    unused_gateway_settings,
    unused_settings,
    variable_problem,
)
from meshd.control.kubernetes.injection.selection import PROXY_KIND
from meshd.errors import ConfigError
from meshd.protocol.messages import ambient
from meshd.protocol.messages.proxy import GatewayTopology
from meshd.protocol.messages.scraping import scraping_settings
from meshd.protocol.snapshot.variables import CERTIFICATE_TTL
from meshd.proxy.variables import read_variables

MISPLACED: Final = Code(
    "IST0107",
    "MisplacedAnnotation",
    Level.WARNING,
    "An annotation is on a kind for which it has no effect.",
    "Move it to the kind that the message names. For pods of a Deployment, use spec.template.metadata.",
)
UNKNOWN: Final = Code(
    "IST0108",
    "UnknownAnnotation",
    Level.WARNING,
    "An annotation has an Istio prefix, but Istio does not define it.",
    "Correct its name or remove it.",
)
INVALID: Final = Code(
    "IST0125",
    "InvalidAnnotation",
    Level.WARNING,
    "An annotation has an invalid value.",
    "Use the format that the message names.",
)
INVALID_VARIABLE: Final = Code(
    "MD0370",
    "InvalidProxySetting",
    Level.ERROR,
    "A limit, log setting or certificate lifetime in a ProxyConfig or in proxyMetadata is invalid. Proxies ignore it.",
    "Correct the value that the message names.",
)
DEPRECATED: Final = Code(
    "IST0135", "DeprecatedAnnotation", Level.INFO, "An annotation is deprecated.", "Use its replacement."
)
ALPHA: Final = Code(
    "IST0136",
    "AlphaAnnotation",
    Level.INFO,
    "An annotation belongs to an alpha feature. This analysis runs only on request (--analyzer).",
    "Do not rely on the feature in production.",
)


ANY_KIND: Final = "Any"

SUPPRESS: Final = "galley.istio.io/analyze-suppress"
"""Finding codes that analyses do not report for this resource, separated by commas. ``*`` means all codes."""

INJECT: Final = "sidecar.istio.io/inject"
"""It also exists as a label, which is the newer form."""


Check = Callable[[str], str]
"""Returns why a value is invalid; "" if it is valid."""


@attrs.frozen
class Annotation:
    """One annotation. ``kinds`` are the kinds on which it has an effect."""

    name: str
    kinds: tuple[str, ...]
    alpha: bool = True
    deprecated: bool = False
    check: Check | None = None


def has_istio_prefix(name: str) -> bool:
    """Whether the name has a prefix of Istio's annotations, even if Istio does not define it."""
    return name == "kubernetes.io/ingress.class" or name.partition("/")[0].endswith("istio.io")


_QUANTITY: Final = re.compile(r"[+-]?(\d+(\.\d*)?|\.\d+)([numkMGTPE]|[KMGTPE]i|[eE][+-]?\d+)?", re.ASCII)

_CONVERTER: Final = Converter(protobuf=True)


def value_problem(name: str, value: str) -> str:
    """Why the value of an annotation is invalid; "" if it is valid."""
    check = ANNOTATIONS[name].check if name in ANNOTATIONS else None
    return check(value) if check is not None else ""


def _check_mode(value: str) -> str:
    return "" if value in INTERCEPTION_MODES else f'"{value}" is not REDIRECT, TPROXY or NONE'


def _check_number(value: str) -> str:
    valid = value.isascii() and value.isdigit() and len(value) <= 10 and int(value) < 2**32
    return "" if valid else f'"{value}" is not a whole number'


def _check_boolean(value: str) -> str:
    return "" if value in TRUE | FALSE else f'"{value}" is not true or false'


def _check_port(value: str) -> str:
    text = value.strip()
    return "" if is_port(text) else f'"{text}" is not a port'


def _check_ports(value: str) -> str:
    texts = value.strip().split(",") if value.strip() else []
    return next((reason for text in texts if (reason := _check_port(text))), "")


def _check_ports_or_all(value: str) -> str:
    return "" if value == "*" else _check_ports(value)


def _check_ranges(value: str) -> str:
    for text in value.split(",") if value else ():
        try:
            ipaddress.ip_network(text, strict=False)
        except ValueError:
            return f'"{text}" is not an address range such as 10.0.0.0/8'
        if "/" not in text:
            return f'"{text}" has no prefix length: write {text}/32'
    return ""


def _check_ranges_or_all(value: str) -> str:
    return "" if value == "*" else _check_ranges(value)


def _check_interfaces(value: str) -> str:
    names = [name.strip() for name in value.split(",")] if value else []
    return next(
        (f'"{name}" is not a valid network interface name' for name in names if not is_interface_name(name)), ""
    )


def _check_quantity(value: str) -> str:
    return "" if _QUANTITY.fullmatch(value) else f'"{value}" is not a quantity such as 100m or 128Mi'


def _check_proxy_config(value: str) -> str:
    """Checks a ProxyConfig in YAML. Like Istio, it ignores unknown fields."""
    parsed = parse(value)
    if parsed.problems:
        return f"it is not valid YAML: {parsed.problems[0]}"
    config, problems = _CONVERTER.structure(parsed.trees[0].value if parsed.trees else None, ProxyConfig)
    errors = [each for each in problems if each.level is Level.ERROR and each.missing is None]
    if config is not None:
        errors += [each for each in check_proxy_config(config, (), "") if each.level is Level.ERROR]
    return errors[0].text if errors else ""


_POD_ANNOTATIONS: Final[dict[str, Check | None]] = {
    "ambient.istio.io/bypass-inbound-capture": None,
    "ambient.istio.io/dns-capture": None,
    "inject.istio.io/templates": None,
    "istio.io/reroute-virtual-interfaces": _check_interfaces,
    "istio.io/rev": None,
    "prometheus.istio.io/merge-metrics": _check_boolean,
    "prometheus.istio.io/scrape-targets": None,
    "proxy.istio.io/overrides": None,
    "readiness.status.sidecar.istio.io/applicationPorts": None,
    "readiness.status.sidecar.istio.io/failureThreshold": _check_number,
    "readiness.status.sidecar.istio.io/initialDelaySeconds": _check_number,
    "readiness.status.sidecar.istio.io/periodSeconds": _check_number,
    "sidecar.istio.io/agentLogLevel": None,
    "sidecar.istio.io/bootstrapOverride": None,
    "sidecar.istio.io/componentLogLevel": None,
    "sidecar.istio.io/interceptionMode": _check_mode,
    "sidecar.istio.io/logLevel": None,
    "sidecar.istio.io/nativeSidecar": None,
    "sidecar.istio.io/proxyCPU": _check_quantity,
    "sidecar.istio.io/proxyCPULimit": _check_quantity,
    "sidecar.istio.io/proxyImage": None,
    "sidecar.istio.io/proxyImageType": None,
    "sidecar.istio.io/proxyMemory": _check_quantity,
    "sidecar.istio.io/proxyMemoryLimit": _check_quantity,
    "sidecar.istio.io/rewriteAppHTTPProbers": None,
    "sidecar.istio.io/statsEvictionInterval": None,
    "sidecar.istio.io/statsFlushInterval": None,
    "sidecar.istio.io/statsHistogramBins": None,
    "sidecar.istio.io/statsHistogramBuckets": None,
    "sidecar.istio.io/status": None,
    "sidecar.istio.io/userVolume": None,
    "sidecar.istio.io/userVolumeMount": None,
    "status.sidecar.istio.io/port": _check_port,
    "traffic.sidecar.istio.io/excludeInboundPorts": _check_ports,
    "traffic.sidecar.istio.io/excludeInterfaces": _check_interfaces,
    "traffic.sidecar.istio.io/excludeOutboundIPRanges": _check_ranges,
    "traffic.sidecar.istio.io/excludeOutboundPorts": _check_ports,
    "traffic.sidecar.istio.io/includeInboundPorts": _check_ports_or_all,
    "traffic.sidecar.istio.io/includeOutboundIPRanges": _check_ranges_or_all,
    "traffic.sidecar.istio.io/includeOutboundPorts": None,
}

_OTHER_ANNOTATIONS: Final = (
    Annotation("alpha.istio.io/canonical-serviceaccounts", ("Service",), deprecated=True),
    Annotation("alpha.istio.io/kubernetes-serviceaccounts", ("Service",), deprecated=True),
    Annotation("ambient.istio.io/redirection", ("Pod",), alpha=False),
    Annotation("ambient.istio.io/waypoint-inbound-binding", ("GatewayClass", "Gateway")),
    Annotation(SUPPRESS, (ANY_KIND,)),
    Annotation("gateway.istio.io/controller-version", (ANY_KIND,)),
    Annotation("gateway.istio.io/name-override", ("Gateway",)),
    Annotation("gateway.istio.io/service-account", ("Gateway",)),
    Annotation("istio.io/autoRegistrationGroup", ("WorkloadEntry",)),
    Annotation("istio.io/connectedAt", ("WorkloadEntry",)),
    Annotation("istio.io/disconnectedAt", ("WorkloadEntry",)),
    Annotation("istio.io/dry-run", ("AuthorizationPolicy", "RateLimit")),
    Annotation("istio.io/use-waypoint-canary-weight", ("Service", "ServiceEntry", "Namespace")),
    Annotation("istio.io/workloadController", ("WorkloadEntry",)),
    Annotation("kubernetes.io/ingress.class", ("Ingress",), alpha=False),
    Annotation("networking.istio.io/exportTo", ("Service",)),
    Annotation("networking.istio.io/service-type", ("Gateway",)),
    Annotation("networking.istio.io/traffic-distribution", ("Namespace", "Service", "ServiceEntry")),
    Annotation("proxy.istio.io/config", ("Pod",), alpha=False, check=_check_proxy_config),
    Annotation("sidecar.istio.io/discoveryAddress", ("Pod",), deprecated=True),
    Annotation("sidecar.istio.io/extraStatTags", ("Pod",), deprecated=True),
    Annotation(INJECT, ("Pod",), alpha=False, deprecated=True),
    Annotation("sidecar.istio.io/statsCompression", ("Pod",), deprecated=True),
    Annotation("sidecar.istio.io/statsInclusionPrefixes", ("Pod",), deprecated=True),
    Annotation("sidecar.istio.io/statsInclusionRegexps", ("Pod",), deprecated=True),
    Annotation("sidecar.istio.io/statsInclusionSuffixes", ("Pod",), deprecated=True),
    Annotation("topology.istio.io/controlPlaneClusters", ("Namespace",)),
    Annotation("traffic.istio.io/nodeSelector", ("Service",), alpha=False),
    Annotation("traffic.sidecar.istio.io/kubevirtInterfaces", ("Pod",), deprecated=True, check=_check_interfaces),
)

ANNOTATIONS: Final[dict[str, Annotation]] = {
    **{name: Annotation(name, ("Pod",), check=check) for name, check in _POD_ANNOTATIONS.items()},
    **{each.name: each for each in _OTHER_ANNOTATIONS},
}
"""All annotations by name."""


SET_BY_ISTIO: Final = frozenset({"gateway.istio.io/controller-version", "istio.io/rev", "sidecar.istio.io/status"})
"""Annotations that Istio itself sets, on any kind."""
READ_BY_PROMETHEUS: Final = frozenset({"prometheus.istio.io/secure-port", "prometheus.istio.io/secure-envoy-port"})
"""Istio's scrape jobs read these, but its list of annotations lacks them."""
SET_BY_CNI: Final = frozenset(
    {
        "sidecar.istio.io/interceptionMode",
        "traffic.sidecar.istio.io/excludeInboundPorts",
        "traffic.sidecar.istio.io/includeInboundPorts",
        "traffic.sidecar.istio.io/includeOutboundIPRanges",
    }
)
"""Annotations that Istio's CNI plug-in writes into every pod."""


@analyzer(
    "annotations.K8sAnalyzer",
    "Istio annotations exist, are on the right kind and have a valid value",
    MISPLACED,
    UNKNOWN,
    INVALID,
    DEPRECATED,
)
@for_each("Namespace", "Service", "Pod", "Deployment", unreadable=True)
def invalid_annotations(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds annotations that are unknown, deprecated, on the wrong kind, or invalid."""
    # All objects of a Gateway get its annotations, whatever kind they are meant for.
    if not _is_kubernetes_kind(document) or (MANAGED in document.labels and document.kind != "Pod"):
        return
    for name, value in document.annotations.items():
        if not has_istio_prefix(name) or name in SET_BY_ISTIO or name in READ_BY_PROMETHEUS:
            continue
        path: Path = ("metadata", "annotations", name)
        annotation = ANNOTATIONS.get(name)
        if annotation is None:
            yield UNKNOWN.problem(path, f'Istio has no annotation "{name}": check the spelling')
            continue
        # With both the annotation and the new label, the annotation is there for older versions.
        if annotation.deprecated and not (name == INJECT and INJECT in document.labels):
            replacement = f'; use the label "{INJECT}" instead' if name == INJECT else ""
            yield DEPRECATED.problem(path, f'the annotation "{name}" is deprecated{replacement}')
        if ANY_KIND in annotation.kinds:
            continue
        if document.kind not in annotation.kinds:
            kinds = ", ".join(annotation.kinds)
            in_template = "Pod" in annotation.kinds and document.kind == "Deployment"
            note = " (here: in the metadata of the pod template)" if in_template else ""
            yield MISPLACED.problem(path, f'"{name}" has no effect here: use it on {kinds}{note}')
            continue
        reason = value_problem(name, value)
        if reason:
            yield INVALID.problem(path, f'"{name}": {reason}', at_value=True)


@analyzer("meshd.PodAnnotations", "annotations of pods have the effect that they have in Istio", NOT_SUPPORTED, INVALID)
@for_each(*WORKLOAD_KINDS)
def unused_annotations(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds annotations of pods and pod templates that do not have their effect of Istio."""
    workload = known_workload(document)
    if workload is None or not workload.annotations:
        return
    path: Path = (*workload.path[:-1], "metadata", "annotations")
    config, namespace = context.mesh.config, context.namespaces.get(workload.namespace)
    is_ambient = config.ambientOnSidecars and ambient.is_ambient(workload.labels, namespace.labels if namespace else {})
    is_tproxy = is_ambient or config.defaultConfig.interceptionMode == "TPROXY"
    try:
        settings = tuple(unused_settings(workload.annotations, is_tproxy=is_tproxy))
        if PROXY_KIND in workload.labels and not is_gateway(workload.annotations):
            own = ((CONFIG, text) for text in unused_gateway_settings(workload.annotations))
            settings = (*(each for each in settings if each[0] != CONFIG), *own)
    except ConfigError as error:
        # For a Pod, ``invalid_annotations`` reports this.
        if not workload.is_pod:
            yield INVALID.problem(path, f"injection refuses these pods: {error}")
        return
    yield from (NOT_SUPPORTED.problem((*path, name), f'"{name}": {text}') for name, text in settings)


def topology_of(workload: KnownWorkload) -> GatewayTopology | None:
    """The topology in the annotation of a gateway's pods; None also if it is invalid."""
    try:
        return proxy_settings(workload.annotations, {}).topology
    except ConfigError:
        return None


@analyzer("meshd.GatewayAnnotations", "proxy settings of a Gateway reach its proxies", NOT_SUPPORTED, INVALID)
@for_each(Gateway)
def unused_gateway_annotations(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds proxy settings of a Gateway of the Gateway API that have no effect."""
    text = proxy_annotations(document).get(CONFIG)
    if text is None:
        return
    parent: Path = ("metadata",) if document.annotations.get(CONFIG) == text else ("spec", "infrastructure")
    path: Path = (*parent, "annotations", CONFIG)
    try:
        problems = [problem for _, problem in unused_settings({CONFIG: text, TEMPLATES: "gateway"})]
    except ConfigError as error:
        yield INVALID.problem(path, f'"{CONFIG}": {error.message}')
        return
    # Only a cluster writes a status, and only there the control plane starts proxies.
    if not context.in_files and (not document.status or decided_own_proxies(document) is False):
        problems = [
            "it has no effect, because the control plane starts no proxies for this Gateway; set it at the gateway that serves it"
        ]
    yield from (NOT_SUPPORTED.problem(path, f'"{CONFIG}": {problem}') for problem in problems)


@analyzer(
    "meshd.ProxyVariables",
    "variables of MeshConfig and of ProxyConfigs have an effect",
    NOT_SUPPORTED,
    INVALID_VARIABLE,
)
@for_each(ConfigMap, ProxyConfigResource)
def unused_variables(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds variables for proxies that nothing reads."""
    resource = document.resource
    if isinstance(resource, ProxyConfigResource):
        path, variables = ("spec", "environmentVariables"), resource.environmentVariables
    elif resource.mesh is not None:
        path, variables = ("data", "mesh"), resource.mesh.defaultConfig.proxyMetadata
    else:
        return
    try:
        scraping_settings(variables)
    except ConfigError as error:
        yield NOT_SUPPORTED.problem(path, f"injection refuses pods, because {error.message}")
    for name, problem in read_variables(variables.items()).problems.items():
        yield INVALID_VARIABLE.problem(path, f"{name}: {problem}")
    for name in variables:
        problem = "" if name in {"", CERTIFICATE_TTL, DNS_AUTO_ALLOCATE, *HTTP_10} else variable_problem(name)
        if problem and name not in context.derived(_telemetry_words):
            yield NOT_SUPPORTED.problem(path, problem)


def _telemetry_words(context: AnalyzerContext) -> frozenset[str]:
    """The words in all settings of logs and traces, which can name a variable in many places."""
    config, telemetries = context.mesh.config, [each.resource for each in context.all(Telemetry)]
    settings = (config.accessLogFormat, config.extensionProviders, config.defaultConfig.tracing, telemetries)
    return frozenset(re.findall(r"\w+", repr(settings)))


@analyzer(
    "maturity.AlphaAnalyzer",
    "no annotation belongs to an alpha feature",
    ALPHA,
    files_only="it runs only on request",
    on_request=True,
)
@for_each("Namespace", "Service", "Pod", "Deployment", unreadable=True)
def alpha_annotations(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds annotations of alpha features."""
    if not _is_kubernetes_kind(document):
        return
    for name in document.annotations:
        annotation = ANNOTATIONS.get(name)
        if annotation is None or not annotation.alpha or name in SET_BY_ISTIO:
            continue
        if name in SET_BY_CNI and document.kind == "Pod" and not _has_init_container(document):
            continue
        yield ALPHA.problem(
            ("metadata", "annotations", name),
            f'"{name}" belongs to an alpha feature, which may be incomplete and may change',
        )


def _is_kubernetes_kind(document: Document) -> bool:
    return document.key.group == ("apps" if document.kind == "Deployment" else "")


def _has_init_container(document: Document) -> bool:
    containers = document.resource.get("spec", "initContainers") if document.resource is not None else ()
    return isinstance(containers, tuple) and any(each.get("name") == "istio-init" for each in containers)
