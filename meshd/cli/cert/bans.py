"""``meshd cert ban|unban|banned``: bans identities, nodes and certificates.

A user who can write to the state directory of a control plane can ban, even when no control plane runs. From other
machines, only an operator with the role admin can ban.
"""

from __future__ import annotations

from pathlib import Path

from meshd.certs.spiffe.id import SpiffeId
from meshd.cli.clients.state import (
    ask_remote_control_plane,
    control_state,
    find_control_plane_of,
    state_directory_change,
    write_audit_entry,
)
from meshd.cli.clock import wall_clock
from meshd.control.audit import unexpired_certificates
from meshd.control.ca.ban_editor import BanEditor, NotBanned
from meshd.control.state.names import AUDIT_LOG
from meshd.errors import WRONG_USAGE, ConfigError, StartError
from meshd.protocol.messages.operator import BanRequest, BanRow, BansResponse

DEFAULT_DOMAIN = "cluster.local"


def ban(state: Path | None, request: BanRequest, control: str = "") -> BanRow:
    """Ban an identity, node or certificate.

    Raises:
        StartError: the control plane has no state here, or the ban is not possible.
        MeshdError: the control plane rejects the request.
    """
    if control:
        return ask_remote_control_plane(control, BansResponse, "bans", request).bans[0]
    directory = control_state(state)
    try:
        editor = _ban_editor(directory)
        request = editor.resolve(request)
        with state_directory_change(directory) as replicate:
            pending = editor.begin(request.what, request.node, request.reason)
            # Until they get the ban, other control planes may have signed certificates.
            replicate()
            row = editor.finish(pending, editor.certificates(pending))
    except ConfigError as error:
        raise StartError(str(error), exit_code=WRONG_USAGE) from error
    except OSError as error:
        raise StartError(f"the audit log cannot be read: {error.strerror}") from error
    write_audit_entry(directory, "banned", kind=row.kind, name=row.name, reason=row.reason)
    return editor.with_similar_names(row)


def unban(state: Path | None, request: BanRequest, control: str = "") -> BanRow:
    """Remove a ban.

    Raises:
        StartError: there is no such ban (exit code 1).
        MeshdError: the control plane rejects the request.
    """
    if control:
        return ask_remote_control_plane(control, BansResponse, "bans/lift", request).bans[0]
    directory = control_state(state)
    try:
        editor = _ban_editor(directory)
        request = editor.resolve(request)
        with state_directory_change(directory):
            row = editor.unban(request.what, request.node)
    except ConfigError as error:
        raise StartError(str(error), exit_code=WRONG_USAGE) from error
    except NotBanned as error:
        raise StartError(str(error), exit_code=1) from error
    write_audit_entry(directory, "unbanned", kind=row.kind, name=row.name)
    return row


def list_bans(state: Path | None, control: str = "") -> tuple[BanRow, ...]:
    """All current bans."""
    if control:
        return ask_remote_control_plane(control, BansResponse, "bans").bans
    return _ban_editor(control_state(state)).rows()


def _ban_editor(directory: Path) -> BanEditor:
    return BanEditor(directory, _trust_domain(directory), wall_clock)


def _trust_domain(directory: Path) -> str:
    """The trust domain of a state directory, even when its control plane does not run."""
    running = find_control_plane_of(directory)
    if running is not None:
        return running.trust_domain
    certificate = next(unexpired_certificates(directory / AUDIT_LOG, 0.0), None)
    return SpiffeId.parse(certificate.identity).trust_domain if certificate is not None else DEFAULT_DOMAIN
