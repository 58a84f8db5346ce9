"""Decodes PEM files, and says what a value is if it is not the expected PEM text. Pure.

Binary content is a text in which each byte outside of ASCII is U+FFFD. No message repeats the content.
"""

from __future__ import annotations

import re
from typing import Final

from meshd.text import NotText, read_text

MAX_PEM_SIZE: Final = 4 * 1024 * 1024
"""Maximum bytes of a file: a revocation list with about 80,000 certificates. Mozilla's roots have 0.2 MB."""

CERTIFICATE: Final = "CERTIFICATE"
PRIVATE_KEY: Final = "PRIVATE KEY"
REVOCATION_LIST: Final = "X509 CRL"

_BEGIN: Final = "-----BEGIN "
_BLOCK: Final = re.compile(rf"{_BEGIN}([A-Z0-9 ]{{1,64}})-----(?>[^-]+|(?!-----(?:BEGIN|END) )-)*+-----END \1-----")
_COMMANDS: Final = {CERTIFICATE: "x509", PRIVATE_KEY: "pkey", REVOCATION_LIST: "crl"}
_FORMS: Final = {
    r"\s*\Z": "is empty",
    r"0\ufffd.{0,3}\x02\x01\x03": "is a PKCS#12 file (.p12, .pfx): convert it with `openssl pkcs12 -nodes`",
    r"\ufffd{4}\0\0\0": "is a Java key store: export its content with `keytool`",
    r"0\ufffd.{0,3}\x06\t\*|.*-----BEGIN PKCS7": "is a PKCS#7 file (.p7b): convert it with `openssl pkcs7 -print_certs`",
    r"0(?:\ufffd|.\x02\x01)": "is in the binary format DER: convert it with `openssl {} -inform der`",
    r"\s*LS0tLS1CRUdJTi": "is base64-encoded twice: decode it with `base64 -d`",
    r"\s*M[A-Za-z0-9+/=\s]{60,}\Z": "is base64 without the lines BEGIN and END: add them",
    r".*-----\\[nr]": r"has the two characters \n in place of line breaks: replace them",
    r".*[\u2010-\u2015\u2212]-*BEGIN": "has typographic dashes around BEGIN and END: write five hyphens",
    r".*REQUEST-----": "is a certificate request (CSR): use the certificate that the CA issued for it",
    r"\s*\.{0,2}/\S+\s*\Z": "is the name of a file: use its content",
}


def decode_pem(source: bytes) -> str:
    """The blocks of a PEM file in any encoding, without the text around them.

    A file with a damaged block, or without any block, is returned whole, so that the caller can report the error.
    """
    try:
        text = read_text(source)
    except NotText:
        # Blocks are ASCII. The text around them may have another encoding.
        text = source.decode("ascii", "replace")
    blocks = [match[0] for match in _BLOCK.finditer(text)]
    return "\n".join([*blocks, ""]) if len(blocks) == text.count(_BEGIN) > 0 else text


def pem_problem(text: str, label: str) -> str:
    """Why a text has no PEM block with this label, such as "is empty"; "" if it has one."""
    name = f"(?:[A-Z]+ )?{label}" if label == PRIVATE_KEY else label
    if re.search(rf"-----BEGIN {name}-----(?!\\)", text):
        return "" if re.search(f"-----END {name}-----", text) else "is truncated: its END line is missing"
    for form, problem in _FORMS.items():
        if re.match(form, text, re.DOTALL):
            return problem.format(_COMMANDS[label])
    other = re.search(r"-----BEGIN ([A-Z0-9 ]{1,40})-----", text)
    return f"has the block {other[1]} in place of {label}" if other else f"has no line BEGIN {label}"
