"""Validates MeshConfig, MeshNetworks and ProxyConfig resources. Pure.

Source of the rules: Istio's ``pkg/config/validation/agent``.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

import attrs

from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import CertificateData, IstioNetworkGateway, MeshConfig, MeshNetworks
from meshd.config.kinds.mesh.installation import is_for_mesh, read_settings, written_path
from meshd.config.kinds.mesh.providers import ExtensionProvider, ServiceProvider
from meshd.config.kinds.mesh.proxy_config import (
    LOCAL_CLIENTS,
    PrivateKeyProvider,
    ProxyConfig,
    Tracing,
    read_local_clients,
)
from meshd.config.kinds.mesh.reader import NAME, NAMESPACE
from meshd.config.kinds.networking.proxies import ProxyConfig as ProxyConfigResource
from meshd.config.kinds.networking.virtual_service import HTTPRetry
from meshd.config.kinds.problems import Problem, any_error, error, no_effect, not_supported, warning, with_paths
from meshd.config.model.hosts import is_ip
from meshd.config.model.providers import (
    PEER_FILTER_STATES,
    attributes_of,
    authorizer_errors,
    authorizer_of,
    log_format_of,
)
from meshd.config.validation import fields, selectors
from meshd.config.validation.destination_rule import (
    check_client_tls,
    check_connection_pool,
    check_locality,
    check_outlier_detection,
    check_zone_aware,
)
from meshd.config.validation.virtual_service import check_retries
from meshd.config.yaml.document import Document, Path
from meshd.policy.checks import MINIMAL_LAYOUTS, log_format_error, unknown_operators, usable_layout
from meshd.protocol.snapshot.root import AccessLog

MAX_CONNECT_TIMEOUT = 3600.0
"""Seconds."""

DNS_AUTO_ALLOCATE = "ISTIO_META_DNS_AUTO_ALLOCATE"
_CERTIFICATE = "-----BEGIN CERTIFICATE-----"
_HOST_IP = "$(HOST_IP)"
_PORTS = ("proxyListenPort", "proxyInboundListenPort")


def validate(document: Document) -> Iterator[Problem]:
    """Istio's rules for the mesh settings in a ConfigMap."""
    settings: ConfigMap = document.resource
    if settings.mesh is not None:
        yield from check_mesh_config(settings.mesh, ("data", "mesh"), document.namespace)
    yield from fields.check_optional(check_mesh_networks, settings.meshNetworks, ("data", "meshNetworks"))


def check_installation(document: Document) -> Iterator[Problem]:
    """The same rules for the mesh settings in an IstioOperator."""
    if not is_for_mesh(document):
        return
    settings, problems = read_settings(document)
    if not any_error(problems):
        problems += validate(Document.of(settings, NAME, namespace=NAMESPACE))
    for problem in problems:
        yield attrs.evolve(problem, path=written_path(document, problem.path))


