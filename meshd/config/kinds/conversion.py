"""Converts plain data to the classes of the kinds. The conversion is strict and reports all errors at once. Pure.

Each type has a function that converts the value of the document to the value of the resource. The function checks the
most frequent case first and raises ``ValueError`` with a message for the author of the document. With ``protobuf``,
values may be written as in the JSON of protocol buffers, for text that no schema of Kubernetes has checked: numbers
may be quoted.

Every type of field has a *shape* that reads a value in two ways. ``check`` is authoritative: it knows the position,
collects all errors and warnings, and continues after an error. ``make`` is several times faster, but accepts only
values without any finding and raises ``ValueError`` for all others; the converter then calls ``check``. For every
value that ``make`` accepts, ``check`` returns the same result and no finding.

A class that is converted here may have attributes that are text, ``int``, ``float``, ``bool``, the annotated types of
``meshd.config.kinds.fields``, an enumeration, another such class, ``tuple[X, ...]``, ``Map[str, X]``, ``Any`` for
unchanged plain data, and ``X | None`` of these.
"""

from __future__ import annotations

import base64
import binascii
import re
import types
from collections.abc import Callable, Collection, Iterable, Mapping
from enum import StrEnum
from functools import partial
from typing import Annotated, Any, Final, Protocol, TypeAlias, TypeVar, Union, get_args, get_origin

import attrs

from meshd.config.kinds.fields import Duration, Encoded, IntOrString, Map, Range, freeze
from meshd.config.kinds.problems import (
    FIELD_NOT_SUPPORTED,
    SCHEMA_ERROR,
    Level,
    MissingKind,
    MissingTarget,
    Problem,
    any_error,
    error,
    info,
    not_supported,
    with_paths,
)
from meshd.config.yaml.document import Path
from meshd.durations import parse_duration
from meshd.text import similar_names

Parse: TypeAlias = Callable[[object], Any]

_INT64_RANGE = Range(-(2**63), 2**63 - 1)

_MAX_DIGITS = 20
"""The number of digits of the largest number in protocol buffers."""


def closest_name(word: str, names: Iterable[str]) -> str:
    """The known name that a word probably means, or ""."""
    choices = sorted(names)
    lower = {choice.lower(): choice for choice in choices}
    flat = word.replace("_", "").replace("-", "").lower()
    return lower[flat] if flat in lower else next(iter(similar_names(word, choices)), "")


def suggestion(word: str, names: Iterable[str], otherwise: str | None = None) -> str:
    """``; did you mean "weight"?``. Without a similar name: ``otherwise``, or the list of choices if it is short, or ""."""
    choices = sorted(names)
    if close := closest_name(word, choices):
        return f'; did you mean "{close}"?'
    if otherwise is not None:
        return otherwise
    return f"; known here: {', '.join(choices)}" if 0 < len(choices) <= 6 else ""


def describe(value: object) -> str:
    """A value as part of a sentence: ``the number 5``, ``a list``. Long text is shortened."""
    match value:
        case None:
            return "nothing"
        case bool():
            return f"the boolean {str(value).lower()}"
        case int() | float():
            return f"the number {value}"
        case str():
            return f'the text "{value if len(value) <= 40 else value[:37] + "..."}"'
        case list() | tuple():
            return "a list"
        case Mapping():
            return "a mapping"
        case _:  # pragma: no cover  YAML gives nothing else
            return type(value).__name__


def leaf_parser(cls: Any, *, protobuf: bool = False) -> tuple[Parse, str]:
    """The function that reads a field of this type, and a description of the expected value.

    Raises:
        TypeError: The type is not one of these.
    """
    if cls is str:
        return parse_text, "text"
    if cls is bool:
        return parse_boolean, "true or false"
    if cls is float:
        return (_protobuf_number if protobuf else parse_number), "a number"
    if cls is Duration:
        return parse_duration_field, "a duration such as 2s"
    if cls == IntOrString:
        return parse_int_or_string, "a number or a name"
    if cls is int:
        return _integer_parser(_INT64_RANGE, protobuf=protobuf), "a whole number"
    if isinstance(cls, type) and issubclass(cls, StrEnum):
        return _enum_parser(cls), f"one of {', '.join(cls)}"
    if get_origin(cls) is Annotated:
        _, note = get_args(cls)
        if isinstance(note, Range):
            return _integer_parser(note, protobuf=protobuf), "a whole number"
        if isinstance(note, Encoded):
            return parse_base64, "text"
    raise TypeError(f"no field can be of the type {cls}")


