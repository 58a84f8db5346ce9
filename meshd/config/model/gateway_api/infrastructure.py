"""The Service, the service account and the proxies that a controller creates for a Gateway. Pure.

Routes, policies and commands refer to these objects by their names and labels. ``meshd control`` creates them
(``control/kubernetes/gateways``), and other commands use the names for configuration that is not in a cluster.

Sources: Istio's ``pilot/pkg/config/kube/gatewaycommon`` (``IsManaged``, ``GetDefaultName``, ``extractServicePorts``,
``extractInfrastructureMetadata``) and its template ``kube-gateway.yaml``; GEP-1762 of the Gateway API.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from typing import Final

from meshd.config.kinds.fields import Labels, Map
from meshd.config.kinds.gateway_api.gateway import Gateway, GatewayClass, GatewayInfrastructure, Listener
from meshd.config.kinds.gateway_api.references import GROUP
from meshd.config.kinds.kubernetes import Service, ServicePort
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.gateway_api.listeners import ISTIO_CLASS, ROUTE_KINDS_BY_PROTOCOL, serves_gateway_class
from meshd.config.yaml.document import Document

ACCOUNT: Final = "gateway.istio.io/service-account"
NAME_OVERRIDE: Final = "gateway.istio.io/name-override"
"""Annotations of a Gateway: other names for the service account, and for the other objects."""
OLD_NAME_LABEL: Final = "istio.io/gateway-name"
"""The label with the name of the Gateway up to Istio 1.21; policies still use it."""
CLASS_NAME: Final = f"{GROUP}/gateway-class-name"
MANAGED: Final = "gateway.istio.io/managed"
"""The label of objects that a controller has created; it names the controller."""
MANAGED_BY: Final = "meshd.dev-gateway-controller"
PROXY_PREFIX: Final = "sidecar.istio.io/"
"""The prefix of annotations of a Gateway with settings of its proxies."""
CLASS_DEFAULTS: Final = "gateway.istio.io/defaults-for-class"
"""The label of a ConfigMap with patches for all Gateways of the class that it names."""
CLASS_DEFAULTS_NAMESPACE: Final = "istio-system"
"""Such a ConfigMap changes pods in all namespaces, so it counts only beside the settings of the mesh."""
STATUS_PORT: Final = 15021
STATUS_PORT_NAME: Final = "status-port"
MAX_PORT_NAME_LENGTH: Final = 63
MAX_SERVICE_NAME_LENGTH: Final = 63
_GATEWAY_ONLY_PREFIXES: Final = (f"{GROUP}/", "kubectl.kubernetes.io/", "argocd.argoproj.io/", "gateway.istio.io/")
"""Prefixes of labels and annotations that belong only to the Gateway itself."""


def is_deployed(gateway: Document) -> bool:
    """Whether a controller creates proxies for a Gateway. A Gateway with a host name as address uses existing ones."""
    addresses = gateway.resource.addresses
    return len(addresses) < 2 and all(each.type == "IPAddress" for each in addresses)


def infrastructure_name(gateway: Document) -> str:
    """The name of the Service and the Deployment."""
    return gateway.annotations.get(NAME_OVERRIDE) or _default_name(gateway)


def account(gateway: Document) -> str:
    """The service account of the proxies."""
    return gateway.annotations.get(ACCOUNT) or _default_name(gateway)


def _default_name(gateway: Document) -> str:
    name = f"{gateway.name}-{gateway.resource.gatewayClassName}"
    if len(name) <= MAX_SERVICE_NAME_LENGTH and "." not in name:
        return name
    # A Service cannot have this name. The digest distinguishes names with the same beginning.
    suffix = f"-{sha256(name.encode()).hexdigest()[:8]}"
    return name.replace(".", "-")[: MAX_SERVICE_NAME_LENGTH - len(suffix)].rstrip("-") + suffix


def object_labels(gateway: Document) -> Labels:
    """The author's labels for all objects: those of ``infrastructure``, else those of the Gateway itself."""
    return _inherited_metadata(_infrastructure(gateway).labels or gateway.labels)


