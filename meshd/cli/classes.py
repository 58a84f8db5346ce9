"""Typer's classes for commands, with additions: hidden old flag names, grouped options, and complete descriptions."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

from typer.core import TyperCommand, TyperGroup

from meshd.cli.options.sections import SECTIONS, group_options


class Command(TyperCommand):
    """A command whose flags can have old names.

    An option has its short name and its present long name first. All names after them are old: they and their
    environment variables still work, but help, completion and reference do not show them.
    """

    def __init__(self, *arguments: Any, **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self.old_names: dict[str, list[str]] = {}
        """The old names of flags, by the name of the parameter."""
        for option in self.params:
            names = shown_names(option.opts)
            if option.param_type_name == "option" and len(names) < len(option.opts):
                self.old_names[str(option.name)] = option.opts[len(names) :]
                option.opts = names

    def make_parser(self, ctx: Any) -> Any:
        """The parser, which also accepts the old names."""
        parser = super().make_parser(ctx)
        for option in self.params:
            if option.name in self.old_names:
                names, option.opts = option.opts, self.old_names[option.name]
                option.add_to_parser(parser, ctx)
                option.opts = names
        return parser

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments. An old environment variable sets the present one."""
        for option in self.params:
            if option.name in self.old_names and ctx.auto_envvar_prefix and option.envvar is None:
                present = variable_name(ctx.auto_envvar_prefix, option.opts[0])
                for name in self.old_names[option.name]:
                    value = os.environ.get(variable_name(ctx.auto_envvar_prefix, name))
                    if value and name.startswith("--"):
                        os.environ.setdefault(present, value)
        return super().parse_args(ctx, args)

    def format_options(self, ctx: Any, formatter: Any) -> None:
        """List arguments and options. A long command has several headings, with the common options first."""
        command = ctx.command_path.partition(" ")[2]
        if command not in SECTIONS:
            super().format_options(ctx, formatter)
            return
        parameters = self.get_params(ctx)
        arguments = [each for each in parameters if each.param_type_name == "argument"]
        groups = group_options(command, (each for each in parameters if each not in arguments))
        for heading, group in {"Arguments": arguments, **groups}.items():
            if records := [record for each in group if (record := each.get_help_record(ctx))]:
                with formatter.section(heading):
                    formatter.write_dl(records)


class Group(TyperGroup):
    """A group of commands. Its help shows the complete first sentence of each description."""

    def format_commands(self, _ctx: Any, formatter: Any) -> None:
        """The list of the commands."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, first_sentence(command.help)) for name, command in self.commands.items()])


def variables_of(command: Any, prefix: str) -> Iterator[str]:
    """The environment variables of a command and of its subcommands, also the old ones."""
    for option in command.params:
        if isinstance(option.envvar, str):
            yield option.envvar
        if option.param_type_name == "option":
            names = (option.name, *getattr(command, "old_names", {}).get(option.name, ()))
            yield from (variable_name(prefix, name) for name in names)
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from variables_of(subcommand, variable_name(prefix, name))


def first_sentence(text: str | None) -> str:
    """The first sentence of a description, as one line."""
    line = " ".join((text or "").partition("\n\n")[0].split())
    sentence, period, _ = line.partition(". ")
    return f"{sentence}{'.' * bool(period)}"


def shown_names(names: list[str]) -> list[str]:
    """The names before the second long one."""
    long_indexes = [index for index, name in enumerate(names) if name.startswith("--")]
    return names[: long_indexes[1]] if len(long_indexes) > 1 else names


def variable_name(prefix: str, flag: str) -> str:
    """The environment variable of a flag."""
    return f"{prefix}_{flag.lstrip('-')}".upper().replace("-", "_")
