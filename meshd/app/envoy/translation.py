"""Translates a proxy's snapshot for its Envoy, with the certificates and limits of this process."""

from __future__ import annotations

import json
import logging
import os
import socket
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cache

import attrs

from meshd.certs.spiffe.svid import Identity, SecretMaterial
from meshd.certs.tls.system import system_trust
from meshd.certs.tls.trust import TrustMaterial
from meshd.certs.x509.parser import decode_certificates, read_certificate
from meshd.envoy.context import EnvoyLimits, EnvoySockets, TranslationContext
from meshd.envoy.listeners import listener
from meshd.envoy.logs import LogOutput, access_loggers
from meshd.envoy.resources import (
    Key,
    Resource,
    Resources,
    Translator,
    discovery_response,
    encode_resource,
)
from meshd.envoy.routes.tables import route_configuration
from meshd.envoy.runtime.binary import DRAIN_TIME
from meshd.envoy.runtime.process import RejectedSecret
from meshd.envoy.sans import AcceptedIdentities, Withdrawal
from meshd.envoy.stats import connection_loggers, expression_tags, request_loggers
from meshd.envoy.tls import accepted_identities, secret, trust_source
from meshd.envoy.values import Json
from meshd.errors import ConfigError, IdentityError
from meshd.net.address import Address, is_ip_literal, is_wildcard_host
from meshd.net.http.limits import HttpLimits
from meshd.protocol.snapshot.chains import VIRTUAL_OUTBOUND_IPV6
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.envoy import EnvoyPatches
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction, single_secrets
from meshd.protocol.snapshot.root import FILE_CERTIFICATE, BothMeasures, Snapshot, Telemetry
from meshd.protocol.snapshot.route import Route, RouteMatch, RouteTable, VirtualHost
from meshd.proxy.isolation import Isolation
from meshd.proxy.limits import ProxyLimits
from meshd.telemetry.logs.formatter import JSON_FORMAT, TEXT_FORMAT

logger = logging.getLogger(__name__)


@attrs.frozen
class RejectedListener:
    """A listener in which no single part is the cause. It is closed until one of these values changes."""

    listener: Listener
    tables: tuple[RouteTable, ...]
    """Empty if Envoy rejects the listener itself."""
    patches: EnvoyPatches | None = attrs.field(hash=False)

    def is_in(self, snapshot: Snapshot) -> bool:
        """Whether a snapshot still has these values."""
        has_tables = all(each in snapshot.route_tables for each in self.tables)
        return has_tables and self.listener in snapshot.listeners and self.patches == snapshot.envoy


Part = Route | RouteMatch | FilterChain | RejectedListener | tuple[Cluster, EndpointGroup | None]
"""The endpoints of a DNS cluster are inside of its translation."""


def _ignore(_difference: Difference) -> None:
    """A part that is tried alone may have differences that the whole snapshot does not have."""


def envoy_limits(limits: ProxyLimits, http: HttpLimits) -> EnvoyLimits:
    """The limits of a proxy that Envoy supports."""
    return EnvoyLimits(
        connections=limits.connections,
        memory=limits.memory,
        connection_age=limits.connection_age,
        max_head=http.max_head,
        max_headers=http.max_headers,
        underscores=http.underscores,
        header_timeout=http.header_timeout,
        idle_timeout=http.idle_timeout,
        stream_idle_timeout=http.stream_idle_timeout,
        h2_max_streams=http.h2_max_streams,
        sniff_timeout=limits.sniff_timeout,
        server_first_timeout=limits.server_first_timeout,
        handshake_timeout=limits.handshake_timeout,
        connect=limits.connect,
        refuse_misdirected=limits.refuse_misdirected,
    )


