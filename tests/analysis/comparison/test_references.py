"""A reference breaks if its target goes away, or if it names another target than before."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.analysis.comparison.changes import broken_references
from tests.support.builders.references import references
from tests.support.builders.resources import app_service, deployment, http_gateway, mesh_config, resource

API = "gateway.networking.k8s.io/v1"
HERE = {"namespace": "shop"}


def broken(root: Path, before: str | dict[str, str], after: str | dict[str, str]) -> list[str]:
    """The code and the resource of each broken reference."""
    earlier, current = (
        references(root / name, {"a.yaml": files} if isinstance(files, str) else files)
        for name, files in (("before", before), ("after", after))
    )
    return [f"{finding.code} {finding.resource}" for finding in broken_references(earlier, current, "main")]


def virtual_service(*destinations: str, more: str = "", name: str = "a", **metadata: str) -> str:
    rules = ", ".join(f"{{route: [{{destination: {{{destination}}}}}]}}" for destination in destinations)
    return resource("VirtualService", name, f"{{hosts: [a.test], http: [{rules}], {more}}}", **(metadata or HERE))


def route(backend: str = "name: web, port: 80", parent: str = "name: edge", kind: str = "HTTPRoute") -> str:
    return resource(
        kind, "a", f"{{parentRefs: [{{{parent}}}], rules: [{{backendRefs: [{{{backend}}}]}}]}}", api=API, **HERE
    )


def ingress(service: str = "name: web, port: {number: 80}", more: str = "", **metadata: str) -> str:
    paths = f"[{{path: /, pathType: Prefix, backend: {{service: {{{service}}}}}}}]"
    return resource("Ingress", "a", f"{{rules: [{{http: {{paths: {paths}}}}}], {more}}}", **HERE, **metadata)


def api_gateway(listener: str = "name: http, port: 80, protocol: HTTP", name: str = "edge") -> str:
    return resource("Gateway", name, f"{{gatewayClassName: istio, listeners: [{{{listener}}}]}}", api=API, **HERE)


def policy(fields: str) -> str:
    return resource("AuthorizationPolicy", "a", f"{{{fields}}}", **HERE)


def service(name: str = "web", port: str = "{name: http, port: 80}") -> str:
    return app_service(name, port, **HERE)


def secret(name: str) -> str:
    return f"\n---\n{{apiVersion: v1, kind: Secret, metadata: {{name: {name}, namespace: shop}}}}\n"


def account(name: str) -> str:
    return secret(name).replace("Secret", "ServiceAccount")


TLS = "port: {number: 443, name: https, protocol: HTTPS}, hosts: [a.test], tls: {mode: SIMPLE, credentialName: NAME}"
CERTIFICATE = "name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: NAME}]}"
GRANT = resource(
    "ReferenceGrant",
    "a",
    "{from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: shop}], to: [{group: '', kind: Service, name: NAME}]}",
    api="gateway.networking.k8s.io/v1beta1",
    namespace="other",
)
KINDS = {
    "host": ("IST0101", virtual_service("host: NAME"), service("NAME")),
    "full host": ("IST0101", virtual_service("host: NAME.shop.svc.cluster.local"), service("NAME")),
    "host of a ServiceEntry": (
        "IST0101",
        virtual_service("host: NAME.test"),
        resource(
            "ServiceEntry", "e", "{hosts: [NAME.test], ports: [{number: 80, name: http}], resolution: DNS}", **HERE
        ),
    ),
    "host in a template": (
        "IST0101",
        virtual_service("host: NAME").replace("a.test", "'a.${DOMAIN}'"),
        service("NAME"),
    ),
    "port": ("IST0101", virtual_service("host: web, port: {number: PORT}"), service(port="{name: http, port: PORT}")),
    "subset": (
        "IST0101",
        virtual_service("host: web, subset: NAME"),
        resource("DestinationRule", "r", "{host: web, subsets: [{name: NAME, labels: {v: a}}]}", **HERE),
    ),
    "subset's workload": (
        "IST0101",
        virtual_service("host: web, subset: a")
        + resource("DestinationRule", "r", "{host: web, subsets: [{name: a, labels: {version: NAME}}]}", **HERE),
        deployment("d", "app: web, version: NAME", **HERE),
    ),
    "named targetPort": (
        "IST0101",
        resource("Service", "a", "{selector: {app: d}, ports: [{port: 80, targetPort: NAME}]}", **HERE),
        deployment("d", "app: d", "containers: [{name: a, ports: [{name: NAME, containerPort: 80}]}]", **HERE),
    ),
    "gateway": ("IST0101", virtual_service("host: web", more="gateways: [NAME]"), http_gateway("NAME", **HERE)),
    "gateway's namespace": (
        "IST0101",
        virtual_service("host: web", more="gateways: [NAME/edge]"),
        http_gateway("edge", namespace="NAME"),
    ),
    "gateway's host": (
        "IST0101",
        virtual_service("host: web", more="gateways: [edge]").replace("a.test", "NAME.test"),
        http_gateway("edge", "NAME.test", **HERE),
    ),
    "delegate": (
        "IST0101",
        resource("VirtualService", "a", "{hosts: [a.test], gateways: [g], http: [{delegate: {name: NAME}}]}", **HERE),
        virtual_service("host: web", name="NAME").replace("hosts: [a.test], ", ""),
    ),
    "rule's host": ("IST0174", resource("DestinationRule", "a", "{host: NAME}", **HERE), service("NAME")),
    "credential": ("IST0101", resource("Gateway", "a", f"{{servers: [{{{TLS}}}]}}", **HERE), secret("NAME")),
    "Secret with a variable": (
        "IST0101",
        resource("Gateway", "a", f"{{servers: [{{{TLS}}}]}}", **HERE).replace("NAME", "'${DOMAIN/./-}-NAME'"),
        resource("Certificate", "c", "{secretName: '${DOMAIN/./-}-NAME'}", api="cert-manager.io/v1", **HERE),
    ),
    "Secret of cert-manager": (
        "IST0101",
        resource("Gateway", "a", f"{{servers: [{{{TLS}}}]}}", **HERE),
        resource("Certificate", "c", "{secretName: NAME}", api="cert-manager.io/v1", **HERE),
    ),
    "backend": ("MD0063", route("name: NAME, port: 80"), service("NAME")),
    "gRPC backend": ("MD0063", route("name: NAME, port: 80", kind="GRPCRoute"), service("NAME")),
    "backend's port": ("MD0063", route("name: web, port: PORT"), service(port="{name: http, port: PORT}")),
    "parent": ("MD0062", route(parent="name: NAME"), api_gateway(name="NAME")),
    "listener": (
        "MD0062",
        route(parent="name: edge, sectionName: NAME"),
        api_gateway("name: NAME, port: 80, protocol: HTTP"),
    ),
    "grant": ("MD0063", route("name: NAME, namespace: other, port: 80"), GRANT),
    "listener's certificate": ("MD0076", api_gateway(CERTIFICATE, "a"), secret("NAME")),
    "Ingress backend": ("MD0063", ingress("name: NAME, port: {number: 80}"), service("NAME")),
    "Ingress port": ("MD0063", ingress("name: web, port: {name: NAME}"), service(port="{name: NAME, port: 80}")),
    "default backend": ("MD0063", ingress(more="defaultBackend: {service: {name: NAME}}"), service("NAME")),
    "Ingress certificate": ("IST0101", ingress(more="tls: [{secretName: NAME}]"), secret("NAME")),
    "Ingress passwords": (
        "IST0101",
        ingress(annotations="{nginx.ingress.kubernetes.io/auth-secret: NAME}"),
        secret("NAME"),
    ),
    "Ingress class": (
        "MD0071",
        ingress(more="ingressClassName: NAME"),
        resource("IngressClass", "NAME", "{controller: a/b}"),
    ),
    "principal": (
        "IST0101",
        policy("rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/NAME]}}]}]"),
        account("NAME"),
    ),
    "caller": (
        "IST0101",
        policy("rules: [{from: [{source: {serviceAccounts: [NAME]}}]}]"),
        deployment("d", "app: d", "serviceAccountName: NAME", **HERE),
    ),
    "principal in a condition": (
        "IST0101",
        policy("rules: [{when: [{key: source.principal, values: [cluster.local/ns/shop/sa/NAME]}]}]"),
        account("NAME"),
    ),
    "account in a condition": (
        "IST0101",
        policy("rules: [{when: [{key: source.serviceAccount, values: [NAME]}]}]"),
        account("NAME"),
    ),
    "workload's account": ("IST0101", deployment("a", "app: a", "serviceAccountName: NAME", **HERE), account("NAME")),
    "policy's selector": (
        "IST0101",
        policy("selector: {matchLabels: {app: NAME}}"),
        deployment("d", "app: NAME", **HERE),
    ),
    "Service's selector": (
        "IST0101",
        resource("Service", "a", "{selector: {app: NAME}, ports: [{port: 80}]}", **HERE),
        deployment("d", "app: NAME", **HERE),
    ),
    "policy's target": (
        "IST0101",
        policy("targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: NAME}]"),
        api_gateway(name="NAME"),
    ),
    "provider": (
        "IST0101",
        policy("action: CUSTOM, provider: {name: NAME}, rules: [{}]"),
        mesh_config("extensionProviders: [{name: NAME, envoyExtAuthzHttp: {service: a.test, port: 80}}]"),
    ),
    "Password": ("MD0210", resource("Password", "a", "{secret: NAME}", **HERE), secret("NAME")),
}
"""The code, a resource named ``a`` with a reference, and its target."""


def first(text: str) -> str:
    return text.replace("NAME", "first").replace("PORT", "80")


def second(text: str) -> str:
    return text.replace("NAME", "second").replace("PORT", "81")


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("kind", KINDS)
def test_a_change_of_only_one_side_breaks_a_reference(tmp_path: Path, kind: str) -> None:
    code, referrer, target = KINDS[kind]
    before = first(referrer + target)
    for name, after in (("target", first(referrer) + second(target)), ("referrer", second(referrer) + first(target))):
        [found] = broken(tmp_path / name, before, after)
        assert (found.split()[0], found.split()[2]) == (code, "shop/a")


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("kind", KINDS)
def test_a_change_of_both_sides_and_a_new_resource_break_nothing(tmp_path: Path, kind: str) -> None:
    _, referrer, target = KINDS[kind]
    assert broken(tmp_path / "both", first(referrer + target), second(referrer + target)) == []
    assert broken(tmp_path / "new", first(target), first(target) + second(referrer)) == []


WEB, ROUTE = service(), virtual_service("host: web")
UNPLACED_WEB = app_service("web", "{name: http, port: 80}")
UNPLACED_ROUTE = virtual_service("host: web", labels="{}")
OVERLAY = "resources: [../base, web.yaml]\nnamespace: shop\n"
OVERLAYS = {
    "base/kustomization.yaml": "resources: [a.yaml]",
    "base/a.yaml": UNPLACED_ROUTE,
    **{f"{name}/kustomization.yaml": OVERLAY for name in ("test", "prod")},
    **{f"{name}/web.yaml": UNPLACED_WEB for name in ("test", "prod")},
}
WITH_CHART = {
    "kustomization.yaml": "resources: [a.yaml]\nnamespace: shop\nhelmCharts: [{name: a}]",
    "a.yaml": WEB + ROUTE,
}
ISSUED = ingress(more="tls: [{secretName: first}]", annotations="{cert-manager.io/issuer: a}")
AUTHORIZER = "envoyExtAuthzHttp: {service: a.test, port: 80}"


def installation(providers: str) -> str:
    spec = f"{{meshConfig: {{extensionProviders: [{providers}]}}}}"
    return resource("IstioOperator", "a", spec, api="install.istio.io/v1alpha1", namespace="istio-system")


def flux(namespace: str) -> dict[str, str]:
    """The namespace of the Service's file is always the first one."""
    spec = f"{{path: './${{CLUSTER}}/web', targetNamespace: {namespace}}}"
    return {
        "sync.yaml": resource("Kustomization", "a", spec, api="kustomize.toolkit.fluxcd.io/v1"),
        "home/web/a.yaml": WEB.replace("shop", "first"),
        "a.yaml": virtual_service(f"host: web.{namespace}.svc.cluster.local"),
    }


