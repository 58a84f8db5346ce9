"""Holds back new routes while a protection that may belong to them is unreadable or misplaced. Pure.

``RouteHold`` changes the set of a store: a held resource becomes an invalid one. So its running version stays in
force and survives a restart, and all commands that report errors report it.

1. A protection is unreadable if it has an error that no substitute covers, or if its file cannot be opened.
   A misplaced one (``analysis/protections/placement.py``) counts the same.
2. Meanwhile, a route is held back if it is new, or if it may serve a request that its running version does not.
3. A removed route stays if a held one has one of its hosts, because it may only have been renamed. It also stays if
   another route of its host would take its requests.
4. While a route runs that the store no longer has in this form, the running protections stay as they are.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from http import HTTPStatus
from itertools import product
from pathlib import PurePath
from typing import Any, Final

import attrs

from meshd.config.documents.installation import SETTINGS_KEY
from meshd.config.documents.merge import EffectiveSourceSet, SourceEntries, entry_precedence
from meshd.config.documents.source import Entry, Hold, Place, SourceSet
from meshd.config.documents.text import as_object
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import CORE, GATEWAY_API, INGRESS, NETWORKING
from meshd.config.model.discovery.kubernetes import may_be_gateway_pod
from meshd.config.model.findings import HELD_BACK, Finding
from meshd.config.yaml.document import Document, Key, Origin
from meshd.config.yaml.namespaces import directory_namespace
from meshd.config.yaml.protections import PROTECTION_KINDS
from meshd.grouping import grouped
from meshd.incremental.persistent import ChunkCache, difference
from meshd.text import look_up_json

ROUTE_KINDS: Final = frozenset(
    {
        (NETWORKING, "VirtualService"),
        (NETWORKING, "Gateway"),
        (INGRESS, "Ingress"),
        (INGRESS, "IngressClass"),
        *((GATEWAY_API, name) for name in ("GatewayClass", "Gateway", "ListenerSet", "ReferenceGrant")),
        *((GATEWAY_API, name) for name in ("HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute")),
    }
)
"""The kinds that can open a way to a service."""

_RULE_LISTS: Final = frozenset({"http", "tcp", "tls", "rules", "paths"})
_ORDERED_LISTS: Final = frozenset({"http", "tcp", "tls"})
_DESTINATION_LISTS: Final = frozenset({"route", "backendRefs"})
_FORWARDING_FIELDS: Final = frozenset({*_DESTINATION_LISTS, "delegate", "backend", "http"})
_CONDITION_FIELDS: Final = frozenset({"match", "matches", "host", "path", "pathType"})
_LITERAL: Final = re.compile(r"[\w/.-]+")
_HOST_FIELDS: Final = frozenset({"host", "hosts", "hostname", "hostnames"})
_ALTERNATIVES: Final = frozenset(
    {"hosts", "hostnames", "gateways", "parentRefs", "servers", "listeners", "match", "matches", *_DESTINATION_LISTS}
)
"""The lists that serve less with fewer items, unless they are empty."""
_SETTINGS: Final = frozenset(
    {"timeout", "timeouts", "retries", "retry", "weight", "subset"}
    | {"credentialName", "certificateRefs", "serverCertificate", "privateKey", "secretName"}
)
"""The fields that do not decide which requests reach which service."""
_NESTED: Final = frozenset({"spec", "destination", *_RULE_LISTS, *_ALTERNATIVES})
"""The fields that may have such lists and settings. In others, these names belong to headers or labels."""

Recall = Callable[[Callable[[Key], bool]], Sequence[Entry]]
"""Returns the entries that were in force before the process started, for the keys that the argument accepts."""


@attrs.frozen
class Misplaced:
    """A valid protection that selects nothing in its namespace, and is meant for a workload of another one."""

    protection: Document
    problem: str
    namespaces: frozenset[str] | None
    """Those whose routes may need it; None for all, because it is meant for a gateway."""

    @property
    def cause(self) -> str:
        """Why a route is held back."""
        return f"{self.protection.key} protects no workload: {self.problem}"


FindMisplaced = Callable[[Sequence[Document]], Sequence[Misplaced]]
"""Returns the misplaced protections among the valid resources of a store."""


def hold_of(misplaced: Sequence[Misplaced], since: float) -> Hold:
    """What these protections mean for the routes of other sources."""
    namespaces: set[str] = set()
    for found in misplaced:
        if found.namespaces is None:
            return Hold(found.cause, since)
        namespaces |= found.namespaces
    return Hold(misplaced[0].cause, since, frozenset(namespaces))


@attrs.frozen
class _Unreadable:
    """A protection that is unreadable or misplaced, or a file that may have one."""

    origin: Origin
    namespace: str = ""
    """Only in a cluster or a namespace directory. In any other file, the namespace may be the mistake."""
    since: str = "~"
    """The creation time of an object that was never valid; otherwise a text that sorts after all times."""
    misplacement: str = ""

    @property
    def cause(self) -> str:
        return self.misplacement or f"{self.origin} is unreadable and may be an access policy: correct or remove it"


class RouteHold:
    """Follows the sets of one store."""

    def __init__(self, searches: Iterable[FindMisplaced] = ()) -> None:
        self.searches = list(searches)
        """A later part that knows the running workloads adds its search."""
        self.recalled_since = 0.0
        """``Hold.since`` of the last process, which may have known more workloads than the first set does; or 0."""
        self._misplaced: Sequence[Misplaced] = ()
        self._entries: Sequence[Entry] = ()
        self._hosts_since = 0.0
        self._has_unreadable = False
        self._relevant = ChunkCache[Entry, Entry](lambda some: filter(_is_relevant, some))
        self._invalid = ChunkCache[Entry, Entry](lambda some: [each for each in some if each.document is None])
        self._running: SourceEntries | None = None
        self._held: dict[Place, Entry] = {}
        self.cause = ""
        """Why new routes are held back after the last set; "" if they are not."""

    @property
    def depends_on_workloads(self) -> bool:
        """Whether ``apply`` may have another result for the same set, because a workload has started or ended."""
        return bool(self._misplaced or self._hosts_since)

    def note_held_host(self, since: float) -> None:
        """Another source holds back a route of this time for a misplaced protection. A restart must do so too."""
        self._hosts_since = min(self._hosts_since or since, since)

    def for_other_sources(self, since: float) -> Hold | None:
        """The hold after the last set."""
        if not self.cause:
            return None
        since = min(self._hosts_since or since, since)
        return Hold(self.cause, since) if self._has_unreadable else hold_of(self._misplaced, since)

    def apply(self, sources: SourceSet, recall: Recall = lambda _wanted: ()) -> SourceSet:
        """The set that may be published; ``sources`` itself if nothing is held back. Only the first call recalls."""
        entries = self._relevant(sources.entries)
        invalid = self._invalid(entries)
        self._update_misplaced(sources, entries)
        misplaced = [part for found in self._misplaced for part in _as_unreadable(found, sources)]
        if self._running is None:
            self._running = _running_at_start(sources, entries, invalid, misplaced, recall)
        running = self._running.good
        unreadable = sorted(_find_unreadable(sources, invalid, running), key=lambda each: str(each.origin))
        self._has_unreadable = bool(unreadable)
        unreadable += misplaced
        self.cause = unreadable[0].cause if unreadable else ""
        reasons = _find_held(sources, entries, running, unreadable) if unreadable else {}
        if reasons:
            sources = self._without(sources, running, reasons)
            entries = self._relevant(sources.entries)
        self._running.accept(attrs.evolve(sources, entries=entries, findings=()))
        return sources

    def _update_misplaced(self, sources: SourceSet, entries: Sequence[Entry]) -> None:
        """The search reads all resources, so it runs only if its result can hold a route back or release one."""
        if not self.searches:
            return
        removed, added = difference(self._entries, entries)
        self._entries = entries
        if self.depends_on_workloads or any(
            entry.document and _is_route(entry.document) for entry in (*removed, *added)
        ):
            documents = [entry.document for entry in sources.entries if entry.document]
            self._misplaced = [found for search in self.searches for found in search(documents)]
        if not self._misplaced:
            self._hosts_since = 0.0

    def _without(
        self, sources: SourceSet, running: Mapping[Key, Sequence[Entry]], reasons: Mapping[Key, str]
    ) -> SourceSet:
        """Replace the held entries with invalid ones, also in the files that no longer have them."""
        originals = {
            (key, entry.file): attrs.evolve(entry, findings=()) for key in reasons for entry in running.get(key, ())
        }
        others = []
        for entry in sources.entries:
            if entry.key is not None and entry.key in reasons:
                originals[entry.key, entry.file] = entry
            else:
                others.append(entry)
        before, self._held = self._held, {}
        for (key, file), entry in originals.items():
            document = entry.document or entry.stand_in
            origin = Origin(file) if document is None else document.origin
            finding = Finding(HELD_BACK, Level.ERROR, reasons[key], str(key), origin)
            held = Entry(key, None, (finding, *entry.findings), entry.rank, file)
            # Later steps recognize an unchanged entry by its identity.
            self._held[key, file] = before[key, file] if before.get((key, file)) == held else held
        return attrs.evolve(sources, entries=(*others, *self._held.values()), as_written=sources.entries)


def _is_tracked(key: Key) -> bool:
    return (key.group, key.kind) in ROUTE_KINDS or key.kind in PROTECTION_KINDS or _is_config_map(key)


def _is_config_map(key: Key) -> bool:
    return (key.group, key.kind) == (CORE, "ConfigMap")


def _is_route(document: Document) -> bool:
    if _is_config_map(document.key):
        # The keys of ingress-nginx's ``tcp-services`` are ports.
        ports = getattr(document.resource, "data", ())
        return bool(ports) and all(map(str.isdigit, ports))
    return (document.key.group, document.kind) in ROUTE_KINDS


def _is_relevant(entry: Entry) -> bool:
    return entry.may_protect or (entry.key is not None and _is_tracked(entry.key))


def _running_at_start(
    sources: SourceSet,
    entries: Sequence[Entry],
    invalid: Sequence[Entry],
    misplaced: Sequence[_Unreadable],
    recall: Recall,
) -> SourceEntries:
    """What the last process ran. Without errors, the present entries replace it at once."""
    has_file_errors = any(finding.level is Level.ERROR for finding in sources.findings)
    has_errors = invalid or misplaced or sources.kept or has_file_errors
    recalled = recall(_is_tracked) if has_errors else ()
    good = {(entry.key, entry.file): entry for entry in recalled if entry.key is not None}
    if sources.cluster is not None and has_errors:
        # A new pod has no record, and no record has the kinds of Kubernetes. It must not take running sites down.
        unreadable = _find_unreadable(sources, invalid, grouped((key, entry) for (key, _), entry in good.items()))
        since = min((each.since for each in (*unreadable, *misplaced)), default="~")
        for entry in entries:
            document = entry.document
            if document is None or not _is_route(document) or document.creation_timestamp >= since:
                continue
            if not recalled or document.key.group in (CORE, INGRESS):
                good[document.key, entry.file] = entry
    return SourceEntries(EffectiveSourceSet(good))


def _winner(entries: Iterable[Entry]) -> Document | None:
    """The document in force among the definitions of one resource."""
    winner = max((entry for entry in entries if entry.document is not None), key=entry_precedence, default=None)
    return None if winner is None else winner.document


def _find_unreadable(
    sources: SourceSet, invalid: Iterable[Entry], running: Mapping[Key, Sequence[Entry]]
) -> Iterator[_Unreadable]:
    """Rule 1."""
    for entry in invalid:
        if entry.may_protect and (found := _unreadable_entry(entry, running, in_cluster=sources.cluster is not None)):
            yield found
    if sources.cluster is not None:
        yield from (_Unreadable(Origin(address)) for address in sources.uncertain)
    else:
        paths = {finding.origin.file for finding in sources.findings if finding.level is Level.ERROR}
        paths.update(path for (key, _), path in (sources.kept or {}).items() if path and key.kind in PROTECTION_KINDS)
        yield from (_in_file(Origin(path or sources.name)) for path in paths if PurePath(path).name != "lost+found")


def _as_unreadable(misplaced: Misplaced, sources: SourceSet) -> list[_Unreadable]:
    """One item for each namespace whose routes it holds back. A team must not stop those of another one."""
    protection = misplaced.protection
    namespaces = misplaced.namespaces or {directory_namespace(protection.origin.file) or ""}
    if sources.cluster is not None:
        namespaces = {protection.namespace}
    since = protection.creation_timestamp or "~"
    return [_Unreadable(protection.origin, namespace, since, misplaced.cause) for namespace in sorted(namespaces)]


def _in_file(origin: Origin) -> _Unreadable:
    return _Unreadable(origin, directory_namespace(origin.file) or "")


def _unreadable_entry(entry: Entry, running: Mapping[Key, Sequence[Entry]], *, in_cluster: bool) -> _Unreadable | None:
    """None if it has no error, or if its substitute refuses all that it may cover."""
    errors = [finding for finding in entry.findings if finding.level is Level.ERROR]
    if not errors:
        return None
    last = None if entry.key is None else _winner(running.get(entry.key, ()))
    has_valid_version = last is not None and not last.stands_in
    # A mistake in the metadata can move the substitute to another namespace.
    is_misplaced = any(error.path.startswith(("metadata", "namespace")) for error in errors)
    if entry.stand_in is not None and not has_valid_version and not is_misplaced:
        return None
    origin = attrs.evolve(errors[0].origin, column=0)
    if not in_cluster or entry.key is None:
        return _in_file(origin)
    if entry.invalid is None or has_valid_version:
        return _Unreadable(origin, entry.key.namespace)
    return _Unreadable(origin, entry.key.namespace, entry.invalid.creation_timestamp or "~")


def _find_held(
    sources: SourceSet,
    entries: Iterable[Entry],
    running: Mapping[Key, Sequence[Entry]],
    unreadable: Sequence[_Unreadable],
) -> dict[Key, str]:
    """Rules 2 to 4: the message for each resource that must stay as it is."""
    stored = grouped((entry.key, entry) for entry in entries if entry.key is not None)
    removed = _find_removed(sources, running, running.keys() - stored.keys())
    shared = _shared_namespaces(sources.entries) if sources.cluster is not None else ()
    reasons: dict[Key, str] = {}
    causes_by_host: dict[str, str] = {}
    outdated = ""
    for key, definitions in stored.items():
        old = _winner(running.get(key, ()))
        new = _widened_route(definitions, old)
        if new is None:
            continue
        cause = _cause_for(new, unreadable, shared)
        if not cause:
            continue
        subject = "this new route" if old is None else "this change of a running route"
        reasons[key] = f"{subject} is not published yet, because {cause}"
        causes_by_host.update(dict.fromkeys(hosts_of(new), cause))
        if old is not None and not serves_no_more(old, new):
            outdated = f"{key} still runs in its previous version. {cause}"
    for key, old in removed.items():
        if _is_route(old) and (hosts := hosts_of(old) & causes_by_host.keys()):
            cause = causes_by_host[min(hosts)]
            reasons[key] = (
                f"its removal waits for a new route for {min(hosts)}, which is not published yet, because {cause}"
            )
            outdated = f"{key} still runs. {cause}"
        elif _is_route(old) and (cause := _cause_for(old, unreadable, shared)) and (heir := _successor(old, stored)):
            reasons[key] = f"its removal is not applied yet, because {heir} would serve its requests, and {cause}"
            outdated = f"{key} still runs. {cause}"
    if outdated:
        for key in _changed_protections(stored, removed, running):
            reasons[key] = f"this change of an access policy is not applied yet, because {outdated}"
    return reasons


def _cause_for(route: Document, unreadable: Iterable[_Unreadable], shared_namespaces: Container[str]) -> str:
    return next((each.cause for each in unreadable if _may_belong(each, route, shared_namespaces)), "")


def _successor(removed: Document, stored: Mapping[Key, Sequence[Entry]]) -> Key | None:
    """Another route of the same kind and host that would treat the requests of a removed one differently."""
    hosts, lost_rules = hosts_of(removed), _rules_of(removed)
    for key, definitions in stored.items():
        other = _winner(definitions) if (key.group, key.kind) == (removed.key.group, removed.kind) else None
        if other is not None and hosts & hosts_of(other):
            if any(_takes_over(rule, lost) for rule, lost in product(_rules_of(other), lost_rules)):
                return key
    return None


def _rules_of(route: Document) -> list[Any]:
    spec = as_object(route).get("spec")
    return [rule for field in _RULE_LISTS for rule in look_up_json(spec, field) or ()]


def _find_removed(
    sources: SourceSet, running: Mapping[Key, Sequence[Entry]], missing: Iterable[Key]
) -> dict[Key, Document]:
    """The running versions of those missing resources that the store does not keep."""
    removed = {}
    for key in missing:
        document = _winner(running[key])
        if document is not None and not any(sources.keeps((key, entry.file)) for entry in running[key]):
            removed[key] = document
    return removed


def _widened_route(definitions: Sequence[Entry], old: Document | None) -> Document | None:
    """The next version of a resource, if it is a route that may serve more than the running one."""
    new = _winner(definitions)
    if new is None and (old is None or old.stands_in):
        new = definitions[0].stand_in
    if new is None or not _is_route(new) or (old is not None and serves_no_more(new, old)):
        return None
    return new


def _changed_protections(
    stored: Mapping[Key, Sequence[Entry]], removed: Container[Key], running: Mapping[Key, Sequence[Entry]]
) -> Iterator[Key]:
    for key, entries in running.items():
        if key.kind not in PROTECTION_KINDS:
            continue
        old, new = _winner(entries), _winner(stored.get(key, ()))
        if old is not None and not old.stands_in and (key in removed or (new and new.resource != old.resource)):
            yield key


def _shared_namespaces(entries: Iterable[Entry]) -> set[str]:
    """The namespaces of a cluster whose policies can apply to the routes of all others."""
    namespaces = {SETTINGS_KEY.namespace}
    for document in (entry.document for entry in entries if entry.document is not None):
        if may_be_gateway_pod(document):
            namespaces.add(document.namespace)
        elif document.key == SETTINGS_KEY and (settings := getattr(document.resource, "mesh", None)):
            namespaces.add(settings.rootNamespace)
    return namespaces


def _may_belong(unreadable: _Unreadable, route: Document, shared_namespaces: Container[str]) -> bool:
    """The mistake of one team must not stop the others."""
    namespace = unreadable.namespace
    if not namespace or namespace == route.namespace or namespace in shared_namespaces:
        return True
    return namespace in re.findall(r"[\w-]+", str(as_object(route).get("spec")))


def hosts_of(route: Document) -> set[str]:
    """The hosts that a route serves; ``*`` if it names none."""
    spec = as_object(route).get("spec")
    if not isinstance(spec, dict):
        return set()
    parts = [spec]
    for name in ("servers", "listeners", "rules"):
        if isinstance(items := spec.get(name), list):
            parts += (item for item in items if isinstance(item, dict))
    hosts: set[str] = set()
    for part in parts:
        for name in _HOST_FIELDS & part.keys():
            hosts.update(map(str, part[name] if isinstance(part[name], list) else [part[name]]))
    return hosts or {"*"}


def serves_no_more(new: Document, old: Document) -> bool:
    """Whether each request that one version of a route passes to a service already reaches it with the other."""
    if new is old:
        return True
    if new.key.group == INGRESS and new.annotations != old.annotations:
        return False
    if new.resource == old.resource:
        return True
    if _is_config_map(new.key):
        return bool(new.resource.data.items() <= getattr(old.resource, "data", {}).items())
    return _is_narrower("spec", as_object(new).get("spec"), as_object(old).get("spec"))


def _is_narrower(field: str, new: Any, old: Any) -> bool:
    if new == old or field not in _NESTED:
        return bool(new == old)
    if isinstance(new, dict) and isinstance(old, dict):
        return all(_is_narrower(name, new.get(name), old.get(name)) for name in {*new, *old} - _SETTINGS)
    if not (new and isinstance(new, list) and isinstance(old, list)):
        return False
    if field in _RULE_LISTS:
        return _has_fewer_rules(field, new, old)
    if field in _DESTINATION_LISTS:
        new, old = _with_traffic(new), _with_traffic(old)
    return all(item in old or any(_is_narrower(field, item, each) for each in old) for item in new)


def _has_fewer_rules(field: str, new: list[Any], old: list[Any]) -> bool:
    """Whether the new rules are old ones in the same order, or refusals, and none gets the requests of another."""
    kept: dict[int, Any] = {}
    earlier = enumerate(old)
    for rule in new:
        if _is_refusal(rule) and rule not in old:
            continue
        position = next((index for index, before in earlier if _is_narrower(field, rule, before)), None)
        if position is None:
            return False
        kept[position] = rule
    for position, lost in enumerate(old):
        if position in kept and _conditions(kept[position]) == _conditions(lost):
            continue
        # In Istio's lists the first match wins, and in the others the most specific one.
        successors = (rule for index, rule in kept.items() if index > position or field not in _ORDERED_LISTS)
        if any(rule is not kept.get(position) and _takes_over(rule, lost) for rule in successors):
            return False
    return True


def _takes_over(rule: Any, lost: Any) -> bool:
    """Whether a rule may forward the requests that another one no longer matches, and not as that one did."""
    if not (isinstance(rule, dict) and isinstance(lost, dict)) or rule.keys().isdisjoint(_FORWARDING_FIELDS):
        return False
    actions = {*rule, *lost} - _CONDITION_FIELDS - _SETTINGS - {"name"}
    if all(rule.get(name) == lost.get(name) for name in actions):
        return False
    pairs = product(_prefixes(rule), _prefixes(lost))
    return any(first.startswith(second) or second.startswith(first) for first, second in pairs)


def _conditions(rule: Any) -> list[Any]:
    return [look_up_json(rule, name) for name in _CONDITION_FIELDS]


def _prefixes(rule: Mapping[str, Any]) -> Iterator[str]:
    """The beginning of the paths that each condition matches, or the host of an Ingress rule; "" if it is unknown."""
    for match in rule.get("match") or rule.get("matches") or [rule]:
        path = match.get("path")
        if isinstance(path, dict):
            path = None if path.get("type") == "RegularExpression" else path.get("value")
        text = path or look_up_json(match, "uri", "prefix") or look_up_json(match, "uri", "exact") or match.get("host")
        yield text.lower() if isinstance(text, str) and _LITERAL.fullmatch(text) else ""


def _is_refusal(rule: Any) -> bool:
    if not isinstance(rule, dict):
        return False
    if isinstance(status := look_up_json(rule, "directResponse", "status"), int):
        return status >= HTTPStatus.BAD_REQUEST
    # A rule of the Gateway API without backends responds with an error.
    return rule.keys() <= {"name", "matches"}


def _with_traffic(destinations: list[Any]) -> list[Any]:
    """A missing weight is 0 in Istio's kinds, unless all are missing. The Gateway API's default is 1."""
    if any(look_up_json(each, "destination") for each in destinations):
        return [each for each in destinations if look_up_json(each, "weight")] or destinations
    return [each for each in destinations if look_up_json(each, "weight") != 0]
