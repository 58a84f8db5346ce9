"""Prepares an older state for its restore, and names the access that the restore gives back. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any, Final

from meshd.app.control.backup.archive import Backup, Files, is_within, root_ids
from meshd.control.registry.proxies import RESTORED_MARK
from meshd.control.state.table import KEPT_FILES, InBackup, find_state_file, names_with
from meshd.text import first_names, json_object, mask_unprintable

MAX_LISTED_NAMES: Final = 50
REVOCATION_LIST: Final = "ca/ca-crl.pem"


def prepare_state(state: Files, now: float, *, keep_tokens: bool) -> Files:
    """The files to write. Each unused join token counts as used, because a machine may have joined with it since."""
    outdated = names_with(InBackup.NOT_RESTORED)
    prepared = {name: data for name, data in state.items() if name.partition("/")[0] not in outdated}
    if "nodes.json" in state:
        prepared[RESTORED_MARK] = b""
    used = json.dumps({"used": float(now), "used_by": "restore"}).encode()
    return prepared | {f"tokens/{name}.used": used for name in (() if keep_tokens else _unused_tokens(state, now))}


def placeholders(backup: Backup) -> Files:
    """Empty files for those that the backup could not read. A ban must stay unreadable, and not become a missing one."""
    names = (name.removeprefix("state/") for name in backup.missing if name.startswith("state/"))
    absent = (name for name in names if not any(is_within(file, (name,)) for file in backup.state))
    return {name: b"" for name in absent if _is_noticed_if_empty(name)}


def _is_noticed_if_empty(name: str) -> bool:
    if (row := find_state_file(name)) is not None:
        return row in KEPT_FILES and row.parse is not None
    # A file in place of a directory cannot be listed.
    return any(row.name == name and row.is_required for row in KEPT_FILES)


def warnings(state: Files, present: Files, now: float, *, keep_tokens: bool) -> Iterator[str]:
    """What a restored state accepts. ``present``: the state that it replaces, if there is one."""
    text = (
        "these join tokens are valid again, even if they were used or revoked since the backup"
        if keep_tokens
        else "these join tokens count as used, because a machine may have joined with them; create new ones"
    )
    yield from _listed(text, _unused_tokens(state, now))
    operators = (
        name
        for name in _unexpired(state, "operators", now)
        if state[f"operators/{name}.json"] != present.get(f"operators/{name}.json")
    )
    yield from _listed("these operators have the credential and the role of the backup again", operators)
    bans = (each.get("name") for name, each in _records(present, "bans").items() if f"bans/{name}.json" not in state)
    yield from _listed("these bans end", map(str, bans))
    yield from _listed("these roots are trusted again", _trusted_roots(state) - _trusted_roots(present))
    if present.get(REVOCATION_LIST) != state.get(REVOCATION_LIST):
        yield f"certificates that were revoked since the backup are valid again: put the newest list into {REVOCATION_LIST}"
    if root_ids(present).isdisjoint(root_ids(state)):
        yield (
            "the backup lacks later changes: repeat each `meshd cert ban`, `meshd operator add`, `meshd operator remove` "
            "and `meshd ca rotate`, each revocation, and each change of a policy"
        )


def _listed(text: str, names: Iterable[str]) -> Iterator[str]:
    if found := sorted(names):
        yield f"{text}: {mask_unprintable(first_names(found, MAX_LISTED_NAMES))}"


def _records(state: Files, directory: str) -> dict[str, dict[str, Any]]:
    return {
        name.removeprefix(f"{directory}/").removesuffix(".json"): json_object(data) or {}
        for name, data in state.items()
        if name.startswith(f"{directory}/") and name.endswith(".json")
    }


def _unexpired(state: Files, directory: str, now: float) -> list[str]:
    ends = {name: record.get("expires") for name, record in _records(state, directory).items()}
    return [name for name, end in ends.items() if isinstance(end, float) and end > now]


def _unused_tokens(state: Files, now: float) -> list[str]:
    return [name for name in _unexpired(state, "tokens", now) if f"tokens/{name}.used" not in state]


def _trusted_roots(state: Files) -> set[str]:
    names = (name.removeprefix("roots/") for name in state if name.startswith("roots/"))
    return {name.rpartition(".")[0] for name in names if name.lower().endswith(".pem")}
