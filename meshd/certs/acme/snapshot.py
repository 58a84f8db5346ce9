"""Adds the automatic certificates, the responses to challenges and the redirect to HTTPS to a gateway's snapshot. Pure.

The compiler gives a server without a certificate the name ``NO_CERTIFICATE``. Here each host of such a server gets a filter
chain of its own with the certificate ``acme:HOST``. So a host works as soon as its own certificate exists, and a
problem with one name does not affect the others.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, TypeVar

import attrs

from meshd.certs.spiffe.svid import SecretMaterial
from meshd.protocol.snapshot.filters import ChallengeResponses
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import select_virtual_host
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, ACME_CHALLENGE, SecretRef, Snapshot, certificate_files
from meshd.protocol.snapshot.route import RouteTable, VirtualHost

NO_CERTIFICATE: Final = certificate_files("", "")
"""The certificate of a server whose ``tls`` names none."""
CHALLENGE_ALPN: Final = "acme-tls/1"
"""The protocol that an authority offers for TLS-ALPN-01 (RFC 8737, section 3)."""
CHALLENGE_PATH: Final = "/.well-known/acme-challenge/"
"""The path for HTTP-01 (RFC 8555, section 8.3)."""
CHALLENGE_IDLE_TIMEOUT: Final = 5.0
"""Seconds until such a connection is closed."""
PLAIN_PORT: Final = 80
SECURE_PORT: Final = 443
"""The port of URLs with ``https``, to which the redirect leads."""
_CHALLENGE_TABLE: Final = RouteTable("acme-challenge", ())
"""The authority needs only the handshake. Requests on such a connection get no content."""

_HOST = re.compile(r"(?=.{1,253}$)([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_ADDRESS = re.compile(r"[0-9.]+")


@attrs.frozen
class SnapshotAdditions:
    """Everything that a gateway adds to its snapshot.

    Args:
        certificates: For each host with a certificate, the version of this certificate.
        tls_challenges: For each host with a TLS challenge, the version of the certificate for it.
        http_challenges: The token and the text of each HTTP challenge.
        redirect: Whether port 80 redirects the hosts to HTTPS that no other server has there.
        opens_port: Whether to open port 80 for this if no server has it.
    """

    certificates: Mapping[str, str] = attrs.field(factory=dict)
    tls_challenges: Mapping[str, str] = attrs.field(factory=dict)
    http_challenges: tuple[tuple[str, str], ...] = ()
    redirect: bool = True
    opens_port: bool = True


@attrs.frozen
class OrderedCertificates:
    """The certificates and challenges that a control plane gives to its gateways."""

    secrets: Mapping[str, SecretMaterial] = attrs.field(factory=dict, repr=False)
    """The certificates of hosts and of TLS challenges, by their names in a snapshot."""
    http_challenges: tuple[tuple[str, str], ...] = ()
    owners: tuple[tuple[str, str], ...] = ()
    """The namespaces, each with a host whose key it already may have."""

    def only(self, is_allowed: Callable[[str], bool]) -> OrderedCertificates:
        """The same with the secrets whose names are allowed. HTTP challenges are public."""
        return attrs.evolve(self, secrets={name: each for name, each in self.secrets.items() if is_allowed(name)})

    @property
    def additions(self) -> SnapshotAdditions:
        """What the snapshot of a gateway gets."""
        certificates, challenges = {}, {}
        for name, secret in self.secrets.items():
            if name.startswith(ACME_CHALLENGE):
                challenges[name.removeprefix(ACME_CHALLENGE)] = secret.version
            else:
                certificates[name.removeprefix(ACME_CERTIFICATE)] = secret.version
        # The control plane does not know whether another program uses port 80 of the gateway's machine.
        return SnapshotAdditions(certificates, challenges, self.http_challenges, opens_port=False)


def hosts_without_certificate(snapshot: Snapshot) -> tuple[str, ...]:
    """The hosts of all servers whose ``tls`` names no certificate; ``*`` for a server that has all hosts."""
    chains = (chain for listener in snapshot.listeners for chain in listener.chains if _lacks_certificate(chain))
    return tuple(sorted({host for chain in chains for host in chain.match.server_names or ("*",)}))


def problem_of_host(host: str, *, uses_dns: bool = False) -> str:
    """Why no certificate can be ordered for a host, "" if one can. ``uses_dns``: whether DNS-01 is possible for it."""
    if host == "*":
        return "a wildcard needs a domain: write each host name under hosts, or use a certificate from files"
    if "*" in host and not uses_dns:
        return (
            "a CA validates a wildcard only through DNS: set --acme-dns for this domain, write each host name "
            "under hosts, or use a certificate from files"
        )
    host = host.removeprefix("*.")
    if not _HOST.fullmatch(host) or _ADDRESS.fullmatch(host):
        return "this is not a host name: write a DNS name under hosts, or use a certificate from files"
    return ""


def with_additions(snapshot: Snapshot, additions: SnapshotAdditions) -> Snapshot:
    """The snapshot with a filter chain for each host, and with the current challenges.

    Args:
        snapshot: The compiled snapshot of a gateway.
        additions: The state of the certificates.
    """
    hosts = frozenset(hosts_without_certificate(snapshot))
    if not hosts:
        return snapshot
    if additions.redirect:
        for listener in snapshot.listeners:
            if SECURE_PORT in {listener.port, *listener.server_ports}:
                snapshot = _with_redirect(snapshot, listener, additions)
    if additions.tls_challenges:
        snapshot = attrs.evolve(snapshot, route_tables=_by_name((*snapshot.route_tables, _CHALLENGE_TABLE)))
    listeners = tuple(_with_chains(each, additions) for each in snapshot.listeners)
    names = {f"{ACME_CERTIFICATE}{host}": version for host, version in additions.certificates.items() if host in hosts}
    names |= {f"{ACME_CHALLENGE}{host}": version for host, version in additions.tls_challenges.items() if host in hosts}
    refs = (each for each in snapshot.secrets if each.name != NO_CERTIFICATE)
    secrets = sorted((*refs, *(SecretRef(*each) for each in names.items())), key=lambda each: each.name)
    # The version only has to be different for different content.
    content = repr((snapshot.version, additions.redirect, sorted(names.items()), additions.http_challenges))
    version = hashlib.sha256(content.encode()).hexdigest()
    return attrs.evolve(snapshot, listeners=listeners, secrets=tuple(secrets), version=version)


def serves_plain_http(snapshot: Snapshot) -> bool:
    """Whether a gateway accepts HTTP without TLS, which HTTP-01 needs."""
    return any(_is_plain(chain) for listener in snapshot.listeners for chain in listener.chains)


def _lacks_certificate(chain: FilterChain) -> bool:
    return chain.tls is not None and chain.tls.certificate == NO_CERTIFICATE


def _is_plain(chain: FilterChain) -> bool:
    return chain.tls is None and chain.http is not None


def _with_chains(listener: Listener, additions: SnapshotAdditions) -> Listener:
    chains: list[FilterChain] = []
    for chain in listener.chains:
        if _lacks_certificate(chain):
            chains += _chains_of_hosts(chain, additions.tls_challenges)
        elif _is_plain(chain) and additions.http_challenges:
            chains.append(_with_responses(chain, additions.http_challenges))
        else:
            chains.append(chain)
    return attrs.evolve(listener, chains=tuple(chains))


def _chains_of_hosts(chain: FilterChain, challenges: Mapping[str, str]) -> Iterator[FilterChain]:
    assert chain.tls is not None
    hosts = chain.match.server_names
    for host in hosts or ("*",):
        # A connection finds its chain in the next configuration by its name, so each chain needs its own.
        name = chain.name if len(hosts) < 2 else f"{chain.name}.{host}"
        match = attrs.evolve(chain.match, server_names=(host,) if hosts else ())
        tls = attrs.evolve(chain.tls, certificate=f"{ACME_CERTIFICATE}{host}")
        yield attrs.evolve(chain, name=name, match=match, tls=tls)
        if host in challenges:
            yield _challenge_chain(host, match)


def _challenge_chain(host: str, match: FilterChainMatch) -> FilterChain:
    tls = DownstreamTls(
        certificate=f"{ACME_CHALLENGE}{host}",
        validation="",
        require_client_certificate=False,
        alpn=(CHALLENGE_ALPN,),
    )
    match = attrs.evolve(match, application_protocols=(CHALLENGE_ALPN,))
    http = HttpManager(route_table=_CHALLENGE_TABLE.name, idle_timeout=CHALLENGE_IDLE_TIMEOUT)
    return FilterChain(f"acme-challenge.{host}", match, tls=tls, http=http)


def _with_responses(chain: FilterChain, challenges: Sequence[tuple[str, str]]) -> FilterChain:
    assert chain.http is not None
    responses = ChallengeResponses(tuple((f"{CHALLENGE_PATH}{token}", text) for token, text in challenges))
    return attrs.evolve(chain, http=attrs.evolve(chain.http, filters=(responses, *chain.http.filters)))


def _with_redirect(snapshot: Snapshot, secure: Listener, additions: SnapshotAdditions) -> Snapshot:
    """Redirect the hosts that have no server on port 80. Without a listener for this port, add one."""
    served = [chain for chain in secure.chains if _lacks_certificate(chain) and chain.http is not None]
    names = {host for chain in served for host in chain.match.server_names}
    hosts = sorted(host for host in names if host in additions.certificates or not problem_of_host(host))
    listener = next((each for each in snapshot.listeners if PLAIN_PORT in {each.port, *each.server_ports}), None)
    chain = next(iter(served if listener is None else filter(_is_plain, listener.chains)), None)
    if not hosts or chain is None or chain.http is None or not (additions.opens_port or listener):
        # There is no HTTPS for a host name, or port 80 belongs to a TCP server.
        return snapshot
    name = chain.http.route_table if listener is not None else f"http.{PLAIN_PORT}"
    table = next((each for each in snapshot.route_tables if each.name == name), RouteTable(name, ()))
    added = tuple(
        VirtualHost(f"{host}:{PLAIN_PORT}", (host,), (), require_tls=True, tls_status=308)
        for host in hosts
        if not _is_served(table, host)
    )
    if not added:
        return snapshot
    table = attrs.evolve(table, virtual_hosts=_by_name((*table.virtual_hosts, *added)))
    tables = _by_name((*(each for each in snapshot.route_tables if each.name != name), table))
    if listener is None:
        http = attrs.evolve(chain.http, route_table=name)
        plain = FilterChain(name, http=http)
        opened = Listener(
            f"{secure.host or '0.0.0.0'}_{PLAIN_PORT}",  # noqa: S104 - a part of the name
            PLAIN_PORT,
            Direction.GATEWAY,
            (plain,),
            host=secure.host,
            proxy_protocol=secure.proxy_protocol,
        )
        snapshot = attrs.evolve(snapshot, listeners=_by_name((*snapshot.listeners, opened)))
    return attrs.evolve(snapshot, route_tables=tables)


def _is_served(table: RouteTable, host: str) -> bool:
    """Whether a server on port 80 already decides about a host. Tables without any host have an empty one for ``*``."""
    virtual_host = select_virtual_host(table, host.encode())
    return virtual_host is not None and (bool(virtual_host.routes) or virtual_host.require_tls)


T = TypeVar("T", RouteTable, VirtualHost, Listener)


def _by_name(items: Iterable[T]) -> tuple[T, ...]:
    return tuple(sorted(items, key=lambda each: each.name))