def object_annotations(gateway: Document) -> Labels:
    """The author's annotations for all objects, as ``object_labels``."""
    return _inherited_metadata(_infrastructure(gateway).annotations or gateway.annotations)


def proxy_labels(gateway: Document) -> Labels:
    """The labels of the proxies.

    Policies that were written for Istio select the labels of the Gateway itself. Other classes do not copy them: with a
    label such as ``app: web``, the proxies would get the requests for the application ``web``.
    """
    required = {
        GATEWAY_NAME: gateway.name,
        OLD_NAME_LABEL: gateway.name,
        CLASS_NAME: gateway.resource.gatewayClassName,
    }
    labels = _infrastructure(gateway).labels
    if labels is None:
        labels = gateway.labels if has_istio_class(gateway) else Map()
    return Map({**_inherited_metadata(labels), **required})


def proxy_annotations(gateway: Document) -> Labels:
    """The annotations of the proxies.

    Each change restarts the proxies, so only the class ``istio`` copies the Gateway's annotations for other programs.
    """
    prefixes = (PROXY_PREFIX, "proxy.istio.io/config", "meshd.dev/envoy")
    settings = {name: value for name, value in gateway.annotations.items() if name.startswith(prefixes)}
    annotations = _infrastructure(gateway).annotations
    if annotations is None:
        own = gateway.annotations if has_istio_class(gateway) else Map()
        annotations = Map({name: value for name, value in own.items() if _is_for_other_program(name)})
    return Map({**settings, **_inherited_metadata(annotations)})


def has_istio_class(gateway: Document) -> bool:
    """Whether the author of a Gateway expects the objects that Istio would create."""
    return bool(gateway.resource.gatewayClassName == ISTIO_CLASS)


def _is_for_other_program(annotation: str) -> bool:
    """Istio replaces the annotations for Prometheus with those for the proxy's own metrics."""
    domain = annotation.partition("/")[0]
    return not f".{domain}".endswith((".istio.io", ".meshd.dev", ".prometheus.io"))


def _infrastructure(gateway: Document) -> GatewayInfrastructure:
    return gateway.resource.infrastructure or GatewayInfrastructure()


def _inherited_metadata(values: Mapping[str, str]) -> Labels:
    return Map({name: value for name, value in values.items() if not name.startswith(_GATEWAY_ONLY_PREFIXES)})


def service_ports(listeners: Iterable[Listener]) -> tuple[ServicePort, ...]:
    """The ports of the Service: each port of a listener once, with a unique name."""
    ports: dict[int, ServicePort] = {}
    taken = {STATUS_PORT_NAME}
    for each in listeners:
        if each.port in ports or each.port == STATUS_PORT or each.protocol not in ROUTE_KINDS_BY_PROTOCOL:
            continue
        name = each.name.replace(".", "-")[:MAX_PORT_NAME_LENGTH].rstrip("-")
        if name in taken:
            suffix = f"-{each.port}"
            name = name[: MAX_PORT_NAME_LENGTH - len(suffix)] + suffix
        taken.add(name)
        ports[each.port] = ServicePort(each.port, name, appProtocol=each.protocol.lower())
    return tuple(ports.values())


def services(documents: Iterable[Document]) -> Iterator[Document]:
    """The Services of the proxies of Gateways, except those that documents declare."""
    all_documents = tuple(documents)
    classes = {each.name: each.resource for each in all_documents if isinstance(each.resource, GatewayClass)}
    written = {(each.namespace, each.name) for each in all_documents if each.kind == "Service"}
    for document in all_documents:
        if not isinstance(document.resource, Gateway) or not is_deployed(document):
            continue
        name = infrastructure_name(document)
        if (document.namespace, name) not in written and serves_gateway_class(document.resource, classes):
            service = Service(service_ports(document.resource.listeners), Map({GATEWAY_NAME: document.name}))
            yield Document.of(service, name, namespace=document.namespace, origin=document.origin)
