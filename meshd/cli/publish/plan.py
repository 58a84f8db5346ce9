"""Decides which resources publish a site, or remove it, without a change for any other site.

Each host has a Gateway and a VirtualService of its own, and a second VirtualService for a redirect from ``www``.
A host that shares the port of a user's Gateway has no Gateway.
An annotation lists the sites from which they were generated.
If these sites no longer give the same resources, somebody has edited them, and they are not overwritten.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.analysis.sites.coverage import Coverage, SiteRoute, place_name, rule_hosts
from meshd.analysis.sites.stored import (
    ROUTING_KINDS,
    Routes,
    StoredSites,
    annotation_of,
    gateway_hosts,
    gateway_names,
    protected_paths,
    published_routes,
    resource_of,
    spec_of,
    title,
)
from meshd.certs.local.names import is_local_name
from meshd.cli.publish.hints import https_hint, service_hint
from meshd.cli.publish.ports import PortChoice
from meshd.config.documents.passwords import (
    ProtectedService,
    SitePassword,
    includes_path,
    password_resource,
    share_paths,
)
from meshd.config.documents.publish import (
    HTTP_PORT,
    CertificateFiles,
    Destination,
    Resource,
    Rewrite,
    Server,
    Site,
    https_problem,
    route_host,
    route_resources,
    rule_sites,
    site_url,
    wants_https,
    www_alias,
)
from meshd.config.kinds.conversion import suggestion
from meshd.config.model.hosts import GATEWAY_NAMESPACE, covers, is_wildcard, resolve, service_aliases, service_host
from meshd.config.yaml.annotations import (
    OWN_PASSWORD_ANNOTATION,
    PUBLISHED_ANNOTATION,
    SERVICE_ANNOTATION,
    SHARED_GATEWAY_ANNOTATION,
)
from meshd.errors import MeshdError
from meshd.grouping import grouped
from meshd.protocol.messages.operator import ObjectName, ObjectRow
from meshd.text import first_names

NAME: Final = "published"
KINDS: Final = (*ROUTING_KINDS, "Password", "Service", "ServiceEntry")
"""The kinds that a plan needs."""


@attrs.frozen
class SiteOptions:
    """The flags for a site. None keeps what it has."""

    port: int = 0
    """The port in its URL; 0 if there is none."""
    redirect_www: bool | None = None
    strip_prefix: bool | None = None
    host_header: str | None = None
    files: CertificateFiles | None = None
    content: tuple[str, str] | None = attrs.field(default=None, repr=False, kw_only=True)
    """The certificate and the key in these files; None if only the gateway can read them."""
    drops_files: bool = False
    """Whether the host returns to an automatic certificate."""
    drops_password: bool = False
    """Whether the site loses its password, and those of its service's other sites."""


@attrs.frozen
class Plan:
    """A change of the configuration."""

    writes: tuple[Resource, ...] = ()
    deletions: tuple[ObjectName, ...] = ()
    site: Site | None = None
    """The published site, with its scheme."""
    is_plain_by_choice: bool = False
    """Whether the user has written ``http://`` for its host."""
    notes: tuple[str, ...] = ()
    alias: str = ""
    """The host that redirects to the site."""


def location(site: Site) -> str:
    """``HOST[/PATH]``."""
    return f"{site.host}{site.path}"


def site_text(site: Site) -> str:
    """The text from which ``parse_site`` gives this site."""
    return {None: "", False: "http://", True: "https://"}[site.https] + location(site)