@attrs.define(eq=False)
class SnapshotTranslator:
    """Translates one snapshot after another into Envoy's resources.

    ``log`` is the destination of the access log: ``-``, a file's path, or "" for none.
    """

    sockets: EnvoySockets
    limits: EnvoyLimits
    log: str
    checks_users: bool = False
    withdrawals: Mapping[str, Withdrawal] = attrs.field(factory=dict, init=False)
    """Those of the ``SecretTranslator``."""
    translator: Translator = attrs.field(factory=Translator, init=False)
    isolation: Isolation = attrs.field(factory=Isolation, init=False)
    differences: frozenset[Difference] = attrs.field(default=frozenset(), init=False)
    """Those of the last translation."""
    _rejected: dict[Part, str] = attrs.field(factory=dict, init=False)
    _peers: AcceptedIdentities = attrs.field(default=AcceptedIdentities(), init=False)
    _last: tuple[tuple[object, ...], Resources] | None = attrs.field(default=None, init=False)

    def translate(
        self, snapshot: Snapshot, addresses: Mapping[str, Address], identity: Identity | None, *, isolate: bool = False
    ) -> Resources:
        """All resources that Envoy may request, except secrets.

        With ``isolate``, a part without a translation refuses its traffic, and is recorded in ``isolation``.

        Raises:
            ConfigError: the snapshot has a security setting that Envoy does not support.
        """
        # A renewed certificate changes none of these resources.
        inputs = (attrs.evolve(snapshot, version="", secrets=()), dict(addresses), self._peers_of(identity))
        if self._last is None or self._last[0] != inputs:
            isolation = self._isolate(snapshot, addresses) if self._rejected else Isolation()
            differences: set[Difference] = set()
            try:
                resources = self._translate(isolation.apply(snapshot), addresses, self.translator, differences.add)
            except Exception:
                if not isolate:
                    raise
                isolation = self._isolate(snapshot, addresses)
                differences.clear()
                resources = self._translate(isolation.apply(snapshot), addresses, self.translator, differences.add)
            self._last, self.isolation = (inputs, resources), isolation
            self.differences = frozenset(differences)
        return attrs.evolve(self._last[1], version=snapshot.version)

    def reject(self, reasons: Mapping[Part, str]) -> bool:
        """Replace these parts, for as long as snapshots contain them. Returns whether one of them is new."""
        is_new = not reasons.keys() <= self._rejected.keys()
        self._rejected, self._last = {**self._rejected, **reasons}, None
        return is_new

    def _isolate(self, snapshot: Snapshot, addresses: Mapping[str, Address]) -> Isolation:
        """Translate each part alone."""
        isolation, groups = Isolation(), {each.cluster: each for each in snapshot.endpoints}
        rejected, self._rejected = self._rejected, {}

        def check_rejected(*parts: Part) -> None:
            for part in filter(rejected.__contains__, parts if rejected else ()):
                self._rejected[part] = rejected[part]
                raise ConfigError(rejected[part])

        def check_host(host: VirtualHost) -> None:
            check_rejected(*host.routes, *(route.match for route in host.routes))
            route_configuration(RouteTable("", (host,)), _ignore)

        def check_cluster(cluster: Cluster) -> None:
            check_rejected((cluster, groups.get(cluster.name)))
            endpoints = (groups[cluster.name],) if cluster.name in groups else ()
            self._translate(Snapshot(clusters=(cluster,), endpoints=endpoints), {}, Translator(), _ignore)

        isolation.check_tables(snapshot.route_tables, check_host)
        isolation.check_clusters(snapshot.clusters, check_cluster)
        context = self.context(isolation.apply(snapshot))

        def check_listener(spec: Listener) -> None:
            check_rejected(*spec.every_chain)
            listener(spec, "", addresses[spec.name].port if spec.name in addresses else 0, context)

        for each in snapshot.listeners:
            isolation.check_listener(each, check_listener)
        for part, reason in rejected.items():
            if isinstance(part, RejectedListener) and part.is_in(snapshot):
                self._rejected[part] = reason
                isolation.close_listener(part.listener, reason, [table.name for table in part.tables])
        return isolation

    def _translate(
        self, snapshot: Snapshot, addresses: Mapping[str, Address], translator: Translator, report: ReportDifference
    ) -> Resources:
        for difference in snapshot.process.envoy_differences if snapshot.process else ():
            report(difference)
        if self._peers.serials:
            report(Difference("Envoy still accepts servers with a banned certificate", "ban their identities too"))
        if VIRTUAL_OUTBOUND_IPV6 in addresses:
            # A listener of Envoy can have a second address, so it needs no copy.
            others = tuple(each for each in snapshot.listeners if each.name != VIRTUAL_OUTBOUND_IPV6)
            snapshot = attrs.evolve(snapshot, listeners=others)
        bound = {name: (_ip_literal(address.host), address.port) for name, address in addresses.items()}
        return translator.translate(snapshot, bound, self.context(snapshot, report))

    def context(self, snapshot: Snapshot, report: ReportDifference = _ignore) -> TranslationContext:
        """The parameters for the translation of a snapshot."""
        logs = access_loggers(snapshot.telemetry, LogOutput(self.log, TEXT_FORMAT, JSON_FORMAT), report)
        return TranslationContext(
            sockets=self.sockets,
            report=report,
            tables={each.name: each for each in snapshot.route_tables},
            listeners=snapshot.listeners,
            clusters={each.name: each for each in snapshot.clusters},
            request_logs=self._with_counters(snapshot.telemetry, logs, request_loggers, report),
            connection_logs=self._with_counters(snapshot.telemetry, logs, connection_loggers, report),
            limits=self.limits,
            ipv6=_has_ipv6(),
            node=snapshot.telemetry.node,
            node_id=snapshot.telemetry.node_id,
            environment=os.environ,
            peers=self._peers,
            checks_users=self.checks_users,
        )

    def _with_counters(
        self,
        telemetry: Telemetry,
        logs: Mapping[Direction, list[Json]],
        counters_of: Callable[[Direction, Mapping[str, str]], list[Json]],
        report: ReportDifference,
    ) -> dict[Direction, list[Json]]:
        """The access loggers of each direction, with the loggers that count for the metrics."""
        sides = telemetry.measures or BothMeasures()
        loggers = {direction: list(logs.get(direction, ())) for direction in Direction}
        for direction in Direction:
            measures = sides.server if direction is Direction.INBOUND else sides.client
            if telemetry.metrics and not measures.disabled:
                loggers[direction] += counters_of(direction, expression_tags(measures, report))
        return loggers

    def _peers_of(self, identity: Identity | None) -> AcceptedIdentities:
        """The same object as long as its content does not change, because other caches depend on it."""
        accepted = attrs.evolve(accepted_identities(identity), withdrawals=self.withdrawals)
        if accepted != self._peers:
            self._peers = accepted
        return self._peers


