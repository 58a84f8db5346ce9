"""Translates an EnvoyFilter completely, or names the parts that meshd cannot carry out. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import Final

import attrs

from meshd.config.kinds.fields import look_up_text
from meshd.config.model.patches.chains import NETWORK_RBAC, read_network_rbac
from meshd.config.model.patches.effects import (
    DISABLED,
    AddedLog,
    Effect,
    HttpTranslator,
    Insertion,
    Removal,
    RouteSetting,
)
from meshd.config.model.patches.neighbours import could_refuse, neighbour_of, without_known_neighbour
from meshd.config.model.patches.patch import ISTIO_NAMES, Patch, patches_of, rank
from meshd.config.model.patches.registry import HTTP_FILTERS, SETTINGS
from meshd.config.model.patches.routes import read_new_route
from meshd.config.model.patches.statistics import is_unnecessary
from meshd.config.model.patches.values import Message, Untranslatable
from meshd.config.model.unsupported.envoy_values import field
from meshd.config.model.unsupported.parts import (
    ALL_DIRECTIONS,
    Chains,
    UnsupportedPart,
    Workloads,
    accepts_unenforced,
    refusal_name,
)
from meshd.config.model.unsupported.targets import Targets, references_of
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError
from meshd.protocol.snapshot.envoy import MANAGER, TCP_PROXY, current_name
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.rbac import RBAC_NAME
from meshd.text import printable

ROUTE_PARTS: Final = ("HTTP_ROUTE", "VIRTUAL_HOST", "ROUTE_CONFIGURATION")
"""The most specific part comes first."""
_NETWORK_FILTERS: Final = {MANAGER: "HttpConnectionManager", TCP_PROXY: "TcpProxy"}
_BUILTIN_FILTERS: Final = frozenset(
    f"envoy.filters.http.{each}" for each in ("rbac", "jwt_authn", "ext_authz", "grpc_web", "fault", "cors", "router")
)
"""The filters that Istio creates from other resources. Patches cannot remove or replace their counterparts in meshd."""
_ALWAYS_ON: Final = frozenset(f"envoy.filters.http.{each}" for each in ("rbac", "fault", "router"))
"""Those of them whose counterparts a route cannot disable."""
_FILTER_CONFIG: Final = "envoy.config.route.v3.FilterConfig"


@attrs.frozen(cache_hash=True)
class TranslatedPatch:
    """A patch with its effects."""

    patch: Patch
    effects: tuple[Effect, ...]


@attrs.frozen(cache_hash=True)
class Translation:
    """The patches of a resource. If there are ``unsupported``, the only effects are the names of the inserted filters."""

    patches: tuple[TranslatedPatch, ...]
    unsupported: tuple[UnsupportedPart, ...] = ()


@attrs.frozen(cache_hash=True)
class EnvoyFilter:
    """An EnvoyFilter, as the mesh model stores it."""

    resource: str
    refusal: str
    """The name of its refusals."""
    workloads: tuple[Workloads, ...]
    patches: tuple[TranslatedPatch, ...]
    translated: bool
    """Whether meshd's own proxy carries it out."""
    accepts_unsupported: bool = False
    stands_in: bool = False


def envoy_filters_of(translations: Iterable[tuple[Document, Translation]], targets: Targets) -> tuple[EnvoyFilter, ...]:
    """All EnvoyFilters in Istio's order."""
    ranked = sorted(translations, key=lambda each: rank(each[0], targets.config.rootNamespace))
    return tuple(_envoy_filter(document, with_targets(document, each, targets), targets) for document, each in ranked)


def _envoy_filter(document: Document, translation: Translation, targets: Targets) -> EnvoyFilter:
    selected = targets.select(document, ALL_DIRECTIONS, Chains())
    return EnvoyFilter(
        str(document.key),
        refusal_name(document),
        tuple(each.workloads for each in selected if each.traffic == Chains()),
        translation.patches,
        translated=not translation.unsupported,
        accepts_unsupported=accepts_unenforced(document),
        stands_in=document.stands_in,
    )


