"""The scripts of CI with stages that only print, and their agreement with the GitHub workflow and the manual."""

import re
import shutil

import pytest
import yaml

from tests.support.system.paths import ROOT
from tests.support.system.programs import needs_linux, run_command

pytestmark = needs_linux

STAGES = """
PHASES=("release | fast" "node | slow")
LAST_STAGE=skips NEED_RELEASE=node REPORTS=$PWD/reports
has_release() { [ -e built ]; }
for name in install release fast node slow skips; do
    eval "stage_$name() { echo $name has started; [ $name != \\"\\$FAILING\\" ]; echo $name has ended; }"
done
"""
RESUMING_STAGES = """
stage_node() { touch edited; }
stage_slow() {
    echo slow has started
    flag=$(resume_flag)
    echo test >>"${flag#*=}"
    cp "${flag#*=}" reports/seen
    if [ "$FAILING" = interrupt ]; then kill $$ && sleep 60; fi
    [ "$FAILING" != slow ]
}
"""


def run_ci(directory, *stages, failing="", functions=""):
    shutil.copytree(ROOT / ".ci", directory / ".ci")
    (directory / ".ci/stages.sh").write_text(STAGES + functions)
    done = run_command(["env", f"FAILING={failing}", "bash", directory / ".ci/run", *stages])
    return done, dict(re.findall(r"^(\w+) +(passed|FAILED|omitted) +\d+:\d\d$", done.stdout, re.MULTILINE))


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


def test_each_stage_has_a_lane_a_job_and_a_row_in_the_manual():
    script = (ROOT / ".ci/stages.sh").read_text()
    stages = set(re.findall(r"^stage_(\w+)\(", script, re.MULTILINE))
    phases = re.search(r"PHASES=\((.*?)\n\)", script, re.DOTALL)[1]
    assert set(re.findall(r"\w+", re.sub(r"#.*", "", phases))) == stages - {"install", "skips"}
    jobs = yaml.safe_load((ROOT / ".github/workflows/ci.yaml").read_text())["jobs"]
    assert set(jobs["stage"]["strategy"]["matrix"]["stage"]) == stages - {"install", "release", "image", "skips"}
    assert jobs["skips"]["steps"][-1]["run"] == ".ci/run skips"
    assert "skips" in jobs["release"]["needs"]
    assert set(re.findall(r"^\| `(\w+)` \|", (ROOT / "docs/develop/ci.md").read_text(), re.MULTILINE)) == stages


def test_each_check_before_a_release_has_a_job_and_a_row_in_the_manual():
    script = (ROOT / ".ci/long-stages.sh").read_text()
    stages = re.findall(r"^stage_(\w+)\(", script, re.MULTILINE)
    assert f"CHECKS=({' '.join(stages)})" in script
    jobs = yaml.safe_load((ROOT / ".github/workflows/ci.yaml").read_text())["jobs"]
    assert {*jobs["night"]["strategy"]["matrix"]["stage"], "tutorials"} == set(stages)
    assert "night" in jobs["release"]["needs"]
    assert re.findall(r"^\| `(\w+)` \|", (ROOT / "docs/develop/release.md").read_text(), re.MULTILINE) == stages


@pytest.mark.slow
def test_the_checks_before_a_release_resume_and_name_their_commits(tmp_path):
    def commit():
        git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.com"]
        run_command([*git, "add", "."])
        run_command([*git, "commit", "--allow-empty", "--message=test"])
        return run_command([*git, "rev-parse", "HEAD"]).stdout[:12]

    def check(*arguments, failing=""):
        """The exit code, the stages that ran, and the commit of each stage."""
        done = run_command(["env", f"FAILING={failing}", "bash", tmp_path / ".ci/before-release", *arguments])
        started = re.findall(r"(fast|slow) has started", done.stdout)
        return done.returncode, started, done.stdout.partition("passed at")[2].split()[1::2]

    def has_resumed():
        return (tmp_path / "reports/seen").read_text() != "test\n"

    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / ".ci/stages.sh").write_text(STAGES + RESUMING_STAGES)
    (tmp_path / ".ci/long-stages.sh").write_text("CHECKS=(fast slow) PHASES=(fast node slow) LAST_STAGE=")
    (tmp_path / ".gitignore").write_text("reports")
    run_command(["git", "init", tmp_path])
    first = commit()
    assert check(failing="slow") == (1, ["fast", "slow"], [first, "-"])
    assert check() == (0, ["slow"], [first, first])
    assert has_resumed()
    assert check() == check("--status") == (0, [], [first, first])
    check("slow", failing="slow")
    assert not has_resumed()
    second = commit()
    assert check("slow") == (0, ["slow"], [first, second])
    assert not has_resumed()
    assert check("--status") == (1, [], [first, second])
    check("slow", failing="slow")
    third = commit()
    assert check("--keep") == (0, ["fast", "slow"], [third, f"{second}..{third}"])
    assert has_resumed()
    assert check("--status")[0] == 1
    assert check("node", "slow") == (1, ["slow"], [third, "-"]), "the checkout has changed during the run"
    assert check() == (2, [], [])
    assert check("--help")[:2] == (0, [])
    (tmp_path / "edited").unlink()
    check("slow", failing="interrupt")
    check("slow")
    assert has_resumed()
    check("node", "slow", failing="interrupt")
    (tmp_path / "edited").unlink()
    check("slow")
    assert not has_resumed(), "the checkout had changed before the interruption"
