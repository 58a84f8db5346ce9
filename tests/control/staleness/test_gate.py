from __future__ import annotations

from functools import partial
from unittest.mock import AsyncMock

import attrs
import pytest
import trio

from meshd.certs.spiffe.id import SpiffeId
from meshd.control.api.proxy.handlers import known_versions, preferred_wait
from meshd.control.api.requests import Caller, Refusal, Request, Response
from meshd.control.staleness.copies import Copy
from meshd.control.staleness.gate import CONFIRM_TIMEOUT, StaleGate
from meshd.control.staleness.stamps import Stamp, hash_version, read_stamps, write_stamps
from meshd.net.address import Address
from meshd.net.http.headers import Headers

CALLER = Caller(Address("10.0.0.1", 1), SpiffeId.parse("spiffe://cluster.local/ns/a/sa/b"), node="web")
OURS, THEIRS = "a" * 64, "b" * 64
EVERYTHING, ONLY_BANS, NOTHING = (200, True, True), (304, True, False), "refused"


def start_gate(nursery, catch_up=trio.sleep_forever, problem=str):
    """By default, both sources hang, and nobody has noticed that yet."""
    copies = [Copy(partial(hash_version, OURS), catch_up, problem, trio.current_time) for _ in range(2)]
    for copy in copies:
        nursery.start_soon(copy.run)
    return StaleGate(*copies, lambda: OURS, bool, bool, None)


async def respond(request):
    status = 304 if OURS in known_versions(request.headers) else 200
    return Response(status, headers=((b"etag", f'"{OURS}"'.encode()), (b"meshd-bundle", OURS.encode())))


async def poll(gate, stamps=(), version=THEIRS, bundle=THEIRS, more=()):
    """Return the status, whether a bundle is announced, and whether its roots are confirmed."""
    headers = [(b"if-none-match", f'"{version}"'.encode()), (b"meshd-bundle", bundle.encode()), *more]
    if stamps:
        value = write_stamps([Stamp(hash_version(each), 0) for each in stamps])
        headers += [(b"meshd-stamp", value)]
    try:
        response = await gate.poll(respond, Request(b"GET", "/v1/config", Headers.of(headers), b"", CALLER))
    except Refusal:
        return NOTHING
    return response.status, b"meshd-bundle" in dict(response.headers), gate.confirms_roots(CALLER)


@pytest.mark.parametrize(
    ("held", "expected"),
    [
        ({"stamps": (OURS, OURS)}, EVERYTHING),
        ({"stamps": (THEIRS, OURS)}, ONLY_BANS),
        ({"stamps": (THEIRS, OURS), "bundle": OURS}, NOTHING),
        ({"stamps": (OURS, THEIRS)}, NOTHING),
        ({"stamps": (THEIRS, THEIRS), "version": OURS}, NOTHING),
        ({"stamps": (THEIRS, THEIRS), "version": OURS, "bundle": OURS}, (304, True, True)),
        ({"stamps": (THEIRS, OURS), "version": OURS, "bundle": OURS, "more": [(b"meshd-unconfirmed", b"1")]}, NOTHING),
        ({}, NOTHING),
        ({"bundle": OURS}, NOTHING),
        ({"version": "", "bundle": OURS}, EVERYTHING),
        ({"version": ""}, (200, False, False)),
    ],
)
async def test_without_its_sources_a_control_plane_sends_nothing_older(autojump_clock, nursery, held, expected):
    assert await poll(start_gate(nursery), **held) == expected


async def test_only_a_read_after_the_arrival_counts(autojump_clock, nursery):
    delays = [0, 0, CONFIRM_TIMEOUT + 1, 0]

    async def read():
        await trio.sleep(delays.pop(0))

    gate = start_gate(nursery, read)
    assert await poll(gate, (THEIRS, THEIRS)) == EVERYTHING
    assert await poll(gate, (THEIRS, THEIRS)) == NOTHING
    # The slow read counts for the next attempt.
    assert await poll(gate, (THEIRS, THEIRS)) == EVERYTHING


async def test_a_read_that_finds_a_loss_confirms_nothing(autojump_clock, nursery):
    problems = []

    async def find_loss():
        problems.append("unmounted")

    gate = start_gate(nursery, find_loss, lambda: "".join(problems))
    assert await poll(gate, (THEIRS, OURS)) == ONLY_BANS
    assert gate.stale_source() == b"store"


async def test_saved_roots_of_another_domain_are_unconfirmed(autojump_clock, nursery):
    gate = start_gate(nursery)
    gate.has_saved_roots = lambda: True
    assert await poll(gate, (OURS, OURS)) == (200, True, False)


