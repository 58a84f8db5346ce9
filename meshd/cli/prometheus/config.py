"""Adds meshd's job and alert rules to a configuration of Prometheus. Pure.

It edits YAML nodes and not values, so that other settings keep their spelling, which Prometheus may read differently.
"""

from __future__ import annotations

from typing import Final

import yaml

from meshd.control.registry.targets import CONTROL_JOB
from meshd.errors import ConfigError
from meshd.net.address import Address

JOB: Final = "meshd"
RULES_FILE: Final = "meshd-alerts.yaml"
CREDENTIAL_FILE: Final = "meshd-credential"
NEW_CONFIG: Final = """\
global: {scrape_interval: 15s, evaluation_interval: 15s}
alerting:
  alertmanagers:
  - static_configs: [{targets: ["localhost:9093"]}]
"""


def add_mesh(text: str, console: Address, *, has_credential: bool) -> str:
    """Return the configuration with the job and the rules; ``text`` itself if it already has them.

    Raises:
        ConfigError: the text is not a configuration of Prometheus.
    """
    try:
        root = yaml.compose(text, yaml.SafeLoader) or yaml.compose(NEW_CONFIG, yaml.SafeLoader)
    except yaml.YAMLError as error:
        raise ConfigError(f"invalid YAML: {' '.join(str(error).split())}") from error
    if not isinstance(root, yaml.MappingNode):
        raise ConfigError("expected a mapping with keys such as scrape_configs")
    before = yaml.serialize(root)
    rules, jobs = _list_at(root, "rule_files"), _list_at(root, "scrape_configs")
    if all(each.value != RULES_FILE for each in rules):
        rules.append(_node(RULES_FILE))
    # An earlier job with static targets would count each request twice.
    replaced = [at for at, each in enumerate(jobs) if _job_name(each) in {JOB, CONTROL_JOB}]
    jobs[:] = (each for at, each in enumerate(jobs) if at not in replaced)
    jobs.insert(replaced[0] if replaced else len(jobs), _node(_job(console, has_credential=has_credential)))
    after: str = yaml.serialize(root)
    return text if after == before else after


def _job(console: Address, *, has_credential: bool) -> dict[str, object]:
    discovery: dict[str, object] = {"url": f"http://{console}/debug/prometheus", "refresh_interval": "15s"}
    if has_credential:
        # Prometheus 2.42 has no default type in this place.
        discovery["authorization"] = {"type": "Bearer", "credentials_file": CREDENTIAL_FILE}
    # Without honor_labels, Prometheus would rename the label "version" of meshd_build_info, and those of applications.
    return {"job_name": JOB, "honor_labels": True, "http_sd_configs": [discovery]}


def _node(value: object) -> yaml.Node:
    node: yaml.Node | None = yaml.compose(yaml.safe_dump(value, sort_keys=False), yaml.SafeLoader)
    assert node is not None
    return node


def _list_at(root: yaml.MappingNode, key: str) -> list[yaml.Node]:
    """The items of a list, which is created if it is missing or null."""
    at = next((at for at, (name, _) in enumerate(root.value) if name.value == key), len(root.value))
    if at == len(root.value) or root.value[at][1].tag.endswith(":null"):
        root.value[at : at + 1] = [(_node(key), yaml.SequenceNode("tag:yaml.org,2002:seq", [], flow_style=False))]
    if not isinstance(found := root.value[at][1], yaml.SequenceNode):
        raise ConfigError(f"{key} must be a list")
    items: list[yaml.Node] = found.value
    return items


def _job_name(job: yaml.Node) -> str:
    fields = job.value if isinstance(job, yaml.MappingNode) else ()
    return next((str(value.value) for name, value in fields if name.value == "job_name"), "")
