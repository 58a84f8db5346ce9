"""Loads the keys of token issuers for Envoy, which polls them over its configuration socket.

Envoy's own client has no OpenID discovery, follows no redirects, ignores ``HTTPS_PROXY``, and forgets the keys while an
issuer is down. Envoy does not say when a token names an unknown key, so any refused token causes a new load.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Final
from urllib.parse import parse_qsl

import attrs
import trio

from meshd.envoy.filters.jwt import KEYS_POLL_INTERVAL
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import Headers, ResponseHead
from meshd.units import MINUTES, SECONDS

if TYPE_CHECKING:
    from meshd.policy.context import ServiceClientContext
    from meshd.policy.jwt.jwks import KeySource
    from meshd.telemetry.metrics.prometheus import Registry

MAX_UNUSED_TIME: Final = 10 * MINUTES
"""An issuer that Envoy has not asked for in this time is no longer configured."""
MAX_REFRESH_WAIT: Final = 1 * SECONDS
"""How long a poll waits for the load of another one, if there are older keys."""
_REFUSALS: Final = "[.]jwt_authn[.]denied$"


@attrs.define(eq=False)
class _Issuer:
    source: KeySource
    lock: trio.Lock = attrs.field(factory=trio.Lock)
    checked_at: float = attrs.field(factory=trio.current_time)
    refusals: int = 0
    """Envoy's number of refused tokens at that time."""


@attrs.define(eq=False)
class KeyServer:
    """Created by ``EnvoyDataPlane``. Each request names its issuer, so this needs no configuration."""

    _deps: ServiceClientContext
    _registry: Registry
    _read_statistics: Callable[[str], Awaitable[Mapping[str, int]]]
    _issuers: dict[tuple[str, str], _Issuer] = attrs.field(factory=dict, init=False)

    async def handle(self, stream: ServerStream) -> None:
        """Respond to a request for ``KEYS_PATH``."""
        query = dict(parse_qsl(stream.request.query.decode(), keep_blank_values=True))
        keys = await self.load(query["issuer"], query["url"], float(query["timeout"]))
        if not stream.aborted:
            await stream.respond(ResponseHead(200 if keys else 503, Headers(), length=len(keys)), keys, end=True)

    async def load(self, name: str, url: str, time_limit: float) -> bytes:
        """The key set of an issuer; b"" if it has none."""
        issuer = self._find(name, url)
        source = issuer.source
        with trio.move_on_after(MAX_REFRESH_WAIT if source.keys else math.inf) as waiting:
            async with issuer.lock:
                waiting.deadline = math.inf
                has_refusals = await self._has_new_refusals(issuer)
                if source.is_due(trio.current_time()) or (has_refusals and source.keys):
                    await source.fetch(time_limit)
        return source.key_set

    async def _has_new_refusals(self, issuer: _Issuer) -> bool:
        """Each filter chain polls for itself, but only one of them in an interval has an effect."""
        now = trio.current_time()
        if now - issuer.checked_at < KEYS_POLL_INTERVAL:
            return False
        before, issuer.checked_at = issuer.refusals, now
        issuer.refusals = sum((await self._read_statistics(_REFUSALS)).values())
        return issuer.refusals != before

    def _find(self, name: str, url: str) -> _Issuer:
        if (name, url) not in self._issuers:
            # Only proxies that verify tokens need ``cryptography``.
            from meshd.policy.jwt.jwks import KeySource

            oldest = trio.current_time() - MAX_UNUSED_TIME
            self._issuers = {key: issuer for key, issuer in self._issuers.items() if issuer.checked_at > oldest}
            self._issuers[name, url] = _Issuer(
                KeySource(name, url, self._deps, self._registry, outages=self._deps.outages)
            )
        return self._issuers[name, url]
