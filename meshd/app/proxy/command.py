"""The environment and the processes of the application that ``meshd run`` starts.

In a terminal, the application stays in the process group of ``meshd run``, so that input, Ctrl-C and Ctrl-Z reach it as
they would without meshd. Elsewhere it gets a session of its own, whose group also keeps the processes that lose their
parent.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence

import attrs

from meshd.app.process.tree import ProcessTree
from meshd.children import die_with_parent, kill_group_on_close
from meshd.errors import StartError
from meshd.net import open_files
from meshd.net.address import Address

NOT_EXECUTABLE, NOT_FOUND = 126, 127
"""The exit codes of shells for these cases."""
SETTINGS_PREFIX = "MESHD_"
"""The prefix of the sidecar's own variables.

The application does not get them, because they may contain join tokens.
"""
LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")


@attrs.frozen
class RunningCommand:
    """The child process, and all that it starts."""

    child: subprocess.Popen[bytes]
    tree: ProcessTree
    has_own_session: bool
    command: Sequence[str] = ()
    environ: Mapping[str, str] = attrs.field(factory=dict, repr=False)

    def interrupt(self) -> None:
        """Do what Ctrl-C does in a terminal. It needs its own session."""
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.child.pid, signal.SIGINT)


def environment(inherited: Mapping[str, str], outbound: Address, variables: Mapping[str, str]) -> dict[str, str]:
    """The application's environment.

    With its proxy variables, most HTTP clients reach the services of the mesh by name.
    """
    app_environ = {name: value for name, value in inherited.items() if not name.startswith(SETTINGS_PREFIX)}
    app_environ |= variables
    if has_own_proxy(app_environ):
        return app_environ
    url = f"http://{outbound}"
    return app_environ | {"http_proxy": url, "HTTP_PROXY": url} | no_proxy_variables(app_environ)


def has_own_proxy(environ: Mapping[str, str]) -> bool:
    """Whether the user has chosen an HTTP proxy, which the sidecar does not replace."""
    return "http_proxy" in environ or "HTTP_PROXY" in environ


def no_proxy_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """The variables with the hosts that bypass the proxy: the user's, and this machine."""
    no_proxy = environ.get("no_proxy", environ.get("NO_PROXY", ""))
    bypassed = ",".join(dict.fromkeys(filter(None, (*no_proxy.split(","), *LOCAL_HOSTS))))
    return {"no_proxy": bypassed, "NO_PROXY": bypassed}


def check_program(program: str) -> None:
    """Refuse a program that does not exist, before anything is started for it. Raises StartError."""
    if shutil.which(program) is None:
        hint = "; remove the quotes around the command, or use a shell: sh -c '...'" if " " in program else ""
        raise StartError(f"{program}: command not found{hint}", exit_code=NOT_FOUND)


@contextlib.contextmanager
def start_command(
    command: Sequence[str], environ: Mapping[str, str], stdin: int | None, stdout: int | None
) -> Iterator[RunningCommand]:
    """Start a command. After the block, its remaining processes are killed.

    Raises:
        StartError: it cannot be run.
    """
    has_own_session = not _has_terminal()
    end_with_parent = die_with_parent(signal.SIGTERM)

    def prepare() -> None:
        end_with_parent()
        open_files.restore_limit()

    with contextlib.ExitStack() as stack:
        reader, writer = os.pipe()
        stack.callback(os.close, reader)
        stack.callback(os.close, writer)
        try:
            # trio's function does not work here: see ``die_with_parent``.
            child = subprocess.Popen(  # noqa: S603 - the user's own command line
                command,
                env=environ,
                stdin=stdin,
                stdout=stdout,
                start_new_session=has_own_session,
                pass_fds=(reader,) if has_own_session else (),
                preexec_fn=prepare,  # noqa: PLW1509 - only system calls
            )
        except OSError as error:
            raise StartError(f"{command[0]} cannot be run: {error.strerror}", exit_code=NOT_EXECUTABLE) from error
        stack.callback(child.wait)
        stack.callback(child.kill)
        tree = ProcessTree([child.pid])
        stack.callback(tree.send_signal, signal.SIGKILL)
        if has_own_session:
            kill_group_on_close(reader, child.pid, signal.SIGTERM)
        yield RunningCommand(child, tree, has_own_session, command, environ)


def _has_terminal() -> bool:
    """Whether this process has a controlling terminal."""
    try:
        os.close(os.open(os.ctermid(), os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def mesh_variable(service: str, suffix: str) -> str:
    """A variable about a service. Without the prefix, a service ``redis`` would replace ``REDIS_URL``."""
    return f"MESH_{service.upper().replace('-', '_')}_{suffix}"


def port_variables(urls: Mapping[str, str]) -> dict[str, str]:
    """``MESH_<NAME>_PORT`` for each ``MESH_<NAME>_URL``. The URL of a database has another scheme."""
    return {f"{name.removesuffix('URL')}PORT": url.rpartition(":")[2] for name, url in urls.items()}
