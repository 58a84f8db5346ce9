"""``analyze``, ``test`` and ``convert``."""

import shutil

import pytest

from tests.support.builders.configurations import MIXER_SERVICES, mixer_denial
from tests.support.builders.git import RENAMED, SHOP, commit
from tests.support.builders.repositories import CHART, ROUTE, SERVICE, write
from tests.support.builders.resources import resource


def valid_files(trial):
    trial.judge("analyze", write(trial.home / "files", SHOP), says="in 3 documents of 3 files")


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


def mesh_test(trial, status, says, resources=""):
    case = f"{{name: a, from: page, call: GET http://page/, expect: {{status: {status}}}}}"
    test = f"apiVersion: meshd.dev/v1\nkind: MeshTest\nservices: {{page: {{}}}}\ncases: [{case}]\n"
    trial.judge("test", trial.write("cases/a.yaml", f"{test}---\n{resources}"), says=says)


def expected_status(trial):
    mesh_test(trial, 200, "1 passed")


def other_status(trial):
    mesh_test(trial, 404, "expected 404")


def list_from_the_internet(trial):
    mesh_test(trial, 200, "outside the simulation", resource("AccessList", "a", "{url: 'https://lists.test/a'}"))


def exact_conversion(trial):
    text = "---\n".join((mixer_denial('request.method == "POST"'), MIXER_SERVICES))
    trial.judge("convert", trial.write("old.yaml", text), says="AuthorizationPolicy")


def policy_that_stays(trial):
    trial.judge("convert", trial.write("old.yaml", mixer_denial('source.labels["a"] == "b"')), says="stays rule")


SCENARIOS = {
    ("analyze", "yes"): valid_files,
    ("analyze", "no"): route_to_an_absent_port,
    ("analyze", "unknown"): skipped_chart,
    ("analyze --against", "yes"): harmless_change_beside_a_chart,
    ("analyze --against", "no"): renamed_service,
    ("analyze --against", "unknown"): changed_chart_without_render,
    ("test", "yes"): expected_status,
    ("test", "no"): other_status,
    ("test", "unknown"): list_from_the_internet,
    ("convert", "yes"): exact_conversion,
    ("convert", "no"): policy_that_stays,
}
