"""Reads certificates from files in any common format, and describes their content for operators and programs. Pure.

If the file also contains a private key, only its public key is read. The private key is never returned or printed.
"""

from __future__ import annotations

import base64
import binascii
import contextlib
import datetime
import json
import re
import warnings
from collections.abc import Iterator, Mapping
from typing import Any, Final

import attrs
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import pkcs7
from cryptography.x509.oid import ExtendedKeyUsageOID

from meshd.certs.x509.crypto import CURVE_NAMES, alt_names, extension, load_der, load_private_key, spki, summarize
from meshd.certs.x509.parser import INTEGER, SEQUENCE, items
from meshd.durations import describe_duration
from meshd.errors import IdentityError
from meshd.text import NotText, read_text

PURPOSES: Final = {
    ExtendedKeyUsageOID.SERVER_AUTH: "server",
    ExtendedKeyUsageOID.CLIENT_AUTH: "client",
    ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE: "any",
}
_USES = ("digital_signature", "content_commitment", "key_encipherment", "key_agreement", "key_cert_sign", "crl_sign")


@attrs.frozen
class Description:
    """The description of one certificate. Times are seconds since the epoch."""

    subject: str
    issuer: str
    spiffe_id: str
    """The only URI name, "" if there are none or several."""
    uris: tuple[str, ...]
    dns: tuple[str, ...]
    ips: tuple[str, ...]
    not_before: float
    not_after: float
    key: str
    """``P-256``, ``RSA 2048``."""
    signature: str
    """The hash algorithm of the signature: ``sha256``."""
    usage: tuple[str, ...]
    """The allowed uses of its key, in the words of RFC 5280."""
    purposes: tuple[str, ...]
    """``server``, ``client``, ``any``, or an object identifier; empty means any."""
    authority: bool
    self_signed: bool
    serial: str
    fingerprint: str
    """The SHA-256 of the whole certificate, hexadecimal."""
    pin: str
    """The pin of its key, as for ``--ca-hash``."""

    @property
    def name(self) -> str:
        """The name for messages."""
        return self.spiffe_id or next(iter((*self.uris, *self.dns, *self.ips)), self.subject) or "(no name)"


def describe_certificate(certificate: x509.Certificate) -> Description:
    """Describe a certificate. Unreadable extensions are left out."""
    summary = summarize(certificate)
    names = alt_names(certificate)
    usage = extension(certificate, x509.KeyUsage)
    purposes = extension(certificate, x509.ExtendedKeyUsage) or ()
    return Description(
        subject=certificate.subject.rfc4514_string(),
        issuer=certificate.issuer.rfc4514_string(),
        spiffe_id=summary.spiffe_id,
        uris=tuple(names.get_values_for_type(x509.UniformResourceIdentifier)),
        dns=tuple(names.get_values_for_type(x509.DNSName)),
        ips=tuple(str(each) for each in names.get_values_for_type(x509.IPAddress)),
        not_before=summary.not_before,
        not_after=summary.not_after,
        key=key_text(certificate),
        signature=_signature(certificate),
        usage=tuple(each.replace("_", " ") for each in _USES if usage is not None and getattr(usage, each)),
        purposes=tuple(PURPOSES.get(each, each.dotted_string) for each in purposes),
        authority=summary.is_ca,
        self_signed=summary.self_signed,
        serial=summary.serial,
        fingerprint=certificate.fingerprint(hashes.SHA256()).hex(),
        pin=summary.pin,
    )


def key_text(certificate: x509.Certificate) -> str:
    """Return the type and size of a key."""
    try:
        key = certificate.public_key()
    except (ValueError, UnsupportedAlgorithm):
        return "unknown"
    if isinstance(key, rsa.RSAPublicKey):
        return f"RSA {key.key_size}"
    if isinstance(key, ec.EllipticCurvePublicKey):
        return CURVE_NAMES.get(key.curve.name, key.curve.name)
    return type(key).__name__.removesuffix("PublicKey")


def _signature(certificate: x509.Certificate) -> str:
    try:
        algorithm = certificate.signature_hash_algorithm
    except UnsupportedAlgorithm:
        return certificate.signature_algorithm_oid.dotted_string
    return algorithm.name if algorithm is not None else "built in"


def lines(description: Description, now: float) -> Iterator[tuple[str, str]]:
    """Yield the lines for users: a label, and its text."""
    yield (
        "valid",
        f"{_time(description.not_before)} to {_time(description.not_after)} ({_validity_text(description, now)})",
    )
    yield "key", f"{description.key}, signed with {description.signature}"
    others = [each for each in (*description.uris, *description.dns, *description.ips) if each != description.name]
    if others:
        yield "also for", ", ".join(others)
    if description.authority:
        yield "use", "CA: it signs certificates"
    else:
        yield "use", ", ".join(description.purposes) or "any"
    yield "signed by", "itself" if description.self_signed else description.issuer or "(no name)"
    yield "serial", description.serial
    yield "key's hash", description.pin


