"""The measurements measure: what they conclude, and that they still run."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys

import pytest

from benchmarks.figures import Figure, Goal, Sample, medians, ratio, spreads, table
from benchmarks.load import _milliseconds
from tests.support.system.paths import ROOT
from tests.support.system.programs import PATIENCE


@pytest.mark.parametrize(
    ("goal", "value", "verdict"),
    [
        (Goal(0.9, 1.1), 1.1, "target"),
        (Goal(0.9, 1.1), 0.9, "floor"),
        (Goal(0.9, 1.1), 0.89, "SHORT"),
        (Goal(30, 20, least=True), 20, "target"),
        (Goal(30, 20, least=True), 30, "floor"),
        (Goal(30, 20, least=True), 31, "SHORT"),
        (Goal(target=0.5), 0.4, "reported"),
        (Goal(), 7, ""),
    ],
)
def test_a_value_is_held_against_its_goal(goal: Goal, value: float, verdict: str) -> None:
    figure = Figure("idle", value, "KiB", goal)
    assert figure.plain()["verdict"] == verdict
    assert figure.short == (verdict == "SHORT")
    assert figure.line().split("|")[-2].strip() == verdict


def test_ratios_are_taken_within_a_round() -> None:
    # The machine was half as fast in the second round, for both.
    samples = {
        "meshd": [Sample(100, 1, cpu=1), Sample(50, 1, cpu=1), Sample(90, 1, cpu=1)],
        "envoy": [Sample(200, 1, cpu=1), Sample(100, 1, cpu=1), Sample(100, 1, cpu=1)],
    }
    assert ratio(samples, "meshd", "envoy") == 0.5
    assert ratio(samples, "meshd", "nginx") is None
    assert table("work", samples).splitlines()[-2].split()[-2] == "0.50"


def test_of_several_starts_medians_are_shown() -> None:
    starts = [[Figure("a", value, "KiB"), Figure("b", -value, "ms")] for value in (3, 1, 2)]
    assert medians(starts) == [Figure("a", 2, "KiB", starts=(1, 2, 3)), Figure("b", -2, "ms", starts=(-3, -2, -1))]
    assert spreads(medians(starts)) == "a: 1.00 to 3.00\nb: -3.00 to -1.00"


def test_times_of_the_load_generators() -> None:
    assert [_milliseconds(text) for text in ("250us", "1.5ms", "2s", "1m")] == [0.25, 1.5, 2000, 60000]


@pytest.mark.long
def test_what_a_change_costs_runs() -> None:
    command = [sys.executable, "-m", "benchmarks.changes", "3"]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr
    sources = [line.split()[0] for line in done.stdout.splitlines()[1:]]
    assert sources == ["WorkloadEntries", "ServiceEntries", "OneFile", "Kubernetes", "Registrations", "Instances"]


@pytest.mark.long
@pytest.mark.parametrize("flags", ["", "--workers 2 --config store"])
def test_a_cold_start_and_a_renewal_are_measured(flags: str) -> None:
    arguments = ["3", "--only=certificates", "--changes=1", f"--flags={flags}"]
    command = [sys.executable, "-m", "benchmarks.resources", *arguments]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.splitlines()[1].split()[:2] == ["certificates", "3"]


@pytest.mark.long
def test_what_hosts_that_change_cost_runs() -> None:
    command = [sys.executable, "-m", "benchmarks.hosts", "20"]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr
    assert [float(cell) >= 0 for line in done.stdout.splitlines()[1:] for cell in line.split()[-2:]] == [True] * 10


@pytest.mark.slow
@pytest.mark.skipif(
    not all(shutil.which(name, path="/usr/sbin:/usr/bin") for name in ("wrk", "nginx", "taskset")),
    reason="needs wrk, nginx and taskset (Debian packages wrk, nginx-light, util-linux)",
)
def test_a_measurement_runs() -> None:
    command = [sys.executable, "-m", "benchmarks", "--only", "http1-16", "--rounds", "1", "--peers", "meshd", "--json"]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"http1-16": []}, "no Envoy, no ratio"
    assert "meshd" in done.stderr


@pytest.mark.long
@pytest.mark.parametrize("name", ["moderate-pair", "moderate-grpc", "moderate-tcp", "burst-distant", "burst-polls"])
def test_two_sidecars_are_measured(name: str) -> None:
    command = [sys.executable, "-m", "benchmarks", "--only", name, "--rounds", "1", "--peers", "meshd"]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr
    assert "\nmeshd " in done.stdout


@pytest.mark.long
def test_two_sidecars_in_one_process_are_measured() -> None:
    command = [
        sys.executable,
        "-m",
        "benchmarks",
        "--only=moderate-tcp",
        "--rounds=1",
        "--peers=meshd,shared",
        "--json",
    ]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr
    assert [figure["unit"] for figure in json.loads(done.stdout)["moderate-tcp"]] == ["times that of meshd"] * 4


@pytest.mark.long
def test_a_gateway_is_measured_beside_a_baseline() -> None:
    arguments = ["--only=moderate-gateway", "--rounds=1", "--peers=meshd,baseline", f"--baseline={ROOT}", "--json"]
    command = [sys.executable, "-m", "benchmarks", *arguments]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True, timeout=2 * PATIENCE)
    assert done.returncode == 0, done.stderr
    assert [figure["unit"] for figure in json.loads(done.stdout)["moderate-gateway"]] == ["of baseline's"] * 4


@pytest.mark.long
def test_what_policies_cost_is_measured() -> None:
    command = [sys.executable, "-m", "benchmarks", "--only", "policies", "--rounds", "1", "--json"]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True, timeout=PATIENCE)
    rules, checked, script = json.loads(done.stdout)["policies"]
    assert "verdict" in rules
    assert checked["value"] > 0
    assert script["value"] > 0


@pytest.mark.slow
def test_a_start_is_measured() -> None:
    command = [sys.executable, "-m", "benchmarks.startup", "--starts", "1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True, timeout=PATIENCE)
    assert done.stdout.startswith("first answer after ")
