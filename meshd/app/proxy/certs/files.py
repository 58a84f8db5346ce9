"""Certificates of gateways from files that a Gateway names.

Every proxy loads this module, so it does not import the mesh model.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING

import attrs

from meshd.app.pem import read_pem
from meshd.certs.spiffe.svid import SecretMaterial
from meshd.errors import IdentityError, describe_os_error
from meshd.protocol.snapshot.root import FILE_CERTIFICATE, FILE_LISTS, FILE_ROOT
from meshd.reloader import Change, Reloader, classify_pem

if TYPE_CHECKING:
    from meshd.certs.tls.contexts import TlsContexts

logger = logging.getLogger(__name__)


Check = Callable[[SecretMaterial], str]
"""Returns why certificates cannot be used, "" if they can."""


@attrs.define(eq=False)
class _SecretFiles:
    reloader: Reloader[SecretMaterial]
    problem: str = ""
    """Why the content of earlier files is active."""


@attrs.frozen(eq=False)
class FileSecrets(Mapping[str, SecretMaterial]):
    """Adds the secrets that name files of this machine to others. Changed files are read again.

    A certificate and its key are two files, and other programs replace them one after the other. As long as the new
    files cannot be used together, the last valid ones continue.
    """

    others: Mapping[str, SecretMaterial]
    check: Check = lambda _: ""
    wall_clock: Callable[[], float] = time.time  # noqa: TID251 - file times are those of the system
    _cache: dict[str, _SecretFiles] = attrs.field(factory=dict, init=False)

    def __getitem__(self, name: str) -> SecretMaterial:
        if not name.startswith((FILE_CERTIFICATE, FILE_ROOT, FILE_LISTS)):
            return self.others[name]
        files = self._cache.get(name)
        if files is None:
            paths = tuple(name.partition(":")[2].split("~"))
            files = _SecretFiles(Reloader(paths, _classify_secret, uses_file_times=True))
        if files.reloader.has_changed():
            self._reload(name, files)
        assert files.reloader.active is not None
        return files.reloader.active

    def _reload(self, name: str, files: _SecretFiles) -> None:
        reloader = files.reloader
        try:
            material = reloader.poll(self.wall_clock(), lambda: self._read(name, reloader))
        except OSError as error:
            if reloader.active is None:
                raise KeyError(name) from error
            _note_problem(files, f"{error.filename}: {describe_os_error(error)}")
            return
        except IdentityError as error:
            _note_problem(files, str(error))
            return
        if material is None:
            return
        if files.problem:
            logger.info("the new certificate files are in use", extra={"files": ",".join(reloader.paths)})
        reloader.active, files.problem = material, ""
        self._cache[name] = files

    def _read(self, name: str, reloader: Reloader[SecretMaterial]) -> SecretMaterial:
        """Raises IdentityError if invalid files would replace valid ones."""
        material = _material(name, [read_pem(path) for path in reloader.paths])
        if reloader.active is not None:
            problem = self.check(material)
            if problem and not self.check(reloader.active):
                raise IdentityError(problem)
        return material

    def pending(self, name: str) -> str:
        """Try the present files of a secret again. Returns why earlier ones are in use, "" if they are not.

        A new certificate may have become valid since the last attempt.
        """
        files = self._cache.get(name)
        if files is not None and files.problem:
            files.reloader.invalidate()
        return "" if self.get(name) is None else self._cache[name].problem

    def __iter__(self) -> Iterator[str]:
        return iter((*self.others, *self._cache))

    def __len__(self) -> int:
        return len(self.others) + len(self._cache)


def _classify_secret(active: SecretMaterial, new: SecretMaterial) -> Change:
    return classify_pem(active.ca_pem + active.crl_pem, new.ca_pem + new.crl_pem)


def _note_problem(files: _SecretFiles, problem: str) -> None:
    if not files.problem:
        logger.warning(
            "the new certificate files are invalid or do not match, so the proxy keeps the previous ones: %s",
            problem,
            extra={"files": ",".join(files.reloader.paths)},
        )
    files.problem = problem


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
