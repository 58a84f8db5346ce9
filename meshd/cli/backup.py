"""``meshd backup`` and ``meshd restore``."""

from __future__ import annotations

import os
import sys
import time
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Annotated, NamedTuple

import attrs
import typer

from meshd.app.control.backup.archive import (
    GZIP_START,
    MAX_BACKUP_SIZE,
    Backup,
    check_ca,
    lost_root,
    pack,
    root_ids,
    unpack,
)
from meshd.app.control.backup.create import Installation, create_complete_backup, find_greater_part
from meshd.app.control.backup.location import Location, read_location
from meshd.app.control.backup.restore import CONFIGURATION, REPLACEABLE_PARTS, Restore, RestoreOptions
from meshd.app.control.backup.settings import read_settings, store_variables
from meshd.app.control.kubernetes.store import is_kubernetes
from meshd.app.control.replication import run_command
from meshd.app.control.store_url import is_etcd
from meshd.cli.clients.meshes import ENABLED_UNIT, belongs_to_systemd, default_state
from meshd.cli.clock import format_time, wall_clock
from meshd.cli.options.shared import expand_flag_groups
from meshd.cli.options.state import StateOption
from meshd.cli.output import print_message
from meshd.cli.state import SECRET, KeyOption
from meshd.cli.sudo import acting_as, create_home, find_systemd_user
from meshd.config.documents.input import STDIN
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.state.names import SIGNING_ROOT
from meshd.control.store.layout import Layout
from meshd.disk import bounded, files
from meshd.errors import UNUSABLE, ConfigError, StartError
from meshd.streams import require_delivery
from meshd.text import first_names, format_count

CHART_SECRET = ServiceAddress("meshd-system", "meshd-state")


class LocationFlags(NamedTuple):
    """The same flags as for the control plane."""

    store: Annotated[
        Path | None,
        typer.Option(
            "--store",
            metavar="DIR|URL",
            readable=False,
            help="The control plane's store: a directory, etcd://HOST:PORT[/PREFIX] or kubernetes://[/KUBECONFIG]. For"
            " a cluster, the default of --state-secret is meshd-system/meshd-state.",
            show_default="the store of this machine's control plane",
        ),
    ] = None
    state: StateOption = None
    state_key: KeyOption = None
    state_secret: Annotated[ServiceAddress | None, SECRET] = None

    def location(self) -> Location | None:
        """The location of these flags; None without ``--store``."""
        if self.state_key is not None and not (self.store and is_etcd(self.store)):
            raise typer.BadParameter("this needs --store etcd://", param_hint="--state-key")
        if self.store is not None and is_kubernetes(self.store):
            return Location(self.store, self.state_secret or (CHART_SECRET if self.state is None else None))
        if self.state_secret is not None:
            raise typer.BadParameter("this needs --store kubernetes://", param_hint="--state-secret")
        return None if self.store is None else Location(self.store, self.state_key)

    def find_installation(self) -> Installation:
        """The locations in the flags, completed with those of this user's control plane or of the systemd units."""
        location = self.location()
        has_explicit_state = self.state is not None or (self.store is not None and is_kubernetes(self.store))
        # With shared state, the flags name the mesh completely.
        is_named = location is not None and location.key is not None
        may_switch = os.geteuid() == 0 and not has_explicit_state
        user = find_systemd_user(os.environ, names_mesh=is_named) if may_switch else None
        if user is not None:
            os.environ.update(user.environment())
            create_home(user)
        with acting_as(user) if user else nullcontext():
            state = self.state or default_state(is_named=is_named)
            if location is None:
                location = read_location(state)
            elif location.is_directory:
                # --store is the way out of a damaged note.
                with suppress(ConfigError, OSError):
                    location = location.with_applied_of(read_location(state))
        if user is not None:
            return Installation(state, location, Path("/"), partial(acting_as, user))
        if location is None and self.state is None and belongs_to_systemd():
            raise StartError("systemd runs the control plane of this machine: run this command with `sudo`")
        return Installation(state, location)


FileArgument = Annotated[str, typer.Argument(metavar="FILE", help="The backup; `-` is standard input or output.")]


