"""The differences with Envoy are known before a proxy runs the configuration."""

import json
from types import SimpleNamespace

import attrs
import pytest

from meshd.analysis.analyzers.differences import ProxyDifferences, reported_findings
from meshd.analysis.explain.config import MeshConfiguration
from meshd.app.control.envoy import EnvoyWarnings
from meshd.app.envoy.preview import findings_of_change, findings_of_switch, snapshot_differences
from meshd.config.compiler.origins import Origins
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.messages.reports import DifferenceReport
from meshd.protocol.snapshot.differences import Difference
from tests.support.builders.compiled import compiled
from tests.support.builders.documents import documents
from tests.support.builders.resources import (
    app_policy,
    app_service,
    deployment,
    http_gateway,
    ingress_policy,
    resource,
    route_to,
    virtual_service,
)
from tests.support.system.commands import invoke

RULES = "rules: [{rewrite: {uri: /new}}]"
SERVICE = app_service("shop", "{name: http, port: 8080}")
SITE = SERVICE + http_gateway("public") + route_to("site", "*", "shop", gateway="public")
REWRITE = app_policy("HeaderPolicy", "shop", RULES)
RESET = virtual_service(
    "  - {fault: {abort: {http2Error: CANCEL, percentage: {value: 1}}}, route: [{destination: {host: shop}}]}", "shop"
)
SHOP = ProxyAttributes(name="shop", labels=[("app", "shop")], app_ports=(8080,), envoy=True)
GATEWAY = ProxyAttributes("gateway", "istio-system", labels=[("istio", "ingressgateway")], envoy=True)
CLIENT = ProxyAttributes(name="client", labels=[("app", "client")], envoy=True)


def named(findings):
    return sorted({(finding.code, finding.level.value, finding.resource) for finding in findings})


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (REWRITE, "HeaderPolicy default/shop"),
        (SERVICE + REWRITE, "HeaderPolicy default/shop"),
        (SERVICE + deployment("shop", "app: shop") + REWRITE, "HeaderPolicy default/shop"),
        (resource("HeaderPolicy", "all", f"{{{RULES}}}", namespace="team"), "HeaderPolicy team/all"),
        (SITE + ingress_policy("HeaderPolicy", "admin", RULES), "HeaderPolicy istio-system/admin"),
        (ingress_policy("HeaderPolicy", "admin", RULES), "HeaderPolicy istio-system/admin"),
        (SERVICE + RESET, "VirtualService default/shop"),
    ],
    ids=["selector", "service", "deployment", "namespace", "gateway", "gateway with flags", "caller"],
)
def test_a_switch_names_the_resource_however_its_proxies_are_described(text, expected):
    findings = findings_of_switch(MeshConfiguration.of(documents(text)))
    assert named(findings) == [("MD0254", "Error", expected)]
    assert findings[0].origin.line


def test_analyze_asks_only_with_the_flag(tmp_path):
    def codes(text, *flags):
        (tmp_path / "mesh.yaml").write_text(text)
        rows = json.loads(invoke("analyze", tmp_path, "-o", "json", *flags).stdout)
        return {row["code"] for row in rows} & {"MD0253", "MD0254"}

    assert codes(SITE + REWRITE, "--envoy") == {"MD0254"}
    assert codes(SITE + REWRITE) == set()
    assert codes(SITE, "--envoy") == set()


def test_a_change_warns_only_about_what_it_causes():
    def warnings(before, after, *proxies):
        kept = documents(before)
        return named(findings_of_change(kept, (*kept, *documents(after)), proxies))

    assert warnings(SERVICE, REWRITE, CLIENT, SHOP) == [("MD0254", "Warning", "HeaderPolicy default/shop")]
    assert warnings(SERVICE, REWRITE, CLIENT) == []
    assert warnings(SERVICE + REWRITE, app_service("other", "{name: http, port: 80}"), SHOP) == []
    unused = ingress_policy("HeaderPolicy", "admin", RULES)
    assert warnings(unused, SITE, GATEWAY) == [("MD0254", "Warning", "HeaderPolicy istio-system/admin")]


def test_a_change_says_when_it_has_skipped_proxies():
    findings = findings_of_change((), documents(SERVICE + REWRITE), [CLIENT, SHOP], is_late=lambda: True)
    assert named(findings) == [("MD0199", "Warning", "")]


@pytest.mark.parametrize("has_envoy", [False, True])
def test_kubectl_gets_the_warning_even_in_a_large_mesh(has_envoy, monkeypatch):
    monkeypatch.setattr("meshd.app.control.envoy.MAX_ADMISSION_DOCUMENTS", 1)
    cluster = documents(SERVICE + app_service("other", "{name: http, port: 80}", namespace="other"))
    node = SimpleNamespace(scope=attrs.evolve(SHOP, envoy=has_envoy))
    publisher, nodes = SimpleNamespace(mesh=Mesh.of(cluster)), SimpleNamespace(local_and_remote=[node])
    findings = EnvoyWarnings(publisher, nodes, float).of_admission(*documents(REWRITE), cluster)
    assert [finding.code for finding in findings] == ["MD0254"] * has_envoy


def test_an_annotation_accepts_a_reported_difference():
    def findings(text):
        loaded = documents(SERVICE + text)
        report = DifferenceReport.of(snapshot_differences(compiled(loaded, SHOP)))
        received = read(DifferenceReport, write(report))
        return reported_findings(
            [ProxyDifferences("shop-1", SHOP, received.differences())], Origins(Mesh.of(loaded), loaded)
        )

    assert findings(REWRITE)[0].message.endswith("(at shop-1)")
    assert not findings(
        app_policy("HeaderPolicy", "shop", RULES, annotations={"galley.istio.io/analyze-suppress": "MD0254"})
    )


@pytest.mark.parametrize("problem", ["short", "\u00e9\n" * 500])
def test_a_report_fits_into_a_header_and_counts_the_rest(problem):
    differences = [Difference(problem, resource=f"Quota a/{number}", refuses=number == 99) for number in range(100)]
    report = DifferenceReport.of(differences)
    assert len(write(report)) < 16 * 1024
    first, *_, last = report.differences()
    assert first.resource == "Quota a/99"
    assert f"{100 - len(report.rows)} further" in last.problem
