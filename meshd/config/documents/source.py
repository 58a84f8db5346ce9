"""The complete set of documents of one source, valid and invalid ones, and the interface of sources. Pure."""

from __future__ import annotations

import math
import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import chain
from typing import Any, Final, Generic, Protocol, TypeAlias, TypeVar, runtime_checkable

import attrs

from meshd.config.documents.confinement import confined, confinement_problems
from meshd.config.documents.substitute import reduced_resource, restrictive_policy
from meshd.config.kinds.fields import TRUE
from meshd.config.kinds.problems import NO_OBJECT, Level, limit_problems
from meshd.config.kinds.registry import CORE, GATEWAY_API, NETWORKING
from meshd.config.kinds.security import DRY_RUN
from meshd.config.model.findings import CANNOT_BE_READ, Finding, load_findings, problem_finding
from meshd.config.validation.registry import validate_written
from meshd.config.yaml.document import Document, Key, Origin
from meshd.config.yaml.loader import Loader, LoadResult
from meshd.config.yaml.namespaces import directory_namespace
from meshd.config.yaml.protections import PROTECTION_KINDS
from meshd.errors import MeshdError
from meshd.incremental.persistent import ChunkCache, SortedMap, changed_keys
from meshd.text import look_up_json

T = TypeVar("T")

Place: TypeAlias = tuple[Key, str]
"""A resource, and the file that contains it."""
Texts: TypeAlias = Mapping[str, tuple[str, bytes]]
"""The digest and the text of each file."""

_SLASH = re.compile("/")

GENERATED_RANK: Final = 0.0
"""The priority of objects that meshd created itself."""
DEFAULT_RANK: Final = 0.25
"""The priority of the defaults of `meshd up`. They replace generated objects, and all others replace them."""
REGISTRY_RANK: Final = 0.5
"""The priority of objects from a registry. If several registries have the same service, it is one service, and no error."""
OPERATOR_RANK: Final = 1.0
"""The priority of objects that an operator wrote."""


@attrs.frozen
class Entry:
    """One object of a source.

    ``document`` is None if it cannot be used; ``findings`` have the reason. ``key`` is None if even its name is
    unknown. ``file`` is its position.
    """

    key: Key | None = None
    document: Document | None = None
    findings: tuple[Finding, ...] = ()
    rank: float = GENERATED_RANK
    """The priority if an object exists twice: from ``GENERATED_RANK`` to ``OPERATOR_RANK``, or more."""
    file: str = ""
    invalid: Document | None = None
    """The document if it violates a rule; without its resource if that could not be read."""
    readable: Document | None = None
    """For an object with unknown fields, the object as Istio would read it. It is only for analyses and is never in
    force."""
    stand_in: Document | None = None
    """The substitute for an invalid object without a valid version (``substitute.py``)."""
    creates: Key | None = None
    """The Secret that another program creates for the object."""
    may_protect: bool = False
    """Whether it cannot be used, and may be meant to decide about access (``hold.py``)."""


@attrs.frozen
class Pending:
    """A change of files that is not published yet, because its writer may not have finished."""

    delay: float
    """Seconds until the files must be read again."""
    is_held: bool = False
    """Whether it waits for seconds, and not only for a moment."""
    keys: frozenset[Key] = frozenset()
    """The resources that it changes."""
    is_first: bool = False
    """Whether there is no earlier reading, so that nothing can be published."""
    since: float = -math.inf
    """All that was read before this time is published."""


@attrs.frozen
class Hold:
    """A store has an unreadable or misplaced protection, so other sources must publish no new route either."""

    cause: str
    since: float
    """Seconds since the epoch."""
    namespaces: frozenset[str] | None = None
    """Those whose services the protection may be meant for; None for all."""


