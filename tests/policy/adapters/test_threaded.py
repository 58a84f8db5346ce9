"""The processes of a threaded adapter: their calls, their replacement, and their end."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest
import trio
import trio.testing

from meshd.errors import ProblemKind
from meshd.net.owners import process_problems
from meshd.net.virtual_time import real_time
from meshd.units import MIB
from tests.support.builders.resources import resource
from tests.support.system.programs import PATIENCE, needs_linux

THREADED = "threaded: true, timeout: 60s"
HELPERS = """
import logging, os, pathlib, sys, threading, time
from meshd.policy import Answer

note = logging.getLogger("events").warning
here = pathlib.Path(__file__).parent

def wait():
    note("waiting")
    while not (here / "release").exists():
        time.sleep(0.01)
"""
HOOKS = (
    HELPERS
    + """
class adapter:
    def setup_filter(self, settings):
        assert not (here / "down").exists(), "the database is down"
        self.version = settings.get("version", "N")
        if self.version == "slow":
            wait()
        note(f"setup {self.version}")

    def request(self, request):
        request.headers["x-pid"] = str(os.getpid())
        if request.path == "/wait":
            wait()
            note("returned")
        if request.path == "/crash":
            os._exit(3)
        if request.path == "/grow":
            self.data = b"x" * 20_000_000

    def response(self, response):
        note(f"response {self.version}")

    def teardown_filter(self):
        note(f"teardown {getattr(self, 'version', 'failed')}")
"""
)


@pytest.fixture
def events(caplog):
    """Returns the texts that adapters have passed to ``note``."""
    return lambda: [each.getMessage() for each in caplog.records if each.name == "events"]


async def wait_until(condition):
    with real_time(), trio.fail_after(PATIENCE):
        while not condition():  # noqa: ASYNC110 - other processes change it
            await trio.sleep(0.01)


def children(proxy):
    return proxy.running.engine.deps.child_memory


async def send(proxy, path="/"):
    return await proxy.client.request(proxy.address(80), "GET", path)


async def serving_pid(proxy):
    """On a busy machine, any call can exceed a short timeout."""
    with trio.fail_after(PATIENCE):
        while (await send(proxy)).status != 200:
            pass
    return int(proxy.received("x-pid"))


@pytest.mark.usefixtures("expected_restarts")
async def test_a_crash_fails_closed_and_the_last_good_version_returns(nursery, autojump_clock, start, tmp_path, caplog):
    (tmp_path / "helpers").mkdir()
    (tmp_path / "helpers/__init__.py").touch()
    (tmp_path / "helpers/db.py").touch()
    proxy = await start(nursery, HOOKS + "import helpers.db", THREADED)
    first = await serving_pid(proxy)
    (tmp_path / "rule.py").unlink()
    (tmp_path / "helpers/db.py").write_text("invalid(")
    assert await proxy.status("/crash") == 500
    assert "its process ended with exit code 3" in [vars(each).get("error") for each in caplog.records]
    assert await proxy.status() == 200
    assert await serving_pid(proxy) != first


@pytest.mark.slow
async def test_late_calls_keep_their_threads_until_they_return(nursery, start, tmp_path, events, monkeypatch):
    monkeypatch.setattr("meshd.policy.adapters.health.MAX_STANDSTILL", PATIENCE)
    proxy = await start(nursery, HOOKS, "threaded: true, timeout: 100ms, maxThreads: 2")
    await serving_pid(proxy)
    while events().count("waiting") < 2:
        assert await proxy.status("/wait") == 500
    assert [await proxy.status(path) for path in ("/wait", "/")] == [500, 500]
    (tmp_path / "release").touch()
    await wait_until(lambda: events().count("returned") >= 2)
    await serving_pid(proxy)
    assert events().count("waiting") == 2


@pytest.mark.slow
async def test_a_late_coroutine_continues_without_effect(nursery, autojump_clock, start, tmp_path, events):
    code = """
