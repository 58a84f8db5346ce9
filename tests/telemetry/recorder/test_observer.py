"""The flight recorder keeps the last exchanges within its bytes, and shows no secret of theirs."""

from __future__ import annotations

import gc
import json
import weakref
from collections.abc import Callable, Collection, Iterable
from typing import Any

import attrs
import pytest
import trio
import trio.testing

from meshd.errors import ConfigError
from meshd.masking import MASK, is_secret_name, mask_text
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.route import DirectResponse, Origin, RetryPolicy
from meshd.proxy.admin.server import Admin
from meshd.proxy.limits import ProxyLimits
from meshd.request.exchange import Exchange
from meshd.telemetry.observers import BATCH
from meshd.telemetry.recorder.entry import Entry
from meshd.telemetry.recorder.json import (
    MAX_RESPONSE_RECORDS,
    RecordFilter,
    entries,
    render_records,
)
from meshd.telemetry.recorder.observer import MAX_FIELD_SIZE, MAX_TEXT_SIZE, RECORD_OVERHEAD, Recorder
from tests.support.builders.exchanges import finished, opaque, refused, tell
from tests.support.builders.snapshots import A, B, cluster, forward, gateway, route
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import EPOCH, RunningProxy, with_backend


def remembering(most: int, wall_clock: Callable[[], float] = lambda: EPOCH) -> Recorder:
    return Recorder(most, wall_clock)


def record(recorder: Recorder, exchange: Exchange, now: float = 101.0) -> None:
    tell(recorder.reader("v1"), exchange, now)


def shown(recorder: Recorder, **query: str) -> list[dict[str, object]]:
    wanted = RecordFilter.read(query, wall=EPOCH + 200)
    found: list[dict[str, object]] = read(render_records(recorder, wanted, now=200.0, wall=EPOCH + 200))
    return found


def read(pieces: bytes | Iterable[bytes]) -> Any:
    return json.loads(pieces if isinstance(pieces, bytes) else b"".join(pieces))["requests"]


def test_the_fields_of_an_exchange_stand_where_they_belong() -> None:
    recorder, exchange = remembering(10_000), finished()
    record(recorder, exchange)
    (entry,) = entries(recorder)
    names = [field.name for field in attrs.fields(Entry)]
    same = names[names.index("connection") :]
    assert [getattr(entry, name) for name in same] == [getattr(exchange, name) for name in same]
    assert (entry.number, entry.ended, entry.version) == (1, 101.0, "v1")
    assert (entry.method, entry.target, entry.authority) == (b"GET", b"/reviews/0?x=1", b"reviews:9080")
    texts = (
        entry.method,
        entry.target,
        entry.authority,
        entry.request_id,
        entry.original_path,
        entry.request_headers,
        entry.response_headers,
    )
    assert entry.size == RECORD_OVERHEAD + len(b"\0".join(texts))


def test_it_holds_no_more_bytes_than_it_may_and_the_newest_stay() -> None:
    recorder = remembering(20_000)
    for number in range(100):
        exchange = finished()
        exchange.request_id = b"%d" % number
        record(recorder, exchange, 101.0 + number)
        assert sum(entry.size for entry in entries(recorder)) <= 20_000
    kept = list(entries(recorder))
    assert recorder.count == 100
    assert [entry.number for entry in kept] == list(range(100, 100 - len(kept), -1))
    assert kept[0].request_id == b"99"
    assert len(kept) > 10


class Load:
    """So many requests that they are read in full batches, within one second unless it is told otherwise."""

    def __init__(self) -> None:
        self.second, self._number = 0, 0
        self.recorder = remembering(1024 * 1024, lambda: EPOCH + self.second)
        reader = self.recorder.reader("v1")
        assert reader is not None
        self._read = reader.read

    def come(self, batches: int, *, failed: Collection[int] = ()) -> None:
        """``failed``: which of each batch."""
        for _ in range(batches):
            batch = []
            for index in range(BATCH):
                self._number += 1
                exchange = refused() if index in failed else finished()
                exchange.request_id, exchange.ended = b"%d" % self._number, float(self._number)
                batch.append(exchange)
            self._read(iter(batch), float(self._number))

    @property
    def kept(self) -> list[int]:
        return [int(entry.request_id) for entry in entries(self.recorder)]


@pytest.mark.slow
def test_of_more_than_there_is_time_to_ask_for_the_first_of_a_second_and_the_last_are_kept() -> None:
    load = Load()
    load.come(40)
    assert load.recorder.count == 40 * BATCH
    before = load.kept
    assert before[0] == 40 * BATCH, "whatever comes, the last one is there"
    load.second = 1
    load.come(40)
    now = load.kept
    assert now == sorted(now, reverse=True)
    assert now[0] == 80 * BATCH
    first = [number for number in now if 40 * BATCH < number <= 41 * BATCH]
    assert len(first) == BATCH, "of the next second the first are there"
    assert now[-1] <= 40 * BATCH, "and something of the one before is still there"


