"""The resource definitions in the Helm chart are current, agree with upstream, and work in a real API server."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import yaml

from meshd.config.kinds.registry import GATEWAY_API, MESHD, MIXER, Kind
from tests.clusters import Cluster, kubernetes, needs_kubernetes
from tests.corpus import corpus_path
from tools.crds import DEFINED, DIRECTORY, definition, files

pytestmark = pytest.mark.slow

ISTIO = "api/kubernetes/customresourcedefinitions.gen.yaml"
STANDARD = "gateway-api/config/crd/standard"
OBJECTS = """
apiVersion: networking.istio.io/v1alpha3
kind: VirtualService
metadata: {name: web}
spec: {hosts: [web], later: {field: 1}}
misplaced: 1
---
apiVersion: gateway.networking.k8s.io/v1beta1
kind: HTTPRoute
metadata: {name: web}
spec: {rules: [{backendRefs: [{name: web, port: 80, later: 1}]}]}
---
apiVersion: meshd.dev/v1
kind: Quota
metadata: {name: of-meshd}
spec: {}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: of-kubernetes}
"""


@cache
def upstream(path: str) -> dict[str, Any]:
    documents = yaml.load_all(corpus_path(path).read_text(encoding="utf-8"), yaml.CSafeLoader)
    return {each["metadata"]["name"]: each["spec"] for each in documents if each}


def defaults(schema: dict[str, Any], path: str = "spec") -> Iterator[tuple[str, Any]]:
    if "default" in schema:
        yield path, schema["default"]
    for name, inner in schema.get("properties", {}).items():
        yield from defaults(inner, f"{path}.{name}")
    if "items" in schema:
        yield from defaults(schema["items"], f"{path}[]")


def test_the_files_are_current() -> None:
    found = {path.name: path.read_text(encoding="utf-8") for path in DIRECTORY.iterdir()}
    assert found == files(), "run python -m tools.crds"


def test_no_two_kinds_have_one_name() -> None:
    names = [definition(kind)["spec"]["names"] for kind in DEFINED]
    words = [word for each in names for word in {each["plural"], each["singular"], *each.get("shortNames", ())}]
    # Istio and the Gateway API chose these.
    assert {word for word in words if words.count(word) > 1} == {"gateway", "gateways"}


@pytest.mark.parametrize(
    "kind", [kind for kind in DEFINED if kind.group not in {MESHD, MIXER}], ids=lambda kind: f"{kind.group}/{kind.name}"
)
def test_a_definition_agrees_with_upstream(kind: Kind) -> None:
    ours = definition(kind)["spec"]
    plural = ours["names"]["plural"]
    path = f"{STANDARD}/{GATEWAY_API}_{plural}.yaml" if kind.group == GATEWAY_API else ISTIO
    theirs = upstream(path)[f"{plural}.{kind.group}"]
    assert ours["names"] | {"listKind": f"{kind.name}List"} == theirs["names"]
    assert ours["scope"] == theirs["scope"]

    def versions(spec: dict[str, Any]) -> dict[str, Any]:
        return {each["name"]: (each["storage"], each["subresources"]) for each in spec["versions"]}

    def first_defaults(spec: dict[str, Any]) -> dict[str, Any]:
        return dict(defaults(spec["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]))

    assert versions(ours) == versions(theirs)
    assert first_defaults(ours) == first_defaults(theirs)


def run(cluster: Cluster, *command: str | Path, text: str = "") -> str:
    """Run kubectl or helm with a home directory of its own."""
    program = shutil.which(command[0]) or pytest.skip(f"needs {command[0]}")
    environment = {"HOME": str(cluster.directory), "KUBECONFIG": str(cluster.kubeconfig())}
    done = subprocess.run(
        [program, *command[1:]], input=text, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def names_in(cluster: Cluster) -> set[str]:
    """All words that kubectl accepts for the kinds of a cluster."""
    groups = [each["groupVersion"] for group in cluster.ask("GET", "/apis")["groups"] for each in group["versions"]]
    return {
        word
        for path in ("/api/v1", *(f"/apis/{each}" for each in groups))
        for each in cluster.ask("GET", path)["resources"]
        for word in (each["name"], each["singularName"], *each.get("shortNames", ()), *each.get("categories", ()))
    }


@needs_kubernetes
@pytest.mark.timeout(600)
def test_helm_installs_the_definitions_and_upstream_replaces_them(tmp_path: Path) -> None:
    chart = tmp_path / "chart"
    shutil.copytree(DIRECTORY, chart / "crds")
    (chart / "Chart.yaml").write_text("{apiVersion: v2, name: definitions, version: 1.0.0}")
    with kubernetes(tmp_path) as cluster:
        built_in = names_in(cluster)
        for names in (definition(kind)["spec"]["names"] for kind in DEFINED):
            words = {names["plural"], names["singular"], *names.get("shortNames", ()), *names["categories"]}
            assert not words & built_in

        existing = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/referencegrants.gateway.networking.k8s.io"
        grants = corpus_path(f"{STANDARD}/{GATEWAY_API}_referencegrants.yaml")
        run(cluster, "kubectl", "apply", "--server-side", "-f", grants)
        before = cluster.ask("GET", existing)
        # With server-side apply, Helm 4 writes the files of `crds` over existing definitions.
        options = ["--server-side=false"] if "--server-side" in run(cluster, "helm", "install", "--help") else []
        run(cluster, "helm", "install", "definitions", chart, *options)
        run(cluster, "helm", "uninstall", "definitions")
        after = cluster.ask("GET", existing)
        assert (after["spec"], after["metadata"]["annotations"]) == (before["spec"], before["metadata"]["annotations"])

        run(cluster, "kubectl", "apply", "-f", "-", text=OBJECTS)
        assert run(cluster, "kubectl", "get", "quota", "-o", "name") == "resourcequota/of-kubernetes\n"
        assert run(cluster, "kubectl", "get", "meshd", "-o", "name") == "quota.meshd.dev/of-meshd\n"
        service = json.loads(run(cluster, "kubectl", "get", "vs", "web", "-o", "json"))
        assert (service["spec"]["later"], service["misplaced"]) == ({"field": 1}, 1)
        (rule,) = json.loads(run(cluster, "kubectl", "get", "httproute", "web", "-o", "json"))["spec"]["rules"]
        assert rule == {
            "matches": [{"path": {"type": "PathPrefix", "value": "/"}}],
            "backendRefs": [{"group": "", "kind": "Service", "name": "web", "port": 80, "weight": 1, "later": 1}],
        }

        routes = corpus_path(f"{STANDARD}/{GATEWAY_API}_httproutes.yaml")
        replace = ("kubectl", "apply", "--server-side", "--force-conflicts")
        run(cluster, *replace, "-f", corpus_path(ISTIO), "-f", routes)
        assert len(run(cluster, "kubectl", "get", "vs,httproute", "-o", "name").split()) == 2
