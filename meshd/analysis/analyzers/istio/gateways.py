"""Gateways: their workloads, ports and certificates, and conflicts between them. Pure.

Source: Istio's ``analyzers/gateway``, ``pilot/pkg/credentials/kube`` and ``pilot/pkg/xds/sds.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Final, TypeAlias

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.analysis.analyzers.istio.services import ServiceIndex
from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import Secret, Service
from meshd.config.kinds.networking.proxies import Gateway, ServerTLSSettings
from meshd.config.kinds.problems import Problem, error, warning
from meshd.config.model.discovery.kubernetes import GATEWAY_LABELS, GATEWAY_NAMESPACE, KnownWorkload, labels_text
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.model.secrets import value_of
from meshd.config.yaml.document import Document, Path

# Checks whether a gateway can use the certificate in a Secret.


def why_unusable(secret: Secret, now: datetime | None) -> str:
    """Why a gateway cannot use the certificate of a Secret; "" if it can.

    Istio does not compare the certificate with its key. ``meshd_analyzers.certificates`` does.

    Args:
        secret: The Secret.
        now: The current time. With None, the expiry is not checked.
    """
    certificate, key = value_of(secret, "tls.crt", "cert"), value_of(secret, "tls.key", "key")
    if not certificate:
        return "it has no certificate (tls.crt, or cert)"
    if not key:
        return "it has no private key (tls.key, or key)"
    # The library is large, so it is loaded only if there are Secrets.
    from meshd.certs.tls.served import CertificateFault, ServedCertificate, problems_of_certificate

    found = problems_of_certificate(ServedCertificate(chain=certificate), now.timestamp() if now is not None else None)
    worst = next((each for each in found if each.fatal), None)
    if worst is None:
        return ""
    if worst.fault is CertificateFault.UNREADABLE:
        return "its certificate cannot be read"
    return worst.about("its certificate")


# Checks Gateways: their workloads, ports and certificates, and conflicts between them.

NOT_FOUND = "IST0101"
SAME_CERTIFICATE = "IST0138"
CONFLICTING = "IST0145"
BAD_CREDENTIAL = "IST0161"
PORT_NOT_ON_SERVICE = "IST0162"

USUAL_PORTS: Final = frozenset({80, 443, 8080, 8443, 15012, 15017, 15021, 15443, 31400})
"""The ports of the Service of Istio's own ingress gateway, in its older and newer releases.

Istio's analysis knows only four of them, and reports port 8080 of its own Bookinfo example.
"""


def workload_ports(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds Gateways without a workload, and ports that no Service of the workload has."""
    services = ServiceIndex(facts.all(Service))
    for document in facts.all(Gateway):
        yield from findings_of(document, _ports(facts, services, document))


def _ports(facts: AnalyzerContext, services: ServiceIndex, document: Document) -> Iterator[Problem]:
    gateway: Gateway = document.resource
    workloads = facts.pods.select(gateway.selector)
    if not workloads:
        yield _no_workload(gateway)
        return
    offered = set(USUAL_PORTS if _is_usual(facts, gateway, workloads) else ())
    for known in workloads:
        for service in services.in_front_of(known):
            for port in service.resource.ports:
                if port.protocol in {"", "TCP"}:
                    # A Gateway may use either number: proxies translate a Service's port to its target port.
                    offered |= {port.port, _number(port.targetPort) or port.port}
    if not offered and all(known.document is not None and not known.is_pod for known in workloads):
        return
    told_of: set[int] = set()
    for index, server in enumerate(gateway.servers):
        number = server.port.number
        if number not in offered and number not in told_of:
            told_of.add(number)
            yield warning(
                ("spec", "servers", index, "port", "number"),
                f"no Service of the workload ({labels_text(gateway.selector)}) has port {number}, so clients "
                "cannot reach this port through a Service",
                at_value=True,
                code=PORT_NOT_ON_SERVICE,
            )


def _is_usual(facts: AnalyzerContext, gateway: Gateway, workloads: Iterable[KnownWorkload]) -> bool:
    """Whether the Service of Istio's own ingress gateway selects one of them, although no resource describes it.

    Its default workload counts even if other workloads have the same label.
    """
    if facts.has("Service", "", GATEWAY_NAMESPACE, "istio-ingressgateway"):
        return False
    return selects(gateway.selector.items(), GATEWAY_LABELS) or any(
        known.namespace == GATEWAY_NAMESPACE and known.labels.get("istio") == "ingressgateway" for known in workloads
    )


def _number(target: int | str | None) -> int:
    """A port's number; 0 if it has only a name."""
    text = str(target)
    return int(text) if text.isascii() and text.isdigit() else 0


def _no_workload(gateway: Gateway) -> Problem:
    selector = labels_text(gateway.selector)
    message = f"no workload has the labels {selector}, so no gateway serves this Gateway resource"
    return error(("spec", "selector"), message, code=NOT_FOUND)


