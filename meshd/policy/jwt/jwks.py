"""Fetches and refreshes the public keys (JWKS) of a token issuer.

Theory of operation. The load begins with the first configuration that names the issuer, so that its errors appear
without any request. It is repeated until it succeeds, and the proxy's readiness does not wait for it. After that,
requests cause a new load in the background every ``REFRESH_INTERVAL``. Existing keys remain active until new ones are
loaded, so a failure of the issuer's server locks no user out for ``MAX_AGE``. If a token names an unknown key, its
request waits for another load, because issuers change keys without notice. Clients could send any number of unknown
names, so this happens at most every ``MIN_FETCH_INTERVAL``. If the first load after a restart fails, the saved keys of
the previous process are used.
"""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from string import punctuation
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlsplit

import trio

from meshd.certs.jwt.keys import Key, read_keys, skipped_keys
from meshd.certs.tls.clients import client_context
from meshd.errors import ConfigError, MeshdError, ProblemKind, RuntimeProblem
from meshd.masking import mask_url
from meshd.net.backoff import Backoff
from meshd.net.clients.http import MAX_REDIRECTS, ServiceClient
from meshd.net.clients.service import REDIRECTS, Limits, Service, next_url
from meshd.net.clock_jumps import MIN_CLOCK_JUMP
from meshd.net.http.client import ClientResponse
from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.copies import SavedCopy
from meshd.request.exchange import Subrequest
from meshd.units import MINUTES, SECONDS

if TYPE_CHECKING:
    from meshd.policy.context import ServiceClientContext
    from meshd.policy.outages import Outages
    from meshd.telemetry.metrics.prometheus import Registry

REFRESH_INTERVAL: Final = 20 * MINUTES
"""The same interval as in istiod (``PILOT_JWT_PUB_KEY_REFRESH_INTERVAL``)."""
MAX_AGE: Final = 7 * 24 * 60 * MINUTES
"""Keys that cannot be loaded again are removed after this time, because the issuer may have revoked them (istiod's
``JwtPubKeyEvictionDuration``)."""
RETRY_BACKOFF: Final = Backoff(first=1 * SECONDS, maximum=1 * MINUTES)
MIN_FETCH_INTERVAL: Final = 10.0
"""The minimum number of seconds between two loads because of unknown keys."""
MAX_JWKS_SIZE: Final = 1024 * 1024
DISCOVERY_PATH: Final = "/.well-known/openid-configuration"

_log = logging.getLogger(__name__)


