"""Refuses or reports the fields of a snapshot that have no translation. Pure.

Most of them come from EnvoyFilters that were compiled for meshd's own proxy. A proxy with Envoy gets the patches
instead, but it may start with the saved configuration of an earlier run without ``--envoy``.

``tests/envoy/test_fields.py`` fails for a field that is neither translated nor named here.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from meshd.envoy.routes.actions import IDEMPOTENT
from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.differences import WITHOUT_ENVOY, Difference, ReportDifference
from meshd.protocol.snapshot.filters import ExternalAuthorization, TokenRule
from meshd.protocol.snapshot.listener import HttpManager, Listener
from meshd.protocol.snapshot.matches import MatchKind
from meshd.protocol.snapshot.names import CANARY_SUBSET, rollout_subset, without_rollout
from meshd.protocol.snapshot.root import LogTarget
from meshd.protocol.snapshot.route import RESET_CONDITIONS, Forward, Route, RouteTable

_PATCHES: Final = Difference(
    "Envoy ignores settings of EnvoyFilters in a configuration that was compiled for a proxy without Envoy",
    "connect this proxy to its control plane",
)
_NGINX: Final = Difference("Envoy ignores the settings of ingress-nginx")


def foreign_setting_error(what: str, origin: str) -> ConfigError:
    """The refusal of a protection that only meshd's own proxy gets."""
    return ConfigError(
        f"Envoy does not support {what} in a configuration that was compiled for a proxy without Envoy: connect this "
        "proxy to its control plane, or start it without --envoy",
        origin=origin,
    )


def check_listener(listener: Listener, report: ReportDifference) -> None:
    """Report the fields of a listener.

    Raises:
        ConfigError: It has a TLS host of ingress-nginx.
    """
    # Its routes are unsupported too, but each such chain would get its own copy of the refusals of all hosts.
    if any(each.http is not None and each.http.shares_hosts and each.match.server_names for each in listener.chains):
        raise ConfigError("Envoy does not support the Ingresses of ingress-nginx: start this gateway without --envoy")
    if listener.keepalive is not None or listener.proxy_protocol_optional:
        report(_PATCHES)


def check_manager(manager: HttpManager, report: ReportDifference) -> None:
    """Report the fields of a chain for HTTP."""
    if manager.buffer_limit or manager.keeps_request_id or manager.sets_server:
        report(_PATCHES)
    if manager.records_headers or manager.shares_hosts or manager.body_timeout:
        report(_NGINX)


def check_route(route: Route, report: ReportDifference) -> None:
    """Report the fields of a route.

    Raises:
        ConfigError: One of them decides which requests pass.
    """
    if route.disabled_upgrades:
        raise foreign_setting_error("forbidden upgrades", route.origin.resource)
    if route.match.path is not None and route.match.path.decoded:
        raise ConfigError(
            "Envoy does not support the paths of ingress-nginx: start this gateway without --envoy",
            origin=route.origin.resource,
        )
    if route.upgrades or route.operation or route.sampling:
        report(_PATCHES)
    forward = route.action
    if not isinstance(forward, Forward):
        return
    if route.any_upgrade or forward.fallback is not None or (forward.retry is not None and forward.retry.read_timeout):
        report(_NGINX)
    if forward.retry is not None and forward.retry.min_interval:
        report(
            Difference(
                "Envoy may retry sooner than the backoff of an HTTPRoute",
                f"remove backoff, or {WITHOUT_ENVOY}",
                route.origin.resource,
            )
        )
    session = forward.session
    if session is not None and session.cookie and session.lifetime and not session.permanent:
        report(
            Difference(
                "Envoy's session cookie stays for its lifetime, even if the browser is closed",
                "remove absoluteTimeout, or set lifetimeType to Permanent",
                route.origin.resource,
            )
        )


