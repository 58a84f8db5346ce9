"""The recorded changes of the configuration, and their form for operators, without secrets. Pure."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final

import attrs

from meshd.config.documents.text import STAMP, as_object, without_secrets
from meshd.config.documents.version import version_of
from meshd.config.kinds.kubernetes import Service
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import GATEWAY_NAMESPACE, MESH
from meshd.config.yaml.annotations import PUBLISHED_ANNOTATION
from meshd.config.yaml.document import CLUSTER_PREFIX, HOST_LABEL_FILE, Document, Key
from meshd.config.yaml.writer import to_yaml
from meshd.control.store.plan import Action, ChangeNotPossible, Step, StoreView
from meshd.incremental.persistent import changed_keys
from meshd.masking import mask_text
from meshd.protocol.messages.operator import FindingRow, ObjectChange, ObjectRow, PastChange
from meshd.units import MIB

MAX_CHANGES: Final = 200
"""The number of stored changes."""
MAX_OBJECTS_PER_CHANGE: Final = 100
"""The number of resource names in one change."""

FIRST_SEEN: Final = "first seen"
"""``Change.how`` of the beginning of a history."""

ROLLBACK: Final = "rollback"
"""The first word in ``Change.how`` of a rollback by an operator or a guard."""

UNKNOWN: Final = "unknown"
"""The digest of a text whose content is unknown."""

Marks = Mapping[str, str]
Digests = Mapping[str, str]

MAX_RESPONSE_LENGTH: Final = 32 * MIB
"""The highest number of characters in one response."""
INVALID_VERSION_NOTE: Final = "this version has errors and is not applied; the last valid version stays active"


@attrs.frozen
class AnnouncedChange:
    """The announced change of an operator."""

    by: str = ""
    how: str = ""
    """``apply``, ``delete``, ``rollback to 3f2a9c1b7e4d``."""
    texts: Digests = attrs.field(factory=dict)
    """The digests of the new texts by name."""
    before: Digests = attrs.field(factory=dict)
    """The digests of the present texts. They may have changed since the last version, for example in a comment."""


@attrs.frozen
class Change:
    """One change, with the version that it created.

    ``by`` is an operator, "" if the change came from outside; ``files`` are the texts that were edited by hand.
    """

    version: str
    time: float
    by: str = ""
    how: str = ""
    files: tuple[str, ...] = ()
    objects: tuple[tuple[str, str], ...] = ()
    """``("created", "VirtualService default/reviews")``; the first ``MAX_OBJECTS_PER_CHANGE`` of ``count``."""
    count: int = 0
    texts: Mapping[str, tuple[str, str]] = attrs.field(factory=dict)
    """The digests before and after the change by name; "" where there was no text."""


@attrs.frozen
class ConfigurationHistory:
    """The present configuration, and the changes that led to it, the newest first."""

    marks: Marks = attrs.field(factory=dict)
    digests: Digests = attrs.field(factory=dict)
    changes: tuple[Change, ...] = ()
    release: str = ""

    @property
    def version(self) -> str:
        """The present version; "" before the first one."""
        return self.changes[0].version if self.changes else ""

    def find(self, version: str) -> int | None:
        """Return the latest change that created a version. The first digits of the version are sufficient."""
        indexes = (index for index, change in enumerate(self.changes) if version and change.version.startswith(version))
        return next(indexes, None)

    @property
    def ends_with_rollback(self) -> bool:
        """Whether the latest change has undone an earlier one."""
        latest, *earlier = self.changes
        if latest.by or latest.files or not latest.texts:
            return latest.how.startswith(ROLLBACK)
        # A cluster does not tell why another control plane or kubectl has written, so the content decides.
        replaced = {(name, before) for change in earlier for name, (before, _) in change.texts.items()}
        return all((name, after) in replaced for name, (_, after) in latest.texts.items())

    def edits_since(self, version: str) -> list[Change]:
        """Return the changes of the store after a version. Clusters and registries also create versions."""
        return [change for change in self.changes[: self.find(version)] if change.texts]

    def texts_after(self, index: int) -> dict[str, str]:
        """Return the texts that were different after a change, with their digests at that time."""
        then: dict[str, str] = {}
        for change in self.changes[:index]:
            then |= {name: before for name, (before, _) in change.texts.items()}
        return then

    def named_digests(self) -> Iterator[str]:
        """Yield the digests of all texts that changes name."""
        for change in self.changes:
            for pair in change.texts.values():
                yield from filter(None, pair)


def extend_history(
    history: ConfigurationHistory,
    marks: Marks,
    digests: Digests,
    announced: AnnouncedChange,
    *,
    now: float,
    release: str,
    default_author: str = "",
    hash_marks: Callable[[Marks], str] = version_of,
) -> ConfigurationHistory:
    """Return the history with the present configuration, if it has changed.

    Args:
        history: The previous history.
        marks: The marks of the resources in force.
        digests: The digests of the texts that contain them.
        announced: The last announced change of an operator.
        now: Seconds since the epoch.
        release: The release of meshd.
        default_author: The author of changes without edited texts or a new release.
        hash_marks: Returns the version.
    """
    version = hash_marks(marks)
    if history.changes and version == history.version:
        return attrs.evolve(history, digests=digests) if UNKNOWN in history.digests.values() else history
    if not history.changes:
        return ConfigurationHistory(marks, digests, (Change(version, now, how=FIRST_SEEN, count=len(marks)),), release)
    texts = {
        name: (history.digests.get(name, ""), digests.get(name, ""))
        for name in sorted(changed_keys(history.digests, digests))
        if history.digests.get(name) != digests.get(name)
    }
    announced_names = {
        name
        for name, after in announced.texts.items()
        if after == digests.get(name, "") != announced.before.get(name, history.digests.get(name, ""))
    }
    # A new comment or file name has created no version. The previous version gets it, and older ones keep their texts.
    edited = {
        name: history.digests.get(name, "")
        for name, before in (announced.before.items() if announced_names else ())
        if before != history.digests.get(name, "")
    }
    texts |= {name: (announced.before[name], digests.get(name, "")) for name in edited}
    previous, *older = history.changes[: MAX_CHANGES - 1]
    if pinned := {name: (digest, digest) for name, digest in edited.items() if digest != UNKNOWN}:
        previous = attrs.evolve(previous, texts={**pinned, **previous.texts})
    # Objects of a cluster are not files that a user has edited. Their author is unknown here.
    files = tuple(
        name
        for name, (before, after) in texts.items()
        if before != after and name not in announced_names and not name.startswith(CLUSTER_PREFIX)
    )
    fallback = default_author if texts or release == history.release else f"meshd {release}"
    objects = tuple(_changed_resources(history.marks, marks))
    change = Change(
        version,
        now,
        announced.by if announced_names else "",
        announced.how if announced_names else "" if files else fallback,
        files,
        objects[:MAX_OBJECTS_PER_CHANGE],
        len(objects),
        texts,
    )
    return ConfigurationHistory(marks, digests, (change, previous, *older), release)


def _changed_resources(before: Marks, after: Marks) -> Iterator[tuple[str, str]]:
    for name in sorted(changed_keys(before, after)):
        if name not in before:
            yield "created", _display_name(name)
        elif name not in after:
            yield "deleted", _display_name(name)
        elif before[name] != after[name]:
            yield "configured", _display_name(name)


def _display_name(identity: str) -> str:
    """Return the name in the usual form: ``VirtualService default/reviews``."""
    _, kind, namespace, name = identity.split("/", 3)
    return f"{kind} {namespace}/{name}" if namespace else f"{kind} {name}"


def without_oldest(history: ConfigurationHistory, sizes: Mapping[str, int], max_size: int) -> ConfigurationHistory:
    """Remove the oldest changes, until the texts that only the history needs have at most this many bytes."""
    present = set(history.digests.values())
    seen: set[str] = set()
    total = 0
    for index, change in enumerate(history.changes):
        fresh = {digest for pair in change.texts.values() for digest in pair if digest} - present - seen
        total += sum(sizes.get(digest, 0) for digest in fresh)
        if total > max_size and index:
            return attrs.evolve(history, changes=history.changes[:index])
        seen |= fresh
    return history


def unused_digests(history: ConfigurationHistory, present: Iterable[str], stored: Iterable[str]) -> set[str]:
    """Return the digests of stored texts that nothing uses any more."""
    return {*stored} - {*present} - {*history.digests.values()} - {*history.named_digests()}


def history_to_json(history: ConfigurationHistory) -> dict[str, Any]:
    """Return the history as data for JSON."""
    changes = [attrs.asdict(each, recurse=False) for each in history.changes]
    return {
        "marks": dict(history.marks.items()),
        "digests": dict(history.digests.items()),
        "changes": changes,
        "release": history.release,
    }


def resource_rows(
    documents: Iterable[Document],
    wanted: frozenset[tuple[str, str]],
    present: StoreView,
    *,
    texts: bool,
    for_editor: bool = False,
    for_sites: bool = False,
) -> list[ObjectRow]:
    """Return resources for ``meshd get``.

    Args:
        documents: The resources.
        wanted: Groups and kinds; empty for all.
        present: The store with their texts.
        texts: Whether to include the texts.
        for_editor: Whether they keep their secrets, so that they can be applied again. Those of a Secret never do.
        for_sites: Whether only the fields and resources are needed that concern published sites.

    Raises:
        ChangeNotPossible: the response would be too large.
    """
    rows: list[ObjectRow] = []
    size = 0
    for document in documents:
        key = document.key
        if wanted and (key.group, key.kind) not in wanted:
            continue
        text = value = note = ""
        summary = site_summary(document) if for_sites and _is_valid(document, present) else None
        if summary == "":
            continue
        if summary is not None:
            value = summary
        elif texts:
            text, value, note = _render_resource(document, present, masks=not for_editor or key.kind == "Secret")
            size += len(text)
            if size > MAX_RESPONSE_LENGTH:
                raise ChangeNotPossible("too_many", ["the response would be too large: name a kind or a namespace"])
        origin = present.name_of(str(document.origin))
        rows.append(ObjectRow(key.kind, document.api_version, key.namespace, key.name, origin, text, value, note))
    return rows


def _is_valid(document: Document, present: StoreView) -> bool:
    """Whether its latest version has no error."""
    return all(entry.document is not None for entry in present.content.places(document.key))


def site_summary(document: Document) -> str | None:
    """Return the JSON that ``meshd publish`` needs of a resource: "" if it needs nothing, and None if it needs all."""
    resource = document.resource
    if isinstance(resource, Service):
        return json.dumps({"spec": {"ports": [{"port": each.port} for each in resource.ports]}})
    if isinstance(resource, ServiceEntry):
        ports = [{"number": each.number} for each in resource.ports]
        return json.dumps({"spec": {"hosts": resource.hosts, "ports": ports}})
    if not isinstance(resource, VirtualService) or set(resource.gateways) - {MESH}:
        return None
    # In the namespace of the generated resources, a user's own may have one of their names.
    is_generated = PUBLISHED_ANNOTATION in document.annotations or document.origin.file.startswith(HOST_LABEL_FILE)
    return None if is_generated or document.namespace == GATEWAY_NAMESPACE else ""


def _render_resource(document: Document, present: StoreView, *, masks: bool) -> tuple[str, str, str]:
    """Return a resource's YAML, its JSON, and a remark."""
    places = [entry for entry in present.content.places(document.key) if entry.file == document.origin.file]
    name = present.name_of(document.origin.file)
    text = value = ""
    if places and present.text(name) is not None:
        render = partial(_render_text, present, name, document.key, masks=masks)
        cache_key = (present.expected[name], document.key, masks)
        text, value = present.cache.rendered.get(cache_key, render, lambda forms: sum(map(len, forms)))
    if not value:
        data = without_secrets(as_object(document)) if masks else as_object(document)
        return to_yaml(data), json.dumps(data), ""
    return text, value, "" if places[0].document is not None else INVALID_VERSION_NOTE


