"""Certificates in Secrets and files that Gateways, DestinationRules and the MeshConfig name: missing and unused ones, and those that clients or servers refuse, now or soon. Pure.

``meshd.certs.tls.served`` decides about each certificate. The analyzers need the current time, and load
the library for certificates only if there is one.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, for_each
from meshd.analysis.analyzers.fields import ingress_secrets
from meshd.analysis.analyzers.index import covering_keys, host_key, tls_blocks
from meshd.analysis.analyzers.istio.gateways import (
    BAD_CREDENTIAL,
    credential_names,
    secret_problem,
    unusable_credential,
)
from meshd.analysis.analyzers.istio.virtual_services import gateway_key
from meshd.certs.x509.crl import expiry_of_lists, read_lists
from meshd.certs.x509.parser import certificates_of, fault_of_roots
from meshd.config.compiler.tls import CLIENT_MODES
from meshd.config.kinds.fields import UntypedResource, look_up, look_up_list
from meshd.config.kinds.gateway_api.gateway import Gateway as KubernetesGateway
from meshd.config.kinds.gateway_api.gateway import GatewayTLSConfig, ListenerSet
from meshd.config.kinds.gateway_api.references import ReferenceGrant
from meshd.config.kinds.kubernetes import ConfigMap, Secret
from meshd.config.kinds.networking.destination_rule import ClientTLSmode, ClientTLSSettings, DestinationRule
from meshd.config.kinds.networking.proxies import Gateway, Server, ServerTLSmode, ServerTLSSettings
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import ANY_RESOURCE, Level, MissingKind, MissingTarget, Problem, with_paths
from meshd.config.kinds.registry import CORE, INGRESS
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.backends import Grants
from meshd.config.model.gateway_api.tls import backend_certificate
from meshd.config.model.hosts import covers
from meshd.config.model.routing.ingress import controllers, serves_ingress
from meshd.config.model.secrets import CA_SUFFIX, value_of
from meshd.config.model.settings import CONFIG_MAP, ROOT_NAMESPACE
from meshd.config.yaml.document import Document, Key, Path
from meshd.errors import IdentityError
from meshd.grouping import grouped

if TYPE_CHECKING:
    from meshd.certs.tls.served import CertificateProblem
    from meshd.certs.x509.parser import CertificateFields

CREDENTIAL_UNUSED: Final = Code(
    "MD0045",
    "CredentialUnused",
    Level.INFO,
    "A Secret in the namespace of the gateways has a certificate that no Gateway uses.",
    "Set it as a credentialName, or remove it.",
)
GATEWAY_CERTIFICATE_UNUSABLE: Final = Code(
    "MD0076",
    "GatewayCertificateUnusable",
    Level.WARNING,
    "A certificate in a resource of the Gateway API cannot be used. Connections that need it are refused, because "
    "proxies never accept a peer without verification. The level is Error if the Secret or ConfigMap is missing.",
    "Correct the name, or correct the Secret (tls.crt, tls.key) or ConfigMap (ca.crt).",
)
UNUSABLE: Final = Code(
    "MD0140",
    "CertificateUnusable",
    Level.ERROR,
    "A certificate cannot be used: it has expired, is not valid yet, belongs to another key, or cannot be read. The "
    "other side refuses it, or no server can be verified with it. An expired revocation list is a warning: the proxy "
    "refuses all certificates of its CA.",
    "Renew it, or use the key with which it was requested.",
)
EXPIRES_SOON: Final = Code(
    "MD0141",
    "CertificateExpiresSoon",
    Level.WARNING,
    "A certificate or a revocation list is in the last fifth of its lifetime, and expires within two weeks. If a "
    "program renews it, the renewal has failed.",
    "Renew the certificate or list before that time. Gateways use the new one without a restart.",
)
OTHER_HOST: Final = Code(
    "MD0142",
    "CertificateOfOtherHost",
    Level.WARNING,
    "The certificate of a gateway is not valid for one of its hosts. Browsers and other clients refuse it there.",
    "Request a certificate with these names as subjectAltName, or correct the hosts of the Gateway.",
)
INCOMPLETE_CHAIN: Final = Code(
    "MD0143",
    "CertificateChainIncomplete",
    Level.WARNING,
    "A gateway does not send the certificate of the intermediate CA that signed its own certificate. Many clients, "
    "such as curl, then refuse it, although some browsers accept it.",
    "Append the certificate of the intermediate CA to tls.crt, after the certificate of the server.",
)
UNUSABLE_ISSUER: Final = Code(
    "MD0149",
    "CertificateIssuerUnusable",
    Level.WARNING,
    "A CA certificate in a chain has expired, or must not sign the certificate below it. Clients refuse the chain, "
    "unless they trust that CA or one below it directly. This is usual for the old cross-signed copy of a root.",
    "Remove a cross-signed copy that your clients do not need. Otherwise get the current chain from your CA.",
)
OTHER_PURPOSE: Final = Code(
    "MD0350",
    "CertificateOfOtherPurpose",
    Level.WARNING,
    "The key usages of a certificate, or of a CA above it, do not allow its side of TLS. A gateway's certificate needs "
    "serverAuth, and a client certificate for MUTUAL needs clientAuth. Nearly all peers refuse it.",
    "Request a certificate with this usage. Public CAs such as Let's Encrypt issue no client certificates.",
)


FAULT_CODES: Final = {
    "expires-soon": EXPIRES_SOON,
    "other-host": OTHER_HOST,
    "other-purpose": OTHER_PURPOSE,
    "incomplete-chain": INCOMPLETE_CHAIN,
    "unusable-issuer": UNUSABLE_ISSUER,
}
"""The codes of faults. All others make a certificate unusable."""
SERVER_CODES: Final = (UNUSABLE, *FAULT_CODES.values())

TERMINATING_MODES: Final = frozenset({ServerTLSmode.SIMPLE, ServerTLSmode.MUTUAL, ServerTLSmode.OPTIONAL_MUTUAL})


def _parse_certificates(pem: str) -> list[tuple[str, CertificateFields]]:
    """The certificates of a text with their names; none if one cannot be read, which another problem reports."""
    try:
        return certificates_of(pem)
    except (IdentityError, ValueError):
        return []


def _by_name(document: Document) -> Iterable[Hashable]:
    return (document.name,)


def _authorities_of(document: Document) -> Mapping[bytes, Sequence[str]]:
    """The CA certificates of a Secret by their names: trusted ones, roots, and the issuer of its certificate.

    The other certificates of its chain may be cross-signed copies of a root, which other chains do not need.
    """
    chain = _parse_certificates(value_of(document.resource, "tls.crt", "cert"))
    issuers = {fields.issuer for _, fields in chain if not fields.is_ca}
    chain = [each for each in chain[1:] if each[1].is_self_issued or each[1].subject in issuers]
    trusted = _parse_certificates(value_of(document.resource, "ca.crt", "cacert"))
    return grouped((fields.subject, text) for text, fields in (*chain, *trusted))


def _authorities(context: AnalyzerContext, subject: bytes) -> tuple[str, ...]:
    """The CA certificates of all Secrets with this name."""
    secrets = context.by(_authorities_of, Secret).get(subject)
    return tuple(
        {text: None for each in secrets for text in context.resources.converted(_authorities_of, each)[subject]}
    )


@attrs.frozen
class KeyPair:
    """A certificate of a Secret or of files. ``name`` describes its place."""

    name: str
    chain: str
    key: str = attrs.field(repr=False)


@attrs.frozen(eq=False)
class CertificateLookup:
    """Finds the certificates that resources name."""

    context: AnalyzerContext

    def issuers_of(self, chain: str) -> tuple[str, ...]:
        """The known CA certificates that may have signed a certificate of a chain, and their own issuers."""
        direct = self._direct_issuers(chain)
        return tuple(dict.fromkeys((*direct, *(each for text in direct for each in self._direct_issuers(text)))))

    def _direct_issuers(self, pem: str) -> list[str]:
        names = dict.fromkeys(fields.issuer for _, fields in _parse_certificates(pem))
        return [text for name in names for text in self.context.derived(_authorities, name)]

    def secret(self, name: str, *namespaces: str) -> Document | None:
        """A Secret by its name in a resource.

        Gateways read Secrets of their own namespace, which is often unknown here. If no given namespace has the
        Secret, it counts if only one namespace has it.
        """
        prefix, slash, short = name.partition("/")
        for namespace in (prefix,) if slash else namespaces:
            document = self.context.by_key.get(Key(CORE, "Secret", namespace, short if slash else name))
            if document is not None and isinstance(document.resource, Secret):
                return document
        secrets = () if slash else self.context.by(_by_name, Secret).get(name)
        return secrets[0] if len(secrets) == 1 else None

    def of_secret(self, document: Document) -> KeyPair:
        """The certificate of a Secret."""
        secret: Secret = document.resource
        certificate, key = value_of(secret, "tls.crt", "cert"), value_of(secret, "tls.key", "key")
        name = f"the Secret {document.namespace}/{document.name}"
        return KeyPair(name, certificate, key)

    def of_files(self, certificate: str, key: str) -> KeyPair | None:
        """The certificate of files; None if this machine does not have them."""
        text = self.context.read_file(certificate) if certificate else ""
        return KeyPair(f"the file {certificate}", text, self.context.read_file(key) if key else "") if text else None

    def problems(
        self,
        path: Path,
        served: KeyPair,
        hosts: tuple[str, ...] = (),
        others: tuple[str, ...] = (),
        *,
        is_client: bool = False,
    ) -> Iterator[Problem]:
        """The problems of a certificate with a key, in the form of findings."""
        from meshd.certs.tls.served import ServedCertificate, problems_of_certificate

        assert self.context.now is not None
        certificate = ServedCertificate(
            chain=served.chain,
            key=served.key,
            hosts=hosts,
            others=others,
            known=self.issuers_of(served.chain),
            is_client=is_client,
        )
        problems = problems_of_certificate(certificate, self.context.now.timestamp())
        yield from (_certificate_problem(path, served.name, each) for each in problems)

    def ca_problems(self, path: Path, name: str, text: str) -> Iterator[Problem]:
        """The problems of CA certificates."""
        from meshd.certs.tls.served import problems_of_authorities

        assert self.context.now is not None
        problems = problems_of_authorities(text, self.context.now.timestamp()) if text else ()
        yield from (_certificate_problem(path, name, each) for each in problems)

    def revocation_problems(self, path: Path, name: str, *texts: str) -> Iterator[Problem]:
        """The problem of PEM texts in which the newest revocation list of a CA has expired, or soon will."""
        assert self.context.now is not None
        try:
            lists = read_lists("\n".join(texts))
        except IdentityError:
            # Most texts have no list, and proxies report an unreadable one.
            return
        expiry, now = expiry_of_lists(lists), self.context.now.timestamp()
        if state := expiry.describe(now):
            code, link = (UNUSABLE, "so") if now > expiry.expires_at else (EXPIRES_SOON, "and then")
            message = (
                f"a revocation list in {name} {state}, {link} all certificates of its CA are refused; replace it with "
                "a current list from the CA"
            )
            yield code.problem(path, message, at_value=True, level=Level.WARNING)


def _certificate_problem(path: Path, name: str, problem: CertificateProblem) -> Problem:
    code = FAULT_CODES.get(problem.fault.value, UNUSABLE)
    message = f"{problem.about(f'the certificate of {name}')}; {problem.hint}"
    return code.problem(path, message if name in message else f"{name}: {message}", at_value=True)


@analyzer(
    "meshd.ServedCertificates",
    "clients accept the certificates of gateways, for all their hosts and for long enough",
    BAD_CREDENTIAL,
    *SERVER_CODES,
)
@for_each(Gateway)
def check_gateway_certificates(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds certificates of Gateways that clients refuse."""
    for index, server in enumerate(document.resource.servers if context.now is not None else ()):
        if server.tls is not None and server.tls.mode in TERMINATING_MODES:
            hosts = _served_hosts(context, document, index)
            yield from _check_server(CertificateLookup(context), document, index, hosts)


