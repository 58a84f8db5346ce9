"""Applies an operator's change: plans it, validates it, writes it to the store, and waits until it is in force."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, Protocol

import attrs
import trio

from meshd.config.documents.installation import has_mesh_settings
from meshd.config.documents.source import Pending, Place, downgrade_foreign_file_findings
from meshd.config.documents.text import WrittenResource, stamp_of
from meshd.config.documents.version import pause_after_move
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import DEFINED_TWICE, HELD_BACK, NOT_CONFIRMED, Finding
from meshd.config.yaml.document import Document, Key
from meshd.config.yaml.loader import Loader
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.requests import Refusal
from meshd.control.sources.files import wait_until
from meshd.control.sources.sidecars.site_ports import follow_services
from meshd.control.sources.sidecars.workloads import restore_generated_services
from meshd.control.store.changes import AnnouncedChange, Change
from meshd.control.store.history import VersionHistory
from meshd.control.store.layout import APPLIED_PREFIX, Layout
from meshd.control.store.outcome import deviations, outcome_of, version_after
from meshd.control.store.parsed import ParsedTexts
from meshd.control.store.plan import (
    Action,
    ChangeNotPossible,
    ConcurrentChange,
    NotWritable,
    OutdatedChange,
    Plan,
    Step,
    StoreContent,
    StoreView,
    WritableStore,
    digest_of,
    join_plans,
    place_of,
    plan_apply,
    plan_delete,
    plan_texts,
)
from meshd.errors import DirectoryError, MeshdError, describe_os_error
from meshd.grouping import grouped
from meshd.incremental.persistent import as_tuple, changed_keys
from meshd.net.abc import Work
from meshd.net.owners import report_resource_bug
from meshd.protocol.messages.operator import SentText
from meshd.units import SECONDS

log = logging.getLogger(__name__)

APPLY_TIMEOUT: Final = 15 * SECONDS
"""How long to wait until a written change is in force. A store with 20,000 files needs several seconds."""
CHECK_INTERVAL: Final = 0.02 * SECONDS


@attrs.frozen
class ApplyOptions:
    """How to apply a change."""

    dry_run: bool = False
    """A dry run. Also show changes that are not possible."""
    force: bool = False
    """Overwrite fields of other owners."""
    whole: bool = False
    """Restore the complete earlier resources, and remove fields that others have added since."""
    skip_validation: bool = False
    """Do not let the store validate a dry run. This needs write access and causes load, so it is not available to
    viewers."""


@attrs.frozen(eq=False)
class DryRunResult:
    """The store's response to a plan."""

    plan: Plan
    """The plan with the resources as the store would save them."""
    write: Callable[[], Awaitable[None]]
    """Writes the changes. Raises as ``WritableStore.replace``, but some resources may already be written."""
    refused: tuple[Finding, ...] = ()
    """Errors of the store. The change is not possible."""
    found: tuple[Finding, ...] = ()
    """Other findings. Errors among them can be overridden."""


class ValidatingStore(Protocol):
    """A store with its own validation, such as a Kubernetes API server. It may also change the resources."""

    def read_text(self, name: str) -> bytes | None:
        """Return the present text; None if it does not exist."""
        ...

    def keys_of(self, names: Iterable[str]) -> tuple[Key, ...]:
        """Return the resources in these texts."""
        ...

    async def present(self, keys: Iterable[Key]) -> StoreView:
        """Return the present content of these resources.

        Raises:
            ChangeNotPossible: the store does not have their kinds.
            NotWritable: the store does not respond.
        """
        ...

    async def validate(self, plan: Plan, options: ApplyOptions) -> DryRunResult:
        """Validate a plan without writing it. Raises as ``present``, and ``ConcurrentChange``."""
        ...


READ_ONLY = "the store of this control plane is read-only for operators"

_Documents = tuple[Document, ...]


