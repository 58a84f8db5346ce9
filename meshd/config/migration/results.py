"""The values of a conversion: the old resource, the new resources, and messages about parts that were not converted. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Any

import attrs

from meshd.config.yaml.document import Document, Origin

# The results of a conversion: resources, and remarks about the old ones.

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

    weight: ConversionEffect
    origin: Origin
    resource: str
    """``rule default/denials``."""
    message: str

    def __str__(self) -> str:
        return f"{self.origin}: {self.weight} {self.resource}: {self.message}"


class NotConvertible(Exception):
    """No current kind has this effect. The reason completes the sentence "it stays, because"."""


@attrs.frozen
class ConvertedResources:
    """The result for some resources. ``used``: names of the old ones that ``documents`` replaces."""

    documents: tuple[PlainResource, ...] = ()
    remarks: tuple[tuple[ConversionEffect, str], ...] = ()


# An old resource that a conversion replaces.


@attrs.frozen
class OldResource:
    """An old resource, in its original form and as parsed."""

    value: PlainResource
    origin: Origin
    kind: str
    name: str
    namespace: str
    document: Document | None
    trouble: str = ""
    """Why meshd cannot use it."""

    @property
    def resource(self) -> str:
        """``rule default/denials``."""
        return f"{self.kind} {self.namespace}/{self.name}"

    @property
    def spec(self) -> PlainResource:
        """Its ``spec`` in the original form."""
        found = self.value.get("spec")
        return found if isinstance(found, Mapping) else {}
