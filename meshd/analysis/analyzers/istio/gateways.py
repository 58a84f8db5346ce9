"""Gateways: their workloads, ports and certificates, and conflicts between them. Pure.

Source: Istio's ``analyzers/gateway``, ``pilot/pkg/credentials/kube`` and ``pilot/pkg/xds/sds.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Final, TypeAlias

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, findings_of, for_each
from meshd.analysis.analyzers.istio.services import selecting_services
from meshd.analysis.analyzers.istio.virtual_services import NOT_FOUND
from meshd.config.compiler.servers import PLAIN_HTTP
from meshd.config.kinds.fields import Map, look_up, look_up_list
from meshd.config.kinds.kubernetes import Secret
from meshd.config.kinds.networking.proxies import Gateway, Server, ServerTLSSettings
from meshd.config.kinds.problems import ANY_RESOURCE, Level, MissingKind, MissingTarget, Problem, with_paths
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import GATEWAY_LABELS, GATEWAY_PROXY, KnownWorkload, labels_text
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import GATEWAY_NAMESPACE
from meshd.config.model.secrets import value_of
from meshd.config.yaml.document import Document, Path
from meshd.pem import CERTIFICATE, pem_problem

SAME_CERTIFICATE: Final = Code(
    "IST0138",
    "GatewayDuplicateCertificate",
    Level.WARNING,
    "Two Gateways of a workload use the same certificate, so a client may send requests for one over its connection "
    "to the other.",
    "Put their servers into one Gateway, or use separate certificates.",
)
CONFLICTING_GATEWAYS: Final = Code(
    "IST0145",
    "ConflictingGateways",
    Level.ERROR,
    "Several Gateways of one workload have the same hosts on the same port. The workload uses only one of them. "
    "Servers for plain HTTP are merged instead: the level is then Info, or Warning if only some redirect to HTTPS.",
    "Merge their servers, or use different hosts or ports.",
)
BAD_CREDENTIAL: Final = Code(
    "IST0161",
    "InvalidGatewayCredential",
    Level.ERROR,
    "The Secret of a Gateway has no usable certificate and key.",
    "Put a valid certificate chain into tls.crt and its key into tls.key.",
)
PORT_NOT_ON_SERVICE: Final = Code(
    "IST0162",
    "GatewayPortNotDefinedOnService",
    Level.WARNING,
    "A Gateway listens on a port that no Service of its workload has.",
    "Add the port to the Service, or correct the port of the Gateway. A gateway outside Kubernetes needs no "
    "Service: hide the finding with -S IST0162.",
)


def secret_problem(secret: Secret, now: datetime | None) -> str:
    """Why a gateway cannot use the certificate of a Secret; "" if it can.

    Istio does not compare the certificate with its key. ``analyzers/meshd/certificates.py`` does.

    Args:
        secret: The Secret.
        now: The current time. With None, the expiry is not checked.
    """
    certificate, key = value_of(secret, "tls.crt", "cert"), value_of(secret, "tls.key", "key")
    if not certificate:
        return "it has no certificate (tls.crt, or cert)"
    if not key:
        return "it has no private key (tls.key, or key)"
    if problem := pem_problem(certificate, CERTIFICATE):
        return f"its certificate cannot be read, because it {problem}"
    # The library is large, so it is loaded only if there are Secrets.
    from meshd.certs.tls.served import CertificateFault, ServedCertificate, problems_of_certificate

    found = problems_of_certificate(ServedCertificate(chain=certificate), now.timestamp() if now is not None else None)
    fatal = next((each for each in found if each.fatal), None)
    if fatal is None:
        return ""
    if fatal.fault is CertificateFault.UNREADABLE:
        return "its certificate cannot be read"
    return fatal.about("its certificate")


DEFAULT_PORTS: Final = frozenset({80, 443, 8080, 8443, 15012, 15017, 15021, 15443, 31400})
"""The ports of the Service of Istio's own ingress gateway, in its older and newer releases.

