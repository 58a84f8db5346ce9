"""Proxies send recorded requests to an operator through their control plane."""

from __future__ import annotations

import random
from collections.abc import Mapping
from functools import partial
from typing import Any

import pytest
import trio

from meshd.app.proxy.calls import OnDemandCallCounter
from meshd.app.proxy.data_plane import LocalDataPlane
from meshd.app.proxy.reports import recorded_requests
from meshd.control.api.operator.recorder import MAX_OPEN_WATCHES, SEARCH_TIMEOUT, WATCH_TIMEOUT
from meshd.control.api.operator.roles import Role
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE
from meshd.protocol.messages.recorder import MAX_ID_LENGTH, MAX_RECALL_RECORDS, RecordedRequests
from meshd.protocol.snapshot.codec import read_json
from meshd.protocol.snapshot.route import DirectResponse
from meshd.telemetry.recorder.json import RecordFilter, entries, render_records
from meshd.telemetry.recorder.observer import Recorder
from tests.support.builders.exchanges import finished, tell
from tests.support.builders.snapshots import gateway, route
from tests.support.mesh.control import LOCAL_SECRET, Launch, RunningControl
from tests.support.mesh.control_client import REGISTRATION, Answer, Client, ask_operators, identity_of
from tests.support.mesh.engine import RunningProxy


async def ask(control: RunningControl, request: str, credential: str = LOCAL_SECRET) -> Answer:
    return await Client(control).ask("POST", "/v1/recall", {"id": request}, authorization=f"Bearer {credential}")


@pytest.mark.slow
async def test_what_a_proxy_remembers_reaches_who_asks(control: RunningControl, proxy: RunningProxy) -> None:
    await proxy.get("/reviews/0?token=hush", headers=[(b"cookie", b"hush")])
    (entry,) = entries(proxy.engine.deps.recorder)
    began = trio.current_time()
    answer = await ask(control, entry.request_id.decode()[:8])
    assert trio.current_time() - began < 0.1, "the poll that waits is answered at once"
    assert (answer.json["asked"], answer.json["silent"]) == (1, 0)
    (found,) = answer.json["proxies"]
    assert (found["name"], found["namespace"], found["kind"]) == ("reviews-1", "default", "sidecar")
    (record,) = found["requests"]
    assert (record["status"], record["path"]) == (200, "/reviews/0?token=***")
    assert record["listener"] == entry.connection.listener != ""
    assert b"hush" not in answer.body
    assert "request_recalled" in (control.state / "audit.log").read_text()
    await trio.sleep(2)
    assert (await ask(control, "another-one")).json["proxies"] == []


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["größe 注文 ", "注" * 300, "x" * 600], ids=["short", "long", "ascii"])
async def test_any_id_is_found(control: RunningControl, launch: Launch, prefix: str) -> None:
    recorder = Recorder(100_000, lambda: 0.0)
    for suffix in ("1", "12"):
        exchange = finished()
        exchange.request_id = f"{prefix}{suffix}".encode()
        tell(recorder.reader("v1"), exchange, 101.0)

    async def find(query: Mapping[str, str]) -> RecordedRequests:
        await trio.lowlevel.checkpoint()
        page = render_records(recorder, RecordFilter.read(query, 102.0), now=102.0, wall=102.0)
        return read_json(b"".join(page), RecordedRequests)

    def ids(answer: Answer) -> list[str]:
        return [record["id"].removeprefix(prefix) for record in answer.json["proxies"][0]["requests"]]

    launch(control, callbacks={"find_requests": find})
    await trio.sleep(10)
    assert ids(await ask(control, f"{prefix}12")) == ["12"]
    assert ids(await ask_for_latest(control, id=f"{prefix}1")) == ["12", "1"]
    assert ids(await ask_for_latest(control, id=f"{prefix}1", exact=True)) == ["1"]


@pytest.mark.slow
async def test_a_proxy_that_does_not_answer_is_counted(control: RunningControl, launch: Launch) -> None:
    launch(control)
    await trio.sleep(10)
    before = len(control.requests)
    began = trio.current_time()
    answer = await ask(control, "88875c58")
    assert (answer.json["asked"], answer.json["silent"]) == (1, 1)
    assert trio.current_time() - began < SEARCH_TIMEOUT + 0.1
    assert len(control.requests) - before <= 3, "it is told once"


