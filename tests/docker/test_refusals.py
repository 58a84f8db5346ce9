"""On an engine that meshd does not support, ``up`` fails, the agent names the reason, and it installs no rule."""

from __future__ import annotations

import pytest

from tests.support.servers.docker import IMAGE, reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]

PROJECT = """
services:
  shop: {image: "busybox:local", command: sleep 999, labels: {sidecar.istio.io/inject: "true"}, depends_on: [mesh-ready]}
"""


def test_userns_remap(tmp_path):
    with started(tmp_path, RELEASE) as engine:
        engine.run("echo daemon:100000:65536 >ids; mount --bind ids /etc/subuid; mount --bind ids /etc/subgid")
        # A user namespace can mount /proc only if one without covered files exists.
        engine.run("mkdir /run/proc; mount -t proc proc /run/proc")
        engine.configure({"userns-remap": "daemon", "features": {"containerd-snapshotter": False}})
        engine.run(f"docker save --output images.tar busybox {IMAGE}")
        engine.restart_dockerd()
        engine.run("docker load --input images.tar; cat >compose.yaml", PROJECT)
        # The users of the containers cannot enter the directories of pytest.
        engine.run("mkdir /run/store; cp -r .env compose.yaml deploy mesh /run/store")
        up = "nft monitor >changes & ! docker compose up --detach 2>&1"
        assert "mesh-agent-1 is unhealthy" in engine.run(f"cd /run/store; {up}")
        assert "meshd_" not in engine.run("cat /run/store/changes; nft list ruleset").lower()
        assert "shop" not in engine.run("docker ps")
        assert "userns-remap is not supported" in engine.run("docker logs store-mesh-agent-1 2>&1")
        engine.until("! docker exec store-mesh-1 meshd check", "userns-remap is not supported")
