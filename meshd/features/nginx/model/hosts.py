"""Collects the paths of all Ingresses by host, and orders them as nginx matches them. Pure.

Without regular expressions, an exact path comes first, and then the longest prefix. If one path of a host has
``use-regex`` or ``rewrite-target``, all its paths are regular expressions that ignore case and match the beginning, and
the longest text comes first.

Source: ``docs/user-guide/ingress-path-matching.md`` and ``internal/ingress/controller/{controller,location}.go`` of
ingress-nginx.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import StringMatch, look_up, look_up_list
from meshd.config.kinds.networking.virtual_service import Destination
from meshd.config.model.hosts import service_host
from meshd.config.model.unsupported.ingress import RefusalScope, protected_path
from meshd.config.model.unsupported.parts import UnsupportedPart, accepts_unenforced
from meshd.config.yaml.document import Path
from meshd.features.nginx.model.backends import Services
from meshd.features.nginx.model.settings import BackendTls, Settings
from meshd.features.nginx.model.snippets import SnippetLocation, ordered_locations, whole_path_regex
from meshd.features.nginx.model.syntax import is_pattern, library_hint, to_re2
from meshd.grouping import grouped
from meshd.protocol.snapshot.nginx import ClientCertificate

ANY_HOST: Final = "*"
MAX_ENDING_SIZE: Final = 256
"""The bytes of a longer prefix that the expression for ``^~`` compares. A host that needs more is refused."""


@attrs.frozen
class Location:
    """One path of an Ingress."""

    settings: Settings
    rule: int
    field_path: Path
    path: str
    kind: str
    destination: Destination | None
    canary: Location | None = None

    @property
    def key(self) -> tuple[str, bool]:
        """Its key in ``Host.locations``."""
        return self.path, self.kind == "Exact"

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
    canaries: list[Settings] = attrs.field(factory=list)

    # Each path needs these values, and a host may have thousands of Ingresses.

    @cached_property
    def members(self) -> list[Settings]:
        """Its Ingresses and canaries, the oldest first."""
        return sorted((*self.ingresses, *self.canaries), key=lambda each: each.annotations.document.age_key)

    @cached_property
    def has_tls(self) -> bool:
        """Whether the controller has a certificate for its name."""
        entries = (look_up_list(each.annotations.document.resource.get("spec", "tls")) for each in self.ingresses)
        return self.name != ANY_HOST and any(entries)

    @cached_property
    def wants_passthrough(self) -> bool:
        """Whether one of its Ingresses has ``ssl-passthrough``."""
        return "*" not in self.name and any(each.passthrough for each in self.ingresses)

    @cached_property
    def is_regex(self) -> bool:
        """Whether all its paths are regular expressions."""
        return any(each.is_regex for each in self.locations.values())

    @cached_property
    def client_certificate(self) -> ClientCertificate | None:
        """The check of the oldest Ingress that verifies clients."""
        return next((each.location.client_certificate for each in self.members if each.authorities), None)

    @cached_property
    def backend_tls(self) -> BackendTls:
        """The settings of the oldest Ingress with ``proxy-ssl-secret``."""
        return next((each.backend_tls for each in self.members if each.backend_tls.has_annotation), BackendTls())

    @cached_property
    def aliases(self) -> tuple[str, ...]:
        """Those of the oldest Ingress that has any."""
        return next((each.aliases for each in self.ingresses if each.aliases), ())

    @cached_property
    def root_owner(self) -> Settings | None:
        """The Ingress whose ``app-root`` counts. The controller writes that of the longest path first."""
        locations = sorted(self.locations.values(), key=lambda each: (len(each.path), each.path), reverse=True)
        return next((each for each in (*(one.settings for one in locations), self.ingresses[0]) if each.app_root), None)

    @cached_property
    def snippet_owner(self) -> Settings | None:
        """The Ingress whose ``server-snippet`` counts."""
        return next((each for each in self.ingresses if each.server_snippet is not None), None)


def wildcard_of(name: str) -> str:
    """The wildcard that stands for a host name."""
    return f"*.{name.partition('.')[2]}"


def collect_hosts(ingresses: Iterable[Settings], services: Services) -> dict[str, Host]:
    """The hosts by name. The oldest Ingress with a path gets it."""
    hosts: dict[str, Host] = {}
    defaults: list[tuple[str, Location]] = []
    for settings in sorted(ingresses, key=lambda each: each.canary is not None):
        for name, location in _locations(settings, services):
            if settings.canary is not None:
                _add_canary(hosts.get(name), location)
                continue
            host = hosts.setdefault(name, Host(name))
            if not host.ingresses or host.ingresses[-1] is not settings:
                host.ingresses.append(settings)
            if location is None:
                continue
            if location.field_path == ("spec", "defaultBackend"):
                defaults.append((name, location))
            elif host.locations.setdefault(location.key, location).settings is not settings:
                settings.annotations.add(
                    UnsupportedPart(location.field_path, "a path that an older Ingress also has", protects=False)
                )
    for name, location in defaults:
        host = hosts[name]
        if name == ANY_HOST or location.settings is host.ingresses[0]:
            host.locations.setdefault(("/", False), location)
        elif ("/", False) not in host.locations:
            what = "a default backend for a host that an older Ingress also has"
            location.settings.annotations.add(UnsupportedPart(location.field_path, what, protects=False))
    return hosts


def _locations(settings: Settings, services: Services) -> Iterator[tuple[str, Location | None]]:
    """The paths with their hosts; None for a rule itself."""
    document = settings.annotations.document

    def destination(backend: Any, field_path: Path) -> Destination | None:
        name, port = look_up(backend, "service", "name"), look_up(backend, "service", "port")
        host = service_host(str(name), document.namespace)
        if name is None:
            settings.annotations.add(UnsupportedPart(field_path, "a path without backend.service", protects=False))
            return None
        return services.destination(host, look_up(port, "number") or look_up(port, "name"))

    default = document.resource.get("spec", "defaultBackend")
    rules = look_up_list(document.resource.get("spec", "rules"))
    for index, rule in enumerate(rules or ((None,) if default is not None else ())):
        name = str(look_up(rule, "host") or ANY_HOST).lower()
        if settings.canary is None:
            yield name, None
        for path_index, each in enumerate(look_up_list(rule, "http", "paths")):
            field_path: Path = ("spec", "rules", index, "http", "paths", path_index)
            path, kind = str(look_up(each, "path") or "/"), str(look_up(each, "pathType"))
            backend = destination(look_up(each, "backend"), field_path)
            yield name, Location(settings, index, field_path, path, kind, backend)
        if default is not None:
            field_path = ("spec", "defaultBackend")
            yield name, Location(settings, index, field_path, "/", "Prefix", destination(default, field_path))


def _add_canary(host: Host | None, canary: Location | None) -> None:
    assert canary is not None
    annotations, key = canary.settings.annotations, canary.key
    if host is not None and (not host.canaries or host.canaries[-1] is not canary.settings):
        host.canaries.append(canary.settings)
    main = None if host is None else host.locations.get(key)
    if host is None or main is None or main.canary is not None:
        feature = "a canary without a main Ingress of its own for this path"
        annotations.add(UnsupportedPart(canary.field_path, feature, protects=False))
        return
    host.locations[key] = attrs.evolve(main, canary=canary)


@attrs.frozen
class Match:
    """The condition of one location."""

    uri: StringMatch
    location: Location | SnippetLocation
    key: tuple[str, bool] = ("/", False)
    """The path in nginx's configuration, and whether it is exact."""
    adds_slash: bool = False
    """The route is nginx's redirect from ``/a`` to the location ``/a/``."""

    @property
    def auth_path(self) -> str:
        """The location that sends the request of ``auth-url``."""
        name = urlsafe_b64encode(self.key[0].encode()).decode().rstrip("=")
        return f"/_external-auth-{name}-{'Exact' if self.key[1] else 'Prefix'}"


