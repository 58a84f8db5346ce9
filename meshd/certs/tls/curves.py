"""The elliptic curves that a TLS context may use for its key exchange (``ecdhCurves``).

Python 3.15 can set a list of curves. Older versions can set only one curve for a context. Therefore a server gets the
ClientHello of each connection, and uses a context with the first configured curve that this client supports. A client
cannot know the curves of its server, so it offers only the first one.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from functools import cache
from typing import Any, Final

from meshd.errors import ConfigError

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


def set_curves(context: Any, curves: Iterable[str]) -> None:
    """Restrict a new context to these curves, or to the first one that this Python can set.

    Args:
        context: An ``ssl.SSLContext``; the type stubs do not know ``set_groups`` yet.
        curves: BoringSSL's names, as in Istio.

    Raises:
        ConfigError: this Python and its OpenSSL support none of the curves.
    """
    usable = [curve for curve in curves if is_usable(curve)]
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


def curves_for_client(curves: tuple[str, ...], offered: bytes) -> tuple[str, ...]:
    """The curves for the context of one connection.

    Args:
        curves: The configured curves.
        offered: Those of the client (``ClientHello.curves``).
    """
    if SETS_LISTS or len(curves) < 2:
        return curves
    numbers = {int.from_bytes(offered[offset : offset + 2]) for offset in range(0, len(offered), 2)}
    common = (curve for curve in curves if is_usable(curve) and _CURVES[curve][0] in numbers)
    first = next(common, None)
    return curves if first is None else (first,)
