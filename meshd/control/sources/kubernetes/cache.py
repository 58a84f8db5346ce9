"""The known objects of a Kubernetes API server, as a set of resources for the control plane."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any, Final

import attrs

from meshd.config.documents.directory import LastGoodStore
from meshd.config.documents.hold import RouteHold
from meshd.config.documents.source import OPERATOR_RANK, Entry, SourceSet, read_entries
from meshd.config.documents.text import LAST_APPLIED
from meshd.config.kinds.kubernetes import EndpointSlice
from meshd.config.kinds.mesh.reader import holds_settings
from meshd.config.kinds.problems import FIELD_WITHOUT_EFFECT, Level
from meshd.config.kinds.registry import CORE, DISCOVERY, INGRESS
from meshd.config.model.discovery.clusters import is_remote_cluster_secret
from meshd.config.model.findings import CANNOT_BE_READ, Finding
from meshd.config.model.gateway_api.infrastructure import CLASS_DEFAULTS
from meshd.config.model.gateway_api.own_proxies import PARAMETERS
from meshd.config.yaml.document import Key, Origin
from meshd.config.yaml.loader import ObjectLoader
from meshd.control.sources.kubernetes.conversion import (
    TRIMMERS,
    add_cluster_suffix,
    address_of,
    author_of,
    is_of_mesh,
    key_at,
    text_of,
    trim_object,
)
from meshd.control.sources.kubernetes.kinds import Family, Resource
from meshd.control.store.plan import digest_of
from meshd.features import FEATURES, load_part
from meshd.incremental.persistent import ChunkCache, SortedMap, changed_keys
from meshd.net.owners import report_resource_bug

NAME: Final = "kubernetes"
MAX_OBJECTS_PER_TYPE: Final = 100_000
"""The highest number of objects of one type. Kubernetes is tested with 10,000 Services and 150,000 pods, a hundred in
each EndpointSlice."""
CERTIFICATE_KEYS: Final = frozenset({"tls.crt", "cert", "ca.crt", "cacert", "ca.crl", "crl"})
_PASSWORD_HASH_PREFIXES: Final = ("JGFw", "JDJh", "JDJi", "JDJ5", "JDEk", "JDUk", "JDYk", "e1NI", "e1NT", "e1BM")
"""The first three bytes of password hashes in base64: $apr1$, $2a$, $2b$, $2y$, $1$, $5$, $6$, {SHA}, {SSHA}, {PLAIN}."""
CA_KEYS: Final = frozenset({"ca.crt", "cacert"})
USED_CONFIG_MAP_KEYS: Final = CA_KEYS.union(PARAMETERS)
"""Keys of ConfigMaps that a mesh uses: certificates, and parameters of Gateways."""

DEFAULTED_GROUPS: Final = frozenset({CORE, DISCOVERY, INGRESS})
"""Groups whose objects get additional fields from the server."""
LISTED_TYPES: Final = ((CORE, "Pod"), (CORE, "Service"))
"""The types that must have been read for ``SourceSet.listed``."""
CHART_ANNOTATION: Final = "meshd.dev/values-hash"
"""Marks the ConfigMap ``istio`` that the Helm chart writes for its value ``meshConfig``."""
CHART_REMOVAL_DELAY: Final = 40.0
"""Seconds for which that ConfigMap stays in force after its deletion.

``helm uninstall`` deletes it while the control plane still runs, for up to 30 s. The remaining proxies would get the
default settings and keep them, such as ``ALLOW_ANY`` instead of ``REGISTRY_ONLY``.
"""


@attrs.frozen
class ObjectVersion:
    """The content of an object in one version."""

    version: str
    entries: tuple[Entry, ...] = ()
    text: str = attrs.field(default="", repr=False)
    """The stored part of an object that is only partly used. Most of its versions differ only in other fields."""
    digest: str = ""
    """The digest of the user-written content, if its history is stored."""
    author: str = ""
    """The program that last changed it."""
    written: bytes = attrs.field(default=b"", repr=False)
    """The content that ``digest`` is of."""
    is_of_chart: bool = False
    """Whether it has ``CHART_ANNOTATION``."""


def address(resource: Resource, metadata: Mapping[str, Any]) -> str:
    """Return the address of an object for messages: ``kubernetes://default/VirtualService/reviews``."""
    return address_of(
        Key(resource.group, resource.kind, str(metadata.get("namespace") or ""), str(metadata.get("name")))
    )


