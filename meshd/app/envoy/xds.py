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
from typing import Any, Final

import attrs
import trio

from meshd.app.process.children import restart_delay
from meshd.errors import MeshdError, ProtocolError
from meshd.net.grpc.calls import GrpcServer, ServerCall
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import Headers, ResponseHead
from meshd.net.protobuf import field, read
from meshd.proxy.envoy.context import PATIENCE
from meshd.proxy.envoy.resources import CLUSTERS, LISTENERS, Key, Resource

# One stream that sends the endpoints of all clusters to an Envoy (the aggregated discovery service).

logger = logging.getLogger(__name__)

METHOD: Final = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"
KIND: Final = b"type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
_NAMES, _KIND, _NONCE, _TROUBLE = 3, 4, 5, 6
"""Fields of a ``DiscoveryRequest``."""


@attrs.define(eq=False)
class Endpoints:
    """One instance for each run of an Envoy. ``shown`` has the current endpoints."""

    shown: Mapping[Key, Resource]
    # The rest of the mutable state: the clusters that Envoy requests, the last sent version of each, the number of
    # responses, an event for the next change, and the reason when Envoy's requests can no longer be parsed.
    _wanted: frozenset[str] = attrs.field(default=frozenset(), init=False)
    _told: dict[str, str] = attrs.field(factory=dict, init=False)
    _sent: int = attrs.field(default=0, init=False)
    _news: trio.Event = attrs.field(factory=trio.Event, init=False)
    _failure: MeshdError | None = attrs.field(default=None, init=False)
    _ended: bool = attrs.field(default=False, init=False)

    def look(self) -> None:
        """The endpoints may have changed."""
        self._news.set()

    def repeat(self, clusters: Iterable[str]) -> None:
        """These clusters were created again, and do not have the endpoints of the old ones."""
        for name in clusters:
            self._told.pop(name, None)
        self._news.set()

    async def serve(self, call: ServerCall) -> None:
        """Send changes until Envoy ends the stream (a ``Method``)."""
        self._told, self._ended, self._failure = {}, False, None
        # A task that reads requests, and ends with this one.
        async with trio.open_nursery() as hearing:
            hearing.start_soon(self._hear, call)
            try:
                await self._tell(call)
            except MeshdError as error:
                # Raised here, because a nursery would wrap it in an exception group.
                self._failure = error
            hearing.cancel_scope.cancel()
        if self._failure is not None:
            raise self._failure

    async def _tell(self, call: ServerCall) -> None:
        while not self._ended:
            self._news = trio.Event()
            found = {name: self.shown[key] for name in self._wanted if (key := ("endpoints", name)) in self.shown}
            fresh = {name: each for name, each in found.items() if self._told.get(name) != each.version}
            if fresh:
                self._sent += 1
                number = str(self._sent).encode()
                resources = [field(2, field(1, KIND) + field(2, fresh[name].body)) for name in sorted(fresh)]
                self._told |= {name: each.version for name, each in fresh.items()}
                await call.send(field(1, number) + b"".join(resources) + field(4, KIND) + field(5, number))
                continue
            await self._news.wait()

    async def _hear(self, call: ServerCall) -> None:
        try:
            while (message := await call.receive()) is not None:
                self._take(message)
        except MeshdError as error:
            self._failure = error
        self._ended = True
        self._news.set()

    def _take(self, message: bytes) -> None:
        names: set[str] = set()
        kind = trouble = b""
        for number, _, value in read(message):
            if not isinstance(value, bytes):
                continue
            if number == _NAMES:
                names.add(value.decode("utf-8", "replace"))
            elif number == _KIND:
                kind = value
            elif number == _TROUBLE:
                trouble = value
        if trouble:
            why = b"".join(value for number, _, value in read(trouble) if number == 2 and isinstance(value, bytes))
            logger.warning("Envoy rejects endpoints: %s", why.decode("utf-8", "replace"))
        if kind == KIND:
            self._wanted = frozenset(names)
            # A cluster that was removed and added again has no endpoints.
            self._told = {name: version for name, version in self._told.items() if name in names}
            self._news.set()


# The server from which an Envoy gets its configuration.

SECONDS = 1.0
MIB = 1024 * 1024

PATH = "/v3/discovery:"
MOST_QUESTION = 1 * MIB
"""Maximum bytes of a request. Envoy 1.40 sends 80 kB about itself each time."""
HOLD = 0.9 * PATIENCE
"""Seconds to hold a request. Then Envoy gets "no change" and asks again."""
FIRST_DELAY = 0.1 * SECONDS
"""Seconds until a rejected resource is sent again; doubled each time."""
WHOLE = (CLUSTERS, LISTENERS)
"""Resource types with exactly one subscriber during Envoy's lifetime."""


