"""The kinds of Istio, the Gateway API and Kubernetes that meshd knows. Pure.

``config/extensions/registry.py`` adds the kinds of ``meshd.dev`` and of the features, and has the list of all typed kinds.

``FOREIGN_KINDS`` configure no proxy of meshd; they are kept as ``UntypedResource``
for the analyses. Kinds of Istio and the Gateway API among them cause a warning, kinds of Kubernetes an info. Any
other kind is one of three cases: its group is one of which meshd supports only the listed kinds (a warning), it does
not concern a mesh (an info), or it is misspelt (an error with a suggestion).
"""

from __future__ import annotations

from typing import Any

import attrs

from meshd.config.kinds.fields import UntypedResource
from meshd.config.kinds.gateway_api import gateway as gateway_api
from meshd.config.kinds.gateway_api import routes
from meshd.config.kinds.gateway_api.gateway import BackendTLSPolicy, ListenerSet
from meshd.config.kinds.gateway_api.references import ReferenceGrant
from meshd.config.kinds.gateway_api.routes import GRPCRoute, TCPRoute, TLSRoute
from meshd.config.kinds.kubernetes import ConfigMap, Endpoints, EndpointSlice, Namespace, Secret, Service
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.entries import ServiceEntry, WorkloadEntry, WorkloadGroup
from meshd.config.kinds.networking.proxies import Gateway, ProxyConfig, Sidecar
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.security import AuthorizationPolicy, PeerAuthentication, RequestAuthentication
from meshd.config.kinds.telemetry import Telemetry
from meshd.features import FEATURES

NETWORKING = "networking.istio.io"
SECURITY = "security.istio.io"
TELEMETRY = "telemetry.istio.io"
CORE = ""
DISCOVERY = "discovery.k8s.io"
EXTENSIONS = "extensions.istio.io"
GATEWAY_API = "gateway.networking.k8s.io"
APPS = "apps"
ADMISSION = "admissionregistration.k8s.io"
MESHD = "meshd.dev"
MIXER = "config.istio.io"

INGRESS = "networking.k8s.io"
INGRESS_EFFECT = "Ingresses of Istio's class or of ingressNginx configure the ingress gateway; meshd skips all others"

PATCH_EFFECT = "the usual patches are translated; a finding names each other one"
PLUGIN_EFFECT = "proxies with --envoy run it"
POD_EFFECT = "meshd reads the labels, service account, node and named ports of pods that are endpoints"
NODE_EFFECT = "meshd reads the region and zone labels of nodes to find the locality of their pods"

NO_UDP = (
    "meshd does not forward UDP, so it rejects this route: let clients connect to the Service itself (type "
    "LoadBalancer or NodePort), or attach the route to a Gateway of another controller"
)

NETWORKING_VERSIONS = ("v1", "v1beta1", "v1alpha3")
SECURITY_VERSIONS = ("v1", "v1beta1")


@attrs.frozen
class Kind:
    """One kind: its group and versions, and the class of its resources.

    ``resource`` is the class of ``Document.resource``. With ``in_spec`` it is created from the ``spec`` of the
    document, else from the fields beside ``metadata``.
    """

    group: str
    versions: tuple[str, ...]
    name: str
    resource: type[Any]
    in_spec: bool = True
    namespaced: bool = True
    unsupported_reason: str = ""
    """Why meshd will never support the kind, and what to use instead."""
    effect: str = ""
    """The effect of a kind that is kept as plain data but is not only for analyses."""

    @property
    def api_version(self) -> str:
        """The version that messages recommend."""
        return f"{self.group}/{self.versions[0]}" if self.group else self.versions[0]


