"""The steps of the manual upgrade the chart of the last release and roll it back, under load and during a Rollout."""

from __future__ import annotations

import shutil

import pytest

from meshd import __version__
from tests.kubernetes.shop import (
    OLD_IMAGE,
    gateway_url,
    install_old_release,
    load,
    reviews,
    upgrade,
    wait_mesh,
)
from tests.kubernetes.workloads import (
    CONTROL,
    root_hash,
)
from tests.support.servers.node import IMAGE, REASON, blocks, started
from tests.support.system.canary import canary_release
from tests.support.system.releases import LAST_COMMIT, LAST_VERSION, built, unpack

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800), pytest.mark.skipif(bool(REASON), reason=REASON)]


def wait_versions(node, control, *proxies):
    node.until(f"{CONTROL} meshd version", rf"\Ameshd {control}")
    releases = f"""{CONTROL} meshd proxy-status -o json | grep -Po '"release": "\\K[^" +]+' | sort -u | xargs"""
    node.until(releases, f"^{' '.join(sorted(proxies))}$")


def test_an_upgrade_and_a_rollback_keep_the_state_and_lose_no_request(tmp_path):
    unpack(LAST_COMMIT, tmp_path, "deploy/chart")
    (image,) = built(LAST_COMMIT, "image").glob("*.tar")
    shutil.copy(image, tmp_path / "old.tar")
    (tmp_path / "meshd-values.yaml").write_text(f"image: {IMAGE}")
    with started(tmp_path) as node:
        node.run("ctr -n k8s.io images import old.tar")
        node.run(f"ctr -n k8s.io images tag docker.io/library/meshd:{LAST_VERSION} {OLD_IMAGE}")
        install_old_release(node, *(reviews(version, replicas=1) for version in ("v1", "v2", "v3")))
        root = root_hash(node)
        node.run(f"{CONTROL} meshd operator add before --role viewer")
        variables = {"MESHD": f"{CONTROL} meshd", "APPLY": "kubectl apply -f -", "URL": gateway_url(node)}
        with canary_release(node, NAMESPACE="shop", **variables) as check, load(node):
            upgrade(node)
            wait_versions(node, __version__, LAST_VERSION, __version__)
            check()
            node.run(blocks("operate", "Upgrade")[2])
            wait_mesh(node)
            wait_versions(node, __version__, __version__)
            check()
            assert root_hash(node) == root
            node.run(f"{CONTROL} meshd operator add after --role viewer")

            _analysis, history, rollback, proxies = blocks("operate", "Rollback")
            node.run(history + rollback + proxies)
            wait_mesh(node)
            wait_versions(node, LAST_VERSION, LAST_VERSION)
            check()
        assert root_hash(node) == root
        assert {"before", "after"} <= set(node.run(f"{CONTROL} meshd operator list").split())
