"""The shared state of the control planes: files of the state directory, their history, and lines for every audit log.

Each control plane, and each command on its machine, uses its own directory, as if there were no others. Local changes
are written to the store, and the changes of others are written to the directory. The store is etcd, or Secrets that
behave like it (``kubernetes/``).

With etcd, every control plane has the same key file: one key a line, 32 bytes in base64. The first key encrypts, and all keys
decrypt. To replace a key, add the new one above it. The encryption also covers the name of each entry, so that
entries cannot be exchanged.

=======================  ====================================================================================
``state/now``            the ID of the last change. Every write succeeds only if this key has not changed in the
                         meantime. Changes that other control planes must know first have a new ID.
``state/past``           the files that these changes affected (``changes.py``).
``state/files/F/NAME``   the files of a state directory. Each complete state has its own F.
``state/log/END-ID``     lines of the audit log, until END (seconds since the epoch).
``state/used/...``       the use of quotas (``quotas.py``).
``state/checkpoint/...`` a copy of the files that are not shared, for new pods (``checkpoint.py``).
=======================  ====================================================================================
"""

from __future__ import annotations

import binascii
import contextlib
import hashlib
import logging
import os
import secrets
from base64 import b64decode
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final

import attrs
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from meshd.control.replicas.changes import ChangeLog, Step, parse_change_log
from meshd.control.replicas.client import KeyValueClient
from meshd.control.state.check import explain_unreadable
from meshd.control.state.files import CorruptState, UnreadableState, list_names, read_state, set_aside
from meshd.control.state.table import Sharing, StateFile, Unreadable, find_state_file, names_with
from meshd.disk import files
from meshd.disk.deadlines import DISKS
from meshd.errors import ConfigError
from meshd.net.batches import split_by_size
from meshd.net.clients.etcd import Compare, Event
from meshd.units import KIB

log = logging.getLogger(__name__)


MAX_FILE_SIZE: Final = 512 * KIB
"""The largest file in bytes; etcd accepts requests of 1.5 MiB."""

REPORTS_PREFIX: Final = "control-planes/"
"""Each file in this directory belongs to one control plane and is removed after its end."""
SHARED_DIRECTORIES: Final = names_with(Sharing.SHARED)
"""The shared directories within the state directory. All other files belong to one control plane."""
OPTIONAL_DIRECTORIES: Final = frozenset({"ca", "next-ca"})
"""Directories whose existence has a meaning."""
Stamp = tuple[int, ...]
WRITE_ONCE_STAMP: Final[Stamp] = (0, 0, 0)
Keep = Callable[[str, bytes | None], bool]

KEY_SIZE: Final = 32
"""Bytes: AES-256."""
NONCE_SIZE: Final = 12
"""Bytes. With random nonces, a key may encrypt 2**32 times (NIST SP 800-38D, section 8.3)."""
FORMAT: Final = b"\x01"
HEADER_SIZE: Final = len(FORMAT) + 8
"""The format and the ID of the key."""
CREATE_KEY_HINT: Final = "create a key with: head -c 32 /dev/urandom | base64"

MAX_FILES_PER_REQUEST: Final = 100
"""Files in one request. etcd accepts 128 operations (``--max-txn-ops``)."""
MAX_REQUEST_SIZE: Final = 1000 * 1024
"""Bytes in one request. etcd accepts 1.5 MiB (``--max-request-bytes``), not counting base64."""


def needs_no_agreement(name: str) -> bool:
    """Whether a change of this file needs no agreement with other control planes.

    The use of a token matters only to requests with the same token.
    """
    return name.startswith(("in-use/", REPORTS_PREFIX)) or name.endswith(".used")


def is_protective_file(name: str) -> bool:
    """Whether a loss of this file would allow banned identities, or reject valid ones."""
    state_file = find_state_file(name)
    return state_file is not None and state_file.protects


