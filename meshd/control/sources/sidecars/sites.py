"""Converts the hosts that containers publish to a Gateway and VirtualServices. Pure.

All projects share the Gateway. So each label is checked alone, and a newer one never takes the host of an older one.
The passwords of all labels apply together (``passwords.py``).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from http import HTTPStatus
from typing import Final

import attrs

from meshd.certs.local.names import is_local_name
from meshd.config.documents.passwords import includes_path
from meshd.config.documents.publish import (
    REDIRECT_WWW_LABEL,
    Destination,
    Resource,
    Site,
    https_problem,
    is_public_name,
    resources_text,
    route_host,
    route_resources,
    wants_https,
    www_alias,
)
from meshd.config.documents.source import Entry, Hold, read_entries
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import NETWORKING
from meshd.config.model.findings import HELD_BACK, Finding
from meshd.config.model.hosts import GATEWAY_NAMESPACE, covers, is_ip, is_wildcard, service_host
from meshd.config.yaml.document import HOST_LABEL_FILE, Document, Key, Origin
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.namespaces import is_published_name
from meshd.control.health.lines import report
from meshd.control.sources.sidecars.claims import Claim, parse_sites
from meshd.control.sources.sidecars.passwords import (
    Protection,
    find_conflicts,
    find_unfinished_changes,
    find_void_paths,
    keep_shared_entries,
    merge_labels,
    protection_resources,
    read_label,
)
from meshd.control.sources.sidecars.workloads import Workload
from meshd.grouping import grouped
from meshd.net.owners import report_resource_bug
from meshd.protocol.messages.builds import creation_time
from meshd.protocol.messages.health import ERROR, PROXIES, WARNING, Line

NAME: Final = "docker"
_ON: Final = frozenset({"true", "yes", "on", "1"})
_OFF: Final = frozenset({"false", "no", "off", "0", ""})


@attrs.frozen
class _Label:
    """One host in the label of one service."""

    site: Site
    namespace: str
    service: str
    port: int = 0
    """0 while the service does not run."""
    password: str = attrs.field(default="", repr=False)
    redirect_www: str = ""
    """The value of this label, in lower case."""

    @property
    def location(self) -> str:
        return f"{self.site.host}{self.site.path}"


@attrs.define(eq=False, slots=False)
class PublishedSites:
    """The resources for published hosts. The last result is kept, because most changes of workloads do not concern it."""

    allows: Callable[[str, str, str], bool] = lambda _namespace, _service_account, _site: False
    """Whether a node agent has seen a host in the label of a container with this identity."""
    has_acme: bool = False
    claims: Sequence[Claim] = ()
    """The result of ``valid_claims``."""
    is_remembered: Callable[[str], bool] = lambda _service: True
    """A service that ``meshd forget`` has removed keeps no host."""
    hold: Hold | None = None
    """That of the store."""
    hold_sources: list[Callable[[Iterable[float]], Hold | None]] = attrs.field(factory=list, init=False)
    """They get the times of the hosts that are about to get their first route, and may know a hold before the store."""
    _applied_hosts: dict[Key, frozenset[str]] = attrs.field(factory=dict, init=False)
    """The hosts of each Gateway that ``meshd publish`` has written. No label takes them."""
    _served: set[str] = attrs.field(factory=set, init=False)
    findings: tuple[Finding, ...] = attrs.field(default=(), init=False)
    """The errors about the hosts that are held back."""
    _owners: dict[str, _Label] = attrs.field(factory=dict, init=False)
    _routes: dict[Site, Destination | HTTPStatus] = attrs.field(factory=dict, init=False)
    _passwords: list[Resource] = attrs.field(factory=list, init=False)
    _password_labels: dict[str, list[str]] = attrs.field(factory=dict, init=False, repr=False)
    """By service, those of all instances, the oldest first."""
    _protections: list[Protection] = attrs.field(factory=list, init=False)
    _problems: dict[Site, str] = attrs.field(factory=dict, init=False)
    _conflicts: set[str] = attrs.field(factory=set, init=False)
    _waiting: set[str] = attrs.field(factory=set, init=False)
    _refusals: set[str] = attrs.field(factory=set, init=False)
    _without_https: set[str] = attrs.field(factory=set, init=False)
    _www_hosts: set[str] = attrs.field(factory=set, init=False)
    _www_problems: set[str] = attrs.field(factory=set, init=False)
    _entries: tuple[Entry, ...] = attrs.field(default=(), init=False)

    def follow_store(self, changed: Mapping[Key, Sequence[Document]]) -> bool:
        """Take the changed resources of the store. Return whether they change the hosts that labels can have."""
        before = dict(self._applied_hosts)
        for key, documents in changed.items():
            if key.kind == "Gateway" and key.group == NETWORKING and is_published_name(key.namespace, key.name):
                servers = [server for each in documents if each.is_applied for server in each.resource.servers]
                self._applied_hosts[key] = frozenset(host for server in servers for host in server.hosts)
                if not servers:
                    del self._applied_hosts[key]
        return self._applied_hosts != before

    def entries(self, workloads: Iterable[Workload]) -> tuple[Entry, ...]:
        """The resources for these workloads."""
        containers = [each for each in workloads if each.registration.ports and each.registration.service]
        containers.sort(key=_age)
        running = [label for each in containers for label in _labels_of(each, self.allows)]
        labels = self._without_held(self._ordered_labels(running))
        known, sites = self._problems, {each.site for each in labels}
        self._problems = {each: known[each] if each in known else self._find_problem(each) for each in sites}
        routes = self._make_routes(labels, {_service_of(each) for each in containers})
        self._password_labels = self._find_password_labels(running)
        services = {site: owner.service for site in routes if (owner := self._owners.get(site.host + site.path))}
        protections = merge_labels(self._protected_sites(labels, services))
        self._protections = keep_shared_entries(protections, self._protections, {each.service for each in running})
        passwords = list(protection_resources(self._protections, services, NAME))
        www_hosts = self._find_www_hosts(labels)
        if (routes, passwords, www_hosts) != (self._routes, self._passwords, self._www_hosts):
            self._entries = self._read(routes, passwords, www_hosts)
            self._routes, self._passwords, self._www_hosts = routes, passwords, www_hosts
        return self._entries

    def _without_held(self, labels: list[_Label]) -> list[_Label]:
        """Leave out the hosts and paths that no project had before a protection became unreadable or misplaced."""
        starting = {label.location for label in labels if label.port} - self._served
        claimed_at = [claim.first_used_at for claim in self.claims if claim.location in starting]
        holds = (*(find_hold(claimed_at) for find_hold in self.hold_sources), self.hold)
        causes: dict[str, str] = {}
        for hold in filter(None, holds):
            known = self._served.union(claim.location for claim in self.claims if claim.first_used_at < hold.since)
            for label in labels:
                if label.location not in known and (hold.namespaces is None or label.namespace in hold.namespaces):
                    causes[label.location] = f"this new route is not published yet, because {hold.cause}"
        self.findings = tuple(
            Finding(HELD_BACK, Level.ERROR, message, location, Origin(HOST_LABEL_FILE))
            for location, message in sorted(causes.items())
        )
        labels = [label for label in labels if label.location not in causes]
        self._served = {label.location for label in labels if label.port or label.location in self._served}
        return labels

    def _find_www_hosts(self, labels: Iterable[_Label]) -> set[str]:
        """The hosts that get a redirect. One instance can ask for it, and an owner keeps it during a restart."""
        hosts, self._www_problems = set(), set()
        for label in (*labels, *self._owners.values()):
            owner = self._owners.get(label.location)
            if label.redirect_www in _OFF or owner is None or owner.service != label.service:
                continue
            if problem := self._find_www_problem(label):
                self._www_problems.add(f"{label.site.host} of {label.service}: {problem}")
            else:
                hosts.add(label.site.host)
        return hosts

    def _find_www_problem(self, label: _Label) -> str:
        alias = www_alias(label.site.host)
        if label.redirect_www not in _ON:
            return f'{label.redirect_www!r} is neither "true" nor "false"'
        if not alias:
            return "only a DNS name such as example.com can have one"
        if self._applied_problem(Site(alias)):
            return f"`meshd publish` has published {alias}"
        for owner in self._owners.values():
            # No node agent has seen the alias in a label, so it must not take requests from another project.
            is_foreign = owner.namespace != label.namespace and covers(owner.site.host, alias)
            if is_foreign or owner.site.host == alias:
                return f"{owner.service} publishes {owner.site.host}"
        return ""

    def _find_password_labels(self, running_labels: Iterable[_Label]) -> dict[str, list[str]]:
        """A stopped service keeps its passwords, because other services may still serve their paths."""
        stopped = grouped(
            (claim.service, text)
            for claim in self.claims
            for text in self._password_labels.get(claim.service) or claim.passwords
        )
        running = grouped((label.service, label.password) for label in running_labels)
        return {service: list(dict.fromkeys(texts)) for service, texts in {**stopped, **running}.items()}

    def _protected_sites(self, labels: Iterable[_Label], published: Iterable[Site]) -> Iterator[tuple[Site, str, str]]:
        """Each instance gets the requests for all sites of its service, so its password applies to all of them."""
        https_hosts = {each.host for each in published if each.https}
        for label in labels:
            # A stopped copy of a project must not lock the site of the original.
            if label.port or self._owners.get(label.location, label).namespace == label.namespace:
                site = attrs.evolve(label.site, https=label.site.host in https_hosts)
                for text in self._password_labels.get(label.service, ()):
                    yield site, label.service, text

    def _taken_paths(self) -> Iterator[str]:
        """The paths whose requests another project would get without their label."""
        by_host: dict[str, list[_Label]] = {}
        for label in sorted(self._owners.values(), key=lambda each: len(each.site.path)):
            shorter = by_host.setdefault(label.site.host, [])
            parents = [each for each in shorter if includes_path(each.site.path, label.site.path)]
            if parents and parents[-1].namespace != label.namespace:
                yield f"{label.location}: {label.service} gets the requests, and not {parents[-1].service}"
            shorter.append(label)

    def check(self) -> Iterator[Line]:
        """The lines of ``meshd check``, which are also logged."""
        hint = "correct the label meshd.dev/host"
        yield from report(PROXIES, ERROR, "some hosts are not published", sorted(self._refusals), hint)
        hint = "give each service its own host or path in the label meshd.dev/host"
        yield from report(PROXIES, WARNING, "several services publish the same host", sorted(self._conflicts), hint)
        hint = (
            "start that project, or correct the label meshd.dev/host; to hand the host over, remove the project with "
            "`docker compose down`, or run `meshd forget SERVICE.PROJECT`"
        )
        yield from report(PROXIES, WARNING, "some hosts belong to a stopped project", sorted(self._waiting), hint)
        hint = "give each project its own host in the label meshd.dev/host, or move the services into one project"
        yield from report(
            PROXIES, WARNING, "a project takes a path from another's host", sorted(self._taken_paths()), hint
        )
        hint = f"correct the label {REDIRECT_WWW_LABEL} or meshd.dev/host"
        yield from report(PROXIES, WARNING, "some hosts have no redirect from www", sorted(self._www_problems), hint)
        hint = "only users of both get in: write the same users, or separate paths, in the labels meshd.dev/password"
        yield from report(PROXIES, WARNING, "some paths have two passwords", find_conflicts(self._protections), hint)
        hint = "write the paths without . and .. in the label meshd.dev/password, and start the service"
        void_paths = find_void_paths(self._password_labels)
        yield from report(PROXIES, WARNING, "some paths of passwords match no request", void_paths, hint)
        hint = "finish the release, and write the new label meshd.dev/password for each service that shares it"
        unfinished = find_unfinished_changes(self._protections)
        yield from report(PROXIES, WARNING, "some new passwords do not work yet", unfinished, hint)
        hint = (
            "add MESHD_ACME=you@example.com to .env and run `docker compose up --detach`, which accepts the terms of "
            "Let's Encrypt (with systemd: MESHD_CONTROL_ACME in /etc/meshd/control.env)"
        )
        yield from report(PROXIES, WARNING, "some public hosts have no HTTPS", sorted(self._without_https), hint)

    def _ordered_labels(self, running_labels: Iterable[_Label]) -> list[_Label]:
        """The labels of running and stopped services, the oldest project first."""
        labels = set(running_labels)
        running = {(each.service, each.location) for each in labels}
        ages: dict[tuple[str, str], tuple[float, float]] = {}
        for claim in self.claims:
            key, age = (claim.service, claim.location), (claim.project_since, claim.since)
            ages[key] = min(ages.get(key, age), age)
            if claim.site and key not in running and self.is_remembered(claim.service):
                labels.add(_Label(claim.site, claim.namespace, claim.service))

        def order(label: _Label) -> tuple[object, ...]:
            project_since, since = ages.get((label.service, label.location), (math.inf, math.inf))
            # The projects of one report have the same age, and have none before their agent's first report.
            owner = self._owners.get(label.location, label)
            project = project_since, label.site.path, owner.namespace != label.namespace, f"{label.namespace}."
            service = not label.port, since, owner.service != label.service, label.service
            return *project, *service, not self._wants_https(label.site), label.port

        return sorted(labels, key=order)

    def _make_routes(self, labels: Sequence[_Label], running: set[str]) -> dict[Site, Destination | HTTPStatus]:
        before, self._owners = self._owners, {}
        self._conflicts, self._waiting, self._refusals, self._without_https = set(), set(), set(), set()
        # A host has one scheme for all its paths.
        first_labels: dict[str, _Label] = {}
        routes: dict[Site, Destination | HTTPStatus] = {}
        refused = []
        for label in labels:
            site, first = label.site, first_labels.get(label.site.host, label)
            if problem := self._applied_problem(site):
                if label.port:
                    self._refusals.add(f"{label.location} of {label.service}: {problem}")
            elif problem := self._problems[site] or self._scheme_problem(label, first):
                refused.append(label)
                if label.port:
                    self._refusals.add(f"{label.location} of {label.service}: {problem}")
            elif owner := self._owners.get(label.location):
                if label.port and not owner.port and owner.namespace != label.namespace:
                    self._waiting.add(f"{label.location}: {owner.service} keeps it, and {label.service} waits")
                elif label.port and owner.service != label.service:
                    self._conflicts.add(f"{label.location}: {owner.service} gets the requests, and not {label.service}")
            else:
                # The route stays during a restart, but must not lead to a container without this label.
                last = before.get(label.location, label)
                owner = last if last.service == label.service and label.service not in running else label
                first_labels[site.host], self._owners[label.location] = first, owner
                route = Destination(owner.service, owner.port) if owner.port else HTTPStatus.SERVICE_UNAVAILABLE
                routes[attrs.evolve(site, https=self._wants_https(first.site))] = route
                if label.port and not self.has_acme and site.https is None and is_public_name(site.host):
                    self._without_https.add(site.host)
        return dict.fromkeys(self._closed_paths(refused, routes), HTTPStatus.NOT_FOUND) | routes

    def _closed_paths(self, refused: Iterable[_Label], published: Collection[Site]) -> Iterator[Site]:
        """The paths for HTTPS that a shorter path or a wildcard of the same project would publish in plaintext."""
        plain = {(each.host, self._owners[each.host + each.path].namespace) for each in published if not each.https}
        hosts = {each.host for each in published}
        wildcards = sorted(filter(is_wildcard, hosts), key=len, reverse=True)
        for label in refused:
            site = attrs.evolve(label.site, https=False)
            host = (
                site.host if site.host in hosts else next((each for each in wildcards if covers(each, site.host)), "")
            )
            if (host, label.namespace) in plain and not self._find_problem(site):
                yield site

    def _wants_https(self, site: Site) -> bool:
        return wants_https(site, has_acme=self.has_acme)

    def _applied_problem(self, site: Site) -> str:
        if not any(site.host in hosts or route_host(site) in hosts for hosts in self._applied_hosts.values()):
            return ""
        subject = "this host" if route_host(site) == site.host else "the names without a dot"
        return f"`meshd publish` has {subject}: add this site with that command too, or run `meshd unpublish`"

    def _scheme_problem(self, label: _Label, first: _Label) -> str:
        is_inherited = label.site.https is None and label.namespace == first.namespace
        if self._wants_https(label.site) and not self._wants_https(first.site) and not is_inherited:
            return f"{first.service} publishes this host without HTTPS: write the same scheme for all its paths"
        return ""

    def _find_problem(self, site: Site) -> str:
        """Why a host cannot be published, whatever the other labels are; "" if it can."""
        # The short names of all projects share one server, so none of them can choose HTTPS.
        if site.https and ("." not in site.host or is_ip(site.host)):
            return "only a DNS name with a dot can get a certificate: write http://"
        if site.https and (problem := https_problem(site)):
            return problem
        if site.https and not (self.has_acme or is_local_name(site.host)):
            return "https:// needs a certificate: set MESHD_ACME, or write http://"
        entries = self._read({attrs.evolve(site, https=self._wants_https(site)): HTTPStatus.NOT_FOUND})
        return next((each.message for entry in entries for each in entry.findings if each.level is Level.ERROR), "")

    def _read(
        self,
        routes: Mapping[Site, Destination | HTTPStatus],
        passwords: Iterable[Resource] = (),
        www_hosts: Collection[str] = (),
    ) -> tuple[Entry, ...]:
        resources = route_resources(routes, name=NAME, namespace=GATEWAY_NAMESPACE, redirect=True, www_hosts=www_hosts)
        text = resources_text((*resources, *passwords))
        return read_entries(self._loader, text, HOST_LABEL_FILE)

    @cached_property
    def _loader(self) -> Loader:
        return Loader(without_certificate=None, on_bug=report_resource_bug)


def _age(workload: Workload) -> tuple[int, str]:
    """A sort key. The password gives all replicas of the control plane the same order."""
    registration = workload.registration
    return creation_time(dict(registration.labels)), registration.password


def _service_of(workload: Workload) -> str:
    return service_host(workload.registration.service, workload.namespace)


def _labels_of(workload: Workload, allows: Callable[[str, str, str], bool]) -> Iterator[_Label]:
    registration = workload.registration
    password = registration.password
    if password and read_label(password, parse_sites(registration.sites)) is None:
        # The node agent reports such a label. Its hosts must not be published without the password.
        return
    redirect_www = dict(registration.labels).get(REDIRECT_WWW_LABEL, "").lower()
    texts = (each for each in registration.sites if allows(workload.namespace, workload.service_account, each))
    for site in () if workload.refused else parse_sites(texts):
        yield _Label(
            site, workload.namespace, _service_of(workload), registration.ports[0].number, password, redirect_www
        )
