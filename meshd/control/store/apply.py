"""Applies an operator's change: plans it, validates it, writes it to the store, and waits until it is in force."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, Protocol, TypeVar

import attrs
import trio

from meshd.config.documents.source import downgrade_foreign_file_findings
from meshd.config.documents.text import WrittenResource, read_written, stamp_of
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Key
from meshd.config.yaml.loader import Loader
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.ca.issuer import Refusal
from meshd.control.sources.sidecars.workloads import restore_generated_services
from meshd.control.store.changes import AnnouncedChange, Change
from meshd.control.store.history import VersionHistory
from meshd.control.store.plan import (
    Action,
    ChangeNotPossible,
    ConcurrentChange,
    Held,
    NotWritable,
    Plan,
    Present,
    Step,
    WritableStore,
    digest_of,
    plan_apply,
    plan_delete,
    plan_texts,
)
from meshd.protocol.messages.operator import SentText

# A store with its own validation, such as a Kubernetes API server. It may also change the resources.


@attrs.frozen
class ApplyOptions:
    """How to apply a change."""

    looking: bool = False
    """A dry run. Also show changes that are not possible."""
    force: bool = False
    """Overwrite fields of other owners."""
    whole: bool = False
    """Restore the complete earlier resources, and remove fields that others have added since."""
    unasked: bool = False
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
    """The writing side of such a store."""

    def read_text(self, name: str) -> bytes | None:
        """See ``WritableStore``."""
        ...

    def keys_of(self, names: Iterable[str]) -> tuple[Key, ...]:
        """Return the resources in these texts."""
        ...

    async def present(self, keys: Iterable[Key]) -> Present:
        """Return the present content of these resources.

        Raises:
            Unwanted: the store does not have their kinds.
            NotWritable: the store does not respond.
        """
        ...

    async def rehearse(self, plan: Plan, way: ApplyOptions) -> DryRunResult:
        """Validate a plan without writing it. Raises as ``present``, and ``ConcurrentChange``."""
        ...


# Applies changes of operators: plan, validate, write, and wait until the change is in force.

log = logging.getLogger(__name__)

SECONDS = 1.0
PATIENCE: Final = 15 * SECONDS
"""How long to wait until a written change is in force. A store with 20,000 files needs several seconds."""
LOOK: Final = 0.02 * SECONDS

T = TypeVar("T")


class Work(Protocol):
    """Runs slow functions in a thread, so that they do not block the event loop."""

    def __call__(self, function: Callable[[], T], /) -> Awaitable[T]: ...


@attrs.frozen
class ChangeDependencies:
    """The parts of the control plane that are necessary for changes of the configuration."""

    shelf: WritableStore | None
    """The store to write to. None: it is read-only, and ``elsewhere`` says where to change the configuration."""
    elsewhere: str
    held: Callable[[], Held]
    name_of: Callable[[str], str]
    documents: Callable[[], tuple[Document, ...]]
    """Returns all resources in force."""
    judge: Callable[[tuple[Document, ...], tuple[Document, ...]], tuple[Finding, ...]]
    """Returns the findings of new resources that the old ones did not have. Slow."""
    look: Callable[[], None]
    """Starts reading the store."""
    settled: Callable[[], bool]
    """Returns whether the whole content of the store is in force."""
    record: Callable[..., None]
    """Writes a line of the audit log. If this fails, the change is rejected."""
    work: Work
    keeper: ValidatingStore | None = None
    """A store with its own validation, instead of a shelf."""
    registered: Callable[[], tuple[Document, ...]] = tuple
    """Returns the generated resources of all registered workloads."""
    unread: Callable[[], str] = str
    """Returns why the store cannot be read, "" if it can."""
    without_certificate: Level | None = Level.ERROR
    """See ``Loader``."""

    def read_text(self, name: str) -> bytes | None:
        """Read a text of the store. Return None if it does not exist, or the store has no texts."""
        store = self.shelf or self.keeper
        return store.read_text(name) if store is not None else None


@attrs.frozen
class ConfigurationChange:
    """How to apply a change; see ``ChangeRequest``."""

    operator: Operator
    how: str
    dry_run: bool = False
    force: bool = False
    since: str = ""
    whole: bool = False
    """See ``FilterChainContext``."""


@attrs.frozen
class Done:
    """The changes that were made, or would be made by a dry run."""

    plan: Plan
    findings: tuple[Finding, ...] = ()


class Refused(ChangeNotPossible):
    """The resources have errors."""

    def __init__(self, code: str, reason: str, findings: tuple[Finding, ...]) -> None:
        super().__init__(code, [reason])
        self.findings = findings


@attrs.define(eq=False)
class ConfigurationChanger:
    """Changes the configuration, one request after the other."""

    ground: ChangeDependencies
    chronicle: VersionHistory
    _turn: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    async def wait_ready(self) -> None:
        """Wait until the store has been read.

        Raises:
            Refusal: it cannot be read.
        """
        why = ""
        with trio.move_on_after(PATIENCE):
            while not why:
                if self.chronicle.version:
                    return
                why = self.ground.unread()
                await trio.sleep(0 if why else LOOK)
        raise Refusal(503, "not_ready", f"the control plane has not read its store yet{': ' if why else ''}{why}")

    async def apply(self, texts: Sequence[SentText], namespace: str, wish: ConfigurationChange) -> Done:
        """Create or update the resources in these texts.

        Raises:
            Unwanted: this is not possible or not allowed.
            NotWritable, Overtaken: see ``WritableStore``.
        """
        wanted, findings = await self.ground.work(partial(self._read, texts, namespace))
        keys = [each.key for each in wanted]
        return await self._change(wish, keys, lambda there: plan_apply(wanted, there, looking=wish.dry_run), findings)

    async def delete(self, keys: Iterable[Key], wish: ConfigurationChange, *, missing: bool = False) -> Done:
        """Delete resources. Raises as ``apply``."""
        wanted = dict.fromkeys(keys)
        others = {each.key: each.origin for each in self.ground.documents() if each.key in wanted}
        make = partial(plan_delete, wanted, missing=missing, others=others)
        return await self._change(wish, wanted, make)

    async def restore(self, texts: Mapping[str, bytes | None], wish: ConfigurationChange) -> Done:
        """Restore texts of an older version. Raises as ``apply``."""
        wanted = () if self.ground.keeper is None else self.ground.keeper.keys_of(texts)
        return await self._change(attrs.evolve(wish, whole=True), wanted, lambda there: plan_texts(texts, there))

    async def keys_of(self, texts: Sequence[SentText], namespace: str) -> tuple[Key, ...]:
        """Return the keys of the resources in texts, even if the resources have errors."""
        if not texts:
            return ()
        return tuple(each.key for each in (await self.ground.work(partial(self._read, texts, namespace)))[0])

    def _read(
        self, texts: Sequence[SentText], namespace: str
    ) -> tuple[tuple[WrittenResource, ...], tuple[Finding, ...]]:
        return _read(texts, Loader(namespace=namespace, without_certificate=self.ground.without_certificate))

    def texts_then(self, index: int) -> dict[str, bytes | None]:
        """Return the texts that were different after a change in the history, with their content at that time.

        Slow.

        Raises:
            Unwanted: one of them is not stored, or meshd cannot write to the store.
        """
        if self.ground.shelf is None and self.ground.keeper is None:
            raise ChangeNotPossible("elsewhere", [self.ground.elsewhere])
        then = self.chronicle.past.texts_then(index)
        return {name: self._text_then(name, digest) for name, digest in then.items()}

    def steps_of(self, change: Change) -> tuple[Step, ...]:
        """Return the effect of a change in the history on each resource. Slow. Raises as ``texts_then``."""
        before = {name: self._text_then(name, digests[0]) for name, digests in change.texts.items()}
        after = {name: self._text_then(name, digests[1]) for name, digests in change.texts.items()}
        then = Present(Held(), str, str, before.__getitem__)
        return tuple(step for step in plan_texts(after, then).steps if step.action is not Action.UNCHANGED)

    def _text_then(self, name: str, digest: str) -> bytes | None:
        if not digest:
            return None
        try:
            text = self.chronicle.history.text(digest)
        except OSError as error:
            raise ChangeNotPossible(
                "not_kept", [f"the earlier content of {name} cannot be read: {error.strerror}"]
            ) from error
        if text is None:
            raise ChangeNotPossible("not_kept", [f"the earlier content of {name} is not stored any more"])
        return text

    async def _present(self, keys: Iterable[Key]) -> Present:
        """Return the present content of the store, or of these resources.

        Raises:
            Unwanted: meshd cannot write to the store.
        """
        if self.ground.keeper is not None:
            return await self.ground.keeper.present(keys)
        shelf = self.ground.shelf
        if shelf is None:
            raise ChangeNotPossible("elsewhere", [self.ground.elsewhere])
        registered = {each.key: each for each in self.ground.documents() if each.marks is None}
        changed = (each for change in self.chronicle.past.changes for each in change.objects)
        deleted = {name for action, name in changed if action == Action.DELETED}
        return Present(
            self.ground.held(),
            shelf.place_of,
            self.ground.name_of,
            shelf.read_text,
            registered=lambda key: stamp_of(registered[key]) if key in registered else "",
            was_deleted=lambda key: str(key) in deleted,
        )

    async def _change(
        self,
        wish: ConfigurationChange,
        keys: Iterable[Key],
        make: Callable[[Present], Plan],
        findings: tuple[Finding, ...] = (),
    ) -> Done:
        async with self._turn:
            await self.wait_ready()
            if wish.since and not self.chronicle.version.startswith(wish.since):
                now = f"the version in force is not {wish.since} any more, but {self.chronicle.version}"
                raise ChangeNotPossible("conflict", [f"{now}: check the latest changes, then try again"])
            present = await self._present(keys)
            plan = await self.ground.work(lambda: make(present))
            alone = (*findings, *(each for step in plan.steps if step.after for each in step.after.entry.findings))
            _refuse(alone)
            rehearsal = await self._rehearse(plan, wish)
            plan, alone = rehearsal.plan, (*alone, *rehearsal.refused)
            _refuse(alone)
            found = (*alone, *(across := (*rehearsal.found, *await self._judge(plan))))
            if wish.dry_run:
                return Done(plan, found)
            if _errors(across) and not wish.force:
                raise Refused("refused", "nothing was changed, because the change would cause these errors", found)
            if plan.texts:
                await self._write(rehearsal, wish)
            return Done(plan, found)

    async def _rehearse(self, plan: Plan, wish: ConfigurationChange) -> DryRunResult:
        """Let the store validate the plan, if it can."""
        if self.ground.keeper is not None:
            unasked = wish.operator.role < Role.EDITOR
            return await self.ground.keeper.rehearse(plan, ApplyOptions(wish.dry_run, wish.force, wish.whole, unasked))
        shelf = self.ground.shelf
        assert shelf is not None
        return DryRunResult(plan, lambda: shelf.replace(plan.texts, plan.expected))

    async def _judge(self, plan: Plan) -> tuple[Finding, ...]:
        """Return the errors that the plan would add, with all other resources taken into account."""
        before = self.ground.documents()
        there = {document.key for document in before}
        # References to resources of a store that meshd cannot write to are allowed. An operator may create them later.
        changed = [
            step
            for step in plan.steps
            if step.action is not Action.UNCHANGED or (step.problem and step.key not in there)
        ]
        if not changed:
            return ()
        keys = {step.key for step in changed}
        fresh = [step.after.entry.document for step in changed if step.after and step.after.entry.document]
        after = (*(document for document in before if document.key not in keys), *fresh)
        if len(fresh) < len(changed):
            # A deleted Service can have replaced the generated Service of a sidecar.
            after = restore_generated_services(after, self.ground.registered())
        return await self.ground.work(lambda: self.ground.judge(before, after))

    async def _write(self, rehearsal: DryRunResult, wish: ConfigurationChange) -> None:
        plan = rehearsal.plan
        digests = {name: digest_of(text) for name, text in plan.texts.items()}
        objects = [f"{step.action} {step.key}" for step in plan.steps if step.action is not Action.UNCHANGED]
        # A change without an audit record must not happen.
        self.ground.record("configuration_changed", by=wish.operator.name, how=wish.how, objects=", ".join(objects))
        before = {name: digest for name, digest in plan.expected.items() if name in digests}
        told = AnnouncedChange(wish.operator.name, wish.how, digests, before)
        try:
            await self.ground.work(lambda: self.chronicle.history.tell(told))
        except OSError as error:
            raise NotWritable(f"the state directory cannot be written: {error.strerror}") from error
        try:
            await rehearsal.write()
        except (ConcurrentChange, NotWritable) as error:
            self.ground.record("configuration_not_changed", by=wish.operator.name, how=wish.how, reason=str(error))
            raise
        self.ground.look()
        with trio.move_on_after(PATIENCE):
            while True:
                if self.ground.settled() and self.chronicle.settled:
                    return
                await trio.sleep(LOOK)
        log.warning("a change is written, but the store has not been read since")


def _read(texts: Sequence[SentText], loader: Loader) -> tuple[tuple[WrittenResource, ...], tuple[Finding, ...]]:
    """Return the resources of a request, and the findings about invalid parts."""
    wanted: list[WrittenResource] = []
    findings: list[Finding] = []
    for text in texts:
        objects, others = read_written(loader, text.text, text.name)
        wanted += objects
        findings += [
            each
            for entry in others
            for each in (entry if text.named else downgrade_foreign_file_findings(entry)).findings
        ]
    return tuple(wanted), tuple(findings)


def _refuse(findings: tuple[Finding, ...]) -> None:
    if _errors(findings):
        raise Refused("unusable", "nothing was changed, because the resources have errors", findings)


def _errors(findings: Iterable[Finding]) -> int:
    return sum(each.level is Level.ERROR for each in findings)
