"""``meshd get``, ``apply``, ``edit``, ``delete``, ``diff``, ``history``, ``rollback`` and ``wait``: commands for the mesh's configuration."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any

import attrs
import typer

from meshd.cli.config.output import (
    MAX_LISTED_PROBLEMS,
    NOT_DONE,
    DryRunOption,
    ForceOption,
    NamespaceOption,
    ResourceSelection,
    SelectorOption,
    TimeoutOption,
    WaitOption,
    check_not_empty,
    finish_change,
    parse_selection,
    print_rejection,
    send_change,
    show_difference,
    show_findings,
    wait_for_proxies,
    warn_of_old_versions,
)
from meshd.cli.options import parsers, shared
from meshd.cli.options.traffic import (
    CheckTrafficOption,
    CurrentOption,
    TrafficOption,
    check_traffic,
    show_effect_on_traffic,
)
from meshd.cli.output import OutputOption, cell, emit_data, print_message, table, terminal_width
from meshd.errors import ConfigError, MeshdError, StartError
from meshd.text import format_count, printable, similar_names
from meshd.unknown import Unknown, UnknownResult

if TYPE_CHECKING:
    from meshd.protocol.messages.operator import ChangeRequest, ChangeResponse, ObjectRow, PastChange


MIN_ORIGIN_WIDTH = 12
"""Minimum number of characters that the table shows of an origin."""

KindsArgument = Annotated[
    str,
    typer.Argument(
        metavar="[KIND]",
        help="One or more kinds, as in VirtualService, vs or vs,dr. Without a kind all resources are listed.",
    ),
]
OnlyNamesArgument = Annotated[list[str] | None, typer.Argument(metavar="[NAME]...", help="Show only these resources.")]


def get(
    kind: KindsArgument = "",
    names: OnlyNamesArgument = None,
    namespace: Annotated[str, parsers.namespace_option(help="Show only this namespace.", show_default="all")] = "",
    all_namespaces: Annotated[
        bool, typer.Option("--all-namespaces", "-A", help="Show all namespaces, even if the environment sets -n.")
    ] = False,
    selector: SelectorOption = "",
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """List the mesh's resources and their sources.

    With -o yaml it prints them as they were written. You can change this text and apply it with `meshd apply -f -`. If
    someone else has changed the resource in the meantime, the control plane rejects it. Secret values are never shown.
    """
    selection, namespace = parse_selection([kind, *(names or ())], "" if all_namespaces else namespace)
    from meshd.cli.config.client import find_resources

    resources = find_resources(control, selection, namespace, selector, texts=output != "table").objects
    if not resources:
        _note_unknown_namespace(control, namespace)
    for row in resources:
        if row.note:
            print_message(printable(f"{row.kind} {row.namespace}/{row.name}: {row.note}"))
        elif row.is_held:
            print_message(
                printable(f"{row.kind} {row.namespace}/{row.name} is not applied yet: `meshd check` shows why")
            )
    if output == "yaml":
        print("---\n".join(row.text for row in resources), end="")
    elif output == "json":
        items = [json.loads(row.value) for row in resources]
        is_single = len(items) == 1 and any(selection.values())
        emit_data(output, items[0] if is_single else {"apiVersion": "v1", "kind": "List", "items": items})
    elif resources:
        print(_resource_table(resources, one_kind=bool(kind) and len({row.kind for row in resources}) == 1))
    else:
        print_message("no resources found")


def _note_unknown_namespace(control: str, namespace: str) -> None:
    """A mistyped namespace must not look like an empty one."""
    from meshd.cli.config.client import find_resources

    if namespace in {"", "default", "istio-system"}:
        return
    rows = find_resources(control, {"": ()}, "", "").objects
    namespaces = {row.name if row.kind == "Namespace" else row.namespace for row in rows}
    if namespace not in namespaces:
        suggestion = "".join(f"; did you mean {name}?" for name in similar_names(namespace, namespaces))
        print_message(f"the mesh has nothing in the namespace {namespace!r}{suggestion}")


def _resource_table(resources: tuple[ObjectRow, ...], *, one_kind: bool) -> str:
    columns = ("namespace", "name") if one_kind else ("namespace", "kind", "name")
    rows: list[dict[str, Any]] = [
        {"namespace": row.namespace, "kind": row.kind, "name": row.name, "origin": _short_origin(row.origin)}
        for row in resources
    ]
    width = terminal_width()
    # Names are never shortened, even if there is little room for origins.
    used_width = sum(max(len(column), *(len(cell(row[column])) for row in rows)) + 3 for column in columns)
    max_width = max(MIN_ORIGIN_WIDTH, width - used_width)
    for row in rows:
        origin = row["origin"]
        row["origin"] = origin if not width or len(origin) <= max_width else f"...{origin[3 - max_width :]}"
    return table((*columns, "origin"), rows)


def _short_origin(origin: str) -> str:
    """The origin as a short path. The table shortens this column first."""
    if origin.startswith("applied/"):
        return "applied"
    if origin.startswith("kubernetes://"):
        return "the cluster"
    head, _, column = origin.rpartition(":")
    return head if column.isdigit() and head.rpartition(":")[2].isdigit() else origin


GuardOption = Annotated[
    float,
    typer.Option(
        "--guard",
        parser=parsers.seconds,
        metavar="DURATION",
        show_default=False,
        help="Watch the affected calls for a time from 10s to 30m, and roll the change back if they start to fail.",
    ),
]


def apply(
    more: shared.MoreFilesArgument = None,
    file: shared.FilesOption = None,
    namespace: NamespaceOption = "default",
    dry_run: DryRunOption = False,
    wait: WaitOption = False,
    timeout: TimeoutOption = 60.0,
    force: ForceOption = False,
    since: Annotated[
        str,
        typer.Option(
            "--since",
            metavar="VERSION",
            help="Apply only if this is still the current configuration version. `meshd diff` prints it.",
        ),
    ] = "",
    traffic: CheckTrafficOption = "",
    guard: GuardOption = 0.0,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Create or update resources from files.

    The control plane validates them together with its current configuration. The change is atomic. You must be an
    editor, or the control plane's user on its machine. If systemd runs it, use `sudo`. A warning names the recent
    calls that would now fail.

    Exit code 1: the control plane rejected the resources, --wait found that they are not active, or --guard could
    not finish; 3: --traffic found calls that would fail, or --guard rolled the change back; 4: the result is unknown,
    as when --traffic lacks a value or --guard sees too few calls; 65: the files have errors.

    Example: meshd apply -f routes.yaml --wait
    """
    paths = shared.input_paths(file, more)
    from meshd.cli.config.conflicts import replan_on_conflict
    from meshd.cli.config.guard import follow_guard, guard_seconds, replay_recent_calls, warn_of_failing_calls
    from meshd.cli.files.upload import read_texts
    from meshd.protocol.messages.operator import ChangeRequest

    seconds = guard_seconds(guard)
    texts = read_texts(paths)
    request = ChangeRequest(texts, namespace=namespace, dry_run=dry_run, force=force, since=since, guard=seconds)
    replay = None if traffic else replay_recent_calls(request, control)

    def attempt() -> ChangeResponse:
        if traffic:
            check_traffic(request, traffic, control)
        return send_change(control, "apply", request)

    # With --since, the user has confirmed the change only for that version.
    response = attempt() if since else replan_on_conflict(attempt)
    check_not_empty(response, paths)
    unconfirmed = None
    try:
        finish_change(response, control, dry_run=dry_run, wait=wait, timeout=timeout)
    except UnknownResult as error:
        # The guard may still know that the change fails.
        unconfirmed = error
    finally:
        if replay is not None:
            warn_of_failing_calls(replay, response, dry_run=dry_run)
        if response.guard:
            print_message(f"the control plane guards the change for {seconds} s, even if this command ends")
    if not dry_run and any(change.action == "configured" for change in response.changes):
        warn_of_old_versions(request.texts)
    if response.guard:
        follow_guard(response, control)
    if unconfirmed is not None:
        raise unconfirmed


