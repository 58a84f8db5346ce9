"""EnvoyFilters with their patches, and other resources that meshd may be unable to enforce."""

from __future__ import annotations

import json
from typing import Any

from tests.support.builders.envoy import http_filter, patch, typed
from tests.support.builders.resources import manifest, mesh_config

TYPES = "type.googleapis.com/envoy.extensions.filters"
LOGIN = {"name": "login", "typed_config": {"@type": f"{TYPES}.http.oauth2.v3.OAuth2"}}
RBAC = {
    "name": "rbac",
    "typed_config": {"@type": f"{TYPES}.network.rbac.v3.RBAC", "rules": {}, "enforcement_type": "CONTINUOUS"},
}
"""meshd cannot carry out the last field."""
PER_ROUTE = {"@type": f"{TYPES}.http.ext_authz.v3.ExtAuthzPerRoute"}
ACCEPTED = {"meshd.dev/accept-unenforced": "true"}
REVIEWS = {"matchLabels": {"app": "reviews"}}


def guard(api: str, kind: str, spec: Any, name: str = "guard", **metadata: Any) -> str:
    """A resource in one line."""
    return json.dumps(manifest(kind, name, spec, api=api, **metadata)) + "\n---\n"


def login(context: str, **match: Any) -> dict[str, Any]:
    return patch("HTTP_FILTER", "INSERT_FIRST", LOGIN, context, **match)


def envoy_filter(*patches: Any, app: str = "", **metadata: Any) -> str:
    selector = {"workloadSelector": {"labels": {"app": app}}} if app else {}
    return guard("networking.istio.io/v1alpha3", "EnvoyFilter", {**selector, "configPatches": patches}, **metadata)


def security(kind: str, spec: Any, api: str = "security.istio.io/v1", **metadata: Any) -> str:
    return guard(api, kind, spec, **metadata)


def at_gateway(*patches: Any) -> str:
    return envoy_filter(*patches, namespace="istio-system")


def mixer(kind: str, spec: Any) -> str:
    return guard("config.istio.io/v1alpha2", kind, spec)


