"""Translates the password of a published host, as in the label ``meshd.dev/password``, to a resource. Pure.

Labels and ``meshd publish`` share one rule: a password covers its paths and all below them, whichever service serves them.
It also covers the same pages of its own service at other sites (``config/compiler/passwords.py``).
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Iterable
from itertools import product
from typing import Final

import attrs

from meshd.config.documents.publish import INGRESS_SELECTOR, Destination, Resource, Site, fits_name, parse_site
from meshd.config.model.hosts import covers, is_wildcard
from meshd.config.yaml.annotations import SERVICE_ANNOTATION
from meshd.errors import ConfigError
from meshd.htpasswd import entry_problem, read_hashes

_BRACES: Final = str.maketrans({"{": "%7B", "}": "%7D"})
"""A scope would read them as a pattern. An instance without the password can publish such a path."""
_MAX_SHOWN_LENGTH: Final = 60
"""How much of a host and its path a name shows. A name also becomes a part of a filename."""


@attrs.frozen
class SitePassword:
    """Users, and the paths that only they may request. Each path includes all below it."""

    users: tuple[str, ...] = attrs.field(repr=False)
    paths: tuple[str, ...] = ("",)

    def paths_at(self, site: Site) -> list[str]:
        """The protected paths at the host of a site. Without a path, this is the site itself."""
        return [each or site.path for each in self.paths if paths_overlap(each, site.path)]


@attrs.frozen
class ProtectedService:
    """The service of a password. The port 0 stands for all."""

    destination: Destination
    prefix: str = ""
    """What the site of the password strips from its paths."""

    @classmethod
    def parse(cls, text: str) -> ProtectedService | None:
        """Read the ``SERVICE_ANNOTATION``; None if it names no service."""
        match = re.fullmatch(r"([^:/]+)(?::([0-9]{1,5}))?(/.*)?", text)
        return None if match is None else cls(Destination(match[1], int(match[2] or 0)), match[3] or "")

    def __str__(self) -> str:
        port = f":{self.destination.port}" if self.destination.port else ""
        return f"{self.destination.host}{port}{self.prefix}"

    def is_behind(self, destination: Destination) -> bool:
        """Whether a route with this destination leads to the service."""
        ports = {self.destination.port, destination.port} - {0}
        return destination.host == self.destination.host and len(ports) <= 1

    def forwarded(self, path: str) -> str:
        """A protected path as the service gets it."""
        if includes_path(path, self.prefix):
            return ""
        return path.removeprefix(self.prefix) if includes_path(self.prefix, path) else path

    def annotate(self, password: Resource) -> Resource:
        """A Password that names this service."""
        annotations = password["metadata"].get("annotations", {}) | {SERVICE_ANNOTATION: str(self)}
        return password | {"metadata": password["metadata"] | {"annotations": annotations}}


def includes_path(path: str, other: str) -> bool:
    """Whether ``other`` is this path, or below it."""
    return f"{other}/".startswith(f"{path}/")


def paths_overlap(first: str, second: str) -> bool:
    """Whether one path is the other, or below it."""
    return includes_path(first, second) or includes_path(second, first)


def has_dot_segment(path: str) -> bool:
    """Whether a path has ``.`` or ``..``. No request has such a path."""
    return not {".", ".."}.isdisjoint(path.split("/"))


def share_paths(first: Iterable[str], second: Iterable[str]) -> bool:
    """Whether a request can need both of the passwords with these paths. Scopes ignore case."""
    return any(paths_overlap(one.lower(), other.lower()) for one, other in product(first, second))


def parse_password(text: str, sites: Iterable[Site]) -> SitePassword:
    """Parse ``[/PATH...] USER:HASH...``, with spaces or commas, for the sites of one service.

    Raises:
        ConfigError: the text has another form, or a path is not published.
    """
    items = text.replace(",", " ").split()
    users = tuple(each for each in items if not each.startswith("/"))
    for each in users or ("",):
        if problem := entry_problem(each):
            raise ConfigError(f"{problem}, and in a Compose file write each $ as $$")
    if len(read_hashes("\n".join(users))) < len(users):
        raise ConfigError("a user has two entries: remove the old one")
    paths = tuple(parse_site(f"*{each}").path for each in items if each.startswith("/")) or ("",)
    published = [each.path for each in sites]
    if any("{" in each or "}" in each for each in (*paths, *published)):
        raise ConfigError("a path has a pattern: write a path such as /admin, which includes all below it")
    for path in paths:
        if has_dot_segment(path):
            raise ConfigError(f"no request has the path {path}: write it without . and ..")
        if not any(paths_overlap(path, each) for each in published):
            raise ConfigError(f"only the gateway checks it, but {path or 'the service'} is not published there")
    return SitePassword(users, paths)


def password_resource(
    password: SitePassword, site: Site, others: Collection[Site], *, name: str, namespace: str
) -> Resource | None:
    """The Password for one site, or None if it has no protected path. A wildcard leaves out the hosts of ``others``."""
    paths = password.paths_at(site)
    if not paths:
        return None
    fields = {
        "hosts": [] if site.host == "*" else [_authority(site)],
        "notHosts": sorted({_authority(each) for each in others if takes_host(each, site)}),
        "paths": [] if "" in paths else [f"{each.translate(_BRACES)}/*" for each in paths],
    }
    operation = {key: values for key, values in fields.items() if values}
    spec: Resource = {"selector": {"matchLabels": dict(INGRESS_SELECTOR)}, "users": list(password.users)}
    if operation:
        spec["to"] = [{"operation": operation}]
    metadata = {"name": f"{name}-{_name_part(site)}", "namespace": namespace}
    return {"apiVersion": "meshd.dev/v1", "kind": "Password", "metadata": metadata, "spec": spec}


def _name_part(site: Site) -> str:
    """Messages name a Password, so its name shows the site.

    No two sites may get the same name, or one project could replace the password of another. So a site that cannot be
    spelled out gets another first word, and a digest that is too long for a collision.
    """
    if not site.path and fits_name(site.host):
        return f"for-{site.host}"
    location = f"{site.host}{site.path}"
    words = re.findall(r"[a-z0-9]+", location.lower()[:_MAX_SHOWN_LENGTH])
    digest = hashlib.sha256(location.encode()).hexdigest()[:32]
    return "-".join(["at", *words, digest])


def _authority(site: Site) -> str:
    return f"[{site.host}]" if ":" in site.host else site.host


def takes_host(other: Site, wildcard: Site) -> bool:
    """Whether no request for the other host reaches the wildcard's service. With HTTPS, the server name decides."""
    has_all_paths = "." in other.host or not other.path
    is_covered = is_wildcard(wildcard.host) and not is_wildcard(other.host) and covers(wildcard.host, other.host)
    return is_covered and has_all_paths and not wildcard.https