def find_destination(text: str, namespace: str, rows: Sequence[ObjectRow]) -> Destination:
    """The service for ``NAME[:PORT]``.

    Raises:
        MeshdError: there is no such service, or its port is not clear.
    """
    name, colon, port = text.lower().partition(":")
    ports = dict(_service_ports(rows))
    own = service_host(name, namespace)
    host = own if own in ports else next((each for each in ports if name in service_aliases(each, namespace)), "")
    if not host:
        names = {min(service_aliases(each, namespace), key=len) for each in ports}
        hint = f"; {service_hint(rows, name)}"
        if "." in name:
            hint = "; the service comes before the host, and `meshd get services` lists the services"
        raise MeshdError(f"there is no service {name!r} in the namespace {namespace}{suggestion(name, names, hint)}")
    numbers = ports[host]
    if not numbers:
        raise MeshdError(f"{host} has no port, or its resource has errors: `meshd check` shows them")
    if not colon and (len(numbers) == 1 or HTTP_PORT in numbers):
        return Destination(host, HTTP_PORT if HTTP_PORT in numbers else numbers[0])
    if port not in map(str, numbers):
        raise MeshdError(f"name a port of the service: {' or '.join(f'{name}:{each}' for each in numbers)}")
    return Destination(host, int(port))


def _service_ports(rows: Sequence[ObjectRow]) -> Iterator[tuple[str, list[int]]]:
    for row in rows:
        if row.kind == "Service":
            yield service_host(row.name, row.namespace), [each["port"] for each in spec_of(row).get("ports") or ()]
        elif row.kind == "ServiceEntry":
            numbers = [each["number"] for each in spec_of(row).get("ports") or ()]
            yield from ((each, numbers) for each in spec_of(row).get("hosts") or ())