CALLS = ("frontend reviews", "frontend ratings", "reviews ratings")
FOR_SERVICE = {"targetRefs": [{"group": "", "kind": "Service", "name": "reviews"}]}
OPA = mixer("handler", {"compiledAdapter": "opa"}) + mixer("instance", {"compiledTemplate": "authorization"})
ACTIONS = [{"handler": "guard", "instances": ["guard"]}]
SIDECAR_CASES = {
    "inbound": (envoy_filter(login("SIDECAR_INBOUND"), app="reviews"), {CALLS[0]}),
    "outbound": (envoy_filter(login("SIDECAR_OUTBOUND"), app="reviews"), {CALLS[2]}),
    "any context": (envoy_filter(login("ANY"), app="reviews"), {CALLS[0], CALLS[2]}),
    "only gateways": (envoy_filter(login("GATEWAY")), set()),
    "root namespace": (envoy_filter(login("SIDECAR_INBOUND"), namespace="istio-system"), set(CALLS)),
    "other namespace": (envoy_filter(login("SIDECAR_INBOUND"), namespace="other"), set()),
    "inbound port": (envoy_filter(login("SIDECAR_INBOUND", listener={"portNumber": 7000})), set(CALLS[1:])),
    "outbound port": (envoy_filter(login("SIDECAR_OUTBOUND", listener={"portNumber": 9080})), {CALLS[0]}),
    "accepted": (envoy_filter(login("ANY"), annotations=ACCEPTED), set()),
    "invalid": (envoy_filter(login("INBOUND"), app="ratings"), set(CALLS[1:])),
    "invalid selector": (
        envoy_filter(login("SIDECAR_INBOUND"), app="reviews").replace('"labels"', '"matchLabels"'),
        {CALLS[0]},
    ),
    "cluster": (
        envoy_filter(
            patch("CLUSTER", "MERGE", {"transport_socket": {"name": "tls", "typed_config": {"@type": "a.v3.Tls"}}},
                  "SIDECAR_OUTBOUND", cluster={"service": "ratings.default.svc.cluster.local"}),
            app="frontend",
        ),
        {CALLS[1]},
    ),
    "wasm": (
        guard("extensions.istio.io/v1alpha1", "WasmPlugin", {"url": "waf", "selector": REVIEWS, "match": [{"mode": "SERVER"}]}),
        {CALLS[0]},
    ),
    "waypoint": (security("AuthorizationPolicy", FOR_SERVICE), {CALLS[0]}),
    "waypoint, audit": (security("AuthorizationPolicy", {**FOR_SERVICE, "action": "AUDIT", "rules": [{}]}), set()),
    "invalid tokens": (security("RequestAuthentication", {"selector": REVIEWS, "jwtRules": [{"isuer": "a"}]}), {CALLS[0]}),
    "invalid list": (security("AccessList", {"selector": REVIEWS, "entries": ["x"]}, "meshd.dev/v1"), {CALLS[0]}),
    "invalid adapter": (security("Adapter", {"selector": REVIEWS, "fil": "a.py"}, "meshd.dev/v1"), {CALLS[0]}),
    "invalid rate limit": (security("RateLimit", {"limit": []}, "meshd.dev/v1"), set()),
    "invalid, accepted": (security("Adapter", {"fil": "a.py"}, "meshd.dev/v1", annotations=ACCEPTED), set()),
    "misspelt selector": (security("AuthorizationPolicy", {"selectr": REVIEWS}), {CALLS[0]}),
    "stray labels": (security("AuthorizationPolicy", {"selector": REVIEWS, "labels": {"team": "a"}}), {CALLS[0]}),
    "flat selector": (security("AuthorizationPolicy", {"selector": {"app": "reviews"}}), {CALLS[0]}),
    "misspelt kind": (security("AuthorisationPolicy", {"selector": REVIEWS}), {CALLS[0]}),
    "wrong version": (security("AuthorizationPolicy", {"selector": REVIEWS}, "security.istio.io/v2"), {CALLS[0]}),
    "wrong group": (security("AuthorizationPolicy", {"selector": REVIEWS}, "security.istio.com/v1"), {CALLS[0]}),
    "invalid label": (security("AuthorizationPolicy", {"selector": REVIEWS}, labels={"a": 1}), {CALLS[0]}),
    "old tokens": (
        security("Policy", {"targets": [{"name": "reviews"}], "origins": [{"jwt": {}}]}, "authentication.istio.io/v1alpha1"),
        {CALLS[0]},
    ),
    "old mutual TLS": (security("MeshPolicy", {"peers": [{"mtls": {}}]}, "authentication.istio.io/v1alpha1"), set()),
    "old rbac": (
        security("ClusterRbacConfig", {"mode": "ON_WITH_EXCLUSION", "exclusion": {"services": ["ratings.default.svc.cluster.local"]}},
                 "rbac.istio.io/v1alpha1"),
        {CALLS[0]},
    ),
    "opa": (OPA + mixer("rule", {"match": 'destination.labels["app"] == "reviews"', "actions": ACTIONS}), {CALLS[0]}),
}  # fmt: skip

TWO_SITES = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: site}
spec:
  selector: {istio: ingressgateway}
  servers:
  - {port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}
  - {port: {number: 81, name: other, protocol: HTTP}, hosts: [a.test]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: a}
