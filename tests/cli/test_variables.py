"""Unknown variables get a warning, and no known one does."""

from __future__ import annotations

import re

import pytest
from typer.testing import CliRunner

from meshd.cli.commands import build_application, variables_of_named_commands
from meshd.cli.variables import warnings_for
from tests.support.system.paths import ROOT

LOG_OPERATORS = {"MESHD_FILTER", "MESHD_REASON"}


def warnings(*names):
    return list(warnings_for(names, set(variables_of_named_commands("MESHD_SIDECAR_")), variables_of_named_commands))


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("name", "nearest"),
    [
        ("MESHD_SIDECAR_INBOUD", "MESHD_SIDECAR_INBOUND"),
        ("MESHD_SIDCAR_INBOUND", "MESHD_SIDECAR_INBOUND"),
        ("meshd_sidecar_inbound", "MESHD_SIDECAR_INBOUND"),
        ("MESHD_LOG_LEVEL", "MESHD_SIDECAR_LOG_LEVEL"),
        ("MESHD_TOKEN_FILE", "MESHD_SIDECAR_TOKEN_FILE"),
        ("MESHD_GATEWAY_WORKER", "MESHD_GATEWAY_WORKERS"),
        ("MESHD_RUNTIME_DIRS", "MESHD_RUNTIME_DIR"),
    ],
)
def test_the_nearest_name(name, nearest):
    assert warnings(name) == [f"the variable {name} is unknown and has no effect; did you mean {nearest}?"]


def test_the_variables_of_a_service_of_kubernetes():
    endings = ("SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_HTTPS_API", "PORT", "PORT_80_TCP", "PORT_53_UDP_ADDR")
    assert warnings(*(f"{service}_{ending}" for service in ("MESHD", "MESHD_CONTROL") for ending in endings)) == []
    assert len(warnings("MESHD_CONTROL_PORT_80_TCP")) == 1


@pytest.mark.slow
def test_the_variables_of_the_manual_and_the_examples_are_known():
    files = [*ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/systemd/*"), *ROOT.glob("deploy/chart/**/*.yaml")]
    names = {name for path in files for name in re.findall(r"\bMESHD_[A-Z_]*[A-Z]\b", path.read_text("utf-8"))}
    assert len(names) > 300
    # Compose reads these, and not meshd.
    of_compose = set(re.findall(r"\$\{(MESHD_\w+)", (ROOT / "deploy/compose.yaml").read_text("utf-8")))
    assert warnings(*names - LOG_OPERATORS - of_compose) == []


@pytest.mark.slow
def test_the_variables_that_meshd_sets_are_known():
    """A command in a container of meshd, such as `docker exec SIDECAR meshd version`, inherits them."""
    texts = (path.read_text("utf-8") for path in ROOT.glob("meshd/**/*.py"))
    names = {name for text in texts for name in re.findall(r'"(MESHD_[A-Z_]*[A-Z])["=]', text)}
    assert len(names) > 20
    assert warnings(*names - LOG_OPERATORS) == []


@pytest.mark.slow
def test_a_command_warns_and_runs():
    result = CliRunner().invoke(build_application(["version"]), ["version"], env={"MESHD_VERSION_OUTPT": "json"})
    assert result.exit_code == 0
    assert "warning: the variable MESHD_VERSION_OUTPT is unknown" in result.stderr