Istio's analysis knows only four of them, and reports port 8080 of its own Bookinfo example.
"""


@analyzer(
    "gateway.IngressGatewayPortAnalyzer",
    "a Service of the gateway's workload has the ports of each Gateway",
    NOT_FOUND,
    PORT_NOT_ON_SERVICE,
    delayed=True,
)
@for_each(Gateway)
def check_workload_ports(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds Gateways without a workload, and ports that no Service of the workload has."""
    gateway: Gateway = document.resource
    workloads = context.pods.select(gateway.selector)
    is_registered = any(selects(gateway.selector.items(), dict(proxy.labels)) for proxy in context.registered_gateways)
    is_running = is_registered or not context.in_files
    if is_running:
        # Clients reach other gateways directly, and `meshd check` reports a Gateway without a proxy.
        workloads = tuple(each for each in workloads if _needs_service(context, each))
    if not workloads:
        yield from [] if is_running else [_no_workload_problem(gateway)]
        return
    # The Service of Istio's gateway does not lead to the one that replaces it.
    own = tuple(each for each in workloads if GATEWAY_PROXY in each.labels.items())
    workloads = own or workloads
    offered = set(DEFAULT_PORTS if not own and _has_default_service(context, gateway, workloads) else ())
    for workload in workloads:
        for service in selecting_services(context, workload):
            for port in service.resource.ports:
                if port.protocol in {"", "TCP"}:
                    # A Gateway may use either number: proxies translate a Service's port to its target port.
                    offered |= {port.port, _port_number(port.targetPort) or port.port}
    if not offered and all(workload.document is not None and not workload.is_pod for workload in workloads):
        return
    has_service = any(any(selecting_services(context, workload)) for workload in workloads)
    reported: set[int] = set()
    for index, server in enumerate(gateway.servers):
        number = server.port.number
        if number not in offered and number not in reported:
            reported.add(number)
            yield PORT_NOT_ON_SERVICE.problem(
                ("spec", "servers", index, "port", "number"),
                f"no Service of the workload ({labels_text(gateway.selector)}) has port {number}, so clients "
                "cannot reach this port through a Service",
                at_value=True,
                missing=None if has_service else ANY_RESOURCE,
            )


def _needs_service(context: AnalyzerContext, workload: KnownWorkload) -> bool:
    ports = (port for container in workload.containers for port in look_up_list(container, "ports"))
    uses_node = workload.spec.get("hostNetwork") or any(look_up(each, "hostPort") for each in ports)
    return bool(workload.containers) and not uses_node and any(selecting_services(context, workload))


def _has_default_service(context: AnalyzerContext, gateway: Gateway, workloads: Iterable[KnownWorkload]) -> bool:
    """Whether the Service of Istio's own ingress gateway selects one of them, although no resource describes it.

    Its default workload counts even if other workloads have the same label.
    """
    if not context.in_files or context.has("Service", "", GATEWAY_NAMESPACE, "istio-ingressgateway"):
        return False
    return selects(gateway.selector.items(), GATEWAY_LABELS) or any(
        workload.namespace == GATEWAY_NAMESPACE and workload.labels.get("istio") == "ingressgateway"
        for workload in workloads
    )


def _port_number(target: int | str | None) -> int:
    """A port's number; 0 if it has only a name."""
    text = str(target)
    return int(text) if text.isascii() and text.isdigit() else 0


def _no_workload_problem(gateway: Gateway) -> Problem:
    selector = labels_text(gateway.selector)
    message = f"no workload has the labels {selector}, so no gateway serves this Gateway resource"
    return NOT_FOUND.problem(
        ("spec", "selector"), message, at_value=True, missing=MissingTarget(MissingKind.GATEWAY_WORKLOAD)
    )