@attrs.frozen
class Planner:
    """Plans changes of the resources ``rows``. ``force`` overwrites edits, ignores other routes of a host, and may end a password."""

    rows: Sequence[ObjectRow]
    has_acme: bool
    force: bool = False
    root_namespace: str = GATEWAY_NAMESPACE
    """Where passwords belong: a Gateway selects the gateways of all namespaces, but a Password does so only from there."""
    listen_ports: Mapping[int, int] = attrs.field(factory=dict)
    """The real ports of the gateway, as ``PortChoice`` has them."""
    stores_certificates: bool = False
    """Whether the gateway can read no file of the user, so that a certificate must become a Secret."""

    @property
    def stored(self) -> StoredSites:
        """The sites in ``rows``."""
        return StoredSites(self.rows)

    def publish(
        self,
        site: Site,
        destination: Destination,
        password: SitePassword | None = None,
        options: SiteOptions = SiteOptions(),
    ) -> Plan:
        """Add or update one site. Without a scheme, a password or an option, it keeps the present one.

        Raises:
            MeshdError: this would change another site or an edit, or the site cannot work.
        """
        routes = self._routes(site)
        self._check_not_redirected(site)
        is_first = not routes
        site = self._take_stored(site, destination, routes)
        if options.files is not None:
            site = attrs.evolve(site, https=True)
        secrets, options = self._with_secret(site, options)
        schemes = {each.https for each in (*routes, site) if each.host == site.host} - {None}
        ends_https = site.https is False and routes and self._stored_site(site).https
        if len(schemes) > 1 or ends_https:
            raise MeshdError(f"other paths of {site.host} have another scheme: use the same, or unpublish them first")
        routes[site] = destination
        resolved = self._resolve(site, routes, options, is_first=is_first)
        self._check_port(resolved)
        self._check_others(resolved, route_host(site))
        if is_first:
            self._check_wildcards(resolved)
        service = ProtectedService(destination, site.path if resolved.rewrite.strip_prefix else "")
        new = [self._password(password, resolved, explicit=site.https is False)] if password else []
        dropped = self._own_passwords(site) if options.drops_password else []
        passwords = [] if dropped else new or self._outdated_passwords(site, service)
        notes = tuple(self._password_notes(site, new, dropped))
        notes += tuple(self._moved_sites(resolved, routes, is_requested=bool(options.port)))
        alias = self._choose_alias(resolved, options.redirect_www)
        if alias:
            notes += (f"{alias} redirects to {site.host}",)
        if secrets:
            notes += ("the control plane stores the certificate and its key: repeat this command after each renewal",)
        resources = self._resources(routes, resolved, redirect_www=bool(alias))
        exempt = self._exempt_sites(site, routes) | ({location(site)} if options.drops_password else set())
        plan = Plan(
            (*secrets, *map(service.annotate, passwords), *_with_exemptions(resources, exempt)),
            deletions=(
                *map(_name_of, dropped),
                *(() if alias else self._stored_redirect(site)),
                *self._unused(resolved),
            ),
            alias=alias,
            site=resolved,
            is_plain_by_choice=False in schemes,
            notes=notes,
        )
        return attrs.evolve(plan, notes=(*notes, *_coverage_notes(self._coverage_after(plan), site, service)))

    def _with_secret(self, site: Site, options: SiteOptions) -> tuple[list[Resource], SiteOptions]:
        """The Secret that replaces the files of a certificate, if one is needed, and the options that name it."""
        if options.content is None or not self.stores_certificates:
            return [], options
        files = CertificateFiles("", "", _secret_name(site).name)
        return [_secret(site, *options.content)], attrs.evolve(options, files=files)

    def _unused(self, site: Site) -> Iterator[ObjectName]:
        """The resources that a site no longer needs with its new server."""
        if site.server.gateway:
            yield from filter(self._row, _names(site)[:1])
        if site.server.files != self._stored_site(site).server.files:
            yield from self._stored_secret(site)

    def _take_stored(self, site: Site, destination: Destination, routes: Routes) -> Site:
        """Remove the earlier version of a site from ``routes``. The result has its scheme, unless it has its own."""
        old = next((each for each in routes if location(each) == location(site)), None)
        if old is None:
            return site
        if (present := routes.pop(old)).host != destination.host and not self.force:
            raise MeshdError(f"{location(site)} already routes to {present.host}: replace it with --force")
        return old if site.https is None else site

    def check_protection(self, plan: Plan) -> Plan:
        """The plan with a note for what it makes public.

        Raises:
            MeshdError: something that needs a password would be public, and there is no ``force``.
        """
        opened = first_names(Coverage(self.stored).opened_by(self._coverage_after(plan)))
        if not opened:
            return plan
        if not self.force:
            hint = "first unpublish that, or give it a password of its own"
            if plan.site is not None:
                hint = "keep it protected with --password, and a --password-path for each path"
            raise MeshdError(f"this would make {opened} public, which needs a password now: {hint}, or use --force")
        return attrs.evolve(plan, notes=(*plan.notes, f"this makes {opened} public"))

    def _coverage_after(self, plan: Plan) -> Coverage:
        written = list(map(_row_of, plan.writes))
        gone = {*plan.deletions, *map(_name_of, written)}
        return Coverage(StoredSites([*(row for row in self.rows if _name_of(row) not in gone), *written]))

    def _own_passwords(self, site: Site) -> list[ObjectRow]:
        return [row for row, owner in self.stored.passwords(site.host) if owner.path == site.path]

    def _outdated_passwords(self, site: Site, service: ProtectedService) -> list[Resource]:
        """Those of a site that name another service or prefix, or none."""
        rows = self._own_passwords(site)
        return [resource_of(row) for row in rows if annotation_of(row, SERVICE_ANNOTATION) != str(service)]

    def _exempt_sites(self, site: Site, routes: Routes) -> set[str]:
        """Those of the routes that were published with ``--no-password``."""
        row = self._row(_names(site)[1])
        listed = annotation_of(row, OWN_PASSWORD_ANNOTATION).split() if row else ()
        return set(listed).intersection(map(location, routes))

    def _resolve(self, site: Site, routes: Routes, options: SiteOptions, *, is_first: bool) -> Site:
        """The site with its scheme, its server and its rewrite."""
        stored = self._stored_site(site)
        https = self._has_https(site, routes)
        files = options.files or (stored.server.files if https and not options.drops_files else None)
        strip_prefix = stored.rewrite.strip_prefix if options.strip_prefix is None else options.strip_prefix
        if strip_prefix and not site.path:
            raise MeshdError(f"--strip-prefix needs a path to remove, as in {site.host}/api")
        host_header = stored.rewrite.host if options.host_header is None else options.host_header
        site = Site(site.host, site.path, https, Server(files=files), Rewrite(strip_prefix, host_header))
        is_ordered = https and files is None and not is_local_name(site.host)
        if https and (problem := https_problem(site)):
            raise MeshdError(problem)
        if is_ordered and not self.has_acme:
            raise MeshdError(f"HTTPS for {site.host} needs a certificate: add --cert FILE, or {https_hint(self.rows)}")
        choice = PortChoice(self.listen_ports, self.stored.catch_all_gateways())
        server = choice.choose(site, requested=options.port, stored=None if is_first else stored, is_ordered=is_ordered)
        return attrs.evolve(site, server=server)

    def unpublish(self, site: Site) -> Plan:
        """Remove one site.

        Raises:
            MeshdError: it is not published, or its resources were edited.
        """
        before = self._routes(site)
        if not before:
            self._check_not_redirected(site)
        routes = {each: before[each] for each in before if location(each) != location(site)}
        if len(routes) == len(before):
            known = sorted(location(each) for row in self.rows for each in published_routes(row))
            hint = f"it has published {', '.join(known)}" if known else "`meshd get vs` lists all routes"
            raise MeshdError(f"{location(site)} was not published with `meshd publish`; {hint}")
        paths = [each.path for each in routes if each.host == site.host]
        deletions, notes = [] if routes else [*filter(self._row, _names(site)), *self._stored_secret(site)], []
        for row, owner in self.stored.passwords(site.host):
            # A password also covers the longer paths of other services.
            if not any(includes_path(owner.path, each) for each in paths):
                self._check_unedited(row, _is_generated_password(row, owner))
                deletions.append(_name_of(row))
            elif owner.path == site.path:
                notes.append(f"the password stays for the longer paths; {_delete_hint(row)}")
        # The remaining paths keep their scheme.
        resources = _with_exemptions(self._as_stored(site, routes), self._exempt_sites(site, routes))
        return Plan(tuple(resources), tuple(deletions), notes=tuple(notes))

    def _choose_alias(self, site: Site, redirect_www: bool | None) -> str:
        """The host that redirects to a site; "" for none."""
        if redirect_www is None:
            redirect_www = bool(self._stored_redirect(site))
        if not redirect_www:
            return ""
        alias = www_alias(site.host)
        if not alias:
            raise MeshdError(f"--redirect-www needs a DNS name such as example.com, and not {site.host}")
        self._check_others(site, alias)
        return alias

    def _stored_redirect(self, site: Site) -> tuple[ObjectName, ...]:
        """The VirtualService that redirects to a site, if it exists."""
        return tuple(filter(self._row, _names(site)[2:]))

    def _stored_secret(self, site: Site) -> list[ObjectName]:
        """The Secret that this command has written for the host of a site, if it has one."""
        files, name = self._stored_site(site).server.files, _secret_name(site)
        return [name] if files is not None and files.secret == name.name else []

    def _as_stored(self, site: Site, routes: Routes) -> list[Resource]:
        """The resources for routes, with their present settings, and the present redirect of the site's host."""
        resolved = {each: self._stored_site(each) for each in routes}
        return _generate(routes, resolved, redirect_www=bool(self._stored_redirect(site)))

    def _row(self, name: ObjectName) -> ObjectRow | None:
        return next((row for row in self.rows if _name_of(row) == name), None)

    def _stored_site(self, site: Site) -> Site:
        """A site with its present settings. A new path has the scheme and the server of the others."""
        row = self._row(_names(site)[1])
        stored = [each for each, _ in self.stored.sites_of(row)] if row else []
        same = next((each for each in stored if location(each) == location(site)), None)
        first = stored[0] if stored else Site(site.host, https=False)
        return same or Site(site.host, site.path, first.https, first.server)

    def _routes(self, site: Site) -> Routes:
        """The published sites that share their resources with this one."""
        stored = [self._row(each) for each in _names(site)]
        routes = published_routes(stored[1]) if stored[1] else {}
        expected = [each["spec"] for each in self._as_stored(site, routes)]
        for row in filter(None, stored):
            self._check_unedited(row, spec_of(row) in expected)
        return routes

    def _check_unedited(self, row: ObjectRow, is_unedited: bool) -> None:
        if not (is_unedited or self.force):
            raise MeshdError(
                f"{self.stored.describe(row)} was changed outside `meshd publish`: continue with "
                f"`meshd edit {row.kind} {row.name} -n {row.namespace}`, or discard the changes with --force"
            )

    def _check_not_redirected(self, site: Site) -> None:
        target = www_alias(site.host)
        if target and self._stored_redirect(Site(target)):
            raise MeshdError(
                f"{site.host} redirects to {target}: end this with `meshd publish SERVICE {target} --no-redirect-www`"
            )

    def _moved_sites(self, changed: Site, routes: Routes, *, is_requested: bool) -> Iterator[str]:
        """The other paths follow a host to its new scheme or port. A port in the URL of one path needs ``force``."""
        for site in routes:
            stored = self._stored_site(site)
            moved = attrs.evolve(stored, https=changed.https, server=changed.server)
            old, new = site_url(stored, self.listen_ports), site_url(moved, self.listen_ports)
            if location(site) == location(changed) or old == new:
                continue
            if is_requested and not self.force:
                raise MeshdError(
                    f"all paths of a host have one port, so {old} would move to {new}: use --force for this"
                )
            yield f"{old} moves to {new}"

    def _check_port(self, site: Site) -> None:
        """Of two protocols at one port, a gateway serves only one."""
        own = self._row(_names(site)[0])
        for row in self.stored.with_other_protocol(site) if site.server.port and not self.force else ():
            if row != own:
                hint = f"name a free port, as in {site.host}:PORT{site.path}"
                raise MeshdError(f"{self.stored.describe(row)} uses port {site.port} for another protocol: {hint}")

    def _check_others(self, site: Site, host: str) -> None:
        own = [self._row(each) for each in _names(site)]
        gateway, *_ = _names(site)
        others = [
            row for row in self.rows if row not in own and _names_host(row, host) and not _adds_rules(row, gateway)
        ]
        if host == "*":
            # The rules of a short name have a condition for it, so they can share the user's Gateway.
            is_shared = site.server.gateway and site.host != "*"
            others = [] if is_shared else [row for row in others if self.stored.may_use_port(row, site.port)]
        if others and not self.force:
            raise MeshdError(
                f"{host} already belongs to {' and '.join(map(self.stored.describe, others))}: change or delete that, "
                "or use --force if it is for another gateway"
            )

    def _check_wildcards(self, site: Site) -> None:
        """A gateway uses only the routes of the most specific host, so one path would end all others."""
        if not site.path or self.force:
            return
        for row in self.rows:
            hosts = {each.host for each in published_routes(row)} or set(gateway_hosts(row))
            if site.server.gateway and not is_wildcard(site.host):
                hosts.discard("*")
            is_covered = row.kind != "Gateway" and any(covers(each, site.host) for each in hosts)
            if is_covered and (hosts != {"*"} or self.stored.may_use_port(row, site.port)):
                raise MeshdError(
                    f"{self.stored.describe(row)} serves {site.host} by a wildcard, and would lose all its other paths: first publish "
                    f"{site.host} without a path, or use --force"
                )

    def _has_https(self, site: Site, routes: Routes) -> bool:
        """A host has one scheme for all its paths."""
        explicit = (each for each in routes if each.host == site.host and each.https is not None)
        return wants_https(next(explicit, site), has_acme=self.has_acme) or (
            # Only http:// ends HTTPS, and not the loss of --acme.
            bool(self._stored_site(site).https) and all(each.https is not False for each in routes)
        )

    def _resources(self, routes: Routes, changed: Site, *, redirect_www: bool) -> list[Resource]:
        """The resources in which all paths have the server of the ``changed`` site."""
        resolved = {}
        for site in routes:
            rewrite = (changed if location(site) == location(changed) else self._stored_site(site)).rewrite
            resolved[site] = Site(site.host, site.path, self._has_https(site, routes), changed.server, rewrite)
        return _generate(routes, resolved, redirect_www=redirect_www)

    def _password(self, password: SitePassword, site: Site, *, explicit: bool) -> Resource:
        if is_wildcard(site.host):
            raise MeshdError("a password for a wildcard would also apply to other hosts: write a Password resource")
        if not (site.https or explicit):
            hint = "write https://" if self.has_acme or is_local_name(site.host) else https_hint(self.rows)
            raise MeshdError(
                f"without HTTPS, clients send the password in plaintext: {hint}, or accept this with "
                f"http://{location(site)}"
            )
        self._check_other_passwords(password, site)
        resource = password_resource(password, site, (), name=NAME, namespace=self.root_namespace)
        assert resource is not None
        for row, owner in self.stored.passwords(site.host):
            if (owner.path, row.namespace) == (site.path, self.root_namespace):
                # A stored Password keeps its name. With a second Password, clients would need both.
                resource["metadata"]["name"] = row.name
        return _annotate(resource, location(site))

    def _check_other_passwords(self, password: SitePassword, site: Site) -> None:
        for row, owner in self.stored.passwords(site.host):
            if (owner.path, row.namespace) == (site.path, self.root_namespace):
                self._check_unedited(row, _is_generated_password(row, owner))
            elif not self.force and share_paths(protected_paths(row), password.paths_at(site)):
                raise MeshdError(
                    f"the password for {location(owner)} covers some of the same paths, and a client cannot send two: "
                    f"limit one with --password-path; {_delete_hint(row)}"
                )

    def _password_notes(self, site: Site, new: Sequence[Resource], dropped: Sequence[ObjectRow]) -> Iterator[str]:
        for row, owner in self.stored.passwords(site.host):
            if owner.path == site.path and new:
                yield f"this replaces the users and paths of the earlier password for {location(site)}"
            elif includes_path(owner.path, site.path) and row not in dropped:
                yield f"the password for {location(owner)} still applies; {_delete_hint(row)}"


