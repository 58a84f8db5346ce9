"""The objects that a Gateway needs in a Kubernetes cluster: service account, Service, Deployment, and optional ones. Pure.

The author of the Gateway can change them with a ConfigMap (``parametersRef``), which contains a patch for each object.

Sources: Istio's template ``kube-gateway.yaml`` and ``applyOverlay`` in ``deploymentcontroller.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.config.kinds.containers import GATEWAY_RESOURCES, Resources, override_resources
from meshd.config.kinds.gateway_api.gateway import Listener
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME, SERVICE_TYPE
from meshd.config.model.gateway_api.infrastructure import (
    CLASS_NAME,
    MANAGED,
    MANAGED_BY,
    STATUS_PORT,
    STATUS_PORT_NAME,
    account,
    has_istio_class,
    infrastructure_name,
    object_annotations,
    object_labels,
    proxy_annotations,
    proxy_labels,
    service_ports,
)
from meshd.config.yaml.document import Document
from meshd.config.yaml.parser import read_value
from meshd.control.kubernetes.injection.annotations import TEMPLATES
from meshd.control.kubernetes.injection.patch import apply_strategic_patch
from meshd.control.kubernetes.injection.pod import Sidecar, canonical_labels, inject
from meshd.control.kubernetes.injection.selection import INJECT, PROXY, object_at
from meshd.control.sources.kubernetes.kinds import collection_path
from meshd.errors import ConfigError

ADDRESS_FIELDS: Final = {"LoadBalancer": "loadBalancerIP", "ClusterIP": "clusterIP"}
"""The field for a certain IP address, by the type of the Service. Source: GEP-1762."""


@attrs.frozen
class ObjectKind:
    """A kind of object that a Gateway can have."""

    parameter: str
    """The key of its patch in the ConfigMap."""
    api_version: str
    kind: str
    plural: str
    is_optional: bool = False
    """Whether the object exists only if there is a patch for it."""

    def collection(self, namespace: str = "") -> str:
        """The path of the objects of a namespace, or of all."""
        return collection_path(self.api_version, namespace, self.plural)


SERVICE_ACCOUNT: Final = ObjectKind("serviceAccount", "v1", "ServiceAccount", "serviceaccounts")
SERVICE: Final = ObjectKind("service", "v1", "Service", "services")
DEPLOYMENT: Final = ObjectKind("deployment", "apps/v1", "Deployment", "deployments")
AUTOSCALER: Final = ObjectKind(
    "horizontalPodAutoscaler", "autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers", is_optional=True
)
DISRUPTION_BUDGET: Final = ObjectKind(
    "podDisruptionBudget", "policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", is_optional=True
)
OBJECT_KINDS: Final = (SERVICE_ACCOUNT, SERVICE, DEPLOYMENT, AUTOSCALER, DISRUPTION_BUDGET)
"""In the order of their creation."""


ObjectKey = tuple[str, str, str]
"""Kind, namespace and name of an object."""


@attrs.frozen
class GatewayObject:
    """An object that a Gateway needs, as JSON, without the reference to its owner."""

    kind: ObjectKind
    namespace: str
    name: str
    value: Mapping[str, Any]

    @property
    def key(self) -> ObjectKey:
        """The identity of the object."""
        return self.kind.kind, self.namespace, self.name

    @property
    def gateway(self) -> tuple[str, str]:
        """Namespace and name of the Gateway."""
        return self.namespace, self.value["metadata"]["labels"][GATEWAY_NAME]

    def __str__(self) -> str:
        return f"{self.kind.kind} {self.namespace}/{self.name}"

    def owned_by(self, uid: str) -> dict[str, Any]:
        """The object with a reference to the Gateway, with which Kubernetes deletes it."""
        owner = {
            "apiVersion": f"{GATEWAY_API}/v1",
            "kind": "Gateway",
            "name": self.gateway[1],
            "uid": uid,
        }
        return {**self.value, "metadata": {**self.value["metadata"], "ownerReferences": [owner]}}


def gateway_objects(
    gateway: Document, listeners: Iterable[Listener], parameters: Sequence[Document], sidecar: Sidecar
) -> tuple[GatewayObject, ...]:
    """Return the objects of a Gateway.

    Args:
        gateway: The Gateway.
        listeners: Its listeners, and those of its ListenerSets.
        parameters: The ConfigMaps with patches: first those of the class, then that of the Gateway.
        sidecar: The settings of all proxies of the mesh.

    Raises:
        ConfigError: a patch is invalid.
    """
    patches = [dict(_parse_patches(each)) for each in parameters]
    objects = {
        SERVICE_ACCOUNT: {},
        SERVICE: {"spec": _service_spec(gateway, listeners)},
        DEPLOYMENT: {"spec": _deployment(gateway, sidecar)},
        AUTOSCALER: {"spec": _autoscaler_spec(gateway)},
        DISRUPTION_BUDGET: {"spec": {"selector": {"matchLabels": _selector(gateway)}}},
    }
    return tuple(
        _patched_object(gateway, kind, objects[kind], [each[kind] for each in patches if kind in each])
        for kind in OBJECT_KINDS
        if not kind.is_optional or any(kind in each for each in patches)
    )


def _parse_patches(config_map: Document) -> Iterator[tuple[ObjectKind, Mapping[str, Any]]]:
    kinds = {each.parameter: each for each in OBJECT_KINDS}
    subject = f"the ConfigMap {config_map.namespace}/{config_map.name}"
    for name, text in config_map.resource.data.items():
        if name not in kinds:
            raise ConfigError(f"{subject} has the unknown key {name}: use {', '.join(kinds)}", path=name)
        try:
            patch = read_value(text)
        except ConfigError as error:
            raise ConfigError(f"in {subject}, the value of {name} is not YAML: {error}", path=name) from error
        if patch is not None and not isinstance(patch, dict):
            raise ConfigError(f"in {subject}, the value of {name} is not a YAML object", path=name)
        yield kinds[name], patch or {}


def _patched_object(
    gateway: Document, kind: ObjectKind, content: Mapping[str, Any], patches: Iterable[Mapping[str, Any]]
) -> GatewayObject:
    name = account(gateway) if kind is SERVICE_ACCOUNT else infrastructure_name(gateway)
    required_labels = _selector(gateway) | {CLASS_NAME: gateway.resource.gatewayClassName, MANAGED: MANAGED_BY}
    metadata = {"name": name, "namespace": gateway.namespace, "labels": {**object_labels(gateway), **required_labels}}
    if copied := object_annotations(gateway):
        metadata["annotations"] = dict(copied)
    value: dict[str, Any] = {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata, **content}
    before = _immutable_fields(value)
    for patch in patches:
        try:
            value = apply_strategic_patch(value, patch)
        except ConfigError as error:
            raise ConfigError(f"the patch {kind.parameter} is invalid: {error.message}", path=error.path) from error
        if (
            _immutable_fields(value) != before
            or not required_labels.items() <= value["metadata"].get("labels", {}).items()
        ):
            raise ConfigError(
                f"the patch {kind.parameter} changes the kind, the name, the owner or a label by which the control plane "
                "finds the object",
                path=kind.parameter,
            )
    for container in object_at(value, "spec", "template", "spec", "containers"):
        if container.get("name") == PROXY and object_at(container, "resources", "requests"):
            container["resources"] = _with_requests_in_limits(container["resources"])
    return GatewayObject(kind, gateway.namespace, name, value)


def _with_requests_in_limits(resources: Resources) -> Resources:
    """A patch that raises a request also raises the default limit, and one that lowers a limit lowers the default request."""
    defaults = GATEWAY_RESOURCES["requests"]
    requests = {name: amount for name, amount in resources["requests"].items() if amount != defaults.get(name)}
    limits = {name: amount for name, amount in (resources.get("limits") or {}).items() if name not in requests}
    return override_resources(resources, {"requests": requests, "limits": limits})


def _immutable_fields(value: Mapping[str, Any]) -> tuple[Any, ...]:
    """All that a patch must not change."""
    metadata = value.get("metadata") or {}
    free = {"labels", "annotations"}
    return value.get("apiVersion"), value.get("kind"), {name: metadata[name] for name in metadata if name not in free}


def _selector(gateway: Document) -> dict[str, str]:
    return {GATEWAY_NAME: gateway.name}


def _service_spec(gateway: Document, listeners: Iterable[Listener]) -> dict[str, Any]:
    ports = [{"name": STATUS_PORT_NAME, "port": STATUS_PORT, "protocol": "TCP", "appProtocol": "tcp"}]
    ports += [
        {"name": each.name, "port": each.port, "protocol": "TCP", "appProtocol": each.appProtocol}
        for each in service_ports(listeners)
    ]
    kind = gateway.annotations.get(SERVICE_TYPE, "LoadBalancer")
    spec: dict[str, Any] = {"type": kind, "selector": _selector(gateway), "ports": ports}
    if has_istio_class(gateway):
        spec["ipFamilyPolicy"] = "PreferDualStack"
    wanted = [each.value for each in gateway.resource.addresses if each.value]
    if wanted and kind in ADDRESS_FIELDS:
        spec[ADDRESS_FIELDS[kind]] = wanted[0]
    return spec


def _deployment(gateway: Document, sidecar: Sidecar) -> dict[str, Any]:
    """The Deployment, whose pods contain what the injection webhook would add. So they also start without the webhook."""
    name = infrastructure_name(gateway)
    # In Istio, the labels ``app`` and ``version`` do not change the name of a gateway in metrics.
    canonical = canonical_labels({}, name) if has_istio_class(gateway) else {}
    template = {
        "metadata": {
            "generateName": f"{name}-",
            "labels": {**canonical, **proxy_labels(gateway), MANAGED: MANAGED_BY, INJECT: "false"},
            "annotations": {**proxy_annotations(gateway), TEMPLATES: "gateway"},
        },
        "spec": {
            "serviceAccountName": account(gateway),
            "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{"name": PROXY, "image": "auto"}],
        },
    }
    pod = inject(template, sidecar, namespace=gateway.namespace)
    del pod["metadata"]["generateName"]
    return {"selector": {"matchLabels": _selector(gateway)}, "template": pod}


def _autoscaler_spec(gateway: Document) -> dict[str, Any]:
    target = {"apiVersion": DEPLOYMENT.api_version, "kind": DEPLOYMENT.kind, "name": infrastructure_name(gateway)}
    return {"scaleTargetRef": target, "maxReplicas": 1}
