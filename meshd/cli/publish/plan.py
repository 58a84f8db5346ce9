"""Decides which resources publish a site, or remove it, without a change for any other site.

Each host has a Gateway and a VirtualService of its own, and a second VirtualService for a redirect from ``www``.
An annotation lists the sites from which they were generated.
If these sites no longer give the same resources, somebody has edited them, and they are not overwritten.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import product
from typing import Any, Final

import attrs

from meshd.cli.publish.hints import https_hint, service_hint
from meshd.config.documents.passwords import SitePassword, includes_path, password_resource, share_paths
from meshd.config.documents.publish import (
    HTTP_PORT,
    Destination,
    Resource,
    Site,
    annotated_routes,
    parse_site,
    route_host,
    route_resources,
    wants_https,
    www_alias,
)
from meshd.config.kinds.conversion import suggestion
from meshd.config.model.discovery.kubernetes import GATEWAY_NAMESPACE
from meshd.config.model.hosts import covers, is_ip, is_wildcard, service_aliases, service_host
from meshd.config.yaml.document import PUBLISHED_ANNOTATION
from meshd.errors import ConfigError, MeshdError
from meshd.protocol.messages.operator import ObjectName, ObjectRow

NAME: Final = "published"
ROUTING_KINDS: Final = ("VirtualService", "Gateway", "HTTPRoute", "GRPCRoute", "TLSRoute", "Ingress")
KINDS: Final = (*ROUTING_KINDS, "Password", "Service", "ServiceEntry")
"""The kinds that a plan needs."""

Routes = dict[Site, Destination]


@attrs.frozen
class Plan:
    """A change of the configuration. Without a ``site``, ``writes`` come first, so that no route outlasts its password."""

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
            yield service_host(row.name, row.namespace), [each["port"] for each in _spec(row).get("ports") or ()]
        elif row.kind == "ServiceEntry":
            numbers = [each["number"] for each in _spec(row).get("ports") or ()]
            yield from ((each, numbers) for each in _spec(row).get("hosts") or ())


@attrs.frozen
class Planner:
    """Plans changes of the resources ``rows``. ``force`` overwrites edits and ignores other routes of a host."""

    rows: Sequence[ObjectRow]
    has_acme: bool
    force: bool = False
    root_namespace: str = GATEWAY_NAMESPACE
    """Where passwords belong: a Gateway selects the gateways of all namespaces, but a Password does so only from there."""

    def publish(
        self,
        site: Site,
        destination: Destination,
        password: SitePassword | None = None,
        *,
        redirect_www: bool | None = None,
    ) -> Plan:
        """Add or update one site. Without a scheme, a password or ``redirect_www``, it keeps the present one.

        Raises:
            MeshdError: this would change another site or an edit, or the site cannot work.
        """
        routes = self._routes(site)
        self._check_not_redirected(site)
        self._check_others(site, route_host(site))
        self._check_wildcards(site, routes)
        old = next((each for each in routes if location(each) == location(site)), None)
        if old is not None:
            if (present := routes.pop(old)).host != destination.host and not self.force:
                raise MeshdError(f"{location(site)} already routes to {present.host}: replace it with --force")
            site = old if site.https is None else site
        schemes = {each.https for each in (*routes, site) if each.host == site.host} - {None}
        ends_https = site.https is False and routes and site.host in self._stored_https(site)
        if len(schemes) > 1 or ends_https:
            raise MeshdError(f"other paths of {site.host} have another scheme: use the same, or unpublish them first")
        routes[site] = destination
        resolved = attrs.evolve(site, https=self._has_https(site, routes))
        self._check_scheme(resolved)
        passwords = [self._password(password, resolved, explicit=site.https is False)] if password else []
        notes = (*self._password_notes(site, passwords), *self._other_host_notes(site, destination, passwords))
        alias = self._choose_alias(site, redirect_www)
        if alias:
            notes += (f"{alias} redirects to {site.host}",)
        return Plan(
            (*passwords, *self._resources(routes, redirect_www=bool(alias))),
            deletions=() if alias else self._stored_redirect(site),
            alias=alias,
            site=resolved,
            is_plain_by_choice=False in schemes,
            notes=notes,
        )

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
            known = sorted(location(each) for row in self.rows for each in _annotated_routes(row))
            hint = f"it has published {', '.join(known)}" if known else "`meshd get vs` lists all routes"
            raise MeshdError(f"{location(site)} was not published with `meshd publish`; {hint}")
        paths = [each.path for each in routes if each.host == site.host]
        deletions, notes = [] if routes else [*_names(site)[:2], *self._stored_redirect(site)], []
        for row, owner in self._passwords(site.host):
            # A password also covers the longer paths of other services.
            if not any(includes_path(owner.path, each) for each in paths):
                self._check_unedited(row, _is_generated(row, owner))
                deletions.append(ObjectName(row.full_kind, row.name, row.namespace))
                if any(includes_path(each, owner.path) for each in paths):
                    notes.append(f"a shorter path now serves {location(owner)}, without this password")
            elif owner.path == site.path:
                notes.append(f"the password stays for the longer paths; {_delete_hint(row)}")
        # The remaining paths keep their scheme.
        return Plan(tuple(self._as_stored(site, routes)), tuple(deletions), notes=tuple(notes))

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

    def _as_stored(self, site: Site, routes: Routes) -> list[Resource]:
        """The resources for routes, with the present scheme and redirect of the site's host."""
        https = self._stored_https(site)
        resolved = {each: (routes[each], each.host in https) for each in routes}
        return _generate(resolved, redirect_www=bool(self._stored_redirect(site)))

    def _row(self, name: ObjectName) -> ObjectRow | None:
        return next((row for row in self.rows if ObjectName(row.full_kind, row.name, row.namespace) == name), None)

    def _stored_https(self, site: Site) -> set[str]:
        gateway = self._row(_names(site)[0])
        servers = _spec(gateway).get("servers") or () if gateway else ()
        return {host for each in servers if each.get("tls") for host in each.get("hosts") or ()}

    def _routes(self, site: Site) -> Routes:
        """The published sites that share their resources with this one."""
        stored = [self._row(each) for each in _names(site)]
        routes = _annotated_routes(stored[1]) if stored[1] else {}
        expected = [each["spec"] for each in self._as_stored(site, routes)]
        for row in filter(None, stored):
            self._check_unedited(row, _spec(row) in expected)
        return routes

    def _check_unedited(self, row: ObjectRow, is_generated: bool) -> None:
        if not (is_generated or self.force):
            raise MeshdError(
                f"{_title(row)} was changed outside `meshd publish`: continue with "
                f"`meshd edit {row.kind} {row.name} -n {row.namespace}`, or discard the changes with --force"
            )

    def _check_not_redirected(self, site: Site) -> None:
        target = www_alias(site.host)
        if target and self._stored_redirect(Site(target)):
            raise MeshdError(
                f"{site.host} redirects to {target}: end this with `meshd publish SERVICE {target} --no-redirect-www`"
            )

    def _check_others(self, site: Site, host: str) -> None:
        own = [self._row(each) for each in _names(site)]
        gateway, *_ = _names(site)
        others = [
            row for row in self.rows if row not in own and _names_host(row, host) and not _adds_rules(row, gateway)
        ]
        if others and not self.force:
            raise MeshdError(
                f"{host} already belongs to {' and '.join(map(_title, others))}: change or delete that, "
                "or use --force if it is for another gateway"
            )

    def _check_wildcards(self, site: Site, routes: Routes) -> None:
        """A gateway uses only the routes of the most specific host, so one path would end all others."""
        if routes or not site.path or self.force:
            return
        for row in self.rows:
            hosts = [each.host for each in _annotated_routes(row)] or _gateway_hosts(row)
            if row.kind != "Gateway" and any(covers(each, site.host) for each in hosts):
                raise MeshdError(
                    f"{_title(row)} serves {site.host} by a wildcard, and would lose all its other paths: first publish "
                    f"{site.host} without a path, or use --force"
                )

    def _has_https(self, site: Site, routes: Routes) -> bool:
        """A host has one scheme for all its paths."""
        explicit = (each for each in routes if each.host == site.host and each.https is not None)
        return wants_https(next(explicit, site), has_acme=self.has_acme) or (
            # Only http:// ends HTTPS, and not the loss of --acme.
            site.host in self._stored_https(site) and all(each.https is not False for each in routes)
        )

    def _check_scheme(self, site: Site) -> None:
        if site.https and ("." not in site.host or is_ip(site.host)):
            raise MeshdError("only a DNS name with a dot can get a certificate: write http://")
        if site.https and not self.has_acme:
            raise MeshdError(f"HTTPS for {site.host} needs a certificate: {https_hint(self.rows)}")

    def _resources(self, routes: Routes, *, redirect_www: bool) -> list[Resource]:
        return _generate(
            {each: (routes[each], self._has_https(each, routes)) for each in routes}, redirect_www=redirect_www
        )

    def _password(self, password: SitePassword, site: Site, *, explicit: bool) -> Resource:
        if is_wildcard(site.host):
            raise MeshdError("a password for a wildcard would also apply to other hosts: write a Password resource")
        if not (site.https or explicit):
            hint = "write https://" if self.has_acme else https_hint(self.rows)
            raise MeshdError(
                f"without HTTPS, clients send the password in plaintext: {hint}, or accept this with "
                f"http://{location(site)}"
            )
        self._check_other_passwords(password, site)
        resource = password_resource(password, site, (), name=NAME, namespace=self.root_namespace)
        assert resource is not None
        return _annotate(resource, location(site))

    def _check_other_passwords(self, password: SitePassword, site: Site) -> None:
        for row, owner in self._passwords(site.host):
            if (owner.path, row.namespace) == (site.path, self.root_namespace):
                self._check_unedited(row, _is_generated(row, owner))
            elif not self.force and share_paths(_protected_paths(row), password.paths_at(site)):
                raise MeshdError(
                    f"the password for {location(owner)} covers some of the same paths, and a client cannot send two: "
                    f"limit one with --password-path; {_delete_hint(row)}"
                )

    def _passwords(self, host: str = "") -> Iterator[tuple[ObjectRow, Site]]:
        """The passwords of one host, or of all, each with its site."""
        for row in self.rows:
            with suppress(ConfigError):
                if row.kind == "Password" and host in {"", (site := parse_site(_annotation(row))).host}:
                    yield row, site

    def _password_notes(self, site: Site, new: Sequence[Resource]) -> Iterator[str]:
        for row, owner in self._passwords(site.host):
            if owner.path == site.path and new:
                yield f"this replaces the users and paths of the earlier password for {location(site)}"
            elif includes_path(owner.path, site.path):
                yield f"the password for {location(owner)} still applies; {_delete_hint(row)}"

    def _other_host_notes(self, site: Site, destination: Destination, new: Sequence[Resource]) -> Iterator[str]:
        """A password belongs to a host, so a second host of the service is a way around it."""
        routes = (route for row in self.rows for route in _annotated_routes(row).items())
        sites = [site, *(each for each, target in routes if target == destination)]
        owners = [owner for _, owner in self._passwords()] + [site] * len(new)
        protected = {
            each.host
            for each, owner in product(sites, owners)
            if each.host == owner.host and includes_path(owner.path, each.path)
        }
        if protected and (others := {each.host for each in sites} - protected):
            yield (
                f"this service has a password at {', '.join(sorted(protected))}, but none at {', '.join(sorted(others))}: "
                "publish each host with --password"
            )


