"""Certificates of gateways from files that a Gateway names.

Every proxy loads this module, so it does not import the mesh model.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import attrs

from meshd.app.pem import read_pem
from meshd.certs.spiffe.svid import SecretMaterial
from meshd.errors import IdentityError, describe_os_error
from meshd.protocol.snapshot.root import FILE_CERTIFICATE, FILE_LISTS, FILE_ROOT
from meshd.readings import NO_DELAY, FileGate

if TYPE_CHECKING:
    from meshd.certs.tls.contexts import TlsContexts

logger = logging.getLogger(__name__)


Check = Callable[[SecretMaterial], str]
"""Returns why certificates cannot be used, "" if they can."""
_Stamp = tuple[tuple[int, ...], ...]
"""The change time, modification time, size and inode of each file."""


@attrs.frozen
class _CachedFiles:
    stamp: _Stamp
    material: SecretMaterial
    problem: str = ""
    """Why ``material`` is the content of earlier files."""


@attrs.frozen(eq=False)
class FileSecrets(Mapping[str, SecretMaterial]):
    """Adds the secrets that name files of this machine to others. Changed files are read again.

    A certificate and its key are two files, and other programs replace them one after the other. As long as the new
    files cannot be used together, the last valid ones continue.
    """

    others: Mapping[str, SecretMaterial]
    check: Check = lambda _: ""
    wall_clock: Callable[[], float] = time.time  # noqa: TID251 - file times are those of the system
    _gates: dict[str, FileGate] = attrs.field(factory=dict, init=False)
    _cache: dict[str, _CachedFiles] = attrs.field(factory=dict, init=False)
    _waiting: set[str] = attrs.field(factory=set, init=False)
    """The secrets whose new files cannot be used yet."""

    def __getitem__(self, name: str) -> SecretMaterial:
        if not name.startswith((FILE_CERTIFICATE, FILE_ROOT, FILE_LISTS)):
            return self.others[name]
        # Each handshake calls this, and ``Path`` would need more time than the system calls.
        paths = name.partition(":")[2].split("~")
        cached = self._cache.get(name)
        try:
            stamp = tuple(map(_stamp, paths))
            if cached is not None and cached.stamp == stamp:
                return cached.material
            material = _material(name, [read_pem(Path(path)) for path in paths])
        except OSError as error:
            if cached is None:
                raise KeyError(name) from error
            return self._keep(name, cached.material, (), f"{error.filename}: {describe_os_error(error)}")
        problem = self.check(material) if cached is not None else ""
        if cached is not None and problem and not self.check(cached.material):
            return self._keep(name, cached.material, stamp, problem)
        if cached is not None and not self._is_finished(cached.material, material, stamp):
            return cached.material
        if name in self._waiting:
            self._waiting.discard(name)
            logger.info("the new certificate files are in use", extra={"files": ",".join(paths)})
        self._cache[name] = _CachedFiles(stamp, material)
        return material

    def _is_finished(self, before: SecretMaterial, after: SecretMaterial, stamp: _Stamp) -> bool:
        """A file that ends after one of its CAs or revocation lists is valid, but its writer may add the others."""
        old_count, new_count = ((each.ca_pem + each.crl_pem).count("-----END ") for each in (before, after))
        now = self.wall_clock()
        gate = self._gates.setdefault(after.name, FileGate())
        return gate.admits(stamp, range(new_count, old_count), now, edit=NO_DELAY, age=now - stamp[0][0] / 1e9)

    def pending(self, name: str) -> str:
        """Try the present files of a secret again. Returns why earlier ones are in use, "" if they are not.

        A new certificate may have become valid since the last attempt.
        """
        cached = self._cache.get(name)
        if cached is not None and cached.problem:
            self._cache[name] = _CachedFiles((), cached.material)
        return "" if self.get(name) is None else self._cache[name].problem

    def _keep(self, name: str, material: SecretMaterial, stamp: _Stamp, problem: str) -> SecretMaterial:
        """Continue with the last valid files, and log this once."""
        self._cache[name] = _CachedFiles(stamp, material, problem)
        if name not in self._waiting:
            self._waiting.add(name)
            logger.warning(
                "the new certificate files are invalid or do not match, so the proxy keeps the previous ones: %s",
                problem,
                extra={"files": name.partition(":")[2].replace("~", ",")},
            )
        return material

    def __iter__(self) -> Iterator[str]:
        return iter((*self.others, *self._cache))

    def __len__(self) -> int:
        return len(self.others) + len(self._cache)


def _stamp(path: str) -> tuple[int, ...]:
    status = os.stat(path)  # noqa: PTH116 - see ``__getitem__``
    return status.st_ctime_ns, status.st_mtime_ns, status.st_size, status.st_ino


def certificate_problem(contexts: TlsContexts, material: SecretMaterial) -> str:
    """Why the content of certificate files cannot be used, "" if it can."""
    if material.certificate_pem or material.key_pem:
        from meshd.certs.tls.contexts import Credential

        return contexts.fault_of(Credential(material.certificate_pem, material.key_pem))
    if material.ca_pem:
        return contexts.fault_of_roots(material.ca_pem)
    from meshd.certs.x509.crl import read_lists

    try:
        read_lists(material.crl_pem)
    except IdentityError as error:
        return str(error)
    return "" if material.crl_pem else "the file is empty"


def _material(name: str, texts: list[str]) -> SecretMaterial:
    if name.startswith(FILE_CERTIFICATE):
        return SecretMaterial(name, "", *texts)
    if name.startswith(FILE_ROOT):
        return SecretMaterial(name, "", ca_pem=texts[0])
    return SecretMaterial(name, "", crl_pem=texts[0])
