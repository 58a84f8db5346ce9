"""External authorization (action CUSTOM, and ExternalAuth of routes) as Envoy's ext_authz filters. Pure.

As in Istio, a preceding RBAC filter denies no requests, but writes the matching rule into a request's metadata. Envoy
calls the authorizer only if there is such a rule.

A route contains the whole filter for its authorizer. Envoy updates routes and listeners separately, and open connections
keep their old listener. So a route that only named a filter of the listener could pass requests without a check.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from meshd.envoy.filters.aliases import new_path_filters
from meshd.envoy.filters.predicates import COMPOSITE, WITH_MATCHER, execute_action
from meshd.envoy.filters.rbac import ConnectionOrigin, RuleWriter, rbac_filter
from meshd.envoy.filters.rbac_matchers import PERMISSIONS
from meshd.envoy.formats import request_mutations, value_format
from meshd.envoy.grpc import grpc_service
from meshd.envoy.tls import HTTP_FILTER_STATE
from meshd.envoy.unsupported import check_authorizer, foreign_setting_error, verifies_request_host
from meshd.envoy.values import (
    HEADER_MUTATION,
    Json,
    duration,
    extension,
    header_option,
    non_empty,
    request_mutation_filter,
    string_matcher,
    typed,
)
from meshd.policy.ext_authz.headers import checked_headers, forged_pattern
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.filters import ExternalAuthorization, FilterSpec, RouteAuthorization
from meshd.protocol.snapshot.matches import MatchKind, StringMatch

HTTP_FILTER: Final = "envoy.filters.http.ext_authz"
NETWORK_FILTER: Final = "envoy.filters.network.ext_authz"
_HTTP: Final = "envoy.extensions.filters.http.ext_authz.v3.ExtAuthz"
NETWORK_TYPE: Final = "envoy.extensions.filters.network.ext_authz.v3.ExtAuthz"
_PREFIX: Final = "istio_ext_authz_"
_RULE_PREFIX: Final = "istio-ext-authz"
"""The beginning of the names of rules for which Envoy calls an authorizer."""
_NO_PROVIDER_SUFFIX: Final = "-deny-due-to-bad-CUSTOM-action"
"""The end of the names of rules that deny requests, because the authorizer cannot be called (Istio)."""
ROUTE_EDITS: Final = "meshd.before_authorizer"
ROUTE_AUTHORIZER: Final = "meshd.route_authorizer"


def route_authorizer_filters() -> list[Json]:
    """The filters for ``route_authorizer_settings``. A chain has them even if no route needs them yet.

    They are not marked as disabled, because Envoy would decide this by the first route, which a filter may change.
    """
    return [
        extension(ROUTE_EDITS, HEADER_MUTATION),
        extension(ROUTE_AUTHORIZER, WITH_MATCHER, extension_config=COMPOSITE),
    ]


def route_authorizer_settings(spec: RouteAuthorization) -> Json:
    """The entries in the ``typed_per_filter_config`` of a route."""
    check = extension(HTTP_FILTER, _HTTP, transport_api_version="V3", **_request_settings(spec.authorization))
    action = execute_action("check", check)
    edits = {"request_mutations": [*request_mutations(spec.request_headers), *_forged_removal(spec.authorization)]}
    return {
        ROUTE_EDITS: typed(f"{HEADER_MUTATION}PerRoute", mutations=edits),
        ROUTE_AUTHORIZER: typed(f"{WITH_MATCHER}PerRoute", xds_matcher={"on_no_match": {"action": action}}),
    }


def ext_authz_filters(spec: ExternalAuthorization, origin: ConnectionOrigin) -> list[Json]:
    """The HTTP filters, or the network filters. Only gRPC authorizers can check connections."""
    if spec.resource:
        # It has no policies, and gets all requests.
        raise foreign_setting_error("this authorizer", spec.resource)
    if origin.port in spec.own_ports:
        # The authorizer itself listens here.
        return []
    rules = _rules(spec, origin)
    removal = _removal_filters(spec, origin)
    if spec.problem:
        return [*removal, rbac_filter(origin, rules=rules)]
    selector = rbac_filter(origin, shadow_rules=rules, shadow_rules_stat_prefix=_PREFIX)
    settings: Json = {
        "failure_mode_allow": spec.fail_open,
        "transport_api_version": "V3",
        "filter_enabled_metadata": {
            "filter": selector["name"],
            "path": [{"key": f"{_PREFIX}shadow_effective_policy_id"}],
            "value": {"string_match": {"prefix": _RULE_PREFIX}},
        },
    }
    if not origin.http:
        return [
            selector,
            extension(NETWORK_FILTER, NETWORK_TYPE, stat_prefix="tcp.", **settings, **_grpc_settings(spec)),
        ]
    check = extension(HTTP_FILTER, _HTTP, **settings, **_request_settings(spec))
    return [*removal, selector, check, *_checked_header_filters(spec)]


def _forged_removal(spec: ExternalAuthorization) -> list[Json]:
    pattern = forged_pattern(spec)
    return [{"remove_on_match": {"key_matcher": {"safe_regex": {"regex": pattern}}}}] if pattern else []


def _removal_filters(spec: ExternalAuthorization, origin: ConnectionOrigin) -> list[Json]:
    mutations = _forged_removal(spec)
    if not mutations or not origin.http:
        return []
    filters = [request_mutation_filter("meshd.forged_headers", mutations)]
    if spec.reroute:
        # A forged header may have selected the route.
        filters.append(extension("meshd.forged_headers.reroute", HTTP_FILTER_STATE, clear_route_cache=True))
        filters += new_path_filters() if origin.rewrites else []
    return filters


def _checked_header_filters(spec: ExternalAuthorization) -> list[Json]:
    """After the check, only the metadata tells the authorizer's value of a header from the client's."""
    mutations: list[Json] = []
    for name in checked_headers(spec):
        mutations += [{"remove": name}, {"append": header_option(name, f"%DYNAMIC_METADATA({HTTP_FILTER}:{name})%")}]
    return [request_mutation_filter("meshd.checked_headers", mutations)] if mutations else []


def authorizer_clusters(filters: Iterable[FilterSpec], clusters: Mapping[str, Cluster]) -> dict[str, Cluster]:
    """The TLS clusters of HTTP authorizers, with their service as the server name.

    A check has the host of the client's request, for which the authorizer has no certificate.
    """
    result = {}
    for spec in filters:
        authorizer = spec.authorization if isinstance(spec, RouteAuthorization) else spec
        if not isinstance(authorizer, ExternalAuthorization) or authorizer.grpc:
            continue
        cluster = clusters.get(authorizer.cluster)
        if cluster is not None and cluster.tls is not None and verifies_request_host(cluster):
            result[cluster.name] = attrs.evolve(cluster, tls=attrs.evolve(cluster.tls, sni=cluster.service))
    return result


def _request_settings(spec: ExternalAuthorization) -> Json:
    check_authorizer(spec)
    settings: Json = {
        "validate_mutations": True,
        "status_on_error": {"code": spec.error_status},
        "clear_route_cache": spec.reroute,
    }
    if spec.max_body_size:
        settings["with_request_body"] = {
            "max_request_bytes": spec.max_body_size,
            "allow_partial_message": spec.partial_body,
            "pack_as_bytes": spec.raw_body,
        }
    settings |= _grpc_settings(spec) if spec.grpc else _http_settings(spec)
    return settings | non_empty(allowed_headers=_name_patterns(spec.request_headers))


def _grpc_settings(spec: ExternalAuthorization) -> Json:
    return {"grpc_service": grpc_service(spec.cluster, spec.host, spec.timeout)}


def _rules(spec: ExternalAuthorization, origin: ConnectionOrigin) -> Json:
    """The requests to check, as rules of a DENY policy."""
    # They are compared like DENY rules, so that another spelling of a request cannot avoid the check.
    writer = RuleWriter(origin, denies=True)
    policies = writer.policies(
        attrs.evolve(each, name=f"{_RULE_PREFIX}-{spec.provider}-{each.name}") for each in spec.policies
    )
    if spec.problem:
        policies = {f"{name}{_NO_PROVIDER_SUFFIX}": policy for name, policy in policies.items()}
    if spec.own_ports and not origin.port:
        other_ports = PERMISSIONS.negate(PERMISSIONS.any_of([{"destination_port": port} for port in spec.own_ports]))
        for policy in policies.values():
            policy["permissions"] = [PERMISSIONS.all_of([other_ports, *policy["permissions"]])]
    return {"action": "DENY", "policies": policies}


def _http_settings(spec: ExternalAuthorization) -> Json:
    server = {
        # Envoy requires this field but uses the cluster.
        "uri": f"http://{spec.host}",
        "cluster": spec.cluster,
        "timeout": duration(spec.timeout),
    }
    response_headers = non_empty(
        allowed_upstream_headers=_name_patterns(spec.upstream_headers),
        allowed_client_headers=_name_patterns(spec.denied_headers),
        allowed_client_headers_on_success=_name_patterns(spec.allowed_headers),
        dynamic_metadata_from_headers=_name_patterns(
            tuple(StringMatch(MatchKind.EXACT, name) for name in checked_headers(spec))
        ),
    )
    service: Json = {"server_uri": server, "path_prefix": spec.path_prefix, "authorization_response": response_headers}
    if spec.added_headers:
        added = [{"key": name, "value": value_format(value)} for name, value in spec.added_headers]
        service["authorization_request"] = {"headers_to_add": added}
    return {"http_service": service}


def _name_patterns(matches: tuple[StringMatch, ...]) -> Json:
    return {"patterns": [string_matcher(attrs.evolve(each, ignore_case=True)) for each in matches]} if matches else {}
