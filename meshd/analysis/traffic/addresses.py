"""Finds the workload that had an IP address at some time. Pure.

Kubernetes guarantees only that no two running pods have the same address. It gives the address of a finished pod to a
new one, although the finished pod still shows it. Pods with ``hostNetwork`` share the address of their node with all
its programs, and with connections that the node translates.
"""

from __future__ import annotations

import ipaddress
import math
from bisect import bisect_right
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration, account_of, address_of, no_sidecar_reason
from meshd.analysis.explain.first_hop import is_gateway
from meshd.config.kinds.fields import look_up
from meshd.config.kinds.pods import has_ended
from meshd.config.model.discovery.kubernetes import KnownWorkload
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.proxy import spiffe_id

NO_POD: Final = "no pod in the files has the caller's address"
OTHER_TIME: Final = "the pod with the caller's address did not run at that time, so another pod had the address"
NODE_ADDRESS: Final = "the caller's address is that of a node, which many processes share"
SEVERAL_OWNERS: Final = "workloads with different identities have the caller's address"

TIME_RESOLUTION: Final = 1.0
"""Seconds. Kubernetes cuts off the fraction of its times."""


@attrs.frozen(eq=False)
class Owner:
    """A workload, and the time in which it has its addresses."""

    workload: KnownWorkload
    identity: str
    gateway: bool
    passthrough: bool
    """Whether it is a gateway that forwards the TLS connections of other workloads."""
    since: float
    until: float
    """Near 0 for a finished pod whose end is not known."""
    of_node: bool


class AddressOwners:
    """The workloads of a configuration by their addresses."""

    def __init__(self, config: MeshConfiguration) -> None:
        self._owners: dict[str, list[Owner]] = {}
        for workload in config.pods.everything:
            if addresses := _addresses(workload):
                owner = _owner(config, workload)
                for address in addresses:
                    self._owners.setdefault(address, []).append(owner)
        self._changes = sorted(
            {time for owners in self._owners.values() for each in owners for time in (each.since, each.until)}
        )

    def period(self, time: float) -> int:
        """A number that is the same for all times between two changes of an owner."""
        return bisect_right(self._changes, time)

    def find(self, address: str, time: float) -> Owner | str:
        """The workload with an address, or the reason why it is not known."""
        owners = self._owners.get(address)
        if owners is None:
            return NO_POD
        if any(each.of_node for each in owners):
            return NODE_ADDRESS
        current = [each for each in owners if each.since <= time < each.until]
        if len({each.identity for each in current}) > 1:
            return SEVERAL_OWNERS
        return current[0] if current else OTHER_TIME

    def at(self, address: str, time: float) -> Owner | None:
        """The workload with an address; None if it is not known."""
        owner = self.find(address, time)
        return None if isinstance(owner, str) else owner


def runs_proxy(config: MeshConfiguration, workload: KnownWorkload) -> bool:
    """Whether a workload has a sidecar now, or its future pods may get one."""
    if workload.document is None or has_ended(workload.document.status) or workload.spec.get("hostNetwork"):
        return False
    return not no_sidecar_reason(config, workload)


@lru_cache(maxsize=16_384)
def normalize_address(text: str) -> str:
    """One spelling for each IP address. Sockets for both families show IPv4 addresses as IPv6 addresses."""
    if ":" not in text:
        return text
    try:
        address = ipaddress.IPv6Address(text.strip("[]"))
    except ValueError:
        return text
    return str(address.ipv4_mapped or address)


def _addresses(workload: KnownWorkload) -> set[str]:
    status = workload.document.status if workload.document is not None else {}
    listed = (address_of(workload), *(look_up(each, "ip") for each in _mapping_items(status.get("podIPs"))))
    return {normalize_address(each) for each in listed if each and isinstance(each, str)}


def _owner(config: MeshConfiguration, workload: KnownWorkload) -> Owner:
    document = workload.document
    assert document is not None
    status: Mapping[str, Any] = document.status if document.kind == "Pod" else {}
    # A pod gets a new address with a new sandbox, for example after a restart of its node.
    sandboxes = [
        each.get("lastTransitionTime")
        for each in _mapping_items(status.get("conditions"))
        if (each.get("type"), each.get("status")) == ("PodReadyToStartContainers", "True")
    ]
    created = document.creation_timestamp if document.kind == "Pod" else ""
    ends = [
        look_up(each, "state", "terminated", "finishedAt") for each in _mapping_items(status.get("containerStatuses"))
    ]
    finished = has_ended(status)
    passthrough = any(
        selects(gateway.resource.selector.items(), workload.labels)
        for gateway in config.mesh.gateways
        if gateway.resource.selector
        and any(server.tls is not None and server.tls.mode == "AUTO_PASSTHROUGH" for server in gateway.resource.servers)
    )
    return Owner(
        workload,
        spiffe_id(config.trust_domain, workload.namespace, account_of(workload) or "default").removeprefix("spiffe://"),
        is_gateway(config, dict(workload.labels)),
        passthrough,
        since=_latest_time((created, status.get("startTime"), *sandboxes)),
        until=_latest_time(ends) + TIME_RESOLUTION if finished else math.inf,
        of_node=bool(workload.spec.get("hostNetwork")) or status.get("hostIP") == address_of(workload),
    )


def _mapping_items(value: object) -> list[Any]:
    return [each for each in value if isinstance(each, Mapping)] if isinstance(value, tuple) else []


def _latest_time(times: Iterable[object]) -> float:
    """The latest valid time in seconds since the epoch; 0 if there is none."""
    latest = 0.0
    for each in times:
        try:
            moment = datetime.fromisoformat(str(each))
        except ValueError:
            continue
        latest = max(latest, (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp())
    return latest
