"""The types of plain YAML scalars, as kubectl and Istio read them. Pure.

kubectl and Istio read YAML with go-yaml v2 and convert it to JSON. The result differs from PyYAML: dates and
``12:30:45`` stay text, ``1e3`` is a number, ``y`` and ``n`` are booleans, ``0o17`` is an integer, and the key of a
mapping is always text.

Source: ``sigs.k8s.io/yaml``, its ``goyaml.v2/resolve.go``.
"""

from __future__ import annotations

import base64
import math
import re
from typing import TypeAlias

Scalar: TypeAlias = str | int | float | bool | None

WORDS: dict[str, bool | None] = {
    **dict.fromkeys(("y", "Y", "yes", "Yes", "YES", "true", "True", "TRUE", "on", "On", "ON"), True),
    **dict.fromkeys(("n", "N", "no", "No", "NO", "false", "False", "FALSE", "off", "Off", "OFF"), False),
    **dict.fromkeys(("", "~", "null", "Null", "NULL"), None),
}
_NUMERIC_START = frozenset("0123456789+-.")
_INTEGER = re.compile(
    r"(?P<sign>[-+]?)(?:0[xX](?P<hex>[0-9a-fA-F]+)|0[bB](?P<bin>[01]+)|0[oO]?(?P<oct>[0-7]+)|(?P<dec>0|[1-9][0-9]*))"
)
_FLOAT = re.compile(r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?")
_NOT_A_NUMBER = re.compile(r"\.(?:nan|NaN|NAN)|[-+]?\.(?:inf|Inf|INF)")
_NUMBER_OR_DATE = re.compile(rf"{_FLOAT.pattern}|[-+]?0[bBoOxX][-+]?[0-9a-fA-F]+|[0-9]{{4}}-[0-9]+-[0-9]+(?:[Tt ].*)?")
_INNER_UNDERSCORE = re.compile(r"(?<=[0-9])_(?=[0-9])")
_TAG_TYPES: dict[str, tuple[type, ...]] = {
    "!!int": (int,),
    "!!float": (int, float),
    "!!bool": (bool,),
    "!!null": (type(None),),
}
_BASES = {"hex": 16, "bin": 2, "oct": 8, "dec": 10}

_MAX_NUMBER_LENGTH = 64
"""The longest number in characters. No field has more than twenty digits, and the time of Python's conversion is
quadratic."""


def resolve(text: str) -> Scalar:
    """The value of a plain (unquoted) scalar.

    Raises:
        ValueError: The value is infinite or not a number (NaN), which JSON cannot express.
    """
    if text in WORDS:
        return WORDS[text]
    if text[0] not in _NUMERIC_START or len(text) > _MAX_NUMBER_LENGTH:
        return text
    if _NOT_A_NUMBER.fullmatch(text):
        raise ValueError(f"{text} is not a valid number for a field")
    digits = _INNER_UNDERSCORE.sub("", text) if text[0] == "." else text.replace("_", "")
    if (match := _INTEGER.fullmatch(digits)) is not None:
        name = match.lastgroup or "dec"
        integer = int(match["sign"] + match[name], _BASES[name])
        # Go's integers have 64 bits, so a longer hash such as 0x52908400098527886E0F stays text.
        if name == "dec" or -(2**63) <= integer < 2**64:
            return integer
    if _FLOAT.fullmatch(digits):
        number = float(digits)
        return number if math.isfinite(number) else text
    return text


def resolve_tagged(text: str, tag: str) -> Scalar:
    """The value of a scalar with a tag such as ``!!str``. Raises ValueError if they do not fit."""
    if tag == "!!binary":
        return base64.b64decode(text).decode()
    if tag not in _TAG_TYPES:
        return text
    value = resolve(text)
    if type(value) not in _TAG_TYPES[tag]:
        raise ValueError(f"the value is not a valid {tag}")
    return value


def is_ambiguous(text: str) -> bool:
    """Whether go-yaml may take a plain scalar for another type than text. Version 3, as in Compose, also has dates."""
    if text in WORDS:
        return True
    if text[0] not in _NUMERIC_START:
        return False
    return bool(_NOT_A_NUMBER.fullmatch(text) or _NUMBER_OR_DATE.fullmatch(text.replace("_", "")))


def key_text(value: Scalar) -> str | None:
    """A resolved key as text for JSON; None if it cannot be a key."""
    if value is None:
        return None
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return f"{value:g}"
    return str(value)
