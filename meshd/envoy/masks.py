"""The rules of ``masking.py`` as CEL expressions, for Envoy's access logs and spans. Pure.

Envoy's CEL has no loops and no replacement of all matches. So a query with a secret parameter is masked as a whole,
and a path with a secret ends after its plain segments. The expressions for ``matches`` are compiled once. An ordinary
path needs two of them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import permutations
from typing import Final

from meshd.masking import ASSET_ENDINGS, MASK, NAME_ENDINGS, NAME_PARTS, PATH_WORDS, RARE_PAIRS, is_secret_name
from meshd.telemetry.logs.operators import PATH_HEADERS, PUBLIC_HEADERS
from meshd.text import MIN_TOKEN_LENGTH

MAX_PATTERN_LENGTH: Final = 36
"""Characters of the words in one expression. Envoy's CEL accepts a program of RE2 with at most 100 instructions."""
_MAPS: Final = {
    **dict.fromkeys(("REQ", "REQUEST_HEADER"), "request.headers"),
    **dict.fromkeys(("RESP", "RESPONSE_HEADER"), "response.headers"),
    **dict.fromkeys(("TRAILER", "RESPONSE_TRAILER"), "response.trailers"),
}
_HOST_HEADERS: Final = frozenset({":authority", "host"})
_PATH_SOURCES: Final = {"PATH": ":path", "ORIG": "x-envoy-original-path"}


def _alternatives(words: Sequence[str], max_length: int = MAX_PATTERN_LENGTH) -> Iterator[str]:
    group: list[str] = []
    for word in words:
        if len("|".join((*group, word))) > max_length:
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

# These also find a path in a parameter, whose slashes are escaped.
_SLASH: Final = r"(?:/|\x252f)"
_MAY_HAVE_TOKEN: Final = rf"[-0-9A-z]{{{MIN_TOKEN_LENGTH}}}"
_IN_SEGMENT: Final = r"(?:^[^?]*[/#]|\x252[fF]|=/|#)[^/?&]*"
_REST: Final = "[-0-9A-Z_a-z]*"
_ALTERNATION: Final = r"(?:[A-Z][a-z][A-Z\d]|[a-z][A-Z][A-Z\d]|\d[a-z]+[A-Z]|[A-Z]\d+[a-z])"
"""A change between small letters, capitals and digits that words do not have. RE2 cannot count them, so two decide."""
_RANDOM: Final = f"{_IN_SEGMENT}{_ALTERNATION}{_REST}{_ALTERNATION}{_REST}"
_INNER_DIGITS: Final = r"[a-z]\d+[a-z]|\d[A-Z]+\d|[A-Z]\d+[A-Z]{2}|\d[a-z]+\d"
_RARE_CAPITALS: Final = r"[JQZ][A-Z\d]|[A-Z\d][JQZ]|[A-Z]{2}[a-z]{1,2}[A-Z\d_-]"
_MIXED_CASE: Final = f"[a-z]{_REST}[A-Z]|[A-Z]{_REST}[a-z]"
"""Spares slugs and UUIDs the next expressions."""
_RANDOM_NAMES: Final = (
    rf"{_RANDOM}\.",
    # Without a hyphen between them, the digits are not those of a UUID.
    rf"{_IN_SEGMENT}(?:[a-z][A-Z]|[A-Z]{{2}}[a-z])[0-9A-Za-z]*(?:{_INNER_DIGITS})",
    *(
        f"{_IN_SEGMENT}(?:{first}){_REST}(?:{second})"
        for sign in (_INNER_DIGITS, _RARE_CAPITALS, *RARE_PAIRS[:2])
        for first, second in permutations((_ALTERNATION, sign))
    ),
)
"""The name of a file, or a text with one alternation and another sign of chance. An asset may have these."""
_TOKENS: Final = (
    rf"{_RANDOM}(?:[^.\w-]|$)",
    r"[^A-Za-z]eyJ|meshd(?:op)?1\.|\d(?::|\x253A)AA",
    *(
        rf"(?i:{words})s?{_SLASH}(?:(?:\d+|[0-z]{{1,4}})/)?[-0-9A-z]*\d[A-Za-z][0-9A-Za-z]{{11}}"
        for words in _alternatives(PATH_WORDS, 24)
    ),
)
_ASSET: Final = rf"\.(?:{'|'.join(ASSET_ENDINGS)})(?:\?|$)"
_GRPC_METHOD: Final = r"^(?:\w+://[^/]*)?/(?:\w+\.)+[A-Z]\w*/[A-Za-z]\w*$"
_PATH_PARAMETER: Final = r"^[^?]*(?:[=@]|\x253[dD])"
_SECRET_PATH_PARAMETERS: Final = (
    r"^[^?]*//[^/?]*@",
    *(rf"(?i)^[^?]*(?:{words})[\w.-]*(?:=|\x253d)" for words in _alternatives(NAME_PARTS)),
    *(rf"(?i)^[^?]*(?:{words})\d*(?:=|\x253d)" for words in _alternatives(NAME_ENDINGS)),
)
_PLAIN_START: Final = r"^((?:\w+://[^/@]*)?(?:/(?:[a-z_.-]*|v?\d+|(?:[0-9a-f]+-){4}[0-9a-f]+))*[/;?#]|)"
"""Words, numbers and UUIDs."""


