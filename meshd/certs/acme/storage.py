"""Stores the account and the certificates in the state directory of a process.

Each authority has files of its own, so that certificates of a test authority are never used after a change of
``--acme-directory``. Files are private, and are replaced atomically. They are all in one directory, because control
planes that share their state share only such directories.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import attrs

from meshd.certs.acme import records
from meshd.certs.acme.dns.abc import TxtRecord
from meshd.certs.acme.jws import AccountKey
from meshd.certs.acme.orders import Account
from meshd.certs.acme.problems import STORAGE, AcmeError
from meshd.certs.acme.records import CertificateRecord
from meshd.disk import files
from meshd.errors import ConfigError, DirectoryError
from meshd.protocol.snapshot.codec import read_json

T = TypeVar("T")

ACME: Final = "acme"
_MAX_NAME_LENGTH: Final = 100
"""The longest name of a host in the name of a file. Longer ones are replaced by their hash."""


@attrs.frozen
class _SavedKey:
    key: str = attrs.field(repr=False)


@attrs.frozen
class _SavedAccount(_SavedKey):
    url: str
    contact: str


class StateFiles:
    """The files for one authority.

    Args:
        state: The state directory of the process.
        url: The URL of the authority's directory.
    """

    def __init__(self, state: Path, url: str) -> None:
        self._directory = state / ACME
        self._prefix = hashlib.sha256(url.encode()).hexdigest()[:12]
        self._account_file = f"{self._prefix}.account.json"
        self._key_file = f"{self._prefix}.registration.json"
        self._unreadable: set[str] = set()
        """The files whose last read has failed."""

    def prepare(self) -> None:
        """Create the directory.

        Raises:
            AcmeError: it cannot be created or used, as for all functions that write.
        """
        try:
            files.ensure_directory(self._directory)
        except DirectoryError as error:
            raise AcmeError(STORAGE, str(error)) from error

    def read_account(self) -> Account | None:
        """Return the stored account, None without one.

        Raises:
            ConfigError: it cannot be read.
        """
        return self._read(self._account_file, _parse_account)

    def write_account(self, account: Account) -> None:
        """Store the account. Its key must not get lost, because authorities limit the number of new accounts."""
        saved = _SavedAccount(account.key.pem, account.url, account.contact)
        self._write(self._account_file, json.dumps(attrs.asdict(saved)).encode())

    def read_key(self) -> AccountKey | None:
        """Return the key of the last registration, None without a readable one."""
        try:
            return self._read(self._key_file, _parse_key)
        except ConfigError:
            return None

    def write_key(self, key: AccountKey) -> None:
        """Store the key of an account before the authority gets it."""
        self._write(self._key_file, json.dumps(attrs.asdict(_SavedKey(key.pem))).encode())

    def read(self, host: str) -> CertificateRecord | None:
        """Return the stored record of a host, None without one.

        Raises:
            ConfigError: it cannot be read.
        """
        return self._read(self._file_of(host), records.decode)

    def read_all(self) -> Iterator[CertificateRecord]:
        """Return the readable records of all hosts. ``read`` reports a damaged one when its host needs it."""
        for path in self._directory.glob(f"{self._prefix}.host.*.json"):
            with suppress(ConfigError):
                if record := self._read(path.name, records.decode):
                    yield record

    def write(self, record: CertificateRecord) -> None:
        """Store the record of a host."""
        self._write(self._file_of(record.host), records.encode(record))

    def read_dns(self) -> list[TxtRecord]:
        """Return the TXT records that may exist, also those for other authorities."""
        found = []
        for path in self._directory.glob("dns.*.json"):
            with suppress(ConfigError):
                if record := self._read(path.name, partial(read_json, kind=TxtRecord)):
                    found.append(record)
        return found

    def write_dns(self, record: TxtRecord) -> None:
        """Store a TXT record before it is created."""
        self._write(_dns_file(record), json.dumps(attrs.asdict(record)).encode())

    def remove_dns(self, record: TxtRecord) -> None:
        """Forget a TXT record. If this fails, the record is only removed again."""
        with suppress(OSError):
            files.remove(self._directory / _dns_file(record))

    def _read(self, name: str, parse: Callable[[bytes], T]) -> T | None:
        path = self._directory / name
        self._unreadable.discard(name)
        try:
            data = files.read(path)
            return None if data is None else parse(data)
        except OSError as error:
            self._unreadable.add(name)
            raise ConfigError(f"cannot be read: {error.strerror or error}", origin=str(path)) from error
        except ConfigError as error:
            self._unreadable.add(name)
            raise ConfigError(error.message, origin=str(path)) from error

    def _write(self, name: str, data: bytes) -> None:
        try:
            if name in self._unreadable:
                # It may have the only copy of a key.
                with suppress(FileNotFoundError):
                    files.set_aside(self._directory / name)
                self._unreadable.discard(name)
            files.write(self._directory / name, data)
        except OSError as error:
            raise AcmeError(
                STORAGE, f"{self._directory / name} cannot be written: {error.strerror or error}"
            ) from error

    def _file_of(self, host: str) -> str:
        short = host.replace("*", "_") if len(host) <= _MAX_NAME_LENGTH else hashlib.sha256(host.encode()).hexdigest()
        return f"{self._prefix}.host.{short}.json"


def _parse_account(data: bytes) -> Account:
    try:
        saved = read_json(data, _SavedAccount)
        return Account(AccountKey.read(saved.key), saved.url, saved.contact)
    except ConfigError as error:
        raise ConfigError("this is not a stored account") from error


def _parse_key(data: bytes) -> AccountKey:
    return AccountKey.read(read_json(data, _SavedKey).key)


def _dns_file(record: TxtRecord) -> str:
    return f"dns.{hashlib.sha256(f'{record.name} {record.value}'.encode()).hexdigest()[:24]}.json"
