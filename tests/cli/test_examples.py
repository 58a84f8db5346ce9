"""The commands in examples for schedulers: their flags exist, and Nomad reads the jobs where it is installed."""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer
import yaml

from meshd.cli.commands import build_application
from tests.support.features import needs_features
from tests.support.system.paths import EXAMPLES
from tests.support.system.programs import run_command

NOMAD = os.environ.get("MESHD_NOMAD") or shutil.which("nomad") or ""
JOBS = sorted((EXAMPLES / "nomad").glob("*.nomad.hcl"))


def of_nomad() -> Iterator[tuple[str, list[str]]]:
    """Each list of arguments that begins with a command of ours, as it stands in the job."""
    for job in JOBS:
        for found in re.findall(r"\[\s*(\"(?:control|run)\".*?),?\s*\]", job.read_text(), re.DOTALL):
            words = [each.strip().strip('"') for each in found.replace("\n", " ").split(",")]
            words = [word.replace("${var.registry}", "nomad") for word in words] + ["true"] * (words[-1] == "--")
            yield job.name, [re.sub(r"var\.\w+", "x", re.sub(r"\$\{NOMAD_\w+\}", "8080", word)) for word in words]


def of_compose() -> Iterator[tuple[str, list[str]]]:
    """Each command of ours in the examples, and in the file of the release."""
    page = (EXAMPLES / "compose/compose.mesh.yaml").read_text()
    release = (EXAMPLES.parent / "deploy/compose.yaml").read_text()
    existing = (EXAMPLES / "compose/compose.join.yaml").read_text()
    existing = existing.replace("sha256:HASH", f"sha256:{'0' * 64}")
    for text in ((EXAMPLES / "containers" / "compose.yaml").read_text(), page, existing, release):
        for name, service in yaml.safe_load(text)["services"].items():
            if re.match(r"meshd|\$\{MESHD_IMAGE", service.get("image", "")) and "command" in service:
                yield name, service["command"]


@needs_features("docker")
@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(("where", "arguments"), [*of_nomad(), *of_compose()])
def test_flags_exist(where: str, arguments: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    given = {"x": ".", "/tokens/root.pem": "root.pem"}
    for file in ("hello", "client", "shop", "ratings", "gateway", "root.pem"):
        (tmp_path / file).write_text("text")
    words = [given.get(each, each).replace("/tokens/", "") for each in arguments]
    root: Any = typer.main.get_command(build_application([arguments[0]]))
    command = root.commands[arguments[0]]
    # It parses, and judges each value; what the command would do is not done.
    assert command.make_context(arguments[0], words[1:]).params, where


def test_there_are_some() -> None:
    assert [name for name, _ in of_nomad()] == ["control.nomad.hcl", "hello.nomad.hcl"]
    assert [name for name, _ in of_compose()] == [
        *("control", "hello-sidecar", "client-sidecar"),
        *("mesh-control", "shop-sidecar", "ratings-sidecar", "shop-sidecar"),
        *("mesh", "mesh-agent"),
    ]


@pytest.mark.slow
@pytest.mark.skipif(not NOMAD, reason="needs nomad")
@pytest.mark.parametrize("job", JOBS, ids=lambda path: path.name)
def test_nomad_reads_the_jobs(job: Path) -> None:
    process = run_command([NOMAD, "job", "run", "-output", str(job)])
    assert process.returncode == 0, process.stderr
    read = json.loads(process.stdout)["Job"]
    assert read["ID"] in {"meshd-control", "hello"}
    for group in read["TaskGroups"]:
        (service,) = group["Services"]
        assert service["PortLabel"] in {
            port["Label"]
            for ports in group["Networks"]
            for port in (ports.get("DynamicPorts") or []) + (ports.get("ReservedPorts") or [])
        }