import asyncio

async def adapter(request):
    request.headers["x-early"] = "1"
    await asyncio.to_thread(wait)
    request.headers["x-late"] = "1"
    note(repr(await asyncio.gather(request.body(), return_exceptions=True)))
"""
    proxy = await start(nursery, HELPERS + code, THREADED + ", failOpen: true")
    async with trio.open_nursery() as calls:
        calls.start_soon(send, proxy)
        await wait_until(events)
        autojump_clock.jump(60)
    assert (proxy.received("x-early"), proxy.received("x-late")) == ("1", None)
    (tmp_path / "release").touch()
    await wait_until(lambda: "MeshdError('the proxy no longer waits" in events()[-1])


@pytest.mark.slow
@needs_linux
@pytest.mark.usefixtures("expected_restarts")
async def test_stuck_and_growing_processes_are_replaced(nursery, autojump_clock, start, monkeypatch):
    monkeypatch.setattr("meshd.policy.adapters.health.MAX_MEMORY_GROWTH", 10 * MIB)
    proxy = await start(nursery, HOOKS, "threaded: true, timeout: 200ms")
    stopped = await serving_pid(proxy)
    assert [size() > MIB for size in children(proxy)] == [True]
    os.kill(stopped, signal.SIGSTOP)
    assert await proxy.status() == 500
    await trio.sleep(12)
    grown = await serving_pid(proxy)
    await send(proxy, "/grow")
    await wait_until(lambda: not any(Path(f"/proc/{each}").exists() for each in (stopped, grown)))
    await serving_pid(proxy)
    assert (
        "grew by more than 10 MiB"
        in {row.kind: row.text for row in process_problems().rows()}[ProblemKind.REPLACED_ADAPTER]
    )


@pytest.mark.slow
async def test_replaced_code_is_closed_after_its_last_request(nursery, autojump_clock, start, events, tmp_path):
    proxy = await start(nursery, HOOKS.replace("N", "1") + "log = open(here / 'log', 'w'); log.write('a')", THREADED)
    nursery.start_soon(proxy.status, "/wait")
    await wait_until(lambda: "waiting" in events())
    (tmp_path / "rule.py").write_text(HOOKS.replace("N", "22"))
    autojump_clock.jump(1)
    await wait_until(lambda: "setup 22" in events())
    (tmp_path / "release").touch()
    await wait_until(lambda: "teardown 1" in events())
    proxy.load("")
    await wait_until(lambda: not children(proxy))
    assert events() == ["setup 1", "waiting", "setup 22", "returned", "response 1", "teardown 1", "teardown 22"]
    assert (tmp_path / "log").read_text() == "a"


@pytest.mark.slow
async def test_the_old_settings_serve_until_the_new_ones_are_ready(nursery, start, events, tmp_path):
    proxy = await start(nursery, HOOKS, THREADED)
    first = await serving_pid(proxy)
    proxy.load(resource("Adapter", "mine", f"{{file: rule.py, {THREADED}, settings: {{version: slow}}}}"))
    await wait_until(lambda: "waiting" in events())
    assert await serving_pid(proxy) == first
    (tmp_path / "release").touch()
    await wait_until(lambda: "teardown N" in events())
    assert await serving_pid(proxy) != first
    proxy.load(resource("Adapter", "mine", f"{{file: other.py, {THREADED}}}"))
    assert await proxy.status() == 500


@pytest.mark.slow
async def test_a_changed_import_is_loaded_unless_it_is_invalid(nursery, mock_clock, start, tmp_path, caplog):
    async def save(text, expected):
        caplog.clear()
        (tmp_path / "db.py").write_text(text)
        mock_clock.jump(1)
        await wait_until(lambda: any(expected in f"{vars(each)}" for each in caplog.records))

    caplog.set_level("INFO")
    (tmp_path / "db.py").write_text("STATUS = 401")
    proxy = await start(nursery, HELPERS + "import db\ndef adapter(_): return Answer(db.STATUS)", THREADED)
    assert await proxy.status() == 401
    await save("STATUS = (40", "db.py:1")
    assert await proxy.status() == 401
    await save("STATUS = 402", "adapter loaded")
    assert await proxy.status() == 402


@pytest.mark.slow
async def test_a_request_of_an_earlier_configuration_still_gets_its_filter(
    nursery, autojump_clock, start, events, tmp_path
):
    proxy = await start(nursery, HOOKS, THREADED)
    proxy.load("".join(resource("Adapter", name, f"{{file: rule.py, {THREADED}}}") for name in ("mine", "next")))
    async with trio.open_nursery() as calls:
        calls.start_soon(proxy.status, "/wait")
        await wait_until(lambda: "waiting" in events())
        proxy.load("")
        await wait_until(lambda: "teardown N" in events())
        (tmp_path / "release").touch()
    await wait_until(lambda: not children(proxy))
    assert (len(proxy.app.requests), events().count("response N")) == (1, 2)
    assert events().count("setup N") == events().count("teardown N")


@pytest.mark.slow
async def test_requests_wait_for_a_slow_setup_but_its_correction_does_not(nursery, mock_clock, start, events, tmp_path):
    proxy = await start(nursery, HELPERS + "note('hanging'); time.sleep(999)", THREADED)
    await wait_until(events)
    mock_clock.jump(11)
    (tmp_path / "rule.py").write_text(HOOKS.replace("N", "slow"))
    await wait_until(lambda: "waiting" in events() and len(children(proxy)) == 1)
    mock_clock.jump(15)
    async with trio.open_nursery() as calls:
        calls.start_soon(send, proxy)
        await trio.testing.wait_all_tasks_blocked()
        assert "mine is loading" in proxy.running.engine.loading_filter()
        (tmp_path / "release").touch()
    assert (len(proxy.app.requests), events().count("waiting")) == (1, 1)
    assert not proxy.running.engine.loading_filter()


@pytest.mark.slow
async def test_requests_that_fail_open_do_not_wait_for_a_hanging_setup(nursery, mock_clock, start, events):
    proxy = await start(nursery, HELPERS + "wait()", THREADED + ", failOpen: true")
    await wait_until(events)
    mock_clock.jump(11)
    assert await proxy.status() == 200
    assert proxy.running.engine.loading_filter()


@pytest.mark.slow
@needs_linux
async def test_a_filter_with_a_port_is_reloaded_or_resumes(nursery, start, events, tmp_path):
    def change(version):
        proxy.load(resource("Adapter", "mine", f"{{file: rule.py, {THREADED}, settings: {{version: {version}}}}}"))

    code = """