def _render_text(present: StoreView, name: str, key: Key, *, masks: bool) -> tuple[str, str]:
    """Return the YAML and the JSON of a resource in a text; both are "" if the text does not have it."""
    written = present.resource_in(name, key)
    if written is None:
        return "", ""
    stamped = {**written.value, "metadata": {**written.value["metadata"], STAMP: written.stamp}}
    value = without_secrets(stamped) if masks else stamped
    # Objects of a cluster are stored as JSON, which is hard to read.
    as_written = value is stamped and not written.text.startswith("{")
    if masks and "#" in written.text and mask_text(written.text) != written.text:
        # A comment may have an earlier secret.
        as_written = False
    text = written.with_metadata(STAMP, written.stamp) if as_written else to_yaml(value)
    return text, json.dumps(value, default=str)


def change_of(step: Step, *, texts: bool = True) -> ObjectChange:
    """Return one resource before and after the change. An unchanged resource has no texts."""
    if step.action is Action.UNCHANGED or not texts:
        return ObjectChange(step.action, str(step.key), step.name, problem=step.problem)
    before = step.before.content if step.before else None
    after = step.becomes or step.after
    return ObjectChange(
        step.action,
        str(step.key),
        step.name,
        "" if before is None else to_yaml(without_secrets(before), ordered=True),
        "" if after is None else to_yaml(without_secrets(after.content, before), ordered=True),
        step.problem,
    )


def finding_rows(findings: Iterable[Finding]) -> Iterator[FindingRow]:
    """Return findings in the form of ``GET /v1/findings``, the worst first, without duplicates."""
    for finding in sorted(set(findings), key=lambda finding: finding.sort_key):
        yield FindingRow(**finding.to_json())


def past_change(change: Change) -> PastChange:
    """Return a change of the history with the names of its resources."""
    objects = tuple(ObjectChange(action, name) for action, name in change.objects)
    return PastChange(change.version, change.time, change.by, change.how, change.files, objects, change.count)
