"""Restores a backup: compares it with the present data, saves what it must replace, and then writes."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from meshd import __version__
from meshd.app.control.backup import rollback
from meshd.app.control.backup.archive import WHOLE_STORE, Backup, Files, is_within, root_ids
from meshd.app.control.backup.configuration import Changes, Configuration, DirectoryConfiguration, open_configuration
from meshd.app.control.backup.create import Installation
from meshd.app.control.backup.settings import (
    is_placeholder,
    private_permissions,
    read_permissions,
    read_settings,
    select_settings,
    store_variables,
    write_settings,
)
from meshd.app.control.backup.state import DirectoryState, RemoteState, open_state
from meshd.app.control.backup.undo import UndoLog
from meshd.app.control.kubernetes.store import is_kubernetes
from meshd.app.control.store_url import is_etcd
from meshd.app.process.runtime import ProcessDependencies
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.text import first_names, format_count

STATE, CONFIGURATION, SETTINGS = REPLACEABLE_PARTS = ("state", "configuration", "settings")
MAX_LISTED_NAMES: Final = 5
UNPACK_COMMAND: Final = "tar -xzf FILE -C mesh --strip-components=1 {}store && chmod -R a+rX mesh"


@attrs.frozen
class RestoreOptions:
    """What a restore may do, and where its results go."""

    _report: Callable[[str], None]
    keep: Callable[[Backup], None]
    """Stores the present data before a part of it is replaced."""
    suffix: str
    """For the name of a replaced state directory."""
    replace: Collection[str] = ()
    proxies: bool = True
    dry_run: bool = False
    keep_tokens: bool = False
    keep_configuration: bool = False

    def report(self, text: str) -> None:
        """A closed or full output is no failed write. After the last write, an undo would remove the CA's policies."""
        with suppress(OSError):
            self._report(text)


