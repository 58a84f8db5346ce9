"""The interface that provides the certificate and key of a certificate authority. Pure."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Protocol

from meshd.certs.x509.ca_keys import CaMaterial


class Source(Protocol):
    """The place of the CA's certificate and key. They may change while the control plane runs."""

    @property
    def kind(self) -> str:
        """``own``, ``files`` or the name of the service that signs the CA certificate."""
        ...

    @property
    def origin(self) -> str:
        """Its location, for error messages."""
        ...

    @property
    def distributes_root(self) -> bool:
        """Whether the operator who changes it makes sure that every proxy trusts the new root."""
        ...

    def stamp(self) -> Hashable:
        """A value that changes when the content may have changed."""
        ...

    def read(self) -> CaMaterial:
        """Return the present certificate and key.

        Raises:
            ConfigError, IdentityError, OSError: it cannot be used.
        """
        ...
