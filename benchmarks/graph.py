"""``python -m benchmarks.graph [PROXIES]``: what it costs a control plane to know who calls whom, and to find incidents.

So many proxies, each of a workload of its own that calls three others and is called by three, tell it so for an hour of
made-up time, by the API's handler. Processor time of that and of answering, and the memory that it keeps.
"""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import Any

import trio

from meshd.certs.spiffe.id import SpiffeId
from meshd.control.api.proxy.handlers import PollLimits, ProxyApi
from meshd.control.api.requests import Caller, Request
from meshd.control.graph.api import ServiceGraphApi
from meshd.control.graph.builder import SLOT, SLOTS, CallReports, report_interval
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.graph.routes import RouteReports
from meshd.control.health.incidents.changes import ChangeScopes
from meshd.control.health.incidents.downtime_watch import DowntimeWatch
from meshd.control.health.incidents.watch import IncidentWatch
from meshd.control.publisher import Publisher
from meshd.net.address import Address
from meshd.net.http.headers import Headers
from meshd.protocol.messages.calls import ComparedNames
from meshd.protocol.messages.graph import CLIENT, SERVER, Signals, Starts, TrafficRow
from meshd.protocol.messages.proxy import Registration, write
from tests.support.builders.control_parts import make_nodes
from tests.support.builders.instances import activity_of, inventory_of

CALLS = 3
MINUTE = 60
KEPT = SLOT * SLOTS
"""Seconds of which more is known than of a minute."""
TIMES = {3.15: 60, 4.0: 250, 5.0: 200, 6.3: 60, 8.0: 20, 10.0: 7, 63.0: 3}
QUESTIONS = (
    "seconds=60",
    "seconds=3600",
    "seconds=60&history=1",
    "seconds=60&services=1",
    "seconds=60&services=1&history=1&routes=workload-7",
)


class Clock:
    """The control plane's wall clock."""

    def __init__(self) -> None:
        self.now = 1.8e9

    def __call__(self) -> float:
        return self.now


def report(number: int, proxies: int, seconds: float) -> bytes:
    """What a proxy tells after so long a time."""

    def seen(way: str, other: int) -> TrafficRow:
        name = f"workload-{other % proxies}"
        service = name if way == CLIENT else f"workload-{number}"
        host = f"{service}.default.svc.cluster.local"
        who = {"workload": f"{name}-v1", "namespace": "default", "version": "v1", "service": host, "secure": True}
        durations = {"times": tuple(TIMES), "counts": tuple(TIMES.values())}
        return TrafficRow(way, "http", **who, **durations, requests=600, errors=2, bytes=100_000, reasons=(("500", 2),))

    ends = [(way, number + sign * step) for way, sign in ((CLIENT, 1), (SERVER, -1)) for step in range(1, CALLS + 1)]
    return write(Signals(seconds, tuple(seen(*end) for end in ends), starts=Starts(number, 1, 86_400)))


def asked(number: int, method: bytes, path: str, body: bytes) -> Request:
    """A proxy's request, as the API has it."""
    account = SpiffeId.parse(f"spiffe://cluster.local/ns/default/sa/workload-{number}")
    caller = Caller(Address("10.0.0.1", 1), account, 2e9, node=f"workload-{number}")
    return Request(method, path, Headers(), body, caller)


def reports(proxies: int, seconds: float) -> tuple[Request, ...]:
    """One of each proxy."""
    return tuple(asked(number, b"POST", "/v1/signals", report(number, proxies, seconds)) for number in range(proxies))


def resident() -> int:
    """Bytes of this process."""
    return int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1]) * os.sysconf("SC_PAGE_SIZE")


async def main(proxies: int) -> None:
    """Measure, and print it."""
    clock = Clock()
    nodes = make_nodes(clock)
    publisher: Publisher[Any, Any] = Publisher(lambda *_: None, lambda *_: None)  # type: ignore[arg-type, return-value]
    polling = ProxyApi(
        publisher,
        nodes,
        epoch="",
        bundle_version=str,
        secrets=lambda *_: None,
        limits=PollLimits(),
        refusal=lambda _: "",
        record=lambda *_, **__: None,
        check_secrets=None,
        calls=bytes,
        may_send_bundle=bool,
    )
    calls = CallReports()
    inventory = inventory_of(nodes, calls, clock)
    activity, downtimes = activity_of(nodes, calls, inventory, clock), DowntimeWatch(inventory, calls, clock)
    incidents = IncidentWatch(
        calls,
        RouteReports(),
        activity,
        clock,
        downtimes,
        long_polls=lambda _: (),
        scopes=ChangeScopes(),
        mesh=lambda: None,
    )
    recorded = RecordedCallsApi(None, clock, lambda: None, ComparedNames, None, lambda: 0.0)  # type: ignore[arg-type]
    api = ServiceGraphApi(calls, nodes, polling, clock, None, recorded, activity, tuple)
    for number in range(proxies):
        said = Registration(service=f"workload-{number}", labels=(("version", "v1"),))
        await polling.register(asked(number, b"PUT", "/v1/registration", write(said)))
    before = resident()
    # Each minute has something, as if they had told more often.
    every = reports(proxies, 1)
    for _ in range(MINUTE):
        clock.now += MINUTE
        for request in every:
            await api.receive(request)
    pause = report_interval(proxies)
    every = reports(proxies, pause)
    rounds = []
    for _ in range(KEPT // pause):
        began = time.process_time()
        for number, request in enumerate(every):
            clock.now += pause / proxies
            assert (await api.receive(request)).status == 204, number
        await incidents.update()
        rounds.append(time.process_time() - began)
    print(f"{proxies} proxies, {len(api._reports)} ends of edges, a report every {pause} s")
    print(f"  reports take {100 * min(rounds) / pause:.1f} % of a processor, {1e6 * min(rounds) / proxies:.0f} µs each")
    print(f"  {(resident() - before) / 2**20:.0f} MiB are kept after an hour")
    for question in QUESTIONS:
        began = time.process_time()
        body = (await api.show(question)).body
        took = time.process_time() - began
        print(f"  {question}: {1000 * took:.0f} ms, {body.count(b'source')} edges, {len(body) / 1e6:.1f} MB")


if __name__ == "__main__":
    trio.run(main, int(sys.argv[1]) if sys.argv[1:] else 1000)
