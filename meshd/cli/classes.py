"""Typer's classes for commands, with additions: grouped options and complete descriptions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from typer import BadParameter
from typer.core import TyperCommand, TyperGroup

from meshd.cli.options.sections import SECTIONS, group_options


class Command(TyperCommand):
    """A command whose help can list its options in groups."""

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

    def invoke(self, ctx: Any) -> Any:
        """Run a command. The error about an invalid value quotes it, and it may be a URL with a password."""
        arguments = list(ctx.args)
        try:
            return super().invoke(ctx)
        except BadParameter as error:
            # Only a command that fails needs this module.
            from meshd.masking import mask_error

            error.message = mask_error(error.message, arguments)
            raise

    def format_commands(self, _ctx: Any, formatter: Any) -> None:
        """The list of the commands."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, first_sentence(command.help)) for name, command in self.commands.items()])


def variables_of(command: Any, prefix: str) -> Iterator[str]:
    """The environment variables of a command and of its subcommands."""
    for option in command.params:
        if isinstance(option.envvar, str):
            yield option.envvar
        if option.param_type_name == "option":
            yield variable_name(prefix, option.name)
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from variables_of(subcommand, variable_name(prefix, name))


def first_sentence(text: str | None) -> str:
    """The first sentence of a description, as one line."""
    line = " ".join((text or "").partition("\n\n")[0].split())
    sentence, period, _ = line.partition(". ")
    return f"{sentence}{'.' * bool(period)}"


def variable_name(prefix: str, flag: str) -> str:
    """The environment variable of a flag."""
    return f"{prefix}_{flag.lstrip('-')}".upper().replace("-", "_")
