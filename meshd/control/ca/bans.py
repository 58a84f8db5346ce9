"""Banned identities, nodes and single certificates: one file for each in the state directory.

Every user with write access to the state directory can ban, as with join tokens: ``meshd cert ban`` does not need a
running control plane. A running control plane reads the directory before it signs anything, and every few seconds. It
sends the bans to every proxy together with the mesh's roots.
"""

from __future__ import annotations

import hashlib
import json
import logging
import re
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final

import attrs

from meshd.certs.spiffe.federation import write_banned
from meshd.certs.spiffe.id import SpiffeId
from meshd.control.ca.serials import machine_prefix, prefix_of
from meshd.control.state.files import UnreadableState, list_state, load_state
from meshd.disk import files
from meshd.errors import ConfigError, IdentityError, LinkFault
from meshd.protocol.messages.proxy import CONTROL_PATH, MAX_PEM_SIZE, MAX_REASON_LENGTH, is_name
from meshd.protocol.messages.returns import RETURN_PERIOD
from meshd.protocol.snapshot.codec import read_json
from meshd.text import mask_unprintable

log = logging.getLogger(__name__)


IDENTITY: Final = "identity"
NODE: Final = "node"
SERIAL: Final = "serial"
_PREFIX: Final = "prefix"


_FILE = re.compile(r"[0-9a-f]{32}\.json")
_SERIAL = re.compile(r"[0-9a-f]{8,40}")
UNKNOWN_VERSION: Final = (-1, -1)
MISSING_VERSION: Final = (0, 0)
MAX_CLOCK_TICK: Final = 2.0
"""Seconds. Two changes within one tick of a file system's clock give a directory the same modification time."""
Stamp = frozenset[tuple[str, tuple[int, ...]]]


@attrs.frozen
class Ban:
    """One ban. Times are seconds since the epoch."""

    kind: str
    """``identity``, ``node`` or ``serial``."""
    name: str
    """A SPIFFE ID, the name of a node, or a serial number in hexadecimal."""
    since: float
    reason: str = ""
    serials: Mapping[str, float] = attrs.field(factory=dict)
    """The certificates that proxies reject because of this ban, and when each would expire."""

    @property
    def key(self) -> tuple[str, str]:
        """The ban's unique key."""
        return self.kind, self.name


def check_name(kind: str, name: str, trust_domain: str) -> str:
    """Return the stored form of a name that can be banned.

    Raises:
        ConfigError: it cannot be banned.
    """
    if kind == NODE:
        if not is_name(name):
            raise ConfigError(f"{name!r} is not a valid node name; `meshd proxy-status` lists the nodes")
        return name
    if kind == SERIAL:
        if not is_serial(name):
            raise ConfigError(
                f"{name!r} is not a serial number: expected 8 to 40 hexadecimal digits, as `meshd cert show` "
                "prints them. For the name of a proxy or node, use --node"
            )
        return _plain_serial(name)
    try:
        identity = SpiffeId.parse(name)
    except IdentityError as error:
        raise ConfigError(str(error)) from error
    if not identity.path:
        raise ConfigError(
            f"{name} is a whole trust domain, which cannot be banned: remove its root certificates instead"
        )
    if (identity.trust_domain, identity.path) == (trust_domain, CONTROL_PATH):
        raise ConfigError("the identity of the control plane cannot be banned")
    return str(identity)


def is_serial(name: str) -> bool:
    """Whether a name is a serial number, in one of the forms that programs print."""
    return _SERIAL.fullmatch(_plain_serial(name)) is not None


def _plain_serial(name: str) -> str:
    return name.lower().replace(":", "").lstrip("0")


def node_names(node: str, identity: str) -> tuple[str, ...]:
    """Return the names under which a node can be banned: in all namespaces, and in that of its identity."""
    namespace = identity.partition("/ns/")[2].partition("/")[0]
    return (node, f"{node}.{namespace}") if namespace else (node,)


