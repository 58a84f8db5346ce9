"""Writes the reference of kinds and fields from their classes."""

from __future__ import annotations

import re
import types
from collections.abc import Iterable, Mapping
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import Annotated, Any, Union, get_args, get_origin

import attrs

from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.descriptions import class_within, describe_default, describe_field, fields, paragraphs_of
from meshd.config.kinds.fields import Base64, Duration, Int32, Int64, IntOrString, Map, Natural, UInt32, UInt64
from meshd.config.kinds.mesh.config import MeshConfig, MeshNetworks
from meshd.config.kinds.registry import FOREIGN_KINDS, GATEWAY_API, Kind
from meshd.grouping import grouped

ROOT = Path(__file__).parents[2]
EXAMPLES = Path(__file__).with_name("examples")
"""A file for each page. Its first line is a comment with the path of the guide below docs."""

HEAD = """# Kinds and fields

Each kind has a page with an example and all its fields.
A [JSON Schema](../install/by-hand.md#editor-completion-and-validation-json-schema) gives your editor the same descriptions.
`kubectl explain` shows them for the CRDs that meshd has installed.
The fields of a [MeshTest](testing.md#meshd-test) and the supported [EnvoyFilter patches](../traffic/envoy-filters.md) have their own pages.
[Labels and annotations](labels.md) lists the keys that you can write in `metadata`.

An unknown field is an error, and the message suggests similar names.
`int32` and similar types have the range of their name, a duration has Go's format (`2s`, `1h30m`, `100ms`), and `bytes` is base64.
You can write an integer with a decimal point (`1.0`) but not in quotes. `null` means the same as a missing field.

## Kinds

"""

UNSUPPORTED_HEAD = """
## Unsupported fields

meshd knows every field that Istio has. Those that are not in this table work as in Istio, with [these differences](differences-from-istio.md).
Settings for Istio's own components or for Kubernetes are ignored, with an info (MD0005).

| support | meaning |
|---|---|
| in part | A warning describes the missing part. |
| ignored | The field and all fields inside it have no effect. A value other than the default gets a warning (MD0002). |
| rejected | meshd rejects the resource, because ignoring the field would allow too many requests. |

"""
_COLUMNS = ("field", "type", "default", "description")
_WORDS = {"refused": "rejected", "warned": "ignored", "in part": "in part"}

MESH_HEAD = """
## Settings of the mesh

[MeshConfig](fields/meshconfig.md) and [MeshNetworks](fields/meshnetworks.md) hold the mesh-wide settings.
Istio keeps these settings as text in the ConfigMap `istio` of the root namespace, with the keys `mesh` and `meshNetworks`.
`--mesh-config` and `--mesh-networks` read them from files. An empty file is an error: write `{}` for the defaults.
Kubernetes does not check this text. So meshd reads it as Istio does, and also accepts original field names (`trust_domain`) and numbers in quotes.
"""


def status_of(resource: type[Any], name: str, *, has_effect: bool = True) -> str:
    """The support of a field.

    Args:
        resource: The class of the field.
        name: Its name in JSON.
        has_effect: Whether the class as a whole has an effect.
    """
    if name in getattr(resource, "REFUSED", ()):
        return "refused"
    if name in getattr(resource, "IRRELEVANT", ()):
        return "noted"
    if name in getattr(resource, "UNSUPPORTED", ()) or not has_effect:
        return "warned"
    return "in part" if name in getattr(resource, "PARTLY", ()) else "supported"


def classes(roots: Iterable[tuple[type[Any], bool]]) -> dict[type[Any], bool]:
    """Every class within these, in the order of the page, and whether it has an effect anywhere."""
    found: dict[type[Any], bool] = {}

    def visit(resource: type[Any], *, has_effect: bool) -> None:
        if resource in found and (found[resource] or not has_effect):
            return
        found[resource] = has_effect
        for name, field in fields(resource):
            inner = class_within(field.type)
            if inner is not None:
                status = status_of(resource, name, has_effect=has_effect)
                visit(inner, has_effect=status in {"supported", "in part"})

    for resource, has_effect in roots:
        visit(resource, has_effect=has_effect)
    return found


