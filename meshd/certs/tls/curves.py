"""The elliptic curves that a TLS context may use for its key exchange (``ecdhCurves``).

Python 3.15 can set a list of curves. Older versions can set only one curve for a context. Therefore a server gets the
ClientHello of each connection, and uses a context with the first configured curve that this client supports. A client
cannot know the curves of its server, so it offers only the first one.

These versions cannot set the post-quantum exchange at all. But OpenSSL 3.5 prefers it by default, so a server gives a
client that supports it a context without any setting.

Without ``ecdhCurves``, OpenSSL's settings apply. Some machines prefer P-384, which takes OpenSSL 3.0 eighteen times as
long as P-256. Where the peer certainly supports P-256 and no post-quantum exchange is lost, P-256 replaces such a curve.
"""

from __future__ import annotations

import contextlib
import logging
import ssl
from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from meshd.errors import ConfigError
from meshd.net.sniffing import classify

_log = logging.getLogger(__name__)

SETS_LISTS: Final = hasattr(ssl.SSLContext, "set_groups")
"""Whether this Python can set a list of curves."""

_CURVES: Final = {
    "P-224": (21, "secp224r1"),
    "P-256": (23, "prime256v1"),
    "P-384": (24, "secp384r1"),
    "P-521": (25, "secp521r1"),
    "X25519": (29, "X25519"),
    "X25519MLKEM768": (4588, "X25519MLKEM768"),
}
"""The number of each curve in a ClientHello (IANA), and OpenSSL's short name."""
_NAMES: Final = {number: name for name, (number, _) in _CURVES.items()}
_CHEAP: Final = ("X25519", "P-256")
POST_QUANTUM: Final = "X25519MLKEM768"
_POST_QUANTUM_BY_DEFAULT: Final = (f"{POST_QUANTUM} by default",)
"""The curves of a server context for a client that supports the post-quantum exchange."""


def set_curves(context: Any, curves: tuple[str, ...]) -> None:
    """Restrict a new context to these curves, or to the first one that this Python can set.

    Args:
        context: An ``ssl.SSLContext``; the type stubs do not know ``set_groups`` yet.
        curves: BoringSSL's names, as in Istio.

    Raises:
        ConfigError: this Python and its OpenSSL support none of the curves.
    """
    if curves == _POST_QUANTUM_BY_DEFAULT:
        # With TLS 1.2, the client could choose any curve of OpenSSL's default.
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        return
    usable = [curve for curve in curves if is_usable(curve)]
    if POST_QUANTUM in curves and POST_QUANTUM not in usable and context.protocol == ssl.PROTOCOL_TLS_CLIENT:
        _warn_once("for connections to servers outside the mesh", "use Python 3.15, or remove ecdhCurves")
    if not usable:
        raise ConfigError(
            f"{ssl.OPENSSL_VERSION} with this Python supports none of the curves {', '.join(curves)}: add P-256 to "
            "ecdhCurves, or use a newer Python"
        )
    if SETS_LISTS:
        context.set_groups(":".join(usable))
    else:
        context.set_ecdh_curve(_CURVES[usable[0]][1])


@cache
def is_usable(curve: str) -> bool:
    """Tell whether this Python and its OpenSSL support a curve."""
    context: Any = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        if SETS_LISTS:
            context.set_groups(curve)
        else:
            context.set_ecdh_curve(_CURVES[curve][1])
    except (KeyError, ValueError, ssl.SSLError):
        return False
    return True


@cache
def default_curves() -> tuple[str, ...]:
    """The known curves that OpenSSL offers on this machine, in its order. ``ssl`` shows them only in a ClientHello."""
    output = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), output, server_hostname="a").do_handshake()
    sniffed = classify(output.read(), tls=True, http=False)
    return () if sniffed is None or sniffed.hello is None else tuple(_read_names(sniffed.hello.curves))


def _read_names(offered: bytes) -> Iterator[str]:
    numbers = (int.from_bytes(offered[offset : offset + 2]) for offset in range(0, len(offered), 2))
    return (_NAMES[number] for number in numbers if number in _NAMES)


def cheap_curves(offered: tuple[str, ...]) -> tuple[str, ...]:
    """P-256 if a client with these curves would otherwise get an expensive one; else () for OpenSSL's default."""
    defaults = default_curves()
    if POST_QUANTUM in defaults or "P-256" not in defaults or "P-256" not in offered:
        return ()
    # A client sends a key for its first curve, and OpenSSL accepts it.
    return () if next(curve for curve in offered if curve in defaults) in _CHEAP else ("P-256",)


def curves_for_client(curves: tuple[str, ...], offered: bytes, *, has_tls13: bool = True) -> tuple[str, ...]:
    """The curves for the context of one connection.

    Args:
        curves: The configured curves.
        offered: Those of the client (``ClientHello.curves``).
        has_tls13: Whether the server allows TLS 1.3, which the post-quantum exchange needs.
    """
    names = tuple(_read_names(offered))
    if not curves:
        return cheap_curves(names)
    if POST_QUANTUM in curves and has_tls13 and not is_usable(POST_QUANTUM):
        if default_curves()[:1] != (POST_QUANTUM,):
            _warn_once("for clients", "use OpenSSL 3.5 with its default groups, as meshd's image does")
        elif POST_QUANTUM in names:
            return _POST_QUANTUM_BY_DEFAULT
    if SETS_LISTS:
        return curves
    first = next((curve for curve in curves if curve in names and is_usable(curve)), None)
    return curves if first is None else (first,)


@cache
def _warn_once(where: str, hint: str) -> None:
    _log.warning(
        "ecdhCurves contains %s, but the post-quantum key exchange is off %s: %s",
        POST_QUANTUM,
        where,
        hint,
        extra={"openssl": ssl.OPENSSL_VERSION},
    )