def check_mesh_config(mesh: MeshConfig, path: Path, namespace: str) -> Iterator[Problem]:
    """Istio's rules for a MeshConfig."""
    for name in _PORTS:
        yield from fields.check_port(getattr(mesh, name), (*path, name))
    if mesh.proxyHttpPort:
        yield from fields.check_port(mesh.proxyHttpPort, (*path, "proxyHttpPort"))
    if mesh.accessLogFormat:
        form = AccessLog(encoding=mesh.accessLogEncoding.value, layout=mesh.accessLogFormat)
        yield from _check_log_format(form, path, "accessLogFormat")
    yield from fields.check_duration(mesh.connectTimeout, (*path, "connectTimeout"))
    if mesh.connectTimeout > MAX_CONNECT_TIMEOUT:
        yield error((*path, "connectTimeout"), "a connect timeout of more than an hour is not useful")
    yield from fields.check_duration(mesh.protocolDetectionTimeout, (*path, "protocolDetectionTimeout"), minimum=0.0)
    yield from check_proxy_config(mesh.defaultConfig, (*path, "defaultConfig"), namespace)
    if mesh.defaultConfig.interceptionMode == "NONE":
        message = "meshd uses REDIRECT instead of NONE here: set sidecar.istio.io/interceptionMode on single pods"
        yield not_supported((*path, "defaultConfig", "interceptionMode"), message, at_value=True)
    yield from check_locality(mesh.localityLbSetting, (*path, "localityLbSetting"), ejects=True)
    if mesh.zoneAwareLbSetting is not None:
        yield from check_zone_aware(mesh.zoneAwareLbSetting, (*path, "zoneAwareLbSetting"), ejects=True)
    for settings_path, settings in with_paths(mesh.serviceSettings, *path, "serviceSettings"):
        yield from fields.check_each(fields.check_wildcard_host, settings.hosts, (*settings_path, "hosts"))
    yield from _check_trust_domain(mesh.trustDomain, (*path, "trustDomain"))
    yield from fields.check_each(_check_trust_domain, mesh.trustDomainAliases, (*path, "trustDomainAliases"))
    yield from fields.check_each(_check_roots, mesh.caCertificates, (*path, "caCertificates"))
    yield from fields.check_namespace(mesh.rootNamespace, (*path, "rootNamespace"))
    for name in ("defaultServiceExportTo", "defaultVirtualServiceExportTo", "defaultDestinationRuleExportTo"):
        yield from selectors.check_export_to(getattr(mesh, name), (*path, name), "", none_allowed=True)
    yield from _check_tls(mesh, path)
    if (policy := mesh.defaultTrafficPolicy) is not None:
        policy_path = (*path, "defaultTrafficPolicy")
        yield from fields.check_optional(check_connection_pool, policy.connectionPool, (*policy_path, "connectionPool"))
        yield from fields.check_optional(
            check_outlier_detection, policy.outlierDetection, (*policy_path, "outlierDetection")
        )
    if mesh.defaultInboundHttpRetryPolicy is not None:
        yield from _check_inbound_retries(mesh.defaultInboundHttpRetryPolicy, (*path, "defaultInboundHttpRetryPolicy"))
    yield from _check_providers(mesh.extensionProviders, (*path, "extensionProviders"))


def _check_inbound_retries(policy: HTTPRetry, path: Path) -> Iterator[Problem]:
    """Retries from a sidecar to its application.

    There is only one endpoint, so only attempts, conditions and backoff have an effect.
    """
    yield from check_retries(policy, path)
    if not policy.attempts and policy.backoff is not None:
        yield error((*path, "backoff"), "0 attempts turn retries off: set a higher number, or remove backoff")
    for name in ("perTryTimeout", "retryRemoteLocalities", "retryIgnorePreviousHosts"):
        if getattr(policy, name) is not None:
            yield warning((*path, name), f"{name} has no effect on requests from a sidecar to its application")


def _check_roots(roots: CertificateData, path: Path) -> Iterator[Problem]:
    yield from fields.check_each(_check_trust_domain, roots.trustDomains, (*path, "trustDomains"))
    if bool(roots.pem) == bool(roots.spiffeBundleUrl):
        yield error(path, "set pem with the root certificates, or spiffeBundleUrl with their URL")
    elif roots.pem and _CERTIFICATE not in roots.pem:
        yield error((*path, "pem"), f"it contains no certificate: write PEM text with {_CERTIFICATE}")
    elif roots.spiffeBundleUrl and not _is_bundle_url(roots.spiffeBundleUrl):
        yield error((*path, "spiffeBundleUrl"), "write https://HOST/PATH, without a user")


def _is_bundle_url(text: str) -> bool:
    try:
        parts = urlsplit(text)
    except ValueError:
        return False
    return parts.scheme == "https" and bool(parts.hostname) and parts.username is None


