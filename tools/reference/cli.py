"""Writes the reference of the command line from the commands themselves."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from functools import cache
from typing import Any

import typer

from meshd.cli.commands import ALIASES, COMMANDS, GROUPS, build_application
from meshd.cli.options.sections import SECTIONS, group_options

app = build_application()

HEAD = """# Command line

`make docs-reference` generates this page and the command pages from the source; do not edit them.

You can set every flag with the environment variable in its description. The flag overrides the variable.
For a repeatable flag, separate the values in the variable with spaces.
If a proxy cannot use a flag or variable in its mode, it refuses to start, or warns in its log and in `meshd check`.

Addresses have the format `[HOST]:PORT`. Without a host, a listener uses every interface. With port 0, it uses any free port.

| exit code | meaning |
|---|---|
| 0 | success |
| 1 | failure while running |
| 2 | wrong usage |
| 3 | a request is denied, or calls would fail |
| 4 | meshd could not tell: see the [results of commands](results.md) |
| 65 | unusable configuration |
| 69 | control plane not reachable |
| 78 | the process cannot start with this configuration |

| signal | effect |
|---|---|
| SIGTERM, SIGINT | drain, then stop. A second signal stops the process at once. |
| SIGHUP | read static configuration again |
| SIGUSR1 | open the log files again, after logrotate has renamed them |
"""

SHARED_FLAGS = {"run": "sidecar"}
"""The commands whose page links to that of another command for the flags that both have."""

CONTROL_LINK = "The [control plane to use](../cli.md#the-flag---control)."
"""Replaces the description of ``--control``, which is the same for most commands."""

MAX_REPEATED_WORDS = 15
"""A longer description of a flag appears once on a page. A shorter one is quicker to read than a link to follow."""


def pages() -> dict[str, str]:
    """The list of commands, and a page for each one."""
    commands = command_tree().commands
    index = f"{HEAD}{''.join(overview())}\n## The flag `--control`\n\n{control_meaning()}\n"
    return {"cli.md": index} | {f"cli/{name}.md": page(name, commands[name]) for name in commands}


def page(name: str, command: Any) -> str:
    """The page of one command, with a section for each command inside of it."""
    full, variable = f"meshd {name}", f"MESHD_{name.upper().replace('-', '_')}"
    if hasattr(command, "commands"):
        text = f"# {full}\n\n{COMMANDS[name].about}.\n{''.join(sections(command, full, variable, {}))}"
    else:
        text = f"# {full}\n{description(command, full, variable, {})}"
    return f"{text}\nSee also [exit codes and variables](../cli.md).\n"


@cache
def command_tree() -> Any:
    """All commands with their flags. Typer needs a second to build them."""
    return typer.main.get_command(app)


def overview() -> Iterator[str]:
    """All commands in the groups of ``meshd --help``, with links to their pages."""
    yield "\n| command | purpose |\n|---|---|\n"
    for heading, entries in GROUPS.items():
        yield f"| **{heading}** | |\n"
        for name, entry in entries.items():
            short = "".join(f", `{alias}`" for alias, full in ALIASES.items() if full == name)
            yield f"| [`{name}`](cli/{name}.md){short} | {entry.about} |\n"


def sections(command: Any, name: str, prefix: str, links: dict[str, str]) -> Iterator[str]:
    """A section for each command, in the order of ``--help``."""
    for child_name, child in command.commands.items():
        full, variable = f"{name} {child_name}", f"{prefix}_{child_name.upper().replace('-', '_')}"
        if hasattr(child, "commands"):
            yield from sections(child, full, variable, links)
        else:
            yield f"\n## {full}\n{description(child, full, variable, links)}"


def description(command: Any, name: str, prefix: str, links: dict[str, str]) -> str:
    """One command: its purpose and its flags.

    ``links`` maps the long descriptions of flags earlier on the page to a link to them, and gains those of this command.
    """
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    usage = " ".join([name, "[OPTIONS]", *(each.metavar or each.name.upper() for each in arguments)])
    options = flags_of(command)
    path, rows = name.removeprefix("meshd "), ""
    text = f"\n    {usage}\n\n{inspect.cleandoc(command.help or '')}\n"
    if path in SHARED_FLAGS:
        options, link = without_shared_flags(options, SHARED_FLAGS[path], prefix)
        text += link
    for heading, group in (group_options(path, options) if path in SECTIONS else {"": options}).items():
        rows += (f"| **{heading}** | |\n" if heading else "") + "".join(row(each, prefix, links) for each in group)
    for meaning in map(meaning_of, options):
        if len(meaning.split()) > MAX_REPEATED_WORDS:
            links.setdefault(meaning, f"As for [`{path}`](#{name.replace(' ', '-')}).")
    return text + (f"\n| flag | meaning |\n|---|---|\n{rows}" if rows else "")


def without_shared_flags(options: list[Any], other: str, prefix: str) -> tuple[list[Any], str]:
    """The flags that the page of another command does not describe, and the link to that page."""
    shared = {row(option, prefix, {}) for option in flags_of(command_tree().commands[other])}
    own = [option for option in options if row(option, prefix, {}) not in shared]
    missing = shared - {row(option, prefix, {}) for option in options}
    assert not missing, f"the link would promise flags that only `meshd {other}` has: {missing}"
    link = (
        f"\nSee [the flags of `meshd {other}`]({other}.md). For this command, their variables begin with `{prefix}_`.\n"
    )
    return own, link


def flags_of(command: Any) -> list[Any]:
    """The flags that ``--help`` shows."""
    return [each for each in command.params if each.param_type_name == "option" and not each.hidden]


def row(option: Any, prefix: str, links: dict[str, str]) -> str:
    """One flag, with a link in place of its description if ``links`` has one."""
    flags = ", ".join(f"`{flag}`" for flag in option.opts)
    value = "" if option.is_flag else f" `{(option.metavar or 'TEXT')}`"
    longest = max(option.opts, key=len).lstrip("-").replace("-", "_").upper()
    meaning = meaning_of(option)
    if meaning == control_meaning():
        meaning = CONTROL_LINK
    meaning = links.get(meaning, meaning)
    cells = [cell.replace("|", "\\|") for cell in (flags + value, f"{meaning} `{prefix}_{longest}`")]
    return f"| {' | '.join(cells)} |\n"


def meaning_of(option: Any) -> str:
    """The help text of a flag, with its default."""
    default = shown_default(option)
    required = " Required." if option.required else ""
    return f"{option.help or ''}{required}{f' Default: {default}.' if default else ''}"


@cache
def control_meaning() -> str:
    """The description of ``--control`` that the commands for a running mesh share."""
    [option] = [option for option in flags_of(command_tree().commands["apply"]) if "--control" in option.opts]
    return meaning_of(option)


def shown_default(option: Any) -> str:
    """The default as ``--help`` shows it, "" if there is none."""
    if isinstance(option.show_default, str):
        return option.show_default
    return str(option.default) if option.default not in (None, "", False, ()) and not option.required else ""
