"""How much later a pod is Ready with a sidecar: ``sudo python -m benchmarks.pod_start RELEASE``.

The image and the chart of a release run on the node of ``make test-node``. Each round starts one pod of each kind,
and measures the time from its creation until it is Ready.
"""

from __future__ import annotations

import argparse
import random
import statistics
import sys
import tempfile
import time
from pathlib import Path

import yaml

from tests.support.servers.node import Node, reason_against, started

KINDS = {
    "no sidecar": {"sidecar.istio.io/inject": "false"},
    "sidecar, capture: node": {},
    "sidecar, capture: init": {"meshd.dev/capture": "init"},
}
"""The annotations of each kind of pod."""


def seconds_until_ready(node: Node, annotations: dict[str, str]) -> float:
    """Start one pod, and delete it again."""
    container = {"name": "application", "image": "busybox:local", "command": ["sleep", "600"]}
    spec = {"containers": [container], "terminationGracePeriodSeconds": 0}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod", "annotations": annotations}, "spec": spec}
    # The kubelet looks at its containers once a second. Without this pause, all pods start at the same moment of it.
    node.run(f"sleep {1 + random.Random().random():.2f}; kubectl create -f -", yaml.safe_dump(pod))
    created = time.perf_counter()
    node.run("kubectl wait --for=condition=Ready pod/pod --timeout=60s")
    seconds = time.perf_counter() - created
    node.run("kubectl delete pod pod; sleep 2")
    return seconds


def main() -> None:
    """Print the median and the range for each kind."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("release", type=Path, help="the directory with the files of a release")
    parser.add_argument("--rounds", type=int, default=9)
    arguments = parser.parse_args()
    if reason := reason_against(arguments.release):
        sys.exit(reason)
    with tempfile.TemporaryDirectory() as folder, started(Path(folder), arguments.release) as node:
        node.run("helm install meshd meshd-chart-*.tgz --namespace meshd-system --create-namespace")
        node.run("kubectl -n meshd-system rollout status deployment,daemonset")
        node.run("kubectl label namespace default istio-injection=enabled")
        rounds = [
            {name: seconds_until_ready(node, each) for name, each in KINDS.items()} for _ in range(arguments.rounds)
        ]
    for name in KINDS:
        times = [each[name] for each in rounds]
        sys.stdout.write(f"{name}: {statistics.median(times):.1f} s ({min(times):.1f} to {max(times):.1f})\n")


if __name__ == "__main__":
    main()
