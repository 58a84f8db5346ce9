"""A real API server loses its data, as the store of one control plane and as the registry of another."""

from __future__ import annotations

import re
import shlex

import pytest

from tests.support.servers.kubernetes import SERVICES, kubernetes, needs_kubernetes
from tests.support.system.programs import finished_forked, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), needs_kubernetes]


@pytest.mark.state("identity of a cluster")
@pytest.mark.undisturbed(reason="it restarts the control plane itself")
@pytest.mark.parametrize("flag", ["--store", pytest.param("--registry", marks=pytest.mark.long)])
def test_a_new_cluster_is_not_an_empty_one(tmp_path, flag):
    def remembers_service():
        return any("Service/hello" in path.read_text() for path in tmp_path.glob("state/cluster-ids/*.json"))

    def advised_command():
        code, text = finished_forked(tmp_path, "check")
        return code and re.search(r"`meshd (accept-loss [^`]+)`", " ".join(text.split()))

    with kubernetes(tmp_path / "kubernetes") as cluster:
        cluster.create(SERVICES, "hello", spec={"ports": [{"name": "http", "port": 80}]})
        flags = (flag, f"kubernetes://{cluster.kubeconfig()}")
        with running_control(tmp_path, *flags) as control:
            until(remembers_service)
            cluster.process.kill()
            cluster.process.command.append("--etcd-prefix=/new")
            cluster.process.start()
            control.wait_for("a source failed")
        with running_control(tmp_path, *flags):
            command = until(advised_command)[1]
            assert remembers_service()
            code, text = finished_forked(tmp_path, *shlex.split(command))
            assert code == 0, text
            until(lambda: not remembers_service())
