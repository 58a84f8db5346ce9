"""Python filters with a compiled library in a gateway and a sidecar, with the steps of the manual."""

from __future__ import annotations

import json
import shlex

import pytest
import yaml

from tests.kubernetes.workloads import wait_replaced
from tests.support.builders.resources import resource
from tests.support.servers.node import REASON, SCRIPT, blocks, started
from tests.support.system.key_filter import ADAPTER, MARKS, manual_steps, run_scenario, write_files
from tests.support.system.pages import example
from tests.support.system.programs import answering

pytestmark = [*MARKS, pytest.mark.skipif(bool(REASON), reason=REASON)]

# The node has neither Docker nor a registry, so this replaces the manual's `docker build` and `docker push`.
BUILD_IMAGE = f"""
BASE=$PWD; source {SCRIPT}
make_busybox root; cp -a adapters/lib root/libraries
image registry.example.com/filter-libraries:1 root '["sh"]'
"""
# The kubelet updates the files of a pod at once when the pod changes.
REFRESH = "kubectl -n meshd-system annotate pods -l app=meshd-gateway --overwrite refreshed=$(date +%s%N)"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("filters")
    write_files(directory, "10.200.0.1", "Containers")
    with started(directory) as running:
        running.run(BUILD_IMAGE)
        values = yaml.safe_load(*blocks("install", "2. Install the mesh", "yaml"))
        values.setdefault("gateway", {})["replicas"] = 1
        (directory / "meshd-values.yaml").write_text(json.dumps(values))
        for step in blocks("install", "2. Install the mesh"):
            running.run(step)
        yield running


@pytest.mark.usefixtures("expected_restarts")
def test_the_filter_survives_reloads_and_outages(node):
    install, update = manual_steps("Install a filter", "Kubernetes")
    for step in (
        install,
        manual_steps("Add a library", "Kubernetes")[1],
        *manual_steps("Add a password", "Kubernetes"),
    ):
        node.run(step)
    wait_replaced(node, "meshd-system")
    node.run(REFRESH)
    node.run("kubectl apply -f -", f"{answering(80)}\n---\n{ADAPTER}")
    address = node.get("service meshd-gateway -n meshd-system")["spec"]["clusterIP"]
    run_scenario(node, f"http://{address} adapters/keys.py {shlex.quote(update + REFRESH)}")


def test_a_sidecar_loads_the_library(node):
    node.run(*blocks("install", "3. Start a service"))
    node.run("kubectl create configmap adapters --from-file adapters/; kubectl rollout pause deployment hello")
    filters = json.dumps({"spec": {"template": yaml.safe_load(example("operate/python-filters.md", "userVolume"))}})
    libraries = manual_steps("Add a library", "Kubernetes")[1].split("'")[1]
    for patch in (filters, libraries):
        node.run(f"kubectl patch deployment hello --patch {shlex.quote(patch)}")
    node.run("kubectl rollout resume deployment hello")
    node.apply(resource("Adapter", "probe", "{file: probe.py, threaded: true, timeout: 10s}"), "default")
    node.run("kubectl delete peerauthentication --all")
    service = node.get("service hello")["spec"]
    node.until(f"curl -s -m 20 http://{service['clusterIP']}:{service['ports'][0]['port']}/", "driver: binary")