@analyzer(
    "gateway.SecretAnalyzer",
    "the certificates of Gateways exist and are usable",
    NOT_FOUND,
    BAD_CREDENTIAL,
    files_only="`meshd check` examines the certificates that the running gateways have, also automatic ones",
)
@for_each(Gateway)
def check_credentials(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds Secrets that do not exist or have no usable certificate."""
    gateway: Gateway = document.resource
    workloads = context.pods.select(gateway.selector)
    if not workloads:
        yield _no_workload_problem(gateway)
        return
    # Each gateway reads Secrets of its own namespace.
    namespaces = tuple(dict.fromkeys(each.namespace for each in workloads))
    for index, server in enumerate(gateway.servers):
        if server.tls is None:
            continue
        for path, name in credential_names(server.tls, ("spec", "servers", index, "tls")):
            namespace, slash, short = name.partition("/")
            for each in (namespace,) if slash else namespaces:
                yield from _check_secret(context, path, each, short if slash else name)


def credential_names(tls: ServerTLSSettings, path: Path) -> Iterator[tuple[Path, str]]:
    """The names of a server's Secrets, with their paths."""
    if tls.credentialName:
        yield (*path, "credentialName"), tls.credentialName
    yield from with_paths(tls.credentialNames, *path, "credentialNames")


def _check_secret(context: AnalyzerContext, path: Path, namespace: str, name: str) -> Iterator[Problem]:
    if context.secret(namespace, name) is not None:
        yield from unusable_credential(context, path, namespace, name)
    elif not context.has("Secret", "", namespace, name):
        message = (
            f'there is no Secret "{name}" in namespace {namespace}, where the gateway reads it: TLS handshakes fail'
        )
        yield NOT_FOUND.problem(path, message, at_value=True, missing=MissingTarget(MissingKind.SECRET, name))


def unusable_credential(context: AnalyzerContext, path: Path, namespace: str, name: str) -> Iterator[Problem]:
    """The reason why a gateway cannot use the certificate of an existing Secret."""
    secret = context.secret(namespace, name)
    if secret is not None and (reason := secret_problem(secret, context.now)):
        yield BAD_CREDENTIAL.problem(path, f"the Secret {namespace}/{name} is not usable: {reason}", at_value=True)


@analyzer("gateway.CertificateAnalyzer", "Gateways of one workload do not share a certificate", SAME_CERTIFICATE)
def duplicate_certificates(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds one certificate in two Gateways of a workload.

    Clients then reuse an HTTP/2 connection for hosts of the other Gateway.
    """
    with_tls = [
        document for document in context.all(Gateway) if any(server.tls for server in document.resource.servers)
    ]
    by_certificate: dict[tuple[str, ...], list[Document]] = {}
    for document in with_tls:
        for identity in {each for server in document.resource.servers if (each := _certificate_id(server.tls))}:
            by_certificate.setdefault(identity, []).append(document)
    for document in with_tls:
        gateway: Gateway = document.resource
        others = {
            other.key: other
            for server in gateway.servers
            for other in by_certificate.get(_certificate_id(server.tls), ())
            if other is not document and gateway.selector.items() <= other.resource.selector.items()
        }
        for other in sorted(others.values(), key=lambda each: (each.namespace, each.name)):
            problem = SAME_CERTIFICATE.problem(
                ("metadata", "name"),
                f"{document.qualified_name} and {other.qualified_name} use the same "
                "certificate: clients that reuse an HTTP/2 connection for both may get 404; merge the Gateways, or use separate certificates",
            )
            yield finding_of(document, problem)


def _certificate_id(tls: ServerTLSSettings | None) -> tuple[str, ...]:
    """Identifies the certificate of a server; () if that is not possible."""
    if tls is None:
        return ()
    if tls.credentialName:
        return (tls.credentialName,)
    if tls.serverCertificate and tls.privateKey:
        return (tls.serverCertificate, tls.privateKey)
    return ()


Claim: TypeAlias = tuple[int, str, str]
"""Port, bind address, and host as it is written."""
Selector: TypeAlias = Map[str, str]
Claims: TypeAlias = dict[Claim, dict[Selector, list[tuple[Document, Server]]]]


@analyzer(
    "gateway.ConflictingGatewayAnalyzer",
    "Gateways of one workload do not have the same hosts on one port",
    CONFLICTING_GATEWAYS,
)
def conflicting_gateways(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds Gateways of one workload that have the same host on the same port."""
    claims: Claims = {}
    for document in context.all(Gateway):
        for server in document.resource.servers:
            for host in server.hosts:
                by_selector = claims.setdefault((server.port.number, server.bind, host), {})
                by_selector.setdefault(document.resource.selector, []).append((document, server))
    for document in context.all(Gateway):
        yield from findings_of(document, _conflict_problems(context, document, claims))


def _conflict_problems(context: AnalyzerContext, document: Document, claims: Claims) -> Iterator[Problem]:
    gateway: Gateway = document.resource
    for index, server in enumerate(gateway.servers):
        number = server.port.number
        conflicting = [
            (other, other_server)
            for host in server.hosts
            for selector, others in claims[number, server.bind, host].items()
            if _select_same_workload(context, gateway.selector, selector)
            for other, other_server in others
            if other is not document
        ]
        if not conflicting:
            continue
        names = ", ".join(sorted({other.qualified_name for other, _ in conflicting}))
        overlap = f"both have the same workload ({labels_text(gateway.selector)}), port {number} and hosts ({', '.join(server.hosts)})"
        servers = (server, *(each for _, each in conflicting))
        if any(each.port.protocol.upper() not in PLAIN_HTTP for each in servers):
            level, message = Level.ERROR, f"conflicts with {names}: {overlap}; merge the servers"
        elif len({each.tls is not None and each.tls.httpsRedirect for each in servers}) > 1:
            level, message = Level.WARNING, f"conflicts with {names}: {overlap}, but only one has httpsRedirect"
        else:
            level, message = Level.INFO, f"overlaps with {names}: {overlap}, so the gateway serves the routes of both"
        yield CONFLICTING_GATEWAYS.problem(("spec", "servers", index), message, level=level)


def _select_same_workload(context: AnalyzerContext, first: Selector, other: Selector) -> bool:
    """Whether two selectors select the same workload.

    They do if they are equal, or if one adds labels and some workload has all of them.
    """
    if first == other:
        return True
    narrower, wider = (first, other) if len(first) > len(other) else (other, first)
    # Only one label of Istio's default gateway is certain.
    return wider.items() <= narrower.items() and any(
        workload.document is not None or narrower.keys() <= {"istio"} for workload in context.pods.select(narrower)
    )