class KeySource:
    """The keys of one issuer. They continue to exist when the configuration changes."""

    def __init__(
        self,
        issuer: str,
        url: str,
        deps: ServiceClientContext,
        registry: Registry,
        *,
        cluster: str = "",
        refresh: float = 0.0,
        outages: Outages | None = None,
    ) -> None:
        """``url``: the URL of the keys; "" to get it from the issuer. ``cluster`` and ``refresh``: see ``TokenRule``."""
        self._cluster = cluster
        self._outages = outages
        self._refresh = refresh or REFRESH_INTERVAL
        self._issuer = issuer
        self._name = f"the keys of {issuer}"
        self._url = url
        self._deps = deps
        self._copy = SavedCopy(deps.copies, "keys", issuer, url, cluster)
        fetches = registry.counter(
            "meshd_token_keys_fetched_total", "Attempts to load the keys of an issuer.", ("issuer", "outcome")
        )
        self._succeeded, self._failed = fetches.labels(issuer, "answered"), fetches.labels(issuer, "failed")
        self.keys: tuple[Key, ...] = ()
        self._document: Any = None
        self.next_fetch = 0.0
        self._last_fetch = -MIN_FETCH_INTERVAL
        self._confirmed_at = 0.0
        self._clock_offset = math.inf
        """The wall clock minus Trio's clock at the last request or load."""
        self._failures = 0
        self._loaded: trio.Event | None = None
        self._is_configured = False
        self._has_tried = False
        self._problem = ""
        self._reported = ""
        self._skipped = ""
        """The unusable keys in the last response."""
        self._reported_skipped = ""

    def pending_load(self) -> str:
        """See ``FilterStateStore.pending_load``."""
        return f"{self._name} are loading" if self._is_configured and not self._has_tried else ""

    def start(self, time_limit: float) -> Callable[[], None]:
        """Load the first keys, and report while there are none. Returns a function that ends both."""
        self._is_configured = True
        self._report()
        stop = self._deps.tasks.start(partial(self._load_first, time_limit))

        def end() -> None:
            stop()
            self._is_configured = False
            self._report()

        return end

    async def _load_first(self, time_limit: float) -> None:
        attempts = 0
        while self._problem or not self._has_tried:
            await self.refresh(time_limit, is_for_request=False).wait()
            attempts += 1
            if self._problem:
                await trio.sleep(RETRY_BACKOFF.bound(attempts))

    def _report(self) -> None:
        is_missing = self._is_configured and self._problem and not self.keys
        text = f"{self._name}: {self._problem}" if is_missing else ""
        part = f"{self._url} {self._cluster} {self._refresh}"
        if text != self._reported:
            self._reported = text
            self._deps.report_problem(RuntimeProblem(ProblemKind.MISSING_KEYS, self._issuer, text, part))
        skipped = f"{self._name}: {self._skipped}" if self._is_configured and self._skipped and self.keys else ""
        if skipped != self._reported_skipped:
            self._reported_skipped = skipped
            self._deps.report_problem(RuntimeProblem(ProblemKind.SKIPPED_ENTRIES, self._issuer, skipped, part))

    def is_due(self, now: float) -> bool:
        """Whether the keys must be loaded again. They also age while the machine sleeps and Trio's clock stands still."""
        offset = self._deps.wall_clock() - now
        slept, self._clock_offset = offset - self._clock_offset, offset
        if slept >= MIN_CLOCK_JUMP:
            self.next_fetch -= slept
            self._last_fetch -= slept
            self._confirmed_at -= slept
        return now >= self.next_fetch

    def refresh(self, time_limit: float, *, is_for_request: bool = True) -> trio.Event:
        """Load the keys in the background, unless this is already in progress. Returns an event for its end."""
        if self._loaded is not None:
            return self._loaded
        loaded = self._loaded = trio.Event()
        self.next_fetch = trio.current_time() + self._refresh

        async def load() -> None:
            try:
                await self.fetch(time_limit, is_for_request=is_for_request)
            finally:
                self._loaded = None
                loaded.set()
                stop()

        stop = self._deps.tasks.start(load)
        return loaded

    async def fetch(self, time_limit: float, *, is_for_request: bool = True) -> None:
        """Load the keys now, within this number of seconds."""
        self._last_fetch = trio.current_time()
        self._clock_offset = self._deps.wall_clock() - self._last_fetch
        self.next_fetch = self._last_fetch + self._refresh
        outages = self._outages
        dependency = None if outages is None else outages.begin(self._name, self._last_fetch, optional=bool(self.keys))
        try:
            await self._load(time_limit, is_for_request=is_for_request)
        finally:
            self._has_tried = True
            self._report()
            if dependency is not None:
                dependency.is_reported = not self._reported
                dependency.end(trio.current_time(), self._problem)

    @property
    def key_set(self) -> bytes:
        """The current keys as a JWKS, for another verifier; b"" if there are none."""
        if not self.keys:
            return b""
        # Envoy would also accept the keys that ``read_keys`` ignores, such as a published HMAC secret.
        listed = self._document.get("keys", [self._document])
        return json.dumps({"keys": [key for key in listed if read_keys({"keys": [key]})]}).encode()

    async def refresh_if_due(self, time_limit: float) -> None:
        """Load the existing keys again when it is time."""
        overdue = trio.current_time() - self.next_fetch
        if self.keys and overdue >= 0:
            loaded = self.refresh(time_limit)
            if overdue >= self._refresh:
                # There was no request for a long time, and the issuer may have revoked the keys since.
                await loaded.wait()

    async def wait_for(self, key: str, algorithm: str, time_limit: float) -> None:
        """Wait for the keys if there are none, or if this one is missing and a new load may help."""
        now = trio.current_time()
        if matching_keys(self.keys, key, algorithm):
            return
        # Without any keys, the pauses after failures define the time of the next attempt.
        may_fetch = now >= self._last_fetch + MIN_FETCH_INTERVAL if self.keys else now >= self.next_fetch
        if may_fetch or self._loaded is not None:
            await self.refresh(time_limit).wait()
        if not self.keys and not self._failures:
            # The failed load began before this token, and the issuer may have started since.
            with trio.move_on_at(now + time_limit):
                await self.refresh(time_limit).wait()

    async def _load(self, time_limit: float, *, is_for_request: bool) -> None:
        try:
            jwks, keys = await self._download(time_limit)
        except MeshdError as error:
            self._failed.inc()
            if not self.keys and not self._has_tried:
                self._use_copy()
            message = "cannot load the keys of an issuer; the proxy continues with the known keys"
            if self.keys and trio.current_time() - self._confirmed_at > MAX_AGE:
                self.keys = ()
                message = "cannot load the keys of an issuer; the known keys are too old, so its tokens are rejected"
            # Only the failures of requests make tokens pause, because the issuer may start just before the first one.
            self._failures += is_for_request
            self.next_fetch = trio.current_time() + (RETRY_BACKOFF.bound(self._failures) if self._failures else 0.0)
            before, self._problem = self._problem, mask_url(str(error))
            if is_for_request or self._problem != before:
                _log.warning(message, extra={"issuer": self._issuer, "url": self._url, "reason": str(error)})
        else:
            self._adopt(jwks, keys)

    async def _download(self, time_limit: float) -> tuple[Any, tuple[Key, ...]]:
        """Return the key set and its usable keys. Raises ``MeshdError``."""
        with trio.move_on_after(time_limit) as scope:
            url = self._url or await self._discover(time_limit)
            jwks = await self._get_json(url, time_limit)
            keys = read_keys(jwks)
            if not keys:
                reasons = skipped_keys(jwks) or 'it has no entry in "keys"'
                if self.keys:
                    self._skipped = reasons
                raise ConfigError(f"the response contains no usable public key: {reasons}", origin=url)
        if scope.cancelled_caught:
            raise ConfigError(f"no response within {time_limit:g} s", origin=self._url or self._issuer)
        return jwks, keys

    def _adopt(self, jwks: Any, keys: tuple[Key, ...]) -> None:
        self._failures = 0
        self._succeeded.inc()
        self._problem = ""
        self.keys, self._confirmed_at = keys, trio.current_time()
        self._document, self._skipped = jwks, skipped_keys(jwks)
        self._copy.write(json.dumps(jwks).encode(), self._deps.wall_clock())

    def _use_copy(self) -> None:
        if (saved := self._copy.read(MAX_JWKS_SIZE)) is not None:
            data, written = saved
            with suppress(MeshdError):
                self._document = _parse_json(data, self._url)
                self.keys = read_keys(self._document)
                self._confirmed_at = trio.current_time() - abs(self._deps.wall_clock() - written)

    async def _discover(self, time_limit: float) -> str:
        """Return the URL of the keys from the issuer's document.

        The document must name the same issuer (OpenID Connect Discovery 1.0, section 4.3). Otherwise another issuer
        could sign tokens for this one. Documents without an issuer are accepted, although the name is required.
        """
        document = await self._get_json(self._issuer.rstrip("/") + DISCOVERY_PATH, time_limit)
        url, issuer = (document.get("jwks_uri"), document.get("issuer")) if isinstance(document, dict) else (None, None)
        if issuer is not None and issuer != self._issuer:
            raise ConfigError(
                f"the document at {DISCOVERY_PATH} belongs to the issuer {str(issuer)!r:.200}: set this issuer, or set jwksUri",
                origin=self._issuer,
            )
        if not isinstance(url, str):
            raise ConfigError("the issuer does not publish the URL of its keys; set jwksUri", origin=self._issuer)
        return url

    async def _get_json(self, url: str, time_limit: float) -> Any:
        # The document of an issuer may name another server for the keys.
        if self._cluster and (self._url or url.split("/")[:3] == self._issuer.split("/")[:3]):
            return await self._fetch_from_cluster(url)
        limits = Limits(answer=time_limit, total=time_limit, body=MAX_JWKS_SIZE, connections=1)
        client = ServiceClient(
            Service(f"the issuer's server at {url.partition('?')[0]}", url, limits=limits, external=True),
            client_context(self._deps),
        )
        started = trio.current_time()
        try:
            response = await client.request("GET", headers=(("accept", "application/json"),))
        except trio.Cancelled:
            # The timeout of the whole load ends before that of the client.
            client.report_silence("timeout", started)
            raise
        finally:
            client.close()
        return _parse_json(response.body, url)

    async def _fetch_from_cluster(self, url: str) -> Any:
        for _ in range(MAX_REDIRECTS + 1):
            parts = urlsplit(url)
            target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
            head = RequestHead(
                b"GET", quote(target, punctuation, errors="replace").encode(), parts.netloc.encode(), Headers()
            )
            result = await self._deps.send_subrequest(
                Subrequest(self._cluster, head, most=MAX_JWKS_SIZE, optional=True)
            )
            if result.head is None or result.head.status not in REDIRECTS:
                break
            response = ClientResponse(result.head.status, result.head.headers, result.body)
            url = next_url(Service("the issuer's server", url), "GET", url, response)
        if result.head is None or result.head.status != 200:
            raise ConfigError(f"the status is {result.head.status}" if result.head else result.failure, origin=url)
        return _parse_json(result.body, url)


def _parse_json(body: bytes, url: str) -> Any:
    try:
        return json.loads(body)
    except (ValueError, RecursionError) as error:
        raise ConfigError("the response is not valid JSON", origin=url) from error


def matching_keys(keys: tuple[Key, ...], name: str, algorithm: str) -> list[Key]:
    """The keys that could be the one that a token names."""
    return [key for key in keys if (not name or key.id in ("", name)) and algorithm in key.algorithms]
