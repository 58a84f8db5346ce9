"""Writes the environment variables of the Helm chart's gateways into their ConfigMaps.

The pods of these gateways do not pass the injection webhook, so Kubernetes can create them while no control plane runs.
The chart cannot know the root certificate and the MeshConfig. It creates an empty ConfigMap with the labels of the pods.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any, Final
from urllib.parse import quote

import attrs
import trio

from meshd.control.kubernetes.injection.annotations import TEMPLATES
from meshd.control.kubernetes.injection.pod import Sidecar, inject
from meshd.control.kubernetes.injection.selection import PROXY, PROXY_KIND, object_at
from meshd.control.sources.kubernetes.client import CONFLICT, FORBIDDEN, ApiServer
from meshd.net.clients.service import ServiceError
from meshd.net.log_limit import ProblemLog

log = logging.getLogger(__name__)
_NOT_UPDATED = "the ConfigMap of a gateway cannot be updated, so its pods may not start"

CHECK_INTERVAL: Final = 3.0
"""A new gateway waits for its ConfigMap, and one that starts with the hash of an old CA needs a restart."""
SELECTOR: Final = f"labelSelector={quote(f'{PROXY_KIND}=gateway', safe='')}"


def gateway_variables(sidecar: Sidecar, namespace: str, labels: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that the injection would give to a gateway with these labels."""
    pod = {
        "metadata": {"labels": labels, "annotations": {TEMPLATES: "gateway"}},
        "spec": {"containers": [{"name": PROXY}]},
    }
    (container,) = inject(pod, sidecar, namespace=namespace)["spec"]["containers"]
    # Kubernetes does not replace $(NAME) in the values of a ConfigMap, so they need no escapes.
    variables = {each["name"]: each["value"].replace("$$", "$") for each in container["env"] if "value" in each}
    (grace,) = (each.partition("=")[2] for each in container["args"] if each.startswith("drain-grace="))
    return variables | {"MESHD_GATEWAY_CA_HASH": sidecar.ca_hash, "DRAIN_GRACE": grace}


@attrs.define(eq=False)
class GatewayEnvironments:
    """The ConfigMaps of the gateways in one namespace.

    Args:
        server: The cluster.
        namespace: The namespace of the chart.
        sidecar: Returns the settings of all proxies; None while they are not known.
        is_required: Whether a missing permission to list the ConfigMaps is reported. A cluster with its own control
            plane does not grant it to others.
    """

    server: ApiServer
    namespace: str
    sidecar: Callable[[], Sidecar | None]
    is_required: bool = True
    _problems: ProblemLog = attrs.field(factory=lambda: ProblemLog(log, _NOT_UPDATED), init=False)

    async def run(self) -> None:
        """Check regularly, until cancelled."""
        while True:
            await self.refresh()
            await trio.sleep(CHECK_INTERVAL)

    async def refresh(self) -> None:
        """Write each ConfigMap that has other values."""
        if (sidecar := self.sidecar()) is None:
            return
        path = f"api/v1/namespaces/{self.namespace}/configmaps"
        problem = ""
        try:
            listed = await self.server.exchange("GET", f"{path}?{SELECTOR}")
        except ServiceError as error:
            listed, problem = {}, str(error) if self.is_required or error.status != FORBIDDEN else ""
        for each in listed.get("items") or ():
            problem = await self._update(path, each, sidecar) or problem
        self._problems.set(problem)

    async def _update(self, path: str, config_map: Mapping[str, Any], sidecar: Sidecar) -> str:
        """Return why the ConfigMap cannot be written, or ""."""
        data = gateway_variables(sidecar, self.namespace, object_at(config_map, "metadata", "labels"))
        if data != config_map.get("data"):
            try:
                await self.server.exchange(
                    "PUT", f"{path}/{config_map['metadata']['name']}", {**config_map, "data": data}
                )
            except ServiceError as error:
                # After a conflict, another control plane has written it.
                return "" if error.status == CONFLICT else str(error)
        return ""
