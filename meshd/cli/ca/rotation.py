"""``meshd ca`` and ``meshd cert ban``: rotates the root certificates of the mesh, and bans identities, nodes and certificates.

Both commands write to the state directory of a control plane. A user who can write there can change the CA and ban,
even when no control plane runs. Running control planes notice the change.

From other machines, only an operator with the role admin can ban.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from cryptography.x509.oid import NameOID

from meshd.app.control.ca import steps_of
from meshd.certs import files
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import utc_text
from meshd.certs.x509.crypto import describe, load_certificates
from meshd.cli.clients.state import state_directory_change, write_down
from meshd.cli.join.tokens import ask_operator, control_state
from meshd.control import discovery
from meshd.control.api.operator.bans import Banning, NotBanned
from meshd.control.audit import live
from meshd.control.ca.authority import AUDIT_LOG, SIGNING_ROOT
from meshd.control.ca.signing.roots import id_of
from meshd.control.ca.signing.rotation import Refused, Report, Steps
from meshd.control.ca.signing.upstream import UpstreamCa
from meshd.errors import ConfigError, IdentityError, StartError
from meshd.protocol.messages.operator import BanRequest, BanRow, BansResponse

# ``meshd ca``: changes the CA of the mesh in the control plane's state directory.

STEPS = ("prepare", "activate", "forget")


def show(state: Path | None) -> dict[str, Any]:
    """The signing CA, the trusted roots, and the progress of a rotation. Times are seconds since the epoch, 0 for none."""
    steps = _open(state)
    signing, reports = steps.signing, steps.reports.read()
    successor = steps.own.successor() if steps.is_own else None
    rows = [
        {
            "hash": describe(root)[0].pin,
            "state": _state(id_of(root), signing, successor.name if successor else "", steps),
            "not_after": describe(root)[0].not_after,
            "in_use_until": steps.roots.until(id_of(root)) or 0.0,
        }
        for root in trusted(steps)
    ]
    said = next((each for each in reports[0] if each.problem), reports[0][0] if reports[0] else Report())
    lacking = steps.lacking(successor.name) if successor else None
    return {
        "source": said.source or ("own" if steps.is_own else "files"),
        # Other control planes may have their copy in another place.
        "origin": str(steps.own.directory) if steps.is_own else said.origin,
        "not_after": said.not_after or rows[0]["not_after"],
        "running": len(reports[0]) if reports[1] else 0,
        "problem": said.problem,
        "lacking": str(lacking) if lacking else "",
        "roots": rows,
    }


def bundle(state: Path | None) -> str:
    """All trusted root certificates as PEM."""
    return "".join(trusted(_open(state)))


def trusted(steps: Steps) -> tuple[str, ...]:
    """All trusted root certificates. The one that signs comes first."""
    signing = steps.signing
    return tuple(sorted(dict.fromkeys(steps.roots.usable()), key=lambda root: id_of(root) != signing))


def rotate(state: Path | None, step: str, *, force: bool) -> str:
    """Take one step of a root rotation. Returns a text about the next step.

    ``all`` lets the control plane take all steps.
    """
    steps = _open(state)
    upstream = UpstreamCa(steps.own.state, "", "")
    if not steps.is_own and step == "all" and upstream.stamp():
        upstream.want_another()
        return "the mesh gets a new CA as soon as a control plane runs; `meshd ca show` shows its validity"
    if not steps.is_own and step != "forget":
        raise Refused(
            "this mesh signs with an external CA: replace the files of --ca-cert or --ca-dir, and a running control plane loads"
            " them; with --vault, use --all"
        )
    try:
        with state_directory_change(steps.own.state):
            said = _NEXT[step](steps, force)
    except OSError as error:
        raise ConfigError(f"cannot be changed: {error.strerror}", origin=str(steps.own.state)) from error
    write_down(steps.own.state, "authority_changed", step=step)
    return said


def _prepare(steps: Steps, _: bool) -> str:
    made = steps.prepare()
    pin = describe(made.material.certificate_pem)[0].pin
    return f"created the root {pin}: all proxies will trust it; then run `meshd ca rotate activate`"


def _activate(steps: Steps, force: bool) -> str:
    before = id_of(steps.own.read().certificate_pem)
    made = steps.activate(force=force)
    return (
        f"{describe(made.material.certificate_pem)[0].pin} signs from now on; run `meshd ca rotate forget` when the last"
        f" certificate of the old root has expired, at {utc_text(steps.roots.until(before) or 0.0)}"
    )


def _forget(steps: Steps, force: bool) -> str:
    gone = steps.forget(force=force)
    return f"{'one old root is' if len(gone) == 1 else f'{len(gone)} old roots are'} no longer trusted"


def _all(steps: Steps, _: bool) -> str:
    steps.prepare(by_itself=True)
    runs = steps.reports.read()[1]
    who = "the control plane takes" if runs else "no control plane runs: as soon as one runs, it takes"
    return f"created a new root; {who} the other steps over time, and `meshd ca show` shows the progress"


_NEXT: Mapping[str, Callable[[Steps, bool], str]] = {
    "prepare": _prepare,
    "activate": _activate,
    "forget": _forget,
    "all": _all,
}


def _open(state: Path | None) -> Steps:
    directory = control_state(state)
    try:
        root = load_certificates((files.read(directory / SIGNING_ROOT) or b"").decode("ascii", "replace"))[0]
    except (OSError, IdentityError) as error:
        raise StartError(f"{directory / SIGNING_ROOT} cannot be read: {error}") from error
    named = root.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)
    return steps_of(directory, str(named[0].value) if named else "cluster.local", time.time)  # noqa: TID251 - one-shot


def _state(name: str, signing: str, successor: str, steps: Steps) -> str:
    if name == signing:
        return "signs"
    if name == successor:
        return "next"
    return "old" if name in steps.old() else "trusted"


# ``meshd cert ban|unban|banned``: changes the control plane's state directory, or asks the control plane.

USAGE = 2
DEFAULT_DOMAIN = "cluster.local"


def ban(state: Path | None, asked: BanRequest, control: str = "") -> BanRow:
    """Ban an identity, node or certificate; see ``Banning.ban``.

    Raises:
        StartError: the control plane has no state here, or the ban is not possible.
        MeshdError: the control plane rejects the request.
    """
    if control:
        return ask_operator(control, BansResponse, "bans", asked).bans[0]
    directory = control_state(state)
    try:
        banning = _banning(directory)
        asked = banning.resolve(asked)
        with state_directory_change(directory) as hand_on:
            begun = banning.begin(asked.what, asked.node, asked.reason)
            # Until they get the ban, other control planes may have signed certificates.
            hand_on()
            row = banning.finish(begun, banning.certificates(begun))
    except ConfigError as error:
        raise StartError(str(error), exit_code=USAGE) from error
    except OSError as error:
        raise StartError(f"the audit log cannot be read: {error.strerror}") from error
    write_down(directory, "banned", kind=row.kind, name=row.name, reason=row.reason)
    return banning.with_similar_names(row)


def unban(state: Path | None, asked: BanRequest, control: str = "") -> BanRow:
    """Remove a ban.

    Raises:
        StartError: there is no such ban (exit code 1).
        MeshdError: the control plane rejects the request.
    """
    if control:
        return ask_operator(control, BansResponse, "bans/lift", asked).bans[0]
    directory = control_state(state)
    try:
        banning = _banning(directory)
        asked = banning.resolve(asked)
        with state_directory_change(directory):
            row = banning.unban(asked.what, asked.node)
    except ConfigError as error:
        raise StartError(str(error), exit_code=USAGE) from error
    except NotBanned as error:
        raise StartError(str(error), exit_code=1) from error
    write_down(directory, "unbanned", kind=row.kind, name=row.name)
    return row


def banned(state: Path | None, control: str = "") -> tuple[BanRow, ...]:
    """All current bans."""
    if control:
        return ask_operator(control, BansResponse, "bans").bans
    return _banning(control_state(state)).rows()


def _banning(directory: Path) -> Banning:
    return Banning(directory, _trust_domain(directory), _now)


def _trust_domain(directory: Path) -> str:
    """The bans in a state directory, even when its control plane does not run."""
    running = discovery.find(discovery.runtime_directory(os.environ))
    if running is not None and running.state == str(directory.absolute()):
        return running.trust_domain
    known = next(live(directory / AUDIT_LOG, 0.0), None)
    return SpiffeId.parse(known.identity).trust_domain if known is not None else DEFAULT_DOMAIN


def _now() -> float:
    return time.time()  # noqa: TID251 - a one-shot command is its own composition root