@attrs.frozen
class _Replacement:
    """Takes the place of a secret for as long as it has the content that Envoy has rejected."""

    rejected: RejectedSecret
    envoy_name: str
    """The name in both of its resources."""


@attrs.define(eq=False)
class SecretTranslator:
    """Translates the secrets of one snapshot after another. Unchanged certificates are not translated again."""

    _certificates: dict[str, tuple[SecretMaterial, Resource | None]] = attrs.field(factory=dict, init=False)
    _files: dict[str, SecretMaterial | None] = attrs.field(factory=dict, init=False)
    _trust: dict[str, TrustMaterial | None] = attrs.field(factory=dict, init=False)
    _unsupported: list[Difference] = attrs.field(factory=list, init=False)
    _withdrawn_at: dict[str, float] = attrs.field(factory=dict, init=False)
    _system_trust: Callable[[], TrustMaterial] = attrs.field(factory=lambda: cache(system_trust), init=False)
    _replacements: dict[str, _Replacement] = attrs.field(factory=dict, init=False)
    invalid: dict[str, str] = attrs.field(factory=dict, init=False)
    """The problem of each secret with roots for servers that exists, and has no translation."""
    withdrawals: Mapping[str, Withdrawal] = attrs.field(factory=dict, init=False)
    """See ``AcceptedIdentities.withdrawals``. After a change, listeners and clusters need a new translation."""

    def differences(self, now: float) -> Iterator[Difference]:
        """The secrets that only Envoy cannot use, and those whose former peers may still be connected."""
        yield from self._unsupported
        for name, withdrawn_at in self._withdrawn_at.items():
            if now < withdrawn_at + DRAIN_TIME:
                problem = (
                    f"a certificate was revoked or a CA removed in {name.partition('|')[0]}, but Envoy ends running "
                    f"streams and TCP connections only after {DRAIN_TIME:g} s"
                )
                yield Difference(problem, "wait, or stop and start the proxy")

    @property
    def rejections(self) -> dict[str, str]:
        """Envoy's log line for each secret that is replaced."""
        return {name: replacement.rejected.reason for name, replacement in self._replacements.items()}

    def reject(self, secrets: Mapping[Key, RejectedSecret]) -> None:
        """Replace these secrets in the next translations.

        Envoy stores a rejected secret, and would reject each new listener or cluster that names it. So it gets the
        earlier content again. Without one, the secret gets a new name, and is missing until it is repaired.
        """
        for (_, envoy_name), rejected in secrets.items():
            (name,) = AcceptedIdentities(withdrawals=self.withdrawals).without_generations([envoy_name])
            self._replacements[name] = _Replacement(rejected, envoy_name)
            if rejected.earlier is None:
                last = self.withdrawals.get(name, Withdrawal())
                self.withdrawals = {**self.withdrawals, name: attrs.evolve(last, generation=last.generation + 1)}
                self._certificates.pop(name, None)

    def _unless_rejected(self, name: str, envoy_name: str, resource: Resource | None) -> Resource | None:
        replacement = self._replacements.get(name)
        if replacement is None:
            return resource
        if resource is not None and _content(resource) == _content(replacement.rejected.resource):
            return replacement.rejected.earlier if envoy_name == replacement.envoy_name else None
        del self._replacements[name]
        return resource

    def has_new_files(self, materials: Mapping[str, SecretMaterial]) -> bool:
        """Whether a certificate, roots or lists in files have changed since the last translation."""
        if any(_find_trust(name, materials) != trust for name, trust in self._trust.items()):
            return True
        return any(materials.get(name) != material for name, material in self._files.items())

    def translate(
        self,
        names: Collection[str],
        identity: Identity | None,
        materials: Mapping[str, SecretMaterial],
        *,
        domains: tuple[str, ...] = (),
        now: float = 0.0,
    ) -> dict[Key, Resource]:
        """Those of these secrets that are available. ``domains``: the names of the mesh's own trust domain."""
        resources: dict[Key, Resource] = {}
        before, self._certificates = self._certificates, {}
        self._files, self._unsupported = {}, []
        self.invalid = {}
        self._replacements = {name: each for name, each in self._replacements.items() if name in names}
        self._follow_trust(names, materials, now)
        peers = AcceptedIdentities(withdrawals=self.withdrawals)
        for name in names:
            # Only a certificate has the name of its material, and it depends on nothing else.
            material, cached = materials.get(name), before.get(name)
            if name.startswith(FILE_CERTIFICATE):
                self._files[name] = material
            is_unchanged = cached is not None and cached[0] == material
            if cached and is_unchanged:
                resource = cached[1]
            else:
                resource = self._translate_secret(name, peers.secret_name(name), identity, materials, domains)
            if material is not None:
                self._certificates[name] = material, resource
            resource = self._unless_rejected(name, peers.secret_name(name), resource)
            # Envoy rejects a response without the secret. It waits for a missing one, but not for long.
            if resource is not None:
                resources["secrets", peers.secret_name(name)] = resource
        return resources

    def _follow_trust(self, names: Iterable[str], materials: Mapping[str, SecretMaterial], now: float) -> None:
        """Begin a new generation of each secret that refuses a peer which it has accepted before."""
        before = self._trust
        self._trust = {name: _find_trust(name, materials) for name in names if trust_source(name) is not None}
        for name, trust in self._trust.items():
            earlier = before.get(name)
            if earlier is None or earlier == trust:
                continue
            if trust is None or trust.refuses_more_than(earlier):
                self._withdraw(name, earlier, trust, now)

    def _withdraw(self, name: str, earlier: TrustMaterial, trust: TrustMaterial | None, now: float) -> None:
        last = self.withdrawals.get(name, Withdrawal())
        if now > self._withdrawn_at.get(name, now) + DRAIN_TIME:
            # Envoy has closed the connections of all earlier generations.
            last = Withdrawal(last.generation)
        serials, issuers = last.serials, last.remaining_issuers
        if trust is None:
            issuers = frozenset()
        else:
            serials |= trust.revoked_since(earlier)
            if removed := trust.removed_since(earlier):
                remaining = _issuer_names(trust, removed)
                issuers = remaining if issuers is None else issuers & remaining
        self.withdrawals = {**self.withdrawals, name: Withdrawal(last.generation + 1, serials, issuers)}
        self._withdrawn_at[name] = now

    def _translate_secret(
        self,
        name: str,
        envoy_name: str,
        identity: Identity | None,
        materials: Mapping[str, SecretMaterial],
        domains: tuple[str, ...],
    ) -> Resource | None:
        try:
            envoy_secret = secret(name, identity, materials, trust_domains=domains, system_trust=self._system_trust)
        except ConfigError as error:
            self._unsupported.append(Difference(str(error), "", refuses=True))
            return None
        except IdentityError as error:
            logger.warning("a secret is not valid: %s", error, extra={"secret": name})
            source = trust_source(name)
            # The secrets of a gateway's servers, and those that are missing, have other reports.
            if source is not None and source.is_for_servers and any(map(materials.get, single_secrets(source.roots))):
                self.invalid[name] = str(error)
            return None
        if envoy_secret is None:
            return None
        return discovery_response("secrets", [encode_resource("secrets", envoy_secret | {"name": envoy_name})])


