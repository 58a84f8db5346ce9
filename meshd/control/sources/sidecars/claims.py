"""Decides which Compose project owns a published host, and which services were removed on purpose. Pure.

A sidecar unregisters at each restart, so only the node agent's list of all containers tells a restart from a removal.
The project that ran first with a host owns it until its removal. A public host has visitors, so this also holds while
the owner is stopped. Any other host goes to a project that asks for the first time while no project runs with it, as a
port would. One that has been waiting, such as a copy, gets it only after the owner's removal.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

import attrs

from meshd.config.documents.publish import Site, is_public_name, parse_site
from meshd.config.model.hosts import service_host
from meshd.errors import ConfigError
from meshd.protocol.messages.docker import ContainerService
from meshd.units import SECONDS

HANDOVER_DELAY: Final = 60 * SECONDS
"""How long a removed project keeps its hosts, because ``docker compose down`` and ``up`` is a usual restart."""
MAX_REMOVED_SERVICES: Final = 1000
"""Of one Docker machine. ``meshd check`` reports earlier ones again, until ``meshd forget``."""


@attrs.frozen
class Claim:
    """A service that has run on a machine, or one of its hosts. Times are seconds since the epoch; 0 is never."""

    namespace: str
    name: str
    site: Site | None = None
    since: float = 0.0
    project_since: float = 0.0
    """When the first service of its project has asked for the host."""
    stopped_at: float = 0.0
    removed_at: float = 0.0
    in_use_since: float = 0.0
    """If another project held the host at ``project_since``: when that use began. Its claim may be gone by now."""
    passwords: tuple[str, ...] = attrs.field(default=(), repr=False)
    """The labels with which the service last ran. They also protect paths that other services continue to serve."""

    @property
    def first_used_at(self) -> float:
        """When the host was taken while no project held it: by this project, or by one that it has waited for."""
        return self.in_use_since or self.project_since

    @property
    def holds_host(self) -> bool:
        """Whether a new project must wait for its host."""
        if self.site is None:
            return False
        return not self.stopped_at or is_public_name(self.site.host.removeprefix("*."))

    @property
    def service(self) -> str:
        """The full name of the service."""
        return service_host(self.name, self.namespace)

    @property
    def location(self) -> str:
        """The host and path, which have one owner for all schemes."""
        return f"{self.site.host}{self.site.path}" if self.site else ""


def valid_claims(claims: Iterable[Claim], now: float) -> tuple[Claim, ...]:
    """The claims to hosts that still count."""
    groups: defaultdict[str, list[Claim]] = defaultdict(list)
    for claim in claims:
        if claim.site and not (claim.removed_at and now >= claim.removed_at + HANDOVER_DELAY):
            groups[claim.location].append(claim)
    handovers = {location: _last_handover(group) for location, group in groups.items()}
    return tuple(each for key, group in groups.items() for each in group if each.project_since >= handovers[key])


def _last_handover(claims: Sequence[Claim]) -> float:
    """When a project last asked for a host while all earlier ones were stopped."""
    handovers = (
        since
        for since in {each.first_used_at for each in claims}
        if all(0 < each.stopped_at <= since for each in claims if each.project_since < since)
    )
    return max(handovers, default=0.0)


def removed_services(claims: Sequence[Claim]) -> frozenset[str]:
    """The services that no longer have a container on any machine."""
    return frozenset(each.service for each in claims) - {each.service for each in claims if not each.removed_at}


def updated_claims(
    before: Sequence[Claim], reported: Sequence[ContainerService], others: Iterable[Claim], now: float
) -> tuple[Claim, ...]:
    """The claims of a machine after its report. ``others``: those of the other machines."""
    valid = frozenset(valid_claims((*before, *others), now))
    projects = {(each.namespace, each.location): each for each in valid}
    old = {(each.service, each.location): each for each in before if each.site is None or each in valid}
    new: dict[tuple[str, str], Claim] = {}
    for service in sorted(reported, key=lambda each: each.is_running):
        for site in (None, *parse_sites(service.sites)):
            claim = Claim(service.namespace, service.name, site, since=now, project_since=now)
            key, project = (claim.service, claim.location), (claim.namespace, claim.location)
            if known := old.get(key):
                stopped_at = 0.0 if service.is_running else known.stopped_at or now
                new[key] = attrs.evolve(known, site=site, stopped_at=stopped_at, removed_at=0.0)
            # A project can move its host to a service that Compose has not started yet.
            elif service.is_running or site is None or project in projects:
                stopped_at = 0.0 if service.is_running else now
                first = projects.get(project, claim)
                new[key] = attrs.evolve(
                    claim, project_since=first.project_since, in_use_since=first.in_use_since, stopped_at=stopped_at
                )
    # A service that still exists has given up the hosts that its label no longer has.
    removed = (
        attrs.evolve(each, stopped_at=each.stopped_at or now, removed_at=each.removed_at or now)
        for each in old.values()
        if (each.service, "") not in new
    )
    recent = sorted(removed, key=lambda each: -each.removed_at)[:MAX_REMOVED_SERVICES]
    absent = (*recent, *valid.difference(before))
    return (*_mark_hosts_in_use(list(_with_passwords(new.values(), reported)), absent, now), *recent)


def _with_passwords(claims: Iterable[Claim], reported: Iterable[ContainerService]) -> Iterator[Claim]:
    running: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    for service in reported:
        if service.is_running:
            running[service.namespace, service.name].add(service.password)
    for claim in claims:
        labels = running.get((claim.namespace, claim.name))
        if claim.site and labels is not None:
            yield attrs.evolve(claim, passwords=tuple(sorted(labels - {""})))
        else:
            yield claim


def _mark_hosts_in_use(claims: Collection[Claim], others: Iterable[Claim], now: float) -> Iterator[Claim]:
    """Set ``in_use_since`` for new projects. This needs the whole report, which may also have stopped the owner."""
    holders = (each for each in (*claims, *others) if each.holds_host)
    in_use = {each.location: each.first_used_at for each in holders if each.project_since < now}
    for claim in claims:
        is_waiting = claim.project_since == now and claim.location in in_use
        yield attrs.evolve(claim, in_use_since=in_use[claim.location]) if is_waiting else claim


def parse_sites(texts: Iterable[str]) -> Iterator[Site]:
    """The valid items of a label. The node agent reports the others."""
    for text in texts:
        with suppress(ConfigError):
            yield parse_site(text)