spec:
  hosts: [a.test]
  gateways: [site]
  http:
  - {name: admin, match: [{uri: {prefix: /admin}}], route: [{destination: {host: web, port: {number: 9080}}}]}
  - route: [{destination: {host: web, port: {number: 9080}}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: b}
spec: {hosts: ["*"], gateways: [site], http: [{route: [{destination: {host: web, port: {number: 9080}}}]}]}
---
"""
SITE_URLS = ("a.test/", "a.test/admin", "a.test:81/", "b.test/", "c.test/")
DENY = {"direct_response": {"status": 403}}
DISABLE = {"typed_per_filter_config": {"login": {**PER_ROUTE, "disabled": True}}}
ADMIN = {"vhost": {"route": {"name": "admin"}}}
GATEWAY_CASES = {
    "all": (at_gateway(login("GATEWAY")), set(SITE_URLS)),
    "only sidecars": (envoy_filter(login("SIDECAR_OUTBOUND")), set()),
    "port": (at_gateway(login("GATEWAY", listener={"portNumber": 81})), {SITE_URLS[2]}),
    "port of Istio's pods": (at_gateway(login("GATEWAY", listener={"portNumber": 8080})), set(SITE_URLS) - {SITE_URLS[2]}),
    "server name": (at_gateway(login("GATEWAY", listener={"filterChain": {"sni": "a.test"}})), set()),
    "network filter": (at_gateway(patch("NETWORK_FILTER", "INSERT_FIRST", RBAC, "GATEWAY")), set(SITE_URLS)),
    "disabled for a host": (
        at_gateway(login("GATEWAY"), patch("VIRTUAL_HOST", "MERGE", DISABLE, "GATEWAY", routeConfiguration={"vhost": {"name": "a.test:80"}})),
        set(SITE_URLS[2:]),
    ),
    "disabled for a route": (
        at_gateway(login("GATEWAY"), patch("HTTP_ROUTE", "MERGE", DISABLE, "GATEWAY", routeConfiguration=ADMIN)),
        set(SITE_URLS) - {SITE_URLS[1]},
    ),
    "enabled for a route": (
        at_gateway(
            patch("HTTP_FILTER", "INSERT_FIRST", {**LOGIN, "disabled": True}, "GATEWAY"),
            patch("HTTP_ROUTE", "MERGE", {"typed_per_filter_config": {"login": PER_ROUTE}}, "GATEWAY", routeConfiguration=ADMIN),
        ),
        {SITE_URLS[1]},
    ),
    "new route": (at_gateway(patch("HTTP_ROUTE", "INSERT_FIRST", {"match": {"prefix": "/ad"}, **DENY}, "GATEWAY")), {SITE_URLS[1]}),
    "new host": (at_gateway(patch("VIRTUAL_HOST", "ADD", {"domains": ["b.test"], "routes": [DENY]}, "GATEWAY")), {SITE_URLS[3]}),
}  # fmt: skip

ROUTES = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: site}
spec: {gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: a, annotations: {%s}}
spec: {parentRefs: [{name: site}], hostnames: [a.test], rules: [{filters: [%s], backendRefs: [{name: web, port: 9080}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: b}
spec: {parentRefs: [{name: site}], rules: [{backendRefs: [{name: web, port: 9080}]}]}
---
"""
PLAIN = ROUTES % ("", "")
EXTENSION = "{type: ExtensionRef, extensionRef: {group: a.io, kind: Login, name: c}}"
HOSTS = ("a.test/", "b.test/")


def attached(kind: str, target: str, name: str, api: str = "gateway.envoyproxy.io/v1alpha1") -> str:
    return guard(api, kind, {"targetRefs": [{"group": "gateway.networking.k8s.io", "kind": target, "name": name}]})


REGISTRY_ONLY = {"outboundTrafficPolicy": {"mode": "REGISTRY_ONLY"}}
SETTINGS = mesh_config("{outboundTrafficPolicy: {mode: REGISTRY_ONLY}, unknown: 1}")


def ingress(name: str, path: str, kind: str = "Prefix", **nginx: Any) -> str:
    notes = {f"nginx.ingress.kubernetes.io/{key.replace('_', '-')}": value for key, value in nginx.items()}
    backend = {"service": {"name": "web", "port": {"number": 9080}}}
    rules = [
        {
            "host": "b.test" if name == "other" else "a.test",
            "http": {"paths": [{"path": path, "pathType": kind, "backend": backend}]},
        }
    ]
    notes["kubernetes.io/ingress.class"] = "istio"
    return guard("networking.k8s.io/v1", "Ingress", {"rules": rules}, name=name, annotations=notes)


OPEN_CASES = ingress("all", "/") + ingress("public", "/admin/public/files") + ingress("other", "/")
PATHS = ("a.test/admin", "a.test/admin/x", "a.test/ADMIN/x", "a.test/", "a.test/admin/public/files", "b.test/admin")
URL = "http://login.test/"
INGRESS_CASES = {
    "prefix": (ingress("guard", "/admin", auth_url=URL), PATHS[:2]),
    "exact": (ingress("guard", "/admin", "Exact", auth_url=URL), PATHS[:1]),
    "nginx's prefix": (ingress("guard", "/admin", "ImplementationSpecific", auth_type="basic"), PATHS[:2]),
    "pattern": (ingress("guard", "/admin(/|$)(.*)", "ImplementationSpecific", auth_url=URL, use_regex="true"), PATHS[:3]),
    "PCRE": (ingress("guard", "/admin(?!x)", "ImplementationSpecific", auth_url=URL), PATHS[:3]),
    "same path": (ingress("guard", "/", whitelist_source_range="192.0.2.0/24"), PATHS[:4]),
    "host": (ingress("guard", "/admin", auth_tls_secret="default/ca"), PATHS[:5]),
    "invalid": (ingress("guard", "/admin", enable_modsecurity=True), PATHS[:2]),
    "harmless": (ingress("guard", "/admin", limit_rps="1"), ()),
    "accepted": (ingress("guard", "/admin", auth_url=URL).replace('"annotations": {', '"annotations": {"meshd.dev/accept-unenforced": "true", '), ()),
}  # fmt: skip


def wasm(**spec: Any) -> str:
    return guard("extensions.istio.io/v1alpha1", "WasmPlugin", {"url": "waf", **spec})


def old_rbac(mode: str, **spec: Any) -> str:
    return guard("rbac.istio.io/v1alpha1", "ClusterRbacConfig", {"mode": mode, **spec})


def for_target(kind: str, name: str, group: str = "gateway.networking.k8s.io", **metadata: Any) -> str:
    return security("AuthorizationPolicy", {"targetRefs": [{"group": group, "kind": kind, "name": name}]}, **metadata)


def waypoint_user(kind: str, labels: dict[str, str]) -> str:
    spec = {"hosts": ["shop.test"], "resolution": "NONE"} if kind == "ServiceEntry" else {}
    api = "networking.istio.io/v1" if kind == "ServiceEntry" else "v1"
    return guard(api, kind, spec, name="default", labels={f"istio.io/{key}": each for key, each in labels.items()})


WAYPOINT = guard(
    "gateway.networking.k8s.io/v1",
    "Gateway",
    {"gatewayClassName": "istio-waypoint", "listeners": [{"name": "mesh", "port": 15008, "protocol": "HBONE"}]},
    name="waypoint",
)
USES_WAYPOINT = {"use-waypoint": "waypoint"}

DISCOVERED = {"name": "login", "config_discovery": {}}

LOGIN_CLUSTER = "outbound|9080||login.default.svc.cluster.local"


def inserted(config: dict[str, Any], name: str = "own", context: str = "SIDECAR_INBOUND") -> dict[str, Any]:
    return within(context, http_filter({"name": name, "typed_config": config}))


def authorizer(cluster: str = LOGIN_CLUSTER, **more: Any) -> dict[str, Any]:
    service = {"server_uri": {"uri": "http://login", "cluster": cluster, "timeout": "1s"}}
    return typed("ext_authz.v3.ExtAuthz", http_service=service, **more)


def tokens(provider: dict[str, Any], requires: dict[str, Any] | None = None) -> dict[str, Any]:
    rules = [{"match": {"prefix": "/"}, "requires": requires or {"provider_name": "p"}}]
    return typed("jwt_authn.v3.JwtAuthentication", providers={"p": {"issuer": "me", **provider}}, rules=rules)


RBAC_NAME = "envoy.filters.http.rbac"

ON = {"@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "config": {}}


def script(name: str, code: str) -> dict[str, Any]:
    return {"name": name, "typed_config": {"@type": f"{TYPES}.http.lua.v3.Lua", "inline_code": code}}


def mark(name: str) -> dict[str, Any]:
    """A filter that adds its name to the responses of the requests that it got, from the last filter to the first."""
    code = f"""function envoy_on_request(h) h:streamInfo():dynamicMetadata():set("{name}", "passed", true) end
    function envoy_on_response(h)
      if h:streamInfo():dynamicMetadata():get("{name}") then h:headers():add("x-marks", "{name}") end
    end"""
    return script(name, code)


def within(context: str, each: dict[str, Any]) -> dict[str, Any]:
    return {**each, "match": {**each["match"], "context": context}}


def filter_settings(name: str, value: Any) -> dict[str, Any]:
    return {"typed_per_filter_config": {name: value}}


def host_patch(name: str, value: Any) -> dict[str, Any]:
    return patch("VIRTUAL_HOST", "MERGE", value, routeConfiguration={"vhost": {"name": name}})
