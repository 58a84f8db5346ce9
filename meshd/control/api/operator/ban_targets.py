"""Finds the node that an operator means with the name of a proxy, and similar names for an unknown one. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.certs.spiffe.id import SpiffeId
from meshd.config.model.hosts import matches_workload_name
from meshd.control.audit import IssuedCertificate
from meshd.control.ca.bans import IDENTITY, NODE, Ban, node_names
from meshd.errors import ConfigError, IdentityError
from meshd.text import similar_names

MAX_LISTED_PROXIES: Final = 10
MAX_SUGGESTIONS: Final = 3
MAX_COMPARED_LENGTH: Final = 64
"""The most characters of a name that are compared, because the comparison of long names is slow."""


@attrs.frozen
class CertificateOwner:
    """The node and the service account of a certificate in the audit log."""

    node: str
    identity: str
    namespace: str = ""
    service_account: str = ""

    @classmethod
    def of(cls, issued: IssuedCertificate) -> CertificateOwner:
        """The owner of a certificate. Only identities of workloads have a namespace."""
        try:
            identity = SpiffeId.parse(issued.identity)
        except IdentityError:
            return cls(issued.node, issued.identity)
        return cls(issued.node, issued.identity, identity.namespace, identity.service_account)

    def has_full_name(self, name: str) -> bool:
        """Whether this is the complete name of the proxy, as commands print it."""
        nodes = (self.node, f"{self.node}.{self.service_account}")
        forms = (form for node in nodes for form in (node, f"{node}.{self.namespace}", f"{self.namespace}/{node}"))
        return name in forms

    def is_named(self, name: str, *, by_pod: bool = False) -> bool:
        """Whether the name, or its beginning, means this proxy."""
        return matches_workload_name(
            name, self.node, self.namespace, service_account=self.service_account, by_pod=by_pod
        )


def find_node(name: str, owners: Iterable[CertificateOwner], banned: Iterable[str]) -> str:
    """The node of a proxy.

    Args:
        name: The name of the node or of its proxy, in any form that a command prints, or its beginning.
        owners: The owners of all certificates.
        banned: The nodes that are banned already. The audit log may no longer contain their certificates.

    Returns:
        The name of the node, with its namespace if another namespace has the same node. An unknown name is returned unchanged.

    Raises:
        ConfigError: several nodes have this name.
    """
    owners, banned = tuple(owners), tuple(banned)
    if name in banned or any(each.node == name for each in owners):
        return name
    named = [each for each in owners if each.has_full_name(name)]
    nodes, namespaces = {each.node for each in named}, {"", *(each.namespace for each in named)}
    if nodes.isdisjoint(banned) and any(each.node in nodes and each.namespace not in namespaces for each in owners):
        nodes = {node_names(each.node, each.identity)[-1] for each in named}
    nodes = nodes or {each.node for each in owners if each.is_named(name)}
    nodes = nodes or {each for each in banned if name.startswith(f"{each}.") or name.endswith(f"/{each}")}
    nodes = nodes or {each.node for each in owners if each.is_named(name, by_pod=True)}
    if len(nodes) > 1:
        more = ", ..." if len(nodes) > MAX_LISTED_PROXIES else ""
        raise ConfigError(
            f"{name!r} matches several proxies: {', '.join(sorted(nodes)[:MAX_LISTED_PROXIES])}{more}. Use the full name"
        )
    return next(iter(nodes), name)


def is_known(ban: Ban, owners: Iterable[CertificateOwner]) -> bool:
    """Whether the banned node or identity has ever had a certificate. Serial numbers can come from other logs."""
    return ban.kind not in {NODE, IDENTITY} or any(
        ban.name in {*node_names(each.node, each.identity), each.identity} for each in owners
    )


def similar_targets(ban: Ban, owners: Iterable[CertificateOwner]) -> tuple[str, ...]:
    """The arguments of ``meshd cert ban`` for names that are similar to an unknown one."""
    owners = tuple(each for each in owners if each.namespace)
    accounts = {each.identity: f"{each.namespace}/{each.service_account}" for each in owners}
    nodes = {each.node for each in owners if each.node}
    if ban.kind == NODE:
        return tuple(f"--node {each}" for each in _suggest_names(ban.name, nodes))
    account = "/".join(SpiffeId.parse(ban.name).path.strip("/").split("/")[1::2])  # /ns/A/sa/B becomes A/B.
    # Other commands print the name of the workload, which differs from its service account.
    workloads = sorted({each.node for each in owners if each.node and each.is_named(account)})[:MAX_SUGGESTIONS]
    return (*(f"--node {each}" for each in workloads), *_suggest_names(account, set(accounts.values())))


def _suggest_names(name: str, names: set[str]) -> list[str]:
    # The name of a node begins with its workload, followed by the machine.
    by_start = {start[:MAX_COMPARED_LENGTH]: each for each in sorted(names) for start in (each, each.partition(".")[0])}
    similar = similar_names(name, by_start, limit=MAX_SUGGESTIONS)
    return list(dict.fromkeys(by_start[each] for each in similar))