@pytest.mark.slow
async def test_only_an_editor_may_ask_and_only_for_an_id(control: RunningControl) -> None:
    _, viewer = control.operators.add("alice", Role.VIEWER)
    assert (await ask(control, "88875c58", viewer)).code == "not_admin"
    for wrong in ("", "abc", "x" * (MAX_ID_LENGTH + 1), "abcd\ud800", "abcd\r\nx: y"):
        assert (await ask(control, wrong)).code == "bad_request"


@pytest.mark.slow
async def test_an_answer_that_is_too_long_is_cut(
    control: RunningControl, launch: Launch, nursery: trio.Nursery
) -> None:
    proxy = await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "hi"))))
    await proxy.get("/" + "a" * 3000)
    (entry,) = entries(proxy.engine.deps.recorder)

    async def many(query: Mapping[str, str]) -> RecordedRequests:
        return RecordedRequests((await find_requests(proxy, query)).requests * 40)

    launch(control, callbacks={"find_requests": many})
    await trio.sleep(10)
    answer = await ask(control, entry.request_id.decode())
    (found,) = answer.json["proxies"]
    assert 1 <= len(found["requests"]) < 40
    assert len(answer.body) < MAX_MESSAGE_SIZE


async def find_requests(proxy: RunningProxy, query: Mapping[str, str]) -> RecordedRequests:
    return await recorded_requests(
        LocalDataPlane(proxy.engine, OnDemandCallCounter(proxy.engine.deps.wall_clock)), query
    )


async def ask_for_latest(control: RunningControl, credential: str = LOCAL_SECRET, **filters: object) -> Answer:
    return await Client(control).ask("POST", "/v1/requests", filters, authorization=f"Bearer {credential}")


@pytest.fixture
async def proxy(control: RunningControl, launch: Launch, nursery: trio.Nursery) -> RunningProxy:
    """A proxy that has the agent's memory."""
    proxy = await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "hi"))))
    launch(control, callbacks={"find_requests": partial(find_requests, proxy)})
    await trio.sleep(10)
    return proxy


def paths(answer: Answer) -> list[str]:
    return [request["path"] for proxy in answer.json["proxies"] for request in proxy["requests"]]


@pytest.mark.slow
async def test_who_watches_sees_what_has_been_since(control: RunningControl, proxy: RunningProxy) -> None:
    await proxy.get("/long-ago")
    await trio.sleep(100)
    await proxy.get("/a?token=hush", headers=[(b"cookie", b"hush")])
    await trio.sleep(1)
    await proxy.get("/b")
    began = trio.current_time()
    answer = await ask_for_latest(control, since=10)
    assert trio.current_time() - began < 0.1, "the poll that waits is answered at once"
    assert paths(answer) == ["/b", "/a?token=***"]
    assert {name: answer.json[name] for name in ("asked", "silent", "older", "more")} == {
        "asked": 1,
        "silent": 0,
        "older": 0,
        "more": False,
    }
    (found,) = answer.json["proxies"]
    assert (found["name"], found["workload"], found["namespace"]) == ("reviews-1", "reviews-v1", "default")
    assert [request["number"] for request in found["requests"]] == [3, 2]
    assert b"hush" not in answer.body
    assert "headers" not in answer.body.decode()


@pytest.mark.slow
async def test_proxies_apply_the_filters(control: RunningControl, proxy: RunningProxy) -> None:
    for path in ("/api/1", "/api/2", "/other"):
        await proxy.get(path)
    assert paths(await ask_for_latest(control, path="/api")) == ["/api/2", "/api/1"]
    assert paths(await ask_for_latest(control, status="5xx")) == []
    newest = await ask_for_latest(control, limit=1)
    assert (paths(newest), newest.json["more"]) == (["/other"], True)
    for name in ("reviews", "reviews-1", "default/reviews", "reviews-1.default"):
        assert len(paths(await ask_for_latest(control, proxies=[name]))) == 3, name
    nobody = await ask_for_latest(control, proxies=["ratings"])
    assert (nobody.status, nobody.code) == (400, "no_proxy")
    assert "there are: default/reviews" in nobody.json["message"]


@pytest.mark.slow
async def test_many_requests_are_told_as_far_as_one_message_holds_them(
    control: RunningControl, proxy: RunningProxy
) -> None:
    for _ in range(MAX_RECALL_RECORDS + 1):
        await proxy.get("/" + "a" * 2000)
    answer = await ask_for_latest(control)
    assert 10 < len(paths(answer)) < MAX_RECALL_RECORDS
    assert answer.json["more"]
    assert len(answer.body) < MAX_MESSAGE_SIZE