def parse_text(value: object) -> str:
    """Text. Numbers and booleans are errors."""
    if type(value) is str:
        return value
    hint = ""
    if isinstance(value, bool):
        hint = " (YAML reads yes, no, on, off, y and n as booleans); put it in quotes"
    elif isinstance(value, int | float):
        hint = "; put it in quotes"
    raise ValueError(f"expected text, found {describe(value)}{hint}")


def parse_boolean(value: object) -> bool:
    """True or false. The text ``"false"`` is an error."""
    if type(value) is bool:
        return value
    hint = "; remove the quotes" if value in ("true", "false") else ""
    raise ValueError(f"expected true or false, found {describe(value)}{hint}")


def parse_number(value: object) -> float:
    """A number."""
    if type(value) is float or type(value) is int:
        try:
            return float(value)
        except OverflowError:
            raise ValueError("this number is too large") from None
    raise ValueError(f"expected a number, found {describe(value)}")


def _protobuf_number(value: object) -> float:
    if isinstance(value, str) and len(value) <= 2 * _MAX_DIGITS:
        try:
            return float(value)
        except ValueError:
            pass
    return parse_number(value)


def parse_duration_field(value: object) -> Duration:
    """Seconds."""
    if type(value) is str:
        return Duration(parse_duration(value))
    hint = f"; write {value}s for seconds" if isinstance(value, int) and not isinstance(value, bool) else ""
    raise ValueError(f"expected a duration such as 2s or 100ms, found {describe(value)}{hint}")


def parse_int_or_string(value: object) -> int | str:
    """The number or the name of a port."""
    if type(value) is str or (type(value) is int and _INT64_RANGE.minimum <= value <= _INT64_RANGE.maximum):
        return value
    raise ValueError(f"expected a number or a name, found {describe(value)}")


def parse_base64(value: object) -> str:
    """Text in base64, returned in one line.

    The document may have line breaks, as in Kubernetes, because the tool ``base64`` adds them.
    """
    text = parse_text(value)
    if "\n" in text or "\r" in text:
        text = text.replace("\r", "").replace("\n", "")
    try:
        base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        hint = "encode the value, or use a field for plain text if there is one"
        if re.fullmatch(r"[A-Za-z0-9+/]+(?: [A-Za-z0-9+/]+)*={0,2} ?", text):
            hint = 'it has spaces, because YAML replaces line breaks with spaces: write "|" before the text, or write it in one line'
        raise ValueError(f"expected base64; {hint}") from None
    return text


def _integer_parser(allowed: Range, *, protobuf: bool) -> Parse:
    minimum, maximum = allowed.minimum, allowed.maximum

    def parse(value: object) -> int:
        if type(value) is int and minimum <= value <= maximum:
            return value
        return _unusual_integer(value, allowed, protobuf=protobuf)

    return parse


def _unusual_integer(value: object, allowed: Range, *, protobuf: bool) -> int:
    quoted = isinstance(value, str) and len(value) <= _MAX_DIGITS and value.removeprefix("-").isdecimal()
    if quoted and protobuf:
        value = int(str(value))
    if isinstance(value, float) and value.is_integer():  # In JSON, and for kubectl, 1.0 is the same as 1.
        value = int(value)
    if not isinstance(value, int) or isinstance(value, bool):
        hint = "; remove the quotes" if quoted else ""
        raise ValueError(f"expected a whole number, found {describe(value)}{hint}")  # noqa: TRY004
    if value > allowed.maximum:
        raise ValueError(f"this number is too large: the maximum is {allowed.maximum}")
    if value < allowed.minimum:
        raise ValueError(f"this number is too small: the minimum is {allowed.minimum}")
    return value


def _enum_parser(cls: type[StrEnum]) -> Parse:
    members: dict[object, StrEnum] = {member.value: member for member in cls}

    def parse(value: object) -> StrEnum:
        if type(value) is str and value in members:
            return members[value]
        choices = f"; it must be one of {', '.join(cls)}"
        hint = suggestion(value, cls, choices) if isinstance(value, str) else choices
        raise ValueError(f"unknown value: {describe(value)}{hint}")

    return parse


