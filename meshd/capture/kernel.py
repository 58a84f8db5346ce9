"""``meshd capture``: installs, replaces and removes kernel rules with the system's own programs.

The rules stay when a proxy ends. Connections then fail, so that none of them bypasses the mesh.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import shutil
import subprocess
import sys
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol

import attrs

from meshd.capture.iptables import (
    SOURCE,
    AddedRules,
    CaptureConfig,
    Mode,
    Rules,
    SavedRules,
    find_added_rules,
    parse,
    plan,
    render_rule_replacement,
)
from meshd.errors import ConfigError, StartError
from meshd.net.sources import IPV4_SOURCES, IPV6_SOURCES
from meshd.protocol.snapshot.codec import read_json

logger = logging.getLogger(__name__)

NOTES_DIRECTORY: Final = Path("/run/meshd")
"""The directory for notes about the installed rules. After a restart of the machine they are not needed."""
PROGRAM_PATH: Final = "/usr/local/sbin:/usr/sbin:/sbin"
"""The directories of ``iptables`` and ``ip``, which PATH may lack."""
LOCK_TIMEOUT: Final = "30"
"""Seconds to wait for other programs that change rules. Istio waits for the same time."""
PROGRAM_TIMEOUT: Final = 60.0
IPV6_ADDRESSES: Final = Path("/proc/thread-self/net/if_inet6")
NO_RULES: Final = Rules(())
FAMILIES: Final = ("ipv4", "ipv6")
_ADD_ADDRESS: Final = ("-6", "addr", "replace", "::6/128", "dev", "lo")
_DELETE_ADDRESS: Final = ("-6", "addr", "del", "::6/128", "dev", "lo")
_LAST_RULE: Final = "40000"
"""The priority of a routing rule after those of the kernel."""
_COMMANDS: Final = {"ipv4": "iptables", "ipv6": "ip6tables"}


class ProgramRunner(Protocol):
    """Runs a program of the system."""

    def __call__(self, command: Sequence[str], stdin: str = "") -> str:
        """The output of the program.

        Raises:
            StartError: the program does not exist, or failed.
        """
        ...


def run_program(command: Sequence[str], stdin: str = "") -> str:
    """Run a program of the system, and return its output (a ``ProgramRunner``)."""
    path = shutil.which(command[0], path=f"{os.environ.get('PATH', '')}:{PROGRAM_PATH}")
    if path is None:
        package = "iproute2" if command[0] == "ip" else "iptables"
        raise StartError(f"{command[0]} is not installed: install {package} (`apt-get install {package}`)")
    try:
        done = subprocess.run(  # noqa: S603 - a fixed program; no shell
            [path, *command[1:]],
            input=stdin,
            capture_output=True,
            errors="surrogateescape",
            timeout=PROGRAM_TIMEOUT,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise StartError(f"{command[0]} did not finish within {PROGRAM_TIMEOUT:g} s") from error
    if done.returncode:
        reason = " ".join(done.stderr.split()) or f"exit code {done.returncode}"
        raise StartError(f"{' '.join(command)}: {reason}")
    return done.stdout


@attrs.frozen
class Machine:
    """The machine where the rules are installed. Tests use their own."""

    run: ProgramRunner = run_program
    notes: Path | None = NOTES_DIRECTORY
    """None: the rules are never replaced or removed, so they need no notes."""
    platform: str = sys.platform
    user: int = attrs.field(factory=lambda: os.geteuid() if hasattr(os, "geteuid") else -1)

    def check(self) -> None:
        """Check the requirements first.

        Raises:
            StartError: this is not Linux, or the user is not root.
        """
        if self.platform != "linux":
            raise StartError("capture works only on Linux: use --bind, HTTP_PROXY or the outbound port instead")
        if self.user != 0:
            raise StartError("capture changes kernel rules, and this needs root: run it with sudo")

    @property
    def note(self) -> Path | None:
        """The file with the notes for this process's network namespace."""
        if self.notes is None:
            return None
        with contextlib.suppress(OSError):
            return self.notes / f"capture-{Path('/proc/self/ns/net').stat().st_ino}.json"
        return self.notes / "capture.json"


Notes = Mapping[str, AddedRules]
"""The notes of an installation, by address family."""


