"""Istio's annotations on Kubernetes objects: which exist, on which kinds they are allowed, and which values are valid. Pure.

Source: ``istio.io/api/annotation/annotations.yaml`` for the annotations, Istio's ``pkg/kube/inject/validate.go`` for
their values, and Istio's ``analyzers/annotations`` and ``analyzers/maturity`` for the findings.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.config.kinds.conversion import Converter
from meshd.config.kinds.fields import FALSE, TRUE
from meshd.config.kinds.mesh.proxy_config import ProxyConfig
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, Level, Problem, warning
from meshd.config.model.findings import Finding
from meshd.config.validation.mesh import proxy_config
from meshd.config.yaml.document import Document, Path
from meshd.config.yaml.parser import parse
from meshd.control.kubernetes.injection.annotations import unused_settings
from meshd.errors import ConfigError

# The annotations that Istio defines, with the kinds on which they have an effect and their maturity.

ANY: Final = "Any"

SUPPRESS: Final = "galley.istio.io/analyze-suppress"
"""Finding codes that analyses do not report for this resource, separated by commas. ``*`` means all codes."""

INJECT: Final = "sidecar.istio.io/inject"
"""It also exists as a label, which is the newer form."""


@attrs.frozen
class Annotation:
    """One annotation. ``kinds`` are the kinds on which it has an effect."""

    name: str
    kinds: tuple[str, ...]
    alpha: bool = True
    deprecated: bool = False


_POD: Final = (
    "ambient.istio.io/bypass-inbound-capture",
    "ambient.istio.io/dns-capture",
    "inject.istio.io/templates",
    "istio.io/reroute-virtual-interfaces",
    "istio.io/rev",
    "prometheus.istio.io/merge-metrics",
    "proxy.istio.io/overrides",
    "readiness.status.sidecar.istio.io/applicationPorts",
    "readiness.status.sidecar.istio.io/failureThreshold",
    "readiness.status.sidecar.istio.io/initialDelaySeconds",
    "readiness.status.sidecar.istio.io/periodSeconds",
    "sidecar.istio.io/agentLogLevel",
    "sidecar.istio.io/bootstrapOverride",
    "sidecar.istio.io/componentLogLevel",
    "sidecar.istio.io/interceptionMode",
    "sidecar.istio.io/logLevel",
    "sidecar.istio.io/nativeSidecar",
    "sidecar.istio.io/proxyCPU",
    "sidecar.istio.io/proxyCPULimit",
    "sidecar.istio.io/proxyImage",
    "sidecar.istio.io/proxyImageType",
    "sidecar.istio.io/proxyMemory",
    "sidecar.istio.io/proxyMemoryLimit",
    "sidecar.istio.io/rewriteAppHTTPProbers",
    "sidecar.istio.io/statsEvictionInterval",
    "sidecar.istio.io/statsFlushInterval",
    "sidecar.istio.io/statsHistogramBins",
    "sidecar.istio.io/statsHistogramBuckets",
    "sidecar.istio.io/status",
    "sidecar.istio.io/userVolume",
    "sidecar.istio.io/userVolumeMount",
    "status.sidecar.istio.io/port",
    "traffic.sidecar.istio.io/excludeInboundPorts",
    "traffic.sidecar.istio.io/excludeInterfaces",
    "traffic.sidecar.istio.io/excludeOutboundIPRanges",
    "traffic.sidecar.istio.io/excludeOutboundPorts",
    "traffic.sidecar.istio.io/includeInboundPorts",
    "traffic.sidecar.istio.io/includeOutboundIPRanges",
    "traffic.sidecar.istio.io/includeOutboundPorts",
)

_OTHERS: Final = (
    Annotation("alpha.istio.io/canonical-serviceaccounts", ("Service",), deprecated=True),
    Annotation("alpha.istio.io/kubernetes-serviceaccounts", ("Service",), deprecated=True),
    Annotation("ambient.istio.io/redirection", ("Pod",), alpha=False),
    Annotation("ambient.istio.io/waypoint-inbound-binding", ("GatewayClass", "Gateway")),
    Annotation(SUPPRESS, (ANY,)),
    Annotation("gateway.istio.io/controller-version", (ANY,)),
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
    Annotation("proxy.istio.io/config", ("Pod",), alpha=False),
    Annotation("sidecar.istio.io/discoveryAddress", ("Pod",), deprecated=True),
    Annotation("sidecar.istio.io/extraStatTags", ("Pod",), deprecated=True),
    Annotation(INJECT, ("Pod",), alpha=False, deprecated=True),
    Annotation("sidecar.istio.io/statsCompression", ("Pod",), deprecated=True),
    Annotation("sidecar.istio.io/statsInclusionPrefixes", ("Pod",), deprecated=True),
    Annotation("sidecar.istio.io/statsInclusionRegexps", ("Pod",), deprecated=True),
    Annotation("sidecar.istio.io/statsInclusionSuffixes", ("Pod",), deprecated=True),
    Annotation("topology.istio.io/controlPlaneClusters", ("Namespace",)),
    Annotation("traffic.istio.io/nodeSelector", ("Service",), alpha=False),
    Annotation("traffic.sidecar.istio.io/kubevirtInterfaces", ("Pod",), deprecated=True),
)

ANNOTATIONS: Final[dict[str, Annotation]] = {
    each.name: each for each in (*(Annotation(name, ("Pod",)) for name in _POD), *_OTHERS)
}
"""All annotations by name."""


def is_istios(name: str) -> bool:
    """Whether the name has a prefix of Istio's annotations, even if Istio does not define it."""
    return name == "kubernetes.io/ingress.class" or name.partition("/")[0].endswith("istio.io")


