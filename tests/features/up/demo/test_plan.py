"""The processes of the demo, and the file by which Prometheus finds its proxies."""

from __future__ import annotations

import json
from pathlib import Path

from meshd.features.up.demo.plan import PORTS_NEEDED, make_plan, prometheus_targets_json
from meshd.net.address import Address


def test_every_proxy_is_a_target() -> None:
    plan = make_plan(Path("d"), Address("127.0.0.1", 1), range(2, 2 + PORTS_NEEDED), is_tour=False)
    found = {each["labels"]["proxy"]: each for each in json.loads(prometheus_targets_json(plan))}
    assert found.keys() == plan.admins.keys()
    assert found["gateway"]["targets"] == [f"127.0.0.1:{plan.gateway_admin}"]
    assert found["gateway"]["labels"]["__metrics_path__"] == "/stats/prometheus"


def test_only_the_sidecar_that_the_tour_kills_has_its_own_process() -> None:
    for is_tour, expected in (False, {"sidecars": 7}), (True, {"sidecars": 6, "reviews-v2.sidecar": 1}):
        plan = make_plan(Path("d"), Address("127.0.0.1", 1), range(2, 2 + PORTS_NEEDED), is_tour=is_tour)
        members = [member for member in plan.members() if "sidecar" in member.name]
        assert {member.name: len(json.loads(member.command[-1])) for member in members} == expected
