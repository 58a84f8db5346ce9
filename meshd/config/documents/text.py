"""Resources as text and as plain data: the original YAML with its comments, and output without secret values. Pure.

An operator who applies an object gets the same text back. If a field of its metadata must change (its namespace is
added, its stamp removed), only one line changes. If that is not possible, the text is written again from the data.
"""

from __future__ import annotations

import hashlib
import json
import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Hashable, Mapping, Sequence
from enum import Enum
from functools import cache, cached_property, partial
from itertools import chain, repeat
from typing import Any, Final, cast

import attrs

from meshd.config.documents.source import Entry, entry_of
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import Map, Metadata, UntypedResource
from meshd.config.kinds.registry import kind_of
from meshd.config.yaml.document import Document, Key, Origin
from meshd.config.yaml.loader import Loader, LoadResult
from meshd.config.yaml.namespaces import directory_namespace
from meshd.config.yaml.parser import parse, split_documents
from meshd.config.yaml.writer import to_yaml
from meshd.durations import format_duration
from meshd.masking import CHANGED, HIDDEN, HIDDEN_DATA, Hide, has_hidden_secrets, mask_data, mask_text
from meshd.text import NotText, read_text

STAMP: Final = "resourceVersion"
"""The field of metadata with the version of the object that the operator has seen, as in Kubernetes."""
STAMP_PREFIX: Final = "meshd-"
"""The beginning of meshd's stamps. Others, from a cluster from which the object was copied, have no meaning here."""
_START: Final = re.compile(r"---[ \t]*\n")
_FIELD: Final = re.compile(r"""["']?\w+["']?:\s*(?:"[^"]*"|'[^']*'|[^\s,{}]*),?[ \t]*""")
"""A one-word field within a line."""
_PLAIN_HEAD: Final = re.compile(
    r"(?:#[ -~]*\n|\w+: [\w./-]+\n)*metadata:\n( +)(?:\w+: [\w.-]+\n\1)*(?=name: )", re.ASCII
)
"""The usual beginning of a resource, up to its name. No value in it can continue on the next line."""


@attrs.frozen
class WrittenResource:
    """An object of a text.

    ``value`` is its plain data, ``text`` its own part of the text, and ``entry`` the result: a document, or findings
    with the reason why there is none.
    """

    key: Key
    value: Mapping[str, Any] = attrs.field(repr=False)
    text: str = attrs.field(repr=False)
    origin: Origin
    entry: Entry = attrs.field(repr=False)

    @cached_property
    def content(self) -> dict[str, Any]:
        """Its content, independent of the text: with its namespace, and without the fields that Kubernetes maintains."""
        return _content_of(self.key, self.value)

    @cached_property
    def stamp(self) -> str:
        """A stamp that changes whenever the object does."""
        return _stamp_of(self.content)

    @property
    def seen(self) -> str:
        """The stamp of the version that the author has seen; "" if the text has none."""
        stamp = _metadata_of(self.value).get(STAMP)
        return stamp if isinstance(stamp, str) and stamp.startswith(STAMP_PREFIX) else ""

    def with_metadata(self, name: str, value: str) -> str:
        """Its text with another value for a field of its metadata; "" removes the field."""
        is_new_stamp = name == STAMP and value == self.stamp and STAMP not in _metadata_of(self.value)
        if is_new_stamp and (head := _PLAIN_HEAD.match(self.text)):
            # A listing stamps every resource. The general way parses each twice more.
            return f"{head[0]}{STAMP}: {value}\n{head[1]}{self.text[head.end() :]}"
        fields = {each: old for each, old in _metadata_of(self.value).items() if each != name}
        if value:
            fields[name] = value
        wanted = {**self.value, "metadata": fields}
        edited = _with_line(self.text, name, value)
        return edited if edited is not None and _value_of(edited) == wanted else to_yaml(wanted)


def _metadata_of(value: Mapping[str, Any]) -> Mapping[str, Any]:
    metadata = value.get("metadata")
    return metadata if isinstance(metadata, dict) else {}


