"""Converts the Ingresses of ingress-nginx to a Gateway and a VirtualService for each host. Pure.

All unsupported parts are found before the first rule is created: each can refuse all paths of its Ingress or its hosts.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.config.kinds.fields import Map, StringMatch
from meshd.config.kinds.kubernetes import Secret
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.proxies import Gateway, Port, Server, ServerTLSmode, ServerTLSSettings
from meshd.config.kinds.networking.virtual_service import (
    Destination,
    HTTPMatchRequest,
    RouteDestination,
    TLSMatchAttributes,
    TLSRoute,
    VirtualService,
)
from meshd.config.model.discovery.services import Service
from meshd.config.model.gateway_api.annotations import CREDENTIAL, OWN_CERTIFICATE
from meshd.config.model.nginx.classes import ControllerMaps
from meshd.config.model.nginx.controller import Controller, read_controller
from meshd.config.model.nginx.hosts import ANY_HOST, Host, Services, collect_hosts
from meshd.config.model.nginx.result import Backend, Conversion, NginxIngresses
from meshd.config.model.nginx.rules import HostRules, Rule, Secrets, passthrough_destination, tls_entries
from meshd.config.model.nginx.settings import Settings, read_settings
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.ingress import NAMESPACE, controllers, gateway_selector, nginx_controller
from meshd.config.model.secrets import CA_SUFFIX
from meshd.config.model.unsupported.ingress import RefusalScope, refusing_rule
from meshd.config.model.unsupported.parts import UnsupportedPart, accepts_unenforced
from meshd.config.yaml.document import Document

_LAST_AGE_KEY: Final = ("~~", "", "")
"""The age of the servers for unknown hosts, so that they never replace a server of another Gateway."""

Resources = tuple[NamedResource[VirtualService], NamedResource[Gateway]]


def convert(
    documents: Sequence[Document],
    kinds: Mapping[str, Iterable[Document]],
    services: Iterable[Service],
    config: MeshConfig,
) -> Conversion:
    """Convert the Ingresses of all controllers.

    Args:
        documents: Ingresses and IngressClasses, the oldest first.
        kinds: The ConfigMaps, Secrets and Services, by their kind.
        services: The services of the mesh.
        config: The mesh's settings.
    """
    assert config.ingressNginx is not None
    class_documents = [each for each in documents if each.kind == "IngressClass"]
    maps, classes = ControllerMaps(kinds.get("ConfigMap", ()), class_documents, config), controllers(class_documents)
    owners = [(each, nginx_controller(each, classes, config)) for each in documents if each.kind == "Ingress"]
    by_host = {each.host: each for each in reversed(tuple(services))}
    existing = {f"{each.namespace}/{each.name}": _has_certificate(each.resource) for each in kinds.get("Secret", ())}
    results: list[Resources] = []
    secrets: set[str] = set()
    backends: dict[str, Backend] = {}
    unsupported: dict[tuple[str, str], tuple[UnsupportedPart, ...]] = {}
    of_maps: dict[tuple[str, str], tuple[UnsupportedPart, ...]] = {}
    for spec in config.ingressNginx.controllers():
        controller = read_controller(spec, maps)
        ingresses = [read_settings(each, controller) for each, owner in owners if owner == spec]
        selector = Map({"istio": spec.gatewaySelector}) if spec.gatewaySelector else gateway_selector(config)
        if exposure := maps.exposure(spec, kinds.get("Service", ()), selector):
            for settings in ingresses:
                settings.annotations.add(exposure, RefusalScope.PATHS if exposure.protects else RefusalScope.NOTHING)
        converter = _Converter(collect_hosts(ingresses, by_host), controller, by_host, existing)
        converter.find_unsupported(ingresses)
        results += converter.resources(selector)
        secrets |= converter.rules.secrets
        backends |= converter.rules.backends
        for each in (*(settings.annotations for settings in ingresses), controller.settings):
            table = unsupported if each.document.kind == "Ingress" else of_maps
            table[each.document.namespace, each.document.name] = tuple(part for part, _ in each.unsupported())
    of_maps |= {(each.namespace, each.name): (part,) for each, part in maps.unused()}
    return Conversion(
        tuple(rule for rule, _ in results),
        tuple(gateway for _, gateway in results),
        frozenset((namespace, name) for namespace in config.ingressNginx.gatewayNamespaces for name in secrets),
        NginxIngresses(backends, unsupported, of_maps),
    )


class _Converter:
    """The conversion of the hosts of one controller."""

    def __init__(self, hosts: dict[str, Host], controller: Controller, services: Services, secrets: Secrets) -> None:
        self._hosts = hosts
        self._controller = controller
        self._existing = secrets
        self._default_certificate = controller.spec.defaultCertificate
        self.rules = HostRules(hosts, controller, services, secrets)

    def find_unsupported(self, ingresses: Iterable[Settings]) -> None:
        """Record the unsupported parts that depend on other resources, and then the refusal of each Ingress."""
        for host in self._hosts.values():
            for settings in host.ingresses:
                self.rules.find_unsupported(host, settings)
                passes = passthrough_destination(host) is not None
                if settings.passthrough and passes and any(map(_protects, host.ingresses)):
                    settings.annotations.report_unsupported(
                        "ssl-passthrough", "for a host with a protection", RefusalScope.HOSTS
                    )
                elif tls_entries(settings) and not passes and not self._certificate(host.name, host):
                    instead = "a secretName, or set ingressNginx.defaultCertificate"
                    settings.annotations.add(
                        UnsupportedPart(("spec", "tls"), "HTTPS without a secretName", protects=False, instead=instead)
                    )
        refusing_part = self._controller.refusing_part()
        for settings in ingresses:
            document = settings.annotations.document
            if refusing_part is not None:
                settings.annotations.add(refusing_part, RefusalScope.PATHS)
            protecting = [
                (reach, part.what)
                for part, reach in settings.annotations.unsupported()
                if part.protects and reach is not RefusalScope.BLOCK
            ]
            if document.stands_in:
                protecting.append((RefusalScope.PATHS, ""))
            if protecting and not accepts_unenforced(document):
                reach, what = max(protecting, key=lambda each: each[0] is RefusalScope.HOSTS)
                self.rules.refusals[settings.annotations.resource] = (reach, refusing_rule(document, what))

    def resources(self, selector: Map[str, str]) -> Iterator[Resources]:
        """The resources of all hosts, aliases and redirects from or to ``www``, and those for unknown hosts."""
        rules = {name: list(self.rules.of_host(host)) for name, host in self._hosts.items()}
        served = {name: (host, rules[host.name]) for name, host in (self._hosts | self.rules.aliases).items()}
        for host in self._hosts.values():
            settings = next((each for each in host.ingresses if each.www_redirect), None)
            if settings is not None and "*" not in host.name:
                name = host.name.removeprefix("www.") if host.name.startswith("www.") else f"www.{host.name}"
                other = Host(name, [attrs.evolve(settings, authorities="", server_snippet=None)])
                redirect = (self._controller.location.https_status, f"$pass_access_scheme://{host.name}$request_uri")
                served.setdefault(name, (other, [self.rules.redirect(other, settings, None, redirect)]))
        has_tls = False
        for name, (host, own) in served.items():
            passed = None if self.rules.host_refusal(host) else passthrough_destination(host)
            tls = ServerTLSSettings(mode=ServerTLSmode.PASSTHROUGH) if passed else self._tls(name, host)
            has_tls = has_tls or tls is not None
            servers = (_http_server(name), *((_https_server(name, tls),) if tls is not None else ()))
            # The rules come before all others for the host, so that no other rule bypasses their protection.
            gateway = self._gateway(name.replace("*", "_"), host, Gateway(servers, selector), ("", "", name))
            yield (
                _virtual_service(name, host, gateway, _wildcard_rules(name, own, rules.get(ANY_HOST, [])), passed),
                gateway,
            )
        if served:
            yield self._for_unknown_hosts(next(iter(self._hosts.values())), selector, has_tls=has_tls)

    def _for_unknown_hosts(self, first: Host, selector: Map[str, str], *, has_tls: bool) -> Resources:
        """The default certificate also serves clients that send no server name, and hosts without a certificate."""
        host = Host(ANY_HOST, [attrs.evolve(first.ingresses[0], ciphers="")])
        servers = [_http_server(ANY_HOST)]
        if (has_tls or self._default_certificate) and not self._controller.rejects_handshakes:
            # Without a default certificate, the controller also uses one that no client trusts.
            name = self._credential(self._default_certificate) if self._default_certificate else OWN_CERTIFICATE
            servers.append(_https_server(ANY_HOST, ServerTLSSettings(mode=ServerTLSmode.SIMPLE, credentialName=name)))
        gateway = self._gateway("_default", host, Gateway(tuple(servers), selector), _LAST_AGE_KEY)
        rules = list(self.rules.of_unknown_hosts(host.ingresses[0].annotations.resource))
        return _virtual_service(ANY_HOST, host, gateway, rules, None), gateway

    def _gateway(self, name: str, host: Host, gateway: Gateway, age: tuple[str, str, str]) -> NamedResource[Gateway]:
        spec, additions = self._controller.spec, self._controller.server
        ciphers = next((each.ciphers for each in host.ingresses if each.ciphers), additions.ciphers)
        return NamedResource(
            "Gateway",
            NAMESPACE,
            f"ingress-nginx_{spec.className}-{name}" if spec.gatewaySelector else f"ingress-nginx-{name}",
            gateway,
            age,
            http_origins=((host.ingresses[0].annotations.resource, 0),) * len(gateway.servers),
            server_additions=attrs.evolve(additions, ciphers=ciphers),
        )

    def _certificate(self, name: str, host: Host) -> str:
        """The Secret as ``NAMESPACE/NAME``; "" if there is none."""
        wildcard = f"*.{name.partition('.')[2]}"
        own = [entry for each in host.ingresses for entry in tls_entries(each) if entry[1]]
        parent = self._hosts.get(wildcard, Host(wildcard))
        candidates = (
            *(secret for names, secret in own if name in names),
            *(secret for names, secret in own if wildcard in names or not names),
            *(secret for each in parent.ingresses for names, secret in tls_entries(each) if wildcard in names),
            self._default_certificate,
            # The certificate may have more names than its entry.
            *(secret for _, secret in own),
        )
        # cert-manager creates a Secret only after its Ingress.
        return next((each for each in candidates if self._existing.get(each)), next(filter(None, candidates), ""))

    def _credential(self, secret: str) -> str:
        self.rules.secrets.add(CREDENTIAL + secret)
        return CREDENTIAL + secret

    def _tls(self, name: str, host: Host) -> ServerTLSSettings | None:
        certificate = self._certificate(name, host)
        if not certificate:
            return None
        tls = ServerTLSSettings(mode=ServerTLSmode.SIMPLE, credentialName=self._credential(certificate))
        clients = next((each for each in host.ingresses if each.authorities), None)
        if clients is None:
            return tls
        # The filter of each route refuses clients without a certificate, so that they get an HTTP response.
        return attrs.evolve(
            tls,
            mode=ServerTLSmode.OPTIONAL_MUTUAL,
            caCertCredentialName=self._credential(clients.authorities + CA_SUFFIX),
            insecureSkipVerify=clients.trust_anyone,
        )


def _has_certificate(secret: Secret) -> bool:
    return any(key in secret.data or key in secret.stringData for key in ("tls.crt", "cert"))


def _http_server(host: str) -> Server:
    return Server(Port(80, "HTTP", "http"), (host,))


def _https_server(host: str, tls: ServerTLSSettings) -> Server:
    return Server(Port(443, "HTTPS", "https"), (host,), tls=tls)


def _virtual_service(
    name: str, host: Host, gateway: NamedResource[Gateway], rules: list[Rule], passed: Destination | None
) -> NamedResource[VirtualService]:
    document = host.ingresses[0].annotations.document
    spec = VirtualService(
        (name,),
        (f"{NAMESPACE}/{gateway.name}",),
        http=tuple(rule.http for rule in rules),
        tls=(TLSRoute((TLSMatchAttributes(sniHosts=(name,)),), (RouteDestination(passed),)),) if passed else (),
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
    own, annotations = settings.location, settings.annotations
    lists = any(annotations.own.get(f"{each}list-source-range") for each in ("allow", "white", "deny"))
    carried_out = lists or own.passwords or annotations.own.get("auth-url") or own.client_certificate
    return bool(carried_out) or any(part.protects for part, _ in annotations.unsupported())


def _wildcard_rules(name: str, rules: list[Rule], others: list[Rule]) -> list[Rule]:
    """A wildcard stands for one label. Hosts with more labels get the rules for all hosts."""
    if not name.startswith("*."):
        return rules
    domain = re.escape(name.removeprefix("*")) + r"(:[0-9]*)?"

    def limited(rule: Rule, labels: str) -> Rule:
        authority = StringMatch(regex=f"(?i){labels}{domain}")
        matches = tuple(attrs.evolve(each, authority=authority) for each in rule.http.match or (HTTPMatchRequest(),))
        return attrs.evolve(rule, http=attrs.evolve(rule.http, match=matches))

    return [*(limited(rule, "[^.]+") for rule in rules), *(limited(rule, r".+\.[^.]+") for rule in others)]
