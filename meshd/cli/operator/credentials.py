"""Manages the operators in the control plane's state directory."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from meshd.cli.clients.state import ca_hash_of, control_state, external_url, state_directory_change, write_audit_entry
from meshd.cli.clock import wall_clock
from meshd.control.api.operator.credentials import OPERATORS_DIRECTORY, OperatorRecord, OperatorStore
from meshd.control.api.operator.roles import Role
from meshd.errors import StartError


def add_operator(state: Path | None, name: str, role: str, ttl: float) -> dict[str, Any]:
    """Add an operator.

    Returns ``credential``, ``url`` and ``ca_hash`` for ``meshd login``, and the fields of ``list_operators``.
    """
    directory = control_state(state)
    with state_directory_change(directory):
        record, credential = _store(directory).add(name, Role[role.upper()], ttl=ttl)
    write_audit_entry(directory, "operator_added", operator=name, role=record.role)
    return {"credential": credential, **_row(record), "url": external_url(directory), "ca_hash": ca_hash_of(directory)}


def list_operators(state: Path | None) -> list[dict[str, Any]]:
    """All operators."""
    return [_row(record) for record in _store(control_state(state)).list()]


def has_credential(state: Path | None, name: str) -> bool:
    """Whether ``add_operator`` would revoke a valid credential."""
    return any((row["name"], row["state"]) == (name, "valid") for row in list_operators(state))


def remove_operator(state: Path | None, name: str) -> None:
    """Remove an operator.

    Raises:
        StartError: there is no such operator.
    """
    directory = control_state(state)
    with state_directory_change(directory):
        if not _store(directory).remove(name):
            raise StartError(f"there is no operator {name!r}: `meshd operator list` shows them", exit_code=1)
    write_audit_entry(directory, "operator_removed", operator=name)


def _store(state: Path) -> OperatorStore:
    return OperatorStore(state / OPERATORS_DIRECTORY, wall_clock)


def _row(record: OperatorRecord) -> dict[str, Any]:
    state = "expired" if wall_clock() >= record.expires else "valid"
    return {"name": record.name, "role": record.role, "expires": record.expires, "state": state}