def _check_trust_domain(domain: str, path: Path) -> Iterator[Problem]:
    labels = domain.removesuffix(".").split(".")
    if not domain or not all(fields.LABEL.fullmatch(label) for label in labels):
        yield error(path, f'"{domain}" is not a trust domain such as cluster.local')


def _check_tls(mesh: MeshConfig, path: Path) -> Iterator[Problem]:
    for name, settings in (("meshMTLS", mesh.meshMTLS), ("tlsDefaults", mesh.tlsDefaults)):
        if settings is not None:
            yield from fields.check_cipher_suites(with_paths(settings.cipherSuites, *path, name, "cipherSuites"))
    if mesh.meshMTLS is not None and mesh.meshMTLS.ecdhCurves:
        yield error(
            (*path, "meshMTLS", "ecdhCurves"), "the curves for mTLS within the mesh cannot be changed: remove them"
        )
    if mesh.tlsDefaults is not None:
        curves_path = (*path, "tlsDefaults", "ecdhCurves")
        yield from fields.check_ecdh_curves(mesh.tlsDefaults.ecdhCurves, curves_path)
        if len(fields.known_curves(mesh.tlsDefaults.ecdhCurves)) > 1:
            yield not_supported(
                curves_path,
                "for connections to servers outside the mesh, a proxy with Python 3.14 or older uses only the first curve "
                "that it supports, and never X25519MLKEM768; gateways and proxies with --envoy use all of them",
            )


def check_proxy_config(proxy: ProxyConfig, path: Path, namespace: str) -> Iterator[Problem]:
    """Istio's rules for the settings of proxy processes, of the mesh or of one pod."""
    for name in ("configPath", "binaryPath", "discoveryAddress"):
        if not getattr(proxy, name):
            yield error((*path, name), "the value is empty: remove the field to use the default")
    if proxy.serviceCluster == "":
        yield error((*path, "serviceCluster"), "the value is empty: remove the field")
    if (drain := proxy.drainDuration) is not None:
        yield from fields.check_duration(drain, (*path, "drainDuration"))
        if drain >= fields.MIN_DURATION and not float(drain).is_integer():
            yield error((*path, "drainDuration"), "the drain time must be in whole seconds")
    for name in ("discoveryAddress", "statsdUdpAddress", "envoyMetricsServiceAddress"):
        if text := getattr(proxy, name):
            yield from _check_address(text, (*path, name))
    for name in ("envoyMetricsService", "envoyAccessLogService"):
        service = getattr(proxy, name)
        if service is not None and service.address:
            yield from _check_address(service.address, (*path, name, "address"))
    for name in ("proxyAdminPort", "statusPort"):
        yield from fields.check_port(getattr(proxy, name), (*path, name))
    if proxy.tracing is not None:
        yield from _check_tracing(proxy.tracing, (*path, "tracing"), namespace)
    yield from fields.check_optional(_check_key_provider, proxy.privateKeyProvider, (*path, "privateKeyProvider"))
    for block in read_local_clients(proxy)[1]:
        yield warning(
            (*path, "proxyMetadata", LOCAL_CLIENTS), f'"{block}" is ignored: write a block such as 10.0.0.0/8'
        )
    if DNS_AUTO_ALLOCATE in proxy.proxyMetadata:
        yield warning(
            (*path, "proxyMetadata", DNS_AUTO_ALLOCATE),
            f"{DNS_AUTO_ALLOCATE} is deprecated: remove it, because addresses are allocated without it",
        )


def _check_address(text: str, path: Path) -> Iterator[Problem]:
    """``host:port``."""
    host, colon, port = text.rpartition(":")
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if not colon:
        yield error(path, f'"{text}" has no port: write HOST:PORT')
        return
    yield from fields.check_port_text(port, path)
    if not is_ip(bare):
        yield from fields.check_fqdn(bare, path)


