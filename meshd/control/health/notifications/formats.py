"""Writes a message in the JSON of each chat service. The path of a webhook's URL shows the service. Pure.

The services apply no markup inside a code block, or in a ``TextRun`` of Teams. So only fixed words are outside of one.
That is not enough for the texts that visitors choose, such as paths. Slack reads ``<!channel>`` and ``<URL|text>`` in a
code block too, and Mattermost rewrites them before it parses Markdown (``ProcessSlackText``, ``CreateWebhookPost``).
Slack's escapes, such as ``&lt;``, would be visible in Mattermost. So similar characters replace the active ones.
"""

from __future__ import annotations

import json
import re
from bisect import bisect_right
from collections.abc import Callable, Sequence
from typing import Final
from urllib.parse import urlsplit

import attrs

from meshd.text import mask_unprintable

MAX_LINES: Final = 50
"""Of one section. Shorter lines then always make a message fit."""
_SUPPRESS_EMBEDS: Final = 4
"""The flag with which Discord fetches no preview of a URL."""
_REPLACEMENTS: Final = str.maketrans(
    {
        "`": "'",
        "<": "\N{SINGLE LEFT-POINTING ANGLE QUOTATION MARK}",
        ">": "\N{SINGLE RIGHT-POINTING ANGLE QUOTATION MARK}",
        "&": "\N{FULLWIDTH AMPERSAND}",
        "@": "\N{FULLWIDTH COMMERCIAL AT}",
    }
)


@attrs.frozen
class Section:
    """A part of a message. Only the heading is free of users' text."""

    heading: str
    lines: tuple[str, ...]


Message = Sequence[Section]


def _markdown(message: Message) -> str:
    return "\n".join(line for each in message for line in (f"meshd: {each.heading}", "```", *each.lines, "```"))


def _slack_body(message: Message) -> object:
    # Slack would fetch a URL in a path for its preview. Mattermost ignores these members.
    return {"text": _markdown(message), "unfurl_links": False, "unfurl_media": False}


def _discord_body(message: Message) -> object:
    return {"content": _markdown(message), "allowed_mentions": {"parse": []}, "flags": _SUPPRESS_EMBEDS}


def _google_body(message: Message) -> object:
    # Google Chat refuses members that it does not know.
    return {"text": _markdown(message)}


def _teams_body(message: Message) -> object:
    """A workflow responds with 202 to any body, and then drops one without an Adaptive Card."""
    blocks: list[object] = []
    for section in message:
        blocks.append({"type": "TextBlock", "text": f"meshd: {section.heading}", "weight": "Bolder"})
        blocks += map(_teams_line, section.lines)
    card = {"type": "AdaptiveCard", "version": "1.2", "body": blocks, "msteams": {"width": "Full"}}
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
    return {"type": "message", "attachments": [attachment]}


def _teams_line(line: str) -> object:
    # A card evaluates ``{{DATE(...)}}`` also where it applies no Markdown.
    text = line.replace("{", "\N{FULLWIDTH LEFT CURLY BRACKET}")
    run = {"type": "TextRun", "text": text, "fontType": "Monospace"}
    return {"type": "RichTextBlock", "spacing": "None", "inlines": [run]}


@attrs.frozen
class Format:
    """What one chat service takes."""

    name: str
    path: str
    """A pattern for the paths of its webhooks. Hosts vary with the region, and with a relay."""
    body: Callable[[Message], object]
    max_length: int = 4000
    """Of the text. Slack splits a longer one, which would end its code block."""
    query: str = ""
    """A parameter that the request needs."""

    def request_url(self, url: str) -> str:
        """Return the URL of a webhook with that parameter."""
        if not self.query:
            return url
        parts = urlsplit(url)
        name = self.query.partition("=")[0]
        others = [each for each in parts.query.split("&") if each and each.partition("=")[0] != name]
        return parts._replace(query="&".join((*others, self.query))).geturl()


FORMATS: Final = (
    # Without ``wait``, Discord responds with 204 before it has saved the message, and reports no error after that.
    Format("Discord", r"/api(/v\d+)?/webhooks/\d+/[^/]+/?$", _discord_body, max_length=2000, query="wait=true"),
    Format("Slack", r"/api(/v\d+)?/webhooks/\d+/[^/]+/slack/?$", _slack_body, max_length=2000),
    Format("Google Chat", r"/messages/?$", _google_body),
    Format("Teams", r"/triggers/[^/]+/paths/invoke|/webhookb2/", _teams_body),
    Format("Slack and Mattermost", "", _slack_body),
)


def format_of(url: str) -> Format:
    """Return the format for a webhook."""
    path = urlsplit(url).path
    return next(each for each in FORMATS if re.search(each.path, path))


def encode_message(message: Message, chat: Format) -> bytes:
    """Return the body of the request. If the text is too long, its longest lines are cut."""
    inert = [Section(each.heading, tuple(map(_inert, each.lines[:MAX_LINES]))) for each in message]
    widths = range(1, chat.max_length)
    width = bisect_right(widths, chat.max_length, key=lambda width: _length(_narrowed(inert, width)))
    return json.dumps(chat.body(_narrowed(inert, width))).encode()


def _inert(line: str) -> str:
    return mask_unprintable(line).translate(_REPLACEMENTS)


def _narrowed(message: Message, width: int) -> Message:
    def cut(line: str) -> str:
        return line if len(line) <= width else line[: width - 1] + "\N{HORIZONTAL ELLIPSIS}"

    return [Section(each.heading, tuple(map(cut, each.lines))) for each in message]


def _length(message: Message) -> int:
    """In units of UTF-16, because some services count an emoji twice."""
    return len(_markdown(message).encode("utf-16-le")) // 2
