"""No event during an update fails more requests with a Rollout than without it. ``pytest -s`` prints the table."""

from __future__ import annotations

import json
from contextlib import contextmanager

import pytest

from tests.kubernetes.fleet import Fleet, Site, install_mesh
from tests.support.servers.node import REASON, started

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

REPLICAS = (1, 3, 4)


@contextmanager
def open_release(fleet):
    """The new version serves, and no Rollout promotes it before the end of the block."""
    fleet.set_step("1h")
    tag = fleet.deploy()
    fleet.wait_calls(1, tag)
    fleet.assert_held()
    yield tag
    fleet.set_step("5s")


def wait_promoted(fleet, tag):
    fleet.wait_complete(tag)
    fleet.wait_status("phase", "Promoted")


def undo(fleet, tag):
    fleet.kubectl("rollout undo deployment/web")
    fleet.wait_complete(tag)


def evict(fleet, position):
    for site in fleet.sites:
        name = fleet.pods(site)[position]["metadata"]["name"]
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})
        fleet.node.run(f"kubectl create --raw /api/v1/namespaces/{site.name}/pods/{name}/eviction -f -", eviction)
    fleet.wait_calls(20)


def good_and_then_undone(fleet):
    before = fleet.tag
    wait_promoted(fleet, fleet.deploy())
    # A return that is judged would never end.
    fleet.set_step("1h")
    undo(fleet, before)
    fleet.set_step("5s")


def failing(fleet):
    fleet.wait_calls(1, fleet.deploy(500))
    fleet.wait_status("phase", "Failed")
    fleet.wait_calls(60)
    fleet.assert_held()
    undo(fleet, fleet.tag)


def mistyped_and_corrected(fleet):
    fleet.deploy(has_image=False)
    fleet.wait(lambda site: "ErrImageNeverPull" in str(fleet.pods(site)))
    wait_promoted(fleet, fleet.deploy())


def undone_during_the_release(fleet):
    with open_release(fleet):
        undo(fleet, fleet.tag)


def scaled_up_and_down(fleet):
    with open_release(fleet) as tag:
        for more in (1, 0):
            for site in fleet.sites:
                fleet.node.run(f"kubectl -n {site.name} scale deployment/web --replicas={site.replicas + more}")
            fleet.wait_calls(50)
            fleet.assert_held()
    wait_promoted(fleet, tag)


def newest_and_oldest_pod_evicted(fleet):
    with open_release(fleet) as tag:
        evict(fleet, -1)
        fleet.wait_calls(1, tag)
        fleet.assert_held()
        evict(fleet, 0)
    fleet.wait_complete(tag)


def full_quota(fleet):
    fleet.apply(site.object("v1", "ResourceQuota", {"hard": {"pods": site.replicas}}) for site in fleet.sites)
    fleet.kubectl("wait resourcequota/web --for=jsonpath='{.status.used.pods}'")
    tag = fleet.deploy()
    fleet.wait_calls(50)
    fleet.kubectl("delete resourcequota web")
    # Unless a ReplicaSet changes, Kubernetes waits up to 17 minutes before it tries again to create a pod.
    fleet.kubectl("annotate replicasets --all --overwrite quota=deleted")
    wait_promoted(fleet, tag)


def control_plane_away(fleet):
    node = fleet.node
    with open_release(fleet) as tag:
        node.run("kubectl -n meshd-system scale deployment/meshd-control --replicas=0")
        node.until("kubectl -n meshd-system get pods -l app=meshd-control -o name", r"\A\Z")
        fleet.wait_calls(50)
        node.run("kubectl -n meshd-system scale deployment/meshd-control --replicas=1")
        node.run("kubectl -n meshd-system rollout status deployment/meshd-control")
        fleet.wait_calls(50)
        fleet.assert_held()
    wait_promoted(fleet, tag)


EVENTS = (
    good_and_then_undone,
    failing,
    mistyped_and_corrected,
    undone_during_the_release,
    scaled_up_and_down,
    newest_and_oldest_pod_evicted,
    full_quota,
    control_plane_away,
)


def failed_calls(fleet, event):
    with fleet.load():
        event(fleet)
        calls = {site: fleet.calls(site) for site in fleet.sites}
    failed = {site: [call for call in calls[site] if not call.startswith("200 ")] for site in calls}
    cells = (f"{site.name}: {len(failed[site])} of {len(calls[site])}" for site in calls)
    print(event.__name__, *cells, sep=" | ")  # noqa: T201 - for `pytest -s`
    return failed


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with started(tmp_path_factory.mktemp("node")) as node:
        install_mesh(node)
        fleet = Fleet(node, [Site(replicas, has_rollout) for replicas in REPLICAS for has_rollout in (True, False)])
        fleet.install()
        yield fleet


@pytest.mark.parametrize("event", EVENTS)
def test_a_rollout_fails_no_more_requests(fleet, event):
    failed = failed_calls(fleet, event)
    for site in fleet.released:
        assert len(failed[site]) <= len(failed[Site(site.replicas, has_rollout=False)]), failed