def _coverage_notes(coverage: Coverage, site: Site, service: ProtectedService) -> Iterator[str]:
    """What the passwords of a service cover besides their own sites, and the routes that they do not cover."""
    routes = [route for route in coverage.routes if service.is_behind(route.destination)]
    for route in routes:
        hint = "; `meshd publish` with --no-password --force ends this" if published_routes(route.row) else ""
        for owner, places in _places_by_password(coverage.inherited_paths(route), route, site):
            yield f"the password for {owner} also covers {places}, which has the same service{hint}"
        for owner, places in _places_by_password(coverage.overridden_paths(route), route, site):
            yield f"the password for {owner} does not cover {places}, where that site's own users get the same pages"
    yield from _uncovered_routes(coverage, site, routes, service.destination)


def _places_by_password(paths: Mapping[str, ObjectRow], route: SiteRoute, site: Site) -> Iterator[tuple[str, str]]:
    """The site of each Password with its paths at a route, if either of the two is ``site``."""
    for row, its_paths in grouped((row, path or "/") for path, row in sorted(paths.items())).items():
        if location(site) in {location(route.site), annotation_of(row)}:
            yield annotation_of(row) or row.name, first_names([place_name(route) + path for path in its_paths])


def _uncovered_routes(
    coverage: Coverage, site: Site, routes: Sequence[SiteRoute], destination: Destination
) -> Iterator[str]:
    protected = {route.site.host for route in routes if coverage.paths(route)}
    if site.host not in protected:
        return
    if exempt := [location(route.site) for route in routes if route.is_exempt and route.site.host != site.host]:
        yield f"this password does not cover {first_names(exempt)}, which was published with --no-password"
    covered = {route.row for route in routes}
    for row in coverage.stored.rows:
        if row not in covered and (hosts := _hosts_leading_to(row, destination) - protected):
            yield (
                f"{title(row)} also leads to this service at {', '.join(sorted(hosts))}, without this password: "
                "replace this route with `meshd publish`, or write a Password for it"
            )


