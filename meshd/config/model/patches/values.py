"""A strict reader for Envoy's configuration, which knows the fields that no translator has read. Pure.

Envoy accepts a field as ``typed_config`` and as ``typedConfig``; translators use the first form. Source of the forms of
values: the JSON mapping of Protocol Buffers.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Any, Final, NoReturn

from meshd.config.kinds.fields import Map
from meshd.config.yaml.document import Path
from meshd.durations import parse_duration

MAX_UINT32: Final = 2**32 - 1
_MAX_DIGITS: Final = 20


class Untranslatable(Exception):
    """meshd cannot carry out a part of a patch. ``what`` completes "meshd cannot carry out"."""

    def __init__(self, path: Path, what: str) -> None:
        super().__init__(what)
        self.path = path
        self.what = what


def _camel_case(name: str) -> str:
    first, *others = name.split("_")
    return first + "".join(each[:1].upper() + each[1:] for each in others)


class Message:
    """One message of Envoy. A missing message has no fields. Each method raises ``Untranslatable`` for a wrong value."""

    def __init__(self, value: Any, path: Path) -> None:
        if value is not None and not isinstance(value, Map):
            raise Untranslatable(path, f"the field {path[-1]}, which must be an object")
        self.path = path
        self.type = ""
        """The type of a ``typed_config``, such as ``envoy.extensions.filters.http.cors.v3.Cors``."""
        self.present = value is not None
        self._fields: Map[str, Any] = value or Map()
        self._read: set[str] = set()
        self._inner: dict[Path, Message] = {}

    def _key(self, name: str) -> str:
        camel = _camel_case(name)
        return camel if name not in self._fields and camel in self._fields else name

    def has(self, name: str) -> bool:
        """Whether a field is set. This does not count as reading it."""
        return self._fields.get(self._key(name)) is not None

    def raw(self, name: str) -> Any:
        """A field as frozen plain data, which counts as read with all its content; None if it is missing."""
        key = self._key(name)
        self._read.add(key)
        return self._fields.get(key)

    def ignore(self, *names: str) -> None:
        """Accept fields that do not change the traffic, such as ``stat_prefix``."""
        self._read.update(map(self._key, names))

    def only(self, name: str, *values: object) -> None:
        """Accept a field only with the values that describe what meshd always does."""
        value = self.raw(name)
        if value is not None and value not in values:
            self.refuse(name, "with this value")

    def only_off(self, *names: str) -> None:
        """Accept flags only if they are false."""
        for name in names:
            self.only(name, False)  # noqa: FBT003 - a value of the field

    def refuse(self, name: str, reason: str = "") -> NoReturn:
        """Make the patch unsupported because of a field. ``reason`` follows its name: "with a regular expression"."""
        key = self._key(name)
        raise Untranslatable((*self.path, key), f"the field {key}{'' if reason[:1] in ('', ',') else ' '}{reason}")

    def refuse_unread(self, expected: str, reason: str = "") -> NoReturn:
        """Refuse a message that has none of the supported alternatives. An empty one lacks the field ``expected``."""
        self.refuse(str(next(self.unread(), (expected,))[-1]), reason)

    def _scalar(self, name: str) -> Any:
        """Istio also accepts a wrapper such as ``UInt32Value`` in the form ``{value: 1}``."""
        value = self.raw(name)
        return value["value"] if isinstance(value, Map) and tuple(value) == ("value",) else value

    def text(self, name: str, default: str = "") -> str:
        """A string."""
        value = self._scalar(name)
        if value is not None and not isinstance(value, str):
            self.refuse(name, ", which must be a string")
        return default if value is None else value

    def matching(self, name: str, pattern: re.Pattern[str], expected: str) -> str:
        """A string of a certain form. ``expected`` completes "which must be"."""
        if not pattern.fullmatch(value := self.text(name)):
            self.refuse(name, f", which must be {expected}")
        return value

    def required(self, name: str) -> str:
        """A string that is not empty."""
        return self.text(name) or self.refuse(name, ", which must not be empty")

    def flag(self, name: str, *, default: bool = False) -> bool:
        """A boolean."""
        value = self._scalar(name)
        if value is not None and not isinstance(value, bool) and value not in ("true", "false"):
            self.refuse(name, ", which must be true or false")
        return default if value is None else value in (True, "true")

    def integer(self, name: str, default: int = 0, *, minimum: int = 0, maximum: int = MAX_UINT32) -> int:
        """A whole number, which may be written as a text."""
        value = self._scalar(name)
        if value is None:
            return default
        digits = isinstance(value, str) and value.isascii() and value.isdecimal() and len(value) <= _MAX_DIGITS
        if digits or (isinstance(value, float) and value.is_integer()):
            value = int(value)
        if type(value) is not int or not minimum <= value <= maximum:
            self.refuse(name, f", which must be a whole number from {minimum} to {maximum}")
        return value

    def duration(self, name: str, default: float = 0.0) -> float:
        """Seconds, from ``1.5s`` or ``{seconds: 1, nanos: 500000000}``."""
        if isinstance(self._fields.get(self._key(name)), Map):
            parts = self.message(name)
            return parts.integer("seconds") + parts.integer("nanos") / 1e9
        value = self.raw(name)
        if value is None:
            return default
        try:
            seconds = parse_duration(value) if isinstance(value, str) else -1.0
        except ValueError:
            seconds = -1.0
        if seconds < 0:
            self.refuse(name, ", which must be a duration such as 1.5s")
        return seconds

    def choice(self, name: str, supported: Collection[str], default: str = "") -> str:
        """A member of an enumeration, by its name."""
        value = self.text(name, default)
        if value != default and value not in supported:
            self.refuse(name, "with this value")
        return value

    def _list(self, name: str) -> tuple[Any, ...]:
        value = self.raw(name)
        if value is not None and not isinstance(value, tuple):
            self.refuse(name, ", which must be a list")
        return value or ()

    def texts(self, name: str) -> tuple[str, ...]:
        """A list of strings."""
        values = self._list(name)
        if not all(isinstance(each, str) for each in values):
            self.refuse(name, ", which must be a list of strings")
        return values

    def integers(self, name: str) -> tuple[int, ...]:
        """A list of whole numbers."""
        values = self._list(name)
        if not all(type(each) is int and 0 <= each <= MAX_UINT32 for each in values):
            self.refuse(name, ", which must be a list of whole numbers")
        return values

    def _child(self, value: Any, *steps: str | int) -> Message:
        if steps not in self._inner:
            self._inner[steps] = Message(value, (*self.path, *steps))
        return self._inner[steps]

    def message(self, name: str) -> Message:
        """A message in a field. Its fields must be read, too."""
        return self._child(self.raw(name), self._key(name))

    def messages(self, name: str) -> tuple[Message, ...]:
        """A list of messages."""
        return tuple(self._child(each, self._key(name), index) for index, each in enumerate(self._list(name)))

    def mapping(self, name: str) -> dict[str, Message]:
        """A map from texts to messages."""
        entries = Message(self.raw(name), (*self.path, self._key(name)))._fields
        return {key: self._child(each, self._key(name), key) for key, each in entries.items()}

    def typed(self, name: str = "typed_config") -> Message:
        """The message in a field of the type ``Any``."""
        return self.message(name).unpacked()

    def unpacked(self) -> Message:
        """This ``Any`` as a message with its ``type``. For a ``TypedStruct``, it is the message inside."""
        self.type = self.text("@type").rpartition("/")[2]
        if not self.type.endswith(".TypedStruct"):
            return self
        inner = self.message("value")
        inner.type = self.text("type_url").rpartition("/")[2]
        return inner

    def ignore_rest(self) -> None:
        """Accept all fields, for a message that meshd does not need."""
        self._read.update(self._fields)

    def unread(self) -> Iterator[Path]:
        """The paths of the fields that were not read, at any depth."""
        for key, value in self._fields.items():
            if key not in self._read and value is not None:
                yield (*self.path, key)
        for each in self._inner.values():
            yield from each.unread()