def _content_of(key: Key, value: Mapping[str, Any]) -> dict[str, Any]:
    fields = {name: each for name, each in _metadata_of(value).items() if name not in Metadata.BOOKKEEPING}
    if key.namespace:
        fields["namespace"] = key.namespace
    return {**value, "metadata": fields}


def _stamp_of(content: Mapping[str, Any]) -> str:
    data = json.dumps(content, sort_keys=True, default=str).encode("utf-8", "surrogatepass")
    return STAMP_PREFIX + hashlib.sha256(data).hexdigest()[:16]


def read_written(
    loader: Loader, source: bytes | str, file: str, lines_before: int = 0
) -> tuple[tuple[WrittenResource, ...], tuple[Entry, ...]]:
    """All objects of a text, and findings for the parts that are not objects.

    Args:
        loader: Reads the text; sets the namespace of objects that name none.
        source: The text.
        file: The name of the file in origins.
        lines_before: The number of lines before the text, if it is a part of the file.
    """
    results = loader.load(source, file, lines_before)
    try:
        parts = [(lines_before + line + 1, part) for line, part in split_documents(read_text(source))]
    except NotText:
        parts = []
    starts = [line for line, _ in parts]
    indexes = [bisect_right(starts, loaded.origin.line) - 1 for loaded in results]
    counts = Counter(indexes)
    list_items = _ListItemTexts(parts)
    objects: list[WrittenResource] = []
    others: list[Entry] = []
    for loaded, index in zip(results, indexes, strict=True):
        entry = entry_of(loader, loaded)
        if loaded.key is None or loaded.value is None:
            others.append(entry)
            continue
        is_alone = counts[index] == 1 and not _is_list_item(loaded, parts[index][1])
        text = (
            _standalone_text(parts[index][1])
            if is_alone
            else list_items.text_of(loaded, index) or to_yaml(loaded.value)
        )
        written = WrittenResource(loaded.key, loaded.value, text, loaded.origin, entry)
        objects.append(written if directory_namespace(file) is None else _self_contained(written, loaded))
    return tuple(objects), tuple(others)


def _self_contained(written: WrittenResource, loaded: LoadResult) -> WrittenResource:
    """A resource of a namespace directory, with a text that has the same meaning anywhere else."""
    namespace, document = written.key.namespace, written.entry.document
    value = {**written.value, "metadata": {**_metadata_of(written.value), "namespace": namespace}}
    if document is not None and loaded.document is not None and document.resource is not loaded.document.resource:
        spec = {name: each for name, each in value["spec"].items() if name != "export_to"}
        value["spec"] = {**spec, "exportTo": list(document.resource.exportTo)}
        return attrs.evolve(written, value=value, text=to_yaml(value))
    if value == written.value:
        return written
    return attrs.evolve(written, value=value, text=written.with_metadata("namespace", namespace))


@attrs.define
class _ListItemTexts:
    """The texts of the items of lists, with their comments. To write them again takes several times as long."""

    documents: Sequence[tuple[int, str]]
    """The first line and the text of each document."""
    _lines: dict[int, list[str]] = attrs.field(factory=dict)

    def text_of(self, item: LoadResult, document: int) -> str:
        """The text of an item as a document of its own; "" if it cannot be cut out of the list."""
        first_line, text = self.documents[document]
        if document not in self._lines:
            # Only the lines of one document are needed at a time.
            self._lines = {document: text.split("\n")}
        lines, start = self._lines[document], item.origin.line - first_line
        width = item.origin.column - 1
        if not width or not _FIRST_FIELD.fullmatch(lines[start], 0, width):
            return ""
        margin = " " * width
        body = [lines[start][width:]]
        for number in range(start + 1, len(lines)):
            line = lines[number]
            if not line.startswith(margin) and line.strip():
                break
            body.append(line[width:])
        cut = "\n".join(body).rstrip() + "\n"
        return cut if _value_of(cut) == item.value else ""


_FIRST_FIELD = re.compile(r" *- +")


