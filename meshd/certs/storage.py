"""The files that a proxy keeps on disk: its last valid identity, configuration and gateway secrets.

A proxy uses them at its start if no control plane responds. All files are private (0700, 0600) and complete
(``disk/files.py``). Unreadable or invalid files are ignored with one log line, because the proxy also works
without them. A full disk never stops a proxy, and is only logged.

Only one process may use a directory. A lock ensures this, and the system releases it when the process ends. During a
hot restart, the new process shares the lock with the old one. Both may write until the old one has ended, and every
file stays complete.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
import os
import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import attrs
import trio

from meshd.certs.spiffe.svid import Identity, SecretMaterial
from meshd.certs.x509.roots import split_pem
from meshd.disk import files
from meshd.disk.locks import LockError, open_locked
from meshd.errors import ConfigError, IdentityError
from meshd.net.handover import TransferableResources
from meshd.net.writes import STATE_WRITES
from meshd.protocol.snapshot.codec import read_json
from meshd.units import KIB, MIB

log = logging.getLogger(__name__)

IDENTITY = "identity.json"
JOINED_WITH = "joined-with"
"""The trust bundle that was configured when the identity was issued."""
ORIGIN = "origin.json"
MAX_IDENTITY_SIZE = 1 * MIB
MAX_NAMES_SIZE = 64 * KIB
MAX_MANIFEST_SIZE = 1 * MIB
SECRETS = "secrets.json"
MAX_SECRETS_SIZE = 256 * MIB
SECRET_FILES = tuple(f"secrets-{number}.json" for number in range(32))
MAX_SECRETS_IN_ONE_FILE = 100
"""More secrets are divided among ``SECRET_FILES``, so that a renewal does not write all of them."""
MAX_PART_SIZE = 16 * MIB
"""The same limit as for reading a snapshot (``protocol/snapshot/decoder.py``)."""

_DIGEST_LENGTH = 64
_DIGEST = re.compile(r"[0-9a-f]{64}")

T = TypeVar("T")
DISK_TIMEOUT = 10.0
"""Seconds after which a write counts as failed, so that the proxy can fetch the next configuration."""


@attrs.frozen
class SavedOrigin:
    """See ``agent/origin.py``."""

    stamp: str = ""
    extra_roots: str = ""


class Keystore:
    """A private directory. Created by ``Keystore.open``, and closed by the caller of that function."""

    def __init__(
        self, directory: Path, lock: int, resources: TransferableResources, shared_parts: dict[str, bytes] | None
    ) -> None:
        self.directory = directory
        """The private directory."""
        self._resources = resources
        self._parts = directory / "parts"
        self._shared_parts = shared_parts
        # The lock's descriptor is None after the close.
        self._lock: int | None = lock
        self._secrets: dict[str, list[SecretMaterial] | None] = dict.fromkeys((SECRETS, *SECRET_FILES))
        """The content of the files that may exist; None if it is unknown."""
        self.failures = 0
        self.problem = ""

    @classmethod
    def open(
        cls,
        directory: Path,
        resources: TransferableResources | None = None,
        shared_parts: dict[str, bytes] | None = None,
    ) -> Keystore:
        """Open and lock a directory. Create it if it does not exist.

        Args:
            directory: The directory.
            resources: Contains the lock of a previous process, if there is one, and receives ours.
            shared_parts: It gets the parts in place of the directory, and loses none (``agent/shared_parts.py``).

        Raises:
            ConfigError: it cannot be made private or locked, or another process uses it.
        """
        files.ensure_directory(directory)
        files.ensure_directory(directory / "parts")
        resources = resources if resources is not None else TransferableResources()
        name = _lock_name(directory)
        lock = resources.take_lock(name)
        if lock is None:
            lock = _lock(directory)
        resources.hold_lock(name, lock)
        return cls(directory, lock, resources, shared_parts)

    def close(self) -> None:
        """Release the directory. Idempotent."""
        if self._lock is not None:
            STATE_WRITES.join()
            self._resources.drop_lock(_lock_name(self.directory))
            os.close(self._lock)
            self._lock = None

    async def write(self, function: Callable[[], None]) -> bool:
        """Run a function with ``save_`` calls outside of the event loop. Return whether all of them succeeded.

        Cancellation: is delayed, or the next start could use older policies than those in force.
        """
        failures, has_returned = self.failures, False

        def run() -> None:
            nonlocal has_returned
            function()
            has_returned = True

        with trio.move_on_after(2 * DISK_TIMEOUT, shield=True):
            if await STATE_WRITES.wait_idle(DISK_TIMEOUT):
                STATE_WRITES.submit((self, "configuration"), run)
                if await STATE_WRITES.wait_idle(DISK_TIMEOUT):
                    return has_returned and self.failures == failures
        self._record_failure("configuration", "the disk does not respond")
        return False

    def load_identity(self) -> Identity | None:
        """Return the last stored identity, even if it has expired."""
        return self._load(IDENTITY, MAX_IDENTITY_SIZE, _read_identity)

    def save_identity(self, identity: Identity) -> None:
        """Store an identity: key, chain and roots in one file, so that they always match."""
        self._save(IDENTITY, json.dumps(_fields_of(identity)).encode())

    def joined_with(self, trust_bundle: str) -> bool:
        """Return whether the identity was issued with this trust bundle.

        The trusted roots may have changed since then.
        """
        return self._load(JOINED_WITH, _DIGEST_LENGTH, bytes.decode) == _digest(trust_bundle)

    def save_joined_with(self, trust_bundle: str) -> None:
        """Record the trust bundle with which the identity was issued."""
        if not self.joined_with(trust_bundle):
            self._save(JOINED_WITH, _digest(trust_bundle).encode())

    def load_compared_names(self) -> bytes:
        """Return the encoded ``ComparedNames`` of the control plane; b"" if none are stored."""
        return self._load("compared-names.json", MAX_NAMES_SIZE, bytes) or b""

    def save_compared_names(self, names: bytes) -> None:
        """Store these names, so that a restarted proxy records its calls before a control plane responds."""
        STATE_WRITES.submit((self, "names"), partial(self._save, "compared-names.json", names))

    def load_origin(self) -> SavedOrigin:
        """Return how new the stored configuration and roots are; empty values if that is unknown."""
        return self._load(ORIGIN, MAX_IDENTITY_SIZE, partial(read_json, kind=SavedOrigin)) or SavedOrigin()

    def save_origin(self, origin: SavedOrigin) -> None:
        """Store it, before the configuration or the roots that it describes."""
        path = self.directory / ORIGIN
        try:
            files.write(path, json.dumps(attrs.asdict(origin)).encode(), flush=False)
        except OSError:
            # Without a stamp, a control plane reads its store. With an old one, it could send older data.
            with contextlib.suppress(OSError):
                files.remove(path)

    def load_manifest(self) -> bytes | None:
        """Return the manifest of the last applied configuration."""
        return self._load("manifest.json", MAX_MANIFEST_SIZE, bytes)

    def save_manifest(self, manifest: bytes) -> None:
        """Store a manifest, after its parts."""
        self._save("manifest.json", manifest)

    def load_part(self, digest: str) -> bytes | None:
        """Return a part if its content matches its digest, otherwise None."""
        data = self.load_unchecked(digest)
        return data if data is not None and hashlib.sha256(data).hexdigest() == digest else None

    def load_unchecked(self, digest: str) -> bytes | None:
        """Return the data that ``save_part`` has stored, or None. The caller compares it with the digest."""
        if self._shared_parts is not None:
            return self._shared_parts.get(digest)
        if not _DIGEST.fullmatch(digest):
            return None
        try:
            return files.read(self._parts / digest, limit=MAX_PART_SIZE)
        except OSError:
            return None

    def save_part(self, digest: str, data: bytes) -> None:
        """Store a part without flushing it.

        A damaged part is detected by its digest when it is read, and is replaced when it is stored again.
        """
        if self._shared_parts is not None:
            self._shared_parts[digest] = data
            return
        path = self._parts / digest
        if not _DIGEST.fullmatch(digest):
            return
        with self._recording_failure(digest):
            if self.load_unchecked(digest) == data:
                return
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
            with os.fdopen(descriptor, "wb") as file:
                file.write(data)

    def unshared(self, digests: set[str]) -> set[str]:
        """Those of these parts that no other proxy has stored for this one."""
        return digests if self._shared_parts is None else digests.difference(self._shared_parts)

    def save_parts(self, parts: Mapping[str, bytes]) -> None:
        """Store several parts, by their digests."""
        for digest, data in parts.items():
            self.save_part(digest, data)

    def save_configuration(
        self, parts: Mapping[str, bytes], secrets: Mapping[str, SecretMaterial], manifest: bytes
    ) -> None:
        """Store the last parts and the secrets, and after their success the manifest."""
        failures = self.failures
        self.save_parts(parts)
        self.save_secrets(secrets)
        if self.failures == failures:
            self.save_manifest(manifest)

    def prune_parts(self, keep: Iterable[str]) -> None:
        """Delete all other parts."""
        kept = set(keep)
        with self._recording_failure("parts"):
            for entry in list(os.scandir(self._parts)):
                if entry.name not in kept:
                    with contextlib.suppress(FileNotFoundError):
                        Path(entry.path).unlink()

    def remove_parts(self, digests: Iterable[str]) -> None:
        """Delete these parts."""
        with self._recording_failure("parts"):
            for digest in self.unshared(set(digests)):
                files.remove(self._parts / digest)

    def load_secrets(self) -> dict[str, SecretMaterial]:
        """Gateway certificates by name."""
        names = (SECRETS,) if files.stamp(self.directory / SECRETS) else SECRET_FILES
        stored = (self._load(name, MAX_SECRETS_SIZE, _read_secrets) or () for name in names)
        return {secret.name: secret for each in stored for secret in each}

    def save_secrets(self, secrets: Mapping[str, SecretMaterial]) -> None:
        """Store exactly these gateway certificates. Only changed files are written, because each flush delays traffic."""
        by_file, failures = _secrets_by_file(secrets), self.failures
        for name, content in by_file.items():
            if self._secrets.get(name) != content:
                self._save(name, json.dumps([_fields_of(each) for each in content]).encode())
                self._secrets[name] = content if self.failures == failures else None
        for name in self._secrets.keys() - by_file.keys() if self.failures == failures else ():
            with self._recording_failure(name):
                files.remove(self.directory / name)
                del self._secrets[name]

    def _load(self, name: str, limit: int, read: Callable[[bytes], T]) -> T | None:
        path = self.directory / name
        try:
            data = files.read(path, limit=limit)
            return None if data is None else read(data)
        except OSError as error:
            log.warning("a stored file cannot be read and is ignored", extra={"file": str(path), "error": str(error)})
        except (UnicodeDecodeError, ConfigError, IdentityError):
            log.warning("a stored file is invalid and is ignored", extra={"file": str(path)})
        return None

    def _save(self, name: str, data: bytes) -> None:
        with self._recording_failure(name):
            files.write(self.directory / name, data)

    @contextlib.contextmanager
    def _recording_failure(self, name: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._record_failure(name, error.strerror)
        else:
            # A small part may succeed although a larger one failed. The JSON files are written last.
            self.problem = "" if name.endswith(".json") else self.problem

    def _record_failure(self, name: str, reason: str | None) -> None:
        self.failures += 1
        # Log one line for all failed writes. A full disk may reject thousands of parts repeatedly.
        if not self.problem:
            log.warning(
                "the state directory cannot be written: after a restart without a control plane, the proxy "
                "would lack this data",
                extra={"directory": str(self.directory), "file": name, "error": reason},
            )
        self.problem = f"{self.directory} cannot be written: {reason}"


def _secrets_by_file(secrets: Mapping[str, SecretMaterial]) -> dict[str, list[SecretMaterial]]:
    if len(secrets) <= MAX_SECRETS_IN_ONE_FILE:
        return {SECRETS: list(secrets.values())}
    groups: list[list[SecretMaterial]] = [[] for _ in SECRET_FILES]
    for name, secret in secrets.items():
        groups[zlib.crc32(name.encode()) % len(groups)].append(secret)
    return dict(zip(SECRET_FILES, groups, strict=True))


def _fields_of(stored: Identity | SecretMaterial) -> dict[str, Any]:
    # An unknown field makes the file invalid. Without the empty ones, a new field rarely does so after a rollback.
    return attrs.asdict(stored, filter=lambda field, value: value or field.default is attrs.NOTHING)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def saved_identity(directory: Path) -> Identity | None:
    """Return the identity in the directory of another process, which may be running; None if there is no readable one.

    Raises:
        OSError: there is no right to read it.
    """
    try:
        data = files.read(directory / IDENTITY, limit=MAX_IDENTITY_SIZE)
        return None if data is None else _read_identity(data)
    except (ConfigError, IdentityError):
        return None


def _lock_name(directory: Path) -> str:
    return str(directory.resolve() / "lock")


def _lock(directory: Path) -> int:
    try:
        lock = open_locked(directory / "lock")
    except LockError:
        raise
    except OSError as error:
        raise ConfigError(
            f"the lock file cannot be opened: {error.strerror}", origin=str(directory / "lock")
        ) from error
    if lock is None:
        raise ConfigError("another process uses this state directory", origin=str(directory))
    return lock


def _read_identity(data: bytes) -> Identity:
    # An unknown field may withdraw trust, so it is not ignored.
    identity = read_json(data, Identity, lenient=False)
    split_pem(identity.chain_pem)
    split_pem(identity.bundle_pem)
    return identity


def _read_secrets(data: bytes) -> tuple[SecretMaterial, ...]:
    return read_json(data, tuple[SecretMaterial, ...], lenient=False)
