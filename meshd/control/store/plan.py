"""Plans which texts of a store must be written so that its resources are as an operator wants them, or explains why that is impossible.

``WritableStore`` is the writing side of a store, and a ``Source`` the reading side.

A text has a name (a file, a key) and contains one or more resources. A change includes the digests of the texts that
it was based on: either all texts change, or none.

An applied resource has a text of its own. meshd does not edit texts that were written by hand, because that would
remove their comments and confuse open editors. It also writes no second copy of such a resource, because one of the
copies would have no effect. Instead, the error message names the place to edit.
"""

from __future__ import annotations

import hashlib
import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from functools import cached_property
from typing import Final, NamedTuple, Protocol

import attrs

from meshd.config.documents.directory import LastGoodStore
from meshd.config.documents.merge import entry_precedence
from meshd.config.documents.source import Entry, SourceSet, Texts, uncertain_files
from meshd.config.documents.text import STAMP, WrittenResource, is_hidden, is_same_secret, read_written
from meshd.config.documents.version import object_digest
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.registry import CORE, FOREIGN_KINDS
from meshd.config.yaml.document import Document, Key, Origin
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.writer import to_yaml
from meshd.control.store.layout import APPLIED_PREFIX
from meshd.control.store.parsed import Parsed, ParsedTexts, Part, part_at
from meshd.errors import MeshdError
from meshd.grouping import grouped
from meshd.incremental.persistent import SortedMap, changed_keys

ABSENT_DIGEST: Final = ""
"""The digest of a text that does not exist."""

MAX_LISTED_REASONS: Final = 10
"""The highest number of reasons in one error message."""


@attrs.frozen
class StoreContent:
    """The result of one read."""

    entries: Sequence[Entry] = ()
    digests: Mapping[str, str] = attrs.field(factory=dict)
    """The digest of every text by its name."""
    dangling: Sequence[str] = ()
    """The names of the links without a target."""

    def places(self, key: Key) -> tuple[Entry, ...]:
        """Return where a resource is defined, valid or not."""
        return tuple(self._places.get(key, ()))

    @cached_property
    def _places(self) -> dict[Key, list[Entry]]:
        return grouped((entry.key, entry) for entry in self.entries if entry.key is not None)


@attrs.define(eq=False)
class RecordingMemory:
    """A store's ``LastGoodStore`` that also records the read files, for changes by operators."""

    memory: LastGoodStore
    name_of: Callable[[str], str]
    """Converts a file path to its name within the store."""
    keep_texts: Callable[[Mapping[str, str], Mapping[str, bytes]], None]
    """Called with the digests of all texts by name, and the new texts by digest."""
    content: StoreContent = attrs.field(factory=StoreContent, init=False)
    _texts: Texts = attrs.field(factory=dict, init=False)

    def keep(self, sources: SourceSet, texts: Texts, loader: Loader) -> SourceSet:
        changed = {file: texts.get(file) for file in changed_keys(self._texts, texts)}
        self._texts = texts
        digests = SortedMap.of(self.content.digests).updated(
            {self.name_of(file): None if text is None else text[0] for file, text in changed.items()}
        )
        self.keep_texts(digests, dict(filter(None, changed.values())))
        missing = (file for file in sources.uncertain if file not in texts and not os.path.exists(file))  # noqa: PTH110
        self.content = StoreContent(sources.as_written or sources.entries, digests, tuple(map(self.name_of, missing)))
        return self.memory.keep(sources, texts, loader)

    def recall_entries(self, wanted: Callable[[Key], bool], loader: Loader) -> Sequence[Entry]:
        return self.memory.recall_entries(wanted, loader)

    def save(self) -> bool:
        return self.memory.save()


_KIND_NAME_COUNTS = Counter(name.lower() for name, _ in {(kind.name, kind.group) for kind in (*KINDS, *FOREIGN_KINDS)})
"""The number of kinds that share a name. Some file systems do not distinguish ``Quota`` and ``quota``."""


class ConcurrentChange(MeshdError):
    """A text has changed since it was read."""


class OutdatedChange(ConcurrentChange):
    """Another change came first. Nothing is written, and a new plan can succeed."""


class NotWritable(MeshdError):
    """The store rejects writes: it is read-only, or full."""


class UncertainWrite(NotWritable):
    """A write has failed, but may have taken effect."""


