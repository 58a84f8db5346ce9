"""Issues and renews the certificates of local hosts.

Only the root is stored. A certificate is issued again at each start, and for each period of ``RENEWAL_INTERVAL``.
Its version depends only on the root, the host and the period, so all control planes of a mesh publish the same one.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.certs.expiry import warning_start
from meshd.certs.local.names import needs_local_ca
from meshd.certs.local.trust import LOCAL_ISSUER
from meshd.certs.spiffe.svid import SecretMaterial, utc_text
from meshd.disk import files
from meshd.errors import MeshdError, describe_os_error
from meshd.net import clock_jumps
from meshd.protocol.snapshot.root import ACME_CERTIFICATE
from meshd.units import DAYS, SECONDS

if TYPE_CHECKING:
    from meshd.certs.local.authority import LocalAuthority

logger = logging.getLogger(__name__)

LOCAL_CA: Final = "local-ca"
"""The directory in the state directory."""
KEY_FILE: Final = "key.pem"
ROOT_FILE: Final = "root.pem"
"""A copy of the root without the key, for clients."""
RENEWAL_INTERVAL: Final = 30 * DAYS
LIFETIME: Final = 90 * DAYS
"""Source: Let's Encrypt. A gateway without its control plane keeps a valid certificate for at least 60 days."""
CHECK_INTERVAL: Final = 5 * SECONDS
"""The pause between two checks for another root, and for the next period."""


def _authority_type() -> type[LocalAuthority]:
    # The library for signatures needs 9 MB, and most gateways have no local hosts.
    from meshd.certs.local.authority import LocalAuthority

    return LocalAuthority


