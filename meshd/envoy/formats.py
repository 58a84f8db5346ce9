"""Format strings (``%OPERATOR%``) and header changes in Envoy's form. Pure.

Some operators exist only in meshd, and some have another meaning in Envoy. Each format string that Envoy gets must
pass one of these functions: Envoy rejects the whole resource if it does not know an operator.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from typing import Final

import attrs

from meshd.envoy.cel import STRING_FUNCTIONS, missing_attribute
from meshd.envoy.masks import masked_expression
from meshd.envoy.values import METADATA_NAMESPACE, REPLY_NAMESPACE, Json, extension, header_option, non_empty
from meshd.errors import ConfigError
from meshd.policy.headers.edits import underscored_pattern
from meshd.protocol.snapshot.differences import WITHOUT_ENVOY, Difference, ReportDifference
from meshd.protocol.snapshot.matches import HeaderOperations
from meshd.protocol.snapshot.names import is_editable_header
from meshd.telemetry.logs.operators import OPERATOR

_RENAMED_OPERATORS: Final = {
    # Envoy's UPSTREAM_CLUSTER is the name in its statistics, which ends with ";".
    "UPSTREAM_CLUSTER": "UPSTREAM_CLUSTER_RAW",
    "VIRTUAL_HOST_NAME": f"METADATA(VIRTUAL_HOST:{METADATA_NAMESPACE}:name)",
}
"""Operators with the same value, but with another name in Envoy."""
_SIMILAR_OPERATORS: Final = {"MESHD_REASON": "RESPONSE_CODE_DETAILS", "MESHD_FILTER": "RESPONSE_CODE_DETAILS"}
"""Operators that Envoy does not have, and the most similar ones."""
_REPLY_KEYS: Final = {"RESPONSE_FLAGS": "flags", "MESHD_REASON": "reason", "MESHD_FILTER": "filter"}
"""Operators whose values the supervisor gives for the responses of its filters."""
_WITH_LENGTH: Final = frozenset(
    {"REQ", "REQUEST_HEADER", "RESP", "RESPONSE_HEADER", "TRAILER", "RESPONSE_TRAILER", "REQ_WITHOUT_QUERY", "PATH"}
    | {"QUERY_PARAM", "CEL", "DYNAMIC_METADATA", "ENVIRONMENT", "VIRTUAL_HOST_NAME"}
)
"""Envoy rejects a maximum length for all other operators."""
_EXPRESSIONS: Final = {
    "DOWNSTREAM_REMOTE_ADDRESS": "source.address",
    "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT": r"re.extract(source.address, r'^\[?([^]]*)\]?:[0-9]+$', r'\1')",
}
"""The values of operators in CEL, which can have a length. Users shorten these to store no personal data."""
_WITHOUT_QUERY: Final = "REQ_WITHOUT_QUERY"
_PATHS: Final = {":path": "PATH", "x-envoy-original-path": "ORIG", "x-envoy-original-path?:path": "ORIG_OR_PATH"}
"""Headers that Envoy also has without the query."""
_FORMATTERS: Final = {
    _WITHOUT_QUERY: extension(
        "envoy.formatter.req_without_query", "envoy.extensions.formatter.req_without_query.v3.ReqWithoutQuery"
    ),
    "CEL": extension("envoy.formatter.cel", "envoy.extensions.formatter.cel.v3.Cel", cel_config=STRING_FUNCTIONS),
}
"""Operators that need an extension in Envoy."""


def reply_operator(key: str, otherwise: str) -> str:
    """An operator for a value of a response of the supervisor's filters, and another operator for all other responses."""
    value = {"command": "DYNAMIC_METADATA", "param": f"{REPLY_NAMESPACE}:{key}"}
    return f"%COALESCE({json.dumps({'operators': [value, otherwise]}, separators=(',', ':'))})%"


def escape_format(text: str) -> str:
    """A format whose value is this text."""
    return text.replace("%", "%%")


def value_format(text: str) -> str:
    """The format of a header's value: there, Envoy supports no extensions.

    Raises:
        ConfigError: The text has an operator that Envoy does not support.
    """
    return OPERATOR.sub(_without_extension, text)


def log_format(text: str, report: ReportDifference) -> str:
    """The format of an access log, which also needs the ``formatters`` of the result."""

    def translate(match: re.Match[str]) -> str:
        similar = _SIMILAR_OPERATORS.get(match[1] or "")
        if similar is not None:
            problem = f"for its own responses, Envoy logs %{similar}% instead of %{match[1]}%"
            report(Difference(problem, f"write %{similar}% in the format"))
        if match[1] == "CEL" and (attribute := missing_attribute(match[2] or "")):
            report(Difference(f"Envoy logs no value for {attribute}", f"remove it from the format, or {WITHOUT_ENVOY}"))
        if _has_unsupported_length(match):
            # The whole value could be personal data.
            report(Difference(f"Envoy cannot shorten {match[0]}, and logs - instead", "remove the length"))
            return "-"
        if key := _REPLY_KEYS.get(match[1] or ""):
            return reply_operator(key, similar or match[1])
        return _masked_operator(match) or _rename_operator(match)

    return OPERATOR.sub(translate, text)


def tag_format(text: str) -> str:
    """The same as ``value_format``, without secrets.

    Raises:
        ConfigError: The text has an operator that Envoy does not support.
    """
    return OPERATOR.sub(lambda match: _masked_operator(match) or _without_extension(match), text)