LOGIN = {
    "a.yaml": policy("action: CUSTOM, provider: {name: login}, rules: [{}]"),
    "a/a.yaml": installation(f"{{name: login, {AUTHORIZER}}}").replace("name: a,", "name: first,"),
}
PODS = deployment("web", "app: web", "containers: [{name: a}]", **HERE)
AT_EDGE = virtual_service("host: web", more="gateways: [edge]")
BREAKING = {
    "deleted target": (WEB + ROUTE, ROUTE),
    "one of two rules": (
        WEB + virtual_service("host: web", "host: web"),
        WEB + virtual_service("host: web", "host: b"),
    ),
    "renamed route and deleted target": (WEB + ROUTE, virtual_service("host: web", name="b")),
    "route in another namespace": (WEB + ROUTE, WEB + virtual_service("host: web", namespace="other")),
    "target in another namespace": (WEB + ROUTE, WEB.replace("shop", "other") + ROUTE),
    "moved and changed route": ({"a/a.yaml": WEB + ROUTE}, {"a/a.yaml": WEB, "b/a.yaml": virtual_service("host: b")}),
    "gateway's namespace left out": tuple(
        http_gateway("edge", namespace="other") + virtual_service("host: web", more=f"gateways: [{name}]", labels="{}")
        for name in ("other/edge", "edge")
    ),
    "other namespace for a gateway without one": tuple(
        http_gateway("edge") + virtual_service("host: web", more=f"gateways: [{name}]") for name in ("a/edge", "b/edge")
    ),
    "Flux moves only the target": (flux("first"), {**flux("second"), "a.yaml": flux("first")["a.yaml"]}),
    "target of one of two applications": tuple(
        {"a/a.yaml": own + UNPLACED_ROUTE, "b/a.yaml": UNPLACED_WEB} for own in (UNPLACED_WEB, "")
    ),
    "one of two hosts": tuple(
        http_gateway("edge", host, **HERE) + AT_EDGE.replace("a.test", "a.test, b.test") for host in ("*", "a.test")
    ),
    "host of one copy": tuple(
        {"a/a.yaml": http_gateway("edge", host, **HERE) + AT_EDGE, "b/a.yaml": http_gateway("edge", **HERE) + AT_EDGE}
        for host in ("*", "b.test")
    ),
    "server for TCP": (
        http_gateway("edge", **HERE) + AT_EDGE,
        http_gateway("edge", **HERE).replace("HTTP", "TCP") + AT_EDGE,
    ),
    "gateway of the other API": (http_gateway("edge", **HERE) + AT_EDGE, api_gateway() + AT_EDGE),
    "target of one overlay": (OVERLAYS, {**OVERLAYS, "prod/web.yaml": ""}),
    "target of one copy": (
        {"a/a.yaml": WEB + ROUTE, "b/a.yaml": WEB + ROUTE},
        {"a/a.yaml": WEB + ROUTE, "b/a.yaml": ROUTE},
    ),
    "kustomization that cannot be rendered": (WITH_CHART, {**WITH_CHART, "a.yaml": ROUTE}),
}
HARMLESS = {
    "added rule": (WEB + ROUTE, WEB + virtual_service("host: web", "host: b")),
    "added rule beside a replaced one": (WEB + ROUTE, service("c") + virtual_service("host: c", "host: b")),
    "another absent target": (virtual_service("host: a"), virtual_service("host: b")),
    "removed rule and another absent target": (
        WEB + virtual_service("host: web", "host: a"),
        virtual_service("host: b"),
    ),
    "both deleted": (WEB + ROUTE, secret("a")),
    "moved target": ({"a/a.yaml": WEB + ROUTE}, {"a/a.yaml": ROUTE, "b/a.yaml": WEB}),
    "copied route": ({"a/a.yaml": ROUTE, "b/a.yaml": WEB}, {"a/a.yaml": ROUTE, "b/a.yaml": WEB + ROUTE}),
    "target gets its namespace": (UNPLACED_WEB + UNPLACED_ROUTE, WEB + UNPLACED_ROUTE),
    "route gets its namespace": (UNPLACED_WEB + UNPLACED_ROUTE, UNPLACED_WEB + ROUTE),
    "Flux moves the target": (flux("first"), flux("second")),
    "settings of a second cluster": (
        LOGIN,
        {**LOGIN, "b/a.yaml": installation(f"{{name: login, {AUTHORIZER}}}, {{name: b, {AUTHORIZER}}}")},
    ),
    "workload of another program": (
        WEB + PODS,
        WEB + PODS.replace("apps/v1", "argoproj.io/v1alpha1").replace("Deployment", "Rollout"),
    ),
    "variable": (WEB + ingress(), WEB + ingress("name: '${APP}', port: {number: 80}")),
    "kustomization gets a chart": (WEB + ROUTE, WITH_CHART),
    "cert-manager creates the Secret": (secret("first") + ingress(more="tls: [{secretName: first}]"), ISSUED),
    "kustomize creates the Secret": (
        secret("first") + ingress(more="tls: [{secretName: first}]"),
        {
            "kustomization.yaml": "resources: [a.yaml]\nnamespace: shop\nsecretGenerator: [{name: first}]",
            "a.yaml": ingress(more="tls: [{secretName: first}]"),
        },
    ),
    "targetPort with ingress-nginx": tuple(
        service(port="{port: 80, targetPort: 81}")
        + ingress(f"name: web, port: {{number: {port}}}", "ingressClassName: nginx")
        for port in (80, 81)
    ),
}


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("name", BREAKING)
def test_a_breaking_change(tmp_path: Path, name: str) -> None:
    assert [found.split()[1] for found in broken(tmp_path, *BREAKING[name])] == ["VirtualService"]