async def test_a_control_plane_that_has_not_read_its_store_confirms_no_configuration(autojump_clock, nursery):
    gate = start_gate(nursery)
    gate.store.version = str
    assert await poll(gate, (THEIRS, OURS), version=OURS, bundle=OURS) == NOTHING
    assert await poll(gate, (THEIRS, OURS), version="") == NOTHING


@pytest.mark.parametrize("has_read_store", [True, False])
async def test_a_client_without_stamps_gets_only_the_bans_of_a_stale_store(autojump_clock, nursery, has_read_store):
    gate = start_gate(nursery)
    gate.state.catch_up = trio.lowlevel.checkpoint
    if not has_read_store:
        gate.store.version = str
    assert await poll(gate) == ONLY_BANS


async def test_a_client_that_got_its_first_configuration_here_can_poll_again(autojump_clock, nursery):
    gate = start_gate(nursery)
    assert [await poll(gate, version=each) for each in ("", OURS)] == [(200, False, False), (304, False, False)]


async def test_new_bans_come_with_their_stamp_and_keep_that_of_the_store(autojump_clock, nursery):
    stamps = write_stamps([Stamp(hash_version(each), 0) for each in (THEIRS, OURS)])
    headers = Headers.of([(b"if-none-match", f'"{THEIRS}"'.encode()), (b"meshd-stamp", stamps)])
    response = await start_gate(nursery).poll(respond, Request(b"GET", "/v1/config", headers, b"", CALLER))
    assert read_stamps(dict(response.headers)[b"meshd-stamp"])[0] == read_stamps(stamps)[0]


async def test_a_failed_read_confirms_nothing(autojump_clock, nursery):
    assert await poll(start_gate(nursery, AsyncMock(side_effect=OSError)), (THEIRS, THEIRS)) == NOTHING


async def test_a_client_that_returns_with_newer_data_is_no_longer_confirmed(autojump_clock, nursery):
    gate = start_gate(nursery)
    assert await poll(gate, (OURS, OURS)) == EVERYTHING
    assert await poll(gate, (THEIRS, OURS)) == ONLY_BANS
    assert await poll(gate, (OURS, THEIRS), bundle=OURS) == NOTHING


async def test_a_client_without_stamps_and_with_this_bundle_gets_its_successor(autojump_clock, nursery):
    gate = start_gate(nursery)
    gate.store.version = str
    assert await poll(gate, bundle=OURS) == NOTHING
    gate.bundle_version = lambda: "next"
    assert await poll(gate, bundle=OURS) == ONLY_BANS


async def test_a_known_failure_is_not_awaited(autojump_clock, nursery):
    assert await poll(start_gate(nursery, problem=lambda: "down")) == NOTHING
    assert trio.current_time() == 0


@pytest.mark.parametrize(
    ("bundle", "problem", "wait"), [(OURS, "", 20), (THEIRS, "", 0), ("", "", 20), (OURS, "down", 10)]
)
async def test_how_long_a_confirmed_poll_waits(autojump_clock, nursery, bundle, problem, wait):
    headers = Headers.of([(b"prefer", b"wait=20"), (b"meshd-stamp", write_stamps([Stamp(hash_version(OURS), 0)] * 2))])
    if bundle:
        headers.add(b"meshd-bundle", bundle.encode())
    handler = AsyncMock(side_effect=respond)
    await start_gate(nursery, problem=lambda: problem).poll(
        handler, Request(b"GET", "/v1/config", headers, b"", CALLER)
    )
    assert preferred_wait(handler.call_args.args[0].headers) == wait


async def test_a_caller_without_an_identity_causes_no_read(autojump_clock, nursery):
    request = Request(b"GET", "/v1/config", Headers(), b"", attrs.evolve(CALLER, spiffe=None))
    await start_gate(nursery, catch_up := AsyncMock()).poll(respond, request)
    catch_up.assert_not_called()


async def test_a_replaced_control_plane_refuses_even_its_current_clients(autojump_clock, nursery, monkeypatch):
    gate = start_gate(nursery)
    monkeypatch.setattr(StaleGate, "unready_reason", lambda _: "replaced")
    assert await poll(gate, (OURS, OURS)) == NOTHING


@pytest.mark.parametrize("has_polled", [False, True])
async def test_a_client_that_names_no_bundle_has_that_of_its_last_response(autojump_clock, nursery, has_polled):
    gate = start_gate(nursery)
    if has_polled:
        await poll(gate, (OURS, OURS))
    await gate.poll(respond, Request(b"GET", "/v1/config", Headers(), b"", CALLER))
    assert gate.confirms_roots(CALLER) == has_polled