def is_used_token_marker(name: str, contents: Container[str]) -> bool:
    """Whether a file marks an existing token as used. This must never be undone."""
    return name.endswith(".used") and f"{name.removesuffix('.used')}.json" in contents


def is_shared_name(name: str) -> bool:
    """Whether a name from etcd is valid for a shared file."""
    directory, _, file = name.partition("/")
    return (
        directory in SHARED_DIRECTORIES
        and bool(file)
        and not file.startswith(".")
        and "/" not in file
        and "\0" not in file
    )


@attrs.define(eq=False)
class StateFiles:
    """The files of one state directory."""

    state: Path
    flush: bool = False
    """Whether to wait for the disk. A control plane does not, because it can read the store again."""
    known: dict[str, bytes] = attrs.field(factory=dict, init=False, repr=False)
    _synced_stamps: dict[str, Stamp] = attrs.field(factory=dict, init=False)
    _changed_stamps: dict[str, Stamp] = attrs.field(factory=dict, init=False)
    skipped: dict[str, OSError] = attrs.field(factory=dict, init=False)
    """The files that ``differences`` has left out, because they are unreadable or too large for the store."""
    _unwritten: dict[str, bytes | None] = attrs.field(factory=dict, init=False, repr=False)
    _times: tuple[int, ...] = attrs.field(default=(), init=False)

    def may_have_changed(self) -> bool:
        """Whether a file was created, removed or replaced since ``differences``.

        This check is fast, but may miss a change of the last moment.
        """
        return self._directory_times() != self._times

    def differences(self) -> dict[str, bytes | None]:
        """Return the local files that differ from etcd; None for missing files. Raises OSError."""
        # A file that the disk has rejected would look like a local change, and undo the change of another control plane.
        self._write({})
        found: dict[str, bytes | None] = {}
        self._times = self._directory_times()
        local = dict(self._scan())
        self._changed_stamps = {}
        before, self.skipped = self.skipped, {}
        for name, stamp in local.items():
            if stamp and self._synced_stamps.get(name) == stamp:
                continue
            try:
                data = self._read_to_share(name)
            except OSError as error:
                if name not in before:
                    log.warning(
                        "a file of the state directory cannot be shared with the other control planes",
                        extra={"file": str(self.state / name), "error": str(error)},
                    )
                self.skipped[name] = error
                continue
            if data is None:
                continue
            if data == self.known.get(name):
                self._synced_stamps[name] = stamp
            else:
                found[name], self._changed_stamps[name] = data, stamp
        # The reports of other control planes are removed with their leases.
        found |= {name: None for name in self.known.keys() - local.keys() if not name.startswith(REPORTS_PREFIX)}
        return found

    def _read_to_share(self, name: str) -> bytes | None:
        try:
            data = self._read(name)
        except CorruptState:
            if name not in self.known:
                raise
            # Other errors may hide a valid change, but here the store has the only usable version.
            self.restore([name])
            return None
        if data is not None and len(data) > MAX_FILE_SIZE:
            raise OSError(f"it is larger than {MAX_FILE_SIZE} bytes")
        return data

    def _read(self, name: str) -> bytes | None:
        """Return the content of a file, if it has the declared type or comes from the store. Raises UnreadableState."""

        def check_type(data: bytes) -> bytes:
            # With any content, this file keeps other control planes from accepting the token.
            is_new_use = name.endswith(".used") and name not in self.known
            if data != self.known.get(name) and not is_new_use:
                state_file = find_state_file(name)
                if state_file is not None and state_file.parse is not None:
                    state_file.parse(data)
            return data

        return read_state(self.state / name, check_type)

    def _unreadable_files(self) -> Iterator[tuple[str, StateFile]]:
        """Yield the skipped files whose content a control plane needs."""
        for name, error in self.skipped.items():
            state_file = find_state_file(name)
            if isinstance(error, UnreadableState) and state_file and state_file.unreadable is not Unreadable.UNUSED:
                yield name, state_file

    def unwritten_bans(self) -> dict[str, bytes]:
        """Return the bans from etcd that the disk has rejected, by file name."""
        unwritten = self._unwritten.items()
        return {name.removeprefix("bans/"): data for name, data in unwritten if data and name.startswith("bans/")}

    def contents(self) -> dict[str, bytes]:
        """Return the local files for a new state. Raises ConfigError if a required one is unreadable."""
        self.known, self._synced_stamps = {}, {}
        with explain_unreadable(self.state):
            found = self.differences()
            for name, state_file in self._unreadable_files():
                if state_file.is_required or state_file.protects:
                    raise self.skipped[name]
        # A report needs a lease. Without one it would stay, and every rotation would wait for its control plane.
        return {name: data for name, data in found.items() if data is not None and not name.startswith(REPORTS_PREFIX)}

    def assume_equal(self) -> None:
        """Assume that etcd contains the local files, as it did at the last contact."""
        self.mark_synced(self.differences())

    def mark_synced(self, changes: Mapping[str, bytes | None]) -> None:
        """Record that etcd now contains these files, as they were found."""
        for name, data in changes.items():
            self._note(name, data)
            if data is not None and name in self._changed_stamps:
                self._synced_stamps[name] = self._changed_stamps[name]

    def take(self, changes: Mapping[str, bytes | None]) -> None:
        """Write these files from etcd to the directory.

        Raises:
            OSError: they cannot be written.
        """
        for name, data in changes.items():
            self._note(name, data)
        self._write(changes)

    def take_all(self, contents: Mapping[str, bytes], keep: Keep) -> tuple[str, ...]:
        """Make the directory equal to these files from etcd.

        Args:
            contents: All files in etcd.
            keep: Decides about each local difference: True keeps the local version.

        Returns:
            The files whose local version was kept.

        Raises:
            OSError: they cannot be written.
        """
        self._write({})
        self.known, self._synced_stamps = dict(contents), {}
        others = self.differences()
        # An outdated file would look like a local change as soon as it is readable again.
        others |= {name: b"" for name, _ in self._unreadable_files()}
        others |= {
            name: None for name in contents if name.startswith(REPORTS_PREFIX) and not (self.state / name).exists()
        }
        kept = tuple(name for name, data in others.items() if not name.startswith(REPORTS_PREFIX) and keep(name, data))
        self._write({name: contents.get(name) for name in others if name not in kept})
        return kept

    def retry_writes(self, contents: Mapping[str, bytes]) -> None:
        """Repeat the writes that the disk has rejected, with the new bans among these files from etcd.

        Raises:
            OSError: it rejects them again. The bans are then in ``unwritten_bans``.
        """
        if self._unwritten:
            bans = (name for name in contents if name.startswith("bans/"))
            self.take({name: contents[name] for name in bans if contents[name] != self.known.get(name)})

    def restore(self, names: Iterable[str]) -> None:
        """Restore these files from etcd.

        Raises:
            OSError: they cannot be written.
        """
        self._write({name: self.known.get(name) for name in names})

    def touch(self, now: float) -> None:
        """Renew the timestamps of the reports. It shows that their control planes are running."""
        for name in self.known:
            if name.startswith(REPORTS_PREFIX):
                with contextlib.suppress(OSError):
                    files.touch(self.state / name, now)

    def _note(self, name: str, data: bytes | None) -> None:
        self._synced_stamps.pop(name, None)
        if data is None:
            self.known.pop(name, None)
        else:
            self.known[name] = data

    def _directory_times(self) -> tuple[int, ...]:
        return tuple(_mtime(self.state / directory) for directory in SHARED_DIRECTORIES)

    def _scan(self) -> Iterator[tuple[str, Stamp]]:
        for directory in SHARED_DIRECTORIES:
            for name in list_names(self.state / directory):
                if directory == "tokens":
                    # There may be thousands of them, and their content never changes.
                    yield f"tokens/{name}", WRITE_ONCE_STAMP
                else:
                    yield f"{directory}/{name}", files.stamp(self.state / directory / name)

    def _write(self, changes: Mapping[str, bytes | None]) -> None:
        self._unwritten |= changes
        self._write_files(self._unwritten)
        self._unwritten = {}

    def _write_files(self, changes: Mapping[str, bytes | None]) -> None:
        before = {
            directory: _mtime(self.state / directory) for directory in {name.partition("/")[0] for name in changes}
        }
        certificate, key = changes.get("ca/root.pem"), changes.get("ca/key.pem")
        if certificate and key:
            # A reader at this moment must find a key with its certificate; see ``OwnCa.activate``.
            old = self._read_or_set_aside("ca/root.pem") or b""
            self._replace("ca/root.pem", certificate + old)
        for name, data in sorted(changes.items()):
            present = self._read_or_set_aside(name)
            if data is None:
                files.remove(self.state / name)
            elif present != data:
                self._replace(name, data)
        for directory, time in before.items():
            path = self.state / directory
            if directory in OPTIONAL_DIRECTORIES:
                with contextlib.suppress(OSError):
                    DISKS.change(self.state, path.rmdir)
            # Two changes within one clock tick leave the directory's time unchanged, and a reader would miss the second
            # one.
            if time and _mtime(path) == time:
                DISKS.change(self.state, partial(os.utime, path, ns=(time, time + 1)))

    def _read_or_set_aside(self, name: str) -> bytes | None:
        try:
            return self._read(name)
        except UnreadableState as error:
            set_aside(error)
            return None

    def _replace(self, name: str, data: bytes) -> None:
        path = self.state / name
        if not path.parent.exists():
            files.ensure_directory(path.parent)
        files.write(path, data, flush=self.flush)


