"""Parses YAML text to plain data with the position of every key and value, and explains syntax errors. Pure.

``---`` at the start of a line always begins a new YAML document, also inside quotes and block scalars. JSON objects
may follow each other without a separator, as in ``kubectl``.

The parser uses the *events* of libyaml, because the C composer of PyYAML overflows the stack on deep nesting, and
because events have positions. The rules:

- Scalars have the same meaning as in kubectl (``scalars.py``).
- Duplicate keys, tags and keys that are not scalars are errors.
- Anchors, aliases and merge keys (``<<``) work. The content of an alias counts
  against the node limit each time it is used.
- Bytes, depth, documents and nodes are limited. Every error is returned as a ``SyntaxProblem``, never
  raised as an exception.
- Each document of a file is parsed alone, so that an error in one does not affect the others.

``read_values`` is for texts that are written for Kubernetes. It accepts duplicate keys and tags, and raises its errors.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import Any, Final

import attrs
import yaml
from yaml.events import (
    AliasEvent,
    CollectionStartEvent,
    DocumentEndEvent,
    DocumentStartEvent,
    MappingEndEvent,
    MappingStartEvent,
    ScalarEvent,
    SequenceEndEvent,
    StreamEndEvent,
)
from yaml.parser import Parser
from yaml.reader import Reader
from yaml.scanner import Scanner

from meshd.config.yaml.items import SplitList, split_items
from meshd.config.yaml.positions import Node, Positions, pack_mark
from meshd.config.yaml.scalars import Scalar, key_text, resolve, resolve_tagged
from meshd.disk.bounded import MAX_INPUT_SIZE
from meshd.errors import ConfigError
from meshd.text import NotText, printable, read_text
from meshd.units import MIB

_MARKER = re.compile(r"^---(?=[ \t\r\n]|\Z)", re.MULTILINE)
# A repeated group needs memory for each repetition, unless it is possessive.
_BLANK_TEXT = re.compile(r"(?:---)?(?>[ \t]*+(?:#[^\n]*+)?\r?\n)*+[ \t]*+(?:#[^\n]*+)?\Z")
_JSON_START = re.compile(r"\s*+\{")
_LINE = re.compile(r"^.*", re.MULTILINE)
_SPACE = re.compile(r"[ \t\r\n]*")
_SURROGATE_PAIR = re.compile(r"(?<!\\)((?>\\\\)*+)\\u([dD][89abAB][0-9a-fA-F]{2})\\u([dD][c-fC-F][0-9a-fA-F]{2})")
_MAX_PADDING: Final = 1024
"""The last column in which a JSON object is reported to begin. Many objects in one line would need quadratic time."""


def split_documents(text: str) -> Iterator[tuple[int, str]]:
    """The documents of the text, and the number of lines before each."""
    ends = chain((match.start() for match in _MARKER.finditer(text) if match.start()), [len(text)])
    line = start = 0
    for end in ends:
        part = text[start:end]
        # A directive (``%YAML 1.2``) is before the ``---`` of its document, so it is in a part of its own.
        if "%" in part and not part.startswith("---"):
            part = f"\n{part}".replace("\n%", "\n#")[1:]
        if _JSON_START.match(part):
            yield from _objects(part, line)
        elif not _BLANK_TEXT.match(part):
            yield line, part
        line += part.count("\n")
        start = end


def _objects(text: str, line: int) -> Iterator[tuple[int, str]]:
    """All JSON objects of a text that begins in this line; for any other text, the text itself."""
    spans = _json_spans(text)
    if not spans:
        yield line, text
    position = line_start = 0
    for start, end in spans:
        line += text.count("\n", position, start)
        line_start = text.rfind("\n", position, start) + 1 or line_start
        position = start
        # Spaces replace the text before the object in its line, so that columns stay correct.
        yield line, " " * min(start - line_start, _MAX_PADDING) + _join_surrogates(text[start:end])


def _json_spans(text: str) -> list[tuple[int, int]]:
    """The start and the end of each JSON value; none for any other text. All beyond the limit count as one value."""
    decoder = json.JSONDecoder(object_pairs_hook=lambda _pairs: None)
    spans: list[tuple[int, int]] = []
    start = _end_of_space(text, 0)
    while start < len(text):
        try:
            end = decoder.raw_decode(text, start)[1] if len(spans) < DEFAULT_LIMITS.max_objects else len(text)
        except (ValueError, RecursionError):
            return []
        spans.append((start, end))
        start = _end_of_space(text, end)
    return spans


def _line_at(text: str, index: int) -> str:
    """A line, counted from 0; "" if there is none. A list of all lines can need 20 times the memory of the text."""
    line = next(islice(_LINE.finditer(text), index, None), None) if index >= 0 else None
    return "" if line is None else line[0]


def _end_of_space(text: str, start: int) -> int:
    space = _SPACE.match(text, start)
    return start if space is None else space.end()


def _join_surrogates(text: str) -> str:
    r"""JSON may escape an emoji as two surrogates (``\ud83d\ude00``), which YAML does not support."""
    if "\\ud" not in text and "\\uD" not in text:
        return text
    return _SURROGATE_PAIR.sub(lambda pair: pair[1] + json.loads(f'"\\u{pair[2]}\\u{pair[3]}"'), text)


# Explanations of YAML syntax errors, with advice for the usual causes.

_TEMPLATE_MESSAGE: Final = "this is a template, not YAML"

_IPV6_IN_LIST = re.compile(r"[\[,]\s*(?:::|[0-9a-fA-F]+:+[0-9a-fA-F:]*)")
_TEMPLATE_ACTION = re.compile(r"""[^"'#]*\{[{%]""")
_SEPARATOR = re.compile(r"\s*(?:--|-{4,}|[–—]+|[ \t]+---)\s*")  # noqa: RUF001  what word processors make of "--"
_HINTS: Final = (
    ("unknown escape character", "write a value that contains backslashes in single quotes"),
    ("end of stream while scanning a quoted scalar", "add the closing quote"),
    ("document indicator while scanning a quoted scalar", "add the closing quote"),
    ("expected ',' or ']'", 'add the missing "," or "]", or put the value in quotes'),
    ("expected ',' or '}'", 'add the missing "," or "}", or put the value in quotes'),
    ("expected ':'", 'write ": " after the key, or indent the line if it continues a value'),
    ("while parsing a flow node", "add the missing value or closing bracket"),
)
"""Words of libyaml, whose errors have no other field for their cause, and the hint for each."""


