"""Tries the versions, cipher suites and curves of a configuration before a client or server does.

A gateway can have thousands of certificates, but has few distinct settings. So each setting gets one context without a
certificate, and the type of a key is compared with the suites of that context.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from meshd.certs.tls.contexts import TlsSettings, new_context
from meshd.certs.tls.pinning import leaf_of
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.snapshot.cluster import UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls

_RSA: Final = bytes.fromhex("2a864886f70d010101")
_ELLIPTIC_CURVE: Final = bytes.fromhex("2a8648ce3d0201")
_ED25519: Final = bytes.fromhex("2b6570")
_ED448: Final = bytes.fromhex("2b6571")
_KEY_TYPES: Final = {_RSA: "RSA", _ELLIPTIC_CURVE: "ECDSA", _ED25519: "Ed25519", _ED448: "Ed448"}
"""By the encoded object identifier of a key's algorithm."""


def find_problem(tls: DownstreamTls | UpstreamTls, chains: Sequence[str], *, uses_envoy: bool) -> str:
    """Why handshakes fail with these settings; "" if no reason is known.

    Args:
        tls: The settings.
        chains: The certificates of a server, if they belong to the operator.
        uses_envoy: Envoy has another TLS library, and rejects the settings that it cannot use.
    """
    is_server = isinstance(tls, DownstreamTls)
    maximum = tls.maximum_version if isinstance(tls, DownstreamTls) else "TLSv1_3"
    settings = TlsSettings((), tls.minimum_version, maximum, tls.cipher_suites, tls.ecdh_curves)
    problem, usable_keys = _try(settings, is_server=is_server)
    if problem:
        return "" if uses_envoy else f"every TLS handshake fails: {problem}"
    if not tls.cipher_suites or tls.minimum_version == "TLSv1_3":
        return ""
    keys = _key_types(chains)
    if not keys or not usable_keys.isdisjoint(map(_suite_type, keys)):
        return ""
    key = min(keys)
    failure = "every TLS handshake fails" if maximum == "TLSv1_2" else "clients without TLS 1.3 cannot connect"
    suite = f"ECDHE-{_suite_type(key)}-AES128-GCM-SHA256"
    return f"{failure}, because no cipher suite fits the {key} certificate: add {suite}"


def _suite_type(key: str) -> str:
    """EdDSA keys use the suites for ECDSA (RFC 8422, section 2.1)."""
    return "RSA" if key == "RSA" else "ECDSA"


@lru_cache(maxsize=1024)
def _try(settings: TlsSettings, *, is_server: bool) -> tuple[str, frozenset[str]]:
    """The reason why there is no context for the settings, and the types of keys that its suites for TLS 1.2 can use."""
    try:
        context = new_context(settings, server=is_server)
    except (ConfigError, ssl.SSLError) as error:
        return str(error), frozenset()
    return "", frozenset(str(each["auth"]).removeprefix("auth-").upper() for each in context.get_ciphers())


def _key_types(chains: Sequence[str]) -> set[str]:
    """Empty if one of them is unknown. The check of the certificates reports those that cannot be read."""
    try:
        return {_KEY_TYPES[leaf_of(chain).key_kind] for chain in chains}
    except (KeyError, IdentityError, ValueError):
        return set()
