"""The root certificates in a state directory: the one that the control plane made and signs with, its successor, and the other trusted roots.

A root that has signed stays trusted until it is removed, because certificates below it are still in use. Its file is
``ID.pem``; the ID is the beginning of its key's hash. Files with other names belong to the operator. There may also
be:

- ``ID.retired``: remove the root when the last certificate below it has expired.
- ``ID.unused``: the root was trusted before it signed. Without ``in-use/ID``, no certificate is below it.
- ``ID.vouched``: cross-signed certificates from earlier roots. They are sent with every certificate below this root.
  Proxies that missed a change of roots, or joined with an old root, can then still verify the certificates.

``in-use/ID`` contains when the last certificate below the root expires, in seconds since the epoch. The time may be
too late, but never too early.

``ca/root.pem`` and ``ca/key.pem`` are created together at the first start. The successor is completed in its own
directory and then replaces them in three writes. After each write there is a key with its certificate, so that
readers, and a control plane that starts after a crash, always find a usable pair.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase
from functools import lru_cache, partial
from pathlib import Path

import attrs

from meshd.certs.x509.ca_keys import CaMaterial, backdate_root, make_root
from meshd.certs.x509.crypto import describe, load_certificates
from meshd.certs.x509.roots import split_pem
from meshd.control.state.files import StateDirectory, list_state, read_state
from meshd.disk import files
from meshd.disk.deadlines import DISKS
from meshd.disk.locks import acquire_lock
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.snapshot.codec import read_json
from meshd.text import NotText, read_text

log = logging.getLogger(__name__)


EXPIRY_MARGIN = 0.05
"""A fraction of a certificate's lifetime. The stored time is later by this amount, so that not every new certificate
needs a write."""

CERTIFICATE, KEY, PLAN = "root.pem", "key.pem", "plan.json"
OWN_ROOTS = "[0-9a-f]" * 16 + ".pem"
"""The files in ``roots`` that control planes write. Operators may add others."""
EARLIEST_PLAUSIBLE_TIME = 1_735_689_600
"""1 January 2025. A clock with an earlier time has not been set yet."""
MAX_READ_ATTEMPTS = 5
"""Attempts to read a pair while another process replaces it."""


@lru_cache(maxsize=64)
def root_id(root: str) -> str:
    """Return the ID for a root's file names. The result is cached, because it is needed every few seconds.

    Raises:
        IdentityError: the text is not a certificate.
    """
    return root_id_of_pin(describe(root)[0].pin)


def root_id_of_pin(pin: str) -> str:
    """Return the ID of the root with this value of ``--ca-hash``."""
    return pin.removeprefix("sha256:")[:16]


@contextlib.contextmanager
def lock_roots(state: Path) -> Iterator[None]:
    """Lock the roots of a state directory against changes by other tasks and processes that use this lock."""
    descriptor = os.open(state, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        # The owner of the lock may wait for the disk.
        DISKS.change(state, lambda: acquire_lock(descriptor, state, wait=True))
        yield
    finally:
        os.close(descriptor)


def parse_certificates(data: bytes) -> str:
    """Return the text of a file with certificates. Raises IdentityError or ValueError."""
    text = read_text(data)
    load_certificates(text)
    return text


def _read_roots(path: Path) -> str | None:
    if fnmatchcase(path.name, OWN_ROOTS):
        return read_state(path, parse_certificates)
    # An operator who empties such a file wants to end the trust, so its last content must not stay.
    data = read_state(path, bytes)
    try:
        return None if data is None else read_text(data)
    except NotText as error:
        log.warning("a trusted root is ignored", extra={"origin": str(path), "error": str(error)})
        return None


class Roots:
    """The directory of trusted roots. Several instances may use it."""

    def __init__(self, state: Path, wall_clock: Callable[[], float]) -> None:
        """Use the directory of a state directory. Create it if necessary.

        Raises:
            ConfigError: it cannot be made private.
        """
        self._state = state
        self.directory = files.ensure_directory(state / "roots")
        self._in_use = files.ensure_directory(state / "in-use")
        self._wall_clock = wall_clock
        self._expiries: dict[str, float] = {}
        self.files = StateDirectory(self.directory, "*.[pP][eE][mM]", _read_roots)
        self._cross_signed = StateDirectory(self.directory, "*.vouched", partial(read_state, parse=parse_certificates))

    @property
    def has_errors(self) -> bool:
        """Whether a file was unreadable. Its repair may not change ``stamp``."""
        return bool(self.files.errors or self._cross_signed.errors)

    def stamp(self) -> tuple[int, ...]:
        """A value that changes when a file is created, removed or replaced.

        All files of this directory are written in these ways.
        """
        with contextlib.suppress(OSError):
            status = self.directory.stat()
            return status.st_mtime_ns, status.st_ino, sum(1 for _ in os.scandir(self.directory))
        return ()

    def usable(self) -> Iterator[str]:
        """Yield all valid roots. Invalid ones are logged. An unreadable file keeps its last roots."""
        self.files.refresh()
        for path, text in self.files.values.items():
            yield from valid_roots(str(path), text, self._wall_clock())

    def remember(self, root: str) -> None:
        """Trust a root until it is removed.

        Raises:
            OSError: it cannot be written.
        """
        files.create(self.directory / f"{root_id(root)}.pem", root.encode("ascii"))

    def remember_unused(self, root: str) -> None:
        """The same for a root that waits until the proxies trust it."""
        files.create(self.directory / f"{root_id(root)}.unused", b"")
        self.remember(root)

    def has_unknown_use(self, name: str) -> bool:
        """Whether a root may have signed certificates whose expiry is not stored."""
        return not (self._in_use / name).exists() and not (self.directory / f"{name}.unused").exists()

    def remembered(self) -> dict[str, str]:
        """Return the former, present and next signing roots by ID. Raises UnreadableState."""
        found = {}
        for path in list_state(self.directory, OWN_ROOTS):
            if text := _read_roots(path):
                root = split_pem(text)[0]
                if path.stem == root_id(root):
                    found[path.stem] = root
        return found

    def forget(self, name: str) -> None:
        """Remove a root of ``remembered``.

        Raises:
            OSError: it cannot be removed.
        """
        for kind in ("pem", "vouched", "retired", "unused"):
            files.remove(self.directory / f"{name}.{kind}")
        files.remove(self._in_use / name)
        self._expiries.pop(name, None)

    def retire(self, name: str) -> None:
        """Mark a root for removal after the last certificate below it has expired.

        Raises:
            OSError: it cannot be written.
        """
        files.create(self.directory / f"{name}.retired", b"")

    def is_retiring(self, name: str) -> bool:
        """Whether a root is marked for removal."""
        return (self.directory / f"{name}.retired").exists()

    def retired(self) -> tuple[str, ...]:
        """Return the marked roots that no valid certificate depends on any more."""
        now = self._wall_clock()
        names = sorted(Path(each.name).stem for each in os.scandir(self.directory) if each.name.endswith(".retired"))
        return tuple(name for name in names if (self.last_expiry(name) or 0.0) < now)

    def last_expiry(self, name: str) -> float | None:
        """Return when the last certificate below a root expires; None if this was never stored.

        Raises:
            UnreadableState: it is unknown, so the root must stay.
        """
        return read_state(self._in_use / name, float)

    def note(self, name: str, end: float) -> None:
        """Record when a certificate below a root expires."""
        if end <= self._expiries.get(name, 0.0):
            return
        mark = end + EXPIRY_MARGIN * max(0.0, end - self._wall_clock())
        try:
            with lock_roots(self._state):
                known = self.last_expiry(name) or 0.0
                if known < end:
                    files.write(self._in_use / name, f"{mark:.0f}\n".encode())
                self._expiries[name] = mark if known < end else known
        except OSError as error:
            log.warning("the expiry time of a certificate cannot be stored", extra={"error": error.strerror})

    def store_cross_signed(self, name: str, text: str) -> None:
        """Store the cross-signed certificates for a root.

        Raises:
            OSError: they cannot be written.
        """
        files.write(self.directory / f"{name}.vouched", text.encode("ascii"))

    def cross_signed(self, name: str, trusted: str) -> str:
        """Return the valid cross-signed certificates that lead to a root in ``trusted`` (PEM)."""
        self._cross_signed.refresh()
        text = self._cross_signed.values.get(self.directory / f"{name}.vouched", "")
        found = load_certificates(text) if text else []
        issuers = {each.subject for each in load_certificates(trusted)}
        now = self._wall_clock()
        useful: list[str] = []
        # The newest certificate comes first, and its issuer's certificate follows it.
        for pem, each in reversed(list(zip(split_pem(text) if found else (), found, strict=True))):
            if each.issuer in issuers and each.not_valid_after_utc.timestamp() > now:
                issuers.add(each.subject)
                useful.insert(0, pem)
        return "".join(useful)


def valid_roots(origin: str, text: str, now: float) -> Iterator[str]:
    """Yield the valid roots of a text. Invalid ones are logged."""
    try:
        for root in split_pem(text):
            facts = describe(root)[0]
            if facts.is_ca and facts.not_after > now:
                yield root
                continue
            reason = "the certificate has expired" if facts.is_ca else "the certificate is not a CA certificate"
            log.warning("a trusted root is ignored", extra={"origin": origin, "error": reason})
    except IdentityError as error:
        log.warning("a trusted root is ignored", extra={"origin": origin, "error": str(error)})


@attrs.frozen
class Successor:
    """The root that will sign next."""

    material: CaMaterial
    prepared: float
    """When it was created, in seconds since the epoch."""
    by_itself: bool
    """Whether the control plane takes the next steps automatically."""

    @property
    def name(self) -> str:
        """The ID of its root."""
        return root_id(self.material.certificate_pem)


@attrs.frozen
class RotationPlan:
    """The file with the fields of a ``Successor``."""

    prepared: float
    by_itself: bool


@attrs.frozen
class OwnCa:
    """A ``Source``. It has no state in memory; several instances may use the same state directory."""

    state: Path
    trust_domain: str
    wall_clock: Callable[[], float]
    kind: str = "own"
    distributes_root: bool = True

    @property
    def directory(self) -> Path:
        """The directory of the signing root."""
        return self.state / "ca"

    @property
    def origin(self) -> str:
        return str(self.directory)

    def stamp(self) -> tuple[int, ...]:
        return (*files.stamp(self.directory / CERTIFICATE), 0, *files.stamp(self.directory / KEY))

    def ensure(self) -> CaMaterial | None:
        """Create a root if there is none, and return it. None if there is one already.

        Raises:
            OSError: it cannot be written.
        """
        if self.directory.exists():
            return None
        material = make_root(self.trust_domain, self.wall_clock())
        _write_material(self.directory, material)
        log.info("the control plane has created a new CA", extra={"directory": str(self.directory)})
        return material

    def read(self) -> CaMaterial:
        files.ensure_directory(self.directory)
        key = self.directory / KEY
        if key.exists() and key.stat().st_mode & 0o077:
            log.warning(
                "other users could read the CA's key; the control plane has corrected the permissions",
                extra={"file": str(key)},
            )
            key.chmod(0o600)
        return _read_material(self.directory)

    def has_ended(self) -> bool:
        """Whether the root has expired.

        This happens only after a long time without a control plane, which would have replaced it.
        """
        try:
            return describe(_read_material(self.directory).certificate_pem)[0].not_after <= self.wall_clock()
        except (IdentityError, OSError):
            return False

    def is_from_future(self) -> bool:
        """Whether the root is not valid yet. Either the clock was ahead at its creation, or it is behind now."""
        try:
            return describe(_read_material(self.directory).certificate_pem)[0].not_before > self.wall_clock()
        except (IdentityError, OSError):
            return False

    def repair_start(self) -> None:
        """Let a root from the future begin now, if only this machine uses it. The state must not be shared.

        The key stays, so nothing is lost if the present time is the wrong one. With tokens or operators, other
        machines may have a copy of the root, and a wrong time would make expired credentials valid again.

        Raises:
            IdentityError, OSError: the root cannot be read or written.
        """
        if not self.is_from_future() or self.wall_clock() < EARLIEST_PLAUSIBLE_TIME:
            return
        if any(list_state(self.state / name, "*.json") for name in ("tokens", "operators")):
            return
        with lock_roots(self.state):
            root = backdate_root(self.read(), self.wall_clock())
            files.write(files.ensure_directory(self.state / "roots") / f"{root_id(root)}.pem", root.encode("ascii"))
            files.write(self.directory / CERTIFICATE, root.encode("ascii"))
        log.warning("the root certificate was not valid yet, so it was reissued with the same key")

    def successor(self) -> Successor | None:
        """Return the prepared next root, if there is one.

        Raises:
            ConfigError, IdentityError, OSError: it cannot be used.
        """
        if (data := files.read(self._next_directory / PLAN)) is None:
            return None
        material = _read_material(self._next_directory)
        if material.key_pem == _read_material(self.directory).key_pem:
            # A process was interrupted between its last two steps.
            return None
        try:
            plan = read_json(data, RotationPlan)
            return Successor(material, plan.prepared, plan.by_itself)
        except ConfigError as error:
            raise ConfigError(
                "the next root cannot be read: remove the directory, and run `meshd ca rotate prepare` again",
                origin=str(self._next_directory),
            ) from error

    def prepare(self, *, by_itself: bool) -> Successor:
        """Create a successor. The proxies must then learn to trust its root.

        Raises:
            OSError: it cannot be written.
        """
        self.remove_successor()
        now = self.wall_clock()
        successor = Successor(make_root(self.trust_domain, now), now, by_itself)
        _write_material(self._next_directory, successor.material, {PLAN: _encode_plan(successor)})
        return successor

    def continue_rotation(self, successor: Successor) -> None:
        """Let the control plane take the next steps for a successor that an operator has prepared.

        Raises:
            OSError: this cannot be written.
        """
        files.write(self._next_directory / PLAN, _encode_plan(attrs.evolve(successor, by_itself=True)))

    def activate(self, successor: Successor) -> None:
        """Let the successor sign from now on.

        Raises:
            OSError: a file cannot be written. Either the old or the new root signs.
        """
        new = successor.material
        before = files.read(self.directory / CERTIFICATE) or b""
        # First write both certificates for the old key, then the new key, then only the new certificate.
        files.write(self.directory / CERTIFICATE, new.certificate_pem.encode("ascii") + before)
        files.write(self.directory / KEY, new.key_pem.encode("ascii"))
        files.write(self.directory / CERTIFICATE, new.certificate_pem.encode("ascii"))
        self.remove_successor()

    def remove_successor(self) -> None:
        if self._next_directory.exists():
            # Remove the plan first: without it, the remaining files are not used as a successor.
            files.remove(self._next_directory / PLAN)
            shutil.rmtree(self._next_directory)

    @property
    def _next_directory(self) -> Path:
        return self.state / "next-ca"


def _encode_plan(successor: Successor) -> bytes:
    return json.dumps(attrs.asdict(RotationPlan(successor.prepared, successor.by_itself))).encode()


def _read_material(directory: Path) -> CaMaterial:
    certificate = files.read(directory / CERTIFICATE)
    for _ in range(MAX_READ_ATTEMPTS):
        key = files.read(directory / KEY)
        if certificate is None or key is None:
            raise IdentityError(
                "root.pem or key.pem is missing: restore both files, or remove the directory if the CA is lost"
            )
        before, certificate = certificate, files.read(directory / CERTIFICATE)
        if certificate == before:
            return CaMaterial(before.decode("ascii", "replace"), key.decode("ascii", "replace"))
    raise IdentityError("root.pem keeps changing: find the process that writes it")


def _write_material(directory: Path, material: CaMaterial, other_files: dict[str, bytes] | None = None) -> None:
    # Complete the files in a temporary directory first. If two control planes start together, one renames its
    # directory, and the other uses the result.
    temporary = Path(tempfile.mkdtemp(prefix=".ca.", dir=directory.parent))
    try:
        files.write(temporary / KEY, material.key_pem.encode("ascii"))
        files.write(temporary / CERTIFICATE, material.certificate_pem.encode("ascii"))
        for name, data in (other_files or {}).items():
            files.write(temporary / name, data)
        temporary.rename(directory)
    except OSError:
        shutil.rmtree(temporary, ignore_errors=True)
        if not directory.exists():
            raise
