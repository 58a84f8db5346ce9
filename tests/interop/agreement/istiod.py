"""Envoy's settings for a scenario, as Istio writes them for the same DestinationRule and VirtualService.

Source: Istio's ``pilot/pkg/networking/core``: ``cluster_traffic_policy.go``, ``loadbalancer/loadbalancer.go``,
``route/route.go``, ``route/retry/retry.go``, ``listener_builder.go``. One thing is set otherwise: Envoy tells its
balancers of health at once (``update_merge_window``), so that scenarios need not wait a second for each change.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import ceil
from typing import Any

from meshd.net.address import Address
from tests.interop.agreement.scenario import Host, Json, Scenario
from tests.support.builders.envoy import FILTERS

MOST = 2**32 - 1
PROTOCOLS = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
LIMITS = (
    ("tcp", "maxConnections", "max_connections"),
    ("http", "http1MaxPendingRequests", "max_pending_requests"),
    ("http", "http2MaxRequests", "max_requests"),
    ("http", "maxRetries", "max_retries"),
)
RETRY_ON = "connect-failure,refused-stream,unavailable,cancelled,retriable-status-codes"
PREVIOUS_HOSTS = {
    "name": "envoy.retry_host_predicates.previous_hosts",
    "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate"
    },
}
PREVIOUS_PRIORITIES = {
    "name": "envoy.retry_priorities.previous_priorities",
    "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.retry.priority.previous_priorities.v3.PreviousPrioritiesConfig",
        "update_frequency": 2,
    },
}


def cluster(name: str, scenario: Scenario, hosts: Mapping[str, Host], places: Mapping[str, Address]) -> dict[str, Any]:
    """``applyTrafficPolicy`` for one service."""
    policy = scenario.policy
    pool = policy.get("connectionPool", {})
    balancing, detection = policy.get("loadBalancer", {}), policy.get("outlierDetection")
    made: dict[str, Any] = {
        "name": name,
        "type": "STATIC",
        "connect_timeout": pool.get("tcp", {}).get("connectTimeout", "10s"),
        "circuit_breakers": {"thresholds": [_thresholds(policy)]},
        "common_lb_config": {"update_merge_window": "0s"},
        "typed_extension_protocol_options": {PROTOCOLS: _protocols(scenario, pool.get("http", {}), detection or {})},
        **_balancer(balancing),
    }
    if detection is not None:
        made["outlier_detection"] = _outliers(detection)
        made["common_lb_config"]["healthy_panic_threshold"] = {"value": detection.get("minHealthPercent", 0)}
    near = balancing.get("localityLbSetting", {})
    if "distribute" in near or (detection is not None and ("failover" in near or "failoverPriority" in near)):
        made["common_lb_config"]["locality_weighted_lb_config"] = {}
    groups = _groups(hosts, places)
    if "distribute" in near:
        _distribute(groups, near["distribute"], scenario.here)
    elif detection is not None:
        _prioritize(groups, near.get("failover", ()), scenario.here)
    made["load_assignment"] = {"cluster_name": name, "endpoints": list(groups.values())}
    return made


def _thresholds(policy: Json) -> dict[str, Any]:
    pool = policy.get("connectionPool", {})
    found: dict[str, Any] = {theirs: pool.get(part, {}).get(ours) or MOST for part, ours, theirs in LIMITS}
    budget = policy.get("retryBudget")
    if budget is not None:
        found["retry_budget"] = {
            "budget_percent": {"value": budget.get("percent", 20)},
            "min_retry_concurrency": budget.get("minRetryConcurrency", 3),
            **({"budget_interval": budget["budgetInterval"]} if "budgetInterval" in budget else {}),
        }
    return found


def _protocols(scenario: Scenario, http: Json, detection: Json) -> dict[str, Any]:
    upgraded = scenario.protocol in {"HTTP2", "GRPC"} or http.get("h2UpgradePolicy") == "UPGRADE"
    version = "http2_protocol_options" if upgraded else "http_protocol_options"
    streams = http.get("maxConcurrentStreams")
    options: dict[str, Any] = {
        "@type": f"type.googleapis.com/{PROTOCOLS}",
        "explicit_http_config": {version: {"max_concurrent_streams": streams} if streams and upgraded else {}},
    }
    tcp = scenario.policy.get("connectionPool", {}).get("tcp", {})
    common = {
        "max_requests_per_connection": http.get("maxRequestsPerConnection"),
        "idle_timeout": http.get("idleTimeout") or tcp.get("idleTimeout"),
        "max_connection_duration": tcp.get("maxConnectionDuration"),
    }
    options["common_http_protocol_options"] = {name: value for name, value in common.items() if value}
    if http.get("useClientProtocol"):
        del options["explicit_http_config"]
        options["use_downstream_protocol_config"] = {"http_protocol_options": {}, "http2_protocol_options": {}}
    codes = detection.get("outlierDetectionHttpErrorCodes")
    if codes:
        rules = [
            {
                "http_response_headers_match": {
                    "headers": [{"name": ":status", "string_match": {"exact": str(code)}}],
                }
            }
            for code in codes
        ]
        options["outlier_detection"] = {
            "error_matcher": rules[0] if len(rules) == 1 else {"or_match": {"rules": rules}}
        }
    return options


def _outliers(given: Json) -> dict[str, Any]:
    made: dict[str, Any] = {"enforcing_success_rate": 0}
    for ours, theirs in (
        ("consecutive5xxErrors", "consecutive_5xx"),
        ("consecutiveGatewayErrors", "consecutive_gateway_failure"),
    ):
        if ours in given:
            made |= {theirs: given[ours], f"enforcing_{theirs}": 100 if given[ours] else 0}
    for ours, theirs in (("interval", "interval"), ("baseEjectionTime", "base_ejection_time")):
        if ours in given:
            made[theirs] = given[ours]
    if given.get("maxEjectionPercent"):
        made["max_ejection_percent"] = given["maxEjectionPercent"]
    if given.get("splitExternalLocalOriginErrors"):
        made |= {"split_external_local_origin_errors": True, "enforcing_local_origin_success_rate": 0}
        if given.get("consecutiveLocalOriginFailures"):
            made["consecutive_local_origin_failure"] = given["consecutiveLocalOriginFailures"]
            made["enforcing_consecutive_local_origin_failure"] = 100
    return made


def _balancer(given: Json) -> dict[str, Any]:
    hashing = given.get("consistentHash")
    if hashing is None:
        return {"lb_policy": {"UNSPECIFIED": "LEAST_REQUEST"}.get(simple := given.get("simple", "UNSPECIFIED"), simple)}
    if "maglev" in hashing:
        size = hashing["maglev"].get("tableSize")
        return {"lb_policy": "MAGLEV"} | ({"maglev_lb_config": {"table_size": size}} if size else {})
    size = hashing["ringHash"].get("minimumRingSize") if "ringHash" in hashing else hashing.get("minimumRingSize", 1024)
    return {"lb_policy": "RING_HASH"} | ({"ring_hash_lb_config": {"minimum_ring_size": size}} if size else {})


# Where endpoints are.


def _groups(hosts: Mapping[str, Host], places: Mapping[str, Address]) -> dict[str, dict[str, Any]]:
    """Endpoints by locality; a locality weighs as much as its endpoints."""
    groups: dict[str, dict[str, Any]] = {}
    for name, each in hosts.items():
        region, zone, subzone = (*each.locality.split("/"), "", "")[:3]
        locality = {"region": region, "zone": zone, "sub_zone": subzone}
        group = groups.setdefault(each.locality, {"locality": locality, "load_balancing_weight": 0, "lb_endpoints": []})
        address = {"socket_address": {"address": places[name].host, "port_value": places[name].port}}
        group["lb_endpoints"].append({"endpoint": {"address": address}, "load_balancing_weight": each.weight or 1})
        group["load_balancing_weight"] += each.weight or 1
    return groups


def _distribute(groups: dict[str, dict[str, Any]], given: list[Json], here: str) -> None:
    """``applyLocalityWeights`` for whole regions, zones or subzones."""
    to = next((each["to"] for each in given if _covers(each["from"], here)), None)
    if to is None:
        return
    left = dict(groups)
    for where, weight in to.items():
        covered = [left.pop(locality) for locality in list(left) if _covers(where, locality)]
        total = sum(group["load_balancing_weight"] for group in covered)
        for group in covered:
            group["load_balancing_weight"] = ceil(group["load_balancing_weight"] * weight / total)
    for group in left.values():
        group["lb_endpoints"] = []


def _covers(pattern: str, locality: str) -> bool:
    return pattern == "*" or f"{locality}/".startswith(pattern.removesuffix("*").rstrip("/") + "/")


def _prioritize(groups: dict[str, dict[str, Any]], failover: Any, here: str) -> None:
    """``applyLocalityFailover``: the nearer, the earlier, without gaps."""
    mine = (*here.split("/"), "", "")[:3]
    leads = next((each["to"] for each in failover if each["from"] == mine[0]), None)
    found = {}
    for locality in groups:
        theirs = (*locality.split("/"), "", "")[:3]
        same = next((at for at in range(3) if mine[at] != theirs[at]), 3)
        found[locality] = 3 - same if same or leads in {None, theirs[0]} else 4
    steps = sorted(set(found.values()))
    for locality, group in groups.items():
        group["priority"] = steps.index(found[locality])


# Routes.


def route(scenario: Scenario, clusters: Mapping[str, str]) -> dict[str, Any]:
    """``TranslateRoute`` for the only route; ``clusters`` by the services' names."""
    given = scenario.http
    timeout = given.get("timeout", "0s")
    action: dict[str, Any] = {"timeout": timeout, "max_grpc_timeout": timeout}
    destinations = given.get("route", [{"destination": {"host": ""}}])
    if len(destinations) == 1:
        action["cluster"] = clusters[destinations[0]["destination"]["host"]]
    else:
        weighted = [(clusters[each["destination"]["host"]], each["weight"]) for each in destinations if each["weight"]]
        action["weighted_clusters"] = {"clusters": [{"name": name, "weight": weight} for name, weight in weighted]}
    hashing = scenario.policy.get("loadBalancer", {}).get("consistentHash")
    if hashing is not None:
        action["hash_policy"] = [_hash_policy(hashing)]
    retry = _retry(given.get("retries"), hashed=hashing is not None)
    if retry is not None:
        action["retry_policy"] = retry
    mirrors = [(each["destination"], each.get("percentage", {"value": 100})) for each in given.get("mirrors", ())]
    if mirrors:
        action["request_mirror_policies"] = [
            {
                "cluster": clusters[to["host"]],
                "runtime_fraction": {
                    "default_value": {"numerator": int(share["value"] * 10_000), "denominator": "MILLION"}
                },
                "trace_sampled": False,
                "disable_shadow_host_suffix_append": True,
            }
            for to, share in mirrors
        ]
    rewrite = given.get("rewrite", {})
    if "uri" in rewrite:
        action["prefix_rewrite"] = rewrite["uri"]
    if "authority" in rewrite:
        action["host_rewrite_literal"] = rewrite["authority"]
    made: dict[str, Any] = {"match": {"prefix": "/"}, "route": action}
    filters = {}
    if "fault" in given:
        filters["envoy.filters.http.fault"] = _fault(given["fault"])
    if scenario.session:
        filters["envoy.filters.http.stateful_session"] = _session(scenario.session)
    return made | {"typed_per_filter_config": filters}