@attrs.define(eq=False)
class Restore:
    """One restore. ``run`` raises ConfigError and ServiceError."""

    backup: Backup
    installation: Installation
    options: RestoreOptions
    deps: ProcessDependencies
    _present: Backup = attrs.field(init=False)
    _conflicts: dict[str, str] = attrs.field(factory=dict, init=False)
    """The present data that differs from the backup, by part."""
    _undo_log: UndoLog = attrs.field(init=False)

    @_undo_log.default
    def _empty_undo_log(self) -> UndoLog:
        return UndoLog(self.options.report)

    @_present.default
    def _empty_backup(self) -> Backup:
        return Backup(self.deps.wall_clock(), __version__, self.installation.location)

    async def run(self) -> list[str]:
        """Check all parts, and then write all or none. Return the files that the store cannot accept yet."""
        async with self._undo_log.block():
            return await self._restore()

    async def _restore(self) -> list[str]:
        installation, location = self.installation, self.installation.location
        settings = self._plan_settings()
        if location is None:
            self._approve()
            self._write_settings(settings)
            return []
        if WHOLE_STORE in self.backup.missing and not self.options.keep_configuration:
            # A control plane with the CA but without the policies would allow everything.
            raise ConfigError(
                f"nothing was restored: the configuration of this backup is incomplete ({self.backup.missing[WHOLE_STORE]}). "
                "Restore an earlier backup first, or put the configuration into the store, and add --keep-configuration"
            )
        origin = self.backup.location
        if is_kubernetes(location.store) and not (origin and is_kubernetes(origin.store)) and self.backup.store:
            raise ConfigError(
                "this backup is not from a cluster: restore it into directories (--store DIR --state DIR), apply the "
                "files with kubectl, and then run `meshd state load`"
            )
        if is_etcd(location.store) and settings and not (self._conflicts or self.options.dry_run):
            # These files have the key and the certificate for etcd, and they replace nothing.
            self._write_settings(settings)
            settings = {}
        async with AsyncExitStack() as stack:
            with installation.as_service():
                state = open_state(location, installation.state, self.deps)
                writes_state = await self._plan_state(state)
                store = await stack.enter_async_context(open_configuration(location, installation.state, self.deps))
                changes, postponed = await self._plan_configuration(store)
            self._approve()
            self._write_settings(settings)
            with installation.as_service():
                async with self._undo_log.block():
                    # A control plane with the CA but without the policies would allow everything.
                    await self._write_configuration(store, changes)
                    if writes_state:
                        await self._write_state(state)
        return postponed

    def _plan_settings(self) -> Files:
        root, wanted = self.installation.root, select_settings(self.backup, proxies=self.options.proxies)
        if root is None:
            if wanted:
                self.options.report("skipped the systemd units' settings: to restore them, use sudo and omit --state")
            return {}
        present = read_settings(root)
        self._present = attrs.evolve(self._present, settings=present, permissions=read_permissions(root, present))
        changes = {
            name: data
            for name, data in wanted.items()
            if present.get(name) != data and not (name in present and is_placeholder(name, data))
        }
        if names := [f"/{name}" for name in changes if name in present and not is_placeholder(name, present[name])]:
            self._conflicts[SETTINGS] = (
                f"this machine has different settings in {first_names(sorted(names), MAX_LISTED_NAMES)}"
            )
        for name, target in _links(root, changes).items():
            self.options.report(f"/{name} is a link to {target}, and restoring it replaces the link with a file")
        for name, value in store_variables({**present, **changes}).items():
            os.environ.setdefault(name, value)
        return changes

    async def _plan_state(self, state: DirectoryState | RemoteState) -> bool:
        """Return whether the state must be written."""
        if not self.backup.state:
            return False
        present, mesh, problems = await state.read()
        if not present and "ca" in problems and STATE not in self.options.replace:
            raise ConfigError(f"nothing was restored: {problems['ca']}. To replace it, add --replace {STATE}")
        self._present = attrs.evolve(self._present, state=present, mesh=mesh)
        if present:
            roots = root_ids(present)
            if roots & root_ids(self.backup.state) and STATE not in self.options.replace:
                # The older state would end the later bans.
                self.options.report(f"the state in {state.place} stays, because it has the CA of the backup")
                return False
            self._conflicts[STATE] = (
                f"{state.place} has state with a different CA ({first_names(sorted(roots), MAX_LISTED_NAMES) or 'unknown'})"
            )
        if not present or STATE in self.options.replace:
            await state.check_writable()
        return True

    async def _plan_configuration(self, store: Configuration) -> tuple[Changes, list[str]]:
        present = await store.read()
        self._present = attrs.evolve(self._present, store=present)
        unreadable = store.unreadable if isinstance(store, DirectoryConfiguration) else {}
        # The backup does not tell whether it has all that was in an unreadable path, so nothing is removed there.
        changes = {
            name: text
            for name, text in store.select(self.backup.store, present).items()
            if text is not None or not is_within(name, self.backup.unreadable)
        }
        for name, reason in unreadable.items():
            self.options.report(f"{name} in {store.place} cannot be read, and stays as it is: {reason}")
        if not changes:
            self.options.report(f"the configuration in {store.place} already has everything in the backup")
            return {}, []
        if kept := set(self._kept_names(store, changes, present)):
            readable = {name: changes[name] for name in changes if name in kept and not is_within(name, unreadable)}
            self._report_differences(store, readable, present)
            changes = {name: text for name, text in changes.items() if name not in kept}
            unreadable = {name: reason for name, reason in unreadable.items() if _is_separate(store, name)}
            if not changes:
                return {}, []
        return await self._check_changes(store, changes, present, unreadable)

    async def _check_changes(
        self, store: Configuration, changes: Changes, present: Files, unreadable: Mapping[str, str]
    ) -> tuple[Changes, list[str]]:
        """Note the conflicts. Return the changes that the store accepts now, and the names of the others."""
        if unreadable:
            reasons = first_names((f"{name} ({reason})" for name, reason in unreadable.items()), MAX_LISTED_NAMES)
            raise ConfigError(
                f"nothing was restored: {store.place} cannot be compared with the backup, because of {reasons}. "
                "Repair this, or use --keep-configuration"
            )
        for name, target in store.link_targets(changes).items() if isinstance(store, DirectoryConfiguration) else ():
            self.options.report(f"{name} is linked, so restoring it writes {target}")
        if names := [name for name in changes if name in present]:
            self._conflicts[CONFIGURATION] = (
                f"{_place_of(store, names)} has different content in {first_names(sorted(names), MAX_LISTED_NAMES)}"
            )
            if CONFIGURATION not in self.options.replace:
                return changes, []
        postponed = await store.check_writable(changes)
        return {name: changes[name] for name in sorted(changes.keys() - set(postponed))}, postponed

    def _kept_names(self, store: Configuration, changes: Changes, present: Files) -> list[str]:
        """The files that differ from the backup, and stay as they are."""
        user_files = [name for name in changes if not _is_separate(store, name)]
        if self.options.keep_configuration:
            # Git does not have what commands wrote. An empty directory must get it, or the mesh would lack policies.
            has_applied = any(_is_separate(store, name) for name in present)
            return list(changes) if has_applied else user_files
        if not (user_files and isinstance(store, DirectoryConfiguration) and store.is_read_only):
            return []
        is_empty = all(_is_separate(store, name) for name in present)
        replaces_only_user_files = CONFIGURATION in self.options.replace and len(user_files) == len(changes)
        if not (is_empty or replaces_only_user_files):
            return user_files
        problem = "has none of the backup's policies" if is_empty else "cannot be replaced"
        command = UNPACK_COMMAND.format("--exclude=store/applied " if store.layout.separate else "")
        raise ConfigError(
            f"nothing was restored: {store.root} is read-only, and {problem}. Put the files there yourself, in Compose "
            f"with `{command}`, or continue without them with --keep-configuration"
        )

    def _report_differences(self, store: Configuration, changes: Changes, present: Files) -> None:
        place = _place_of(store, changes)
        self.options.report(f"the configuration in {place} stays as it is, and differs from the backup")
        for name, text in changes.items():
            if text is None:
                self.options.report(f"  {name} is new")
            elif name in present:
                self.options.report(f"  {name} has changed")
            else:
                self.options.report(f"  {name} is missing: check that you no longer need its policies")

    def _approve(self) -> None:
        """Refuse the restore, or save the present data if the operator lets the backup replace a part of it."""
        if refused := {part: reason for part, reason in self._conflicts.items() if part not in self.options.replace}:
            flags = " ".join(f"--replace {part}" for part in refused)
            hint = f"With {flags}, meshd saves the current data in a new backup, and then replaces it"
            if CONFIGURATION in refused:
                hint += ". If the configuration is newer than the backup, use --keep-configuration for this part"
            raise ConfigError(f"nothing was restored: {'; '.join(refused.values())}. {hint}")
        if self._conflicts and not self.options.dry_run:
            self.options.keep(self._present)

    def _report(self, what: str) -> None:
        self.options.report(f"{'would restore' if self.options.dry_run else 'restored'} {what}")

    def _write_settings(self, settings: Files) -> None:
        if settings and (root := self.installation.root) is not None:
            if not self.options.dry_run:
                self._undo_log.add(partial(self._undo_settings, root, settings, _links(root, settings)))
                write_settings(root, settings, private_permissions(settings, self.backup.permissions))
            self._report(f"the settings: {first_names(sorted(f'/{name}' for name in settings), MAX_LISTED_NAMES)}")

    async def _undo_settings(self, root: Path, settings: Files, links: Mapping[str, Path]) -> None:
        for name in links.keys() - _links(root, links).keys():
            staged = files.temporary_path(root / name)
            staged.symlink_to(links[name])
            staged.replace(root / name)
        before, now = self._present.settings, read_settings(root)
        written = {name for name in settings.keys() - links.keys() if now.get(name) != before.get(name)}
        for name in written - before.keys():
            files.remove(root / name)
        write_settings(root, {name: before[name] for name in written & before.keys()}, self._present.permissions)

    async def _write_configuration(self, store: Configuration, changes: Changes) -> None:
        if changes:
            if not self.options.dry_run:
                await store.write(changes, self._present.store, self._undo_log)
            self._report(
                f"the configuration in {_place_of(store, changes)}: {format_count(len(changes), 'changed file')}"
            )

    async def _write_state(self, state: DirectoryState | RemoteState) -> None:
        now, keep_tokens = self.deps.wall_clock(), self.options.keep_tokens
        prepared = rollback.prepare_state(self.backup.state, now, keep_tokens=keep_tokens)
        backup = attrs.evolve(self.backup, state={**rollback.placeholders(self.backup), **prepared})
        old = "" if self.options.dry_run else await state.write(backup, self.options.suffix, self._undo_log)
        self._report(f"the state in {state.place}" + (f"; the old directory is now {old}" if old else ""))
        for warning in rollback.warnings(self.backup.state, self._present.state, now, keep_tokens=keep_tokens):
            self.options.report(warning)


def _is_separate(store: Configuration, name: str) -> bool:
    return isinstance(store, DirectoryConfiguration) and store.layout.is_separate(name)


def _place_of(store: Configuration, names: Collection[str]) -> str:
    """Where these files are, for messages."""
    if not (names and isinstance(store, DirectoryConfiguration)):
        return store.place
    return " and ".join(sorted({str(store.layout.directory_of(name)) for name in names}))


def _links(root: Path, names: Collection[str]) -> dict[str, Path]:
    return {name: (root / name).readlink() for name in names if (root / name).is_symlink()}
