"""`MeshConfig` with Istio's defaults, and `MeshNetworks`: the settings of the whole mesh. Pure.

``MeshConfig()`` is the configuration of a mesh without settings. ``providers.py`` has the servers to which
proxies send logs, spans and authorization requests, and ``proxy_config.py`` has ``defaultConfig``.

Sources: Istio's ``mesh/v1alpha1/config.proto``, ``mesh/v1alpha1/network.proto`` and ``pkg/config/mesh``.
"""

from __future__ import annotations

from enum import StrEnum
from typing import ClassVar

import attrs

from meshd.config.kinds.fields import Duration, Int32, Labels, Map, UInt32
from meshd.config.kinds.mesh.providers import ExtensionProvider
from meshd.config.kinds.mesh.proxy_config import ProxyConfig
from meshd.config.kinds.networking.destination_rule import (
    ClientTLSSettings,
    ConnectionPoolSettings,
    LocalityLoadBalancerSetting,
    OutlierDetection,
    TcpKeepalive,
    ZoneAwareLoadBalancerSetting,
)
from meshd.config.kinds.networking.virtual_service import HTTPRetry


class IngressControllerMode(StrEnum):
    """``MeshConfig.IngressControllerMode``: which Ingress objects have an effect. UNSPECIFIED is STRICT."""

    UNSPECIFIED = "UNSPECIFIED"
    OFF = "OFF"
    DEFAULT = "DEFAULT"
    STRICT = "STRICT"


class AccessLogEncoding(StrEnum):
    """``MeshConfig.AccessLogEncoding``."""

    TEXT = "TEXT"
    JSON = "JSON"


class OutboundTrafficPolicyMode(StrEnum):
    """``MeshConfig.OutboundTrafficPolicy.Mode``."""

    REGISTRY_ONLY = "REGISTRY_ONLY"
    ALLOW_ANY = "ALLOW_ANY"
    ALLOW_ANY_DYNAMIC_DNS = "ALLOW_ANY_DYNAMIC_DNS"


@attrs.frozen
class OutboundTrafficPolicy:
    """What sidecars do with calls to hosts that the mesh does not know."""

    mode: OutboundTrafficPolicyMode = OutboundTrafficPolicyMode.REGISTRY_ONLY
    """``REGISTRY_ONLY`` blocks these calls, and ``ALLOW_ANY`` forwards them to the address that the client called. With
    ``ALLOW_ANY_DYNAMIC_DNS``, the sidecar itself resolves the host of each plaintext HTTP request."""
    tls: ClientTLSSettings | None = None
    """With ``ALLOW_ANY_DYNAMIC_DNS``, sends these HTTP requests over TLS."""


class InboundTrafficPolicyMode(StrEnum):
    """``MeshConfig.InboundTrafficPolicy.Mode``: forward to the original destination address, or to localhost."""

    PASSTHROUGH = "PASSTHROUGH"
    LOCALHOST = "LOCALHOST"


@attrs.frozen
class InboundTrafficPolicy:
    """How a sidecar connects to its application."""

    mode: InboundTrafficPolicyMode = InboundTrafficPolicyMode.PASSTHROUGH


@attrs.frozen
class CertificateData:
    """Root certificates of another CA or mesh that proxies trust. Set ``pem`` or ``spiffeBundleUrl``."""

    pem: str | None = None
    """The root certificates, as PEM text."""
    spiffeBundleUrl: str | None = None
    """The HTTPS URL of a SPIFFE bundle, from which the control plane fetches the roots."""
    certSigners: tuple[str, ...] = ()
    trustDomains: tuple[str, ...] = ()
    """The trust domains whose identities these roots may sign, such as ``bank.example``. The default is the mesh's own.
    """

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"certSigners"})


class MeshH2UpgradePolicy(StrEnum):
    """``MeshConfig.H2UpgradePolicy``."""

    DO_NOT_UPGRADE = "DO_NOT_UPGRADE"
    UPGRADE = "UPGRADE"


@attrs.frozen
class Settings:
    """The settings for the services in ``hosts``."""

    clusterLocal: bool = False
    """With ``true``, callers use only the endpoints in their own cluster. ``false`` makes an exception to a wider
    pattern."""