def ordered_matches(host: Host, of_snippets: Iterable[SnippetLocation]) -> list[Match]:
    """The conditions of the Ingresses and of the locations in server snippets, in nginx's order."""
    snippet_matches = [Match(_snippet_condition(each), each) for each in ordered_locations(of_snippets)]
    others = _ingress_matches(host)
    paths = {each.uri.exact or each.uri.prefix for each in snippet_matches}
    matches = [*snippet_matches, *(each for each in others if not (each.adds_slash and each.uri.exact in paths))]
    is_regex = host.is_regex
    patterns = [*(each for each in snippet_matches if each.uri.regex is not None), *(others if is_regex else ())]
    prefixes = [each for each in (snippet_matches if is_regex else matches) if each.uri.prefix is not None]
    prefixes.sort(key=lambda each: -len(each.uri.prefix or ""))
    early = [each for each in prefixes if isinstance(each.location, SnippetLocation) and each.location.modifier == "^~"]
    late = [each for each in prefixes if all(each is not other for other in early)]
    exact = [each for each in matches if each.uri.exact is not None]
    uris = [each.uri for each in (*exact, *prefixes)]
    if (owner := host.snippet_owner) and len(set(uris)) < len(uris):
        owner.annotations.report_unsupported(
            "server-snippet", "(nginx refuses a second location for the same path)", RefusalScope.HOSTS
        )
    # Among regular expressions, the one for / matches all other paths.
    return [
        *exact,
        *(_exclude_longer_prefixes(each, late, host) for each in early),
        *patterns,
        *(() if is_regex else late),
    ]


