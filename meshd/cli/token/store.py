"""Creates, lists and revokes join tokens.

The tokens are in the state directory of a control plane. A user who can write there can create tokens, even when no
control plane runs. From other machines, the operator must be an admin.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import attrs

from meshd.cli.clients.state import (
    ask_remote_control_plane,
    ca_hash_of,
    control_state,
    external_url,
    state_directory_change,
    to_external_url,
    write_audit_entry,
)
from meshd.cli.clock import wall_clock
from meshd.control.ca.tokens import Token, TokenStore
from meshd.errors import UNREACHABLE, StartError
from meshd.protocol.messages.operator import RevokeRequest, TokenRequest, TokenResponse, TokensResponse


def create_token(
    state: Path | None, namespace: str, service_account: str, ttl: float, control: str = "", *, node: str = ""
) -> dict[str, Any]:
    """Create a token for a workload, or without a service account for a node agent.

    Returns:
        ``token``, ``id``, ``identity``, ``expires`` and ``ca_hash``. A token for a workload also has ``join``, the
        URL for ``meshd join`` on another machine. One for a node agent has ``control``.
    """
    if control:
        created = ask_remote_control_plane(
            control, TokenResponse, "tokens", TokenRequest(service_account, namespace, int(ttl), node)
        )
        row = {"token": created.token, **attrs.asdict(created.made), "ca_hash": created.ca_hash}
        return _with_url(row, to_external_url(control), is_for_node=bool(node))
    directory = control_state(state)
    pin = ca_hash_of(directory)
    token, secret = _create(directory, namespace if service_account else "", service_account, ttl, node)
    write_audit_entry(directory, "token_created", token=token.id, identity=token.identity)
    row = {"token": secret, **_row(token, token.created), "ca_hash": pin}
    return _with_url(row, external_url(directory), is_for_node=bool(node))


def _with_url(row: dict[str, Any], url: str, *, is_for_node: bool) -> dict[str, Any]:
    return row | ({"control": url} if is_for_node else {"join": f"{url}#{row['ca_hash']}"})


def _create(state: Path, namespace: str, service_account: str, ttl: float, node: str) -> tuple[Token, str]:
    store = _store(state)
    created = None
    try:
        with state_directory_change(state):
            created = store.create(namespace, service_account, ttl=ttl, node=node)
    except StartError as error:
        if created is None:
            raise
        # The secret of this token is never shown.
        store.revoke(created[0].id)
        reason = "the token was not created, because etcd does not respond: see the log, and try again"
        raise StartError(reason, exit_code=UNREACHABLE) from error
    return created


def list_tokens(state: Path | None, control: str = "") -> list[dict[str, Any]]:
    """All join tokens."""
    if control:
        return [attrs.asdict(row) for row in ask_remote_control_plane(control, TokensResponse, "tokens").tokens]
    now = wall_clock()
    return [_row(token, now) for token in _store(control_state(state)).list()]


def revoke_token(state: Path | None, token_id: str, control: str = "") -> None:
    """Revoke a token.

    Raises:
        StartError: there is no token with this ID.
    """
    if control:
        ask_remote_control_plane(control, TokensResponse, "tokens/revoke", RevokeRequest(token_id))
        return
    directory = control_state(state)
    with state_directory_change(directory):
        if not _store(directory).revoke(token_id):
            raise StartError(f"no token has the ID {token_id!r}: `meshd token list` shows them", exit_code=1)
    write_audit_entry(directory, "token_revoked", token=token_id)


def _store(state: Path) -> TokenStore:
    return TokenStore(state / "tokens", wall_clock)


def _row(token: Token, now: float) -> dict[str, Any]:
    return {"id": token.id, "identity": token.identity, "expires": token.expires, "state": token.state(now)}
