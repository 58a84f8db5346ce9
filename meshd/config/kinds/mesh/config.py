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
    """What a proxy does with requests to unknown hosts. The zero value of the message is REGISTRY_ONLY."""

    mode: OutboundTrafficPolicyMode = OutboundTrafficPolicyMode.REGISTRY_ONLY
    tls: ClientTLSSettings | None = None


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
    """One additional trusted root: in PEM, or the URL of a SPIFFE bundle."""

    pem: str | None = None
    spiffeBundleUrl: str | None = None
    certSigners: tuple[str, ...] = ()
    trustDomains: tuple[str, ...] = ()

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"certSigners"})


class MeshH2UpgradePolicy(StrEnum):
    """``MeshConfig.H2UpgradePolicy``."""

    DO_NOT_UPGRADE = "DO_NOT_UPGRADE"
    UPGRADE = "UPGRADE"


@attrs.frozen
class Settings:
    """``ServiceSettings.Settings``."""

    clusterLocal: bool = False


@attrs.frozen
class ServiceSettings:
    """Settings for the services that have these hosts."""

    settings: Settings | None = None
    hosts: tuple[str, ...] = ()


@attrs.frozen
class LabelSelectorRequirement:
    """``operator``: In, NotIn, Exists or DoesNotExist."""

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
    """Names of ``extensionProviders`` that apply if no Telemetry names others."""

    tracing: tuple[str, ...] = ()
    metrics: tuple[str, ...] = ("prometheus",)
    """The value of an Istio installation."""
    accessLogging: tuple[str, ...] = ()


class NormalizationType(StrEnum):
    """``ProxyPathNormalization.NormalizationType``. DEFAULT is BASE."""

    DEFAULT = "DEFAULT"
    NONE = "NONE"
    BASE = "BASE"
    MERGE_SLASHES = "MERGE_SLASHES"
    DECODE_AND_MERGE_SLASHES = "DECODE_AND_MERGE_SLASHES"


@attrs.frozen
class ProxyPathNormalization:
    """Which normalization proxies apply to paths before routes and policies read them."""

    normalization: NormalizationType = NormalizationType.DEFAULT


class TLSProtocol(StrEnum):
    """``MeshConfig.TLSConfig.TLSProtocol``; TLS_AUTO means at least 1.2."""

    TLS_AUTO = "TLS_AUTO"
    TLSV1_2 = "TLSV1_2"
    TLSV1_3 = "TLSV1_3"


@attrs.frozen
class TLSConfig:
    """TLS versions, curves and ciphers."""

    minProtocolVersion: TLSProtocol = TLSProtocol.TLS_AUTO
    ecdhCurves: tuple[str, ...] = ()
    cipherSuites: tuple[str, ...] = ()


@attrs.frozen
class DefaultTrafficPolicy:
    """Settings for all hosts, unless a DestinationRule overrides them."""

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
    """``ServiceEntryVisibility.MatchRule``."""

    namespaceSelector: LabelSelector | None = None


@attrs.frozen
class VisibilityPolicy:
    """``ServiceEntryVisibility.Policy``: the first rule that matches applies."""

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
    """A further controller of ingress-nginx, such as an internal one. It has a gateway of its own."""

    className: str = ""
    gatewaySelector: str = ""
    """The value of the label ``istio`` of its gateway. The default is ``ingressgateway-`` and the class."""
    configMap: str = ""
    defaultCertificate: str = ""
    defaultBackend: str = ""
    annotationsPrefix: str = "nginx.ingress.kubernetes.io"
    watchIngressWithoutClass: bool = False
    enableSslPassthrough: bool = True
    tcpServices: str = ""
    """The ConfigMap with TCP ports as ``NAMESPACE/NAME``. By default, its name identifies it."""
    disableSvcExternalName: bool = False
    version: str = ""
    """The controller's version, such as ``1.11.3``. By default, it is the label of its ConfigMap."""
    watchNamespace: str = ""
    """Only the Ingresses of this namespace are served."""
    disableCatchAll: bool = False
    """Ingresses with a ``defaultBackend`` are not served."""