class WritableStore(Protocol):
    """The writing side of a store."""

    def read_text(self, name: str) -> bytes | None:
        """Return the present text; None if it does not exist.

        Raises:
            OSError: it cannot be read.
        """
        ...

    async def replace(self, texts: Mapping[str, bytes | None], expected: Mapping[str, str]) -> None:
        """Replace texts (None: delete), either all or none of them.

        Args:
            texts: The new texts by name.
            expected: The digests (``digest_of``) of all texts that the change was based on.

        Raises:
            ConcurrentChange: one of them has changed in the meantime.
            NotWritable: the store rejects writes.
        """
        ...


def digest_of(text: bytes | None) -> str:
    """Return the digest of a text."""
    return ABSENT_DIGEST if text is None else hashlib.sha256(text).hexdigest()


def place_of(key: Key) -> str:
    """Return the name for an applied resource: ``applied/default/VirtualService-reviews.yaml``."""
    kind = key.kind if _KIND_NAME_COUNTS[key.kind.lower()] < 2 else f"{key.kind}.{key.group or CORE}"
    name = key.name
    if len(name) > 150:
        # A file name may have 255 bytes, and the staged file has a longer name.
        name = f"{name[:100]}-{digest_of(name.encode())[:16]}"
    return "/".join(filter(None, (APPLIED_PREFIX, key.namespace, f"{kind}-{name}.yaml")))


class ChangeNotPossible(MeshdError):
    """The change is not possible in this way. ``code`` as in a response of the API."""

    def __init__(self, code: str, reasons: Iterable[str]) -> None:
        listed = list(reasons)
        more = len(listed) - MAX_LISTED_REASONS
        super().__init__("; ".join(listed[:MAX_LISTED_REASONS]) + (f"; and {more} more" if more > 0 else ""))
        self.code = code


class Action(StrEnum):
    """The effect of a change on a resource, in kubectl's words."""

    CREATED = "created"
    CONFIGURED = "configured"
    UNCHANGED = "unchanged"
    DELETED = "deleted"


@attrs.frozen
class Step:
    """One resource before and after the change. ``name``: the text that contains it."""

    key: Key
    action: Action
    name: str
    before: WrittenResource | None = None
    after: WrittenResource | None = None
    problem: str = ""
    """Why the change is not possible. It is only set in a dry run."""
    becomes: WrittenResource | None = None
    """The resource as the store would save it, if the store can change it."""


@attrs.frozen
class Plan:
    """The planned changes. ``texts`` and ``expected`` are the arguments of ``WritableStore.replace``."""

    steps: tuple[Step, ...] = ()
    texts: Mapping[str, bytes | None] = attrs.field(factory=dict, repr=False)
    expected: Mapping[str, str] = attrs.field(factory=dict)
    dropped: frozenset[Key] = frozenset()
    """The deleted resources that were in force although their texts did not have them."""


class StoredResource(NamedTuple):
    """The name of a resource's text, and its present form."""

    name: str
    resource: WrittenResource | None = None
    by_hand: Origin | None = None
    """The place of a manual definition. Such a resource cannot be changed here."""


class _Problem(NamedTuple):
    code: str = ""
    message: str = ""


