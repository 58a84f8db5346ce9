"""Sidecar injection: which namespaces and pods get a sidecar, and the version of its image. Pure.

Source: Istio's ``analyzers/injection`` and ``analyzers/util/in_mesh.go``.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, findings_of
from meshd.analysis.analyzers.istio.annotations import INJECT
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.networking.proxies import ProxyConfig
from meshd.config.kinds.problems import ANY_RESOURCE, Level, Problem
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import PROXY, KnownWorkload
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.model.injection import INJECTION_LABEL, REVISION
from meshd.config.yaml.document import Document
from meshd.config.yaml.parser import parse
from meshd.protocol.messages import ambient
from meshd.protocol.messages.ambient import AMBIENT, DATAPLANE_MODE
from meshd.text import look_up_json

NOT_INJECTED: Final = Code(
    "IST0102",
    "NamespaceNotInjected",
    Level.INFO,
    "A namespace does not declare whether its pods get sidecars.",
    "Set the label istio-injection=enabled, or istio-injection=disabled if the namespace needs no sidecars.",
)
MISSING_PROXY: Final = Code(
    "IST0103",
    "PodMissingProxy",
    Level.WARNING,
    "A pod has no sidecar, although its namespace uses injection.",
    "Delete the pod. Its replacement gets a sidecar.",
)
SEVERAL_LABELS: Final = Code(
    "IST0123",
    "NamespaceMultipleInjectionLabels",
    Level.WARNING,
    "A namespace has several labels that control injection.",
    "Keep one of istio-injection, istio.io/rev and istio.io/dataplane-mode.",
)
INJECTED_BY_DEFAULT: Final = Code(
    "IST0148",
    "NamespaceInjectionEnabledByDefault",
    Level.INFO,
    "A namespace without an injection label gets sidecars, because the installation enables injection by default.",
    "Set the label istio-injection=disabled if its pods should not have sidecars.",
)
IMAGE_MISMATCH: Final = Code(
    "IST0158",
    "PodsIstioProxyImageMismatchInNamespace",
    Level.WARNING,
    "Pods run a different proxy image from the one that injection now sets.",
    "Restart the pods.",
)


IGNORED_NAMESPACES: Final = frozenset({"kube-system", "kube-public", "kube-node-lease", "local-path-storage"})
"""Namespaces of Kubernetes itself, which never get sidecars."""


def in_mesh(workload: KnownWorkload, context: AnalyzerContext) -> bool:
    """Whether a workload has a sidecar.

    A workload that is not a pod (a WorkloadEntry, the ingress gateway) always counts as part of the mesh. If there
    are no Namespace resources, the future pods of a Deployment count too, because meshes outside clusters do not need
    Namespaces. A Pod that already exists without a sidecar does not count.
    """
    if workload.document is None or workload.document.kind == "WorkloadEntry" or workload.has_proxy:
        return True
    if context.mesh.config.ambientOnSidecars and relies_on_ambient(workload, context):
        return workload.document.kind != "Pod" or not workload.document.status.get("podIP")
    for value in (workload.labels.get(INJECT), workload.annotations.get(INJECT)):
        if value is not None:
            return value == "true"
    namespace = context.namespaces.get(workload.namespace)
    if namespace is None:
        return not context.namespaces and workload.document.kind != "Pod"
    return namespace.labels.get(INJECTION_LABEL) == "enabled"


def is_ambient(workload: KnownWorkload) -> bool:
    """Whether a pod runs in ambient mode, without a sidecar."""
    return workload.annotations.get("ambient.istio.io/redirection") == "enabled"


def relies_on_ambient(workload: KnownWorkload, context: AnalyzerContext) -> bool:
    """Whether the labels of a pod or of its namespace ask for ambient mode."""
    return has_ambient_label(workload.labels, context.namespaces.get(workload.namespace))


def has_ambient_label(labels: Mapping[str, str], namespace: Document | None) -> bool:
    """Whether these labels or those of the namespace ask for ambient mode. A pod's ``none`` has priority."""
    return ambient.is_ambient(labels, {} if namespace is None else namespace.labels)


def is_ambient_namespace(namespace: Document | None) -> bool:
    """Whether the pods of a namespace run in ambient mode, without sidecars."""
    if namespace is None or namespace.labels.get(INJECTION_LABEL) == "enabled" or namespace.labels.get(REVISION):
        return False
    return namespace.labels.get(DATAPLANE_MODE) == AMBIENT


ISTIO_SYSTEM: Final = "istio-system"
"""The namespace of the injector, which gets no sidecars itself."""
INJECTOR: Final = "istio-sidecar-injector"
"""Name of the ConfigMap with the settings of injection. The one of a revision has ``-REVISION`` at its end."""


