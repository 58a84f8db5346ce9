"""Checks the parts of a control plane: its console, Vault, its state directory, its peers and the members of its etcd."""

from __future__ import annotations

import errno
import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from meshd.control.audit import AuditLog
from meshd.control.ca.signing.upstream import VaultFault, vault_fault
from meshd.control.health.lines import as_unknown, first_details, label, report
from meshd.control.health.reports import ProxyProblem, summarize_problems
from meshd.control.peers.table import Peers
from meshd.control.registry.status import Node
from meshd.disk.deadlines import DISKS, DiskStalled
from meshd.net import open_files
from meshd.net.address import Address, is_loopback
from meshd.net.writes import run_write
from meshd.protocol.messages.health import (
    CONTROL,
    ERROR,
    OK,
    RESTART_PERIOD,
    WARNING,
    Check,
    Line,
)
from meshd.text import format_count
from meshd.units import MIB

LOW_DISK_SPACE: Final = 16 * MIB
"""The audit log of a thousand proxies needs this in about three weeks."""
DISK_PROBE_TIMEOUT: Final = 2.0
"""Seconds for a write without a flush. Clients of the check and of the metrics wait for it."""
DISK_HINT: Final = "free space on its disk, or correct its permissions"

VAULT_FAULTS: Final = {
    VaultFault.SEALED: ("is sealed", "unseal it with `vault operator unseal`"),
    VaultFault.NO_RESPONSE: (
        "does not respond",
        "check that Vault is running, the address in --vault, and the firewall",
    ),
    VaultFault.UNTRUSTED: ("has a certificate that is not trusted", "renew its certificate, or correct --vault-ca"),
    VaultFault.LOGIN: (
        "refuses the control plane's credential",
        "renew the credential of --vault-login or VAULT_TOKEN, and check its policy in Vault",
    ),
    VaultFault.CREDENTIAL_FILE: (
        "needs a credential that the control plane cannot read",
        "restore the file that --vault-login names, and make it readable for the control plane's user",
    ),
    VaultFault.UNAVAILABLE: (
        "is unavailable",
        "check `vault status`, its rate limits, and any load balancer in front of it",
    ),
    VaultFault.OTHER: ("does not sign", "correct the PKI engine, or the address in --vault"),
}
"""The description and the fix of each."""


def check_console(address: Address | None, *, private: bool) -> Iterator[Line]:
    """Yield a warning if other machines can use the console without a credential."""
    if address is not None and not private and not is_loopback(address.host):
        text = (
            f"the console at {address} is open to the network: every client can read the configuration and the traffic"
        )
        hint = "start the control plane with --private-console, or with --console 127.0.0.1:15014"
        yield Line(CONTROL, WARNING, text, hint=hint)


def check_vault(error: Exception | None) -> Line:
    """Return the line for the result of a probe of Vault."""
    if error is None:
        return Line(CONTROL, OK, "Vault is available")
    cause, hint = VAULT_FAULTS[vault_fault(error)]
    return Line(CONTROL, ERROR, f"Vault {cause}, so the mesh's CA cannot be renewed", (str(error),), hint)


def _probe_directory(state: Path) -> int:
    """Write a file, and return the free space."""
    with tempfile.TemporaryFile(dir=state, buffering=0) as file:
        file.write(os.urandom(4096))
    return shutil.disk_usage(state).free


class DirectoryResult(NamedTuple):
    """The lines about the state directory, and whether its disk has stopped responding."""

    lines: list[Line]
    is_stalled: bool = False


async def check_directory(state: Path, audit: AuditLog) -> DirectoryResult:
    """Write to the state directory. Every certificate needs a line in the audit log there."""
    text = "the state directory cannot be written, so no certificate is issued or renewed"
    try:
        free = await run_write(lambda: DISKS.change(state, lambda: _probe_directory(state), timeout=DISK_PROBE_TIMEOUT))
    except OSError as error:
        line = Line(CONTROL, ERROR, text, (f"{state}: {error.strerror}",), disk_hint(error))
        return DirectoryResult([line], is_stalled=isinstance(error, DiskStalled))
    return DirectoryResult([*report(CONTROL, ERROR, text, (audit.probe(),), DISK_HINT), *_check_space(state, free)])


