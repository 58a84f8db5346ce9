"""``meshd analyze`` in a project, whose mesh does not run."""

import json

import pytest

from meshd.analysis.protections.changes import next_report
from meshd.config.documents.source import read_entries
from meshd.config.model.hosts import DOMAIN
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.loader import Loader
from meshd.control.registry.status import scope_of
from meshd.control.sources.sidecars.workloads import documents, drop_redeclared_services
from meshd.features.up.resources import default_entries, expected_workloads
from tests.support.builders.git import commit, needs_git
from tests.support.builders.repositories import run_analyze, write
from tests.support.builders.resources import app_policy, app_service, joined
from tests.support.findings import analyzed, sidecar

PROCFILE = "web: npm run dev\napi: ./api\nworker: ./worker\n"


def allow(callee, source):
    return app_policy("AuthorizationPolicy", callee, f"rules: [{{from: [{{source: {{{source}}}}}]}}]")


CASES = {
    "correct": (allow("api", "serviceAccounts: [worker, tests]"), []),
    "gateway": (allow("web", "principals: [cluster.local/ns/istio-system/sa/istio-ingressgateway]"), []),
    "other namespace": (allow("api", "serviceAccounts: [monitoring/prometheus]"), []),
    "misspelt caller": (allow("api", "serviceAccounts: [wroker]"), ["Error"]),
    "misspelt selector": (allow("apii", "serviceAccounts: [worker]"), ["Error"]),
    "unknown caller": (allow("api", "serviceAccounts: [backup]"), ["Warning"]),
    "local caller": (
        allow("api", "serviceAccounts: [tools]").replace(
            "metadata: {", 'metadata: {annotations: {meshd.dev/local: "true"}, '
        ),
        [],
    ),
    "unknown selector": (allow("search", "serviceAccounts: [worker]"), ["Warning"]),
}


def levels(*arguments):
    code, output = run_analyze(*arguments, "-o", "json")
    found = [each["level"] for each in json.loads(output)]
    assert code == ("Error" in found)
    return found


@pytest.mark.parametrize("case", CASES)
def test_the_files_know_the_lines(tmp_path, case):
    text, expected = CASES[case]
    write(tmp_path, {"Procfile": PROCFILE, "mesh/a.yaml": text})
    assert levels(tmp_path / "mesh") == expected


@pytest.mark.parametrize("case", CASES)
def test_the_running_mesh_agrees_also_after_a_line_has_exited(case):
    text, expected = CASES[case]
    entries = (*default_entries(["web", "api", "worker"], 15080), *read_entries(Loader(), text, "a.yaml"))
    running = list(expected_workloads(["web", "api"]))
    written = tuple(entry.document for entry in entries)
    resources = drop_redeclared_services((*written, *documents(running)))
    report = next_report(None, resources, Mesh.of(resources), tuple(scope_of(each, DOMAIN) for each in running))
    assert [each.level.value for each in report.findings] == expected


def test_without_a_path_it_reads_the_store(tmp_path, monkeypatch):
    write(tmp_path, {"Procfile": PROCFILE, "mesh/a.yaml": CASES["misspelt caller"][0], "src/main.js": ""})
    monkeypatch.chdir(tmp_path / "src")
    monkeypatch.delenv("MESHD_RUNTIME_DIR", raising=False)
    code, output = run_analyze()
    assert (code, "did you mean worker?" in output, "for the processes of ../Procfile" in output) == (1, True, True)


def test_other_files_of_the_repository_are_not_those_of_the_project(tmp_path):
    text = CASES["misspelt caller"][0]
    write(tmp_path, {"Procfile": PROCFILE, "mesh/a.yaml": text, "deploy/a.yaml": text})
    assert levels(tmp_path / "deploy") == levels(tmp_path / "mesh", "--namespace", "shop") == []


def test_stores_with_their_own_services_get_no_advice_about_capture():
    stores = joined(*(app_service(name, "{name: tcp, port: 80}") for name in ("cache", "queue")))
    entries, members = read_entries(Loader(), stores, "a.yaml"), [sidecar("cache", 80), sidecar("queue", 80)]
    assert "MD0145" in [each.code for each in analyzed(entries, members)[1]]
    assert "MD0145" not in [each.code for each in analyzed((*default_entries([], 15080), *entries), members)[1]]


@pytest.mark.slow
@needs_git
def test_a_comparison_reads_the_earlier_procfile(tmp_path):
    commit(tmp_path, {"Procfile": PROCFILE, "mesh/a.yaml": allow("api", "serviceAccounts: [worker, wbe]")})
    assert levels(tmp_path / "mesh", "--against", "HEAD") == []
    write(tmp_path, {"Procfile": PROCFILE.replace("worker:", "workers:")})
    assert "Error" in levels(tmp_path / "mesh", "--against", "HEAD")