def _explain_error(error: yaml.YAMLError, text: str, first_line: int) -> tuple[tuple[int, int], str, str]:
    """The position and the message of an error of libyaml, and how to correct it."""
    error_mark = getattr(error, "problem_mark", None) or getattr(error, "context_mark", None)
    if error_mark is None:
        reason = str(error).splitlines()[0]
        position = getattr(error, "position", 0) or 0
        return (first_line + text.count("\n", 0, position) + 1, 1), f"invalid YAML: {reason}", ""
    line, column = error_mark.line, error_mark.column
    problem = getattr(error, "problem", None) or "it cannot be read"
    context = getattr(error, "context", None)
    context_mark = getattr(error, "context_mark", None)
    message = f"invalid YAML: {problem}"
    if context:
        message += f" {context}"
        if context_mark is not None and context_mark.line != line:
            message += f" that begins in line {first_line + context_mark.line + 1}"
    source_line = _line_at(text, line)
    # The parser often notices an omission only in the next line.
    before = _line_at(text, line - 1)
    return (first_line + line + 1, column + 1), message, _hint(source_line, before, column, f"{problem} {context}")


def is_template(text: str, line: int) -> bool:
    """Whether an error in this line comes from the ``{{ ... }}`` of a template that was not rendered."""
    return any(_TEMPLATE_ACTION.match(_line_at(text, index)) for index in (line - 2, line - 1))


def _duplicate_key_hint(key: str, depth: int) -> str:
    """How to correct a duplicate key in a mapping of this depth."""
    if depth == 1 and key in ("apiVersion", "kind"):
        return 'write a line "---" between two objects'
    return "remove one of them"


