"""The xDS server for Envoy: resources over REST, and endpoints over one aggregated stream (ADS).

Envoy requests each resource by HTTP (``api_type: REST``) and sends the version that it has. The response comes when
there is a newer version. The next request shows whether Envoy accepted it. The reason of a rejection is only in
Envoy's log.

For endpoints, Envoy sends the names of the clusters that it needs over the stream, and gets only the changes. Without
the stream, each cluster would request its own endpoints and send 80 kB about Envoy each time. With hundreds of
clusters, this takes longer than Envoy waits.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

import attrs
import trio

from meshd.children import restart_delay
from meshd.envoy.context import POLL_TIMEOUT
from meshd.envoy.resources import CLUSTERS, FILTERS, LISTENERS, SECRETS, Key, Resource
from meshd.errors import ConnectionLost, MeshdError, ProtocolError
from meshd.net.grpc.calls import GrpcServer, ServerCall
from meshd.net.http.abc import ServerStream, read_all
from meshd.net.http.headers import Headers, ResponseHead
from meshd.net.owners import report_bug
from meshd.net.protobuf import field, read
from meshd.text import first_names
from meshd.units import MIB, SECONDS

logger = logging.getLogger(__name__)

METHOD: Final = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"
KIND: Final = b"type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
_NAMES, _KIND, _NONCE, _ERROR_DETAIL = 3, 4, 5, 6
"""Fields of a ``DiscoveryRequest``."""
PATH = "/v3/discovery:"
MAX_REQUEST_SIZE = 1 * MIB
"""Maximum bytes of a request. Envoy 1.40 sends 80 kB about itself each time."""
HOLD_TIMEOUT = 0.9 * POLL_TIMEOUT
"""Seconds to hold a request. Then Envoy gets "no change" and asks again."""
FIRST_RETRY_DELAY = 0.1 * SECONDS
"""Seconds until a rejected resource is sent again; doubled each time."""
SINGLE_SUBSCRIBER_TYPES = (CLUSTERS, LISTENERS)
"""Resource types with exactly one subscriber during Envoy's lifetime."""
REMEMBERED_KINDS: Final = (FILTERS, SECRETS)
"""Envoy stores such a resource even if it rejects it. It then acknowledges a repetition without using it, and rejects
each new listener that needs the resource."""
NO_REASON: Final = "it gives no reason"


