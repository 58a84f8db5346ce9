"""Certificates for tests: authorities, workload identities, web certificates, broken ones.

>>> ca = make_ca()
>>> identity = ca.issue("spiffe://cluster.local/ns/default/sa/reviews")

Times are seconds since the epoch; the default is valid from an hour ago for a
day. Every certificate passes OpenSSL's strict checks unless a test asks for a
broken one with the keyword arguments.
"""

from __future__ import annotations

import datetime
import ipaddress
import ssl
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from meshd.certs.spiffe.svid import Identity

Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

HOUR = 3600.0
DAY = 24 * HOUR
REVIEWS = "spiffe://cluster.local/ns/default/sa/reviews"
RATINGS = "spiffe://cluster.local/ns/default/sa/ratings"
KEY_MAKERS = {
    "P-256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "P-384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "RSA": lambda: rsa.generate_private_key(65537, 2048),
}
STARTED = time.time()


@attrs.frozen
class TestCa:
    """A certificate authority. Made by ``make_ca`` or ``TestCa.intermediate``."""

    __test__ = False

    certificate: x509.Certificate
    key: Key = attrs.field(repr=False)
    chain_pem: str = ""
    """Certificates between this authority and its root, its own first; "" for a root."""
    root_pem: str = ""

    @property
    def pem(self) -> str:
        """This authority's own certificate."""
        return to_pem(self.certificate)

    @property
    def key_pem(self) -> str:
        return key_to_pem(self.key)

    def issue(
        self,
        spiffe_id: str | None = None,
        *,
        uris: Sequence[str] = (),
        dns: Sequence[str] = (),
        ips: Sequence[str] = (),
        not_before: float | None = None,
        not_after: float | None = None,
        common_name: str = "",
        usages: Sequence[x509.ObjectIdentifier] = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH),
        is_ca: bool = False,
        digital_signature: bool = True,
        key: Key | None = None,
        bundle_pem: str | None = None,
        serial: int | None = None,
    ) -> Identity:
        """A leaf with its key, as the ``Identity`` the agent would hold.

        Args:
            spiffe_id: The URI SAN; None (and no ``uris``) for a web certificate.
            uris: More URI SANs, taken as they are.
            bundle_pem: The roots its holder trusts; the authority's root by default.
        """
        names: list[x509.GeneralName] = []
        names += [x509.UniformResourceIdentifier(uri) for uri in ((spiffe_id,) if spiffe_id else ())]
        names += [x509.UniformResourceIdentifier(uri) for uri in uris]
        names += [x509.DNSName(name) for name in dns]
        names += [x509.IPAddress(ipaddress.ip_address(ip)) for ip in ips]
        start = time.time() - HOUR if not_before is None else not_before
        end = start + DAY if not_after is None else not_after
        leaf_key = key or ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)] if common_name else [])
        builder = _builder(subject, self.certificate.subject, leaf_key, start, end, serial)
        builder = builder.add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        builder = builder.add_extension(_key_usage(ca=is_ca, digital_signature=digital_signature), critical=True)
        if is_ca:
            builder = builder.add_extension(
                x509.SubjectKeyIdentifier.from_public_key(leaf_key.public_key()), critical=False
            )
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(list(usages)), critical=False)
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=not common_name)
        builder = builder.add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), critical=False
        )
        certificate = builder.sign(self.key, hashes.SHA256())
        return Identity(
            spiffe_id=spiffe_id or "",
            chain_pem=to_pem(certificate) + self.chain_pem,
            key_pem=key_to_pem(leaf_key),
            bundle_pem=bundle_pem if bundle_pem is not None else self.root_pem,
            not_before=start,
            not_after=end,
            serial=f"{certificate.serial_number:x}",
        )

    def intermediate(self, name: str = "intermediate") -> TestCa:
        """A subordinate authority; its leaves' chains include it."""
        ca = make_ca(name, parent=self)
        return attrs.evolve(ca, chain_pem=ca.pem + self.chain_pem, root_pem=self.root_pem)


def rsa_keys() -> Iterator[rsa.RSAPrivateKey]:
    """Different keys of 2,048 bits. They share their primes, because 80 primes are enough for 3,000 keys."""
    primes: list[int] = []
    while True:
        numbers = rsa.generate_private_key(65537, 2048).private_numbers()
        for p in (numbers.p, numbers.q):
            for q in primes:
                d = pow(65537, -1, (p - 1) * (q - 1))
                public = rsa.RSAPublicNumbers(65537, p * q)
                private = rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), public)
                yield private.private_key(unsafe_skip_rsa_key_validation=True)
            primes.append(p)


