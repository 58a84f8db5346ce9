"""The verdict at the end of a report."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.analysis.analyzers.registry import CODES
from meshd.analysis.repository.skipped import SkipReason
from meshd.cli.analyze.report import Style
from meshd.cli.analyze.verdict import DIFFERENCE_CODES, REFUSAL_CODES, verdict_lines
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Origin
from tests.support.builders.repositories import ROUTE, SERVICE, run_analyze, write
from tests.support.builders.resources import resource
from tests.support.features import needs_features

PLUGIN = resource("WasmPlugin", "login", "{url: 'oci://example.invalid/login', phase: AUTHN}")
UDP = "apiVersion: gateway.networking.k8s.io/v1alpha2\nkind: UDPRoute\nmetadata: {name: dns}\nspec: {}\n"


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("flags", [(), ("-S", "MD0160", "-S", "MD0003"), ("--output-threshold", "Error")])
def test_the_three_parts(tmp_path: Path, flags: tuple[str, ...]) -> None:
    output = run_analyze(write(tmp_path, {"a.yaml": f"{SERVICE}---\n{ROUTE}---\n{PLUGIN}---\n{UDP}"}), *flags)[1]
    unchanged, differs, udp, closed, plugin, *_ = output.partition("Verdict\n")[2].splitlines()
    assert unchanged == "  Runs unchanged: 1 of 3 resources of the mesh (1 VirtualService)"
    assert (differs, closed) == ("  Differs: 1 resource", "  Would be closed: 1 resource")
    assert udp.startswith("    UDPRoute default/dns: ")
    assert plugin.startswith("    WasmPlugin default/login: ")
    assert "use --envoy" in plugin
    assert "could refuse" not in plugin


def test_it_fits_a_screen() -> None:
    findings = [
        Finding(code, Level.ERROR, str(n), f"Kind {code}/{n}", Origin(f"{n}.yaml"))
        for code in ("MD0002", "MD0006", "MD0160", "IST0106")
        for n in range(500)
    ]
    findings += (SkipReason("template", str(n)).finding(f"{n}.yaml") for n in range(500))
    assert len(list(verdict_lines(findings, {each.resource for each in findings}, CODES, Style()))) <= 23


def test_its_codes_exist() -> None:
    assert CODES.keys() >= DIFFERENCE_CODES | REFUSAL_CODES


def test_each_code_that_fails_closed_is_a_refusal() -> None:
    phrases = ("fails closed", "deny every request", "denies every request", "deny the requests", "traffic is refused")
    closing = {code for code, each in CODES.items() if any(phrase in each.meaning for phrase in phrases)}
    assert closing - REFUSAL_CODES == set()


def test_a_password_without_its_secret_would_be_closed(tmp_path: Path) -> None:
    password = "{apiVersion: meshd.dev/v1, kind: Password, metadata: {name: a}, spec: {secret: users}}"
    output = run_analyze(write(tmp_path, {"a.yaml": f"{SERVICE}---\n{ROUTE}---\n{password}"}), "--complete")[1]
    unchanged, group, *_ = output.partition("Verdict\n")[2].splitlines()
    assert unchanged.startswith("  Runs unchanged: 1 of 2 ")
    assert group == "  Would be closed: 1 resource"


@needs_features("nginx")
def test_an_ingress_of_another_controller_does_not_count_as_unchanged(tmp_path: Path) -> None:
    ingress = """\
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop, annotations: {kubernetes.io/ingress.class: nginx}}
spec:
  rules:
  - host: shop.example.com
    http:
      paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]
"""
    write(
        tmp_path, {".git/HEAD": "", ".mesh": "ingressNginx: {className: nginx}", "a.yaml": f"{SERVICE}---\n{ingress}"}
    )
    output = run_analyze(tmp_path)[1]
    assert "Runs unchanged: 0 of 1 " in output
    assert "meshd does not serve the class nginx: set ingressNginx: {className: nginx} in MeshConfig" in output
    assert "Runs unchanged: 2 of 2 " in run_analyze(tmp_path, "--mesh-config", tmp_path / ".mesh")[1]


def test_a_policy_whose_provider_may_be_elsewhere_does_not_count_as_unchanged(tmp_path: Path) -> None:
    policy = resource("AuthorizationPolicy", "login", "{action: CUSTOM, provider: {name: sso}, rules: [{}]}")
    write(tmp_path, {"a.yaml": f"{SERVICE}---\n{ROUTE}---\n{policy}"})
    for flag, heading in (("--incomplete", "Depends on other sources"), ("--complete", "Would be closed")):
        unchanged, group, *_ = run_analyze(tmp_path, flag)[1].partition("Verdict\n")[2].splitlines()
        assert unchanged.startswith("  Runs unchanged: 1 of 2 ")
        assert group == f"  {heading}: 1 resource"
