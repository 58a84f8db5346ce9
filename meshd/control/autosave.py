"""Saves changed state of the control plane to disk at intervals, and retries after a failure."""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Callable, Hashable
from pathlib import Path
from typing import TypeVar, cast

import trio

from meshd.certs import files
from meshd.errors import ConfigError
from meshd.protocol.snapshot.codec import cached_codec, read_json
from meshd.units import SECONDS

log = logging.getLogger(__name__)

T = TypeVar("T")
RETRY_INTERVAL = 5 * SECONDS
"""Time between two attempts when the disk rejects a write."""
SAVE_INTERVAL = 0.2 * SECONDS
"""Time between a change and the write, and between two writes."""
SAVE_PAUSE_FACTOR = 20
"""After a slow write, the next one starts after this multiple of its duration."""


def load_json(
    path: Path, kind: type[T], limit: int = files.MAX_FILE_SIZE, warning: str = "", *, lenient: bool = True
) -> T | None:
    """Read a saved value. Return None if the file is missing or unreadable. The second case logs the warning."""
    try:
        data = files.read(path, limit=limit)
        return None if data is None else read_json(data, kind, lenient=lenient)
    except (OSError, ConfigError) as error:
        if warning:
            log.warning(warning, extra={"file": str(path), "error": str(error)})
        return None


def save_json(path: Path, kind: type[T], value: T) -> None:
    """Write a value for ``load_json``. Raises OSError."""
    files.write(path, json.dumps(cached_codec(cast("Hashable", kind)).write(value)).encode())


async def save_on_change(changed: Callable[[], trio.Event], save: Callable[[], None], what: str) -> None:
    """Write a file shortly after every change, until cancelled.

    A pending change is written immediately on cancellation.

    If the disk is full or missing, the write is repeated until it succeeds.

    Args:
        changed: The event of the next change.
        save: Writes everything. It must be quick. Raises ``OSError`` when the disk rejects the write.
        what: The name of the content for the log, in the plural.
    """
    save_duration = 0.0
    problem = ""
    while True:
        with trio.move_on_after(RETRY_INTERVAL if problem else math.inf):
            await changed().wait()
        try:
            await trio.sleep(max(SAVE_INTERVAL, SAVE_PAUSE_FACTOR * save_duration))
        finally:
            started = trio.current_time()
            problem = _try_save(save, what, problem)
            save_duration = trio.current_time() - started


def _try_save(save: Callable[[], None], what: str, before: str) -> str:
    """Write once, and log when writing begins to fail or to work again. Return the error, "" on success."""
    try:
        save()
    except OSError as error:
        problem = error.strerror or str(error)
        if problem != before:
            log.warning(
                "the %s cannot be written to disk; the control plane retries",
                what,
                extra={"file": error.filename or "", "error": problem},
            )
        return problem
    if before:
        log.info("the %s can be written to disk again", what)
    return ""