@attrs.frozen
class ServiceSettings:
    """Keeps the calls to some services within each cluster."""

    settings: Settings | None = None
    hosts: tuple[str, ...] = ()
    """The services' full names or wildcards, such as ``*.shop.svc.cluster.local``. The most specific match applies."""


@attrs.frozen
class LabelSelectorRequirement:
    """A condition on one label, with the operator ``In``, ``NotIn``, ``Exists`` or ``DoesNotExist``."""

    key: str = ""
    operator: str = ""
    values: tuple[str, ...] = ()


@attrs.frozen
class LabelSelector:
    """Kubernetes' selector: all conditions of both fields must hold."""

    matchLabels: Labels = Map()
    matchExpressions: tuple[LabelSelectorRequirement, ...] = ()


class Scope(StrEnum):
    """``ServiceScopeConfigs.Scope``."""

    LOCAL = "LOCAL"
    GLOBAL = "GLOBAL"


@attrs.frozen
class ServiceScopeConfigs:
    """The services that other clusters can use."""

    namespaceSelector: LabelSelector | None = None
    servicesSelector: LabelSelector | None = None
    scope: Scope = Scope.LOCAL


@attrs.frozen
class CA:
    """An external CA."""

    address: str = ""
    tlsSettings: ClientTLSSettings | None = None
    requestTimeout: Duration | None = None
    istiodSide: bool = False


@attrs.frozen
class DefaultProviders:
    """The ``extensionProviders`` that proxies use unless a Telemetry resource names others."""

    tracing: tuple[str, ...] = ()
    """The provider that gets traces. Only the first name is used."""
    metrics: tuple[str, ...] = ("prometheus",)
    """The providers of metrics. ``[]`` turns Istio's standard metrics off."""
    accessLogging: tuple[str, ...] = ()
    """The providers that get access logs, such as the built-in ``envoy``. They replace ``accessLogFile``."""


class NormalizationType(StrEnum):
    """``ProxyPathNormalization.NormalizationType``. DEFAULT is BASE."""

    DEFAULT = "DEFAULT"
    NONE = "NONE"
    BASE = "BASE"
    MERGE_SLASHES = "MERGE_SLASHES"
    DECODE_AND_MERGE_SLASHES = "DECODE_AND_MERGE_SLASHES"


@attrs.frozen
class ProxyPathNormalization:
    """How proxies normalize a path before routes, policies and the application see it."""

    normalization: NormalizationType = NormalizationType.DEFAULT
    """``BASE`` (or ``DEFAULT``) resolves ``.`` and ``..``, ``MERGE_SLASHES`` also turns ``//`` into ``/``, and
    ``DECODE_AND_MERGE_SLASHES`` first decodes ``%2F`` and ``%5C``. ``NONE`` leaves the path unchanged."""


class TLSProtocol(StrEnum):
    """``MeshConfig.TLSConfig.TLSProtocol``; TLS_AUTO means at least 1.2."""

    TLS_AUTO = "TLS_AUTO"
    TLSV1_2 = "TLSV1_2"
    TLSV1_3 = "TLSV1_3"


@attrs.frozen
class TLSConfig:
    """The TLS versions, curves and cipher suites that proxies use."""

    minProtocolVersion: TLSProtocol = TLSProtocol.TLS_AUTO
    """The oldest TLS version that proxies accept from clients. ``TLS_AUTO`` means 1.2."""
    ecdhCurves: tuple[str, ...] = ()
    """The curves for the key exchange, such as ``X25519`` and ``P-256``. You cannot set them in ``meshMTLS``."""
    cipherSuites: tuple[str, ...] = ()
    """The cipher suites for TLS 1.2, such as ``ECDHE-ECDSA-AES128-GCM-SHA256``. Those of TLS 1.3 are fixed."""


@attrs.frozen
class DefaultTrafficPolicy:
    """Connection limits and outlier detection for each service whose DestinationRule does not set them."""

    connectionPool: ConnectionPoolSettings | None = None
    outlierDetection: OutlierDetection | None = None


class Visibility(StrEnum):
    """``ServiceEntryVisibility.Visibility``."""

    VISIBILITY_UNSPECIFIED = "VISIBILITY_UNSPECIFIED"
    NONE = "NONE"
    NAMESPACE = "NAMESPACE"
    PUBLIC = "PUBLIC"