@attrs.frozen
class ChangeDependencies:
    """The parts of the control plane that are necessary for changes of the configuration."""

    writable: WritableStore | None
    """The store to write to. None: it is read-only."""
    content: Callable[[], StoreContent]
    layout: Layout | None
    """None unless the store is a directory."""
    documents: Callable[[], Sequence[Document]]
    """Returns all resources in force."""
    analyze: Callable[[tuple[Document, ...], tuple[Document, ...]], tuple[Finding, ...]]
    """Returns the findings of new resources that the old ones did not have. Slow."""
    refresh: Callable[[], None]
    """Starts reading the store."""
    settled: Callable[[], bool]
    """Returns whether the whole content of the store is in force."""
    record: Callable[..., None]
    """Writes a line of the audit log. If this fails, the change is rejected."""
    work: Work
    warn: Callable[[_Documents, _Documents, tuple[Finding, ...]], Awaitable[tuple[Finding, ...]]]
    """Returns warnings beyond the given findings. They refuse no change, so it is called after the write."""
    validating: ValidatingStore | None
    """A store with its own validation, instead of ``writable``."""
    registered: Callable[[], tuple[Document, ...]]
    """Returns the generated resources of all registered workloads."""
    source_problem: Callable[[], str]
    """Returns why the store cannot be read, "" if it can."""
    without_certificate: Level | None
    """The level of the finding about a missing certificate, for ``Loader``."""
    catch_up: Callable[[], Awaitable[None]]
    """Reads what the store holds now. ``settled`` then tells when this is in force."""
    errors: Callable[[], Sequence[Finding]]
    """Returns the errors for which a part of the store is not in force."""
    rescan: Callable[[], None]
    """Starts reading the whole store, and not only the written texts."""
    definitions: Callable[[], tuple[Document, ...]]
    """Returns the valid or last valid resources of all texts, including those that another text overrides."""
    accept_loss: Callable[[str], Awaitable[None]]
    """``Supervisor.accept_loss``."""
    pending: Callable[[], Pending | None]
    """Returns the change by hand that is not published yet."""
    kept: Callable[[], Collection[Place]]
    """``FileReader.kept``."""
    drop: Callable[[Collection[Key]], None]
    """``FileReader.drop``."""
    notes: Callable[[], tuple[Finding, ...]]
    """Returns what the store has to say about its last write."""

    @property
    def has_separate_directory(self) -> bool:
        """Whether commands write only to the directory of ``--applied``."""
        return self.layout is not None and self.layout.separate is not None

    def name_of(self, file: str) -> str:
        """Convert the file of an origin to the name of a text."""
        return file if self.layout is None else self.layout.name_of(file)

    def is_writable(self, name: str) -> bool:
        """Whether commands may change a text."""
        return self.layout is None or self.layout.is_writable(name)

    def read_text(self, name: str) -> bytes | None:
        """Read a text of the store. Return None if it does not exist, or the store has no texts."""
        store = self.writable or self.validating
        return store.read_text(name) if store is not None else None


@attrs.frozen
class ChangeOptions:
    """How to apply a change; see ``ChangeRequest``."""

    operator: Operator
    how: str
    dry_run: bool = False
    force: bool = False
    since: str = ""
    base: str = ""
    """The version that the change is planned for. Unlike with ``since``, only a later change of the store ends it."""
    whole: bool = False
    """Restore the complete resources, as in ``ApplyOptions``."""
    version: str = ""
    """The version that must be in force afterwards; "" if it is unknown."""


@attrs.frozen
class ChangeResult:
    """The changes that were made, or would be made by a dry run."""

    plan: Plan
    findings: tuple[Finding, ...] = ()
    previous: str = ""
    """The version before the change; "" if nothing was written."""


class ChangeRefused(ChangeNotPossible):
    """The resources have errors."""

    def __init__(self, code: str, reason: str, findings: tuple[Finding, ...]) -> None:
        super().__init__(code, [reason])
        self.findings = findings