def _standalone_text(part: str) -> str:
    """The text of a document as a file of its own."""
    start = _START.match(part)
    return (part[start.end() :] if start else part).strip("\n") + "\n"


def _is_list_item(loaded: LoadResult, part: str) -> bool:
    """Whether an object is an item of a ``kind: List``, so that its document contains more."""
    return "List" in part and _value_of(part) != loaded.value


def _value_of(text: str) -> object:
    trees = parse(text).trees
    return trees[0].value if len(trees) == 1 else None


def _with_line(text: str, name: str, value: str) -> str | None:
    """The text with another field in ``metadata``; None if its position is not clear."""
    trees = parse(text).trees
    if len(trees) != 1:
        return None
    marks, lines = trees[0].marks, text.split("\n")
    if marks.has(("metadata", name)):
        line, column = marks.locate(("metadata", name))
        before, after = lines[line - 1][: column - 1], _FIELD.sub("", lines[line - 1][column - 1 :], count=1)
        if before.strip() or after.strip():
            lines[line - 1] = before + after
        else:
            del lines[line - 1]
    if value:
        # Line by line, or within braces.
        line, column = trees[0].marks.locate(("metadata", "name"))
        before, after = lines[line - 1][: column - 1], lines[line - 1][column - 1 :]
        if not before.strip():
            lines.insert(line - 1, f"{before}{name}: {value}")
        else:
            quote = '"' if after.startswith('"') else ""
            lines[line - 1] = f"{before}{quote}{name}{quote}: {quote}{value}{quote}, {after}"
    return "\n".join(lines)


# Conversion of resources to plain data, for objects that were not read from text.


def as_object(document: Document) -> dict[str, Any]:
    """A document as data for JSON, without fields that have their default value."""
    metadata: dict[str, Any] = {"name": document.name}
    if document.namespace:
        metadata["namespace"] = document.namespace
    for name in ("labels", "annotations"):
        if values := to_plain_data(getattr(document, name)):
            metadata[name] = values
    value = {"apiVersion": document.api_version, "kind": document.kind, "metadata": metadata}
    if isinstance(document.resource, UntypedResource):
        return value | cast("dict[str, Any]", to_plain_data(document.resource.content))
    body = to_plain_data(document.resource)
    return value | ({"spec": body} if kind_of(document.resource, KINDS).in_spec else body)


def stamp_of(document: Document) -> str:
    """The stamp of a document without a text, as its output has after ``meshd get -o yaml``."""
    return _stamp_of(_content_of(document.key, as_object(document)))


def to_plain_data(value: Any) -> Any:
    """A resource as data for JSON, without fields that have their default value."""
    if isinstance(value, Map):
        return {str(name): to_plain_data(each) for name, each in value.items()}
    if isinstance(value, tuple):
        return [to_plain_data(each) for each in value]
    if isinstance(value, Enum):
        return value.value
    if not attrs.has(type(value)):
        return value
    fields: dict[str, Any] = {}
    for name, json_name, default, is_duration in _fields(cast("Hashable", type(value))):
        each = getattr(value, name)
        if each != default:
            fields[json_name] = (
                format_duration(each) if is_duration and isinstance(each, float) else to_plain_data(each)
            )
    return fields


@cache
def _fields(kind: Any) -> tuple[tuple[str, str, Any, bool], ...]:
    """Name, name in JSON, default value, and whether it is a duration; without derived fields."""
    return tuple(
        (field.name, field.name.removesuffix("_"), field.default, "Duration" in str(field.type))
        for field in attrs.fields(kind)
        if not field.metadata.get("derived")
    )


# Resources without their secrets.

LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
"""The annotation in which kubectl stores the whole object."""


def without_secrets(value: Mapping[str, Any], before: Mapping[str, Any] | None = None) -> Mapping[str, Any]:
    """The object without its secret values; the same object if it has none.

    Args:
        value: Its plain data.
        before: Its previous data, to show whether a secret value changed.
    """
    found: list[str] = []

    def hide(secret: str) -> str:
        found.append(secret)
        return HIDDEN

    masked = _mask_resource(value, hide)
    if not found:
        return value
    if before is not None:
        masked = _mark_changes(masked, value, before)
    annotations = _metadata_of(masked).get("annotations")
    if isinstance(annotations, dict):
        annotations.pop(LAST_APPLIED, None)
    return masked


