"""Finds the edited files that do not depend on a removal that waits. Pure.

This is rule 6 of ``readings.py``. Such files may be published first, because the state between is never more open than
both the old and the new one. An edit depends on a change that waits in these cases:

1. One of them names a resource or a host of the other, or an alias of it. This includes a resource that moves.
2. One of them is a setting of the mesh or of a namespace, which applies to resources that it does not name.
3. The edit may allow more in a protection. The removed route may have needed the old rules.
4. The edit may open a route, and a protection waits. Its new version may belong to that route.
5. One of them changes a gateway, and the other a backend or a route. Unchanged resources may connect the two.

An edit that depends on another one that waits, waits too. A resource is compared with its definitions in all files.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.config.documents.hold import ROUTE_KINDS, hosts_of, serves_no_more
from meshd.config.documents.removals import Change, places_of
from meshd.config.documents.source import Entry, Place
from meshd.config.documents.text import as_object
from meshd.config.kinds.kubernetes import Service
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.security import Action, AuthorizationPolicy
from meshd.config.model.discovery.endpoints import ENDPOINT_KINDS, is_endpoint_change
from meshd.config.model.discovery.kubernetes import TEMPLATES
from meshd.config.model.hosts import DOMAIN, covers
from meshd.config.yaml.document import Document, Key
from meshd.config.yaml.protections import PROTECTION_KINDS
from meshd.grouping import grouped

_GATEWAY_KINDS: Final = frozenset({"Gateway", "ListenerSet"})
_KINDS_WITH_HOSTS: Final = frozenset({"ServiceEntry", "DestinationRule", *(kind for _, kind in ROUTE_KINDS)})
_BACKEND_KINDS: Final = frozenset({"Service", "WorkloadGroup"}) | (_KINDS_WITH_HOSTS - _GATEWAY_KINDS)
"""They decide which workloads get the requests of a gateway."""
_KINDS_WITH_LOCAL_EFFECT: Final = frozenset(
    {"Service", "WorkloadGroup", "Telemetry", "Rollout", "RateLimit", "Quota"}
    | (_KINDS_WITH_HOSTS - {"ReferenceGrant", "GatewayClass", "IngressClass"})
    | ENDPOINT_KINDS
    | PROTECTION_KINDS
)
_KINDS_WITHOUT_EFFECT: Final = frozenset({*TEMPLATES, "ServiceAccount"})
"""Only analyses read them. All kinds that are in neither set count as settings."""
_VERSION: Final = "version"
"""The values of this label are also the names of subsets in most routes, so they count only in selectors."""


@attrs.frozen
class _Definitions:
    """The changed resources in all files, and the unchanged ones that can connect them."""

    old: Mapping[Key | None, Sequence[Entry]]
    new: Mapping[Key | None, Sequence[Entry]]
    aliases: Mapping[str, Sequence[str]]
    """The names of the ExternalName Services, by the names of their targets."""

    @classmethod
    def of(cls, change: Change) -> _Definitions:
        tree, changed = change.reading.tree, set(map(id, change.new_entries))
        keys = {entry.key for entry in (*change.old_entries, *change.new_entries)}
        unchanged = [entry for file in tree.files for entry in tree.entries_of(file) if id(entry) not in changed]
        copies = [entry for entry in unchanged if entry.key in keys]
        sides = ((*change.old_entries, *copies), (*change.new_entries, *copies))
        old, new = (grouped((entry.key, entry) for entry in side) for side in sides)
        services = (entry.document for entry in unchanged if entry.document and entry.document.kind == "Service")
        targets = ((getattr(service.resource, "externalName", ""), service.name) for service in services)
        return cls(old, new, grouped((name, alias) for target, alias in targets for name in _names_in(target)))

    def with_aliases(self, names: set[str]) -> set[str]:
        """An alias may lead to another one."""
        while more := {alias for name in names for alias in self.aliases.get(name, ())} - names:
            names = names | more
        return names


@attrs.define
class _Effect:
    """What the changes of some files may affect."""

    names: set[str] = attrs.Factory(set)
    """The names and hosts that their resources define."""
    suffixes: set[str] = attrs.Factory(set)
    """The ends of their wildcard hosts."""
    mentions: set[str] = attrs.Factory(set)
    """All texts of their resources."""
    keys: set[Key] = attrs.Factory(set)
    has_setting: bool = False
    has_protection: bool = False
    has_gateway: bool = False
    has_backend: bool = False
    allows_more: bool = False
    opens_route: bool = False

    def add(self, other: _Effect) -> None:
        self.names |= other.names
        self.suffixes |= other.suffixes
        self.mentions |= other.mentions
        self.keys |= other.keys
        self.has_setting |= other.has_setting
        self.has_protection |= other.has_protection
        self.has_gateway |= other.has_gateway
        self.has_backend |= other.has_backend

    def depends_on(self, waiting: _Effect) -> bool:
        if self.has_setting or waiting.has_setting or self.allows_more:
            return True
        if (self.opens_route and waiting.has_protection) or not self.keys.isdisjoint(waiting.keys):
            return True
        if (self.has_gateway and waiting.has_backend) or (self.has_backend and waiting.has_gateway):
            return True
        return self.is_named_by(waiting) or waiting.is_named_by(self)

    def is_named_by(self, other: _Effect) -> bool:
        if not self.names.isdisjoint(other.mentions):
            return True
        suffixes = tuple(self.suffixes)
        return bool(suffixes) and any(text.endswith(suffixes) for text in other.mentions)


def independent_files(change: Change, edited: Collection[str], kept: Iterable[Place]) -> set[str]:
    """Those of the ``edited`` files that do not depend on the rest of a change.

    Args:
        change: All that waits.
        edited: The files that have no error, and have lost nothing.
        kept: The resources that are in force without a file.
    """
    old, new = (grouped((each.file, each) for each in side) for side in (change.old_entries, change.new_entries))
    definitions = _Definitions.of(change)
    effects = {file: _effect_of(old.get(file, ()), new.get(file, ()), definitions) for file in {*old, *new, *edited}}
    waiting = _Effect()
    for key, _ in kept:
        waiting.keys.add(key)
    for key, _ in change.missing - places_of(change.old_entries):
        waiting.add(_effect_of([Entry(key)], (), definitions))
    independent = set(edited)
    dependent = effects.keys() - independent
    while True:
        for file in dependent:
            waiting.add(effects[file])
        dependent = {file for file in independent if effects[file].depends_on(waiting)}
        if not dependent:
            return independent
        independent -= dependent


def _effect_of(old_entries: Iterable[Entry], new_entries: Iterable[Entry], definitions: _Definitions) -> _Effect:
    """The effect of the change of one file."""
    effect = _Effect()
    old, new = (grouped((entry.key, entry) for entry in side) for side in (old_entries, new_entries))
    for key in {*old, *new}:
        old_here, new_here = old.get(key, ()), new.get(key, ())
        if key is None:
            effect.has_protection |= any(entry.may_protect for entry in (*old_here, *new_here))
        elif not _are_equal(old_here, new_here):
            effect.keys.add(key)
            _add_change(effect, key, definitions.old.get(key, ()), definitions.new.get(key, ()))
    effect.names = definitions.with_aliases(effect.names)
    return effect


def _add_change(effect: _Effect, key: Key, old: Sequence[Entry], new: Sequence[Entry]) -> None:
    """Add the change of a resource, given its definitions in all files."""
    if key.kind in _KINDS_WITHOUT_EFFECT or _are_equal(old, new):
        return
    _add_resource(effect, key, [entry.document for entry in (*old, *new) if entry.document])
    if not new:
        return
    before, after = _only_document(old), _only_document(new)
    # Nothing is known about a resource that is invalid, or defined twice.
    is_known = before is not None or not old
    if key.kind in PROTECTION_KINDS:
        effect.allows_more |= not (after and is_known and _allows_no_more(after, before))
    else:
        effect.opens_route |= after is None or not is_known or _may_open_route(after, before)


def _are_equal(old: Sequence[Entry], new: Sequence[Entry]) -> bool:
    before, after = _only_document(old), _only_document(new)
    return before is not None and after is not None and attrs.evolve(before, origin=after.origin) == after


def _only_document(entries: Sequence[Entry]) -> Document | None:
    return entries[0].document if len(entries) == 1 else None


def _metadata_of(document: Document) -> tuple[object, object]:
    return document.labels, document.annotations


def _may_open_route(new: Document, old: Document | None) -> bool:
    """Labels decide which policies apply, and a label or a Service can publish a host."""
    if old is not None and _metadata_of(old) != _metadata_of(new):
        return True
    if (new.key.group, new.kind) in ROUTE_KINDS:
        return old is None or not serves_no_more(new, old)
    if new.kind in ENDPOINT_KINDS:
        return not is_endpoint_change(old, new)
    if new.kind in ("Service", "WorkloadGroup") or (new.kind == "ServiceEntry" and _selector_of(new)):
        return True
    return old is None and bool(new.labels)


def _add_resource(effect: _Effect, key: Key, documents: Collection[Document]) -> None:
    effect.names.add(key.name)
    effect.has_setting |= key.kind not in _KINDS_WITH_LOCAL_EFFECT
    effect.has_protection |= key.kind in PROTECTION_KINDS
    effect.has_gateway |= key.kind in _GATEWAY_KINDS or any(map(_has_delegate, documents))
    effect.has_backend |= key.kind in _BACKEND_KINDS
    if not documents and key.kind not in ENDPOINT_KINDS:
        # Its hosts are unknown.
        effect.suffixes.add("")
    for document in documents:
        hosts = hosts_of(document) if key.kind in _KINDS_WITH_HOSTS else set()
        hosts.update(value for name, value in document.labels.items() if name.endswith("/host"))
        if key.kind in ENDPOINT_KINDS:
            effect.names.update(_label_names(document.labels), _label_names(getattr(document.resource, "labels", {})))
        effect.mentions.update(_label_names(_selector_of(document)))
        for host in hosts:
            names = set(_names_in(host))
            effect.names |= names
            effect.suffixes.update(name[1:] for name in names if name.startswith("*"))
        content = {name: value for name, value in as_object(document).items() if name not in ("apiVersion", "kind")}
        content["metadata"] = content["metadata"].get("annotations")
        effect.mentions.update(name for text in (*_texts_of(content), *hosts) for name in _names_in(text))


def _selector_of(document: Document) -> Mapping[str, str]:
    """The labels of the workloads behind a service."""
    resource = document.resource
    if isinstance(resource, ServiceEntry):
        return resource.workloadSelector.labels if resource.workloadSelector else {}
    return resource.selector if isinstance(resource, Service) else {}


def _label_names(labels: Mapping[str, str]) -> set[str]:
    return {f"{name}={value}" if name == _VERSION else value.lower() for name, value in labels.items()}


def _has_delegate(document: Document) -> bool:
    """Such a route is the gateway of its delegates, and does not name their backends."""
    return isinstance(document.resource, VirtualService) and any(rule.delegate for rule in document.resource.http)


def _allows_no_more(new: Document, old: Document | None) -> bool:
    """Whether an AuthorizationPolicy only denies more. The changes of other protections are not compared."""
    policy = new.resource
    if not isinstance(policy, AuthorizationPolicy):
        return False
    if old is None:
        return policy.action is Action.DENY
    if _metadata_of(old) != _metadata_of(new) or attrs.evolve(old.resource, rules=policy.rules) != policy:
        return False
    if policy.action is Action.DENY:
        return all(rule in policy.rules for rule in old.resource.rules)
    return policy.action is Action.ALLOW and all(rule in old.resource.rules for rule in policy.rules)


def _texts_of(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _texts_of(item)


def _names_in(text: str) -> Iterator[str]:
    """A reference without its namespace and port. ``reviews.shop.svc.cluster.local`` also names ``reviews``.

    A wildcard for the domain of services also covers their short names, so it names all hosts.
    """
    name = text.rpartition("/")[2].partition(":")[0].lower()
    if name:
        yield name
    if ".svc" in name or covers(name, f"*.svc.{DOMAIN}"):
        yield name.partition(".")[0]