def is_relevant_object(kind: str, value: Mapping[str, Any]) -> bool:
    """Whether a mesh may use the object. Other Secrets and ConfigMaps are not stored at all."""
    if kind not in {"Secret", "ConfigMap"}:
        return True
    data = value.get("data") or {}
    metadata = value["metadata"]
    if is_remote_cluster_secret(kind, str(metadata.get("namespace")), metadata.get("labels")):
        return True
    if kind == "Secret":
        return not {*CERTIFICATE_KEYS, "entries", "credential"}.isdisjoint(data) or _has_passwords(data)
    name, labels = str(metadata.get("name")), metadata.get("labels") or {}
    return (
        holds_settings(name)
        or ("nginx" in FEATURES and load_part("nginx", "reads_config_map")(name, labels))
        or CLASS_DEFAULTS in labels
        or not USED_CONFIG_MAP_KEYS.isdisjoint(data)
    )


def _has_passwords(data: Mapping[str, Any]) -> bool:
    """Whether a Secret may be the ``auth-secret`` of an Ingress: an htpasswd file, or a hash for each user."""
    return "auth" in data or any(str(value).startswith(_PASSWORD_HASH_PREFIXES) for value in data.values())


def _without_hints(entry: Entry) -> Entry:
    """Remove hints about fields without an effect. They are only useful for authors of mesh resources."""
    findings = tuple(
        each for each in entry.findings if each.code != FIELD_WITHOUT_EFFECT or each.level is not Level.INFO
    )
    return entry if len(findings) == len(entry.findings) else attrs.evolve(entry, findings=findings)


def _with_cluster(entry: Entry, cluster: str) -> Entry:
    document = entry.document
    if document is None:
        return entry
    resource = document.resource
    if isinstance(resource, EndpointSlice):
        resource = attrs.evolve(resource, cluster=cluster)
    return attrs.evolve(entry, document=attrs.evolve(document, resource=resource, cluster=cluster))


