"""Flags and output that the commands for the mesh's configuration share."""

from __future__ import annotations

import difflib
import re
import shutil
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from meshd.cli.options import parsers
from meshd.cli.output import print_message, use_colour
from meshd.errors import StartError
from meshd.text import format_count, printable
from meshd.unknown import Unknown, UnknownResult

if TYPE_CHECKING:
    from meshd.config.model.findings import Finding
    from meshd.protocol.messages.operator import ChangeResponse, ObjectChange, SentText, WaitRequest, WaitResponse

_VERSION = re.compile(r"\bresourceVersion[\"']?: *[\"']?meshd-")
NOT_DONE = 1
STORED = "the change is stored"
MAX_LISTED_PROBLEMS = 5
"""The maximum number of resources or files that one output lists with a problem."""
COLOURS = {"+": "32", "-": "31", "@": "36"}

NamespaceOption = Annotated[str, parsers.namespace_option(help="The default namespace for resources.")]
DryRunOption = Annotated[bool, typer.Option("--dry-run", help="Show the changes, but do not apply them.")]
ForceOption = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Apply even if the resources conflict with others. In a cluster, also overwrite the fields that other"
        " field managers own.",
    ),
]
SelectorOption = Annotated[
    str,
    typer.Option(
        "--selector",
        "-l",
        metavar="LABELS",
        help="A label selector, as in app=reviews,version!=v1.",
    ),
]
WaitOption = Annotated[
    bool, typer.Option("--wait", help="Wait until the change is active at all proxies that it concerns.")
]
TimeoutOption = Annotated[
    float, typer.Option("--timeout", parser=parsers.seconds, metavar="SECONDS", help="How long to wait.")
]


def finish_change(response: ChangeResponse, control: str, *, dry_run: bool, wait: bool, timeout: float) -> None:
    """Print the changes, or the changes that would happen. Wait for the proxies if the caller asks for it."""
    from meshd.cli.config.client import findings_of
    from meshd.config.model.findings import HELD_BACK

    findings = findings_of(response.findings)
    if dry_run:
        show_difference(response.changes)
    for change in response.changes:
        print(f"{printable(change.object)} {change.action}{' (dry run)' if dry_run else ''}")
    show_findings(findings)
    if dry_run:
        problems = [change.problem for change in response.changes if change.problem]
        for problem in problems:
            print_message(printable(problem))
        if problems or any(finding.level == "Error" for finding in findings):
            print_message("the control plane would reject it")
            raise typer.Exit(NOT_DONE)
    elif any(finding.code == HELD_BACK for finding in findings):
        print_message("the change is stored, but a part of it is not applied yet")
        raise typer.Exit(NOT_DONE)
    elif wait:
        from meshd.protocol.messages.operator import WaitRequest

        # Without a confirmation, the response may have the previous version. A wait for the whole store confirms it.
        version = "" if confirmation_warnings(response) else response.version
        resources = tuple(change.object for change in response.changes)
        wait_for_proxies(control, WaitRequest(version, resources=resources), timeout)
    else:
        check_confirmed(response)
        if any(change.action != "unchanged" for change in response.changes):
            print_message(f"version {response.version}")


def check_confirmed(response: ChangeResponse) -> None:
    """End with an unknown result if the control plane has not read a change back."""
    if confirmation_warnings(response):
        reason = Unknown("the control plane has not read it back", "`meshd history` shows whether it has done so since")
        raise UnknownResult([reason], STORED)


def confirmation_warnings(response: ChangeResponse) -> list[Finding]:
    """The warnings that a change may not be in force. The response may then have the previous version."""
    from meshd.cli.config.client import findings_of
    from meshd.config.model.findings import NOT_CONFIRMED

    return [each for each in findings_of(response.findings) if each.code == NOT_CONFIRMED]


def print_rejection(changes: Sequence[ObjectChange], findings: Sequence[Finding]) -> None:
    """Print why `meshd apply` would reject changes that a comparison shows."""
    problems = [change.problem for change in changes if change.problem and change.action != "unchanged"]
    for problem in problems[:MAX_LISTED_PROBLEMS]:
        print_message(printable(problem))
    if problems:
        more = len(problems) - MAX_LISTED_PROBLEMS
        others = f" (and problems in {format_count(more, 'more resource')})" if more > 0 else ""
        print_message(f"`meshd apply` would reject the files because of this{others}")
    elif any(finding.level == "Error" for finding in findings):
        print_message("`meshd apply` would reject the files because of these errors, unless you use --force")