def _check_tracing(tracing: Tracing, path: Path, namespace: str) -> Iterator[Problem]:
    for name in ("zipkin", "datadog", "lightstep"):
        tracer = getattr(tracing, name)
        if tracer is not None:
            yield from _check_address(tracer.address.replace(_HOST_IP, "127.0.0.1", 1), (*path, name, "address"))
    if tracing.lightstep is not None and not tracing.lightstep.accessToken:
        yield error((*path, "lightstep"), "accessToken is required", at_value=False)
    if tracing.tlsSettings is not None:
        yield from check_client_tls(tracing.tlsSettings, (*path, "tlsSettings"), namespace=namespace, private=True)
    yield from fields.check_percent(tracing.sampling or 0.0, (*path, "sampling"))
    if tracing.sampling == 0:
        message = (
            "0 counts as not set, as in Istio, so 1 % of the requests are traced: to trace none, write "
            "randomSamplingPercentage: 0 in a Telemetry resource"
        )
        yield no_effect((*path, "sampling"), message, at_value=True)


def _check_key_provider(provider: PrivateKeyProvider, path: Path) -> Iterator[Problem]:
    present = fields.given_fields(provider, ("cryptomb", "qat"))
    if len(present) != 1:
        yield error(path, "exactly one of cryptomb and qat is required", at_value=False)
    for name in present:
        delay = getattr(provider, name).pollDelay
        if not delay:
            yield error((*path, name), "pollDelay is required, and must not be 0", at_value=False)


_COLLECTORS = frozenset({"zipkin", "opentelemetry", "envoyHttpAls", "envoyTcpAls", "envoyOtelAls"})
"""Providers that may also have an IP address; Istio does not support this (``config/compiler/providers.py``)."""


def _check_providers(providers: Sequence[ExtensionProvider], path: Path) -> Iterator[Problem]:
    """Warnings for providers. An error in a provider affects only policies that name it, and Istio only logs it."""
    seen: set[str] = set()
    kinds = [field.name for field in attrs.fields(ExtensionProvider) if field.name != "name"]
    for provider_path, provider in with_paths(providers, *path):
        if not provider.name:
            yield no_effect(provider_path, "the provider has no name, so no policy can use it")
        elif provider.name in seen:
            effect = (
                "the later one applies"
                if authorizer_of(provider) is None
                else "policies that name it deny all requests"
            )
            yield no_effect((*provider_path, "name"), f'the provider "{provider.name}" appears twice: {effect}')
        seen.add(provider.name)
        present = fields.given_fields(provider, kinds)
        if len(present) != 1:
            detail = f"not {' and '.join(present)}" if present else "such as envoyExtAuthzHttp or opentelemetry"
            yield no_effect(provider_path, f"exactly one kind of provider is required, {detail}")
        for kind in present:
            if isinstance(remote := getattr(provider, kind), ServiceProvider):
                yield from _check_provider_service(kind, remote.service, remote.port, provider_path)
        if provider.envoyFileAccessLog is not None:
            yield from _check_log_format(
                log_format_of(provider.envoyFileAccessLog.logFormat), (*provider_path, "envoyFileAccessLog")
            )
        yield from _check_log_service(provider, provider_path)
        authorizer = authorizer_of(provider)
        if authorizer is not None:
            kind = "envoyExtAuthzGrpc" if provider.envoyExtAuthzHttp is None else "envoyExtAuthzHttp"
            for name, reason in authorizer_errors(authorizer):
                yield no_effect(
                    (*provider_path, kind, name),
                    f"{reason}; until you correct it, policies that use this provider deny all requests",
                )


def _check_log_format(log: AccessLog, path: Path, field: str = "logFormat") -> Iterator[Problem]:
    problem = log_format_error(log)
    if not problem:
        return
    effect = "log lines have only the time, method, protocol, status, flags and duration until you correct the format"
    if usable_layout(log) != MINIMAL_LAYOUTS[log.encoding]:
        effect = f"log lines have - for {', '.join(f'%{name}%' for name in unknown_operators(log.layout))}"
    yield not_supported((*path, field), f"{problem}; {effect}")


