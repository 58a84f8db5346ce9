"""The owners of the fields of a Kubernetes object, from ``metadata.managedFields`` (server-side apply). Pure.

Source: Kubernetes' "Server-Side Apply" and structured-merge-diff, whose ``fieldsV1`` is a tree: ``f:NAME`` is a
field, ``k:{...}`` a list item by its keys, ``v:VALUE`` a list item by its value, ``.`` the element itself. An element
without children is owned completely.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.documents.text import LAST_APPLIED
from meshd.config.yaml.document import Path

MANAGER: Final = "meshd"
"""The control plane's name in ``managedFields``."""
_APPLY: Final = "Apply"
_ABOUT: Final = ("f:labels", "f:annotations")

Tree = Mapping[str, Any]


@attrs.frozen
class Owned:
    """A field with another owner."""

    path: Path
    owner: str


def fields_of_other_owners(metadata: Mapping[str, Any], *, whole: bool = False) -> tuple[Owned, ...]:
    """Return the fields of an object that others have written and we have not. They stay when we apply.

    Args:
        metadata: The object's.
        whole: Whether to include labels and annotations. Many programs add them to objects of others.
    """
    ours: Tree = {}
    for entry in _entries(metadata):
        if _is_ours(entry):
            ours = _body(entry, whole=whole)
    return tuple(
        Owned(path, str(entry.get("manager")))
        for entry in _entries(metadata)
        if not _is_ours(entry)
        for path in _missing(_body(entry, whole=whole), ours)
    )


def is_by_hand(owner: str) -> bool:
    """Whether a person wrote the field with kubectl.

    A program would write its value again, but here the latest change counts.
    """
    return owner.startswith("kubectl")


def taken_over(
    metadata: Mapping[str, Any], api_version: str, owners: Collection[str], *, whole: bool = False
) -> list[dict[str, Any]]:
    """Return ``managedFields`` with meshd as the owner of fields that these owners had.

    Only the fields that ``fields_of_other_owners`` examines change their owner.

    The next apply then removes the fields that it does not contain.
    """
    others: list[dict[str, Any]] = []
    ours: dict[str, Any] = {
        "manager": MANAGER,
        "operation": _APPLY,
        "apiVersion": api_version,
        "fieldsType": "FieldsV1",
    }
    fields: Tree = {}
    for entry in _entries(metadata):
        if _is_ours(entry):
            fields = _joined(fields, entry.get("fieldsV1") or {})
            continue
        if entry.get("manager") not in owners:
            others.append(dict(entry))
            continue
        taken = _body(entry, whole=whole)
        fields = _joined(fields, taken)
        if left := _without(entry.get("fieldsV1") or {}, taken):
            others.append({**entry, "fieldsV1": left})
    others += [entry for entry in metadata.get("managedFields") or () if entry.get("subresource")]
    return [{**ours, "fieldsV1": fields}, *others]


def _entries(metadata: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    for entry in metadata.get("managedFields") or ():
        # The status of an object belongs to its controller.
        if not entry.get("subresource"):
            yield entry


def _is_ours(entry: Mapping[str, Any]) -> bool:
    return entry.get("manager") == MANAGER and entry.get("operation") == _APPLY


def _body(entry: Mapping[str, Any], *, whole: bool) -> Tree:
    """Return the part of an entry that users write."""
    fields: Tree = entry.get("fieldsV1") or {}
    body = {name: each for name, each in fields.items() if name not in {"f:metadata", "f:status"}}
    if whole:
        about = {name: each for name, each in (fields.get("f:metadata") or {}).items() if name in _ABOUT}
        notes = {name: each for name, each in about.pop("f:annotations", {}).items() if name != f"f:{LAST_APPLIED}"}
        about |= {"f:annotations": notes} if notes else {}
        body |= {"f:metadata": about} if about else {}
    return body


def differing(found: tuple[Owned, ...], one: Any, other: Any) -> tuple[Owned, ...]:
    """Return the fields that are different in two forms of an object, or missing in them."""
    values = ((each, _at(one, each.path), _at(other, each.path)) for each in found)
    return tuple(each for each, before, after in values if before != after or before is None)


def _at(value: Any, path: Path) -> Any:
    for step in path:
        if isinstance(value, Mapping):
            value = value.get(step)
        elif isinstance(value, list) and isinstance(step, int):
            value = value[step] if step < len(value) else None
        elif isinstance(value, list):
            # A list item is identified by its keys or by its value.
            value = next((each for each in value if step in (_named(each, str(step)), json.dumps(each))), None)
    return value


def _named(item: Any, like: str) -> str:
    if not isinstance(item, Mapping):
        return ""
    return ",".join(f"{key}={item.get(key)}" for key in (part.partition("=")[0] for part in like.split(",")))


def _missing(theirs: Tree, ours: Tree, above: Path = ()) -> Iterator[Path]:
    """Yield the paths that exist only in the first tree."""
    for name, below in theirs.items():
        if name == ".":
            continue
        path = (*above, _step(name))
        if name not in ours:
            yield from _missing(below, {}, path) if _holds_fields(below) else (path,)
        elif ours[name]:
            yield from _missing(below, ours[name], path)


def _holds_fields(tree: Tree) -> bool:
    """Whether an element only contains other fields. An element that was written itself has a dot."""
    return bool(tree) and "." not in tree


def _step(name: str) -> str | int:
    mark, _, said = name.partition(":")
    if mark == "i":
        return int(said)
    if mark == "k":
        return ",".join(f"{key}={value}" for key, value in json.loads(said).items())
    return said


def _joined(one: Tree, other: Tree) -> dict[str, Any]:
    """Merge two trees."""
    return {name: _joined(one.get(name) or {}, other.get(name) or {}) for name in (*one, *(other.keys() - one.keys()))}


def _without(tree: Tree, taken: Tree) -> dict[str, Any]:
    """Remove the fields of one tree from another. Elements without remaining fields are removed, too."""
    left: dict[str, Any] = {}
    for name, below in tree.items():
        if name not in taken:
            left[name] = below
        elif taken[name] and (rest := _without(below, taken[name])) and set(rest) != {"."}:
            left[name] = rest
    return left