def warn_of_old_versions(texts: Sequence[SentText]) -> None:
    """Tell the user about files with the version that `meshd get` printed. It has changed, so they fit only once."""
    old = [text.name for text in texts if _VERSION.search(text.text)]
    if old:
        names = ", ".join(printable(name) for name in old[:MAX_LISTED_PROBLEMS])
        print_message(f"before the next change, get the resources again or remove the old resourceVersion from {names}")


def check_not_empty(response: ChangeResponse, paths: Sequence[Path], exit_code: int = NOT_DONE) -> None:
    """Reject input without any resource. Usually the file is the wrong one, or the program before a pipe has failed."""
    from meshd.cli.config.client import findings_of

    if not response.changes:
        show_findings(findings_of(response.findings))
        raise StartError(f"there is no resource for meshd in {', '.join(map(str, paths))}", exit_code=exit_code)


def send_change(control: str, path: str, request: object) -> ChangeResponse:
    """Send a change. If the control plane rejects it, print its findings before the error."""
    from meshd.cli.config.client import RequestRejected, send_request
    from meshd.protocol.messages.operator import ChangeResponse

    try:
        return send_request(control, ChangeResponse, path, request)
    except RequestRejected as error:
        show_findings(error.findings)
        raise


def wait_for_proxies(control: str, request: WaitRequest, timeout: float) -> None:
    """Wait until the resources of a request are in force. Exit with 1 if they are not, and with 4 if that is unknown."""
    from meshd.cli.clients.changes import after_change
    from meshd.cli.config.client import RequestRejected, wait_for_version

    is_change = bool(request.resources)
    consequence = STORED if is_change else ""
    try:
        with after_change(is_change, consequence, "run `meshd wait` later"):
            response = wait_for_version(control, request, timeout)
    except RequestRejected as error:
        show_findings(error.findings)
        raise
    for problem in response.errors:
        print_message(f"warning: another part of the store has an error: {printable(problem)}")
    has_failed = _show_rejected_parts(response)
    _check_proxies_current(response, is_file=bool(request.texts))
    if has_failed:
        print_message(f"version {response.version} is stored, but a part of it does not run")
        raise typer.Exit(NOT_DONE)
    if reasons := _unknown_reasons(response):
        raise UnknownResult(reasons, consequence)
    proxies = "the only proxy runs" if response.proxies == 1 else f"all {response.proxies} proxies run"
    subject = proxies if response.proxies else "no proxy is connected to run"
    print_message(f"{subject} version {response.version}")


def _check_proxies_current(response: WaitResponse, *, is_file: bool) -> None:
    """Exit if the control plane knows that a proxy lacks the version."""
    from meshd.protocol.messages.operator import UNKNOWN_STATE

    if not (response.done or response.waiting or any(part.is_certain for part in response.missing)):
        print_message("the control plane has not published the latest change yet: run `meshd check` to find the cause")
        raise typer.Exit(NOT_DONE)
    is_behind = any(each.status != UNKNOWN_STATE for each in response.waiting)
    if not (is_behind or any(part.is_certain for part in response.missing)):
        return
    for each in response.waiting:
        print(f"{printable(each.name)} {each.status}{': ' if each.reason else ''}{printable(each.reason)}")
    if response.more:
        print(f"and {response.more} more")
    for part in response.missing:
        print(printable(f"{part.proxy}: {part.problem}; {part.hint}"))
    if is_behind:
        count = len(response.waiting) + response.more
        total = format_count(max(count, response.proxies), "proxy", "proxies")
        print_message(f"{count} of {total} {'does' if count == 1 else 'do'} not run version {response.version}")
    elif is_file:
        print_message("the resources of your files are not active")
    else:
        print_message(f"version {response.version} is stored, but is not active everywhere")
    raise typer.Exit(NOT_DONE)


