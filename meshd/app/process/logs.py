"""Log lines on standard error, as text or as JSON: one line for each event."""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from functools import partial
from typing import TextIO

import attrs

from meshd.app.process import journal
from meshd.app.process.signals import RedirectedStreams, survive_log_rotation
from meshd.app.settings import Logging
from meshd.net.log_levels import OWN_LEVELS, effective_level, find_level
from meshd.text import printable

_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime"}
_PRIORITIES = {logging.DEBUG: journal.DEBUG, logging.INFO: journal.INFO, logging.WARNING: journal.WARNING}

_CONFIGURATION: dict[str, object] = {}
"""The fields that ``_add_fields`` adds to every line of the process's log."""


@attrs.define(eq=False)
class _OwnLog:
    """The log of a program that shares its process."""

    write: Callable[[str], object]
    formatter: logging.Formatter
    levels: dict[str, int] = attrs.field(factory=dict)
    fields: dict[str, object] = attrs.field(factory=dict)


_OWN_LOG = ContextVar[_OwnLog | None]("log of a program", default=None)
_LEVELS: list[dict[str, int]] = []
"""The levels of the process, and then those of each ``_OwnLog``. Empty without such a log."""


def extra_fields(record: logging.LogRecord) -> dict[str, object]:
    """The fields from ``extra``."""
    fields = {key: value for key, value in vars(record).items() if key not in _STANDARD}
    return {key: _mask_urls(value) if isinstance(value, str) else value for key, value in fields.items()}


def _mask_urls(text: str) -> str:
    if not ("?" in text or ("@" in text and "//" in text)):
        return text
    # Most sidecars never log such a text.
    from meshd.masking import mask_url

    return mask_url(text)


def format_timestamp(record: logging.LogRecord) -> str:
    """RFC 3339, UTC, milliseconds."""
    return datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


class TextFormatter(logging.Formatter):
    """``2026-11-23T08:00:00.000Z INFO message key=value`` (values with spaces in quotes)."""

    def format(self, record: logging.LogRecord) -> str:
        pairs = "".join(f" {key}={self._value(value)}" for key, value in extra_fields(record).items())
        line = f"{format_timestamp(record)} {record.levelname} {printable(_mask_urls(record.getMessage()))}{pairs}"
        # Only a bug of meshd is logged with a traceback.
        return f"{line}\n{self.formatException(record.exc_info)}" if record.exc_info else line

    @staticmethod
    def _value(value: object) -> str:
        text = printable(str(value))
        return json.dumps(text, ensure_ascii=False) if not text or " " in text or '"' in text else text


class JsonFormatter(logging.Formatter):
    """One JSON object per line: ``time``, ``level``, ``logger``, ``message``, then the fields."""

    def format(self, record: logging.LogRecord) -> str:
        entry: dict[str, object] = {
            "time": format_timestamp(record),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": _mask_urls(record.getMessage()),
        }
        entry |= {key: value for key, value in extra_fields(record).items() if key not in entry}
        if record.exc_info:
            entry["traceback"] = self.formatException(record.exc_info)
        return json.dumps(entry, default=str)


class LogHandler(logging.StreamHandler[TextIO]):
    """Writes to standard error.

    If that is a file, and another process has replaced it, the next line goes to the new file. So the workers of a
    proxy follow their supervisor, which gets SIGUSR1.
    """

    def __init__(self, stream: TextIO | None = None) -> None:
        super().__init__(stream or sys.stderr)
        self._files = RedirectedStreams.of_process(() if stream else (2,))
        self._to_journal = journal.is_journal(self.stream)

    def format(self, record: logging.LogRecord) -> str:
        line = super().format(record)
        return journal.with_priority(line, _PRIORITIES.get(record.levelno, journal.ERROR)) if self._to_journal else line

    def emit(self, record: logging.LogRecord) -> None:
        self._files.follow()
        own = _OWN_LOG.get()
        if own is None:
            if not _LEVELS or record.levelno >= find_level(_LEVELS[0], record.name):
                super().emit(record)
        elif record.levelno >= effective_level(record.name):
            own.write(own.formatter.format(record) + "\n")


def set_up(settings: Logging, stream: TextIO | None = None, *, always: Mapping[str, object] | None = None) -> None:
    """Write the program's log to ``stream`` (stderr). Every line gets the fields of ``always``."""
    survive_log_rotation()
    handler = LogHandler(stream)
    handler.setFormatter(_make_formatter(settings.format))
    handler.addFilter(partial(_add_fields, dict(always or {})))
    _CONFIGURATION.clear()
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    set_level(settings.level)


def _make_formatter(log_format: str) -> logging.Formatter:
    return JsonFormatter() if log_format == "json" else TextFormatter()


def set_format(log_format: str) -> None:
    """Write the following lines of this program as ``text`` or ``json``."""
    if (own := _OWN_LOG.get()) is not None:
        own.formatter = _make_formatter(log_format)
        return
    for handler in logging.getLogger().handlers:
        if isinstance(handler, LogHandler):
            handler.setFormatter(_make_formatter(log_format))


@contextmanager
def own_log(settings: Logging, write: Callable[[str], object]) -> Iterator[None]:
    """Give the current task, and all that it starts, a log with its own levels. ``write`` must not block."""
    own = _OwnLog(write, _make_formatter(settings.format))
    if not _LEVELS:
        _LEVELS.append({"meshd": effective_level("meshd")})
    _LEVELS.append(own.levels)
    log_token, levels_token = _OWN_LOG.set(own), OWN_LEVELS.set(own.levels)
    try:
        set_level(settings.level)
        yield
    finally:
        OWN_LEVELS.reset(levels_token)
        _OWN_LOG.reset(log_token)
        names = set(own.levels)
        own.levels.clear()
        _LEVELS[:] = filter(None, _LEVELS)
        _lower_loggers(names)
        if len(_LEVELS) == 1:
            _LEVELS.clear()


def set_level(level: str) -> None:
    """Set the log level of meshd. Those of single modules may follow, as in ``info,meshd.agent:debug``."""
    own = _OWN_LOG.get()
    for each in level.split(","):
        name, _, value = each.rpartition(":")
        if own is None:
            logging.getLogger(name or "meshd").setLevel(value.upper())
        else:
            own.levels[name or "meshd"] = logging.getLevelNamesMapping()[value.upper()]
    if own is not None:
        _lower_loggers(set())


def _lower_loggers(former: set[str]) -> None:
    """Give each logger the lowest level that a program wants. ``former``: loggers that may need no level any longer."""
    wanted = {name for levels in _LEVELS for name, level in levels.items() if level}
    for name in former.union(*_LEVELS):
        lowest = min(find_level(levels, name) for levels in _LEVELS)
        logging.getLogger(name).setLevel(lowest if name in wanted else logging.NOTSET)


def set_config_version(version: str) -> None:
    """Add the version of the current configuration to every line from now on."""
    # `meshd proxy-status` and `meshd history` show the same version.
    _current_fields()["configuration"] = version[:12]


def _current_fields() -> dict[str, object]:
    own = _OWN_LOG.get()
    return _CONFIGURATION if own is None else own.fields


def _add_fields(always: dict[str, object], record: logging.LogRecord) -> bool:
    vars(record).update(_current_fields() | always)
    return True
