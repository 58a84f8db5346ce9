"""``meshd inject``: sidecars in files."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import typer
import yaml

from meshd.cli.commands import build_application
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.proxy_config import ProxyConfig
from meshd.config.model.settings import concurrency_values
from meshd.control.kubernetes.injection.pod import Sidecar, inject
from tests.support.system.commands import invoke

FILE = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec: {template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: web}]}}}
---
apiVersion: v1
kind: List
items:
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: nightly}
  spec: {jobTemplate: {spec: {template: {spec: {containers: [{name: job, image: job}]}}}}}
- apiVersion: v1
  kind: Service
  metadata: {name: web}
---
apiVersion: v1
kind: Pod
metadata: {name: driver}
spec: {hostNetwork: true, containers: [{name: driver, image: driver}]}
"""
FLAGS = ("--proxy-image", "meshd:1", "--ca-hash", "sha256:ab")


def test_whatever_makes_pods_gets_sidecars(tmp_path: Path) -> None:
    (tmp_path / "shop.yaml").write_text(FILE)
    result = invoke("inject", "-f", tmp_path / "shop.yaml", *FLAGS)
    assert result.exit_code == 0, result.output
    deployment, listed, pod = yaml.safe_load_all(result.stdout)
    job, service = listed["items"]
    template = job["spec"]["jobTemplate"]["spec"]["template"]
    for spec in (deployment["spec"]["template"]["spec"], template["spec"]):
        assert [each["name"] for each in spec["initContainers"]] == ["istio-init", "istio-proxy"]
    assert service == {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}}
    assert "initContainers" not in pod["spec"]
    assert "Pod driver gets no sidecar: it uses the host network" in result.stderr
    assert "&id" not in result.stdout, "people read it"


def understood(arguments: list[str]) -> dict[str, Any]:
    """What the command line makes of a container's arguments; it exits where they are none of its own."""
    command: Any = typer.main.get_command(build_application())
    while hasattr(command, "commands"):
        name, *arguments = arguments
        command = command.commands[name]
    found: dict[str, Any] = command.make_context(command.name, arguments).params
    return found


@pytest.mark.slow
def test_what_a_pod_is_told_is_what_meshd_understands() -> None:
    container = {"name": "istio-proxy", "image": "auto"}
    labels = {"labels": {"app": "door", "empty": ""}}
    gateway = {"metadata": labels | {"annotations": {"inject.istio.io/templates": "gateway"}}}
    sidecar = Sidecar("meshd:1", "https://meshd-control.meshd-system.svc:15012", f"sha256:{'0' * 64}")
    init, beside = inject({"metadata": labels, "spec": {"containers": []}}, sidecar)["spec"]["initContainers"]
    (alone,) = inject(gateway | {"spec": {"containers": [container]}}, sidecar)["spec"]["containers"]
    assert understood(init["args"])["proxy_uid"] == "1337"
    assert understood(beside["args"])["captured"] is True
    assert ("empty", "") in understood(alone["args"])["label"]


@pytest.mark.slow
def test_what_the_manifests_tell_the_control_plane() -> None:
    documents = yaml.safe_load_all((Path(__file__).parents[3] / "deploy" / "meshd.yaml").read_text(encoding="utf-8"))
    (control,) = (
        each for each in documents if (each["kind"], each["metadata"]["name"]) == ("Deployment", "meshd-control")
    )
    (container,) = control["spec"]["template"]["spec"]["containers"]
    parsed = understood(container["args"])
    assert (str(parsed["store"])[:11], parsed["webhook_service"].host) == (
        "kubernetes:",
        "meshd-control.meshd-system.svc",
    )


@pytest.mark.parametrize(("text", "words"), [("a: [", "shop.yaml: line 2: invalid YAML"), ("kind: Pod", "has no list")])
def test_a_file_that_cannot_be_used(tmp_path: Path, text: str, words: str) -> None:
    (tmp_path / "shop.yaml").write_text(text)
    result = invoke("inject", "-f", tmp_path / "shop.yaml", *FLAGS)
    assert result.exit_code != 0
    assert words in str(result.exception)


def test_a_pod_can_leave_ambient_mode() -> None:
    text = FILE.replace("labels: {app: web}", "labels: {istio.io/dataplane-mode: none}")
    for flags, injected in (((), True), (("--ambient-on-sidecars",), False)):
        result = invoke("inject", "-f", "-", *FLAGS, *flags, input=text)
        assert ("initContainers" in next(yaml.safe_load_all(result.stdout))["spec"]["template"]["spec"]) is injected


def test_the_settings_of_the_mesh_are_defaults() -> None:
    concurrency = concurrency_values(MeshConfig(defaultConfig=ProxyConfig(concurrency=2)), ())
    sidecar = Sidecar(
        "meshd:1",
        "https://c",
        "sha256:ab",
        native=False,
        holds_application=True,
        drain_grace=30.0,
        concurrency=concurrency,
    )
    pod: dict[str, Any] = {"spec": {"containers": [{"name": "web", "image": "web"}]}}
    proxy, _ = inject(pod, sidecar)["spec"]["containers"]
    assert "postStart" in proxy["lifecycle"]
    assert "drain-grace=30s" in proxy["args"]
    assert {"name": "MESHD_SIDECAR_WORKERS", "value": "auto"} in proxy["env"]
    text = "{holdApplicationUntilProxyStarts: false, terminationDrainDuration: 1s}"
    _, proxy = inject(pod | {"metadata": {"annotations": {"proxy.istio.io/config": text}}}, sidecar)["spec"][
        "containers"
    ]
    assert "drain-grace=1s" in proxy["args"]
