"""The files of --cert and --key, however people have saved them."""

from __future__ import annotations

import ssl
import time
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from meshd.cli.publish.client import read_certificate
from meshd.config.documents.publish import CertificateFiles
from meshd.errors import MeshdError
from meshd.units import DAYS
from tests.support.builders.pki import make_ca

CA = make_ca()
SHOP = CA.issue(dns=["shop.example.com"], not_after=time.time() + 20 * DAYS)
CHAIN, KEY = SHOP.chain_pem.encode(), SHOP.key_pem.encode()
EXPIRED = CA.issue(dns=["shop.example.com"], not_before=time.time() - 2 * DAYS)
OTHER = CA.issue(dns=["blog.example.com"])
ENCRYPTED = serialization.load_pem_private_key(KEY, None).private_bytes(
    serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"secret")
)


def read(directory: Path, certificate: bytes, key: bytes | None) -> CertificateFiles:
    (directory / "shop.crt").write_bytes(certificate)
    (directory / "shop.key").write_bytes(key or b"")
    key_path = None if key is None else directory / "shop.key"
    return read_certificate(directory / "shop.crt", key_path, ["shop.example.com"], force=False)[0]


@pytest.mark.parametrize(
    ("certificate", "key"),
    [
        (CHAIN + KEY, None),
        (KEY + CHAIN, None),
        (b"\xef\xbb\xbf" + CHAIN.replace(b"\n", b"\r\n"), KEY.decode().encode("utf-16")),
        (b"Bag Attributes\n  friendlyName: M\xfcller\n" + CHAIN, KEY),
        (CA.pem.encode() + CHAIN, KEY),
    ],
    ids=range(5),
)
def test_usable_forms(tmp_path: Path, certificate: bytes, key: bytes | None) -> None:
    files = read(tmp_path, certificate, key)
    assert files == CertificateFiles(str(tmp_path / "shop.crt"), str(tmp_path / f"shop.{'key' if key else 'crt'}"))


@pytest.mark.parametrize(
    ("certificate", "key", "cause"),
    [
        (KEY, CHAIN, "shop.crt has the block PRIVATE KEY in place of CERTIFICATE"),
        (CHAIN, None, "--key"),
        (ssl.PEM_cert_to_DER_cert(SHOP.chain_pem), KEY, "DER"),
        (CHAIN[:200], KEY, "truncated"),
        (CHAIN, b"", "shop.key is empty"),
        (CHAIN, ENCRYPTED, "shop.key: the key is encrypted"),
        (CHAIN, OTHER.key_pem.encode(), "key"),
        (EXPIRED.chain_pem.encode(), EXPIRED.key_pem.encode(), "expired"),
        (OTHER.chain_pem.encode(), OTHER.key_pem.encode(), "blog.example.com"),
    ],
    ids=range(9),
)
def test_other_forms_get_their_cause(tmp_path: Path, certificate: bytes, key: bytes | None, cause: str) -> None:
    with pytest.raises(MeshdError, match=cause):
        read(tmp_path, certificate, key)


def test_files_on_another_machine_need_force(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(MeshdError, match=r"cannot read a\.crt.*--force"):
        read_certificate(Path("a.crt"), None, ["a.com"], force=False)
    assert read_certificate(Path("a.crt"), None, ["a.com"], force=True)[0].key == str(tmp_path / "a.crt")
    with pytest.raises(MeshdError, match="path with ~"):
        read_certificate(Path("a.crt~"), None, ["a.com"], force=True)
