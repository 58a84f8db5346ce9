"""Writes the reference of kinds and fields from their classes."""

from __future__ import annotations

import inspect
import re
import types
from collections.abc import Iterable, Mapping
from enum import StrEnum
from functools import cache
from typing import Annotated, Any, Union, get_args, get_origin

import attrs

from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import Base64, Duration, Int32, Int64, IntOrString, Map, Natural, UInt32, UInt64
from meshd.config.kinds.mesh.config import MeshConfig, MeshNetworks
from meshd.config.kinds.registry import FOREIGN_KINDS, GATEWAY_API, Kind
from meshd.control.kubernetes.definitions.schema import fields
from meshd.durations import format_duration

HEAD = """# Kinds and fields

`make docs-reference` generates this page and the page for each kind from the source; do not edit them.

meshd knows every field that Istio has.

## Unsupported fields

meshd does not support these fields, or supports them only in part:

"""

EXPLANATION = """
Fields that are not in this table work as in Istio. The exception is settings for Istio's own components or for Kubernetes: meshd ignores them.
[Support](#support) explains the words in the last column.
[Kinds](#kinds) also lists the kinds of resources that meshd does not support.

## Support

If meshd does not fully support all fields of a table, the table has the column *support*:

| support | meaning |
|---|---|
| **supported** | The field has the effect that Istio's documentation describes. |
| **in part** | The field is partly supported. A warning describes the missing part. |
| **warned** | meshd checks the field, but it has no effect yet. If you set it to a non-default value, you get a warning (MD0002). |
| **refused** | meshd does not support this field. Ignoring it would allow too many requests, so meshd rejects the resource. |
| **noted** | The field only concerns Istio's own components or Kubernetes. You get an info (MD0005). |

All fields inside a *warned* field are *warned*, too.
An unknown field is an error, and the message suggests similar names.

Types are Istio's. `int32` and similar types have the range of their name, a duration has Go's format (`2s`, `1h30m`, `100ms`), and `bytes` is base64.
You can write an integer with a decimal point (`1.0`) but not in quotes. `null` means the same as a missing field.
If a field has no default in its table, Istio's documentation describes the meaning of the missing field.

## Kinds

"""

MESH_HEAD = """
## Settings of the mesh

[MeshConfig](fields/meshconfig.md) and [MeshNetworks](fields/meshnetworks.md) hold the mesh-wide settings.
Istio keeps these settings as text in the ConfigMap `istio` of the root namespace, with the keys `mesh` and `meshNetworks`.
`--mesh-config` and `--mesh-networks` read them from files. An empty file is an error: write `{}` for the defaults.
Kubernetes does not check this text. So meshd reads it as Istio does, and also accepts original field names (`trust_domain`) and numbers in quotes.
"""

KIND_HEAD = """# Fields of {}

Fields are [supported](../fields.md#support) unless their table says otherwise.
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


def class_within(cls: Any) -> type[Any] | None:
    """The class of a field, of a list's items, or of a mapping's values."""
    if attrs.has(cls):
        found: type[Any] = cls
        return found
    if get_origin(cls) is Annotated:
        return None
    return next((inner for each in get_args(cls) if (inner := class_within(each)) is not None), None)


def type_text(cls: Any) -> str:
    """A type as in Istio's documentation."""
    origin = get_origin(cls)
    if origin in (Union, types.UnionType):
        if cls == IntOrString:
            return "int or string"
        rest = [type_text(each) for each in get_args(cls) if each is not type(None)]
        return " or ".join(dict.fromkeys("int or string" if set(rest) == {"int", "string"} else each for each in rest))
    if origin is tuple:
        return f"{type_text(get_args(cls)[0])}[]"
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
    if isinstance(cls, type) and issubclass(cls, StrEnum):
        return ", ".join(f"`{member}`" for member in cls)
    return link(cls) if attrs.has(cls) else str(cls.__name__)


