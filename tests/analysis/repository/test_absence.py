"""A repository does not contain everything that its cluster has."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.builders.repositories import CHART, GIT, ROUTE, SERVICE, found, run_analyze, write
from tests.support.builders.resources import http_gateway, resource
from tests.support.builders.scopes import USERS

GATEWAY = """\
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: site}
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 443, name: https, protocol: HTTPS}
    hosts: [shop]
    tls: {mode: SIMPLE, credentialName: site}
"""


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("text", "level"),
    [
        (GATEWAY, "Info"),
        (GATEWAY.replace("ingressgateway", "edge"), "Info"),
        (ROUTE.replace("host: shop", "host: grafana.monitoring.svc.cluster.local"), "Info"),
        (f"{ROUTE}  gateways: [istio-system/shared]\n", "Info"),
        (f"{ROUTE}  gateways: [own]\n", "Error"),
        (ROUTE.replace("host: shop", "host: shopp"), "Error"),
        (ROUTE.replace("host: shop", "host: billing.default.svc.cluster.local"), "Error"),
        (ROUTE.replace("host: shop", "host: shop, subset: v1"), "Error"),
    ],
)
def test_what_a_cluster_provides(tmp_path: Path, text: str, level: str) -> None:
    write(tmp_path, {"a.yaml": text, "service.yaml": SERVICE})
    assert "Error IST0101 a.yaml" in found(tmp_path)
    assert [each for each in found(write(tmp_path, GIT)) if "IST0101" in each] == [f"{level} IST0101 a.yaml"]


RELEASE = resource("HelmRelease", "cache", "{}", api="helm.toolkit.fluxcd.io/v2", namespace="prod")
SHOP = resource(
    "Service",
    "storefront",
    "{selector: {app: storefront}, ports: [{name: http, port: 80}]}",
    api="v1",
    namespace="prod",
) + resource(
    "Deployment", "storefront", "{template: {metadata: {labels: {app: storefront}}}}", api="apps/v1", namespace="prod"
)


def route(host, more="", hosts="a.test"):
    spec = f"{{hosts: ['{hosts}'], http: [{{route: [{{destination: {{host: '{host}'{more}}}}}]}}]}}"
    return resource("VirtualService", "a", spec, namespace="prod")


def policy(labels, namespace="prod", fields="rules: [{from: [{source: {principals: ['*']}}]}]"):
    return resource(
        "AuthorizationPolicy", "a", f"{{selector: {{matchLabels: {{{labels}}}}}, {fields}}}", namespace=namespace
    )


def http_route(backend, hostname="a.test"):
    spec = f"{{hostnames: ['{hostname}'], parentRefs: [{{name: edge}}], rules: [{{backendRefs: [{{name: {backend}, port: 80}}]}}]}}"
    return resource("HTTPRoute", "a", spec, api="gateway.networking.k8s.io/v1", namespace="prod")


ABSENT = {
    "host": route("billing"),
    "host of a chart": route("cache"),
    "other version": route("storefront-2"),
    "namespace of another repository": route("storefront.test.svc.cluster.local"),
    "short name in another namespace": route("storefront").replace("prod", "test"),
    "name that is only somewhat similar": route("storefronts-v"),
    "label that is only somewhat similar": policy("app: storefront2"),
    "policy of an assumed gateway": policy("istio: ingressgateway"),
    "injection of a pod": resource("Namespace", "prod", "{}", labels="{istio-injection: enabled}")
    + resource("Pod", "a", "{containers: [{name: a, image: a}]}", namespace="prod"),
    "subset": route("storefront", ", subset: v1"),
    "rule": resource("DestinationRule", "a", "{host: billing}", namespace="prod"),
    "backend": http_route("billing"),
    "workload": policy("app: billing"),
    "label for injection": policy("app: storefront")
    + "\n---\n{apiVersion: v1, kind: Namespace, metadata: {name: prod}}",
    "provider": policy("app: storefront", fields="action: CUSTOM, provider: {name: login}, rules: [{}]"),
    "collector": resource("Telemetry", "a", "{tracing: [{providers: [{name: otel}]}]}", namespace="prod"),
}
CONTRADICTED = {
    "misspelt host": route("storefornt"),
    "misspelt namespace": route("storefront.prdo.svc.cluster.local"),
    "host without its domain": route("storefront.prod"),
    "port in a template": route("storefront", ", port: {number: 81}", hosts="shop.${DOMAIN}"),
    "port": route("storefront", ", port: {number: 81}"),
    "misspelt backend": http_route("storfront"),
    "gateway without its namespace": route("storefront").replace("http:", "gateways: [edge], http:")
    + http_gateway("edge", namespace="gateways"),
    "misspelt label": policy("app: storefrnt"),
    "policy in another namespace": policy("app: storefront", "test"),
    "template": route("storefornt", hosts="shop.${DOMAIN}"),
    "template of the Gateway API": http_route("storfront", "shop.${DOMAIN}"),
}


def problems(root, *flags):
    return [each for each in found(root, *flags) if not each.startswith(("Info", "Warning MD0190"))]


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("name", ABSENT)
def test_what_is_only_absent_is_an_info(tmp_path: Path, name: str) -> None:
    write(tmp_path, {**GIT, "a.yaml": ABSENT[name], "shop.yaml": SHOP + RELEASE})
    assert problems(tmp_path) == []
    assert problems(tmp_path, "--complete")


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("name", CONTRADICTED)
def test_what_the_files_contradict_keeps_its_level(tmp_path: Path, name: str) -> None:
    write(tmp_path, {**GIT, "a.yaml": CONTRADICTED[name], "shop.yaml": SHOP + RELEASE})
    assert [each.split()[2] for each in problems(tmp_path)] == ["a.yaml"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("files", "flags", "words", "code"),
    [
        ({"b.yaml": SERVICE}, (), "as complete.", 1),
        ({"b.yaml": SERVICE}, ("--incomplete",), "as incomplete", 0),
        ({"b.yaml": SERVICE, **GIT}, (), "as complete, except", 1),
        ({"b.yaml": SHOP, **GIT}, (), "as incomplete", 0),
        ({"b.yaml": SHOP, **GIT}, ("--complete",), "as complete.", 1),
        ({"b.yaml": RELEASE}, (), "as incomplete", 0),
        (CHART, (), "as incomplete", 4),
        (GIT, (), "as incomplete", 0),
    ],
)
def test_the_output_states_the_extent(tmp_path: Path, files, flags, words: str, code: int) -> None:
    result, output = run_analyze(
        write(tmp_path, {**files, "a.yaml": ROUTE.replace("host: shop", "host: billing")}), *flags
    )
    assert (result, f"The input counts {words}" in output) == (code, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "installer",
    [
        resource("Kustomization", "a", "{path: ./apps, targetNamespace: prod}", api="kustomize.toolkit.fluxcd.io/v1"),
        resource(
            "Application", "a", "{source: {path: apps}, destination: {namespace: prod}}", api="argoproj.io/v1alpha1"
        ),
    ],
    ids=["Flux", "Argo CD"],
)
def test_an_installer_gives_its_namespace(tmp_path: Path, installer: str) -> None:
    files = {
        **GIT,
        "sync.yaml": installer,
        "shop.yaml": SHOP,
        "apps/a/a.yaml": ROUTE.replace("host: shop", "host: storefront"),
    }
    assert problems(write(tmp_path, files), "--complete") == []


@pytest.mark.slow
@pytest.mark.parametrize(("namespace", "level"), [("prod", "Info"), ("other", "Warning")])
def test_a_skipped_workload_casts_doubt_on_its_namespace(tmp_path: Path, namespace: str, level: str) -> None:
    skipped = resource("WorkloadEntry", "b", "{address: [a]}", namespace=namespace)
    guard = resource("Password", "a", f"{{selector: {{matchLabels: {{app: b}}}}, {USERS}}}", namespace="prod")
    assert f"{level} MD0049 a.yaml" in found(write(tmp_path, {"a.yaml": guard, "b.yaml": SHOP + skipped}))


@pytest.mark.slow
@pytest.mark.parametrize(
    "files",
    [
        {"a.yaml": "kind: Service\nmetadata: {name: vpn}\nspec: {mode: HTTP}\n"},
        {"a.yaml": SERVICE + "spec: {}\n"},
        {"a.yaml": SERVICE.replace("80", "eighty")},
        {"a.yaml": "apiVersion: a.test/v1\nkind: App\nmetadata: {name: &a b}\nspec:\n  *a : c\n"},
        {"a/kustomization.yaml": "resources: [github.com/a/b]"},
    ],
    ids=["other product", "repeated key", "invalid Service", "alias as key", "remote base"],
)
def test_a_part_without_mesh_resources_does_not_fail(tmp_path: Path, files) -> None:
    assert run_analyze(write(tmp_path, {**GIT, "shop.yaml": SHOP, **files}), "--render")[0] == 0


@pytest.mark.slow
def test_a_route_with_placeholders_is_no_error_but_unknown(tmp_path: Path) -> None:
    template = route("a", ", port: {number: APP_PORT}").replace("name: a", "name: APP_NAME")
    assert run_analyze(write(tmp_path, {**GIT, "shop.yaml": SHOP, "a.yaml": template}))[0] == 4


@pytest.mark.slow
def test_complete_input_has_the_default_mode_of_mutual_tls(tmp_path: Path) -> None:
    denial = policy("app: storefront", fields="action: DENY, rules: [{from: [{source: {namespaces: ['te*']}}]}]")
    write(tmp_path, {"a.yaml": denial, "shop.yaml": SHOP})
    assert (problems(tmp_path), problems(tmp_path, "--incomplete")) == (["Warning MD0052 a.yaml"], [])


AUTHORIZER = """\
apiVersion: install.istio.io/v1alpha1
kind: IstioOperator
spec:
  meshConfig:
    extensionProviders: [{name: login, envoyExtAuthzHttp: {service: login.%s.svc.cluster.local, port: 80}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: login}
spec: {action: CUSTOM, provider: {name: login}, rules: [{}]}
"""


@pytest.mark.parametrize(("namespace", "level"), [("auth", "Info"), ("default", "Warning")])
def test_the_cluster_may_have_the_authorizer_of_another_namespace(tmp_path: Path, namespace: str, level: str) -> None:
    write(tmp_path, {"a.yaml": AUTHORIZER % namespace, "service.yaml": SERVICE})
    assert "Warning MD0097 a.yaml" in found(tmp_path)
    assert f"{level} MD0097 a.yaml" in found(write(tmp_path, GIT))


def test_kubernetes_accepts_the_target_port_0(tmp_path: Path) -> None:
    assert found(write(tmp_path, {"a.yaml": SERVICE.replace("port: 80", "port: 80, targetPort: 0")})) == []


def test_istioctl_accepts_an_installation_without_a_name(tmp_path: Path) -> None:
    text = "apiVersion: install.istio.io/v1alpha1\nkind: IstioOperator\nspec: {profile: minimal}\n"
    assert found(write(tmp_path, {"a.yaml": text})) == ["Info MD0005 a.yaml"]