@attrs.frozen
class MatchRule:
    """A condition on the namespace of a ServiceEntry."""

    namespaceSelector: LabelSelector | None = None


@attrs.frozen
class VisibilityPolicy:
    """The visibility of the ServiceEntries that match. The first policy that matches applies."""

    visibility: Visibility = Visibility.VISIBILITY_UNSPECIFIED
    matchingRules: tuple[MatchRule, ...] = ()


@attrs.frozen
class ServiceEntryVisibility:
    """The maximum visibility of the ServiceEntries of namespaces, whatever their ``exportTo`` is."""

    defaultVisibility: Visibility = Visibility.VISIBILITY_UNSPECIFIED
    applyToSidecars: bool = False
    policies: tuple[VisibilityPolicy, ...] = ()


class Resource(StrEnum):
    """The kinds of data that Istio reads from a configuration source."""

    SERVICE_REGISTRY = "SERVICE_REGISTRY"


@attrs.frozen
class ConfigSource:
    """The configuration sources of Istio's control plane. In meshd, ``--store`` sets the source."""

    address: str = ""
    tlsSettings: ClientTLSSettings | None = None
    subscribedResources: tuple[Resource, ...] = ()


@attrs.frozen
class Certificate:
    """A certificate that older versions of Istio's control plane created."""

    secretName: str = ""
    dnsNames: tuple[str, ...] = ()


@attrs.frozen
class IngressNginxController:
    """A further ingress-nginx controller, such as an internal one, which a separate gateway replaces."""

    className: str = ""
    """The Ingress class to serve, as in ``--ingress-class``."""
    gatewaySelector: str = ""
    """The value of the label ``istio`` on the gateways that serve this class. The default is ``ingressgateway-CLASS``.
    """
    configMap: str = ""
    """The controller's ConfigMap as ``NAMESPACE/NAME`` (``--configmap``). By default, meshd finds it by its standard
    name or labels."""
    defaultCertificate: str = ""
    """The Secret for hosts without a certificate and clients without SNI, as ``NAMESPACE/NAME``
    (``--default-ssl-certificate``). The default is the gateway's mesh certificate."""
    defaultBackend: str = ""
    """The Service for unknown paths and error pages, as ``NAMESPACE/NAME`` (``--default-backend-service``). The default
    is that of the controller's chart, if it has one."""
    annotationsPrefix: str = "nginx.ingress.kubernetes.io"
    """The prefix of the annotations to read (``--annotations-prefix``)."""
    watchIngressWithoutClass: bool = False
    """Also serves the Ingresses that have no class (``--watch-ingress-without-class``)."""
    enableSslPassthrough: bool = True
    """Lets Ingresses use the annotation ``ssl-passthrough``. Unlike ``--enable-ssl-passthrough``, it is on by default.
    """
    tcpServices: str = ""
    """The ConfigMap with TCP ports, as ``NAMESPACE/NAME`` (``--tcp-services-configmap``). By default, meshd finds it by
    the name ``tcp-services`` or ``RELEASE-tcp``."""
    disableSvcExternalName: bool = False
    """Forbids Services of type ``ExternalName`` as backends (``--disable-svc-external-name``)."""
    version: str = ""
    """The controller's version, such as ``1.11.3``, which selects its defaults. Without it, meshd reads the label
    ``app.kubernetes.io/version`` of its ConfigMap."""
    watchNamespace: str = ""
    """Serves only the Ingresses of this namespace (``--watch-namespace``). The default is all namespaces."""
    disableCatchAll: bool = False
    """Ignores the Ingresses that have a ``defaultBackend`` (``--disable-catch-all``)."""


