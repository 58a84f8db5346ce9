"""Converts the Ingresses of ingress-nginx to a Gateway and a VirtualService for each host. Pure.

All losses are found before the first rule is created, because one loss closes all paths of its Ingress or its hosts.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.config.kinds.fields import Map, StringMatch, look_up
from meshd.config.kinds.gateway_api.references import SessionPersistence
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.proxies import Gateway, Port, Server, ServerTLSmode, ServerTLSSettings
from meshd.config.kinds.networking.virtual_service import (
    Destination,
    HTTPBody,
    HTTPDirectResponse,
    HTTPMatchRequest,
    HTTPRoute,
    HTTPRouteDestination,
    RouteDestination,
    TLSMatchAttributes,
    TLSRoute,
    VirtualService,
)
from meshd.config.model.discovery.services import Service
from meshd.config.model.gateway_api.annotations import CREDENTIAL
from meshd.config.model.losses.ingress import Reach
from meshd.config.model.losses.loss import BODY, STATUS, Loss, accepts, closure_name, closure_reason, items
from meshd.config.model.losses.nginx_controller import INSTEAD
from meshd.config.model.nginx.annotations import OF_SERVICE, Annotations, is_pattern
from meshd.config.model.nginx.hosts import ANY_HOST, Host, Location, collect_hosts, ordered_matches
from meshd.config.model.nginx.result import Backend, Conversion, NginxIngresses
from meshd.config.model.nginx.settings import Canary, Settings, read_settings
from meshd.config.model.resource import NamedResource, RuleAdditions
from meshd.config.model.routing.ingress import NAMESPACE, gateway_selector, is_nginx
from meshd.config.model.secrets import CA_SUFFIX
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.protocol.snapshot.nginx import AuthRequest, NginxLocation
from meshd.protocol.snapshot.regex import full_match

CHALLENGE: Final = "/.well-known/acme-challenge"
"""Paths that begin with this have no redirect to HTTPS and no login, so that certificates can be issued."""
_NO_BACKEND: Final = HTTPDirectResponse(503)


@attrs.frozen
class _Rule:
    http: HTTPRoute
    additions: RuleAdditions
    origin: tuple[str, int]


def convert(
    documents: Iterable[Document],
    services: Iterable[Service],
    config: MeshConfig,
    domain: str,
    of_controller: Sequence[tuple[Document, tuple[Loss, ...]]],
) -> Conversion:
    """Convert the Ingresses of the class. ``of_controller`` has the ConfigMaps of ingress-nginx with their losses."""
    assert config.ingressNginx is not None
    ours = (each for each in documents if each.kind == "Ingress" and is_nginx(each, config))
    ingresses = [read_settings(Annotations(each)) for each in ours]
    for document, lost in of_controller:
        keys = [str(each.path[-1]) for each in lost if each.protects]
        if keys and not accepts(document):
            loss = Loss(("spec",), f"{', '.join(keys)} in {document.key}", instead=INSTEAD)
            for settings in ingresses:
                settings.annotations.add(loss, Reach.PATHS)
    ports = {(each.host, port.name): port.number for each in services for port in each.ports}
    converter = _Converter(collect_hosts(ingresses, ports, domain), config, domain)
    converter.find_losses(ingresses)
    results = list(converter.resources())
    losses = {
        (each.document.namespace, each.document.name): tuple(loss for loss, _ in each.losses())
        for each in (settings.annotations for settings in ingresses)
    }
    return Conversion(
        tuple(rule for rule, _ in results),
        tuple(gateway for _, gateway in results),
        frozenset(
            (namespace, name) for namespace in config.ingressNginx.gatewayNamespaces for name in converter.secrets
        ),
        NginxIngresses(converter.backends, losses, {(each.namespace, each.name): lost for each, lost in of_controller}),
    )


class _Converter:
    """The conversion of all hosts. It collects the ``secrets`` and the ``backends`` that they use."""

    def __init__(self, hosts: dict[str, Host], config: MeshConfig, domain: str) -> None:
        self._hosts = hosts
        self._config = config
        self._domain = domain
        self._default_certificate = config.ingressNginx.defaultCertificate if config.ingressNginx else ""
        self._matches = {name: ordered_matches(host) for name, host in hosts.items()}
        self._aliases: dict[str, Host] = {}
        for host in hosts.values():
            for alias in (alias for each in host.ingresses for alias in each.aliases if alias not in hosts):
                self._aliases.setdefault(alias, host)
        self._refusals: dict[str, tuple[Reach, HTTPRoute]] = {}
        self.secrets: set[str] = set()
        self.backends: dict[str, Backend] = {}

    def find_losses(self, ingresses: Iterable[Settings]) -> None:
        """Record the losses that depend on other Ingresses, and then the refusal of each Ingress."""
        for host in self._hosts.values():
            for settings in host.ingresses:
                self._auth(host, settings)
                passes = self._passthrough(host) is not None
                if settings.passthrough and not passes:
                    settings.annotations.lose("ssl-passthrough", "without a host name and the path /")
                elif settings.passthrough and any(map(_protects, host.ingresses)):
                    settings.annotations.lose("ssl-passthrough", "for a host with a protection", Reach.HOSTS)
                elif _tls_entries(settings) and not passes and not self._certificate(host.name, host):
                    settings.annotations.add(Loss(("spec", "tls"), "HTTPS without a secretName", protects=False))
        for settings in ingresses:
            document = settings.annotations.document
            lost = [(reach, loss.what) for loss, reach in settings.annotations.losses() if loss.protects]
            if document.stands_in:
                lost.append((Reach.PATHS, ""))
            if lost and not accepts(document):
                reach, what = max(lost, key=lambda each: each[0] is Reach.HOSTS)
                response = HTTPDirectResponse(STATUS, HTTPBody(BODY), closure_reason(document, what))
                self._refusals[settings.annotations.resource] = (
                    reach,
                    HTTPRoute(name=closure_name(document), directResponse=response),
                )

    def resources(self) -> Iterator[tuple[NamedResource[VirtualService], NamedResource[Gateway]]]:
        """The resources of all hosts, aliases and redirects from or to ``www``."""
        rules = {name: list(self._rules(host)) for name, host in self._hosts.items()}
        served = {name: (host, rules[host.name]) for name, host in (self._hosts | self._aliases).items()}
        for host in self._hosts.values():
            settings = next((each for each in host.ingresses if each.www_redirect), None)
            if settings is not None and "*" not in host.name:
                other = host.name.removeprefix("www.") if host.name.startswith("www.") else f"www.{host.name}"
                redirect = _redirect(settings, 0, None, 308, f"$scheme://{host.name}$request_uri")
                served.setdefault(other, (Host(other, [attrs.evolve(settings, authorities="")]), [redirect]))
        for name, (host, own) in served.items():
            yield self._resources(name, host, _for_wildcard(name, own, rules.get(ANY_HOST, [])))

    def _resources(
        self, name: str, host: Host, rules: list[_Rule]
    ) -> tuple[NamedResource[VirtualService], NamedResource[Gateway]]:
        first, gateway = host.ingresses[0].annotations, f"ingress-nginx-{name.replace('*', '_')}"
        servers = [Server(Port(80, "HTTP", "http"), (name,))]
        passed = None if self._host_refusal(host) else self._passthrough(host)
        tls = ServerTLSSettings(mode=ServerTLSmode.PASSTHROUGH) if passed else self._tls(name, host)
        if tls is not None:
            servers.append(Server(Port(443, "HTTPS", "https"), (name,), tls=tls))
        spec = VirtualService(
            (name,),
            (f"{NAMESPACE}/{gateway}",),
            http=tuple(rule.http for rule in rules),
            tls=(TLSRoute((TLSMatchAttributes(sniHosts=(name,)),), (RouteDestination(passed),)),) if passed else (),
        )
        # The rules come before all others for the host, so that no other rule bypasses their protection.
        age = ("", "", name)
        return (
            NamedResource(
                "Ingress",
                first.document.namespace,
                first.document.name,
                spec,
                age,
                http_origins=tuple(rule.origin for rule in rules),
                http_additions=tuple(rule.additions for rule in rules),
            ),
            NamedResource(
                "Gateway",
                NAMESPACE,
                gateway,
                Gateway(tuple(servers), gateway_selector(self._config)),
                age,
                http_origins=((first.resource, 0),) * len(servers),
            ),
        )

    def _passthrough(self, host: Host) -> Destination | None:
        root = host.locations.get(("/", False))
        wanted = "*" not in host.name and any(each.passthrough for each in host.ingresses)
        return root.destination if wanted and root is not None else None

    def _certificate(self, name: str, host: Host) -> str:
        """The Secret as ``NAMESPACE/NAME``; "" if there is none."""
        wildcard = f"*.{name.partition('.')[2]}"
        own = [entry for each in host.ingresses for entry in _tls_entries(each) if entry[1]]
        parent = self._hosts.get(wildcard, Host(wildcard))
        candidates = (
            *(secret for names, secret in own if name in names),
            *(secret for names, secret in own if wildcard in names or not names),
            *(secret for each in parent.ingresses for names, secret in _tls_entries(each) if wildcard in names),
            self._default_certificate,
            # The certificate may have more names than its entry.
            *(secret for _, secret in own),
        )
        return next(filter(None, candidates), "")

    def _tls(self, name: str, host: Host) -> ServerTLSSettings | None:
        certificate = self._certificate(name, host)
        if not certificate:
            return None
        tls = ServerTLSSettings(mode=ServerTLSmode.SIMPLE, credentialName=f"{CREDENTIAL}{certificate}")
        self.secrets.add(tls.credentialName)
        clients = next((each for each in host.ingresses if each.authorities), None)
        if clients is None:
            return tls
        authorities = f"{CREDENTIAL}{clients.authorities}{CA_SUFFIX}"
        self.secrets.add(authorities)
        # The filter of each route refuses clients without a certificate, so that they get an HTTP response.
        return attrs.evolve(
            tls,
            mode=ServerTLSmode.OPTIONAL_MUTUAL,
            caCertCredentialName=authorities,
            insecureSkipVerify=clients.trust_anyone,
        )

    def _host_refusal(self, host: Host) -> _Rule | None:
        for resource in (each.annotations.resource for each in host.ingresses):
            if resource in self._refusals and self._refusals[resource][0] is Reach.HOSTS:
                return _Rule(self._refusals[resource][1], RuleAdditions((NginxLocation(resource),)), (resource, 0))
        return None

    def _rules(self, host: Host) -> Iterator[_Rule]:
        if refusal := self._host_refusal(host):
            yield refusal
            return
        if root := next((each for each in host.ingresses if each.app_root), None):
            yield _redirect(root, 0, StringMatch(exact="/"), 302, f"$scheme://$http_host{root.app_root}")
        for uri, location, adds_slash in self._matches[host.name]:
            resource = location.settings.annotations.resource
            if adds_slash:
                yield _redirect(location.settings, location.rule, uri, 301, "$scheme://$http_host$uri/$is_args$args")
            elif resource in self._refusals:
                http = attrs.evolve(self._refusals[resource][1], match=(HTTPMatchRequest(uri=uri),))
                yield _Rule(http, RuleAdditions((NginxLocation(resource),)), (resource, location.rule))
            elif not (location.is_regex and not is_pattern(location.path)):
                yield from self._forwarding(host, uri, location)

    def _forwarding(self, host: Host, uri: StringMatch, location: Location) -> Iterator[_Rule]:
        settings, canary = location.settings, location.canary
        specification, backend = self._specification(host, location), settings.backend
        if self._passthrough(host) is not None and backend.tls is None:
            backend = attrs.evolve(backend, tls=UpstreamTls(TlsMode.SIMPLE, insecure_skip_verify=True))
        limits = () if settings.body_limit is None else (settings.body_limit,)
        additions = RuleAdditions((*limits, specification), self._subset(backend))
        origin = (specification.resource, location.rule)
        if location.destination is None:
            yield _Rule(HTTPRoute(match=(HTTPMatchRequest(uri=uri),), directResponse=_NO_BACKEND), additions, origin)
            return
        session = SessionPersistence(sessionName=specification.cookie[0]) if specification.cookie else None
        http = HTTPRoute(retries=settings.retries, session=session)
        route: tuple[HTTPRouteDestination, ...] = (HTTPRouteDestination(location.destination),)
        if canary and canary.destination and (rules := canary.settings.canary) is not None:
            other = (canary.settings.annotations.resource, canary.rule)
            for header, condition, chosen in _canary_conditions(rules):
                match = HTTPMatchRequest(uri=uri, headers=Map({header: condition}))
                to = (HTTPRouteDestination(canary.destination),) if chosen else route
                yield _Rule(attrs.evolve(http, match=(match,), route=to), additions, other if chosen else origin)
            route = (
                HTTPRouteDestination(location.destination, weight=rules.total - rules.weight),
                HTTPRouteDestination(canary.destination, weight=rules.weight),
            )
        yield _Rule(attrs.evolve(http, match=(HTTPMatchRequest(uri=uri),), route=route), additions, origin)

    def _specification(self, host: Host, location: Location) -> NginxLocation:
        settings, own = location.settings, location.settings.location
        secured = any(map(_tls_entries, host.ingresses))
        cookie_path = settings.cookie_path or ("/" if location.is_regex else location.path)
        cookie_path = cookie_path if re.fullmatch(r"[!-:<-~]+", cookie_path) else "/"
        found = attrs.evolve(
            own,
            pattern=f"(?i){location.path}" if location.is_regex else "",
            rewrite=own.rewrite if location.rewrites else "",
            client_certificate=next(
                (each.location.client_certificate for each in host.ingresses if each.authorities), None
            ),
            https_only=own.https_only or (settings.ssl_redirect and secured),
            auth=self._auth(host, settings),
            request_headers=tuple((name, _with_service(value, location)) for name, value in own.request_headers),
            cookie=own.cookie and (own.cookie[0], f"; Path={cookie_path}{own.cookie[1]}"),
        )
        if location.path.startswith(CHALLENGE):
            return attrs.evolve(found, https_only=False, client_certificate=None, passwords="", auth=None)
        self.secrets.update(filter(None, (found.passwords,)))
        return found

    def _subset(self, backend: Backend) -> str:
        if backend.tls is not None:
            self.secrets.update(filter(None, (backend.tls.credential, backend.tls.validation)))
        self.backends[backend.subset] = backend
        return backend.subset

    def _auth(self, host: Host, settings: Settings) -> AuthRequest | None:
        """The request with its cluster. For a host of the gateway itself, that is the backend of the path."""
        auth, url = settings.location.auth, settings.auth_url
        if auth is None or url is None:
            return None
        served = self._hosts.get(url.host or host.name) or self._aliases.get(url.host)
        location = self._plain_location(served, auth.target) if served and url.port in (80, 443) else None
        if location is not None and location.destination is not None and location.destination.port is not None:
            name, port, backend = location.destination.host, location.destination.port.number, location.settings.backend
        elif url.host:
            name, port = f"{url.host}.{self._domain}" if url.host.endswith(".svc") else url.host, url.port
            # nginx verifies no server. meshd does so outside of the cluster, where servers have public certificates.
            inside = name.endswith(f".svc.{self._domain}")
            backend = Backend(
                tls=UpstreamTls(TlsMode.SIMPLE, sni=url.host, insecure_skip_verify=inside) if url.tls else None
            )
        else:
            # A DNS lookup would let the client choose the server.
            detail = f"with a variable host, unless {host.name} forwards its path without a rewrite or a protection"
            settings.annotations.lose("auth-url", detail, Reach.PATHS)
            return None
        return attrs.evolve(auth, cluster=f"outbound|{port}|{self._subset(backend)}|{name}")

    def _plain_location(self, host: Host, target: str) -> Location | None:
        """The location of a path, if it forwards the request unchanged and refuses none."""
        path = target.partition("?")[0]
        for uri, location, adds_slash in self._matches[host.name] if "$" not in path else ():
            if (
                path == uri.exact
                or (uri.prefix is not None and path.startswith(uri.prefix))
                or (uri.regex is not None and full_match(uri.regex)(path.encode()))
            ):
                own = location.settings.location
                changed = adds_slash or location.rewrites or own.redirect or own.request_headers
                return None if changed or own.auth or own.passwords else location
        return None


def _tls_entries(settings: Settings) -> list[tuple[tuple[str, ...], str]]:
    """The host names of each entry of ``spec.tls``, and its Secret as ``NAMESPACE/NAME`` or ""."""
    document = settings.annotations.document
    entries = (
        (look_up(each, "hosts"), look_up(each, "secretName")) for each in items(document.resource.get("spec", "tls"))
    )
    return [
        (tuple(str(name).lower() for name in items(names)), f"{document.namespace}/{secret}" if secret else "")
        for names, secret in entries
    ]


def _with_service(template: str, location: Location) -> str:
    to = location.destination or Destination("")
    values = {"service_name": to.host.partition(".")[0], "service_port": str(to.port.number if to.port else "")}
    return OF_SERVICE.sub(lambda found: values[found[1] or found[2]], template)


def _protects(settings: Settings) -> bool:
    own = settings.location
    carried_out = own.allowed or own.denied or own.passwords or own.auth or own.client_certificate
    return bool(carried_out) or any(loss.protects for loss, _ in settings.annotations.losses())


def _redirect(settings: Settings, index: int, uri: StringMatch | None, status: int, url: str) -> _Rule:
    """The filter responds, so the action of the rule is never used."""
    resource = settings.annotations.resource
    http = HTTPRoute(match=(HTTPMatchRequest(uri=uri),), directResponse=_NO_BACKEND)
    return _Rule(http, RuleAdditions((NginxLocation(resource, redirect=(status, url)),)), (resource, index))


def _canary_conditions(canary: Canary) -> Iterator[tuple[str, StringMatch, bool]]:
    """Headers in the order of their priority, each with a condition and whether it selects the canary."""
    choices = (("always", True), ("never", False))
    if canary.header and canary.value:
        yield canary.header, StringMatch(exact=canary.value), True
    elif canary.header and canary.pattern:
        yield canary.header, StringMatch(regex=f".*(?:{canary.pattern}).*"), True
    elif canary.header:
        yield from ((canary.header, StringMatch(exact=value), chosen) for value, chosen in choices)
    for value, chosen in choices if canary.cookie else ():
        yield "cookie", StringMatch(regex=rf"(?:.*;\s*)?(?i:{re.escape(canary.cookie)})={value}(?:;.*)?"), chosen


def _for_wildcard(name: str, rules: list[_Rule], others: list[_Rule]) -> list[_Rule]:
    """A wildcard stands for one label. Hosts with more labels get the rules for all hosts."""
    if not name.startswith("*."):
        return rules
    domain = re.escape(name.removeprefix("*")) + r"(:[0-9]*)?"

    def limited(rule: _Rule, labels: str) -> _Rule:
        authority = StringMatch(regex=f"(?i){labels}{domain}")
        matches = tuple(attrs.evolve(each, authority=authority) for each in rule.http.match or (HTTPMatchRequest(),))
        return attrs.evolve(rule, http=attrs.evolve(rule.http, match=matches))

    return [*(limited(rule, "[^.]+") for rule in rules), *(limited(rule, r".+\.[^.]+") for rule in others)]