def _mask_resource(value: Mapping[str, Any], hide: Hide) -> dict[str, Any]:
    masked: dict[str, Any] = mask_data(value, hide=hide)
    if value.get("kind") == "Secret":
        for field in masked.keys() & {"data", "stringData"}:
            masked[field] = _with_data_masks(masked[field])
    data = value.get("data")
    if value.get("kind") == "ConfigMap" and isinstance(data, dict):
        # MeshConfig is YAML inside of a text.
        for name, text in data.items():
            settings = _value_of(text) if isinstance(text, str) and ":" in text else None
            if isinstance(settings, dict) and (shown := mask_data(settings, hide=hide)) != settings:
                masked["data"][name] = mask_text(to_yaml(shown), hide=hide)
    return masked


def _with_data_masks(data: Any) -> Any:
    if isinstance(data, dict):
        return {name: HIDDEN_DATA if value == HIDDEN else value for name, value in data.items()}
    return HIDDEN_DATA if data == HIDDEN else data


def _mark_changes(masked: Any, value: Any, before: Any) -> Any:
    """Say where a hidden value is not the previous one. Otherwise, a diff would show nothing."""
    if value in (masked, before):
        return masked
    if isinstance(masked, dict) and isinstance(value, dict):
        old = before if isinstance(before, dict) else {}
        return {name: _mark_changes(each, value.get(name), old.get(name)) for name, each in masked.items()}
    if isinstance(masked, list) and isinstance(value, list | tuple):
        items = before if isinstance(before, list) else []
        return _mark_items(masked, value, items)
    return _mark_text(masked, value, before) if isinstance(masked, str) and before is not None else masked


def _mark_items(masked: list[Any], items: Sequence[Any], before: Sequence[Any]) -> list[Any]:
    """An item that has only moved is unchanged, but a second copy of it is new."""
    displaced = [old for old, item in zip(before, chain(items, repeat(None)), strict=False) if old != item]
    marked = []
    for shown, item, old in zip(masked, items, chain(before, repeat(None)), strict=False):
        if item != old and item in displaced:
            displaced.remove(item)
            marked.append(shown)
        else:
            marked.append(_mark_changes(shown, item, old))
    return marked


def _mark_text(masked: str, value: Any, before: Any) -> str:
    """A text may have public parts too, and a change of those is no change of its secrets."""
    if masked not in (HIDDEN, HIDDEN_DATA) and isinstance(value, str) and isinstance(before, str):
        shown, new, old = map(_value_of, (masked, value, before))
        if isinstance(shown, dict | list) and type(shown) is type(new) is type(old):
            write: Callable[[Any], str] = partial(json.dumps, default=str) if masked[0] in "{[" else to_yaml
            # A script may also be valid YAML, but it would not keep its form.
            if write(shown) == masked:
                return write(_mark_changes(shown, new, old))
        secrets = _secrets_of_text(value)
        if secrets == _secrets_of_text(before) and mask_text(value, hide=lambda _: HIDDEN) == masked:
            return masked
    return masked.replace(HIDDEN, CHANGED).replace(HIDDEN_DATA, CHANGED)


def _secrets_of_text(text: str) -> list[str]:
    secrets: list[str] = []

    def hide(secret: str) -> str:
        secrets.append(secret)
        return HIDDEN

    mask_text(text, hide=hide)
    return secrets


def is_hidden(value: Mapping[str, Any]) -> bool:
    """Whether this is the output of ``without_secrets``, and not a real object."""
    return has_hidden_secrets(value)


def is_same_secret(redacted: WrittenResource, real: WrittenResource) -> bool:
    """Whether an object with hidden values is unchanged output of ``meshd get``, so that applying it has no effect."""
    return is_hidden(redacted.value) and without_secrets(real.content) == redacted.content
