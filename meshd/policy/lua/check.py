"""Finds in the text of a script what meshd cannot run. The script does not run.

A script can hide a name from this search, for example with ``_G["i" .. "o"]``. The sandbox then stops it, and the request
is refused.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from meshd.optional import LUA_LIBRARY, library_problem
from meshd.policy.lua.api import MISSING_METHODS
from meshd.policy.lua.sandbox import MISSING_GLOBALS, syntax_error
from meshd.policy.lua.syntax import tokens

MAX_SCRIPT_LENGTH: Final = 256 * 1024
"""The size of a script in characters: four times Istio's limit for a TrafficExtension."""
_MODULES: Final = frozenset(("bit", "coroutine", "math", "os", "string", "table"))
_METHODS: Final = frozenset(name for names in MISSING_METHODS.values() for name in names)


def _declared_names(words: list[str]) -> set[str]:
    """The names of the script's own variables, functions and parameters."""
    names: set[str] = set()
    in_list = in_function = False
    for before, word, after in zip(["", *words], words, [*words[1:], ""], strict=False):
        in_list = word in ("local", "for") or (in_list and (before in ("local", "for", ",") or word == ","))
        in_function = word == "function" or (in_function and word != ")")
        if (in_list or in_function or (after == "=" and before not in ("{", ","))) and before not in (".", ":"):
            names.add(word)
    return names


@lru_cache(maxsize=256)
def script_problem(code: str) -> str:
    """The reason why meshd cannot run a script, or "". It completes "a script that"."""
    if len(code) > MAX_SCRIPT_LENGTH:
        return f"has more than {MAX_SCRIPT_LENGTH // 1024} KiB"
    if problem := library_problem(LUA_LIBRARY):
        return problem
    if error := syntax_error(code):
        return f"has a syntax error ({error})"
    matches = list(tokens(code))
    words = [each[0] for each in matches]
    declared = _declared_names(words)
    for index, word in enumerate(words):
        before, after = words[index - 1] if index else "", words[index + 1 : index + 3]
        if word == "__len" or (before == ":" and word in _METHODS and words[index - 3] != "function"):
            name = word
        elif before in (".", ":") or after[:1] == ["="]:
            continue
        elif word == "require":
            name = "" if any(each[1:-1] in _MODULES for each in after) else word
        else:
            # `local io = io` does not make a library the script's own variable.
            is_declared = word in declared and words[index - 2 : index] != [word, "="]
            name = next(
                (each for each in (word, word + "".join(after)) if each in MISSING_GLOBALS and not is_declared), ""
            )
        if name:
            return f"uses {name} in its line {code.count(chr(10), 0, matches[index].start()) + 1}"
    return ""