# Checks the values of Istio's annotations.

_QUANTITY: Final = re.compile(r"[+-]?(\d+(\.\d*)?|\.\d+)([numkMGTPE]|[KMGTPE]i|[eE][+-]?\d+)?", re.ASCII)
_INTERFACE: Final = re.compile(r"[a-zA-Z][a-zA-Z0-9_.\-]{0,14}")
"""Linux limits the name of a network interface to 15 characters."""

_CONVERTER: Final = Converter(protobuf=True)


def why_invalid(name: str, value: str) -> str:
    """Why the value of an annotation is invalid; "" if it is valid."""
    check = _CHECKS.get(name)
    return check(value) if check is not None else ""


def _mode(value: str) -> str:
    return "" if value in {"REDIRECT", "TPROXY", "NONE"} else f'"{value}" is not REDIRECT, TPROXY or NONE'


def _number(value: str) -> str:
    good = value.isascii() and value.isdigit() and int(value) < 2**32
    return "" if good else f'"{value}" is not a whole number'


def _truth(value: str) -> str:
    return "" if value in TRUE | FALSE else f'"{value}" is not true or false'


def _port(value: str) -> str:
    text = value.strip()
    good = text.isascii() and text.isdigit() and int(text) < 65536
    return "" if good else f'"{text}" is not a port'


def _ports(value: str) -> str:
    texts = value.strip().split(",") if value.strip() else []
    return next((wrong for text in texts if (wrong := _port(text))), "")


def _ports_or_all(value: str) -> str:
    return "" if value == "*" else _ports(value)


def _blocks(value: str) -> str:
    for text in value.split(",") if value else ():
        try:
            ipaddress.ip_network(text, strict=False)
        except ValueError:
            return f'"{text}" is not an address range such as 10.0.0.0/8'
        if "/" not in text:
            return f'"{text}" has no prefix length: write {text}/32'
    return ""


def _blocks_or_all(value: str) -> str:
    return "" if value == "*" else _blocks(value)


def _interfaces(value: str) -> str:
    names = [name.strip() for name in value.split(",")] if value else []
    return next(
        (f'"{name}" is not a valid name of a network interface' for name in names if not _INTERFACE.fullmatch(name)), ""
    )


def _quantity(value: str) -> str:
    return "" if _QUANTITY.fullmatch(value) else f'"{value}" is not a quantity such as 100m or 128Mi'


def _proxy(value: str) -> str:
    """Checks a ProxyConfig in YAML. Like Istio, it ignores unknown fields."""
    parsed = parse(value)
    if parsed.mistakes:
        return f"it is not valid YAML: {parsed.mistakes[0]}"
    config, problems = _CONVERTER.structure(parsed.trees[0].value if parsed.trees else None, ProxyConfig)
    wrong = [each for each in problems if each.level is Level.ERROR and not each.message.startswith("unknown field")]
    if config is not None:
        wrong += [each for each in proxy_config(config, (), "") if each.level is Level.ERROR]
    return wrong[0].text if wrong else ""


_CHECKS: Final[dict[str, Callable[[str], str]]] = {
    "istio.io/reroute-virtual-interfaces": _interfaces,
    "prometheus.istio.io/merge-metrics": _truth,
    "proxy.istio.io/config": _proxy,
    "readiness.status.sidecar.istio.io/failureThreshold": _number,
    "readiness.status.sidecar.istio.io/initialDelaySeconds": _number,
    "readiness.status.sidecar.istio.io/periodSeconds": _number,
    "sidecar.istio.io/interceptionMode": _mode,
    "sidecar.istio.io/proxyCPU": _quantity,
    "sidecar.istio.io/proxyCPULimit": _quantity,
    "sidecar.istio.io/proxyMemory": _quantity,
    "sidecar.istio.io/proxyMemoryLimit": _quantity,
    "status.sidecar.istio.io/port": _port,
    "traffic.sidecar.istio.io/excludeInboundPorts": _ports,
    "traffic.sidecar.istio.io/excludeInterfaces": _interfaces,
    "traffic.sidecar.istio.io/excludeOutboundIPRanges": _blocks,
    "traffic.sidecar.istio.io/excludeOutboundPorts": _ports,
    "traffic.sidecar.istio.io/includeInboundPorts": _ports_or_all,
    "traffic.sidecar.istio.io/includeOutboundIPRanges": _blocks_or_all,
    "traffic.sidecar.istio.io/kubevirtInterfaces": _interfaces,
}
"""The check for each annotation. It returns why a value is invalid; "" if it is valid."""


