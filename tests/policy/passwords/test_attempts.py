"""The limit on attempts stops guessing, and no honest user, with any number of workers."""

from __future__ import annotations

import itertools
import mmap
import random
from collections import Counter
from types import SimpleNamespace

import pytest
import trio

from meshd.app.workers.limits import NOTE_TABLE_SIZE, SharedNotes, WorkerPosition
from meshd.policy.context import FilterContext
from meshd.policy.passwords.filter import MAX_ATTEMPTS_PER_MINUTE, PasswordFilter
from meshd.policy.passwords.verifier import MAX_WAITING_REQUESTS
from meshd.protocol.snapshot.filters import Password
from tests.support.builders.exchanges import exchange
from tests.support.builders.tokens import basic

HASH_TIME = 0.0625
USERS = ["ann", *(f"user{number}" for number in range(80))]
ENTRIES = "\n".join(f"{user}:{{PLAIN}}secret" for user in USERS)
with_workers = pytest.mark.parametrize("workers", [1, 16])


class Gateway:
    """Its workers get the requests in turn."""

    def __init__(self, workers=1):
        memory = mmap.mmap(-1, workers * NOTE_TABLE_SIZE)
        self.hashes = 0
        filters = []
        for index in range(workers):
            notes = SharedNotes(memory, 0, WorkerPosition(index, workers), ahead=1.0) if workers > 1 else None
            context = FilterContext(
                random.Random(0), secret=lambda _: ENTRIES, in_thread=self.hash, processes=SimpleNamespace(notes=notes)
            )
            filters.append(PasswordFilter(Password("Password a", "a", "", "realm", forwards_header=False), context))
        self.filters = itertools.cycle(filters)

    async def hash(self, function):
        self.hashes += 1
        await trio.sleep(HASH_TIME)
        return function()

    async def status(self, login, address="192.0.2.1"):
        request = exchange(headers=tuple(basic(login).items()))
        request.started, request.remote_host = trio.current_time(), address
        reply = await next(self.filters).check(request)
        return 200 if reply is None else reply.status

    async def at_once(self, logins):
        statuses = []

        async def send(login):
            statuses.append(await self.status(login))

        async with trio.open_nursery() as clients:
            for login in logins:
                clients.start_soon(send, login)
        return Counter(statuses)


@with_workers
async def test_an_old_password_is_one_guess(autojump_clock, workers):
    gateway = Gateway(workers)
    for _ in range(40):
        assert await gateway.at_once(["ann:old", "ann:old", "ann:secret"]) == {401: 2, 200: 1}
    assert gateway.hashes <= 2 * workers


@with_workers
@pytest.mark.parametrize("users", [["ann"] * 80, USERS], ids=["one user", "many users"])
async def test_an_office_logs_in_at_once(autojump_clock, workers, users):
    assert await Gateway(workers).at_once(f"{user}:secret" for user in users) == {200: len(users)}


@with_workers
@pytest.mark.parametrize("user", ["ann", "unknown"])
async def test_a_login_changes_nothing_for_a_guesser(autojump_clock, workers, user):
    gateway = Gateway(workers)
    assert await gateway.at_once(f"{user}:first{number}" for number in range(4)) == {401: 4}
    assert await gateway.at_once(["ann:secret"] * 20) == {200: 20}
    statuses = await gateway.at_once(f"{user}:{number}" for number in range(40))
    assert statuses[401] == MAX_ATTEMPTS_PER_MINUTE - 4
    assert await gateway.status(f"{user}:secret") == 429
    assert await gateway.status("ann:secret", "192.0.2.2") == 200


async def test_an_unknown_user_takes_as_long_as_a_known_one(autojump_clock):
    gateway = Gateway()

    async def duration(login):
        started = trio.current_time()
        assert await gateway.status(login) == 401
        return trio.current_time() - started

    # The hash for an unknown user is that of another one, whose password must not work.
    for login in ("ann:wrong", "eve:wrong", "mallory:wrong", "eve:secret"):
        assert [await duration(login), await duration(login)] == [HASH_TIME, 0]


async def test_many_names_from_one_address_do_not_delay_another(autojump_clock, nursery):
    gateway = Gateway()
    nursery.start_soon(gateway.at_once, [f"name{number}:x" for number in range(MAX_WAITING_REQUESTS)])
    await trio.sleep(HASH_TIME / 2)
    assert await gateway.status("another:x") == 503
    with trio.fail_after(3 * HASH_TIME):
        assert await gateway.status("ann:secret", "192.0.2.2") == 200


async def test_two_sites_share_no_result(autojump_clock):
    gateway = Gateway()
    context = FilterContext(random.Random(0), secret=lambda _: ENTRIES, in_thread=gateway.hash)
    gateway.filters = (
        PasswordFilter(Password(name, name, "", "realm", forwards_header=False), context) for name in "ab"
    )
    assert [await gateway.status("eve:x"), await gateway.status("eve:x"), gateway.hashes] == [401, 401, 2]
