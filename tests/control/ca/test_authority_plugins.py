"""Authorities as people bring them: each works in every handshake of the mesh, or is refused at start with the cause."""

from __future__ import annotations

import datetime
import time
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import NameOID

from meshd.certs.x509.ca_keys import CaMaterial
from meshd.control.ca.authority import open_authority
from meshd.errors import ConfigError
from tests.support.builders.pki import key_to_pem, make_ca, to_pem
from tests.support.fakes.authorities import StaticSource

NOW = time.time()
KEYS = [rsa.generate_private_key(65537, 2048) for _ in range(3)]
CONSTRAINED = x509.BasicConstraints(ca=True, path_length=0)
CA = x509.BasicConstraints(ca=True, path_length=None)
CERT_SIGN_ONLY = x509.KeyUsage(*[each == 5 for each in range(9)])
ROOT, MIDDLE, SIGNER = range(3)


def certificate(
    at: int,
    issuer: int,
    *extensions: tuple[x509.ExtensionType, bool],
    algorithm: hashes.HashAlgorithm = hashes.SHA256(),
) -> str:
    """A certificate with no other extensions than these."""
    names = [x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"authority {each}")]) for each in range(3)]
    builder = x509.CertificateBuilder().subject_name(names[at]).issuer_name(names[issuer])
    builder = builder.public_key(KEYS[at].public_key()).serial_number(x509.random_serial_number())
    builder = builder.not_valid_before(datetime.datetime.fromtimestamp(NOW - 3600, datetime.UTC))
    builder = builder.not_valid_after(datetime.datetime.fromtimestamp(NOW + 86400 * 30, datetime.UTC))
    for extension, critical in extensions:
        builder = builder.add_extension(extension, critical=critical)
    return to_pem(builder.sign(KEYS[issuer], algorithm))


PLAIN_ROOT = certificate(ROOT, ROOT, (CA, False))
"""No key usage, no key ids, basic constraints that are not critical: as `openssl req -x509` made them for long."""
ISTIO_SAMPLE = certificate(
    SIGNER,
    ROOT,
    (CERT_SIGN_ONLY, False),
    (CA, False),
    (x509.SubjectAlternativeName([x509.DNSName("ca.istio.io")]), False),
)
TEXT = "Bag Attributes\n    friendlyName: Café\nsubject=CN = x\n"


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("own", "key", "chain"),
    [
        (PLAIN_ROOT, ROOT, ""),
        (ISTIO_SAMPLE, SIGNER, PLAIN_ROOT),
        (PLAIN_ROOT + ISTIO_SAMPLE, SIGNER, ""),
        (TEXT + ISTIO_SAMPLE + TEXT, SIGNER, TEXT + PLAIN_ROOT),
        (ISTIO_SAMPLE.replace("\n", "\r\n"), SIGNER, PLAIN_ROOT.replace("\n", "\r\n")),
    ],
    ids=["plain root", "as istio's sample", "root first", "text around", "other line ends"],
)
def test_they_work(tmp_path: Path, own: str, key: int, chain: str) -> None:
    text = "Key Attributes: é\n" + key_to_pem(KEYS[key]).replace("\n", "\r\n")
    authority = open_authority(tmp_path, "cluster.local", time.time, plugin=StaticSource(CaMaterial(own, text, chain)))
    assert authority.bundle.roots


@pytest.mark.parametrize(
    ("own", "chain", "why"),
    [
        (certificate(SIGNER, ROOT), PLAIN_ROOT, "it lacks CA:TRUE or keyCertSign"),
        (
            certificate(SIGNER, MIDDLE, (CA, True)),
            PLAIN_ROOT,
            "'CN=authority 2' was signed by 'CN=authority 1', whose certificate is missing",
        ),
        (
            certificate(SIGNER, MIDDLE, (CA, True)),
            certificate(MIDDLE, ROOT, (CONSTRAINED, True)) + PLAIN_ROOT,
            "path length constraint exceeded",
        ),
        (
            certificate(
                SIGNER,
                ROOT,
                (CA, True),
                (x509.NameConstraints([x509.UniformResourceIdentifier("other.example")], None), True),
            ),
            PLAIN_ROOT,
            "permitted subtree violation",
        ),
    ],
    ids=["a leaf", "no valid intermediate", "too long a path", "names it may not sign"],
)
def test_they_are_refused_with_the_cause(tmp_path: Path, own: str, chain: str, why: str) -> None:
    material = CaMaterial(own, key_to_pem(KEYS[SIGNER]), chain)
    with pytest.raises(ConfigError, match=why):
        open_authority(tmp_path, "cluster.local", time.time, plugin=StaticSource(material))


@pytest.mark.parametrize(
    ("start", "end", "why"), [(-20, -10, "has expired"), (10, 20, "not valid before .* check the clocks")]
)
def test_times(tmp_path: Path, start: int, end: int, why: str) -> None:
    ca = make_ca(not_before=NOW + start * 86400, not_after=NOW + end * 86400)
    with pytest.raises(ConfigError, match=why):
        open_authority(
            tmp_path, "cluster.local", time.time, plugin=StaticSource(CaMaterial(ca.pem, key_to_pem(ca.key)))
        )