@pytest.mark.parametrize(
    "other",
    [http_gateway("edge", namespace="other"), api_gateway().replace("shop", "other")],
    ids=["Gateway of Istio", "only for its own namespace"],
)
def test_a_gateway_that_no_longer_accepts_a_route_of_the_gateway_api(tmp_path: Path, other: str) -> None:
    listener = "name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}"
    gateway, attached = api_gateway(listener).replace("shop", "other"), route(parent="name: edge, namespace: other")
    before, after = ({"a/a.yaml": own + attached, "b/a.yaml": gateway + attached} for own in (gateway, other))
    assert broken(tmp_path, before, after) == ["MD0062 HTTPRoute shop/a"]


def test_a_caller_gets_another_account(tmp_path: Path) -> None:
    _, referrer, caller = KINDS["caller"]
    unchanged = first(referrer) + account("first") + account("second")
    assert broken(tmp_path, unchanged + first(caller), unchanged + second(caller)) == [
        "IST0101 AuthorizationPolicy shop/a"
    ]


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("name", HARMLESS)
def test_a_harmless_change(tmp_path: Path, name: str) -> None:
    assert broken(tmp_path, *HARMLESS[name]) == []


def paths(*backends: str, name: str = "a") -> str:
    """An Ingress with the paths /0, /1 and so on."""
    entry = "{path: /%d, pathType: Prefix, backend: {service: {name: %s, port: {number: 80}}}}"
    entries = ", ".join(entry % pair for pair in enumerate(backends))
    return resource("Ingress", name, f"{{rules: [{{host: a.test, http: {{paths: [{entries}]}}}}]}}", **HERE)