@attrs.define(eq=False)
class Endpoints:
    """The stream of endpoints for one run of an Envoy. ``shown`` has the current endpoints."""

    shown: Mapping[Key, Resource]
    _wanted: frozenset[str] = attrs.field(default=frozenset(), init=False)
    _sent_versions: dict[str, str] = attrs.field(factory=dict, init=False)
    _sent: int = attrs.field(default=0, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)
    _failure: MeshdError | None = attrs.field(default=None, init=False)
    _sends_singly: bool = attrs.field(default=False, init=False)
    """Set after a rejection, because Envoy then also drops the endpoints of other clusters in the same message."""
    _ended: bool = attrs.field(default=False, init=False)
    _unanswered_nonce: bytes = attrs.field(default=b"", init=False)
    _answered: trio.Event = attrs.field(factory=trio.Event, init=False)
    _clusters_by_nonce: dict[bytes, list[str]] = attrs.field(factory=dict, init=False)
    """The clusters of each message that Envoy has not answered, the oldest first."""
    _rejections: dict[str, str] = attrs.field(factory=dict, init=False)
    """Envoy's reasons, by cluster."""

    @property
    def problem(self) -> str:
        """Which endpoints Envoy rejects, and why; "" if it accepts all."""
        clusters = sorted(name for name in self._rejections if ("endpoints", name) in self.shown)
        if not clusters:
            return ""
        # A validation error begins with a dump of the whole message.
        reason = self._rejections[clusters[0]].strip().rpartition("\n")[2].removeprefix(": ")
        return f"Envoy rejects the new endpoints of {first_names(clusters)}: {reason}"

    def wake(self) -> None:
        """The endpoints may have changed."""
        self._changed.set()

    def repeat(self, clusters: Iterable[str]) -> None:
        """These clusters were created again, and do not have the endpoints of the old ones."""
        for name in clusters:
            self._sent_versions.pop(name, None)
        self._changed.set()

    async def wait_acknowledged(self) -> None:
        """Wait until Envoy has accepted or rejected the current endpoints of the clusters that it has asked for."""
        while self._unanswered_nonce or self._unsent():
            self._answered = trio.Event()
            await self._answered.wait()

    def _unsent(self) -> dict[str, Resource]:
        unsent = {}
        for name in self._wanted:
            resource = self.shown.get(("endpoints", name))
            if resource is not None and resource.version != self._sent_versions.get(name):
                unsent[name] = resource
        return unsent

    async def serve(self, call: ServerCall) -> None:
        """Send changes until Envoy ends the stream (a ``Method``)."""
        self._sent_versions, self._ended, self._failure = {}, False, None
        self._unanswered_nonce = b""
        self._clusters_by_nonce = {}
        # A task that reads requests, and ends with this one.
        async with trio.open_nursery() as receive_nursery:
            receive_nursery.start_soon(self._receive_loop, call)
            try:
                await self._send_loop(call)
            except MeshdError as error:
                # Raised here, because a nursery would wrap it in an exception group.
                self._failure = error
            receive_nursery.cancel_scope.cancel()
        if self._failure is not None:
            raise self._failure

    async def _send_loop(self, call: ServerCall) -> None:
        while not self._ended:
            self._changed = trio.Event()
            if fresh := self._unsent():
                self._sent_versions |= {name: each.version for name, each in fresh.items()}
                batches = [sorted(fresh)]
                if self._sends_singly:
                    batches = [[name] for name in sorted(fresh)]
                for batch in batches:
                    content = b"".join(field(2, field(1, KIND) + field(2, fresh[name].body)) for name in batch)
                    self._sent += 1
                    number = self._unanswered_nonce = str(self._sent).encode()
                    self._clusters_by_nonce[number] = batch
                    await call.send(field(1, number) + content + field(4, KIND) + field(5, number))
                continue
            await self._changed.wait()

    async def _receive_loop(self, call: ServerCall) -> None:
        try:
            while (message := await call.receive()) is not None:
                self._handle(message)
        except MeshdError as error:
            self._failure = error
        self._ended = True
        self._changed.set()

    def _handle(self, message: bytes) -> None:
        names: set[str] = set()
        kind = nonce = problem = b""
        for number, _, value in read(message):
            if not isinstance(value, bytes):
                continue
            if number == _NAMES:
                names.add(value.decode("utf-8", "replace"))
            elif number == _KIND:
                kind = value
            elif number == _NONCE:
                nonce = value
            elif number == _ERROR_DETAIL:
                problem = value
        if nonce == self._unanswered_nonce:
            self._unanswered_nonce = b""
        self._answered.set()
        clusters = self._take_answered(nonce)
        for name in clusters:
            self._rejections.pop(name, None)
        if problem:
            reason = b"".join(value for number, _, value in read(problem) if number == 2 and isinstance(value, bytes))
            logger.warning("Envoy rejects endpoints: %s", reason.decode("utf-8", "replace"))
            if self._sends_singly:
                self._rejections |= dict.fromkeys(clusters, reason.decode("utf-8", "replace"))
            else:
                self._sends_singly, self._sent_versions = True, {}
        if kind == KIND:
            self._wanted = frozenset(names)
            # A cluster that was removed and added again has no endpoints.
            self._sent_versions = {name: version for name, version in self._sent_versions.items() if name in names}
            self._rejections = {name: text for name, text in self._rejections.items() if name in names}
            self._changed.set()

    def _take_answered(self, nonce: bytes) -> list[str]:
        """The clusters that an answer covers. Envoy can answer several messages at once, and repeats its last nonce."""
        clusters = []
        while nonce in self._clusters_by_nonce:
            oldest = next(iter(self._clusters_by_nonce))
            clusters += self._clusters_by_nonce.pop(oldest)
        return clusters


