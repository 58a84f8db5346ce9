"""Strategic merge patches of Kubernetes, for containers and for the objects of a Gateway. Pure.

Objects are merged by field, and null removes a field. Some lists are merged by a key of their elements; all others are
replaced. Source: Kubernetes' "strategic merge patch" (``sig-api-machinery/strategic-merge-patch.md``) and the
``patchMergeKey`` of its types.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from meshd.errors import ConfigError

MERGE_KEYS: Final[Mapping[str, tuple[str, ...]]] = {
    **dict.fromkeys(
        ("containers", "initContainers", "env", "volumes", "imagePullSecrets", "secrets", "resourceClaims"), ("name",)
    ),
    "volumeMounts": ("mountPath",),
    "volumeDevices": ("devicePath",),
    # Those of containers have the first key, those of Services the second.
    "ports": ("containerPort", "port"),
    "hostAliases": ("ip",),
    "topologySpreadConstraints": ("topologyKey",),
}
"""The keys of the lists that are merged, by the name of the field."""
DIRECTIVE: Final = "$patch"
RETAIN_KEYS: Final = "$retainKeys"
DIRECTIVES: Final = frozenset({"merge", "replace", "delete"})


def apply_strategic_patch(value: Mapping[str, Any], patch: Mapping[str, Any], path: str = "") -> dict[str, Any]:
    """Return the patched object. ``path`` is the position within the whole patch, for errors.

    Raises:
        ConfigError: the patch is invalid.
    """
    directive = _directive(patch, path)
    if directive == "delete":
        return {}
    kept = patch.get(RETAIN_KEYS)
    merged = (
        {} if directive == "replace" else {name: old for name, old in value.items() if kept is None or name in kept}
    )
    for name, new in patch.items():
        field_path = f"{path}.{name}" if path else str(name)
        if name in {DIRECTIVE, RETAIN_KEYS}:
            continue
        if str(name).startswith("$"):
            raise ConfigError(f"the directive {name} is not supported", path=field_path)
        if new is None:
            merged.pop(name, None)
        elif isinstance(new, Mapping):
            old = merged.get(name)
            merged[name] = apply_strategic_patch(old if isinstance(old, Mapping) else {}, new, field_path)
        elif isinstance(new, list) and name in MERGE_KEYS:
            merged[name] = _merged_list(merged.get(name) or (), new, MERGE_KEYS[name], field_path)
        else:
            merged[name] = new
    return merged


def _merged_list(existing: Sequence[Any], patches: Sequence[Any], keys: tuple[str, ...], path: str) -> list[Any]:
    if not all(isinstance(each, Mapping) for each in patches):
        raise ConfigError("expected a list of objects", path=path)
    if any(set(each) == {DIRECTIVE} and _directive(each, path) == "replace" for each in patches):
        return [dict(each) for each in patches if set(each) != {DIRECTIVE}]
    merged = list(existing)
    for index, new in enumerate(patches):
        item_path = f"{path}[{index}]"
        key = next((each for each in keys if each in new), None)
        if key is None:
            raise ConfigError(f"the element needs the field {' or '.join(keys)}", path=item_path)
        old_index = next((old_index for old_index, old in enumerate(merged) if old.get(key) == new[key]), None)
        if _directive(new, item_path) == "delete":
            if old_index is not None:
                del merged[old_index]
        elif old_index is None:
            merged.append(apply_strategic_patch({}, new, item_path))
        else:
            merged[old_index] = apply_strategic_patch(merged[old_index], new, item_path)
    return merged


def _directive(patch: Mapping[str, Any], path: str) -> str:
    directive = patch.get(DIRECTIVE, "merge")
    if directive not in DIRECTIVES:
        raise ConfigError(f"{directive!r} is not a directive: use merge, replace or delete", path=f"{path}.{DIRECTIVE}")
    return str(directive)
