"""Certificates and keys from files: with words around them, from Windows, broken."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.app.pem import MAX_PEM_SIZE, read_pem

KEY = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAAAA\n-----END RSA PRIVATE KEY-----"
CERTIFICATE = "-----BEGIN CERTIFICATE-----\nBBBB\n-----END CERTIFICATE-----"
BOTH = f"{KEY}\n{CERTIFICATE}\n"


@pytest.mark.parametrize(
    "saved",
    [
        BOTH.encode(),
        BOTH.encode("utf-8-sig"),
        BOTH.replace("\n", "\r\n").encode("utf-16"),
        f"subject=O = Soci\u00e9t\u00e9\n{KEY}\nissuer=O = \u00c4\n{CERTIFICATE}".encode(),
        f"subject=O = Soci\u00e9t\u00e9\n{KEY}\n{CERTIFICATE}".encode("cp1252"),
    ],
)
def test_the_blocks(tmp_path: Path, saved: bytes) -> None:
    file = tmp_path / "a.pem"
    file.write_bytes(saved)
    assert read_pem(file) == BOTH


@pytest.mark.parametrize("text", ["", "words", f"-----BEGIN CERTIFICATE-----\nBB\n{CERTIFICATE}"])
def test_what_is_broken_stays_so(tmp_path: Path, text: str) -> None:
    file = tmp_path / "a.pem"
    file.write_text(text)
    assert read_pem(file) == text


def test_no_text(tmp_path: Path) -> None:
    file = tmp_path / "a.der"
    file.write_bytes(b"\x30\x82")
    assert read_pem(file) == "0\ufffd"


def test_a_large_file_is_refused_and_not_cut(tmp_path: Path) -> None:
    (tmp_path / "a.pem").write_text(f"{CERTIFICATE}{' ' * MAX_PEM_SIZE}{CERTIFICATE}")
    with pytest.raises(OSError, match="larger than the limit"):
        read_pem(tmp_path / "a.pem")