@attrs.define(eq=False)
class StoreView:
    """The present content of the store."""

    content: StoreContent
    place_of: Callable[[Key], str]
    name_of: Callable[[str], str]
    """Converts the file of an origin to the name of a text."""
    read: Callable[[str], bytes | None]
    read_only_reason: Callable[[Key], str] = lambda _key: ""
    """Returns why a resource cannot be changed here; "" if it can."""
    loader: Loader = attrs.field(factory=Loader)
    registered: Callable[[Key], str] = lambda _key: ""
    """Returns the stamp of a resource that exists only because a proxy has registered; "" if there is none."""
    was_deleted: Callable[[Key], bool] = lambda _key: True
    """Whether a resource that does not exist may have been deleted here, and did not only exist in another mesh."""
    in_force: Mapping[str, Sequence[Document]] = attrs.field(factory=dict)
    """The resources in force by the name of their text, which may have a mistake now."""
    last_valid: Mapping[str, Sequence[Document]] = attrs.field(factory=dict)
    """The same, with the overridden definitions. They take effect when the overriding one is removed."""
    cache: ParsedTexts = attrs.field(factory=ParsedTexts)
    is_writable: Callable[[str], bool] = lambda _name: True
    """Whether commands may change a text."""
    expected: dict[str, str] = attrs.field(factory=dict, init=False)
    _texts: dict[str, bytes | None] = attrs.field(factory=dict, init=False)
    _parsed: dict[tuple[str, bytes], Parsed] = attrs.field(factory=dict, init=False)
    _parts: dict[str, Sequence[Part]] = attrs.field(factory=dict, init=False)
    _by_key: dict[tuple[str, Part | None], Mapping[Key, WrittenResource]] = attrs.field(factory=dict, init=False)
    """The resources of a present text, or of one of its documents."""

    def parse(self, name: str, text: bytes | None) -> Parsed:
        """Read a present or planned text as the store does. Return its resources and its other parts."""
        if text is None:
            return (), ()
        if (name, text) not in self._parsed:
            self._parsed[name, text] = self.cache.read(self.loader, text, name)
        return self._parsed[name, text]

    def entries_of(self, name: str, text: bytes | None) -> tuple[Entry, ...]:
        """Return all parts of such a text."""
        resources, others = self.parse(name, text)
        return (*(each.entry for each in resources), *others)

    def text(self, name: str) -> bytes | None:
        """Return a present text. The plan depends on it from now on."""
        if name not in self._texts:
            self._texts[name] = self.read(name)
            self.expected[name] = digest_of(self._texts[name])
        return self._texts[name]

    def expected_for(self, changed: Iterable[str]) -> dict[str, str]:
        """Return the digests that a change of these texts depends on.

        They include each file that may be a link to one of them, so that the store refuses to change it unplanned.
        Such a file has the same content, or is missing, too.
        """
        digests = {digest_of(self.text(name)) for name in changed}
        names = [name for name, digest in self.content.digests.items() if digest in digests] if any(digests) else []
        for name in (*names, *self.content.dangling):
            with suppress(OSError):
                if name not in self.expected and (digest := digest_of(self.read(name))) in digests:
                    self.expected[name] = digest
        return dict(self.expected)

    def objects(self, name: str) -> tuple[WrittenResource, ...]:
        """Return the resources in a text."""
        return self.parse(name, self.text(name))[0]

    def resource_in(self, name: str, key: Key) -> WrittenResource | None:
        """Return a resource, if this text contains it. Usually only its own document is parsed."""
        part = self._likely_part(name, key)
        found = None if part is None else self._resources_of(name, part).get(key)
        return found or self._resources_of(name, None).get(key)

    def _likely_part(self, name: str, key: Key) -> Part | None:
        """Return the document in which the store has last read a resource. Its line numbers may be out of date."""
        text = self.text(name)
        places = [entry for entry in self.content.places(key) if self.name_of(entry.file) == name]
        if text is None or len(places) != 1 or self.expected[name] != self.content.digests.get(name):
            return None
        if name not in self._parts:
            self._parts[name] = self.cache.parts(text, self.expected[name])
        document = places[0].document or places[0].invalid
        return None if document is None else part_at(self._parts[name], document.origin.line)

    def _resources_of(self, name: str, part: Part | None) -> Mapping[Key, WrittenResource]:
        if (name, part) in self._by_key:
            return self._by_key[name, part]
        resources = self.objects(name) if part is None else self.cache.read(self.loader, part[1], name, part[0])[0]
        by_key = {each.key: each for each in reversed(resources)}
        # A listing asks for each resource once, so it need not keep them all.
        if part is None or len(resources) > 1:
            self._by_key[name, part] = by_key
        return by_key

    def holds(self, resource: WrittenResource) -> bool:
        """Whether a resource is unchanged, and only its own text contains it.

        This check is fast and usually sufficient.
        """
        default_place = self.place_of(resource.key)
        if resource.seen or any(
            self.name_of(entry.file) != default_place for entry in self.content.places(resource.key)
        ):
            return False
        text = self.read(default_place)
        if text is None or text != _text_of(resource):
            return False
        self.expected[default_place] = digest_of(text)
        return True

    def find(self, key: Key, *, applied_first: bool = False) -> StoredResource:
        """Find a resource. If it exists twice, ``applied_first`` prefers the applied form.

        Raises:
            ChangeNotPossible: its text is being changed.
        """
        default_place = self.place_of(key)
        names = list(dict.fromkeys(self.name_of(entry.file) for entry in self.content.places(key)))
        for name in sorted(names, key=lambda name: (name == default_place) is not applied_first):
            resource = self.resource_in(name, key)
            if resource is None:
                raise ChangeNotPossible("conflict", [f"{name} is being changed: try again"])
            is_manual = name != default_place or len(self.objects(name)) > 1
            return StoredResource(name, resource, resource.origin if is_manual else None)
        return StoredResource(default_place, self.resource_in(default_place, key))


