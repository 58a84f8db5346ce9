"""Evaluates a rule for a known caller, without a connection. The compiler uses this for waypoints. Pure."""

from __future__ import annotations

import attrs

from meshd.net.address import Address
from meshd.policy.authz.filter import ConnectionSubject
from meshd.policy.authz.rules import compile_rule
from meshd.protocol.snapshot.filters import AuthorizationRule
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import ConnectionInfo, namespace_of


@attrs.frozen
class KnownCaller:
    """The identity and address of a caller. ``principal`` has no ``spiffe://``."""

    principal: str
    address: str = ""

    def matches(self, rule: AuthorizationRule) -> bool:
        """Whether a rule that has only conditions on callers matches this one."""
        peer = Address(self.address or "127.0.0.1", 0)
        connection = ConnectionInfo(Direction.INBOUND, peer, peer, 0, self.principal, namespace_of(self.principal))
        return bool(compile_rule(rule, "", 0, http=False, denies=False).test(ConnectionSubject(connection)))
