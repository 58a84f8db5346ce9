"""Combines the labels ``meshd.dev/password`` of all containers to Password resources. Pure.

No label replaces another. Where labels with different users cover the same path, a request must satisfy all of them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import combinations

import attrs

from meshd.config.documents.passwords import SitePassword, parse_password, password_resource, share_paths, takes_host
from meshd.config.documents.publish import Resource, Site
from meshd.config.model.discovery.kubernetes import GATEWAY_NAMESPACE
from meshd.config.model.hosts import covers
from meshd.errors import ConfigError


@attrs.frozen
class Protection:
    """The paths of a site that the instances of one service reserve for the same users."""

    site: Site
    service: str
    password: SitePassword


def read_label(text: str, sites: Iterable[Site] = (Site("*"),)) -> SitePassword | None:
    """The content of a label; None if it is empty or invalid. By default, any path counts as published."""
    try:
        return parse_password(text, sites)
    except ConfigError:
        return None


def merge_labels(labels: Iterable[tuple[Site, str, str]]) -> list[Protection]:
    """The protections for labels, each given with a site and its service."""
    paths: dict[tuple[Site, str, tuple[str, ...]], set[str]] = {}
    for site, service, text in dict.fromkeys(labels):
        if text and (password := read_label(text)):
            users = tuple(sorted(password.users))
            paths.setdefault((site, service, users), set()).update(password.paths_at(site))
    return [
        Protection(site, service, SitePassword(users, tuple(sorted(protected))))
        for (site, service, users), protected in paths.items()
        if protected
    ]


def protection_resources(
    protections: Iterable[Protection], services: Mapping[Site, str], name: str
) -> Iterator[Resource]:
    """A Password for each protection. ``services`` has the receiver of each published site."""
    counts: Counter[Site] = Counter()
    for protection in protections:
        site = protection.site
        counts[site] += 1
        prefix = name if counts[site] == 1 else f"{name}-{counts[site]}"
        others = [each for each, service in services.items() if service != protection.service]
        resource = password_resource(protection.password, site, others, name=prefix, namespace=GATEWAY_NAMESPACE)
        if resource is not None:
            yield resource


def find_conflicts(protections: Iterable[Protection]) -> list[str]:
    """A text for each two protections with different users that cover the same requests."""
    conflicts = set()
    for first, second in combinations(protections, 2):
        if first.password.users == second.password.users:
            continue
        shares_host = _covers_host(first, second) or _covers_host(second, first)
        if shares_host and share_paths(first.password.paths, second.password.paths):
            owners = f"{first.service} and {second.service}"
            if first.service == second.service:
                owners = f"the instances of {first.service}"
            conflicts.add(f"{second.site.host}{second.site.path}: {owners} have different users or hashes")
    return sorted(conflicts)


def _covers_host(protection: Protection, other: Protection) -> bool:
    is_exempt = protection.service != other.service and takes_host(other.site, protection.site)
    return covers(protection.site.host, other.site.host) and not is_exempt
