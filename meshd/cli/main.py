"""The command ``meshd``: it runs a subcommand and turns its result into an exit code.

docs/reference/cli.md lists the exit codes. Every error that a user can cause is one clear line on stderr; a traceback is
a bug of meshd.
"""

from __future__ import annotations

# The objects that a start creates stay in use, so garbage collection during the start only costs time. A long-running
# process (app/process/runtime.py) freezes these objects and turns the collector on again.
import gc

gc.disable()

# Recipes for logrotate send SIGUSR1, which would end a process that does not handle it yet. Long-running processes
# handle all signals later (app/process/signals.py).
import signal

signal.signal(signal.SIGUSR1, lambda _number, _frame: None)

import atexit
import errno
import os
import sys
from pathlib import Path
from typing import NoReturn

from meshd import streams
from meshd.app.process import journal
from meshd.errors import ConfigError, MeshdError, StartError, describe_os_error
from meshd.internals.bytecode import BYTECODE
from meshd.internals.compiled import use_source_files

INTERRUPTED = 130
TERMINATED = 143
ENDLESS_COMMANDS = frozenset({"tap", "top", "logs"})
"""Their only work is their output, so they end with their terminal."""
GLOBAL_FLAGS = frozenset({"--version", "--help", "-h"})
"""The flags of ``meshd`` itself."""
WRITE_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO})
"""Error numbers of a disk that does not accept data."""
FILE_ERRNOS = frozenset(
    {errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.ENOTDIR, errno.EISDIR}
)
"""Errors of files that are not bugs of meshd: the user can correct them."""


def main() -> NoReturn:
    """Run the command line and exit with the right code."""
    streams.prepare_output()
    remove_service_links()
    try:
        run_or_report_bug()
    except SystemExit as error:
        sys.exit(deliver_output(error.code))


def deliver_output(code: int | str | None) -> int | str | None:
    """Wait for the readers of the output, and return the exit code. The code of a failed command stays."""
    if code in {INTERRUPTED, TERMINATED}:
        streams.limit_exit_wait()
    try:
        if error := streams.finish_output():
            journal.report(f"meshd: the output cannot be written: {describe_os_error(error)}", journal.ERROR)
            streams.finish_output()
            return code or 1
    except KeyboardInterrupt:
        return code or INTERRUPTED
    return code


def run_or_report_bug() -> NoReturn:
    """Run the command and exit."""
    try:
        run_command()
    except (Exception, BaseExceptionGroup) as error:  # noqa: BLE001 - the report has the traceback
        from meshd.app.process.crash import exit_with_report
        from meshd.cli.commit import find_commit

        # Later arguments may be secrets.
        name = [word for word in sys.argv[1:2] if not word.startswith("-")]
        exit_with_report(" ".join(["the command", *name]), error, find_commit(Path(__file__).parents[2]))


def run_command() -> NoReturn:
    """Run the command and exit. Only a bug raises another exception."""
    # No library is imported before this line, so that a failed import gets a report, too.
    from meshd.cli.commands import COMMANDS, OPERATOR_COMMANDS, build_application

    try:
        try:
            sys.argv[1:] = normalize_arguments(sys.argv[1:])
            command = sys.argv[1] if sys.argv[1:] and sys.argv[1] in COMMANDS else ""
            if command and command != "version":
                prepare_imports(command)
            if os.geteuid() == 0 and command in OPERATOR_COMMANDS:
                switch_to_service_user()
            if command not in ENDLESS_COMMANDS:
                outlive_terminal()
            build_application([command] if command else ())(prog_name="meshd")
        finally:
            BYTECODE.keep()
            # The output comes before the message of an error.
            sys.stdout.flush()
    except (MeshdError, KeyboardInterrupt, OSError, BaseExceptionGroup) as error:
        exit_for_exception(error)
    except SystemExit as error:
        if isinstance(error.__context__, BrokenPipeError):
            # Typer hides this error. It is about a connection, because the standard streams raise none.
            raise error.__context__ from None
        raise
    sys.exit(0)


def prepare_imports(command: str) -> None:
    """Make the imports of a command faster."""
    from meshd.cli.commands import COMPILED_COMMANDS, SERVER_COMMANDS

    is_server = command in SERVER_COMMANDS
    if command not in COMPILED_COMMANDS:
        use_source_files()
    BYTECODE.recall(collects=is_server)
    if not is_server:
        from meshd.internals.classes import defer_classes

        defer_classes()
        # Python would collect the garbage of all modules before it exits, which takes a tenth of the command.
        atexit.register(gc.freeze)


