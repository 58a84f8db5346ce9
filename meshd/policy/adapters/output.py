"""Sends ``print`` and ``logging`` of an adapter's process to the proxy.

The proxy's output has its format, follows rotated files, and does not block when its reader stalls.
"""

from __future__ import annotations

import io
import logging
import os
import sys
from functools import partial
from typing import Any

from meshd.policy.adapters import messages
from meshd.policy.adapters.remote import ProxyConnection
from meshd.units import KIB

MAX_LOG_SIZE = 64 * KIB
_STANDARD_FIELDS = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime"}


class _LogSender(logging.Handler):
    def __init__(self, connection: ProxyConnection) -> None:
        super().__init__()
        self._connection = connection

    def emit(self, record: logging.LogRecord) -> None:
        try:
            fields = {}
            for name, value in vars(record).items():
                if name not in _STANDARD_FIELDS:
                    fields[name] = value if type(value) in {int, float, bool} else str(value)[:MAX_LOG_SIZE]
            self._connection.send(messages.LOG, record.name, record.levelno, self.format(record)[:MAX_LOG_SIZE], fields)
        except Exception:  # noqa: BLE001 - as in all handlers, a wrong message must not fail its caller
            self.handleError(record)


class _StreamSender(io.RawIOBase):
    def __init__(self, connection: ProxyConnection, name: str, descriptor: int) -> None:
        self.name = name
        self._connection = connection
        self._descriptor = descriptor
        self._pid = os.getpid()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def write(self, buffer: Any, /) -> int:
        data = bytes(buffer)
        # At the exit, a thread that has been stopped may hold the lock of the connection.
        if os.getpid() != self._pid or sys.is_finalizing():
            return os.write(self._descriptor, data)
        self._connection.send(messages.OUTPUT, self.name, data.decode("utf-8", "backslashreplace"))
        return len(data)


def forward_output(connection: ProxyConnection) -> None:
    """Replace the streams and the log handler. Processes that a library forks write to the descriptors themselves."""
    handler = _LogSender(connection)
    logging.root.addHandler(handler)
    os.register_at_fork(after_in_child=partial(logging.root.removeHandler, handler))
    for name, descriptor in (("stdout", 1), ("stderr", 2)):
        sender = _StreamSender(connection, name, descriptor)
        setattr(sys, name, io.TextIOWrapper(sender, "utf-8", "backslashreplace", line_buffering=True))
