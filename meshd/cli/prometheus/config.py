"""Adds meshd's job and alert rules to a configuration of Prometheus. Pure.

It edits YAML nodes and not values, so that other settings keep their spelling, which Prometheus may read differently.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from meshd.config.yaml.nodes import MappingNode, Node, SequenceNode, read_node, to_node, write_node
from meshd.config.yaml.writer import to_yaml
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.protocol.messages.admin import CONTROL_JOB

JOB: Final = "meshd"
RULES_FILE: Final = "meshd-alerts.yaml"
CREDENTIAL_FILE: Final = "meshd-credential"
DISCOVERY: Final = "http_sd_configs"
NEW_CONFIG: Final = """\
global: {scrape_interval: 15s, evaluation_interval: 15s}
alerting:
  alertmanagers:
  - static_configs: [{targets: ["localhost:9093"]}]
"""


def add_mesh(text: str, console: Address, *, has_credential: bool) -> str:
    """Return the configuration with the job and the rules; ``text`` itself if it already has them.

    Comments stay if it is enough to insert lines.

    Raises:
        ConfigError: the text is not a configuration of Prometheus.
    """
    root = _parse(text)
    before, job = write_node(root), _job(console, has_credential=has_credential)
    rules, jobs = _list_at(root, "rule_files"), _list_at(root, "scrape_configs")
    additions: dict[str, object] = {}
    if all(each.value != RULES_FILE for each in rules):
        additions["rule_files"] = RULES_FILE
        rules.insert(0, to_node(RULES_FILE))
    # An earlier job with static targets would count each request twice.
    replaced = [at for at, each in enumerate(jobs) if _job_name(each) in {JOB, CONTROL_JOB}]
    if not replaced:
        additions["scrape_configs"] = job
    new_job = next(filter(None, (_update_discovery(jobs[at], job) for at in replaced)), to_node(job))
    jobs[:] = (each for at, each in enumerate(jobs) if at not in replaced)
    jobs.insert(replaced[0] if replaced else 0, new_job)
    after = write_node(root)
    if after == before:
        return text
    with suppress(ConfigError):
        for key, item in additions.items():
            text = _insert_lines(text, key, item)
        if write_node(_parse(text)) == after:
            return text
    return after


def _parse(text: str) -> MappingNode:
    root = read_node(text) or read_node(NEW_CONFIG)
    if not isinstance(root, MappingNode):
        raise ConfigError("expected a mapping with keys such as scrape_configs")
    return root


def _insert_lines(text: str, key: str, item: object) -> str:
    """Put an item first in a list. The result is only right for the block style, so the caller must check it."""
    lines, added = text.removesuffix("\n").split("\n"), to_yaml([item]).splitlines()
    for name, value in _parse(text).value:
        if name.value == key:
            indent = value.start_mark.column if isinstance(value, SequenceNode) else 2
            lines[name.start_mark.line + 1 : name.start_mark.line + 1] = (" " * indent + each for each in added)
            break
    else:
        lines += (f"{key}:", *added)
    return "\n".join((*lines, ""))


def _job(console: Address, *, has_credential: bool) -> dict[str, object]:
    discovery: dict[str, object] = {"url": f"http://{console}/debug/prometheus", "refresh_interval": "15s"}
    if has_credential:
        # Prometheus 2.42 has no default type in this place.
        discovery["authorization"] = {"type": "Bearer", "credentials_file": CREDENTIAL_FILE}
    # Prometheus renames the labels of a page that its target has, too. Two of them are restored here. With
    # honor_labels, any application could write the series of another job, instance or namespace.
    restored = [
        {"source_labels": ["exported_version"], "regex": "(.+)", "target_label": "version"},
        {"action": "labeldrop", "regex": "exported_version"},
        {"source_labels": ["job", "exported_service"], "regex": f"{CONTROL_JOB};(.+)", "target_label": "service"},
    ]
    return {"job_name": JOB, "follow_redirects": False, DISCOVERY: [discovery], "metric_relabel_configs": restored}


def _update_discovery(present: Node, job: dict[str, object]) -> Node | None:
    """The job of an earlier run, with the settings that its user has added since; None for another job."""
    if _job_name(present) != JOB or all(name.value != DISCOVERY for name, _ in present.value):
        return None
    fields = [(name, to_node(job[DISCOVERY]) if name.value == DISCOVERY else value) for name, value in present.value]
    return MappingNode(present.tag, fields, flow_style=False)


def _list_at(root: MappingNode, key: str) -> list[Node]:
    """The items of a list, which is created if it is missing or null."""
    at = next((at for at, (name, _) in enumerate(root.value) if name.value == key), len(root.value))
    if at == len(root.value) or root.value[at][1].tag.endswith(":null"):
        root.value[at : at + 1] = [(to_node(key), SequenceNode("tag:yaml.org,2002:seq", [], flow_style=False))]
    if not isinstance(found := root.value[at][1], SequenceNode):
        raise ConfigError(f"{key} must be a list")
    # Another key may have an alias of this list.
    items: list[Node] = list(found.value)
    root.value[at] = (root.value[at][0], SequenceNode(found.tag, items, flow_style=found.flow_style))
    return items


def _job_name(job: Node) -> str:
    fields = job.value if isinstance(job, MappingNode) else ()
    return next((str(value.value) for name, value in fields if name.value == "job_name"), "")