def _hosts_leading_to(row: ObjectRow, destination: Destination) -> set[str]:
    """The hosts at which a VirtualService for gateways has a route to a service."""
    hosts: set[str] = set()
    listed = gateway_hosts(row)
    for site, target in rule_sites(spec_of(row)) if gateway_names(row) else ():
        if target is not None and resolve(target.host, row.namespace) == destination.host:
            hosts.update(listed if site.host in listed else rule_hosts(site))
    return hosts


def _is_generated_password(row: ObjectRow, site: Site) -> bool:
    """Whether a Password has nothing that flags could not give it, such as a second host."""
    password = SitePassword(tuple(spec_of(row).get("users") or ()), protected_paths(row))
    expected = password_resource(password, site, (), name=NAME, namespace=GATEWAY_NAMESPACE)
    return expected is not None and expected["spec"] == spec_of(row)


def _generate(routes: Routes, resolved: Mapping[Site, Site], *, redirect_www: bool) -> list[Resource]:
    """The resources of one host. ``resolved`` has the settings for each site as the user has written it."""
    www_hosts = {site.host for site in routes if redirect_www}
    resources = route_resources(
        {resolved[site]: destination for site, destination in routes.items()},
        name=NAME,
        namespace=GATEWAY_NAMESPACE,
        redirect=True,
        shares_gateway=False,
        www_hosts=www_hosts,
    )
    text = " ".join(sorted(f"{site_text(site)}={each.host}:{each.port}" for site, each in routes.items()))
    if resources:
        # The routes follow the Gateway, if the host has its own.
        shared = next(iter(resolved.values())).server.gateway
        index = 0 if shared else 1
        resources[index] = _annotate(resources[index], text, shared)
    return resources


