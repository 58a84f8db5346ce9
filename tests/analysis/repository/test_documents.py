"""Encrypted files, files of other programs and valid resources are no errors, but incomplete resources are."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.builders.repositories import (
    CERTIFICATE,
    GIT,
    ROUTE,
    SECRET,
    SERVICE,
    SOPS,
    found,
    run_analyze,
    write,
)
from tests.support.builders.resources import kubernetes_gateway, resource


@pytest.mark.fast_sample(5)
@pytest.mark.parametrize("more", [{}, GIT])
@pytest.mark.parametrize(
    ("text", "code"),
    [
        (CERTIFICATE, 0),
        (f"{CERTIFICATE}---\n{ROUTE.replace('hosts', 'host')}", 1),
        (SECRET + "data: {password: }\n", 0),
        ("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, annotations: {b: }}\ndata: {c: }\n", 0),
        ("kind: Deployment\nreplicaCount: 2\n", 0),
        ("apiVersion: 1\ndatasources: []\n", 0),
        ("- {name: play, kind: Service}\n", 0),
        (ROUTE.replace("apiVersion", "version"), 1),
        (ROUTE.replace("kind", "type"), 1),
    ],
    ids=range(9),
)
def test_exit_code(tmp_path: Path, text: str, code: int, more: dict[str, str]) -> None:
    assert run_analyze(write(tmp_path, {"service.yaml": SERVICE, "other.yaml": text, **more}))[0] == code


def test_an_encrypted_resource_of_the_mesh_is_a_warning(tmp_path: Path) -> None:
    assert found(write(tmp_path, {"route.yaml": ROUTE + SOPS})) == ["Warning MD0190 route.yaml"]
    assert run_analyze(tmp_path / "route.yaml")[0] == 4


def test_a_policy_can_select_the_proxies_of_a_gateway(tmp_path: Path) -> None:
    selector = "{selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: NAME}}}"
    text = resource("WorkloadEntry", "a", "{address: 192.0.2.1}") + kubernetes_gateway("edge")
    text += resource("AuthorizationPolicy", "a", selector)
    for name, is_reported in (("edge", False), ("other", True)):
        findings = found(write(tmp_path, {"a.yaml": text.replace("NAME", name)}))
        assert any(each.split()[1] in {"IST0127", "MD0049", "MD0068"} for each in findings) is is_reported
