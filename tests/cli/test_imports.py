"""No small command imports the control plane, the proxy or the configuration language.

These tests read the source. ``test_start_time.py`` runs some of the commands.
"""

from __future__ import annotations

import functools
import re
from pathlib import Path

import pytest

from meshd.cli.commands import COMMANDS, SERVER_COMMANDS

ROOT = Path(__file__).parents[2]
API = "meshd.control.api.context"
REGISTRY = "meshd.control.registry.status"
STATE = "meshd.control.state.table"
MODEL = "meshd.config.model.mesh"
ANALYZERS = "meshd.analysis.analyzers.registry"
POOLS = "meshd.proxy.upstream.pool"
LARGE = (API, REGISTRY, STATE, MODEL, ANALYZERS, POOLS)
"""Each of these modules loads about a hundred others."""
NEEDED = {
    **dict.fromkeys(("init", "schema", "explain", "convert", "propose"), (MODEL,)),
    **dict.fromkeys(("analyze", "describe"), (MODEL, ANALYZERS, REGISTRY)),
    **dict.fromkeys(("backup", "restore", "state"), (MODEL, STATE, REGISTRY)),
}
"""What some commands need for their work."""
ON_DEMAND = frozenset(
    {
        "meshd.cli.analyze.report",
        "meshd.cli.files.traffic",
        "meshd.analysis.traffic.report",
        "meshd.app.envoy.preview",
        "meshd.app.control.kubernetes.mirror",
    }
)
"""These modules load a large package only for a hint or a flag, such as ``--traffic``."""
IMPORT = re.compile(r"^( *)from (meshd[\w.]*) import (\([^)]*\)|.*)", re.MULTILINE)
FOR_TYPES = re.compile(r"^if TYPE_CHECKING:\n(?: +.*\n|\n)*", re.MULTILINE)


@functools.cache
def imports_of(module: str) -> tuple[str, ...]:
    """The imports at the top of a module. In ``cli/``, also those in functions, which a command runs."""
    path = ROOT / module.replace(".", "/")
    if path.is_dir():
        return ()
    found = []
    for indent, source, names in IMPORT.findall(FOR_TYPES.sub("", path.with_suffix(".py").read_text())):
        if not indent or ".cli." in module:
            found += [source, *modules_in(source, names)]
    return tuple(found)


def modules_in(package: str, names: str) -> list[str]:
    return [f"{package}.{name}" for name in re.findall(r"\w+", names) if name in children_of(package)]


@functools.cache
def children_of(package: str) -> frozenset[str]:
    return frozenset(path.stem for path in (ROOT / package.replace(".", "/")).glob("*.py"))


def chains_from(start: str) -> dict[str, str]:
    """Each module that ``start`` loads, with the shortest chain of imports to it."""
    chains, waiting = {start: start}, [start]
    for module in waiting:
        for imported in imports_of(module):
            if imported not in chains and imported not in ON_DEMAND:
                chains[imported] = f"{chains[module]} -> {imported}"
                waiting.append(imported)
    return chains


def module_of(command: str) -> str:
    return COMMANDS[command].target.partition(":")[0]


@pytest.mark.parametrize("command", [each for each in COMMANDS if each not in {*SERVER_COMMANDS, "test"}])
def test_a_small_command_imports_no_large_package(command: str) -> None:
    chains = chains_from(module_of(command))
    assert [chains[each] for each in LARGE if each in chains and each not in NEEDED.get(command, ())] == []


def test_the_version_needs_no_settings_of_a_proxy() -> None:
    assert chains_from(module_of("version")).get("meshd.app.settings") is None
