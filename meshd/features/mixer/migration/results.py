"""The values of a conversion: old resources, new resources, and messages about differences. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Any

import attrs

from meshd.config.yaml.document import Document, Origin

PlainResource = Mapping[str, Any]
"""A resource in YAML's types."""


class ConversionEffect(StrEnum):
    """How much the result differs from the original."""

    NOTE = "note"
    """Requests get the same statuses."""
    DIFFERS = "differs"
    """Some requests may get another status. The remark describes them."""
    STAYS = "stays"
    """No current kind has the same effect. The resource stays unchanged and in effect."""
    LOST = "lost"
    """The resource is not supported, and the result does not contain it."""


@attrs.frozen
class ConversionMessage:
    """A remark about one resource."""

    effect: ConversionEffect
    origin: Origin
    resource: str
    """``rule default/denials``."""
    message: str

    def __str__(self) -> str:
        return f"{self.origin}: {self.effect} {self.resource}: {self.message}"


class NotConvertible(Exception):
    """No current kind has this effect. The reason completes the sentence "it stays, because"."""


def require_known(fields: Iterable[str], names: Iterable[str], message: str) -> None:
    """Refuse fields that cannot be converted. Their names replace ``{}`` in the message."""
    if unknown := sorted(set(fields).difference(names)):
        raise NotConvertible(message.format(", ".join(unknown)))


@attrs.frozen
class ConvertedResources:
    """The result for some resources."""

    documents: tuple[PlainResource, ...] = ()
    notes: tuple[tuple[ConversionEffect, str], ...] = ()

    def __add__(self, other: ConvertedResources) -> ConvertedResources:
        return ConvertedResources(self.documents + other.documents, tuple(dict.fromkeys(self.notes + other.notes)))


@attrs.frozen
class OldResource:
    """An old resource, in its original form and as parsed."""

    value: PlainResource
    origin: Origin
    kind: str
    name: str
    namespace: str
    document: Document | None
    problem: str = ""
    """Why meshd cannot use it."""

    @property
    def resource(self) -> str:
        """``rule default/denials``."""
        return f"{self.kind} {self.namespace}/{self.name}"

    def note(self, effect: ConversionEffect, message: str) -> ConversionMessage:
        """A message about this resource."""
        return ConversionMessage(effect, self.origin, self.resource, message)

    @property
    def spec(self) -> PlainResource:
        """Its ``spec`` in the original form."""
        spec = self.value.get("spec")
        return spec if isinstance(spec, Mapping) else {}
