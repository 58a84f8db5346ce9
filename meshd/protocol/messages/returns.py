"""How a joined machine gets a certificate after its last one has expired: it signs the request with that key. Pure."""

from __future__ import annotations

from base64 import b64decode, b64encode
from typing import Final, NamedTuple

from meshd.errors import IdentityError
from meshd.units import DAYS

RETURN_PERIOD: Final = 30 * DAYS
"""After the expiry of the last certificate."""
MAY_RETURN_HEADER: Final = b"meshd-may-return"
"""In a certificate request: the sender has no other credential than its key, so the control plane must remember it."""
PROOF_HEADER: Final = b"meshd-expired-certificate"
"""In a certificate request: a ``ReturnProof``."""


class ReturnProof(NamedTuple):
    """An expired certificate, and the signature of its key over ``signed_text``."""

    chain_pem: str
    signature: str

    def encode(self) -> bytes:
        """The value of ``PROOF_HEADER``."""
        return b64encode(self.chain_pem.encode()) + b" " + self.signature.encode()

    @classmethod
    def decode(cls, value: bytes) -> ReturnProof:
        """The opposite of ``encode``. Raises IdentityError."""
        chain, _, signature = value.partition(b" ")
        try:
            return cls(b64decode(chain, validate=True).decode("ascii"), signature.decode("ascii"))
        except ValueError:
            raise IdentityError("the expired certificate in the request cannot be read") from None


def signed_text(csr_pem: str) -> str:
    """The signature covers the new key, so a copy of the request is of no use."""
    return f"meshd: this machine returns with\0{csr_pem}"
