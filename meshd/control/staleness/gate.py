"""Decides for each poll of a proxy or node agent whether it may get the configuration and the trust bundle.

The control plane has two copies: the store, and the shared state with its bans, roots and Rollouts. A copy is
*confirmed* for a client if it is at least as new as what the client has. There are three proofs:

1. The client has got its data from this version of the copy, or from one that this process had before.
2. The source was read after the client had arrived. So the live store always wins, also after a restore.
3. The client already has exactly what it would get.

=========================  =======================================================================================
confirmed                  the client gets
=========================  =======================================================================================
both copies                everything. While the whole store is down, registrations therefore still reach it.
only the shared state      the trust bundle, so that bans arrive. The roots from the store are marked unconfirmed.
not the shared state       503, so that it tries another control plane
=========================  =======================================================================================

A client may have no stamps yet. For the first proof, the gate remembers what it has sent to it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs
import trio

from meshd.caches import put_newest
from meshd.control.api.proxy.handlers import known_versions, preferred_wait
from meshd.control.api.requests import Caller, Handler, Refusal, Request, Response
from meshd.control.staleness.copies import Copy
from meshd.control.staleness.stamps import Stamp, read_stamps, write_stamps
from meshd.control.subscribers import Subscribers
from meshd.net.http.headers import Headers
from meshd.net.timers import next_tick
from meshd.protocol.messages.proxy import (
    BUNDLE_HEADER,
    STALE_REGISTRY,
    STALE_STORE,
    STAMP_HEADER,
    UNCONFIRMED_HEADER,
)
from meshd.units import SECONDS

UNCONFIRMED: Final = "unconfirmed"
"""The code of the gate's refusals."""
CONFIRM_TIMEOUT: Final = 3 * SECONDS
"""How long a poll waits for a read. The read continues, and counts for the client's next poll."""
CHECK_INTERVAL: Final = 2 * SECONDS
MAX_STALE_WAIT: Final = 10 * SECONDS
"""The longest poll at a stale control plane. A client changes to another one only between two polls."""
REPLACED_CHECKS: Final = 3
"""The checks in a row that must find a current peer. Control planes notice the same outage some seconds apart."""
MAX_CLIENTS: Final = 40_000
"""Twice the number of polls that may wait. A forgotten client needs another read."""


@attrs.frozen
class _Held:
    """What a client says that it has."""

    stamps: tuple[Stamp, Stamp] | None
    versions: frozenset[str]
    bundle: str


@attrs.define
class _Client:
    """What the gate remembers between two polls."""

    held: _Held | None = None
    store_read: int = 0
    state_read: int = 0
    """The first read of each source after the client has arrived with ``held``."""
    sent_version: str | None = None
    sent_bundle: str | None = None
    is_store_confirmed: bool = False


def stale_reason(store: Copy, state: Copy) -> str:
    """Return why a control plane may lack changes; "" if no reason is known."""
    if not store.version():
        return store.problem() or "the store has not been read yet"
    return store.problem() or state.problem()


