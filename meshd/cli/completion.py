"""``meshd completion``: completes commands, flags and values in a shell.

The scripts run this command again, with the current words after ``--``. It loads at most one command, and none to
complete the name of a command.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Annotated, Any, Final

import typer

from meshd.cli.classes import first_sentence
from meshd.cli.options.choices import choice
from meshd.errors import MeshdError

BASH: Final = """\
_meshd_completion() {
    local IFS=$'\\n' line
    COMPREPLY=()
    while read -r line; do
        COMPREPLY+=("${line%%$'\\t'*}")
    done < <("${COMP_WORDS[0]}" completion bash -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
}
complete -o default -F _meshd_completion meshd
"""
ZSH: Final = """\
#compdef meshd
_meshd() {
    local -a found
    local line
    for line in "${(@f)$("${words[1]}" completion zsh -- "${(@)words[2,CURRENT]}" 2>/dev/null)}"; do
        [[ -n "$line" ]] && found+=("${${line%%$'\\t'*}//:/\\\\:}:${line#*$'\\t'}")
    done
    if (( $#found )); then _describe meshd found; else _files; fi
}
if [[ "$funcstack[1]" = _meshd ]]; then _meshd "$@"; else compdef _meshd meshd; fi
"""
FISH: Final = """\
function __meshd_completion
    set -l words (commandline -opc) (commandline -ct)
    set -l found ($words[1] completion fish -- $words[2..-1] 2>/dev/null)
    if test (count $found) -gt 0
        printf '%s\\n' $found
    else
        __fish_complete_path (commandline -ct)
    end
end
complete -c meshd -f -a '(__meshd_completion)'
"""
SCRIPTS: Final[Mapping[str, str]] = {"bash": BASH, "zsh": ZSH, "fish": FISH}

Completion = tuple[str, str]
"""One possible word, and its meaning."""
_CHOICE: Final = re.compile(r"[A-Z]?[a-z0-9_-]+(\|[A-Z]?[a-z0-9_-]+)+")


def completion(
    wanted: Annotated[
        str,
        typer.Argument(metavar="bash|zsh|fish", parser=partial(choice, choices=tuple(SCRIPTS)), help="The shell."),
    ],
    words: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[-- WORD...]",
            help="After `--`: print the possible completions of the last of these words. The scripts use this.",
        ),
    ] = None,
) -> None:
    """Print the shell completion script for commands, flags and values.

    Example: source <(meshd completion bash)
    """
    if words is None:
        print(SCRIPTS[wanted], end="")
        return
    for value, about in completions(words):
        print(f"{value}\t{about}")


def completions(words: Sequence[str]) -> Iterator[Completion]:
    """The completions of the last word, in order."""
    from meshd.cli.commands import ALIASES, COMMANDS

    *before, current = words or ("",)
    name = next((word for word in before if not word.startswith("-")), "")
    if not name:
        candidates: Iterable[Completion] = [
            *((each, entry.about) for each, entry in COMMANDS.items()),
            *((short, COMMANDS[full].about) for short, full in ALIASES.items()),
            ("--help", "Show the list of commands."),
            ("--version", "Print the version."),
        ]
    elif ALIASES.get(name, name) in COMMANDS:
        candidates = _complete_command(ALIASES.get(name, name), before[before.index(name) + 1 :], current)
    else:
        return
    # bash treats the equals sign as a separate word.
    prefix = "" if current == "=" else current
    yield from (candidate for candidate in candidates if candidate[0].startswith(prefix))


def _complete_command(name: str, before: Sequence[str], current: str) -> Iterator[Completion]:
    from typer.main import get_command

    from meshd.cli.commands import build_application

    root: Any = get_command(build_application([name]))
    command, words = root.commands[name], [word for word in before if word != "="]
    while hasattr(command, "commands"):
        if not words:
            yield from ((each, first_sentence(subcommand.help)) for each, subcommand in command.commands.items())
            return
        subcommand = command.commands.get(words.pop(0))
        if subcommand is None:
            return
        command = subcommand
    flags = {
        flag: each
        for each in command.params
        for flag in (*each.opts, *each.secondary_opts)
        if each.param_type_name == "option" and not each.hidden
    }
    pending_flag = flags.get(words[-1]) if words else None
    if pending_flag is not None and not pending_flag.is_flag:
        yield from _complete_value(pending_flag)
    elif current.startswith("-"):
        shown = {flag: each for flag, each in flags.items() if flag.startswith("--") or current == flag}
        yield from ((flag, first_sentence(each.help)) for flag, each in sorted(shown.items()))
        yield "--help", "Show this message and exit."
    else:
        yield from _complete_argument(command, flags, words)


def _complete_argument(command: Any, flags: Mapping[str, Any], before: Sequence[str]) -> Iterator[Completion]:
    position, expects_value = 0, False
    for word in before:
        if expects_value:
            expects_value = False
        elif word in flags:
            expects_value = not flags[word].is_flag
        elif not word.startswith("-"):
            position += 1
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    if arguments and (position < len(arguments) or arguments[-1].nargs == -1):
        yield from _complete_value(arguments[min(position, len(arguments) - 1)])


def _complete_value(parameter: Any) -> Iterator[Completion]:
    metavar = parameter.metavar or ""
    if _CHOICE.fullmatch(metavar):
        yield from ((each, "") for each in metavar.split("|"))
    elif parameter.name == "kind":
        yield from ((each, "") for each in _resource_kinds())
    elif metavar in _COMPLETERS:
        from meshd.cli.sudo import switch_to_systemd_user

        try:
            # The command that root is typing will use the mesh of that user.
            switch_to_systemd_user()
            yield from ((each, "") for each in dict.fromkeys(_COMPLETERS[metavar]()))
        except MeshdError:
            # Without a control plane there is nothing to offer.
            return


def _resource_kinds() -> Iterable[str]:
    from meshd.config.extensions.registry import KINDS

    return sorted({kind.name.lower() for kind in KINDS})


def _kinds() -> Iterable[str]:
    from meshd.cli.proxy_config.command import KIND_NAMES

    return KIND_NAMES


def _proxies() -> Iterator[str]:
    """The names of proxies, as ``proxy-status`` prints them."""
    from meshd.cli.proxy_status.rows import proxy_rows

    yield from (row["name"] for row in proxy_rows().rows)


def _services() -> Iterator[str]:
    from meshd.cli.proxy_status.rows import proxy_rows

    rows, hosts, _ = proxy_rows()
    yield from (row["service"] for row in rows if row["service"])
    yield from hosts
    with suppress(MeshdError):
        yield from _declared_services()


def _declared_services() -> Iterator[str]:
    """The services of the configuration, which need not have a proxy."""
    from meshd.cli.clients.control import query_control_plane, resolve_control_plane
    from meshd.cli.proxy_status.rows import LIMITS
    from meshd.protocol.messages.operator import ObjectsRequest, ObjectsResponse
    from meshd.protocol.messages.proxy import write

    control = resolve_control_plane("", fallback_hint="", limits=LIMITS)
    for kind in ("Service", "ServiceEntry"):
        # With this query, the control plane sends hosts and ports, and renders no YAML.
        request = write(ObjectsRequest(kind, texts=kind == "ServiceEntry"))
        for row in query_control_plane(control, ObjectsResponse, "objects?for=sites", request).objects:
            spec = json.loads(row.value or "{}").get("spec") or {}
            names = [row.name] if kind == "Service" else spec.get("hosts") or ()
            yield from (name for name in names if isinstance(name, str) and "*" not in name)


def _local_proxies() -> Iterable[str]:
    """The proxies of this user on this machine."""
    import trio

    from meshd.cli.clients.meshes import hot_restart_directory
    from meshd.cli.clients.proxy import find_proxies

    return [proxy.name for proxy in trio.run(find_proxies, (), hot_restart_directory(os.environ))]


_COMPLETERS: Final[Mapping[str, Callable[[], Iterable[str]]]] = {
    "KIND": _kinds,
    "PROXY": _proxies,
    "[PROXY]...": _proxies,
    "SERVICE": _services,
    "[SERVICE]": _services,
    "[SERVICE[:PORT]]": _services,
    "[SERVICE|NAMESPACE]": _services,
    "SERVICE|WORKLOAD": _services,
    "SERVICE|PROXY...": _services,
    "[PROXY|ADMIN-ADDRESS]...": _local_proxies,
}
"""The possible values, by the placeholder in the help. The shell completes all others as files."""
