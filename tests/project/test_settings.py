"""Each flag of a proxy or the control plane that a guide advises has a form for systemd, Compose and Kubernetes."""

import re

import pytest
import yaml

from meshd.cli.commands import variables_of_named_commands
from meshd.features.docker.capture.containers import KNOWN_LABELS
from meshd.protocol.snapshot.variables import is_live
from tests.support.features import needs_features
from tests.support.system.paths import ROOT

pytestmark = [pytest.mark.slow, needs_features("docker")]

PAGE = ROOT / "docs/operate/settings.md"
COMPOSE = (ROOT / "deploy/compose.yaml").read_text("utf-8")
TABLES = {"sidecar": "proxies", "gateway": "proxies", "control": "the control plane"}
STARTED_BY = {
    "sidecar": ("meshd/control/kubernetes/injection/pod.py", r'"(--[a-z-]+)"'),
    "gateway": ("deploy/chart/templates/_gateway.tpl", r'- (?:{{ printf ")?(--[a-z-]+)'),
    "control": ("deploy/chart/templates/control.yaml", r'- (?:{{ printf ")?(--[a-z-]+)'),
}
SAME_VARIABLE = "the variable"


def advised(command):
    """The variable of each such flag."""
    pages = (each for each in ROOT.glob("docs/*/*.md") if each.parent.name not in {"reference", "develop"})
    words = set(re.findall(r"--[a-z][a-z0-9-]*", " ".join(each.read_text("utf-8") for each in pages if each != PAGE)))
    prefix = f"MESHD_{command.upper()}_"
    names = (name for name in variables_of_named_commands(prefix) if name.startswith(prefix))
    flags = {"--" + name.removeprefix(prefix).lower().replace("_", "-"): name for name in names}
    return {flag: name for flag, name in flags.items() if flag in words}


def other_forms(command):
    """The cells for Compose and Kubernetes, by flag."""
    table = PAGE.read_text("utf-8").partition(f"| flags of {TABLES[command]} |")[2].partition("\n\n")[0]
    rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines()[2:])
    return {flag: (compose, pod) for flags, compose, pod in rows for flag in re.findall(r"`(--[\w-]+)`", flags)}


def is_read_from_env_file(variable):
    environment = yaml.safe_load(COMPOSE)["services"]["mesh"]["environment"]
    return variable in environment and (environment[variable] is None or f"${{{variable}:-" in environment[variable])


@pytest.mark.parametrize("command", TABLES)
def test_each_advised_flag_has_a_form_on_each_platform(command):
    flags, forms = advised(command), other_forms(command)
    assert len(flags) > 20
    (unit,) = ROOT.glob(f"examples/systemd/meshd-{command}*.service")
    assert "EnvironmentFile=" in unit.read_text("utf-8")
    path, pattern = STARTED_BY[command]
    fixed_in_pods = set(re.findall(pattern, (ROOT / path).read_text("utf-8")))
    assert "--state" in fixed_in_pods
    missing = []
    for flag, variable in flags.items():
        if is_live(variable) or (command == "gateway" and flag.startswith("--acme")):
            continue
        compose, pod = forms.get(flag, (SAME_VARIABLE, SAME_VARIABLE))
        if compose.startswith(SAME_VARIABLE) and not is_read_from_env_file(variable):
            missing.append(f"{flag} in Compose")
        # Injection passes --workers only if the pod's annotation asks for it.
        if pod.startswith(SAME_VARIABLE) and flag in fixed_in_pods - {"--workers"}:
            missing.append(f"{flag} in Kubernetes")
    assert missing == []


@pytest.mark.parametrize("command", ["gateway", "control"])
def test_the_other_forms_exist(command):
    values = yaml.safe_load((ROOT / "deploy/chart/values.yaml").read_text("utf-8"))
    for flag, (compose, pod) in other_forms(command).items():
        assert set(re.findall(r"`(meshd\.dev/[\w-]+)`", compose)) <= KNOWN_LABELS, flag
        assert all(f"${{{name}:" in COMPOSE for name in re.findall(r"`(MESHD_\w+)`", compose)), flag
        for group, name in re.findall(r"`(?:(control|gateway)\.)?([a-z][a-zA-Z]*)`", pod):
            assert name in (values[group] if group else values), flag