@attrs.frozen
class IngressNginx:
    """Makes gateways serve the Ingresses of ingress-nginx, with its annotations and defaults.

    Most fields replace a flag of the controller. Istio does not have this setting.
    """

    className: str = "nginx"
    """The Ingress class to serve, as in ``--ingress-class``."""
    gatewayNamespaces: tuple[str, ...] = ("istio-system", "meshd-system")
    """The namespaces of the gateways. Only proxies there get the Secrets that the Ingresses name."""
    defaultCertificate: str = ""
    """The Secret for hosts without a certificate and clients without SNI, as ``NAMESPACE/NAME``
    (``--default-ssl-certificate``). The default is the gateway's mesh certificate."""
    controllerNamespaces: tuple[str, ...] = ("ingress-nginx", "kube-system")
    """The namespaces in which meshd looks for the controller's ConfigMap."""
    configMap: str = ""
    """The controller's ConfigMap as ``NAMESPACE/NAME`` (``--configmap``). By default, meshd finds it by its standard
    name or labels."""
    defaultBackend: str = ""
    """The Service for unknown paths and error pages, as ``NAMESPACE/NAME`` (``--default-backend-service``). The default
    is that of the controller's chart, if it has one."""
    annotationsPrefix: str = "nginx.ingress.kubernetes.io"
    """The prefix of the annotations to read (``--annotations-prefix``)."""
    watchIngressWithoutClass: bool = False
    """Also serves the Ingresses that have no class (``--watch-ingress-without-class``)."""
    enableSslPassthrough: bool = True
    """Lets Ingresses use the annotation ``ssl-passthrough``. Unlike ``--enable-ssl-passthrough``, it is on by default.
    """
    tcpServices: str = ""
    """The ConfigMap with TCP ports, as ``NAMESPACE/NAME`` (``--tcp-services-configmap``). By default, meshd finds it by
    the name ``tcp-services`` or ``RELEASE-tcp``."""
    disableSvcExternalName: bool = False
    """Forbids Services of type ``ExternalName`` as backends (``--disable-svc-external-name``)."""
    version: str = ""
    """The controller's version, such as ``1.11.3``, which selects its defaults. Without it, meshd reads the label
    ``app.kubernetes.io/version`` of its ConfigMap."""
    watchNamespace: str = ""
    """Serves only the Ingresses of this namespace (``--watch-namespace``). The default is all namespaces."""
    disableCatchAll: bool = False
    """Ignores the Ingresses that have a ``defaultBackend`` (``--disable-catch-all``)."""
    otherControllers: tuple[IngressNginxController, ...] = ()
    """Further controllers, each with its own class and gateway."""

    def controllers(self) -> tuple[IngressNginxController, ...]:
        """One controller for each class. Only that of the ordinary gateway has no ``gatewaySelector``."""
        shared = attrs.fields_dict(IngressNginxController).keys() - {"gatewaySelector"}
        main_controller = IngressNginxController(**{name: getattr(self, name) for name in shared})
        others = (
            attrs.evolve(each, gatewaySelector=each.gatewaySelector or f"ingressgateway-{each.className}")
            for each in self.otherControllers
        )
        # A class that is also among the others is internal, so the ordinary gateway must not serve it.
        return tuple({each.className: each for each in (main_controller, *others) if each.className}.values())


_ALL_NAMESPACES = ("*",)


