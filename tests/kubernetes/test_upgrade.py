"""The steps of the manual upgrade the chart of the last release and roll it back, under load and during a Rollout."""

from __future__ import annotations

import shutil

import pytest

from meshd import __version__
from tests.kubernetes.fleet import Fleet, Site, is_ready
from tests.kubernetes.shop import (
    OLD_IMAGE,
    gateway_url,
    install_old_release,
    load,
    reviews,
    upgrade,
)
from tests.kubernetes.workloads import (
    CONTROL,
    root_hash,
    wait_replaced,
)
from tests.support.servers.node import IMAGE, REASON, blocks, started
from tests.support.system.canary import canary_release
from tests.support.system.releases import LAST_COMMIT, LAST_VERSION, built, unpack

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800), pytest.mark.skipif(bool(REASON), reason=REASON)]


def wait_versions(node, control, *proxies):
    node.until(f"{CONTROL} meshd version", rf"\Ameshd {control}")
    releases = f"""{CONTROL} meshd proxy-status -o json | grep -Po '"release": "\\K[^" +]+' | sort -u | xargs"""
    node.until(releases, f"^{' '.join(sorted(proxies))}$")


def finish_restart(node):
    # The pods of the aborted v2 stay unready, so its Deployment does not replace them.
    node.run("kubectl -n shop delete pods -l version=v2")
    node.until("kubectl -n shop rollout status deployment/reviews-v1 deployment/reviews-v3")


@pytest.fixture
def node(tmp_path):
    """A node that also has the image and the chart of the last release."""
    unpack(LAST_COMMIT, tmp_path, "deploy/chart")
    (image,) = built(LAST_COMMIT, "image").glob("*.tar")
    shutil.copy(image, tmp_path / "old.tar")
    (tmp_path / "meshd-values.yaml").write_text(f"image: {IMAGE}")
    with started(tmp_path) as node:
        node.run("ctr -n k8s.io images import old.tar")
        node.run(f"ctr -n k8s.io images tag docker.io/library/meshd:{LAST_VERSION} {OLD_IMAGE}")
        yield node


def test_an_upgrade_and_a_rollback_keep_the_state_and_lose_no_request(node):
    install_old_release(node, *(reviews(version, replicas=1) for version in ("v1", "v2", "v3")))
    root = root_hash(node)
    node.run(f"{CONTROL} meshd operator add before --role viewer")
    variables = {"MESHD": f"{CONTROL} meshd", "APPLY": "kubectl apply -f -", "URL": gateway_url(node)}
    with canary_release(node, NAMESPACE="shop", **variables) as check, load(node):
        upgrade(node)
        wait_versions(node, __version__, LAST_VERSION, __version__)
        check()
        node.run(blocks("operate", "Upgrade")[2])
        finish_restart(node)
        wait_versions(node, __version__, __version__)
        check()
        assert root_hash(node) == root
        node.run(f"{CONTROL} meshd operator add after --role viewer")

        _analysis, history, rollback, proxies = blocks("operate", "Rollback")
        node.run(history + rollback + proxies)
        wait_replaced(node, "meshd-system")
        finish_restart(node)
        wait_versions(node, LAST_VERSION, LAST_VERSION)
        check()
    assert root_hash(node) == root
    assert {"before", "after"} <= set(node.run(f"{CONTROL} meshd operator list").split())


def test_an_upgrade_finishes_the_updates_that_wait_for_a_verdict(node):
    values = "control: {replicas: 1}\ngateway: {replicas: 1}"
    (node.directory / "meshd-values.yaml").write_text(f"image: {IMAGE}\n{values}")
    node.run(blocks("install", "2. Install the mesh")[0])
    node.run(f"helm install meshd unpacked/deploy/chart -n meshd-system -f meshd-values.yaml --set image={OLD_IMAGE}")
    wait_replaced(node, "meshd-system")
    good, bad = (Fleet(node, [Site(replicas, has_rollout=True)]) for replicas in (2, 1))
    for fleet, status in ((good, 200), (bad, 500)):
        fleet.install()
        tag = fleet.deploy(status)
        # Without requests, there is no verdict.
        fleet.wait_status("phase", "Progressing")

    upgrade(node)
    with good.load(), bad.load():
        bad.wait_status("phase", "Failed")
        bad.wait(lambda site: not all(map(is_ready, bad.pods(site))))
        good.wait_status("phase", "Promoted")
        good.wait_complete(tag)
        bad.assert_held()

        # The verdict also holds the next update, although the stable pod still has the old sidecar.
        bad.set_step("1h")
        repair = bad.deploy()
        bad.wait_calls(20, repair)
        bad.assert_held()
        bad.set_step("5s")
        bad.wait_complete(repair)
        assert [call for call in good.calls(*good.sites) if not call.startswith("200 ")] == []
