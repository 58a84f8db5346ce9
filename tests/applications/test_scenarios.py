"""An application reports the same without and with the label: ``make test-applications``."""

from __future__ import annotations

import pytest

from tests.applications.project import started_project
from tests.applications.scenarios import SCENARIOS
from tests.support.system.paths import DOCS


def reports_of(scenario, engine, *, with_mesh):
    with started_project(engine, scenario.name, with_mesh=with_mesh) as project:
        scenario.play(project)
        assert bool(engine.run("docker ps --quiet --filter label=meshd.dev/role=proxy")) == with_mesh
        return project.reports


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "scenario", [pytest.param(each, id=each.name, marks=() if each.in_ci else pytest.mark.long) for each in SCENARIOS]
)
def test_the_label_changes_no_report(engine, scenario):
    expected = reports_of(scenario, engine, with_mesh=False)
    assert reports_of(scenario, engine, with_mesh=True) == expected


def test_the_manual_lists_each_scenario():
    page = (DOCS / "traffic/applications.md").read_text(encoding="utf-8")
    assert [each.title for each in SCENARIOS if f"\n| {each.title} " not in page] == []