def plan_apply(wanted: Iterable[WrittenResource], present: StoreView, *, dry_run: bool = False) -> Plan:
    """Plan to create or update resources.

    Args:
        wanted: The resources.
        present: The store.
        dry_run: Whether to include changes that are not possible.

    Raises:
        ChangeNotPossible: one of them is written by hand in another file, occurs twice, or was changed in the meantime.
    """
    steps: dict[Key, Step] = {}
    problems: dict[str, list[str]] = {}
    for resource in wanted:
        key, place = resource.key, present.place_of(resource.key)
        if key not in steps and _is_as_shown(resource, present):
            steps[key] = Step(key, Action.UNCHANGED, place)
            continue
        code, problem = _comparison_problem(resource, present)
        if code and dry_run:
            # Assume that a resource of another store will exist.
            entry = attrs.evolve(resource.entry, findings=()) if code == "elsewhere" else Entry(key)
            steps[key] = Step(key, Action.UNCHANGED, place, None, attrs.evolve(resource, entry=entry), problem)
        elif code:
            problems.setdefault(code, []).append(problem)
        elif key not in steps and present.holds(resource):
            steps[key] = Step(key, Action.UNCHANGED, place, resource, resource)
        else:
            name, before, _ = stored = present.find(key)
            code, problem = _write_problem(resource, stored, steps.get(key), present)
            if problem and not (dry_run and code in ("by_hand", "conflict")):
                problems.setdefault(code, []).append(problem)
            else:
                steps[key] = Step(key, action_of(before, resource), name, before, resource, problem)
    _raise_on_problems(problems)
    return _build_plan(steps.values(), present)


def _is_as_shown(resource: WrittenResource, present: StoreView) -> bool:
    """Whether a resource is unchanged output of ``meshd get`` that cannot be written.

    It has hidden values, or it comes from the registration of a proxy.
    """
    if present.read_only_reason(resource.key):
        return False
    if is_hidden(resource.value):
        before = present.find(resource.key).resource
        return before is not None and is_same_secret(resource, before)
    return (
        not resource.seen
        and not present.content.places(resource.key)
        and present.registered(resource.key) == resource.stamp
    )


def _comparison_problem(resource: WrittenResource, present: StoreView) -> _Problem:
    """Return why a resource cannot be compared. The problem is empty if it can."""
    subject = f"{resource.key} at {resource.origin}"
    if reason := present.read_only_reason(resource.key):
        return _Problem("elsewhere", f"{subject} {reason}")
    if is_hidden(resource.value):
        hint = "replace them with the real values; an editor gets those of all kinds but Secret"
        return _Problem("hidden", f"{subject} has hidden values, as `meshd get` prints them: {hint}")
    return _Problem()


def _write_problem(
    resource: WrittenResource, stored: StoredResource, earlier: Step | None, present: StoreView
) -> _Problem:
    """Return why a resource cannot be written. ``earlier``: a step of the same plan with the same key."""
    key, before = resource.key, stored.resource
    if earlier is not None and earlier.after is not None:
        places = f"at {earlier.after.origin} and at {resource.origin}"
        return _Problem("twice", f"{key} occurs twice: {places}; remove one of them")
    if resource.seen and before is None and present.was_deleted(key):
        return _Problem("conflict", f"{key} has been deleted in the meantime: to create it again, remove its {STAMP}")
    if resource.seen and before is not None and before.stamp not in {resource.seen, resource.stamp}:
        hint = f"get the latest version, or remove its {STAMP}"
        return _Problem("conflict", f"{key} has changed since you read it: {hint}")
    if stored.by_hand is not None and before is not None and before.stamp != resource.stamp:
        return _Problem("by_hand", _handwritten_message(key, stored.by_hand))
    if before is None and (others := present.objects(stored.name)):
        return _Problem("by_hand", f"{key} needs {stored.name}, which contains {others[0].key}: rename the file")
    return _Problem()


