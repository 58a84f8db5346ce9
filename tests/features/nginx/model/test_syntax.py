"""The syntax of snippets."""

from __future__ import annotations

import pytest

from meshd.errors import ConfigError
from meshd.features.nginx.model.syntax import MAX_DIRECTIVES, Directive, parse_directives, to_re2


def test_words_blocks_and_comments() -> None:
    text = 'a ${b}c d#e \'f;\\\' \\d\' ""; # g;\r\nif ($h = "i") {j;}\nk_by_lua_block { t = {} }'
    assert parse_directives(text) == (
        Directive("a", ("${b}c", "d#e", "f;' \\d", "")),
        Directive("if", ("($h", "=", "i", ")"), (Directive("j"),)),
        Directive("k_by_lua_block", (" t = {} ",)),
    )


@pytest.mark.parametrize(
    "text",
    ["a", "a {", "}", ";", "a; } b {", "a 'b;", 'a "b"c;', "a { b }", "a {" * 9 + "}" * 9, "a;" * (MAX_DIRECTIVES + 1)],
    ids=lambda text: text[:10],
)
def test_invalid_texts(text: str) -> None:
    with pytest.raises(ConfigError):
        parse_directives(text)


def test_only_anchors_change() -> None:
    assert to_re2(r"\$[$\]]a$") == r"\$[$\]]a(?:\n?$)"
