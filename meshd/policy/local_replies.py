"""Changes the proxy's own responses, as ``local_reply_config`` of Envoy's connection manager does. Pure.

Source: Envoy's ``source/common/local_reply/local_reply.cc``.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, Final

import attrs

from meshd.policy.headers.edits import compile_response
from meshd.policy.headers.mutations import compile_mutations, mutated_headers
from meshd.policy.matchers import compile_conditions
from meshd.protocol.snapshot.matches import RouteMatch
from meshd.protocol.snapshot.mutations import LocalReplies, ReplyCondition, ReplyFormat, ReplyMapper
from meshd.request.exchange import Exchange, Reply
from meshd.telemetry.logs.operators import HEADER_OPERATORS, Factory, compile_format_parts, parse_format

Render = Callable[[Exchange], Any]


@attrs.frozen
class _OriginalBody:
    """The state of a request: the value of ``%LOCAL_REPLY_BODY%``."""

    text: str


def _original_body(exchange: Exchange, _now: float, _wall: float) -> str:
    body = exchange.get_state(_OriginalBody)
    return "" if body is None else body.text


_OPERATORS: Final[Mapping[str, Factory]] = {**HEADER_OPERATORS, "LOCAL_REPLY_BODY": lambda _argument: _original_body}


class ReplyRewriter:
    """The compiled settings.

    Raises (when created):
        ConfigError: a format, a header or a regular expression is invalid.
    """

    def __init__(self, specification: LocalReplies) -> None:
        self._mappers = [_Mapper(each) for each in specification.mappers]
        self._format = None if specification.format is None else _Format(specification.format)

    def rewrite(self, exchange: Exchange, reply: Reply) -> Reply:
        """The reply after the first matching mapper and the format. The argument remains unchanged."""
        reply_format = self._format
        mapper = next((each for each in self._mappers if each.matches(exchange, reply)), None)
        if mapper is not None:
            reply, reply_format = mapper.apply(exchange, reply), mapper.format or reply_format
        return reply if reply_format is None else reply_format.apply(exchange, reply)


class _Mapper:
    def __init__(self, mapper: ReplyMapper) -> None:
        self._mapper = mapper
        self._conditions = [(each, compile_conditions(RouteMatch(headers=each.headers))) for each in mapper.conditions]
        self._edit = compile_mutations(mapper.headers, compile_response)
        self.format = None if mapper.format is None else _Format(mapper.format)

    def matches(self, exchange: Exchange, reply: Reply) -> bool:
        return any(
            _condition_matches(condition, exchange, reply.status) and (headers is None or headers(exchange.request))
            for condition, headers in self._conditions
        )

    def apply(self, exchange: Exchange, reply: Reply) -> Reply:
        mapper = self._mapper
        return attrs.evolve(
            reply,
            status=mapper.status or reply.status,
            body=reply.body if mapper.body is None else mapper.body.encode(),
            headers=mutated_headers(exchange, reply, self._edit),
        )


def _condition_matches(condition: ReplyCondition, exchange: Exchange, status: int) -> bool:
    return condition.lowest <= status <= condition.highest and all(
        any(not expected or flag in expected for flag in exchange.flags) for expected in condition.flags
    )


class _Format:
    def __init__(self, settings: ReplyFormat) -> None:
        self._is_json = settings.is_json
        self._render = _compile_json(json.loads(settings.text)) if settings.is_json else _compile_text(settings.text)
        self._content_type = (b"content-type", settings.content_type.encode())

    def apply(self, exchange: Exchange, reply: Reply) -> Reply:
        exchange.status = reply.status
        exchange.set_state(_OriginalBody(reply.body.decode("utf-8", "surrogateescape")))
        text = self._render(exchange)
        if self._is_json:
            text = json.dumps(text, separators=(",", ":"), sort_keys=True, ensure_ascii=False) + "\n"
        body = text.encode("utf-8", "replace" if self._is_json else "surrogateescape")
        others = tuple(each for each in reply.headers if each[0] != b"content-type")
        return attrs.evolve(reply, body=body, headers=(*others, self._content_type) if body else others)


def _compile_text(text: str) -> Render:
    # An empty body is a known value, so it does not become "-".
    parts = [
        _original_body if part is _original_body else compile_format_parts((part,))
        for part in parse_format(text, _OPERATORS)
    ]
    return lambda exchange: "".join([part(exchange, 0.0, 0.0) for part in parts])


def _compile_json(template: Any) -> Render:
    if isinstance(template, dict):
        members = {name: _compile_json(each) for name, each in template.items()}
        return lambda exchange: {name: render(exchange) for name, render in members.items()}
    if isinstance(template, list):
        items = [_compile_json(each) for each in template]
        return lambda exchange: [render(exchange) for render in items]
    if not isinstance(template, str):
        return lambda _exchange: template
    parts = parse_format(template, _OPERATORS)
    if len(parts) != 1 or isinstance(value := parts[0], str):
        return _compile_text(template)
    # A single operator keeps its type, and is null without a value.
    return lambda exchange: (
        None if (found := value(exchange, 0.0, 0.0)) == "" and value is not _original_body else found
    )