def outlive_terminal() -> None:
    """Let the command finish its work if its terminal is closed. SIGHUP for another reason still ends it."""
    terminals = [descriptor for descriptor in (0, 1, 2) if os.isatty(descriptor)]

    def end_unless_hung_up(number: int, _frame: object) -> None:
        if not any(map(streams.has_hung_up, terminals)):
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    if terminals and signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
        signal.signal(signal.SIGHUP, end_unless_hung_up)


def remove_service_links() -> None:
    """Remove the environment variables that Kubernetes sets for each Service.

    Those of a Service ``meshd-gateway`` have the same names as the variables of our flag ``--port``.
    """
    for name in [name for name in os.environ if name.startswith("MESHD_") and name.endswith("_PORT")]:
        if "://" in os.environ[name]:
            del os.environ[name]


def switch_to_service_user() -> None:
    """Run the command of root as the user of the systemd units (``cli/sudo.py``)."""
    from meshd.cli.sudo import find_service_user, switch_user

    if (user := find_service_user(sys.argv[1:], os.environ)) is not None:
        switch_user(user)


def normalize_arguments(words: list[str]) -> list[str]:
    """Move the command to the front, with its full name. Flags before it, as kubectl accepts them, move to the end.

    ``help COMMAND`` is the same as ``COMMAND --help``.
    """
    from meshd.cli.commands import ALIASES, COMMANDS

    first = words[0] if words else ""
    if first == "help":
        words = [*words[1:], "--help"]
    if first.startswith("-") and first not in GLOBAL_FLAGS and "--" not in words:
        names = {*COMMANDS, *ALIASES, "kube-inject", "experimental", "x"}
        # A namespace may have the name of a command.
        indexes = (i for i, word in enumerate(words) if word in names and words[i - 1] not in {"-n", "--namespace"})
        index = next(indexes, 0)
        words = words[index:] + words[:index]
    if words and words[0] not in {*COMMANDS, *ALIASES, *GLOBAL_FLAGS}:
        from meshd.cli.istioctl import translate

        words = translate(words, COMMANDS, has_cluster=_has_cluster())
    return [ALIASES.get(word, word) for word in words[:1]] + words[1:]


def _has_cluster() -> bool:
    """Whether kubectl would find a cluster."""
    has_variable = os.environ.get("KUBECONFIG") or os.environ.get("KUBERNETES_SERVICE_HOST")
    return bool(has_variable) or os.path.exists(os.path.expanduser("~/.kube/config"))  # noqa: PTH110, PTH111 - they raise nothing


def exit_for_exception(error: BaseException) -> NoReturn:
    """Exit with the code for the exception that ended a command.

    Raises:
        BaseException: The same exception, if it is a bug.
    """
    cause = single_cause(error)
    if isinstance(cause, MeshdError):
        fail(cause)
    if isinstance(cause, KeyboardInterrupt):
        sys.exit(INTERRUPTED)
    if isinstance(cause, OSError) and cause.errno in FILE_ERRNOS and isinstance(cause.filename, str):
        fail(StartError(file_problem(cause.filename, cause)))
    if isinstance(cause, OSError) and cause.errno in WRITE_ERRNOS and cause.filename is None:
        fail(MeshdError(f"a file cannot be written: {describe_os_error(cause)}"))
    raise error


def file_problem(path: str, error: OSError) -> str:
    """What is wrong with a file, and how to correct it."""
    if isinstance(error, PermissionError):
        from meshd.disk.files import permission_problem

        return f"{path}: {permission_problem(Path(path))}"
    hint = "; free some space" if error.errno in {errno.ENOSPC, errno.EDQUOT} else ""
    return f"{path}: {describe_os_error(error)}{hint}"


def single_cause(error: BaseException) -> BaseException:
    """The single cause inside nested exception groups, if there is only one. Commands also print inside of tasks."""
    if not isinstance(error, BaseExceptionGroup):
        return error
    causes = [single_cause(each) for each in error.exceptions]
    return causes[0] if all(type(each) is type(causes[0]) for each in causes) else error


def fail(error: MeshdError) -> NoReturn:
    """Print one line that says what is wrong, and exit."""
    # Only a command that fails needs this module.
    from meshd.masking import mask_error

    journal.report(f"meshd: {mask_error(str(error), sys.argv)}", journal.ERROR)
    sys.exit(error.exit_code if isinstance(error, (StartError, ConfigError)) else 1)