def _exclude_longer_prefixes(match: Match, others: Iterable[Match], host: Host) -> Match:
    """A prefix with ``^~`` has priority over patterns, but only for the paths that have no longer prefix."""
    prefix = match.uri.prefix or ""
    longer = (each.uri.prefix or "" for each in others)
    endings = [each.removeprefix(prefix).encode() for each in longer if each.startswith(prefix) and each != prefix]
    if (owner := host.snippet_owner) and any(len(each) > MAX_ENDING_SIZE for each in endings):
        detail = f"(a path continues the location ^~ {prefix} with more than {MAX_ENDING_SIZE} bytes)"
        owner.annotations.report_unsupported("server-snippet", detail, RefusalScope.HOSTS)
        endings = [each[:MAX_ENDING_SIZE] for each in endings]
    if not endings:
        return match
    return attrs.evolve(match, uri=StringMatch(regex=f"(?s){re.escape(prefix)}{_regex_without_prefixes(endings)}"))


def _regex_without_prefixes(texts: list[bytes]) -> str:
    """The expression for all texts that begin with none of these. RE2 has no look-ahead."""
    by_first = grouped((f"\\x{each[0]:02x}", each[1:]) for each in texts)
    deeper = "".join(f"|{first}{_regex_without_prefixes(rests)}" for first, rests in by_first.items() if all(rests))
    return f"(?:|[^{''.join(by_first)}].*{deeper})"


def _snippet_condition(location: SnippetLocation) -> StringMatch:
    if location.modifier == "~":
        return StringMatch(regex=whole_path_regex(location.path))
    return StringMatch(exact=location.path) if location.modifier == "=" else StringMatch(prefix=location.path)


def _ingress_matches(host: Host) -> list[Match]:
    """The conditions of the Ingresses' paths, in nginx's order."""
    locations: dict[tuple[str, bool], Location] = {}
    # The controller sorts the paths before it adds a second location for a prefix.
    for location in sorted(
        host.locations.values(), key=lambda each: (len(each.path.encode()), each.path), reverse=True
    ):
        path, exact = location.key
        # The controller replaces the type ImplementationSpecific by Prefix.
        if exact or path == "/" or location.is_regex:
            locations.setdefault(location.key, location)
            continue
        locations.setdefault((path.removesuffix("/") + "/", False), location)
        if (path, True) not in host.locations:
            locations[path, True] = location
    if host.is_regex:
        matches = ((_regex(key[0], location), location, key) for key, location in locations.items())
        return [Match(match, location, key) for match, location, key in matches if match is not None]
    paths = {path for path, _ in locations}
    exact_keys = [key for key in locations if key[1]]
    prefixes = sorted((key for key in locations if not key[1]), key=lambda key: -len(key[0]))
    slashes = {
        key[0][:-1]: key for key in (*prefixes, *exact_keys) if key[0].endswith("/") and key[0][:-1] not in paths
    }
    return [
        *(Match(StringMatch(exact=key[0]), locations[key], key) for key in exact_keys),
        *(
            Match(StringMatch(exact=path), locations[key], key, adds_slash=True)
            for path, key in slashes.items()
            if path
        ),
        *(Match(StringMatch(prefix=key[0]), locations[key], key) for key in prefixes),
    ]


def _regex(path: str, location: Location) -> StringMatch | None:
    if path == "/":
        return StringMatch(prefix="/")
    # nginx adds ^ without a group, so the alternatives after the first one match anywhere.
    pattern = f"{'(?s:.*)' if '|' in path else ''}(?i:^{to_re2(path)})(?s:.*)"
    if is_pattern(path) and is_pattern(pattern):
        return StringMatch(regex=pattern)
    annotations = location.settings.annotations
    feature = f"a path that is not a supported regular expression{library_hint(path)}"
    annotations.add(
        UnsupportedPart((*location.field_path, "path"), feature, alternative="a valid expression of PCRE"),
        RefusalScope.PATHS,
    )
    # Otherwise a shorter path, perhaps without protection, would get the requests.
    return None if accepts_unenforced(annotations.document) else protected_path(path, location.kind, patterns=True)
