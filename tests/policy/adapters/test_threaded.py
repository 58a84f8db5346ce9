"""The threads of an adapter: their limit, their end, and what they can reach."""

from __future__ import annotations

import gc
import importlib
import logging
import sys
import threading
import weakref

import attrs
import outcome
import pytest
import trio

from meshd.net.virtual_time import real_time
from meshd.policy.adapters.threads import ThreadWatchdog
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.filters import SNAPSHOT_FEATURES
from meshd.protocol.snapshot.listener import Listener
from tests.support.builders.compiled import compiled
from tests.support.builders.resources import resource
from tests.support.mesh.proxies import UNDECLARED, start_proxy
from tests.support.system.programs import PATIENCE

THREADED = "threaded: true, timeout: 60s"
HOOKS = """
import shared

class adapter:
    async def setup_filter(self):
        assert "down" not in shared.events
        shared.events.append("setup N")

    def request(self, request):
        if request.path == "/wait":
            shared.events.append("waiting")
            shared.release.wait()

    def response(self, response):
        shared.events.append("response N")

    def teardown_filter(self):
        shared.events.append("teardown N")
"""


async def wait_until(condition):
    with real_time(), trio.fail_after(PATIENCE):
        while not condition():  # noqa: ASYNC110 - other threads change it
            await trio.sleep(0.005)


def threads_of(folder):
    return [each for each in threading.enumerate() if str(folder) in each.name]


async def test_hanging_calls_take_only_their_own_threads(nursery, autojump_clock, start, shared):
    code = (
        "import shared\ndef adapter(request): shared.events.append(1); shared.release.wait()\ndef other(request): pass"
    )
    proxy = await start(nursery, code, THREADED)
    spec = "{file: rule.py, to: [{operation: {hosts: [%s]}}], %s}"
    proxy.load(
        resource("Adapter", "a", spec % ("a.test", "threaded: true, maxThreads: 2, timeout: 30ms"))
        + resource("Adapter", "b", spec % ("b.test", f"name: other, {THREADED}"))
    )
    while len(shared.events) < 2:
        assert await proxy.status() == 500
    assert [await proxy.status(host=f"{each}.test") for each in "aabc"] == [500, 500, 200, 200]
    shared.release.set()
    with trio.fail_after(PATIENCE):
        while await proxy.status() != 200:
            pass


async def test_the_pool_is_bounded(nursery, autojump_clock, start, shared):
    code = (
        "import shared, threading\ndef adapter(_): shared.events.append(threading.get_ident()); shared.release.wait()"
    )
    proxy = await start(nursery, code, f"{THREADED}, maxThreads: 3")
    async with trio.open_nursery() as calls:
        for _ in range(9):
            calls.start_soon(proxy.client.request, proxy.address(80), "GET", "/")
        await wait_until(lambda: len(shared.events) >= 3)
        shared.release.set()
    assert (len(proxy.app.requests), len(set(shared.events))) == (9, 3)


@pytest.mark.parametrize("prefix", ["", "async "])
async def test_an_endless_loop_is_interrupted(nursery, autojump_clock, start, tmp_path, prefix):
    proxy = await start(nursery, prefix + "def adapter(_):\n  while True: pass", "threaded: true, timeout: 20ms")
    assert await proxy.status() == 500
    assert threads_of(tmp_path)
    proxy.load("")
    await wait_until(lambda: not threads_of(tmp_path))


async def test_replaced_code_is_closed_after_its_last_request(nursery, autojump_clock, start, shared, tmp_path):
    proxy = await start(nursery, HOOKS.replace("N", "1"), THREADED)
    nursery.start_soon(proxy.status, "/wait")
    await wait_until(lambda: "waiting" in shared.events)
    (tmp_path / "rule.py").write_text(HOOKS.replace("N", "22"))
    autojump_clock.jump(1)
    await wait_until(lambda: "setup 22" in shared.events)
    shared.release.set()
    await wait_until(lambda: "teardown 1" in shared.events)
    proxy.load("")
    await wait_until(lambda: not threads_of(tmp_path))
    assert shared.events == ["setup 1", "waiting", "setup 22", "response 1", "teardown 1", "teardown 22"]


async def test_a_request_of_an_earlier_configuration_still_gets_its_filter(
    nursery, autojump_clock, start, shared, tmp_path
):
    proxy = await start(nursery, HOOKS, THREADED)
    proxy.load("".join(resource("Adapter", name, f"{{file: rule.py, {THREADED}}}") for name in "ab"))
    async with trio.open_nursery() as calls:
        calls.start_soon(proxy.status, "/wait")
        await wait_until(lambda: "waiting" in shared.events)
        proxy.load("")
        shared.release.set()
    await wait_until(lambda: not threads_of(tmp_path))
    assert (len(proxy.app.requests), shared.events.count("response N")) == (1, 2)
    assert shared.events.count("setup N") == shared.events.count("teardown N")