def type_text(cls: Any) -> str:
    """A type as in Istio's documentation."""
    origin = get_origin(cls)
    if origin in (Union, types.UnionType):
        if cls == IntOrString:
            return "int or string"
        rest = [type_text(each) for each in get_args(cls) if each is not type(None)]
        return " or ".join(dict.fromkeys("int or string" if set(rest) == {"int", "string"} else each for each in rest))
    if origin is tuple:
        item = type_text(get_args(cls)[0])
        return f"list of {item}" if ", " in item else f"{item}[]"
    if origin is Map:
        return f"map of {type_text(get_args(cls)[1])}"
    named = {
        Int32: "int32",
        Natural: "int32",
        UInt32: "uint32",
        Int64: "int64",
        UInt64: "uint64",
        Base64: "bytes",
        Duration: "duration",
        str: "string",
        float: "double",
        Any: "any",
    }
    if cls in named:
        return named[cls]
    if origin is Annotated:
        return type_text(get_args(cls)[0])
    if isinstance(cls, type) and issubclass(cls, StrEnum):
        return ", ".join(f"`{member}`" for member in cls)
    if attrs.has(cls):
        return link(cls) if cls in homes() else "a message"
    return str(cls.__name__)


def default_text(field: Any) -> str:
    """A default in the form of a resource, "" if a missing field has its own meaning."""
    if field.default is attrs.NOTHING:
        return "required"
    if isinstance(field.default, tuple) and field.default and class_within(field.type):
        return "an empty one"
    return describe_default(field)


def link(cls: type[Any], folder: str = "") -> str:
    """A link to the section of a class, whose page is in ``folder``."""
    anchor = "fields" if is_whole_page(cls) else name_of(cls).lower()
    return f"[{name_of(cls)}]({folder}{homes()[cls]}.md#{anchor})"


def name_of(cls: type[Any]) -> str:
    """The name of a class, or for that of a kind, the value of ``kind``."""
    return next((kind.name for kind in KINDS if kind.resource is cls), cls.__name__)


def is_whole_page(cls: type[Any]) -> bool:
    """Whether a class is that of a kind with a page of its own."""
    return cls in dict((*roots(), *MESH_ROOTS)) and title(cls) != "Mixer"


@cache
def homes() -> dict[type[Any], str]:
    """The page of each class: that of the first kind in which it has an effect."""
    found: dict[type[Any], str] = {}
    for root in (*roots(), *MESH_ROOTS):
        found[root[0]] = page_name(root[0])
        for each, has_effect in classes([root]).items():
            if has_effect:
                found.setdefault(each, page_name(root[0]))
    return found


def title(resource: type[Any]) -> str:
    """The name of a kind. Istio and the Gateway API both have a Gateway, and Mixer's small kinds share a page."""
    kind = next((each for each in KINDS if each.resource is resource), None)
    if kind is None:
        return resource.__name__
    if kind.group == "config.istio.io":
        return "Mixer"
    is_second = kind.group == GATEWAY_API and sum(each.name == kind.name for each in KINDS) > 1
    return f"{kind.name} (Gateway API)" if is_second else kind.name


def page_name(resource: type[Any]) -> str:
    """The name of a kind's page, without the extension."""
    return "-".join(re.findall(r"\w+", title(resource).lower()))


def kind_head(resource: type[Any], name: str) -> str:
    """The purpose of a kind, a link to its guide, and an example."""
    comment, _, example = (EXAMPLES / f"{name}.yaml").read_text(encoding="utf-8").partition("\n")
    guide = comment.removeprefix("# ")
    guide_title = (ROOT / "docs" / guide.partition("#")[0]).read_text(encoding="utf-8").partition("\n")[0]
    about = _prose(resource) if title(resource) != "Mixer" else "The kinds of Istio 1.4's Mixer."
    link_to_guide = f"Guide: [{guide_title.removeprefix('# ')}](../../{guide})."
    return f"# {title(resource)}\n\n{about}\n\n{link_to_guide}\n\n```yaml part\n{example}```\n"


def _prose(resource: type[Any]) -> str:
    return "\n\n".join(paragraphs_of(resource))