def _check_log_service(provider: ExtensionProvider, path: Path) -> Iterator[Problem]:
    """The data for access log services."""
    if (otel := provider.envoyOtelAls) is not None and otel.logFormat is not None:
        otel_path = (*path, "envoyOtelAls")
        yield from _check_log_format(AccessLog(layout=otel.logFormat.text or ""), otel_path)
        for name, form in attributes_of(otel.logFormat):
            if problem := log_format_error(AccessLog(layout=form)):
                reason = f"{problem}; logs do not contain it"
                yield not_supported((*otel_path, "logFormat", "labels", name), reason)
    for kind in ("envoyHttpAls", "envoyTcpAls"):
        service = getattr(provider, kind)
        for index, state in enumerate(service.filterStateObjectsToLog if service is not None else ()):
            if state not in PEER_FILTER_STATES:
                reason = f"there is no filter state {state}; known: {' and '.join(PEER_FILTER_STATES)}"
                yield not_supported((*path, kind, "filterStateObjectsToLog", index), reason)


def _check_provider_service(kind: str, service: str, port: int, path: Path) -> Iterator[Problem]:
    """``[namespace/]host`` and a port."""
    namespace, slash, host = service.rpartition("/")
    host_problems = [] if kind in _COLLECTORS and is_ip(host) else fields.check_fqdn(host, ())
    problems = [*host_problems, *fields.check_port(port, ())]
    if slash:
        problems += fields.check_namespace(namespace, ())
    if problems:
        yield no_effect(
            (*path, kind), f'"{service}" with port {port} is not a service and its port: {problems[0].message}'
        )


def check_mesh_networks(networks: MeshNetworks, path: Path) -> Iterator[Problem]:
    """Istio's rules for MeshNetworks."""
    for name, network in networks.networks.items():
        network_path = (*path, "networks", name)
        for item_path, endpoints in with_paths(network.endpoints, *network_path, "endpoints"):
            if (endpoints.fromCidr is None) == (endpoints.fromRegistry is None):
                yield error(item_path, "set either fromCidr or fromRegistry", at_value=False)
            yield from fields.check_optional(fields.check_subnet, endpoints.fromCidr, (*item_path, "fromCidr"))
            if endpoints.fromRegistry is not None and not fields.LABEL.fullmatch(endpoints.fromRegistry):
                yield error((*item_path, "fromRegistry"), f'"{endpoints.fromRegistry}" is not a valid registry name')
        yield from fields.check_each(_check_gateway, network.gateways, (*network_path, "gateways"))


def _check_gateway(gateway: IstioNetworkGateway, path: Path) -> Iterator[Problem]:
    yield from fields.check_optional(fields.check_fqdn, gateway.registryServiceName, (*path, "registryServiceName"))
    if gateway.address is not None and not is_ip(gateway.address):
        yield from fields.check_fqdn(gateway.address, (*path, "address"))
    yield from fields.check_port(gateway.port, (*path, "port"))


MAX_VARIABLE_LENGTH = 2048


IMAGE_TYPES = ("", "default", "debug", "distroless")


def validate_proxy_config(document: Document) -> Iterator[Problem]:
    """Istio's rules for a ProxyConfig."""
    config: ProxyConfigResource = document.resource
    path: Path = ("spec",)
    yield from selectors.check_workload_selector(config.selector, (*path, "selector"))
    for name, value in config.environmentVariables.items():
        value_path = (*path, "environmentVariables", name)
        if not name:
            yield no_effect(value_path, "the name of the variable is empty")
        if len(value) > MAX_VARIABLE_LENGTH:
            yield error(value_path, f"the value is longer than {MAX_VARIABLE_LENGTH}")
    if config.image is not None and config.image.imageType not in IMAGE_TYPES:
        yield no_effect((*path, "image", "imageType"), f'"{config.image.imageType}" is not one of Istio\'s images')
