"""Combines the labels ``meshd.dev/password`` of all containers to Password resources. Pure.

Where services with different users cover the same path, a request must satisfy all of them. A request has only one
password, so a changed one takes effect when no running instance has the old one any more.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from itertools import combinations

import attrs

from meshd.config.documents.passwords import (
    ProtectedService,
    SitePassword,
    has_dot_segment,
    includes_path,
    parse_password,
    password_resource,
    share_paths,
    takes_host,
)
from meshd.config.documents.publish import Destination, Resource, Site
from meshd.config.model.hosts import GATEWAY_NAMESPACE, covers
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.htpasswd import read_hashes


@attrs.frozen
class Protection:
    """The paths of a site that the instances of one service reserve for the same users."""

    site: Site
    service: str
    password: SitePassword
    is_changing: bool = False
    """Whether a newer label has other users, which do not apply yet."""


def read_label(text: str, sites: Iterable[Site] = (Site("*"),)) -> SitePassword | None:
    """The content of a label; None if it is empty or invalid. By default, any path counts as published."""
    try:
        return parse_password(text, sites)
    except ConfigError:
        return None


def _read_stored_label(text: str) -> SitePassword | None:
    """Labels stored by 0.6.0 may have paths with ``..``, which protect nothing. Their other paths stay protected."""
    items = text.replace(",", " ").split()
    paths = [each for each in items if each.startswith("/")]
    void_paths = [path for path in paths if has_dot_segment(path)]
    if paths and void_paths == paths:
        # A label without paths would protect the whole site.
        return None
    return read_label(" ".join(each for each in items if each not in void_paths))


def find_void_paths(labels: Mapping[str, Iterable[str]]) -> list[str]:
    """A text for each path that protects nothing, from the labels by service."""
    found: set[str] = set()
    for service, texts in labels.items():
        items = " ".join(texts).replace(",", " ").split()
        found.update(f"{service}: {each}" for each in items if each.startswith("/") and has_dot_segment(each))
    return sorted(found)


def merge_labels(labels: Iterable[tuple[Site, str, str]]) -> list[Protection]:
    """The protections for labels, each given with a site and its service, the oldest instance first."""
    by_owner: dict[tuple[Site, str], list[Protection]] = {}
    for site, service, text in dict.fromkeys(labels):
        password = _read_stored_label(text) if text else None
        if password is not None and (paths := password.paths_at(site)):
            protection = Protection(site, service, SitePassword(tuple(sorted(password.users)), tuple(sorted({*paths}))))
            by_owner[site, service] = _add_instance(by_owner.get((site, service), []), protection)
    return [each for protections in by_owner.values() for each in protections]


def _add_instance(older: Sequence[Protection], new: Protection) -> list[Protection]:
    """Add the label of a newer instance. Where it overlaps with older labels, their users stay.

    One of these protections also gets the new paths. Its users gain nothing by that, because those paths were public.
    """
    related = [each for each in older if _is_related(each.password, new.password)]
    if not related:
        return [*older, new]
    extended = next((each for each in related if each.password.users == new.password.users), related[0])
    taken = [path for each in related if each is not extended for path in each.password.paths]
    free = [path for path in new.password.paths if not any(includes_path(each, path) for each in taken)]
    updated = {each: _updated(each, new.password.users, free if each is extended else ()) for each in related}
    return [updated.get(each, each) for each in older]


def _is_related(first: SitePassword, second: SitePassword) -> bool:
    return first.users == second.users or share_paths(first.paths, second.paths)


def _updated(protection: Protection, newer_users: tuple[str, ...], more_paths: Iterable[str]) -> Protection:
    users, paths = protection.password.users, sorted({*protection.password.paths, *more_paths})
    is_changing = protection.is_changing or users != newer_users
    return attrs.evolve(protection, password=SitePassword(users, tuple(paths)), is_changing=is_changing)


def keep_shared_entries(
    protections: Sequence[Protection], before: Iterable[Protection], running: Container[str]
) -> list[Protection]:
    """Let a user keep the previous password at a service, while another one still requires it for the same requests.

    The services of a site are released one after the other, and the user could not satisfy both in between.
    Only the ``running`` services count, because a stopped one may never get its new label.
    """
    previous = grouped(((each.site, each.service), entry) for each in before for entry in each.password.users)
    others = [each for each in protections if each.service in running]
    return [_with_shared_entries(each, previous.get((each.site, each.service), ()), others) for each in protections]


def _with_shared_entries(protection: Protection, previous: Iterable[str], others: Iterable[Protection]) -> Protection:
    dropped = set(previous).difference(protection.password.users)
    if not dropped:
        return protection
    required = {entry for each in others if _share_requests(protection, each) for entry in each.password.users}
    kept = read_hashes("\n".join(sorted(dropped & required)))
    hashes = read_hashes("\n".join(protection.password.users))
    if kept.keys().isdisjoint(hashes):
        return protection
    users = tuple(sorted(f"{user}:{kept.get(user, hashed)}" for user, hashed in hashes.items()))
    return attrs.evolve(protection, password=SitePassword(users, protection.password.paths), is_changing=True)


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
            yield ProtectedService(Destination(protection.service, 0)).annotate(resource)


def find_conflicts(protections: Iterable[Protection]) -> list[str]:
    """A text for each two protections with different users that cover the same requests."""
    conflicts = {
        f"{second.site.host}{second.site.path}: {first.service} and {second.service} have different users or hashes"
        for first, second in combinations(protections, 2)
        if first.password.users != second.password.users and _share_requests(first, second)
    }
    return sorted(conflicts)


def find_unfinished_changes(protections: Iterable[Protection]) -> list[str]:
    """A text for each protection that still has the users of an older label."""
    changing = (each for each in protections if each.is_changing)
    return sorted(
        {f"{each.site.host}{each.site.path}: {each.service} keeps its previous password" for each in changing}
    )


def _share_requests(first: Protection, second: Protection) -> bool:
    shares_host = _covers_host(first, second) or _covers_host(second, first)
    return shares_host and share_paths(first.password.paths, second.password.paths)


def _covers_host(protection: Protection, other: Protection) -> bool:
    is_exempt = protection.service != other.service and takes_host(other.site, protection.site)
    return covers(protection.site.host, other.site.host) and not is_exempt
