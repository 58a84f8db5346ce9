"""The programs of a chain, and the scripts that they can follow.

A script is left out only if a client cannot express it, or if another program fails at it.
"""

from __future__ import annotations

import attrs

from tests.interop.chains.scripts import CLIENT, SERVER, Script, size_of

PROXIES = ("gateway", "client", "server")
"""The gateway, and the sidecars by their services."""
SCRIPTED = "scripted"
"""The client of ``peers.py``, which can express all scripts."""


@attrs.frozen
class Chain:
    client: str
    hops: str
    """The HTTP version of each connection, the client's first. With fewer than four, there is no mesh."""
    front: str = ""
    envoys: tuple[str, ...] = ()
    """The ``PROXIES`` with ``--envoy``."""

    @property
    def mesh_hops(self) -> str:
        return self.hops[-4:] if len(self.hops) >= 4 else ""

    @property
    def has_envoy(self) -> bool:
        return bool(self.envoys) or self.front == "envoy"

    @property
    def has_haproxy_with_http2(self) -> bool:
        return self.front == "haproxy" and "2" in self.hops[:2]

    def __str__(self) -> str:
        return "-".join(filter(None, (self.client, self.front, self.hops, *(f"envoy_{each}" for each in self.envoys))))

    def can_follow(self, script: Script) -> bool:
        return self._can_express(script) and not any(self._known_failures(script).values())

    def _can_express(self, script: Script) -> bool:
        drops_websocket = (script.kind, script.quitter) == ("websocket", CLIENT)
        is_open_ended = not (script.ends_upload or script.is_two_way)
        return not {
            SCRIPTED: False,
            "curl": script.is_two_way,
            "node": drops_websocket,
            "java": script.kind == "duplex",
            "python": script.kind == "duplex" or drops_websocket or (is_open_ended and not script.has_request_length),
            "chromium": script.kind == "duplex" or drops_websocket or is_open_ended or script.expects,
        }[self.client]

    def _known_failures(self, script: Script) -> dict[str, bool]:
        entry, kind, quitter = (self.client, self.hops[0]), script.kind, script.quitter
        return {
            "most programs end an upload when its response is complete": kind == "accepted"
            and (self.client not in (SCRIPTED, "python") or bool(self.front or self.envoys)),
            "after an error status, curl ends its upload as if it were complete": (*entry, kind)
            == ("curl", "2", "early"),
            "Java 17 can miss the end of a WebSocket": (self.client, kind, quitter) == ("java", "websocket", SERVER),
            "nginx has no WebSockets with HTTP/2": (self.front, *entry, kind) == ("nginx", SCRIPTED, "2", "websocket"),
            "HAProxy 2.6 can cut a response that follows a 100": self.front == "haproxy" and script.expects,
            "HAProxy 2.6 misses a client that leaves after a GET": (self.front, quitter) == ("haproxy", CLIENT)
            and not script.upload,
            "HAProxy 2.6 can miss a reset while it waits for the response": script.resets
            and (self.front, *entry, quitter, script.phase) == ("haproxy", SCRIPTED, "1", CLIENT, "wait"),
            "Envoy can reset a stream before it has sent a long early response": self.has_envoy
            and kind == "early"
            and size_of(script.download) > 60_000,
            "Node.js ends its upload before it resets the stream": (*entry, quitter) == ("node", "2", CLIENT)
            and bool(script.upload)
            and (kind, script.phase) != ("plain", "response"),
            "Java 17 hangs at a response instead of the 100": self.client == "java"
            and script.expects
            and script.is_refused,
            "Java 17 can miss the reset of its stream": (*entry, quitter) == ("java", "2", SERVER),
            "Chromium repeats a request if a used connection closes": entry == ("chromium", "1")
            and (self.hops == "1" or self.front == "haproxy")
            and quitter == SERVER,
            "nginx can miss a close that arrives with the end of an upload": bool(script.upload)
            and (self.front, self.hops[0], quitter, script.phase) == ("nginx", "1", CLIENT, "wait"),
            "nginx uses one direction at a time": self.front == "nginx" and kind == "duplex",
            "nginx sends no 100 with HTTP/2": (self.front, self.hops[0]) == ("nginx", "2")
            and script.expects
            and self.client in ("node", "java"),
            "HAProxy 2.6 ends an aborted message of HTTP/2 as if it were complete": self.has_haproxy_with_http2
            and (kind == "early" or quitter == SERVER or not script.ends_upload),
            "HAProxy 2.6 fails at WebSockets to HTTP/2": (self.front, self.hops[:2], kind)
            == ("haproxy", "12", "websocket"),
            "Envoy adds no key to a WebSocket": (self.front, self.hops[:2], kind) == ("envoy", "21", "websocket"),
            # A response is also early if it passes the empty frame that ends an upload with a length.
            "Node.js loses an early response of Envoy": (*entry, self.front) == ("node", "2", "envoy")
            and (kind == "early" or (script.has_request_length and bool(script.upload))),
            "Java 17 hangs at an early response of nginx": (*entry, self.front, kind)
            == ("java", "2", "nginx", "early"),
            "Envoy can miss a reset until the response begins": script.phase == "wait" and self._may_miss_reset(script),
            "Envoy ends a WebSocket that HAProxy has half closed": (self.front, self.hops[:2], kind)
            == ("haproxy", "21", "websocket")
            and self.has_envoy,
        }

    def _may_miss_reset(self, script: Script) -> bool:
        """Whether an Envoy between HTTP/1.1 and HTTP/2 may notice only at its next write that the client has left.

        If a request ends while the shared upstream connection is congested, Envoy stops reading from the client
        until the response ends. In this state it detects a close, but no reset.
        """
        is_envoy = [self.front == "envoy"] * bool(self.front) + [each in self.envoys for each in PROXIES]
        # The close of a client becomes a reset if it has unread bytes.
        may_reset = (script.resets and self.client == SCRIPTED) or script.expects or script.phase == "response"
        return (script.kind, script.quitter) == ("plain", CLIENT) and any(
            each and self.hops[at : at + 2] == "12" and (at > 0 or may_reset) for at, each in enumerate(is_envoy)
        )

    def adapt(self, script: Script) -> Script:
        """Remove what disturbs other scripts, or is a race with the kernel even without proxies."""
        hop = self.hops[-1] if script.quitter == SERVER else self.hops[0]
        can_reset = hop == "1" and (script.quitter == SERVER or self.client == SCRIPTED)
        may_respond_early = script.kind == "early" or script.quitter == SERVER
        return attrs.evolve(
            script,
            resets=script.resets and can_reset,
            rest="read",
            interim=self._adapt_interim(script.interim),
            # Other clients stop waiting for the 100, and the other proxies send one themselves.
            is_patient=script.is_patient and self.client in (SCRIPTED, "node") and not self.front,
            passes_close=not (self.has_envoy or self.front),
            # With a length, the server keeps sending after the client has left.
            has_response_length=script.has_response_length or self._may_miss_reset(script),
            # Java 17 can misread frames that arrive with the 101.
            client_begins=self.client == "java",
            # If nginx responds before it has read the whole upload, it closes the connection without announcing that.
            reuses_connection=not (self.front == "nginx" and may_respond_early),
        )

    def _adapt_interim(self, statuses: tuple[int, ...]) -> tuple[int, ...]:
        # These programs fail at a 103, and at a second 100 unless the mesh drops it.
        is_confused = self.client in ("java", "python") or self.front in ("nginx", "haproxy")
        if is_confused and (103 in statuses or not self.mesh_hops):
            return tuple({*statuses} - {103})
        # Envoy forwards only the first one.
        return tuple(sorted(statuses)) if self.has_envoy else statuses
