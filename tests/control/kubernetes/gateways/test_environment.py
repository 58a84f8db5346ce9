"""The gateways of the chart get the root's hash and the mesh's settings from their ConfigMaps."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.kubernetes.gateways.environment import GatewayEnvironments, gateway_variables
from meshd.control.kubernetes.injection.pod import Sidecar
from tests.support.fakes.objects import FakeCluster

SIDECAR = Sidecar("meshd:1", "https://control:15012", "sha256:first")
CONFIG_MAP = "api/v1/namespaces/mesh/configmaps/meshd-gateway"


@pytest.fixture
def cluster():
    cluster = FakeCluster()
    cluster.put(CONFIG_MAP, labels={"app": "meshd-gateway", "meshd.dev/proxy": "gateway"})
    return cluster


def test_the_settings_of_the_mesh_become_variables():
    concurrency = (("mesh", {"app": "edge"}, 4),)
    sidecar = attrs.evolve(SIDECAR, metadata={"PRICE": "$(5)$$"}, drain_grace=20.0, concurrency=concurrency)
    expected = {"PRICE": "$(5)$$", "DRAIN_GRACE": "20s", "MESHD_GATEWAY_WORKERS": "auto"}
    assert gateway_variables(sidecar, "mesh", {"app": "edge"}).items() >= expected.items()
    assert "MESHD_GATEWAY_WORKERS" not in gateway_variables(sidecar, "mesh", {"app": "other"})


async def test_a_config_map_is_written_only_after_a_change(cluster):
    rotated = attrs.evolve(SIDECAR, ca_hash="sha256:second")
    environments = GatewayEnvironments(cluster, "mesh", iter([None, SIDECAR, SIDECAR, rotated]).__next__)
    for writes in (0, 1, 1, 2):
        await environments.refresh()
        assert cluster.served.count(f"PUT {CONFIG_MAP}") == writes
    assert cluster.objects[CONFIG_MAP]["data"]["MESHD_GATEWAY_CA_HASH"] == "sha256:second"


@pytest.mark.parametrize(
    ("errors", "is_required", "warnings"),
    [({"PUT": 409}, True, 0), ({"PUT": 403}, False, 1), ({"GET": 403}, True, 1), ({"GET": 403}, False, 0)],
)
async def test_a_lasting_error_is_reported_once(cluster, errors, is_required, warnings, caplog):
    cluster.on_request = lambda method, *_: errors.get(method)
    environments = GatewayEnvironments(cluster, "mesh", lambda: SIDECAR, is_required)
    await environments.refresh()
    await environments.refresh()
    assert len(caplog.records) == warnings
