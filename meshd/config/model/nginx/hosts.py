"""Collects the paths of all Ingresses by host, and orders them as nginx matches them. Pure.

Without regular expressions, an exact path comes first, and then the longest prefix. If one path of a host has
``use-regex`` or ``rewrite-target``, all its paths are regular expressions that ignore case and match the beginning, and
the longest text comes first.

Source: ``docs/user-guide/ingress-path-matching.md`` and ``internal/ingress/controller/{controller,location}.go`` of
ingress-nginx.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import PortSelector, StringMatch, look_up
from meshd.config.kinds.networking.virtual_service import Destination
from meshd.config.model.hosts import service_host
from meshd.config.model.losses.ingress import Reach, protected_path
from meshd.config.model.losses.loss import Loss, accepts, items
from meshd.config.model.nginx.annotations import PREFIX, is_pattern
from meshd.config.model.nginx.settings import Settings
from meshd.config.yaml.document import Path

ANY_HOST: Final = "*"

Ports = Mapping[tuple[str, str], int]
"""The numbers of ports, by the host of their service and their name."""


@attrs.frozen
class Location:
    """One path of an Ingress."""

    settings: Settings
    rule: int
    where: Path
    path: str
    kind: str
    destination: Destination | None
    canary: Location | None = None

    @property
    def rewrites(self) -> bool:
        """Whether the path changes."""
        return self.settings.location.rewrite not in ("", self.path)

    @property
    def is_regex(self) -> bool:
        """Whether it makes all paths of its host regular expressions."""
        return self.rewrites or self.settings.use_regex


@attrs.define
class Host:
    """One host with the Ingresses that name it, the oldest first."""

    name: str
    ingresses: list[Settings] = attrs.field(factory=list)
    locations: dict[tuple[str, bool], Location] = attrs.field(factory=dict)
    """By the path, and whether it is exact."""


def collect_hosts(ingresses: Iterable[Settings], ports: Ports, domain: str) -> dict[str, Host]:
    """The hosts by name. The oldest Ingress with a path gets it."""
    hosts: dict[str, Host] = {}
    defaults: list[tuple[str, Location]] = []
    for settings in sorted(ingresses, key=lambda each: each.canary is not None):
        for name, location in _locations(settings, ports, domain):
            if settings.canary is not None:
                _add_canary(hosts.get(name), location)
                continue
            host = hosts.setdefault(name, Host(name))
            if not host.ingresses or host.ingresses[-1] is not settings:
                host.ingresses.append(settings)
            if location is None:
                continue
            if location.where == ("spec", "defaultBackend"):
                defaults.append((name, location))
            elif (
                host.locations.setdefault((location.path, location.kind == "Exact"), location).settings is not settings
            ):
                settings.annotations.add(Loss(location.where, "a path that an older Ingress also has", protects=False))
    for name, location in defaults:
        hosts[name].locations.setdefault(("/", False), location)
    return hosts


def _locations(settings: Settings, ports: Ports, domain: str) -> Iterator[tuple[str, Location | None]]:
    """The paths with their hosts; None for a rule itself."""
    document = settings.annotations.document

    def destination(backend: Any, where: Path) -> Destination | None:
        name, port = look_up(backend, "service", "name"), look_up(backend, "service", "port")
        host = service_host(str(name), document.namespace, domain)
        number = look_up(port, "number") or ports.get((host, str(look_up(port, "name"))))
        if name is None:
            settings.annotations.add(Loss(where, "a path without backend.service", protects=False))
        return Destination(host, port=PortSelector(number)) if name is not None and isinstance(number, int) else None

    default, rules = document.resource.get("spec", "defaultBackend"), items(document.resource.get("spec", "rules"))
    for index, rule in enumerate(rules or ((None,) if default is not None else ())):
        name = str(look_up(rule, "host") or ANY_HOST).lower()
        if settings.canary is None:
            yield name, None
        for at, each in enumerate(items(look_up(rule, "http", "paths"))):
            where: Path = ("spec", "rules", index, "http", "paths", at)
            path, kind = str(look_up(each, "path") or "/"), str(look_up(each, "pathType"))
            yield name, Location(settings, index, where, path, kind, destination(look_up(each, "backend"), where))
        if default is not None:
            where = ("spec", "defaultBackend")
            yield name, Location(settings, index, where, "/", "Prefix", destination(default, where))


def _add_canary(host: Host | None, canary: Location | None) -> None:
    assert canary is not None
    annotations, key = canary.settings.annotations, (canary.path, canary.kind == "Exact")
    main = None if host is None else host.locations.get(key)
    if host is None or main is None or main.canary is not None:
        annotations.add(Loss(canary.where, "a canary without a main Ingress of its own for this path", protects=False))
        return
    host.locations[key] = attrs.evolve(main, canary=canary)
    # A canary has the settings of its main Ingress, so only different values are lost.
    for name in (each.removeprefix(PREFIX) for each in annotations.document.annotations if each.startswith(PREFIX)):
        if annotations.peek(name) == main.settings.annotations.peek(name):
            annotations.skip(name)


def ordered_matches(host: Host) -> list[tuple[StringMatch, Location, bool]]:
    """The conditions with their locations in order. True marks nginx's redirect from ``/a`` to the location ``/a/``."""
    found: dict[tuple[str, bool], Location] = {key: each for key, each in host.locations.items() if key[1]}
    for (path, exact), location in host.locations.items():
        if not exact and location.kind == "Prefix" and path != "/" and not location.is_regex:
            found.setdefault((path.removesuffix("/") + "/", False), location)
            found.setdefault((path, True), location)
        elif not exact:
            found.setdefault((path, False), location)
    if any(each.is_regex for each in host.locations.values()):
        by_text = sorted(found.items(), key=lambda each: (len(each[0][0].encode()), each[0][0]), reverse=True)
        matches = ((_regex(path, location), location) for (path, _), location in by_text)
        return [(match, location, False) for match, location in matches if match is not None]
    paths = {path for path, _ in found}
    slashes = {path[:-1]: each for (path, _), each in found.items() if path.endswith("/") and path[:-1] not in paths}
    prefixes = sorted((path for path, exact in found if not exact), key=len, reverse=True)
    return [
        *((StringMatch(exact=path), each, False) for (path, exact), each in found.items() if exact),
        *((StringMatch(exact=path), each, True) for path, each in slashes.items() if path),
        *((StringMatch(prefix=path), found[path, False], False) for path in prefixes),
    ]


def _regex(path: str, location: Location) -> StringMatch | None:
    if path == "/":
        return StringMatch(prefix="/")
    # nginx adds ^ without a group, so the alternatives after the first one match anywhere.
    pattern = f"{'(?s:.*)' if '|' in path else ''}(?i:^{path})(?s:.*)"
    if is_pattern(path) and is_pattern(pattern):
        return StringMatch(regex=pattern)
    annotations = location.settings.annotations
    what = "a path that is not a regular expression of RE2"
    annotations.add(Loss((*location.where, "path"), what, instead="an expression without look-around"), Reach.PATHS)
    # Otherwise a shorter path, perhaps without protection, would get the requests.
    return None if accepts(annotations.document) else protected_path(path, location.kind, patterns=True)