def _retry(given: Json | None, *, hashed: bool) -> dict[str, Any] | None:
    """``ConvertPolicy``."""
    if given is None:
        given = {"attempts": 2}
    if not given.get("attempts"):
        return None
    words = [word.strip() for word in given.get("retryOn", RETRY_ON).split(",") if word.strip()]
    codes = [int(word) for word in words if word.isdigit()]
    on = [word for word in words if not word.isdigit()]
    if codes and "retriable-status-codes" not in on:
        on.append("retriable-status-codes")
    made: dict[str, Any] = {
        "num_retries": given["attempts"],
        "retry_on": ",".join(on),
        "retriable_status_codes": codes,
        "host_selection_retry_max_attempts": 5,
    }
    if given.get("retryIgnorePreviousHosts", not hashed):
        made["retry_host_predicate"] = [PREVIOUS_HOSTS]
    if "perTryTimeout" in given:
        made["per_try_timeout"] = given["perTryTimeout"]
    if given.get("retryRemoteLocalities"):
        made["retry_priority"] = PREVIOUS_PRIORITIES
    if "backoff" in given:
        made["retry_back_off"] = {"base_interval": given["backoff"]}
    return made


def _hash_policy(given: Json) -> dict[str, Any]:
    """``ConsistentHashToHashPolicy``."""
    if "httpHeaderName" in given:
        return {"header": {"header_name": given["httpHeaderName"]}}
    if "httpQueryParameterName" in given:
        return {"query_parameter": {"name": given["httpQueryParameterName"]}}
    if "httpCookie" in given:
        return {"cookie": given["httpCookie"]}
    return {"connection_properties": {"source_ip": True}}