ISTIO_KINDS: tuple[Kind, ...] = (
    Kind(NETWORKING, NETWORKING_VERSIONS, "VirtualService", VirtualService),
    Kind(NETWORKING, NETWORKING_VERSIONS, "DestinationRule", DestinationRule),
    Kind(NETWORKING, NETWORKING_VERSIONS, "Gateway", Gateway),
    Kind(NETWORKING, NETWORKING_VERSIONS, "ServiceEntry", ServiceEntry),
    Kind(NETWORKING, NETWORKING_VERSIONS, "WorkloadEntry", WorkloadEntry),
    Kind(NETWORKING, NETWORKING_VERSIONS, "WorkloadGroup", WorkloadGroup),
    Kind(NETWORKING, NETWORKING_VERSIONS, "Sidecar", Sidecar),
    Kind(NETWORKING, ("v1beta1",), "ProxyConfig", ProxyConfig),
    Kind(SECURITY, SECURITY_VERSIONS, "PeerAuthentication", PeerAuthentication),
    Kind(SECURITY, SECURITY_VERSIONS, "RequestAuthentication", RequestAuthentication),
    Kind(SECURITY, SECURITY_VERSIONS, "AuthorizationPolicy", AuthorizationPolicy),
    Kind(TELEMETRY, ("v1", "v1alpha1"), "Telemetry", Telemetry),
    Kind(GATEWAY_API, ("v1", "v1beta1"), "GatewayClass", gateway_api.GatewayClass, namespaced=False),
    Kind(GATEWAY_API, ("v1", "v1beta1"), "Gateway", gateway_api.Gateway),
    Kind(GATEWAY_API, ("v1", "v1beta1"), "HTTPRoute", routes.HTTPRoute),
    Kind(GATEWAY_API, ("v1",), "GRPCRoute", GRPCRoute),
    Kind(GATEWAY_API, ("v1", "v1alpha3", "v1alpha2"), "TLSRoute", TLSRoute),
    Kind(GATEWAY_API, ("v1", "v1alpha2"), "TCPRoute", TCPRoute),
    Kind(GATEWAY_API, ("v1", "v1beta1"), "ReferenceGrant", ReferenceGrant),
    Kind(GATEWAY_API, ("v1",), "ListenerSet", ListenerSet),
    Kind(GATEWAY_API, ("v1", "v1alpha3"), "BackendTLSPolicy", BackendTLSPolicy),
)
"""The kinds of Istio and of the Gateway API."""
KUBERNETES_KINDS: tuple[Kind, ...] = (
    Kind(CORE, ("v1",), "Service", Service),
    Kind(CORE, ("v1",), "Endpoints", Endpoints, in_spec=False),
    Kind(DISCOVERY, ("v1", "v1beta1"), "EndpointSlice", EndpointSlice, in_spec=False),
    Kind(CORE, ("v1",), "Secret", Secret, in_spec=False),
    Kind(CORE, ("v1",), "ConfigMap", ConfigMap, in_spec=False),
    Kind(CORE, ("v1",), "Namespace", Namespace, in_spec=False, namespaced=False),
)


def _foreign_kinds(group: str, versions: tuple[str, ...], *names: str, namespaced: bool = True) -> tuple[Kind, ...]:
    return tuple(Kind(group, versions, name, UntypedResource, in_spec=False, namespaced=namespaced) for name in names)


FOREIGN_KINDS: tuple[Kind, ...] = (
    *_foreign_kinds(APPS, ("v1",), "Deployment", "DaemonSet", "StatefulSet", "ReplicaSet"),
    *_foreign_kinds("batch", ("v1",), "Job", "CronJob"),
    Kind(INGRESS, ("v1",), "Ingress", UntypedResource, in_spec=False, effect=INGRESS_EFFECT),
    Kind(INGRESS, ("v1",), "IngressClass", UntypedResource, in_spec=False, namespaced=False, effect=INGRESS_EFFECT),
    *_foreign_kinds(
        ADMISSION, ("v1",), "MutatingWebhookConfiguration", "ValidatingWebhookConfiguration", namespaced=False
    ),
    *_foreign_kinds("apiextensions.k8s.io", ("v1",), "CustomResourceDefinition", namespaced=False),
    *_foreign_kinds(CORE, ("v1",), "ServiceAccount"),
    Kind(CORE, ("v1",), "Pod", UntypedResource, in_spec=False, effect=POD_EFFECT),
    Kind(CORE, ("v1",), "Node", UntypedResource, in_spec=False, namespaced=False, effect=NODE_EFFECT),
    Kind(NETWORKING, ("v1alpha3",), "EnvoyFilter", UntypedResource, in_spec=False, effect=PATCH_EFFECT),
    Kind(EXTENSIONS, ("v1alpha1",), "WasmPlugin", UntypedResource, in_spec=False, effect=PLUGIN_EFFECT),
    Kind(EXTENSIONS, ("v1alpha1",), "TrafficExtension", UntypedResource, in_spec=False, effect=PLUGIN_EFFECT),
    Kind(GATEWAY_API, ("v1", "v1alpha2"), "UDPRoute", UntypedResource, in_spec=False, unsupported_reason=NO_UDP),
)
"""Kinds that are kept as plain data, in any version."""