@attrs.frozen
class MeshConfig:
    """The settings for the whole mesh, such as access logs, tracing, default timeouts and access to unknown hosts.

    Write them under ``mesh`` in the ConfigMap ``istio`` of the root namespace, or in a file for ``--mesh-config``.
    """

    proxyListenPort: Int32 = 15001
    proxyInboundListenPort: Int32 = 15006
    proxyHttpPort: Int32 = 0
    """A further port on 127.0.0.1 at which each sidecar acts as an HTTP proxy for its application. With 0, there is
    none."""
    connectTimeout: Duration = Duration(10.0)
    """The time limit for connecting to an endpoint, unless a DestinationRule sets another."""
    hboneIdleTimeout: Duration = Duration(3600.0)
    protocolDetectionTimeout: Duration = Duration(0.0)
    """On a port without a declared protocol, how long a proxy waits for the client's first bytes before it treats the
    connection as TCP. With ``0s``, the proxy's own limits apply, such as ``sniff-timeout``."""
    tcpKeepalive: TcpKeepalive | None = None
    """TCP keepalive probes for the connections that proxies open. A DestinationRule can override each field."""
    ingressClass: str = "istio"
    """meshd serves the Ingresses whose annotation ``kubernetes.io/ingress.class`` has this value."""
    ingressService: str = "istio-ingressgateway"
    """The gateway's Service, whose addresses meshd writes to the ``status`` of Ingresses. Another name than the default
    is also the default of ``ingressSelector``."""
    ingressControllerMode: IngressControllerMode = IngressControllerMode.STRICT
    """``STRICT`` serves only the Ingresses of the mesh's class, ``DEFAULT`` also those without a class, and ``OFF``
    none."""
    ingressSelector: str = ""
    """The value of the label ``istio`` on the gateways that serve Ingresses. The default is ``ingressgateway``."""
    ingressNginx: IngressNginx | None = None
    enableTracing: bool = True
    """With ``false``, proxies send no spans to ``defaultConfig.tracing.zipkin``. It does not affect Telemetry resources
    or ``defaultProviders``."""
    accessLogFile: str = ""
    """The file to which each proxy writes its access log. No value, or ``/dev/stdout``, means the log that the proxy's
    ``--access-log`` sets."""
    accessLogFormat: str = ""
    """The format of a log line, with operators such as ``%RESPONSE_CODE%``, or for ``JSON`` an object of them as text.
    The default is Istio's format."""
    accessLogEncoding: AccessLogEncoding = AccessLogEncoding.TEXT
    """Whether each line of the access log is text or a JSON object."""
    enableEnvoyAccessLogService: bool = False
    disableEnvoyListenerLog: bool = False
    defaultConfig: ProxyConfig = ProxyConfig()
    """The settings of all proxy processes."""
    outboundTrafficPolicy: OutboundTrafficPolicy = OutboundTrafficPolicy(OutboundTrafficPolicyMode.ALLOW_ANY)
    """What sidecars do with calls to unknown hosts, unless a Sidecar resource sets it. Without this block, they forward
    them."""
    inboundTrafficPolicy: InboundTrafficPolicy = InboundTrafficPolicy()
    configSources: tuple[ConfigSource, ...] = ()
    enableAutoMtls: bool = True
    """Whether callers use mutual TLS with each endpoint that supports it. With ``false``, they do so only if a
    DestinationRule sets ``ISTIO_MUTUAL``."""
    trustDomain: str = "cluster.local"
    """The first part of each identity. Only ``meshd control --trust-domain`` sets it, so this value must be the same.
    """
    trustDomainAliases: tuple[str, ...] = ()
    """Further trust domains that proxies and policies treat as the mesh's own, such as its former name."""
    caCertificates: tuple[CertificateData, ...] = ()
    """Root certificates of other CAs or meshes that proxies trust for mutual TLS."""
    defaultServiceExportTo: tuple[str, ...] = _ALL_NAMESPACES
    """The namespaces that can see a Service or ServiceEntry that does not list any: names, ``.`` for its own, or ``*``
    for all."""
    defaultVirtualServiceExportTo: tuple[str, ...] = _ALL_NAMESPACES
    """The ``exportTo`` of each VirtualService that has none."""
    defaultDestinationRuleExportTo: tuple[str, ...] = _ALL_NAMESPACES
    """The ``exportTo`` of each DestinationRule that has none."""
    rootNamespace: str = "istio-system"
    """The namespace whose policies and other resources apply to the whole mesh."""
    localityLbSetting: LocalityLoadBalancerSetting = LocalityLoadBalancerSetting(enabled=True)
    """How callers prefer nearby endpoints, unless a DestinationRule sets it. By default, they do so for services with
    outlier detection."""
    zoneAwareLbSetting: ZoneAwareLoadBalancerSetting | None = None
    """Instead of ``localityLbSetting``: keeps requests in the caller's zone, as far as all endpoints still get the same
    load."""
    dnsRefreshRate: Duration = Duration(60.0)
    """How often proxies resolve a service's DNS name again if the answer has no TTL."""
    h2UpgradePolicy: MeshH2UpgradePolicy = MeshH2UpgradePolicy.DO_NOT_UPGRADE
    """With ``UPGRADE``, proxies use HTTP/2 to all ports that are declared as HTTP, unless a DestinationRule sets
    otherwise."""
    inboundClusterStatName: str = ""
    outboundClusterStatName: str = ""
    certificates: tuple[Certificate, ...] = ()
    serviceSettings: tuple[ServiceSettings, ...] = ()
    serviceScopeConfigs: tuple[ServiceScopeConfigs, ...] = ()
    enablePrometheusMerge: bool = True
    """In Kubernetes, whether an injected sidecar serves its application's metrics together with its own, if the pod has
    ``prometheus.io`` annotations."""
    verifyCertificateAtClient: bool | None = None
    ca: CA | None = None
    extensionProviders: tuple[ExtensionProvider, ...] = ()
    """The external authorizers, trace collectors and log destinations that policies and Telemetry resources can name.
    """
    defaultProviders: DefaultProviders = DefaultProviders()
    discoverySelectors: tuple[LabelSelector, ...] = ()
    pathNormalization: ProxyPathNormalization = ProxyPathNormalization()
    defaultHttpRetryPolicy: HTTPRetry | None = None
    """The retries of each route that sets none. The default is two retries after connection errors."""
    defaultInboundHttpRetryPolicy: HTTPRetry | None = None
    """The retries from a sidecar to its own application; only ``attempts``, ``retryOn`` and ``backoff`` apply. The
    default is two retries if the connection is reset before the request is sent."""
    meshMTLS: TLSConfig | None = None
    """The minimum TLS version and the cipher suites for mutual TLS within the mesh."""
    tlsDefaults: TLSConfig | None = None
    """The defaults for all other TLS: at a gateway's servers, and to servers outside the mesh."""
    defaultTrafficPolicy: DefaultTrafficPolicy | None = None
    serviceEntryVisibility: ServiceEntryVisibility | None = None
    policyCheckFailOpen: bool = False
    """With ``true``, a request passes if one of Mixer's out-of-process adapters cannot check it. Otherwise it gets 503.
    """
    ambientOnSidecars: bool = False
    """With ``true``, pods that are labelled for Istio's ambient mode get sidecars, which enforce the policies of their
    waypoints. Istio does not have this setting."""
    tcpConnectionReuse: bool | None = None
    """Whether two proxies keep a mutual TLS connection open for a client's next TCP connection, which is the default.
    Istio does not have this setting."""

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset(
        {
            "disableEnvoyListenerLog",
            "discoverySelectors",
            "enableEnvoyAccessLogService",
            "inboundClusterStatName",
            "inboundTrafficPolicy",
            "outboundClusterStatName",
            # ``--inbound`` and ``--outbound`` set these addresses.
            "proxyInboundListenPort",
            "proxyListenPort",
            "serviceEntryVisibility",
        }
    )
    PARTLY: ClassVar[Map[str, str]] = Map(
        {"trustDomain": "the control plane takes it only from its flag --trust-domain"}
    )
    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {
            **dict.fromkeys(("ca", "certificates", "configSources"), "it applies only to Istio's control plane"),
            "hboneIdleTimeout": "it applies only to the tunnels of ambient mode",
            "serviceScopeConfigs": "sidecars do not use it; with several clusters, serviceSettings keeps a service local",
            "verifyCertificateAtClient": "Istio no longer uses it",
        }
    )


