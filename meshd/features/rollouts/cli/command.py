"""``meshd rollout``: shows automatic canary releases, and overrides their decisions."""

from __future__ import annotations

import gc
import math
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated, Final, TypeVar

import attrs
import typer

from meshd.cli.options import parsers, shared
from meshd.cli.output import OutputOption, emit, emit_data, print_message
from meshd.errors import MeshdError, StartError
from meshd.features import FEATURES
from meshd.features.rollouts.deploy.command import deploy
from meshd.unknown import Unknown, UnknownResult

if TYPE_CHECKING:
    from meshd.features.rollouts.cli.client import RolloutClient
    from meshd.protocol.messages.rollouts import RolloutRow

T = TypeVar("T")

app = typer.Typer(help="Show and control automatic canary releases.")
if "docker" in FEATURES:
    app.command("deploy")(deploy)

COLUMNS: Final = ("namespace", "name", "phase", "stable", "canary", "percent", "message")
POLL_INTERVAL: Final = 1.0
PRINT_INTERVAL: Final = 15.0
"""Seconds between two lines about the same step."""
START_TIMEOUT: Final = 30.0
"""Seconds for which ``--wait`` expects a release or a return to begin."""
WATCH_TIME: Final = 12.0
"""Seconds for which ``--wait`` watches the calls of a version that was not judged. Callers report every 5 seconds."""
IDLE_TIMEOUT: Final = 600.0
"""Seconds to wait while no release runs, without ``--timeout``. Source: ``progressDeadlineSeconds`` of Kubernetes."""
RESTART_TIMEOUT: Final = 60.0
"""Seconds for which ``--wait`` continues without the control plane or the Rollout. Containers may be starting."""

NameArgument = Annotated[str, typer.Argument(metavar="SERVICE", help="The service, or the name of its Rollout.")]
NamespaceOption = Annotated[
    str | None,
    parsers.namespace_option(
        help="The service's namespace.", show_default="that of the Compose project in this directory, else default"
    ),
]


def _version_option(help: str) -> object:
    return typer.Option("--version", metavar="VERSION", help=help, show_default=False)


