"""Decides which workload entries apply to a machine, and so which identities its node agent may request. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from meshd.certs.spiffe.id import SpiffeId
from meshd.config.extensions.workload_identity import ProcessSelectors, WorkloadIdentity
from meshd.config.model.resource import NamedResource
from meshd.errors import IdentityError
from meshd.protocol.messages.node import Entry, Selectors
from meshd.protocol.messages.proxy import CONTROL_PATH


def entries_for(
    identities: Iterable[NamedResource[WorkloadIdentity]], trust_domain: str, node: str
) -> tuple[Entry, ...]:
    """Return the entries of a machine, ordered by name."""
    found = (
        entry
        for each in identities
        if any(matches_node(pattern, node) for pattern in each.resource.nodes)
        and (entry := _workload_entry(each, trust_domain)) is not None
    )
    return tuple(sorted(found, key=lambda entry: entry.name))


def matches_node(pattern: str, node: str) -> bool:
    """Whether a machine matches a pattern: ``web-1``, ``web-*``, ``*.example.com`` or ``*``."""
    if pattern == "*":
        return True
    if pattern.endswith("*"):
        return len(node) >= len(pattern) and node.startswith(pattern[:-1])
    if pattern.startswith("*"):
        return len(node) >= len(pattern) and node.endswith(pattern[1:])
    return node == pattern


def _workload_entry(named: NamedResource[WorkloadIdentity], trust_domain: str) -> Entry | None:
    """Return None for invalid resources.

    A source may have saved one before its validation became stricter, and this function would otherwise use it.
    """
    identity = named.resource
    selectors = _selectors(identity.selectors)
    try:
        spiffe = SpiffeId.of_service_account(trust_domain, named.namespace, identity.serviceAccount)
    except IdentityError:
        return None
    if spiffe.path == CONTROL_PATH or not selectors:
        return None
    return Entry(f"{named.namespace}/{named.name}", str(spiffe), selectors, identity.hint, identity.dnsNames)


def _selectors(given: ProcessSelectors) -> Selectors:
    return Selectors(
        uids=given.uids,
        gids=given.gids,
        users=given.users,
        groups=given.groups,
        paths=given.paths,
        sha256=given.sha256,
        units=given.systemdUnits,
    )
