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
_FLAGS: Final = "x-meshd-flags"
MAX_REASON_LENGTH: Final = 300
"""As in meshd's own proxy."""

_IS_FROM_ENVOY: Final = f"!('{REPLY_NAMESPACE}' in metadata.filter_metadata)"
"""The supervisor's filters write the header themselves."""
_IS_LIMITED: Final = "response.code_details == 'local_rate_limited'"
"""This filter sets its flag only after its reply."""


def add_reasons(manager: Json, direction: Direction) -> None:
    """Change the ``local_reply_config`` of a connection manager. A second call also covers the mappers added since.

    Envoy applies only the first mapper that matches. So each one gets a copy with the header, for Envoy's own replies.
    """
    if direction is Direction.GATEWAY:
        expression = f"{_IS_FROM_ENVOY} && (response.flags != 0 || {_IS_LIMITED})"
        values = [f"%CEL({_IS_LIMITED} ? 'RL' : '')%", "%RESPONSE_FLAGS%"]
    else:
        expression = _IS_FROM_ENVOY
        values = [f"%CEL({_IS_LIMITED} ? 'RL; local_rate_limited' : '')%", "%RESPONSE_FLAGS%; %RESPONSE_CODE_DETAILS%"]
    kind = "envoy.extensions.access_loggers.filters.cel.v3.ExpressionFilter"
    condition = {"extension_filter": extension(FILTER, kind, expression=expression)}
    # The first value that is not empty applies.
    headers = [header_option(REASON, value, "ADD_IF_ABSENT") for value in values]
    config = manager.setdefault(key_of(manager, "local_reply_config"), {})
    mappers = config.get("mappers", ())
    originals = [mapper for mapper in mappers if headers[0] not in (get(mapper, "headers_to_add") or ())]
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
    reason = header_option(REASON, f"-; the application has forwarded: %RESP({REASON})%")
    edit = extension(FILTER, HEADER_MUTATION, mutations={"response_mutations": [{"append": reason}]})
    # Only the responses of the application have a service time.
    conditions = [has_response_header(REASON, r"[^-]\C*"), has_response_header("x-envoy-upstream-service-time", ".+")]
    return skipped_if({"not_matcher": {"and_matcher": {"predicate": conditions}}}, edit)


def hide_reasons() -> Json:
    """The HTTP filter with which a gateway gives its clients only the flags of another proxy's explanation."""
    flags = rf"%CEL(re.extract(response.headers['{REASON}'], '^([A-Z,]*)', r'\1'))%"
    # Envoy adds no header with an empty value, so a reason without flags disappears.
    mutations = [
        {"append": header_option(_FLAGS, flags)},
        {"remove": REASON},
        {"append": header_option(REASON, f"%RESP({_FLAGS})%")},
        {"remove": _FLAGS},
    ]
    edit = extension(FILTER, HEADER_MUTATION, mutations={"response_mutations": mutations})
    return skipped_if({"not_matcher": has_response_header(REASON, r"-|\C*;\C*")}, edit)
