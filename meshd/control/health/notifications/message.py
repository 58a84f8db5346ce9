"""Writes the JSON for the incoming webhooks of Slack and Mattermost. Pure.

Both take the member ``text``, and both apply no markup inside a code block. So only fixed words are outside of one.
That is not enough for the texts that visitors choose, such as paths. Slack reads ``<!channel>`` and ``<URL|text>`` in a
code block too, and Mattermost rewrites them before it parses Markdown (``ProcessSlackText``, ``CreateWebhookPost``).
Slack's escapes, such as ``&lt;``, would be visible in Mattermost. So similar characters replace the active ones.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Final

from meshd.control.health.notifications.state import BEGAN, ENDED, ROLLOUT_FAILED, WORSENED, Notice, Outbox
from meshd.grouping import grouped
from meshd.text import first_names, format_count, mask_unprintable

MAX_FULL_NOTICES: Final = 3
"""More notices become a summary. A message must stay below 4,000 characters, because a split would end its code block."""
MAX_SUMMARY_NAMES: Final = 14
MAX_NAME_LENGTH: Final = 50
MAX_LINE_LENGTH: Final = 200
_HEADINGS: Final = {
    BEGAN: "Incident began",
    WORSENED: "Incident got worse",
    ENDED: "Incident ended",
    ROLLOUT_FAILED: "Rollout failed",
}
_REPLACEMENTS: Final = str.maketrans(
    {
        "`": "'",
        "<": "\N{SINGLE LEFT-POINTING ANGLE QUOTATION MARK}",
        ">": "\N{SINGLE RIGHT-POINTING ANGLE QUOTATION MARK}",
        "&": "\N{FULLWIDTH AMPERSAND}",
        "@": "\N{FULLWIDTH COMMERCIAL AT}",
    }
)


def outbox_message(outbox: Outbox, continuing: Sequence[str]) -> bytes:
    """Return the message with all waiting notices. ``continuing``: the services whose incidents have not ended."""
    if len(outbox.notices) <= MAX_FULL_NOTICES and not outbox.dropped and all(each.text for each in outbox.notices):
        sections = [_section(_heading(notice.kind), notice.text) for notice in outbox.notices]
        return _encode("\n".join(sections))
    lines = list(_summary_lines(outbox.notices))
    if outbox.dropped:
        lines.append(f"Not listed: {format_count(outbox.dropped, 'earlier event')}")
    lines.append(f"Incidents that continue: {len(continuing)}; see 'meshd check'")
    lines += _continuing_lines(outbox.notices, continuing)
    events = format_count(len(outbox.notices) + outbox.dropped, "event")
    return _encode(_section(f"Summary of {events}", "\n".join(lines)))


def trial_message(operator: str) -> bytes:
    """Return the message of ``meshd notify test``."""
    text = f"Incidents and failed Rollouts will appear here. Sent by {operator}."
    return _encode(_section("Test message", text))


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


def _section(heading: str, text: str) -> str:
    lines = [mask_unprintable(line).translate(_REPLACEMENTS) for line in text.split("\n")]
    return "\n".join((f"meshd: {heading}", "```", *lines, "```"))


def _encode(text: str) -> bytes:
    # Slack would fetch a URL in a path for its preview. Mattermost ignores these members.
    return json.dumps({"text": text, "unfurl_links": False, "unfurl_media": False}).encode()
