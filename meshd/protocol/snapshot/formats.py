"""The versions of the snapshot format, and the features that each version added. Pure values.

Proxies and control planes of different releases work together: a proxy names the format that it reads, and gets only
what this format has. Each addition to the snapshot needs one line in ``FEATURES``, such as::

    Feature("quotas", 3, "Quota", protects=True),

* The first text is the name for people: "this proxy does not know consistent hashing". With an empty name, nothing is
  reported; this is for data that every proxy gets without a setting.
* The number is ``FORMAT`` of the release under development.
* The next arguments are the new parts: a field (``Cluster.hashing``), a new class of a union (``RateLimits``, of
  ``FilterSpec``), a member of an enumeration (``Balancing.MAGLEV``), or a whole collection of the snapshot by the
  name of its branch (``Snapshot.quotas``). Parts of something new need no line of their own.
* ``protects`` is True if more requests would pass without the feature, or if a request would be treated differently
  than configured: authorization, mutual TLS, limits, and every condition of a match. A proxy that does not know such
  a feature keeps its old configuration, and the reason is shown. All other features are left out for such a proxy.
* A new class of a union that protects may have the property ``substitute``: an older value that refuses the requests.
  Older proxies get this value, and so they need not keep their old configuration.

The line of a new filter is in ``SNAPSHOT_FEATURES`` of ``filters.py``, beside its class.

A new field needs a default value, and no field of an older format may change its type or default.
``tests/protocol/snapshot/test_formats.py`` compares the snapshot with the format of each release and reports missing
lines. It cannot find a new value in a text field such as ``Condition.key``, so new values need their own field or
class.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import attrs

FIRST_FORMAT: Final = 1
"""The format of the first release. Proxies that name no format read this one."""
FORMAT: Final = 13
"""The format that this release reads. The first addition in a release increases it."""


@attrs.frozen(init=False)
class Feature:
    """A new feature. ``covers``: its parts, named as in the docstring of this module."""

    name: str
    since: int
    covers: tuple[str, ...]
    protects: bool

    def __init__(self, name: str, since: int, *covers: str, protects: bool) -> None:
        self.__attrs_init__(name, since, covers, protects)


FEATURES: Final[tuple[Feature, ...]] = (
    Feature("consistent hashing", 2, "Cluster.hashing", protects=False),
    Feature("reports of Mixer rules (metrics, log lines, external adapters)", 2, "Telemetry.mixer", protects=False),
    Feature("labels of callers for Mixer rules", 2, "Peer.labels", protects=False),
    Feature("proxies that listen on all addresses of their machine", 2, "Registration.anywhere", protects=False),
    Feature("outlier detection", 2, "Cluster.outlier_detection", protects=False),
    Feature("keep-alive of connections", 2, "Cluster.keepalive", "Cluster.pings", protects=False),
    Feature("an idleTimeout of one hour", 6, "ConnectionLimits.names_default_idle_timeout", protects=False),
    Feature("maxConcurrentStreams", 2, "ConnectionLimits.max_concurrent_streams", protects=True),
    Feature(
        "retry budgets",
        2,
        "ConnectionLimits.retry_percent",
        "ConnectionLimits.least_retries",
        "ConnectionLimits.retry_interval",
        protects=True,
    ),
    Feature("localities", 2, "Endpoint.priority", "Endpoint.locality_weight", "Cluster.zones", protects=False),
    Feature("load balancing by backendUtilization", 3, "Cluster.utilization", protects=False),
    Feature("warm-up", 2, "Cluster.warmup", protects=False),
    Feature("several certificates for one server", 2, "DownstreamTls.certificates", protects=False),
    Feature("revocation lists for clients", 2, "DownstreamTls.revocations", protects=True),
    Feature(
        "client certificates selected by their hash",
        2,
        "DownstreamTls.certificate_hashes",
        "DownstreamTls.key_hashes",
        protects=True,
    ),
    Feature("client certificates without verification", 2, "DownstreamTls.trust_anyone", protects=False),
    Feature("root certificates from ConfigMaps", 2, "UpstreamTls.validation", protects=True),
    Feature("one address per connection (DNS_ROUND_ROBIN)", 2, "Cluster.logical_dns", protects=False),
    Feature("DNS lookups of the requested host (DYNAMIC_DNS)", 2, "Cluster.dynamic_dns", protects=False),
    Feature("the interval of DNS lookups (dnsRefreshRate)", 2, "Cluster.dns_refresh", protects=False),
    Feature("revocation lists for external servers (caCrl)", 2, "UpstreamTls.revocations", protects=True),
    Feature("cipher suites for external servers (tlsDefaults)", 2, "UpstreamTls.cipher_suites", protects=True),
    Feature("elliptic curves (ecdhCurves)", 3, "DownstreamTls.ecdh_curves", "UpstreamTls.ecdh_curves", protects=True),
    Feature("metrics of single routes", 2, "Route.stat_prefix", protects=False),
    Feature("sticky sessions", 2, "Forward.session", protects=False),
    Feature("names of workloads in headless services", 2, "Endpoint.hostname", protects=False),
    Feature("the HTTP version of the client", 2, "Cluster.client_protocol", protects=False),
    Feature("health probes", 2, "Snapshot.probe", "Registration.trouble", "Cluster.unwell", protects=False),
    Feature("the number of workers from the configuration (concurrency)", 2, "Snapshot.concurrency", protects=False),
    # A group defines labels, and policies select workloads by their labels.
    Feature("workload groups", 2, "Registration.group", protects=True),
    Feature(
        "user tokens (RequestAuthentication)",
        2,
        "TokenRules",
        "Source.request_principals",
        "Source.not_request_principals",
        "AuthorizationRule.claims",
        "RouteMatch.claims",
        protects=True,
    ),
    Feature(
        "conditions on pseudo-headers (request.headers[:path])", 2, "AuthorizationRule.pseudo_headers", protects=True
    ),
    Feature("custom formats of access logs (accessLogFormat)", 2, "AccessLog.layout", protects=False),
    Feature("reasons that name invalid policies", 2, "AuthorizationPolicy.stands_in", protects=False),
    Feature("custom metrics (Telemetry)", 2, "Telemetry.measures", protects=False),
    Feature("custom access logs (Telemetry)", 2, "Telemetry.access_logs", protects=False),
    Feature("", 2, "Telemetry.served", protects=False),
    Feature("", 9, "Registration.metrics", "Telemetry.node_id", protects=False),
    # These only explain errors.
    Feature("", 3, "Forward.missing", "TcpProxy.missing", "FilterChain.strict", protects=False),
    Feature("", 4, "AuthorizationPolicy.reason", "DirectResponse.reason", protects=False),
    Feature("http2Error and exponentialDelay", 2, "FaultAbort.http2_error", "FaultDelay.exponential", protects=False),
    Feature("compression of responses", 3, "HeaderRule.compression", protects=False),
    Feature("error pages", 3, "HeaderRule.error_page", protects=False),
    Feature("required user tokens (presence: REQUIRED)", 3, "TokenRule.required", protects=True),
    # A control plane that does not know about the Envoy of a proxy refuses the traffic of these patches.
    Feature("", 4, "Registration.envoy", protects=False),
    Feature("patches for Envoy", 4, "Snapshot.envoy", protects=True),
    Feature("drain times and connectionSettings of ProxyConfig", 4, "Snapshot.process", protects=False),
    # Only a sidecar that asks for on-demand services gets them.
    Feature("", 4, "Snapshot.packs", protects=True),
    # A sidecar sets this itself, from its flags.
    Feature("", 4, "Cluster.source_address", protects=False),
    Feature("", 6, "Endpoint.unready", protects=False),
    Feature("", 6, "Cluster.original_source", protects=False),
    Feature("", 8, "Cluster.opaque", protects=False),
    Feature("", 9, "Cluster.version", protects=False),
    Feature("the minimum pause before a retry (backoff)", 7, "RetryPolicy.min_interval", protects=False),
    Feature("a binary body of a direct response", 6, "DirectResponse.binary_body", protects=False),
    Feature("the PROXY protocol for a backend with a sidecar", 6, "Cluster.proxy_header_in_mtls", protects=False),
    Feature("EnvoyFilters", 4, "InsertedFilter", "Route.variants", protects=True),
    Feature(
        "settings of listeners from EnvoyFilters",
        4,
        "HttpManager.limits",
        "HttpManager.buffer_limit",
        "HttpManager.keeps_request_id",
        "HttpManager.server_name",
        "HttpManager.server_header",
        "Listener.proxy_protocol_optional",
        "Listener.keepalive",
        protects=False,
    ),
    Feature(
        "conditional headers, decorator, request_timeout and the matches of access logs in EnvoyFilters",
        5,
        *("HeaderOperations.set_if_present", "HeaderOperations.add_if_absent", "Route.operation"),
        *("HttpManager.request_timeout", "LogTarget.chains"),
        protects=False,
    ),
    Feature("policies of waypoints for external hosts without an address", 5, "Cluster.tcp_refusal", protects=True),
    Feature("", 5, "Registration.ports", "Registration.sites", protects=False),
    Feature(
        "look-ahead, map, geo, real_ip_recursive and further variables of ingress-nginx",
        6,
        *("NginxLocation.extended_syntax", "NginxLocation.lookups", "Forwarding.recursive"),
        protects=True,
    ),
    # Without the two conditions of a statement, a proxy refuses more requests.
    Feature(
        "error_page, sub_filter, expires, internal, allow in inner blocks and auth-tls-verify-depth of ingress-nginx",
        6,
        *("NginxLocation.error_redirects", "NginxLocation.server_error_redirects", "NginxLocation.intercepts_errors"),
        *("NginxLocation.substitutions", "HeaderChange.date_offset", "Statement.exempt", "Statement.external_only"),
        # Every host with client certificates has this limit, and older proxies have served such hosts without it.
        "ClientCertificate.max_intermediates",
        protects=False,
    ),
    Feature("", 6, "Statement.refusal", protects=False),
    # Older proxies get the same rules in the fields of format 6, and differ from nginx in more details.
    Feature(
        "",
        7,
        *(f"NginxLocation.{each}" for each in ("content", "server", "named", "inner", "method_rules")),
        *(f"NginxLocation.{each}" for each in ("max_body", "holds_body", "max_request_line")),
        *("Branch.superseded", "BodyLimit.superseded", "HeaderChange.is_expiry", "AuthRequest.path"),
        *("AuthRequest.sets_cookies", "Replacement.series", "Replacement.sets_groups"),
        *("NginxLocation.codings", "ResponseCompression.superseded"),
        protects=False,
    ),
    # Older proxies have served these ports with the headers of all senders.
    Feature("proxy-real-ip-cidr for the ports of tcp-services", 7, "Listener.proxy_senders", protects=False),
    Feature("the sampling of traces for one route", 8, "Route.sampling", protects=False),
    Feature("upgrades that a route allows (upgrade_configs)", 7, "Route.upgrades", protects=False),
    Feature("upgrades that a route forbids (upgrade_configs)", 7, "Route.disabled_upgrades", protects=True),
    # Older proxies allow only the protocols in ``HttpManager.upgrades``.
    Feature("", 7, "HttpManager.disabled_upgrades", protects=False),
    # The compiler gives older proxies no such listeners.
    Feature("", 8, "Listener.service", "Listener.addresses", protects=True),
    Feature("gatewayTopology for one gateway", 8, "Registration.topology", protects=True),
    Feature("", 8, "Registration.dns", "Listener.kept_addresses", protects=False),
    Feature("the label meshd.dev/password", 9, "Registration.password", protects=True),
    Feature("tcpConnectionReuse", 10, "ProcessSettings.reuses_tcp", protects=False),
    Feature("unready pods after a failed release", 10, "ProcessSettings.unready_reason", protects=False),
    # The compiler gives older proxies the gateways of other networks as endpoints.
    Feature("", 10, "Endpoint.via", protects=True),
    Feature("", 10, "Endpoint.address_scope", "Endpoint.members", "Registration.routes_instances", protects=False),
    # An older proxy has these gaps with any configuration, so it would gain nothing by keeping its old one.
    Feature(
        "passwords, scopes and policies for rewritten paths and hosts", 10, "Listener.needs_aliases", protects=False
    ),
    Feature(
        "passwords and filters for `GET admin` at an undeclared port", 10, "Listener.needs_first_line", protects=False
    ),
    Feature("", 11, "Registration.process", protects=False),
    Feature("", 12, "Registration.problem_kind", protects=False),
    Feature("", 13, "Registration.long_polls", protects=False),
    # A gateway sets the second one itself, from its flags.
    Feature("", 13, "Registration.listen_ports", "VirtualHost.tls_ports", protects=False),
    Feature("", 13, "Cluster.is_upgraded", protects=False),
    Feature("redirects to HTTPS that keep the method", 13, "VirtualHost.tls_status", protects=False),
    Feature("sticky sessions without cookies", 12, "Session.by_visitor", protects=False),
    Feature(
        "findings about the compiler's differences for Envoy", 11, "ProcessSettings.envoy_differences", protects=False
    ),
)


def features_by_part(features: Iterable[Feature]) -> Mapping[str, Feature]:
    """The feature of each new part."""
    return {part: feature for feature in features for part in feature.covers}
