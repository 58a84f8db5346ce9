"""The header ``x-meshd-reason``, which tells a client that a proxy has made the response. Pure.

As in ``proxy/http/replies.py``, it has the response flags and a text inside the mesh, and only the flags at a gateway.
Envoy's text is the ``%RESPONSE_CODE_DETAILS%`` of its access log.
"""

from __future__ import annotations

from typing import Final

from meshd.envoy.filters.predicates import has_response_header, skipped_if
from meshd.envoy.formats import escape_format
from meshd.envoy.values import HEADER_MUTATION, REPLY_NAMESPACE, Json, extension, get, header_option, key_of
from meshd.protocol.snapshot.matches import Direction
from meshd.text import mask_unprintable

REASON: Final = "x-meshd-reason"
FILTER: Final = "meshd.reason"
_COPY: Final = "x-meshd-copy"
MAX_REASON_LENGTH: Final = 300
"""As in meshd's own proxy."""

_NEEDS_REASON: Final = f"!('{REASON}' in response.headers) && !('{REPLY_NAMESPACE}' in metadata.filter_metadata)"
"""Some routes have their own text, and the supervisor's filters decide themselves whether to give one."""
_IS_LIMITED: Final = "response.code_details == 'local_rate_limited'"
"""This filter sets its flag only after its reply."""


def add_reasons(manager: Json, direction: Direction) -> None:
    """Change the ``local_reply_config`` of a connection manager. A second call also covers the mappers added since.

    Envoy applies only the first mapper that matches. So each one gets a copy with the header, for Envoy's own replies.
    """
    if direction is Direction.GATEWAY:
        expression = f"{_NEEDS_REASON} && (response.flags != 0 || {_IS_LIMITED})"
        values = ["%RESPONSE_FLAGS%", f"%CEL({_IS_LIMITED} ? 'RL' : '')%"]
    else:
        expression = _NEEDS_REASON
        values = ["%RESPONSE_FLAGS%; %RESPONSE_CODE_DETAILS%", f"%CEL({_IS_LIMITED} ? 'RL; local_rate_limited' : '')%"]
    kind = "envoy.extensions.access_loggers.filters.cel.v3.ExpressionFilter"
    condition = {"extension_filter": extension(FILTER, kind, expression=expression)}
    # The last value that is not empty applies.
    headers = [header_option(REASON, value) for value in values]
    config = manager.setdefault(key_of(manager, "local_reply_config"), {})
    mappers = config.get("mappers", ())
    originals = [mapper for mapper in mappers if headers[-1] not in (get(mapper, "headers_to_add") or ())]
    copies = [_with_headers(mapper, condition, headers) for mapper in (*originals, {})]
    config["mappers"] = [*copies, *originals]


def _with_headers(mapper: Json, condition: Json, headers: list[Json]) -> Json:
    if "filter" in mapper:
        condition = {"and_filter": {"filters": [condition, mapper["filter"]]}}
    headers_key = key_of(mapper, "headers_to_add")
    return mapper | {"filter": condition, headers_key: [*mapper.get(headers_key, ()), *headers]}


def reason_option(flags: str, text: str = "") -> Json:
    """The header for a route with which meshd refuses requests."""
    value = flags
    if text:
        value += "; " + mask_unprintable(text[:MAX_REASON_LENGTH]).encode("ascii", "replace").decode().strip()
    return header_option(REASON, escape_format(value))


def hide_forwarded_flags() -> Json:
    """The HTTP filter with which a sidecar removes the flags in a reason that its application has forwarded.

    They concern a call of the application. With them, the caller would repeat an executed request.
    """
    # Envoy's CEL cannot join texts. Unlike a dot, \C also matches bytes that are not UTF-8.
    forwarded = rf"re.extract(response.headers['{REASON}'], r'^(\C*)$', r'-; the application has forwarded: \1')"
    # An empty value leaves the header as it is.
    reason = header_option(REASON, f"%CEL(response.code_details == 'via_upstream' ? {forwarded} : '')%")
    edit = extension(FILTER, HEADER_MUTATION, mutations={"response_mutations": [{"append": reason}]})
    return skipped_if({"not_matcher": has_response_header(REASON, r"[^-]\C*")}, edit)


def hide_reasons() -> Json:
    """The HTTP filter with which a gateway gives its clients only the flags of another proxy's explanation."""
    flags = rf"%CEL(re.extract(response.headers['{REASON}'], '^([A-Z,]*)', r'\1'))%"
    # Envoy adds no header with an empty value, so a reason without flags disappears.
    mutations = [
        {"append": header_option(_COPY, flags)},
        {"remove": REASON},
        {"append": header_option(REASON, f"%RESP({_COPY})%")},
        {"remove": _COPY},
    ]
    edit = extension(FILTER, HEADER_MUTATION, mutations={"response_mutations": mutations})
    return skipped_if({"not_matcher": has_response_header(REASON, r"-|\C*;\C*")}, edit)
