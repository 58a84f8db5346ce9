"""What a Rollout learns from Kubernetes: crashes, restarts, and the reasons of pods."""

from __future__ import annotations

import pytest

from tests.kubernetes.fleet import Fleet, Site, install_mesh
from tests.support.servers.node import REASON, started

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

SITE = Site(1, has_rollout=True)
STATUS = f"kubectl -n {SITE.name} get rollouts.meshd.dev web -o jsonpath='{{.status.phase}}: {{.status.message}}'"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with started(tmp_path_factory.mktemp("node")) as node:
        install_mesh(node)
        fleet = Fleet(node, [SITE])
        fleet.install()
        with fleet.load():
            yield fleet


def test_a_single_crash_after_serving_fails_the_release(fleet):
    fleet.set_step("1h")
    fleet.wait_calls(60, fleet.deploy())
    name = fleet.pods(SITE)[-1]["metadata"]["name"]
    fleet.node.until(f"kubectl -n {SITE.name} describe pod {name}", "HeldByRollout .* has not promoted")
    fleet.kubectl(f"exec {name} -c web -- kill 1")
    fleet.node.until(STATUS, "Failed: .* crashed after serving requests: .* exit code")
    fleet.kubectl("rollout undo deployment/web")
    fleet.wait_complete(fleet.tag)


def test_a_missing_image_is_named(fleet):
    fleet.deploy(has_image=False)
    fleet.node.until(STATUS, "Starting: .* ErrImageNeverPull")
    fleet.kubectl("rollout undo deployment/web")
    fleet.wait_complete(fleet.tag)


def test_a_restart_is_held_for_one_short_step(fleet):
    fleet.set_step("1h")
    fleet.kubectl("rollout restart deployment/web")
    fleet.node.until(STATUS, "Progressing: .* step 1 of 1")
    fleet.kubectl("rollout status deployment/web")
    fleet.node.until(STATUS, "Promoted: .* it is a restart")
