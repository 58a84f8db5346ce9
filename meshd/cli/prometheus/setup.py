"""Finds out how Prometheus can use the control plane, writes its files, and reloads it."""

from __future__ import annotations

import grp
import os
import shutil
import subprocess
from contextlib import nullcontext, suppress
from importlib import resources
from itertools import count
from pathlib import Path
from typing import Final

import attrs

from meshd.app.paths import SYSTEMD_MARKER
from meshd.app.project import find_project
from meshd.cli.clients.control import CONTROL_LIMITS, request_error
from meshd.cli.clients.meshes import find_local_control_plane, needs_sudo
from meshd.cli.clients.runner import open_client, run_async
from meshd.cli.operator.credentials import add_operator, has_credential
from meshd.cli.output import print_message
from meshd.cli.prometheus.config import CREDENTIAL_FILE, RULES_FILE, add_mesh
from meshd.cli.replaced import keep_replaced
from meshd.cli.sudo import acting_as, find_systemd_user
from meshd.control import discovery
from meshd.control.api.operator.credentials import MAX_TTL
from meshd.disk import bounded, files
from meshd.errors import UNREACHABLE, ConfigError, MeshdError, StartError
from meshd.net.address import Address, is_wildcard_host
from meshd.net.clients.service import Service, ServiceError

CONFIG_FILE: Final = "prometheus.yml"
NAME: Final = "prometheus"
"""The name of the operator, and of the group and the unit in the packages of Prometheus."""
NEEDS_CREDENTIAL: Final = frozenset({401, 403, 421})


@attrs.frozen
class Access:
    """A console that has listed its targets for this credential; "" if it needs none."""

    console: Address
    credential: str = attrs.field(repr=False)
    targets: int


@attrs.frozen
class _Group:
    targets: tuple[str, ...]


def find_access(console: Address | None, credential_file: Path | None, directory: Path) -> Access:
    """Test the service discovery. Create a credential only if the one in ``directory`` is missing or invalid.

    Raises:
        StartError: Prometheus could not use it, or the directory is not writable.
    """
    # A credential that cannot be saved would leave an unused operator.
    existing = next(each for each in (directory.absolute(), *directory.absolute().parents) if each.exists())
    if not os.access(existing, os.W_OK):
        raise StartError(f"{existing} is not writable: run this command with `sudo`, or give another directory")
    user = find_systemd_user(os.environ, names_mesh=console is not None) if os.geteuid() == 0 else None
    if user is not None:
        os.environ.update(user.environment())
    with acting_as(user) if user else nullcontext():
        local = find_local_control_plane(announce=console is None)
    console = _reachable(console or _console_of(local))
    file = credential_file or directory / CREDENTIAL_FILE
    access = _try_access(console, _read(file).strip()) if credential_file or file.exists() else None
    if access is None and credential_file is None:
        credential = ""
        # The console may trust this command without a credential, but Prometheus has its own user.
        if local is not None and _has_console(local, console):
            with acting_as(user) if user else nullcontext():
                credential = _add_viewer(Path(local.state))
        access = _try_access(console, credential)
    if access is None:
        raise StartError(
            f"the console at {console} needs a valid credential: run `meshd operator add {NAME} --ttl 3650d > FILE` on"
            " the control plane's machine, and give --credential-file FILE here. A second Prometheus needs another name",
            exit_code=UNREACHABLE,
        )
    return access


def _add_viewer(state: Path) -> str:
    """Return a new credential. Another Prometheus may still use an existing one, so each gets its own name."""
    name, number = NAME, 1
    while has_credential(state, name):
        number += 1
        name = f"{NAME}-{number}"
    # Nothing would alert about an expired credential: Prometheus keeps its last targets.
    credential: str = add_operator(state, name, "viewer", MAX_TTL)["credential"]
    print_message(f"created the viewer {name}; `meshd operator remove {name}` revokes its credential")
    return credential


