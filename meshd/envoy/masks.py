"""The rules of ``masking.py`` as CEL expressions, for Envoy's access logs and spans. Pure.

Envoy's CEL has no loops and no replacement of all matches. So a query with a secret parameter is masked as a whole.
The expressions for ``matches`` are compiled once, and run only for a value with a query.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from meshd.masking import MASK, NAME_ENDINGS, NAME_PARTS, is_secret_name
from meshd.telemetry.logs.operators import PATH_HEADERS, PUBLIC_HEADERS

MAX_PATTERN_LENGTH: Final = 36
"""Characters of the words in one expression. Envoy's CEL accepts a program of RE2 with at most 100 instructions."""
_MAPS: Final = {
    **dict.fromkeys(("REQ", "REQUEST_HEADER"), "request.headers"),
    **dict.fromkeys(("RESP", "RESPONSE_HEADER"), "response.headers"),
    **dict.fromkeys(("TRAILER", "RESPONSE_TRAILER"), "response.trailers"),
}
_PATH_SOURCES: Final = {"PATH": ":path", "ORIG": "x-envoy-original-path"}


def _alternatives(words: Sequence[str]) -> Iterator[str]:
    group: list[str] = []
    for word in words:
        if len("|".join((*group, word))) > MAX_PATTERN_LENGTH:
            yield "|".join(group)
            group = []
        group.append(word)
    yield "|".join(group)


# A percent sign would end the operator. In a URL inside of a parameter, "=" and "@" are escaped.
# A quote ends a name in JSON.
_EQUALS: Final = r"(?:=|\x22|\x25(?:3d|22))"
_SECRET_QUERIES: Final = (
    *(rf"(?i)\?\C*(?:{words})[\w.\x25\]\[-]*{_EQUALS}" for words in _alternatives(NAME_PARTS)),
    *(rf"(?i)(?:{words})(?:[\d\]\[]|\x255[bd])*{_EQUALS}" for words in _alternatives(NAME_ENDINGS)),
    # A name with an escaped letter may be any name.
    r"(?i)webhook.?url=|[?&][\w.-]*\x25(?:[46][1-9a-f]|[57][0-9a])",
    r"eyJ|(?i://|\x252f\x252f)[^/&]*(?:@|\x2540)",
)
_CREDENTIAL_FORMS: Final = r"eyJ|//[^/]*@|(?i:bearer|basic) |#\C*="


def masked_expression(operator: str, argument: str) -> str:
    """The expression for the value of a format's operator without secrets; "" if the value has none."""
    if operator in ("QUERY_PARAM", "ENVIRONMENT"):
        return f"'{MASK}'" if is_secret_name(argument) else ""
    if operator == "PATH" and not argument.startswith("NQ"):
        operator, argument = "REQ", _PATH_SOURCES.get(argument.partition(":")[2], "x-envoy-original-path?:path")
    names = argument.lower().split("?", 1)
    if operator == "REQ_WITHOUT_QUERY" and any(map(is_secret_name, names)):
        operator = "REQ"
    if operator not in _MAPS or PUBLIC_HEADERS.issuperset(names) or not set(argument).isdisjoint("'\\"):
        return ""
    headers = _MAPS[operator]
    value = f"{headers}['{names[-1]}']"
    if len(names) > 1:
        value = f"('{names[0]}' in {headers} ? {headers}['{names[0]}'] : {value})"
    if any(map(is_secret_name, names)):
        # Without the header, the expression fails, and Envoy logs no value.
        return f"{value} == '' ? '' : '{MASK}'"
    has_secret = " || ".join(f"{value}.matches(r'{pattern}')" for pattern in _SECRET_QUERIES)
    without_query = rf"re.extract({value}, r'^([^?]*)', r'\1?{MASK}')"
    masked = f"{value}.contains('?') && ({has_secret}) ? {without_query} : {value}"
    if PATH_HEADERS.issuperset(names):
        return masked
    return f"{value}.matches(r'{_CREDENTIAL_FORMS}') ? '{MASK}' : {masked}"