# Conversion of values that contain others: classes, lists and maps.


T = TypeVar("T")


def unknown_field(path: Path, name: str, names: Collection[str]) -> Problem:
    """The error for a field that is not one of the known ones."""
    missing = MissingTarget(MissingKind.FIELD, name, closest_name(name, names))
    return Problem(SCHEMA_ERROR, Level.ERROR, path, f"unknown field{suggestion(name, names)}", missing=missing)


def is_newer_field(missing: MissingTarget | None) -> bool:
    """Whether an error is about an unknown field that resembles no known one, so that a newer Istio may have it."""
    return missing is not None and missing.kind is MissingKind.FIELD and not missing.similar


_DROP = object()
"""The result of ``check`` for a value that cannot be used."""
_MAX_PROBLEMS = 10_000
"""The rest of an invalid list is not checked after so many problems, because each needs memory."""


class Converter:
    """Converts plain values to resources. Create one converter and reuse it: it prepares each class only once.

    Args:
        protobuf: Read the values as the JSON of protocol buffers, for text that no
            schema of Kubernetes has checked before: original field names (``trust_domain``) and
            quoted numbers are accepted too.
    """

    def __init__(self, *, protobuf: bool = False) -> None:
        self._protobuf = protobuf
        self._shapes: dict[Any, _Shape] = {}

    def structure(self, value: object, cls: type[T], path: Path = ()) -> tuple[T | None, tuple[Problem, ...]]:
        """Convert plain values to a ``cls``.

        Args:
            value: The value that the document has at ``path``; None counts as ``{}``.
            cls: A class of ``meshd.config.kinds``.
            path: The position of the value in the document.

        Returns:
            The object, or None if there is any error; and all problems.
        """
        shape = self._shapes.get(cls) or self._shape(cls)
        value = {} if value is None else value
        try:
            return shape.make(value), ()
        except ValueError:
            pass
        problems: list[Problem] = []
        result = shape.check(value, path, problems)
        if result is _DROP or any_error(problems):
            return None, tuple(problems)
        return result, tuple(problems)

    def known_part(self, value: object, cls: type[T]) -> T | None:
        """The object without its unknown fields; None if there is another error, or if a name may be misspelt."""
        problems: list[Problem] = []
        result = self._shape(cls).check({} if value is None else value, (), problems)
        errors = [problem for problem in problems if problem.level is Level.ERROR]
        only_unknown = all(is_newer_field(each.missing) for each in errors)
        return result if only_unknown and result is not _DROP else None

    def _shape(self, cls: Any) -> _Shape:
        cls = _without_none(cls)
        shape = self._shapes.get(cls)
        if shape is None:
            shape = self._shapes[cls] = self._compile(cls)
        return shape

    def _compile(self, cls: Any) -> _Shape:
        origin = get_origin(cls)
        if cls is Any:
            return _Plain()
        if origin is tuple:
            return _List(self._shape(get_args(cls)[0]))
        if origin is Map:
            return _Map(self._shape(get_args(cls)[1]))
        if attrs.has(cls):
            return self._compile_class(cls)
        return _Leaf(*leaf_parser(cls, protobuf=self._protobuf))

    def _compile_class(self, cls: type) -> _Class:
        attrs.resolve_types(cls)
        fields: dict[str, _Field] = {}
        for each in attrs.fields(cls):
            if not each.init or each.metadata.get("derived"):
                continue
            name = each.name.removesuffix("_")
            fields[name] = _Field(each.name, partial(self._field_shape, cls, name, each.type), each.default)
        return _Class.of(cls, fields, protobuf=self._protobuf)

    def _field_shape(self, cls: type, name: str, field_type: Any) -> _Shape:
        shape = self._shape(field_type)
        if name in getattr(cls, "NULL_ITEMS", ()) and isinstance(shape, _List | _Map):
            return attrs.evolve(shape, nulls=True)
        return shape


class _Shape(Protocol):
    """The reader of one type of field."""

    def make(self, value: object) -> Any:
        """Convert the value.

        Raises:
            ValueError: There is a finding about the value; ``check`` reports it.
        """

    def check(self, value: object, path: Path, problems: list[Problem]) -> Any:
        """The converted value, or ``_DROP``; all findings are added to ``problems``."""


