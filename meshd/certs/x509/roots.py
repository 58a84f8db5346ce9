"""The trust bundle: every root certificate that a mesh trusts. Pure.

Roots are compared by their DER bytes, so white space and comments in PEM files have no effect. The order stays the
same (the signing root first), and duplicates are removed. A bundle does not change: adding a root creates a new one.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Iterable

import attrs

from meshd.certs.x509.parser import CertificateSummary
from meshd.errors import IdentityError

MAX_ROOTS = 32
"""Maximum number of roots in a bundle. A rotation needs two, and a federation some more."""
MAX_PEM_SIZE = 256 * 1024
"""Maximum number of bytes in a PEM text."""

_BLOCK = re.compile(r"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----")
_PIN = re.compile(r"sha256:[0-9a-f]{64}")


def split_pem(text: str) -> tuple[str, ...]:
    """Split a PEM text into certificates, each in canonical form.

    Raises:
        IdentityError: there is no certificate, one is invalid, or the text is too large.
    """
    if len(text) > MAX_PEM_SIZE:
        raise IdentityError(f"the PEM text has {len(text)} bytes; the limit is {MAX_PEM_SIZE}")
    blocks = _BLOCK.findall(text)
    if not blocks or len(blocks) != text.count("-----BEGIN CERTIFICATE-----"):
        raise IdentityError("no certificate found: expected PEM text with BEGIN CERTIFICATE and END CERTIFICATE lines")
    try:
        return tuple(to_pem(base64.b64decode("".join(block.split()), validate=True)) for block in blocks)
    except binascii.Error as error:
        raise IdentityError("a certificate is damaged: its base64 text cannot be decoded") from error


def der(pem: str) -> bytes:
    """Return the DER bytes of one certificate from ``split_pem``."""
    return base64.b64decode("".join(pem.splitlines()[1:-1]))


def to_pem(data: bytes, label: str = "CERTIFICATE") -> str:
    """Return DER bytes as PEM text in canonical form."""
    text = base64.b64encode(data).decode("ascii")
    lines = [text[offset : offset + 64] for offset in range(0, len(text), 64)]
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""])


@attrs.frozen
class TrustBundle:
    """The roots of one trust domain, each as canonical PEM, without duplicates."""

    trust_domain: str
    roots: tuple[str, ...]
    revocations: str = attrs.field(default="", repr=False)
    """The revocation lists of the authorities below these roots, PEM."""
    foreign: str = attrs.field(default="", repr=False)
    banned: str = attrs.field(default="", repr=False)
    """The roots of other trust domains, and the bans: texts of ``certs/spiffe/federation.py``."""
    extra: str = attrs.field(default="", repr=False)
    """Those of ``roots`` that come only from the store, PEM."""
    is_confirmed: bool = True
    """False if ``extra`` and ``foreign`` may be out of date."""

    @classmethod
    def of(cls, trust_domain: str, *texts: str) -> TrustBundle:
        """Create a bundle from PEM texts with one or more certificates each. Duplicates are removed.

        Raises:
            IdentityError: a text is not PEM, or there are too many roots.
        """
        roots = tuple(dict.fromkeys(root for text in texts for root in split_pem(text)))
        if len(roots) > MAX_ROOTS:
            raise IdentityError(f"there are {len(roots)} roots; the limit is {MAX_ROOTS}")
        return cls(trust_domain, roots)

    def merge(self, other: TrustBundle) -> TrustBundle:
        """Return the roots of both bundles, this one's first."""
        return TrustBundle.of(self.trust_domain, self.pem, other.pem)

    @property
    def unconfirmed(self) -> str | None:
        """The extra roots if they may be out of date, otherwise None."""
        return None if self.is_confirmed else self.extra

    def without_unconfirmed(
        self, trusted_pem: str = "", trusted_foreign: str = "", trusted_extra: str = ""
    ) -> TrustBundle:
        """Keep a proxy's own roots in place of unconfirmed ones, because they may come from a newer store."""
        if self.is_confirmed:
            return self
        roots = [root for root in self.roots if root not in self.extra or root in trusted_pem]
        if trusted_pem:
            roots += [root for root in split_pem(trusted_pem) if root in trusted_extra and root not in roots]
        return attrs.evolve(self, roots=tuple(roots[:MAX_ROOTS]), foreign=trusted_foreign)

    @property
    def pem(self) -> str:
        """All roots, concatenated."""
        return "".join(self.roots)

    @property
    def version(self) -> str:
        """A digest that is equal for equal sets of roots in any order, with the same additional texts."""
        digest = hashlib.sha256(self.trust_domain.encode())
        for root in sorted(self.roots):
            digest.update(b"\0" + root.encode("ascii"))
        for mark, text in ((b"\1", self.revocations), (b"\2", self.foreign), (b"\3", self.banned)):
            if text:
                digest.update(mark + text.encode())
        return digest.hexdigest()


def check_pin_format(pin: str) -> str:
    """Return a pin in lower case.

    Raises:
        IdentityError: it is not ``sha256:`` and 64 hexadecimal digits.
    """
    lower = pin.strip().lower()
    if not _PIN.fullmatch(lower):
        raise IdentityError(f"{pin!r} is not a valid CA hash: expected sha256: and 64 hexadecimal digits")
    return lower


def pinned_roots(bundle: TrustBundle, summaries: Iterable[CertificateSummary], pin: str) -> TrustBundle:
    """Return only the root that matches a pin, from a response of an unverified server.

    Other roots in the same response are ignored. They arrive again in the first response over a verified connection.

    Args:
        bundle: The roots in the response.
        summaries: The summary of each root, in the same order.
        pin: ``sha256:…``, as the operator configured it.

    Raises:
        IdentityError: no root of the bundle has this public key.
    """
    expected = check_pin_format(pin)
    pinned = [
        root
        for root, summary in zip(bundle.roots, summaries, strict=True)
        if summary.is_ca and hmac.compare_digest(summary.pin, expected)
    ]
    if not pinned:
        raise IdentityError(
            f"the control plane's CA does not match the CA hash {expected[:19]}…: "
            "either the address belongs to the control plane of another mesh, or the connection is intercepted. "
            "Compare the hash with the ca_hash that the control plane logs when it starts"
        )
    return attrs.evolve(bundle, roots=tuple(pinned))