def _names(site: Site) -> list[ObjectName]:
    """The Gateway and the VirtualService of a site, and then that for a redirect, if its host can have one."""
    plain = Site(site.host)
    resources = _generate({plain: Destination("", 0)}, {plain: plain}, redirect_www=True)
    return [
        ObjectName(f"{each['kind']}.networking.istio.io", each["metadata"]["name"], GATEWAY_NAMESPACE)
        for each in resources
    ]


def _secret_name(site: Site) -> ObjectName:
    # The names without a dot share their other resources, but not a certificate.
    return ObjectName("Secret", f"{NAME}-{hashlib.sha256(site.host.encode()).hexdigest()[:16]}", GATEWAY_NAMESPACE)


def _secret(site: Site, certificate: str, key: str) -> Resource:
    metadata = {"name": _secret_name(site).name, "namespace": GATEWAY_NAMESPACE}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": metadata,
        "stringData": {"tls.crt": certificate, "tls.key": key},
    }


def _annotate(resource: Resource, text: str, shared_gateway: str = "") -> Resource:
    annotations = {PUBLISHED_ANNOTATION: text}
    if shared_gateway:
        annotations[SHARED_GATEWAY_ANNOTATION] = shared_gateway
    return resource | {"metadata": resource["metadata"] | {"annotations": annotations}}


