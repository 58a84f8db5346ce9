"""Compares the policies of two snapshots, to find the filter chains that may now refuse more. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.protocol.snapshot.filters import (
    AccessLists,
    Authorization,
    ExternalAuthorization,
    FilterSpec,
    Scoped,
    TokenRules,
)
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.matches import Direction


@attrs.frozen(cache_hash=True)
class Protection:
    """A part of a chain's policies. Without it, the chain refuses no more than with it."""

    content: Hashable
    ends_streams: bool
    """Whether meshd's own proxy also applies it to running streams."""


@attrs.frozen
class ChainName:
    """Finds a filter chain in another snapshot."""

    listener: str
    direction: Direction
    chain: str


Protections = Mapping[ChainName, frozenset[Protection]]

CLIENT_CERTIFICATE: Final = Protection("client certificate", ends_streams=True)
OWN_MACHINE: Final = Protection("client certificate for other machines", ends_streams=True)


def protections_of(listeners: Iterable[Listener]) -> Protections:
    """Those of all filter chains."""
    result: dict[ChainName, frozenset[Protection]] = {}
    for listener in listeners:
        for chain in listener.every_chain:
            of_requests = () if chain.http is None else chain.http.filters
            parts = (part for spec in (*chain.filters, *of_requests) for part in _parts(spec))
            result[ChainName(listener.name, listener.direction, chain.kind)] = frozenset(parts)
            # The chains of a port share their name. STRICT removes those for clients without a certificate.
            port = ChainName(listener.name, listener.direction, chain.name)
            required: frozenset[Protection] = frozenset()
            if chain.tls is not None and chain.tls.require_client_certificate:
                required = frozenset({CLIENT_CERTIFICATE, OWN_MACHINE})
            elif chain.local_only is not None:
                required = frozenset({OWN_MACHINE})
            result[port] = required & result.get(port, required)
    return result


def added_protections(before: Protections, after: Protections) -> dict[ChainName, frozenset[Protection]]:
    """The new protections of the chains that already existed."""
    return {name: added for name in before.keys() & after.keys() if (added := after[name] - before[name])}


def stricter_listeners(before: Protections, after: Protections) -> set[str]:
    """The listeners with a protection that none of their chains had, or that one of them has gained."""
    known = {(name.listener, each) for name, protections in before.items() for each in protections}
    gained = (name for name, protections in after.items() for each in protections if (name.listener, each) not in known)
    return {name.listener for name in (*gained, *added_protections(before, after))}


def _parts(spec: FilterSpec) -> Iterator[Protection]:
    if isinstance(spec, Authorization):
        yield from (Protection(policy, ends_streams=True) for policy in spec.deny)
        if spec.allow is not None:
            yield Protection(spec.allow, ends_streams=True)
        return
    inner = spec.filter if isinstance(spec, Scoped) else spec
    yield Protection(spec, ends_streams=isinstance(inner, AccessLists | ExternalAuthorization | TokenRules))
