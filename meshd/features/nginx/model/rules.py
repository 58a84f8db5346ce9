"""Converts the locations of one controller's hosts to the rules of VirtualServices. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple
from urllib.parse import quote

import attrs

from meshd.config.kinds.fields import Map, StringMatch, look_up, look_up_list
from meshd.config.kinds.gateway_api.references import SessionPersistence
from meshd.config.kinds.networking.virtual_service import (
    Destination,
    HTTPDirectResponse,
    HTTPMatchRequest,
    HTTPRoute,
    HTTPRouteDestination,
)
from meshd.config.model.gateway_api.annotations import CREDENTIAL
from meshd.config.model.hosts import DOMAIN, service_host
from meshd.config.model.resource import LAST_ROUTE, RuleAdditions
from meshd.config.model.secrets import CA_SUFFIX
from meshd.config.model.unsupported.ingress import RefusalScope
from meshd.config.model.unsupported.parts import UnsupportedPart, accepts_unenforced
from meshd.features.nginx.model.annotations import SERVICE_VARIABLE
from meshd.features.nginx.model.backends import Services
from meshd.features.nginx.model.clusters import Backend
from meshd.features.nginx.model.conflicts import find_conflicts, find_server_conflicts
from meshd.features.nginx.model.controller import ACME_CHALLENGE_PATH, Controller
from meshd.features.nginx.model.hosts import Host, Location, Match, ordered_matches, wildcard_of
from meshd.features.nginx.model.inheritance import Blocks, inherit
from meshd.features.nginx.model.settings import BackendTls, Canary, Settings, error_statuses, with_directives
from meshd.features.nginx.model.snippets import Snippet, SnippetLocation, join_snippets
from meshd.features.nginx.model.syntax import is_pattern, to_re2
from meshd.grouping import grouped
from meshd.policy.ext_authz.headers import reserved_names
from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.protocol.snapshot.matches import HeaderOperations
from meshd.protocol.snapshot.names import outbound_cluster
from meshd.protocol.snapshot.nginx import (
    BACKEND,
    DEFAULT_BACKEND,
    FILES,
    AuthRequest,
    Branch,
    ErrorBackend,
    ErrorRedirect,
    NginxLocation,
    Statement,
)
from meshd.protocol.snapshot.pcre import match_path
from meshd.protocol.snapshot.regex import MatchLimitError
from meshd.protocol.snapshot.route import WeightedCluster
from meshd.text import printable

Secrets = Mapping[str, bool]
"""Whether a Secret has a certificate, by ``NAMESPACE/NAME``."""

_NO_BACKEND: Final = HTTPDirectResponse(503)
_NOT_FOUND: Final = HTTPDirectResponse(404, reason="no Ingress has this path: correct the URL, or add the path")
_NO_FILES: Final = HTTPDirectResponse(404, reason="this location of a server-snippet has no backend")
_ROOT: Final = StringMatch(prefix="/")
_DEFAULT_PATH: Final = ("spec",)
"""The ``field_path`` of the location that the controller adds."""
_NO_CERTIFICATE: Final = (
    ("ssl-client-verify", "NONE"),
    *((f"ssl-client-{each}", "") for each in ("subject-dn", "issuer-dn", "cert")),
)
"""The headers of a host with ``auth-tls-secret`` that verifies no client."""


@attrs.frozen
class Rule:
    """One rule, with the Ingress and the index of the rule from which it comes."""

    http: HTTPRoute
    additions: RuleAdditions
    origin: tuple[str, int]


class IngressRefusal(NamedTuple):
    """The requests that an Ingress refuses, and the rule that does so."""

    scope: RefusalScope
    http: HTTPRoute


class TlsEntry(NamedTuple):
    """An entry of ``spec.tls``. ``secret`` is ``NAMESPACE/NAME`` or ""."""

    hosts: tuple[str, ...]
    secret: str


class HostRules:
    """Creates the rules. It collects the ``secrets`` and the ``backends`` that they use."""

    def __init__(
        self,
        hosts: Mapping[str, Host],
        controller: Controller,
        services: Services,
        secrets: Secrets,
        rules_of: Callable[[str], HostRules],
    ) -> None:
        self._hosts = hosts
        self._controller = controller
        self._services = services
        self._has_certificate = secrets
        self._servers = {name: self._server_snippet(host) for name, host in hosts.items()}
        self._matches = {name: ordered_matches(host, self._servers[name].locations) for name, host in hosts.items()}
        self.aliases: dict[str, Host] = {}
        for host in hosts.values():
            for alias in (alias for alias in host.aliases if alias not in hosts):
                self.aliases.setdefault(alias, host)
        self.refusals: dict[str, IngressRefusal] = {}
        """By the Ingress whose traffic is closed."""
        self._rules_of = rules_of
        """The rules of the group that serves a host name."""
        self.secrets: set[str] = set()
        self.backends: dict[str, Backend] = {}

    def _server_snippet(self, host: Host) -> Snippet:
        owner, controller = host.snippet_owner, self._controller
        server_snippet = owner.server_snippet if owner is not None else None
        is_off = not host.client_certificate and any(each.annotations.peek("auth-tls-secret") for each in host.members)
        template = Snippet(script=controller.blocked_clients, input_headers=_NO_CERTIFICATE if is_off else ())
        if host.client_certificate and host.client_certificate.error_page:
            # This error_page of the template hides those of the block http.
            template = attrs.evolve(template, error_redirects=(ErrorRedirect((495, 496)),))
        app_root = Snippet()
        if host is self._hosts.get(host.name) and (root := host.root_owner):
            redirect = Statement("redirect", "302", f"$scheme://$http_host{root.app_root}")
            app_root = Snippet(root.annotations.variables, script=(Branch((redirect,), "$uri", "=", "/"),))
        return join_snippets(template, server_snippet or Snippet(), app_root, controller.server_snippet)

    def ciphers(self, host: Host) -> str:
        """The cipher suites of a host; "" for the default ones."""
        controller, owner = self._controller, host.snippet_owner
        snippets = (owner.server_snippet if owner else None, controller.server_snippet, controller.http_snippet)
        lists = (*(each.ciphers for each in host.ingresses), *(each.option("ssl_ciphers") for each in snippets if each))
        return next(filter(None, lists), controller.server.ciphers)

    def find_unsupported(self, host: Host, settings: Settings) -> None:
        """Record the unsupported parts of an Ingress that depend on other resources."""
        self._auth(host, settings)
        self._find_conflicts(host, settings)
        server = self._servers[host.name]
        for each in (
            *settings.snippet.error_redirects,
            *server.error_redirects,
            *self._controller.http_snippet.error_redirects,
        ):
            if each.target.startswith("@") and all(one.path != each.target for one in server.named_locations):
                what = f"an error_page with the missing or unsupported location {printable(each.target)}"
                settings.annotations.add(UnsupportedPart(("spec",), what, protects=False))
        for source, errors in (
            (settings.annotations, self._errors(settings)),
            (self._controller.settings, self._global_errors),
        ):
            if errors is None and error_statuses(source):
                source.report_unsupported("custom-http-errors", "without the Service of its default backend")
        conflicts = find_conflicts(
            Blocks(settings.snippet, server, self._controller, self._global_errors, settings),
            self._auth_paths.get((host.name, settings.annotations.resource), ()) if settings.location.auth else (),
            is_regex=host.is_regex,
            https_only=settings.location.https_only or (settings.ssl_redirect and self._has_tls(host)),
        )
        is_owner = settings is (host.snippet_owner or host.ingresses[0])
        for what, scope in (*conflicts, *(find_server_conflicts(server, is_regex=host.is_regex) if is_owner else ())):
            settings.annotations.add(UnsupportedPart(("spec",), what, scope is not RefusalScope.NOTHING), scope)

    @cached_property
    def _auth_paths(self) -> Mapping[tuple[str, str], Sequence[str]]:
        """The values of ``Match.auth_path`` by the host and the Ingress."""
        return grouped(
            ((name, match.location.settings.annotations.resource), match.auth_path)
            for name, host in self._hosts.items()
            for match in (*self._matches[name], *self._default_match(host))
            if isinstance(match.location, Location)
        )

    def _find_conflicts(self, host: Host, settings: Settings) -> None:
        """Record the problems with the annotations that apply to the whole host."""
        annotations = settings.annotations
        if not set(settings.aliases) <= set(host.aliases):
            annotations.report_unsupported("server-alias", "for a host that has the aliases of an older Ingress")
        if host.client_certificate and annotations.peek("auth-tls-verify-client") == "off":
            annotations.report_unsupported("auth-tls-verify-client", "for a host whose other Ingress verifies clients")
        tls = self._backend_tls(host, settings)
        if settings.backend.tls is None:
            return
        if tls.verifies and not tls.name:
            annotations.report_unsupported("proxy-ssl-verify", "without proxy-ssl-name", RefusalScope.PATHS)
        elif tls.has_annotation and not tls.secret and not settings.backend_tls.has_annotation:
            detail = f"with the unsupported proxy-ssl-secret of another Ingress for {host.name}"
            annotations.report_unsupported("backend-protocol", detail, RefusalScope.PATHS)

    def host_refusal(self, host: Host) -> Rule | None:
        """The only rule of a host that is closed completely."""
        for resource in (each.annotations.resource for each in host.members):
            if resource in self.refusals and self.refusals[resource].scope is RefusalScope.HOSTS:
                return Rule(self.refusals[resource].http, RuleAdditions((NginxLocation(resource),)), (resource, 0))
        return None

    def of_host(self, host: Host) -> Iterator[Rule]:
        """The rules in their order."""
        if refusal := self.host_refusal(host):
            yield refusal
            return
        for match in self._matches[host.name]:
            yield from self._of_match(host, match)
        yield from (self._other_paths(host, each) for each in self._default_match(host))

    def _of_match(self, host: Host, match: Match) -> Iterator[Rule]:
        uri, location = match.uri, match.location
        if isinstance(location, SnippetLocation):
            yield self._of_snippet(host, uri, location)
            return
        resource = location.settings.annotations.resource
        if resource in self.refusals:
            http = attrs.evolve(self.refusals[resource].http, match=(HTTPMatchRequest(uri=uri),))
            yield Rule(http, RuleAdditions((NginxLocation(resource),)), (resource, location.rule))
        elif match.adds_slash:
            yield self._with_slash(host, match, location)
        elif not (location.is_regex and not is_pattern(location.path)):
            yield from self._forwarding(host, match, location)

    def _with_slash(self, host: Host, match: Match, location: Location) -> Rule:
        """The redirect has the settings of the location that it names, but comes before its script."""
        redirect = Statement("redirect", "301", quote(match.key[0], "!&'()*+,/:;=@[]") + "$is_args$args")
        found = attrs.evolve(
            self._specification(host, match, self._with_directives(host, location)),
            content=FILES,
            script=(Branch((redirect,)),),
            cors_origins="",
            method_rules=None,
            inner=(),
        )
        http = HTTPRoute(match=(HTTPMatchRequest(uri=match.uri),), directResponse=_NO_BACKEND)
        return Rule(http, RuleAdditions((found,)), (found.resource, location.rule))

    def _default_match(self, host: Host) -> tuple[Match, ...]:
        """The other paths of a host without ``/`` get the annotations of the oldest Ingress, and the default backend."""
        if ("/", False) in host.locations:
            return ()
        return (Match(_ROOT, Location(host.ingresses[0], 0, _DEFAULT_PATH, "/", "Prefix", None)),)

    def _other_paths(self, host: Host, match: Match) -> Rule:
        settings = host.ingresses[0]
        if settings.annotations.resource in self.refusals:
            location = attrs.evolve(self._controller.location, resource=settings.annotations.resource)
            settings, backend = Settings(settings.annotations, location), None
        else:
            backend = self._destination(self._controller.default_backend)
        settings = attrs.evolve(settings, backend=Backend())
        [rule] = self._forwarding(host, match, Location(settings, 0, _DEFAULT_PATH, "/", "Prefix", backend))
        response = None if backend is not None else _NOT_FOUND
        return attrs.evolve(rule, http=attrs.evolve(rule.http, name=LAST_ROUTE, directResponse=response))

    def of_unknown_hosts(self, resource: str) -> Iterator[Rule]:
        """The rules if no Ingress is for all hosts. Load balancers check the path ``/healthz``."""
        location = attrs.evolve(self._controller.location, resource=resource)
        health = (HTTPMatchRequest(uri=StringMatch(prefix="/healthz")),)
        http = HTTPRoute(name=LAST_ROUTE, match=health, directResponse=HTTPDirectResponse(200))
        yield Rule(http, RuleAdditions((location,)), (resource, 0))
        backend = self._destination(self._controller.default_backend)
        settings = self._controller.settings
        # These rules lack the blocks that refuse requests for other hosts.
        is_protected = any(part.protects for part, _ in settings.unsupported()) and not accepts_unenforced(
            settings.document
        )
        if backend is not None and self._controller.refusing_part() is None and not is_protected:
            http = HTTPRoute(name=LAST_ROUTE, route=(HTTPRouteDestination(backend),))
            location = self._inherit(location, Host("_"), Snippet())
            yield Rule(http, RuleAdditions((location,), self._subset(Backend())), (resource, 0))

    def redirect(self, host: Host, settings: Settings, uri: StringMatch | None, redirect: tuple[int, str]) -> Rule:
        """A rule that redirects. Its filter responds, so the action of the rule is never used."""
        resource = settings.annotations.resource
        location = attrs.evolve(
            self._controller.location, resource=resource, redirect=redirect, client_certificate=host.client_certificate
        )
        location = self._inherit(location, host, Snippet(variables=settings.annotations.variables))
        http = HTTPRoute(match=(HTTPMatchRequest(uri=uri),), directResponse=_NO_BACKEND)
        return Rule(http, RuleAdditions((location,)), (resource, 0))

    def _of_snippet(self, host: Host, uri: StringMatch, snippet_location: SnippetLocation) -> Rule:
        resource = (host.snippet_owner or host.ingresses[0]).annotations.resource
        location = attrs.evolve(
            self._controller.location,
            resource=resource,
            pattern=snippet_location.path if snippet_location.modifier == "~" else "",
            client_certificate=host.client_certificate,
            hsts="",
            content=FILES,
        )
        http = HTTPRoute(match=(HTTPMatchRequest(uri=uri),), directResponse=_NO_FILES)
        return Rule(http, RuleAdditions((self._inherit(location, host, snippet_location.snippet),)), (resource, 0))

    def _with_directives(self, host: Host, location: Location) -> Location:
        outer = join_snippets(self._controller.http_snippet, self._servers[host.name])
        return attrs.evolve(location, settings=with_directives(location.settings, outer))

    def _forwarding(self, host: Host, match: Match, location: Location) -> Iterator[Rule]:
        uri, location = match.uri, self._with_directives(host, location)
        settings, canary = location.settings, location.canary
        specification = self._specification(host, match, location)
        subset = self._subset(self._backend(host, settings))
        additions = RuleAdditions((specification,), subset, self._fallback(location), settings.backend.hashed)
        origin = (specification.resource, location.rule)
        if location.destination is None:
            yield Rule(HTTPRoute(match=(HTTPMatchRequest(uri=uri),), directResponse=_NO_BACKEND), additions, origin)
            return
        session = SessionPersistence(sessionName=specification.cookie[0]) if specification.cookie else None
        http = HTTPRoute(retries=settings.retries, session=session)
        route: tuple[HTTPRouteDestination, ...] = (HTTPRouteDestination(location.destination),)
        is_served = canary is not None and canary.settings.annotations.resource not in self.refusals
        if canary and is_served and canary.destination and (rules := canary.settings.canary) is not None:
            canary_origin = (canary.settings.annotations.resource, canary.rule)
            with_canary = attrs.evolve(additions, fallback=WeightedCluster(_cluster(location.destination, subset)))
            for header, condition, chosen in _canary_conditions(rules):
                request = HTTPMatchRequest(uri=uri, headers=Map({header: condition}))
                destinations = (HTTPRouteDestination(canary.destination),) if chosen else route
                rule = attrs.evolve(http, match=(request,), route=destinations)
                yield Rule(rule, with_canary, canary_origin) if chosen else Rule(rule, additions, origin)
            additions = with_canary if rules.weight or session else additions
            route = (
                HTTPRouteDestination(location.destination, weight=rules.total - rules.weight),
                HTTPRouteDestination(canary.destination, weight=rules.weight),
            )
        yield Rule(attrs.evolve(http, match=(HTTPMatchRequest(uri=uri),), route=route), additions, origin)

    def _shared_tls(self, host: Host) -> BackendTls:
        return host.backend_tls if self._controller.shares_backend_tls else BackendTls()

    def _backend_tls(self, host: Host, settings: Settings) -> BackendTls:
        """A path inherits what its own annotations lack. nginx has other directives for gRPC."""
        of_block, shared = settings.backend_tls, self._shared_tls(host)
        if of_block.has_annotation:
            return attrs.evolve(of_block, name=of_block.name or shared.name)
        return shared if shared.has_annotation and not settings.backend.http2 else of_block

    def _upstream_tls(self, tls: BackendTls, shared: BackendTls) -> UpstreamTls:
        # A proxy-ssl-secret may have only the authorities for the backend.
        secrets = (tls.secret, shared.secret) if tls.secret else ()
        client = next((each for each in secrets if each and self._has_certificate.get(each) is not False), "")
        return UpstreamTls(
            TlsMode.MUTUAL if client else TlsMode.SIMPLE,
            sni=tls.name if tls.sends_name else "",
            subject_alt_names=(tls.name,) if tls.verifies else (),
            credential=client and f"{CREDENTIAL}{client}",
            insecure_skip_verify=not tls.verifies,
            validation=f"{CREDENTIAL}{tls.secret}{CA_SUFFIX}" if tls.verifies else "",
        )

    def _backend(self, host: Host, settings: Settings) -> Backend:
        backend, tls = settings.backend, None
        if backend.tls is not None or passthrough_destination(host) is not None:
            tls = self._upstream_tls(self._backend_tls(host, settings), self._shared_tls(host))
        options = join_snippets(self._servers[host.name], settings.snippet)
        for module in ("grpc", "proxy") if backend.http2 else ("proxy",):
            if tls is not None and not tls.sni and options.option(f"{module}_ssl_server_name") == "on":
                tls = attrs.evolve(tls, sni=options.option(f"{module}_ssl_name"))
        return attrs.evolve(backend, tls=tls)

    def _specification(self, host: Host, match: Match, location: Location) -> NginxLocation:
        settings, annotated, controller = location.settings, location.settings.location, self._controller
        path, limit = match.key[0], settings.body_limit
        is_default = location.field_path == _DEFAULT_PATH and location.destination is None
        cookie_path = settings.cookie_path or ("/" if location.is_regex else location.path)
        cookie_path = cookie_path if re.fullmatch(r"[!-:<-~]+", cookie_path) else "/"
        found = attrs.evolve(
            annotated,
            content=DEFAULT_BACKEND if is_default else BACKEND,
            pattern=f"(?i){to_re2(location.path)}" if host.is_regex and is_pattern(location.path) else "",
            rewrite=annotated.rewrite if location.rewrites else "",
            client_certificate=host.client_certificate,
            https_only=annotated.https_only or (settings.ssl_redirect and self._has_tls(host)),
            auth=(auth := self._auth(host, settings)) and attrs.evolve(auth, path=match.auth_path),
            max_body=limit.max_size if limit else 0,
            holds_body=bool(limit and limit.hold),
            request_headers=tuple(
                (name, _with_service(value, location))
                for name, value in annotated.request_headers
                if name == "host" or location.rewrites
            ),
            cookie=annotated.cookie and (annotated.cookie[0], f"; Path={cookie_path}{annotated.cookie[1]}"),
            errors=self._errors(settings),
        )
        if path.startswith(controller.without_redirect):
            found = attrs.evolve(found, https_only=False)
        if path.startswith(controller.without_auth):
            # The application still trusts the headers of the authorizer. An empty value removes a header.
            trusted = reserved_names(found.auth.response_headers if found.auth is not None else ())
            headers = (*((name, "") for name in trusted), *found.request_headers)
            found = attrs.evolve(found, passwords="", auth=None, request_headers=headers)
        self.secrets.update(filter(None, (found.passwords,)))
        snippet = attrs.evolve(settings.snippet, variables=settings.annotations.variables)
        found = self._inherit(found, host, snippet, location)
        # Plain HTTP stays open for certificate authorities. With TLS, the rules of ``server`` still apply.
        return attrs.evolve(found, client_certificate=None) if path.startswith(ACME_CHALLENGE_PATH) else found

    def _has_tls(self, host: Host) -> bool:
        """The controller also redirects a host for which a wildcard has a certificate."""
        wildcard = wildcard_of(host.name)
        return host.has_tls or self._rules_of(wildcard)._hosts.get(wildcard, host).has_tls

    def _inherit(
        self, location: NginxLocation, host: Host, inner: Snippet, path: Location | None = None
    ) -> NginxLocation:
        """A location with the directives of its own block, of its server and of the controller."""
        server = self._servers.get(host.name) or self._server_snippet(host)
        blocks = Blocks(inner, server, self._controller, self._global_errors, path.settings if path else None)
        return inherit(location, blocks, {"server_name": host.name, **(_constants(path) if path else {})})

    def _subset(self, backend: Backend) -> str:
        if backend.tls is not None:
            self.secrets.update(filter(None, (backend.tls.credential, backend.tls.validation)))
        self.backends[backend.subset] = backend
        return backend.subset

    def _destination(self, reference: str) -> Destination | None:
        """The first port of the Service ``NAMESPACE/NAME``."""
        namespace, _, name = reference.rpartition("/")
        return self._services.first_port(service_host(name, namespace)) if namespace else None

    def _errors(self, settings: Settings) -> ErrorBackend | None:
        return self._error_backend(
            settings.error_statuses, settings.default_backend, intercepts=settings.intercepts_errors
        )

    @cached_property
    def _global_errors(self) -> ErrorBackend | None:
        settings = self._controller.settings
        intercepts = not settings.flag("disable-proxy-intercept-errors")
        return self._error_backend(error_statuses(settings), "", intercepts=intercepts)

    def _error_backend(self, statuses: tuple[int, ...], service: str, *, intercepts: bool) -> ErrorBackend | None:
        if not statuses:
            return None
        backend = self._destination(service) or self._destination(self._controller.default_backend)
        if backend is None and (service or self._controller.spec.defaultBackend):
            return None
        return ErrorBackend("" if backend is None else _cluster(backend, self._subset(Backend())), statuses, intercepts)

    def _fallback(self, location: Location) -> WeightedCluster | None:
        """The annotation ``default-backend`` names the Service for the time without endpoints."""
        backend = self._destination(location.settings.default_backend)
        if backend is None:
            return None
        values = {
            f"x-{name.replace('_', '-')}": value
            for name, value in _constants(location).items()
            if name != "location_path"
        }
        headers = HeaderOperations(set=(("x-code", "503"), ("x-format", "%REQ(accept)%"), *values.items()))
        return WeightedCluster(_cluster(backend, self._subset(Backend())), request_headers=headers)

    def _auth(self, host: Host, settings: Settings) -> AuthRequest | None:
        """The request with its cluster. For a host of the gateway itself, that is the backend of the path."""
        auth, url = settings.location.auth, settings.auth_url
        if auth is None or url is None:
            return None
        owner = self._rules_of(url.host or host.name)
        served = owner._hosts.get(url.host or host.name) or owner.aliases.get(url.host)
        location = owner._plain_location(served, auth.target) if served and url.port in (80, 443) else None
        if location is not None and location.destination is not None and location.destination.port is not None:
            assert served is not None
            name, port = location.destination.host, location.destination.port.number
            backend = owner._backend(served, location.settings)
        elif url.host:
            name, port = f"{url.host}.{DOMAIN}" if url.host.endswith(".svc") else url.host, url.port
            shared = self._shared_tls(host)
            tls = self._upstream_tls(attrs.evolve(shared, name=shared.name or url.host, sends_name=True), shared)
            if not shared.verifies and not name.endswith(f".svc.{DOMAIN}"):
                # nginx verifies no such server. meshd does so outside of the cluster, where certificates are public.
                tls = attrs.evolve(tls, sni=url.host, insecure_skip_verify=False)
            backend = Backend(tls=tls if url.tls else None)
        else:
            # A DNS lookup would let the client choose the server.
            detail = (
                f"with a variable host, unless {host.name} forwards its path without a rewrite or a security setting"
            )
            settings.annotations.report_unsupported("auth-url", detail, RefusalScope.PATHS)
            return None
        backend = attrs.evolve(backend, max_response_head=settings.backend.max_response_head)
        return attrs.evolve(auth, cluster=outbound_cluster(port, self._subset(backend), name))

    def _plain_location(self, host: Host, target: str) -> Location | None:
        """The location of a path, if it forwards the request unchanged and refuses none."""
        path = target.partition("?")[0]
        for match in self._matches[host.name] if "$" not in path else ():
            uri, location = match.uri, match.location
            try:
                is_match = uri.regex is not None and match_path(uri.regex)(path.encode())
            except MatchLimitError:
                return None
            if is_match or path == uri.exact or (uri.prefix is not None and path.startswith(uri.prefix)):
                if isinstance(location, SnippetLocation):
                    return None
                annotated, snippet = location.settings.location, location.settings.snippet
                script = (*self._servers[host.name].script, *snippet.script)
                rewrites = any(each.action == "rewrite" for branch in script for each in branch.statements)
                changed = (
                    match.adds_slash or location.rewrites or rewrites or annotated.redirect or annotated.request_headers
                )
                has_login = (annotated.auth or annotated.passwords) and not location.path.startswith(
                    self._controller.without_auth
                )
                return None if changed or has_login else location
        return None


def passthrough_destination(host: Host) -> Destination | None:
    """The backend that gets the TLS connections of a host with ``ssl-passthrough``."""
    root = host.locations.get(("/", False))
    return root.destination if host.wants_passthrough and root is not None else None


def tls_entries(settings: Settings) -> list[TlsEntry]:
    """The entries of ``spec.tls``."""
    document, entries = settings.annotations.document, []
    for each in look_up_list(document.resource.get("spec", "tls")):
        hosts, secret = tuple(str(name).lower() for name in look_up_list(each, "hosts")), look_up(each, "secretName")
        entries.append(TlsEntry(hosts, f"{document.namespace}/{secret}" if secret else ""))
    return entries


def _cluster(destination: Destination, subset: str) -> str:
    return outbound_cluster(destination.port.number if destination.port else 0, subset, destination.host)


def _constants(location: Location) -> dict[str, str]:
    document = location.settings.annotations.document
    destination = (
        location.destination if location.destination and location.field_path != _DEFAULT_PATH else Destination("")
    )
    return {
        "namespace": document.namespace,
        "ingress_name": document.name,
        "service_name": destination.host.partition(".")[0],
        "service_port": str(destination.port.number if destination.port else ""),
        "location_path": location.path,
    }


def _with_service(template: str, location: Location) -> str:
    return SERVICE_VARIABLE.sub(lambda found: _constants(location)[found[1] or found[2]], template)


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