def describe(config: CaptureConfig) -> str:
    """The input of ``iptables-restore`` for these rules.

    Raises:
        ConfigError: the configuration is not valid.
    """
    parts = []
    for family, text in zip(FAMILIES, plan(config).texts, strict=True):
        if text:
            parts.append(f"# {_COMMANDS[family]}-restore --noflush\n{text}")
    if config.mode is Mode.TPROXY:
        parts += [
            f"# {' '.join(command)}\n" for command in _route_commands(config.mark, config.route_table, ipv6=config.ipv6)
        ]
    if config.original_source:
        parts += [f"# {' '.join(command)}\n" for command in source_routes("replace", ipv6=config.ipv6)]
    return "".join(parts)


def source_routes(action: str, *, ipv6: bool) -> list[tuple[str, ...]]:
    """The commands that ``replace`` or ``delete`` the ranges of ``net/sources.py`` on this machine.

    A sidecar uses the addresses of its callers while the machine has the range for IPv4. So that command is the last.
    """
    ranges = (IPV6_SOURCES, IPV4_SOURCES) if ipv6 else (IPV4_SOURCES,)
    return [("ip", "route", action, "local", each.cidr, "dev", "lo") for each in ranges]


def add_container_routes(interfaces: Mapping[str, str], scopes: Collection[str], run: ProgramRunner) -> None:
    """Add the routes for ``CaptureConfig.original_source`` to a container that has its rules.

    The kernel needs a route to the caller before it translates a response. An internal network has none to other
    machines, so sockets that already have a local address get one. ``interfaces`` has its interface for ``-4`` and for
    ``-6``, or "". ``scopes``: see ``ipv6_scopes``.
    """
    table = str(CaptureConfig().route_table)
    for family, unbound in (("-4", "0.0.0.0/32"), ("-6", "::/128")):
        if (interface := interfaces[family]) and not run(("ip", family, "route", "show", "default")):
            run(("ip", family, "route", "replace", "default", "dev", interface, "table", table))
            if not run(("ip", family, "rule", "show", "pref", _LAST_RULE)):
                run(("ip", family, "rule", "add", "not", "from", unbound, "lookup", table, "pref", _LAST_RULE))
    for command in source_routes("replace", ipv6=bool(scopes)):
        run(command)


def _remove_source_routes(saved: SavedRules | None, machine: Machine) -> None:
    if saved is not None and SOURCE in saved.chains.get("nat", ()):
        for command in source_routes("delete", ipv6=True):
            with contextlib.suppress(StartError):  # The route may not exist.
                machine.run(command)


def install_rules(config: CaptureConfig, machine: Machine) -> bool:
    """Install the rules, and replace existing ones.

    Returns:
        Whether there were rules before.

    Raises:
        ConfigError: the configuration is not valid.
        StartError: the machine does not support it, ``Mode.TPROXY`` is set, or a program failed. In this case the kernel
            has either the old or the new rules of each table, never a mixture.
    """
    wanted = plan(config)
    if config.mode is Mode.TPROXY:
        raise StartError(
            "--tproxy-mark or --tproxy-route-table needs --dry-run: sidecars use neither, so remove the flag"
        )
    machine.check()
    notes = _read_notes(machine)
    families = [("ipv4", wanted.ipv4)]
    before = {"ipv4": _read_rules("ipv4", machine), "ipv6": _try_read_rules("ipv6", machine)}
    if config.ipv6 or (before["ipv6"] is not None and before["ipv6"].captures):
        families.append(("ipv6", wanted.ipv6))
    rules: dict[str, AddedRules] = {}
    if config.ipv6:
        # Incoming connections continue from this address (proxy/upstream/inbound.py). IPv4 has all of
        # 127.0.0.0/8 for this purpose.
        machine.run(("ip", *_ADD_ADDRESS))
    if not config.original_source:
        _remove_source_routes(before["ipv4"], machine)
    for family, new_rules in families:
        saved = before[family] or _read_rules(family, machine)
        recorded = notes.get(family, {})
        _restore_rules(family, render_rule_replacement(saved, recorded, new_rules), machine)
        rules[family] = find_added_rules(saved, recorded, _read_rules(family, machine))
    for command in source_routes("replace", ipv6=config.ipv6) if config.original_source else ():
        machine.run(command)
    _write_notes(rules, machine)
    return any(each is not None and each.captures for each in before.values())