@app.command("status")
def status(
    name: Annotated[
        str, typer.Argument(metavar="[SERVICE]", help="The service, or the name of its Rollout. Without it: all.")
    ] = "",
    *,
    wait: Annotated[bool, typer.Option("--wait", help="Show the progress until the release finishes.")] = False,
    version: Annotated[
        str | None, _version_option("With --wait: the version or image tag, even if it has not started yet.")
    ] = None,
    timeout: Annotated[
        float,
        parsers.duration_option(
            "--timeout",
            help="How long to wait. 0 means no limit during a release, and 10m outside one.",
            show_default="0",
        ),
    ] = 0.0,
    namespace: NamespaceOption = None,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Show the state of Rollouts, and the reason for their last verdict.

    With --wait, exit code 0 means that the version is the stable one, and that its calls do not fail. Exit code 1 means
    that it was rolled back or replaced, that it fails its calls, or that it has not started in time. Exit code 4 means
    that it has no verdict in time, or that the control plane was lost. Without --version, the command follows the
    release that is in progress or begins within 30 seconds. Otherwise it reports the last one.
    """
    if (wait and not name) or (not wait and (version is not None or timeout)):
        raise typer.BadParameter(
            "it needs a service" if wait else "it needs --wait",
            param_hint="--wait" if wait else "--version or --timeout",
        )
    if wait:
        row, problem = _run_with_client(
            lambda client: wait_for_verdict(client.fetch, version, timeout or math.inf), name, namespace, control
        )
        if output != "table":
            unknown = [attrs.asdict(problem)] if isinstance(problem, Unknown) else []
            emit_data(output, {**_plain(row), "unknown": unknown})
        if isinstance(problem, Unknown):
            raise UnknownResult([problem], "the release continues")
        if problem:
            raise MeshdError(problem)
        return
    if name:
        _print_row(_run_with_client(lambda client: client.fetch(), name, namespace, control), output)
        return
    rows = _run_with_client(lambda client: client.fetch_all(), name, namespace, control)
    empty = "meshd: there is no Rollout; docs/traffic/canary.md explains how to write one"
    emit(output, COLUMNS, [_plain(each) for each in rows], empty=empty)
    for row in rows:
        _print_warning(row)


@app.command("start")
def start(
    name: NameArgument,
    version: Annotated[str | None, _version_option("Start only a release of this version.")] = None,
    namespace: NamespaceOption = None,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Start the release of a version that manualStart holds at 0%. You must be an editor."""
    _print_row(_send("start", name, namespace, version, control), output)


@app.command("promote")
def promote(
    name: NameArgument,
    version: Annotated[str | None, _version_option("Any running version, such as the previous one.")] = None,
    namespace: NamespaceOption = None,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Make the new version the stable one now, without further checks. You must be an editor."""
    _print_row(_send("promote", name, namespace, version, control), output)


@app.command("abort")
def abort(
    name: NameArgument,
    version: Annotated[str | None, _version_option("Abort only a release of this version.")] = None,
    namespace: NamespaceOption = None,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Roll back the last release. Its version gets no requests until `retry`, even if no other one is ready. You must be an editor."""
    _print_row(_send("abort", name, namespace, version, control), output)


@app.command("retry")
def retry(
    name: NameArgument,
    version: Annotated[str | None, _version_option("Any version that gets no requests.")] = None,
    namespace: NamespaceOption = None,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Retry the last failed release from its first step, now or when its version runs again. You must be an editor."""
    _print_row(_send("retry", name, namespace, version, control), output)


def _send(action: str, name: str, namespace: str | None, version: str | None, control: str) -> RolloutRow:
    return _run_with_client(lambda client: client.send(action, version), name, namespace, control)


def _plain(row: RolloutRow) -> dict[str, object]:
    plain = attrs.asdict(row)
    return {**plain, "inactive": list(plain["inactive"]), "builds": list(plain["builds"]), "errors": list(row.errors)}


def _print_row(row: RolloutRow, output: str) -> None:
    if output != "table":
        emit_data(output, _plain(row))
        return
    print(f"{row.name}: {row.message}")
    _print_warning(row)


def _print_warning(row: RolloutRow) -> None:
    for error in row.errors:
        print_message(f"error: {row.name}: {error}")
    if row.warning:
        print_message(f"warning: {row.name}: {row.warning}; {row.hint}")


def wait_for_verdict(
    fetch: Callable[[], RolloutRow],
    version: str | None,
    timeout: float,
    clock: Callable[[], float] = time.monotonic,  # noqa: TID251 - a command without Trio
    sleep: Callable[[float], None] = time.sleep,  # noqa: TID251 - a command without Trio
) -> tuple[RolloutRow, str | Unknown]:
    """Print the progress of a release until its end. Return its last state and the problem, "" after a promotion.

    Raises:
        MeshdError: there is no such Rollout, or the control plane does not respond.
        UnknownResult: it has stopped responding.
    """
    # Each request leaves about 50 KiB of garbage, and a release can take hours.
    gc.enable()
    started = answered = printed_at = active_at = clock()
    printed: object = None
    unready: tuple[str, ...] = ()
    stable_since: dict[str | None, float] = {}
    requested = version
    idle_timeout = IDLE_TIMEOUT if math.isinf(timeout) else timeout
    while True:
        now = clock()
        try:
            row, answered = fetch(), now
        except MeshdError as error:
            if now - answered >= min(RESTART_TIMEOUT, timeout) or (printed is None and isinstance(error, StartError)):
                raise _final_error(error, has_answered=printed is not None) from None
        else:
            # The instances of a failed build may be removed before the next request, so its name is kept.
            if requested and version == requested:
                version = row.newest_version(requested)
            if (
                printed != (state := (row.since, row.percent, row.cause, row.warning))
                or now - printed_at >= PRINT_INTERVAL
            ):
                limit = f", for up to {idle_timeout:g} s" if _is_idle(row, version) else ""
                print_message(f"{row.name}: {_progress_text(row, version)}{limit}")
                _print_warning(row)
                printed, printed_at = state, now
            # A sidecar that crashes with its application is not always registered.
            unready = row.unready or unready
            if version is None:
                version = _version_to_follow(row, unready, is_due=now - started >= min(START_TIMEOUT, timeout))
            watched = now - stable_since.setdefault(row.stable, now)
            problem = _problem(row, version)
            if problem is not None and (now - started >= timeout or _is_final(row, version, now - started, watched)):
                return row, problem
            if not _is_idle(row, version):
                active_at = now
            if now - started >= timeout or now - active_at >= idle_timeout:
                return row, _timeout_problem(row, version, idle_timeout)
        sleep(POLL_INTERVAL)


def _final_error(error: MeshdError, *, has_answered: bool) -> MeshdError:
    if has_answered and isinstance(error, StartError):
        return UnknownResult([Unknown(str(error), "repeat this command when the control plane is back")])
    return error


def _timeout_problem(row: RolloutRow, version: str | None, seconds: float) -> str | Unknown:
    """A version that runs can still get either verdict."""
    problem = f"the release did not finish within {seconds:g} s: {_progress_text(row, version)}"
    if _is_absent(row, version) or version in row.unready:
        return problem
    return Unknown(problem, "repeat this command to wait longer")


def _version_to_follow(row: RolloutRow, unready: tuple[str, ...], *, is_due: bool) -> str | None:
    """Return the version that ``--wait`` means without ``--version``; None while a release may still begin."""
    from meshd.protocol.messages.rollouts import HELD, PROGRESSING

    if row.phase in (HELD, PROGRESSING):
        return row.canary
    if row.pending or not is_due:
        return None
    if unready:
        return unready[-1]
    return row.stable if row.canary is None else row.canary


def _is_final(row: RolloutRow, version: str | None, waited: float, watched: float) -> bool:
    """Whether the result for a version counts. ``watched``: the seconds for which the command has seen the stable one."""
    from meshd.protocol.messages.rollouts import BY_OPERATOR, NO_REQUESTS, PROMOTED, UNJUDGED

    if version == row.stable:
        has_known_calls = row.phase in (PROMOTED, UNJUDGED) and row.cause not in (BY_OPERATOR, NO_REQUESTS)
        return has_known_calls or watched >= WATCH_TIME
    # A return may have been deployed a moment ago.
    may_return = any(inactive.version == version and not inactive.failed for inactive in row.inactive)
    return not may_return or waited >= START_TIMEOUT


def _is_idle(row: RolloutRow, version: str | None) -> bool:
    """Whether a version has not started, cannot be judged, or has replaced the stable one and has too few requests."""
    from meshd.protocol.messages.rollouts import PROGRESSING, UNJUDGED

    if row.blind and row.phase == PROGRESSING:
        return True
    return _is_absent(row, version) or (row.phase == UNJUDGED and not row.cause)


def _is_absent(row: RolloutRow, version: str | None) -> bool:
    if version is None:
        return bool(row.pending)
    return version not in (row.stable, row.canary, *(each.version for each in row.inactive))


def _progress_text(row: RolloutRow, version: str | None) -> str:
    """Return the state, and whether the version has not started. Its name may be misspelt."""
    from meshd.protocol.messages.rollouts import version_name

    if not _is_absent(row, version):
        return row.message
    if version is None:
        return f"{row.message}; waiting for a new pod of the Deployment {row.pending[0]}"
    return f"{row.message}; waiting for the release of {version_name(version)} to begin"


def _problem(row: RolloutRow, version: str | None) -> str | None:
    """Return why a version was not promoted; "" if it was, and None if this is open."""
    from meshd.protocol.messages.rollouts import ERRORS, NO_REQUESTS, SERVING, UNJUDGED, version_name

    if version is not None and version == row.stable:
        if row.failing and (row.phase, row.cause) != (UNJUDGED, ERRORS):
            return f"{version_name(version)} is the stable version, but {row.failing}"
        if row.phase != UNJUDGED or row.cause in (SERVING, NO_REQUESTS):
            return ""
        return row.message if row.cause == ERRORS else None
    if version == row.canary and row.percent == 100 and row.cause:
        return f"{row.message}; {row.warning}"
    reasons = (each.reason for each in row.inactive if each.version == version)
    return next((f"{version_name(version)} gets no requests: {reason}" for reason in reasons), None)


def _run_with_client(command: Callable[[RolloutClient], T], name: str, namespace: str | None, url: str) -> T:
    """With Docker, the control plane may be that of the Compose project in this directory."""
    if "docker" in FEATURES:
        from meshd.features.rollouts.deploy.client import run_with_client

        return run_with_client(command, name, namespace, url)
    from meshd.features.rollouts.cli.client import connect

    return command(connect(name, namespace or "default", url))
