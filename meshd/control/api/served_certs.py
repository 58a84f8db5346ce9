"""Judges the certificates that the proxies of the mesh serve to clients: those in Secrets, and those in files of their machines.

``meshd check``, ``meshd proxy-status`` and the console show the result. ``meshd analyze`` uses the same rules
(``certs/tls/served.py``). The certificates are judged for each request, because they expire without
any change of the configuration.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import attrs

from meshd.certs.tls.served import (
    CertificateFault,
    CertificateProblem,
    ServedCertificate,
    expiry_of,
    problems_of_certificate,
)
from meshd.errors import IdentityError
from meshd.protocol.messages.certs import FileCertificate
from meshd.protocol.messages.proxy import CertificateStatus, SecretResponse
from meshd.protocol.snapshot.matches import WORKLOAD, single_secrets
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, ACME_CHALLENGE, FILE_CERTIFICATE, Snapshot

MAX_LISTED_CERTIFICATES = 1000
"""The highest number of certificates in a response."""
MAX_LISTED_PROXIES = 100
"""The highest number of names of proxies for each certificate."""


@attrs.frozen
class ServerCertificates:
    """The certificates of one server: their names in the snapshot, and the hosts of the server (empty: all)."""

    names: tuple[str, ...]
    hosts: tuple[str, ...] = ()


def server_certificates(*halves: Snapshot) -> tuple[ServerCertificates, ...]:
    """Return the certificates that the listeners of a configuration serve, except that of the workload."""
    by_names: dict[tuple[str, ...], set[str]] = {}
    for listener in (each for half in halves for each in half.listeners):
        for chain in listener.every_chain:
            if chain.tls is None or chain.tls.certificate == WORKLOAD:
                continue
            if chain.tls.certificate.startswith(ACME_CHALLENGE):
                # Only the authority sees this certificate, and only for some seconds.
                continue
            named = (chain.tls.certificate, *chain.tls.certificates)
            names = tuple(single for each in named for single in single_secrets(each))
            by_names.setdefault(names, set()).update(chain.match.server_names or ("*",))
    return tuple(ServerCertificates(names, tuple(sorted(hosts))) for names, hosts in by_names.items())


@attrs.frozen
class ServingProxy:
    """A registered proxy with the certificates of its listeners."""

    name: str
    """As ``proxy-status`` shows it."""
    servers: tuple[ServerCertificates, ...]
    secret: Callable[[str], SecretResponse | None] = attrs.field(eq=False)
    """Returns a secret by its name in the snapshot."""
    place: Callable[[str], str] = attrs.field(eq=False)
    """Returns the name of a secret for operators."""
    files: tuple[FileCertificate, ...] = ()
    """Its last report. Older releases send none."""


@attrs.frozen
class NamedCertificate:
    """One certificate of a server, with the name for operators. ``problem``: what the proxy itself reports."""

    name: str
    certificate: ServedCertificate
    problem: str = ""
    missing: bool = False


def certificate_statuses(proxies: Iterable[ServingProxy], now: float) -> tuple[CertificateStatus, ...]:
    """Return the state of each served certificate, the worst first.

    Args:
        proxies: The connected proxies.
        now: Seconds since the epoch.
    """
    served: dict[NamedCertificate, list[str]] = {}
    for proxy in proxies:
        for each in _served_certificates(proxy):
            if each in served or len(served) < MAX_LISTED_CERTIFICATES:
                served.setdefault(each, []).append(proxy.name)
    statuses = (
        status_of_certificate(each, tuple(sorted(set(names)))[:MAX_LISTED_PROXIES], now)
        for each, names in served.items()
    )
    return tuple(sorted(statuses, key=certificate_order))


def certificate_order(status: CertificateStatus) -> tuple[int, float, str]:
    """The key that sorts the worst certificate first."""
    return ("error", "warning", "ok").index(status.state), status.expiry, status.name


def _served_certificates(proxy: ServingProxy) -> Iterator[NamedCertificate]:
    files = {each.name: each for each in proxy.files}
    for server in proxy.servers:
        served = [
            _file_certificate(name, files[name], proxy.name)
            if name.startswith(FILE_CERTIFICATE)
            else _secret_certificate(name, proxy)
            for name in server.names
            # An older proxy does not report its files, so nothing is known about them.
            if not name.startswith(FILE_CERTIFICATE) or name in files
        ]
        chains = tuple(each.certificate.chain for each in served)
        for index, each in enumerate(served):
            # The first one is responsible for the hosts for which none of them is valid.
            others = (*chains[:index], *chains[index + 1 :])
            certificate = attrs.evolve(each.certificate, hosts=() if index else server.hosts, others=others)
            yield attrs.evolve(each, certificate=certificate)


def _secret_certificate(name: str, proxy: ServingProxy) -> NamedCertificate:
    secret = proxy.secret(name)
    if name.startswith(ACME_CERTIFICATE):
        place = f"the automatic certificate of {name.removeprefix(ACME_CERTIFICATE)}"
        if secret is None:
            problem = "there is none yet; `meshd cert list` shows the reason"
            return NamedCertificate(place, ServedCertificate(chain=""), problem, missing=True)
        return NamedCertificate(place, ServedCertificate(chain=secret.certificate, key=secret.key))
    place = f"Secret {proxy.place(name)}"
    if secret is None or not secret.certificate:
        return NamedCertificate(place, ServedCertificate(chain=""), missing=True)
    return NamedCertificate(place, ServedCertificate(chain=secret.certificate, key=secret.key))


def _file_certificate(name: str, report: FileCertificate, proxy: str) -> NamedCertificate:
    certificate = ServedCertificate(chain=report.chain)
    return NamedCertificate(name_of_file(name, proxy), certificate, report.problem, not report.chain)


def name_of_file(name: str, proxy: str) -> str:
    """Return the name for operators of a certificate in a file, from its name in the snapshot."""
    return f"file {name.removeprefix(FILE_CERTIFICATE).partition('~')[0]} of {proxy}"


def status_of_certificate(served: NamedCertificate, proxies: tuple[str, ...], now: float) -> CertificateStatus:
    """Return the state of one certificate, with its most important problem."""
    hosts = served.certificate.hosts
    if served.missing:
        reason = served.problem or "there is no certificate in it, so TLS handshakes fail"
        return CertificateStatus(served.name, "error", proxies, hosts, problem=reason)
    problems = problems_of_certificate(served.certificate, now)
    if served.problem and not any(each.fatal for each in problems):
        # The proxy has the key, and knows whether it belongs to the certificate.
        key_problem = CertificateProblem(CertificateFault.OTHER_KEY, served.problem, "")
        problems = (key_problem, *problems)
    if not problems:
        return CertificateStatus(served.name, "ok", proxies, hosts, _expiry(served))
    worst = problems[0]
    state = "error" if worst.fatal else "warning"
    return CertificateStatus(served.name, state, proxies, hosts, _expiry(served), worst.message, worst.hint)


def _expiry(served: NamedCertificate) -> float:
    try:
        return expiry_of(served.certificate.chain)
    except IdentityError:
        return 0.0