@attrs.frozen
class IngressNginx:
    """A setting of meshd: the gateways also serve the Ingresses of ingress-nginx, with its annotations and defaults."""

    className: str = "nginx"
    gatewayNamespaces: tuple[str, ...] = ("istio-system", "meshd-system")
    """Only proxies in these namespaces get the Secrets that the Ingresses name."""
    defaultCertificate: str = ""
    """The Secret for hosts without a certificate, as ``NAMESPACE/NAME``."""
    controllerNamespaces: tuple[str, ...] = ("ingress-nginx", "kube-system")
    """A ConfigMap of ingress-nginx counts in these namespaces."""
    configMap: str = ""
    """The controller's ConfigMap as ``NAMESPACE/NAME``. By default, its name and its labels identify it."""
    defaultBackend: str = ""
    """The Service for unknown paths and for error pages, as ``NAMESPACE/NAME``."""
    annotationsPrefix: str = "nginx.ingress.kubernetes.io"
    watchIngressWithoutClass: bool = False
    enableSslPassthrough: bool = True
    tcpServices: str = ""
    """The ConfigMap with TCP ports as ``NAMESPACE/NAME``. By default, its name identifies it."""
    disableSvcExternalName: bool = False
    version: str = ""
    """The controller's version, such as ``1.11.3``. By default, it is the label of its ConfigMap."""
    watchNamespace: str = ""
    """Only the Ingresses of this namespace are served."""
    disableCatchAll: bool = False
    """Ingresses with a ``defaultBackend`` are not served."""
    otherControllers: tuple[IngressNginxController, ...] = ()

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
    """The settings of the whole mesh; every default is that of Istio."""

    proxyListenPort: Int32 = 15001
    proxyInboundListenPort: Int32 = 15006
    proxyHttpPort: Int32 = 0
    connectTimeout: Duration = Duration(10.0)
    hboneIdleTimeout: Duration = Duration(3600.0)
    protocolDetectionTimeout: Duration = Duration(0.0)
    tcpKeepalive: TcpKeepalive | None = None
    ingressClass: str = "istio"
    ingressService: str = "istio-ingressgateway"
    ingressControllerMode: IngressControllerMode = IngressControllerMode.STRICT
    ingressSelector: str = ""
    ingressNginx: IngressNginx | None = None
    enableTracing: bool = True
    accessLogFile: str = ""
    accessLogFormat: str = ""
    accessLogEncoding: AccessLogEncoding = AccessLogEncoding.TEXT
    enableEnvoyAccessLogService: bool = False
    disableEnvoyListenerLog: bool = False
    defaultConfig: ProxyConfig = ProxyConfig()
    outboundTrafficPolicy: OutboundTrafficPolicy = OutboundTrafficPolicy(OutboundTrafficPolicyMode.ALLOW_ANY)
    inboundTrafficPolicy: InboundTrafficPolicy = InboundTrafficPolicy()
    configSources: tuple[ConfigSource, ...] = ()
    enableAutoMtls: bool = True
    trustDomain: str = "cluster.local"
    trustDomainAliases: tuple[str, ...] = ()
    caCertificates: tuple[CertificateData, ...] = ()
    defaultServiceExportTo: tuple[str, ...] = _ALL_NAMESPACES
    defaultVirtualServiceExportTo: tuple[str, ...] = _ALL_NAMESPACES
    defaultDestinationRuleExportTo: tuple[str, ...] = _ALL_NAMESPACES
    rootNamespace: str = "istio-system"
    localityLbSetting: LocalityLoadBalancerSetting = LocalityLoadBalancerSetting(enabled=True)
    zoneAwareLbSetting: ZoneAwareLoadBalancerSetting | None = None
    dnsRefreshRate: Duration = Duration(60.0)
    h2UpgradePolicy: MeshH2UpgradePolicy = MeshH2UpgradePolicy.DO_NOT_UPGRADE
    inboundClusterStatName: str = ""
    outboundClusterStatName: str = ""
    certificates: tuple[Certificate, ...] = ()
    serviceSettings: tuple[ServiceSettings, ...] = ()
    serviceScopeConfigs: tuple[ServiceScopeConfigs, ...] = ()
    enablePrometheusMerge: bool = True
    verifyCertificateAtClient: bool | None = None
    ca: CA | None = None
    extensionProviders: tuple[ExtensionProvider, ...] = ()
    defaultProviders: DefaultProviders = DefaultProviders()
    discoverySelectors: tuple[LabelSelector, ...] = ()
    pathNormalization: ProxyPathNormalization = ProxyPathNormalization()
    defaultHttpRetryPolicy: HTTPRetry | None = None
    defaultInboundHttpRetryPolicy: HTTPRetry | None = None
    meshMTLS: TLSConfig | None = None
    tlsDefaults: TLSConfig | None = None
    defaultTrafficPolicy: DefaultTrafficPolicy | None = None
    serviceEntryVisibility: ServiceEntryVisibility | None = None
    policyCheckFailOpen: bool = False
    """Fields of Istio 1.4 for its policies (``config.istio.io``)."""
    ambientOnSidecars: bool = False
    """A field of meshd: pods in ambient mode get sidecars, and these carry out the policies of waypoints."""
    tcpConnectionReuse: bool | None = None
    """A field of meshd: two proxies keep a mutual TLS connection open for the next TCP connection of a client.
    Without a value, this is on."""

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
    """``Network.NetworkEndpoints``: exactly one of the two fields."""

    fromCidr: str | None = None
    fromRegistry: str | None = None


@attrs.frozen
class IstioNetworkGateway:
    """``Network.IstioNetworkGateway``: an address, or the name of a service."""

    port: UInt32 = 0
    registryServiceName: str | None = None
    address: str | None = None
    locality: str = ""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {"locality": "meshd uses the localities of the workloads behind the gateway"}
    )


@attrs.frozen
class Network:
    """One network."""

    endpoints: tuple[NetworkEndpoints, ...] = ()
    gateways: tuple[IstioNetworkGateway, ...] = ()


@attrs.frozen
class MeshNetworks:
    """Networks by name."""

    networks: Map[str, Network] = Map()
