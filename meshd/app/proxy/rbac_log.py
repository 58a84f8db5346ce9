"""The logger ``rbac``: the decisions of authorization policies, in the words of Envoy's RBAC filter.

It reads batches of finished exchanges, so it adds nothing to a request. Unlike Envoy, it logs no headers.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator

from meshd.net.log_levels import is_logged
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import Exchange, client_address
from meshd.telemetry.observers import Observer, Reader

logger = logging.getLogger(__name__)

DENIED = "rbac_access_denied_matched_policy["


def _log_decisions(exchanges: Iterator[Exchange], _now: float) -> None:
    if is_logged(logger, logging.DEBUG):
        for exchange in exchanges:
            if exchange.connection.direction is not Direction.OUTBOUND:
                for line in _decision_lines(exchange):
                    logger.debug("rbac %s", line)


def _decision_lines(exchange: Exchange) -> Iterator[str]:
    connection = exchange.connection
    yield (
        f"checking {'request' if exchange.request.method else 'connection'}: "
        f"requestedServerName: {connection.server_name}, sourceIP: {connection.peer}, "
        f"directRemoteIP: {connection.direct or connection.peer}, remoteIP: {client_address(exchange)}, "
        f"localAddress: {connection.local}, principal: {connection.principal or 'none'}"
    )
    for name in ("envoy.filters.http.rbac", "envoy.filters.network.rbac"):
        results = exchange.metadata.get(name, {})
        for key, result in results.items():
            if key.endswith("shadow_engine_result"):
                policy = results.get(key.replace("engine_result", "effective_policy_id"), "none")
                yield f"shadow {result}, matched policy {policy}"
    if exchange.detail.startswith(DENIED):
        yield f"enforced denied, matched policy {exchange.detail[len(DENIED) : -1]}"
    elif exchange.allowed_by:
        yield f"enforced allowed, matched policy {exchange.allowed_by}"
    elif exchange.attempts:
        yield "enforced allowed"


RBAC_LOG = Observer("rbac-log", lambda _context: Reader(_log_decisions), is_log=True)
