"""Messages name kubectl or Helm only where the user has a Kubernetes cluster, or files for one."""

from __future__ import annotations

import ast
import re

import pytest

from meshd.cli.commands import COMMANDS
from meshd.cli.istioctl import HINTS, translate
from meshd.control.ca.new_root import ExistingMesh, check_new_ca
from meshd.errors import ConfigError, StartError
from tests.support.system.paths import ROOT

TOOLS = re.compile(r"\bkubectl\b(?!\.)|\bHelm\b|`helm |\bchart's\b")
ONLY_WITH_KUBERNETES = {
    "/kubernetes/": "the code for a cluster",
    "analysis/comparison/unread.py": "the dependencies of a chart in the user's files",
    "analysis/repository/": "charts and kustomizations in the user's files",
    "app/control/backup/restore.py": "a restore into a cluster",
    "capture/node/": "the DaemonSet",
    "cli/analyze/": "help for rendering charts",
    "cli/capture/command.py": "the command of the DaemonSet",
    "cli/control.py": "help of a flag for a cluster",
    "features/mixer/cli/convert.py": "an IstioOperator",
    "cli/inject/": "manifests of pods",
    "cli/remote_secret.py": "the Secret of a cluster",
    "features/mixer/migration/operator/": "an IstioOperator",
    "config/model/ambient.py": "waypoints and ambient namespaces",
    "config/model/codes.py": "findings about charts, and about a cluster as the store",
    "config/model/gateway_api/own_proxies.py": "the status of a Gateway in a cluster",
    "features/nginx/model/tcp_services.py": "the Service of the chart's gateway",
    "config/yaml/loader.py": "an IstioOperator",
    "config/yaml/parser.py": "a template of a chart",
    "control/health/capture.py": "the DaemonSet",
    "control/instances/kubernetes.py": "the fault of a pod",
    "control/instances/missing.py": "a controller that cannot create its pods",
}
CHOSEN_BY_PLATFORM = (
    "cli/istioctl.py",
    "cli/publish/hints.py",
    "control/ca/new_root.py",
    "control/intercepts/permission.py",
)


def names_a_tool(source: str) -> bool:
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    texts = (node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    return any(isinstance(text, str) and TOOLS.search(text) for text in texts)


@pytest.mark.slow
def test_no_other_module_names_these_tools() -> None:
    found = []
    for path in sorted((ROOT / "meshd").rglob("*.py")):
        name, source = str(path.relative_to(ROOT)), path.read_text(encoding="utf-8")
        is_listed = any(part in name for part in (*ONLY_WITH_KUBERNETES, *CHOSEN_BY_PLATFORM))
        if not is_listed and TOOLS.search(source) and names_a_tool(source):
            found.append(name)
    assert found == []


@pytest.mark.parametrize("command", [*HINTS, "dashboard"])
def test_commands_of_istioctl_without_a_cluster(command: str) -> None:
    with pytest.raises(StartError) as raised:
        translate([command], COMMANDS, has_cluster=False)
    assert not re.search("kubectl|helm|chart", str(raised.value), re.IGNORECASE)


@pytest.mark.parametrize("is_in_cluster", [False, True])
def test_a_lost_ca(is_in_cluster: bool) -> None:
    with pytest.raises(ConfigError) as raised:
        check_new_ca(ExistingMesh("1", "a proxy", is_in_cluster), "", restore="restore it", origin="state")
    assert ("Helm" in str(raised.value)) == is_in_cluster