@attrs.define(eq=False, repr=False)
class Objects:
    """All known objects of an API server; a ``Store``."""

    name: str = NAME
    """The name as a source."""
    _rank: float = OPERATOR_RANK
    """See ``Entry``."""
    _mark: str = ""
    """Distinguishes this cluster's pods from those of others (``add_cluster_suffix``)."""
    _cluster: str = ""
    """The cluster's name, if it is not the control plane's own."""
    _last_good: LastGoodStore | None = None
    """Stores the last valid version of mesh resources; None: they are not stored."""
    _keeps_texts: bool = False
    """Whether ``texts`` is used."""
    _loader: ObjectLoader = attrs.field(factory=lambda: ObjectLoader(on_bug=report_resource_bug), init=False)
    _objects: dict[Family, dict[str, ObjectVersion]] = attrs.field(factory=dict, init=False)
    _frozen: dict[Family, dict[str, ObjectVersion]] = attrs.field(factory=dict, init=False)
    resources: dict[Family, Resource] = attrs.field(factory=dict, init=False)
    _changed: set[tuple[Family, str]] = attrs.field(factory=set, init=False)
    _published: SortedMap[tuple[Family, str], ObjectVersion] = attrs.field(factory=SortedMap, init=False)
    _texts: SortedMap[str, tuple[str, bytes]] = attrs.field(factory=SortedMap, init=False)
    route_hold: RouteHold = attrs.field(factory=RouteHold, init=False)
    _is_holding: bool = attrs.field(default=False, init=False)
    _unread_policies: dict[Family, str] = attrs.field(factory=dict, init=False)
    """The addresses of the types of policies whose changes do not arrive."""
    _are_kept: bool = attrs.field(default=False, init=False)
    _entries: ChunkCache[ObjectVersion, Entry] = attrs.field(
        factory=lambda: ChunkCache[ObjectVersion, Entry](lambda some: [one for each in some for one in each.entries]),
        init=False,
    )
    _written: ChunkCache[ObjectVersion, Entry] = attrs.field(
        factory=lambda: ChunkCache[ObjectVersion, Entry](
            lambda some: [one for each in some if each.digest for one in each.entries]
        ),
        init=False,
    )
    _problems: dict[Family, Finding] = attrs.field(factory=dict, init=False)
    _deleted: dict[tuple[Family, str], float | None] = attrs.field(factory=dict, init=False)
    """The objects of the chart that stay after their deletion, each with the time at which ``expire`` first saw this."""

    def read(self) -> SourceSet:
        objects = self._objects | self._frozen
        changed = {place: objects.get(place[0], {}).get(place[1]) for place in self._changed}
        self._changed = {place for place in self._changed if place[0] in self._frozen}
        self._published = self._published.updated(changed)
        listed = all(each in self.resources and each not in self._problems for each in LISTED_TYPES)
        entries = self._entries(self._published.values())
        source_set = SourceSet(self.name, entries, tuple(self._problems.values()), cluster=self._cluster, listed=listed)
        return source_set if self._last_good is None else self._keep(self._last_good, source_set, changed)

    def _keep(
        self,
        last_good: LastGoodStore,
        source_set: SourceSet,
        changed: Mapping[tuple[Family, str], ObjectVersion | None],
    ) -> SourceSet:
        """Store the user-written content if it has changed. Most changes affect only endpoints."""
        source_set = attrs.evolve(source_set, uncertain=tuple(sorted(self._unread_policies.values())))
        source_set = self.route_hold.apply(source_set, partial(last_good.recall_entries, loader=self._loader))
        was_holding, self._is_holding = self._is_holding, source_set.as_written is not None
        texts = {
            location: (each.digest, each.written) if each and each.digest else None
            for (_, location), each in changed.items()
        }
        texts = {location: text for location, text in texts.items() if text != self._texts.get(location)}
        if self._are_kept and not texts and was_holding == self._is_holding:
            return source_set
        self._texts, self._are_kept = self._texts.updated(texts), True
        written = SourceSet(self.name, self._written(self._published.values()))
        if source_set.as_written is not None:
            entries = [each for each in source_set.entries if each.key is not None and is_of_mesh(each.key.group)]
            written = SourceSet(self.name, entries, as_written=written.entries)
        kept = last_good.keep(written, self._texts, self._loader)
        return attrs.evolve(source_set, remembered=kept.remembered)

    def make(self, resource: Resource, value: dict[str, Any]) -> tuple[str, ObjectVersion]:
        """Return an object's address and content. If its version is already known, it is not parsed again."""
        metadata = value["metadata"]
        location = self._address(resource, metadata)
        version = f"{metadata.get('uid')} {metadata.get('resourceVersion')}"
        cached = self._objects.get(resource.family, {}).get(location)
        if cached is not None and cached.version == version:
            return location, cached
        if not is_relevant_object(resource.kind, value):
            return location, ObjectVersion(version)
        author = author_of(metadata) if self._last_good is not None else ""
        # Both repeat the object's content, including the content of a Secret.
        metadata.pop("managedFields", None)
        (metadata.get("annotations") or {}).pop(LAST_APPLIED, None)
        read = trim_object(resource.kind, value)
        if self._mark:
            read = add_cluster_suffix(resource.kind, read, self._mark)
        # The server leaves these fields out in lists.
        whole = read | {"apiVersion": resource.api_version, "kind": resource.kind}
        text = json.dumps(whole, ensure_ascii=False)
        if cached is not None and cached.text == text:
            return location, attrs.evolve(cached, version=version)
        entries = self._read_entries(resource.group, text, location)
        kept_text = text if self._keeps_texts or resource.kind in TRIMMERS else ""
        written = text_of(whole) if self._last_good is not None and is_of_mesh(resource.group) else b""
        is_of_chart = holds_settings(str(metadata.get("name"))) and CHART_ANNOTATION in (
            metadata.get("annotations") or {}
        )
        digest = digest_of(written or None)
        return location, ObjectVersion(version, entries, kept_text, digest, author, written, is_of_chart)

    def freeze(self) -> None:
        """Keep the present version of mesh resources for readers, despite further changes."""
        self._frozen = {family: dict(objects) for family, objects in self._objects.items() if is_of_mesh(family[0])}

    def thaw(self) -> None:
        """End ``freeze``."""
        self._frozen = {}

    def authors(self, addresses: Iterable[str]) -> str:
        """Return the programs that last changed these objects."""
        authors = {each.author for address in addresses if (each := self._version_at(address)) is not None}
        return ", ".join(sorted(authors - {""}))

    def count(self, family: Family) -> int:
        """Return the number of objects of a kind."""
        return len(self._objects.get(family, ()))

    def has_digests(self, digests: Mapping[str, str]) -> bool:
        """Whether the objects at these addresses have arrived with these digests; "": deleted."""
        return all(
            (each.digest if (each := self._version_at(location)) else "") == digest
            for location, digest in digests.items()
        )

    def _version_at(self, location: str) -> ObjectVersion | None:
        key = key_at(location)
        return self._objects.get((key.group, key.kind), {}).get(location)

    def _read_entries(self, group: str, text: str, location: str) -> tuple[Entry, ...]:
        entries = read_entries(self._loader, text, location, self._rank)
        if group in DEFAULTED_GROUPS:
            entries = tuple(map(_without_hints, entries))
        if self._cluster:
            entries = tuple(_with_cluster(entry, self._cluster) for entry in entries)
        return entries

    def texts(self) -> list[tuple[str, str, str]]:
        """Return the group, kind and text of each object for storage. This needs ``keeps_texts``."""
        return [
            (*family, each.text) for family, objects in self._objects.items() for each in objects.values() if each.text
        ]

    def recall(self, texts: Iterable[tuple[str, str, str]]) -> None:
        """Restore stored objects of types that have not been read yet."""
        restored: dict[Family, dict[str, ObjectVersion]] = {}
        for group, kind, text in texts:
            if (group, kind) not in self._objects:
                location = f"{group} {kind} {len(restored.get((group, kind), ()))}"
                object_version = ObjectVersion(
                    "", self._read_entries(group, text, f"kubernetes://{kind}{self._suffix}"), text
                )
                restored.setdefault((group, kind), {})[location] = object_version
        self._objects |= restored
        self._changed.update((family, location) for family, objects in restored.items() for location in objects)

    def addresses(self, family: Family) -> list[str]:
        """Return the ``address`` of each object of a kind that the server has sent."""
        suffix = self._suffix
        return [
            location.removesuffix(suffix) for location, each in self._objects.get(family, {}).items() if each.version
        ]

    def would_remove(self, family: Family, listed: Mapping[str, ObjectVersion]) -> bool:
        """Whether a list lacks a known object."""
        return not self._objects.get(family, {}).keys() <= listed.keys()

    @property
    def _suffix(self) -> str:
        return f" of {self._cluster}" if self._cluster else ""

    def _address(self, resource: Resource, metadata: Mapping[str, Any]) -> str:
        return f"{address(resource, metadata)}{self._suffix}"

    def replace(self, resource: Resource, objects: dict[str, ObjectVersion]) -> None:
        """Replace all objects of a type after a list."""
        family, before = resource.family, self._objects.get(resource.family, {})
        self.resources[family] = resource
        self._deleted = {(kind, at): time for (kind, at), time in self._deleted.items() if at not in objects}
        for location in before.keys() - objects.keys():
            if before[location].is_of_chart:
                objects[location] = before[location]
                self._deleted.setdefault((family, location))
        self._changed.update((family, location) for location in changed_keys(before, objects))
        self._objects[family] = objects

    def put(self, resource: Resource, value: dict[str, Any]) -> bool:
        """Add or update an object. Return False if there are too many."""
        location, object_version = self.make(resource, value)
        objects = self._objects.setdefault(resource.family, {})
        objects[location] = object_version
        self._deleted.pop((resource.family, location), None)
        self._changed.add((resource.family, location))
        return len(objects) <= MAX_OBJECTS_PER_TYPE

    def remove(self, resource: Resource, value: Mapping[str, Any]) -> None:
        location = self._address(resource, value["metadata"])
        present = self._objects.get(resource.family, {}).get(location)
        if present is not None and present.is_of_chart:
            self._deleted.setdefault((resource.family, location))
        else:
            self._drop(resource.family, location)

    def expire(self, now: float) -> bool:
        """Remove the objects of the chart that were deleted ``CHART_REMOVAL_DELAY`` ago. Return whether there were any."""
        since = {place: now if time is None else time for place, time in self._deleted.items()}
        self._deleted = {place: time for place, time in since.items() if now - time < CHART_REMOVAL_DELAY}
        expired = since.keys() - self._deleted.keys()
        for place in expired:
            self._drop(*place)
        return bool(expired)

    def _drop(self, family: Family, location: str) -> None:
        self._objects.get(family, {}).pop(location, None)
        self._changed.add((family, location))

    @property
    def families(self) -> frozenset[Family]:
        """The types that were read or cannot be read."""
        return frozenset((*self._objects, *self._problems))

    def forget(self, family: Family) -> None:
        """Remove a type that the server no longer has in any version."""
        self._changed.update((family, location) for location in self._objects.get(family, ()))
        for table in (self._objects, self._problems, self._unread_policies, self.resources):
            table.pop(family, None)

    def set_problem(self, resource: Resource, problem: str) -> bool:
        """Set why a type cannot be read; "" if it can. Its known objects stay.

        Returns:
            Whether this has changed.
        """
        before = self._problems.pop(resource.family, None)
        self._unread_policies.pop(resource.family, None)
        if not problem:
            return before is not None
        origin = Origin(f"kubernetes://{resource}{self._suffix}")
        if resource.denies_callers:
            self._unread_policies[resource.family] = origin.file
        latest = self._problems[resource.family] = Finding(CANNOT_BE_READ, Level.ERROR, problem, origin=origin)
        return latest != before
