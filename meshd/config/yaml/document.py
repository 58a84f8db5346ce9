"""A document is one configuration resource with its position in a file. Pure.

``meshd.config.yaml.loader`` creates documents from YAML. Sources without files (such as the registration of a
sidecar) create them too. The control plane passes ``Document`` values on; ``resource`` is one of the classes in
``meshd.config.kinds.registry``.
"""

from __future__ import annotations

from functools import cached_property
from typing import Any

import attrs

from meshd.config.kinds.fields import DEFAULT_NAMESPACE, Labels, Map
from meshd.config.kinds.registry import kind_of
from meshd.config.yaml.annotations import PUBLISHED_ANNOTATION, SHARED_GATEWAY_ANNOTATION
from meshd.config.yaml.origins import Origin, Path, format_path, parse_path
from meshd.config.yaml.positions import Positions
from meshd.masking import secrets_in
from meshd.text import printable

__all__ = ["CLUSTER_PREFIX", "Document", "Key", "Origin", "Path", "format_path", "parse_path"]

CLUSTER_PREFIX = "kubernetes://"
"""The beginning of the file name in the origin of a Kubernetes object."""
HOST_LABEL_FILE = "the label meshd.dev/host"
PUBLISH_FLAG_FILE = "--publish"
"""The file names in the origins of resources that meshd generates for a published host."""
DEFAULTS_FILE = "meshd up"
"""The same for the default resources of that command."""
GENERATED_AGE = "~~"
"""In place of a creation time, it sorts after every object that a user wrote."""
APPLIED_AGE = "~applied"
"""It sorts after the objects of the user's files, and before the generated ones."""


@attrs.frozen(cache_hash=True)
class Key:
    """The identity of an object: two documents with the same key are the same object. Versions of a kind do not matter."""

    group: str
    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        return printable(f"{self.kind} {self.namespace}/{self.name}" if self.namespace else f"{self.kind} {self.name}")


@attrs.frozen
class Document:
    """One object.

    ``namespace`` is "" only for kinds without namespaces. ``creation_timestamp`` is RFC 3339 in UTC, or "". Documents
    that were not read from text have no ``marks``.
    """

    kind: str
    api_version: str
    namespace: str
    name: str
    resource: Any
    origin: Origin = Origin()
    labels: Labels = Map()
    annotations: Labels = Map()
    creation_timestamp: str = ""
    status: Map[str, Any] = Map()
    """The status that Istio or Kubernetes reported, as plain frozen data; kept only for kinds whose status meshd reads."""
    marks: Positions | None = attrs.field(default=None, repr=False, eq=False)
    stands_in: bool = False
    """Whether the document is a substitute for an invalid one. It applies until the original is corrected."""
    generation: int = 0
    """How often the content changed, as an API server counts it; 0 if the source does not count."""
    cluster: str = ""
    """The cluster that contains the object; "" for the cluster of the control plane (``model/discovery/clusters.py``)."""
    elsewhere: tuple[Document, ...] = ()
    """The same object in other clusters."""
    derived: bool = False
    """Whether meshd created the object from another one (``documents/installation.py``)."""
    is_applied: bool = False
    """Whether it is in the directory of ``--applied``. The user's files then take precedence over it."""

    @classmethod
    def of(cls, resource: object, name: str, *, namespace: str = DEFAULT_NAMESPACE, **others: Any) -> Document:
        """A document around a resource, for sources and tests that have no YAML."""
        kind = kind_of(resource)
        return cls(kind.name, kind.api_version, namespace if kind.namespaced else "", name, resource, **others)

    def origin_of(self, path: str | Path, *, value: bool = False) -> Origin:
        """The position of a field: its key, or its value; for a field that was not set, its nearest ancestor.

        Args:
            path: ``spec.http[0].timeout``, or the same as a tuple of steps.
            value: Return the position of the value instead of the key.
        """
        if self.marks is None:
            return self.origin
        steps = parse_path(path) if isinstance(path, str) else path
        line, column = self.marks.locate(steps, value=value)
        return Origin(self.origin.file, line, column)

    def has(self, path: Path) -> bool:
        """Whether a field was set, even to an empty value or null. False for documents that were not read from text."""
        return self.marks is not None and self.marks.has(path)

    @cached_property
    def key(self) -> Key:
        """The identity of the object."""
        group = self.api_version.rpartition("/")[0]
        return Key(group, self.kind, self.namespace, self.name)

    @cached_property
    def secrets(self) -> frozenset[str]:
        """The values that its findings must not show."""
        return frozenset(secrets_in(self.resource))

    @property
    def qualified_name(self) -> str:
        """``NAMESPACE/NAME``."""
        return f"{self.namespace}/{self.name}"

    @property
    def is_project_default(self) -> bool:
        """Whether ``meshd up`` has added it. Only the mesh of a project has such resources."""
        return self.origin.file == DEFAULTS_FILE

    @property
    def generator(self) -> str:
        """The label, flag or command from which meshd has generated the object; "" if a user wrote it."""
        if self.origin.file in {HOST_LABEL_FILE, PUBLISH_FLAG_FILE, DEFAULTS_FILE}:
            return self.origin.file
        is_published = PUBLISHED_ANNOTATION in self.annotations and SHARED_GATEWAY_ANNOTATION not in self.annotations
        return "`meshd publish`" if is_published else ""

    @property
    def age_key(self) -> tuple[str, str, str]:
        """A sort key: objects with a creation timestamp first, the oldest first, then by name and namespace.

        Istio sorts objects of equal age in the same way. Generated objects come last, so written ones have priority.
        """
        age = self.creation_timestamp or "~"
        if self.generator:
            age = GENERATED_AGE
        elif self.is_applied and PUBLISHED_ANNOTATION not in self.annotations:
            age = APPLIED_AGE
        return (age, self.name, self.namespace)

    def __str__(self) -> str:
        return str(self.key)
