"""The fields of a client's certificate that only scripts read, in Envoy's form. Pure."""

from __future__ import annotations

import attrs
from cryptography import x509


@attrs.frozen
class CertificateDetails:
    """The times are seconds since the epoch, and the serial number is hexadecimal."""

    issuer: str
    serial_number: str
    valid_from: float
    expiration: float
    common_name: str
    organizations: list[str]


def read_details(der: bytes) -> CertificateDetails:
    """Parse a certificate.

    Raises:
        ValueError: the certificate is invalid.
    """
    certificate = x509.load_der_x509_certificate(der)
    digits = f"{certificate.serial_number:x}"
    names, organizations = (
        [str(each.value) for each in certificate.subject.get_attributes_for_oid(oid)]
        for oid in (x509.NameOID.COMMON_NAME, x509.NameOID.ORGANIZATION_NAME)
    )
    return CertificateDetails(
        certificate.issuer.rfc4514_string(),
        digits.zfill(len(digits) + len(digits) % 2),
        certificate.not_valid_before_utc.timestamp(),
        certificate.not_valid_after_utc.timestamp(),
        names[0] if names else "",
        organizations,
    )
