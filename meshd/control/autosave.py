"""Saves changed state of the control plane to disk at intervals, and retries after a failure."""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Callable, Hashable
from pathlib import Path
from typing import TypeVar, cast

import trio

from meshd.disk import files
from meshd.net.owners import Contained, Owner, plan_restart
from meshd.net.writes import run_write
from meshd.protocol.snapshot.codec import cached_codec
from meshd.units import SECONDS

log = logging.getLogger(__name__)

T = TypeVar("T")
Write = Callable[[], object]
RETRY_INTERVAL = 5 * SECONDS
"""Time between two attempts when the disk rejects a write."""
SAVE_INTERVAL = 0.2 * SECONDS
"""Time between a change and the write, and between two writes."""
SAVE_PAUSE_FACTOR = 20
"""After a slow write, the next one starts after this multiple of its duration."""
MAX_SAVE_DURATION = 0.5 * SECONDS
"""A longer write has waited for the disk, which is no reason for a longer pause."""


def save_json(path: Path, kind: type[T], value: T) -> None:
    """Write a value for ``load_state``. Raises OSError."""
    files.write(path, encode_json(kind, value))


def encode_json(kind: type[T], value: T, reader: int | None = None) -> bytes:
    """Return the content of a file for ``load_state``. With a format as ``reader``, optional fields are marked."""
    return json.dumps(cached_codec(cast("Hashable", kind), reader).write(value)).encode()


async def save_on_change(
    changed: Callable[[], trio.Event], prepare: Callable[[], Write], what: str, *, interval: float = SAVE_INTERVAL
) -> None:
    """Write a file shortly after every change, until cancelled.

    A pending change is written immediately on cancellation.

    If the disk is full or missing, and after a bug, the write is repeated until it succeeds.

    Args:
        changed: The event of the next change.
        prepare: Copies the state, and returns the function that writes this copy in a thread. It must be quick. Both
            raise ``OSError`` when the disk rejects the write.
        what: The name of the content for the log, in the plural.
        interval: See ``SAVE_INTERVAL``.
    """
    event, problem, save_duration, bugs = changed(), "", 0.0, 0
    name = f"saving the {what}"
    try:
        while True:
            retry_delay = RETRY_INTERVAL if problem else math.inf
            with trio.move_on_after(plan_restart(name, bugs) if bugs else retry_delay):
                await event.wait()
            await trio.sleep(max(interval, SAVE_PAUSE_FACTOR * save_duration))
            started = trio.current_time()
            with Contained(Owner.JOB, name) as contained:
                try:
                    try:
                        write = prepare()
                    finally:
                        # A change during the write needs another one.
                        event = changed()
                    await run_write(write)
                    problem = _log_result(None, what, problem)
                except OSError as error:
                    problem = _log_result(error, what, problem)
            bugs = bugs + 1 if contained.error else 0
            save_duration = min(trio.current_time() - started, MAX_SAVE_DURATION)
    finally:
        if event.is_set() or problem or bugs:
            try:
                prepare()()
            except OSError as error:
                _log_result(error, what, problem)


def _log_result(error: OSError | None, what: str, before: str) -> str:
    """Log when writing begins to fail or to work again. Return the problem, "" on success."""
    if error is None:
        if before:
            log.info("the %s can be written to disk again", what)
        return ""
    problem = error.strerror or str(error)
    if problem != before:
        log.warning(
            "the %s cannot be written to disk; the control plane retries",
            what,
            extra={"file": error.filename or "", "error": problem},
        )
    return problem