# Checks Istio's annotations on Kubernetes resources: name, kind and value.

MISPLACED = "IST0107"
UNKNOWN = "IST0108"
INVALID = "IST0125"
DEPRECATED = "IST0135"
ALPHA = "IST0136"

SET_BY_ISTIO: Final = frozenset({"gateway.istio.io/controller-version", "istio.io/rev", "sidecar.istio.io/status"})
"""Annotations that Istio itself sets, on any kind."""
SET_BY_CNI: Final = frozenset(
    {
        "sidecar.istio.io/interceptionMode",
        "traffic.sidecar.istio.io/excludeInboundPorts",
        "traffic.sidecar.istio.io/includeInboundPorts",
        "traffic.sidecar.istio.io/includeOutboundIPRanges",
    }
)
"""Annotations that Istio's CNI plug-in writes into every pod."""


def invalid_annotations(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds annotations that are unknown, deprecated, on the wrong kind, or invalid."""
    for document in _annotated(facts):
        yield from findings_of(document, _judge(document))


def unused_annotations(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds annotations of pods and pod templates that do not have their effect of Istio."""
    for workload in facts.pods.everything:
        if workload.document is None:
            continue
        path: Path = (*workload.path[:-1], "metadata", "annotations")
        try:
            problems = [
                warning((*path, name), f'"{name}": {text}', code=FIELD_NOT_SUPPORTED)
                for name, text in unused_settings(workload.annotations)
            ]
        except ConfigError as error:
            # For a Pod, ``invalid_annotations`` reports this.
            message = f"injection refuses these pods: {error}"
            problems = [] if workload.is_pod else [warning(path, message, code=INVALID)]
        yield from findings_of(workload.document, problems)


def alpha_annotations(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds annotations of alpha features."""
    for document in _annotated(facts):
        yield from findings_of(document, _alpha(document))


def _annotated(facts: AnalyzerContext) -> Iterator[Document]:
    for kind, group in (("Namespace", ""), ("Service", ""), ("Pod", ""), ("Deployment", "apps")):
        yield from (document for document in facts.metadata_of(kind, group) if document.annotations)


def _judge(document: Document) -> Iterator[Problem]:
    for name, value in document.annotations.items():
        if not is_istios(name) or name in SET_BY_ISTIO:
            continue
        path: Path = ("metadata", "annotations", name)
        known = ANNOTATIONS.get(name)
        if known is None:
            yield warning(path, f'Istio has no annotation "{name}": check the spelling', code=UNKNOWN)
            continue
        # With both the annotation and the new label, the annotation is there for older versions.
        if known.deprecated and not (name == INJECT and INJECT in document.labels):
            instead = f'; use the label "{INJECT}" instead' if name == INJECT else ""
            yield Problem(DEPRECATED, Level.INFO, path, f'the annotation "{name}" is deprecated{instead}')
        if ANY in known.kinds:
            continue
        if document.kind not in known.kinds:
            kinds = ", ".join(known.kinds)
            where = (
                " (here: in the metadata of the pod template)" if "Pod" in known.kinds and _templated(document) else ""
            )
            yield warning(path, f'"{name}" has no effect here: use it on {kinds}{where}', code=MISPLACED)
            continue
        wrong = why_invalid(name, value)
        if wrong:
            yield warning(path, f'"{name}": {wrong}', at_value=True, code=INVALID)


def _templated(document: Document) -> bool:
    return document.kind == "Deployment"


def _alpha(document: Document) -> Iterator[Problem]:
    for name in document.annotations:
        known = ANNOTATIONS.get(name)
        if known is None or not known.alpha or name in SET_BY_ISTIO:
            continue
        if name in SET_BY_CNI and document.kind == "Pod" and not _has_init_container(document):
            continue
        yield Problem(
            ALPHA,
            Level.INFO,
            ("metadata", "annotations", name),
            f'"{name}" belongs to an alpha feature, which may be incomplete and may change',
        )


def _has_init_container(document: Document) -> bool:
    containers = document.resource.get("spec", "initContainers") if document.resource is not None else ()
    return isinstance(containers, tuple) and any(each.get("name") == "istio-init" for each in containers)
