"""Reads the events of pods that do not work, because only those say why a volume, a sandbox or a probe fails.

Events are the most frequent objects of a cluster, so they are not watched, and are no part of the mesh. Only those of
a pod that a reader asks about are listed, as ``kubectl describe`` does. A healthy cluster gets no request.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

import attrs
import trio

from meshd.control.sources.kubernetes.kinds import MAX_MESSAGE_LENGTH, Resource
from meshd.net.clients.service import ServiceError
from meshd.protocol.messages.builds import epoch_seconds
from meshd.text import look_up_json

REQUEST_INTERVAL: Final = 0.5
"""Seconds between two requests to a cluster. The official client allows five requests a second."""
REFRESH_INTERVAL: Final = 30.0
"""Seconds between two requests about a pod, and after a failed request. A pod that nobody asks about is then dropped."""
MAX_EVENTS: Final = 10
"""The latest ones of each pod are kept."""
_HARMLESS_WARNINGS: Final = frozenset(
    {
        "FailedScheduling",
        "BackOff",
        "DNSConfigForming",
        "MissingClusterDNS",
        "FailedToRetrieveImagePullSecret",
        "CheckLimitsForResolvConf",
        "LifecycleHTTPFallback",
        "ProbeWarning",
    }
)
"""They repeat the status of a pod, or do not keep it from starting."""
_MOUNT_TIMEOUT: Final = "Unable to attach or mount volumes"
"""Before Kubernetes 1.28, this event follows the one with the cause."""
_COMBINED: Final = "(combined from similar events): "
"""The prefix after ten different messages with one reason. Source: client-go's ``events_cache.go``."""


class PodEvent(NamedTuple):
    """An event that may explain a problem."""

    at: float
    """Its last occurrence, in seconds since the epoch."""
    container: str
    """"" if it may concern any container."""
    reason: str
    message: str

    @property
    def probe(self) -> str:
        """The kind of probe that has not succeeded, such as "Liveness"; "" for other events."""
        return self.message.partition(" ")[0] if self.reason == "Unhealthy" else ""

    @property
    def stops_container(self) -> bool:
        """Whether the kubelet stops a container for this. It ignores a probe that it could not run ("errored")."""
        has_failed_probe = self.message.startswith(("Liveness probe failed", "Startup probe failed"))
        return has_failed_probe or self.reason == "FailedPostStartHook"

    @property
    def text(self) -> str:
        return self.message if self.reason == "Unhealthy" else f"{self.reason} ({self.message})"


@attrs.define(eq=False)
class _Query:
    namespace: str
    asked_at: float = 0.0
    read_at: float = -math.inf
    events: tuple[PodEvent, ...] | None = None


@attrs.define(eq=False)
class _Cluster:
    queries: dict[str, _Query] = attrs.field(factory=dict)
    """By the UID of the pod."""
    has_query: trio.Event = attrs.field(factory=trio.Event)


@attrs.define(eq=False)
class PodEvents:
    """The events of the pods in all clusters."""

    _clusters: dict[str, _Cluster] = attrs.field(factory=dict, init=False)

    def of(self, cluster: str, namespace: str, uid: str) -> tuple[PodEvent, ...] | None:
        """Return the known events of a pod with the oldest first, and have them read; None while they are unknown."""
        known = self._clusters.get(cluster)
        if known is None or not uid:
            return None
        query = known.queries.setdefault(uid, _Query(namespace))
        query.asked_at = trio.current_time()
        known.has_query.set()
        return query.events

    async def follow(self, cluster: str, fetch: Callable[[str], Awaitable[Mapping[str, Any]]]) -> None:
        """Answer the questions about a cluster, until cancelled. ``fetch`` returns the object at an API path."""
        known = self._clusters[cluster] = _Cluster()
        try:
            while True:
                await known.has_query.wait()
                await trio.sleep(await _read_next(known, fetch))
        finally:
            if self._clusters.get(cluster) is known:
                del self._clusters[cluster]


async def _read_next(cluster: _Cluster, fetch: Callable[[str], Awaitable[Mapping[str, Any]]]) -> float:
    """Read the events that are due first. Return the pause until the next request."""
    now = trio.current_time()
    cluster.queries = {uid: each for uid, each in cluster.queries.items() if now - each.asked_at < REFRESH_INTERVAL}
    if not cluster.queries:
        cluster.has_query = trio.Event()
        return 0.0
    uid, query = min(cluster.queries.items(), key=lambda item: item[1].read_at)
    if now - query.read_at < REFRESH_INTERVAL:
        return REQUEST_INTERVAL
    query.read_at = now
    resource = Resource("", "v1", "events", "Event", query.namespace, f"involvedObject.uid={uid}")
    try:
        listed = await fetch(resource.list_path())
    except ServiceError:
        # The role of an earlier release has no such permission. The pod is reported without its events.
        return REFRESH_INTERVAL
    items = listed.get("items")
    query.events = read_events(items if isinstance(items, list) else ())
    return REQUEST_INTERVAL


def read_events(items: Iterable[object]) -> tuple[PodEvent, ...]:
    """Return the warnings among the events of a pod, and the pulls of its images, with the oldest first."""
    events = []
    for item in items:
        reason, message = _text(item, "reason"), _text(item, "message")
        if reason in _HARMLESS_WARNINGS or (_text(item, "type") != "Warning" and reason != "Pulling"):
            continue
        moment = _text(item, "series", "lastObservedTime") or _text(item, "lastTimestamp") or _text(item, "eventTime")
        # The path of a container is `spec.containers{NAME}`.
        container = _text(item, "involvedObject", "fieldPath").partition("{")[2].removesuffix("}")
        if message.startswith(_COMBINED):
            # The containers of a pod share this event. It has the last message, but the path of the first one.
            container, message = "", message.removeprefix(_COMBINED)
        events.append(PodEvent(epoch_seconds(moment), container, reason, message[:MAX_MESSAGE_LENGTH]))
    specific = [event for event in events if not event.message.startswith(_MOUNT_TIMEOUT)]
    return tuple(sorted(specific or events)[-MAX_EVENTS:])


def _text(item: object, *path: str) -> str:
    return str(look_up_json(item, *path) or "")
