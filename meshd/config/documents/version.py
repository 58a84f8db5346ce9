"""The version of a configuration, and the difference between two sets of documents. Pure.

The version is computed from the meaning of the documents, not from their text: comments, file names, the order of
fields and explicit default values do not change it.

Most events change little or nothing: a file is saved without changes, a comment changes, a proxy registers again.
Unchanged parts of the mesh are not built again. An unchanged document stays the same object, so that caches can find
their results by the identity of the object.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Final

import attrs

from meshd.config.documents.text import to_plain_data
from meshd.config.kinds.fields import Map
from meshd.config.kinds.registry import CORE, DISCOVERY, GATEWAY_API
from meshd.config.model.discovery.endpoints import is_endpoint_change
from meshd.config.model.gateway_api.annotations import OWN_PROXIES
from meshd.config.model.gateway_api.listeners import has_own_proxies
from meshd.config.yaml.document import CLUSTER_PREFIX, Document, Origin
from meshd.incremental.persistent import SortedMap, difference

VERSION_LENGTH: Final = 12
"""The number of digits of a version. With thousands of objects, the chance of two equal versions is one in a hundred
million."""
DIGEST_LENGTH: Final = 16
"""The number of digits for one object."""
VOLATILE_KINDS: Final = frozenset({(DISCOVERY, "EndpointSlice"), (CORE, "Endpoints"), (CORE, "Pod")})
"""Kinds that the controllers of a cluster update all the time: they describe the state, not the configuration."""


SECONDS_PER_DOCUMENT: Final = 0.005
FEW_DOCUMENTS: Final = 500


def pause_after_move(documents: int) -> float:
    """Seconds that work on all documents may wait after a moved endpoint, so that it needs a fixed share of a processor."""
    return max(0, documents - FEW_DOCUMENTS) * SECONDS_PER_DOCUMENT


def changes_only_endpoints(removed: Iterable[Document | None], added: Iterable[Document | None]) -> bool:
    """Whether a change affects only endpoints and line numbers. None stands for an invalid document."""
    before, after = ({each and each.key: each for each in side} for side in (removed, added))
    pairs = ((before.get(key), after.get(key)) for key in before.keys() | after.keys())
    if None in before or None in after:
        return False
    return all(
        is_endpoint_change(old, new) or (old and new and attrs.evolve(old, origin=new.origin) == new)
        for old, new in pairs
    )


def object_digests(documents: Iterable[Document]) -> dict[str, str]:
    """All configured objects, each with a digest of its content.

    Args:
        documents: The documents in force, without the registrations of proxies.
    """
    return {
        object_id(document): object_digest(document)
        for document in documents
        if not document.derived and not is_volatile(document)
    }


def is_volatile(document: Document) -> bool:
    """Whether the controllers of a cluster have written the document."""
    return document.origin.file.startswith(CLUSTER_PREFIX) and (document.key.group, document.kind) in VOLATILE_KINDS


def version_of(digests: Mapping[str, str]) -> str:
    """The version of a configuration, from the digests of its objects."""
    return VersionHasher().version_of(digests)


class VersionHasher:
    """Computes the versions of a changing configuration. It formats only the chunks that the last one lacked."""

    def __init__(self) -> None:
        # The last digests are kept, so that the ids of their chunks stay unique.
        self._last: tuple[Mapping[str, str], dict[int, bytes]] = ({}, {})

    def version_of(self, digests: Mapping[str, str]) -> str:
        """The hash of one line for each object."""
        ordered, known = SortedMap.of(digests), self._last[1]
        texts: dict[int, bytes] = {}
        content_hash = hashlib.sha256()
        for names, values in ordered.chunks():
            text = known.get(id(values))
            if text is None:
                text = "\n".join(map(" ".join, zip(names, values, strict=True))).encode()
            if texts:
                content_hash.update(b"\n")
            content_hash.update(text)
            texts[id(values)] = text
        self._last = (ordered, texts)
        return content_hash.hexdigest()[:VERSION_LENGTH]


def object_id(document: Document) -> str:
    """The unique name of an object: ``networking.istio.io/VirtualService/default/reviews``."""
    key = document.key
    return f"{key.group}/{key.kind}/{key.namespace}/{key.name}"


def object_digest(document: Document) -> str:
    """The digest of an object's content."""
    # Default values are omitted, so that a new field in a later release does not change the version.
    content = (
        to_plain_data(document.resource),
        to_plain_data(document.labels),
        to_plain_data(document.annotations),
        document.stands_in,
    )
    return hashlib.sha256(json.dumps(content, sort_keys=True, default=str).encode()).hexdigest()[:DIGEST_LENGTH]


class Change(IntEnum):
    """The size of a difference; each value includes the ones before it."""

    NOTHING = 0
    PLACES = 1
    """The same documents have other lines or files, or another status. Findings about them may change, but their effect
    does not."""
    CONTENT = 2


def compare_documents(before: Sequence[Document], after: Sequence[Document]) -> tuple[Sequence[Document], Change]:
    """The new documents, with the old objects for unchanged documents, and the size of the difference.

    Args:
        before: The documents in force until now, each object once.
        after: The documents from now on, each object once; a different order does not count.
    """
    replaced, added = difference(before, after)
    removed = {document.key: document for document in replaced}
    change = Change.NOTHING if len(before) == len(after) else Change.CONTENT
    unchanged: dict[int, Document] = {}
    for document in added:
        old = removed.get(document.key)
        size = Change.CONTENT if old is None else change_between(old, document)
        if old is not None and size is Change.NOTHING:
            unchanged[id(document)] = old
        change = max(change, size)
    if change is Change.NOTHING:
        return before, change
    return tuple(map(unchanged.get, map(id, after), after)) if unchanged else after, change


def change_between(old: Document, new: Document) -> Change:
    """The size of the difference between two versions of an object."""
    # The comparison of documents ignores marks.
    if old == new and old.marks == new.marks:
        return Change.NOTHING
    return Change.PLACES if _without_position(old) == _without_position(new) else Change.CONTENT


def _without_position(document: Document) -> Document:
    """The document as the mesh reads it.

    The status and the generation of the Gateway API's objects are only for operators, except whether a Gateway has its
    own proxies.
    """
    status = document.status
    if document.key.group == GATEWAY_API:
        status = Map({OWN_PROXIES: has_own_proxies(document)})
    return attrs.evolve(document, origin=Origin(), status=status, generation=0)