UNSUPPORTED_GROUPS: frozenset[str] = frozenset(
    {
        *(GATEWAY_API, "gateway.networking.x-k8s.io", "inference.networking.k8s.io", "inference.networking.x-k8s.io"),
        *("agentic.networking.x-k8s.io", "agentic.prototype.x-k8s.io", "multicluster.x-k8s.io"),
        *("config.istio.io", "rbac.istio.io", "authentication.istio.io", "install.istio.io"),
    }
)
"""Groups that concern a mesh. meshd reports each of their kinds that it does not support."""

ALTERNATIVES: dict[str, str] = {
    "BackendLBPolicy": "sessionPersistence in an HTTPRoute",
    "InferencePool": "a Service as the backend of its routes",
    "XBackend": "a ServiceEntry, and a backendRef of the kind Hostname",
    "XBackendTrafficPolicy": "retryBudget in a DestinationRule, or sessionPersistence in an HTTPRoute",
    "XListenerSet": f"a ListenerSet of {GATEWAY_API}/v1",
}
"""What to use instead of some kinds of these groups."""

OLD_SECURITY_GROUPS: frozenset[str] = frozenset({"rbac.istio.io", "authentication.istio.io"})
"""Groups of Istio 1.4 that ``meshd convert`` converts to current kinds."""

UNSUPPORTED_PROTECTIONS: frozenset[tuple[str, str]] = frozenset(
    {
        ("authentication.istio.io", "Policy"),
        ("authentication.istio.io", "MeshPolicy"),
        ("rbac.istio.io", "ClusterRbacConfig"),
        ("rbac.istio.io", "RbacConfig"),
        ("install.istio.io", "IstioOperator"),
        *(() if "mixer" in FEATURES else ((MIXER, "rule"),)),
        *(() if "rollouts" in FEATURES else ((MESHD, "Rollout"),)),
    }
)
"""Other kinds that can refuse requests. They are kept as plain data, so that proxies refuse what they select."""

OUTBOUND_KINDS: frozenset[str] = frozenset(
    {"DestinationRule", "BackendTLSPolicy", "ServiceEntry", "Sidecar", "EgressPolicy"}
)
"""Kinds that can encrypt or limit outbound calls."""

PROTECTING_KINDS: frozenset[str] = frozenset(
    {
        "AuthorizationPolicy",
        "PeerAuthentication",
        "RequestAuthentication",
        "WasmPlugin",
        "EnvoyFilter",
        *OUTBOUND_KINDS,
    }
)
"""Kinds that are also recognized with a wrong ``apiVersion`` or a misspelt name, so that they get a substitute."""

SECRET_SOURCES: dict[tuple[str, str], tuple[str, ...]] = {
    ("cert-manager.io", "Certificate"): ("spec", "secretName"),
    ("external-secrets.io", "ExternalSecret"): ("spec", "target", "name"),
    ("bitnami.com", "SealedSecret"): ("metadata", "name"),
}
"""Kinds for which another program creates a Secret, each with the field that names the Secret."""

TEST_KINDS: frozenset[str] = frozenset({"MeshTest"})
"""Kinds of ``meshd.dev`` that may be in the configuration directory and are only for ``meshd test``."""

CORE_KINDS: frozenset[str] = frozenset(
    {
        "Binding",
        "ComponentStatus",
        "Config",
        "Event",
        "LimitRange",
        "PersistentVolume",
        "PersistentVolumeClaim",
        "PodTemplate",
        "ReplicationController",
        "ResourceQuota",
    }
)
"""Kubernetes ``v1`` kinds that do not concern a mesh."""


def is_attached_kind(group: str, name: str) -> bool:
    """Whether a kind may be another product's policy for the Gateway API, such as Envoy Gateway's SecurityPolicy."""
    return "." in group and group != MESHD and not group.endswith("istio.io") and name != "Kustomization"


def kind_of(resource: object, kinds: tuple[Kind, ...] = (*ISTIO_KINDS, *KUBERNETES_KINDS)) -> Kind:
    """The kind of a resource, among ``kinds``.

    Raises:
        KeyError: The class belongs to no kind.
    """
    for kind in kinds:
        if type(resource) is kind.resource:
            return kind
    raise KeyError(type(resource).__name__)
