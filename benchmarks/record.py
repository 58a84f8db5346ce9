"""What the record of calls costs a request: processor time of the counter alone, the quickest of many turns of requests."""

from __future__ import annotations

import time

from benchmarks.figures import Figure, Goal
from benchmarks.lab import Lab
from benchmarks.policies import HERE
from meshd.net.http.headers import RequestHead
from meshd.protocol.messages.calls import ComparedNames
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Telemetry
from meshd.request.exchange import ConnectionInfo, Exchange
from meshd.telemetry.calls.counter import CallCounter
from meshd.telemetry.calls.outcomes import OutcomeCounter
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import BATCH, ObserverContext

TURNS = 3_000
GOAL = Goal(0.8, 0.65, least=True)
"""1 % of the processor time of a request."""


def cost(lab: Lab) -> list[Figure]:
    """Microseconds of a request."""
    del lab
    return [
        Figure("the record of calls, equal paths", _quickest(_call_counter(), varied=False), "µs/request", GOAL),
        Figure("the record of calls, different paths", _quickest(_call_counter()), "µs/request", GOAL),
        Figure("outcomes, without a release", _quickest(OutcomeCounter()), "µs/request", GOAL),
        Figure("outcomes, during a release", _quickest(OutcomeCounter(), "rollout_canary"), "µs/request", Goal()),
    ]


def _call_counter() -> CallCounter:
    counter = CallCounter(time.time)
    counter.want(ComparedNames())
    return counter


def _quickest(counter: CallCounter | OutcomeCounter, subset: str = "", *, varied: bool = True) -> float:
    cluster = f"outbound|80|{subset}|backend.example"
    read = counter.observe(ObserverContext(Telemetry(), (), Registry(), None, time.time)).read
    best = float("inf")
    for _ in range(TURNS):
        requests = iter([_request(number * varied, cluster) for number in range(BATCH)])
        began = time.perf_counter()
        read(requests, 1.0)
        best = min(best, time.perf_counter() - began)
    return best / BATCH * 1e6


def _request(number: int, cluster: str) -> Exchange:
    """A finished request, with new objects as a proxy has them."""
    head = RequestHead(b"GET", b"/api/items/%d" % number, b"127.0.0.1:%d" % 8080)
    found = Exchange(CONNECTION, head, 1.0, cluster=cluster, status=200)
    found.upstream_host = "10.0.0.2:80"
    found.upstream_peer = SERVER
    found.ended = 1.003
    return found


SERVER = Peer(version="v2")
CONNECTION = ConnectionInfo(Direction.GATEWAY, HERE, HERE, 80, listener="0.0.0.0_80")
