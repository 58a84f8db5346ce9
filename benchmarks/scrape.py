"""What a scrape of many metrics costs: how long it holds up everything else, how long it takes, and their memory.

A metrics port as every proxy has it, with 10,000 series of each of Istio's
request metrics, is read by curl on another processor as Prometheus reads it,
compressed, while a task that only asks for its turn notes the longest time
that it waited for it.
"""

from __future__ import annotations

import gc
import os
import statistics
import time

import trio

from benchmarks.figures import Figure, Goal
from benchmarks.lab import LOAD_CPU, PROXY_CPU, Lab, resident_kib
from meshd.app.process.runtime import GC_THRESHOLD, open_dependencies
from meshd.net.address import Address
from meshd.proxy.admin.server import metrics_server
from meshd.telemetry.metrics.istio import REQUEST_LABELS
from meshd.telemetry.metrics.prometheus import Registry

SERIES = 10_000
SETTLING = 0.3
GOAL = Goal(5, 2, least=True)


def gap(lab: Lab) -> list[Figure]:
    """The longest turn of a scrape and its processor time, ms, and MiB; the medians of the rounds."""
    here = os.sched_getaffinity(0)
    threshold = gc.get_threshold()
    # As a process of meshd's is.
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 20)
    os.sched_setaffinity(0, {int(PROXY_CPU)})
    try:
        before = resident_kib(os.getpid())
        registry = _filled()
        worst, times = trio.run(_scrapes, lab, registry)
        # What a scrape keeps belongs to it: the labels' texts.
        memory = (resident_kib(os.getpid()) - before) / 1024
    finally:
        os.sched_setaffinity(0, here)
        gc.set_threshold(*threshold)
        gc.unfreeze()
    return [
        Figure(f"longest gap while {SERIES} series are rendered", statistics.median(worst), "ms", GOAL),
        Figure(f"a scrape of {SERIES} series of each request metric", statistics.median(times), "ms CPU"),
        Figure("their memory", memory, "MiB"),
    ]


def _filled() -> Registry:
    registry = Registry()
    total = registry.counter("istio_requests_total", "Requests.", REQUEST_LABELS)
    histograms = [
        registry.histogram(f"istio_{what}", "Of each request.", REQUEST_LABELS)
        for what in ("request_duration_milliseconds", "request_bytes", "response_bytes")
    ]
    for number in range(SERIES):
        labels = [f"{name}-of-service-{number // 100}" for name in REQUEST_LABELS]
        labels[REQUEST_LABELS.index("response_code")] = str(200 + number % 100)
        total.labels(*labels).inc(number)
        for histogram in histograms:
            histogram.labels(*labels).observe(number)
    return registry


async def _scrapes(lab: Lab, registry: Registry) -> tuple[list[float], list[float]]:
    worst, times = [], []
    async with open_dependencies() as world, trio.open_nursery() as nursery:
        listener = world.network.listen(Address("127.0.0.1", 0))
        await nursery.start(metrics_server(registry, world.timers).serve, listener)
        page = lab.folder / "page"
        scrape = f"sleep {2 * SETTLING}; exec taskset -c {LOAD_CPU} curl -s --compressed -o {page} http://{listener.address}/stats/prometheus"
        # The first scrape makes the labels' texts, so it counts as much as any.
        for _ in range(lab.terms.rounds):
            gaps: list[float] = []
            async with trio.open_nursery() as reading:
                reading.start_soon(_ask_for_turns, gaps)
                await trio.run_process(["sh", "-c", scrape])
                reading.cancel_scope.cancel()
            worst.append(max(gaps))
            # Once more without anybody else, for its own processor time.
            began = time.thread_time()
            await trio.run_process(["sh", "-c", scrape])
            times.append(1000 * (time.thread_time() - began))
            with page.open("rb") as file:
                lab.say(f"# {sum(1 for _ in file)} lines in {len(gaps)} turns; the longest, ms: {sorted(gaps)[-5:]}")
        nursery.cancel_scope.cancel()
    return worst, times


async def _ask_for_turns(gaps: list[float]) -> None:
    """Note the milliseconds between turns, but not those that starting a process costs.

    They are of this thread's processor time, all of which the loop has while somebody asks for turns:
    what other programs take of the machine in between, tens of milliseconds at once, is not the page's doing.
    """
    began, last = time.perf_counter(), time.thread_time()
    while True:
        await trio.lowlevel.checkpoint()
        now = time.thread_time()
        if time.perf_counter() - began > SETTLING:
            gaps.append(round(1000 * (now - last), 2))
        last = now
