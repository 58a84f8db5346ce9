"""Saves changed state of the control plane to disk at intervals, and retries after a failure."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable

import trio

log = logging.getLogger(__name__)

SECONDS = 1.0
RETRY_INTERVAL = 5 * SECONDS
"""Time between two attempts when the disk rejects a write."""
SAVE_INTERVAL = 0.2 * SECONDS
"""Time between a change and the write, and between two writes."""
SAVE_SHARE = 20
"""After a slow write, the next one starts after this multiple of its duration."""


async def keep_saved(changed: Callable[[], trio.Event], save: Callable[[], None], what: str) -> None:
    """Write a file shortly after every change, until cancelled.

    A pending change is written immediately on cancellation.

    If the disk is full or missing, the write is repeated until it succeeds.

    Args:
        changed: The event of the next change.
        save: Writes everything. It must be quick. Raises ``OSError`` when the disk rejects the write.
        what: The name of the content for the log, in the plural.
    """
    took = 0.0
    trouble = ""
    while True:
        with trio.move_on_after(RETRY_INTERVAL if trouble else math.inf):
            await changed().wait()
        try:
            await trio.sleep(max(SAVE_INTERVAL, SAVE_SHARE * took))
        finally:
            began = trio.current_time()
            trouble = _attempt(save, what, trouble)
            took = trio.current_time() - began


def _attempt(save: Callable[[], None], what: str, before: str) -> str:
    """Write once, and log when writing begins to fail or to work again. Return the error, "" on success."""
    try:
        save()
    except OSError as error:
        trouble = error.strerror or str(error)
        if trouble != before:
            log.warning(
                "the %s cannot be written to disk; the control plane retries",
                what,
                extra={"file": error.filename or "", "error": trouble},
            )
        return trouble
    if before:
        log.info("the %s can be written to disk again", what)
    return ""
