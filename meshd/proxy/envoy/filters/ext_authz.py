"""External authorization (action CUSTOM) as Envoy's ext_authz filters. Pure.

As in Istio, a preceding RBAC filter denies no requests, but writes the matching rule into a request's metadata. Envoy
calls the authorizer only if there is such a rule.
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.protocol.snapshot.filters import ExternalAuthorization
from meshd.protocol.snapshot.matches import StringMatch
from meshd.proxy.envoy.filters import rbac
from meshd.proxy.envoy.filters.rbac import ConnectionOrigin, RuleWriter
from meshd.proxy.envoy.filters.rbac_matchers import PERMISSIONS
from meshd.proxy.envoy.formats import value_format
from meshd.proxy.envoy.grpc import grpc_service
from meshd.proxy.envoy.values import Json, duration, extension, string_matcher

OF_REQUESTS: Final = "envoy.filters.http.ext_authz"
OF_CONNECTIONS: Final = "envoy.filters.network.ext_authz"
_HTTP: Final = "envoy.extensions.filters.http.ext_authz.v3.ExtAuthz"
_TCP: Final = "envoy.extensions.filters.network.ext_authz.v3.ExtAuthz"
_PREFIX: Final = "istio_ext_authz_"
_NAMED: Final = "istio-ext-authz"
"""The beginning of the names of rules for which Envoy calls an authorizer."""
_WITHOUT_PROVIDER: Final = "-deny-due-to-bad-CUSTOM-action"
"""The end of the names of rules that deny requests, because the authorizer cannot be called (Istio)."""


def ext_authz_http_filters(specification: ExternalAuthorization, arrival: ConnectionOrigin) -> list[Json]:
    """The HTTP filters."""
    rules = _rules(specification, arrival, http=True)
    if rules is None:
        return []
    if specification.trouble:
        return [rbac.http_filter(rules=rules)]
    settings = {**_common(specification, rbac.OF_REQUESTS), "validate_mutations": True}
    settings |= {"status_on_error": {"code": specification.error_status}, "clear_route_cache": specification.reroute}
    if specification.most_body:
        settings["with_request_body"] = {
            "max_request_bytes": specification.most_body,
            "allow_partial_message": specification.partial_body,
            "pack_as_bytes": specification.raw_body,
        }
    settings |= {"grpc_service": _grpc(specification)} if specification.grpc else _http(specification)
    chosen = rbac.http_filter(shadow_rules=rules, shadow_rules_stat_prefix=_PREFIX)
    return [chosen, extension(OF_REQUESTS, _HTTP, **settings)]


def ext_authz_network_filters(specification: ExternalAuthorization, arrival: ConnectionOrigin) -> list[Json]:
    """The network filters. Only gRPC authorizers can check connections."""
    rules = _rules(specification, arrival, http=False)
    if rules is None:
        return []
    if specification.trouble:
        return [rbac.network_filter(rules=rules)]
    chosen = rbac.network_filter(shadow_rules=rules, shadow_rules_stat_prefix=_PREFIX)
    settings = {**_common(specification, rbac.OF_CONNECTIONS), "grpc_service": _grpc(specification)}
    return [chosen, extension(OF_CONNECTIONS, _TCP, stat_prefix="tcp.", **settings)]


def _rules(specification: ExternalAuthorization, arrival: ConnectionOrigin, *, http: bool) -> Json | None:
    """The requests to check, as rules of a DENY policy.

    None: there are none, because the authorizer itself listens here.
    """
    if arrival.port in specification.own_ports:
        return None
    # They are compared like DENY rules, so that another spelling of a request cannot avoid the check.
    writer = RuleWriter(arrival, http=http, denies=True)
    policies = writer.policies(
        attrs.evolve(each, name=f"{_NAMED}-{specification.provider}-{each.name}") for each in specification.policies
    )
    if specification.trouble:
        policies = {f"{name}{_WITHOUT_PROVIDER}": policy for name, policy in policies.items()}
    if specification.own_ports and not arrival.port:
        others = PERMISSIONS.no(PERMISSIONS.any_of([{"destination_port": port} for port in specification.own_ports]))
        for policy in policies.values():
            policy["permissions"] = [PERMISSIONS.all_of([others, *policy["permissions"]])]
    return {"action": "DENY", "policies": policies}


def _common(specification: ExternalAuthorization, chooser: str) -> Json:
    return {
        "failure_mode_allow": specification.fail_open,
        "transport_api_version": "V3",
        "filter_enabled_metadata": {
            "filter": chooser,
            "path": [{"key": f"{_PREFIX}shadow_effective_policy_id"}],
            "value": {"string_match": {"prefix": _NAMED}},
        },
    }


def _grpc(specification: ExternalAuthorization) -> Json:
    return grpc_service(specification.cluster, specification.host, specification.timeout)


def _http(specification: ExternalAuthorization) -> Json:
    server = {
        # Envoy requires this field but uses the cluster.
        "uri": f"http://{specification.host}",
        "cluster": specification.cluster,
        "timeout": duration(specification.timeout),
    }
    taken = {
        "allowed_upstream_headers": _names(specification.upstream_headers),
        "allowed_client_headers": _names(specification.denied_headers),
        "allowed_client_headers_on_success": _names(specification.allowed_headers),
    }
    service: Json = {
        "server_uri": server,
        "path_prefix": specification.path_prefix,
        "authorization_response": {name: value for name, value in taken.items() if value},
    }
    if specification.added_headers:
        added = [{"key": name, "value": value_format(value)} for name, value in specification.added_headers]
        service["authorization_request"] = {"headers_to_add": added}
    told = _names(specification.request_headers)
    return {"http_service": service, **({"allowed_headers": told} if told else {})}


def _names(matches: tuple[StringMatch, ...]) -> Json:
    return {"patterns": [string_matcher(attrs.evolve(each, ignore_case=True)) for each in matches]} if matches else {}
