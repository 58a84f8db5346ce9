"""Several workers remember as one proxy."""

from __future__ import annotations

import json

from meshd.app.workers import messages
from meshd.app.workers.messages import merge_recordings, query_of, recorder_path
from tests.app.workers.test_program import answering, working


def page(recorded: int, **ended: float) -> bytes:
    requests = [{"number": at, "id": name, "ended": when} for at, (name, when) in enumerate(ended.items())]
    return json.dumps({"recorded": recorded, "requests": requests}).encode()


def test_a_question_keeps_its_filters() -> None:
    query = {"path": "/a?b=c&d", "status": "5xx"}
    assert query_of(recorder_path(query)) == query
    assert query_of(recorder_path({})) == {}


def test_the_newest_of_all_come_first() -> None:
    merged = merge_recordings([page(7, d=4.0, a=1.0), page(0), page(2, c=3.0, b=2.0)], limit=3)
    assert merged["recorded"] == 9
    assert [(each["id"], each["worker"]) for each in merged["requests"]] == [("d", 1), ("c", 3), ("b", 3)]


async def test_a_worker_tells_what_it_remembers() -> None:
    async with working() as boss:
        await boss.give_socket()
        await boss.configure(answering("one", "v1"))
        await boss.confirm(1)
        await boss.get()
        await boss.say(messages.AdminRequest(1, recorder_path({"status": "200"})))
        word, told = await boss.hear()
        assert word == messages.Page(1)
        (record,) = json.loads(told)["requests"]
        assert (record["status"], record["version"]) == (200, "v1")
        await boss.say(messages.AdminRequest(2, recorder_path({"status": "503"})))
        _, told = await boss.hear()
        assert json.loads(told) == {"recorded": 1, "requests": []}
