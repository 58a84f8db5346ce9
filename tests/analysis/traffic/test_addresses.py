"""An address identifies a pod only as far as Kubernetes guarantees it."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any

import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.addresses import NO_POD, NODE_ADDRESS, OTHER_TIME, SEVERAL_OWNERS, AddressOwners
from tests.support.builders.documents import documents
from tests.support.builders.resources import manifest

ADDRESS = "10.0.0.1"


def at(hour: int) -> str:
    return f"2026-01-05T{hour:02}:00:00Z"


def pod(name: str, spec: dict[str, Any] | None = None, **status: Any) -> dict[str, Any]:
    spec = {"serviceAccountName": name, "containers": [{"name": "app"}], **(spec or {})}
    return manifest("Pod", name, spec) | {"status": {"phase": "Running", "podIP": ADDRESS, **status}}


def job(start: int, end: int) -> dict[str, Any]:
    ended = [{"state": {"terminated": {"finishedAt": at(end)}}}]
    return pod("job", phase="Succeeded", startTime=at(start), containerStatuses=ended)


SANDBOX = {"type": "PodReadyToStartContainers", "status": "True", "lastTransitionTime": at(11)}


@pytest.mark.parametrize(
    ("pods", "expected"),
    [
        ([pod("web", startTime=at(9))], "web"),
        ([pod("web", podIP="fd00::1", podIPs=[{"ip": "fd00::1"}, {"ip": ADDRESS}])], "web"),
        ([pod("web", podIP="10.0.0.2")], NO_POD),
        ([pod("web", startTime=at(11))], OTHER_TIME),
        ([pod("web") | {"metadata": {"name": "web", "creationTimestamp": at(11)}}], OTHER_TIME),
        ([pod("web", startTime=at(9), conditions=[SANDBOX])], OTHER_TIME),
        ([pod("web", {"hostNetwork": True})], NODE_ADDRESS),
        ([pod("web"), pod("other")], SEVERAL_OWNERS),
        ([job(7, 8)], OTHER_TIME),
        ([pod("job", phase="Failed")], OTHER_TIME),
        ([pod("web", startTime=at(9)), job(7, 8)], "web"),
        ([pod("web", startTime=at(12)), job(9, 11)], "job"),
        ([pod("web", startTime=at(9)), pod("job", phase="Succeeded")], "web"),
        ([pod("web"), pod("job", phase="Succeeded")], "web"),
    ],
)
def test_the_caller_at_ten(pods: list[dict[str, Any]], expected: str) -> None:
    config = MeshConfiguration.of(documents("\n---\n".join(map(json.dumps, pods))))
    found = AddressOwners(config).find(ADDRESS, datetime.fromisoformat(at(10)).timestamp())
    assert (found if isinstance(found, str) else found.workload.name) == expected
