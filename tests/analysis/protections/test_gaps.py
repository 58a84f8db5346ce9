"""The other ways to a protected host or workload, and the ordinary cases that get no warning."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.describe.subject import describe
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.changes import admission_findings, change_findings, next_coverage, next_report
from meshd.analysis.protections.coverage import Coverage
from meshd.analysis.protections.findings import running_findings, standalone_findings
from meshd.cli.check.machine import LocalProxy, SelectingPolicies, local_findings
from meshd.config.kinds.fields import Map
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.model.discovery.workloads import APP_PORT
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.yaml.document import Document
from meshd.control.registry.proxies import RECENTLY_GONE
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.proxy import WORKLOAD_NAME
from tests.support.builders.documents import documents
from tests.support.builders.resources import (
    app_policy,
    app_service,
    deployment,
    gateway,
    http_gateway,
    ingress_policy,
    resource,
    route_to,
)
from tests.support.builders.scopes import USERS, to
from tests.support.mesh.proxies import GATEWAY, SIDECAR

WEB = app_service("web", "{name: http, port: 80}, {name: tcp-db, port: 5432}")
DATABASE = app_service("db", "{name: tcp, port: 5432}")
SHOP = http_gateway("a") + route_to("shop", "shop.example.com", "web", gateway="a", port=80)
BLOG = route_to("blog", "blog.example.com", "blog", gateway="a", port=80)
VERSIONS = deployment("v1", "app: web, version: v1") + deployment("v2", "app: web, version: v2")
TIER = deployment("db", "app: db, tier: a") + deployment("web", "app: web, tier: a")
TARGET = "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: a}]"
TO_DATABASE = "route: [{destination: {host: db}}]"
ONLY_SHOP = to("hosts: [shop.example.com]")
OFFICE = "action: ALLOW, entries: [192.0.2.1]"
BLOCK_LIST = resource("AccessList", "b", "{action: DENY, entries: [203.0.113.1]}", namespace="istio-system")
BLOCKED_CALLER = "from: [{source: {ipBlocks: [203.0.113.1]}}]"
TO_WEB = "route: [{destination: {host: web, port: {number: 80}}}]"
STRIP_V1 = f"{{match: [{{uri: {{prefix: /v1/}}}}], rewrite: {{uri: /}}, {TO_WEB}}}"
TWO_NAMES = http_gateway("a") + resource(
    "VirtualService",
    "a",
    f"{{hosts: [shop.example.com, www.example.com], gateways: [a], http: [{STRIP_V1}, {{{TO_WEB}}}]}}",
)


def ingress(**paths):
    backend = "pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}"
    rules = ", ".join(
        f"{{host: {name}.example.com, http: {{paths: [{{path: {path}, {backend}}}]}}}}" for name, path in paths.items()
    )
    metadata = "{name: a, annotations: {kubernetes.io/ingress.class: istio}}"
    return f"\n---\n{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {metadata}, spec: {{rules: [{rules}]}}}}\n---\n"


def second_limit(operation):
    limits = f"limits: [{{requests: 100, per: hour}}, {{requests: 1, per: hour, {to(operation)}}}]"
    return ingress_policy("RateLimit", "a", limits)


def deny(name, rule):
    return ingress_policy("AuthorizationPolicy", name, f"action: DENY, rules: [{{{rule}}}]")


def passthrough(host):
    server = f"{{port: {{number: 443, name: tls, protocol: TLS}}, hosts: [{host}], tls: {{mode: PASSTHROUGH}}}}"
    routes = f"{{hosts: [{host}], gateways: [gw], tls: [{{match: [{{sniHosts: [{host}]}}], {TO_DATABASE}}}]}}"
    return gateway(server) + resource("VirtualService", "tls", routes)


def at_gateway(hosts=""):
    return ingress_policy("Password", "a", USERS, *([to(f"hosts: [{hosts}]")] if hosts else []))


def selecting(labels, namespace="default"):
    return resource("Password", "a", f"{{selector: {{matchLabels: {{{labels}}}}}, {USERS}}}", namespace=namespace)


def coverage(text, proxies=(GATEWAY,), earlier=None):
    config = MeshConfiguration.of(documents(text), complete=True)
    config.proxies = proxies
    return Coverage(config, earlier)


def codes(*arguments):
    return " ".join(finding.code for finding in running_findings(coverage(*arguments)))


def port_exception(app, port):
    modes = f"mtls: {{mode: STRICT}}, portLevelMtls: {{{port}: {{mode: PERMISSIVE}}}}"
    return app_policy("PeerAuthentication", app, modes, name="exception")


CASES = {
    "database port": (app_policy("Password", "web", USERS), ""),
    "named database port": (app_policy("Password", "web", USERS, to("ports: ['80', '5432']")), "MD0261"),
    "requests for a TCP port": (route_to("b", "web", "web", port=5432) + selecting("app: web"), "MD0261"),
    "missing target": (SHOP + resource("Password", "a", f"{{{TARGET}, {USERS}}}"), "MD0068"),
    "namespace": (resource("Password", "a", f"{{{USERS}}}"), ""),
    "exception for the only port": (port_exception("db", 5432), ""),
    "exception behind an older policy": (
        app_policy("PeerAuthentication", "db", "mtls: {mode: PERMISSIVE}", name="a") + port_exception("db", 5432),
        "MD0260",
    ),
    "only TCP": (app_policy("Password", "db", USERS), "MD0261"),
    "other site": (SHOP + BLOG + at_gateway("shop.example.com"), ""),
    "other site of the service": (
        SHOP + route_to("b", "b.test", "web", gateway="a", port=80) + at_gateway("shop.example.com"),
        "MD0262",
    ),
    "future host": (SHOP + BLOG + at_gateway("shop.example.com, wiki.example.com"), ""),
    "second host misspelt": (SHOP + BLOG + at_gateway("shop.example.com, blog.exmaple.com"), "MD0260"),
    "wildcard scope": (SHOP + at_gateway("'*.example.com'"), ""),
    "wildcard route": (http_gateway("a") + route_to("b", "*", "web", gateway="a") + at_gateway("a.test"), "MD0262"),
    "other host passes through": (SHOP + passthrough("db.test") + at_gateway(), ""),
    "same host passes through": (SHOP + passthrough("shop.example.com") + at_gateway(), "MD0261"),
    "named host passes through": (SHOP + passthrough("db.test") + at_gateway("db.test"), "MD0261"),
    "other name with a block list": (
        TWO_NAMES + BLOCK_LIST + ingress_policy("AccessList", "a", OFFICE, ONLY_SHOP),
        "MD0262",
    ),
    "other name with a blocked caller": (TWO_NAMES + deny("a", ONLY_SHOP) + deny("b", BLOCKED_CALLER), "MD0262"),
    "other name with one protected page": (
        TWO_NAMES + at_gateway("shop.example.com") + ingress_policy("Password", "b", USERS, to("paths: [/stats]")),
        "MD0262",
    ),
    "other name with a password": (
        TWO_NAMES + at_gateway("shop.example.com") + ingress_policy("Password", "b", USERS),
        "",
    ),
    "rewrite with a block list": (
        TWO_NAMES + BLOCK_LIST + ingress_policy("AccessList", "a", OFFICE, to("paths: [/v1/admin]")),
        "MD0215",
    ),
    "other version with a block list": (
        VERSIONS
        + BLOCK_LIST
        + resource("AccessList", "a", f"{{selector: {{matchLabels: {{version: v1}}}}, {OFFICE}}}"),
        "MD0262",
    ),
    "other name of an Ingress": (ingress(shop="/", www="/") + at_gateway("shop.example.com"), "MD0262"),
    "other site of an Ingress": (ingress(shop="/admin", www="/static") + at_gateway("shop.example.com"), ""),
    "part of the site of an Ingress": (ingress(shop="/", www="/static") + at_gateway("shop.example.com"), "MD0262"),
    "second limit": (SHOP + second_limit("hosts: [shop.example.com], methods: [POST]"), ""),
    "method of a second limit": (SHOP + second_limit("methods: [post]"), "MD0260"),
    "host of a second limit": (SHOP + second_limit("hosts: [shpo.example.com]"), "MD0260"),
    "second workload with TCP": (TIER + selecting("tier: a"), ""),
    "requests for a second workload with TCP": (TIER + route_to("b", "db", "db") + selecting("tier: a"), "MD0261"),
    "all other hosts denied": (SHOP + deny("a", to("notHosts: [shop.example.com]")), ""),
    "all other ports denied": (SHOP + deny("a", to("notPorts: ['80']")), ""),
    "all versions": (VERSIONS + selecting("app: web"), ""),
    "one version": (VERSIONS + selecting("app: web, version: v1"), "MD0262"),
    "other version with a dry run": (
        VERSIONS
        + resource("AuthorizationPolicy", "a", "{selector: {matchLabels: {version: v1}}}")
        + resource("AuthorizationPolicy", "b", "{}", annotations="{istio.io/dry-run: 'true'}"),
        "MD0262",
    ),
    "undeclared port": (app_policy("Password", "web", USERS, to("ports: ['9090']")), ""),
    "no tokens": (app_policy("Password", "web", USERS, "from: [{source: {requestPrincipals: ['*']}}]"), "MD0260"),
    "no identity": (SHOP + ingress_policy("Password", "a", USERS, "from: [{source: {namespaces: [a]}}]"), "MD0260"),
    "no path": (
        app_policy("RateLimit", "web", f"limits: [{{requests: 1, per: hour, {to('paths: [login]')}}}]"),
        "MD0260",
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_findings(case):
    text, expected = CASES[case]
    assert codes(WEB + DATABASE + text) == expected


@pytest.mark.parametrize("names", ["ab", "ba"])
@pytest.mark.parametrize(
    ("ports", "labels", "expected"),
    [("'80', '8080'", "tier: a", ""), ("'80'", "tier: a", "MD0057"), ("'80', '8080'", "tier: b", "MD0262")],
)
def test_each_selected_sidecar_is_checked(names, ports, labels, expected):
    cart = deployment(f"{names[0]}1", "app: cart, tier: a") + deployment(f"{names[0]}2", f"app: cart, {labels}")
    workloads = sorted([cart, deployment(names[1], "app: web, tier: a")])
    services = WEB + app_service("cart", "{name: http, port: 80, targetPort: 8080}")
    scope = to(f"ports: [{ports}]")
    policy = resource("Password", "a", f"{{selector: {{matchLabels: {{tier: a}}}}, {USERS}, {scope}}}")
    assert codes(services + "".join(workloads) + policy) == expected


def test_a_second_gateway_for_the_same_host():
    public = attrs.evolve(GATEWAY, labels=(*GATEWAY.labels, ("tier", "public")))
    text = WEB + SHOP + selecting("tier: public", "istio-system")
    assert (codes(text, (public,)), codes(text, (public, GATEWAY))) == ("", "MD0262")


@pytest.mark.parametrize(
    ("before", "after", "policy"),
    [
        (DATABASE.replace("tcp", "http"), DATABASE, selecting("app: db")),
        (SHOP + BLOG, SHOP, at_gateway("blog.example.com")),
    ],
    ids=["port", "route"],
)
def test_earlier_results_do_not_hide_a_change(before, after, policy):
    earlier = coverage(before + policy)
    assert not running_findings(earlier)
    assert codes(after + policy, (GATEWAY,), earlier.compiled)


def test_describe_shows_the_ports():
    (line,) = describe(coverage(WEB + selecting("app: web")).config, "web", "default").policies
    assert (line.in_force, line.missed) == (("port 80",), ("port 5432 (TCP)",))


def test_describe_shows_the_ports_of_a_running_sidecar():
    running = attrs.evolve(SIDECAR, labels=(("app", "web"),), app_ports=(80,))
    entry = WorkloadEntry(address="10.0.0.1", labels=Map({"app": "web", WORKLOAD_NAME: "web"}))
    registered = Document.of(entry, "web", annotations=Map({APP_PORT: "80"}))
    config = MeshConfiguration.of((*documents(WEB + selecting("app: web")), registered))
    config.proxies = (running,)
    (line,) = describe(config, "web", "default").policies
    assert line.in_force == ("port 80",)


def test_admission_names_the_namespace():
    cluster, (policy,) = documents(WEB + SHOP), documents(selecting("istio: ingressgateway"))
    (finding,) = admission_findings(policy, cluster, Mesh.of(cluster), (GATEWAY,))
    assert finding.message.endswith("set metadata.namespace to istio-system")


@pytest.mark.parametrize(("app", "expected"), [("web", []), ("db", []), ("wbe", ["MD0068"]), ("shop", ["MD0068"])])
def test_a_standalone_proxy_leaves_other_workloads_alone(app, expected):
    files = documents(DATABASE + app_service("shop", "{port: 9080}") + selecting(f"app: {app}"))
    findings, _ = standalone_findings(files, Mesh.of(files), SIDECAR, has_identity=False)
    assert [finding.code for finding in findings] == expected


@pytest.mark.slow
async def test_a_control_plane_waits_only_for_a_workload_that_was_there(mesh):
    async def reported():
        findings = await mesh.control.program.pipeline.current_findings()
        return sorted(finding.resource for finding in findings if finding.code == "MD0068")

    await mesh.service("other")
    web = await mesh.service("web")
    await mesh.apply(app_policy("Password", "web", USERS) + app_policy("Password", "wbe", USERS))
    await web.sidecar.stop()
    assert await reported() == ["Password default/wbe"]
    await mesh.sleep(RECENTLY_GONE + 1)
    assert await reported() == ["Password default/wbe", "Password default/web"]


@pytest.mark.parametrize(("app", "expected"), [("web", []), ("db", ["MD0261"])])
def test_a_change_gets_only_its_own_warnings(app, expected):
    before = coverage(WEB + DATABASE + app_policy("Password", "missing", USERS)).config
    report = next_report(None, before.documents, before.mesh, before.proxies)
    after = (*before.documents, *documents(selecting(f"app: {app}")))
    change = (report, after, Mesh.of(after), before.proxies)
    warnings = change_findings(next_coverage(*change), before.documents, before.mesh)
    assert [finding.code for finding in warnings] == expected
    assert set(next_report(*change).findings) == {*report.findings, *warnings}


@pytest.mark.parametrize("selector", ["istio: ingressgateway", "app: web", "app: edge"])
@pytest.mark.parametrize("is_added", [True, False])
def test_a_gateway_changes_the_findings_of_other_namespaces(selector, is_added):
    visitors = app_policy("AuthorizationPolicy", "web", f"action: DENY, rules: [{{{BLOCKED_CALLER}}}]")
    routes = route_to("shop", "shop.example.com", "web", gateway="istio-system/gw", port=80)
    server = "{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}"
    without = tuple(documents(WEB + VERSIONS + routes + visitors + selecting("app: edge")))
    sides = [without, (*without, *documents(gateway(server, namespace="istio-system", selector=selector)))]
    before, after = sides if is_added else reversed(sides)
    builder = MeshBuilder()
    report = next_report(None, before, builder.build(before), (GATEWAY,))
    expected = next_report(None, after, Mesh.of(after), (GATEWAY,)).findings
    assert set(next_report(report, after, builder.build(after), (GATEWAY,)).findings) == set(expected)
    assert selector != "istio: ingressgateway" or set(expected) != set(report.findings)


@pytest.mark.parametrize(("path", "count"), [("/mesh", 0), ("/other", 1)])
def test_check_knows_which_standalone_proxies_share_files(path, count):
    row = FindingRow("MD0068", "Warning", "", "Password default/a")
    unselected = LocalProxy("a", "a", findings=(row,), policies=SelectingPolicies(("/mesh",)))
    selected = LocalProxy("b", "b", findings=(), policies=SelectingPolicies((path,), (row.origin,)))
    assert len(local_findings([unselected, selected])) == count