def _hint(line: str, before: str, column: int, problem: str) -> str:
    # This module imports all kinds, and most texts have no error, so it is imported only here.
    from meshd.config.yaml.hints import lookalike_hint

    character = line[column : column + 1]
    if "\t" in line[: len(line) - len(line.lstrip())]:
        return "indent with spaces, not tabs"
    if _IPV6_IN_LIST.search(line):
        return "write an IPv6 address inside [ ] in quotes"
    if _SEPARATOR.fullmatch(line) or _SEPARATOR.fullmatch(before) or "<document start>" in problem:
        return 'write a line "---" between two documents, without spaces before it'
    if line.startswith("```"):
        return "this is Markdown around YAML: remove the lines that begin with ```"
    if hint := lookalike_hint(line) or lookalike_hint(before):
        return hint
    if "alias" in problem:
        return 'write a value that begins with "*" in quotes'
    if character in ("@", "`", "%"):
        return f'write a value that begins with "{character}" in quotes'
    if "mapping values" in problem:
        return 'write a value that contains ": " in quotes, and check the indentation'
    if "expected key" in problem or "'-' indicator" in problem:
        return "put the whole value in quotes" if line[:column].strip() else "check the indentation of this line"
    return next((hint for words, hint in _HINTS if words in problem), "")


# The parser.


class PythonParser(Reader, Scanner, Parser):
    """The same events as libyaml's parser, in pure Python."""

    def __init__(self, text: str) -> None:
        Reader.__init__(self, text)
        Scanner.__init__(self)
        Parser.__init__(self)


# PyYAML without libyaml lacks this class. The events are then the same, but it is ten times slower.
_EventParser: Callable[[str], Any] = getattr(yaml, "CBaseLoader", PythonParser)

Place = tuple[int, int]
"""A line and a column."""


BYTES_PER_VALUE: Final = 4
"""Bytes of a text for each value: JSON without spaces needs about 6. So aliases cannot make a document much larger."""
BYTES_PER_OBJECT: Final = 50
"""Bytes of a text for each object: the shortest resource has more."""
_SMALL_FILE_SIZE: Final = 4 * MIB
"""A smaller file may have as many values as a file of this size, because it may use aliases."""
_SMALL_FILE_OBJECTS: Final = 10_000