@attrs.define(eq=False)
class _ResourceState:
    """The state of one resource."""

    changed: trio.Event = attrs.field(factory=trio.Event)
    """Set when there is a new version, or when Envoy has accepted one."""
    sent: str = ""
    """The version of the last response."""
    accepted: str = ""
    """The same, once Envoy has confirmed it."""
    refusals: int = 0
    was_refused: bool = False
    """Whether Envoy has asked for ``sent`` again before it confirmed it."""
    reason: str = ""
    """The rejection that Envoy has logged while ``sent`` was unanswered."""
    sent_resource: Resource | None = None
    usable: Resource | None = None
    """The last response that Envoy has confirmed at once."""
    open_requests: int = 0
    expects_request: bool = False
    """Envoy has got a response, and asks again after a short pause."""

    def record_response(self, resource: Resource) -> None:
        if self.sent != resource.version:
            self.sent, self.sent_resource = resource.version, resource
            self.accepted = self.reason = ""
            self.refusals = 0
            self.was_refused = False

    def record_confirmation(self, kind: str) -> None:
        self.accepted = self.sent
        self.refusals = 0
        if kind not in REMEMBERED_KINDS:
            self.was_refused = False
        if not self.was_refused:
            self.reason = ""
            self.usable = self.sent_resource
        self.notify()

    def notify(self) -> None:
        self.changed.set()
        self.changed = trio.Event()


