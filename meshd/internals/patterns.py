"""Splits ``re.compile`` into its slow and its fast step, so that ``bytecode.py`` can cache the result of the first.

Python translates a regular expression in Python code, at every start. The result is a list of numbers, from which its
C code creates the pattern. This module depends on these internals: ``re._parser.parse``, ``re._compiler._code`` and
``_sre.compile``. If the probe fails, ``re`` compiles as usual.
"""

from __future__ import annotations

import importlib
import marshal
import re
from typing import Any, AnyStr, Final, cast

from meshd.internals.switch import Internal


def translate_pattern(text: str | bytes, flags: int) -> bytes:
    """The slow step. Only this version of Python can use the result.

    Raises:
        re.error: the expression is not valid.
    """
    parsed = importlib.import_module("re._parser").parse(text, flags)
    code = importlib.import_module("re._compiler")._code(parsed, flags)
    numbers = parsed.state.groupdict
    names = {number: name for name, number in numbers.items()}
    name_of_each_group = tuple(names.get(number) for number in range(parsed.state.groups))
    all_flags = int(flags | parsed.state.flags)
    return marshal.dumps(
        (all_flags, [int(each) for each in code], parsed.state.groups - 1, numbers, name_of_each_group)
    )


def create_pattern(text: AnyStr, translation: bytes) -> re.Pattern[AnyStr]:
    """The fast step."""
    # A user who can write the cache can change meshd's own modules, too.
    arguments = marshal.loads(translation)  # noqa: S302
    return cast("re.Pattern[Any]", importlib.import_module("_sre").compile(text, *arguments))


def _probe() -> bool:
    text = "(?s)(a)(?P<last>.)"
    pattern = create_pattern(text, translate_pattern(text, re.ASCII))
    match = pattern.fullmatch("a\n")
    return pattern == re.compile(text, re.ASCII) and match is not None and match.lastgroup == "last"


INTERNAL: Final = Internal("patterns", _probe)