def _unknown_reasons(response: WaitResponse) -> list[Unknown]:
    hint = "run `meshd wait` later, or `meshd check` to find the cause"
    waiting = [Unknown(printable(f"{each.name}: {each.reason}"), hint) for each in response.waiting]
    missing = [Unknown(printable(f"{part.proxy}: {part.problem}"), printable(part.hint)) for part in response.missing]
    more = [Unknown(f"{response.more} more proxies have not confirmed the version", hint)] if response.more else []
    return [*waiting, *missing, *more]


def _show_rejected_parts(response: WaitResponse) -> bool:
    """Print what does not run in a confirmed version. Return whether a judged resource is among it."""
    from meshd.protocol.messages.operator import CONTROL_PLANE

    for part in response.rejected:
        if part.proxy == CONTROL_PLANE:
            # A finding has the name of its resource, and says what is in force.
            text = printable(part.problem)
        else:
            text = printable(f"{part.proxy} {part.status}: {part.resource}: {part.problem}")
        if part.fails_wait:
            print(text, flush=True)
        else:
            print_message(f"warning: {text}")
    return any(part.fails_wait for part in response.rejected)


def show_difference(changes: Sequence[ObjectChange]) -> bool:
    """Print the resources that differ, line by line. Returns whether there are any."""
    colour = use_colour(sys.stdout)
    different = [change for change in changes if change.action != "unchanged"]
    for change in different:
        for line in _diff_lines(change):
            code = COLOURS.get(line[:1], "") if colour else ""
            print(f"\x1b[{code}m{line}\x1b[0m" if code else line)
    return bool(different)


def _diff_lines(change: ObjectChange) -> Iterator[str]:
    names = (f"{change.object} (before)", f"{change.object} ({change.action})")
    before, after = change.before.splitlines(), change.after.splitlines()
    lines = list(difflib.unified_diff(before, after, *names, lineterm=""))
    if not lines:
        note = "only hidden values differ" if before else "the control plane sent no texts"
        lines = [f"--- {names[0]}", f"+++ {names[1]}", f" ({note})"]
    return map(printable, lines)


def show_findings(findings: Sequence[Finding]) -> None:
    """Print the findings and how to fix them."""
    if not findings:
        return
    from meshd.cli.analyze.report import CODES, Style, report_lines

    width = shutil.get_terminal_size().columns if sys.stderr.isatty() else 0
    style = Style(use_colour(sys.stderr), width, show_all="`meshd analyze PATH -o json`")
    for line in report_lines(findings, CODES, style):
        print(line, file=sys.stderr)


class ResourceSelection(NamedTuple):
    """The resources that a command line names."""

    names: dict[str, list[str]]
    """Names by kind. An empty list means all resources of the kind."""
    namespace: str


def parse_selection(words: Sequence[str], namespace: str) -> ResourceSelection:
    """Parse ``KIND[,KIND] [NAME]...`` or ``KIND/NAME...``. A name may be NAMESPACE/NAME, as in messages.

    Args:
        words: The arguments.
        namespace: The namespace of names that do not have one.
    """
    by_kind: dict[str, list[str]] = {}
    if "/" in words[0]:
        for word in words:
            kind, slash, name = word.partition("/")
            if not (kind and slash and name):
                raise typer.BadParameter(
                    f"{word!r} must have the form KIND/NAME, like the other arguments", param_hint="NAME"
                )
            by_kind.setdefault(kind, []).append(name)
    else:
        by_kind = {kind: list(words[1:]) for kind in words[0].split(",")}
    for kind, names in by_kind.items():
        # An unset shell variable would otherwise select all kinds, or the default namespace.
        is_kind_missing = not kind.strip() and "," in words[0]
        if is_kind_missing or any("" in name.split("/") for name in names):
            raise typer.BadParameter(f"a kind, namespace or name is empty in {' '.join(words)!r}", param_hint="NAME")
    namespaces = {name.rpartition("/")[0] or namespace for names in by_kind.values() for name in names}
    if len(namespaces) > 1:
        raise typer.BadParameter("name resources of only one namespace", param_hint="NAME")
    bare_names = {kind: [name.rpartition("/")[2] for name in names] for kind, names in by_kind.items()}
    return ResourceSelection(bare_names, namespaces.pop() if namespaces else namespace)
