"""Finds the sites of a gateway at ``localhost``, below it, or at a loopback address, and keeps other machines out. Pure.

It reads the compiled routes, so the kind of resource does not matter. A site for all hosts names none of these, and stays
public under every name.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from typing import Final

import attrs

from meshd.certs.local.names import is_own_machine
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.proxy_config import read_local_clients
from meshd.protocol.snapshot.filters import LocalSites
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import MatchKind, RouteMatch, StringMatch
from meshd.protocol.snapshot.route import VirtualHost

_LOOPBACK: Final = ("127.0.0.0/8", "::1/128")
_ANY_PORT: Final = r"\.*(?::.*)?"
_LOCAL_NAME: Final = re.compile(r"(?i)((?<![\w-])localhost|(?<![\w.])127(\.\d+){3}|\[::1\])(?![\w-]|\.\w)")
"""Finds such a host in the value of a condition, which may be a regular expression with alternatives."""


def local_hosts(hosts: Iterable[VirtualHost]) -> Iterator[StringMatch]:
    """A match for the authority of each local site in some virtual hosts."""
    for host in hosts:
        yield from _local_names(host.domains)
        for route in host.routes:
            for condition in _host_conditions(route.match):
                if _LOCAL_NAME.search(condition.value.replace("[.]", ".").replace("\\", "")):
                    yield condition


def _local_names(names: Iterable[str]) -> Iterator[StringMatch]:
    for name in names:
        host = name.lower().rstrip(".")
        if is_own_machine(host):
            pattern = re.escape("[::1]" if host == "::1" else host).replace(r"\*", ".*")
            yield StringMatch(MatchKind.REGEX, f"(?i){pattern}{_ANY_PORT}")


def _host_conditions(match: RouteMatch) -> Iterator[StringMatch]:
    if match.authority is not None:
        yield match.authority
    for header in match.headers:
        if header.name in {"host", ":authority"} and not header.invert:
            yield header.match


def with_local_sites(
    listeners: Iterable[Listener], hosts: Collection[StringMatch], config: MeshConfig
) -> Iterator[Listener]:
    """The listeners with a filter for the ``hosts`` of HTTP routes, and for the server names of other TLS connections."""
    clients = (*_LOOPBACK, *read_local_clients(config.defaultConfig)[0])
    sites = LocalSites(_joined(hosts), clients)
    for listener in listeners:
        if hosts or any(chain.tcp is not None for chain in listener.chains):
            yield attrs.evolve(listener, chains=tuple(_with_filter(chain, sites) for chain in listener.chains))
        else:
            yield listener


def _joined(hosts: Collection[StringMatch]) -> tuple[StringMatch, ...]:
    """One expression for all names, so that a request needs one match for any number of sites."""
    names = sorted(host.value for host in hosts if host.value.endswith(_ANY_PORT) and host.value.startswith("(?i)"))
    conditions = sorted((host for host in hosts if host.value not in names), key=repr)
    return (StringMatch(MatchKind.REGEX, "|".join(names)), *conditions) if names else tuple(conditions)


def _with_filter(chain: FilterChain, sites: LocalSites) -> FilterChain:
    if chain.http is not None:
        filters = (sites, *chain.http.filters)
        return attrs.evolve(chain, http=attrs.evolve(chain.http, filters=filters)) if sites.hosts else chain
    names = tuple(_local_names(chain.match.server_names))
    return attrs.evolve(chain, filters=(attrs.evolve(sites, hosts=names), *chain.filters)) if names else chain
