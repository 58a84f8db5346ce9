"""Translates Envoy's ``cors`` filter, and the CORS policies of routes and virtual hosts. Pure.

Istio's own filter chains contain this filter, so a policy under its name works without an inserted filter. Source:
``envoy/extensions/filters/http/cors/v3/cors.proto``.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from typing import Final

import attrs

from meshd.config.model.patches.effects import Change, HttpTranslator, SettingsTranslator, Site
from meshd.config.model.patches.filters.fields import FILTERS, header_text, require_all_requests, string_match
from meshd.config.model.patches.values import Message
from meshd.protocol.snapshot.filters import Cors, RouteCors
from meshd.protocol.snapshot.route import Route

NAME: Final = "envoy.filters.http.cors"
_POLICY: Final = f"{FILTERS}.cors.v3.CorsPolicy"
_TEXTS: Final = ("allow_methods", "allow_headers", "expose_headers", "max_age")


def _read_policy(config: Message) -> Cors:
    require_all_requests(config, "filter_enabled")
    config.only_off("allow_private_network_access")
    methods, headers, exposed, max_age = (header_text(config, name) for name in _TEXTS)
    return Cors(
        tuple(map(string_match, config.messages("allow_origin_string_match"))),
        methods,
        headers,
        exposed,
        max_age,
        allow_credentials=config.flag("allow_credentials"),
        forward_unmatched_preflights=config.flag("forward_not_matching_preflights", default=True),
    )


def _inherit_policy(route_policy: Cors, general: Cors) -> Cors:
    """Envoy takes each empty list or text from the less specific policy."""
    return attrs.evolve(
        route_policy, **{name: getattr(route_policy, name) or getattr(general, name) for name in ("origins", *_TEXTS)}
    )


def _replace_policy(route: Route, policy: Cors) -> Route:
    return attrs.evolve(route, filters=(*(each for each in route.filters if not isinstance(each, Cors)), policy))


def _complete_policy(route: Route, policy: Cors) -> Route:
    route_policy = next((each for each in route.filters if isinstance(each, Cors)), policy)
    return _replace_policy(route, _inherit_policy(route_policy, policy))


def _typed_policy(value: Message) -> Iterator[Cors]:
    entry = value.mapping("typed_per_filter_config").get(NAME)
    if entry is None:
        return
    config = entry.unpacked()
    if config.type.endswith(".FilterConfig"):
        if config.flag("disabled"):
            yield Cors()
            return
        config = config.typed("config")
    if config.type == _POLICY:
        yield _read_policy(config)


def _read_table(value: Message) -> Iterator[Change]:
    for policy in _typed_policy(value):
        if policy == Cors():
            value.refuse("typed_per_filter_config", "that disables CORS for more than a route")
        yield Change(Route, _complete_policy, (policy,))


def _read_host(value: Message) -> Iterator[Change]:
    yield from _read_table(value)
    yield from _read_cors_field(value)


def _read_route(value: Message) -> Iterator[Change]:
    yield from (Change(Route, _replace_policy, (each,)) for each in _typed_policy(value))
    yield from _read_cors_field(value.message("route"))


def _read_cors_field(value: Message) -> Iterator[Change]:
    if value.has("cors"):
        yield Change(Route, _complete_policy, (_read_policy(value.message("cors")),))


def _build(_settings: None, site: Site) -> Iterator[Cors | RouteCors]:
    if site.name == NAME:
        yield RouteCors(site.resource)
    elif site.levels:
        yield reduce(_inherit_policy, site.levels)  # The policies for this route, the most specific first.


TABLE_CORS: Final = SettingsTranslator(_read_table, "`CorsPolicy`")
HOST_CORS: Final = SettingsTranslator(_read_host, "`CorsPolicy`, `cors`")
ROUTE_CORS: Final = SettingsTranslator(_read_route, "`CorsPolicy`, `route.cors`")
CORS: Final = HttpTranslator(
    NAME,
    (f"{FILTERS}.cors.v3.Cors",),
    lambda _config: None,
    _build,
    "the policy of the route, at the position of the filter",
    (_POLICY,),
    _read_policy,
)