def _fault(given: Json) -> dict[str, Any]:
    """``TranslateFault``."""
    made: dict[str, Any] = {"@type": f"{FILTERS}.http.fault.v3.HTTPFault"}
    everybody = {"numerator": 1_000_000, "denominator": "MILLION"}
    if "delay" in given:
        made["delay"] = {"fixed_delay": given["delay"]["fixedDelay"], "percentage": everybody}
    if "abort" in given:
        made["abort"] = {"http_status": given["abort"]["httpStatus"], "percentage": everybody}
    return made


def _session(name: str) -> dict[str, Any]:
    """``MaybeBuildStatefulSessionFilterConfig``."""
    state = "type.googleapis.com/envoy.extensions.http.stateful_session"
    if name.startswith("header "):
        kind = "header"
        config = {"@type": f"{state}.header.v3.HeaderBasedSessionState", "name": name.removeprefix("header ")}
    else:
        kind = "cookie"
        config = {"@type": f"{state}.cookie.v3.CookieBasedSessionState", "cookie": {"name": name, "path": "/"}}
    return {
        "@type": f"{FILTERS}.http.stateful_session.v3.StatefulSessionPerRoute",
        "stateful_session": {"session_state": {"name": f"envoy.http.stateful_session.{kind}", "typed_config": config}},
    }