@attrs.define(eq=False)
class ConfigurationChanger:
    """Changes the configuration, one request after the other."""

    deps: ChangeDependencies
    history: VersionHistory
    cache: ParsedTexts = attrs.field(factory=ParsedTexts, init=False)
    _lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    async def wait_ready(self) -> None:
        """Wait until the store has been read.

        Raises:
            Refusal: it cannot be read.
        """
        reason = ""
        with trio.move_on_after(APPLY_TIMEOUT):
            while not reason:
                if self.history.version:
                    return
                reason = self.deps.source_problem()
                await trio.sleep(0 if reason else CHECK_INTERVAL)
        raise Refusal(503, "not_ready", f"the control plane has not read its store yet{': ' if reason else ''}{reason}")

    async def catch_up(self, seconds: float) -> None:
        """Wait until all that the store holds now is in force. A notification may be late or missing.

        Raises:
            Refusal: the store cannot be read in time.
        """
        deadline = trio.current_time() + seconds
        try:
            with trio.fail_at(deadline):
                await self.deps.catch_up()
        except (MeshdError, trio.TooSlowError) as error:
            if self.deps.pending() is not None and not self.deps.source_problem():
                # The store responds, but its writer has not finished.
                return
            reason = str(error) or self.deps.source_problem() or f"it has not responded within {seconds:g} s"
            raise Refusal(503, "not_ready", f"the control plane cannot read its store now: {reason}") from error
        with trio.move_on_at(deadline):
            await wait_until(lambda: self.deps.settled() and self.history.settled)

    async def read_edits(self, *, force: bool, keys: Iterable[Key] | None = None) -> None:
        """Put the latest edits by hand into force, so that a plan takes them into account.

        Args:
            force: Whether to continue if this takes too long.
            keys: The resources of the plan; None for all. It does not wait for a held removal of others.

        Raises:
            Refusal: they are not read in time, and ``force`` is not set.
        """
        if self.deps.writable is None or self.deps.source_problem():
            return

        def is_published() -> bool:
            pending = self.deps.pending()
            return pending is None or not pending.is_held or (keys is not None and pending.keys.isdisjoint(keys))

        self.deps.rescan()
        with trio.move_on_after(APPLY_TIMEOUT):
            await wait_until(lambda: is_published() and self.deps.settled() and self.history.settled, CHECK_INTERVAL)
            return
        if not force:
            problem = "the store was not read" if is_published() else "a change of the store's files has not ended"
            reason = f"nothing was changed, because {problem} within {APPLY_TIMEOUT:g} s"
            raise Refusal(503, "not_ready", f"{reason}: try again, or skip this check with --force")

    async def _wait_settled(self) -> bool:
        with trio.move_on_after(APPLY_TIMEOUT):
            await wait_until(lambda: self.deps.settled() and self.history.settled, CHECK_INTERVAL)
            return True
        return False

    async def apply(
        self,
        texts: Sequence[SentText],
        namespace: str,
        options: ChangeOptions,
        deleted: Collection[Key] = (),
        *,
        missing: bool = False,
    ) -> ChangeResult:
        """Create or update the resources in these texts, and delete others in the same change.

        Raises:
            ChangeNotPossible: this is not possible or not allowed.
            NotWritable, ConcurrentChange: see ``WritableStore``.
        """
        wanted, findings = await self.deps.work(partial(self._read, texts, namespace))

        def make(present: StoreView) -> Plan:
            plan = plan_apply(wanted, present, dry_run=options.dry_run)
            return join_plans(plan, self._plan_delete(deleted, present, missing=missing)) if deleted else plan

        return await self._change(options, [*(each.key for each in wanted), *deleted], make, findings)

    async def delete(self, keys: Iterable[Key], options: ChangeOptions, *, missing: bool = False) -> ChangeResult:
        """Delete resources. Raises as ``apply``."""
        wanted = dict.fromkeys(keys)
        return await self._change(options, wanted, partial(self._plan_delete, wanted, missing=missing))

    def _plan_delete(self, keys: Collection[Key], present: StoreView, *, missing: bool) -> Plan:
        wanted = set(keys)
        others = {each.key: each.origin for each in self.deps.documents() if each.key in wanted}
        kept = {key: self.deps.name_of(file) for key, file in self.deps.kept() if key in others}
        return plan_delete(keys, present, missing=missing, others=others, kept=kept)

    async def rollback(self, index: int, options: ChangeOptions, *, is_named: bool = True) -> ChangeResult:
        """Return to the version of a change in the history. Raises as ``apply``.

        Without ``is_named``, the request is for the version before the latest change, so its repetition undoes any
        other change that comes first, unless that is a rollback.
        """
        history = self.history.recorded
        version = history.changes[index].version
        texts = await self.deps.work(partial(self.texts_after, index))
        if not texts and index:
            reason = f"no change since {version} can be reverted: name an earlier version; `meshd history` lists the versions"
            raise ChangeNotPossible("no_version", [reason])
        # Clusters, registries, --mesh-config and new releases also create versions, which no rollback reverts.
        if self.deps.writable is not None and all(each.by or each.files for each in history.changes[:index]):
            options = attrs.evolve(options, since=history.version, version=version)
        try:
            return await self.restore(texts, attrs.evolve(options, base=history.version))
        except OutdatedChange:
            await self.catch_up(APPLY_TIMEOUT)
            now = self.history.recorded
            is_done = now.version == version and (is_named or now.ends_with_rollback)
            if is_done or not now.edits_since(history.version):
                raise
            reason = (
                f"nothing was changed, because the rollback would also undo {now.version}, which has just been made"
            )
            raise ChangeNotPossible("conflict", [reason]) from None

    async def restore(self, texts: Mapping[str, bytes | None], options: ChangeOptions) -> ChangeResult:
        """Restore texts of an older version. Raises as ``apply``."""
        wanted = () if self.deps.validating is None else self.deps.validating.keys_of(texts)
        return await self._change(attrs.evolve(options, whole=True), wanted, lambda present: plan_texts(texts, present))

    async def undo(self, texts: Mapping[str, tuple[str, str]], options: ChangeOptions) -> ChangeResult:
        """Take one change back, and keep all later ones. ``texts``: its digests before and after by name.

        Raises:
            ChangeNotPossible: one of the texts has changed again. Otherwise as ``apply``.
        """

        def make(present: StoreView) -> Plan:
            # The write depends on these texts from now on, so a change in the meantime is not lost either.
            if changed := [name for name, (_, after) in texts.items() if digest_of(present.text(name)) != after]:
                raise ChangeNotPossible("conflict", [f"a later change has replaced {name}" for name in changed])
            return plan_texts({name: self._stored_text(name, before) for name, (before, _) in texts.items()}, present)

        await self.read_edits(force=True, keys=())
        wanted = () if self.deps.validating is None else self.deps.validating.keys_of(texts)
        return await self._change(attrs.evolve(options, whole=True), wanted, make)

    async def keys_of(self, texts: Sequence[SentText], namespace: str) -> tuple[Key, ...]:
        """Return the keys of the resources in texts, even if the resources have errors."""
        if not texts:
            return ()
        return tuple(each.key for each in (await self.deps.work(partial(self._read, texts, namespace)))[0])

    async def documents_of(self, texts: Sequence[SentText], namespace: str) -> list[Document]:
        """Return the resources in texts.

        Raises:
            ChangeRefused: they have errors.
        """
        wanted, findings = await self.deps.work(partial(self._read, texts, namespace))
        findings += tuple(finding for resource in wanted for finding in resource.entry.findings)
        if _has_errors(findings):
            raise ChangeRefused("unusable", "the resources have errors", findings)
        return [resource.entry.document for resource in wanted if resource.entry.document]

    def _read(
        self, texts: Sequence[SentText], namespace: str
    ) -> tuple[tuple[WrittenResource, ...], tuple[Finding, ...]]:
        """Return the resources of a request, and the findings about invalid parts."""
        applied = "" if self.deps.has_separate_directory else None
        loader = Loader(namespace=namespace, without_certificate=self.deps.without_certificate, applied=applied)
        wanted: list[WrittenResource] = []
        findings: list[Finding] = []
        for text in texts:
            objects, others = self.cache.read(loader, text.text, text.name)
            wanted += objects
            for entry in others:
                findings += (entry if text.named else downgrade_foreign_file_findings(entry)).findings
        return tuple(wanted), tuple(findings)

    def texts_after(self, index: int) -> dict[str, bytes | None]:
        """Return the texts that were different after a change in the history, with their content at that time.

        Slow.

        Raises:
            ChangeNotPossible: one of them is not stored, or meshd cannot write to the store.
        """
        if self.deps.writable is None and self.deps.validating is None:
            raise ChangeNotPossible("elsewhere", [READ_ONLY])
        history = self.history.recorded
        then = history.texts_after(index)
        if then and self.deps.writable is not None:
            # A renamed or copied file has created no version.
            now = self.deps.content().digests
            edited = (name for name in changed_keys(history.digests, now) if history.digests.get(name) != now.get(name))
            then = {name: history.digests.get(name, "") for name in edited} | then
        return {name: self._stored_text(name, digest) for name, digest in then.items()}

    def invalid_edits(self) -> list[str]:
        """Return the names of the texts that have an error, and were edited after the present version."""
        if self.deps.writable is None:
            return []
        content, recorded = self.deps.content(), self.history.recorded.digests
        invalid = {
            entry.file
            for entry in content.entries
            if entry.document is None and any(each.level is Level.ERROR for each in entry.findings)
        }
        # An error in another file can leave the last valid version in force, too.
        valid = {(entry.key, entry.file) for entry in content.entries if entry.document is not None}
        defined = {(each.key, each.origin.file) for each in self.deps.definitions() if not each.derived}
        invalid.update(file for _, file in defined - valid)
        names = sorted(map(self.deps.name_of, invalid))
        stored = (name for name in names if name in content.digests)
        return [name for name in stored if content.digests[name] != recorded.get(name)]

    def steps_of(self, change: Change) -> tuple[Step, ...]:
        """Return the effect of a change in the history on each resource. Slow. Raises as ``texts_after``."""
        before = {name: self._stored_text(name, digests[0]) for name, digests in change.texts.items()}
        after = {name: self._stored_text(name, digests[1]) for name, digests in change.texts.items()}
        then = StoreView(StoreContent(), str, str, before.__getitem__, cache=self.cache)
        return tuple(step for step in plan_texts(after, then).steps if step.action is not Action.UNCHANGED)

    def _stored_text(self, name: str, digest: str) -> bytes | None:
        if not digest:
            return None
        try:
            text = self.history.storage.text(digest)
        except OSError as error:
            raise ChangeNotPossible(
                "not_kept", [f"the earlier content of {name} cannot be read: {error.strerror}"]
            ) from error
        if text is None:
            raise ChangeNotPossible("not_kept", [f"the earlier content of {name} is no longer stored"])
        return text

    async def _present(self, keys: Iterable[Key], *, whole: bool) -> StoreView:
        """Return the present content of these resources, or the whole content.

        Raises:
            ChangeNotPossible: meshd cannot write to the store.
        """
        if self.deps.validating is not None:
            return await self.deps.validating.present(keys)
        store = self.deps.writable
        if store is None:
            raise ChangeNotPossible("elsewhere", [READ_ONLY])
        names = {key.name for key in keys}
        documents = [each for each in self.deps.documents() if whole or each.name in names]
        registered = {each.key: each for each in documents if each.marks is None}
        content = self.deps.content()
        entries = [each for each in content.entries if each.key is not None and (whole or each.key.name in names)]
        definitions = [each for each in self.deps.definitions() if whole or each.name in names]

        def by_text(some: Iterable[Document]) -> Mapping[str, Sequence[Document]]:
            # A file that cannot be read has no digest.
            return grouped(
                (name, each)
                for each in some
                if not each.derived
                and ((name := self.deps.name_of(each.origin.file)) in content.digests or name != each.origin.file)
            )

        changes = self.history.recorded.changes
        deleted = {name for change in changes for action, name in change.objects if action == Action.DELETED}
        # A change lists only its first resources, but all its texts.
        removed = {name for change in changes for name, (_, after) in change.texts.items() if not after}
        applied = f"{APPLIED_PREFIX}/" if self.deps.has_separate_directory else None
        return StoreView(
            attrs.evolve(content, entries=entries),
            place_of,
            self.deps.name_of,
            store.read_text,
            loader=Loader(
                without_certificate=self.deps.without_certificate, on_bug=report_resource_bug, applied=applied
            ),
            in_force=by_text(documents),
            last_valid=by_text((*definitions, *documents)),
            registered=lambda key: stamp_of(registered[key]) if key in registered else "",
            was_deleted=lambda key: str(key) in deleted or place_of(key) in removed,
            cache=self.cache,
            is_writable=self.deps.is_writable,
        )

    async def _change(
        self,
        options: ChangeOptions,
        keys: Iterable[Key],
        make: Callable[[StoreView], Plan],
        findings: tuple[Finding, ...] = (),
    ) -> ChangeResult:
        async with self._lock:
            await self.wait_ready()
            # A large store relies on its notifications.
            if not (options.whole or options.dry_run or pause_after_move(len(self.deps.content().entries))):
                kept = {key for key, _ in self.deps.kept()}
                await self.read_edits(force=options.force, keys=set(keys) - kept)
            if options.since and not self.history.version.startswith(options.since):
                raise self._outdated(options.since)
            present = await self._present(keys, whole=options.whole)
            try:
                plan = await self.deps.work(lambda: make(present))
            except OSError as error:
                problem = f"{error.filename or 'the store'} cannot be read: {describe_os_error(error)}"
                raise NotWritable(f"nothing was changed, because {problem}") from error
            resource_findings = (
                *findings,
                *(each for step in plan.steps if step.after for each in step.after.entry.findings),
            )
            _raise_on_errors(resource_findings)
            result = await self._dry_run(plan, options)
            plan, resource_findings = result.plan, (*resource_findings, *result.refused)
            _raise_on_errors(resource_findings)
            unintended = await self.deps.work(partial(self._verify, plan, present, options))
            before = as_tuple(self.deps.documents())
            after = self._documents_after(plan, before)
            analyzed = () if after is before else await self.deps.work(partial(self.deps.analyze, before, after))
            cross_findings = (*result.found, *unintended, *analyzed)
            reported = (*resource_findings, *cross_findings)
            if options.dry_run:
                return ChangeResult(plan, await self._with_warnings(before, after, reported))
            if _has_errors(cross_findings) and not options.force:
                raise ChangeRefused(
                    "refused", "nothing was changed, because the change would cause these errors", reported
                )
            if not plan.texts and not plan.dropped:
                return ChangeResult(plan, (*reported, *self._held_back(plan)))
            await self._check_base(plan, options)
            previous = self.history.version
            reported += await self._write(result, options)
            reported += self.deps.notes() if plan.texts else ()
            reported += self._held_back(plan)
            return ChangeResult(plan, await self._with_warnings(before, after, reported), previous)

    async def _check_base(self, plan: Plan, options: ChangeOptions) -> None:
        """Check that the texts of a plan belong to the version that its sender has read.

        The store then compares these texts when it writes. Another control plane or an editor may have changed them
        before they were read, without a new version here yet.
        """
        base = options.base or options.since
        if not base:
            return
        known = self.history.recorded.digests
        if any(known.get(name, "") != plan.expected.get(name, "") for name in plan.texts):
            await self.catch_up(APPLY_TIMEOUT)
        if self.history.recorded.edits_since(base):
            raise self._outdated(base)

    def _outdated(self, version: str) -> OutdatedChange:
        now = f"the current version is {self.history.version}, not {version}"
        return OutdatedChange(f"{now}: check the latest changes, then try again")

    def _held_back(self, plan: Plan) -> tuple[Finding, ...]:
        """Return the errors about the resources of a plan that are stored, but not in force."""
        held = [error for error in self.deps.errors() if error.code == HELD_BACK]
        names = {str(step.key) for step in plan.steps} if held else ()
        return tuple(error for error in held if error.resource in names)

    async def _with_warnings(
        self, before: _Documents, after: _Documents, findings: tuple[Finding, ...]
    ) -> tuple[Finding, ...]:
        return (*findings, *await self.deps.warn(before, after, findings))

    def _verify(self, plan: Plan, present: StoreView, options: ChangeOptions) -> tuple[Finding, ...]:
        """Return an error for each resource that would not be as the plan reports it.

        Raises:
            ChangeNotPossible: the result would be another version than the requested one.
        """
        if self.deps.writable is None:
            # The dry run of a cluster returns the resulting objects.
            return ()
        self._check_settings(plan)
        outcome = outcome_of(plan, present)
        if options.version and not options.force:
            changed = {each.key for name in plan.texts for each in present.in_force.get(name, ())}
            changed.update(step.key for step in plan.steps if step.name in plan.texts)
            changes = {key: each for key, each in outcome.items() if key in changed}
            if version_after(self.history.recorded.marks, present, changes) != options.version:
                reason = (
                    f"nothing was changed, because the files of {options.version} do not result in this version: one of "
                    "them had an error, or something outside the store has changed. Name another version, or restore "
                    "the files anyway with --force"
                )
                raise ChangeNotPossible("not_kept", [reason])
        message = "this definition stays active instead of your change: correct its file, or remove it there"
        return tuple(
            Finding(DEFINED_TWICE, Level.ERROR, message, str(each.key), each.origin)
            for each in deviations(plan, outcome)
        )

    def _check_settings(self, plan: Plan) -> None:
        """Refuse settings of the mesh that would have no effect, because a file has them under another name."""
        written = (step.after.entry.document for step in plan.steps if step.after and step.name in plan.texts)
        for document in written:
            if document is None or not (document.is_applied and has_mesh_settings(document)):
                continue
            for other in self.deps.definitions():
                if not other.is_applied and other.key != document.key and has_mesh_settings(other):
                    origin = self.deps.name_of(str(other.origin))
                    reason = f"the settings of the mesh are written by hand at {origin}: change them there"
                    raise ChangeNotPossible("by_hand", [reason])

    async def _dry_run(self, plan: Plan, options: ChangeOptions) -> DryRunResult:
        """Let the store validate the plan, if it can."""
        if self.deps.validating is not None:
            skip_validation = options.operator.role < Role.EDITOR
            return await self.deps.validating.validate(
                plan, ApplyOptions(options.dry_run, options.force, options.whole, skip_validation)
            )
        store = self.deps.writable
        assert store is not None
        return DryRunResult(plan, lambda: store.replace(plan.texts, plan.expected))

    def _documents_after(self, plan: Plan, before: _Documents) -> _Documents:
        """Return all resources after a plan; ``before`` itself if it changes none."""
        existing = {document.key for document in before} if any(step.problem for step in plan.steps) else set()
        # References to resources of a store that meshd cannot write to are allowed. An operator may create them later.
        changed = [
            step
            for step in plan.steps
            if step.action is not Action.UNCHANGED or (step.problem and step.key not in existing)
        ]
        if not changed:
            return before
        keys = {step.key for step in changed}
        fresh = [step.after.entry.document for step in changed if step.after and step.after.entry.document]
        # Names are much faster to compare than keys.
        names = {key.name for key in keys}
        after = (*[each for each in before if each.name not in names or each.key not in keys], *fresh)
        if len(fresh) < len(changed):
            # A deleted Service can have replaced the generated Service of a sidecar.
            after = restore_generated_services(after, self.deps.registered())
        if any(key.kind == "Service" for key in keys):
            after = follow_services(after)
        return after

    async def _write(self, result: DryRunResult, options: ChangeOptions) -> tuple[Finding, ...]:
        """Write a plan. Without a confirmation, return a warning, because an error means that nothing has changed."""
        plan = result.plan
        objects = [f"{step.action} {step.key}" for step in plan.steps if step.action is not Action.UNCHANGED]
        # A change without an audit record must not happen.
        self.deps.record("configuration_changed", by=options.operator.name, how=options.how, objects=", ".join(objects))
        if plan.texts:
            await self._write_texts(result, options)
        self.deps.drop(plan.dropped)
        self.deps.refresh()
        if await self._wait_settled():
            return ()
        log.warning("a change is written, but the store has not been read since")
        message = f"the change is written, but may not be active yet: it was not read back within {APPLY_TIMEOUT:g} s"
        return (Finding(NOT_CONFIRMED, Level.WARNING, message),)

    async def _write_texts(self, result: DryRunResult, options: ChangeOptions) -> None:
        plan = result.plan
        digests = {name: digest_of(text) for name, text in plan.texts.items()}
        before = {name: digest for name, digest in plan.expected.items() if name in digests or options.whole}
        announced = AnnouncedChange(options.operator.name, options.how, digests, before)
        try:
            await self.deps.work(lambda: self.history.storage.announce(announced))
        except OSError as error:
            raise NotWritable(f"the state directory cannot be written: {error.strerror}") from error
        except DirectoryError as error:
            raise NotWritable(str(error)) from error
        try:
            await result.write()
        except (ConcurrentChange, NotWritable) as error:
            self.deps.record("configuration_not_changed", by=options.operator.name, how=options.how, reason=str(error))
            raise


def _raise_on_errors(findings: tuple[Finding, ...]) -> None:
    if _has_errors(findings):
        raise ChangeRefused("unusable", "nothing was changed, because the resources have errors", findings)


def _has_errors(findings: Iterable[Finding]) -> bool:
    return any(each.level is Level.ERROR for each in findings)