class _Leaf:
    """A value that contains no other values."""

    def __init__(self, make: Parse, wanted: str) -> None:
        self.make = make
        self._wanted = wanted

    def check(self, value: object, path: Path, problems: list[Problem]) -> Any:
        if isinstance(value, dict | list):
            problems.append(error(path, f"expected {self._wanted}, found {describe(value)}"))
            return _DROP
        try:
            return self.make(value)
        except ValueError as cause:
            problems.append(error(path, str(cause)))
            return _DROP


class _Plain:
    """Plain data, unchanged."""

    def make(self, value: object) -> Any:
        return freeze(value)

    def check(self, value: object, _path: Path, _problems: list[Problem]) -> Any:
        return freeze(value)


@attrs.frozen
class _List:
    """A list. With ``nulls``, an item that is null counts as an empty one."""

    item: _Shape
    nulls: bool = False

    def make(self, value: object) -> tuple[Any, ...]:
        if type(value) is not list:
            raise ValueError
        make = self.item.make
        return tuple([make(each) for each in value])

    def check(self, value: object, path: Path, problems: list[Problem]) -> Any:
        if not isinstance(value, list):
            hint = '; write it as an item: "- ..."' if not isinstance(value, dict) else ""
            problems.append(error(path, f"expected a list, found {describe(value)}{hint}"))
            return _DROP
        items = []
        for item_path, each in with_paths(value, *path):
            if each is None and self.nulls:
                problems.append(info(item_path, "an empty item matches everything"))
            items.append(self.item.check({} if each is None and self.nulls else each, item_path, problems))
            if items[-1] is _DROP and len(problems) >= _MAX_PROBLEMS:
                break
        return _DROP if any(each is _DROP for each in items) else tuple(items)


@attrs.frozen
class _Map:
    item: _Shape
    nulls: bool = False
    """Whether a key without a value has an empty text, as in Kubernetes."""

    def make(self, value: object) -> Map[str, Any]:
        if type(value) is not dict:
            raise ValueError
        make = self.item.make
        return Map({key: make(each) for key, each in value.items()})

    def check(self, value: object, path: Path, problems: list[Problem]) -> Any:
        if not isinstance(value, dict):
            problems.append(error(path, _not_a_mapping(value)))
            return _DROP
        items = ((key, "" if each is None and self.nulls else each) for key, each in value.items())
        return Map({key: self.item.check(each, (*path, key), problems) for key, each in items})


@attrs.define(eq=False)
class _Field:
    """One attribute: its name in Python, and its shape."""

    attribute: str
    _make_shape: Callable[[], _Shape]
    default: Any
    _shape: _Shape | None = None

    @property
    def shape(self) -> _Shape:
        """It is prepared when a document sets the field. A few files use a small part of all classes."""
        if self._shape is None:
            self._shape = self._make_shape()
        return self._shape

    @property
    def required(self) -> bool:
        """Whether a document must set it."""
        return self.default is attrs.NOTHING


