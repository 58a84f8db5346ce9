"""Checks the DaemonSet ``meshd-node`` by its pods. Without it, new pods with a sidecar do not start on a node."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import attrs
import trio

from meshd.config.kinds.pods import ready_status
from meshd.config.model.discovery.kubernetes import service_account_of
from meshd.config.yaml.document import Document
from meshd.control.health.lines import report
from meshd.control.sources.kubernetes.conversion import NODE_CAPTURE_FLAG
from meshd.incremental.persistent import ChunkCache
from meshd.protocol.messages.health import ERROR, PROXIES, RESTART_PERIOD, Line

DAEMON_SET: Final = "meshd-node"
SCAN_INTERVAL: Final = 5.0
PENDING_TIMEOUT: Final = 300.0
"""Seconds for which a new pod may wait for its image."""


@attrs.frozen
class UnreadyPod:
    """A pod of the DaemonSet that does not serve its node."""

    node: str
    problem: str
    timeout: float
    """Seconds for which this state is normal."""


def find_unready_pods(documents: Sequence[Document]) -> set[UnreadyPod]:
    """Return the pods of the DaemonSet that are missing or not ready although their node works.

    A pod counts as missing only where a sidecar waits for it, because the DaemonSet may exclude nodes.
    """
    pods = _select_pods(documents)
    # A pod that is being deleted has no conditions.
    unready = [pod for pod in pods if ready_status(pod.status) not in ("True", None)]
    result = {_unready_pod(pod) for pod in unready if _is_of_daemon_set(pod)}
    if waiting := {_node_of(pod) for pod in unready if _needs_daemon_set(pod)}:
        served = {_node_of(pod) for pod in pods if _is_of_daemon_set(pod)}
        result |= {UnreadyPod(node, "the node has no such pod", RESTART_PERIOD) for node in waiting - served}
    # Kubernetes marks all pods of a lost node as not ready, and starts none there.
    working = {_node_of(pod) for pod in pods if ready_status(pod.status) == "True"} if result else set()
    return {pod for pod in result if pod.node in working}


def _select_pods(documents: Sequence[Document]) -> list[Document]:
    return [document for document in documents if document.kind == "Pod"]


def _unready_pod(pod: Document) -> UnreadyPod:
    if pod.status.get("phase") == "Pending":
        return UnreadyPod(_node_of(pod), f"the pod {pod.namespace}/{pod.name} does not start", PENDING_TIMEOUT)
    return UnreadyPod(_node_of(pod), f"the pod {pod.namespace}/{pod.name} is not ready", RESTART_PERIOD)


def _needs_daemon_set(pod: Document) -> bool:
    containers = (each for part in ("initContainers", "containers") for each in pod.resource.get("spec", part) or ())
    return any(NODE_CAPTURE_FLAG in (each.get("args") or ()) for each in containers)


def _is_of_daemon_set(pod: Document) -> bool:
    return (
        pod.labels.get("app") == DAEMON_SET
        and service_account_of(pod.resource.get("spec")) == DAEMON_SET
        and bool(pod.resource.get("spec", "hostNetwork"))
    )


def _node_of(pod: Document) -> str:
    return str(pod.resource.get("spec", "nodeName") or "")


@attrs.define(eq=False)
class CaptureCheck:
    """Measures how long each pod has not been ready, while ``run`` runs."""

    documents: Callable[[], Sequence[Document]]
    _unready_since: dict[UnreadyPod, float] = attrs.field(factory=dict, init=False)

    async def run(self) -> None:
        """Follow the pods, until cancelled."""
        scanned = None
        select_pods = ChunkCache(_select_pods)
        while True:
            if (documents := self.documents()) is not scanned:
                scanned, before, now = documents, self._unready_since, trio.current_time()
                self._unready_since = {pod: before.get(pod, now) for pod in find_unready_pods(select_pods(documents))}
            await trio.sleep(SCAN_INTERVAL)

    def check(self) -> Iterator[Line]:
        """Yield an error for the pods that need longer than a restart or a first start."""
        details = sorted(
            f"{pod.node}: {pod.problem}"
            for pod, since in self._unready_since.items()
            if trio.current_time() - since >= pod.timeout
        )
        text = f"{DAEMON_SET} is not running on some nodes, so new pods with a sidecar do not start there"
        yield from report(PROXIES, ERROR, text, details, "`kubectl describe pod` and `kubectl logs` show the reason")