@analyzer(
    "injection.Analyzer",
    "namespaces declare whether they use injection, and their pods have a sidecar",
    NOT_INJECTED,
    MISSING_PROXY,
    SEVERAL_LABELS,
    INJECTED_BY_DEFAULT,
    delayed=True,
)
def check_injection(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds contradictory or missing labels of namespaces, and pods without their sidecar."""
    if not context.in_files and not context.pods.has_pods():
        return  # Only Kubernetes has injection.
    by_default = {
        name: look_up_json(values, "sidecarInjectorWebhook", "enableNamespacesByDefault") is True
        for name, values in _injector_configs(context)
    }
    injected: set[str] = set()
    for document in context.kind("Namespace"):
        if document.name != ISTIO_SYSTEM:
            yield from findings_of(document, _check_namespace(document, by_default))
            if document.labels.get(INJECTION_LABEL) == "enabled" and document.labels.get(DATAPLANE_MODE) != AMBIENT:
                injected.add(document.name)
    for workload in context.pods.pods:
        if workload.namespace in injected and _lacks_proxy(workload):
            assert workload.document is not None
            if workload.document.cluster and not context.in_files:
                continue  # The namespace of another cluster may have other labels.
            message = "the pod has no sidecar, although its namespace uses injection: restart the pod"
            # A manifest has no status. It gets its sidecar from a webhook, which another source may install.
            missing = None if workload.document.status else ANY_RESOURCE
            yield finding_of(workload.document, MISSING_PROXY.problem(("metadata", "name"), message, missing=missing))


def _check_namespace(document: Document, by_default: dict[str, bool]) -> Iterator[Problem]:
    labels = document.labels
    value = labels.get(INJECTION_LABEL)
    present = [INJECTION_LABEL] if value is not None else []
    if value is None or value == "enabled":
        present += [name for name in (REVISION, DATAPLANE_MODE) if name in labels]
    if len(present) > 1:
        listed = ", ".join(f"{name}={labels[name]}" for name in present)
        yield SEVERAL_LABELS.problem(
            ("metadata", "labels"), f"the namespace has several labels that control injection ({listed}): keep one"
        )
    if labels.get(DATAPLANE_MODE) == AMBIENT or value or REVISION in labels:
        return
    if by_default.get(_injector_name(labels.get(REVISION, ""))):
        message = "the namespace uses injection, because Istio is installed with enableNamespacesByDefault"
        yield INJECTED_BY_DEFAULT.problem(("metadata", "name"), message)
        return
    message = (
        f"the namespace does not use injection: set the label {INJECTION_LABEL}=enabled, or "
        f"{INJECTION_LABEL}=disabled if it needs no sidecars"
    )
    yield NOT_INJECTED.problem(("metadata", "name"), message)


def _lacks_proxy(workload: KnownWorkload) -> bool:
    value = workload.labels.get(INJECT, workload.annotations.get(INJECT, ""))
    return value.lower() != "false" and not workload.spec.get("hostNetwork") and not workload.has_proxy


def _injector_configs(context: AnalyzerContext) -> Iterator[tuple[str, Any]]:
    """The name and values of every ConfigMap with settings of injection."""
    for document in context.all(ConfigMap):
        if document.name.startswith(INJECTOR):
            try:
                yield document.name, json.loads(document.resource.data.get("values", ""))
            except ValueError:
                yield document.name, None


def _injector_name(revision: str) -> str:
    return INJECTOR if revision in {"", "default"} else f"{INJECTOR}-{revision}"


@analyzer(
    "injection.ImageAnalyzer",
    "pods run the current proxy image",
    IMAGE_MISMATCH,
    files_only="it compares pods with Istio's injector; `meshd proxy-status` shows the releases of proxies",
)
def check_proxy_images(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds namespaces whose pods run another proxy image than the current one."""
    images = {name: _proxy_image(values) for name, values in _injector_configs(context)}
    if not images:
        return
    outdated: dict[str, list[str]] = {}
    for workload in context.pods.pods:
        namespace = context.namespaces.get(workload.namespace)
        if namespace is None or workload.annotations.get("sidecar.istio.io/proxyImage"):
            continue
        revision = namespace.labels.get(REVISION)
        if revision is None and namespace.labels.get(INJECTION_LABEL) != "enabled":
            continue
        image = images.get(_injector_name(revision or ""))
        if image is None:
            continue
        current = {image, f"{image}-{_image_type(context, workload)}"}
        running = [
            each.get("image") for each in (*workload.containers, *workload.init_containers) if each.get("name") == PROXY
        ]
        if any(each not in current for each in running):
            outdated.setdefault(workload.namespace, []).append(workload.name)
    for name, pods in sorted(outdated.items()):
        message = f"these pods run an outdated proxy image: {', '.join(sorted(pods))}; restart them"
        yield finding_of(context.namespaces[name], IMAGE_MISMATCH.problem(("metadata", "name"), message))


def _proxy_image(values: Any) -> str:
    image = str(look_up_json(values, "global", "proxy", "image") or "")
    if "/" in image:
        return image
    hub, tag = look_up_json(values, "global", "hub") or "", look_up_json(values, "global", "tag") or ""
    return f"{hub}/{image}:{tag}"


def _image_type(context: AnalyzerContext, workload: KnownWorkload) -> str:
    """The image type, such as ``distroless``.

    It comes from the pod's annotation, else from the most specific ProxyConfig, else from MeshConfig.
    """
    image = context.mesh.config.defaultConfig.image
    candidates = [(-1, image.imageType if image is not None else "")]
    for document in context.all(ProxyConfig):
        config: ProxyConfig = document.resource
        if config.image is None or document.namespace not in {workload.namespace, context.mesh.root_namespace}:
            continue
        selector = config.selector.matchLabels if config.selector is not None else {}
        if selects(selector.items(), workload.labels):
            rank = 2 * bool(selector) + (document.namespace == workload.namespace)
            candidates.append((rank, config.image.imageType))
    trees = parse(workload.annotations.get("proxy.istio.io/config", "")).trees
    candidates += [(4, str(look_up_json(tree.value, "image", "imageType") or "")) for tree in trees]
    _, image_type = max((each for each in candidates if each[1]), key=lambda each: each[0], default=(0, ""))
    return "" if image_type == "default" else image_type