def _validity_text(description: Description, now: float) -> str:
    if now > description.not_after:
        return f"expired {describe_duration(now - description.not_after)} ago"
    if now < description.not_before:
        return f"not valid for another {describe_duration(description.not_before - now)}"
    return f"{describe_duration(description.not_after - now)} left"


def _time(seconds: float) -> str:
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).strftime("%Y-%m-%d %H:%M:%SZ")


MAX_FILE_SIZE: Final = 1024 * 1024
"""Maximum number of bytes in a file. All trusted roots of an operating system have a quarter of it."""

_BEGIN = "-----BEGIN "
_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,64})-----((?:(?!-----BEGIN ).)*?)-----END \1-----", re.DOTALL)
_HEADERS = re.compile(r"^[A-Za-z-]+: .*\n(?:[ \t].*\n)*", re.MULTILINE)
_BASE64 = re.compile(r"[A-Za-z0-9+/\s]{64,}={0,2}\s*")
_DASHES = re.compile("[\u2010-\u2015\u2212]+")
_JAVA_KEYSTORE_MAGIC = b"\xfe\xed\xfe\xed"
_SIGNED_DATA = bytes.fromhex("2a864886f70d010702")  # 1.2.840.113549.1.7.2
_CERTIFICATES = frozenset({"CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE"})

_WRONG_LABELS: Final[Mapping[str, str]] = {
    "CERTIFICATE REQUEST": "it is a certificate request (CSR): use the certificate that the CA issued for it",
    "NEW CERTIFICATE REQUEST": "it is a certificate request (CSR): use the certificate that the CA issued for it",
    "X509 CRL": "it is a revocation list, not a certificate",
    "PUBLIC KEY": "it is only a public key: use the certificate that contains it",
}


@attrs.frozen
class CertificateFileContents:
    """The result, in the order of the file."""

    certificates: tuple[x509.Certificate, ...]
    public_keys: tuple[bytes, ...] = ()
    """The public keys of the private keys in the file: SubjectPublicKeyInfo, DER."""
    notes: tuple[str, ...] = ()
    """Hints about problems for other programs."""


def read_certificate_file(source: bytes) -> CertificateFileContents:
    """Read the certificates of a file in any supported format.

    Raises:
        IdentityError: there is none. The message names the real content, and how to get a certificate.
    """
    if not source.strip():
        raise IdentityError("it is empty")
    if len(source) > MAX_FILE_SIZE:
        raise IdentityError(f"it has more than {MAX_FILE_SIZE} bytes, so it is not a certificate file")
    if source.startswith(_JAVA_KEYSTORE_MAGIC):
        raise IdentityError("it is a Java key store: export the certificate with `keytool -exportcert -rfc`")
    binary = source[0] == SEQUENCE and source[1:2] >= b"\x80"
    contents = _parse_der(source) if binary else _parse_text(_text_of(source))
    if not contents.certificates:
        raise IdentityError("it is a certificate container without a certificate")
    return contents


def _text_of(source: bytes) -> str:
    try:
        return read_text(source)
    except NotText:
        # The blocks are ASCII; the text around them may have another encoding.
        return source.decode("ascii", "replace")


def _parse_text(text: str) -> CertificateFileContents:
    if text.lstrip().startswith("{"):
        return _parse_json(text)
    notes = []
    if _BEGIN not in text and _BEGIN in (repaired := _DASHES.sub("-----", text)):
        text = repaired
        notes.append("a word processor has replaced the hyphens around BEGIN and END: write five hyphens")
    if _BEGIN in text and "\\n" in text:
        text = text.replace("\\r", "").replace("\\n", "\n")
        notes.append(r"its lines end with the two characters \n: replace them with line breaks (printf '%b')")
    if _BEGIN not in text:
        return _parse_bare_base64(text)
    blocks = list(_BLOCK.finditer(text))
    if len(blocks) != text.count(_BEGIN):
        raise IdentityError("a block has a BEGIN line without a matching END line: copy the whole file again")
    return _parse_blocks(blocks, notes)


