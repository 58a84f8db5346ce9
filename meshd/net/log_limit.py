"""Limits how many log lines clients can cause: the first events of a kind are logged, and the rest are counted.

With a message for each refused connection, any client could fill the disk and hide important messages. Therefore each
kind of event has at most ``BURST`` messages within ``PERIOD``, and one more at the end with the number of omitted
ones. With log level debug, all are written.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial

import attrs

from meshd.net.log_levels import is_logged
from meshd.net.timers import Timers

BURST = 10
"""Messages of one kind in a period. This is enough to see the cause and the client (Linux's printk_ratelimit has the
same value)."""
PERIOD = 60.0
"""Seconds. Ten permanent kinds of events cause 16 MB a day."""

_NO_FIELDS: Mapping[str, object] = {}


@attrs.define
class _Count:
    logged: int = 0
    left_out: int = 0


class LogLimit:
    """Writes log messages with a limited rate. Created once for a process."""

    def __init__(self, timers: Timers, *, first: int = BURST, period: float = PERIOD) -> None:
        self._timers = timers
        self._first = first
        self._period = period
        # Kinds without messages in the current period are removed.
        self._counts: dict[tuple[object, ...], _Count] = {}

    def log(
        self,
        logger: logging.Logger,
        level: int,
        message: str,
        *,
        kind: Mapping[str, object] = _NO_FIELDS,
        extra: Mapping[str, object] = _NO_FIELDS,
    ) -> bool:
        """Write a message, or count it.

        Args:
            logger: The logger for the message.
            level: As for ``Logger.log``.
            message: The event, always with the same text.
            kind: Fields that distinguish kinds of the event, each with its own count: a listener, or one of a few
                reasons. Never a value that a client can choose.
            extra: All other fields.

        Returns:
            Whether the message was written.
        """
        if not is_logged(logger, level):
            return False
        if not is_logged(logger, logging.DEBUG):
            key = (logger, message, *kind.values())
            count = self._counts.get(key)
            if count is None:
                count = self._counts[key] = _Count()
                self._timers.after(self._period, partial(self._log_summary, key, level, dict(kind)))
            if count.logged >= self._first:
                count.left_out += 1
                return False
            count.logged += 1
        logger.log(level, message, extra={**kind, **extra})
        return True

    def _log_summary(self, key: tuple[object, ...], level: int, kind: dict[str, object]) -> None:
        count = self._counts.pop(key)
        if count.left_out:
            logger, message = key[:2]
            assert isinstance(logger, logging.Logger)
            fields = {**kind, "left_out": count.left_out, "seconds": round(self._period)}
            logger.log(
                level, "%s: there were more messages of this kind, which are only counted", message, extra=fields
            )


@attrs.define
class ProblemLog:
    """Logs the problem of a repeated task only when it changes."""

    _logger: logging.Logger
    _message: str
    problem: str = attrs.field(default="", init=False)
    """The latest problem, "" after a success."""

    def set(self, problem: object, *, level: int = logging.WARNING, **extra: object) -> None:
        """Record the result of an attempt: an error, its text, or "" for a success."""
        before, self.problem = self.problem, str(problem)
        if self.problem not in ("", before):
            self._logger.log(level, self._message, extra={**extra, "error": self.problem})
