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
_USER_METADATA: Final = ("f:labels", "f:annotations")

Tree = Mapping[str, Any]


@attrs.frozen
class OwnedField:
    """A field with another owner."""

    path: Path
    owner: str


def fields_of_other_owners(metadata: Mapping[str, Any], *, whole: bool = False) -> tuple[OwnedField, ...]:
    """Return the fields of an object that others have written and we have not. They stay when we apply.

    Args:
        metadata: The metadata of the object.
        whole: Whether to include labels and annotations. Many programs add them to objects of others.
    """
    ours: Tree = {}
    for entry in _managed_entries(metadata):
        if _is_ours(entry):
            ours = _user_fields(entry, whole=whole)
    return tuple(
        OwnedField(path, str(entry.get("manager")))
        for entry in _managed_entries(metadata)
        if not _is_ours(entry)
        for path in _missing_paths(_user_fields(entry, whole=whole), ours)
    )


def is_manual_edit(owner: str) -> bool:
    """Whether a person wrote the field with kubectl.

    A program would write its value again, but here the latest change counts.
    """
    return owner.startswith("kubectl")


def take_ownership(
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
    for entry in _managed_entries(metadata):
        if _is_ours(entry):
            fields = _merge_trees(fields, entry.get("fieldsV1") or {})
            continue
        if entry.get("manager") not in owners:
            others.append(dict(entry))
            continue
        taken = _user_fields(entry, whole=whole)
        fields = _merge_trees(fields, taken)
        if left := _subtract_tree(entry.get("fieldsV1") or {}, taken):
            others.append({**entry, "fieldsV1": left})
    others += [entry for entry in metadata.get("managedFields") or () if entry.get("subresource")]
    return [{**ours, "fieldsV1": fields}, *others]


def _managed_entries(metadata: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    for entry in metadata.get("managedFields") or ():
        # The status of an object belongs to its controller.
        if not entry.get("subresource"):
            yield entry


def _is_ours(entry: Mapping[str, Any]) -> bool:
    return entry.get("manager") == MANAGER and entry.get("operation") == _APPLY


def _user_fields(entry: Mapping[str, Any], *, whole: bool) -> Tree:
    """Return the part of an entry that users write."""
    fields: Tree = entry.get("fieldsV1") or {}
    body = {name: each for name, each in fields.items() if name not in {"f:metadata", "f:status"}}
    if whole:
        metadata = {name: each for name, each in (fields.get("f:metadata") or {}).items() if name in _USER_METADATA}
        notes = {name: each for name, each in metadata.pop("f:annotations", {}).items() if name != f"f:{LAST_APPLIED}"}
        metadata |= {"f:annotations": notes} if notes else {}
        body |= {"f:metadata": metadata} if metadata else {}
    return body


def differing_fields(fields: tuple[OwnedField, ...], value: Any, other: Any) -> tuple[OwnedField, ...]:
    """Return the fields that are different in two forms of an object, or missing in them."""
    values = ((each, _value_at(value, each.path), _value_at(other, each.path)) for each in fields)
    return tuple(each for each, before, after in values if before != after or before is None)


def _value_at(value: Any, path: Path) -> Any:
    for step in path:
        if isinstance(value, Mapping):
            value = value.get(step)
        elif isinstance(value, list) and isinstance(step, int):
            value = value[step] if step < len(value) else None
        elif isinstance(value, list):
            # A list item is identified by its keys or by its value.
            value = next((each for each in value if step in (_item_key(each, str(step)), json.dumps(each))), None)
    return value


def _item_key(item: Any, like: str) -> str:
    if not isinstance(item, Mapping):
        return ""
    return ",".join(f"{key}={item.get(key)}" for key in (part.partition("=")[0] for part in like.split(",")))


def _missing_paths(other_tree: Tree, ours: Tree, prefix: Path = ()) -> Iterator[Path]:
    """Yield the paths that exist only in the first tree."""
    for name, below in other_tree.items():
        if name == ".":
            continue
        path = (*prefix, _parse_step(name))
        if name not in ours:
            yield from _missing_paths(below, {}, path) if _holds_fields(below) else (path,)
        elif ours[name]:
            yield from _missing_paths(below, ours[name], path)


def _holds_fields(tree: Tree) -> bool:
    """Whether an element only contains other fields. An element that was written itself has a dot."""
    return bool(tree) and "." not in tree


def _parse_step(name: str) -> str | int:
    mark, _, rest = name.partition(":")
    if mark == "i":
        return int(rest)
    if mark == "k":
        return ",".join(f"{key}={value}" for key, value in json.loads(rest).items())
    return rest


def _merge_trees(one: Tree, other: Tree) -> dict[str, Any]:
    return {
        name: _merge_trees(one.get(name) or {}, other.get(name) or {}) for name in (*one, *(other.keys() - one.keys()))
    }


def _subtract_tree(tree: Tree, taken: Tree) -> dict[str, Any]:
    """Remove the fields of one tree from another. Elements without remaining fields are removed, too."""
    left: dict[str, Any] = {}
    for name, below in tree.items():
        if name not in taken:
            left[name] = below
        elif taken[name] and (rest := _subtract_tree(below, taken[name])) and set(rest) != {"."}:
            left[name] = rest
    return left
