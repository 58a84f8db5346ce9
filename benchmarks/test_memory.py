"""A gateway in a real memory cgroup survives each kind of overload, and serves again."""

from __future__ import annotations

import math

import pytest
import yaml

from benchmarks.memory import WAVES, count_lost_streams, make_cgroup, open_gateway, run_wave
from meshd.units import MIB
from tests.support.system.paths import ROOT
from tests.support.system.programs import PATIENCE

pytestmark = pytest.mark.long


def chart_limit() -> int:
    text = yaml.safe_load((ROOT / "deploy/chart/values.yaml").read_text())["sidecar"]["resources"]["limits"]["memory"]
    return int(text[:-2]) * {"Mi": MIB, "Gi": 1024 * MIB}[text[-2:]]


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("source", ["manual", "sockets", "chart"])
def test_a_gateway_survives_and_recovers(source: str) -> None:
    # With 192 MiB, the kernel's memory for sockets is a large part.
    limit = {"manual": 64 * MIB, "sockets": 192 * MIB, "chart": chart_limit()}[source]
    try:
        make_cgroup(limit).rmdir()
    except OSError as error:
        pytest.skip(f"needs root and a writable memory cgroup: {error}")
    with open_gateway(limit) as gateway:
        for name in WAVES:
            during, after = run_wave(name, gateway, PATIENCE)
            assert gateway.count_oom_kills() == 0, name
            assert during < math.inf, f"{name}: the other host is not served"
            assert after < math.inf, f"{name}: the overload does not end"
        assert any(count_lost_streams(gateway) == 0 for _ in range(3)), "the budget does not return"
        # With the chart's memory, the limit of connections can be reached first.
        overload = "the proxy refuses requests" if source == "chart" else "not enough memory"
        assert overload in gateway.log.read_text(), "the waves are too small"
