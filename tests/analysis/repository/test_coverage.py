"""The verdict counts each resource that is not checked."""

from __future__ import annotations

from pathlib import Path

from tests.support.builders.repositories import CERTIFICATE, GIT, ROUTE, SERVICE, found, run_analyze, write

FILES = {
    **GIT,
    "service.yaml": SERVICE,
    "secret.yaml": CERTIFICATE,
    ".deploy/routes.yaml": f"{ROUTE}---\n{ROUTE}",
    ".github/workflow.yaml": "jobs: {}",
    "route.yaml.j2": ROUTE,
    "release.yaml": "apiVersion: helm.toolkit.fluxcd.io/v2\nkind: HelmRelease\nmetadata: {name: a}\n",
    "role.yaml": "apiVersion: rbac.authorization.k8s.io/v1\nkind: Role\nmetadata: {name: a}\n",
}


def test_each_reason_has_its_number(tmp_path: Path) -> None:
    output = " ".join(run_analyze(write(tmp_path, FILES))[1].split())
    assert "Checked: 1 of 7 resources Not checked: 2 in hidden files, 1 " in output
    for reason in ("in encrypted files", "in templates", "that install charts", "of kinds that do not concern"):
        assert f"1 {reason}" in output


def test_a_named_hidden_directory_is_read(tmp_path: Path) -> None:
    write(tmp_path, FILES)
    assert "Warning MD0190 .deploy/routes.yaml" in found(tmp_path)
    assert "Warning MD0190 .deploy/routes.yaml" not in found(tmp_path, str(tmp_path / ".deploy"))