@attrs.frozen
class SourceSet:
    """Everything that a source has now.

    ``uncertain``: files and directories (ending in ``/``) that could not be read completely. An object that came from
    there and is missing now was not deleted.
    """

    name: str
    entries: Sequence[Entry] = ()
    """Unchanged entries should be the same objects as in the last set; a large set should be ``Chunks``."""
    findings: tuple[Finding, ...] = ()
    uncertain: tuple[str, ...] = ()
    remembered: tuple[Entry, ...] = attrs.field(default=(), eq=False)
    """The objects that were in force before the process restarted. Sent only once, at the start, and only if they still
    matter."""
    debounced: bool = attrs.field(default=False, eq=False)
    """Whether the source has already waited for all changes that belong together."""
    cluster: str | None = None
    """The name of its Kubernetes cluster, "" for the control plane's own; None for other sources."""
    listed: bool = False
    """Whether it has all Pods and Services of that cluster, from the API server."""
    kept: Mapping[Place, str] | None = attrs.field(default=None, hash=False)
    """``Reading.kept`` of a directory. If it is None, all objects of uncertain files stay in force."""
    stale: str = ""
    """Why the set may be older than the source; "" if it is not."""
    pending: Pending | None = attrs.field(default=None, eq=False)
    as_written: Sequence[Entry] | None = attrs.field(default=None, eq=False)
    """The entries of the store, if some of them are held back (``hold.py``)."""
    hold: Hold | None = None

    def keeps(self, place: Place) -> bool:
        """Whether an object that is missing in the set stays in force."""
        if self.kept is None:
            return self.is_uncertain(place[1])
        return place in self.kept

    def is_uncertain(self, file: str) -> bool:
        """Whether an object from this file may still exist."""
        paths = self._uncertain
        if not paths:
            return False
        # The files of the directory "." have the empty prefix.
        return file in paths or "" in paths or any(file[: slash.end()] in paths for slash in _SLASH.finditer(file))

    @cached_property
    def _uncertain(self) -> frozenset[str]:
        # This runs for each file that has disappeared, and there may be as many uncertain files.
        return frozenset(self.uncertain)

    @classmethod
    def of(cls, name: str, documents: Iterable[Document]) -> SourceSet:
        """A set of documents that meshd created itself."""
        return cls(name, tuple(Entry(document.key, document, file=document.origin.file) for document in documents))


class GeneratedEntries(Generic[T]):
    """The entries of a source that creates the documents of each service with a function."""

    def __init__(self, make: Callable[[T], Iterable[Document]]) -> None:
        self._make = make
        self._services: Mapping[Any, T] = {}
        self._entries: SortedMap[Any, Sequence[Entry]] = SortedMap()
        self._flat = ChunkCache[Sequence[Entry], Entry](chain.from_iterable)

    def of(self, services: Mapping[Any, T]) -> Sequence[Entry]:
        """The entries in the order of the keys. The caller must not change the mapping later."""
        changed = {
            key: SourceSet.of("", self._make(services[key])).entries if key in services else None
            for key in changed_keys(self._services, services)
        }
        self._services, self._entries = services, self._entries.updated(changed)
        return self._flat(self._entries.values())


@attrs.frozen
class ListedClusters:
    """The clusters whose Pods and Services are known now. An object that is missing there was deleted."""

    names: frozenset[str] = frozenset()
    complete: bool = False
    """Whether no other source may be a cluster."""


class Source(Protocol):
    """A source of documents.

    It may fail. Then the last published set stays in force, and the supervisor calls ``run`` again after a pause
    (``control/sources/supervisor.py``).
    """

    name: str
    """Its name; it must be unique within a process."""

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        """Publish the complete set now, and again after every change, until cancelled.

        Publishing an unchanged set takes little time. Objects that are missing in the set are deleted, so a source
        that cannot read everything must fail, or name the uncertain files in ``uncertain``.

        Raises:
            MeshdError: The source cannot continue for now; the message has the position and the reason.
            OSError: Likewise.
        """


@runtime_checkable
class LosableSource(Protocol):
    """A source that notices the loss of its content. It reports this with ``loss_finding`` or ``SourceLost``."""

    async def accept_loss(self) -> bool:
        """Take the present content for complete from now on. Return False if nothing is lost."""


class SourceLost(MeshdError):
    """A source has lost its content, and has nothing to publish. It runs again when the loss is accepted."""

    def __init__(self, source: str, problem: str, *, repair: str = "restore it") -> None:
        super().__init__(f"{problem}: {repair}, {_loss_hint(source)}")


def loss_finding(
    source: str, problem: str, *, file: str = "", flags: Sequence[str] = (), repair: str = "restore it"
) -> Finding:
    """The error of a source that still publishes what it has lost. ``flags`` belong to the command in its hint."""
    message = f"{problem}, so its last content stays active: {repair}, {_loss_hint(source, *flags)}"
    return Finding(CANNOT_BE_READ, Level.ERROR, message, origin=Origin(file or source))