import socket

server = socket.socket(socket.AF_UNIX)
server.bind(f"\\0meshd-test-{os.getppid()}-{here.stat().st_ino}")
"""
    hooks = HOOKS.replace('not (here / "down").exists()', 'settings.get("version") != "invalid"')
    proxy = await start(nursery, hooks + code, THREADED)
    await serving_pid(proxy)
    change("slow")
    await wait_until(lambda: "waiting" in events())
    async with trio.open_nursery() as calls:
        calls.start_soon(send, proxy)
        await trio.testing.wait_all_tasks_blocked()
        (tmp_path / "release").touch()
    assert events() == ["setup N", "response N", "teardown N", "waiting", "setup slow", "response slow"]
    change("invalid")
    await wait_until(lambda: "teardown slow" in events())
    assert await proxy.status() == 200
    assert events()[-4:] == ["teardown failed", "waiting", "setup slow", "response slow"]
    assert not proxy.running.engine.loading_filter()


@pytest.mark.slow
async def test_another_file_waits_for_the_lock_of_the_previous_one(nursery, start, events, tmp_path):
    code = """
import fcntl

note("locking")
fcntl.flock(os.open(here, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
"""
    (tmp_path / "next.py").write_text(HOOKS + code)
    proxy = await start(nursery, HOOKS + code, THREADED)
    async with trio.open_nursery() as calls:
        calls.start_soon(send, proxy, "/wait")
        await wait_until(lambda: "waiting" in events())
        proxy.load(resource("Adapter", "mine", f"{{file: next.py, {THREADED}}}"))
        await wait_until(lambda: events().count("locking") >= 2 and len(children(proxy)) == 1)
        assert proxy.running.engine.loading_filter()
        (tmp_path / "release").touch()
    assert await proxy.status() == 200


@pytest.mark.slow
@pytest.mark.usefixtures("expected_restarts")
async def test_a_stuck_process_ends_even_without_a_successor(nursery, autojump_clock, start, tmp_path, events):
    proxy = await start(nursery, HOOKS, "threaded: true, timeout: 200ms")
    stuck = await serving_pid(proxy)
    (tmp_path / "down").touch()
    assert await proxy.status("/wait") == 500
    autojump_clock.jump(12)
    await wait_until(lambda: "teardown failed" in events())
    with pytest.raises(ProcessLookupError):
        os.kill(stuck, 0)


@pytest.mark.slow
async def test_a_failed_setup_is_repeated(nursery, autojump_clock, start, events, tmp_path):
    (tmp_path / "down").touch()
    proxy = await start(nursery, HOOKS, THREADED)
    assert await proxy.status() == 500
    (tmp_path / "down").unlink()
    await wait_until(lambda: {"teardown failed", "setup N"} <= set(events()))
    await serving_pid(proxy)


@pytest.mark.slow
@needs_linux
async def test_a_call_can_use_the_proxy_but_has_nothing_of_it(nursery, start, events, monkeypatch, capsys):
    code = """
import asyncio, http, sqlite3

database = sqlite3.connect(":memory:")
note(sum(each.is_socket() for each in pathlib.Path("/proc/self/fd").iterdir() if int(each.name) > 2))
note({"MESHD_GATEWAY_TOKEN", "trio", "meshd.net.http.headers"} & {*os.environ, *sys.modules})

def adapter(request):
    print(*database.execute("select 1"))
    fetched = asyncio.run(request.fetch(http.HTTPMethod.GET, "http://10.0.0.9/"))
    note((asyncio.run(request.body()), fetched.status, request.address, request.canonical_path, request.time.tzname()))
    del request.headers["x-user"]
    logging.basicConfig(level="INFO", force=True)
    logging.info("done")
"""
    monkeypatch.setenv("MESHD_GATEWAY_TOKEN", "secret")
    proxy = await start(nursery, HELPERS + code, f"{THREADED}, maxThreads: 1")
    assert await proxy.status("/A/", {"x-user": "ann"}, method="POST", body=b"abc") == 200
    assert proxy.received("x-user") is None
    assert capsys.readouterr() == ("(1,)\n", "INFO:root:done\n")
    assert events() == ["1", "set()", "(b'abc', 200, '203.0.113.9', '/a', 'UTC')"]


@pytest.mark.parametrize("threaded", ["false", "true"])
async def test_repeated_headers_stay_apart(nursery, autojump_clock, start, threaded):
    code = """
class adapter:
    def request(self, request):
        return Answer(401, "", {"Set-Cookie": ["a=1; Path=/", "b=2, 3; Path=/"]})

    def response(self, response):
        cookies = response.headers.all("set-cookie")
        del response.headers["set-cookie"]
        for cookie in cookies:
            response.headers.add("Set-Cookie", cookie + "app")
"""
    proxy = await start(nursery, HELPERS + code, f"threaded: {threaded}, timeout: 60s")
    answer = await send(proxy)
    assert answer.headers.get_all(b"set-cookie") == [b"a=1; Path=/app", b"b=2, 3; Path=/app"]
