"""The steps of the manual upgrade the chart of the last release under load, and roll it back."""

from __future__ import annotations

import shutil

import pytest

from meshd import __version__
from tests.kubernetes.shop import (
    OLD_IMAGE,
    install_old_release,
    load,
    upgrade,
    wait_mesh,
)
from tests.kubernetes.workloads import (
    CONTROL,
    root_hash,
)
from tests.support.servers.node import IMAGE, REASON, blocks, started
from tests.support.system.releases import built, unpack

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800), pytest.mark.skipif(bool(REASON), reason=REASON)]

OLD_COMMIT, OLD_VERSION = "a4ffd6485", "0.3.0"


def wait_versions(node, control, *proxies):
    node.until(f"{CONTROL} meshd version", rf"\Ameshd {control}")
    releases = f"""{CONTROL} meshd proxy-status -o json | grep -Po '"release": "\\K[^" +]+' | sort -u | xargs"""
    node.until(releases, f"^{' '.join(sorted(proxies))}$")


def test_an_upgrade_and_a_rollback_keep_the_state_and_lose_no_request(tmp_path):
    unpack(OLD_COMMIT, tmp_path, "deploy/chart")
    (image,) = built(OLD_COMMIT, "image").glob("*.tar")
    shutil.copy(image, tmp_path / "old.tar")
    (tmp_path / "meshd-values.yaml").write_text(f"image: {IMAGE}")
    with started(tmp_path) as node:
        node.run("ctr -n k8s.io images import old.tar")
        node.run(f"ctr -n k8s.io images tag docker.io/library/meshd:{OLD_VERSION} {OLD_IMAGE}")
        install_old_release(node)
        root = root_hash(node)
        node.run(f"{CONTROL} meshd operator add before --role viewer")
        with load(node):
            upgrade(node)
            wait_versions(node, __version__, OLD_VERSION, __version__)
            node.run(blocks("operate", "Upgrade")[2])
            wait_mesh(node)
            wait_versions(node, __version__, __version__)
            assert root_hash(node) == root
            node.run(f"{CONTROL} meshd operator add after --role viewer")

            _analysis, history, rollback, proxies = blocks("operate", "Rollback")
            node.run(history + rollback + proxies)
            wait_mesh(node)
            wait_versions(node, OLD_VERSION, OLD_VERSION)
        assert root_hash(node) == root
        assert {"before", "after"} <= set(node.run(f"{CONTROL} meshd operator list").split())
