"""The ``from``, ``to`` and ``when`` of policies, limits and scopes. Pure."""

from __future__ import annotations

import attrs

from meshd.protocol.snapshot.matches import StringMatch


@attrs.frozen
class Source:
    """Conditions for the caller.

    One value of every non-empty field must match, and no value of any ``not_`` field may match.

    Principals have no ``spiffe://``: ``cluster.local/ns/default/sa/reviews``.
    """

    principals: tuple[StringMatch, ...] = ()
    not_principals: tuple[StringMatch, ...] = ()
    namespaces: tuple[StringMatch, ...] = ()
    not_namespaces: tuple[StringMatch, ...] = ()
    ip_blocks: tuple[str, ...] = ()
    not_ip_blocks: tuple[str, ...] = ()
    remote_ip_blocks: tuple[str, ...] = ()
    not_remote_ip_blocks: tuple[str, ...] = ()
    service_accounts: tuple[StringMatch, ...] = ()
    """Compared with the principal, as the next fields. They are separate fields, because all fields of a source must
    match."""
    not_service_accounts: tuple[StringMatch, ...] = ()
    trust_domains: tuple[StringMatch, ...] = ()
    not_trust_domains: tuple[StringMatch, ...] = ()
    request_principals: tuple[StringMatch, ...] = ()
    """The principals of verified tokens, compared with ``principal`` of ``claims.py``."""
    not_request_principals: tuple[StringMatch, ...] = ()


@attrs.frozen
class Operation:
    """Conditions for the request; rules as in ``Source``."""

    hosts: tuple[StringMatch, ...] = ()
    not_hosts: tuple[StringMatch, ...] = ()
    ports: tuple[int, ...] = ()
    not_ports: tuple[int, ...] = ()
    methods: tuple[StringMatch, ...] = ()
    not_methods: tuple[StringMatch, ...] = ()
    paths: tuple[StringMatch, ...] = ()
    not_paths: tuple[StringMatch, ...] = ()
    all_spellings: bool = False
    """For policies: a denied path includes its other spellings (``spellings.py``) and the rewrites of routes.

    Scopes always cover them, and do not set this."""
    confines_paths: bool = False
    """For ALLOW policies: ``paths`` excludes a path that leaves its directory, such as ``/public/..%2fadmin``."""


@attrs.frozen
class Condition:
    """A ``when`` entry on one of Istio's keys (``request.headers[x]``, ``source.ip``, ...)."""

    key: str
    values: tuple[StringMatch, ...] = ()
    not_values: tuple[StringMatch, ...] = ()


@attrs.frozen
class AuthorizationRule:
    """One source and one operation (an empty list matches everything), and all conditions."""

    sources: tuple[Source, ...] = ()
    operations: tuple[Operation, ...] = ()
    conditions: tuple[Condition, ...] = ()
    claims: tuple[Condition, ...] = ()
    """Conditions for a verified token: ``request.auth.principal`` or ``request.auth.claims[a][b]``."""
    pseudo_headers: tuple[Condition, ...] = ()
    """Conditions for ``:method``, ``:path`` (with its query), ``:authority`` and ``:scheme``, which are the keys."""

    @property
    def reads_url(self) -> bool:
        """Whether a rewrite can change the result of an operation."""
        return any(each.hosts or each.not_hosts or each.paths or each.not_paths for each in self.operations)

    def includes_port(self, port: int) -> bool:
        """Whether an operation can match at this port."""
        for each in self.operations:
            if port not in each.not_ports and (not each.ports or port in each.ports):
                return True
        return not self.operations
