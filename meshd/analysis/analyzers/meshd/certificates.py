"""Certificates in Secrets and files that Gateways, DestinationRules and the MeshConfig name: missing and unused ones, and those that clients or servers refuse, now or soon. Pure.

``meshd.certs.tls.served`` decides about each certificate. The analyses need the current time, and load
the library for certificates only if there is one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.analysis.analyzers.istio.gateways import unusable_credential, why_unusable
from meshd.analysis.analyzers.istio.virtual_services import gateway_key
from meshd.config.kinds.fields import UntypedResource, look_up
from meshd.config.kinds.gateway_api.gateway import FrontendTLSConfig, GatewayTLSConfig, ListenerSet
from meshd.config.kinds.gateway_api.gateway import Gateway as KubernetesGateway
from meshd.config.kinds.gateway_api.references import ReferenceGrant
from meshd.config.kinds.kubernetes import ConfigMap, Secret
from meshd.config.kinds.networking.destination_rule import (
    ClientTLSmode,
    ClientTLSSettings,
    DestinationRule,
    TrafficPolicy,
)
from meshd.config.kinds.networking.proxies import Gateway, Server, ServerTLSmode, ServerTLSSettings
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Problem
from meshd.config.kinds.registry import INGRESS
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.backends import Grants
from meshd.config.model.gateway_api.tls import backend_certificate
from meshd.config.model.hosts import NameIndex
from meshd.config.model.routing.ingress import controllers, is_ours
from meshd.config.model.secrets import CA_SUFFIX, value_of
from meshd.config.model.settings import CONFIG_MAP, ROOT_NAMESPACE
from meshd.config.yaml.document import Document, Path

if TYPE_CHECKING:
    from meshd.certs.tls.served import CertificateProblem
    from meshd.certs.x509.parser import CertificateFields

UNUSABLE: Final = "MD0140"
EXPIRES_SOON: Final = "MD0141"
OTHER_HOST: Final = "MD0142"
INCOMPLETE_CHAIN: Final = "MD0143"

CODES: Final = {"expires-soon": EXPIRES_SOON, "other-host": OTHER_HOST, "incomplete-chain": INCOMPLETE_CHAIN}
"""The codes of problems. All others make a certificate unusable."""

RENEWED_BY: Final = "cert-manager.io/certificate-name"
"""The annotation of Secrets whose certificate a program renews."""

TERMINATED: Final = frozenset({ServerTLSmode.SIMPLE, ServerTLSmode.MUTUAL, ServerTLSmode.OPTIONAL_MUTUAL})
VERIFIES_CLIENTS: Final = frozenset({ServerTLSmode.MUTUAL, ServerTLSmode.OPTIONAL_MUTUAL})


def _fields(pem: str) -> list[tuple[str, CertificateFields]]:
    """The certificates of a text with their names; none if one cannot be read, which another problem reports."""
    from meshd.certs.x509.parser import certificates_of
    from meshd.errors import IdentityError

    try:
        return certificates_of(pem)
    except (IdentityError, ValueError):
        return []


@attrs.frozen
class Material:
    """A certificate of a Secret or of files. ``name`` describes its place."""

    name: str
    chain: str
    key: str = attrs.field(repr=False)
    renewed: bool = False


@attrs.frozen(eq=False)
class CertificateLookup:
    """Finds the certificates that resources name."""

    facts: AnalyzerContext

    @cached_property
    def secrets(self) -> dict[str, dict[str, Document]]:
        """The Secrets by name and namespace."""
        found: dict[str, dict[str, Document]] = {}
        for document in self.facts.all(Secret):
            found.setdefault(document.name, {})[document.namespace] = document
        return found

    @cached_property
    def authorities(self) -> dict[bytes, dict[str, None]]:
        """The CA certificates of all Secrets by their names: intermediates of chains, and trusted ones."""
        found: dict[bytes, dict[str, None]] = {}
        for document in self.facts.all(Secret):
            chain = _fields(value_of(document.resource, "tls.crt", "cert"))
            for text, fields in (*chain[1:], *_fields(value_of(document.resource, "ca.crt", "cacert"))):
                found.setdefault(fields.subject, {})[text] = None
        return found

    def issuers_of(self, chain: str) -> tuple[str, ...]:
        """The known CA certificates that may have signed a certificate of a chain."""
        return tuple(text for _, fields in _fields(chain) for text in self.authorities.get(fields.issuer, ()))

    def secret(self, name: str, *namespaces: str) -> Document | None:
        """A Secret by its name in a resource.

        Gateways read Secrets of their own namespace, which is often unknown here. If no given namespace has the
        Secret, it counts if only one namespace has it.
        """
        space, slash, short = name.partition("/")
        found = self.secrets.get(short if slash else name, {})
        if slash:
            return found.get(space)
        there = [found[each] for each in namespaces if each in found]
        return there[0] if there else next(iter(found.values())) if len(found) == 1 else None

    def of_secret(self, document: Document) -> Material:
        """The certificate of a Secret."""
        secret: Secret = document.resource
        certificate, key = value_of(secret, "tls.crt", "cert"), value_of(secret, "tls.key", "key")
        name = f"the Secret {document.namespace}/{document.name}"
        return Material(name, certificate, key, RENEWED_BY in document.annotations)

    def of_files(self, certificate: str, key: str) -> Material | None:
        """The certificate of files; None if this machine does not have them."""
        text = self.facts.read_file(certificate) if certificate else ""
        return Material(f"the file {certificate}", text, self.facts.read_file(key) if key else "") if text else None

    def problems(
        self, path: Path, served: Material, hosts: tuple[str, ...] = (), others: tuple[str, ...] = ()
    ) -> Iterator[Problem]:
        """The problems of a certificate with a key, in the form of findings."""
        from meshd.certs.tls.served import ServedCertificate, problems_of_certificate

        assert self.facts.now is not None
        certificate = ServedCertificate(
            chain=served.chain,
            key=served.key,
            hosts=hosts,
            others=others,
            known=self.issuers_of(served.chain),
            renewed=served.renewed,
        )
        found = problems_of_certificate(certificate, self.facts.now.timestamp())
        yield from (_problem(path, served.name, each) for each in found)

    def bundle(self, path: Path, name: str, text: str) -> Iterator[Problem]:
        """The problems of CA certificates."""
        from meshd.certs.tls.served import problems_of_authorities

        assert self.facts.now is not None
        found = problems_of_authorities(text, self.facts.now.timestamp()) if text else ()
        yield from (_problem(path, name, each) for each in found)


def _problem(path: Path, name: str, problem: CertificateProblem) -> Problem:
    code = CODES.get(problem.fault.value, UNUSABLE)
    message = f"{problem.about(f'the certificate of {name}')}; {problem.fix}"
    return meshd_problem(code, path, message if name in message else f"{name}: {message}", at_value=True)


def of_gateways(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds certificates of Gateways that clients refuse."""
    if facts.now is None:
        return
    look = CertificateLookup(facts)
    documents = facts.all(Gateway)
    called = _hosts_of_virtual_services(facts) if documents else {}
    servers = _servers_by_port(documents)
    for document in documents:
        hosts = called.get((document.namespace, document.name), ())
        for index, server in enumerate(document.resource.servers):
            if server.tls is not None and server.tls.mode in TERMINATED:
                found = _of_server(look, document, index, _called(server, hosts, servers))
                yield from findings_of(document, found)