def _mtime(path: Path) -> int:
    try:
        return path.stat().st_mtime_ns
    except OSError:
        return 0


def _key_id(key: bytes) -> bytes:
    """Return the ID of a key, which is stored with the encrypted data."""
    return hashlib.sha256(b"meshd state key\0" + key).digest()[:8]


@attrs.frozen
class Encryption:
    """Encrypts the data in etcd, so that readers of etcd or its backups cannot use it. The first key encrypts."""

    keys: tuple[bytes, ...] = attrs.field(repr=False)
    random_bytes: Callable[[int], bytes] = os.urandom

    @classmethod
    def of(cls, text: str) -> Encryption:
        """Parse a key file.

        Raises:
            ConfigError: it contains no key, or something else.
        """
        keys = []
        for number, line in enumerate(text.split("\n"), 1):
            if plain := line.strip():
                try:
                    key = b64decode(plain, validate=True)
                except (binascii.Error, ValueError):
                    key = b""
                if len(key) != KEY_SIZE:
                    raise ConfigError(
                        f"line {number} is not a key: expected {KEY_SIZE} bytes in base64; {CREATE_KEY_HINT}"
                    )
                keys.append(key)
        if not keys:
            raise ConfigError(f"the file contains no key; {CREATE_KEY_HINT}")
        return cls(tuple(keys))

    def encrypt(self, name: str, text: bytes) -> bytes:
        """Encrypt the data for a name."""
        key, nonce = self.keys[0], self.random_bytes(NONCE_SIZE)
        return FORMAT + _key_id(key) + nonce + AESGCM(key).encrypt(nonce, text, name.encode())

    def is_old(self, sealed: bytes) -> bool:
        """Whether the data must be encrypted again, because the first key has changed."""
        return not sealed.startswith(FORMAT + _key_id(self.keys[0]))

    def decrypt(self, name: str, sealed: bytes) -> bytes:
        """Decrypt the data for a name.

        Raises:
            ConfigError: the key is unknown, or the data was changed or belongs to another name.
        """
        header, rest = sealed[:HEADER_SIZE], sealed[HEADER_SIZE:]
        key = next((each for each in self.keys if FORMAT + _key_id(each) == header), None)
        if key is None:
            raise ConfigError(
                f"{name} in etcd is encrypted with an unknown key: give every control plane the same --state-key file"
            )
        try:
            return AESGCM(key).decrypt(rest[:NONCE_SIZE], rest[NONCE_SIZE:], name.encode())
        except (InvalidTag, ValueError) as error:
            raise ConfigError(
                f"{name} in etcd was not written by a control plane, or was changed: restore it from a backup"
            ) from error


