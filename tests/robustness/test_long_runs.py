"""A mesh that runs for long, with frequent changes and short certificates, stops growing.

Stores with a limit are meant to fill. So the test makes their limits small, and empties the caches before it counts.
"""

from __future__ import annotations

import functools
import gc
import logging
import re
import sys
from collections import Counter

import pytest
import trio

from meshd.telemetry.recorder.observer import Recorder
from meshd.testing import open_mesh
from meshd.testing.machines import ProcessNetwork
from tests.support.builders.resources import document

pytestmark = pytest.mark.slow

SECONDS_PER_CHANGE = 3.0
CERTIFICATE_TTL = 120.0
WARM_UP = 50
"""Changes until the stores are full, and each certificate has been renewed."""
LONG_WARM_UP = 300
"""Changes until each counter is above 256. Python allocates no block for smaller numbers."""
SPARE_OBJECTS = 60
"""Connections, timers and results of the compiler are at different points of their lives in two counts."""
SPARE_BLOCKS = 1000
LIMITS = (
    "meshd.control.ca.issuer.MAX_RECORDED_USES",
    "meshd.control.staleness.stamps.MAX_VERSIONS",
    "meshd.control.store.changes.MAX_CHANGES",
    "meshd.net.timers.MAX_RECENT_TIMERS",
    "meshd.analysis.analyzers.index.MAX_CACHED_RULES",
    "meshd.net.timers.SWEEP_THRESHOLD",
    "meshd.protocol.snapshot.merkle.MAX_CACHED_JOINS",
    "meshd.telemetry.calls.counter.MAX_CACHED_REQUESTS",
    "meshd.testing.logs.MAX_RECORDS",
    "trio._core._run.DEADLINE_HEAP_MIN_PRUNE_THRESHOLD",
)


def configuration(number):
    """Each change has new names and values, so that no program can use an earlier entry again."""
    matched = f"{{name: r{number}, match: [{{headers: {{v: {{regex: 'a|b{number}'}}}}}}]"
    routes = f"{matched}, route: [{{destination: {{host: reviews, subset: s{number}}}}}]}}"
    policy = f"{{connectionPool: {{tcp: {{maxConnections: {100 + number}}}}}, outlierDetection: {{}}}}"
    subset = f"{{name: s{number}, labels: {{version: v1}}}}"
    denied = f"{{from: [{{source: {{namespaces: [n{number}]}}}}]}}"
    return "---\n".join(
        (
            document("VirtualService", f"{{hosts: [reviews], http: [{routes}]}}", name="reviews"),
            document("DestinationRule", f"{{host: reviews, trafficPolicy: {policy}, subsets: [{subset}]}}", name="a"),
            document("AuthorizationPolicy", f"{{action: DENY, rules: [{denied}]}}", name="reviews"),
        )
    )


def count_objects():
    """The objects by type, and all blocks of memory, which include texts and the entries of plain dictionaries."""
    for each in gc.get_objects():
        if type(each) is functools._lru_cache_wrapper and each.cache_parameters()["maxsize"] is not None:
            each.cache_clear()
        elif type(each) is ProcessNetwork:
            each._connections = [connection for connection in each._connections if not connection.closed]
    re.purge()
    # Trio keeps the deadlines of ended scopes until they outnumber the others.
    trio._core._run.GLOBAL_RUN_CONTEXT.runner.deadlines._prune()
    # The collector stops to list a tuple of constants, but each collection handles only one level of nested tuples.
    listed = 0
    while listed != (listed := len(gc.get_objects())):
        gc.collect()
    blocks = sys.getallocatedblocks()
    return Counter(map(type, gc.get_objects())), blocks


@pytest.fixture
def small_stores(monkeypatch):
    monkeypatch.setattr("meshd.proxy.dependencies.Recorder", lambda _size, clock: Recorder(10_000, clock))
    for limit in LIMITS:
        monkeypatch.setattr(limit, 4)
    # pytest keeps each line, and the collector does not list the objects that the tests have frozen.
    logging.disable()
    gc.unfreeze()
    yield
    gc.freeze()
    logging.disable(logging.NOTSET)


@pytest.mark.usefixtures("small_stores")
@pytest.mark.parametrize(
    ("minutes", "warm_up"),
    [(4, WARM_UP), pytest.param(85, LONG_WARM_UP, marks=[pytest.mark.long, pytest.mark.timeout(1800)])],
)
async def test_the_number_of_objects_stays_the_same(autojump_clock, minutes, warm_up):
    async def change(numbers):
        for number in numbers:
            mesh.put(configuration(number), "reviews.yaml")
            await mesh.settled()
            assert (await mesh.call("page", "GET http://reviews/", headers={"v": "a"})).status == 200
            mesh.workload("reviews-v1").app.requests.clear()
            await mesh.sleep(SECONDS_PER_CHANGE)

    async with open_mesh(certificate_ttl=CERTIFICATE_TTL, patience=1700) as mesh:
        await mesh.service("reviews", v1=200)
        await mesh.service("page")
        await change(range(warm_up))
        objects, blocks = count_objects()
        await change(range(warm_up, warm_up + int(minutes * 60 / SECONDS_PER_CHANGE)))
        later_objects, later_blocks = count_objects()
    assert {kind: count for kind, count in (later_objects - objects).items() if count > SPARE_OBJECTS} == {}
    assert later_blocks - blocks < SPARE_BLOCKS