def with_targets(document: Document, translation: Translation, targets: Targets) -> Translation:
    """The translation, or a failure if the resource is for a waypoint, or if a protection has no known position."""
    if translation.unsupported:
        return translation
    if any(targets.is_for_waypoint(document.namespace, each) for each in references_of(document)):
        return _failed_translation(document, (Untranslatable(("spec", "targetRefs"), "patches for a waypoint"),))
    # Istio may have a filter that meshd does not know, and would then run the new one.
    failures = [
        Untranslatable((*patch.path, "match"), f"a position beside the unknown filter {printable(patch.http_filter)}")
        for patch in (each.patch for each in translation.patches)
        if neighbour_of(patch)
        and patch.http_filter not in ISTIO_NAMES
        and (patch.resource, patch.index) in without_known_neighbour(targets)
        and could_refuse(patch)
    ]
    return _failed_translation(document, failures) if failures else translation


def translate(document: Document) -> Translation:
    """The translation of an EnvoyFilter."""
    if document.stands_in:
        return _failed_translation(document, (Untranslatable(("spec",), "invalid patches"),))
    translated, failures = [], []
    for patch in patches_of(document):
        try:
            translated.append(TranslatedPatch(patch, _translate(patch)))
        except Untranslatable as error:
            failures.append(error)
    failures = failures or [*_missing_metadata(translated)]
    return _failed_translation(document, failures) if failures else Translation(tuple(translated))


def _missing_metadata(patches: Iterable[TranslatedPatch]) -> Iterator[Untranslatable]:
    insertions = ((each.patch, effect) for each in patches for effect in each.effects if isinstance(effect, Insertion))
    filters = [(patch, each.translator, each.settings) for patch, each in insertions if each.translator is not None]
    stored = {path for _, translator, settings in filters for path in translator.stores(settings)}
    for patch, translator, settings in filters:
        for path in set(translator.needs(settings)) - stored:
            feature = f"the metadata {printable(':'.join(path))}, which no filter of this resource stores"
            yield Untranslatable((*patch.path, "patch", "value"), feature)


def _failed_translation(document: Document, failures: Iterable[Untranslatable]) -> Translation:
    def names(patch: Patch) -> tuple[Effect, ...]:
        name = current_name(look_up_text(field(patch.value, "name")))
        inserts = patch.apply_to == "HTTP_FILTER" and patch.adds
        return (Insertion(name, disabled=field(patch.value, "disabled") is True),) if inserts else ()

    return Translation(
        tuple(TranslatedPatch(each, names(each)) for each in patches_of(document)),
        tuple(UnsupportedPart(each.path, each.what, protects=False) for each in failures),
    )


def _translate(patch: Patch) -> tuple[Effect, ...]:
    if patch.is_for_waypoint:
        raise Untranslatable((*patch.path, "match"), "a patch for a waypoint")
    if only_statistics(patch):
        return ()
    if condition := patch.unsupported_condition:
        raise Untranslatable(*condition)
    value = Message(patch.value, (*patch.path, "patch", "value"))
    try:
        effects = tuple(_effects(patch, value))
    except ConfigError as error:
        raise Untranslatable(value.path, f"this value ({error.message})") from error
    if unread := tuple(value.unread()):
        names = ", ".join(dict.fromkeys(str(each[-1]) for each in unread))
        raise Untranslatable(unread[0], f"the field{'s' if ',' in names else ''} {names}")
    return effects


def only_statistics(patch: Patch) -> bool:
    """Whether a patch adds one of Istio's filters for metrics, of which meshd needs none."""
    value = Message(patch.value, (*patch.path, "patch", "value"))
    if patch.apply_to == "CLUSTER" and patch.operation == "MERGE":
        filters = value.messages("filters")
        return bool(filters) and all(map(is_unnecessary, filters)) and not any(value.unread())
    harmless = patch.adds or (patch.http_filter or patch.network_filter).startswith("istio.")
    return patch.apply_to in ("HTTP_FILTER", "NETWORK_FILTER") and harmless and is_unnecessary(value)


