"""The TLS interface of the proxy, and the check of the certificates in a new configuration.

Each handshake uses the certificates that are current when it begins; a context in use never changes. Acceptors and
connectors use the interface ``TlsProvider``. ``MeshTls`` implements it. The code for both sides,
``handshakes.py``, is loaded with the first handshake.

Each problem of a configured certificate creates a warning and has no other effect: the other hosts of a gateway still
work, and a renewed certificate is used without a new configuration. Versions, cipher suites and curves that cannot work
are reported for ``meshd check`` (``trial.py``).
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Protocol

import attrs
import trio

from meshd.errors import ProblemKind, RuntimeProblem
from meshd.net.abc import Connection
from meshd.protocol.snapshot.cluster import Endpoint, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.matches import MESH_ROOTS, WORKLOAD, single_secrets
from meshd.protocol.snapshot.root import Snapshot
from meshd.telemetry.metrics.prometheus import Registry

if TYPE_CHECKING:
    from meshd.certs.spiffe.svid import SecretMaterial
    from meshd.net.tls.connection import TlsConnection
    from meshd.proxy.tls.expiry import ListExpiryReport
    from meshd.proxy.tls.handshakes import SecuredConnection, TlsKeys

LIST_CHECK_INTERVAL = 5.0
"""Seconds. Revocation lists expire, and their files change, without a new configuration."""

_log = logging.getLogger(__name__)


class TlsProvider(Protocol):
    """TLS handshakes with the current certificates."""

    @property
    def secrets(self) -> Mapping[str, SecretMaterial]:
        """The secrets of the configuration, and the last valid content of its files."""
        ...

    def missing(self, tls: DownstreamTls) -> str:
        """Why a listener with these settings cannot accept handshakes now, or ""."""
        ...

    def chain(self, certificate: str) -> str:
        """The certificate chain with this name (``DownstreamTls.certificate``) as PEM text, or ""."""
        ...

    def pending(self, certificate: str) -> str:
        """Why the present files of a certificate are not in use, although earlier ones are; "" if they are."""
        ...

    def reserve(self, secrets: int) -> None:
        """Keep the contexts of this many secrets, so that handshakes do not load them again."""
        ...

    def examine(self, tls: DownstreamTls | UpstreamTls) -> str:
        """Why no handshake can succeed with the certificates in these settings. "" when no problem is known."""
        ...

    async def accept(self, connection: Connection, tls: DownstreamTls, server_name: str) -> Connection:
        """The server side of a handshake; ``server_name`` is the name in the ClientHello.

        Raises:
            ConnectionLost, ProtocolError: the handshake failed.
            IdentityError: the client has no valid certificate, or a wrong identity; or the proxy has no certificate.
            ConfigError: a certificate, a root certificate or a cipher suite is invalid.
        """
        ...

    async def connect(
        self,
        connection: Connection,
        tls: UpstreamTls,
        endpoint: Endpoint,
        *,
        mutual: bool,
        alpn: tuple[str, ...],
        server_name: str,
        own_name: str = "",
    ) -> Connection:
        """The client side of a handshake. The server's identity is checked before this function returns.

        Args:
            connection: A new connection to the endpoint.
            tls: The settings of the cluster.
            endpoint: The intended endpoint (with its ``identity``, when known).
            mutual: Whether to use mutual TLS of the mesh (ISTIO_MUTUAL, or AUTO to an endpoint of the mesh).
            alpn: The protocols to offer.
            server_name: The name for SNI and for the check of a web certificate. For a host pattern, no name is sent,
                and the certificate must be valid for any host that the pattern covers.
            own_name: Another configured name that a web certificate may have, or "".

        Raises:
            ConnectionLost, ProtocolError, IdentityError, ConfigError: as for ``accept``.
        """
        ...

    def is_still_valid(self, connection: TlsConnection) -> bool:
        """Whether a handshake of the mesh would now use the same certificate and trust, and accept the same peer."""
        ...

    def close_revoked(self) -> None:
        """End connections of the mesh whose peer was banned or revoked, or lost its root, after the handshake."""
        ...


def has_no_common_alpn(tls: DownstreamTls, offered: tuple[str, ...]) -> bool:
    """Whether a client outside the mesh offers only application protocols that the server does not have.

    Such a client must not get a response in another protocol (RFC 7301; ``acme-tls/1`` asks for a proof of ownership,
    RFC 8737). An offer of HTTP/1.0 passes, because the HTTP layer accepts or refuses that version. Clients of the mesh
    offer special names, so this check does not apply to them.
    """
    if not tls.alpn or not offered or tls.of_the_mesh:
        return False
    return "http/1.0" not in offered and set(offered).isdisjoint(tls.alpn)


def has_operator_trust(tls: DownstreamTls) -> bool:
    """Whether roots or revocation lists from outside the mesh decide which clients are accepted."""
    if tls.trust_anyone:
        return False
    return tls.validation not in ("", MESH_ROOTS) or bool(tls.revocations)


class MeshTls:
    """``TlsProvider`` with the keys of one process."""

    def __init__(self, make_keys: Callable[[], TlsKeys]) -> None:
        """``make_keys`` is called when TLS is first needed, so that a proxy without TLS does not load these modules."""
        self._make_keys = make_keys
        # The open connections with peers of the mesh, and the roots of their handshakes (PEM).
        self._connections: set[SecuredConnection] = set()
        self._bundles: set[str] = set()

    @cached_property
    def _keys(self) -> TlsKeys:
        return self._make_keys()

    @property
    def secrets(self) -> Mapping[str, SecretMaterial]:
        return self._keys.secrets

    def missing(self, tls: DownstreamTls) -> str:
        return self._keys.missing(tls.certificate)

    def chain(self, certificate: str) -> str:
        secret = self._keys.secrets.get(certificate)
        return secret.certificate_pem if secret is not None else ""

    def pending(self, certificate: str) -> str:
        return self._keys.pending(certificate)

    def reserve(self, secrets: int) -> None:
        self._keys.contexts.reserved = secrets

    def examine(self, tls: DownstreamTls | UpstreamTls) -> str:
        from meshd.proxy.tls.handshakes import check_client_settings, check_server_settings

        if isinstance(tls, DownstreamTls):
            return check_server_settings(self._keys, tls)
        return check_client_settings(self._keys, tls)

    async def accept(self, connection: Connection, tls: DownstreamTls, server_name: str) -> Connection:
        from meshd.proxy.tls.handshakes import accept

        return self._track(await accept(self._keys, connection, tls, server_name))

    async def connect(
        self,
        connection: Connection,
        tls: UpstreamTls,
        endpoint: Endpoint,
        *,
        mutual: bool,
        alpn: tuple[str, ...],
        server_name: str,
        own_name: str = "",
    ) -> Connection:
        from meshd.proxy.tls.handshakes import connect

        names = {"server_name": server_name, "own_name": own_name}
        return self._track(await connect(self._keys, connection, tls, endpoint, mutual=mutual, alpn=alpn, **names))

    def _track(self, connection: SecuredConnection) -> Connection:
        if connection.tls is not None and connection.tls.peer_uri:
            self._connections.add(connection)
            connection.on_closed = self._connections.discard
            if (identity := self._keys.source.current) is not None:
                self._bundles.update((identity.bundle_pem, identity.foreign_pem))
        return connection

    def is_still_valid(self, connection: TlsConnection) -> bool:
        return self._keys.is_still_valid(connection)

    def close_revoked(self) -> None:
        if self._connections:
            from meshd.proxy.tls.revocation import close_revoked_connections

            close_revoked_connections(self._keys, tuple(self._connections), self._bundles)


@attrs.define
class _Verdict:
    """The result of the last check of one TLS setting."""

    origin: str
    """The first place that uses the setting."""
    secrets: tuple[str, ...]
    versions: list[str] | None = None
    """The versions of ``secrets`` at the check."""
    problem: str = ""
    settings_problem: str = ""
    """The result of ``trial.py``."""
    expiry: float = math.inf


class CertificateCheck:
    """Created and run by the engine, which passes each new configuration to it.

    OpenSSL needs 3 ms to load a certificate, and a gateway may have thousands. So a certificate is loaded again only
    if it has changed or expired.
    """

    def __init__(
        self,
        tls: TlsProvider,
        wall_clock: Callable[[], float],
        registry: Registry,
        report_problem: Callable[[RuntimeProblem], None],
    ) -> None:
        self.uses_envoy = False
        self._report_problem = report_problem
        self._reported: frozenset[RuntimeProblem] = frozenset()
        self._tls = tls
        self._registry = registry
        self._lists: ListExpiryReport | None = None
        self._wall_clock = wall_clock
        self._next = self._last = Snapshot()
        self._changed = trio.Event()
        self._verdicts: dict[DownstreamTls | UpstreamTls, _Verdict] = {}
        self._warned: frozenset[tuple[str, str]] = frozenset()

    def submit(self, snapshot: Snapshot) -> None:
        """Check a configuration soon. Of several, only the last one is checked."""
        self._next = snapshot
        self._changed.set()

    async def run(self) -> None:
        """Check configurations until cancelled."""
        while True:
            with trio.move_on_after(LIST_CHECK_INTERVAL if self._report_lists() else math.inf):
                await self._changed.wait()
            if not self._changed.is_set():
                continue
            self._changed = trio.Event()
            try:
                await self._examine(self._next)
            except BaseException:
                # After a bug, the next run checks everything again.
                self._last, self._verdicts = Snapshot(), {}
                self._changed.set()
                raise

    def _report_lists(self) -> bool:
        """Returns whether it must be called again after some time."""
        settings = list(filter(_may_have_lists, self._verdicts))
        if settings and self._lists is None:
            # Most sidecars verify only peers of the mesh.
            from meshd.proxy.tls.expiry import ListExpiryReport

            self._lists = ListExpiryReport(self._registry, self._wall_clock)
        return self._lists is not None and self._lists.update(settings, self._tls.secrets)

    async def _examine(self, snapshot: Snapshot) -> None:
        self._follow(snapshot)
        known, now = {each.name: each.version for each in snapshot.secrets}, self._wall_clock()
        problems: set[tuple[str, str]] = set()
        for tls, verdict in self._verdicts.items():
            # Files have no version.
            versions = [known.get(name) or self._tls.chain(name) for name in verdict.secrets]
            may_be_repaired = verdict.problem and not all(map(known.get, verdict.secrets))
            if versions != verdict.versions or not versions or may_be_repaired or verdict.expiry < now:
                await trio.lowlevel.checkpoint()
                verdict.versions, verdict.problem = versions, self._tls.examine(tls)
                verdict.settings_problem = self._try_settings(tls)
                verdict.expiry = math.inf if verdict.problem else self._first_expiry(verdict.secrets)
            if verdict.problem and (problem := (verdict.origin, verdict.problem)) not in problems:
                problems.add(problem)
                if problem not in self._warned:
                    _log.warning("%s: TLS cannot work: %s", *problem)
        self._warned = frozenset(problems)
        self._report_settings()

    def _try_settings(self, tls: DownstreamTls | UpstreamTls) -> str:
        is_limited = isinstance(tls, DownstreamTls) and tls.maximum_version != "TLSv1_3"
        if not (is_limited or tls.cipher_suites or tls.ecdh_curves):
            return ""
        # Most proxies have only the default settings.
        from meshd.proxy.tls.trial import find_problem

        names = (tls.certificate, *tls.certificates) if isinstance(tls, DownstreamTls) else ()
        chains = [self._tls.chain(name) for name in names if name != WORKLOAD]
        return find_problem(tls, chains, uses_envoy=self.uses_envoy)

    def _report_settings(self) -> None:
        failed = {tls: each.settings_problem for tls, each in self._verdicts.items() if each.settings_problem}
        # Several settings of one place can have different problems, so the text is also their key.
        problems = frozenset(
            RuntimeProblem(ProblemKind.RESOURCE, place, failed[tls], failed[tls])
            for place, tls in (_places(self._last) if failed else ())
            if tls in failed
        )
        for problem in self._reported - problems:
            self._report_problem(problem._replace(text=""))
        for problem in problems - self._reported:
            _log.warning("%s: %s", problem.resource, problem.text)
            self._report_problem(problem)
        self._reported = problems

    def _follow(self, snapshot: Snapshot) -> None:
        """Keep a verdict for exactly the settings of this snapshot."""
        last, self._last = self._last, snapshot
        if (snapshot.listeners, snapshot.clusters) == (last.listeners, last.clusters):
            return
        before, self._verdicts = self._verdicts, {}
        for origin, tls in _settings(snapshot):
            if tls not in self._verdicts:
                verdict = self._verdicts[tls] = before.get(tls) or _Verdict(origin, _secrets_of(tls))
                verdict.origin = origin

    def _first_expiry(self, secrets: tuple[str, ...]) -> float:
        chains = list(filter(None, map(self._tls.chain, secrets)))
        if not chains:
            return math.inf
        # Most sidecars have no such certificates.
        from meshd.certs.x509.paths import first_expiry

        return min(first_expiry(each, self._wall_clock()) or math.inf for each in chains)


def _may_have_lists(tls: DownstreamTls | UpstreamTls) -> bool:
    return has_operator_trust(tls) if isinstance(tls, DownstreamTls) else not tls.insecure_skip_verify


def _settings(snapshot: Snapshot) -> Iterator[tuple[str, DownstreamTls | UpstreamTls]]:
    """The settings that may have certificates of the operator, each with the place that uses it."""
    for listener in snapshot.listeners:
        for chain in listener.every_chain:
            if chain.tls is not None:
                yield f"listener {listener.name}, {chain.tls.certificate}", chain.tls
    for cluster in snapshot.clusters:
        if cluster.tls is not None and cluster.tls.mode in {TlsMode.SIMPLE, TlsMode.MUTUAL}:
            yield f"{cluster.rules[0] if cluster.rules else cluster.name}", cluster.tls


def _places(snapshot: Snapshot) -> Iterator[tuple[str, DownstreamTls | UpstreamTls]]:
    """The same settings, each with a name by which users find it in their resources."""
    for listener in snapshot.listeners:
        for chain in listener.every_chain:
            if chain.tls is not None:
                hosts = f" for {chain.match.server_names[0]}" if chain.match.server_names else ""
                yield f"the TLS server{hosts} at port {listener.port}", chain.tls
    yield from ((origin, tls) for origin, tls in _settings(snapshot) if isinstance(tls, UpstreamTls))


def _secrets_of(tls: DownstreamTls | UpstreamTls) -> tuple[str, ...]:
    """The names of the secrets that a setting uses. A cluster with files has none, and is always checked."""
    if isinstance(tls, DownstreamTls):
        names = (tls.certificate, *tls.certificates, tls.validation, tls.revocations)
    else:
        names = (tls.credential, tls.validation)
    return tuple(single for name in names if name not in {"", WORKLOAD, MESH_ROOTS} for single in single_secrets(name))
