"""One rule for the names and paths of all kinds: they are one line without control characters. Pure.

They become parts of reports, logs, headers and file names. The rule reads plain data and goes by the name of a field,
so it also covers kinds without a schema.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from meshd.config.kinds.fields import thaw
from meshd.config.kinds.problems import Problem, error
from meshd.config.kinds.registry import MIXER
from meshd.config.yaml.document import Path
from meshd.text import printable

_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")
"""``str.isprintable`` also refuses the spaces and joiners of other languages, and depends on Python's version."""
_NAME_FIELD: Final = re.compile(
    r"(?:name|namespace|host|domain|gateway|subset|principal|account|network|path|prefix|file|ur[il]|certificate"
    r"|privatekey|crl|sni|bind|locality|authority|address|addresse|endpoint|service|cluster|header|issuer|audience)s?\Z"
)
_MATCH_FIELDS: Final = frozenset({"exact", "value", "replacePrefixMatch"})
"""They are paths inside a field ``uri`` or ``path``."""
_FREE_FORM: Final = frozenset(
    {"metadata", "status", "data", "stringData", "binaryData", "annotations", "set", "add", "values", "pluginConfig"}
    | {"json_format", "filter_metadata", "dimensions", "config", "configuration"}
    | {"jsonFormat", "filterMetadata", "logFormat", "tagOverrides", "volumes"}
)
"""Fields with rules of their own, or whose keys users choose."""


def check_names(value: Mapping[str, Any]) -> Iterator[Problem]:
    """The invalid names and paths in the plain data of a resource."""
    for path, text in _find_invalid(value):
        character = printable(next(_CONTROL_CHARACTER.finditer(text))[0])
        hint = "in YAML, write >- or |- instead of > or |" if text.removesuffix("\n").isprintable() else "remove it"
        yield error(path, f"a name or path cannot contain the control character {character}: {hint}")


def with_escaped_names(value: Mapping[str, Any]) -> dict[str, Any]:
    """A copy that passes ``check_names``. The changed names and paths still refer to nothing."""
    result: dict[str, Any] = thaw(value)
    for path, text in _find_invalid(value):
        parent: Any = result
        for step in path[:-1]:
            parent = parent[step]
        parent[path[-1]] = printable(text)
    return result


def _find_invalid(value: Mapping[str, Any]) -> Iterator[tuple[Path, str]]:
    # The fields of Mixer are expressions, which may have several lines.
    if str(value.get("apiVersion")).startswith(f"{MIXER}/"):
        return
    for path, text in _find_unprintable(value, ()):
        *_, parent, field = ("", "", *(step for step in path if isinstance(step, str)))
        if (field in _MATCH_FIELDS and parent in {"uri", "path"}) or _NAME_FIELD.search(field.replace("_", "").lower()):
            yield path, text


def _find_unprintable(value: Any, path: Path) -> Iterator[tuple[Path, str]]:
    for step, each in enumerate(value) if type(value) is list else value.items():
        if type(each) is str:
            if not each.isprintable() and _CONTROL_CHARACTER.search(each):
                yield (*path, step), each
        elif type(each) in {dict, list} and step not in _FREE_FORM:
            yield from _find_unprintable(each, (*path, step))
