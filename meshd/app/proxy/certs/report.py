"""Examines the certificates that a proxy serves to clients outside the mesh, for its control plane and ``meshd check``.

A report has room for few certificates, so it begins with the worst ones. Only proxies that serve such certificates
load this module.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import attrs
import trio

from meshd.certs.tls.pinning import covers, leaf_of
from meshd.certs.x509.parser import certificates_of
from meshd.errors import IdentityError
from meshd.protocol.messages.certs import (
    CERTIFICATES_HEADER,
    MAX_CERTIFICATES,
    MAX_CHAINS_LENGTH,
    MAX_NAME_LENGTH,
    CertificateReport,
    ReportedCertificate,
)
from meshd.protocol.messages.proxy import write
from meshd.protocol.messages.reports import one_line
from meshd.protocol.snapshot.listener import DownstreamTls, Listener
from meshd.protocol.snapshot.matches import WORKLOAD, single_secrets
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, FILE_CERTIFICATE, Snapshot
from meshd.protocol.snapshot.servers import ServerCertificates, server_certificates
from meshd.proxy.tls.provider import TlsProvider

REFRESH_INTERVAL: Final = 5.0
"""Seconds after which the certificates are examined again. Files change, and certificates expire, without an event."""
MAX_REFRESH_WAIT: Final = 2.0
"""Seconds. The first examination of thousands of certificates takes longer, and continues in the background."""
MAX_HOSTS: Final = 5
"""The number of hosts in a row."""
NOT_RECEIVED: Final = "the proxy has not received it"

FindProblems = Callable[[Mapping[str, str]], Awaitable[Mapping[str, str]]]
"""``DataPlane.certificate_problems``."""


class _Examined(NamedTuple):
    """The result for one version of a certificate."""

    chain: str
    version: str
    problem: str
    names: tuple[str, ...]
    """Its DNS names."""
    expiry: float
    since: float
    until: float
    """Between these times, the result stays the same."""
    public: str
    """The chain without the key, which the same file may contain."""


class _Row(NamedTuple):
    name: str
    examined: _Examined
    problem: str
    warning: str
    hosts: tuple[str, ...]
    routed: tuple[str, ...]

    @property
    def order(self) -> tuple[bool, bool, bool, float]:
        return not self.problem, not self.hosts, not (self.warning or self.routed), self.examined.expiry


@attrs.define(eq=False)
class CertificateReporter:
    """Created and run by the proxy, which passes each new configuration to it."""

    _tls: TlsProvider
    _wall_clock: Callable[[], float]
    _data_plane_problems: FindProblems | None = None
    headers: tuple[tuple[bytes, bytes], ...] = attrs.field(default=(), init=False)
    """For a request to the control plane, which has the Secrets and the hosts itself."""
    _rows: Sequence[_Row] = attrs.field(default=(), init=False)
    _snapshot: Snapshot = attrs.field(default=Snapshot(""), init=False)
    _source: tuple[object, ...] = attrs.field(default=(), init=False)
    """The parts of the snapshot from which the next two fields come."""
    _servers: tuple[ServerCertificates, ...] = attrs.field(default=(), init=False)
    _client_checks: Mapping[DownstreamTls, Sequence[str]] = attrs.field(factory=dict, init=False)
    _examined: dict[str, _Examined] = attrs.field(factory=dict, init=False)
    _wanted: trio.Event = attrs.field(factory=trio.Event, init=False)
    _refreshed: trio.Event = attrs.field(factory=trio.Event, init=False)

    @property
    def report(self) -> CertificateReport:
        """The report about all certificates."""
        return _report_of(self._rows, with_hosts=True)

    def adopt(self, snapshot: Snapshot) -> None:
        """The proxy now runs this configuration."""
        self._snapshot = snapshot

    async def refresh(self) -> None:
        """Wait until the reports describe the present state, but not longer than a limit."""
        self._wanted.set()
        with trio.move_on_after(MAX_REFRESH_WAIT):
            await self._refreshed.wait()

    async def run(self) -> None:
        """Keep the reports current until cancelled."""
        while True:
            refreshed, self._refreshed, self._wanted = self._refreshed, trio.Event(), trio.Event()
            self._rows = sorted(await self._examine(self._snapshot), key=lambda each: each.order)
            unknown = [each for each in self._rows if each.problem or each.name.startswith(FILE_CERTIFICATE)]
            self.headers = ((CERTIFICATES_HEADER, write(_report_of(unknown, with_hosts=False))),) if unknown else ()
            refreshed.set()
            with trio.move_on_after(REFRESH_INTERVAL):
                await self._wanted.wait()

    async def _examine(self, snapshot: Snapshot) -> Iterator[_Row]:
        if (source := (snapshot.listeners, snapshot.route_tables)) != self._source:
            self._source, self._servers = source, server_certificates(snapshot)
            self._client_checks = _client_checks(snapshot.listeners)
        versions, now = {each.name: each.version for each in snapshot.secrets}, self._wall_clock()
        examined: dict[str, _Examined] = {}
        for name in dict.fromkeys(name for server in self._servers for name in server.names):
            chain, version, result = self._tls.chain(name), versions.get(name, ""), self._examined.get(name)
            if result is None or result[:2] != (chain, version) or not result.since <= now < result.until:
                result = self._examine_certificate(name, chain, version, now)
                await trio.lowlevel.checkpoint()
            examined[name] = result
        self._examined = examined
        problems: dict[str, str] = {}
        if self._data_plane_problems is not None:
            usable = {name: each.chain for name, each in examined.items() if each.chain and not each.problem}
            problems |= await self._data_plane_problems(usable)
        for settings, names in self._client_checks.items():
            if problem := self._tls.examine(settings):
                problems |= dict.fromkeys(names, f"its server cannot verify clients: {problem}")
            await trio.lowlevel.checkpoint()
        return self._make_rows(problems)

    def _examine_certificate(self, name: str, chain: str, version: str, now: float) -> _Examined:
        is_file = name.startswith(FILE_CERTIFICATE)
        # An automatic certificate has no version until its order has succeeded.
        problem = NOT_RECEIVED if version and not chain else self._tls.examine(DownstreamTls(name, validation=""))
        try:
            certificates = certificates_of(chain)
            names = leaf_of(chain).hosts
        except (IdentityError, ValueError):
            certificates, names = [], ()
        public = "\n".join([*(text for text, _ in certificates), ""])
        expiry = min((fields.not_after for _, fields in certificates), default=0.0)
        times = (each for _, fields in certificates for each in (fields.not_before, fields.not_after))
        until = now if problem and is_file else min((each for each in times if each >= now), default=math.inf)
        return _Examined(chain, version, problem, names, expiry, now, until, public)

    def _make_rows(self, problems: Mapping[str, str]) -> Iterator[_Row]:
        uncovered: dict[str, tuple[list[str], list[str]]] = {}
        for server in self._servers:
            names = [each for name in server.names for each in self._examined[name].names]
            hosts, routed = uncovered.setdefault(server.names[0], ([], []))
            hosts += (each for each in server.hosts if not covers(names, each))
            routed += (each for each in server.routed if not covers(names, each))
        for name, examined in self._examined.items():
            problem = examined.problem or problems.get(name, "")
            # The state of an order has its own report.
            if problem or (examined.chain and not name.startswith(ACME_CERTIFICATE)):
                warning = self._tls.pending(name) if name.startswith(FILE_CERTIFICATE) else ""
                hosts, routed = uncovered.get(name, ([], []))
                yield _Row(name, examined, problem, warning, tuple(hosts[:MAX_HOSTS]), tuple(routed[:MAX_HOSTS]))


def _client_checks(listeners: Iterable[Listener]) -> dict[DownstreamTls, list[str]]:
    """Each way in which servers verify their clients, with the certificates of these servers."""
    checks: dict[DownstreamTls, list[str]] = {}
    for tls in (chain.tls for listener in listeners for chain in listener.every_chain):
        if tls is not None and tls.certificate != WORKLOAD and tls.validation:
            settings = DownstreamTls(
                validation=tls.validation, revocations=tls.revocations, trust_anyone=tls.trust_anyone
            )
            checks.setdefault(settings, []).extend(single_secrets(tls.certificate))
    return checks


def _report_of(rows: Sequence[_Row], *, with_hosts: bool) -> CertificateReport:
    reported, remaining = [], MAX_CHAINS_LENGTH
    for row in rows[:MAX_CERTIFICATES]:
        chain = row.examined.public if with_hosts or row.name.startswith(FILE_CERTIFICATE) else ""
        if len(chain) > remaining:
            chain = ""
        if (chain or row.problem) and len(row.name) <= MAX_NAME_LENGTH:
            remaining -= len(chain)
            hosts = (row.hosts, row.routed) if with_hosts else ()
            reported.append(ReportedCertificate(row.name, chain, one_line(row.problem), one_line(row.warning), *hosts))
    return CertificateReport(tuple(reported), len(rows) - len(reported))
