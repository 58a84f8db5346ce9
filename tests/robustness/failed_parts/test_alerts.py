"""The alert rules fire for the metrics of a mesh with failed parts, and not for a healthy one: with the real promtool."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
import trio
import yaml

from meshd.protocol.messages.health import Check
from tests.robustness.failed_parts.mesh import DEADLINE, open_failing_mesh, part_of, start_etcd
from tests.support.system.programs import run_command

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool")]

ROOT = Path(__file__).parents[3]
RULES = ROOT / "meshd/cli/prometheus/alerts.yaml"
ALERTS = [rule["alert"] for rule in yaml.safe_load(RULES.read_text())["groups"][0]["rules"]]


def expect_alerts(directory: Path, cases: list[tuple[list[str], set[str]]]) -> None:
    """Each case has lines of a metrics page, which stay the same for ten minutes, and the alerts that then fire.

    The value ``0+N`` grows by N a minute.
    """
    tests = []
    for lines, alerts in cases:
        samples = (line.rpartition(" ") for line in lines if not line.startswith("#"))
        query = {
            "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": "10m",
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts],
        }
        series = [
            {"series": name, "values": f"{value}x10" if value.startswith("0+") else f"{value}+0x10"}
            for name, _, value in samples
        ]
        tests.append({"interval": "1m", "input_series": series, "promql_expr_test": [query]})
    file = directory / "test.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": tests}))
    result = run_command(["promtool", "test", "rules", str(file)])
    assert result.returncode == 0, result.stdout + result.stderr


async def read_page(control) -> list[str]:
    await control.components.check_metrics.update()
    return b"".join(control.components.registry.render()).decode().splitlines()


async def test_the_alerts_of_a_mesh(tmp_path, monkeypatch, autojump_clock) -> None:
    async with open_failing_mesh(tmp_path) as mesh:
        _, members, settings = start_etcd(mesh, monkeypatch)
        first, second = [await mesh.control(name, **settings) for name in "ab"]
        await mesh.sidecar("web")
        await trio.sleep(7)
        healthy = await read_page(first)
        async with mesh.fail("dead", part_of(second), members[1]):
            await trio.sleep(DEADLINE)
            broken = await read_page(first)
    cases = [(healthy, set()), (broken, {"ControlPlaneLost", "EtcdMemberDown"}), ([], {"ControlPlaneDown"})]
    root = [line for line in healthy if line.startswith("citadel_server_root")]
    own_alerts = {Check.CONTROL_PLANES: "ControlPlaneLost", Check.ROOTS: "ProxiesTrustAnotherRoot"}
    for check in set(Check) - {Check.ETCD_MEMBERS, Check.REQUESTS}:
        for state, alert in ((1, "CheckWarning"), (2, "CheckError")):
            cases.append(
                ([*root, f'meshd_control_check_state{{check="{check}"}} {state}'], {own_alerts.get(check, alert)})
            )
    proxy = '{job="any",instance="10.0.0.5:15090"}'
    cases += [
        ([*root, 'istio_requests_total{reporter="destination",response_code="500"} 0+9'], {"ManyErrors"}),
        ([*root, 'istio_requests_total{response_code="200",grpc_response_status="13"} 0+9'], {"ManyErrors"}),
        ([*root, 'istio_requests_total{response_code="200",grpc_response_status="5"} 0+9'], set()),
        ([*root, 'up{job="meshd",relayed="true"} 0'], {"ProxyDown"}),
        (['up{job="meshd",relayed="true"} 0'], {"ControlPlaneDown"}),
        ([*root, f"up{proxy} 0", f"meshd_build_info{proxy} 1"], {"ProxyDown"}),
        ([*root, 'up{job="meshd",instance="never"} 0'], {"ProxyDown"}),
        ([*root, f"up{proxy} 0"], set()),
        ([*root, 'meshd_control_service_gone{destination_service="web"} 1'], {"ServiceGone"}),
        ([*root, 'meshd_dependency_down{dependency="redis"} 2'], {"DependencyDown"}),
        ([*root, 'meshd_rollout_phase_timestamp_seconds{phase="failed",cause="errors"} 500'], {"RolloutFailed"}),
        ([*root, 'meshd_rollout_deploy_failure_timestamp_seconds{service="web"} 500'], {"RolloutFailed"}),
        ([*root, 'meshd_rollout_phase_timestamp_seconds{phase="failed",cause="operator"} 500'], set()),
        ([*root, 'meshd_rollout_phase_timestamp_seconds{phase="promoted",cause="passed"} 500'], set()),
    ]
    expect_alerts(tmp_path, cases)


def test_the_manual_has_each_alert_and_each_check() -> None:
    alerts, metrics = (
        (ROOT / "docs" / page).read_text() for page in ("observe/metrics-and-alerts.md", "reference/metrics.md")
    )
    assert [name for name in ALERTS if f"`{name}`" not in alerts] == []
    assert [check for check in Check if f"`{check}`" not in metrics] == []
