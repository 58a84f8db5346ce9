"""Users' own code in the way of requests, in a mesh."""

from __future__ import annotations

import logging
import re
import time
from pathlib import Path

import pytest
import trio
import trio.lowlevel

from meshd.policy.adapters.loader import MAX_FILE_SIZE, AdapterFile, Source
from meshd.policy.adapters.watchdog import AdapterTimeout, Watchdog, WatchedCoroutine
from meshd.testing import Mesh, Service, echo, respond
from tests.policy.adapters import plans
from tests.support.builders.resources import resource

pytestmark = pytest.mark.slow


ADAPTER = resource("Adapter", "mine", "{file: plans.py, %s, selector: {matchLabels: {app: reviews}}}")


@pytest.fixture(params=["", "threaded: true, "], ids=["inline", "threaded"])
def opened(request):
    async def open_reviews(mesh: Mesh, spec: str) -> Service:
        mesh.apply(ADAPTER % f"{request.param}timeout: 30s, {spec}")
        mesh.service("frontend")
        return mesh.service("reviews", echo())

    return open_reviews


async def test_it_looks_changes_and_answers(mesh: Mesh, opened) -> None:
    reviews = await opened(mesh, "name: adapter")
    passed = await mesh.call("frontend", "GET http://reviews/reports?a=b&c=")
    assert passed.status == 200
    (seen,) = reviews.requests
    caller = "cluster.local/ns/default/sa/frontend"
    assert seen.headers["x-seen"] == f"GET /reports {{'a': 'b', 'c': ''}} reviews {caller}"
    refused = await mesh.call("frontend", "GET http://reviews/reports", headers={"x-plan": "free"})
    assert (refused.status, refused.body, refused.headers["x-upgrade"]) == (
        402,
        b"reports are not in the free plan",
        "yes",
    )
    assert refused.headers["x-meshd-reason"] == "-; adapter default/mine responded with 402"
    assert reviews.workloads[0].proxy.log[-1].detail == "adapter_answered[default/mine]"


async def test_a_class_remembers_and_sees_answers(mesh: Mesh, opened) -> None:
    reviews = await opened(mesh, "name: Counted, settings: {most: 2}")
    reviews.behave(respond(404, headers={"x-hidden": "secret"}))
    statuses = [(await mesh.call("frontend", "GET http://reviews/", headers={"customer": "a"})) for _ in range(3)]
    assert [each.status for each in statuses] == [404, 404, 429]
    assert [each.headers["x-status"] for each in statuses] == ["404", "404", "429"]
    assert [each.headers["x-customer"] for each in statuses] == ["a", "a", "a"]
    assert "x-hidden" not in statuses[0].headers
    await mesh.sleep(31)
    assert (await mesh.call("frontend", "GET http://reviews/", headers={"customer": "a"})).status == 404
    _, page = await reviews.workloads[0].proxy.admin("/stats/prometheus")
    assert b'meshd_adapter_counts_total{adapter="default/mine",name="seen"} 4' in page
    assert b'meshd_adapter_requests_total{adapter="default/mine",outcome="answered"} 1' in page


async def test_an_async_one_sees_the_body(mesh: Mesh, opened) -> None:
    await opened(mesh, "name: sized, settings: {most: 5}")
    assert (await mesh.call("frontend", "POST http://reviews/", body=b"abcde")).body == b"edcba"
    assert (await mesh.call("frontend", "POST http://reviews/", body=b"abcdef")).status == 413


