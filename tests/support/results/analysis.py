"""``analyze``, ``test`` and ``convert``."""

import shutil

import pytest

from tests.support.builders.git import RENAMED, SHOP, commit
from tests.support.builders.repositories import CHART, ROUTE, SERVICE, write


def valid_files(trial):
    trial.judge("analyze", write(trial.home / "files", SHOP), says="No problems")


def route_to_an_absent_port(trial):
    route = ROUTE.replace("{host: shop}", "{host: shop, port: {number: 81}}")
    trial.judge("analyze", write(trial.home / "files", {**SHOP, "mesh/route.yaml": route}), says="IST0101")


def skipped_chart(trial):
    trial.judge("analyze", write(trial.home / "files", {**SHOP, **CHART}), says="chart is not analyzed; add --render")


def compare(trial, change, says):
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    files = {**SHOP, "other/Chart.yaml": CHART["chart/Chart.yaml"], "other/templates/a.yaml": SERVICE}
    root = write(commit(trial.home / "repository", files), change)
    trial.judge("analyze", "--against", "HEAD", root, says=says)


def harmless_change_beside_a_chart(trial):
    compare(trial, {"mesh/service.yaml": f"{SERVICE}# A comment.\n"}, "Compared with HEAD|Already in HEAD")


def renamed_service(trial):
    compare(trial, {"mesh/service.yaml": RENAMED, "other/templates/a.yaml": RENAMED}, "existed in HEAD")


def changed_chart_without_render(trial):
    compare(trial, {"other/templates/a.yaml": RENAMED}, "other is not analyzed; add --render")


SCENARIOS = {
    ("analyze", "yes"): valid_files,
    ("analyze", "no"): route_to_an_absent_port,
    ("analyze", "unknown"): skipped_chart,
    ("analyze --against", "yes"): harmless_change_beside_a_chart,
    ("analyze --against", "no"): renamed_service,
    ("analyze --against", "unknown"): changed_chart_without_render,
}
