"""The YAML of the documentation passes ``meshd analyze`` without an error, so that readers can copy it.

Each block with ``apiVersion`` is checked together with the earlier blocks of its page, as a reader saves them
one after the other. A resource replaces an earlier one of the same kind and name. Services that a sidecar of the page
registers (``--service NAME``) exist, too. Two words after ```` ```yaml```` change this:

- ```` ```yaml wrong````: the page shows a mistake. The block must have an error, and later blocks do not see it.
- ```` ```yaml part````: the block names hosts, gateways or adapters that the page does not define, such as
  services that register themselves. References to them are no errors; everything else is checked.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from pathlib import Path

import pytest
import yaml

from meshd.analysis.repository.selection import Request
from meshd.config.kinds.problems import Level
from tests.support.builders.analysis import analyse
from tests.support.system.pages import USER_PAGES, YamlBlock, yaml_blocks
from tests.support.system.paths import ROOT

REFERENCES = frozenset({"IST0101", "MD0029", "MD0062", "MD0063", "MD0076", "MD0099"})
"""Codes of resources that are named and were not found."""
SIDECAR = re.compile(r"--service[ =]([a-z][a-z0-9-]*)(?: --version[ =](\w+))?")
SERVICE = """
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{selector: {{app: {name}}}, ports: [{{name: http, port: 80}}]}}
---
apiVersion: v1
kind: Pod
metadata: {{name: "{name}-{version}", labels: {{app: {name}, version: "{version}"}}}}
status: {{podIP: 10.0.0.1}}
"""
NOW = datetime(2025, 1, 1, tzinfo=UTC)


def resources(text: str) -> dict[tuple[str, str, str], str]:
    """The documents of a block, by kind, namespace and name."""
    found = {}
    for document in re.split(r"^---.*$", text, flags=re.MULTILINE):
        value = yaml.safe_load(document)
        if isinstance(value, dict):
            metadata = value.get("metadata") or {}
            found[value.get("kind", ""), metadata.get("namespace", "default"), metadata.get("name", "")] = document
    return found


def errors(block: YamlBlock, before: dict[tuple[str, str, str], str], directory: Path) -> list[str]:
    """The errors of a block, each with its line in the block."""
    own, others = directory / "block.yaml", directory / "before.yaml"
    own.write_text(block.text, encoding="utf-8")
    replaced = resources(block.text).keys()
    others.write_text("\n---\n".join(text for key, text in before.items() if key not in replaced), encoding="utf-8")
    ignored = REFERENCES if block.mark == "part" else frozenset()
    return [
        f"{finding.code} in line {finding.origin.line} of the block: {finding.message}"
        for finding in analyse(Request(paths=(own, others)), NOW).findings
        if finding.level is Level.ERROR and finding.origin.file == str(own) and finding.code not in ignored
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "page", [each for each in USER_PAGES if yaml_blocks(each)], ids=lambda page: str(page.relative_to(ROOT))
)
@pytest.mark.undisturbed(reason="no mesh runs")
def test_yaml_of_a_page_has_no_errors(page: Path, tmp_path: Path) -> None:
    registered = SIDECAR.findall(page.read_text(encoding="utf-8"))
    before = resources("---".join(SERVICE.format(name=name, version=version) for name, version in registered))
    failed = []
    for block in yaml_blocks(page):
        assert block.mark in {"", "wrong", "part"}, f"{page.name}:{block.line}: unknown word after ```yaml"
        found = errors(block, before, tmp_path)
        where = f"{page.name}:{block.line}"
        if block.mark == "wrong":
            failed += [] if found else [f"{where}: marked as wrong, but without an error"]
            continue
        failed += [f"{where}: {each}" for each in found]
        before |= resources(block.text)
    assert not failed, "\n" + "\n".join(failed)
