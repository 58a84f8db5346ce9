"""Finds the pages of sites that need a password, and those that a change would make public. Pure.

It follows the rules of ``config/compiler/passwords.py`` for the passwords of ``meshd publish`` and of labels. The
listing gets only summaries of resources, from which no gateway can be compiled, so a test compares it with the dry run.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

import attrs

from meshd.analysis.sites.stored import (
    StoredSites,
    annotation_of,
    gateway_hosts,
    gateway_names,
    is_from_label,
    is_generated,
    protected_paths,
    spec_of,
    title,
)
from meshd.config.documents.passwords import ProtectedService, includes_path
from meshd.config.documents.publish import Destination, Site, rule_sites
from meshd.config.model.hosts import covers, is_wildcard, resolve
from meshd.config.yaml.annotations import OWN_PASSWORD_ANNOTATION, SERVICE_ANNOTATION
from meshd.grouping import grouped
from meshd.protocol.messages.operator import ObjectRow


class SiteRoute(NamedTuple):
    """A rule that meshd has written, or one for all hosts."""

    row: ObjectRow
    site: Site
    destination: Destination

    @property
    def is_exempt(self) -> bool:
        """Whether the passwords of other sites do not cover it."""
        return f"{self.site.host}{self.site.path}" in annotation_of(self.row, OWN_PASSWORD_ANNOTATION).split()

    def forwarded(self, path: str) -> str:
        """A path as the service gets it."""
        return path.removeprefix(self.site.path) if self.site.rewrite.strip_prefix else path

    def urls_of(self, path: str) -> set[str]:
        """The paths of the site that begin at this path, before or after the rewrite."""
        urls = {self.site.path + path} if self.site.rewrite.strip_prefix else set()
        if includes_path(path, self.site.path):
            return {self.site.path}
        return urls | {path} if includes_path(self.site.path, path) else urls


class _Page(NamedTuple):
    service: str
    path: str
    is_protected: bool


@attrs.frozen(slots=False)
class Coverage:
    """The passwords of the sites in ``stored``."""

    stored: StoredSites

    @cached_property
    def routes(self) -> list[SiteRoute]:
        """The routes that the password of their service covers, unless they are exempt."""
        routes: list[SiteRoute] = []
        for row in self.stored.rows:
            if not (is_generated(row) or (gateway_names(row) and "*" in gateway_hosts(row))):
                continue
            for site, target in rule_sites(spec_of(row)):
                if target is not None:
                    destination = Destination(resolve(target.host, row.namespace), target.port)
                    routes += (SiteRoute(row, attrs.evolve(site, host=host), destination) for host in rule_hosts(site))
        return routes

    @cached_property
    def _passwords(self) -> list[ObjectRow]:
        labelled = (row for row in self.stored.rows if row.kind == "Password" and is_from_label(row))
        return [*(row for row, _ in self.stored.passwords()), *labelled]

    @cached_property
    def _by_host(self) -> Mapping[str, Sequence[ObjectRow]]:
        """Those for wildcards are at ``*``."""
        hosts = ((host, row) for row in self._passwords for host in _scope(row, "hosts") or ("*",))
        return grouped(("*" if is_wildcard(host) else host.strip("[]"), row) for host, row in hosts)

    @cached_property
    def _by_service(self) -> Mapping[str, Sequence[tuple[ObjectRow, ProtectedService]]]:
        named = ((row, ProtectedService.parse(annotation_of(row, SERVICE_ANNOTATION))) for row in self._passwords)
        return grouped((service.destination.host, (row, service)) for row, service in named if service is not None)

    def own_paths(self, route: SiteRoute) -> set[str]:
        """The paths of a route that a password of its host protects."""
        host, passwords = route.site.host, [*self._by_host.get(route.site.host, ())]
        for row in self._by_host.get("*", ()):
            if any(covers(each, host) for each in _scope(row, "hosts") or ("*",)) and host not in _scope(
                row, "notHosts"
            ):
                passwords.append(row)
        paths = {path for row in passwords for path in protected_paths(row)}
        inside = {path for path in paths if includes_path(route.site.path, path)}
        return inside | {url for path in paths - inside for url in route.urls_of(path)}

    def inherited_paths(self, route: SiteRoute) -> dict[str, ObjectRow]:
        """The further paths that the passwords of its service protect, each with its Password."""
        own = self.own_paths(route)
        return {url: row for url, row in self._service_paths(route) if not _is_below_any(url, own)}

    def overridden_paths(self, route: SiteRoute) -> dict[str, ObjectRow]:
        """The paths at which its own password admits other users than another host's, each with that Password."""
        own, same_host = self.own_paths(route), self._by_host.get(route.site.host, ())
        users = {name for row in same_host for name in _user_names(row)}
        return {
            url: row
            for url, row in self._service_paths(route)
            if _is_below_any(url, own) and row not in same_host and not users <= _user_names(row)
        }

    def _service_paths(self, route: SiteRoute) -> Iterator[tuple[str, ObjectRow]]:
        for row, service in () if route.is_exempt else self._by_service.get(route.destination.host, ()):
            is_own = route.site.host in _scope(row, "hosts") and service.prefix in {"", route.site.path}
            if is_from_label(row):
                is_own = is_from_label(route.row)
            if service.is_behind(route.destination) and not is_own:
                for path in protected_paths(row):
                    yield from ((url, row) for url in route.urls_of(service.forwarded(path)))

    def paths(self, route: SiteRoute) -> set[str]:
        """All protected paths of a route, without those below another one."""
        return _shortest(self.own_paths(route) | self.inherited_paths(route).keys())

    def opened_by(self, after: Coverage) -> list[str]:
        """The places that are public ``after`` a change, although they, or their pages, need a password now."""
        if not self._passwords:
            return []
        samples = self._sample_paths() | after._sample_paths()
        before = set(self._pages(samples))
        protected_places = {place for place, page in before if page.is_protected}
        protected = {page[:2] for _, page in before if page.is_protected}
        protected -= {page[:2] for _, page in before if not page.is_protected}
        opened = []
        for place, page in set(after._pages(samples)) - before:
            if not page.is_protected and (place in protected_places or page[:2] in protected):
                opened.append(place)
        by_name = grouped(opened).items()
        return sorted(f"{name}{path or '/'}" for name, paths in by_name for path in _shortest(set(paths)))

    def _sample_paths(self) -> set[str]:
        """The paths at which a result can change, as services get them too."""
        paths = {""} | {route.site.path for route in self.routes}
        return paths | {
            each for route in self.routes for path in self.paths(route) for each in (path, route.forwarded(path))
        }

    def _pages(self, samples: Collection[str]) -> Iterator[tuple[tuple[str, str], _Page]]:
        for name, routes in grouped((place_name(route), route) for route in self.routes).items():
            for route in routes:
                longer = {each.site.path for each in routes if len(each.site.path) > len(route.site.path)}
                protected = self.paths(route)
                for url in {url for path in samples for url in route.urls_of(path)}:
                    if not any(includes_path(path, url) for path in longer):
                        page = _Page(route.destination.host, route.forwarded(url), _is_below_any(url, protected))
                        yield (name, url), page


def place_name(route: SiteRoute) -> str:
    """The host of a route for a message; a path can follow."""
    return route.site.host if is_generated(route.row) else f"{title(route.row)} at {route.site.host}"


def rule_hosts(site: Site) -> list[str]:
    """The condition of a rule can name several hosts, as in ``(a|b)``."""
    return site.host.strip("()").split("|")


def _shortest(paths: set[str]) -> set[str]:
    return {path for path in paths if not any(includes_path(other, path) for other in paths - {path})}


def _is_below_any(path: str, protected: Collection[str]) -> bool:
    return any(includes_path(each.lower(), path.lower()) for each in protected)


def _user_names(password: ObjectRow) -> set[str]:
    return {str(user).partition(":")[0] for user in spec_of(password).get("users") or ()}


def _scope(password: ObjectRow, field: str) -> list[str]:
    operation = (spec_of(password).get("to") or [{}])[0].get("operation") or {}
    return list(operation.get(field) or ())