@attrs.define(eq=False)
class LocalCertificates:
    """The certificates of one process. It creates no root until a host needs one."""

    directory: Path
    wall_clock: Callable[[], float]
    has_private_acme: bool = False
    secrets: Mapping[str, SecretMaterial] = attrs.field(factory=dict, init=False, repr=False)
    """The certificates by their names in a snapshot."""
    hosts: tuple[str, ...] = attrs.field(default=(), init=False)
    _authority: LocalAuthority | None = attrs.field(default=None, init=False)
    _stamp: tuple[int, ...] = attrs.field(default=(), init=False)
    _problem: str = attrs.field(default="", init=False)
    _period_start: float = attrs.field(default=0.0, init=False)
    _hosts_changed: trio.Event = attrs.field(factory=trio.Event, init=False)

    def serves(self, host: str, ordered: Container[str]) -> bool:
        """Whether it issues the certificate of a host. A host keeps a certificate that is among the ``ordered`` ones."""
        is_local = needs_local_ca(host, has_private_acme=self.has_private_acme)
        return is_local and f"{ACME_CERTIFICATE}{host}" not in ordered

    def set_hosts(self, hosts: Iterable[str], ordered: Container[str] = ()) -> None:
        """Update ``secrets`` for those of the hosts that it ``serves``."""
        served = tuple(sorted(host for host in hosts if self.serves(host, ordered)))
        if served != self.hosts:
            self.hosts = served
            self._issue()
            self._hosts_changed.set()

    @property
    def root_pem(self) -> str:
        """The root; "" until a host needs one."""
        return "" if self._authority is None else self._authority.root_pem

    @property
    def root_file(self) -> Path:
        """The file that clients must trust."""
        return self.directory.absolute() / ROOT_FILE

    def ensure_root(self) -> None:
        """Create the root now if a host needs it. Only a process that shares no state with others may do this."""
        if self._needs_root():
            with self._reporting("cannot be created"):
                self._create_root()
            self._issue()

    def _needs_root(self) -> bool:
        return bool(self.hosts) and not all(files.stamp(self.directory / name) for name in (KEY_FILE, ROOT_FILE))

    def _create_root(self) -> None:
        """Store a new root, unless there is one. This uses only files, so it can run in a thread.

        Raises:
            OSError, MeshdError: the files cannot be written, or the stored root cannot be read.
        """
        path = files.ensure_directory(self.directory) / KEY_FILE
        files.create(path, _authority_type().create(self.wall_clock()).encode())
        stored = _authority_type().parse(files.read(path) or b"")
        files.write_if_changed(self.directory / ROOT_FILE, stored.root_pem.encode())

    async def run(
        self, write: Callable[[Callable[[], None]], Awaitable[None]], on_change: Callable[[], object]
    ) -> None:
        """Create the root when it is needed, and renew the certificates, until cancelled.

        Args:
            write: Runs a function that changes the state directory.
            on_change: Called after a change of ``secrets``.
        """
        while True:
            self._hosts_changed = trio.Event()
            if not self.hosts:
                await self._hosts_changed.wait()
                continue
            if self._needs_root():
                with self._reporting("cannot be created"):
                    await write(self._create_root)
            before = self.secrets
            self._issue()
            if self.secrets != before:
                on_change()
            with clock_jumps.move_on_after(CHECK_INTERVAL):
                await self._hosts_changed.wait()

    def rows(self) -> list[dict[str, str]]:
        """One row for each host, as ``AutomaticCertificates.rows``, with the root that clients need."""
        row = {"issuer": LOCAL_ISSUER}
        if self._authority is not None:
            not_after = self._not_after(self._authority)
            row["expires"] = utc_text(not_after)
            row["warning"] = utc_text(warning_start(self._period_start, not_after))
            row["renewal"] = utc_text(self._period_start + RENEWAL_INTERVAL)
            row["root"] = self._authority.root_pem
            row["root_file"] = str(self.root_file.absolute())
        if self._problem:
            row["error"] = self._problem
            row["cause"] = f"repair or restore {self.directory}; or remove it, and let clients trust the new root"
        return [{"host": host, **row} for host in self.hosts]

    def _issue(self) -> None:
        if self.hosts:
            self._read_root()
        authority, now = self._authority, self.wall_clock()
        if authority is None:
            return
        if now >= authority.not_after:
            self._set_problem(f"the root of the local CA expired at {utc_text(authority.not_after)}")
            return
        self._period_start = now - now % RENEWAL_INTERVAL
        self.secrets = {f"{ACME_CERTIFICATE}{host}": self._secret(authority, host) for host in self.hosts}

    def _secret(self, authority: LocalAuthority, host: str) -> SecretMaterial:
        name = f"{ACME_CERTIFICATE}{host}"
        version = hashlib.sha256(f"{authority.root.serial_number} {host} {self._period_start}".encode()).hexdigest()
        present = self.secrets.get(name)
        if present is not None and present.version == version:
            return present
        # The clock of a client may be late.
        credential = authority.issue(host, self._period_start - DAYS, self._not_after(authority))
        return SecretMaterial(name, version, credential.chain_pem, credential.key_pem)

    def _not_after(self, authority: LocalAuthority) -> float:
        return min(self._period_start + LIFETIME, authority.not_after)

    def _read_root(self) -> None:
        """Read a changed file. The last root stays in use while the file is missing or unreadable."""
        path = self.directory / KEY_FILE
        stamp = files.stamp(path)
        if not stamp or (stamp == self._stamp and not self._problem):
            return
        with self._reporting("cannot be read"):
            self._authority = _authority_type().parse(files.read(path) or b"")
            if self.wall_clock() < self._authority.not_after:
                self._stamp, self._problem = stamp, ""

    @contextmanager
    def _reporting(self, failure: str) -> Iterator[None]:
        try:
            yield
        except (OSError, MeshdError) as error:
            reason = describe_os_error(error) if isinstance(error, OSError) else error
            self._set_problem(f"the local CA in {self.directory / KEY_FILE} {failure}: {reason}")

    def _set_problem(self, problem: str) -> None:
        if not self._problem:
            logger.warning("%s", problem)
        self._problem = problem