def _with_exemptions(resources: Sequence[Resource], locations: set[str]) -> Iterator[Resource]:
    for resource in resources:
        annotations = resource["metadata"].get("annotations", {})
        if locations and PUBLISHED_ANNOTATION in annotations:
            annotations[OWN_PASSWORD_ANNOTATION] = " ".join(sorted(locations))
        yield resource


def _name_of(row: ObjectRow) -> ObjectName:
    return ObjectName(row.full_kind, row.name, row.namespace)


def _row_of(resource: Resource) -> ObjectRow:
    metadata = resource["metadata"]
    name = resource["kind"], resource["apiVersion"], metadata["namespace"], metadata["name"]
    return ObjectRow(*name, origin="", value=json.dumps(resource))


def _names_host(row: ObjectRow, host: str) -> bool:
    """Whether a resource names this host for gateways."""
    return host in row.text if row.note and row.kind in ROUTING_KINDS else host in gateway_hosts(row)


def _adds_rules(row: ObjectRow, gateway: ObjectName) -> bool:
    """Whether a user's VirtualService is bound to a generated Gateway. Its rules then precede the generated ones."""
    return row.kind == "VirtualService" and f"{gateway.namespace}/{gateway.name}" in gateway_names(row)


def _delete_hint(row: ObjectRow) -> str:
    return f"`meshd delete Password {row.name} -n {row.namespace}` removes it"
