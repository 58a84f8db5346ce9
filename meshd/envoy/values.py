"""Basic values of Envoy's configuration as JSON: typed extensions, durations, fractions and matchers. Pure."""

from __future__ import annotations

import re
from typing import Any, Final

from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, Percent, StringMatch

Json = dict[str, Any]

_PLAIN: Final = {MatchKind.EXACT: "exact", MatchKind.PREFIX: "prefix", MatchKind.SUFFIX: "suffix"}

MAX_PORT: Final = 65535
HEADER_MUTATION: Final = "envoy.extensions.filters.http.header_mutation.v3.HeaderMutation"
METADATA_NAMESPACE: Final = "meshd"
"""The namespace of meshd's metadata in Envoy's resources."""


LUA: Final = "envoy.extensions.filters.http.lua.v3.Lua"
REPLY_NAMESPACE: Final = "meshd.reply"
"""The metadata that describes a response of the supervisor's filters."""


def typed(kind: str, **fields: Any) -> Json:
    """A message with its type: ``typed("envoy.extensions.filters.http.router.v3.Router")``."""
    return {"@type": f"type.googleapis.com/{kind}", **fields}


def extension(name: str, kind: str, **fields: Any) -> Json:
    """An extension by Envoy's name for it, with its settings."""
    return {"name": name, "typed_config": typed(kind, **fields)}


def non_empty(**fields: Any) -> Json:
    """The fields that have a value. As in protocol buffers, zero, false and empty values are left out."""
    return {name: value for name, value in fields.items() if value}


def normalize_field(name: str) -> str:
    """Equal for all spellings of a field's name."""
    return name.replace("_", "").lower()


def key_of(message: Json, name: str) -> str:
    """The spelling of a field in a message. Envoy accepts ``typed_config`` and ``typedConfig``."""
    if name in message:
        return name
    normalized = normalize_field(name)
    return next((key for key in message if normalize_field(key) == normalized), name)


def get(message: Any, *path: str) -> Any:
    """The value at a path, with any spelling of the fields; None if there is none."""
    for name in path:
        message = message.get(key_of(message, name)) if isinstance(message, dict) else None
    return message


def request_mutation_filter(name: str, mutations: list[Json]) -> Json:
    """An HTTP filter that changes the headers of requests."""
    return extension(name, HEADER_MUTATION, mutations={"request_mutations": mutations})


def header_option(name: str, value: str, action: str = "OVERWRITE_IF_EXISTS_OR_ADD") -> Json:
    """A ``HeaderValueOption``."""
    return {"header": {"key": name, "value": value}, "append_action": action}


def any_match(rules: list[Json]) -> Json:
    """A match predicate that is true if one of the rules is."""
    return rules[0] if len(rules) == 1 else {"or_match": {"rules": rules}}


def status_filter(status: int, operator: str = "EQ") -> Json:
    """An ``AccessLogFilter`` that compares the status of a response."""
    return {"status_code_filter": {"comparison": {"op": operator, "value": {"default_value": status}}}}


def lua_string(text: str) -> str:
    """A literal for any text. Each byte is escaped."""
    return '"' + "".join(f"\\{byte:03}" for byte in text.encode()) + '"'


def duration(seconds: float) -> str:
    """A ``google.protobuf.Duration``."""
    return f"{seconds:.9f}".rstrip("0").rstrip(".") + "s"


def fraction(share: Percent) -> Json:
    """A ``FractionalPercent``."""
    return {"numerator": share.per_million, "denominator": "MILLION"}


def string_matcher(match: StringMatch) -> Json:
    """A ``StringMatcher`` for the same texts."""
    field = _PLAIN.get(match.kind)
    if field == "exact" or (field is not None and match.value):
        return {field: match.value, "ignore_case": True} if match.ignore_case else {field: match.value}
    if match.kind is MatchKind.REGEX:
        # The expression itself contains the case sensitivity, and Envoy rejects an empty one.
        return {"safe_regex": {"regex": match.value or "()"}}
    # Envoy has no field for the other kinds, and rejects an empty prefix or suffix.
    return regex_matcher(string_match_regex(match), ignore_case=match.ignore_case)


def regex_matcher(expression: str, *, ignore_case: bool) -> Json:
    """A ``StringMatcher`` for an RE2 expression."""
    return {"safe_regex": {"regex": f"(?i){expression}" if ignore_case else expression}}


def string_match_regex(match: StringMatch) -> str:
    """An expression for all texts that a match covers."""
    value = re.escape(match.value)
    match match.kind:
        case MatchKind.REGEX:
            return f"(?:{match.value})"
        case MatchKind.PREFIX:
            return f"{value}.*"
        case MatchKind.SUFFIX:
            return f".*{value}"
        case MatchKind.PRESENT:
            return ".*"
        case MatchKind.NON_EMPTY:
            return ".+"
        case MatchKind.PATH_PREFIX:
            return f"{re.escape(match.value.rstrip('/'))}(?:/.*)?"
    return value


def header_matcher(match: HeaderMatch) -> Json:
    """A ``HeaderMatcher`` for the same requests."""
    result: Json = {"name": match.name}
    present = match.match.kind is MatchKind.PRESENT
    if present:
        result["present_match"] = True
    else:
        result["string_match"] = string_matcher(match.match)
    # In Envoy, an absent header does not match a negated condition either, unless it counts as empty.
    as_empty = (match.treat_missing_as_empty or match.invert) and not present
    return result | non_empty(invert_match=match.invert, treat_missing_header_as_empty=as_empty)
