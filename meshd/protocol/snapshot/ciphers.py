"""Reads lists of cipher suites for TLS 1.2, as Istio, Envoy and OpenSSL write them. Pure.

An entry is the name of a suite, a selector for several suites such as ``ECDHE+AESGCM``, or one of these after ``!``,
``-`` or ``+``. Source: the cipher suite configuration in BoringSSL's ``include/openssl/ssl.h``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

CIPHER_SUITES: Final = frozenset(
    {
        "ECDHE-ECDSA-AES128-GCM-SHA256",
        "ECDHE-RSA-AES128-GCM-SHA256",
        "ECDHE-ECDSA-AES256-GCM-SHA384",
        "ECDHE-RSA-AES256-GCM-SHA384",
        "ECDHE-ECDSA-CHACHA20-POLY1305",
        "ECDHE-RSA-CHACHA20-POLY1305",
        "ECDHE-ECDSA-AES128-SHA",
        "ECDHE-RSA-AES128-SHA",
        "ECDHE-ECDSA-AES256-SHA",
        "ECDHE-RSA-AES256-SHA",
        "AES128-GCM-SHA256",
        "AES256-GCM-SHA384",
        "AES128-SHA",
        "AES256-SHA",
        "DES-CBC3-SHA",
    }
)
"""The suites that Istio accepts. BoringSSL and OpenSSL have the same names for them."""
DEFAULT_SUITES: Final = ("ECDHE+AESGCM", "ECDHE+CHACHA20")
"""Only forward secrecy and AEAD, which are Istio's suites without RSA key exchange."""
ECDH_CURVES: Final = ("P-224", "P-256", "P-521", "P-384", "X25519", "X25519Kyber768Draft00", "X25519MLKEM768")
"""BoringSSL's names of the supported elliptic curves."""
_SELECTORS: Final = {
    "ALL": "",
    "HIGH": "AES|CHACHA20",
    "FIPS": "AES",
    "TLSv1.2": "GCM|CHACHA20",
    **dict.fromkeys(("kECDHE", "kEECDH", "ECDH", "ECDHE", "EECDH"), "^ECDHE"),
    **dict.fromkeys(("kRSA", "RSA"), "^(?!ECDHE)"),
    **dict.fromkeys(("aECDSA", "ECDSA"), "ECDSA"),
    "aRSA": "^(?!ECDHE-ECDSA)",
    **{name: name for name in ("AES", "AES128", "AES256", "CHACHA20")},
    "AESGCM": "GCM",
    "3DES": "DES",
    **dict.fromkeys(("SHA", "SHA1"), "SHA$"),
}
"""The selectors that both libraries know, each with a regular expression for the names of its suites."""
_ONLY_IN_OPENSSL: Final = frozenset(
    {
        *("aNULL", "eNULL", "NULL", "MD5", "RC4", "DES", "EXP", "EXPORT", "LOW", "MEDIUM", "DSS", "ADH", "AECDH", "DH"),
        *("DHE", "EDH", "kDHE", "kEDH", "PSK", "SRP", "CAMELLIA", "ARIA", "SEED", "IDEA", "AESCCM"),
    }
)
"""Selectors for suites that Envoy never negotiates."""
_OPERATORS: Final = "!-+"
_SORT: Final = "@STRENGTH"
_SEPARATORS: Final = re.compile(r"[\s:,;|\[\]]+")
"""Brackets and bars join suites with the same preference, which OpenSSL lacks. They keep the order of the list."""


def split_suites(texts: Iterable[str]) -> tuple[str, ...]:
    """The single entries of a list, without groups."""
    return tuple(entry for text in texts for entry in _SEPARATORS.split(text) if entry)


def is_supported(entry: str) -> bool:
    """Whether meshd's own proxy and Envoy both understand an entry."""
    name = entry[1:] if entry[0] in _OPERATORS else entry
    return entry == _SORT or name in CIPHER_SUITES or all(each in _SELECTORS for each in name.split("+"))


def is_exclusion(entry: str) -> bool:
    """Whether an entry removes suites."""
    return entry[0] in "!-"


def is_needless_in_envoy(entry: str) -> bool:
    """Whether an entry only removes suites that Envoy lacks."""
    return is_exclusion(entry) and entry[1:] in _ONLY_IN_OPENSSL


def tls12_entries(texts: Iterable[str]) -> tuple[str, ...]:
    """The entries that concern TLS 1.2. The suites of TLS 1.3 are fixed, so their names have no effect."""
    return tuple(entry for entry in split_suites(texts) if not entry.startswith("TLS_"))


def allowed_suites(texts: Iterable[str]) -> tuple[str, ...] | None:
    """The entries that proxies apply: () for the default suites, and None if the list allows no suite for TLS 1.2.

    A list that only removes suites applies to the default ones. An unknown exclusion stays, because OpenSSL may have
    the suites that it removes.
    """
    entries = tls12_entries(texts)
    if entries and not any(map(_adds_suites, entries)):
        entries = (*DEFAULT_SUITES, *entries)
    kept = tuple(dict.fromkeys(each for each in entries if is_supported(each) or is_exclusion(each)))
    return kept if not entries or leaves_suites(kept) else None


def leaves_suites(entries: Iterable[str]) -> bool:
    """Whether any of the ``CIPHER_SUITES`` is left after all entries. After ``!``, a suite cannot be added again."""
    chosen: set[str] = set()
    banned: set[str] = set()
    for entry in filter(is_supported, entries):
        if _adds_suites(entry):
            chosen |= _selected_suites(entry)
        elif entry[0] == "-":
            chosen -= _selected_suites(entry[1:])
        elif entry[0] == "!":
            banned |= _selected_suites(entry[1:])
    return bool(chosen - banned)


def _selected_suites(name: str) -> set[str]:
    if name in CIPHER_SUITES:
        return {name}
    patterns = [_SELECTORS[each] for each in name.split("+")]
    return {suite for suite in CIPHER_SUITES if all(re.search(pattern, suite) for pattern in patterns)}


def _adds_suites(entry: str) -> bool:
    return entry[0].isalnum()
