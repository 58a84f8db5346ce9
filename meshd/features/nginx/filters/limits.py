"""Limits the rate and the running requests of each client, usually with the status 503. Pure."""

from __future__ import annotations

from typing import Final

from meshd.errors import ResponseFlag
from meshd.features.nginx.filters.request import NginxRequest
from meshd.net.address import client_address_key
from meshd.policy.cidr import compile_blocks
from meshd.policy.context import FilterContext
from meshd.policy.limits.filter import RateLimiter
from meshd.protocol.snapshot.filters import RateLimit, RateLimits
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.request.exchange import Exchange, Reply
from meshd.text import format_count

_MIN_REQUESTS_PER_SWEEP: Final = 64


class _ActiveRequests:
    """The requests of each client. Ended ones are removed later, so the end of a request needs no work."""

    def __init__(self) -> None:
        self._by_client: dict[str, list[Exchange]] = {}
        self._until_sweep = _MIN_REQUESTS_PER_SWEEP

    def admit(self, client: str, exchange: Exchange, max_requests: int) -> bool:
        self._until_sweep -= 1
        if self._until_sweep <= 0:
            running = (
                (key, [each for each in exchanges if each.is_running()]) for key, exchanges in self._by_client.items()
            )
            self._by_client = {key: exchanges for key, exchanges in running if exchanges}
            self._until_sweep = max(_MIN_REQUESTS_PER_SWEEP, sum(map(len, self._by_client.values())))
        client_requests = self._by_client.setdefault(client, [])
        if len(client_requests) >= max_requests:
            client_requests[:] = [each for each in client_requests if each.is_running()]
        if len(client_requests) >= max_requests:
            return False
        client_requests.append(exchange)
        return True


class ClientLimits:
    """The limits of one location. All locations of an Ingress share their counters."""

    def __init__(self, location: NginxLocation, context: FilterContext) -> None:
        self._location = location
        self._exempt = compile_blocks(location.unlimited)
        self._running: _ActiveRequests = context.kept.find(("running requests", location.resource), _ActiveRequests)
        limits = (
            RateLimit(location.resource, index, *each, by=("remote.ip",)) for index, each in enumerate(location.rates)
        )
        self._rates = RateLimiter(RateLimits(tuple(limits)), context)

    def __call__(self, request: NginxRequest) -> Reply | None:
        exchange, address, passed = request.exchange, request.address, request.passed_limits
        if self._exempt(address):
            return None
        reply = None if "rates" in passed else self._rates.request(exchange)
        max_requests = 0 if "running" in passed else self._location.max_running
        passed.update(kind for kind, is_set in (("rates", self._location.rates), ("running", max_requests)) if is_set)
        if reply is not None:
            reply.status, reply.headers = self._location.limit_statuses[0], ()
        elif max_requests and not self._running.admit(client_address_key(address), exchange, max_requests):
            allowed = format_count(max_requests, "concurrent request")
            reason = f"{self._location.resource} allows {allowed} for each client (limit-connections)"
            status = self._location.limit_statuses[1]
            return Reply(status, flags=(ResponseFlag.RATE_LIMITED,), detail="local_rate_limited", reason=reason)
        return reply