def _protected_paths(row: ObjectRow) -> tuple[str, ...]:
    operations = (each.get("operation") or {} for each in _spec(row).get("to") or ())
    return tuple(path.removesuffix("/*") for each in operations for path in each.get("paths") or ()) or ("",)


def _is_generated(row: ObjectRow, site: Site) -> bool:
    """Whether a Password has nothing that flags could not give it, such as a second host."""
    password = SitePassword(tuple(_spec(row).get("users") or ()), _protected_paths(row))
    expected = password_resource(password, site, (), name=NAME, namespace=GATEWAY_NAMESPACE)
    return expected is not None and expected["spec"] == _spec(row)


def _generate(routes: Mapping[Site, tuple[Destination, bool]], *, redirect_www: bool) -> list[Resource]:
    """The resources of one host, from the destination of each site and whether it has HTTPS."""
    resolved = {attrs.evolve(site, https=https): destination for site, (destination, https) in routes.items()}
    www_hosts = {site.host for site in routes if redirect_www}
    resources = route_resources(
        resolved, name=NAME, namespace=GATEWAY_NAMESPACE, redirect=True, shares_gateway=False, www_hosts=www_hosts
    )
    text = " ".join(sorted(f"{site_text(site)}={each.host}:{each.port}" for site, (each, _) in routes.items()))
    if not resources:
        return []
    gateway, virtual_service, *redirects = resources
    return [gateway, _annotate(virtual_service, text), *redirects]