class NoEncryption:
    """For Secrets, which the cluster protects."""

    def encrypt(self, _name: str, text: bytes) -> bytes:
        """Return the data unchanged."""
        return text

    decrypt = encrypt

    def is_old(self, _sealed: bytes) -> bool:
        """There is no key that could change."""
        return False


Files = Mapping[str, bytes | None]


@attrs.define(eq=False)
class StateStore:
    """Reads and writes the shared state.

    Asynchronous methods raise ``ServiceError`` if the store does not respond, and ``ConfigError`` for invalid data.
    """

    client: KeyValueClient
    prefix: str
    encryption: Encryption | NoEncryption
    place: str = "etcd"
    """The name of the store in messages."""
    lease: str = ""
    """The lease with which the reports of this control plane expire."""
    change_log: ChangeLog | None = attrs.field(default=None, init=False)
    _revisions: dict[str, int] = attrs.field(factory=dict, init=False)
    _gone: dict[str, int] = attrs.field(factory=dict, init=False)
    """Removed files, until the watch has reported their removal."""
    old: frozenset[str] = attrs.field(default=frozenset(), init=False)
    """Files that are encrypted with an old key."""
    written: int = attrs.field(default=0, init=False)
    """The revision of the last write from here."""

    @property
    def _latest_key(self) -> str:
        return f"{self.prefix}now"

    @property
    def _history_key(self) -> str:
        return f"{self.prefix}past"

    def _history_values(self, change_log: ChangeLog) -> dict[str, bytes]:
        return {
            self._latest_key: change_log.newest.id.encode(),
            self._history_key: self.encryption.encrypt("past", change_log.to_bytes()),
        }

    def _file_values(self, folder: str, part: Files) -> dict[str, bytes]:
        return {folder + name: self.encryption.encrypt(name, data) for name, data in part.items() if data is not None}

    def _folder(self, change_log: ChangeLog | None = None) -> str:
        found = change_log or self.change_log
        assert found is not None
        return f"{self.prefix}files/{found.folder}/"

    async def read_change_log(self) -> tuple[ChangeLog | None, int]:
        """Return the present history, None if there is none, and the revision of etcd."""
        item, revision = await self.client.get(self._latest_key)
        if item is not None and self.change_log is not None and item.value == self.change_log.newest.id.encode():
            return self.change_log, revision
        found, revision = await self.client.get_some((self._latest_key, self._history_key))
        if self._latest_key not in found or self._history_key not in found:
            return None, revision
        return parse_change_log(self.encryption.decrypt("past", found[self._history_key].value)), revision

    async def has_state(self) -> bool:
        """Whether a control plane has written a state here."""
        change_log, _ = await self.read_change_log()
        return change_log is not None

    async def read(self, names: Iterable[str], change_log: ChangeLog) -> dict[str, bytes | None]:
        """Return the present content of some files; None for missing files."""
        wanted, folder = sorted(names), self._folder(change_log)
        contents: dict[str, bytes | None] = {}
        for at in range(0, len(wanted), MAX_FILES_PER_REQUEST):
            part = wanted[at : at + MAX_FILES_PER_REQUEST]
            found, revision = await self.client.get_some([folder + name for name in part])
            for name in part:
                item = found.get(folder + name)
                self._note(name, item.revision if item else revision, gone=item is None)
                contents[name] = self.encryption.decrypt(name, item.value) if item else None
        return contents

    def _note(self, name: str, revision: int, *, gone: bool) -> None:
        target, other = (self._gone, self._revisions) if gone else (self._revisions, self._gone)
        target[name] = revision
        other.pop(name, None)

    async def read_all(self, change_log: ChangeLog) -> dict[str, bytes]:
        """Return all files."""
        found = await self.client.get_all(self._folder(change_log))
        contents = {name: item for name, item in found.items() if is_shared_name(name)}
        self.old = frozenset(name for name, item in contents.items() if self.encryption.is_old(item.value))
        self._revisions, self._gone = {name: item.revision for name, item in contents.items()}, {}
        return {name: self.encryption.decrypt(name, item.value) for name, item in contents.items()}

    async def write(self, changes: Files, lines: bytes, end: float) -> bool:
        """Write files, and log lines that are kept until ``end``.

        Return False if another control plane was faster.

        In that case some of the files may already be written.
        """
        parts = list(_split_files(changes)) or [{}]
        for number, part in enumerate(parts, 1):
            if not await self._write(part, lines if number == len(parts) else b"", end):
                return False
        return True

    async def _write(self, part: Files, lines: bytes, end: float) -> bool:
        assert self.change_log is not None
        change_log, folder, identifier = self.change_log, self._folder(), secrets.token_hex(8)
        compares = [Compare(self._latest_key, value=change_log.newest.id.encode())]
        compares += [Compare(folder + name, self._revisions.get(name, 0)) for name in part]
        puts = self._file_values(folder, part)
        leases = {key: self.lease for key in puts if self.lease and key.startswith(folder + REPORTS_PREFIX)}
        if any(not needs_no_agreement(name) for name in part):
            change_log = change_log.with_step(Step.after(change_log.newest, identifier, part))
            puts |= self._history_values(change_log)
        if lines:
            name = _log_name(end, identifier)
            puts[self.prefix + name] = self.encryption.encrypt(name, lines)
        gone = [folder + name for name, data in part.items() if data is None]
        revision = await self.client.change(compares, puts, gone, leases)
        if revision is None:
            # The response to the first attempt may have been lost. If so, the last change is ours.
            item, _ = await self.client.get(self._latest_key)
            if item is None or item.value != identifier.encode():
                return False
            revision = item.revision
        self.change_log, self.written = change_log, revision
        self.old -= part.keys()
        for name, data in part.items():
            self._note(name, revision, gone=data is None)
        return True

    async def write_lines(self, lines: Iterable[tuple[bytes, float]]) -> bool:
        """Write any number of log lines, each with the time until which it is kept. Return as ``write``."""
        for text, end in _split_lines(lines):
            if not await self.write({}, text, end):
                return False
        return True

    async def put_lines(self, lines: Iterable[tuple[bytes, float]]) -> None:
        """Write the log lines of a state that is not in force yet."""
        for text, end in _split_lines(lines):
            await self.put_once(_log_name(end, secrets.token_hex(8)), text)

    async def read_keys(self) -> dict[str, bytes]:
        """Return all keys as they are stored, without the prefix."""
        return {name: item.value for name, item in (await self.client.get_all(self.prefix)).items()}

    async def write_keys(self, values: Files) -> None:
        """Write values of ``read_keys``. None deletes a key."""
        for part in _split_files({self.prefix + name: value for name, value in values.items()}):
            puts = {key: value for key, value in part.items() if value is not None}
            await self.client.change((), puts, part.keys() - puts.keys())

    async def initialize(
        self, contents: Mapping[str, bytes], mesh: str, number: int, replaced: ChangeLog | None = None
    ) -> bool:
        """Put a complete state into force in one step. Return False if there is another one than ``replaced``."""
        change_log = ChangeLog(mesh, secrets.token_hex(4), (Step(number, secrets.token_hex(8)),))
        folder, files_of_all = self._folder(change_log), f"{self.prefix}files/"
        for part in _split_files(contents):
            await self.client.change((), self._file_values(folder, part))
        written = self._history_values(change_log)
        unchanged = Compare(self._latest_key, value=replaced.newest.id.encode() if replaced else None)
        if await self.client.change([unchanged], written) is None:
            item, _ = await self.client.get(self._latest_key)
            if item is None or item.value != written[self._latest_key]:
                await self.client.remove(folder, folder[:-1] + "0")
                return False
        # Remove the files of an older state, and those of unfinished writes by others. In ASCII, "0" follows "/".
        await self.client.remove(files_of_all, folder)
        await self.client.remove(folder[:-1] + "0", files_of_all[:-1] + "0")
        return True

    def take(self, event: Event) -> tuple[str, bytes | None] | None:
        """Return the file in an event of a watch if it needs no agreement, unless it is already known.

        All other changes and removals come from the history, which can only be written with the key.
        """
        name = event.key.removeprefix(self._folder())
        if name == event.key or not is_shared_name(name) or not needs_no_agreement(name):
            return None
        if event.value is None and not name.startswith(REPORTS_PREFIX):
            return None
        gone = self._gone.get(name, 0)
        if event.revision >= gone:
            self._gone.pop(name, None)
        if event.revision <= max(gone, self._revisions.get(name, 0)):
            return None
        self._note(name, event.revision, gone=event.value is None)
        return name, None if event.value is None else self.encryption.decrypt(name, event.value)

    def is_step(self, event: Event) -> bool:
        """Whether another control plane has made a change that is not known here."""
        assert self.change_log is not None
        return event.key == self._latest_key and event.value != self.change_log.newest.id.encode()

    def lines(self, event: Event) -> bytes:
        """Return the audit log lines in an event of a watch."""
        name = event.key.removeprefix(self.prefix)
        return self._lines(name, event.value) if event.value and name.startswith("log/") else b""

    def _lines(self, name: str, value: bytes) -> bytes:
        try:
            return self.encryption.decrypt(name, value)
        except ConfigError as error:
            # The other events must be handled nevertheless.
            log.warning("lines for the audit log cannot be read and are ignored", extra={"error": str(error)})
            return b""

    async def read_log(self, after: int) -> list[tuple[int, bytes]]:
        """Return the log lines since a revision of etcd in their order, each with its revision."""
        found = await self.client.get_all(f"{self.prefix}log/", after)
        fresh = sorted((item.revision, name, item.value) for name, item in found.items())
        return [(revision, self._lines(f"log/{name}", value)) for revision, name, value in fresh]

    async def put_once(self, name: str, text: bytes) -> None:
        """Write a key that is never written again."""
        key = self.prefix + name
        await self.client.change([Compare(key)], {key: self.encryption.encrypt(name, text)})

    async def sweep(self, now: float) -> None:
        """Delete expired keys."""
        for kind in ("log/", "used/"):
            await self.client.remove(f"{self.prefix}{kind}0", f"{self.prefix}{kind}{round(now):011d}")


def _log_name(end: float, identifier: str) -> str:
    return f"log/{round(end):011d}-{identifier}"


def _split_lines(lines: Iterable[tuple[bytes, float]]) -> Iterator[tuple[bytes, float]]:
    for part in split_by_size(lines, lambda each: len(each[0]), MAX_FILE_SIZE):
        yield b"".join(line for line, _ in part), max(end for _, end in part)


def _split_files(contents: Files) -> Iterator[dict[str, bytes | None]]:
    """Divide files into requests of the allowed size. The files of the signing CA come first, and together."""
    ordered = sorted(contents.items(), key=lambda each: (each[0].startswith(("tokens/", "bans/")), each[0]))
    return map(dict, split_by_size(ordered, lambda each: len(each[1] or b""), MAX_REQUEST_SIZE, MAX_FILES_PER_REQUEST))
