"""Renders ``deploy/chart`` as ``helm template`` does: ``python -m tools.chart > deploy/meshd.yaml``.

Helm uses Go's text/template. The chart only uses the supported part: values, ``default``, ``quote`` and ``toJson``,
``if`` with ``not`` and ``else``, and ``range`` over a map or a list. Anything else is an error, so the result is never
wrong.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

CHART = Path(__file__).parents[1] / "deploy" / "chart"
NAMESPACE = "meshd-system"
ACTION = re.compile(r"(\n?[ \t]*)\{\{(-?)\s*(.*?)\s*(-?)\}\}", re.DOTALL)
RANGE = re.compile(r"\s*\{\{- range \$name, \$value := (\S+) \}\}(.*?)\s*\{\{- end \}\}", re.DOTALL)
HEAD = f"""# Generated from deploy/chart with `python -m tools.chart`. Edit the chart, not this file.
apiVersion: v1
kind: Namespace
metadata:
  name: {NAMESPACE}
"""


def value_of(words: str, context: Mapping[str, Any]) -> Any:
    """The value of an expression: ``.Values.image``, ``not .Values.x``, ``.Values.x | default "y"``."""
    first, *filters = (each.strip() for each in words.split("|"))
    function, _, argument = first.rpartition(" ")
    if function not in {"", "not", "toJson"}:
        raise ValueError(f"{function!r} is not supported")
    if argument.startswith((".", "$")):
        found: Any = context
        for step in argument.strip(".").split("."):
            found = found[step]
    else:
        found = json.loads(argument)
    if function:
        found = not found if function == "not" else json.dumps(found)
    for each in filters:
        if each == "quote":
            found = json.dumps(str(found))
        elif each.startswith("default "):
            found = found or json.loads(each.removeprefix("default "))
        else:
            raise ValueError(f"{each!r} is not supported")
    return found


def _repeated(loop: re.Match[str], context: Mapping[str, Any]) -> str:
    """The body of a ``range`` for each entry. A map is sorted by name, as in Helm. The body must have no ``if``."""
    found = value_of(loop[1], context)
    entries = enumerate(found) if isinstance(found, list) else sorted(found.items())
    return "".join(render(loop[2], {**context, "$name": name, "$value": value}) for name, value in entries)


def render(text: str, context: Mapping[str, Any]) -> str:
    """A template with its values."""
    text = RANGE.sub(lambda loop: _repeated(loop, context), text)
    made: list[str] = []
    shown: list[bool] = []
    at = 0
    for match in ACTION.finditer(text):
        space, trims, words, trims_after = match.groups()
        if trims_after:
            raise ValueError("only {{- is supported")
        before = text[at : match.start()] + ("" if trims else space)
        if all(shown):
            made.append(before.rstrip() if trims and not space.startswith("\n") else before)
        at = match.end()
        if words.startswith("if "):
            shown.append(bool(value_of(words.removeprefix("if "), context)))
        elif words == "else":
            shown[-1] = not shown[-1]
        elif words == "end":
            shown.pop()
        elif all(shown):
            made.append(str(value_of(words, context)))
    return "".join((*made, text[at:]))


def manifests(values: Mapping[str, Any] | None = None, chart: Path = CHART) -> Iterator[str]:
    """Every template, with the chart's values and the given ones."""
    own = yaml.safe_load((chart / "values.yaml").read_text(encoding="utf-8"))
    context = {"Values": _merged(own, values or {}), "Release": {"Namespace": NAMESPACE, "Name": "meshd"}}
    for template in sorted((chart / "templates").glob("*.yaml")):
        yield render(template.read_text(encoding="utf-8"), context).strip() + "\n"


def _merged(own: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    both = {name: _merged(own.get(name) or {}, value) for name, value in given.items() if isinstance(value, dict)}
    return {**own, **given, **both}


def main() -> None:
    """Writes everything as one file."""
    sys.stdout.write("---\n".join((HEAD, *(each for each in manifests() if each.strip()))))


if __name__ == "__main__":
    main()