def section(resource: type[Any]) -> str:
    """One class: its purpose, and its fields."""
    text = "\n## Fields\n" if is_whole_page(resource) else f"\n## {name_of(resource)}\n\n{_prose(resource)}\n"
    known = dict(fields(resource))
    rows = [
        (f"`{name}`", type_text(field.type), default_text(field), describe_field(resource, name).replace("|", "\\|"))
        for name, field in known.items()
        if is_supported(resource, name)
    ]
    unsupported = (name for name in field_names(resource) if not is_supported(resource, name))
    by_description = grouped((describe_field(resource, name), f"`{name}`") for name in unsupported)
    rows += [(", ".join(names), "", "", description) for description, names in by_description.items()]
    return f"{text}\n{fields_table(rows)}" if rows else text


def is_supported(resource: type[Any], name: str) -> bool:
    """Whether meshd supports a field, at least in part."""
    return status_of(resource, name) in {"supported", "in part"}


def fields_table(rows: list[tuple[str, str, str, str]]) -> str:
    """The name, type, default and description of each field. Without defaults, their column is left out."""
    columns = [
        (heading, *cells) for heading, cells in zip(_COLUMNS, zip(*rows, strict=True), strict=True) if any(cells)
    ]
    heading, *lines = (f"| {' | '.join(cells)} |\n" for cells in zip(*columns, strict=True))
    return f"{heading}{'|---' * len(columns)}|\n{''.join(lines)}"


def unsupported_table(found: Mapping[type[Any], bool]) -> str:
    """The fields that have no effect, or only a part of it.

    Args:
        found: The result of ``classes``. Classes without any effect are missing in the table, because it has the field
            that contains them.
    """
    lines = []
    for resource in (each for each, has_effect in found.items() if has_effect):
        support = {name: status_of(resource, name) for name in field_names(resource)}
        for status, word in _WORDS.items():
            names = ", ".join(f"`{name}`" for name in support if support[name] == status)
            lines += [f"| {link(resource, 'fields/')} | {names} | {word} |\n"] if names else []
    return f"| resource or part | fields | support |\n|---|---|---|\n{''.join(lines)}"


def field_names(resource: type[Any]) -> tuple[str, ...]:
    """All fields of a class, at the end those that exist only in Istio."""
    known = tuple(name for name, _ in fields(resource))
    others = {*getattr(resource, "UNSUPPORTED", ()), *getattr(resource, "IRRELEVANT", ())}
    return (*known, *sorted(others.difference(known)))


def kinds_table() -> str:
    """Every kind, and its support."""
    rows = [(kind, "supported") for kind in KINDS]
    rows += [(kind, _foreign(kind)) for kind in FOREIGN_KINDS]
    lines = []
    for kind, status in rows:
        versions = ", ".join(f"`{kind.group}/{each}`" if kind.group else f"`{each}`" for each in kind.versions)
        name = link(kind.resource, "fields/").replace("#fields", "") if kind in KINDS else kind.name
        lines.append(f"| {name} | {versions} | {status} |\n")
    return f"| kind | versions | |\n|---|---|---|\n{''.join(lines)}"


def _foreign(kind: Kind) -> str:
    if kind.effect:
        return kind.effect
    if kind.group.endswith("istio.io"):
        return "not supported (MD0003); if it could refuse requests, proxies refuse its traffic (MD0160)"
    return f"{'not supported (MD0003)' if kind.group == GATEWAY_API else 'no effect'}; `meshd analyze` reads it"


def roots() -> tuple[tuple[type[Any], bool], ...]:
    """The top-level classes."""
    return tuple((kind.resource, True) for kind in KINDS)


MESH_ROOTS = ((MeshConfig, True), (MeshNetworks, True))


def pages() -> dict[str, str]:
    """The list of kinds, and a page for each one."""
    found = classes((*roots(), *MESH_ROOTS))
    texts = {"fields.md": HEAD + kinds_table() + MESH_HEAD + UNSUPPORTED_HEAD + unsupported_table(found)}
    for resource, _ in (*roots(), *MESH_ROOTS):
        name = page_name(resource)
        own = [each for each, has_effect in found.items() if has_effect and homes()[each] == name]
        sections = "".join(map(section, sorted(own, key=lambda each: not is_whole_page(each))))
        texts[f"fields/{name}.md"] = kind_head(resource, name) + sections.replace(f"]({name}.md#", "](#")
    return texts
