"""Writes plain data as YAML that has the same values for meshd, kubectl, Compose and PyYAML. Pure."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import yaml

from meshd.config.yaml.scalars import is_ambiguous


def to_yaml(value: object, *, ordered: bool = False, ascii_only: bool = False) -> str:
    """Plain data as one readable document.

    Args:
        value: The data.
        ordered: Sort the names alphabetically, so that texts can be compared.
        ascii_only: Escape all other characters, for an output whose encoding may not be UTF-8.
    """
    options: Any = {"sort_keys": ordered, "default_flow_style": False, "allow_unicode": not ascii_only, "width": 120}
    text = ""
    # libyaml refuses the surrogates that stand for undecodable bytes, as in a filename.
    with suppress(UnicodeEncodeError):
        text = yaml.dump(value, Dumper=_Dumper, **options)
    # It also writes emojis as escapes, which are hard to read.
    if not text or ("\\U" in text and not ascii_only):
        text = yaml.dump(value, Dumper=_SlowDumper, **options)
    if text.endswith("\n...\n"):
        return text.removesuffix("...\n")
    return text


class _WithoutAliases:
    def ignore_aliases(self, _data: Any) -> bool:
        return True


class _SlowDumper(_WithoutAliases, yaml.SafeDumper):
    """The dumper of PyYAML itself."""


class _Dumper(_WithoutAliases, getattr(yaml, "CSafeDumper", yaml.SafeDumper)):  # type: ignore[misc]
    """The dumper of libyaml, which takes an eighth of the time."""


def _choose_style(text: str) -> str | None:
    """With None, the dumper adds the quotes that the syntax and YAML 1.1 need."""
    # Readers disagree about Unicode's line breaks, and empty lines at the end are lost when documents are cut apart.
    if not text.replace("\n", "").isprintable() or text == "\n" or text.endswith("\n\n"):
        return '"'
    if "\n" in text:
        return "|"
    if is_ambiguous(text):
        return "'"
    return None


def _represent_text(dumper: Any, text: str) -> yaml.ScalarNode:
    node: yaml.ScalarNode = dumper.represent_scalar("tag:yaml.org,2002:str", text, style=_choose_style(text))
    return node


_SlowDumper.add_representer(str, _represent_text)
_Dumper.add_representer(str, _represent_text)