def environments(*names: str) -> dict[str, str]:
    return {f"{name}/{file}/a.yaml": text for name in names for file, text in (("apps", WEB), ("routes", ROUTE))}


def edge(host: str, name: str = "edge") -> str:
    return http_gateway(name, host, **HERE)


AT_BOTH = virtual_service("host: web", more="gateways: [edge, inner]")
MATCHED = AT_EDGE.replace("{route:", "{match: [{gateways: [NAME]}], route:")
WEIGHTED = ROUTE.replace("{host: web}}", "{host: web}, weight: 100}, {destination: {host: old}, weight: 0}")
SELECTING = resource("Service", "a", "{selector: {app: web}, ports: [{port: 80}]}", **HERE)
MANUAL = SELECTING.replace("selector: {app: web}, ", "")
ENDPOINTS = secret("a").replace("Secret", "Endpoints")
SLICE = (
    "\n---\n{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: [],"
    " metadata: {name: a-1, namespace: shop, labels: {kubernetes.io/service-name: a}}}\n"
)
PASSTHROUGH = edge("a.test").replace("protocol: HTTP}", "protocol: HTTPS}, tls: {mode: PASSTHROUGH}")
CHANGES = {
    "wrong backend beside an added one": (WEB + paths("web"), WEB + service("b") + paths("c", "b"), "Ingress"),
    "wrong backend beside a supplied one": (WEB + paths("web", "b"), WEB + service("b") + paths("c", "b"), "Ingress"),
    "wrong backend of a renamed route": (WEB + paths("web"), WEB + paths("c", name="b"), "Ingress"),
    "renamed route with an absent backend": (WEB + paths("web", "c"), WEB + paths("web", "c", name="b"), ""),
    "route for another host": (WEB + paths("web"), WEB + paths("c", name="b").replace("a.test", "b.test"), ""),
    "nearest copy": (
        environments("prod", "test"),
        {**environments("prod", "test"), "prod/apps/a.yaml": ""},
        "VirtualService",
    ),
    "nearest copy, and a new environment": (
        environments("prod", "test"),
        {**environments("prod", "test", "qa"), "prod/apps/a.yaml": ""},
        "VirtualService",
    ),
    "copies become a shared one": (
        environments("prod", "test"),
        {**environments("prod", "test"), "prod/apps/a.yaml": "", "shared/a.yaml": WEB},
        "",
    ),
    "port of another environment": (
        *(
            {"a/a.yaml": WEB + ingress(f"name: web, port: {{number: {port}}}"), "b/a.yaml": service(port="{port: 81}")}
            for port in (80, 81)
        ),
        "Ingress",
    ),
    "host moves to another gateway": (
        edge("a.test") + AT_EDGE,
        edge("b.test") + edge("a.test", "inner") + AT_BOTH,
        "",
    ),
    "gateway of a match": (
        *(edge("a.test") + MATCHED.replace("NAME", name) for name in ("edge", "other")),
        "VirtualService",
    ),
    "no gateways": (edge("a.test") + AT_EDGE, edge("a.test") + ROUTE, "VirtualService"),
    "host leaves route and gateway": (edge("a.test") + AT_EDGE, edge("b.test") + ROUTE, ""),
    "another route takes the host": (
        edge("a.test") + AT_EDGE,
        edge("a.test") + ROUTE + virtual_service("host: web", more="gateways: [edge]", name="b"),
        "",
    ),
    "passthrough": (edge("a.test") + AT_EDGE, PASSTHROUGH + AT_EDGE, "VirtualService"),
    "no selector": (PODS + SELECTING, PODS + MANUAL, "Service"),
    "Endpoints instead of a selector": (PODS + SELECTING, MANUAL + ENDPOINTS, ""),
    "EndpointSlice instead of a selector": (PODS + SELECTING, MANUAL + SLICE, ""),
    "destination without weight": (WEB + service("old") + WEIGHTED, WEB + WEIGHTED, ""),
}
"""The files before and after, and the kind of the resource that breaks."""


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("name", CHANGES)
def test_what_a_change_breaks(tmp_path: Path, name: str) -> None:
    before, after, kind = CHANGES[name]
    assert [found.split()[1] for found in broken(tmp_path, before, after)] == kind.split()


@pytest.mark.parametrize(("ports", "levels"), [("{containerPort: 81}", ["Warning"]), ("", [])])
def test_a_container_need_not_declare_its_port(tmp_path: Path, ports: str, levels: list[str]) -> None:
    earlier, current = (
        references(tmp_path / name, {"a.yaml": SELECTING + PODS.replace("{name: a}", f"{{name: a, ports: [{text}]}}")})
        for name, text in (("before", "{containerPort: 80}"), ("after", ports))
    )
    assert [finding.level.value for finding in broken_references(earlier, current, "main")] == levels