@attrs.define(eq=False)
class _Conversation:
    """The state of one resource."""

    bell: trio.Event = attrs.field(factory=trio.Event)
    """Set when there is a new version, or when Envoy has accepted one."""
    sent: str = ""
    taken: str = ""
    refusals: int = 0
    """The version of the last response."""


class XdsServer:
    """One instance for each run of an Envoy. ``handle`` answers its requests."""

    def __init__(self) -> None:
        # The whole mutable state.
        self._shown: dict[Key, Resource] = {}
        self.endpoints = Endpoints(self._shown)
        self._calls = GrpcServer({METHOD: self.endpoints.serve})
        self._conversations: dict[Key, _Conversation] = {}

    def show(self, resources: Mapping[Key, Resource]) -> None:
        """Add or replace these resources."""
        for key, resource in resources.items():
            before = self._shown.get(key)
            if before is None or before.version != resource.version:
                self._shown[key] = resource
                self._ring(self._conversation(key))
        self.endpoints.look()

    def keep_only(self, wanted: Mapping[Key, Resource]) -> None:
        """Remove resources that Envoy no longer requests."""
        for key in [key for key in self._shown if key not in wanted]:
            del self._shown[key]
            conversation = self._conversations.pop(key, None)
            if conversation is not None:
                conversation.bell.set()

    async def wait_heard(self, key: Key) -> bool:
        """Wait until Envoy has accepted or rejected the current version. Returns whether it accepted it."""
        conversation = self._conversation(key)
        while True:
            wanted = self._shown[key].version
            if conversation.taken == wanted:
                return True
            if conversation.sent == wanted and conversation.refusals:
                return False
            await conversation.bell.wait()

    def _conversation(self, key: Key) -> _Conversation:
        return self._conversations.setdefault(key, _Conversation())

    def _ring(self, conversation: _Conversation) -> None:
        conversation.bell.set()
        conversation.bell = trio.Event()

    # Answering.

    async def handle(self, stream: ServerStream) -> None:
        """Answer a request when there is a new version (``server_handler_and_drain.Handler``)."""
        path = stream.request.path.decode("ascii", "replace")
        if path == METHOD:
            await self._calls.handle(stream)
            return
        question = await _read(stream)
        kind = path.removeprefix(PATH)
        key = (kind, next(iter(question.get("resource_names", ())), ""))
        found: Resource | None = None
        with trio.move_on_after(HOLD) as asking:
            stream.on_abort = lambda _error: asking.cancel()
            found = await self.news(key, question.get("version_info", ""))
        if stream.aborted:
            return
        if found is None:
            await stream.respond(ResponseHead(304, Headers(), length=0), end=True)
            return
        headers = Headers.of([(b"content-type", b"application/json")])
        await stream.respond(ResponseHead(200, headers, length=len(found.body)), found.body, end=True)

    async def news(self, key: Key, has: str) -> Resource:
        """The current version, as soon as it differs from Envoy's."""
        conversation = self._conversation(key)
        if conversation.sent and has == conversation.sent:
            conversation.taken, conversation.refusals = has, 0
            self._ring(conversation)
        elif conversation.sent and (shown := self._shown.get(key)) and shown.version == conversation.sent:
            # A new subscriber also needs it, for example after a cluster was created again. The pauses between
            # repetitions grow.
            conversation.refusals += 1
            if key in WHOLE:
                self._ring(conversation)
            await self._wait_other(key, conversation)
        while (resource := self._shown.get(key)) is None or resource.version == has:
            await self._conversation(key).bell.wait()
        self._conversation(key).sent = resource.version
        return resource

    async def _wait_other(self, key: Key, conversation: _Conversation) -> None:
        refused = conversation.sent
        with trio.move_on_after(restart_delay(conversation.refusals, FIRST_DELAY)):
            while (shown := self._shown.get(key)) is not None and shown.version == refused:
                await self._conversation(key).bell.wait()
        if shown is not None and shown.version != refused:
            conversation.refusals = 0


async def _read(stream: ServerStream) -> dict[str, Any]:
    pieces: list[bytes] = []
    size = 0
    while piece := await stream.body.receive():
        size += len(piece)
        if size > MOST_QUESTION:
            raise ProtocolError("the request has more than one megabyte", status=413, detail="question_too_large")
        pieces.append(piece)
    question: dict[str, Any] = json.loads(b"".join(pieces))
    # Nearly all of the body describes Envoy itself.
    question.pop("node", None)
    return question
