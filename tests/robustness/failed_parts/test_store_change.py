"""A control plane whose ``--store`` changes from a directory to a cluster."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from tests.robustness.failed_parts.mesh import Control, open_failing_mesh, write_kubeconfig
from tests.support.builders.resources import resource
from tests.support.fakes.kubernetes import PATHS, SPECS, ApiServer, make_source


@pytest.mark.parametrize("is_copied", [True, False])
async def test_a_cluster_must_have_the_policies_of_the_directory(tmp_path, autojump_clock, is_copied):
    async with open_failing_mesh(tmp_path) as mesh:
        cluster = ApiServer(mesh.machines.network, mesh.nursery)
        mesh.server("cluster", 6443, cluster.behave, tls=True)
        cluster.put("AuthorizationPolicy", "copied")
        (directory := tmp_path / "store").mkdir()
        policies = "".join(resource("AuthorizationPolicy", name, {}) for name in ("copied", "door"))
        (directory / "mesh.yaml").write_text(policies + resource("Service", "web", {"ports": [{"port": 80}]}))
        control = await mesh.control("a", store=directory)
        await trio.sleep(5)
        await control.stop()

        control = Control(mesh, "a", control.ip, store=Path(f"kubernetes://{write_kubeconfig(mesh, 'cluster')}"))
        control.start()
        await trio.sleep(10)
        problems = str(await control.check())
        assert "lacks policies of the previous store (kubernetes://default/AuthorizationPolicy/door)" in problems
        assert "meshd accept-loss kubernetes" in problems
        if is_copied:
            cluster.put("AuthorizationPolicy", "door")
        else:
            await control.components.pipeline.supervisor.accept_loss("kubernetes")
        await control.ready()
        await trio.sleep(5)
        await control.stop()

        # From now on, a missing policy is a deleted one.
        cluster.delete("AuthorizationPolicy", "copied")
        control.start()
        await control.ready()


async def test_a_kind_whose_address_has_its_group_is_found(nursery, autojump_clock, monkeypatch):
    monkeypatch.setitem(PATHS, "Gateway", "apis/gateway.networking.k8s.io/v1/gateways")
    monkeypatch.setitem(SPECS, "Gateway", {"spec": {}})
    cluster = await make_source(
        nursery, previous_policies=("kubernetes://default/Gateway.gateway.networking.k8s.io/a",)
    )
    cluster.server.put("Gateway", "a")
    await cluster.start()
    assert cluster.sets
