"""Follows Envoy's calls to authorizers and rate limit services, so that ``meshd check`` reports their outages.

Envoy counts the results for each kind of filter, and not for each service. So one working service hides the outage of
another one of its kind.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import attrs
import trio

from meshd.envoy.resources import all_filters
from meshd.policy.outages import Outages
from meshd.protocol.snapshot.filters import ExternalAuthorization, RateLimitService, RouteAuthorization
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.protocol.snapshot.root import Snapshot

_RESULTS: Final[Mapping[type, str]] = {
    ExternalAuthorization: "^(http[.].*;[.]ext_authz|ext_authz[.]tcp)[.]+(ok|denied|error)$",
    RateLimitService: "[.]ratelimit[.](ok|over_limit|error)$",
}
"""The names of the counters of each kind of filter."""


@attrs.define(eq=False)
class CalledServices:
    """Created by ``EnvoyDataPlane``, which calls ``poll`` regularly."""

    _outages: Outages
    _read_statistics: Callable[[str], Awaitable[Mapping[str, int]]]
    _names: dict[type, set[str]] = attrs.field(factory=dict, init=False)
    _counts: dict[type, Mapping[str, int]] = attrs.field(factory=dict, init=False)

    def adopt(self, snapshot: Snapshot) -> None:
        """Envoy gets this configuration."""
        self._names = {}
        for spec in all_filters(snapshot):
            caller = spec.authorization if isinstance(spec, RouteAuthorization) else spec
            if not isinstance(caller, ExternalAuthorization | RateLimitService):
                continue
            if service := parse_cluster_name(caller.cluster):
                self._names.setdefault(type(caller), set()).add(f"{service.host}:{service.port}")

    async def poll(self) -> None:
        """The calls since the last poll count as one, which has failed if all of them have."""
        for kind, names in self._names.items():
            counts = await self._read_statistics(_RESULTS[kind])
            if not counts:
                continue
            before, self._counts[kind] = self._counts.get(kind, {}), counts
            results = {name.rpartition(".")[2] for name, count in counts.items() if count > before.get(name, 0)}
            if results:
                problem = "Envoy's calls to it fail" if results == {"error"} else ""
                now = trio.current_time()
                self._outages.begin(" or ".join(sorted(names)), now).end(now, problem)
