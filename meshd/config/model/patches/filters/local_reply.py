"""Translates ``local_reply_config`` of Envoy's connection manager. Pure.

Source: ``LocalReplyConfig`` in ``http_connection_manager.proto``, and ``envoy/config/accesslog/v3/accesslog.proto``.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.model.patches.effects import Change, SettingsTranslator
from meshd.config.model.patches.filters.fields import header_matches, header_mutations, header_text
from meshd.config.model.patches.values import Message
from meshd.policy.local_replies import ReplyRewriter
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.mutations import LocalReplies, ReplyCondition, ReplyFormat, ReplyMapper

MAX_CONDITIONS: Final = 256
"""The maximum number of alternatives of a mapper. Each ``or_filter`` in an ``and_filter`` multiplies them."""


def _read(config: Message) -> Iterator[Change]:
    settings = config.message("local_reply_config")
    if settings.present:
        replies = LocalReplies(tuple(map(_mapper, settings.messages("mappers"))), _format(settings, "body_format"))
        # This checks the operators in the formats.
        ReplyRewriter(replies)
        yield Change(HttpManager, _merge, (replies,))


def _merge(http: HttpManager, replies: LocalReplies) -> HttpManager:
    earlier = next((each for each in http.filters if isinstance(each, LocalReplies)), LocalReplies())
    merged = LocalReplies((*earlier.mappers, *replies.mappers), replies.format or earlier.format)
    return attrs.evolve(http, filters=(*(each for each in http.filters if each is not earlier), merged))


def _mapper(message: Message) -> ReplyMapper:
    return ReplyMapper(
        _conditions(message.message("filter")),
        status=message.integer("status_code", minimum=200, maximum=599),
        body=message.message("body").text("inline_string") if message.has("body") else None,
        headers=header_mutations(message, "headers_to_add"),
        format=_format(message, "body_format_override"),
    )


def _conditions(message: Message) -> tuple[ReplyCondition, ...]:
    """The alternatives of an ``AccessLogFilter``."""
    if message.has("status_code_filter"):
        return _status_conditions(message.message("status_code_filter").message("comparison"))
    if message.has("response_flag_filter"):
        return (ReplyCondition(flags=(message.message("response_flag_filter").texts("flags"),)),)
    if message.has("header_filter"):
        return (ReplyCondition(headers=tuple(header_matches((message.message("header_filter").message("header"),)))),)
    if message.has("or_filter"):
        return tuple(one for each in message.message("or_filter").messages("filters") for one in _conditions(each))
    if not message.has("and_filter"):
        message.refuse_unread("filter")
    conditions: tuple[ReplyCondition, ...] = (ReplyCondition(),)
    for part in map(_conditions, message.message("and_filter").messages("filters")):
        if len(conditions) * len(part) > MAX_CONDITIONS:
            message.refuse("and_filter", f"with more than {MAX_CONDITIONS} combinations")
        conditions = tuple(_combine_conditions(first, second) for first in conditions for second in part)
    return conditions


def _status_conditions(comparison: Message) -> tuple[ReplyCondition, ...]:
    comparison.message("value").ignore("runtime_key")
    status = comparison.message("value").integer("default_value")
    return {
        "EQ": (ReplyCondition(status, status),),
        "GE": (ReplyCondition(lowest=status),),
        "LE": (ReplyCondition(highest=status),),
        "NE": (ReplyCondition(highest=status - 1), ReplyCondition(lowest=status + 1)),
    }[comparison.choice("op", ("GE", "LE", "NE"), "EQ")]


def _combine_conditions(first: ReplyCondition, second: ReplyCondition) -> ReplyCondition:
    return ReplyCondition(
        max(first.lowest, second.lowest),
        min(first.highest, second.highest),
        first.flags + second.flags,
        first.headers + second.headers,
    )


def _format(parent: Message, name: str) -> ReplyFormat | None:
    message = parent.message(name)
    if not message.present:
        return None
    content_type = header_text(message, "content_type")
    if not message.has("json_format"):
        text = message.message("text_format_source").text("inline_string") or message.text("text_format")
        return ReplyFormat(text, content_type or "text/plain")
    template = message.raw("json_format")
    if not isinstance(template, Map):
        message.refuse("json_format", ", which must be an object")
    return ReplyFormat(json.dumps(template, default=dict), content_type or "application/json", is_json=True)


LOCAL_REPLY: Final = SettingsTranslator(_read, "`local_reply_config`")
