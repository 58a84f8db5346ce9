"""Writes the text of a message. ``formats.py`` makes it fit each chat service. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from meshd.control.health.notifications.formats import Message, Section
from meshd.control.health.notifications.state import BEGAN, ENDED, ROLLOUT_FAILED, WORSENED, Notice, Outbox
from meshd.grouping import grouped
from meshd.text import first_names, format_count

MAX_FULL_NOTICES: Final = 3
"""More notices become a summary."""
MAX_SUMMARY_NAMES: Final = 14
MAX_NAME_LENGTH: Final = 50
MAX_LINE_LENGTH: Final = 200
_HEADINGS: Final = {
    BEGAN: "Incident began",
    WORSENED: "Incident got worse",
    ENDED: "Incident ended",
    ROLLOUT_FAILED: "Rollout failed",
}


def outbox_message(outbox: Outbox, continuing: Sequence[str]) -> Message:
    """Return the message with all waiting notices. ``continuing``: the services whose incidents have not ended."""
    if len(outbox.notices) <= MAX_FULL_NOTICES and not outbox.dropped and all(each.text for each in outbox.notices):
        return [_section(_heading(notice.kind), notice.text) for notice in outbox.notices]
    lines = list(_summary_lines(outbox.notices))
    if outbox.dropped:
        lines.append(f"Not listed: {format_count(outbox.dropped, 'earlier event')}")
    lines.append(f"Incidents that continue: {len(continuing)}; see 'meshd check'")
    lines += _continuing_lines(outbox.notices, continuing)
    events = format_count(len(outbox.notices) + outbox.dropped, "event")
    return [Section(f"Summary of {events}", tuple(lines))]


def trial_message(operator: str) -> Message:
    """Return the message of ``meshd notify test``."""
    text = f"Incidents and failed Rollouts will appear here. Sent by {operator}."
    return [_section("Test message", text)]


def _summary_lines(notices: Sequence[Notice]) -> Iterator[str]:
    by_kind = grouped((notice.kind, notice.name[:MAX_NAME_LENGTH]) for notice in notices)
    for kind, names in by_kind.items():
        yield f"{_heading(kind)} ({len(names)}): {first_names(dict.fromkeys(names), MAX_SUMMARY_NAMES)}"


def _continuing_lines(notices: Sequence[Notice], continuing: Sequence[str]) -> list[str]:
    """Return the first lines of the latest incidents that are still open."""
    texts = {notice.name: notice.text for notice in notices if notice.kind in (BEGAN, WORSENED) and notice.text}
    lines = [text.partition("\n")[0][:MAX_LINE_LENGTH] for name, text in texts.items() if name in continuing]
    return [f"  {line}" for line in lines[-MAX_FULL_NOTICES:]]


def _heading(kind: str) -> str:
    # A control plane of a later release may have added the notice.
    return _HEADINGS.get(kind, "Event")


def _section(heading: str, text: str) -> Section:
    return Section(heading, tuple(text.split("\n")))