@attrs.frozen
class _Class:
    """The fields of a class by their names in JSON."""

    resource: type[Any]
    fields: dict[str, _Field]
    findings: dict[str, Problem]
    """Findings about fields that are set; the path is added later."""
    bookkeeping: frozenset[str]
    old_names: Map[str, str]
    protobuf: bool
    plain_fields: dict[str, tuple[str, Parse]]
    """Fields that cause no finding, and that a document has set so far."""
    required: tuple[str, ...]
    """Attributes of the class."""

    @classmethod
    def of(cls, resource: type, fields: dict[str, _Field], *, protobuf: bool) -> _Class:
        findings = {
            **_no_effect_problems(getattr(resource, "IRRELEVANT", ())),
            **dict.fromkeys(getattr(resource, "UNSUPPORTED", ()), _NOT_SUPPORTED),
            **{
                name: not_supported((), f"meshd supports this field only in part: {what}")
                for name, what in getattr(resource, "PARTLY", Map()).items()
            },
            **dict.fromkeys(getattr(resource, "REFUSED", ()), _REFUSED),
        }
        return cls(
            resource,
            fields,
            findings,
            frozenset(getattr(resource, "BOOKKEEPING", ())),
            getattr(resource, "OLD_NAMES", Map()),
            protobuf,
            {},
            tuple(each.attribute for each in fields.values() if each.required),
        )

    def make(self, value: object) -> Any:
        if type(value) is not dict:
            raise ValueError
        plain_fields = self.plain_fields
        arguments: dict[str, Any] = {}
        for key, each in value.items():
            field = plain_fields.get(key) or self._add_plain_field(key)
            if field is None:
                if key in self.bookkeeping:
                    continue
                raise ValueError
            if each is not None:  # As in the JSON of Kubernetes, null means that the field is absent.
                arguments[field[0]] = field[1](each)
        for attribute in self.required:
            if attribute not in arguments:
                raise ValueError
        return self.resource(**arguments)

    def _add_plain_field(self, name: str) -> tuple[str, Parse] | None:
        field = self.fields.get(name)
        if field is None or name in self.findings:
            return None
        return self.plain_fields.setdefault(name, (field.attribute, field.shape.make))

    def check(self, value: object, path: Path, problems: list[Problem]) -> Any:
        if not isinstance(value, dict):
            problems.append(error(path, _not_a_mapping(value, self.fields)))
            return _DROP
        entries: dict[str, Any] = {}
        complete = True
        for key, each in value.items():
            name = self._name(key)
            field_path = (*path, key)
            field = self.fields.get(name)
            if field is None or each is None:
                self._report_field(name, each, field_path, problems)
                continue
            start = len(problems)
            converted = entries[field.attribute] = field.shape.check(each, field_path, problems)
            complete = complete and converted is not _DROP
            if field.required or converted != field.default:  # A default value changes nothing, so it needs no finding.
                field_problems: list[Problem] = []
                self._report_field(name, each, field_path, field_problems)
                problems[start:start] = field_problems
        for name, field in self.fields.items():
            if field.required and field.attribute not in entries:
                problems.append(error(path, f'the field "{name}" is missing'))
                complete = False
        return self.resource(**entries) if complete else _DROP

    def _name(self, key: str) -> str:
        """The name of a field in JSON; with protocol buffers, a document may also use the original name."""
        if "_" not in key:
            return key
        if not self.protobuf:
            return self.old_names.get(key, key)
        flat = key.replace("_", "").lower()
        return next((name for name in self.fields if name.lower() == flat), key)

    def _report_field(self, name: str, value: object, path: Path, problems: list[Problem]) -> None:
        """Report the findings about a field that is set."""
        finding = self.findings.get(name)
        if finding is not None:
            if value is not None:
                problems.append(attrs.evolve(finding, path=path))
        elif name not in self.fields and name not in self.bookkeeping:
            problems.append(unknown_field(path, name, self.fields.keys() | self.findings.keys()))


MAX_EXAMPLE_LENGTH: Final = 40
"""The longest value, in characters, that a suggested fix repeats."""


def _not_a_mapping(value: object, fields: Collection[str] = ()) -> str:
    hint = '; put a space after ":"' if isinstance(value, str) and re.match(r"[\w.-]+:\S", value) else ""
    field_name = "exact" if "exact" in fields else next(iter(fields), "") if len(fields) == 1 else ""
    scalar = isinstance(value, str | int | float) and not isinstance(value, bool)
    if field_name and not hint and scalar and 0 < len(str(value)) <= MAX_EXAMPLE_LENGTH:
        # ``percentage: 50`` and ``end-user: jason`` are frequent first attempts.
        hint = f"; write {{{field_name}: {value}}}"
    return f"expected a mapping, found {describe(value)}{hint}"


_NO_EFFECT = info((), "this field has no effect in a mesh")

_NOT_SUPPORTED = not_supported((), "meshd does not support this field yet: it has no effect")
_REFUSED = error(
    (),
    "meshd does not support this field yet, and ignoring it would allow more than this resource does",
    at_value=False,
    code=FIELD_NOT_SUPPORTED,
)


def _no_effect_problems(names: Collection[str] | Map[str, str]) -> dict[str, Problem]:
    if isinstance(names, Map):
        return {name: info((), f"this field has no effect: {reason}") for name, reason in names.items()}
    return dict.fromkeys(names, _NO_EFFECT)


def _without_none(cls: Any) -> Any:
    """``X`` of ``X | None``; ``IntOrString`` is returned unchanged."""
    if get_origin(cls) in (Union, types.UnionType):
        others = tuple(each for each in get_args(cls) if each is not type(None))
        return others[0] if len(others) == 1 else IntOrString
    return cls