def of_ingresses(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds certificates of Ingresses that clients refuse, if the gateways of this mesh serve them."""
    if facts.now is None:
        return
    look = CertificateLookup(facts)
    ingresses = [each for each in facts.kind("Ingress", INGRESS) if each.resource.get("spec", "tls")]
    classes = controllers(facts.kind("IngressClass", INGRESS))
    for document in ingresses:
        if not is_ours(document, classes, facts.mesh.config):
            continue
        for index, each in enumerate(document.resource.get("spec", "tls")):
            name, hosts = look_up(each, "secretName"), look_up(each, "hosts")
            secret = look.secret(str(name), ROOT_NAMESPACE, document.namespace) if name else None
            if secret is not None:
                served = tuple(map(str, hosts)) if isinstance(hosts, tuple) else ()
                problems = look.problems(("spec", "tls", index, "secretName"), look.of_secret(secret), served)
                yield from findings_of(document, problems)


def _hosts_of_virtual_services(facts: AnalyzerContext) -> dict[tuple[str, str], tuple[str, ...]]:
    """The hosts without a wildcard that VirtualServices have at each Gateway."""
    found: dict[tuple[str, str], list[str]] = {}
    for document in facts.all(VirtualService):
        hosts = [host for host in document.resource.hosts if "*" not in host and "." in host]
        for name in document.resource.gateways:
            found.setdefault(gateway_key(name, document.namespace), []).extend(hosts)
    return {key: tuple(hosts) for key, hosts in found.items()}


def _servers_by_port(documents: Iterable[Document]) -> dict[int, NameIndex[int]]:
    """The servers of all Gateways, by their port and hosts."""
    found: dict[int, list[tuple[str, int]]] = {}
    for document in documents:
        for server in document.resource.servers:
            hosts = (host.rpartition("/")[2] for host in server.hosts)
            found.setdefault(server.port.number, []).extend((host, id(server)) for host in hosts)
    return {port: NameIndex(pairs) for port, pairs in found.items()}


def _called(server: Server, hosts: tuple[str, ...], servers: dict[int, NameIndex[int]]) -> tuple[str, ...]:
    """The hosts for which clients need a certificate.

    For a wildcard, these are the hosts with routes, unless another server has them.
    """
    own = tuple(host.rpartition("/")[2] for host in server.hosts)
    wild = [host for host in own if host.startswith("*")]
    routed = [host for host in hosts if any(host.endswith(each[1:]) for each in wild)]
    index = servers[server.port.number]
    return (*own, *(host for host in routed if all(each == id(server) for each in index.covering(host))))


def _of_server(look: CertificateLookup, document: Document, index: int, hosts: tuple[str, ...]) -> Iterator[Problem]:
    tls: ServerTLSSettings = document.resource.servers[index].tls
    path: Path = ("spec", "servers", index, "tls")
    spaces = (*dict.fromkeys(each.namespace for each in look.facts.pods.select(document.resource.selector)),)
    found: list[tuple[Path, Material]] = []
    named = [((*path, "credentialName"), tls.credentialName)]
    named += [((*path, "credentialNames", at), each) for at, each in enumerate(tls.credentialNames)]
    for place, name in named:
        secret = look.secret(name, *spaces, document.namespace) if name else None
        if secret is None:
            continue
        unusable = tuple(unusable_credential(look.facts, place, secret.namespace, secret.name))
        yield from unusable
        if not unusable:
            found.append((place, look.of_secret(secret)))
        if tls.mode in VERIFIES_CLIENTS and not tls.caCertCredentialName:
            yield from _authorities(look, place, name, (*spaces, document.namespace))
    if tls.caCertCredentialName and tls.mode in VERIFIES_CLIENTS:
        yield from _authorities(
            look, (*path, "caCertCredentialName"), tls.caCertCredentialName, (*spaces, document.namespace)
        )
    if not any(name for _, name in named):
        found += _files_of(look, path, tls)
        if tls.caCertificates and tls.mode in VERIFIES_CLIENTS:
            text = look.facts.read_file(tls.caCertificates)
            yield from look.bundle((*path, "caCertificates"), f"the file {tls.caCertificates}", text)
    yield from _judged(look, found, hosts)


def _files_of(look: CertificateLookup, path: Path, tls: ServerTLSSettings) -> Iterator[tuple[Path, Material]]:
    places = [((*path, "serverCertificate"), tls.serverCertificate, tls.privateKey)]
    places += [
        ((*path, "tlsCertificates", at, "serverCertificate"), each.serverCertificate, each.privateKey)
        for at, each in enumerate(tls.tlsCertificates)
    ]
    for place, certificate, key in places:
        material = look.of_files(certificate, key)
        if material is not None:
            yield place, material


def _judged(look: CertificateLookup, found: list[tuple[Path, Material]], hosts: tuple[str, ...]) -> Iterator[Problem]:
    """The problems of all certificates of a server. Each client gets the one for its host."""
    for at, (place, material) in enumerate(found):
        others = tuple(each.chain for _, each in found if each is not material)
        yield from look.problems(place, material, () if at else hosts, others)


def _authorities(look: CertificateLookup, path: Path, name: str, spaces: tuple[str, ...]) -> Iterator[Problem]:
    """The problems of the CA certificates that belong to a Secret: its own, or those of another Secret."""
    for each in (f"{name.removesuffix(CA_SUFFIX)}{CA_SUFFIX}", name):
        secret = look.secret(each, *spaces)
        text = value_of(secret.resource, "ca.crt", "cacert") if secret is not None else ""
        if secret is not None and text:
            yield from look.bundle(path, f"the Secret {secret.namespace}/{secret.name}", text)
            return


def of_listeners(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds certificates of the Gateway API that clients refuse."""
    if facts.now is None:
        return
    look = CertificateLookup(facts)
    for document in (*facts.all(KubernetesGateway), *facts.all(ListenerSet)):
        for index, listener in enumerate(document.resource.listeners):
            found: list[tuple[Path, Material]] = []
            for at, each in enumerate(listener.tls.certificateRefs if listener.tls is not None else ()):
                secret = look.secrets.get(each.name, {}).get(each.namespace or document.namespace)
                # ``gateways`` reports those that cannot be used.
                if secret is not None and each.kind == "Secret" and not why_unusable(secret.resource, facts.now):
                    place = ("spec", "listeners", index, "tls", "certificateRefs", at)
                    found.append((place, look.of_secret(secret)))
            hosts = (listener.hostname,) if listener.hostname else ()
            yield from findings_of(document, _judged(look, found, hosts))


def of_clients(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds certificates of DestinationRules that servers refuse, and CA certificates that have expired."""
    if facts.now is None:
        return
    look = CertificateLookup(facts)
    for document in facts.all(DestinationRule):
        yield from findings_of(document, _of_rule(look, document))
    for document in facts.all(ConfigMap):
        if (document.namespace, document.name) != (ROOT_NAMESPACE, CONFIG_MAP) or document.resource.mesh is None:
            continue
        for each in document.resource.mesh.caCertificates:
            problems = look.bundle(("data", "mesh"), "caCertificates in the MeshConfig", each.pem or "")
            yield from findings_of(document, problems)


def _of_rule(look: CertificateLookup, document: Document) -> Iterator[Problem]:
    rule: DestinationRule = document.resource
    policies: list[tuple[Path, TrafficPolicy | None]] = [(("spec", "trafficPolicy"), rule.trafficPolicy)]
    policies += [(("spec", "subsets", at, "trafficPolicy"), each.trafficPolicy) for at, each in enumerate(rule.subsets)]
    for path, policy in policies:
        if policy is None:
            continue
        yield from _of_client(look, document, (*path, "tls"), policy.tls)
        for at, each in enumerate(policy.portLevelSettings):
            yield from _of_client(look, document, (*path, "portLevelSettings", at, "tls"), each.tls)


def _of_client(
    look: CertificateLookup, document: Document, path: Path, tls: ClientTLSSettings | None
) -> Iterator[Problem]:
    if tls is None or tls.mode not in {ClientTLSmode.SIMPLE, ClientTLSmode.MUTUAL}:
        return
    if tls.credentialName:
        place = (*path, "credentialName")
        secret = look.secret(tls.credentialName, document.namespace)
        if secret is not None and tls.mode is ClientTLSmode.MUTUAL:
            own = look.of_secret(secret)
            yield from look.problems(place, own) if own.chain else ()
        if not tls.insecureSkipVerify:
            yield from _authorities(look, place, tls.credentialName, (document.namespace,))
        return
    material = look.of_files(tls.clientCertificate, tls.privateKey) if tls.mode is ClientTLSmode.MUTUAL else None
    if material is not None:
        yield from look.problems((*path, "clientCertificate"), material)
    if tls.caCertificates and not tls.insecureSkipVerify:
        text = look.facts.read_file(tls.caCertificates)
        yield from look.bundle((*path, "caCertificates"), f"the file {tls.caCertificates}", text)


CREDENTIAL_UNUSED: Final = "MD0045"

CERTIFICATE_KEYS: Final = frozenset({"tls.crt", "cert"})


def credentials(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds Secrets with a certificate in the namespaces of gateways to which no resource refers."""
    gateways = {name for document in facts.all(Gateway) for name in _of_gateway(document)}
    if not gateways or facts.lost("Gateway", "DestinationRule"):
        return
    used = gateways | {name for document in facts.documents for name in _of_others(document)}
    secrets = facts.all(Secret)
    places = {document.namespace for document in secrets if document.name in gateways}
    for document in secrets:
        secret: Secret = document.resource
        names = {document.name, document.name.removesuffix(CA_SUFFIX)}
        holds = CERTIFICATE_KEYS & {*secret.data, *secret.stringData}
        if document.namespace in places and holds and not names & used:
            yield from findings_of(
                document,
                [
                    meshd_problem(
                        CREDENTIAL_UNUSED,
                        ("metadata", "name"),
                        "no Gateway uses this certificate as its credentialName: use it, or remove it",
                        at_value=True,
                    )
                ],
            )


def _of_gateway(document: Document) -> Iterator[str]:
    for server in document.resource.servers:
        if server.tls is not None:
            named = (server.tls.credentialName, server.tls.caCertCredentialName, *server.tls.credentialNames)
            yield from (name.rpartition("/")[2] for name in named if name)


def _of_others(document: Document) -> Iterator[str]:
    """The names of Secrets in other resources."""
    resource = document.resource
    if isinstance(resource, DestinationRule):
        policies = [resource.trafficPolicy, *(subset.trafficPolicy for subset in resource.subsets)]
        for policy in policies:
            blocks = [] if policy is None else [policy.tls, *(each.tls for each in policy.portLevelSettings)]
            yield from (tls.credentialName for tls in blocks if tls is not None and tls.credentialName)
    elif isinstance(resource, KubernetesGateway | ListenerSet):
        tls = (listener.tls for listener in resource.listeners)
        yield from (each.name for settings in tls if settings is not None for each in settings.certificateRefs)
        if isinstance(resource, KubernetesGateway) and resource.tls is not None:
            yield from _of_both_sides(resource.tls)
    elif isinstance(resource, UntypedResource):
        yield from _named(resource.content)


def _of_both_sides(tls: GatewayTLSConfig) -> Iterator[str]:
    """The certificates that a Gateway sends to backends, and those with which it verifies clients."""
    if tls.backend is not None and tls.backend.clientCertificateRef is not None:
        yield tls.backend.clientCertificateRef.name
    for each in (
        (tls.frontend.default, *(port.tls for port in tls.frontend.perPort)) if tls.frontend is not None else ()
    ):
        yield from (one.name for one in (each.validation.caCertificateRefs if each.validation is not None else ()))


def _named(value: Any) -> Iterator[str]:
    """The value of every ``secretName``."""
    for entry in (*(look_up(value, "spec", "tls") or ()), *_volumes(value)):
        name = look_up(entry, "secretName") or look_up(entry, "secret", "secretName")
        if isinstance(name, str):
            yield name


def _volumes(value: Any) -> tuple[Any, ...]:
    found = look_up(value, "spec", "volumes") or look_up(value, "spec", "template", "spec", "volumes")
    return found if isinstance(found, tuple) else ()


GATEWAY_CERTIFICATE_UNUSABLE: Final = "MD0076"


def gateways(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds certificates of Gateways and ListenerSets that cannot be used."""
    for document in (*facts.all(KubernetesGateway), *facts.all(ListenerSet)):
        yield from findings_of(document, _certificates(facts, document))
    for document in facts.all(KubernetesGateway):
        tls = document.resource.tls
        if tls is not None and tls.frontend is not None:
            yield from findings_of(document, _frontends(facts, document, tls.frontend))
        if tls is not None and tls.backend is not None and tls.backend.clientCertificateRef is not None:
            yield from findings_of(document, _shown(facts, document))


def _certificates(facts: AnalyzerContext, document: Document) -> Iterator[Problem]:
    for index, listener in enumerate(document.resource.listeners):
        for at, each in enumerate(listener.tls.certificateRefs if listener.tls is not None else ()):
            if (each.group or "core", each.kind) != ("core", "Secret"):
                continue  # Another finding reports that no gateway serves the listener.
            because = _fault_of_secret(facts, each.namespace or document.namespace, each.name)
            if because:
                path: Path = ("spec", "listeners", index, "tls", "certificateRefs", at)
                yield meshd_problem(
                    GATEWAY_CERTIFICATE_UNUSABLE,
                    path,
                    f"the gateway cannot send this certificate to clients: {because}",
                )


def _frontends(facts: AnalyzerContext, document: Document, frontend: FrontendTLSConfig) -> Iterator[Problem]:
    at: Path = ("spec", "tls", "frontend")
    places = [((*at, "default"), frontend.default)]
    places += [((*at, "perPort", index, "tls"), each.tls) for index, each in enumerate(frontend.perPort)]
    for path, tls in places:
        for index, each in enumerate(tls.validation.caCertificateRefs if tls.validation is not None else ()):
            because = fault_of_referenced_authorities(facts, each.kind, each.namespace or document.namespace, each.name)
            if because:
                here = (*path, "validation", "caCertificateRefs", index)
                yield meshd_problem(GATEWAY_CERTIFICATE_UNUSABLE, here, f"it cannot verify any client: {because}")


def _shown(facts: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Checks a Gateway's own certificate for backends."""
    reference = document.resource.tls.backend.clientCertificateRef
    namespace = reference.namespace or document.namespace
    because = _fault_of_secret(facts, namespace, reference.name)
    if not backend_certificate(document, Grants(facts.all(ReferenceGrant))):
        because = f"{document} may not refer to it: a ReferenceGrant in the namespace {namespace} must allow this"
        if reference.kind != "Secret":
            because = f"a {reference.kind} is not a Secret"
    if because:
        path: Path = ("spec", "tls", "backend", "clientCertificateRef")
        yield meshd_problem(
            GATEWAY_CERTIFICATE_UNUSABLE, path, f"the gateway sends no certificate to backends: {because}"
        )


def knows_kind_in(facts: AnalyzerContext, kind: str, namespace: str) -> bool:
    """Whether resources of this kind are part of the analysed ones.

    If a namespace has none, they are kept elsewhere.
    """
    return not facts.lost(kind) and any(each.namespace == namespace for each in facts.kind(kind))


def _fault_of_secret(facts: AnalyzerContext, namespace: str, name: str) -> str:
    """The problem with a Secret's certificate; "" if there is none, or if this is unknown."""
    found = facts.secrets.get((namespace, name))
    if found is not None:
        return why_unusable(found, facts.now)
    missing = knows_kind_in(facts, "Secret", namespace) and not facts.has("Secret", "", namespace, name)
    return f"there is no Secret {namespace}/{name}" if missing else ""


def fault_of_referenced_authorities(facts: AnalyzerContext, kind: str, namespace: str, name: str) -> str:
    """The problem with CA certificates in a ConfigMap or a Secret; "" if there is none, or if this is unknown."""
    if kind not in {"ConfigMap", "Secret"}:
        return ""
    resource = next(
        (each.resource for each in facts.kind(kind) if (each.namespace, each.name) == (namespace, name)), None
    )
    if resource is None:
        return f"there is no {kind} {namespace}/{name}" if knows_kind_in(facts, kind, namespace) else ""
    secret = Secret(stringData=resource.data) if isinstance(resource, ConfigMap) else resource
    text = value_of(secret, "ca.crt", "cacert")
    if not text:
        return f"{kind} {namespace}/{name} has no CA certificates (ca.crt, or cacert)"
    # The library is large, so it is loaded only if there are certificates.
    from meshd.certs.x509.parser import fault_of_roots
    from meshd.errors import IdentityError

    try:
        fault = fault_of_roots(text, facts.now.timestamp() if facts.now is not None else 0.0, pinned=True)
    except (IdentityError, ValueError):
        fault = "its certificates cannot be read"
    return f"{kind} {namespace}/{name}: {fault}" if fault else ""
