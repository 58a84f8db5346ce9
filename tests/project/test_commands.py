"""The real command line parses every ``meshd`` command of the manual. No command runs."""

from __future__ import annotations

import re
import shlex
from itertools import takewhile

import pytest

from meshd.cli.commands import ALIASES
from tests.support.system.pages import PAGES
from tests.support.system.paths import ROOT
from tools.manual import CODE_BLOCK
from tools.reference.cli import command_tree

SEPARATOR = re.compile(r"[|&;<>()]+")
PROGRAM = re.compile(
    r"(?:^|[|&;(] *|\$ |\b(?:sudo|exec|watch|then|do|if|until) | -- |\w=\S* |bin/|-u \w+ |-control )meshd +(?=[a-z-])"
)
"""The places in a line of a shell where ``meshd`` is the program."""


def commands(text):
    """Each command with whether it is complete. Commands in sentences often leave out arguments."""
    for index, part in enumerate(CODE_BLOCK.split(text)):
        if index % 2 == 0:
            yield from ((span, False) for span in re.findall(r"`(?:sudo )?meshd ([a-z][a-z-]*(?: [^`]*)?)`", part))
        elif re.match(r" *```(sh|console|ini)", part):
            for line in part.replace("\\\n", " ").splitlines():
                if not part.lstrip().startswith("```console") or line.startswith("$ "):
                    code = line.strip().partition(" # ")[0]
                    yield from ((code[found.end() :], True) for found in PROGRAM.finditer(code))


def words(command):
    lexer = shlex.shlex(
        re.sub(r"\$\([^()]*\)", "VALUE", re.sub(r" \d>", " >", command)), posix=True, punctuation_chars=True
    )
    lexer.whitespace_split, lexer.commenters = True, ""
    found = []
    try:
        found.extend(takewhile(lambda word: not SEPARATOR.fullmatch(word), lexer))
    except ValueError:
        # The command stands inside of quotes, or a quoted argument has several lines.
        found.append("VALUE")
    return found


def mistake(command, *, is_complete):
    """What the command line says about a command; "" if it accepts it."""
    arguments, found = words(command), command_tree()
    while hasattr(found, "commands") and arguments and not arguments[0].startswith("-"):
        name = arguments.pop(0)
        found = found.commands.get(ALIASES.get(name, name) if found is command_tree() else name)
        if found is None:
            return "" if not is_complete and not name.isalpha() else f"there is no command {name}"
    context = found.context_class(found, **found.context_settings, help_option_names=["-h", "--help"])
    if not is_complete:
        flags = {flag for option in found.get_params(context) for flag in (*option.opts, *option.secondary_opts)}
        used = [word.partition("=")[0] for word in takewhile("--".__ne__, arguments) if word.startswith("--")]
        return " ".join(f"there is no flag {flag}" for flag in used if flag not in flags)
    try:
        values, extra, _ = found.make_parser(context).parse_args(arguments)
    except Exception as error:  # noqa: BLE001 - typer does not export the classes of its parser
        return str(error)
    if extra and not context.allow_extra_args:
        return f"too many arguments: {extra}"
    missing = [each.name for each in found.params if each.required and not values.get(each.name)]
    return f"missing: {missing}" if missing and "help" not in values and "$(" not in command else ""


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_commands_of_a_page_are_valid(page):
    found = commands(page.read_text(encoding="utf-8"))
    mistakes = {command: mistake(command, is_complete=is_complete) for command, is_complete in found}
    assert {command: text for command, text in mistakes.items() if text} == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("```sh\nsudo meshd sidecar --upstraem :80\n```", "--upstraem"),
        ("```sh example\nA=1 meshd token \\\n  crate | jq .\n```", "no command crate"),
        ("```console\n$ kubectl exec x -- meshd version 2 3\n```", "too many arguments"),
        ("```sh\nmeshd sidecar --upstream\n```", "requires an argument"),
        ("Use `meshd check --nothing`.", "no flag --nothing"),
    ],
)
def test_mistakes_are_found(text, expected):
    [(command, is_complete)] = commands(text)
    assert expected in mistake(command, is_complete=is_complete)


def test_each_helm_command_that_waits_has_a_timeout():
    """Helm's default is shorter than a release with slow starts."""
    lines = (line for page in PAGES for line in page.read_text(encoding="utf-8").replace("\\\n", " ").splitlines())
    waiting = [line for line in lines if re.match(r" *helm [^|]*--(wait|atomic|rollback-on-failure)", line)]
    assert waiting
    assert [line for line in waiting if "--timeout" not in line] == []