async def test_an_async_method_changes_the_body_of_a_response(mesh: Mesh, opened) -> None:
    reviews = await opened(mesh, "name: Redacted")
    reviews.behave(respond(200, "a secret word"))
    short = await mesh.call("frontend", "GET http://reviews/")
    assert (short.body, short.headers["x-read"]) == (b"a * word", "True")
    assert reviews.requests[0].headers["x-server-name"] == "outbound_.80_._.reviews.default.svc.cluster.local"
    reviews.behave(respond(200, "secret" * 50_000))
    long = await mesh.call("frontend", "GET http://reviews/")
    assert (long.body, long.headers["x-read"]) == (b"secret" * 50_000, "False")
    failed = await mesh.call("frontend", "GET http://reviews/", headers={"x-always": "1"})
    assert (failed.status, failed.body) == (500, b"policy error")
    assert "set_body needs the whole body" in failed.headers["x-meshd-reason"]


async def test_a_failure_has_its_reason(mesh: Mesh, opened, caplog: pytest.LogCaptureFixture) -> None:
    await opened(mesh, "name: raises")
    refused = await mesh.call("frontend", "GET http://reviews/")
    assert refused.status == 500
    assert "it raised LookupError: oops (line " in refused.headers["x-meshd-reason"]
    assert any("adapter" in record.message for record in caplog.records if record.levelno == logging.ERROR)


async def test_a_changed_file_is_taken_and_a_broken_one_is_not(tmp_path: Path) -> None:
    file = tmp_path / "rule.py"
    file.write_text("def adapter(request): return 1")
    source = Source(AdapterFile(str(tmp_path), "rule.py", "adapter", {}), Watchdog(), on_stall=lambda: None)
    first = source.current_code(0)
    assert first is not None
    assert first.request(None) == 1
    file.write_text("def adapter(request): return 22")
    assert source.current_code(0.5) is first
    second = source.current_code(1.5)
    assert second is not None
    assert second.request(None) == 22
    for text, why in (
        ("def adapter(request:", r"rule.py:1: '\(' was never closed"),
        ("import nothing_like_it", "ModuleNotFoundError.*line 1"),
        ("adapter = 5", "is neither a function nor a class"),
        ("adapter = setup_filter = print", "need threaded: true"),
        ("class adapter: pass", "has no method request"),
        (f"def adapter(request):\n  pass\n#{'-' * MAX_FILE_SIZE}\n  return 3", "has more than 1048576 bytes"),
    ):
        file.write_text(text)
        assert source.current_code(source._next_check + 1) is second
        assert re.search(why, source.file.problem), source.file.problem
    file.unlink()
    assert source.current_code(source._next_check + 1) is second
    assert "no such file" in source.file.problem


@pytest.fixture
def watchdog(_alarm) -> Watchdog:
    return Watchdog()


@pytest.mark.parametrize("stuck", [lambda: time.sleep(60), lambda: [None for _ in iter(int, 1)]])
def test_what_holds_up_everybody_is_interrupted(watchdog: Watchdog, stuck) -> None:
    began = time.perf_counter()
    watchdog.begin(0.05, time.perf_counter())
    with pytest.raises(AdapterTimeout):
        stuck()
    watchdog.end()
    assert time.perf_counter() - began < 30


async def test_steps_of_a_coroutine_are_watched_and_its_waits_are_not(watchdog: Watchdog) -> None:
    async def works() -> int:
        for _ in range(3):
            await trio.sleep(0.03)
        return 7

    async def stuck() -> None:
        await trio.lowlevel.checkpoint()
        time.sleep(30)  # noqa: ASYNC251 - that is what is wrong with it

    assert await WatchedCoroutine(works(), watchdog, 0.05) == 7
    with pytest.raises(AdapterTimeout):
        await WatchedCoroutine(stuck(), watchdog, 0.05)


def test_the_public_names() -> None:
    assert plans.Answer().status == 403


@pytest.mark.slow
@pytest.mark.usefixtures("_alarm")
async def test_a_later_sidecar_of_the_process_leaves_the_time_limit_intact(nursery, start):
    code = "import time\ndef adapter(request):\n    time.sleep(12)\n"
    first, _second = [await start(nursery, code, "timeout: 50ms") for _ in range(2)]
    began = time.perf_counter()
    assert await first.status() == 500
    assert time.perf_counter() - began < 10
