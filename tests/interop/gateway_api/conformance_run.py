"""Runs the conformance tests of the Kubernetes Gateway API against meshd, in a cluster on this machine.

    python -m tests.interop.gateway_api.conformance_run --suite conformance.test --crds config/crd/standard

The cluster is a real API server and etcd (see ``tests/support/servers/kubernetes.py``) in a network namespace without a connection to
anything else. ``deploy/meshd.yaml`` is installed there. The suite is the compiled test program of the Gateway API.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Thread
from typing import Any
from urllib.error import HTTPError

import yaml

from tests.interop.gateway_api.cluster_connection import ConnectedCluster
from tests.interop.gateway_api.cluster_controllers import GATEWAY_API, Controllers
from tests.interop.gateway_api.pod_sandbox import NODE_ADDRESS, ROOT
from tests.support.servers.kubernetes import API_SERVER, Cluster, kubernetes
from tests.support.system.namespaces import alone_with

CLASS = "meshd"
MESH = "gateway-conformance-mesh"
"""How the names of the namespaces begin whose pods get sidecars."""
PATIENCE = 180.0
POLLS = "DefaultPollInterval:1"
"""Seconds between two requests of a waiting test. Its usual 0.1 s are too much for one machine."""
SLOW_STARTS = ";".join(
    f"{name}:600"
    for name in (
        *("DefaultTestTimeout", "GatewayListenersMustHaveConditions", "GatewayMustHaveAddress"),
        *("GatewayMustHaveCondition", "LatestObservedGenerationSet", "NamespacesMustBeReady"),
        *("ListenerSetMustHaveCondition", "ListenerSetListenersMustHaveConditions"),
    )
)
"""Seconds that the suite waits for proxies to start. The API sets no limit for these times."""
PROFILES = "GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS"


def documents(file: Path) -> list[dict[str, Any]]:
    """The objects of a YAML file."""
    return [each for each in yaml.load_all(file.read_text(encoding="utf-8"), yaml.CSafeLoader) if each]


def install(cluster: Cluster, definitions: Path) -> None:
    """Apply the definitions of the Gateway API, meshd's own manifest, and a GatewayClass."""
    for file in sorted(definitions.glob("*.yaml")):
        for each in documents(file):
            if each.get("kind") == "CustomResourceDefinition":
                cluster.apply(each)
    for each in documents(ROOT / "deploy" / "meshd.yaml"):
        # Every Gateway of the tests gets a proxy of its own.
        if each["metadata"]["name"] != "meshd-gateway":
            cluster.apply(each)
    made = {
        "apiVersion": "gateway.networking.k8s.io/v1",
        "kind": "GatewayClass",
        "metadata": {"name": CLASS},
        "spec": {"controllerName": "meshd.dev/gateway-controller"},
    }
    wait_for(lambda: bool(cluster.apply(made)))


def wait_for(condition: Any) -> None:
    """Wait until a condition of the cluster holds; errors of the API server mean that it does not."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            if condition():
                return
        except HTTPError as error:
            if time.monotonic() > deadline:
                raise RuntimeError(error.read()) from error
        if time.monotonic() > deadline:
            raise RuntimeError("the cluster is not ready in time")
        time.sleep(0.3)


def is_accepted(cluster: Cluster) -> bool:
    """Whether meshd serves the GatewayClass."""
    status = cluster.ask("GET", f"{GATEWAY_API}/gatewayclasses/{CLASS}").get("status", {})
    return any(each["type"] == "Accepted" and each["status"] == "True" for each in status.get("conditions", ()))


@contextmanager
def installed(directory: Path, definitions: Path) -> Iterator[Cluster]:
    """A cluster in which meshd runs."""
    place = directory / "kubernetes"
    place.mkdir()
    with (
        alone_with(NODE_ADDRESS),
        kubernetes(place, f"--advertise-address={NODE_ADDRESS}", address=NODE_ADDRESS) as cluster,
    ):
        install(cluster, definitions)
        controllers = Controllers(ConnectedCluster(cluster.server, cluster.directory), directory, injected=MESH)
        thread = Thread(target=controllers.run)
        thread.start()
        try:
            wait_for(lambda: is_accepted(cluster))
            yield cluster
        finally:
            controllers.stop()
            thread.join()


def run_suite(cluster: Cluster, suite: Path, *flags: str, profiles: str = PROFILES) -> int:
    """Run the tests; their exit code. ``flags``: more flags of the suite."""
    command = [
        str(suite),
        "-test.v",
        "-test.timeout=3h",
        f"-gateway-class={CLASS}",
        f"-conformance-profiles={profiles}",
        f"-timeout-config-overrides={POLLS};{SLOW_STARTS}",
        "-cleanup-base-resources=false",  # The cluster ends with the tests.
        *flags,
    ]
    variables = {"PATH": os.environ["PATH"], "KUBECONFIG": str(cluster.kubeconfig()), "HOME": str(cluster.directory)}
    return subprocess.run(command, env=variables, check=False).returncode


def main() -> int:
    """Read the command line and run."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--suite", type=Path, required=True, help="the compiled test program of the Gateway API")
    parser.add_argument("--crds", type=Path, required=True, help="the directory with its CustomResourceDefinitions")
    parser.add_argument("--profiles", default=PROFILES, help="the conformance profiles, separated by commas")
    parser.add_argument("--directory", type=Path, help="a new directory for logs and reports")
    parser.add_argument("flags", nargs="*", help="more flags for the test program, after --")
    options = parser.parse_args()
    if not API_SERVER:
        parser.error("kube-apiserver is missing: install it, or set MESHD_KUBE_APISERVER to its path")
    # Otherwise the programs of the cluster would continue after a signal.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    directory = options.directory or Path(tempfile.mkdtemp(prefix="meshd-conformance-"))
    directory.mkdir(exist_ok=True)
    # The processes of pods run as other users, and read their tokens below it.
    directory.chmod(0o755)
    print(f"logs: {directory}", flush=True)
    with installed(directory, options.crds) as cluster:
        return run_suite(cluster, options.suite.absolute(), *options.flags, profiles=options.profiles)


if __name__ == "__main__":
    sys.exit(main())
