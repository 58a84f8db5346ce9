"""Stores the account and the certificates in the state directory of a process.

Each authority has files of its own, so that certificates of a test authority are never used after a change of
``--acme-directory``. Files are private, and are replaced atomically. They are all in one directory, because control
planes that share their state share only such directories.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from meshd.certs import files
from meshd.certs.acme import records
from meshd.certs.acme.dns.abc import TxtRecord
from meshd.certs.acme.jws import AccountKey
from meshd.certs.acme.orders import Account
from meshd.certs.acme.problems import STORAGE, AcmeError
from meshd.certs.acme.records import CertificateRecord
from meshd.errors import ConfigError, DirectoryError
from meshd.protocol.snapshot.codec import read_json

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
        data = self._read(self._account_file)
        if data is None:
            return None
        try:
            saved = read_json(data, _SavedAccount)
            return Account(AccountKey.read(saved.key), saved.url, saved.contact)
        except ConfigError as error:
            raise ConfigError(
                "this is not a stored account", origin=str(self._directory / self._account_file)
            ) from error

    def write_account(self, account: Account) -> None:
        """Store the account. Its key must not get lost, because authorities limit the number of new accounts."""
        saved = _SavedAccount(account.key.pem, account.url, account.contact)
        self._write(self._account_file, json.dumps(attrs.asdict(saved)).encode())

    def read_key(self) -> AccountKey | None:
        """Return the key of the last registration, None without a readable one."""
        try:
            return AccountKey.read(read_json(self._read(self._key_file) or b"", _SavedKey).key)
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
        data = self._read(self._file_of(host))
        if data is None:
            return None
        try:
            return records.decode(data)
        except ConfigError as error:
            raise ConfigError(error.message, origin=str(self._directory / self._file_of(host))) from error

    def read_all(self) -> Iterator[CertificateRecord]:
        """Return the readable records of all hosts. ``read`` reports a damaged one when its host needs it."""
        for path in self._directory.glob(f"{self._prefix}.host.*.json"):
            with suppress(ConfigError):
                yield records.decode(self._read(path.name) or b"")

    def write(self, record: CertificateRecord) -> None:
        """Store the record of a host."""
        self._write(self._file_of(record.host), records.encode(record))

    def read_dns(self) -> list[TxtRecord]:
        """Return the TXT records that may exist, also those for other authorities."""
        found = []
        for path in self._directory.glob("dns.*.json"):
            with suppress(ConfigError):
                found.append(read_json(self._read(path.name) or b"", TxtRecord))
        return found

    def write_dns(self, record: TxtRecord) -> None:
        """Store a TXT record before it is created."""
        self._write(_dns_file(record), json.dumps(attrs.asdict(record)).encode())

    def remove_dns(self, record: TxtRecord) -> None:
        """Forget a TXT record. If this fails, the record is only removed again."""
        with suppress(OSError):
            files.remove(self._directory / _dns_file(record))

    def _read(self, name: str) -> bytes | None:
        try:
            return files.read(self._directory / name)
        except OSError as error:
            raise ConfigError(
                f"cannot be read: {error.strerror or error}", origin=str(self._directory / name)
            ) from error

    def _write(self, name: str, data: bytes) -> None:
        try:
            files.write(self._directory / name, data)
        except OSError as error:
            raise AcmeError(
                STORAGE, f"{self._directory / name} cannot be written: {error.strerror or error}"
            ) from error

    def _file_of(self, host: str) -> str:
        short = host.replace("*", "_") if len(host) <= _MAX_NAME_LENGTH else hashlib.sha256(host.encode()).hexdigest()
        return f"{self._prefix}.host.{short}.json"


def _dns_file(record: TxtRecord) -> str:
    return f"dns.{hashlib.sha256(f'{record.name} {record.value}'.encode()).hexdigest()[:24]}.json"