def _console_of(local: discovery.LocalDescriptor | None) -> Address:
    if local is None and (place := find_project(os.environ)) is not None:
        raise StartError(place.problem("name another mesh with --console HOST:15014"), exit_code=UNREACHABLE)
    if local is None:
        hint = "run this command with `sudo`" if needs_sudo() else "start it"
        raise StartError(
            f"you have no running control plane on this machine: {hint}, or name another one with --console HOST:15014",
            exit_code=UNREACHABLE,
        )
    if not local.console:
        raise StartError("the control plane has no console, which Prometheus needs: start it without --console off")
    return Address.parse(local.console)


def _has_console(local: discovery.LocalDescriptor, console: Address) -> bool:
    """Whether the console is that of this machine's control plane. No other server may get its credential."""
    return bool(local.console and local.state) and console == _reachable(Address.parse(local.console))


def _reachable(console: Address) -> Address:
    return Address("127.0.0.1", console.port) if is_wildcard_host(console.host) else console


def _try_access(console: Address, credential: str) -> Access | None:
    headers = (("authorization", f"Bearer {credential}"),) if credential else ()
    name = f"the control plane's console at {console}"
    service = Service(name, f"http://{console}/debug/", headers=headers, limits=CONTROL_LIMITS)

    async def fetch() -> tuple[_Group, ...]:
        async with open_client(service) as client:
            return await client.fetch_json(tuple[_Group, ...], "prometheus")

    try:
        return Access(console, credential, len(run_async(fetch)))
    except MeshdError as error:
        if isinstance(error, ServiceError) and error.status in NEEDS_CREDENTIAL:
            return None
        raise request_error(service, "", error) from error


def _read(path: Path) -> str:
    try:
        return bounded.read_file(path).decode().replace("\r\n", "\n")
    except (OSError, ValueError) as error:
        raise StartError(f"{path} cannot be read: {getattr(error, 'strerror', error)}") from error


def write_files(directory: Path, access: Access) -> Path | None:
    """Write the credential, the rules and the configuration. Return the backup of the latter, if there is a new one.

    Raises:
        ConfigError: the existing configuration is invalid.
        StartError: a file cannot be written.
    """
    file, backup = directory / CONFIG_FILE, None
    try:
        directory.mkdir(parents=True, exist_ok=True)
        if access.credential:
            _write_credential(directory / CREDENTIAL_FILE, access.credential)
        before = _read(file) if file.exists() else ""
        try:
            after = add_mesh(before, access.console, has_credential=bool(access.credential))
        except ConfigError as error:
            raise ConfigError(str(error), origin=str(file)) from error
        rules = resources.files(__package__).joinpath("alerts.yaml").read_text("utf-8")
        keep_replaced(directory, {RULES_FILE: rules.encode()})
        _write_public(directory / RULES_FILE, rules)
        if before and after != before:
            backup = next(path for at in count(1) if not (path := directory / f"{CONFIG_FILE}.{at}.bak").exists())
            # The file may contain passwords.
            backup.touch(0o600)
            shutil.copyfile(file, backup)
        if after != before:
            _write_public(file, after)
    except OSError as error:
        raise StartError(f"{error.filename or directory} cannot be written: {error.strerror}") from error
    return backup


def _write_public(path: Path, text: str) -> None:
    """An existing file keeps its owner and mode. Prometheus can read a new one, whatever the umask is."""
    is_new = not path.exists()
    path.write_text(text, encoding="utf-8")
    if is_new:
        path.chmod(0o644)


def _write_credential(path: Path, credential: str) -> None:
    if path.exists() and _read(path).strip() == credential:
        # The user may have given the file to the account of Prometheus.
        return
    keep_replaced(path.parent, {path.name: credential.encode()})
    files.write(path, credential.encode())
    if os.geteuid() == 0:
        with suppress(KeyError):
            os.chown(path, -1, grp.getgrnam(NAME).gr_gid)
            path.chmod(0o640)


def reload_unit() -> bool:
    """Let the systemd unit of Prometheus read its files. Return False if there is no such unit, or it has failed."""
    if os.geteuid() != 0 or not SYSTEMD_MARKER.is_dir():
        return False
    command = ["systemctl", "reload-or-restart", f"{NAME}.service"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0  # noqa: S603