def default_text(field: Any) -> str:
    """A default in the form of a resource, "" if a missing field has its own meaning."""
    default = field.default
    if default is attrs.NOTHING:
        return "required"
    if default in (None, "", ()) or isinstance(default, Map) or attrs.has(type(default)):
        return ""
    if isinstance(default, bool):
        return f"`{str(default).lower()}`"
    if isinstance(default, tuple):
        if any(attrs.has(type(each)) for each in default):
            return "an empty one"
        return f"`[{', '.join(map(str, default))}]`"
    if "Duration" in str(field.type):
        return f"`{format_duration(default)}`"
    return f"`{default}`"


def link(cls: type[Any], folder: str = "") -> str:
    """A link to the section of a class, whose page is in ``folder``."""
    return f"[{cls.__name__}]({folder}{homes()[cls]}.md#{cls.__name__.lower()})"


@cache
def homes() -> dict[type[Any], str]:
    """The page of each class: that of the first kind that contains it."""
    found: dict[type[Any], str] = {}
    for root in (*roots(), *MESH_ROOTS):
        for each in classes([root]):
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


def section(resource: type[Any], *, has_effect: bool) -> str:
    """One class: its purpose, and its fields."""
    about = inspect.cleandoc(resource.__doc__ or "").replace("``", "`")
    rows = [
        (name, type_text(field.type), default_text(field), status_of(resource, name, has_effect=has_effect))
        for name, field in fields(resource)
    ]
    rows += [
        (name, "", "", status_of(resource, name, has_effect=has_effect)) for name in field_names(resource)[len(rows) :]
    ]
    text = f"\n## {resource.__name__}\n\n{about}\n"
    if not rows:
        return text
    return f"{text}\n{fields_table(rows)}"


def fields_table(rows: list[tuple[str, str, str, str]]) -> str:
    """The name, type, default and support of each field, without the columns that would say nothing."""
    names, kinds, defaults, statuses = zip(*rows, strict=True)
    columns = [("field", *(f"`{name}`" for name in names)), ("type", *kinds)]
    if any(defaults):
        columns.append(("default", *defaults))
    if set(statuses) != {"supported"}:
        columns.append(("support", *statuses))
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
        for status in ("refused", "warned", "in part"):
            names = ", ".join(f"`{name}`" for name in support if support[name] == status)
            lines += [f"| {link(resource, 'fields/')} | {names} | {status} |\n"] if names else []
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
        name = link(kind.resource, "fields/") if kind in KINDS else kind.name
        lines.append(f"| {name} | {versions} | {status} |\n")
    return f"| kind | versions | |\n|---|---|---|\n{''.join(lines)}"


def _foreign(kind: Kind) -> str:
    if kind.effect:
        return kind.effect
    if kind.group.endswith("istio.io"):
        return "warned: not supported yet (MD0003); if it could refuse requests, proxies refuse its traffic (MD0160)"
    return f"{'warned: no effect yet (MD0003)' if kind.group == GATEWAY_API else 'noted'}; analyses read it"


def roots() -> tuple[tuple[type[Any], bool], ...]:
    """The top-level classes."""
    return tuple((kind.resource, True) for kind in KINDS)


MESH_ROOTS = ((MeshConfig, True), (MeshNetworks, True))


def pages() -> dict[str, str]:
    """The list of kinds, and a page for each one."""
    of_documents = classes(roots())
    found = of_documents | {each: effect for each, effect in classes(MESH_ROOTS).items() if each not in of_documents}
    texts = {"fields.md": HEAD + unsupported_table(found) + EXPLANATION + kinds_table() + MESH_HEAD}
    for resource, _ in (*roots(), *MESH_ROOTS):
        name = page_name(resource)
        sections = "".join(section(each, has_effect=effect) for each, effect in found.items() if homes()[each] == name)
        texts[f"fields/{name}.md"] = KIND_HEAD.format(title(resource)) + sections.replace(f"]({name}.md#", "](#")
    return texts
