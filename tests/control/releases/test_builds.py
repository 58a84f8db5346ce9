"""What the status of a pod says about its instance."""

from __future__ import annotations

import pytest

from meshd.config.model.discovery.services import Service
from meshd.control.releases.builds import _of_pod
from tests.support.builders.pods import in_state, pod_with


@pytest.mark.parametrize(
    ("reason", "code", "has_hint"),
    [("Completed", 0, True), ("Error", 137, True), ("OOMKilled", 137, False), ("Error", 1, False)],
)
def test_a_crash_that_may_be_a_stop_by_the_kubelet_points_to_the_liveness_probe(reason, code, has_hint):
    ended = {"terminated": {"reason": reason, "exitCode": code}}
    pod = pod_with(in_state({"running": {}}, lastState=ended, restartCount=1))
    assert ("liveness probe" in _of_pod(pod, Service("db", "db", "default", ()), {}).last_crash) == has_hint
