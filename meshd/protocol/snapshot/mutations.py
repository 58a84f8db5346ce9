"""The changes that EnvoyFilters make to headers and to the proxy's own responses. Pure values."""

from __future__ import annotations

from enum import StrEnum

import attrs

from meshd.protocol.snapshot.matches import HeaderMatch


class HeaderAction(StrEnum):
    """The kinds of header changes in Envoy."""

    APPEND = "APPEND_IF_EXISTS_OR_ADD"
    ADD_IF_ABSENT = "ADD_IF_ABSENT"
    SET = "OVERWRITE_IF_EXISTS_OR_ADD"
    SET_IF_PRESENT = "OVERWRITE_IF_EXISTS"
    REMOVE = "REMOVE"


@attrs.frozen
class HeaderMutation:
    """One change of a header. The name is in lower case, and the value may contain operators (``%REQ(x)%``)."""

    action: HeaderAction
    name: str
    value: str = ""


@attrs.frozen
class HeaderMutations:
    """Changes of headers, one after the other (Envoy's ``header_mutation``)."""

    request: tuple[HeaderMutation, ...] = ()
    response: tuple[HeaderMutation, ...] = ()


@attrs.frozen
class ReplyCondition:
    """Conditions for one of the proxy's own responses. All must match."""

    lowest: int = 0
    highest: int = 999
    """The range of the status."""
    flags: tuple[tuple[str, ...], ...] = ()
    """The response needs one flag of each list; any flag for an empty list."""
    headers: tuple[HeaderMatch, ...] = ()
    """Conditions for the request."""


@attrs.frozen
class ReplyFormat:
    """The body of the proxy's own responses: a text with operators, or a JSON object whose texts have operators."""

    text: str
    content_type: str
    is_json: bool = False


@attrs.frozen
class ReplyMapper:
    """Changes the responses that match one of the conditions. 0 and None keep a value."""

    conditions: tuple[ReplyCondition, ...]
    status: int = 0
    body: str | None = None
    headers: tuple[HeaderMutation, ...] = ()
    format: ReplyFormat | None = None


@attrs.frozen
class LocalReplies:
    """Changes of the proxy's own responses (Envoy's ``local_reply_config``). The first matching mapper applies."""

    mappers: tuple[ReplyMapper, ...] = ()
    format: ReplyFormat | None = None