async def test_a_failed_setup_is_repeated(nursery, autojump_clock, start, shared):
    shared.events.append("down")
    proxy = await start(nursery, HOOKS, THREADED)
    assert await proxy.status() == 500
    await wait_until(lambda: "teardown N" in shared.events)
    shared.events.remove("down")
    await trio.sleep(12)
    assert await proxy.status() == 200


async def test_a_call_uses_the_proxy_only_until_it_ends(nursery, autojump_clock, start, shared):
    code = """
import asyncio, shared

class adapter:
    def request(self, request):
        fetched = asyncio.run(request.fetch("GET", "http://10.0.0.9/"))
        request.headers["x-seen"] = f"{asyncio.run(request.body())} {fetched.status} {request.address}"
        del request.headers["x-user"]
        self.ended = request

    async def response(self, response):
        shared.events += await asyncio.gather(self.ended.body(), return_exceptions=True)
"""
    proxy = await start(nursery, code, THREADED)
    assert await proxy.status("/", {"x-user": "ann"}, method="POST", body=b"abc") == 200
    assert (proxy.received("x-seen"), proxy.received("x-user")) == ("b'abc' 200 203.0.113.9", None)
    assert "no longer waits" in str(shared.events[0])


async def test_an_older_proxy_denies_the_requests(nursery, autojump_clock):
    text = resource("Adapter", "a", "{file: a.py, threaded: true, failOpen: true}", namespace="other")
    snapshot = compiled(text, attrs.evolve(UNDECLARED, reads=8))
    codec = Codecs(8, features=SNAPSHOT_FEATURES).of(Listener)
    proxy = await start_proxy(nursery, "", UNDECLARED)
    listeners = tuple(codec.read(codec.write(each), "") for each in snapshot.listeners)
    proxy.running.apply(attrs.evolve(snapshot, listeners=listeners))
    assert await proxy.status() == 403


@pytest.mark.parametrize("threaded", ["false", "true"])
@pytest.mark.parametrize(
    "code",
    [
        "pool = shared.open()\ndef misspelled(request): pass",
        "class adapter:\n  def __init__(self): self.pool = shared.open(); raise OSError",
    ],
    ids=["global", "instance"],
)
async def test_a_failed_load_frees_its_pools(nursery, start, shared, threaded, code):
    def open_pool():
        pool = threading.Event()
        weakref.finalize(pool, shared.events.append, "closed")
        return pool

    shared.open = open_pool
    gc.disable()
    try:
        proxy = await start(nursery, f"import shared\n{code}", f"threaded: {threaded}")
        assert await proxy.status() == 500
        await wait_until(lambda: shared.events)
    finally:
        gc.enable()


async def test_to_thread_has_bounded_threads_that_cannot_prevent_the_exit(nursery, start, shared, tmp_path):
    code = """
import asyncio, shared, threading

async def adapter(request):
    calls = [threading.current_thread] * 9 + [lambda: 1 / 0]
    shared.events += await asyncio.gather(*map(asyncio.to_thread, calls), return_exceptions=True)
"""
    proxy = await start(nursery, code, f"{THREADED}, maxThreads: 2")
    assert await proxy.status() == 200
    *threads, error = shared.events
    assert isinstance(error, ZeroDivisionError)
    assert len(set(threads)) <= 2
    assert set(threads) <= set(threads_of(tmp_path))
    proxy.load("")
    await wait_until(lambda: not threads_of(tmp_path))


async def test_at_the_exit_all_teardowns_run_at_once(nursery, start, shared, monkeypatch):
    monkeypatch.setattr("meshd.policy.adapters.threaded.EXIT_TIMEOUT", PATIENCE)
    monkeypatch.setattr("meshd.proxy.engine.FLUSH_TIMEOUT", 0)
    shared.barrier = threading.Barrier(3, timeout=PATIENCE)
    code = "import shared\ndef adapter(_): pass\ndef teardown_filter(): shared.events.append(shared.barrier.wait())"
    proxy = await start(nursery, code, THREADED)
    proxy.load("".join(resource("Adapter", name, f"{{file: rule.py, {THREADED}}}") for name in ("mine", "b", "c")))
    assert await proxy.status() == 200
    await proxy.running.engine.drain(0)
    assert len(shared.events) == 3


@pytest.mark.parametrize("place", ["import", "logging", "elsewhere"])
def test_no_interruption_where_the_proxy_shares_a_lock(tmp_path, monkeypatch, shared, place):
    watchdog, logger = ThreadWatchdog(), logging.Logger("adapter")  # noqa: LOG001 - it must not stay registered

    def be_late(*_):
        watchdog.begin(0, 0)
        watchdog.interrupt_if_late()
        watchdog.end()

    shared.be_late = be_late
    (tmp_path / "slow_library.py").write_text("import shared\nshared.be_late()")
    monkeypatch.syspath_prepend(tmp_path)
    logger.addFilter(be_late)
    function = {"import": importlib.import_module, "logging": logger.error, "elsewhere": be_late}[place]
    result = outcome.capture(function, "slow_library")
    sys.modules.pop("slow_library", None)
    assert isinstance(result, outcome.Error) == (place == "elsewhere")