@pytest.mark.slow
async def test_several_watch_at_once_and_no_more_than_that(control: RunningControl, proxy: RunningProxy) -> None:
    await proxy.get("/a")
    answers: list[Answer] = []

    async def watch() -> None:
        answers.append(await ask_for_latest(control))

    async with trio.open_nursery() as watching:
        for _ in range(MAX_OPEN_WATCHES):
            watching.start_soon(watch)
    assert [paths(answer) for answer in answers] == [["/a"]] * MAX_OPEN_WATCHES
    answers.clear()
    identity = identity_of(control, "ratings")
    await Client(control, identity).ask("PUT", "/v1/registration", REGISTRATION, meshd_node="silent")
    async with trio.open_nursery() as watching:
        for _ in range(MAX_OPEN_WATCHES + 1):
            watching.start_soon(watch)
    assert sorted(answer.status for answer in answers) == [200] * MAX_OPEN_WATCHES + [429]


@pytest.mark.slow
async def test_a_proxy_of_an_older_release_is_not_waited_for_and_a_silent_one_not_long(control: RunningControl) -> None:
    client = Client(control, identity_of(control))
    await client.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="old")
    await client.ask("GET", "/v1/config", meshd_node="old", meshd_format="12")
    began = trio.current_time()
    answer = (await ask_for_latest(control)).json
    assert (answer["asked"], answer["silent"], answer["older"]) == (0, 0, 1)
    assert trio.current_time() == began
    await client.ask("GET", "/v1/config", meshd_node="old")
    answer = (await ask_for_latest(control)).json
    assert (answer["asked"], answer["silent"], answer["older"]) == (1, 1, 0)
    assert trio.current_time() - began == pytest.approx(WATCH_TIMEOUT, abs=0.1)


@pytest.mark.slow
async def test_looking_is_written_down_once_in_a_while(control: RunningControl) -> None:
    _, editor = control.operators.add("alice", Role.EDITOR)

    def lines() -> list[str]:
        return [line for line in (control.state / "audit.log").read_text().splitlines() if "requests_watched" in line]

    for _ in range(3):
        await ask_for_latest(control, editor, path="/api")
        await trio.sleep(1)
    (line,) = lines()
    assert '"by":"alice","filters":"path=/api"' in line
    await ask_for_latest(control, editor)
    assert len(lines()) == 2
    await trio.sleep(700)
    await ask_for_latest(control, editor)
    assert len(lines()) == 3


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    "wrong",
    [
        {"status": "good"},
        {"path": "/a\r\nb: c"},
        {"path": "/" * 257},
        {"id": "a\r\nb: c"},
        {"since": -1},
        {"limit": 0},
        {"limit": 1001},
        {"proxies": ["x"] * 17},
        {"proxies": [""]},
        {"unknown": 1},
    ],
)
async def test_what_cannot_be_meant_is_refused(control: RunningControl, wrong: Mapping[str, Any]) -> None:
    answer = await ask_for_latest(control, **wrong)
    assert (answer.status, answer.code) == (400, "bad_request")


async def test_the_console_shows_them_to_editors_alone(control: RunningControl) -> None:
    _, viewer = control.operators.add("alice", Role.VIEWER)
    _, editor = control.operators.add("bob", Role.EDITOR)
    for credential, status in (("", 403), (viewer, 403), (editor, 200)):
        answer = await ask_operators(control, "/debug/requests", method=b"POST", body=b"{}", credential=credential)
        assert answer[0] == status


async def test_only_small_pages_that_leave_the_traffic_alone_are_passed_on(control, launch):
    paths = []

    async def fetch_page(path, query):
        paths.append(path)
        return [random.Random(0).randbytes(int(query))]

    async def page(path, size):
        body = {"proxy": "reviews", "page": path, "query": str(size)}
        return await Client(control).ask("POST", "/v1/page", body, authorization=f"Bearer {LOCAL_SECRET}")

    launch(control, fetch_page=fetch_page)
    await trio.sleep(10)
    for path in ("/quitquitquit", "/drain", "/drain_listeners", "/requests"):
        assert (await page(path, 1)).code == "bad_request"
    assert (await page("/logging", 44_900)).status == 200
    assert "too large" in (await page("/stats", 45_001)).json["message"]
    assert paths == ["/logging", "/stats"]
    assert "log_level_requested" in (control.state / "audit.log").read_text()