class XdsServer:
    """One instance for each run of an Envoy. ``handle`` answers its requests."""

    def __init__(self) -> None:
        self._shown: dict[Key, Resource] = {}
        self.endpoints = Endpoints(self._shown)
        self._calls = GrpcServer({METHOD: self.endpoints.serve}, on_bug=report_bug)
        self._states: dict[Key, _ResourceState] = {}

    def show(self, resources: Mapping[Key, Resource]) -> None:
        """Add or replace these resources."""
        for key, resource in resources.items():
            before = self._shown.get(key)
            if before is None or before.version != resource.version:
                self._shown[key] = resource
                self._state(key).notify()
        self.endpoints.wake()

    def keep_only(self, wanted: Mapping[Key, Resource]) -> None:
        """Remove resources that Envoy no longer requests."""
        for key in self._shown.keys() - wanted.keys():
            del self._shown[key]
        for key in self._states.keys() - wanted.keys():
            # A draining listener keeps its routes and secrets, and shares them with a later one of the same name.
            if not self.is_requested(key):
                del self._states[key]

    def has(self, key: Key) -> bool:
        """Whether Envoy gets any version."""
        return key in self._shown

    def is_shown(self, key: Key, resource: Resource) -> bool:
        """Whether Envoy gets this version."""
        return key in self._shown and self._shown[key].version == resource.version

    def is_requested(self, key: Key) -> bool:
        """Whether Envoy follows the versions of a resource."""
        state = self._states.get(key)
        return state is not None and (state.open_requests > 0 or state.expects_request)

    def acknowledged_version(self, key: Key) -> str:
        """The version that Envoy has accepted; "" if it has since been sent another one."""
        state = self._states.get(key)
        return "" if state is None or state.was_refused else state.accepted

    def record_rejection(self, kind: str, reason: str) -> None:
        """Take a line of Envoy's log. It names no resource, so it may belong to each unanswered one of its kind."""
        for key, state in self._states.items():
            if key[0] == kind and (state.sent != state.accepted or (state.was_refused and not state.reason)):
                state.reason = reason
                state.notify()

    def rejection(self, key: Key) -> str:
        """Why Envoy has rejected the current version; "" if it has not."""
        state, shown = self._states.get(key), self._shown.get(key)
        if state is None or shown is None or state.sent != shown.version or not state.was_refused:
            return ""
        # A new subscriber of another resource also sends no version, so only the log shows a rejection.
        return state.reason or (NO_REASON if key in SINGLE_SUBSCRIBER_TYPES else "")

    def was_refused(self, key: Key) -> bool:
        """Whether Envoy has refused the last response, even if it has not logged a reason."""
        return key in self._states and self._states[key].was_refused

    def last_usable(self, key: Key) -> Resource | None:
        """The version that Envoy still uses after a rejection."""
        return self._states[key].usable if key in self._states else None

    async def wait_acknowledged(self, key: Key) -> bool:
        """Wait until Envoy has accepted or rejected the current version. Returns whether it accepted it."""
        state = self._state(key)
        while True:
            if self.rejection(key):
                return False
            if state.accepted == self._shown[key].version:
                return True
            await state.changed.wait()

    def _state(self, key: Key) -> _ResourceState:
        return self._states.setdefault(key, _ResourceState())

    async def handle(self, stream: ServerStream) -> None:
        """Answer a request when there is a new version (a ``Handler``)."""
        path = stream.request.path.decode("ascii", "replace")
        if path == METHOD:
            await self._calls.handle(stream)
            return
        request = await _read_request(stream)
        kind = path.removeprefix(PATH)
        key = (kind, next(iter(request.get("resource_names", ())), ""))
        with trio.CancelScope() as cancel_scope, suppress(ConnectionLost):
            stream.on_abort = lambda _error: cancel_scope.cancel()
            # Envoy never half-closes, so the server need not take the time to find out whether it still reads.
            stream.connection.on_hangup = cancel_scope.cancel
            await self._answer(stream, key, request.get("version_info", ""))
            return
        # Envoy cancels a request when a drain removes the last user of the resource. No change may wait for another one.
        self._state(key).expects_request = False
        stream.abort(ConnectionLost("Envoy has cancelled its request"))

    async def _answer(self, stream: ServerStream, key: Key, version: str) -> None:
        resource: Resource | None = None
        with trio.move_on_after(HOLD_TIMEOUT):
            resource = await self.next_version(key, version)
        if stream.aborted:
            raise ConnectionLost("the connection to Envoy was aborted")
        if resource is None:
            self._state(key).expects_request = True
            await stream.respond(ResponseHead(304, Headers(), length=0), end=True)
            return
        headers = Headers.of([(b"content-type", b"application/json")])
        await stream.respond(ResponseHead(200, headers, length=len(resource.body)), resource.body, end=True)

    async def next_version(self, key: Key, version: str) -> Resource:
        """The current version, as soon as it differs from Envoy's."""
        state = self._state(key)
        state.open_requests += 1
        state.expects_request = False
        try:
            resource = await self._wait_version(key, state, version)
        finally:
            state.open_requests -= 1
        state.expects_request = True
        return resource

    async def _wait_version(self, key: Key, state: _ResourceState, version: str) -> Resource:
        if state.sent and version == state.sent:
            state.record_confirmation(key[0])
        elif state.sent and (shown := self._shown.get(key)) and shown.version == state.sent:
            # A new subscriber also needs it, for example after a cluster was created again. The pauses between
            # repetitions grow.
            state.refusals += 1
            state.was_refused |= not state.accepted
            state.notify()
            await self._wait_other(key, state)
        # Envoy keeps the valid parts of a rejected response, so it needs its old version again, too.
        keeps_rejected = key in SINGLE_SUBSCRIBER_TYPES or key[0] in REMEMBERED_KINDS
        partly_applied = keeps_rejected and state.sent not in {"", version}
        while (resource := self._shown.get(key)) is None or (resource.version == version and not partly_applied):
            if resource is not None and state.accepted != version:
                # Only Envoy knows what it has. The configuration has returned to this version.
                state.record_response(resource)
                state.record_confirmation(key[0])
            await state.changed.wait()
        state.record_response(resource)
        return resource

    async def _wait_other(self, key: Key, state: _ResourceState) -> None:
        refused = state.sent
        with trio.move_on_after(restart_delay(state.refusals, FIRST_RETRY_DELAY)):
            while (shown := self._shown.get(key)) is not None and shown.version == refused:
                await state.changed.wait()
        if shown is not None and shown.version != refused:
            state.refusals = 0


async def _read_request(stream: ServerStream) -> dict[str, Any]:
    body = await read_all(stream.body, MAX_REQUEST_SIZE)
    if body is None:
        raise ProtocolError("the request has more than one megabyte", status=413, detail="question_too_large")
    request: dict[str, Any] = json.loads(body)
    # Nearly all of the body describes Envoy itself.
    request.pop("node", None)
    return request
