"""A repository does not contain everything that its cluster has."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.builders.repositories import CHART, GIT, ROUTE, SERVICE, found, write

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


@pytest.mark.parametrize(("host", "level"), [("shop", "Info"), ("billing", "Error")])
def test_what_a_skipped_chart_may_define(tmp_path: Path, host: str, level: str) -> None:
    write(tmp_path, {**CHART, "a.yaml": ROUTE.replace("host: shop", f"host: {host}")})
    assert f"{level} IST0101 a.yaml" in found(tmp_path)


def test_a_name_at_the_end_of_a_large_template(tmp_path: Path) -> None:
    template = "# {{ .Values.host }}\n" * 4000 + SERVICE.replace("shop", "billing")
    write(tmp_path, {**CHART, "chart/templates/all.yaml": template, "a.yaml": ROUTE.replace("shop}", "billing}")})
    assert "Info IST0101 a.yaml" in found(tmp_path)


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