def authorizer(provider: Json, cluster_name: str) -> dict[str, Any]:
    """``generateHTTPConfig`` and ``generateGRPCConfig`` (``pilot/pkg/security/authz/builder``); everything is asked about."""
    ((kind, given),) = provider.items()
    made: dict[str, Any] = {
        "@type": f"{FILTERS}.http.ext_authz.v3.ExtAuthz",
        "transport_api_version": "V3",
        "failure_mode_allow": given.get("failOpen", False),
        "clear_route_cache": given.get("clearRouteCache", False),
    }
    if "statusOnError" in given:
        made["status_on_error"] = {"code": int(given["statusOnError"])}
    if "includeRequestBodyInCheck" in given:
        body = given["includeRequestBodyInCheck"]
        made["with_request_body"] = {
            "max_request_bytes": body["maxRequestBytes"],
            "allow_partial_message": body.get("allowPartialMessage", False),
            "pack_as_bytes": body.get("packAsBytes", False),
        }
    timeout = given.get("timeout", "600s")
    if kind == "envoyExtAuthzGrpc":
        made["grpc_service"] = {
            "envoy_grpc": {"cluster_name": cluster_name, "authority": cluster_name},
            "timeout": timeout,
        }
        return made
    if "includeRequestHeadersInCheck" in given:
        made["allowed_headers"] = _names(given["includeRequestHeadersInCheck"])
    added = [{"key": key, "value": value} for key, value in given.get("includeAdditionalHeadersInCheck", {}).items()]
    made["http_service"] = {
        "path_prefix": given.get("pathPrefix", ""),
        "server_uri": {"uri": f"http://{cluster_name}", "cluster": cluster_name, "timeout": timeout},
        "authorization_request": {"headers_to_add": added},
        "authorization_response": {
            theirs: _names(given[ours])
            for ours, theirs in (
                ("headersToUpstreamOnAllow", "allowed_upstream_headers"),
                ("headersToDownstreamOnDeny", "allowed_client_headers"),
                ("headersToDownstreamOnAllow", "allowed_client_headers_on_success"),
            )
            if ours in given
        },
    }
    return made


def _names(texts: list[str]) -> dict[str, Any]:
    """``generateHeaders``."""
    patterns = []
    for text in texts:
        kind = "suffix" if text.startswith("*") else "prefix" if text.endswith("*") else "exact"
        patterns.append({"ignore_case": True, kind: text.strip("*")})
    return {"patterns": patterns}


def manager(hosts: list[dict[str, Any]], access_log: Json, *, hears: bool, asks: Json | None = None) -> dict[str, Any]:
    """``buildHTTPConnectionManager`` of a sidecar's outbound side, without Istio's own filters.

    ``hears``: with PILOT_SIDECAR_USE_REMOTE_ADDRESS, and everybody in MeshNetworks. ``asks``: an authorizer.
    """
    first = [] if asks is None else [{"name": "envoy.filters.http.ext_authz", "typed_config": asks}]
    everywhere = {"internal_address_config": {"cidr_ranges": [{"address_prefix": "0.0.0.0", "prefix_len": 0}]}}
    return {
        **(everywhere if hears else {}),
        "route_config": {"virtual_hosts": hosts},
        "use_remote_address": hears,
        "server_name": "istio-envoy",
        "normalize_path": True,
        "stream_idle_timeout": "0s",
        "proxy_100_continue": True,
        "upgrade_configs": [{"upgrade_type": "websocket"}],
        "access_log": [access_log],
        "http_filters": [
            *first,
            *(
                {
                    "name": f"envoy.filters.http.{name}",
                    "typed_config": {"@type": f"{FILTERS}.http.{name}.v3.{kind}"},
                }
                for name, kind in (
                    ("fault", "HTTPFault"),
                    ("cors", "Cors"),
                    ("stateful_session", "StatefulSession"),
                    ("router", "Router"),
                )
            ),
        ],
    }