def _loss_hint(*arguments: str) -> str:
    return f"or run `meshd accept-loss {shlex.join(arguments)}` to remove what is missing, including policies"


def read_entries(loader: Loader, text: bytes | str, file: str, rank: float = OPERATOR_RANK) -> tuple[Entry, ...]:
    """Read and validate all objects of a text."""
    return tuple(entry_of(loader, loaded, rank) for loaded in loader.load(text, file))


def entry_of(loader: Loader, loaded: LoadResult, rank: float = OPERATOR_RANK) -> Entry:
    """Validate an object that was read."""
    file = loaded.origin.file
    if directory_namespace(file) is None:
        return _validated_entry(loader, loaded, rank)
    return _confined_entry(_validated_entry(loader.for_file(file), loaded, rank))


def _confined_entry(entry: Entry) -> Entry:
    """An entry of a namespace directory. Its substitute must not affect other namespaces either."""
    document = entry.document
    if document is None:
        return attrs.evolve(entry, stand_in=entry.stand_in and confined(entry.stand_in))
    errors = tuple(problem_finding(problem, document) for problem in confinement_problems(document))
    remainder = confined(document)
    if not errors:
        return attrs.evolve(entry, document=remainder)
    stand_in = remainder and attrs.evolve(remainder, stands_in=True)
    return attrs.evolve(entry, document=None, findings=(*errors, *entry.findings), invalid=document, stand_in=stand_in)


def _validated_entry(loader: Loader, loaded: LoadResult, rank: float) -> Entry:
    findings = load_findings(loaded)
    document, invalid = loaded.document, loaded.without_resource
    if document is not None:
        try:
            problems = validate_written(document, loaded.value, loader.without_certificate)
        except Exception as bug:  # noqa: BLE001
            problems, loaded = (loader.report_bug(bug, document.key),), attrs.evolve(loaded, document=None)
        findings += tuple(problem_finding(problem, document) for problem in limit_problems(problems))
        if any(finding.level is Level.ERROR for finding in findings):
            document, invalid = None, document
    substitute = None if document else _substitute_for(loader, loaded)
    may_protect = document is None and _may_protect(loaded, substitute)
    file, readable = loaded.origin.file, loaded.readable
    return Entry(loaded.key, document, findings, rank, file, invalid, readable, substitute, loaded.creates, may_protect)


def _substitute_for(loader: Loader, loaded: LoadResult) -> Document | None:
    # What was allowed for another namespace must not be allowed for this one. What it denies stays as it is.
    strictest = loaded.is_misplaced and look_up_json(loaded.value, "spec", "action") != "DENY"
    return restrictive_policy(loader, loaded, strictest=strictest) or reduced_resource(loader, loaded)


def _may_protect(loaded: LoadResult, substitute: Document | None) -> bool:
    """Whether an invalid object could deny a caller."""
    if loaded.key is None:
        return loaded.may_protect
    if loaded.key.kind not in PROTECTION_KINDS:
        # Only those of these objects that could refuse a request have a substitute.
        return substitute is not None and loaded.key.group not in (CORE, NETWORKING, GATEWAY_API)
    is_dry_run = look_up_json(loaded.value, "metadata", "annotations", DRY_RUN) in (True, *TRUE)
    is_audit = look_up_json(loaded.value, "spec", "action") == "AUDIT"
    return substitute is not None or not (is_dry_run or is_audit)


def downgrade_foreign_file_findings(entry: Entry) -> Entry:
    """Files of other tools in a configuration directory are not errors."""
    if not any(finding.code == NO_OBJECT for finding in entry.findings):
        return entry
    return attrs.evolve(entry, findings=tuple(attrs.evolve(each, level=Level.INFO) for each in entry.findings))


def uncertain_files(entries: Iterable[Entry]) -> tuple[str, ...]:
    """The files with a part that cannot be read as an object. That part may have been an object before."""

    def unknown(entry: Entry) -> bool:
        return any(finding.level is Level.ERROR or not finding.resource for finding in entry.findings)

    return tuple(sorted({entry.file for entry in entries if entry.key is None and unknown(entry)}))