def _effects(patch: Patch, value: Message) -> Iterable[Effect]:
    part, merges = patch.apply_to, patch.operation == "MERGE"
    if part == "HTTP_FILTER" and not merges:
        return _http_filter_effects(patch, value)
    if part == "NETWORK_FILTER" and merges:
        return _network_filter_effects(patch, value)
    if part == "NETWORK_FILTER" and patch.adds and value.typed().type == NETWORK_RBAC:
        return read_network_rbac(patch, value)
    if part in ROUTE_PARTS and merges:
        return (*_route_settings(value), *_settings_effects(part, value))
    if part == "HTTP_ROUTE" and patch.adds:
        return read_new_route(patch, value)
    if (part in ("LISTENER", "FILTER_CHAIN", "CLUSTER") and merges) or (part == "LISTENER_FILTER" and patch.adds):
        return _settings_effects(part, value)
    if patch.adds and SETTINGS.get(f"new {part}"):
        return _settings_effects(f"new {part}", value)
    name = look_up_text(field(patch.value, "name"))
    raise Untranslatable((*patch.path, "patch"), f"{patch.operation} for {f'the {part} {name}' if name else part}")


def _settings_effects(part: str, value: Message) -> Iterator[Effect]:
    for translator in SETTINGS[part]:
        yield from translator.read(value)


def _network_filter_effects(patch: Patch, value: Message) -> Iterable[Effect]:
    config = value.typed()
    part = config.type.rpartition(".")[2]
    if part not in _NETWORK_FILTERS.values() or _NETWORK_FILTERS.get(patch.network_filter or MANAGER) is None:
        raise Untranslatable(config.path, f"changes of the filter {patch.network_filter or config.type}")
    if _NETWORK_FILTERS.get(patch.network_filter, part) != part:
        raise Untranslatable(config.path, f"the type {part} for the filter {patch.network_filter}")
    if _NETWORK_FILTERS.get(current_name(value.text("name")), part) != part:
        value.refuse("name", "with this value")
    chains = patch.traffic
    assert isinstance(chains, Chains)
    by_port = chains == Chains(chains.port, http=chains.http, tcp=chains.tcp)
    if config.has("access_log") and Direction.OUTBOUND in patch.directions and not by_port:
        config.refuse("access_log", "for outbound traffic with a match other than a port")
    http = part == "HttpConnectionManager"
    return [
        attrs.evolve(each, http=http) if isinstance(each, AddedLog) else each
        for each in _settings_effects(part, config)
    ]


def _http_filter_effects(patch: Patch, value: Message) -> Iterator[Effect]:
    if not patch.adds:
        is_builtin = patch.http_filter in _BUILTIN_FILTERS or patch.http_filter.startswith("istio")
        if is_builtin or patch.operation not in ("REMOVE", "REPLACE"):
            raise Untranslatable((*patch.path, "patch"), f"{patch.operation} for the filter {patch.http_filter}")
        if patch.operation == "REMOVE":
            value.ignore_rest()
            yield Removal()
            return
    name, config = current_name(value.text("name")), value.typed()
    found = (each for each in HTTP_FILTERS if (config.type in each.types if config.type else name == each.name))
    translator = next(found, None)
    if translator is None:
        raise Untranslatable(value.path, f"the filter {name or config.type}")
    value.ignore("is_optional")
    yield Insertion(name, translator, translator.read(config), disabled=value.flag("disabled"))


def _route_settings(value: Message) -> Iterator[RouteSetting]:
    for key, entry in value.mapping("typed_per_filter_config").items():
        name, config = current_name(key), entry.unpacked()
        if config.type == _FILTER_CONFIG:
            config.ignore("is_optional")
            if config.flag("disabled") and name not in _ALWAYS_ON:
                config.ignore("config")
                yield RouteSetting(name, None, DISABLED)
                continue
            config = config.typed("config")
            if not config.type and name not in _ALWAYS_ON:
                yield RouteSetting(name, None, None)
                continue
        yield RouteSetting(name, *_read_route(name, config))


def _read_route(name: str, config: Message) -> tuple[HttpTranslator, Hashable]:
    if name == RBAC_NAME:
        # In Istio, they would also replace the AuthorizationPolicies.
        raise Untranslatable(config.path, f"the settings of a route for Istio's own filter {name}")
    for each in HTTP_FILTERS:
        if config.type in each.route_types and each.read_route is not None:
            return each, each.read_route(config)
    raise Untranslatable(config.path, f"the settings of a route for the filter {name}")