def test_the_newest_are_all_there_when_somebody_looks_or_traffic_pauses() -> None:
    load = Load()
    load.come(40)
    exchange = finished()
    exchange.request_id = b"7777777"
    record(load.recorder, exchange, 1e6)
    assert load.kept[0] == 7777777


@pytest.mark.slow
def test_what_went_wrong_outlives_what_went_well() -> None:
    load = Load()
    load.come(1, failed=[7])
    for second in range(1, 10):
        load.second = second
        load.come(10)
    assert min(load.kept) == 8


@pytest.mark.slow
def test_where_much_goes_wrong_it_is_kept_like_all_else() -> None:
    load = Load()
    for second in range(20):
        load.second = second
        load.come(1, failed=range(0, BATCH, 2))
        newest = load.kept[: BATCH // 2]
        assert newest == list(range((second + 1) * BATCH, (second + 1) * BATCH - BATCH // 2, -1))


def test_a_clock_that_is_set_back_costs_nothing() -> None:
    load = Load()
    load.come(40)
    load.second = -3600
    load.come(1)
    assert load.kept[:BATCH] == list(range(41 * BATCH, 40 * BATCH, -1))


def test_long_heads_are_cut_at_a_line() -> None:
    recorder, exchange = remembering(100_000), finished()
    exchange.request.headers = Headers.of([(b"x-%d" % number, b"v" * 1000) for number in range(50)])
    exchange.request.target = b"/" + b"a" * 30_000
    exchange.reason = "r" * 30_000
    exchange.request_id = b"i" * 30_000
    exchange.remote_host = "h" * 30_000
    record(recorder, exchange)
    (entry,) = entries(recorder)
    assert entry.size < RECORD_OVERHEAD + 4 * MAX_TEXT_SIZE
    assert len(entry.request_id) + len(entry.remote_host) == 2 * MAX_FIELD_SIZE
    assert entry.request_headers.count(b"\r\n") == entry.request_headers.count(b"x-") == 4


def test_it_does_not_keep_exchanges() -> None:
    class Watched:
        """A value of the exchange. The exchange itself may be compiled, and then has no weak references."""

    exchange, watched = finished(), Watched()
    exchange.note({"test": {"watched": watched}})
    recorder, seen = remembering(10_000), weakref.ref(watched)
    record(recorder, exchange)
    del exchange, watched
    gc.collect()
    assert recorder.count == 1
    assert seen() is None


@pytest.mark.parametrize(
    ("query", "found"),
    [
        ({}, [3, 2, 1]),
        ({"id": "two"}, [2]),
        ({"id": "0af7651916cd43dd8448eb211c80319c"}, [1]),
        ({"status": "503"}, [2]),
        ({"status": "2xx"}, [1]),
        ({"path": "/reviews"}, [2, 1]),
        ({"path": "/ratings"}, []),
        ({"since": "-97.5"}, [3]),
        ({"since": str(EPOCH + 101.5)}, [3, 2]),
        ({"limit": "2"}, [3, 2]),
    ],
)
def test_filters(query: dict[str, str], found: list[int]) -> None:
    recorder = remembering(100_000)
    traced, failed = finished(), refused()
    traced.request.headers.add(b"traceparent", b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
    failed.request_id = b"two"
    for at, exchange in enumerate((traced, failed, opaque())):
        record(recorder, exchange, 101.0 + at)
    assert [each["number"] for each in shown(recorder, **query)] == found


@pytest.mark.parametrize(
    "query",
    [
        {"status": "good"},
        {"since": "x"},
        {"limit": "0"},
        {"limit": str(MAX_RESPONSE_RECORDS + 1)},
        {"host": "a"},
        {"exact": "1"},
    ],
)
def test_a_filter_that_cannot_be_meant_is_named(query: dict[str, str]) -> None:
    with pytest.raises(ConfigError, match=next(iter(query))):
        RecordFilter.read(query, wall=0.0)


def test_a_request_without_a_response_is_among_the_server_errors() -> None:
    recorder, unanswered = remembering(100_000), finished()
    unanswered.status = 0
    for exchange in (unanswered, opaque(), finished()):
        record(recorder, exchange)
    found = {status: [row["number"] for row in shown(recorder, status=status)] for status in ("5xx", "503", "2xx")}
    assert found == {"5xx": [1], "503": [], "2xx": [3]}


@pytest.mark.parametrize("request_id", [b"1", "größe".encode(), b"a\xffb", b"id-eyJhbGciOiJub25lIn0.e30.x"])
def test_a_request_is_found_by_the_id_that_is_shown(request_id: bytes) -> None:
    recorder = remembering(100_000)
    for other_id in (request_id, request_id + b" 2"):
        exchange = finished()
        exchange.request_id = other_id
        record(recorder, exchange)
    shown_id = str(shown(recorder)[-1]["id"])
    assert [row["number"] for row in shown(recorder, id=shown_id)] == [2, 1]
    assert [row["number"] for row in shown(recorder, id=shown_id, exact="true")] == [1]


def gap_of(recorder: Recorder, **query: str) -> Any:
    selection = RecordFilter.read({"limit": "1", **query}, wall=EPOCH)
    return json.loads(b"".join(render_records(recorder, selection, now=0.0, wall=EPOCH)))["gap"]


def test_a_period_has_a_gap_only_if_matching_records_may_be_missing() -> None:
    recorder = remembering(10_000)
    record(recorder, refused(), 100.5)
    assert gap_of(recorder, since="-1") == {"until": EPOCH, "has_dropped": False}
    assert gap_of(recorder, since=str(EPOCH + 1)) is None
    for second in range(101, 121):
        record(recorder, finished(), float(second))
    oldest = min(entry.ended for entry in entries(recorder) if entry.status == 200)
    assert gap_of(recorder, since="-1") == {"until": EPOCH + oldest - 1, "has_dropped": True}
    assert gap_of(recorder, since=str(EPOCH + oldest)) is None
    assert gap_of(recorder, since=str(EPOCH + 1), status="5xx") is None
    for second in range(121, 141):
        record(recorder, refused(), float(second))
    assert gap_of(recorder, since=str(EPOCH + 125), status="5xx")["has_dropped"]


@pytest.mark.slow
def test_requests_outside_of_the_sample_are_a_gap() -> None:
    load = Load()
    load.come(40)
    assert gap_of(load.recorder, since=str(EPOCH + 40 * BATCH - 10))["has_dropped"]


def test_no_secret_is_shown() -> None:
    recorder, exchange = remembering(100_000), finished()
    exchange.request.target = b"/login?user=ann&access_token=hush1&x=1"
    exchange.request.secrets = (b"X-Odd",)
    exchange.request.headers = Headers.of(
        [
            (b"Authorization", b"Bearer hush2"),
            (b"cookie", b"a=hush3"),
            (b"x-api-key", b"hush4"),
            (b"x-odd", b"hush5"),
            (b"referer", b"https://ann:hush6@shop/?code=hush7"),
            (b"x-forwarded", b"eyJhbGciOi.eyJodXNoOCI.hush8"),
            (b"accept", b"text/html"),
        ]
    )
    exchange.response_headers = Headers.of([(b"set-cookie", b"s=hush9"), (b"server", b"x")])
    exchange.reason = "Quota a/b allows 3 per day for 'hush4', and the quota is used up"
    record(recorder, exchange)
    (found,) = shown(recorder)
    assert "hush" not in json.dumps(found)
    assert found["path"] == f"/login?user=ann&access_token={MASK}&x=1"
    assert ["accept", "text/html"] in found["request_headers"]  # type: ignore[operator]
    assert ["server", "x"] in found["response_headers"]  # type: ignore[operator]


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("/a?code=hush&x=1", f"/a?code={MASK}&x=1"),
        ("/a?X-Amz-Signature=hush#top", f"/a?X-Amz-Signature={MASK}#top"),
        ("Bearer%20eyJhbGciOiJub25lIn0.e30.", f"Bearer%20{MASK}"),
        ("header x-token: exact '***' != '***'", "header x-token: exact '***' != '***'"),
        ("header end-user: exact 'ann' != 'bob'", "header end-user: exact 'ann' != 'bob'"),
        ("postgres://ann:hush@db/x", f"postgres://{MASK}@db/x"),
    ],
)
def test_what_is_masked_in_texts(text: str, shown: str) -> None:
    assert mask_text(text) == shown


def test_what_only_sounds_secret_is_shown() -> None:
    assert not is_secret_name("www-authenticate")
    assert not is_secret_name("x-request-id")
    assert mask_text("/reviews/0?page=2") == "/reviews/0?page=2"


async def test_a_proxy_tells_of_a_retry_and_its_admin_page_shows_it(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    again = forward("c", retry=RetryPolicy(attempts=2, on=("5xx",)))
    snapshot = gateway(
        route(again, origin=Origin("VirtualService default/reviews", 1)),
        clusters=[cluster("c")],
        endpoints={"c": [A, B]},
        version="v7",
    )
    proxy, _ = await with_backend(nursery, snapshot, answer(503))
    await proxy.upstream(B, behaviour=answer(503))
    assert (await proxy.get("/reviews/0")).status == 503
    admin = Admin(proxy.engine, None, lambda: EPOCH + trio.current_time(), lambda: None, lambda _: None, lambda: "")
    (found,) = read(admin.requests({"status": "503"}).body)
    assert read(admin.requests({"id": found["id"]}).body) == [found]
    assert found["attempts"] == 3
    assert [each["outcome"] for each in found["tries"]] == ["503", "503"]
    assert {each["host"] for each in found["tries"]} <= {A, B}
    assert (found["document"], found["rule"], found["version"]) == ("VirtualService default/reviews", 1, "v7")
    assert found["flags"] == ["URX"]
    assert admin.requests({"status": "no"}).status == 400


async def test_without_bytes_nothing_is_recorded(nursery: trio.Nursery, autojump_clock: trio.testing.MockClock) -> None:
    proxy = await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "hi"))), limits=ProxyLimits(recorded=0))
    assert (await proxy.get()).status == 200
    assert proxy.engine.deps.recorder.count == 0