def plan_delete(
    keys: Iterable[Key],
    present: StoreView,
    *,
    missing: bool = False,
    others: Mapping[Key, Origin] | None = None,
    kept: Mapping[Key, str] | None = None,
) -> Plan:
    """Plan to delete resources.

    Args:
        keys: The resources.
        present: The store.
        missing: Whether to ignore resources that do not exist.
        others: The origins of all resources, including those outside the store.
        kept: Those of the resources that are in force without a text, each with the name of its last one.

    Raises:
        ChangeNotPossible: one of them does not exist, or is written by hand in a file.
    """
    steps: list[Step] = []
    problems: dict[str, list[str]] = {}
    kept = kept or {}
    dropped: list[Step] = []
    for key in dict.fromkeys(keys):
        if elsewhere := present.read_only_reason(key):
            problems.setdefault("elsewhere", []).append(f"{key} {elsewhere}")
            continue
        name, before, by_hand = present.find(key, applied_first=True)
        if key in kept and (before is None or by_hand is not None):
            dropped.append(Step(key, Action.DELETED, kept[key]))
        elif before is None:
            if not missing:
                origin = (others or {}).get(key)
                reason = f": it comes from {origin}, so remove it there, or replace it in the store" if origin else ""
                problems.setdefault("not_found", []).append(f"there is no {key} in the store{reason}")
        elif by_hand is not None:
            problems.setdefault("by_hand", []).append(_handwritten_message(key, by_hand))
        else:
            steps.append(Step(key, Action.DELETED, name, before))
    _raise_on_problems(problems)
    return attrs.evolve(_build_plan(steps, present), steps=(*steps, *dropped), dropped=frozenset(kept))


def join_plans(applied: Plan, deleted: Plan) -> Plan:
    """Return one plan that does the work of ``plan_apply`` and of ``plan_delete``.

    Raises:
        ChangeNotPossible: a resource is in both.
    """
    if both := {step.key for step in applied.steps} & {step.key for step in deleted.steps}:
        raise ChangeNotPossible("twice", sorted(f"{key} cannot be both applied and deleted" for key in both))
    steps = (*applied.steps, *deleted.steps)
    return Plan(steps, {**applied.texts, **deleted.texts}, {**applied.expected, **deleted.expected}, deleted.dropped)


def plan_texts(texts: Mapping[str, bytes | None], present: StoreView) -> Plan:
    """Plan to restore whole texts. Texts with equal resources stay as they are, with their comments.

    Raises:
        ChangeNotPossible: a resource of a file that commands may not change would be different.
    """
    if not all(map(present.is_writable, texts)):
        texts = _writable_texts(texts, present)
    # An empty file counts as one that a program has just begun to write.
    changed = {
        name: b"\n" if text == b"" else text for name, text in texts.items() if _must_restore(name, text, present)
    }
    in_force = {each.key: name for name in changed for each in present.in_force.get(name, ())}
    keys = {
        each.key for name, text in texts.items() for each in (*present.objects(name), *present.parse(name, text)[0])
    }
    keys.update(in_force)
    # A resource may move to another text, or be defined there, too.
    names = sorted({*texts, *(present.name_of(entry.file) for key in keys for entry in present.content.places(key))})
    before = _by_key(each for name in names for each in present.objects(name))
    after = _by_key(
        each
        for name in names
        for each in present.parse(name, changed.get(name, present.text(name)))[0]
        if name in changed or each.entry.document is not None
    )
    steps: list[Step] = []
    for key in sorted(keys, key=str):
        old, new = before.get(key), after.get(key)
        if old is not None and in_force.get(key, old.origin.file) != old.origin.file:
            # The last valid version of another text is in force instead.
            old = None
        if new is not None:
            action = Action.CONFIGURED if old is None and key in in_force else action_of(old, new)
            steps.append(Step(key, action, new.origin.file, old, new))
        else:
            name = in_force.get(key, old.origin.file if old else "")
            steps.append(Step(key, Action.DELETED if name in changed else Action.UNCHANGED, name, old))
    return Plan(tuple(steps), changed, present.expected_for(changed))


