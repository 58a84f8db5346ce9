"""Names in ``meshd/`` do not have the words that the table in CONTRIBUTING.md replaces."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TEXTS = re.compile(r'""".*?"""|"(?:[^"\\\n]|\\.)*"|\'(?:[^\'\\\n]|\\.)*\'|#[^\n]*', re.DOTALL)
# Attributes of other objects and keyword arguments are checked where they are defined.
NAMES = re.compile(r"(?<![.\w])(?:self\.)?(\w+)\b(?!=)")
VAGUE_NAMES = {"own", "most", "asks", "told", "said"}
# Commands, keys of JSON output and stored files, and public Python names cannot change.
RELEASED = {
    "analysis/describe/format.py": {"trouble", "why"},
    "analysis/explain/decision.py": {"because"},
    "capture/docker/messages.py": {"trouble"},
    "cli/why/command.py": {"why", "WhyMeshOption"},
    "control/ca/signing/rotation.py": {"lacking"},
    "policy/adapter.py": {"most"},
    "protocol/snapshot/matches.py": {"because"},
    "proxy/dependencies.py": {"on_trouble"},
    "proxy/http/request.py": {"most"},
    "request/exchange.py": {"most"},
}


@pytest.mark.slow
def test_names_have_no_replaced_words():
    cells = re.findall(r"^\| `\w+` \|.*\| ([a-z, ]+) \|$", (ROOT / "CONTRIBUTING.md").read_text(), re.MULTILINE)
    replaced = {word + plural for word in ", ".join(cells).split(", ") for plural in ("", "s")}
    found = {}
    for path in (ROOT / "meshd").rglob("*.py"):
        for name in set(NAMES.findall(TEXTS.sub("", path.read_text()))) - {"BrokenPipeError"}:
            words = map(str.lower, re.findall(r"[A-Z]?[a-z]+|[A-Z]+", name))
            if name.strip("_") in VAGUE_NAMES or replaced.intersection(words):
                found.setdefault(str(path.relative_to(ROOT / "meshd")), set()).add(name)
    assert found == RELEASED
