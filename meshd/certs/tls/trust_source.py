"""Finds the roots and revocation lists that the TLS settings of a snapshot name. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from meshd.certs.spiffe.svid import SecretMaterial
from meshd.certs.tls.trust import TrustMaterial, read_trust
from meshd.errors import IdentityError
from meshd.protocol.snapshot.cluster import UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.matches import MESH_ROOTS, single_secrets
from meshd.protocol.snapshot.root import FILE_ROOT, revocation_list_file, root_file


class TrustSource(NamedTuple):
    """The names of secrets, which may be files. Several names are separated by commas."""

    roots: str = ""
    """"" for the roots of the mesh or of the system. Revocation lists in these secrets apply, too."""
    lists: str = ""
    """Secrets that must have revocation lists."""
    is_for_servers: bool = False

    @classmethod
    def of_clients(cls, tls: DownstreamTls) -> TrustSource:
        roots = "" if tls.validation == MESH_ROOTS else tls.validation
        # Lists in the secret with the roots apply anyway, and that secret need not have any.
        lists = "" if tls.revocations == roots else tls.revocations
        return cls(roots, lists)

    @classmethod
    def of_servers(cls, tls: UpstreamTls) -> TrustSource:
        if tls.validation:
            return cls(tls.validation, is_for_servers=True)
        # "system" is Istio's name for the CAs of this machine.
        roots = "" if tls.ca_certificates in {"", "system"} else root_file(tls.ca_certificates)
        lists = revocation_list_file(tls.revocations) if tls.revocations else ""
        return cls(roots, lists, is_for_servers=True)

    def read(self, secrets: Mapping[str, SecretMaterial]) -> TrustMaterial:
        """The present content.

        Raises:
            IdentityError: it is missing or invalid, so that no peer can be verified.
        """
        with_roots = _find_secrets(self.roots, secrets)
        with_lists = _find_secrets(self.lists, secrets)
        if self.lists and not any(each.crl_pem.strip() for each in with_lists):
            raise IdentityError(f"the secret {self.lists} has no revocation lists")
        lists = "\n".join(each.crl_pem for each in (*with_roots, *with_lists) if each.crl_pem)
        roots = "\n".join(each.ca_pem for each in with_roots if each.ca_pem)
        if roots:
            return read_trust(roots, lists)
        # A Secret may contain only a certificate for the client. Then the system's CAs verify the server.
        uses_system_roots = self.is_for_servers and any(each.certificate_pem for each in with_roots)
        if self.roots and not uses_system_roots:
            place = "its file is empty" if self.roots.startswith(FILE_ROOT) else "ca.crt is empty or absent"
            raise IdentityError(f"the secret {self.roots} has no CA certificates: {place}")
        return read_trust(None, lists)


def _find_secrets(names: str, secrets: Mapping[str, SecretMaterial]) -> list[SecretMaterial]:
    """Those of the named secrets that exist. Raises IdentityError if none does."""
    if not names:
        return []
    found = []
    problem = f"the secret {names} is missing"
    for name in single_secrets(names):
        try:
            found.append(secrets[name])
        except KeyError as error:
            if isinstance(cause := error.__cause__, OSError):
                problem = f"{cause.filename} cannot be read: {cause.strerror or cause}"
    if not found:
        raise IdentityError(problem)
    return found