def check_cluster(cluster: Cluster, report: ReportDifference) -> None:
    """Report the fields of a cluster.

    Raises:
        ConfigError: It has keys. Only a snapshot that was saved without Envoy does.
    """
    if cluster.secret_headers is not None:
        raise ConfigError(f"Envoy cannot add keys from Secrets: {WITHOUT_ENVOY}", origin=f"cluster {cluster.name}")
    if cluster.proxy_header_in_mtls or cluster.max_response_head:
        report(_NGINX)
    resource = f"cluster {cluster.name}"
    if cluster.original_source:
        # The filter `original_src` needs the capability NET_ADMIN.
        problem = "Envoy ignores the interception mode TPROXY, so the application sees all callers as 127.0.0.6"
        report(Difference(problem, f"use the mode REDIRECT, or {WITHOUT_ENVOY}"))
    if cluster.utilization is not None and cluster.headless:
        problem = "Envoy ignores backendUtilization for a headless service"
        report(Difference(problem, f"remove backendUtilization, or {WITHOUT_ENVOY}", resource))
    if rollout_subset(cluster.name) == CANARY_SUBSET:
        problem = (
            "Envoy reports only totals to a Rollout, which then misses failing routes, retries, hanging requests and "
            "dropped WebSockets, and counts all errors of one busy visitor"
        )
        report(Difference(problem, resource=f"cluster {without_rollout(cluster.name)}"))
        problem = "Envoy does not retry a request at the stable version of a Rollout if the new one fails"
        report(Difference(problem, resource=f"cluster {without_rollout(cluster.name)}"))
    if cluster.zones is not None and cluster.outlier_detection is not None:
        problem = "Envoy counts ejected endpoints when it divides requests among zones"
        report(Difference(problem, "use localityLbSetting instead of zoneAwareLbSetting", resource))


def check_server_names(tables: Iterable[RouteTable], clusters: Mapping[str, Cluster], report: ReportDifference) -> None:
    """Report routes that send another host to a TLS server. meshd accepts a certificate for either name."""
    verified = {name: cluster.service for name, cluster in clusters.items() if verifies_request_host(cluster)}
    if not verified:
        return
    routes = ((host, route) for table in tables for host in table.virtual_hosts for route in host.routes)
    for host, route in routes:
        if not isinstance(route.action, Forward):
            continue
        for destination in route.action.clusters:
            service = verified.get(destination.cluster)
            new_host = route.action.rewrite.host or destination.host_rewrite
            sent_hosts = (new_host.partition(":")[0],) if new_host else host.domains
            if service and service not in sent_hosts:
                problem = f"Envoy refuses a certificate for {service}, unless it also has the host of the request"
                hint = "set sni or subjectAltNames in the DestinationRule, or rewrite the authority"
                report(Difference(problem, hint, route.origin.resource))


def verifies_request_host(cluster: Cluster) -> bool:
    """Whether Envoy accepts only a certificate for the host of the request."""
    if cluster.tls is None or not cluster.named_by_calls or cluster.service.startswith("*"):
        return False
    return not (cluster.tls.subject_alt_names or cluster.tls.insecure_skip_verify)


def check_retries(route: Route, report: ReportDifference) -> None:
    """Report the retries that ``retry_after_reset`` adds against the settings of a VirtualService."""
    if not isinstance(route.action, Forward) or not route.origin.resource.startswith("VirtualService "):
        return
    method, retry = route.match.method, route.action.retry
    if method is not None and method.kind is MatchKind.EXACT and method.value not in IDEMPOTENT:
        return
    if retry is None or not retry.attempts:
        problem = "even without retries, Envoy repeats an idempotent request once if its connection fails"
        report(Difference(problem, f"allow one retry, or {WITHOUT_ENVOY}", route.origin.resource))
    elif RESET_CONDITIONS.isdisjoint(retry.on) and (retry.per_try_timeout or "connect-failure" not in retry.on):
        cause = "perTryTimeout" if retry.per_try_timeout else "a failed connection"
        problem = f"Envoy also retries an idempotent request after {cause}, although retryOn does not include this"
        report(Difference(problem, f"add reset to retryOn, or {WITHOUT_ENVOY}", route.origin.resource))


def check_log(target: LogTarget, report: ReportDifference) -> None:
    """Report the fields of an access log."""
    if target.chains:
        report(_PATCHES)
    if target.collector is not None and target.collector.states:
        problem = f"Envoy's entries for the log provider {target.collector.provider} lack the workloads of the peers"
        report(Difference(problem, f"use envoyOtelAls, or {WITHOUT_ENVOY}"))
    if target.collector is not None and target.collector.own_ports:
        report(
            Difference(
                "Envoy sends a log collector the log of its own requests, which causes more requests",
                "disable the access log of the collector's workload",
            )
        )


def check_authorizer(spec: ExternalAuthorization) -> None:
    """Refuse the fields of an ``ext_authz`` patch.

    Raises:
        ConfigError: The authorizer has one of them.
    """
    headers = (spec.hidden_headers, spec.appended_headers, spec.metadata_headers, spec.mark_failures)
    if spec.only_if is not None or spec.path or spec.context or spec.metadata_namespaces or any(headers):
        raise foreign_setting_error("this authorizer", spec.resource)


def check_token_rule(rule: TokenRule) -> None:
    """Refuse the fields of a ``jwt_authn`` patch.

    Raises:
        ConfigError: The rule has one of them.
    """
    if rule.refresh:
        raise foreign_setting_error("this source of keys", f"the issuer {rule.issuer}")