def _masked_operator(match: re.Match[str]) -> str:
    expression = masked_expression(match[1] or "", match[2] or "")
    return _operator(f"CEL({expression})", match[3]) if expression else ""


def formatters(*texts: str) -> list[Json]:
    """The extensions that Envoy needs for these formats."""
    used = {match[1] for text in texts for match in OPERATOR.finditer(text)}
    return [each for name, each in _FORMATTERS.items() if name in used]


def _has_unsupported_length(match: re.Match[str]) -> bool:
    name, _, length = match.groups()
    return length is not None and name not in _WITH_LENGTH and name not in _EXPRESSIONS


def _rename_operator(match: re.Match[str]) -> str:
    name, _, length = match.groups()
    if length is not None and name in _EXPRESSIONS:
        return _operator(f"CEL({_EXPRESSIONS[name]})", length)
    other = _RENAMED_OPERATORS.get(name or "") or _SIMILAR_OPERATORS.get(name or "")
    return match[0] if other is None else _operator(other, length)


def _without_extension(match: re.Match[str]) -> str:
    name, argument, length = match.groups()
    if _has_unsupported_length(match):
        raise ConfigError(f"Envoy cannot shorten {match[0]}: remove the length, or {WITHOUT_ENVOY}")
    if name != _WITHOUT_QUERY:
        return _rename_operator(match)
    path = _PATHS.get((argument or "").lower())
    if path is None:
        raise ConfigError(
            f"Envoy does not support {match[0]} for headers: use :path there, or start this proxy without --envoy"
        )
    return _operator(f"PATH(NQ:{path})", length)


def _status_from_header(match: re.Match[str]) -> str:
    """Envoy knows the ``RESPONSE_CODE`` of its own responses only after it has added a route's headers."""
    return "%RESP(:status)%" if match[1] == "RESPONSE_CODE" else match[0]


def _operator(name: str, length: str | None) -> str:
    return f"%{name}%" if length is None else f"%{name}:{length}%"


def header_edits(operations: HeaderOperations, side: str) -> Json:
    """``request`` or ``response`` headers to add and remove, for routes, virtual hosts and weighted clusters.

    ``%OPERATOR%`` and ``%%`` in a value have the same meaning for both, and neither writes an empty value.

    Raises:
        ConfigError: A value has an operator that Envoy does not support.
    """
    options = _header_value_options(operations, is_editable_header)
    if side == "response":
        for option in options:
            option["header"]["value"] = OPERATOR.sub(_status_from_header, option["header"]["value"])
    edits = non_empty(remove=[name for name in operations.remove if is_editable_header(name)], add=options)
    return {f"{side}_headers_to_{action}": value for action, value in edits.items()}


def header_mutations(operations: HeaderOperations) -> list[Json]:
    """The same changes as ``HeaderMutation`` values, for Envoy's filter of this name.

    Raises:
        ConfigError: A value has an operator that Envoy does not support.
    """
    return [
        *({"remove": name} for name in operations.remove),
        *({"append": each} for each in _header_value_options(operations)),
    ]


def request_mutations(operations: HeaderOperations) -> list[Json]:
    """``header_mutations`` with the meaning of ``compile_request_policy``."""
    return [*remove_underscored(operations.remove), *header_mutations(operations)]


def header_rule_mutations(operations: HeaderOperations) -> list[Json]:
    """``request_mutations`` for a HeaderPolicy, whose ``set`` leaves no value of the client.

    Envoy applies mutations one by one, so a header that a value reads is not removed before that value is computed.
    """
    read = {each for _, value in operations.set for each in _read_headers(value) if "_" in each}
    names = [name for name, _ in operations.set]
    late = [name for name in names if any(re.fullmatch(underscored_pattern([name]), each) for each in read)]
    mutations = request_mutations(HeaderOperations(remove=operations.remove))
    mutations += remove_underscored(name for name in names if name not in late)
    for name, value in operations.set:
        if is_editable_header(name) and name.lower() not in _read_headers(value):
            mutations.append({"remove": name})
        mutations += header_mutations(HeaderOperations(set=((name, value),)))
    return [*mutations, *remove_underscored(late), *header_mutations(attrs.evolve(operations, remove=(), set=()))]


def _read_headers(value: str) -> list[str]:
    arguments = (match[2] or "" for match in OPERATOR.finditer(value) if match[1] in ("REQ", _WITHOUT_QUERY))
    return [name for each in arguments for name in each.lower().split("?")]


def remove_underscored(names: Iterable[str]) -> list[Json]:
    """The mutations that remove ``x_user`` for the name ``x-user``."""
    pattern = underscored_pattern(names)
    return [{"remove_on_match": {"key_matcher": {"safe_regex": {"regex": pattern}}}}] if pattern else []


def _header_value_options(operations: HeaderOperations, predicate: Callable[[str], bool] = bool) -> list[Json]:
    """``HeaderValueOption`` values for the headers whose names satisfy ``predicate``; by default, for all."""
    actions = (
        (operations.set, "OVERWRITE_IF_EXISTS_OR_ADD"),
        (operations.set_if_present, "OVERWRITE_IF_EXISTS"),
        (operations.add_if_absent, "ADD_IF_ABSENT"),
        (operations.add, "APPEND_IF_EXISTS_OR_ADD"),
    )
    return [
        header_option(name, value_format(value), action)
        for changes, action in actions
        for name, value in changes
        if predicate(name)
    ]