# ``MeshNetworks``: the network of each endpoint, and the gateways between networks.


@attrs.frozen
class NetworkEndpoints:
    """Selects the workloads of a network. Set one of the two fields."""

    fromCidr: str | None = None
    """The range of their IP addresses, such as ``10.88.0.0/16``."""
    fromRegistry: str | None = None
    """The name of their Kubernetes cluster."""


@attrs.frozen
class IstioNetworkGateway:
    """A gateway through which other networks reach this one. Set ``address`` or ``registryServiceName``."""

    port: UInt32 = 0
    """The gateway's port, which you must set: usually 15443."""
    registryServiceName: str | None = None
    """The full name of the gateway's Kubernetes Service, whose external addresses callers use."""
    address: str | None = None
    """The IP address or DNS name at which other networks reach the gateway."""
    locality: str = ""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {"locality": "meshd uses the localities of the workloads behind the gateway"}
    )


@attrs.frozen
class Network:
    """A group of workloads that can reach each other directly."""

    endpoints: tuple[NetworkEndpoints, ...] = ()
    """The workloads that belong to this network, in addition to those with its name in the label
    ``topology.istio.io/network``."""
    gateways: tuple[IstioNetworkGateway, ...] = ()
    """The gateways through which other networks reach these workloads. If the network has none, callers connect
    directly."""


@attrs.frozen
class MeshNetworks:
    """Connects networks whose workloads cannot reach each other directly, through gateways.

    Write it under ``meshNetworks`` in the ConfigMap ``istio`` of the root namespace, or in a file for
    ``--mesh-networks``.
    """

    networks: Map[str, Network] = Map()
    """The networks, by the name that workloads have in the label ``topology.istio.io/network``."""
