"""Translates ``map`` and ``geo`` in the controller's ``http-snippet``. Pure.

A definition has no effect by itself. If it is unsupported, each directive that uses its variable is unsupported.

Source: the pages of ``ngx_http_map_module`` and ``ngx_http_geo_module`` in https://nginx.org/en/docs/.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from meshd.errors import ConfigError
from meshd.features.nginx.filters.variables import compile_text, is_builtin, normalize_variables
from meshd.features.nginx.model.syntax import Directive, parse_directives, read_pattern
from meshd.policy.cidr import read_block
from meshd.protocol.snapshot.nginx import Lookup

DEFINITIONS: Final = ("map", "geo", "split_clients")
MAX_LOOKUP_DEPTH: Final = 8
"""The length of a chain of variables that depend on each other."""

Lookups = Mapping[str, Lookup | None]
"""By the name of the variable; None for an unsupported definition."""


def read_lookups(snippet: str, variables: Iterable[str]) -> Lookups:
    """The variables that a snippet defines. Their definitions can also use ``variables``."""
    try:
        directives = parse_directives(snippet)
    except ConfigError:
        return {}
    definitions = {defined_variable(each): each for each in directives if each.name in DEFINITIONS}
    lookups: dict[str, Lookup | None] = {name: None for name in definitions if not is_builtin(name)}
    resolved = set(variables) - set(lookups)
    for _ in range(MAX_LOOKUP_DEPTH):
        for name in lookups.keys() - resolved:
            with suppress(ConfigError):
                lookups[name] = _lookup(definitions[name], resolved)
        resolved.update(name for name, each in lookups.items() if each)
    return lookups


def defined_variable(directive: Directive) -> str:
    """The name of the variable that one of the ``DEFINITIONS`` defines."""
    return "".join(directive.arguments[-1:]).removeprefix("$").lower()


def known_variables(declared: Iterable[str], lookups: Lookups) -> tuple[str, ...]:
    """The variables that directives can use. A ``set`` does not replace an unsupported definition."""
    return (*(each for each in declared if each not in lookups), *(name for name, each in lookups.items() if each))


def used_variables(value: object, lookups: Lookups) -> set[str]:
    """The variables in the templates of a value, and those on which they depend."""
    used: set[str] = set()
    while added := set(re.findall(r"\$\{?(\w+)", repr(value))) - used:
        used |= added
        value = [lookups.get(each) for each in added]
    return used


def _lookup(directive: Directive, resolved: set[str]) -> Lookup:
    lines, name = directive.block or (), defined_variable(directive)
    if any(len(each.arguments) != 1 or each.name == "include" for each in lines):
        raise ConfigError("this form is not supported")
    entries = [(each.name, normalize_variables(each.arguments[0])) for each in lines]
    default = next((value for key, value in entries if key == "default"), "")
    pairs = [each for each in entries if each[0] != "default"]
    values = [default, *(value for _, value in pairs)]
    match directive.name, *map(normalize_variables, directive.arguments[:-1]):
        case "map", source:
            texts = tuple((key.removeprefix("\\").lower(), value) for key, value in pairs if not key.startswith("~"))
            patterns = tuple(
                (read_pattern(key[1:].removeprefix("*"), ignores_case=key.startswith("~*")), value)
                for key, value in pairs
                if key.startswith("~")
            )
            lookup = Lookup(name, source, default, texts, patterns)
        case ("geo", *sources) if len(sources) < 2 and "$" not in "".join(values):
            # The longest prefix decides, and of two equal blocks the last one.
            blocks = sorted(dict(pairs).items(), key=lambda each: -read_block(each[0]).prefixlen)
            lookup = Lookup(name, "".join(sources) or "$remote_addr", default, blocks=tuple(blocks))
        case _:
            raise ConfigError("this form is not supported")
    for template in (lookup.source, *values):
        compile_text(template, resolved)
    return lookup