def install_in_pod(config: CaptureConfig, machine: Machine) -> bool:
    """As ``install_rules``, with IPv6 if the pod has any such address.

    Pods on one bridge reach each other at their link-local addresses, also in a cluster without IPv6. The kernel of
    such a cluster may lack the tables for IPv6, which gives a warning.
    """
    scopes = ipv6_scopes()
    try:
        return install_rules(attrs.evolve(config, ipv6=bool(scopes)), machine)
    except StartError as error:
        if scopes != {"link"}:
            raise
        replaced = install_rules(attrs.evolve(config, ipv6=False), machine)
        logger.warning("connections to the link-local IPv6 address of a pod are not captured: %s", error)
        return replaced


def remove_rules(machine: Machine) -> bool:
    """Remove all rules of meshd.

    Returns:
        Whether there were any.

    Raises:
        StartError: the machine does not support it, or a program failed.
    """
    machine.check()
    notes = _read_notes(machine)
    removed = False
    for family in FAMILIES:
        saved = _read_rules(family, machine) if family == "ipv4" else _try_read_rules(family, machine)
        text = render_rule_replacement(saved, notes.get(family, {}), NO_RULES) if saved is not None else ""
        if text:
            removed = True
            _restore_rules(family, text, machine)
    for command in (("ip", *_DELETE_ADDRESS), *source_routes("delete", ipv6=True)):
        with contextlib.suppress(StartError):  # It may not exist.
            machine.run(command)
    if note := machine.note:
        note.unlink(missing_ok=True)
    return removed


def _restore_rules(family: str, text: str, machine: Machine) -> None:
    if text:
        machine.run((f"{_COMMANDS[family]}-restore", "-w", LOCK_TIMEOUT, "--noflush"), text)


def _read_rules(family: str, machine: Machine) -> SavedRules:
    return parse(machine.run((f"{_COMMANDS[family]}-save",)))


def _try_read_rules(family: str, machine: Machine) -> SavedRules | None:
    """None where the machine has no such tables, and therefore no rules of meshd."""
    try:
        return _read_rules(family, machine)
    except StartError:
        return None


def _route_commands(mark: int, table: int, *, ipv6: bool) -> list[tuple[str, ...]]:
    """For TPROXY: the kernel delivers marked packets to this machine, for any destination."""
    commands: list[tuple[str, ...]] = []
    for family in ("-4", "-6") if ipv6 else ("-4",):
        commands.append(("ip", family, "rule", "add", "fwmark", str(mark), "lookup", str(table)))
        commands.append(("ip", family, "route", "replace", "local", "default", "dev", "lo", "table", str(table)))
    return commands


@attrs.frozen
class _SavedNotes:
    rules: Mapping[str, Mapping[str, tuple[str, ...]]]


def _read_notes(machine: Machine) -> Notes:
    if machine.note is None:
        return {}
    try:
        return read_json(machine.note.read_bytes(), _SavedNotes).rules
    except (OSError, ConfigError):
        # Without notes, the rules that lead to meshd's chains are still known.
        return {}


def _write_notes(notes: Notes, machine: Machine) -> None:
    if machine.note is None:
        return
    content = json.dumps({"rules": notes}, indent=1, default=list)
    try:
        machine.note.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        machine.note.write_text(content, encoding="utf-8")
    except OSError as error:
        raise StartError(
            f"the rules are installed, but the notes about them cannot be written to {machine.notes}: {error.strerror}"
        ) from error


def name_servers(file: Path = Path("/etc/resolv.conf")) -> tuple[str, ...]:
    """The name servers that this machine uses."""
    from meshd.net.dns.client import read_resolv_conf

    # Kernel rules do not accept addresses with a zone.
    return tuple(server.partition("%")[0] for server in read_resolv_conf(file).servers)


def ipv6_scopes(file: Path = IPV6_ADDRESSES) -> set[str]:
    """The scopes of the IPv6 addresses that others can reach: ``global`` and ``link``."""
    try:
        rows = [line.split() for line in file.read_text(encoding="utf-8").splitlines()]
    except OSError:
        return set()
    # The columns are: address, index, prefix length, scope, flags, interface. The address ::6 is meshd's own.
    scopes = {"00": "global", "20": "link"}
    return {scopes[row[3]] for row in rows if len(row) > 3 and row[3] in scopes and int(row[0], 16) != 6}


def has_ipv6(file: Path = IPV6_ADDRESSES) -> bool:
    """Whether this machine has an IPv6 address that other networks can reach."""
    return "global" in ipv6_scopes(file)
