"""The scripts of CI with stages that only print, and their agreement with the GitHub workflow and the manual."""

import re
import shutil

import pytest
import yaml

from tests.support.system.paths import ROOT
from tests.support.system.programs import needs_linux, run_command

pytestmark = needs_linux

JOBS = yaml.safe_load((ROOT / ".github/workflows/ci.yaml").read_text())["jobs"]
STAGES = """
PHASES=("release | fast" "node | slow")
LAST_STAGE=skips NEED_RELEASE=node REPORTS=$PWD/reports
has_release() { [ -e built ]; }
for name in install release fast node slow skips; do
    eval "stage_$name() { echo $name has started; [ $name != \\"\\$FAILING\\" ]; echo $name has ended; }"
done
"""


def run_ci(directory, *stages, failing="", functions=""):
    shutil.copytree(ROOT / ".ci", directory / ".ci")
    (directory / ".ci/stages.sh").write_text(STAGES + functions)
    done = run_command(["env", f"FAILING={failing}", "bash", directory / ".ci/run", *stages])
    return done, results_of(done)


def results_of(done):
    return dict(re.findall(r"^(\w+) +(passed|FAILED|omitted) +\d+:\d\d$", done.stdout, re.MULTILINE))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failing", "omitted"),
    [("", ""), ("fast", ""), ("skips", ""), ("release", "node"), ("install", "release node fast slow skips")],
)
def test_a_failure_omits_only_the_stages_that_need_its_result(tmp_path, failing, omitted):
    done, results = run_ci(tmp_path, failing=failing)
    assert list(results) == ["install", "release", "fast", "node", "slow", "skips"]
    for stage, result in results.items():
        assert result == ("FAILED" if stage == failing else "omitted" if stage in omitted.split() else "passed")
        assert (f"{stage} has started" in done.stdout) is (result != "omitted")
        assert (f"{stage} has ended" in done.stdout) is (result == "passed")
    assert done.returncode == bool(failing)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stages", "file", "expected"),
    [
        ("slow fast", "other", "install fast slow"),
        ("node", "other", "install release node"),
        ("node", "built", "install node"),
        ("skips", "other", "skips"),
    ],
)
def test_named_stages_run_with_what_they_need(tmp_path, stages, file, expected):
    (tmp_path / file).touch()
    done, results = run_ci(tmp_path, *stages.split())
    assert (done.returncode, results) == (0, dict.fromkeys(expected.split(), "passed"))


def test_lanes_run_side_by_side_and_phases_in_turn(tmp_path):
    functions = """
        stage_install() { mkfifo pipe; }
        stage_release() { timeout 60 cat pipe; sleep 0.1; touch built; }
        stage_fast() { timeout 60 tee pipe; }
        stage_slow() { has_release; }
    """
    done, _ = run_ci(tmp_path, functions=functions)
    assert done.returncode == 0, done.stdout


def test_an_unknown_stage_is_refused(tmp_path):
    done, results = run_ci(tmp_path, "fast", "solw")
    assert (done.returncode, results) == (2, {})
    assert "there is no stage solw; use some of: install release" in done.stderr


@pytest.mark.parametrize(("stage", "status"), [("fast", 2), ("node", 2), ("slow", 0)])
def test_a_stage_that_tests_the_commit_refuses_other_changes(tmp_path, stage, status):
    run_command(["git", "init", tmp_path])
    (tmp_path / "built").touch()
    done, _ = run_ci(tmp_path, stage)
    assert (done.returncode, "tests only the last commit" in done.stderr) == (status, bool(status))


def stages_of(script):
    return set(re.findall(r"^stage_(\w+)\(", script, re.MULTILINE))


def stages_in_lanes(script):
    phases = re.search(r"PHASES=\((.*?)\n\)", script, re.DOTALL)[1]
    return set(re.findall(r"\w+", re.sub(r"#.*", "", phases)))


def stages_in_table(page):
    table = (ROOT / "docs/develop" / page).read_text().partition("\n| stage |")[2].partition("\n\n")[0]
    return set(re.findall(r"^\| `(\w+)` \|", table, re.MULTILINE))


def test_each_stage_has_a_lane_a_job_and_a_row_in_the_manual():
    script = (ROOT / ".ci/stages.sh").read_text()
    stages = stages_of(script)
    assert stages_in_lanes(script) == stages - {"install", "skips"}
    assert set(JOBS["stage"]["strategy"]["matrix"]["stage"]) == stages - {"install", "release", "skips"}
    assert JOBS["skips"]["steps"][-1]["run"] == ".ci/run skips"
    assert "skips" in JOBS["release"]["needs"]
    assert stages_in_table("ci.md") == stages


def test_each_check_before_a_release_has_a_lane_a_job_and_a_row_in_the_manual():
    script = (ROOT / ".ci/before-release").read_text()
    stages = stages_of(script)
    assert stages_in_lanes(script) == stages | {"release"}
    assert set(JOBS["night"]["strategy"]["matrix"]["stage"]) == stages
    assert "night" in JOBS["release"]["needs"]
    assert stages_in_table("release.md") == stages


def test_the_checks_before_a_release_run_the_named_stages(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / ".ci/stages.sh").write_text(STAGES + 'lower_priority() { :; }; make() { echo "$1"; return 3; }')
    done = run_command(["env", "FAILING=", "bash", tmp_path / ".ci/before-release", "internals"])
    assert (done.returncode, results_of(done)) == (1, {"install": "passed", "internals": "FAILED"})
    assert "test-no-internals" in done.stdout
