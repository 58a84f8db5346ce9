"""Protections that are attached, but cannot refuse what their author means, and their correct forms."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.coverage import Coverage
from meshd.analysis.protections.findings import running_findings
from meshd.config.documents.source import read_entries
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.loader import Loader
from meshd.proxy.upstream.inbound import CALLED_HOST
from tests.support.builders.documents import documents
from tests.support.builders.resources import (
    app_policy,
    app_service,
    http_gateway,
    ingress_policy,
    mesh_config,
    resource,
    route_to,
)
from tests.support.builders.scopes import USERS, to
from tests.support.findings import analyzed, gateway, sidecar

SITE = http_gateway("a") + route_to("shop", "shop.example.com", "web", gateway="a", port=80)
HOST = "web.default.svc.cluster.local"
CALLER = "from: [{source: {principals: [cluster.local/ns/default/sa/checkout]}}]"
TOKEN = "from: [{source: {requestPrincipals: ['*']}}]"
ISSUER = "jwtRules: [{issuer: a, jwksUri: 'https://a.test/keys'}]"
LIMIT = "'@type': type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit, stat_prefix: a"
BUCKET = "token_bucket: {max_tokens: 2, fill_interval: 60s}"
ENABLED, ENFORCED = (f"filter_{name}: {{default_value: {{numerator: 100}}}}" for name in ("enabled", "enforced"))
NAME = "envoy.filters.http.local_ratelimit"


def allow(*rules, name="a", selector="selector: {matchLabels: {app: web}}, "):
    listed = ", ".join(f"{{{rule}}}" for rule in rules)
    return resource("AuthorizationPolicy", name, f"{{{selector}rules: [{listed}]}}")


def deny(rule):
    return app_policy("AuthorizationPolicy", "web", f"action: DENY, rules: [{{{rule}}}]")


def blocks(address):
    return f"from: [{{source: {{ipBlocks: [{address}]}}}}]"


def patch(name, text, labels="istio: ingressgateway"):
    spec = f"{{priority: 1, workloadSelector: {{labels: {{{labels}}}}}, configPatches: [{text}]}}"
    return resource("EnvoyFilter", name, spec, api="networking.istio.io/v1alpha3", namespace="istio-system")


def limit(*fields, match="context: GATEWAY", **options):
    value = f"{{name: {NAME}, typed_config: {{{', '.join((LIMIT, *fields))}}}}}"
    text = f"{{applyTo: HTTP_FILTER, match: {{{match}}}, patch: {{operation: INSERT_FIRST, value: {value}}}}}"
    return patch("filter", text, **options)


def route_limit(host, fields=(BUCKET, ENABLED, ENFORCED), context="GATEWAY", **options):
    match = f"{{context: {context}, routeConfiguration: {{vhost: {{{host}}}}}}}"
    value = f"{{typed_per_filter_config: {{{NAME}: {{{', '.join((LIMIT, *fields))}}}}}}}"
    return patch(
        "route", f"{{applyTo: HTTP_ROUTE, match: {match}, patch: {{operation: MERGE, value: {value}}}}}", **options
    )


def at_sidecar(context, host):
    return limit(match=f"context: {context}", labels="app: web") + route_limit(host, context=context, labels="app: web")


def ingress(*prefixes):
    annotations = ", ".join(f"{prefix}/whitelist-source-range: 10.0.0.0/8" for prefix in prefixes)
    path = "{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}"
    spec = f"{{ingressClassName: nginx, rules: [{{host: a.test, http: {{paths: [{path}]}}}}]}}"
    metadata = f"{{name: a, annotations: {{{annotations}}}}}"
    text = f"{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {metadata}, spec: {spec}}}"
    return f"{mesh_config('ingressNginx: {className: nginx}')}\n---\n{text}\n---\n"


CASES = {
    "one rule": (allow(f"{CALLER}, " + to("paths: ['/*']")), ""),
    "stray dash": (allow(CALLER, to("paths: ['/*']")), "MD0263"),
    "stray dash before a port": (allow(CALLER, to("ports: ['8080']")), "MD0263"),
    "public path": (allow(CALLER, to("paths: [/health]")), ""),
    "public reading": (allow(CALLER, to("methods: [GET]")), ""),
    "all but one path": (allow(CALLER, to("notPaths: [/admin/*]")), ""),
    "public path includes it": (allow(f"{CALLER}, " + to("paths: [/api/a/*]"), to("paths: [/api/*]")), "MD0263"),
    "allow all": (allow(CALLER) + allow("", name="b"), "MD0263"),
    "allow all addresses": (allow(CALLER) + allow(blocks("0.0.0.0/0"), name="b"), "MD0263"),
    "allow all in the namespace": (allow(to("methods: [GET]")) + allow("", name="b", selector=""), "MD0263"),
    "allow nothing": (allow() + allow("", name="b"), "MD0263"),
    "public workload": (allow(CALLER, selector="") + allow("", name="b"), ""),
    "public workload by default closed": (allow(selector="") + allow("", name="b"), ""),
    "method at an HTTP port": (deny(to("methods: [DELETE]")), ""),
    **{path: (deny(to(f"paths: ['{path}']")), "MD0054") for path in ("/admin/.*", "^/admin", "/v[0-9]/a", "/(a|b)")},
    "expression in a scope": (app_policy("Password", "web", USERS, to("paths: ['/admin/.*']")), "MD0260"),
    "full host": (deny(to(f"hosts: [{HOST}, '{HOST}:*']")), "MD0262"),
    "full host in a scope": (app_policy("Password", "web", USERS, to(f"hosts: [{HOST}]")), ""),
    "all its hosts": (deny(to("hosts: ['web*']")), ""),
    "its port": (allow(to("ports: ['8080']")), ""),
    "another port": (allow(to("ports: ['81']")), "MD0260"),
    "another port in a second rule": (allow(CALLER, to("ports: ['81']")), "MD0260"),
    "another port in a condition": (allow("when: [{key: destination.port, values: ['81']}]"), "MD0260"),
    "its port and another": (allow(to("ports: ['81', '8080']")), ""),
    "all but another port": (allow(to("notPorts: ['81']")), ""),
    "port of the proxy": (allow(CALLER, to("ports: ['15020']")), ""),
    "port in a namespace": (allow(to("ports: ['81']"), selector=""), ""),
    "visitor at a sidecar": (deny(blocks("203.0.113.7")), "MD0260"),
    "neighbour at a sidecar": (deny(blocks("10.1.0.0/16")), ""),
    "visitor at the gateway": (
        ingress_policy("AuthorizationPolicy", "a", f"action: DENY, rules: [{{{blocks('203.0.113.7')}}}]"),
        "",
    ),
    "identity at the gateway": (ingress_policy("AuthorizationPolicy", "a", f"rules: [{{{CALLER}}}]"), "MD0260"),
    "misspelt account": (allow(CALLER.replace("checkout", "wbe")), "MD0260"),
    "principal without its form": (allow("from: [{source: {principals: [shop/web]}}]"), "MD0054"),
    "misspelt trust domain": (allow(CALLER.replace("local", "locl")), "MD0054"),
    "token without an issuer": (allow(TOKEN), "MD0260"),
    "issuer alone": (app_policy("RequestAuthentication", "web", ISSUER), "MD0264"),
    "issuer and rule": (app_policy("RequestAuthentication", "web", ISSUER) + allow(TOKEN), ""),
    "limit": (limit(BUCKET, ENABLED, ENFORCED), ""),
    "limit that is not enabled": (limit(BUCKET, ENFORCED), "MD0266"),
    "limit that is not enforced": (limit(BUCKET, ENABLED), "MD0266"),
    "limit without a bucket": (limit(), "MD0266"),
    "route without a bucket": (limit() + route_limit("", [ENABLED, ENFORCED]), "MD0266"),
    "descriptor without an action": (
        limit(BUCKET, ENABLED, ENFORCED, f"descriptors: [{{entries: [{{key: a, value: b}}], {BUCKET}}}]"),
        "MD0266",
    ),
    "limit in another namespace": (limit(BUCKET, ENABLED, ENFORCED).replace("istio-system", "other"), "MD0265"),
    "context of a sidecar": (limit(BUCKET, ENABLED, ENFORCED, match="context: SIDECAR_INBOUND"), "MD0265"),
    "other port": (limit(BUCKET, ENABLED, ENFORCED, match="context: GATEWAY, listener: {portNumber: 81}"), "MD0265"),
    "host": (limit() + route_limit("name: 'shop.example.com:80'"), ""),
    "route that is not enabled": (limit() + route_limit("", [BUCKET]), "MD0266"),
    "wildcard as a host": (limit() + route_limit("name: '*:80'"), "MD0265"),
    "unknown route": (limit() + route_limit("route: {name: login}"), "MD0265"),
    "route without the filter": (route_limit(""), "MD0265"),
    "inbound host": (at_sidecar("SIDECAR_INBOUND", "name: 'inbound|http|8080'"), ""),
    "unknown inbound host": (at_sidecar("SIDECAR_INBOUND", "name: 'inbound|http|81'"), "MD0265"),
    "outbound host": (at_sidecar("SIDECAR_OUTBOUND", "name: 'web.default.svc.cluster.local:80'"), ""),
    "unknown outbound host": (at_sidecar("SIDECAR_OUTBOUND", "name: 'wbe.default.svc.cluster.local:80'"), "MD0265"),
    "old prefix": (ingress("ingress.kubernetes.io"), "MD0267"),
    "both prefixes": (ingress("ingress.kubernetes.io", "nginx.ingress.kubernetes.io"), ""),
}


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("name", CASES)
def test_the_finding(name):
    text, expected = CASES[name]
    _, findings = analyzed(read_entries(Loader(), SITE + text, "a.yaml"), [gateway(), sidecar("web", protocol="http")])
    codes = [each.code for each in findings if each.level != "Info" or each.code == "MD0264"]
    assert " ".join(codes) == expected, findings


CONTAINER = ProxyAttributes(name="db", labels={"app": "db", "tier": "data"}.items(), app_ports=(7000,))
POD = attrs.evolve(CONTAINER, app_ports=(), app_host=CALLED_HOST)
DATABASE = app_service("db", "{name: tcp, port: 7000}")
CACHE = app_service("cache", "{name: tcp, port: 80}")
PORT_80 = to("ports: ['80']")
FOR_DB, FOR_TIER = (f"selector: {{matchLabels: {{{label}}}}}, " for label in ("app: db", "tier: data"))
PORT_CASES = {
    "container": (allow(PORT_80, selector=FOR_DB), [CONTAINER], True),
    "not running": (allow(PORT_80, selector=FOR_DB), [], False),
    "version with that port": (
        allow(PORT_80, selector=FOR_DB),
        [CONTAINER, attrs.evolve(CONTAINER, app_ports=(80,))],
        False,
    ),
    "other service with that port": (CACHE + allow(PORT_80, selector=FOR_DB), [CONTAINER], True),
    "stopped service that it may select": (CACHE + allow(PORT_80, selector=FOR_TIER), [CONTAINER], False),
    "closed pod": (allow(PORT_80, selector=FOR_DB), [POD], True),
    "further port of a pod": (allow(PORT_80, to("ports: ['7000']"), selector=FOR_DB), [POD], False),
    "pod without a Service": (allow(PORT_80, selector=FOR_TIER), [attrs.evolve(POD, labels=[("tier", "data")])], False),
}


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("name", PORT_CASES)
def test_a_port_is_reported_only_if_the_workload_is_known_not_to_have_it(name):
    text, proxies, is_reported = PORT_CASES[name]
    config = MeshConfiguration.of(documents(DATABASE + text), complete=True)
    config.proxies = tuple(proxies)
    messages = [finding.message for finding in running_findings(Coverage(config))]
    assert ["db serves port 7000, not 80" in message for message in messages] == [True] * is_reported
