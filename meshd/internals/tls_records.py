"""Encrypts and decrypts with ``SSLObject._sslobj``, because the public methods only wrap it in Python.

Compiled modules then relay a message without the interpreter, whose code has left the CPU's cache since the last one.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Any, Final

from meshd.internals.switch import Internal


def record_methods(tls: Any) -> tuple[Callable[[int], bytes], Callable[[bytes | memoryview], int]]:
    """The same as ``read`` and ``write`` of an ``SSLObject``."""
    inner = tls._sslobj if _IS_ACTIVE else tls
    return inner.read, inner.write


def _probe() -> bool:
    # A method that uses further names does more than pass on the call.
    read, write = ssl.SSLObject.read.__code__, ssl.SSLObject.write.__code__
    return (read.co_names, write.co_names) == (("_sslobj", "read"), ("_sslobj", "write"))


INTERNAL: Final = Internal("tls_records", _probe)
_IS_ACTIVE: Final = INTERNAL.is_active
