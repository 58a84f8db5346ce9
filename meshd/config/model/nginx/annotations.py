"""Reads the annotations of one Ingress, and records those that meshd cannot carry out. Pure.

An annotation that no code reads is a loss, and ``losses/ingress.py`` decides whether it protects. The same applies to
an annotation with an invalid value.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from meshd.config.model.losses.ingress import INSTEAD, Reach, reaches
from meshd.config.model.losses.loss import Loss
from meshd.config.validation.fields import regex
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError
from meshd.policy.cidr import read_block
from meshd.policy.nginx.variables import compile_template

PREFIX: Final = "nginx.ingress.kubernetes.io/"
NAME_FORM: Final = r"[A-Za-z0-9_.-]{1,253}"
"""The name of a header or a cookie."""
URL: Final = r"[!-~]+"

OF_SERVICE: Final = re.compile(r"\$(?:\{(service_name|service_port)\}|(service_name|service_port)\b)")

_FLAGS: Final = {
    **dict.fromkeys(("1", "t", "T", "true", "TRUE", "True"), True),
    **dict.fromkeys(("0", "f", "F", "false", "FALSE", "False"), False),
}
_UNITS: Final = {"": 1, "b": 1, "k": 1024, "m": 1024**2, "g": 1024**3}
_OF_INGRESS: Final = re.compile(r"\$(?:\{(namespace|ingress_name)\}|(namespace|ingress_name)\b)")


@lru_cache(maxsize=4096)
def is_pattern(pattern: str) -> bool:
    """Whether proxies accept a regular expression. RE2 lacks some constructs of nginx's PCRE."""
    return not any(regex(pattern, ())) and not any(regex(pattern, (), replacement=""))


class Annotations:
    """The annotations of one Ingress. Names have no prefix. An empty value counts as missing, as in the controller."""

    def __init__(self, document: Document) -> None:
        self.document = document
        self.resource = f"Ingress {document.namespace}/{document.name}"
        # The whole mutable state: the names that were read, and the losses so far.
        self._read: set[str] = set()
        self._lost: dict[Loss, Reach] = {}

    def peek(self, name: str) -> str:
        """The value, without counting the annotation as carried out."""
        return self.document.annotations.get(PREFIX + name, "").strip()

    def text(self, name: str, form: str = r"[ -~]+", default: str = "", reach: Reach = Reach.NOTHING) -> str:
        """The value if it matches ``form``. Another value is a loss with this ``reach``."""
        self._read.add(PREFIX + name)
        value = self.peek(name)
        if value and not re.fullmatch(form, value):
            self.lose(name, "with this value", reach)
            return default
        return value or default

    def flag(self, name: str, *, default: bool = False) -> bool:
        """A value in the forms of Go's ``ParseBool``."""
        return _FLAGS.get(self.text(name, "|".join(_FLAGS)), default)

    def number(self, name: str, default: int = 0) -> int:
        """A number that is not negative."""
        return int(self.text(name, r"[0-9]{1,10}") or default)

    def size(self, name: str, default: int) -> int:
        """A number of bytes, such as ``8m``."""
        value = self.text(name, r"[0-9]{1,12}[bkmgBKMG]?").lower()
        return int(value.rstrip("bkmg")) * _UNITS[value.lstrip("0123456789")] if value else default

    def items(self, name: str, form: str, reach: Reach = Reach.NOTHING) -> tuple[str, ...]:
        """The items of a list with commas that match ``form``. Another item is a loss."""
        listed = [each.strip() for each in self.text(name, r"(?s).+").split(",") if each.strip()]
        valid = tuple(each for each in listed if re.fullmatch(form, each))
        if len(valid) < len(listed):
            self.lose(name, "with this value", reach)
        return valid

    def blocks(self, *names: str, reach: Reach) -> tuple[str, ...]:
        """The address blocks of the first of these names that has a value."""
        self._read.update(PREFIX + name for name in names)
        name = next((each for each in names if self.peek(each)), names[0])
        blocks = self.items(name, r"[0-9A-Fa-f.:/]+", reach)
        try:
            for block in blocks:
                read_block(block)
        except ConfigError as error:
            self.lose(name, f"({error.message})", reach)
            return ()
        if self.peek(name) and not blocks:
            self.lose(name, "with this value", reach)
        return blocks

    def template(self, name: str, form: str = URL, reach: Reach = Reach.NOTHING, *, service: bool = False) -> str:
        """A text with nginx's variables. With ``service``, the caller replaces those of ``OF_SERVICE``."""
        own = {"namespace": self.document.namespace, "ingress_name": self.document.name}
        value = _OF_INGRESS.sub(lambda found: own[found[1] or found[2]], self.text(name, form, reach=reach))
        try:
            compile_template(OF_SERVICE.sub("", value) if service else value)
        except ConfigError as error:
            self.lose(name, f"({error.message})", reach)
            return ""
        return value

    def secret(self, name: str, reach: Reach) -> str:
        """A Secret as ``NAMESPACE/NAME``. Like the controller, meshd refuses those of other namespaces."""
        namespace, _, plain = self.text(name, rf"(?:{NAME_FORM}/)?{NAME_FORM}", reach=reach).rpartition("/")
        if namespace not in ("", self.document.namespace):
            self.lose(name, "with a Secret of another namespace", reach)
            return ""
        return f"{self.document.namespace}/{plain}" if plain else ""

    def lose(self, name: str, detail: str = "", reach: Reach = Reach.NOTHING) -> None:
        """Record that an annotation is not carried out."""
        self._read.add(PREFIX + name)
        self.add(_loss(PREFIX + name, detail, reach, "a supported value" if detail else INSTEAD), reach)

    def add(self, loss: Loss, reach: Reach = Reach.NOTHING) -> None:
        """Record any loss of the Ingress."""
        self._lost[loss] = reach

    def losses(self) -> Iterator[tuple[Loss, Reach]]:
        """All losses so far, including the annotations that were not read."""
        yield from self._lost.items()
        for name, reach in reaches(self.document.annotations):
            if name not in self._read:
                # Only the controller of Google Cloud refuses plain text for an annotation.
                real = Reach.NOTHING if reach is Reach.PLAINTEXT else reach
                yield _loss(name, "", real, INSTEAD), real

    def skip(self, name: str) -> None:
        """Count an annotation as carried out, because the gateway behaves like this anyway."""
        self._read.add(PREFIX + name)


def _loss(name: str, detail: str, reach: Reach, instead: str) -> Loss:
    what = f"the annotation {name} {detail}".rstrip()
    return Loss(("metadata", "annotations", name), what, reach is not Reach.NOTHING, instead=instead)