@attrs.define(eq=False)
class StaleGate:
    """Stands before the handlers of polls. The creator must start ``run``, and that of both copies."""

    store: Copy
    state: Copy
    bundle_version: Callable[[], str]
    has_saved_roots: Callable[[], bool]
    """Returns whether the bundle has roots of another trust domain that come only from the disk."""
    has_stale_registry: Callable[[], bool]
    """Clients prefer another control plane in this case. Nothing is withheld, because new policies must arrive."""
    has_current_peer: Callable[[], bool] | None
    """Only for control planes behind one address, among which clients cannot choose."""
    end_polls: Subscribers[[]] = attrs.field(factory=Subscribers, init=False)
    _clients: dict[tuple[str, str], _Client] = attrs.field(factory=dict, init=False)
    _replaced_checks: int = attrs.field(default=0, init=False)

    @property
    def problem(self) -> str:
        return stale_reason(self.store, self.state)

    def stale_source(self) -> bytes:
        """Return the value of ``STALE_HEADER``; b"" for none."""
        if self.problem:
            return STALE_STORE
        return STALE_REGISTRY if self.has_stale_registry() else b""

    def unready_reason(self) -> str:
        """Return why clients must use another control plane behind the same address; "" if they need not."""
        if self._replaced_checks < REPLACED_CHECKS or not self.problem:
            return ""
        return f"another control plane has the current configuration, and this one may not: {self.problem}"

    def confirms_roots(self, caller: Caller) -> bool:
        """Whether a client may take the roots that come from the store and from other trust domains."""
        client = self._clients.get(_key_of(caller))
        return client is None or (client.is_store_confirmed and not self.has_saved_roots())

    async def run(self) -> None:
        """Let waiting clients learn that this control plane has become stale, until cancelled."""
        was_stale = False
        while True:
            await trio.sleep_until(next_tick(CHECK_INTERVAL))
            # A client of another control plane may arrive with any of these versions.
            self.state.record_version()
            is_stale = bool(self.store.version() and self.problem)
            if is_stale and self.has_current_peer is not None and self.has_current_peer():
                self._replaced_checks += 1
            else:
                self._replaced_checks = 0
            if (is_stale and not was_stale) or self._replaced_checks == REPLACED_CHECKS:
                self.end_polls()
            was_stale = is_stale

    async def poll(self, handler: Handler, request: Request) -> Response:
        """Respond to a poll with all that the client may get.

        Raises:
            Refusal: it may get nothing, or the handler refuses it.
        """
        if request.caller.spiffe is None:
            return await handler(request)
        client, held = self._admit(request)
        if reason := self.unready_reason():
            raise Refusal(503, UNCONFIRMED, reason)
        has_store, has_state = await self._confirm(client, held)
        client.is_store_confirmed = has_store
        if not (has_store and has_state):
            response = await handler(_limit_wait(request, 0))
            if not self._is_unchanged(held, request.headers, response):
                return self._partial_response(client, held, response, has_state=has_state)
        elif held.bundle != self.bundle_version() and BUNDLE_HEADER in request.headers:
            response = await handler(_limit_wait(request, 0))
        elif self.problem:
            response = await handler(_limit_wait(request, MAX_STALE_WAIT))
        else:
            response = await handler(request)
        client.held, client.is_store_confirmed = None, True
        client.sent_version, client.sent_bundle = _version_of(response), self.bundle_version()
        return _with_stamps(response, self.store.record_version(), self.state.record_version())

    def _admit(self, request: Request) -> tuple[_Client, _Held]:
        key, headers = _key_of(request.caller), request.headers
        client = put_newest(self._clients, key, self._clients.get(key) or _Client(), MAX_CLIENTS)
        # A node agent names no bundle in the polls that only show another control plane that it runs.
        bundle = client.sent_bundle or ""
        if (named := headers.get(BUNDLE_HEADER)) is not None:
            bundle = named.decode("ascii", "replace")
        held = _Held(read_stamps(headers.get(STAMP_HEADER) or b""), known_versions(headers), bundle)
        if held != client.held:
            client.held = held
            client.store_read, client.state_read = self.store.next_read, self.state.next_read
        return client, held

    async def _confirm(self, client: _Client, held: _Held) -> tuple[bool, bool]:
        """Return whether the store and the shared state are confirmed."""
        has_our_bundle = held.stamps is None and held.bundle in (client.sent_bundle, self.bundle_version())
        if has_our_bundle and _has_nothing_newer(client, held):
            return True, True
        store_stamp, state_stamp = held.stamps or (None, None)
        store_read, state_read = client.store_read, client.state_read
        if has_our_bundle:
            state_stamp = self.state.record_version()
            client.sent_bundle = held.bundle
        with trio.move_on_after(CONFIRM_TIMEOUT):
            await self.state.confirm(state_stamp, state_read)
            await self.store.confirm(store_stamp, store_read)
        return self.store.covers(store_stamp, store_read), self.state.covers(state_stamp, state_read)

    def _is_unchanged(self, held: _Held, headers: Headers, response: Response) -> bool:
        """Whether the client already has exactly the published configuration and bundle."""
        if not self.store.version() or UNCONFIRMED_HEADER in headers:
            return False
        return response.status == 304 and held.bundle == self.bundle_version()

    def _partial_response(self, client: _Client, held: _Held, response: Response, *, has_state: bool) -> Response:
        """Remove from a response what may be older than the data of the client."""
        gets_bundle = has_state and held.bundle != self.bundle_version()
        if _has_nothing_newer(client, held):
            client.sent_version = _version_of(response)
        elif gets_bundle and held.versions:
            response = _not_modified(response, held.versions)
        else:
            reason = self.problem or "its store has not responded yet"
            message = f"the control plane may have an older configuration or older bans than this proxy: {reason}"
            raise Refusal(503, UNCONFIRMED, message, retry_after=SECONDS)
        if not gets_bundle:
            return _without_header(response, BUNDLE_HEADER)
        if held.stamps is None:
            return response
        return _with_stamps(response, held.stamps[0], self.state.record_version())


def _has_nothing_newer(client: _Client, held: _Held) -> bool:
    """Whether a client without stamps has no configuration, or the last one from this process."""
    return held.stamps is None and (not held.versions or client.sent_version in held.versions)


def _key_of(caller: Caller) -> tuple[str, str]:
    return str(caller.spiffe), caller.node


def _limit_wait(request: Request, seconds: float) -> Request:
    headers = request.headers.copy()
    headers.set(b"prefer", b"wait=%d" % min(seconds, preferred_wait(headers)))
    return attrs.evolve(request, headers=headers)


def _version_of(response: Response) -> str:
    return dict(response.headers)[b"etag"].decode().strip('"')


def _not_modified(response: Response, versions: frozenset[str]) -> Response:
    """Clients fetch the bundle only after a successful poll, so the response names their own version."""
    if response.status == 304:
        return response
    bundle = dict(response.headers)[BUNDLE_HEADER]
    return Response(304, headers=((b"etag", f'"{min(versions)}"'.encode()), (BUNDLE_HEADER, bundle)))


def _without_header(response: Response, name: bytes) -> Response:
    return attrs.evolve(response, headers=tuple(header for header in response.headers if header[0] != name))


def _with_stamps(response: Response, store: Stamp | None, state: Stamp | None) -> Response:
    if store is None or state is None:
        return response
    return attrs.evolve(response, headers=(*response.headers, (STAMP_HEADER, write_stamps((store, state)))))
