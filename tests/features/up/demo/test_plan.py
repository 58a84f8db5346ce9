"""Prometheus finds every proxy of the demo by one file."""

from __future__ import annotations

import json
from pathlib import Path

from meshd.features.up.demo.plan import PORTS_NEEDED, make_plan, prometheus_targets_json
from meshd.net.address import Address


def test_every_proxy_is_a_target() -> None:
    plan = make_plan(Path("d"), Address("127.0.0.1", 1), range(2, 2 + PORTS_NEEDED), certificate_ttl="1h")
    found = {each["labels"]["proxy"]: each for each in json.loads(prometheus_targets_json(plan))}
    assert found.keys() == plan.admins.keys()
    assert found["gateway"]["targets"] == [f"127.0.0.1:{plan.gateway_admin}"]
    assert found["gateway"]["labels"]["__metrics_path__"] == "/stats/prometheus"
