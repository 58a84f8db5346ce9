"""The list of commands: what users see first."""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest
import typer
from typer.testing import CliRunner

from meshd.cli.classes import first_sentence
from meshd.cli.commands import ALIASES, COMMANDS, GROUPS, build_application
from meshd.cli.options.sections import COMMON, OTHER, SECTIONS
from tests.support.features import needs_all_features
from tests.support.system.programs import run_command
from tools.reference.cli import command_tree, overview

runner = CliRunner(env={"COLUMNS": "80", "TERMINAL_WIDTH": "80"})


def test_each_command_has_one_line_in_its_group() -> None:
    lines = runner.invoke(build_application(()), ["--help"]).output.splitlines()
    assert all(len(line) <= 80 for line in lines)
    assert not any(line.endswith("...") for line in lines[1:])
    for heading, entries in GROUPS.items():
        at = lines.index(f"{heading}:")
        shown = lines[at + 1 : at + 1 + len(entries)]
        for line, (name, entry) in zip(shown, entries.items(), strict=True):
            assert line.split("  ")[1].rpartition(", ")[2] == name
            assert line.endswith(f"  {entry.about}")


def test_the_reference_has_the_same_list() -> None:
    text = "".join(overview())
    assert all(f"| {entry.about} |" in text for entry in COMMANDS.values())
    assert all(heading in text for heading in GROUPS)


def test_commands_inside_of_a_group_have_one_line_each() -> None:
    top: Any = typer.main.get_command(build_application(["token", "operator", "cert", "ca", "state", "capture"]))
    for name, group in top.commands.items():
        lines = (
            runner.invoke(build_application([name]), [name, "--help"]).output.partition("Commands:\n")[2].splitlines()
        )
        assert [line.split()[0] for line in lines] == list(group.commands)
        assert all(first_sentence(each.help) in line for each, line in zip(group.commands.values(), lines, strict=True))


def options(command: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    for name, inner in getattr(command, "commands", {}).items():
        yield from options(inner, f"{path} {name}")
    for option in command.params:
        if option.param_type_name == "option" and not option.hidden:
            yield path, option


def test_all_commands_use_the_same_flags() -> None:
    """``tap -f`` and ``logs -f`` follow, as ``tail -f`` does. ``capture install`` has the short flags of istio-iptables."""
    for path, option in options(command_tree()):
        names = set(option.opts)
        if "--output" in names:
            assert {"--output", "-o"} == names, path
            assert {"table", "json", "yaml"} <= set(option.metavar.split("|")), path
        if "-f" in names and path not in (" tap", " logs"):
            assert "--file" in names, path
        if "-o" in names and path != " capture install":
            assert "--output" in names, path
        assert not names & {"--filename", "--format", "--json", "--server-url"}, path


@needs_all_features
def test_long_commands_group_their_options(capsys: pytest.CaptureFixture[str]) -> None:
    flags = [(path.strip(), max(option.opts, key=len)) for path, option in options(command_tree())]
    assert {path for path, count in Counter(path for path, _ in flags).items() if count >= 15} == SECTIONS.keys()
    for command in SECTIONS:
        command_tree().main([*command.split(), "--help"], "meshd", standalone_mode=False)
        text = capsys.readouterr().out.partition(f"\n{COMMON}:\n")[2].partition(f"\n{OTHER}:\n")[0]
        listed = re.findall(r"^  (?:-\w, )?(--[\w-]+)", text, re.MULTILINE)
        assert sorted(listed) == sorted(flag for path, flag in flags if path == command), "add the flag to SECTIONS"


@needs_all_features
def test_without_arguments_there_are_five_commands() -> None:
    result = runner.invoke(build_application(()), [])
    assert result.exit_code == 2
    named = [line.split()[1] for line in result.output.splitlines() if line.startswith("  meshd ")]
    assert len(named) == 5
    assert {ALIASES.get(name, name) for name in named} <= set(COMMANDS)


@pytest.mark.parametrize(
    ("typed", "suggested"),
    [("sidcar", "Did you mean 'sidecar'?"), ("statsu", "'status'"), ("aply", "'apply'"), ("zzz", "No such command")],
)
def test_a_misspelt_command_gets_a_suggestion(typed: str, suggested: str) -> None:
    result = runner.invoke(build_application(()), [typed])
    assert result.exit_code == 2
    assert suggested in result.output


def test_the_release_in_the_environment_is_not_a_flag(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHD_VERSION", "1.2.3")
    assert "Create" in runner.invoke(build_application(["token"]), ["token", "--help"]).output


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [[], ["--help"], ["sidcar"], ["completion", "bash", "--", "sta"]])
def test_a_list_of_commands_loads_none_of_them(arguments: list[str]) -> None:
    code = (
        "import atexit, sys\n"
        "atexit.register(lambda: print(sorted(each for each in sys.modules if each in {'trio', 'yaml', 'rich'})))\n"
        f"sys.argv = ['meshd', *{arguments}]\nfrom meshd.cli.main import main\nmain()\n"
    )
    found = run_command([sys.executable, "-c", code])
    assert found.stdout.splitlines()[-1] == "[]"
