"""Changes one value or key of team a's resources to an extreme or odd one."""

import copy
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from meshd.config.documents.source import read_entries
from meshd.config.yaml.document import format_path
from tests.support.builders.documents import LOADER

RESOURCES = tuple(yaml.load_all(Path(__file__).with_name("team_a.yaml").read_text(), yaml.CSafeLoader))
TEXTS = (
    *("", " ", "*", "*a.test", "A.TEST", "é", "a\0b", "a\u2028", "a|b", "a,b", "a~b", "%", "%REQ(a)%", "(", r"\9", "0"),
    *(":path", "host", "::1", "fe80::1%a", "0.0.0.0/0", "unix:///missing/a", r"\pL{200}", "a" * 300, "a" * 70_000),
)
NUMBERS = (0, -1, 1, 100, 199, 443, 600, 15001, 15006, 65535, 65536, 2**31 - 1, 2**32 - 1, 2**64 - 1)
FRACTIONS = (0.0, 1e-300, 1e300, float("nan"), float("inf"))
SCRIPTS = ("error(1)", "while true do end", "envoy_on_request = 1", "local function f() return 1 + f() end f()")
DURATIONS = ("0s", "1ns", "1ms", "-1s", "99999h", "2562047h")


class Mutation(NamedTuple):
    resource: int
    path: tuple
    value: Any

    def __str__(self):
        return f"{RESOURCES[self.resource]['kind']} {format_path(self.path)} = {self.value!r:.60}"

    def documents(self):
        """Team a's documents in force; None if validation has left nothing of the changed one."""
        parent = changed = copy.deepcopy(RESOURCES[self.resource])
        for step in self.path[:-1]:
            parent = parent[step]
        parent[self.path[-1]] = self.value
        document = _in_force(changed)
        return document and (*DOCUMENTS[: self.resource], document, *DOCUMENTS[self.resource + 1 :])


def _in_force(resource):
    (entry,) = read_entries(LOADER, yaml.dump(resource, Dumper=yaml.CSafeDumper), "a.yaml")
    return entry.document or entry.stand_in


def _replacements(value, path):
    match value:
        case dict():
            key = next(iter(value))
            others = [{}, *({text: value[key]} for text in TEXTS if key in {"x-a", "q"})]
        case list():
            others = [[], value * 2]
        case "1s":
            others = DURATIONS
        case str():
            others = (f"{value}\n", *TEXTS)
        case _:
            others = FRACTIONS if isinstance(value, float) else NUMBERS
    yield from ((path, each) for each in others)
    for step, each in value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ():
        yield from _replacements(each, (*path, step))


def _changes(resource):
    if resource["kind"] == "EnvoyFilter":
        # With another match, the filter would apply to team b on purpose.
        path, patch = ("spec", "configPatches", 0, "patch", "value"), resource["spec"]["configPatches"][0]["patch"]
        yield from _replacements(patch["value"], path)
        yield from (((*path, "typed_config", "inlineCode"), each) for each in SCRIPTS)
        return
    yield from _replacements(resource["spec"], ("spec",))
    for name, value in resource["metadata"].get("annotations", {}).items():
        yield from _replacements(value, ("metadata", "annotations", name))


DOCUMENTS = tuple(map(_in_force, RESOURCES))
MUTATIONS = tuple(Mutation(index, *each) for index, resource in enumerate(RESOURCES) for each in _changes(resource))