def credentials(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds Secrets that do not exist or have no usable certificate."""
    for document in facts.all(Gateway):
        yield from findings_of(document, _credentials(facts, document))


def _credentials(facts: AnalyzerContext, document: Document) -> Iterator[Problem]:
    gateway: Gateway = document.resource
    workloads = facts.pods.select(gateway.selector)
    if not workloads:
        yield _no_workload(gateway)
        return
    # Each gateway reads Secrets of its own namespace.
    namespaces = tuple(dict.fromkeys(each.namespace for each in workloads))
    for index, server in enumerate(gateway.servers):
        if server.tls is None:
            continue
        path: Path = ("spec", "servers", index, "tls")
        named: list[tuple[Path, str]] = (
            [((*path, "credentialName"), server.tls.credentialName)] if server.tls.credentialName else []
        )
        named += [((*path, "credentialNames", at), each) for at, each in enumerate(server.tls.credentialNames)]
        for place, name in named:
            space, slash, short = name.partition("/")
            for each in (space,) if slash else namespaces:
                yield from _credential(facts, place, each, short if slash else name)


def _credential(facts: AnalyzerContext, place: Path, namespace: str, name: str) -> Iterator[Problem]:
    secret = facts.secrets.get((namespace, name))
    if secret is not None:
        yield from unusable_credential(facts, place, namespace, name)
    elif not facts.has("Secret", "", namespace, name):
        message = (
            f'there is no Secret "{name}" in namespace {namespace}, where the gateway reads it: TLS handshakes fail'
        )
        yield error(place, message, code=NOT_FOUND)


def unusable_credential(facts: AnalyzerContext, place: Path, namespace: str, name: str) -> Iterator[Problem]:
    """The reason why a gateway cannot use the certificate of an existing Secret."""
    why = why_unusable(facts.secrets[namespace, name], facts.now)
    if why:
        yield error(place, f"the Secret {namespace}/{name} is not usable: {why}", code=BAD_CREDENTIAL)


def same_certificates(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds one certificate in two Gateways of a workload.

    Clients then reuse an HTTP/2 connection for hosts of the other Gateway.
    """
    with_tls = [document for document in facts.all(Gateway) if any(server.tls for server in document.resource.servers)]
    by_certificate: dict[tuple[str, ...], list[Document]] = {}
    for document in with_tls:
        for identity in {each for server in document.resource.servers if (each := _certificate(server.tls))}:
            by_certificate.setdefault(identity, []).append(document)
    for document in with_tls:
        gateway: Gateway = document.resource
        others = {
            other.key: other
            for server in gateway.servers
            for other in by_certificate.get(_certificate(server.tls), ())
            if other is not document and gateway.selector.items() <= other.resource.selector.items()
        }
        for other in sorted(others.values(), key=lambda each: (each.namespace, each.name)):
            problem = warning(
                ("metadata", "name"),
                f"{document.namespace}/{document.name} and {other.namespace}/{other.name} use the same "
                "certificate: clients that reuse an HTTP/2 connection for both may get 404",
                code=SAME_CERTIFICATE,
            )
            yield from findings_of(document, (problem,))


def _certificate(tls: ServerTLSSettings | None) -> tuple[str, ...]:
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


def conflicts(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds Gateways of one workload that have the same host on the same port."""
    claims: dict[Claim, dict[Selector, list[Document]]] = {}
    for document in facts.all(Gateway):
        for server in document.resource.servers:
            for host in server.hosts:
                book = claims.setdefault((server.port.number, server.bind, host), {})
                book.setdefault(document.resource.selector, []).append(document)
    for document in facts.all(Gateway):
        yield from findings_of(document, _conflicts(facts, document, claims))


def _conflicts(
    facts: AnalyzerContext, document: Document, claims: dict[Claim, dict[Selector, list[Document]]]
) -> Iterator[Problem]:
    gateway: Gateway = document.resource
    for index, server in enumerate(gateway.servers):
        number = server.port.number
        rivals = {
            f"{other.namespace}/{other.name}"
            for host in server.hosts
            for selector, others in claims[number, server.bind, host].items()
            if _same_workload(facts, gateway.selector, selector)
            for other in others
            if other is not document
        }
        if rivals:
            yield error(
                ("spec", "servers", index),
                f"conflicts with {', '.join(sorted(rivals))}: both have the same workload "
                f"({labels_text(gateway.selector)}), port {number} and hosts ({', '.join(server.hosts)})",
                code=CONFLICTING,
                at_value=False,
            )


def _same_workload(facts: AnalyzerContext, one: Selector, other: Selector) -> bool:
    """Whether two selectors select the same workload.

    They do if they are equal, or if one adds labels and some workload has all of them.
    """
    if one == other:
        return True
    narrower, wider = (one, other) if len(one) > len(other) else (other, one)
    # Only one label of Istio's default gateway is certain.
    return wider.items() <= narrower.items() and any(
        known.document is not None or narrower.keys() <= {"istio"} for known in facts.pods.select(narrower)
    )
