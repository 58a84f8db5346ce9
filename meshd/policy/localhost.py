"""The filter that refuses other machines at the sites of ``localhost``. Pure."""

from __future__ import annotations

import re
from typing import Final

from meshd.net.http.headers import ResponseHead
from meshd.policy.cidr import compile_blocks
from meshd.policy.context import REFUSED, DefaultLog, filter_step
from meshd.protocol.snapshot.filters import LocalSites
from meshd.protocol.snapshot.matches import MatchKind, Recorder, StringMatch
from meshd.protocol.snapshot.matching import compile_any, compile_string
from meshd.request.exchange import ConnectionInfo, Denial, Exchange, Reply

NAME: Final = "localhost"
REASON: Final = (
    "a site at localhost responds only to clients of the gateway's machine: "
    "use another host name, or add the client's network to LOCALHOST_CLIENTS"
)
LOCAL_AUTHORITY: Final = StringMatch(MatchKind.REGEX, r"(?i).*localhost.*|127\..*|\[::1\].*")
"""The condition of a route can also match public hosts, as ``localhost|example.com`` does. These stay public."""
LOOPBACK_ENTRY: Final = r" *((::ffff:)?127\.[0-9.]+|::1) *"
"""An entry of x-forwarded-for. Development servers add one when they forward a request."""
_LOOPBACK_ENTRY: Final = re.compile(LOOPBACK_ENTRY.encode())
_DETAIL: Final = f"rbac_access_denied_matched_policy[{NAME}]"


def _names_other_client(exchange: Exchange) -> bool:
    """Whether a proxy that is not among the trusted ones says that it forwards for another machine."""
    if exchange.remote_host:
        return False
    # The last entry is the peer, which the gateway has appended.
    entries = (exchange.request.headers.get(b"x-forwarded-for") or b"").split(b",")[:-1]
    if exchange.claimed_client:
        entries += exchange.claimed_client.split(b",")
    return not all(map(_LOOPBACK_ENTRY.fullmatch, entries))


class LocalSitesFilter:
    """For requests, and for TLS connections that the gateway forwards as bytes."""

    decides_only = True

    def __init__(self, specification: LocalSites, log_default: DefaultLog) -> None:
        self._log_default = log_default
        self._is_site = compile_any(specification.hosts)
        self._is_local_name = compile_string(LOCAL_AUTHORITY)
        self._is_client = compile_blocks(specification.clients)

    def _covers(self, host: bytes) -> object:
        return self._is_local_name(host) and self._is_site(host)

    def _admits(self, connection: ConnectionInfo, forwarded_for: str = "") -> bool:
        """Anybody can claim an address in a header, and a local proxy can forward for anybody. So all must be local."""
        addresses = {connection.peer.host, forwarded_for or connection.peer.host}
        if connection.direct is not None:
            addresses.add(connection.direct.host)
        elif connection.local.host:
            # A machine calls each of its addresses from that same address.
            addresses.discard(connection.local.host)
        return all(map(self._is_client, addresses))

    def request(self, exchange: Exchange) -> Reply | None:
        if not self._covers(exchange.request.authority):
            return None
        if self._admits(exchange.connection, exchange.remote_host) and not _names_other_client(exchange):
            return None
        self._log_default(REFUSED, REASON, exchange.connection.peer)
        return Reply(403, REASON.encode(), detail=_DETAIL, reason=REASON)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass

    def accept(self, connection: ConnectionInfo) -> Denial | None:
        if not self._covers(connection.server_name.encode(errors="replace")) or self._admits(connection):
            return None
        return Denial(_DETAIL, REASON)

    def explain(self, traffic: Exchange | ConnectionInfo, record: Recorder) -> Reply | Denial | None:
        host = traffic.server_name.encode() if isinstance(traffic, ConnectionInfo) else traffic.request.authority
        if not self._covers(host):
            return None
        record(
            filter_step(NAME, "this site responds only to clients of the gateway's machine; try another with --client")
        )
        return self.accept(traffic) if isinstance(traffic, ConnectionInfo) else self.request(traffic)
