"""Creates the Kubernetes Event for a pod whose connections cannot be captured."""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from meshd.app.control.kubernetes.store import server_for_url
from meshd.app.process.runtime import open_dependencies
from meshd.certs.spiffe.svid import utc_text
from meshd.cli.clients.runner import run_async
from meshd.errors import StartError

POD_LOGS: Final = Path("/var/log/pods")
"""The kubelet has a directory ``NAMESPACE_NAME_UID`` here for each pod. So the node needs no right to read pods."""
COMPONENT: Final = "meshd-node"


def find_pod_name(uid: str, logs: Path = POD_LOGS) -> tuple[str, str]:
    """Return the namespace and the name of a pod.

    Raises:
        StartError: the kubelet has no directory for this pod.
    """
    directory = next(logs.glob(f"*_*_{uid}"), None)
    if directory is None:
        raise StartError(f"{logs} has no directory of this pod: mount the kubelet's podLogsDir there")
    namespace, name, _ = directory.name.split("_", 2)
    return namespace, name


def failure_event(namespace: str, name: str, uid: str, reason: str, now: float) -> dict[str, Any]:
    """Return the Event. ``now``: seconds since 1970."""
    timestamp = utc_text(now)
    return {
        "metadata": {"generateName": f"{COMPONENT}-"},
        "involvedObject": {"apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": name, "uid": uid},
        "type": "Warning",
        "reason": "CaptureFailed",
        "message": f"{COMPONENT} cannot redirect the connections of this pod, so the pod waits: {reason}",
        "source": {"component": COMPONENT, "host": os.environ.get("NODE_NAME", "")},
        "firstTimestamp": timestamp,
        "lastTimestamp": timestamp,
        "count": 1,
    }


def create_event(uid: str, reason: str, logs: Path = POD_LOGS) -> None:
    """Send the Event to the API server of this pod.

    Raises:
        MeshdError: the pod is unknown, or the request failed.
    """
    namespace, name = find_pod_name(uid, logs)

    async def send() -> None:
        async with open_dependencies() as deps:
            with closing(server_for_url("", deps)) as server:
                event = failure_event(namespace, name, uid, reason, deps.wall_clock())
                await server.exchange("POST", f"api/v1/namespaces/{namespace}/events", event)

    run_async(send)