class Bans:
    """The bans of one directory. Several instances may use the same directory."""

    def __init__(
        self, directory: Path, wall_clock: Callable[[], float], unwritten: Callable[[], Mapping[str, bytes]] = dict
    ) -> None:
        """Use a directory. The first ban creates it."""
        self._directory = directory
        self._wall_clock = wall_clock
        self.unwritten = unwritten
        """The files from other control planes that a full or stalled disk has rejected. They are in force too."""
        self._files: dict[str, Ban] = {}
        self._known: tuple[Ban, ...] = ()
        self._by_key: dict[tuple[str, str], Ban] = {}
        self._read_stamp: Stamp = frozenset()
        self._sent_stamp: Stamp = frozenset()
        self._directory_version: tuple[int, ...] = UNKNOWN_VERSION
        self.error: UnreadableState | None = None
        """Why the last read may have missed a ban."""

    def add(self, ban: Ban) -> None:
        """Add or replace a ban.

        Raises:
            ConfigError: it cannot be written.
        """
        files.ensure_directory(self._directory)
        try:
            files.write(self._path(ban.key), json.dumps(attrs.asdict(ban)).encode())
        except OSError as error:
            raise ConfigError(f"the ban cannot be stored: {error.strerror}", origin=str(self._directory)) from error

    def remove(self, kind: str, name: str) -> bool:
        """Remove a ban. Return False if it does not exist."""
        return files.remove(self._path((kind, name)))

    def changed(self) -> bool:
        """Return whether the bans have changed since the last call of ``text``."""
        try:
            return self._stamp() != self._sent_stamp
        except OSError:
            return False

    @property
    def all(self) -> tuple[Ban, ...]:
        """Every ban in force, the oldest first.

        This is read for every request, so it first checks whether the directory has changed.
        """
        unwritten = self.unwritten()
        directory = files.stamp(self._directory) or MISSING_VERSION
        if directory == self._directory_version and not unwritten:
            return self._known
        before, self.error = self.error, None
        try:
            stamp = found = self._stamp()
        except UnreadableState as error:
            self._note_error(error, before)
            return self._known
        if stamp != self._read_stamp or before is not None:
            bans: dict[str, Ban] = {}
            for each in found:
                name = each[0]
                ban = self._files.get(name)
                try:
                    if name in unwritten:
                        ban = _parse_ban(unwritten[name], self._directory / name) or ban
                    elif each not in self._read_stamp:
                        ban = load_state(self._directory / name, Ban)
                except UnreadableState as error:
                    self._note_error(error, before)
                    # The file is read again next time.
                    stamp = stamp - {each}
                if ban is not None:
                    bans[name] = ban
            self._files, self._read_stamp = bans, stamp
            self._index(bans.values())
        is_settled = abs(time.time() - directory[0] / 1e9) > MAX_CLOCK_TICK  # noqa: TID251 - the clock of files
        self._directory_version = directory if stamp is found and is_settled and not unwritten else UNKNOWN_VERSION
        return self._known

    def _index(self, bans: Iterable[Ban]) -> None:
        self._known = tuple(sorted(bans, key=lambda ban: ban.since))
        self._by_key = {(SERIAL, serial): ban for ban in self._known for serial in ban.serials}
        self._by_key |= {(_PREFIX, machine_prefix(ban.name)): ban for ban in self._known if ban.kind == NODE}
        self._by_key |= {ban.key: ban for ban in self._known}

    def _note_error(self, error: UnreadableState, before: UnreadableState | None) -> None:
        self.error = error
        if before is None:
            log.error("%s; the known bans stay active", error)

    def identities(self) -> Mapping[str, str]:
        """The banned identities with the reasons."""
        return {ban.name: ban.reason for ban in self.all if ban.kind == IDENTITY}

    def text(self) -> str:
        """The text that proxies receive (``certs/spiffe/federation.py``). It contains only certificates that have not expired."""
        now = self._wall_clock()
        # An edit inside a file leaves the directory's modification time unchanged.
        self._directory_version = UNKNOWN_VERSION
        bans = self.all
        self._sent_stamp = self._read_stamp
        serials = {int(serial, 16) for ban in bans for serial, end in ban.serials.items() if end > now}
        found = write_banned((ban.name for ban in bans if ban.kind == IDENTITY), serials)
        if len(found) > MAX_PEM_SIZE:
            raise IdentityError(
                f"{len(found.splitlines())} bans are more than proxies can receive: create a new root certificate "
                "instead"
            )
        return found

    def check(self, identity: str, *, node: str = "", serial: str = "") -> None:
        """Check whether the sender of a request is banned.

        Args:
            identity: The SPIFFE ID.
            node: The name of the node, "" if it is unknown.
            serial: The serial number of its certificate in hexadecimal, or only its ``machine_prefix``; or "".

        Raises:
            IdentityError: it is banned. The message contains the reason if one was given.
        """
        if not self.all:
            return
        nodes = ((NODE, each) for each in node_names(node, identity))
        for key in ((IDENTITY, identity), *nodes, (SERIAL, serial), (_PREFIX, prefix_of(serial))):
            if (ban := self._by_key.get(key)) is not None:
                subject = "this certificate" if ban.kind == SERIAL else f"{ban.kind} {ban.name}"
                reason = f": {ban.reason}" if ban.reason else ""
                message = f"{subject} is banned from the mesh{reason}; `meshd cert unban` removes the ban"
                raise IdentityError(message).with_link_fault(LinkFault.BANNED)

    def _path(self, key: tuple[str, str]) -> Path:
        return self._directory / f"{hashlib.sha256(' '.join(key).encode()).hexdigest()[:32]}.json"

    def _stamp(self) -> Stamp:
        """The names and versions of all files. Raises UnreadableState."""
        found = {path.name: files.stamp(path) for path in list_state(self._directory)}
        found |= {name: (hash(data),) for name, data in self.unwritten().items()}
        return frozenset((name, version) for name, version in found.items() if _FILE.fullmatch(name))


def _parse_ban(source: bytes, path: Path) -> Ban | None:
    try:
        return read_json(source, Ban)
    except ConfigError:
        log.error("a ban file is invalid and has no effect: repeat the ban", extra={"file": str(path)})  # noqa: TRY400
        return None


def sanitize_reason(text: str) -> str:
    """Return the reason on one line, with printable characters only."""
    return mask_unprintable(text[:MAX_REASON_LENGTH], " ")


def active_bans(bans: Iterable[Ban], now: float) -> tuple[Ban, ...]:
    """Leave out the bans of certificates with which no machine can return any more."""
    oldest_end = now - RETURN_PERIOD
    return tuple(ban for ban in bans if ban.kind != SERIAL or any(end > oldest_end for end in ban.serials.values()))
