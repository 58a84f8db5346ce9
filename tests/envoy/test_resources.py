"""A whole snapshot for Envoy: what it asks for is there, under the names by which it asks."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from meshd.envoy.resources import LISTENERS, Translator
from tests.support.builders.compiled import compiled
from tests.support.builders.configurations import LOG_PROVIDERS, LOGGING_SIDECAR, golden_snapshot
from tests.support.servers.envoy import envoy_path, static_bootstrap, translated
from tests.support.system.programs import run_command


def values(found: Any, name: str) -> Iterator[Any]:
    """Every value of that name, wherever it stands."""
    if isinstance(found, dict):
        yield from (each for key, each in found.items() if key == name)
        found = list(found.values())
    if isinstance(found, list):
        for each in found:
            yield from values(each, name)


@pytest.mark.parametrize("case", ["egress-proxy", "gateway-tls", "gateway-hosts", "subsets-and-weights"])
def test_everything_that_is_asked_for_is_there(case: str) -> None:
    found = translated(golden_snapshot(case), "/run/x")
    listeners = json.loads(found.others[LISTENERS].body)
    routes = {name for kind, name in found.others if kind == "routes"}
    assert routes == set(values(listeners, "route_config_name"))
    wanted = {each["name"] for each in map(json.loads, found.clusters.values()) if "eds_cluster_config" in each}
    assert wanted == {name for kind, name in found.others if kind == "endpoints"}


def test_what_stays_the_same_is_not_written_again() -> None:
    snapshot, translator = golden_snapshot("subsets-and-weights"), Translator()
    first, second = (translated(snapshot, "/run/x", translator) for _ in range(2))
    assert all(second.clusters[each.name] is first.clusters[each.name] for each in snapshot.clusters)


@pytest.mark.slow
@pytest.mark.parametrize("case", ["egress-proxy", "gateway-tls", "inbound-permissive", "actions", "logs"])
def test_envoy_takes_it(case: str, tmp_path: Path) -> None:
    snapshot = compiled(LOG_PROVIDERS, LOGGING_SIDECAR) if case == "logs" else golden_snapshot(case)
    file = tmp_path / "envoy.json"
    file.write_text(json.dumps(static_bootstrap(translated(snapshot, str(tmp_path)), str(tmp_path))))
    command = [envoy_path(), "--mode", "validate", "-c", str(file), "-l", "error"]
    judged = run_command(command)
    assert judged.returncode == 0, judged.stderr