@expand_flag_groups
def backup(
    file: FileArgument,
    *,
    place: LocationFlags,
    verify: Annotated[
        bool, typer.Option("--verify", help="Only check that an existing backup is complete and has a usable CA.")
    ] = False,
    abandon_root: Annotated[
        str,
        typer.Option(
            "--abandon-root",
            metavar="ID",
            show_default=False,
            help="Overwrite FILE even if it is the backup of another CA, whose root has this ID.",
        ),
    ] = "",
) -> None:
    """Save the CA, tokens, bans, operators and the configuration in one file. The control plane can keep running.

    With sudo, the file also includes the systemd units' settings. Keep it secret: it contains the CA's private key.
    It has the active resources, and beside them the files with errors. Exit code 1: it was written, but
    lacks something that the mesh needs. It never replaces a more complete backup.

    Example: meshd backup meshd-backup.tar.gz

    Example for Kubernetes: meshd backup meshd-backup.tar.gz --store kubernetes://
    """
    if verify:
        archive = read_backup(file)
        _print_warnings(archive)
        if archive.missing:
            raise StartError(f"{file} is incomplete: {_describe_missing(archive)}", exit_code=UNUSABLE)
        print_message(f"{file} is intact: {describe(archive)}")
        return
    previous = _check_output(file)
    installation = place.find_installation()
    # If an enabled control plane has lost its state, a backup with only the settings would hide this.
    has_only_proxies = installation.root and not (
        ENABLED_UNIT.is_symlink() or (installation.state / SIGNING_ROOT).exists()
    )
    if installation.location is None and not has_only_proxies:
        raise StartError(
            f"the store of the control plane is unknown ({installation.state} does not name it): give --store, and "
            "--state, --state-key or --state-secret as for the control plane"
        )
    if installation.root is not None:
        os.environ.update(store_variables(read_settings(installation.root)) | dict(os.environ))
    created = run_command(partial(create_complete_backup, installation))
    if previous is not None:
        _check_replaceable(file, previous, created, abandon_root, has_units=installation.root is not None)
    data = pack(created)
    unpack(data)
    if file == STDIN:
        sys.stdout.buffer.write(data)
        require_delivery("there is no backup")
    else:
        _write(Path(file), data)
    print_message(f"saved {describe(created)}; keep the file secret, and copy it to another machine")
    _print_warnings(created)
    if created.missing:
        raise StartError(f"the backup is incomplete: {_describe_missing(created)}", exit_code=1)


def _print_warnings(archive: Backup) -> None:
    """Name the differences between the configuration of a backup and the store that it was made from."""
    if archive.replaced:
        print_message(f"warning: the backup has the active versions, because {first_names(archive.replaced)}")
    if archive.unapplied:
        names = first_names(archive.unapplied)
        print_message(f"warning: files that were not active are in the archive's directory unapplied: {names}")
    for name, reason in archive.unreadable.items():
        print_message(f"warning: the backup has only the active resources from the store's path {name}: {reason}")


def _describe_missing(archive: Backup) -> str:
    return first_names(archive.missing.values())


def _check_replaceable(file: str, previous: Backup, created: Backup, abandon_root: str, *, has_units: bool) -> None:
    # A damaged CA looks like another one, and --abandon-root must not let it replace an intact one.
    is_other_mesh = "state/ca" not in created.missing and lost_root(previous.state, created.state)
    if not is_other_mesh and (part := find_greater_part(previous, created)):
        raise StartError(f"{file} was not overwritten, because it has {part}. Use another name for this backup")
    if (root := lost_root(previous.state, created.state)) not in ("", abandon_root):
        raise StartError(
            f"{file} was not overwritten, because it is the backup of another CA (root {root}), and may be its only copy. If the mesh "
            f"has lost that CA, run `meshd restore {file}`. Otherwise use another name, or add --abandon-root {root}"
        )
    if previous.settings and not created.settings and has_units:
        raise StartError(
            f"{file} was not overwritten, because it has settings of the systemd units, and this machine has none: "
            "restore /etc/meshd, or use another name"
        )


def _check_output(file: str) -> Backup | None:
    """Return the backup that a new one would replace."""
    if file == STDIN:
        if sys.stdout.isatty():
            raise typer.BadParameter("the output is a terminal: redirect it to a file", param_hint="FILE")
    elif Path(file).exists():
        try:
            if not Path(file).is_file():
                raise typer.BadParameter(
                    f"{file} is not a file: give a name such as meshd-backup.tar.gz", param_hint="FILE"
                )
            if data := _read_archive(file):
                return unpack(data)
        except ConfigError as error:
            raise StartError(
                f"{file} exists and is not an intact backup, so it was not overwritten: use another name"
            ) from error
    return None


def _write(path: Path, data: bytes) -> None:
    try:
        files.write(path, data)
    except OSError as error:
        raise StartError(f"{path} cannot be written: {error.strerror}", exit_code=1) from error


def _read_archive(file: str) -> bytes:
    """The content of a backup. Only the beginning of any other file is read."""
    with nullcontext(sys.stdin.buffer) if file == STDIN else Path(file).open("rb") as stream:
        start = stream.read(len(GZIP_START))
        return start + bounded.read_stream(stream, 2 * MAX_BACKUP_SIZE) if start == GZIP_START else start