@analyzer("meshd.IngressCertificates", "clients accept the certificates of Ingresses", *SERVER_CODES)
@for_each("Ingress")
def check_ingress_certificates(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds certificates of Ingresses that clients refuse, if the gateways of this mesh serve them."""
    entries = look_up_list(document.resource.get("spec", "tls")) if document.key.group == INGRESS else ()
    if context.now is None or not entries:
        return
    lookup, classes = CertificateLookup(context), controllers(context.kind("IngressClass", INGRESS))
    for index, each in enumerate(entries if serves_ingress(document, classes, context.mesh.config) else ()):
        name, hosts = look_up(each, "secretName"), look_up(each, "hosts")
        secret = lookup.secret(str(name), ROOT_NAMESPACE, document.namespace) if name else None
        if secret is not None:
            served = tuple(map(str, hosts)) if isinstance(hosts, tuple) else ()
            yield from lookup.problems(("spec", "tls", index, "secretName"), lookup.of_secret(secret), served)


def _by_gateway(document: Document) -> Iterable[Hashable]:
    return (gateway_key(name, document.namespace) for name in document.resource.gateways)


def _by_port_and_host(document: Document) -> Iterable[Hashable]:
    return ((server.port.number, host_key(host)) for server in document.resource.servers for host in _hosts_of(server))


def _hosts_of(server: Server) -> tuple[str, ...]:
    return tuple(host.rpartition("/")[2] for host in server.hosts)


def _served_hosts(context: AnalyzerContext, document: Document, index: int) -> tuple[str, ...]:
    """The hosts for which clients need a certificate.

    For a wildcard, these are the hosts with routes, unless another server has them.
    """
    server: Server = document.resource.servers[index]
    server_hosts = _hosts_of(server)
    ends = tuple(host[1:] for host in server_hosts if host.startswith("*"))
    services = context.by(_by_gateway, VirtualService).get((document.namespace, document.name)) if ends else ()
    hosts = (host for each in services for host in each.resource.hosts if "*" not in host and "." in host)
    return (
        *server_hosts,
        *(host for host in hosts if host.endswith(ends) and not _has_other_server(context, server, host)),
    )


def _has_other_server(context: AnalyzerContext, server: Server, host: str) -> bool:
    port, index = server.port.number, context.by(_by_port_and_host, Gateway)
    servers = (one for key in covering_keys(host) for each in index.get((port, key)) for one in each.resource.servers)
    return any(
        each is not server and each.port.number == port and any(covers(name, host) for name in _hosts_of(each))
        for each in servers
    )


def _check_server(
    lookup: CertificateLookup, document: Document, index: int, hosts: tuple[str, ...]
) -> Iterator[Problem]:
    tls: ServerTLSSettings = document.resource.servers[index].tls
    path: Path = ("spec", "servers", index, "tls")
    namespaces = (
        *(each.namespace for each in lookup.context.pods.select(document.resource.selector)),
        document.namespace,
    )
    key_pairs: list[tuple[Path, KeyPair]] = []
    named = [(field_path, name) for field_path, name in credential_names(tls, path) if name]
    for field_path, name in named:
        secret = lookup.secret(name, *namespaces)
        if secret is None:
            continue
        unusable = tuple(unusable_credential(lookup.context, field_path, secret.namespace, secret.name))
        yield from unusable
        if not unusable:
            key_pairs.append((field_path, lookup.of_secret(secret)))
        if tls.mode in CLIENT_MODES and not tls.caCertCredentialName:
            yield from _check_authorities(lookup, field_path, name, namespaces)
    if tls.caCertCredentialName and tls.mode in CLIENT_MODES:
        yield from _check_authorities(lookup, (*path, "caCertCredentialName"), tls.caCertCredentialName, namespaces)
    if not named:
        key_pairs += _file_key_pairs(lookup, path, tls)
        if tls.mode in CLIENT_MODES:
            yield from _check_authority_files(lookup, path, tls)
    yield from _server_problems(lookup, key_pairs, hosts)


def _file_key_pairs(lookup: CertificateLookup, path: Path, tls: ServerTLSSettings) -> Iterator[tuple[Path, KeyPair]]:
    entries = [((*path, "serverCertificate"), tls.serverCertificate, tls.privateKey)]
    entries += [
        ((*path, "tlsCertificates", index, "serverCertificate"), each.serverCertificate, each.privateKey)
        for index, each in enumerate(tls.tlsCertificates)
    ]
    for field_path, certificate, key in entries:
        key_pair = lookup.of_files(certificate, key)
        if key_pair is not None:
            yield field_path, key_pair


def _server_problems(
    lookup: CertificateLookup, key_pairs: list[tuple[Path, KeyPair]], hosts: tuple[str, ...]
) -> Iterator[Problem]:
    """The problems of all certificates of a server. Each client gets the one for its host."""
    for index, (field_path, key_pair) in enumerate(key_pairs):
        others = tuple(each.chain for _, each in key_pairs if each is not key_pair)
        yield from lookup.problems(field_path, key_pair, () if index else hosts, others)


def _check_authorities(
    lookup: CertificateLookup, path: Path, name: str, namespaces: tuple[str, ...]
) -> Iterator[Problem]:
    """The problems of the CA certificates that belong to a Secret: its own, or those of another Secret."""
    for each in (f"{name.removesuffix(CA_SUFFIX)}{CA_SUFFIX}", name):
        secret = lookup.secret(each, *namespaces)
        text = value_of(secret.resource, "ca.crt", "cacert") if secret is not None else ""
        if secret is not None and text:
            place = f"the Secret {secret.namespace}/{secret.name}"
            yield from lookup.ca_problems(path, place, text)
            yield from lookup.revocation_problems(path, place, text, value_of(secret.resource, "ca.crl", "crl"))
            return


def _check_authority_files(
    lookup: CertificateLookup, path: Path, tls: ServerTLSSettings | ClientTLSSettings
) -> Iterator[Problem]:
    """The problems of the files with CA certificates and revocation lists."""
    roots, lists = (lookup.context.read_file(each) if each else "" for each in (tls.caCertificates, tls.caCrl))
    if roots:
        yield from lookup.ca_problems((*path, "caCertificates"), f"the file {tls.caCertificates}", roots)
    field, file = ("caCrl", tls.caCrl) if lists else ("caCertificates", tls.caCertificates)
    yield from lookup.revocation_problems((*path, field), f"the file {file}", roots, lists)


@analyzer(
    "meshd.ListenerCertificates", "clients accept the certificates of listeners of the Gateway API", *SERVER_CODES
)
@for_each(KubernetesGateway, ListenerSet)
def check_listener_certificates(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds certificates of the Gateway API that clients or backends refuse."""
    lookup = CertificateLookup(context)
    for index, listener in enumerate(document.resource.listeners if context.now is not None else ()):
        key_pairs: list[tuple[Path, KeyPair]] = []
        for position, each in enumerate(listener.tls.certificateRefs if listener.tls is not None else ()):
            secret = lookup.secret(f"{each.namespace or document.namespace}/{each.name}")
            # ``check_certificate_refs`` reports those that cannot be used.
            if secret is not None and each.kind == "Secret" and not secret_problem(secret.resource, context.now):
                field_path = ("spec", "listeners", index, "tls", "certificateRefs", position)
                key_pairs.append((field_path, lookup.of_secret(secret)))
        yield from _server_problems(lookup, key_pairs, (listener.hostname,) if listener.hostname else ())
    tls = document.resource.tls if isinstance(document.resource, KubernetesGateway) else None
    reference = tls.backend.clientCertificateRef if tls is not None and tls.backend is not None else None
    if reference is not None and reference.kind == "Secret" and context.now is not None:
        secret = lookup.secret(f"{reference.namespace or document.namespace}/{reference.name}")
        if secret is not None and not secret_problem(secret.resource, context.now):
            path = ("spec", "tls", "backend", "clientCertificateRef")
            yield from lookup.problems(path, lookup.of_secret(secret), is_client=True)


@analyzer(
    "meshd.ClientCertificates",
    "servers accept the certificates of DestinationRules, and CA certificates have not expired",
    UNUSABLE,
    EXPIRES_SOON,
    OTHER_PURPOSE,
    INCOMPLETE_CHAIN,
    UNUSABLE_ISSUER,
)
@for_each(DestinationRule, ConfigMap)
def check_client_certificates(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds certificates of DestinationRules that servers refuse, and CA certificates that have expired."""
    if context.now is None:
        return
    lookup = CertificateLookup(context)
    if isinstance(document.resource, DestinationRule):
        for path, tls, _ in tls_blocks(document.resource):
            yield from _check_client_tls(lookup, document, path, tls)
    elif (document.namespace, document.name) == (ROOT_NAMESPACE, CONFIG_MAP) and document.resource.mesh is not None:
        for each in document.resource.mesh.caCertificates:
            yield from lookup.ca_problems(("data", "mesh"), "caCertificates in the MeshConfig", each.pem or "")


def _check_client_tls(
    lookup: CertificateLookup, document: Document, path: Path, tls: ClientTLSSettings
) -> Iterator[Problem]:
    if tls.mode not in {ClientTLSmode.SIMPLE, ClientTLSmode.MUTUAL}:
        return
    if tls.caCertCredentialName:
        ca_path = (*path, "caCertCredentialName")
        yield from _check_authorities(lookup, ca_path, tls.caCertCredentialName, (document.namespace,))
    if tls.credentialName:
        field_path = (*path, "credentialName")
        secret = lookup.secret(tls.credentialName, document.namespace)
        if secret is not None and tls.mode is ClientTLSmode.MUTUAL:
            from_secret = lookup.of_secret(secret)
            yield from lookup.problems(field_path, from_secret, is_client=True) if from_secret.chain else ()
        if not (tls.insecureSkipVerify or tls.caCertCredentialName):
            yield from _check_authorities(lookup, field_path, tls.credentialName, (document.namespace,))
        return
    key_pair = lookup.of_files(tls.clientCertificate, tls.privateKey) if tls.mode is ClientTLSmode.MUTUAL else None
    if key_pair is not None:
        yield from lookup.problems((*path, "clientCertificate"), key_pair, is_client=True)
    if not tls.insecureSkipVerify:
        yield from _check_authority_files(lookup, path, tls)


CERTIFICATE_KEYS: Final = frozenset({"tls.crt", "cert"})
_ISSUER_ANNOTATIONS: Final = frozenset(
    {"cert-manager.io/issuer", "cert-manager.io/cluster-issuer", "kubernetes.io/tls-acme"}
)


@analyzer("meshd.Credentials", "gateways use the certificates in their namespace", CREDENTIAL_UNUSED, delayed=True)
def unused_credentials(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds Secrets with a certificate in the namespaces of gateways to which no resource refers."""
    gateway_secrets = {name for document in context.all(Gateway) for name in _gateway_secret_names(document)}
    if not gateway_secrets or context.has_unreadable("Gateway", "DestinationRule"):
        return
    used = gateway_secrets | {name for document in context.documents for name in _other_secret_names(document)}
    secrets = context.all(Secret)
    namespaces = {document.namespace for document in secrets if document.name in gateway_secrets}
    for document in secrets:
        secret: Secret = document.resource
        names = {document.name, document.name.removesuffix(CA_SUFFIX)}
        has_certificate = CERTIFICATE_KEYS & {*secret.data, *secret.stringData}
        if document.namespace in namespaces and has_certificate and not names & used:
            message = "no Gateway uses this certificate as its credentialName: use it, or remove it"
            yield finding_of(document, CREDENTIAL_UNUSED.problem(("metadata", "name"), message, at_value=True))


def _gateway_secret_names(document: Document) -> Iterator[str]:
    for server in document.resource.servers:
        if server.tls is not None:
            named = (server.tls.credentialName, server.tls.caCertCredentialName, *server.tls.credentialNames)
            yield from (name.rpartition("/")[2] for name in named if name)


def _other_secret_names(document: Document) -> Iterator[str]:
    """The names of Secrets in other resources."""
    resource = document.resource
    if isinstance(resource, DestinationRule):
        for _, tls, _ in tls_blocks(resource):
            yield from filter(None, (tls.credentialName, tls.caCertCredentialName))
    elif isinstance(resource, KubernetesGateway | ListenerSet):
        yield from (each.name for _, each in certificate_refs(document))
        if isinstance(resource, KubernetesGateway) and resource.tls is not None:
            yield from _tls_secret_names(resource.tls)
    elif isinstance(resource, UntypedResource):
        yield from _secret_name_values(resource.content)


def _tls_secret_names(tls: GatewayTLSConfig) -> Iterator[str]:
    """The certificates that a Gateway sends to backends, and those with which it verifies clients."""
    if tls.backend is not None and tls.backend.clientCertificateRef is not None:
        yield tls.backend.clientCertificateRef.name
    yield from (each.name for _, each in frontend_ca_refs(tls))


def _secret_name_values(value: Any) -> Iterator[str]:
    for entry in (*(look_up(value, "spec", "tls") or ()), *_volumes(value)):
        name = look_up(entry, "secretName") or look_up(entry, "secret", "secretName")
        if isinstance(name, str):
            yield name


def _volumes(value: Any) -> tuple[Any, ...]:
    return look_up_list(value, "spec", "volumes") or look_up_list(value, "spec", "template", "spec", "volumes")


@analyzer(
    "meshd.GatewayCertificates",
    "certificates in resources of the Gateway API exist and are usable",
    GATEWAY_CERTIFICATE_UNUSABLE,
)
@for_each(KubernetesGateway, ListenerSet)
def check_certificate_refs(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds certificates of Gateways and ListenerSets that cannot be used."""
    for path, each in certificate_refs(document):
        if (each.group or "core", each.kind) != ("core", "Secret"):
            continue  # Another finding reports that no gateway serves the listener.
        namespace = each.namespace or document.namespace
        if reason := _secret_fault(context, namespace, each.name):
            message = f"the gateway cannot send this certificate to clients: {reason}"
            yield certificate_problem(context, path, message, Key(CORE, "Secret", namespace, each.name))
    tls = document.resource.tls if isinstance(document.resource, KubernetesGateway) else None
    for path, each in frontend_ca_refs(tls):
        key = Key(CORE, each.kind, each.namespace or document.namespace, each.name)
        if reason := ca_reference_fault(context, key.kind, key.namespace, key.name):
            yield certificate_problem(context, path, f"it cannot verify any client: {reason}", key)
    if tls is not None and tls.backend is not None and tls.backend.clientCertificateRef is not None:
        yield from _check_backend_certificate(context, document)


def certificate_refs(document: Document) -> Iterator[tuple[Path, Any]]:
    """The certificates of all listeners."""
    for path, listener in with_paths(document.resource.listeners, "spec", "listeners"):
        if listener.tls is not None:
            yield from with_paths(listener.tls.certificateRefs, *path, "tls", "certificateRefs")


def frontend_ca_refs(tls: GatewayTLSConfig | None) -> Iterator[tuple[Path, Any]]:
    """The CA certificates with which a Gateway verifies clients."""
    if tls is None or tls.frontend is None:
        return
    base: Path = ("spec", "tls", "frontend")
    entries = [((*base, "default"), tls.frontend.default)]
    entries += [((*base, "perPort", index, "tls"), each.tls) for index, each in enumerate(tls.frontend.perPort)]
    for path, each in entries:
        if each.validation is not None:
            yield from with_paths(each.validation.caCertificateRefs, *path, "validation", "caCertificateRefs")


def _check_backend_certificate(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Checks a Gateway's own certificate for backends."""
    reference = document.resource.tls.backend.clientCertificateRef
    namespace = reference.namespace or document.namespace
    reason = _secret_fault(context, namespace, reference.name)
    if not backend_certificate(document, Grants(context.all(ReferenceGrant))):
        reason = f"{document} may not refer to it: a ReferenceGrant in the namespace {namespace} must allow this"
        if reference.kind != "Secret":
            reason = f"a {reference.kind} is not a Secret"
    if reason:
        path: Path = ("spec", "tls", "backend", "clientCertificateRef")
        key = Key(CORE, "Secret", namespace, reference.name)
        yield certificate_problem(context, path, f"the gateway sends no certificate to backends: {reason}", key)


def certificate_problem(context: AnalyzerContext, path: Path, message: str, source: Key) -> Problem:
    """The problem of a reference to a Secret or a ConfigMap. A missing one is an error, as for a Gateway of Istio."""
    if source in context.by_key or source.kind not in {"Secret", "ConfigMap"}:
        return GATEWAY_CERTIFICATE_UNUSABLE.problem(path, message)
    missing = MissingTarget(MissingKind.SECRET, source.name) if source.kind == "Secret" else ANY_RESOURCE
    return GATEWAY_CERTIFICATE_UNUSABLE.problem(path, message, level=Level.ERROR, missing=missing)


def _knows_kind_in(context: AnalyzerContext, kind: str, namespace: str) -> bool:
    """Whether resources of this kind are part of the analysed ones.

    If a namespace has none, they are kept elsewhere.
    """
    return not context.has_unreadable(kind) and context.by(_by_kind_and_namespace).has((kind, namespace))


def _by_kind_and_namespace(document: Document) -> Iterable[Hashable]:
    return () if document.key.group else ((document.kind, document.namespace),)


def _secret_fault(context: AnalyzerContext, namespace: str, name: str) -> str:
    """The problem with a Secret's certificate; "" if there is none, or if this is unknown."""
    secret = context.secret(namespace, name)
    if secret is not None:
        return secret_problem(secret, context.now)
    is_known = context.in_files or _knows_kind_in(context, "Secret", namespace)
    return f"there is no Secret {namespace}/{name}" if is_known and not has_secret(context, namespace, name) else ""


def has_secret(context: AnalyzerContext, namespace: str, name: str) -> bool:
    """Whether a Secret exists, or another program will create it."""
    key = Key(CORE, "Secret", namespace, name)
    return context.has("Secret", CORE, namespace, name) or context.by(issued_secrets).has(key)


def issued_secrets(document: Document) -> Iterable[Key]:
    """The Secrets that cert-manager creates for an Ingress or a Gateway with one of its annotations."""
    if _ISSUER_ANNOTATIONS.isdisjoint(document.annotations):
        return ()
    names: list[str] = []
    if isinstance(document.resource, KubernetesGateway | ListenerSet):
        names = [reference.name for _, reference in certificate_refs(document)]
    elif isinstance(document.resource, UntypedResource):
        names = [name for _, name in ingress_secrets(document)]
    return [Key(CORE, "Secret", document.namespace, name) for name in names]


def ca_reference_fault(context: AnalyzerContext, kind: str, namespace: str, name: str) -> str:
    """The problem with CA certificates in a ConfigMap or a Secret; "" if there is none, or if this is unknown."""
    if kind not in {"ConfigMap", "Secret"}:
        return ""
    document = context.by_key.get(Key(CORE, kind, namespace, name))
    resource = None if document is None else document.resource
    if resource is None:
        return f"there is no {kind} {namespace}/{name}" if _knows_kind_in(context, kind, namespace) else ""
    secret = Secret(stringData=resource.data) if isinstance(resource, ConfigMap) else resource
    text = value_of(secret, "ca.crt", "cacert")
    if not text:
        return f"{kind} {namespace}/{name} has no CA certificates (ca.crt, or cacert)"
    try:
        fault = fault_of_roots(text, context.now.timestamp() if context.now is not None else 0.0, pinned=True)
    except (IdentityError, ValueError):
        fault = "its certificates cannot be read"
    return f"{kind} {namespace}/{name}: {fault}" if fault else ""
