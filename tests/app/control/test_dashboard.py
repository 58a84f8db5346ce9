"""Each panel of the Grafana dashboard has data in a real Prometheus that reads a real control plane."""

from __future__ import annotations

import json

import pytest

from tests.support.servers.prometheus import needs_prometheus, real_prometheus
from tests.support.system.http import ready_console
from tests.support.system.paths import ROOT
from tests.support.system.programs import ONLY_ADMIN, running_control, running_forked, until

pytestmark = [pytest.mark.slow, needs_prometheus]


def test_each_panel_has_data(tmp_path):
    panels = json.loads((ROOT / "deploy/chart/files/dashboard.json").read_text())["panels"]
    with running_control(tmp_path) as control, running_forked(tmp_path, "gateway", *ONLY_ADMIN) as gateway:
        gateway.wait_for("INFO ready")
        instance = ready_console(control).removeprefix("http://")
        (tmp_path / "targets.json").write_text(json.dumps([{"targets": [instance]}]))
        values = {}
        with real_prometheus(tmp_path / "prometheus", [tmp_path / "targets.json"]) as prometheus:
            for panel in panels:
                (target,) = panel["targets"]
                query = target["expr"].replace("$instance", instance).replace("$__rate_interval", "1m")
                first, *_ = until(lambda query=query: prometheus.ask(query), query)
                assert target["legendFormat"].strip("{}") in {"", *first["metric"]}
                values[panel["title"]] = float(first["value"][1])
    assert values["Control planes"] == values["Proxies"] == 1
    assert values["Root certificate expires in"] > 86400
    assert 2**24 < values["Memory"] < 2**30
