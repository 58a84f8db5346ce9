"""Writes a value in one line, for YAML that is put together with comments. Pure."""

from __future__ import annotations

import json
import re
from typing import Final

from meshd.config.yaml.scalars import is_ambiguous
from meshd.text import printable

_PLAIN: Final = re.compile(r"[A-Za-z/][\w./-]*", re.ASCII)


def flow_yaml(value: object) -> str:
    """Plain data in YAML's flow style. A text can also be the key of a block."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{flow_yaml(key)}: {flow_yaml(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(flow_yaml, value)) + "]"
    if isinstance(value, str) and _PLAIN.fullmatch(value) and not is_ambiguous(value):
        return value
    # YAML has the escapes of Python, but not the surrogate pairs of JSON.
    return printable(json.dumps(value, ensure_ascii=False))
