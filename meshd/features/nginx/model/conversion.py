"""Converts Ingresses of ingress-nginx to a Gateway and a VirtualService for each host. Pure.

All unsupported parts are found before the first rule is created: each can refuse all paths of its Ingress or its hosts.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import product
from typing import Final

import attrs

from meshd.config.kinds.fields import Map, StringMatch, look_up, look_up_list
from meshd.config.kinds.networking.proxies import Gateway, Port, Server, ServerTLSmode, ServerTLSSettings
from meshd.config.kinds.networking.virtual_service import (
    Destination,
    HTTPMatchRequest,
    RouteDestination,
    TLSMatchAttributes,
    TLSRoute,
    VirtualService,
)
from meshd.config.model.gateway_api.annotations import CREDENTIAL, OWN_CERTIFICATE
from meshd.config.model.ingresses import Conversion, NginxIngresses
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.ingress import NAMESPACE
from meshd.config.model.secrets import CA_SUFFIX
from meshd.config.model.unsupported.ingress import RefusalScope, refusing_rule
from meshd.config.model.unsupported.parts import UnsupportedPart, accepts_unenforced
from meshd.config.yaml.document import Document
from meshd.features.nginx.model.annotations import Annotations
from meshd.features.nginx.model.backends import Services
from meshd.features.nginx.model.controller import Controller
from meshd.features.nginx.model.hosts import ANY_HOST, Host, collect_hosts, wildcard_of
from meshd.features.nginx.model.rules import (
    HostRules,
    IngressRefusal,
    Rule,
    Secrets,
    passthrough_destination,
    tls_entries,
)
from meshd.features.nginx.model.settings import Settings, read_settings

_LAST_AGE_KEY: Final = ("~~", "", "")
"""The age of the servers for unknown hosts, so that they never replace a server of another Gateway."""

Resources = tuple[NamedResource[VirtualService], NamedResource[Gateway]]


@attrs.frozen
class ClassContext:
    """Everything that the Ingresses of one controller read, except each other."""

    controller: Controller
    services: Services
    secrets: Secrets
    selector: Map[str, str]
    """The labels of the gateway."""
    gateway_namespaces: tuple[str, ...]
    exposure: UnsupportedPart | None


def served_names(settings: Settings) -> set[str]:
    """The host names for which an Ingress could give rules."""
    rules = look_up_list(settings.annotations.document.resource.get("spec", "rules"))
    hosts = {str(look_up(each, "host") or ANY_HOST).lower() for each in rules or (None,)}
    return hosts.union(settings.aliases, map(_other_www_form, hosts if settings.www_redirect else ()))


def consulted_names(settings: Settings) -> set[str]:
    """The host names of other Ingresses whose paths or certificates an Ingress could use."""
    served = served_names(settings)
    found = {ANY_HOST if name.startswith("*.") else wildcard_of(name) for name in served}
    return found | ({settings.auth_url.host} - served if settings.auth_url is not None else set())


def _other_www_form(name: str) -> str:
    return name.removeprefix("www.") if name.startswith("www.") else f"www.{name}"


class HostGroup:
    """Ingresses that have no ``served_names`` in common with others.

    Args:
        documents: The Ingresses, the oldest first.
        context: The other resources.
        group_of: Finds the group for one of their ``consulted_names``.
    """

    def __init__(
        self, documents: Iterable[Document], context: ClassContext, group_of: Callable[[str], HostGroup | None]
    ) -> None:
        self._context = context
        self._group_of = group_of
        self._controller = attrs.evolve(context.controller, settings=context.controller.settings.copy())
        self._default_certificate = self._controller.spec.defaultCertificate
        self._ingresses = [read_settings(each, self._controller) for each in documents]
        if exposure := context.exposure:
            for settings in self._ingresses:
                settings.annotations.add(exposure, RefusalScope.PATHS if exposure.protects else RefusalScope.NOTHING)
        self.hosts = collect_hosts(self._ingresses, context.services)
        self.rules: HostRules = HostRules(
            self.hosts, self._controller, context.services, context.secrets, lambda name: self._owner(name).rules
        )

    def _owner(self, name: str) -> HostGroup:
        return self if name in self.hosts else self._group_of(name) or self

    @property
    def oldest(self) -> Document | None:
        """The oldest Ingress that has a host."""
        return next((host.ingresses[0].annotations.document for host in self.hosts.values()), None)

    def rules_for_all_hosts(self) -> list[Rule]:
        """The rules of Ingresses without a host."""
        self._find_unsupported()
        return list(self.rules.of_host(self.hosts[ANY_HOST])) if ANY_HOST in self.hosts else []

    def convert(self, for_all_hosts: Callable[[], list[Rule]]) -> Conversion:
        """The result for these Ingresses. Only a wildcard needs the ``rules_for_all_hosts`` of another group."""
        self._find_unsupported()
        return self._result(list(self._resources(for_all_hosts)), (each.annotations for each in self._ingresses))

    def _result(self, resources: Sequence[Resources], ingresses: Iterable[Annotations]) -> Conversion:
        settings, known = self._controller.settings, dict(self._context.controller.settings.unsupported())
        of_controller = tuple(part for part, _ in settings.unsupported() if part not in known)
        return Conversion(
            tuple(rule for rule, _ in resources),
            tuple(gateway for _, gateway in resources),
            frozenset(product(self._context.gateway_namespaces, self.rules.secrets)),
            NginxIngresses(
                self.rules.backends,
                {(each.document.namespace, each.document.name): tuple(dict(each.unsupported())) for each in ingresses},
                {(settings.document.namespace, settings.document.name): of_controller} if of_controller else {},
            ),
        )

    def _find_unsupported(self) -> None:
        """Record the unsupported parts that depend on other resources, and then the refusal of each Ingress."""
        for host in self.hosts.values():
            for settings in host.ingresses:
                self.rules.find_unsupported(host, settings)
                is_passthrough = passthrough_destination(host) is not None
                if settings.passthrough and is_passthrough and any(map(_protects, host.ingresses)):
                    settings.annotations.report_unsupported(
                        "ssl-passthrough", "for a host with a security setting", RefusalScope.HOSTS
                    )
                elif tls_entries(settings) and not is_passthrough and not self._certificate(host.name, host):
                    replacement = "a secretName, or set ingressNginx.defaultCertificate"
                    settings.annotations.add(
                        UnsupportedPart(
                            ("spec", "tls"), "HTTPS without a secretName", protects=False, alternative=replacement
                        )
                    )
        refusing_part = self._controller.refusing_part()
        for settings in self._ingresses:
            document = settings.annotations.document
            if refusing_part is not None:
                settings.annotations.add(refusing_part, RefusalScope.PATHS)
            protecting = [
                (scope, part.what)
                for part, scope in settings.annotations.unsupported()
                if part.protects and scope is not RefusalScope.BLOCK
            ]
            if document.stands_in:
                protecting.append((RefusalScope.PATHS, ""))
            if protecting and not accepts_unenforced(document):
                scope, what = max(protecting, key=lambda each: each[0] is RefusalScope.HOSTS)
                self.rules.refusals[settings.annotations.resource] = IngressRefusal(
                    scope, refusing_rule(document, what)
                )

    def _resources(self, for_all_hosts: Callable[[], list[Rule]]) -> Iterator[Resources]:
        """The resources of all hosts, aliases and redirects from or to ``www``."""
        rules = {name: list(self.rules.of_host(host)) for name, host in self.hosts.items()}
        served = {name: (host, rules[host.name]) for name, host in (self.hosts | self.rules.aliases).items()}
        for host in self.hosts.values():
            settings = next((each for each in host.ingresses if each.www_redirect), None)
            if settings is not None and "*" not in host.name:
                name = _other_www_form(host.name)
                other = Host(name, [attrs.evolve(settings, authorities="", server_snippet=None, ciphers="")])
                redirect = (self._controller.location.https_status, f"$pass_access_scheme://{host.name}$request_uri")
                served.setdefault(name, (other, [self.rules.redirect(other, settings, None, redirect)]))
        for name, (host, host_rules) in served.items():
            passthrough = None if self.rules.host_refusal(host) else passthrough_destination(host)
            tls = ServerTLSSettings(mode=ServerTLSmode.PASSTHROUGH) if passthrough else self._tls(name, host)
            servers = (_http_server(name), *((_https_server(name, tls),) if tls is not None else ()))
            # The rules come before all others for the host, so that no other rule bypasses their protection.
            gateway = self._gateway(name.replace("*", "_"), host, servers, ("", "", name))
            limited = _wildcard_rules(name, host_rules, for_all_hosts()) if name.startswith("*.") else host_rules
            yield _virtual_service(name, host, gateway, limited, passthrough), gateway

    def convert_unknown_hosts(self, *, has_tls: bool) -> Conversion:
        """The default certificate also serves clients that send no server name, and hosts without a certificate."""
        host = Host(ANY_HOST, [attrs.evolve(self._ingresses[0], ciphers="", server_snippet=None)])
        servers = [_http_server(ANY_HOST)]
        if (has_tls or self._default_certificate) and not self._controller.rejects_handshakes:
            # Without a default certificate, the controller also uses one that no client trusts.
            name = self._credential(self._default_certificate) if self._default_certificate else OWN_CERTIFICATE
            servers.append(_https_server(ANY_HOST, ServerTLSSettings(mode=ServerTLSmode.SIMPLE, credentialName=name)))
        gateway = self._gateway("_default", host, tuple(servers), _LAST_AGE_KEY)
        rules = list(self.rules.of_unknown_hosts(host.ingresses[0].annotations.resource))
        return self._result([(_virtual_service(ANY_HOST, host, gateway, rules, None), gateway)], ())

    def _gateway(
        self, name: str, host: Host, servers: tuple[Server, ...], age: tuple[str, str, str]
    ) -> NamedResource[Gateway]:
        spec, additions = self._controller.spec, self._controller.server
        return NamedResource(
            "Gateway",
            NAMESPACE,
            f"ingress-nginx_{spec.className}-{name}" if spec.gatewaySelector else f"ingress-nginx-{name}",
            Gateway(servers, self._context.selector),
            age,
            http_origins=((host.ingresses[0].annotations.resource, 0),) * len(servers),
            server_additions=attrs.evolve(additions, ciphers=self.rules.ciphers(host)),
        )

    def _certificate(self, name: str, host: Host) -> str:
        """The Secret as ``NAMESPACE/NAME``; "" if there is none."""
        wildcard = wildcard_of(name)
        host_entries = [entry for each in host.ingresses for entry in tls_entries(each) if entry.secret]
        parent = self._owner(wildcard).hosts.get(wildcard, Host(wildcard))
        candidates = (
            *(secret for names, secret in host_entries if name in names),
            *(secret for names, secret in host_entries if wildcard in names or not names),
            *(secret for each in parent.ingresses for names, secret in tls_entries(each) if wildcard in names),
            self._default_certificate,
            # The certificate may have more names than its entry.
            *(secret for _, secret in host_entries),
        )
        # cert-manager creates a Secret only after its Ingress.
        return next(
            (each for each in candidates if self._context.secrets.get(each)), next(filter(None, candidates), "")
        )

    def _credential(self, secret: str) -> str:
        self.rules.secrets.add(CREDENTIAL + secret)
        return CREDENTIAL + secret

    def _tls(self, name: str, host: Host) -> ServerTLSSettings | None:
        certificate = self._certificate(name, host)
        if not certificate:
            return None
        tls = ServerTLSSettings(mode=ServerTLSmode.SIMPLE, credentialName=self._credential(certificate))
        clients = next((each for each in host.members if each.authorities), None)
        if clients is None:
            return tls
        # The filter of each route refuses clients without a certificate, so that they get an HTTP response.
        return attrs.evolve(
            tls,
            mode=ServerTLSmode.OPTIONAL_MUTUAL,
            caCertCredentialName=self._credential(clients.authorities + CA_SUFFIX),
            insecureSkipVerify=clients.trust_anyone,
        )


def _http_server(host: str) -> Server:
    return Server(Port(80, "HTTP", "http"), (host,))


def _https_server(host: str, tls: ServerTLSSettings) -> Server:
    return Server(Port(443, "HTTPS", "https"), (host,), tls=tls)


def _virtual_service(
    name: str, host: Host, gateway: NamedResource[Gateway], rules: list[Rule], destination: Destination | None
) -> NamedResource[VirtualService]:
    document = host.ingresses[0].annotations.document
    spec = VirtualService(
        (name,),
        (f"{NAMESPACE}/{gateway.name}",),
        http=tuple(rule.http for rule in rules),
        tls=(TLSRoute((TLSMatchAttributes(sniHosts=(name,)),), (RouteDestination(destination),)),)
        if destination
        else (),
    )
    return NamedResource.of(
        document,
        spec,
        age_key=gateway.age_key,
        http_origins=tuple(rule.origin for rule in rules),
        http_additions=tuple(rule.additions for rule in rules),
    )


def _protects(settings: Settings) -> bool:
    """Whether an Ingress itself asks for a protection, which nginx does not apply to passed connections either."""
    location, annotations = settings.location, settings.annotations
    has_lists = any(annotations.declared.get(f"{each}list-source-range") for each in ("allow", "white", "deny"))
    carried_out = has_lists or location.passwords or annotations.declared.get("auth-url") or location.client_certificate
    return bool(carried_out) or any(part.protects for part, _ in annotations.unsupported())


def _wildcard_rules(name: str, rules: list[Rule], others: list[Rule]) -> list[Rule]:
    """A wildcard stands for one label. Hosts with more labels get the rules for all hosts."""
    domain = re.escape(name.removeprefix("*")) + r"(:[0-9]*)?"

    def limited(rule: Rule, labels: str) -> Rule:
        authority = StringMatch(regex=f"(?i){labels}{domain}")
        matches = tuple(attrs.evolve(each, authority=authority) for each in rule.http.match or (HTTPMatchRequest(),))
        return attrs.evolve(rule, http=attrs.evolve(rule.http, match=matches))

    return [*(limited(rule, "[^.]+") for rule in rules), *(limited(rule, r".+\.[^.]+") for rule in others)]