def _matches_any(value: str, patterns: Sequence[str]) -> str:
    return " || ".join(f"{value}.matches(r'{pattern}')" for pattern in patterns)


def _has_secret_path(value: str) -> str:
    is_random_name = f"{value}.matches(r'{_MIXED_CASE}') && ({_matches_any(value, _RANDOM_NAMES)})"
    is_random_name += f" && !{value}.matches(r'{_ASSET}')"
    has_token = f"{value}.matches(r'{_MAY_HAVE_TOKEN}') && ({_matches_any(value, _TOKENS)} || {is_random_name})"
    has_parameter = f"{value}.matches(r'{_PATH_PARAMETER}')"
    return f"{has_token} && !{value}.matches(r'{_GRPC_METHOD}') || {has_parameter} && ({_matches_any(value, _SECRET_PATH_PARAMETERS)})"


def masked_expression(operator: str, argument: str) -> str:
    """The expression for the value of a format's operator without secrets; "" if the value has none."""
    if operator in ("QUERY_PARAM", "ENVIRONMENT"):
        return f"'{MASK}'" if is_secret_name(argument) else ""
    has_query = operator != "REQ_WITHOUT_QUERY" and not (operator == "PATH" and argument.startswith("NQ"))
    if operator == "PATH":
        operator, argument = "REQ", _PATH_SOURCES.get(argument.partition(":")[2], "x-envoy-original-path?:path")
    names = argument.lower().split("?", 1)
    if operator == "REQ_WITHOUT_QUERY":
        operator = "REQ"
    if _MAPS.get(operator) == "request.headers" and _HOST_HEADERS.issuperset(names):
        # meshd's own proxy refuses such a request, and masks its record.
        return rf"request.host.contains('@') ? re.extract(request.host, r'(@[^@]*)$', r'{MASK}\1') : request.host"
    if operator not in _MAPS or PUBLIC_HEADERS.issuperset(names) or not set(argument).isdisjoint("'\\"):
        return ""
    headers = _MAPS[operator]
    value = f"{headers}['{names[-1]}']"
    if len(names) > 1:
        value = f"('{names[0]}' in {headers} ? {headers}['{names[0]}'] : {value})"
    if any(map(is_secret_name, names)):
        # Without the header, the expression fails, and Envoy logs no value.
        return f"{value} == '' ? '' : '{MASK}'"
    drops_query, rest = f"{value}.contains('?')", ""
    if has_query:
        drops_query, rest = f"{drops_query} && ({_matches_any(value, _SECRET_QUERIES)})", f"?{MASK}"
    without_query = rf"re.extract({value}, r'^([^?]*)', r'\1{rest}')"
    plain_start = rf"re.extract({value}, r'{_PLAIN_START}', r'\1{MASK}')"
    masked = f"{_has_secret_path(value)} ? {plain_start} : {drops_query} ? {without_query} : {value}"
    if PATH_HEADERS.issuperset(names):
        return masked
    return f"{value}.matches(r'{_CREDENTIAL_FORMS}') ? '{MASK}' : {masked}"