def make_ca(
    name: str = "meshd test root",
    *,
    not_before: float | None = None,
    not_after: float | None = None,
    key: Key | None = None,
    parent: TestCa | None = None,
    path_length: int | None = None,
) -> TestCa:
    """A new authority: self-signed, or signed by ``parent``."""
    ca_key = key or ec.generate_private_key(ec.SECP256R1())
    start = time.time() - DAY if not_before is None else not_before
    end = start + 30 * DAY if not_after is None else not_after
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    issuer = parent.certificate.subject if parent else subject
    signer = parent.key if parent else ca_key
    builder = _builder(subject, issuer, ca_key, start, end)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=True)
    builder = builder.add_extension(_key_usage(ca=True), critical=True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(ca_key.public_key()), critical=False)
    builder = builder.add_extension(
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
    )
    certificate = builder.sign(signer, hashes.SHA256())
    return TestCa(certificate, ca_key, root_pem=to_pem(certificate))


def make_lasting_ca(name: str = "meshd test root") -> TestCa:
    """An authority that is valid on the real clock, and at the fixed dates of virtual clocks."""
    return make_ca(name, not_before=1.7e9, not_after=4e9)


def load_ca(directory: Path) -> TestCa:
    """The authority of a control plane's state directory."""
    certificate = x509.load_pem_x509_certificate((directory / "root.pem").read_bytes())
    key = serialization.load_pem_private_key((directory / "key.pem").read_bytes(), None)
    assert isinstance(key, Key)
    return TestCa(certificate, key, root_pem=to_pem(certificate))


def to_pem(certificate: x509.Certificate) -> str:
    """PEM text of a certificate."""
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def key_to_pem(key: Key) -> str:
    """Unencrypted PKCS#8 PEM text of a key."""
    encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return key.private_bytes(encoding, form, serialization.NoEncryption()).decode()


def encrypted_key(pem: str) -> str:
    """The same key with a passphrase."""
    key, encryption = (
        serialization.load_pem_private_key(pem.encode(), None),
        serialization.BestAvailableEncryption(b"x"),
    )
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption).decode()


def _builder(
    subject: x509.Name, issuer: x509.Name, key: Key, start: float, end: float, serial: int | None = None
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(serial or x509.random_serial_number())
        .not_valid_before(datetime.datetime.fromtimestamp(start, datetime.UTC))
        .not_valid_after(datetime.datetime.fromtimestamp(end, datetime.UTC))
    )


def key_usage(*allowed: str) -> x509.KeyUsage:
    names = (
        "digital_signature content_commitment key_encipherment data_encipherment key_agreement key_cert_sign crl_sign"
    )
    return x509.KeyUsage(**{each: each in allowed for each in names.split()}, encipher_only=False, decipher_only=False)


def _key_usage(*, ca: bool, digital_signature: bool = True) -> x509.KeyUsage:
    signing = ("key_cert_sign", "crl_sign") if ca else ()
    return key_usage("digital_signature" if digital_signature else "content_commitment", *signing)


def make_crl(ca: TestCa, *revoked: Identity, now: float | None = None, next_update: float | None = None) -> str:
    """PEM text of an authority's revocation list, valid for a day unless said otherwise."""
    now = time.time() if now is None else now
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(ca.certificate.subject)
        .last_update(datetime.datetime.fromtimestamp(now - DAY, datetime.UTC))
        .next_update(datetime.datetime.fromtimestamp(now + DAY if next_update is None else next_update, datetime.UTC))
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca.key.public_key()), critical=False)
    )
    for identity in revoked:
        entry = x509.RevokedCertificateBuilder().serial_number(int(identity.serial, 16))
        entry = entry.revocation_date(datetime.datetime.fromtimestamp(now - HOUR, datetime.UTC))
        entry = entry.add_extension(x509.CRLReason(x509.ReasonFlags.key_compromise), critical=False)
        builder = builder.add_revoked_certificate(entry.build())
    return builder.sign(ca.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


def machine_certificate(
    name: str, by: TestCa | None = None, *, ca: bool = False, days: int = 1, **more: object
) -> TestCa:
    """A certificate without key usage and key identifiers, as machines often have."""
    key = more.get("key") or ec.generate_private_key(ec.SECP256R1())
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    builder = _builder(subject, by.certificate.subject if by else subject, key, STARTED - 9 * DAY, STARTED + days * DAY)
    builder = builder.add_extension(x509.BasicConstraints(ca=ca, path_length=None), critical=True)
    for dns in more.get("dns", ()):  # type: ignore[attr-defined]
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(dns)]), critical=False)
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
        builder = builder.add_extension(usage, critical=False)
    return TestCa(builder.sign(by.key if by else key, hashes.SHA256()), key)


MACHINE_ROOT = machine_certificate("machines", ca=True)


def load_identity(context: ssl.SSLContext, identity: Identity) -> ssl.SSLContext:
    """The standard library reads a certificate only from a file."""
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(identity.chain_pem + identity.key_pem)
        file.flush()
        context.load_cert_chain(file.name)
    return context


def tls_server(identity: Identity) -> ssl.SSLContext:
    return load_identity(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), identity)
