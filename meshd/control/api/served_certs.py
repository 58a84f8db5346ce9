"""Judges the certificates that the proxies of the mesh serve to clients: those in Secrets, in files, and from ACME.

The control plane knows what a proxy should serve, and the proxy reports where it does not (``protocol/messages/certs.py``).
``meshd check``, ``meshd proxy-status`` and the console show the result. ``meshd analyze`` uses the same rules
(``certs/tls/served.py``). The certificates are judged for each request, because they expire without
any change of the configuration.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple

import attrs

from meshd.certs.expiry import warning_start
from meshd.certs.tls.served import (
    CertificateFault,
    CertificateProblem,
    ServedCertificate,
    expiry_of,
    problems_of_certificate,
)
from meshd.certs.x509.parser import certificates_of
from meshd.errors import IdentityError
from meshd.protocol.messages.certs import ReportedCertificate
from meshd.protocol.messages.health import ERROR, OK, WARNING
from meshd.protocol.messages.proxy import CertificateStatus, SecretResponse
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, FILE_CERTIFICATE
from meshd.protocol.snapshot.servers import ServerCertificates
from meshd.text import first_names

MAX_LISTED_CERTIFICATES = 1000
"""The highest number of certificates in a response. All are judged, and the worst ones are listed."""
MAX_LISTED_PROXIES = 100
"""The highest number of names of proxies for each certificate."""

AUTOMATIC = "the automatic certificate of "
"""The beginning of a name for operators."""
PROXY_HINT = "correct the cause; if it is not in the configuration, read the proxy's log, and restart it"
FILES_HINT = "correct the files before the proxy restarts"
_NO_ROLE = "the service account of the gateway has no Role to list Secrets, so TLS handshakes fail"
_EMPTY = "there is no certificate in it, because tls.crt is empty or absent, so TLS handshakes fail"
_NO_REPORT = ReportedCertificate("")
_DATES = ("expires", "warning")

Order = Mapping[str, str]
"""A row of ``meshd cert list``."""


@attrs.frozen
class ServingProxy:
    """A registered proxy with the certificates of its listeners. Proxies that are equal are judged only once."""

    name: str = attrs.field(eq=False)
    """As ``proxy-status`` shows it."""
    servers: tuple[ServerCertificates, ...]
    secret: Callable[[str], SecretResponse | None] = attrs.field(eq=False)
    """Returns a secret by its name in the snapshot."""
    place: Callable[[str], str] = attrs.field(eq=False)
    """Returns the name of a secret for operators."""
    reported: tuple[ReportedCertificate, ...] = ()
    """Its last report."""
    namespace: str = ""
    """It decides the results of ``secret`` and ``place``."""
    delivered: frozenset[str] = frozenset()
    """The secrets that its configuration lets it fetch."""
    denied: frozenset[str] = frozenset()
    """The certificates that its identity may not have."""


@attrs.frozen(cache_hash=True)
class NamedCertificate:
    """One certificate of a server, with the name for operators, and with what the proxy itself reports."""

    name: str
    certificate: ServedCertificate
    problem: str = ""
    warning: str = ""
    routed: tuple[str, ...] = ()
    """As in ``ServerCertificates``."""
    is_empty: bool = False
    """Whether its Secret exists, but has no certificate."""


class _Found(NamedTuple):
    name: str
    chain: str
    key: str
    report: ReportedCertificate
    is_empty: bool = False


class _Verdict(NamedTuple):
    status: CertificateStatus
    since: float
    until: float


@attrs.define(eq=False)
class CertificateJudge:
    """Keeps each result until the certificate changes or one of its dates arrives, because reading it is slow."""

    _verdicts: dict[NamedCertificate, _Verdict] = attrs.field(factory=dict, init=False)

    def statuses(
        self, proxies: Iterable[ServingProxy], now: float, orders: Sequence[Order] = ()
    ) -> tuple[CertificateStatus, ...]:
        """Return the state of each served certificate, the worst first.

        Args:
            proxies: The connected proxies.
            now: Seconds since the epoch.
            orders: The automatic certificates of the control plane.
        """
        equal: dict[ServingProxy, list[str]] = {}
        for proxy in proxies:
            equal.setdefault(proxy, []).append(proxy.name)
        before, self._verdicts = self._verdicts, {}
        statuses: list[CertificateStatus] = []
        for proxy, names in equal.items():
            listed = tuple(sorted(set(names)))[:MAX_LISTED_PROXIES]
            statuses += automatic_statuses(proxy, listed, orders, now)
            for each in _served_certificates(proxy):
                verdict = self._verdicts.get(each) or before.get(each)
                if verdict is None or not verdict.since <= now < verdict.until:
                    verdict = _Verdict(status_of_certificate(each, (), now), now, _next_date(each, now))
                self._verdicts[each] = verdict
                statuses += _at_proxies(verdict.status, listed, each.problem)
        return merge_statuses(statuses)


def merge_statuses(statuses: Iterable[CertificateStatus]) -> tuple[CertificateStatus, ...]:
    """Join the statuses that differ only in their proxies, and sort the worst first."""
    merged: dict[tuple[object, ...], CertificateStatus] = {}
    for each in statuses:
        key = each.name, each.state, each.hosts, each.expiry, each.problem
        if (earlier := merged.setdefault(key, each)) is not each:
            proxies = tuple(sorted({*earlier.proxies, *each.proxies}))
            merged[key] = attrs.evolve(each, proxies=proxies[:MAX_LISTED_PROXIES])
    return tuple(
        sorted(merged.values(), key=lambda each: ((ERROR, WARNING, OK).index(each.state), each.expiry, each.name))
    )


def _at_proxies(status: CertificateStatus, proxies: tuple[str, ...], reported: str) -> Iterator[CertificateStatus]:
    """Each proxy has files of its own. ``reported``: the problem that only these proxies have."""
    if status.name.startswith(FILE_CERTIFICATE):
        yield from (attrs.evolve(status, name=name_of_file(status.name, each), proxies=(each,)) for each in proxies)
    elif reported and status.problem == reported:
        yield attrs.evolve(status, proxies=proxies, problem=f"{status.problem} (at {first_names(proxies, 1)})")
    else:
        yield attrs.evolve(status, proxies=proxies)


def _next_date(served: NamedCertificate, now: float) -> float:
    with suppress(IdentityError, ValueError):
        dates = (
            date
            for _, each in certificates_of(served.certificate.chain)
            for date in (each.not_before, warning_start(each.not_before, each.not_after), each.not_after)
        )
        return min((date for date in dates if date >= now), default=math.inf)
    return math.inf


def _served_certificates(proxy: ServingProxy) -> Iterator[NamedCertificate]:
    """The certificates in Secrets and files."""
    reported = {each.name: each for each in proxy.reported}
    for server in proxy.servers:
        found = [each for name in server.names if (each := _find(name, proxy, reported.get(name, _NO_REPORT)))]
        chains = tuple(each.chain for each in found)
        for index, (name, chain, key, report, is_empty) in enumerate(found):
            # The first one is responsible for the hosts for which none of them is valid.
            has_hosts = not index and len(found) == len(server.names)
            hosts, routed = (server.hosts, server.routed) if has_hosts else ((), ())
            certificate = ServedCertificate(
                chain=chain, key=key, hosts=hosts, others=chains[:index] + chains[index + 1 :]
            )
            yield NamedCertificate(name, certificate, report.problem, report.warning, routed, is_empty)


def _find(name: str, proxy: ServingProxy, report: ReportedCertificate) -> _Found | None:
    if name.startswith(FILE_CERTIFICATE):
        # Nothing is known about a file that the proxy has not reported yet, or that did not fit into the report.
        return _Found(name, report.chain, "", report) if report.chain or report.problem else None
    if name.startswith(ACME_CERTIFICATE):
        return None
    if name in proxy.denied:
        return _Found(f"Secret {proxy.place(name)}", "", "", attrs.evolve(_NO_REPORT, problem=_NO_ROLE))
    secret, place = proxy.secret(name), f"Secret {proxy.place(name)}"
    if secret is None or not secret.certificate:
        return _Found(place, "", "", _NO_REPORT, is_empty=secret is not None)
    return _Found(place, secret.certificate, secret.key, report)


def name_of_file(name: str, proxy: str) -> str:
    """Return the name for operators of a certificate in a file, from its name in the snapshot."""
    return f"file {name.removeprefix(FILE_CERTIFICATE).partition('~')[0]} of {proxy}"


def status_of_certificate(served: NamedCertificate, proxies: tuple[str, ...], now: float) -> CertificateStatus:
    """Return the state of one certificate, with its most important problem."""
    certificate = served.certificate
    if not certificate.chain:
        problem = served.problem or "there is no certificate in it, so TLS handshakes fail"
        fix = PROXY_HINT if served.problem else "create it with tls.crt and tls.key, in the namespace of the gateway"
        if served.problem == _NO_ROLE:
            fix = "let the service account list Secrets: `meshd check` and the control plane's log show the commands"
        if served.is_empty:
            problem, fix = _EMPTY, "put the PEM text of the certificate into tls.crt"
        return CertificateStatus(served.name, ERROR, proxies, certificate.hosts, 0.0, problem, fix, automatic=False)
    problems = problems_of_certificate(certificate, now)
    state, problem, fix = next(_problems(served, problems), (OK, "", ""))
    expires_soon = any(each.fault is CertificateFault.EXPIRES_SOON for each in problems)
    try:
        expiry = expiry_of(certificate.chain, now)
    except IdentityError:
        expiry = 0.0
    return CertificateStatus(
        served.name, state, proxies, certificate.hosts, expiry, problem, fix, expires_soon=expires_soon
    )


def _problems(served: NamedCertificate, found: Sequence[CertificateProblem]) -> Iterator[tuple[str, str, str]]:
    """The state, the text and the fix of each problem, the most important first."""
    yield from ((ERROR, each.message, each.hint) for each in found if each.fatal)
    if served.problem:
        yield ERROR, served.problem, PROXY_HINT
    misused = (CertificateFault.OTHER_HOST, CertificateFault.OTHER_PURPOSE)
    yield from ((ERROR, each.message, each.hint) for each in found if each.fault in misused)
    if served.warning:
        yield WARNING, f"the proxy still serves the previous files: {served.warning}", FILES_HINT
    if served.routed:
        # The clients of these hosts may use only plain HTTP.
        for each in problems_of_certificate(attrs.evolve(served.certificate, key="", hosts=served.routed), None):
            if each.fault is CertificateFault.OTHER_HOST:
                yield WARNING, each.message, each.hint
    yield from ((WARNING, each.message, each.hint) for each in found)


def automatic_statuses(
    proxy: ServingProxy, proxies: tuple[str, ...], orders: Iterable[Order], now: float
) -> Iterator[CertificateStatus]:
    """Yield the state of each certificate that the control plane orders for a proxy. ``proxies``: all that are equal."""
    by_host = {each["host"]: each for each in orders}
    problems = {each.name: each.problem for each in proxy.reported}
    for name in (name for each in proxy.servers for name in each.names if name.startswith(ACME_CERTIFICATE)):
        host = name.removeprefix(ACME_CERTIFICATE)
        status = status_of_order(by_host.get(host, {"host": host}), proxies, now, problems.get(name, ""))
        if name in proxy.denied:
            problem = (
                f"the identity of {first_names(proxies, 1)} is not allowed to get its key, so TLS handshakes fail there"
            )
            fix = (
                "if this gateway is yours, run it in istio-system, or move it and all Gateways whose TLS hosts overlap "
                "with this one (also through *) into one namespace other than default"
            )
            status = attrs.evolve(status, state=ERROR, problem=problem, fix=fix)
        elif status.state != ERROR and status.expiry and name not in proxy.delivered:
            problem = "the control plane has it, but the gateway's configuration does not, so TLS handshakes fail"
            fix = "change any resource, so that the control plane publishes again, and send `meshd bug-report`"
            status = attrs.evolve(status, state=ERROR, problem=problem, fix=fix)
        yield status


def status_of_order(order: Order, proxies: tuple[str, ...], now: float, reported: str = "") -> CertificateStatus:
    """Return the state of an automatic certificate. ``reported``: why the proxies do not serve it."""
    expiry, warning = (datetime.fromisoformat(order[key]).timestamp() if order.get(key) else 0.0 for key in _DATES)
    error, state, fix = order.get("error", ""), ERROR, order.get("cause") or "`meshd cert list` shows the order"
    if not expiry and error:
        problem = f"it has not been issued: {error}"
    elif not expiry:
        state, problem, fix = WARNING, "it has not been issued yet; the order is in progress", ""
    elif expiry < now:
        problem = f"it has expired (at {order['expires']}){error and f', and the renewal failed: {error}'}"
    elif reported:
        problem, fix = f"{reported} (at {first_names(proxies, 1)})", PROXY_HINT
    elif error:
        state, problem = WARNING, f"the renewal failed: {error}"
    elif warning and now > warning:
        state, problem = WARNING, f"it expires soon (at {order['expires']}), and was not renewed"
    else:
        state, problem, fix = OK, "", ""
    host = order["host"]
    return CertificateStatus(f"{AUTOMATIC}{host}", state, proxies, (host,), expiry, problem, fix, automatic=True)