def edit(
    kind: Annotated[
        str,
        typer.Argument(
            metavar="KIND", help="The kind and the name, as in `VirtualService reviews` or `vs reviews`; or KIND/NAME."
        ),
    ],
    name: Annotated[str, typer.Argument(metavar="[NAME]", help="The name of the resource.")] = "",
    namespace: Annotated[str, parsers.namespace_option(help="The namespace of the resource.")] = "default",
    wait: WaitOption = False,
    timeout: TimeoutOption = 60.0,
    force: ForceOption = False,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Edit a resource in your editor, and apply it.

    The editor is $VISUAL or $EDITOR, else vi. If you save the file without changes or empty, nothing happens. If the
    control plane rejects the change, or someone else has changed the resource in the meantime, your text stays in a
    file. Correct it and use `meshd apply`.

    Example: meshd edit vs reviews --wait
    """
    selection, namespace = parse_selection([kind, name] if name else [kind], namespace)
    targets = [(each, one) for each in selection for one in selection[each]]
    if len(targets) != 1:
        raise typer.BadParameter("name one resource: KIND NAME", param_hint="NAME")
    ((kind, name),) = targets
    from meshd.cli.config.client import RequestRejected, open_editor, send_request, text_to_edit
    from meshd.cli.config.conflicts import replan_on_conflict
    from meshd.protocol.messages.operator import ChangeRequest, ChangeResponse, SentText

    before = text_to_edit(control, kind, name, namespace)
    path, after = open_editor(before, f"meshd-{name}", os.environ)
    if after == before or not after.strip():
        path.unlink()
        print_message("nothing was changed")
        return
    request = ChangeRequest((SentText(str(path), after),), namespace=namespace, force=force)
    try:
        response = replan_on_conflict(lambda: send_request(control, ChangeResponse, "apply", request))
    except BaseException as error:
        print_message(f"your text is in {path}")
        if isinstance(error, RequestRejected):
            show_findings(error.findings)
        raise
    if all(change.action == "unchanged" for change in response.changes):
        # The store keeps its own text of an equal resource, so new comments are only in this file.
        print_message(f"your text is in {path}")
    else:
        path.unlink()
    finish_change(response, control, dry_run=False, wait=wait, timeout=timeout)


KindArgument = Annotated[
    str,
    typer.Argument(
        metavar="[KIND]",
        help="A kind and names, as in `VirtualService reviews` or `vs reviews`; or KIND/NAME for each resource.",
    ),
]
NamesArgument = Annotated[list[str] | None, typer.Argument(metavar="[NAME]...", help="The names of the resources.")]
IgnoreOption = Annotated[bool, typer.Option("--ignore-not-found", help="Do not fail if a resource does not exist.")]


def delete(
    kind: KindArgument = "",
    names: NamesArgument = None,
    file: shared.FilesOption = None,
    namespace: Annotated[str, parsers.namespace_option(help="The namespace of the resources.")] = "default",
    selector: SelectorOption = "",
    everything: Annotated[
        bool, typer.Option("--all", envvar="MESHD_DELETE_ALL", help="Delete all resources of this kind and namespace.")
    ] = False,
    ignore_not_found: IgnoreOption = False,
    dry_run: DryRunOption = False,
    wait: WaitOption = False,
    timeout: TimeoutOption = 60.0,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Delete even if this causes errors in other resources, or if a finalizer or another file keeps the "
            "resource in effect.",
        ),
    ] = False,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Delete resources from the mesh's configuration.

    It deletes only resources that were applied with meshd. To delete a resource that comes from a file, edit that file.

    Example: meshd delete vs reviews
    """
    selection, namespace = (
        parse_selection([kind, *(names or ())], namespace) if kind else ResourceSelection({}, namespace)
    )
    targets = [(each, name) for each in selection for name in selection[each]]
    by_label = everything or bool(selector)
    if by_label and (targets or not kind):
        raise typer.BadParameter(
            "--all and -l select resources of a KIND: do not give names with them", param_hint="KIND"
        )
    if not (targets or by_label or (file and not kind)):
        raise typer.BadParameter(
            "name the resources: KIND NAME, KIND -l LABELS, KIND --all, or -f FILE", param_hint="KIND"
        )
    from meshd.cli.config.conflicts import replan_on_conflict
    from meshd.cli.files.upload import read_texts
    from meshd.protocol.messages.operator import ChangeRequest, ObjectName

    objects = tuple(ObjectName(kind, name, namespace) for kind, name in targets)
    request = ChangeRequest(read_texts(file or ()), objects, namespace, dry_run, force, missing=ignore_not_found)
    if by_label:
        response = replan_on_conflict(lambda: _delete_selected(request, selection, selector, control))
    else:
        response = replan_on_conflict(lambda: send_change(control, "delete", request))
    if file and not ignore_not_found:
        check_not_empty(response, file)
    finish_change(response, control, dry_run=dry_run, wait=wait, timeout=timeout)


def _delete_selected(
    request: ChangeRequest, kinds: Mapping[str, Sequence[str]], selector: str, control: str
) -> ChangeResponse:
    """Delete the resources that have the labels at the moment of the deletion."""
    from meshd.cli.config.client import find_resources
    from meshd.protocol.messages.operator import ObjectName

    found = find_resources(control, kinds, request.namespace, selector)
    if not found.objects:
        print_message("no resources found")
        raise typer.Exit
    objects = tuple(ObjectName(row.full_kind, row.name, request.namespace) for row in found.objects)
    return send_change(control, "delete", attrs.evolve(request, objects=objects, since=found.version))


DIFF_FOUND = 1
DIFF_FAILED = 2


def diff(
    more: shared.MoreFilesArgument = None,
    file: shared.FilesOption = None,
    namespace: NamespaceOption = "default",
    traffic: TrafficOption = "",
    current: CurrentOption = None,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Compare files with the live configuration.

    The control plane checks the files as for `meshd apply`, and the output says whether it would reject them.

    Exit code 0: there are no differences; 1: there are some; 4: a resource cannot be compared; other codes: the
    comparison failed, for example because the files have errors (65) or the control plane is unreachable (69).

    With --traffic, the output shows instead which recorded calls would have a different result. Exit code 3: calls that
    succeed now would fail; 4: they may fail, but the record cannot tell.
    """
    paths = shared.input_paths(file, more)
    if traffic or current or output != "table":
        show_effect_on_traffic(paths, traffic, current, namespace=namespace, control=control, output=output)
        return
    from meshd.cli.config.client import RequestRejected, findings_of
    from meshd.cli.files.upload import read_texts
    from meshd.protocol.messages.operator import ChangeRequest

    try:
        request = ChangeRequest(read_texts(paths), namespace=namespace, dry_run=True)
        response = send_change(control, "apply", request)
    except RequestRejected as error:
        raise StartError(str(error), exit_code=max(DIFF_FAILED, error.exit_code)) from error
    except (StartError, ConfigError):
        raise
    except MeshdError as error:
        raise StartError(str(error), exit_code=DIFF_FAILED) from error
    check_not_empty(response, paths, DIFF_FAILED)
    different = show_difference(response.changes)
    findings = findings_of(response.findings)
    show_findings(findings)
    print_rejection(response.changes, findings)
    left_out = [change.problem for change in response.changes if change.problem and change.action == "unchanged"]
    problems = [f"not compared: {printable(problem)}" for problem in left_out[:MAX_LISTED_PROBLEMS]]
    if len(left_out) > MAX_LISTED_PROBLEMS:
        problems.append(f"not compared: {format_count(len(left_out) - MAX_LISTED_PROBLEMS, 'more resource')}")
    if different:
        for problem in problems:
            print_message(problem)
        print_message(f"compared with version {response.version}")
        raise typer.Exit(DIFF_FOUND)
    if problems:
        raise UnknownResult(Unknown(each, "correct the file, and compare again") for each in problems)


MIN_LINE_WIDTH = 80
MAX_NAME_WIDTH = 16


def history(
    version: Annotated[str, typer.Argument(metavar="[VERSION]", help="Show this version's diff.")] = "",
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Show the configuration history: who changed what, and when.

    The newest change comes first. BY is an operator, or a file that was edited by hand. The control plane keeps the
    last 200 changes.
    """
    from meshd.cli.config.client import send_request
    from meshd.protocol.messages.operator import HistoryRequest, HistoryResponse

    request = HistoryRequest(version) if version else None
    changes = send_request(control, HistoryResponse, "history", request).changes
    if output != "table":
        emit_data(output, [_change_row(change) for change in changes])
    elif not version:
        width = terminal_width()
        print(table(("version", "when", "by", "changed"), [_change_line(change, width) for change in changes]))
    else:
        (change,) = changes
        row = _change_row(change)
        print(f"{row['version']} {row['time']} {printable(_change_author(change))}", file=sys.stderr)
        if any(each.before or each.after for each in change.objects):
            show_difference(change.objects)
        else:
            for each in change.objects:
                print(f"{printable(each.object)} {each.action}")


def _change_row(change: PastChange) -> dict[str, Any]:
    from meshd.certs.spiffe.svid import utc_text

    return {
        "version": change.version,
        "time": utc_text(change.time),
        "by": change.by,
        "how": change.how,
        "files": list(change.files),
        "objects": [{"object": each.object, "action": each.action} for each in change.objects],
        "count": change.count,
    }


def _change_author(change: PastChange) -> str:
    more = f" +{len(change.files) - 1}" if len(change.files) > 1 else ""
    return ", ".join(filter(None, (change.by, f"{change.files[0]}{more}" if change.files else ""))) or change.how


def _change_line(change: PastChange, width: int) -> dict[str, str]:
    """A change in one line with at most this many columns (0: no limit): the first resource, and the number of others."""
    row = _change_row(change)
    by = _change_author(change)
    by = by if not width or len(by) <= MAX_NAME_WIDTH else f"...{by[3 - MAX_NAME_WIDTH :]}"
    subject = change.objects[0].object if change.objects else format_count(change.count, "object")
    more = f" +{change.count - 1}" if change.objects and change.count > 1 else ""
    if change.how.startswith("rollback"):
        subject = change.how
        more = ""
    room = max(width, MIN_LINE_WIDTH) - len(f"{row['version']}   {row['time']}   {by}   ") - len(more)
    subject = subject if not width or len(subject) <= room else f"{subject[: room - 3]}..."
    return {"version": row["version"], "when": row["time"], "by": by, "changed": subject + more}


def rollback(
    version: Annotated[
        str,
        typer.Argument(
            metavar="[VERSION]",
            help="The version to restore. `meshd history` shows the versions.",
            show_default="the one before the current one",
        ),
    ] = "",
    dry_run: DryRunOption = False,
    wait: WaitOption = False,
    timeout: TimeoutOption = 60.0,
    force: ForceOption = False,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Roll back to an earlier configuration version. This creates a new version.

    Files that were edited by hand since then get their old text back, including comments. After a rollback, the
    command needs a VERSION, so that a second one cannot bring the bad change back.
    """
    from meshd.cli.config.conflicts import replan_on_conflict
    from meshd.protocol.messages.operator import RollbackRequest

    request = RollbackRequest(version, dry_run, force)
    response = replan_on_conflict(lambda: send_change(control, "rollback", request))
    finish_change(response, control, dry_run=dry_run, wait=wait, timeout=timeout)


def wait(
    version: Annotated[
        str,
        typer.Argument(
            metavar="[VERSION]", help="The version. `meshd history` shows the versions.", show_default="the current one"
        ),
    ] = "",
    file: shared.FilesOption = None,
    namespace: NamespaceOption = "default",
    timeout: TimeoutOption = 60.0,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Wait until the whole store, or the resources of your files, are active at all proxies that they concern.

    With -f, it first waits until the store has the content of the files, as after `kubectl apply` or a Git sync. The
    problems of other resources are then only warnings.

    Exit code 1: something is not active in time. It has an error, is a route that is not published yet, or is an
    access policy that is misplaced or bypassed; or a proxy rejects it, or cannot load what it needs. Exit code 4: meshd
    cannot tell, for example whether a silent proxy still runs. The output has the names and the reasons.
    Exit code 65: your files have errors.

    Example: meshd wait -f routes.yaml
    """
    from meshd.protocol.messages.operator import WaitRequest

    request = WaitRequest(version)
    if file:
        from meshd.cli.files.upload import read_texts

        if version:
            raise typer.BadParameter("give a version or files, not both", param_hint="--file")
        request = WaitRequest(texts=read_texts(file), namespace=namespace)
        if not request.texts:
            raise StartError(f"there is no resource for meshd in {', '.join(map(str, file))}", exit_code=NOT_DONE)
    wait_for_proxies(control, request, timeout)
