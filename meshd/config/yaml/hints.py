"""Hints for YAML files of other tools, and for characters that only look like YAML syntax. Pure.

Word processors, chat programs and web pages insert characters that look like YAML syntax into copied text. YAML reads
these characters as part of a text, so the value is not the one that its author sees.

meshd reads the directory of a repository as it is, so most files without resources are there on purpose. A document
that could be an object with an error in it never counts as such a file.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from meshd.config.kinds.conversion import describe
from meshd.config.kinds.problems import KIND_NOT_SUPPORTED, NO_OBJECT, Problem, error, warning
from meshd.config.yaml.document import Path

SPACES: Final = {
    "\u00a0": "no-break space",
    "\u00ad": "soft hyphen",
    "\u2007": "figure space",
    "\u200b": "zero-width space",
    "\u200e": "left-to-right mark",
    "\u200f": "right-to-left mark",
    "\u202f": "narrow no-break space",
    "\u2060": "word joiner",
    "\u3000": "wide space",
    "\ufeff": "byte-order mark",
}
"""Characters that are invisible or look like a space."""
_OPENING_QUOTES: Final = "\u201c\u201d\u201e\u2018\u2019\u201a\u00ab"
_CLOSING_QUOTES: Final = "\u201c\u201d\u2018\u2019\u00bb"
_DASHES: Final = "\u2010\u2011\u2012\u2013\u2014\u2212"

_INVISIBLE = "".join(SPACES)
_SPACE = re.compile(f"[{_INVISIBLE}]")
_OUTER_INVISIBLE = re.compile(rf"[{_INVISIBLE}]|.*(?::[{_INVISIBLE}]|[{_INVISIBLE}]\Z)", re.DOTALL)
_QUOTED = re.compile(f"[{_OPENING_QUOTES}][^{_OPENING_QUOTES}{_CLOSING_QUOTES}]*[{_CLOSING_QUOTES}]")
_DASH = re.compile(rf"\s*[{_DASHES}]\s")
_COLON = re.compile(r"\s*[\w.-]+\uff1a")
_TEMPLATE_ACTION = re.compile(r"\{\{-?\s*(?:[.$]|(?:include|template|tpl|toYaml|quote|default)\s)")


def may_have_lookalikes(source: bytes | str) -> bool:
    """Whether a text may contain such characters or a template; a quick check before the detailed one."""
    if isinstance(source, str):
        return not source.isascii() or "{{" in source
    return not source.isascii() or b"{{" in source or b"\0" in source


def lookalike_hint(line: str) -> str:
    """How to correct a line that is invalid YAML because of such a character; "" if it has none."""
    if line.isascii():
        return ""
    if match := _SPACE.search(line):
        return f"replace the {_character_name(match[0])} with a normal space"
    if _DASH.match(line):
        return 'start list items with a normal hyphen "-"'
    if _COLON.match(line):
        return 'write a normal colon ":" after a key'
    return 'replace the typographic quotes with normal ones (")' if _QUOTED.search(line) else ""


def lookalike_warnings(value: Any, path: Path) -> Iterator[Problem]:
    """Warnings for characters in keys and values that the author probably did not intend."""
    if isinstance(value, dict):
        for key, each in value.items():
            key_path = (*path, key)
            if hint := lookalike_hint(key):
                yield warning(key_path, f"this key contains a character that looks like another one; {hint}")
            yield from lookalike_warnings(each, key_path)
    elif isinstance(value, list):
        for index, each in enumerate(value):
            yield from lookalike_warnings(each, (*path, index))
    elif isinstance(value, str) and (message := _text_warning(value)):
        yield warning(path, message, at_value=True)


def _text_warning(text: str) -> str:
    if "{{" in text and _TEMPLATE_ACTION.search(text):
        return "this looks like an unrendered template: meshd uses the text unchanged"
    if text.isascii():
        return ""
    if _OUTER_INVISIBLE.match(text) and (match := _SPACE.search(text)):
        return f"this text contains a {_character_name(match[0])}; remove it, or replace it with a normal space"
    if _QUOTED.fullmatch(text):
        return 'this text contains typographic quotes; replace them with normal ones (")'
    return ""


def _character_name(character: str) -> str:
    return f"{SPACES[character]} (U+{ord(character):04X})"


KUSTOMIZE: Final = "kustomize.config.k8s.io"
_OBJECT_FIELDS: Final = frozenset({"kind", "metadata", "spec"})
_KUSTOMIZATION: Final = frozenset({"resources", "bases", "components"})
_TRANSFORMER_FIELDS: Final = frozenset(
    {
        "commonAnnotations",
        "commonLabels",
        "components",
        "configMapGenerator",
        "generators",
        "helmCharts",
        "labels",
        "namePrefix",
        "nameSuffix",
        "namespace",
        "patches",
        "patchesJson6902",
        "patchesStrategicMerge",
        "replacements",
        "secretGenerator",
        "transformers",
        "vars",
    }
)
"""Fields with which a kustomization changes the files that it names."""


def object_problems(value: Any) -> tuple[Problem, ...]:
    """The reason why a document is not an object; () for a document that has a kind."""
    if isinstance(value, list):
        if not any(isinstance(each, dict) and _could_be_an_object(each) for each in value):
            return (_not_an_object(value),)
        hint = 'put its items under "items" of a "kind: List"'
        return (error((), f"expected an object with apiVersion and kind, found a list; {hint}"),)
    if not isinstance(value, dict):
        return (error((), f"expected an object with apiVersion and kind, found {describe(value)}"),)
    if value.get("kind") and value.get("apiVersion"):
        return ()
    if _could_be_an_object(value):
        return tuple(
            error((), f'the field "{name}" is missing', at_value=False)
            for name in ("apiVersion", "kind")
            if not value.get(name)
        )
    ignored_changes = kustomization_problem(value) if value.keys() & _KUSTOMIZATION else None
    return (ignored_changes or _not_an_object(value),)


def is_foreign(value: Any) -> bool:
    """Whether a document belongs to a tool such as Compose or Ansible."""
    return any(problem.code == NO_OBJECT for problem in object_problems(value))


def _could_be_an_object(value: dict[str, Any]) -> bool:
    object_fields = _OBJECT_FIELDS.intersection(key.lower() for key in value)
    if len(value) > 1 and str(value.get("kind")).islower():
        # Kinds of Kubernetes begin with a capital letter, unlike those of tools such as Drone.
        object_fields -= {"kind"}
    if not value or object_fields:
        return True
    # The description of a chart has an apiVersion too, and always a version. That of Grafana is a number.
    return "apiVersion" in value and "version" not in value and not isinstance(value["apiVersion"], int)


def kustomization_problem(value: dict[str, Any]) -> Problem | None:
    """A warning that meshd ignores the changes of a kustomization; None if it changes nothing."""
    changes = sorted(value.keys() & _TRANSFORMER_FIELDS)
    if not changes:
        return None
    message = f"meshd reads the files without the changes of this kustomization ({', '.join(changes)})"
    return warning((), f"{message}: apply the output of `kustomize build` instead", code=KIND_NOT_SUPPORTED)


def _not_an_object(value: Any) -> Problem:
    without = "a kind" if isinstance(value, dict) and "apiVersion" in value else "apiVersion and kind"
    return error((), f"this is not a mesh object: {describe(value)} without {without}", at_value=False, code=NO_OBJECT)
