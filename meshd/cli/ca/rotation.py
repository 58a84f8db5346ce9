"""Shows and rotates the root certificates in the state directory of a control plane.

A user who can write there can change the CA, even when no control plane runs. Running control planes notice the change.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from cryptography.x509.oid import NameOID

from meshd.certs.spiffe.svid import utc_text
from meshd.certs.x509.crypto import describe, load_certificates
from meshd.cli.clients.state import control_state, state_directory_change, write_audit_entry
from meshd.cli.clock import wall_clock
from meshd.control.ca.signing.roots import root_id
from meshd.control.ca.signing.rotation import Report, RotationRefused, RotationSteps, rotation_steps
from meshd.control.state.names import SIGNING_ROOT
from meshd.disk import files
from meshd.errors import ConfigError, IdentityError, StartError


def show(state: Path | None) -> dict[str, Any]:
    """The signing CA, the trusted roots, and the progress of a rotation. Times are seconds since the epoch, 0 for none."""
    steps = _open_rotation(state)
    signing, (reports, are_running) = steps.signing, steps.reports.read()
    successor = steps.own_ca.successor() if steps.is_own else None
    rows = [
        {
            "hash": describe(root)[0].pin,
            "state": _root_state(root_id(root), signing, successor.name if successor else "", steps),
            "not_after": describe(root)[0].not_after,
            "in_use_until": steps.roots.last_expiry(root_id(root)) or 0.0,
        }
        for root in trusted_roots(steps)
    ]
    report = next((each for each in reports if each.problem), reports[0] if reports else Report())
    missing = steps.proxies_without(successor.name) if successor else None
    return {
        "source": report.source or ("own" if steps.is_own else "files"),
        # Other control planes may have their copy in another place.
        "origin": str(steps.own_ca.directory) if steps.is_own else report.origin,
        "not_after": report.not_after or rows[0]["not_after"],
        "running": len(reports) if are_running else 0,
        "problem": report.problem,
        "lacking": str(missing) if missing else "",
        "roots": rows,
    }


def trust_bundle_pem(state: Path | None) -> str:
    """All trusted root certificates as PEM."""
    return "".join(trusted_roots(_open_rotation(state)))


def trusted_roots(steps: RotationSteps) -> tuple[str, ...]:
    """All trusted root certificates. The one that signs comes first."""
    signing = steps.signing
    return tuple(sorted(dict.fromkeys(steps.roots.usable()), key=lambda root: root_id(root) != signing))


def rotate(state: Path | None, step: str, *, force: bool) -> str:
    """Take one step of a root rotation. Returns a text about the next step.

    ``all`` lets the control plane take all steps.
    """
    from meshd.control.ca.signing.upstream import UpstreamCa

    steps = _open_rotation(state)
    upstream = UpstreamCa(steps.own_ca.state, "", "")
    # The last intermediate stays in the directory after a move from Vault to files.
    uses_files = any(report.source == "files" for report in steps.reports.read().reports)
    if not steps.is_own and step == "all" and upstream.stamp() and not uses_files:
        upstream.request_renewal()
        return "the mesh gets a new CA as soon as a control plane runs; `meshd ca show` shows its validity"
    if not steps.is_own and step != "forget":
        raise RotationRefused(
            "this mesh signs with an external CA: replace the files of --ca-cert or --ca-dir, and a running control plane loads"
            " them; with --vault, use --all"
        )
    try:
        with state_directory_change(steps.own_ca.state):
            message = _take_step(steps, step, force=force)
    except OSError as error:
        raise ConfigError(f"cannot be changed: {error.strerror}", origin=str(steps.own_ca.state)) from error
    write_audit_entry(steps.own_ca.state, "authority_changed", step=step)
    return message


def _take_step(steps: RotationSteps, step: str, *, force: bool) -> str:
    if step == "prepare":
        pin = describe(steps.prepare().material.certificate_pem)[0].pin
        return f"created the root {pin}: all proxies will trust it; then run `meshd ca rotate activate`"
    if step == "activate":
        old_root = root_id(steps.own_ca.read().certificate_pem)
        pin = describe(steps.activate(force=force).material.certificate_pem)[0].pin
        return (
            f"{pin} signs from now on; run `meshd ca rotate forget` when the last certificate of the old root has"
            f" expired, at {utc_text(steps.roots.last_expiry(old_root) or 0.0)}"
        )
    if step == "forget":
        forgotten = steps.forget(force=force)
        roots = "one old root is" if len(forgotten) == 1 else f"{len(forgotten)} old roots are"
        keys = (
            ", and the keys for workload tokens are new; after a theft, continue with step 5 in"
            " docs/security/revoke-and-recover.md"
        )
        return f"{roots} no longer trusted{keys if force else ''}"
    is_prepared = steps.own_ca.successor() is not None
    if not (force or is_prepared) and any(map(steps.roots.is_retiring, steps.old_roots())):
        raise RotationRefused(
            "the last rotation has not ended: its new root already signs, and `meshd ca show` shows when the old one is"
            " removed. To begin another one anyway, add --force"
        )
    steps.prepare(by_itself=True)
    is_running = steps.reports.read().are_running
    actor = "the control plane runs" if is_running else "no control plane is running: as soon as one starts, it runs"
    root = "a new root already exists" if is_prepared else "created a new root"
    return f"{root}; {actor} the other steps over time, and `meshd ca show` shows the progress"


def _open_rotation(state: Path | None) -> RotationSteps:
    directory = control_state(state)
    try:
        root = load_certificates((files.read(directory / SIGNING_ROOT) or b"").decode("ascii", "replace"))[0]
    except (OSError, IdentityError) as error:
        raise StartError(f"{directory / SIGNING_ROOT} cannot be read: {error}") from error
    organizations = root.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)
    return rotation_steps(directory, str(organizations[0].value) if organizations else "cluster.local", wall_clock)


def _root_state(name: str, signing: str, successor: str, steps: RotationSteps) -> str:
    if name == signing:
        return "signs"
    if name == successor:
        return "next"
    return "old" if name in steps.old_roots() else "trusted"