def disk_hint(error: OSError) -> str:
    """Return how to correct a failed write to the state directory."""
    if isinstance(error, DiskStalled):
        return "check its disk or file server, and whether its file system is frozen"
    match error.errno:
        case errno.ENOSPC | errno.EDQUOT | errno.EFBIG:
            return "free space on its disk"
        case errno.EACCES | errno.EPERM:
            return "give the control plane's user write access to it"
        case errno.EROFS:
            return "remount its file system read-write; the kernel's log shows whether the disk has failed"
        case errno.ENOENT:
            return "restore the directory from a backup"
        case errno.EMFILE | errno.ENFILE:
            return f"the limit of open files is reached; {open_files.HINT}"
        case _:
            return "check its disk, and the kernel's log"


def _check_space(state: Path, free: int) -> Iterator[Line]:
    if free < LOW_DISK_SPACE:
        text = "the disk of the state directory is almost full; once it is full, no certificate is issued or renewed"
        yield Line(CONTROL, WARNING, text, (f"{state}: {free // MIB} MiB free",), "free space on this disk")


def check_peers(peers: Peers) -> Iterator[Line]:
    """Check the other control planes that share the store or the state directory."""
    lost, total = peers.lost, 1 + len(peers.lost) + len(peers.confirmed)
    if lost:
        text = f"{len(lost)} of {total} control planes {'is' if len(lost) == 1 else 'are'} lost"
        details = tuple(f"{each.name}: it is down, hangs, or cannot reach the store" for each in lost)
        hint = "restart them, or read their logs; `meshd forget NAME` removes one that will not return"
        yield Line(CONTROL, WARNING, text, first_details(details), hint)
    elif peers.problem:
        yield Line(CONTROL, OK, "other control planes are known only from the proxies now", (peers.problem,))
    elif total > 1:
        yield Line(CONTROL, OK, f"{total} control planes are running")


def check_unreachable_peers(problems: Iterable[str]) -> Iterator[Line]:
    """Report the other control planes that have not responded to this check."""
    text = "the proxies of another control plane cannot be checked"
    hint = "control planes call each other at the port of their API: check that no NetworkPolicy prevents this"
    return label(Check.CONTROL_PLANES, map(as_unknown, report(CONTROL, WARNING, text, problems, hint)))


def check_failed_links(nodes: Iterable[Node], now: float) -> Iterator[Line]:
    """Check whether connected proxies can use all of their control planes. ``now``: trio's clock."""
    failures: dict[str, list[ProxyProblem]] = {}
    for node in nodes:
        for link in node.failed_links.rows:
            if link.seconds + now - node.registered_at >= RESTART_PERIOD:
                failures.setdefault(link.address, []).append(ProxyProblem(node.full_name, link.problem))
    details = (f"{address}: {summarize_problems(found)}" for address, found in sorted(failures.items()))
    hint = "start it again, and check the firewall; if it was removed on purpose, remove its address from these proxies"
    yield from report(CONTROL, WARNING, "some proxies cannot use one of their control planes", details, hint)


def check_etcd_members(problems: Mapping[str, str]) -> Iterator[Line]:
    """Check the members of the store's etcd. ``problems``: each member with its problem, "" if it has none."""
    failed = tuple(filter(None, problems.values()))
    if failed:
        state = WARNING if len(failed) < len(problems) else ERROR
        text = f"{len(failed)} of {format_count(len(problems), 'etcd member')} failed"
        repair = "repair them before another one fails" if state == WARNING else "check etcd, and the network to it"
        hint = f"{repair}; remove the address of a former member from --store"
        yield Line(CONTROL, state, text, first_details(failed), hint)
    elif len(problems) > 1:
        yield Line(CONTROL, OK, f"etcd has {len(problems)} members")
