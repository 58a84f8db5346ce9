"""Which mesh a command means if no flag names one. This module sends no request, so it does not load Trio.

Only this module chooses: ``runtime_directory`` for running processes, ``default_state`` for the state, and
``default_login``. ``docs/operate/run-commands.md`` has the order.
"""

from __future__ import annotations

import functools
import logging
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from meshd.app.hot_restart.protocol import SOCKET_DIRECTORY, connect_running_processes
from meshd.app.paths import DEMO_LINK, RUNTIME, SYSTEMD_MARKER
from meshd.app.project import Place, find_project
from meshd.app.state import state_home
from meshd.cli.clients.logins import Login, find_login
from meshd.control import discovery
from meshd.errors import UNREACHABLE, StartError

API_PORT: Final = 15012

ENABLED_UNIT = Path("/etc/systemd/system/multi-user.target.wants/meshd-control.service")
"""``systemctl enable meshd-control`` creates this link. Its control plane runs as the user ``meshd``."""
NO_SERVICE: Final = (
    "systemd runs no control plane on this machine: run this command on the machine of the control plane. If this is its"
    " machine, start it with `sudo systemctl start meshd-control`"
)
log = logging.getLogger(__name__)


class ControlPlaneNotFound(StartError):
    """This user has no control plane that a request could go to. The message has the form ``problem: hint``."""


def belongs_to_systemd() -> bool:
    """Whether systemd runs the control plane of this machine, and this command does not run as its user."""
    return not os.environ.get("MESHD_RUNTIME_DIR") and ENABLED_UNIT.is_symlink()


def runs_as_service_user() -> bool:
    """Whether this command uses the mesh of the systemd units, for example after `sudo`."""
    return os.environ.get("MESHD_RUNTIME_DIR") == str(RUNTIME) and SYSTEMD_MARKER.is_dir()


def needs_sudo() -> bool:
    """Whether systemd runs meshd on this machine, and this command does not run as its user."""
    return not os.environ.get("MESHD_RUNTIME_DIR") and SYSTEMD_MARKER.is_dir() and RUNTIME.is_dir()


def runtime_directory(environ: Mapping[str, str], *, announce: bool = False) -> Path:
    """The runtime directory of the default mesh.

    The meshes of `meshd up` and the demo have their own directories, so that no proxy joins them by accident. The first
    is used inside of its project, also if it does not run, and the second when nothing else of this user runs.

    Args:
        environ: The environment variables, which can name the directory.
        announce: Print a message when the user may expect another mesh.
    """
    default = discovery.runtime_directory(environ)
    if (place := find_project(environ)) is not None:
        if announce and place.runtime != default and discovery.find(place.runtime) and discovery.find(default):
            _announce("using the `meshd up` mesh of this directory, and not your other control plane")
        return place.runtime
    demo = default / DEMO_LINK
    if not demo.is_symlink() or discovery.find(default) is not None or count_processes(default / SOCKET_DIRECTORY):
        return default
    if discovery.find(demo) is None:
        return default
    if announce:
        _announce("using the `meshd demo` mesh, because you run no other on this machine")
    return demo.resolve()


@functools.cache
def _announce(message: str) -> None:
    """Print the message once, also if a command sends several requests."""
    log.warning("meshd: %s", message)


def hot_restart_directory(environ: Mapping[str, str], *, announce: bool = False) -> Path:
    """The directory of the sockets for successors. ``announce`` as for ``runtime_directory``."""
    return runtime_directory(environ, announce=announce) / SOCKET_DIRECTORY


def count_processes(directory: Path) -> int:
    """The number of running processes with a socket for successors in this directory."""
    sockets = connect_running_processes(directory)
    for sock in sockets:
        sock.close()
    return len(sockets)


def find_local_control_plane(*, announce: bool = False) -> discovery.LocalDescriptor | None:
    """The control plane of this user on this machine. ``announce`` as for ``runtime_directory``."""
    return discovery.find(runtime_directory(os.environ, announce=announce))


def default_login() -> Login | None:
    """The last login. In a project, only a flag selects a login."""
    return find_login() if find_project(os.environ) is None else None


def has_own_control_plane() -> bool:
    """Whether this user runs a control plane, or has logged in to one."""
    return find_local_control_plane() is not None or find_login() is not None


def has_default_control_plane() -> bool:
    """Whether a command without ``--control`` means a control plane. That of a project may not run."""
    return find_project(os.environ) is not None or has_own_control_plane()


def default_state(*, is_named: bool = False) -> Path:
    """The state directory of the project's control plane, else of this user's running one, else the default one.

    Args:
        is_named: Whether other flags name the mesh. The project does not count then.

    Raises:
        ControlPlaneNotFound: the project's control plane does not run. Its state ends with it.
    """
    place = None if is_named else find_project(os.environ)
    running = discovery.find_running(os.environ) if place is None else discovery.find(place.runtime)
    if running is not None and running.state:
        return Path(running.state)
    if place is not None:
        raise ControlPlaneNotFound(place.problem("name another mesh with --state DIR"), exit_code=UNREACHABLE)
    return state_home(os.environ) / "control"


def project_error(place: Place) -> ControlPlaneNotFound:
    """The error for a project without a running mesh. It has the flag for the mesh that is used elsewhere."""
    alternative = "name another mesh with --control HOST"
    if (own := discovery.find_running(os.environ)) is not None:
        alternative = f"add {control_flag(own.url)} for your other control plane"
    elif (demo := discovery.find(discovery.runtime_directory(os.environ) / DEMO_LINK)) is not None:
        alternative = f"add {control_flag(demo.url)} for the demo"
    elif (login := find_login()) is not None:
        alternative = f"add {control_flag(login.url)} for the mesh of your last login"
    elif belongs_to_systemd():
        alternative = "use `sudo` with --control 127.0.0.1 for the control plane of this machine"
    return ControlPlaneNotFound(place.problem(alternative), exit_code=UNREACHABLE)


def control_flag(url: str) -> str:
    """The shortest flag that names a control plane."""
    return "--control " + url.removeprefix("https://").removesuffix(f":{API_PORT}")