@attrs.frozen
class Limits:
    """The limits for a file."""

    max_bytes: int = MAX_INPUT_SIZE
    """The size of the file in bytes. kubectl and etcd accept at most 1.5 MiB for one object; a file may have many
    objects, such as the output of `kubectl get -A -o yaml`."""
    max_depth: int = 64
    """The depth of a document. The deepest field of Istio's API is at level 15."""
    max_nodes: int = 200_000
    """The number of values of a document, including the content of aliases. A full EndpointSlice has about 12,000. A
    longer document may have one value for every 4 bytes of its text, because it can be a list of many objects."""
    max_file_nodes: int = 6_000_000
    """The number of values of a file, including keys and the content of aliases. Above 1,048,576 values, a file needs
    4 bytes of text for each."""
    max_objects: int = 200_000
    """The number of documents of a file, and of the objects in its lists. Above 10,000, a file needs 50 bytes of text
    for each, which is less than any resource has."""

    def objects_of(self, size: int) -> int:
        """The number of documents and objects that a file of this size may have."""
        return min(self.max_objects, max(_SMALL_FILE_OBJECTS, size // BYTES_PER_OBJECT))

    def nodes_of(self, text: str) -> int:
        """The number of values that a document with this text may have."""
        return max(self.max_nodes, len(text) // BYTES_PER_VALUE)


DEFAULT_LIMITS = Limits()
_TOO_DEEP: Final = "this is nested more than {} levels deep"


@attrs.frozen
class SyntaxProblem:
    """The reason why a text is not valid YAML. ``hint`` describes how to correct it, or is ""."""

    line: int
    column: int
    message: str
    hint: str = ""
    first_line: int = 0
    """If a key is there twice, the line of the first one."""
    document: str | None = attrs.field(default=None, repr=False, eq=False)
    """The text that has the problem; None if it was not read."""

    def __str__(self) -> str:
        return printable(f"{self.message}; {self.hint}" if self.hint else self.message)


@attrs.frozen
class Tree:
    """One document: plain dicts, lists and scalars, and the positions of all of them."""

    value: Any
    marks: Positions
    place: Place
    nodes: int = attrs.field(default=0, eq=False)
    """The number of values, if aliases may have multiplied them."""


@attrs.frozen
class ParseResult:
    """The trees and the errors of a text, each in order."""

    trees: tuple[Tree, ...] = ()
    problems: tuple[SyntaxProblem, ...] = ()


class _File:
    """What the documents of one text share."""

    def __init__(self, limits: Limits, size: int) -> None:
        self.scalars: dict[str, Scalar] = {}
        """The values of the plain scalars. Documents repeat the same words, which then share their memory."""
        self.max_nodes = min(limits.max_file_nodes, max(size, _SMALL_FILE_SIZE) // BYTES_PER_VALUE)
        self.max_objects = limits.objects_of(size)
        self.nodes = 0


_ITEM_DEPTH: Final = 2
"""The levels above an item of a list: the document and its field ``items``."""


class _InvalidDocument(Exception):
    """The document cannot be read further. Raised and caught only in this module."""

    def __init__(self, place: Place, message: str, hint: str = "", first_line: int = 0) -> None:
        super().__init__(message)
        self.problem = SyntaxProblem(*place, message, hint, first_line)


class _TooMuch(Exception):
    """The whole text is above a limit, so no document of it is used."""

    def __init__(self, problem: SyntaxProblem) -> None:
        super().__init__(problem.message)
        self.problem = problem


class _InvalidWholeDocument(_InvalidDocument):
    """An error that can only be found in a complete document."""


class _TaggedDocument(_InvalidDocument):
    """The document has a tag, which is valid in the files of other tools."""


def parse(
    source: bytes | str,
    limits: Limits = DEFAULT_LIMITS,
    lines_before: int = 0,
    on_bug: Callable[[Exception], str] | None = None,
    may_have_tags: Callable[[Any], bool] = lambda _value: False,
) -> ParseResult:
    """Read all documents of a text. Empty documents are skipped.

    ``lines_before``: in the file, if the text is a part. ``on_bug`` returns the message for an unexpected exception,
    which then counts as a syntax error of its document. ``may_have_tags`` gets the value of a document with tags.
    """
    size = len(source)
    if size > limits.max_bytes:
        return ParseResult(problems=(too_large_error(size, limits.max_bytes),))
    try:
        text = read_text(source)
    except NotText as error:
        return ParseResult(
            problems=(SyntaxProblem(*error.position, error.message, error.hint, document=_lossy_text(source)),)
        )
    try:
        return _parse_text(text, limits, lines_before, on_bug, may_have_tags)
    except _TooMuch as error:
        return ParseResult(problems=(error.problem,))


def _limited_documents(text: str, limits: Limits) -> list[tuple[int, str]]:
    """The result of ``split_documents``. Raises ``_TooMuch`` before any document is parsed."""
    limit = limits.objects_of(len(text))
    documents = list(islice(split_documents(text), limit + 1))
    if len(documents) > limit:
        raise _TooMuch(too_many_error(limit, "documents"))
    return documents


def _parse_text(
    text: str,
    limits: Limits,
    lines_before: int,
    on_bug: Callable[[Exception], str] | None,
    may_have_tags: Callable[[Any], bool],
) -> ParseResult:
    trees: list[Tree] = []
    problems: list[SyntaxProblem] = []
    has_template = False
    file = _File(limits, len(text))
    for line, part in _limited_documents(text, limits):
        first_line = lines_before + line
        try:
            trees.extend(_read_part(part, first_line, limits, file, may_have_tags))
        except _InvalidDocument as invalid:
            problem = attrs.evolve(invalid.problem, document=part)
            if is_template(part, problem.line - first_line):
                # All documents of a template fail for the same reason, so it is reported once.
                if has_template:
                    continue
                has_template = True
                hint = "render it first, for example with `helm template`"
                problem = SyntaxProblem(problem.line, problem.column, _TEMPLATE_MESSAGE, hint, document=text)
            problems.append(problem)
        except Exception as bug:
            if on_bug is None or isinstance(bug, MemoryError | _TooMuch):
                raise
            problems.append(SyntaxProblem(first_line + 1, 1, on_bug(bug), document=part))
    return ParseResult(tuple(trees), tuple(problems))


def _lossy_text(source: bytes | str) -> str:
    """The text of a file with an unknown encoding. UTF-16 has zeros between the letters."""
    return source if isinstance(source, str) else source.replace(b"\0", b"").decode(errors="replace")


def read_values(source: bytes | str, limits: Limits = DEFAULT_LIMITS) -> list[Any]:
    """The plain data of all documents that are not empty, as kubectl reads them.

    Raises:
        ConfigError: the first error, with its line.
    """
    if len(source) > limits.max_bytes:
        raise ConfigError(str(too_large_error(len(source), limits.max_bytes)))
    values: list[Any] = []
    try:
        file = _File(limits, len(source))
        for line, part in _limited_documents(read_text(source), limits):
            values.extend(tree.value for tree in _read_document(part, line, limits, file, is_lenient=True))
    except (NotText, _TooMuch) as error:
        raise ConfigError(str(error)) from error
    except _InvalidDocument as error:
        raise ConfigError(f"line {error.problem.line}: {error.problem}") from error
    return values


def read_value(source: bytes | str, limits: Limits = DEFAULT_LIMITS) -> Any:
    """The same for a single document; None if it is empty."""
    values = read_values(source, limits)
    if len(values) > 1:
        raise ConfigError(f"expected one document, but found {len(values)}")
    return values[0] if values else None


def peek_kind(document: str) -> str:
    """The ``kind`` of one document, without reading the text after it; "" if there is none before the first error."""
    depth = 0
    # The number of keys and values at the top level that have begun. Keys have odd numbers.
    count = 0
    is_kind = False
    with suppress(yaml.YAMLError, UnicodeEncodeError):
        for event in iter(_EventParser(document).get_event, None):
            if isinstance(event, MappingEndEvent | SequenceEndEvent):
                depth -= 1
            elif depth == 1:
                text = event.value if isinstance(event, ScalarEvent) else ""
                if is_kind:
                    return text
                count += 1
                is_kind = count % 2 == 1 and text == "kind"
            if isinstance(event, CollectionStartEvent):
                depth += 1
                is_list = depth == 1 and not isinstance(event, MappingStartEvent)
                if is_list or depth > DEFAULT_LIMITS.max_depth:
                    break
    return ""


def too_large_error(size: int, limit: int) -> SyntaxProblem:
    """The error for a file that is too large to be read."""
    return SyntaxProblem(1, 1, f"the file has {size} bytes, but the limit is {limit}", "split it into several files")


def too_many_error(limit: int, things: str) -> SyntaxProblem:
    """The error for a file that would need too much memory."""
    message = f"the file has more than {limit} {things}, the limit for its size"
    return SyntaxProblem(1, 1, message, "split it into several files")


def _read_part(
    text: str, first_line: int, limits: Limits, file: _File, may_have_tags: Callable[[Any], bool]
) -> Iterator[Tree]:
    count, nodes_before = 0, file.nodes
    try:
        listed = _read_list(text, first_line, limits, file)
        if listed is None:
            file.nodes = nodes_before
        for tree in listed or _read_document(text, first_line, limits, file):
            count += 1
            yield tree
    except _TaggedDocument:
        trees = []
        file.nodes = nodes_before
        with suppress(_InvalidDocument):
            trees = list(_read_document(text, first_line, limits, file, is_lenient=True))[count:]
        if not trees or not all(may_have_tags(tree.value) for tree in trees):
            raise
        yield from trees


def _read_list(text: str, first_line: int, limits: Limits, file: _File) -> tuple[Tree] | None:
    """A document with many objects, read one by one; None if it is another document, or must be read as a whole.

    Raises:
        _InvalidDocument: an object is not valid.
    """
    split_list = split_items(text) if limits.max_depth > _ITEM_DEPTH else None
    if split_list is None:
        return None
    item_limits = attrs.evolve(limits, max_depth=limits.max_depth - _ITEM_DEPTH)
    if len(split_list.starts) > file.max_objects:
        raise _TooMuch(too_many_error(file.max_objects, "objects"))
    items: list[Tree] = []
    nodes = 0
    try:
        before = list(_read_document(split_list.before, first_line, limits, file))
        after = list(_read_document(split_list.after.text, first_line + split_list.after.line, limits, file))
        for item in split_list.items():
            (tree,) = _read_document(item.text, first_line + item.line, item_limits, file)
            nodes += tree.nodes
            items.append(tree)
    except ValueError:
        return None
    except _InvalidDocument:
        _raise_first_error(split_list.shortened(len(items)), first_line, limits)
        return None
    if nodes > limits.nodes_of(text):
        return None
    return _join_fields([*before, _items_field(split_list, first_line, items), *after])


def _raise_first_error(text: str, first_line: int, limits: Limits) -> None:
    """Report the first error of a list whose valid items are omitted, so that they are not read again.

    Raises:
        _InvalidDocument: the reason. Nothing is raised if it may depend on the omitted items.
    """
    try:
        # An error after the end of the first document is not reported here, because that document is valid.
        next(_read_document(text, first_line, limits, _File(limits, len(text))), None)
    except _InvalidWholeDocument:
        return


def _items_field(split_list: SplitList, first_line: int, items: list[Tree]) -> Tree:
    place = (first_line + split_list.items_line + 1, 1)
    first = (first_line + split_list.first_line + 1, split_list.indentation + 1)
    children: dict[str, Node] = {"items": (pack_mark(place, first), [tree.marks.root for tree in items])}
    return Tree({"items": [tree.value for tree in items]}, Positions((pack_mark(place, place), children)), place)


def _join_fields(fields: list[Tree]) -> tuple[Tree] | None:
    """One document with the fields of several. None if it would not be valid."""
    value: dict[str, Any] = {}
    children: dict[str, Node] = {}
    for each in fields:
        node = each.marks.root
        if not isinstance(each.value, dict) or isinstance(node, int) or each.value.keys() & value.keys():
            return None
        if not each.value or any(each.marks.locate((name,))[1] != 1 for name in each.value):
            # The fields are indented or in braces, so ``items`` does not belong to the same mapping.
            return None
        assert isinstance(node[1], dict)
        value |= each.value
        children |= node[1]
    place = fields[0].place
    return (Tree(value, Positions((pack_mark(place, place), children)), place),)


def _read_document(
    text: str, first_line: int, limits: Limits, file: _File, *, is_lenient: bool = False
) -> Iterator[Tree]:
    """The document of a text, or several if the text is JSON."""
    builder = _LenientBuilder if is_lenient else _Builder
    try:
        parser = _EventParser(text)
        while True:
            event = parser.get_event()
            if event is None or isinstance(event, StreamEndEvent):
                return
            if isinstance(event, DocumentStartEvent):
                tree = builder(parser, first_line, limits, limits.nodes_of(text), file).build()
                file.nodes += tree.nodes
                if tree.value is not None:
                    yield tree
    except yaml.YAMLError as error:
        place, message, hint = _explain_error(error, text, first_line)
        # Newer versions of libyaml reach their own limit while they read ahead. Only the text shows this cause.
        if "maximum nesting depth" in message:
            message, hint = _TOO_DEEP.format(limits.max_depth), ""
        raise _InvalidDocument(place, message, hint) from error
    except UnicodeEncodeError as error:
        raise _InvalidDocument((first_line + 1, 1), "the text has a character that UTF-8 cannot encode") from error


@attrs.define
class _Collection:
    """A collection that is being read. ``key`` is the key of the next value."""

    value: dict[str, Any] | list[Any]
    children: dict[str, Node] | list[Node]
    place: Place
    anchor: str | None
    nodes_before: int
    height: int = 1
    key: str | None = None
    key_place: Place = (0, 0)
    merging: bool = False
    """Whether the next value is that of ``<<``."""
    merged: set[str] = attrs.Factory(set)
    """Keys that came from ``<<``; a key in the mapping itself may still replace them."""


@attrs.frozen
class _Anchor:
    value: Any
    node: Node
    nodes: int
    height: int


class _Builder:
    """Builds one document from the events after its start."""

    def __init__(self, parser: Any, first_line: int, limits: Limits, max_nodes: int, file: _File) -> None:
        self._stack: list[_Collection] = []
        self._anchors: dict[str, _Anchor | None] = {}
        self._nodes = 0
        self._parser = parser
        self._first_line = first_line
        self._limits = limits
        self._max_nodes = max_nodes
        self._scalars = file.scalars
        self._file = file
        self._allowed_nodes = min(max_nodes, file.max_nodes - file.nodes)

    def build(self) -> Tree:
        """Read up to the end of the document.

        Raises:
            _InvalidDocument: The document violates a rule of this module.
            yaml.YAMLError: The text is not YAML.
        """
        result: Tree | None = None
        while True:
            event = self._parser.get_event()
            if isinstance(event, DocumentEndEvent):
                assert result is not None
                return result
            built = self._handle_event(event)
            if built is not None:
                value, node, place = built
                result = Tree(value, Positions(node), place, self._nodes)

    def _handle_event(self, event: Any) -> tuple[Any, Node, Place] | None:
        """Process one event. Returns the root value if this event completes it."""
        kind = type(event)
        if kind is MappingEndEvent or kind is SequenceEndEvent:
            return self._close()
        start = event.start_mark
        place = (self._first_line + start.line + 1, start.column + 1)
        self._count(1, place)
        if kind is AliasEvent:
            return self._alias(event.anchor, place)
        if event.tag is not None:
            return self._tagged(event, place)
        if kind is ScalarEvent:
            return self._scalar(event, place)
        self._open(event, place)
        return None

    def _tagged(self, event: Any, place: Place) -> tuple[Any, Node, Place] | None:
        raise _TaggedDocument(
            place, f"the tag {_tag(event.tag)} is not allowed", "remove the tag; write text in quotes"
        )

    def _close(self) -> tuple[Any, Node, Place] | None:
        collection = self._stack.pop()
        node: Node = (pack_mark(collection.place, collection.place), collection.children)
        if collection.anchor is not None:
            self._anchors[collection.anchor] = _Anchor(
                collection.value, node, self._nodes - collection.nodes_before, collection.height
            )
        return self._add(collection.value, node, collection.place, collection.height)

    def _scalar(self, event: ScalarEvent, place: Place) -> tuple[Any, Node, Place] | None:
        value: Scalar = event.value
        if not event.style and (value := self._scalars.get(event.value)) is None:
            try:
                value = self._scalars[event.value] = resolve(event.value)
            except ValueError as error:
                raise _InvalidDocument(place, str(error), "write it in quotes if it is text") from error
        if event.anchor is not None:
            self._anchors[event.anchor] = _Anchor(value, pack_mark(place, place), 1, 0)
        top = self._stack[-1] if self._stack else None
        if top is not None and isinstance(top.value, dict) and top.key is None and not top.merging:
            self._key(top, value, place, plain=not event.style)
            return None
        return self._add(value, pack_mark(place, place), place, 0)

    def _key(self, top: _Collection, value: Scalar, place: Place, *, plain: bool) -> None:
        if plain and value == "<<":
            top.merging = True
            top.key_place = place
            return
        key = key_text(value)
        if key is None:
            raise _InvalidDocument(place, "a key is empty", "write a name before the colon")
        if key in top.value and key not in top.merged:
            assert isinstance(top.children, dict)
            first = _line(top.children[key])
            raise _InvalidDocument(
                place,
                f'the key "{key}" is already defined in line {first}',
                _duplicate_key_hint(key, len(self._stack)),
                first,
            )
        top.merged.discard(key)
        top.key, top.key_place = key, place

    def _open(self, event: Any, place: Place) -> None:
        if len(self._stack) >= self._limits.max_depth:
            raise _InvalidDocument(place, _TOO_DEEP.format(self._limits.max_depth))
        mapping = type(event) is MappingStartEvent
        self._reject_as_key(place)
        value: dict[str, Any] | list[Any] = {} if mapping else []
        children: dict[str, Node] | list[Node] = {} if mapping else []
        if event.anchor is not None:
            self._anchors[event.anchor] = None
        self._stack.append(_Collection(value, children, place, event.anchor, self._nodes - 1))

    def _alias(self, name: str, place: Place) -> tuple[Any, Node, Place] | None:
        if name not in self._anchors:
            raise _InvalidWholeDocument(place, f"the alias *{name} has no anchor &{name} before it")
        anchor = self._anchors[name]
        if anchor is None:
            raise _InvalidWholeDocument(place, f"the alias *{name} is inside its own anchor")
        if self._expects_key() and not isinstance(anchor.value, dict | list):
            self._key(self._stack[-1], anchor.value, place, plain=False)
            return None
        self._reject_as_key(place)
        self._count(anchor.nodes, place)
        if len(self._stack) + anchor.height > self._limits.max_depth:
            raise _InvalidDocument(place, _TOO_DEEP.format(self._limits.max_depth))
        return self._add(anchor.value, anchor.node, place, anchor.height)

    def _expects_key(self) -> bool:
        top = self._stack[-1] if self._stack else None
        return top is not None and isinstance(top.value, dict) and top.key is None and not top.merging

    def _reject_as_key(self, place: Place) -> None:
        if self._expects_key():
            raise _InvalidDocument(
                place, "a key must be a plain word", "write text that begins with { [ or * in quotes"
            )

    def _add(self, value: Any, node: Node, place: Place, height: int) -> tuple[Any, Node, Place] | None:
        """Add a complete value to the collection that contains it."""
        if not self._stack:
            return value, node, place
        top = self._stack[-1]
        top.height = max(top.height, height + 1)
        if isinstance(top.value, list):
            top.value.append(value)
            top.children.append(node)  # type: ignore[union-attr]
        elif top.merging:
            self._merge(top, value, node, place)
        else:
            assert top.key is not None
            assert isinstance(top.children, dict)
            top.value[top.key] = value
            packed = pack_mark(top.key_place, place)
            top.children[top.key] = packed if isinstance(node, int) else (packed, node[1])
            top.key = None
        return None

    def _merge(self, top: _Collection, value: Any, node: Node, place: Place) -> None:
        """``<<: *defaults``: keys of the mapping itself have priority, then the earlier of several sources."""
        assert isinstance(top.value, dict)
        assert isinstance(top.children, dict)
        top.merging = False
        sources = value if isinstance(value, list) else [value]
        nodes = node[1] if isinstance(value, list) and not isinstance(node, int) else [node]
        for source, source_node in zip(sources, nodes, strict=True):
            if not isinstance(source, dict) or not isinstance(source_node, tuple):
                raise _InvalidDocument(place, "<< accepts only mappings", "write an alias of a mapping after it")
            for key in source:
                if key in top.value:
                    continue
                top.merged.add(key)
                top.value[key] = source[key]
                top.children[key] = source_node[1][key]

    def _count(self, nodes: int, place: Place) -> None:
        self._nodes += nodes
        if self._nodes <= self._allowed_nodes:
            return
        if self._nodes > self._max_nodes:
            raise _InvalidWholeDocument(
                place,
                f"the document has more than {self._max_nodes} values",
                "split it into several documents, or use fewer aliases",
            )
        raise _TooMuch(too_many_error(self._file.max_nodes, "values"))


class _LenientBuilder(_Builder):
    """Also accepts what only kubectl does: tags, aliases as keys, and duplicate keys, of which the last one counts."""

    def _tagged(self, event: Any, place: Place) -> tuple[Any, Node, Place] | None:
        if not isinstance(event, ScalarEvent):
            self._open(event, place)
            return None
        try:
            value = resolve_tagged(event.value, _tag(event.tag or ""))
        except ValueError as error:
            raise _InvalidDocument(place, str(error), "remove the tag") from error
        return self._resolved_scalar(value, event.anchor, place)

    def _alias(self, name: str, place: Place) -> tuple[Any, Node, Place] | None:
        anchor = self._anchors.get(name)
        if anchor is not None and anchor.height == 0:
            return self._resolved_scalar(anchor.value, None, place)
        return super()._alias(name, place)

    def _resolved_scalar(self, value: Any, anchor: str | None, place: Place) -> tuple[Any, Node, Place] | None:
        # A value in quotes is not resolved again.
        return self._scalar(ScalarEvent(anchor, None, (False, True), value, style='"'), place)

    def _key(self, top: _Collection, value: Scalar, place: Place, *, plain: bool) -> None:
        top.merged.add(key_text(value) or "")
        super()._key(top, value, place, plain=plain)

    def _merge(self, top: _Collection, value: Any, node: Node, place: Place) -> None:
        """Unlike the specification, kubectl lets ``<<`` replace the keys before it."""
        assert isinstance(top.value, dict)
        earlier, top.value = top.value, {}
        super()._merge(top, value, node, place)
        earlier.update(top.value)
        top.value = earlier


def _line(node: Node) -> int:
    return Positions(node).locate(())[0]


def _tag(tag: str) -> str:
    return tag.replace("tag:yaml.org,2002:", "!!")