def read_backup(file: str) -> Backup:
    """Read and check a backup.

    Raises:
        StartError: it cannot be read, or is damaged (exit code 65).
    """
    try:
        archive = unpack(_read_archive(file))
        check_ca(archive)
    except OSError as error:
        raise StartError(f"{file} cannot be read: {error.strerror}", exit_code=UNUSABLE) from error
    except ConfigError as error:
        raise StartError(f"{file}: {error}", exit_code=UNUSABLE) from error
    return archive


def describe(archive: Backup) -> str:
    """The content of a backup in one line."""
    parts = [f"{format_count(len(archive.settings), 'file')} of settings"] if archive.settings else []
    if archive.state:
        parts.insert(0, f"the state with the root {', '.join(sorted(root_ids(archive.state))) or 'of an external CA'}")
    else:
        parts.append("no state of a control plane")
    if archive.location is not None:
        configuration = f"{format_count(len(archive.store), 'file')} of configuration"
        if applied := sum(map(Layout(archive.location.store, archive.location.applied).is_separate, archive.store)):
            configuration += f" ({applied} from commands)"
        parts.insert(1, configuration)
    return f"{', '.join(parts)} (meshd {archive.release}, {format_time(archive.time)})"


def replaceable_part(text: str) -> str:
    """Parse a value of ``--replace``."""
    if text not in REPLACEABLE_PARTS:
        raise typer.BadParameter(f"{text!r} is not a part of a backup: expected {', '.join(REPLACEABLE_PARTS)}")
    return text


@expand_flag_groups
def restore(
    file: FileArgument,
    *,
    place: LocationFlags,
    replace: Annotated[
        list[str] | None,
        typer.Option(
            "--replace",
            parser=replaceable_part,
            metavar="|".join(REPLACEABLE_PARTS),
            help="Replace this part if it exists and differs (repeatable). The current data is backed up first.",
        ),
    ] = None,
    no_proxies: Annotated[
        bool, typer.Option("--no-proxies", help="Skip the settings of sidecars, gateways and the node agent.")
    ] = False,
    keep_tokens: Annotated[
        bool,
        typer.Option(
            "--keep-tokens", help="Keep unused join tokens valid. Use it if no control plane has run since the backup."
        ),
    ] = False,
    keep_configuration: Annotated[
        bool,
        typer.Option(
            "--keep-configuration",
            help="Leave the configuration as it is, as for newer files from Git. The default for a read-only mount.",
        ),
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Run all checks, but change nothing.")] = False,
) -> None:
    """Restore a backup. It verifies the file first, and replaces nothing without --replace.

    Without flags, it restores to the paths of the local control plane, or else to the paths recorded in the backup.

    Example: meshd restore meshd-backup.tar.gz

    Example for Kubernetes: meshd restore meshd-backup.tar.gz --store kubernetes://
    """
    if keep_configuration and CONFIGURATION in (replace or ()):
        raise typer.BadParameter("give this or --replace configuration, not both", param_hint="--keep-configuration")
    archive = read_backup(file)
    installation = _choose_target(archive, place)
    suffix = time.strftime("before-restore-%Y%m%d-%H%M%S", time.gmtime(wall_clock()))

    def save_present(present: Backup) -> None:
        path = (installation.state.parent if file == STDIN else Path(file).parent) / f"meshd-{suffix}.tar.gz"
        if path.exists():
            raise StartError(f"{path} already exists: try again", exit_code=1)
        _write(path, pack(present))
        print_message(f"saved the current data in {path}")

    print_message(f"the backup has {describe(archive)}")
    _print_warnings(archive)
    for problem in archive.missing.values():
        print_message(f"warning: the backup is incomplete: {problem}")
    options = RestoreOptions(
        print_message, save_present, suffix, replace or (), not no_proxies, dry_run, keep_tokens, keep_configuration
    )
    postponed = run_command(lambda deps: Restore(archive, installation, options, deps).run())
    if postponed:
        raise StartError(
            f"the cluster cannot accept {format_count(len(postponed), 'resource')} yet, such as {postponed[0]}: install the "
            "chart, and run this command again before you start applications",
            exit_code=1,
        )


def _choose_target(archive: Backup, place: LocationFlags) -> Installation:
    installation = place.find_installation()
    if archive.location is None:
        if installation.root is None:
            raise StartError("this backup has only settings of the systemd units: install meshd, and use sudo")
        return attrs.evolve(installation, location=None)
    if installation.location is not None:
        return attrs.evolve(installation, location=installation.location.with_applied_of(archive.location))
    # With another state directory, or another kubeconfig, the store of the backup may belong to a running mesh.
    if place.state is not None or is_kubernetes(archive.location.store):
        raise typer.BadParameter(
            "give the store to restore into, such as a directory or kubernetes://", param_hint="--store"
        )
    return attrs.evolve(installation, location=archive.location)
