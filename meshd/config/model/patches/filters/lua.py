"""Translates Envoy's Lua filter, with the scripts and the metadata of routes. Pure."""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Hashable, Iterator
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import thaw
from meshd.config.model.patches.effects import DISABLED, HttpTranslator, RouteValue, SettingsTranslator, Site
from meshd.config.model.patches.values import Message
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.policy.lua.syntax import strings
from meshd.protocol.snapshot.lua import LuaScript

NAME: Final = "envoy.filters.http.lua"
_TYPE: Final = "envoy.extensions.filters.http.lua.v3.Lua"
_CLUSTER_NAME: Final = re.compile(r"[\w.|:/-]{1,300}")


@attrs.frozen
class Scripts:
    """The settings of the filter."""

    default: str
    named: tuple[tuple[str, str], ...] = ()
    reroute: bool = True
    context: str = "{}"


@attrs.frozen
class RouteScript:
    """The settings of a route: the name of a script of the filter, its own script, or neither."""

    name: str
    code: str
    context: str


def read_code(message: Message, name: str) -> str:
    """A field with a script that meshd can run."""
    code = message.text(name)
    if code:
        # Only meshes with a script load Lua.
        from meshd.policy.lua.check import script_problem

        if problem := script_problem(code):
            message.refuse(name, f"with a Lua script that {problem}")
    return code


def _read_source(source: Message) -> str:
    return read_code(source, "inline_string")


def _read_object(message: Message, name: str) -> str:
    """A field of the type ``Struct`` as JSON."""
    message.message(name).ignore_rest()
    return json.dumps(thaw(message.raw(name)) or {})


def _read(config: Message) -> Scripts:
    config.ignore("stat_prefix")
    inline, default = read_code(config, "inline_code"), _read_source(config.message("default_source_code"))
    if inline and default:
        config.refuse("inline_code", "together with default_source_code")
    named = tuple((name, _read_source(each)) for name, each in config.mapping("source_codes").items())
    reroute = config.flag("clear_route_cache", default=True)
    return Scripts(inline or default, named, reroute, _read_object(config, "filter_context"))


def _read_route(config: Message) -> Hashable:
    script = RouteScript(
        config.text("name"), _read_source(config.message("source_code")), _read_object(config, "filter_context")
    )
    return DISABLED if config.flag("disabled") else script


def _build(scripts: Scripts, site: Site) -> Iterator[LuaScript]:
    route: RouteScript = site.route or RouteScript("", "", "{}")
    # As in Envoy, a route with an unknown name runs no script.
    code = dict(scripts.named).get(route.name, "") if route.name else route.code or scripts.default
    if not code:
        return
    # Envoy has the clusters of all services, and a gateway of meshd only those that it uses.
    for name in filter(_CLUSTER_NAME.fullmatch, dict.fromkeys(strings(code))):
        with contextlib.suppress(ConfigError):
            site.cluster(name)
    entries: list[Any] = [each.value for each in site.route_values]
    by_filter: dict[str, list[str]] = grouped(entries)
    texts = by_filter.get(site.name) or by_filter.get(NAME, [])
    metadata = json.dumps({key: value for text in texts for key, value in json.loads(text).items()})
    context = scripts.context if route.context == "{}" else route.context
    yield LuaScript(site.resource, code, reroute=scripts.reroute, context=context, metadata=metadata)


def _read_metadata(route: Message) -> Iterator[RouteValue]:
    if not route.has("metadata"):
        return
    metadata = route.message("metadata")
    for name, entry in metadata.mapping("filter_metadata").items():
        # The key is the name of a Lua filter, which may be any text. Envoy's own parts read the other keys.
        if "lua" in name or not name.startswith(("envoy.", "istio")):
            entry.ignore_rest()
            yield RouteValue(NAME, (name, json.dumps(thaw(metadata.raw("filter_metadata")[name]) or {})))


TRANSLATOR: Final = HttpTranslator(
    NAME,
    (_TYPE,),
    _read,
    _build,
    "[scripts](../operate/lua.md) in `inline_code`, `default_source_code` and `source_codes`, also for single routes",
    route_types=(f"{_TYPE}PerRoute",),
    read_route=_read_route,
)
ROUTE_METADATA: Final = SettingsTranslator(_read_metadata, "`metadata` for Lua scripts")
