"""``sudo meshd COMMAND`` on a machine whose systemd units run meshd: the command uses the mesh of these services.

systemd runs the control plane and the proxies as the user ``meshd``. They share the runtime directory ``/run/meshd`` and
the state directory ``/var/lib/meshd``, and ignore files of other users. So the command also runs as this user. It keeps
one right of root: to open all files, because an operator's own files are often private (``meshd apply -f FILE``).

Source: capabilities(7), "Effect of user ID changes on capabilities" and "The securebits flags"; access(2).
"""

from __future__ import annotations

import os
import pwd
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import attrs

from meshd.app.paths import RUNTIME, SYSTEMD_MARKER
from meshd.app.project import find_project
from meshd.cli.classes import variable_name
from meshd.cli.commands import OPERATOR_COMMANDS
from meshd.errors import StartError

USER: Final = "meshd"
"""The user in ``examples/systemd/meshd.sysusers``, with its home directory."""
HOME: Final = Path("/var/lib/meshd")

_VERSION_3: Final = 0x20080522
_DAC_OVERRIDE: Final = 1
_DAC_READ_SEARCH: Final = 2
_SET_SECURE_BITS: Final = 28
_NO_SETUID_FIXUP: Final = 1 << 2
_AMBIENT: Final = 47
_AMBIENT_RAISE: Final = 2


@attrs.frozen
class ServiceUser:
    """The user of the services, and their directories."""

    name: str
    uid: int
    gid: int
    home: Path = HOME
    runtime: Path = RUNTIME

    def environment(self) -> dict[str, str]:
        """The variables that the systemd units set, and those of a login."""
        return {
            "HOME": str(self.home),
            "LOGNAME": self.name,
            "USER": self.name,
            "XDG_STATE_HOME": str(self.home.parent),
            "MESHD_RUNTIME_DIR": str(self.runtime),
        }


def find_service_user(
    words: Sequence[str], environ: Mapping[str, str], *, booted: Path = SYSTEMD_MARKER
) -> ServiceUser | None:
    """The user as which root's command should run; None: as root.

    Args:
        words: The command and its arguments.
        environ: The environment variables. Each one that names a directory of meshd chooses another mesh.
        booted: The directory that exists if systemd runs this machine.
    """
    flags = {word.partition("=")[0] for word in words}
    if not words or words[0] not in OPERATOR_COMMANDS or {"--state", "--help", "-h"} & flags:
        return None
    if words[0] == "rollout":
        # Docker needs the settings and credentials of root, so ``features/rollouts/deploy`` changes the user later.
        return None
    if words[0] == "join" and any(
        f"--{name}" in flags or environ.get(f"MESHD_JOIN_{name.upper()}") for name in ("upstream", "start")
    ):
        # The command needs root for systemctl, and changes the user itself.
        return None
    variables = (variable_name(f"MESHD_{'_'.join(words[:length])}", "control") for length in (1, 2))
    names_mesh = words[0] in {"join", "state"} or "--control" in flags or any(map(environ.get, variables))
    return find_systemd_user(environ, booted=booted, names_mesh=names_mesh)


def find_systemd_user(
    environ: Mapping[str, str], *, booted: Path = SYSTEMD_MARKER, names_mesh: bool = False
) -> ServiceUser | None:
    """The user of the systemd units; None if there is none, or if root means another mesh.

    In a project of ``meshd up`` root means that mesh, unless the command ``names_mesh``.
    """
    if environ.get("MESHD_RUNTIME_DIR") or environ.get("XDG_STATE_HOME") or not booted.is_dir():
        return None
    if not names_mesh and find_project(environ) is not None:
        return None
    try:
        entry = pwd.getpwnam(USER)
    except KeyError:
        return None
    if entry.pw_dir != str(HOME) or _has_own_mesh(environ):
        return None
    return ServiceUser(entry.pw_name, entry.pw_uid, entry.pw_gid)


def _has_own_mesh(environ: Mapping[str, str]) -> bool:
    """Whether root has a mesh of its own: a running one, a login, or the identity of ``meshd join``."""
    from meshd.app.state import JOINED_DIRECTORY, state_home
    from meshd.cli.clients.meshes import has_own_control_plane

    # Without HOME, as in cloud-init and in timers of systemd, this is the directory of the units.
    user_state = state_home(environ)
    return has_own_control_plane() or (user_state != HOME and (user_state / JOINED_DIRECTORY).is_dir())


def create_home(user: ServiceUser) -> None:
    """Create the directory that systemd creates at the first start of a unit."""
    if not user.home.exists():
        user.home.mkdir(mode=0o700)
        os.chown(user.home, user.uid, user.gid)


@contextmanager
def acting_as(user: ServiceUser) -> Iterator[None]:
    """Write files as this user during a block, in a command that also needs root.

    The block can still read all files, because the single file unpacks its modules in the home directory of root.
    """
    group, groups = os.getegid(), os.getgroups()
    os.initgroups(user.name, user.gid)
    os.setegid(user.gid)
    os.seteuid(user.uid)
    try:
        _raise_read_right()
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)


def _raise_read_right() -> None:
    import ctypes

    libc = ctypes.CDLL(None)
    header, sets = (ctypes.c_uint32 * 2)(_VERSION_3, 0), (ctypes.c_uint32 * 6)()
    if libc.capget(header, sets) == 0:
        # Only a permitted right can become effective.
        sets[0] = sets[1] & 1 << _DAC_READ_SEARCH
        libc.capset(header, sets)


def switch_to_systemd_user(*, names_mesh: bool = False) -> None:
    """Run as the user of the systemd units from now on, if this is root and it means their mesh."""
    if os.geteuid() == 0 and (user := find_systemd_user(os.environ, names_mesh=names_mesh)) is not None:
        switch_user(user)


def switch_user(user: ServiceUser) -> None:
    """Run as this user from now on, with the right to open all files. Programs that this process starts have it, too.

    Raises:
        StartError: the kernel does not allow it.
    """
    import ctypes

    libc = ctypes.CDLL(None, use_errno=True)
    capability = 1 << _DAC_OVERRIDE
    header = (ctypes.c_uint32 * 2)(_VERSION_3, 0)
    # Effective, permitted and inheritable, for the capabilities 0 to 31 and for the others.
    sets = (ctypes.c_uint32 * 6)(capability, capability, capability, 0, 0, 0)
    try:
        # The private state of the services must stay private.
        os.umask(0o077)
        os.initgroups(user.name, user.gid)
        os.setgid(user.gid)
        # Without this, access(2) would ignore the right, and typer asks it whether a file is readable.
        succeeded = libc.prctl(_SET_SECURE_BITS, _NO_SETUID_FIXUP, 0, 0, 0) == 0
        os.setuid(user.uid)
        succeeded = succeeded and libc.capset(header, sets) == 0
        succeeded = succeeded and libc.prctl(_AMBIENT, _AMBIENT_RAISE, _DAC_OVERRIDE, 0, 0) == 0
    except OSError as error:
        raise StartError(f"this command cannot run as the user {user.name}: {error.strerror}") from error
    if not succeeded:
        reason = os.strerror(ctypes.get_errno())
        raise StartError(f"this command cannot keep the right to open files as the user {user.name}: {reason}")
    os.environ.update(user.environment())