def _names(site: Site) -> list[ObjectName]:
    """The Gateway and the VirtualService of a site, and then that for a redirect, if its host can have one."""
    resources = _generate({site: (Destination("", 0), False)}, redirect_www=True)
    return [
        ObjectName(f"{each['kind']}.networking.istio.io", each["metadata"]["name"], GATEWAY_NAMESPACE)
        for each in resources
    ]


def _annotate(resource: Resource, text: str) -> Resource:
    return resource | {"metadata": resource["metadata"] | {"annotations": {PUBLISHED_ANNOTATION: text}}}


def _annotation(row: ObjectRow) -> str:
    return str((_value(row).get("metadata", {}).get("annotations") or {}).get(PUBLISHED_ANNOTATION, ""))


def _annotated_routes(row: ObjectRow) -> Routes:
    return annotated_routes(_annotation(row)) if row.kind == "VirtualService" else {}


def _spec(row: ObjectRow) -> dict[str, Any]:
    return _value(row).get("spec") or {}


def _value(row: ObjectRow) -> dict[str, Any]:
    """A row with a note has a text with errors, which may have any structure."""
    return {} if row.note else json.loads(row.value)


def _names_host(row: ObjectRow, host: str) -> bool:
    """Whether a resource names this host for gateways."""
    return host in row.text if row.note and row.kind in ROUTING_KINDS else host in _gateway_hosts(row)


def _adds_rules(row: ObjectRow, gateway: ObjectName) -> bool:
    """Whether a user's VirtualService is bound to a generated Gateway. Its rules then precede the generated ones."""
    if row.kind != "VirtualService" or row.note:
        return False
    names = {each if "/" in each else f"{row.namespace}/{each}" for each in _spec(row).get("gateways") or ()}
    return f"{gateway.namespace}/{gateway.name}" in names


def _gateway_hosts(row: ObjectRow) -> list[str]:
    spec = _spec(row) if row.kind in ROUTING_KINDS else {}
    hosts = [*(spec.get("hosts") or ())] if set(spec.get("gateways") or ()) - {"mesh"} else []
    hosts += spec.get("hostnames") or ()
    hosts += (host for server in spec.get("servers") or () for host in server.get("hosts") or ())
    hosts += (each.get("hostname") for each in spec.get("listeners") or ())
    hosts += (each.get("host") for each in spec.get("rules") or ())
    return [each.rpartition("/")[2].lower() for each in hosts if each]


def _title(row: ObjectRow) -> str:
    return f"{row.kind} {row.namespace}/{row.name}"


def _delete_hint(row: ObjectRow) -> str:
    return f"`meshd delete Password {row.name} -n {row.namespace}` removes it"