def _writable_texts(texts: Mapping[str, bytes | None], present: StoreView) -> dict[str, bytes | None]:
    """Leave out the texts that commands may not change, and the applied copies of their resources.

    Resources are compared, not texts, because one may have moved to another file, or between a file and ``applied``.
    """
    keys = {
        each.key for name, text in texts.items() for each in (*present.objects(name), *present.parse(name, text)[0])
    }
    names = {*texts, *(present.name_of(entry.file) for key in keys for entry in present.content.places(key))}
    now = _by_key(each for name in names for each in present.objects(name))
    then = _by_key(each for name in names for each in present.parse(name, texts.get(name, present.text(name)))[0])
    copies, reasons = set(), []
    for key in sorted(keys, key=str):
        versions = (now.get(key), then.get(key))
        files = [each.origin.file for each in versions if each and not present.is_writable(each.origin.file)]
        if not files:
            continue
        copies.add(present.place_of(key))
        if len(set(map(_content_of, versions))) > 1:
            reasons.append(f"{key} has changed in {files[0]}, which no command writes: restore that file first")
    if reasons:
        raise ChangeNotPossible("by_hand", reasons)
    return {name: text for name, text in texts.items() if present.is_writable(name) and name not in copies}


def _content_of(resource: WrittenResource | None) -> str:
    if resource is None:
        return ""
    return resource.stamp if resource.entry.document is None else object_digest(resource.entry.document)


def _must_restore(name: str, text: bytes | None, present: StoreView) -> bool:
    before, after = (
        {each.key: each.stamp for each in present.parse(name, one)[0]} for one in (present.text(name), text)
    )
    keeps_last_valid = any(each.key not in after for each in present.last_valid.get(name, ()))
    return before != after or (keeps_last_valid and (text is None or text != present.text(name)))


def _by_key(resources: Iterable[WrittenResource]) -> dict[Key, WrittenResource]:
    """Return the definition that counts for each resource."""
    ordered = sorted(resources, key=lambda each: entry_precedence(each.entry) if each.entry.document else ())
    return {each.key: each for each in ordered}


def _build_plan(steps: Iterable[Step], present: StoreView) -> Plan:
    done, texts = tuple(steps), dict[str, bytes | None]()
    for step in done:
        if step.action is Action.UNCHANGED:
            continue
        if not step.problem and uncertain_files(present.entries_of(step.name, present.text(step.name))):
            reason = f"{step.name} has a part that is not a resource and would be lost: correct or remove it first"
            raise ChangeNotPossible("by_hand", [reason])
        texts[step.name] = _verified_text(step.after, step.name, present) if step.after else None
    return Plan(done, texts, present.expected_for(texts))


def _verified_text(written: WrittenResource, name: str, present: StoreView) -> bytes:
    """Return a text from which the store reads exactly this resource."""
    if written.entry.document is None:
        # Its findings prevent the change.
        return _text_of(written)
    for text in _possible_texts(written):
        if [(each.key, each.stamp) for each in present.parse(name, text)[0]] == [(written.key, written.stamp)]:
            return text
    reason = (
        f"{written.key} at {written.origin} would be read differently from the store: write it as a plain YAML document"
    )
    raise ChangeNotPossible("unusable", [reason])


def _possible_texts(written: WrittenResource) -> Iterator[bytes]:
    """Yield those with the user's comments first. The line ends after a final block scalar belong to its value."""
    yield (text := _text_of(written))
    yield from (text.removesuffix(b"\n"), text + b"\n")
    yield to_yaml(written.content).encode("utf-8", "replace")


def _text_of(written: WrittenResource) -> bytes:
    """Return the text of a resource, so that it is the same resource wherever it is read."""
    if written.seen:
        written = _reparse(written, written.with_metadata(STAMP, ""))
    if written.key.namespace not in ("", DEFAULT_NAMESPACE) and not written.value["metadata"].get("namespace"):
        return written.with_metadata("namespace", written.key.namespace).encode("utf-8", "replace")
    return written.text.encode("utf-8", "replace")


def _reparse(written: WrittenResource, text: str) -> WrittenResource:
    return read_written(Loader(namespace=written.key.namespace), text, written.origin.file)[0][0]


def action_of(before: WrittenResource | None, after: WrittenResource | None) -> Action:
    """Return the effect on a resource."""
    if before is None:
        return Action.CREATED
    if after is None:
        return Action.DELETED
    return Action.UNCHANGED if before.stamp == after.stamp else Action.CONFIGURED


def _handwritten_message(key: Key, origin: Origin) -> str:
    return f"{key} is written by hand at {origin}: change it there, or remove it from that file first"


def _raise_on_problems(problems: Mapping[str, list[str]]) -> None:
    if problems:
        raise ChangeNotPossible(next(iter(problems)), [each for group in problems.values() for each in group])