def _content(secret_response: Resource) -> Json:
    """A secret without its name."""
    content: Json = json.loads(secret_response.body)["resources"][0]
    del content["name"]
    return content


def _issuer_names(trust: TrustMaterial, removed: frozenset[bytes]) -> frozenset[str]:
    """The names of the CAs as Envoy writes them, except those that a removed CA had too."""
    # This loads ``cryptography``, and a CA is rarely removed.
    from meshd.certs.x509.details import subject_and_issuer

    roots = [each for each in decode_certificates(trust.roots) if read_certificate(each).subject not in removed]
    return frozenset(subject_and_issuer(each)[0].decode() for each in roots)


def _find_trust(name: str, materials: Mapping[str, SecretMaterial]) -> TrustMaterial | None:
    """The roots and lists of one of Envoy's secrets; None if they are missing or invalid."""
    source = trust_source(name)
    assert source is not None
    try:
        return source.read(materials)
    except IdentityError:
        return None


def _has_ipv6() -> bool:
    """Whether "all interfaces" includes IPv6. The test is that of ``open_listener``."""
    if not socket.has_dualstack_ipv6():
        return False
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::", 0))
    except OSError:
        return False
    return True


def _ip_literal(host: str) -> str:
    if is_wildcard_host(host):
        return host if host == "0.0.0.0" else ""  # noqa: S104 - to tell it apart
    return host if is_ip_literal(host) else socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0][4][0]  # type: ignore[return-value]