def _parse_blocks(blocks: list[re.Match[str]], notes: list[str]) -> CertificateFileContents:
    certificates: list[x509.Certificate] = []
    keys: list[bytes] = []
    for label, body in (match.groups() for match in blocks):
        if label.endswith("PRIVATE KEY"):
            keys += _public_keys(f"{_BEGIN}{label}-----{body}-----END {label}-----\n", notes)
        elif label in _CERTIFICATES or label == "PKCS7":
            certificates += _parse_der(_decode_block(body, len(certificates) + 1)).certificates
    if not certificates:
        raise IdentityError(_wrong_content([match[1] for match in blocks]))
    return CertificateFileContents(tuple(certificates), tuple(keys), tuple(notes))


def _wrong_content(labels: list[str]) -> str:
    if any(label.endswith("PRIVATE KEY") for label in labels):
        return "it is only a private key, which you must keep secret: use the certificate for this key"
    return next((_WRONG_LABELS[each] for each in labels if each in _WRONG_LABELS), f"it only contains {labels[0]}")


def _decode_block(body: str, number: int) -> bytes:
    try:
        return base64.b64decode("".join(_HEADERS.sub("", body).split()), validate=True)
    except ValueError as error:
        raise IdentityError(
            f"certificate {number} is damaged, because its base64 text cannot be decoded: copy all of its lines again"
        ) from error


def _public_keys(pem: str, notes: list[str]) -> list[bytes]:
    encrypted = "the private key in the file is encrypted: meshd needs it without a passphrase, in a file that only you can read"
    try:
        return [
            spki(load_private_key(pem, encrypted=encrypted, unreadable="the private key in the file cannot be read"))
        ]
    except IdentityError as error:
        notes.append(str(error))
        return []


def _parse_bare_base64(text: str) -> CertificateFileContents:
    """Handle a text without PEM blocks. It may be PEM in base64."""
    if _BASE64.fullmatch(text):
        try:
            inner = base64.b64decode("".join(text.split()), validate=True)
        except binascii.Error:
            inner = b""
        if inner.startswith(_BEGIN.encode()) or inner[:1] == bytes([SEQUENCE]):
            contents = read_certificate_file(inner)
            note = "it is encoded in base64 a second time, as in Kubernetes Secrets: decode it with `base64 -d`"
            return attrs.evolve(contents, notes=(note, *contents.notes))
    raise IdentityError(
        "there is no certificate in it: expected PEM text with BEGIN CERTIFICATE and END CERTIFICATE lines"
    )


def _parse_json(text: str) -> CertificateFileContents:
    """Read a SPIFFE bundle (``keys`` with ``x5c``), or the identity file from a proxy's state directory."""
    try:
        document: Any = json.loads(text)
        if isinstance(document.get("chain_pem"), str):
            return _parse_text(document["chain_pem"])
        chains = [each["x5c"][0] for each in document["keys"] if "x5c" in each]
        return CertificateFileContents(tuple(_parse_der(base64.b64decode(each)).certificates[0] for each in chains))
    except (ValueError, KeyError, IndexError, TypeError, AttributeError, RecursionError) as error:
        raise IdentityError("it is JSON, but neither a SPIFFE bundle nor the identity.json of a proxy") from error


def _parse_der(source: bytes) -> CertificateFileContents:
    """Read a certificate, or a container with several."""
    try:
        # OpenSSL's TRUSTED CERTIFICATE has additional data after the certificate.
        return CertificateFileContents((load_der(source[: _length(source)]),))
    except (IndexError, IdentityError) as error:
        if _SIGNED_DATA in source[:32]:
            with (
                contextlib.suppress(ValueError, UnsupportedAlgorithm, x509.InvalidVersion),
                warnings.catch_warnings(),
            ):
                warnings.simplefilter("ignore")
                certificates = pkcs7.load_der_pkcs7_certificates(source)
                return CertificateFileContents(
                    tuple(load_der(each.public_bytes(serialization.Encoding.DER)) for each in certificates)
                )
        raise IdentityError(_wrong_der_type(source) or str(error) or "it is incomplete") from error


def _length(source: bytes) -> int:
    """Return the length of the first item, including its header."""
    size = source[1] & 0x7F if source[1] & 0x80 else 0
    return 2 + size + (int.from_bytes(source[2 : 2 + size]) if size else source[1])


def _wrong_der_type(source: bytes) -> str:
    """Return the real type of a DER file without a certificate, "" if it is unknown."""
    try:
        first = items(items(source)[0][1])[0]
    except (ValueError, IndexError):
        return ""
    if first == (INTEGER, b"\x03"):
        return (
            "it is a PKCS#12 file (.p12, .pfx) with a password: extract the certificate with "
            "`openssl pkcs12 -in FILE -nokeys -out cert.pem`"
        )
    return _wrong_content(["PRIVATE KEY"]) if first in ((INTEGER, b"\x00"), (INTEGER, b"\x01")) else ""
