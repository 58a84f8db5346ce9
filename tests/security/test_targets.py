"""A policy whose target meshd does not support closes what it could have covered, and nothing else."""

from __future__ import annotations

from functools import cache

import attrs
import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.unsupported import unenforced
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.merge import apply_source_set, combine_sources
from meshd.config.documents.source import SourceSet, read_entries
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.loader import Loader
from tests.support.builders.documents import documents
from tests.support.builders.resources import http_gateway, resource, route_to
from tests.support.builders.scopes import USERS
from tests.support.features import needs_features
from tests.support.mesh.nginx import SETTING, ingress
from tests.support.mesh.proxies import CLOSED, GATEWAY, SERVICES, SIDECAR, start_proxy

GROUP = "gateway.networking.k8s.io"
WEB = "backendRefs: [{group: networking.istio.io, kind: Hostname, name: web.default.svc.cluster.local, port: 9080}]"
DENY = "action: DENY, rules: [{from: [{source: {notRemoteIpBlocks: [192.0.2.0/24]}}]}]"


def gateway_api(kind, name, spec):
    return resource(kind, name, f"{{{spec}}}", api=f"{GROUP}/{'v1alpha2' if kind == 'TCPRoute' else 'v1'}")


def listener(name, port=80, host="", protocol="HTTP"):
    return f"{{name: {name}, port: {port}, protocol: {protocol}{host and f', hostname: {host}'}}}"


def rule(name):
    return f"{{name: {name}, matches: [{{path: {{value: /{name}}}}}], {WEB}}}"


@cache
def sites():
    listeners = [
        listener("any"),
        listener("a", host="a.test"),
        listener("other", 81),
        listener("db", 82, protocol="TCP"),
    ]
    public = "parentRefs: [{name: public}]"
    gateway = f"gatewayClassName: meshd, allowedListeners: {{namespaces: {{from: Same}}}}, listeners: [{', '.join(listeners)}]"
    return documents(
        gateway_api("Gateway", "public", gateway)
        + gateway_api(
            "ListenerSet", "team", f"parentRef: {{name: public}}, listeners: [{listener('t', host='t.test')}]"
        )
        + gateway_api(
            "HTTPRoute", "shop", f"{public}, hostnames: [a.test, b.test], rules: [{rule('one')}, {rule('two')}]"
        )
        + gateway_api("GRPCRoute", "calls", f"{public}, hostnames: [g.test], rules: [{{{WEB}}}]")
        + gateway_api("HTTPRoute", "blog", f"parentRefs: [{{kind: ListenerSet, name: team}}], rules: [{{{WEB}}}]")
        + gateway_api("TCPRoute", "db", f"{public}, rules: [{{{WEB}}}]")
        + http_gateway("edge", "e.test")
        + route_to("wiki", "e.test", "web", gateway="edge")
    )


REQUESTS = {
    "a1": ("a.test", 80, "/one"),
    "a2": ("a.test", 80, "/two"),
    "b1": ("b.test", 80, "/one"),
    "other": ("a.test", 81, "/one"),
    "calls": ("g.test", 80, "/"),
    "blog": ("t.test", 80, "/"),
    "wiki": ("e.test", 80, "/"),
    "db": ("a.test", 82, "/"),
}
SHOP = "a1 a2 b1 other"


def policy(*targets, kind="AuthorizationPolicy", spec=DENY, **metadata):
    references = ", ".join(f"{{{each if 'group' in each else f'group: {GROUP}, {each}'}}}" for each in targets)
    return resource(kind, "a", f"{{targetRefs: [{references}], {spec}}}", **metadata)


def merged(text):
    return combine_sources([apply_source_set({}, SourceSet("files", read_entries(Loader(), text, "a.yaml")))])


def in_force(text):
    return (*SERVICES, *sites(), *merged(text).documents)


async def start(nursery, text, attributes=GATEWAY):
    proxy = await start_proxy(nursery, "", attributes)
    proxy.running.apply(compile_snapshot(Mesh.of(in_force(text)), attributes))
    return proxy


async def closed_by(nursery, text):
    proxy = await start(nursery, text)
    statuses = {name: await proxy.status(path, host=host, port=port) for name, (host, port, path) in REQUESTS.items()}
    assert set(statuses.values()) <= {200, 403, CLOSED}, statuses
    return " ".join(name for name, status in statuses.items() if status != 200)


@pytest.mark.parametrize(
    ("target", "closed"),
    [
        ("kind: HTTPRoute, name: shop", SHOP),
        ("kind: HTTPRoute, name: shop, sectionName: two", "a2"),
        ("kind: HTTPRoute, name: shop, sectionName: unknown", SHOP),
        ("kind: HTTPRoute, name: calls", ""),
        ("kind: GRPCRoute, name: calls", "calls"),
        ("kind: TCPRoute, name: db", "db"),
        ("kind: ListenerSet, name: team", "blog"),
        ("kind: Gateway, name: public, sectionName: a", "a1 a2"),
        ("kind: Gateway, name: public, sectionName: any", "b1 calls"),
        ("kind: Gateway, name: public, sectionName: other", "other"),
        ("kind: Gateway, name: public, sectionName: db", "db"),
        ("kind: Gateway, name: public, sectionName: unknown", f"{SHOP} calls blog db"),
        ("kind: GatewayClass, name: meshd", f"{SHOP} calls blog db"),
        ("kind: GatewayClass, name: other", ""),
        ("group: networking.istio.io, kind: Gateway, name: edge", "wiki"),
        ("group: networking.istio.io, kind: VirtualService, name: wiki", "wiki"),
        ("group: example.com, kind: HTTPRoute, name: shop", SHOP),
        ("group: example.com, kind: Site, name: blog", "blog"),
        ("group: example.com, kind: Site, name: unknown", ""),
        ("name: blog", "blog"),
    ],
)
async def test_each_target(nursery, autojump_clock, target, closed):
    assert await closed_by(nursery, policy(target)) == closed


