"""Lists the TLS servers of a snapshot, with their certificates and the hosts that clients request. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from meshd.protocol.snapshot.matches import WORKLOAD, single_secrets
from meshd.protocol.snapshot.root import ACME_CHALLENGE, Snapshot
from meshd.protocol.snapshot.route import RouteTable


class ServerCertificates(NamedTuple):
    """The certificates of one server. It is a tuple, because thousands of them are compared for each gateway."""

    names: tuple[str, ...]
    """Their names in the snapshot."""
    hosts: tuple[str, ...] = ()
    """The hosts of the server; ``*`` for all."""
    routed: tuple[str, ...] = ()
    """Further hosts that get these certificates, but may not be meant for HTTPS: those of routes below a wildcard, and
    those with the default certificate of ingress-nginx."""


def server_certificates(*halves: Snapshot) -> tuple[ServerCertificates, ...]:
    """Return the certificates that the listeners of a configuration serve, except that of the workload."""
    hosts: dict[tuple[str, ...], set[str]] = {}
    routed: dict[tuple[str, ...], set[str]] = {}
    tables = {each.name: each for half in halves for each in half.route_tables}
    for listener in (each for half in halves for each in half.listeners):
        named_hosts = {host for chain in listener.chains for host in chain.match.server_names}
        defaults = {each.tls.certificate for each in listener.chains if each.tls and not each.match.server_names}
        for chain in listener.every_chain:
            # Only the authority sees the certificate of a challenge, and only for some seconds.
            if (
                chain.tls is None
                or chain.tls.certificate == WORKLOAD
                or chain.tls.certificate.startswith(ACME_CHALLENGE)
            ):
                continue
            named = (chain.tls.certificate, *chain.tls.certificates)
            names = tuple(single for each in named for single in single_secrets(each))
            server_names = chain.match.server_names or ("*",)
            is_nginx = chain.http is not None and chain.http.shares_hosts
            if is_nginx and chain.tls.certificate in defaults:
                routed.setdefault(names, set()).update(chain.match.server_names)
                server_names = ("*",)
            hosts.setdefault(names, set()).update(server_names)
            # The routes of ingress-nginx also have the hosts that are not meant for HTTPS.
            table = None if chain.http is None or is_nginx else tables.get(chain.http.route_table)
            if table is not None and any("*" in each for each in server_names):
                routed.setdefault(names, set()).update(each for each in _public_hosts(table) if each not in named_hosts)
    return tuple(
        ServerCertificates(names, tuple(sorted(each)), tuple(sorted(routed.get(names, ()))))
        for names, each in hosts.items()
    )


def _public_hosts(table: RouteTable) -> Iterator[str]:
    """The DNS names with routes. A VirtualService for the mesh and a gateway also has the names of services."""
    for host in (domain for each in table.virtual_hosts if each.routes for domain in each.domains):
        if "." in host and "*" not in host and ".svc." not in host and host.rpartition(".")[2].isalpha():
            yield host
