"""Changes that commands make in a control plane's state directory: replicated to the other control planes, and written to the audit log."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import trio

from meshd.control.audit import AuditLog
from meshd.control.ca.authority import AUDIT_LOG
from meshd.control.replicas import receipts
from meshd.control.replicas.sync import FILE, is_kept
from meshd.errors import StartError

PATIENCE = 15.0
LOOK = 0.02
UNREACHABLE = 69
OWNER = "owner"
"""The name of this user in the API, too (``control/api/operator/credentials.py``)."""


@contextmanager
def state_directory_change(state: Path) -> Iterator[Callable[[], None]]:
    """Change a state directory within the block. At its end, wait until all control planes have the change.

    Raises:
        StartError: the directory is a copy, and no running control plane can distribute the change.
    """
    if not (state / FILE).exists():
        yield lambda: None
        return
    if not is_kept(state):
        raise StartError(
            f"{state} is a copy of the state that control planes share in an etcd, and no control plane runs with it: start it first,"
            " or use another one (--control URL)",
            exit_code=UNREACHABLE,
        )

    def hand_on() -> None:
        trio.run(_hand_on, state)

    yield hand_on
    hand_on()


def write_down(state: Path, event: str, **fields: str) -> None:
    """Write an entry of the audit log for a change by the state directory's own user.

    Raises:
        ConfigError, NotWritten: it cannot be written.
    """
    audit = AuditLog(state / AUDIT_LOG, time.time)  # noqa: TID251 - a one-shot command is its own composition root
    try:
        with audit.holding() as lines:
            audit.write(event, by=OWNER, **fields)
        if (state / FILE).exists():
            receipts.ask(state, b"".join(lines))
        else:
            audit.append(b"".join(lines))
    finally:
        audit.close()


async def _hand_on(state: Path) -> None:
    asked = receipts.ask(state)
    with trio.move_on_after(PATIENCE):
        while asked.exists():  # noqa: ASYNC110 - another process removes it
            await trio.sleep(LOOK)
        return
    receipts.acknowledge_replication([asked])
    raise StartError(
        f"the change is stored in {state}. The other control planes get it as soon as etcd responds: see the log",
        exit_code=UNREACHABLE,
    )