def test_it_is_reported():
    assert "MD0083" in [each.code for each in merged(policy("kind: HTTPRoute, name: shop")).findings]
    valid = in_force(policy("kind: GatewayClass, name: meshd"))
    assert [each.code for each in unenforced(AnalyzerContext.of(valid))] == ["MD0160"]


@pytest.mark.parametrize(
    ("fields", "closed"),
    [
        ({"spec": "action: ALLOW"}, "blog db"),
        ({"spec": "action: CUSTOM, provider: {name: a}, rules: [{}]"}, "blog db"),
        ({"kind": "AccessList", "spec": "entries: [192.0.2.1]"}, "blog db"),
        ({"kind": "RequestAuthentication", "spec": "jwtRules: [{issuer: a, jwksUri: 'https://a.test'}]"}, "blog"),
        ({"kind": "Password", "spec": USERS}, "blog"),
        ({"kind": "Adapter", "spec": "file: a.py"}, "blog"),
        (
            {"kind": "WasmPlugin", "api": "extensions.istio.io/v1alpha1", "spec": "url: 'oci://a/b', phase: AUTHN"},
            "blog",
        ),
        ({"kind": "SecurityPolicy", "api": "gateway.envoyproxy.io/v1alpha1", "spec": "basicAuth: {}"}, "blog"),
        ({"spec": "action: AUDIT, rules: [{}]"}, ""),
        ({"annotations": {"istio.io/dry-run": "true"}}, ""),
        ({"annotations": {"meshd.dev/accept-unenforced": "true"}}, ""),
        ({"namespace": "other"}, ""),
    ],
)
async def test_each_kind(nursery, autojump_clock, fields, closed):
    text = policy("kind: HTTPRoute, name: blog", "kind: TCPRoute, name: db", **fields)
    assert await closed_by(nursery, text) == closed


async def test_a_proxy_without_the_policies_of_its_gateway_refuses_all_its_routes(nursery, autojump_clock):
    assert await closed_by(nursery, policy("kind: Gateway, name: public")) == f"{SHOP} calls blog db"


@pytest.mark.parametrize(("section", "status"), [("http", 403), ("unknown", 403), ("metrics", 200)])
async def test_a_port_of_a_service(nursery, autojump_clock, section, status):
    ports = "[{number: 9080, name: http, protocol: HTTP}, {number: 9090, name: metrics, protocol: HTTP}]"
    entry = f"{{hosts: [app.test], ports: {ports}, resolution: STATIC, endpoints: [{{address: {SIDECAR.address}}}]}}"
    target = f"group: networking.istio.io, kind: ServiceEntry, name: app, sectionName: {section}"
    proxy = await start(nursery, resource("ServiceEntry", "app", entry) + policy(target), SIDECAR)
    assert await proxy.status() == status


@needs_features("nginx")
async def test_an_ingress(nursery, autojump_clock):
    text = SETTING + ingress(host="i.test") + policy("group: networking.k8s.io, kind: Ingress, name: web")
    proxy = await start(nursery, text)
    assert [await proxy.status(host=host) for host in ("i.test", "e.test")] == [403, 200]


async def test_the_supported_targets_keep_the_policy(nursery, autojump_clock):
    spec = "action: DENY, rules: [{to: [{operation: {paths: [/one]}}]}]"
    text = policy("kind: Gateway, name: public", "kind: HTTPRoute, name: blog", spec=spec)
    labels = (*GATEWAY.labels, (f"{GROUP}/gateway-name", "public"))
    proxy = await start(nursery, text, attrs.evolve(GATEWAY, namespace="default", labels=labels))
    assert [await proxy.status(path) for path in ("/one", "/two")] == [403, 200]
    assert await proxy.status(host="t.test") == 403


@pytest.mark.parametrize(
    ("hosts", "exported", "statuses"),
    [
        ("hosts: [b.test]", "*", [200, 403]),
        ("hosts: ['*']", "*", [200, 403]),
        ("hosts: [a.test], exportTo: ['.']", "*", [200, 404]),
        ("hosts: [a.test]", ".", [200, 404]),
    ],
)
async def test_a_shared_delegate_is_closed_only_at_the_target(nursery, autojump_clock, hosts, exported, statuses):
    def root(hosts, namespace):
        spec = f"{{{hosts}, gateways: [default/a], http: [{{delegate: {{name: web, namespace: default}}}}]}}"
        return resource("VirtualService", "root", spec, namespace=namespace)

    delegate = f"{{exportTo: ['{exported}'], http: [{{route: [{{destination: {{host: web}}}}]}}]}}"
    text = http_gateway("a") + resource("VirtualService", "web", delegate)
    text += root("hosts: [a.test]", "default") + root(hosts, "other")
    text += policy("group: networking.istio.io, kind: VirtualService, name: root", namespace="other")
    proxy = await start_proxy(nursery, "", GATEWAY)
    proxy.running.apply(compile_snapshot(Mesh.of((*SERVICES, *merged(text).documents)), GATEWAY))
    assert [await proxy.status(host=host) for host in ("a.test", "b.test")] == statuses
