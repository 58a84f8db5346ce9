"""The decisions about a password, without a proxy."""

from __future__ import annotations

import random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import bcrypt
import pytest
import trio

from meshd.htpasswd import read_hashes
from meshd.policy.context import FilterContext
from meshd.policy.passwords import verifier
from meshd.policy.passwords.filter import MAX_ATTEMPTS_PER_MINUTE, PasswordFilter
from meshd.protocol.snapshot.filters import Password
from meshd.protocol.snapshot.matches import Redirect, RouteMatch
from meshd.protocol.snapshot.route import Route
from tests.support.builders.exchanges import exchange
from tests.support.builders.scopes import HASH
from tests.support.builders.tokens import basic


def sending(text):
    return exchange(headers=tuple(basic(text).items()))


def password_filter(hashed=HASH):
    async def slowly(function):
        await trio.sleep(0.001)
        return function()

    context = FilterContext(random.Random(0), secret=lambda _: f"ann:{hashed}", in_thread=slowly)
    return PasswordFilter(Password("Password a", "a", "", "realm", forwards_header=False), context)


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        ("bAsIc YTpiOmM=", ("a", b"b:c")),
        ("Bearer YTpiOmM=", None),
        ("Basic YTpi!OmM=", None),
        ("Basic YQ==", None),
        ("Basic OmI=", None),
        pytest.param("Basic YTpi" + "YmJi" * 255, ("a", b"b" * 766), id="longest"),
        pytest.param("Basic YTpi" + "YmJi" * 256, None, id="too long"),
    ],
)
def test_credentials(header, expected):
    assert verifier.credentials_of(exchange(headers=(("authorization", header),))) == expected


def test_the_entries_of_a_file():
    assert read_hashes("\ufeffann:a:comment\r\n#bob:b\n\neve\nann:c\n") == {"ann": "a"}


@pytest.mark.parametrize(("problem", "status"), [("", None), ("needs the Python package bcrypt", 503)])
async def test_bcrypt_needs_its_library(autojump_clock, monkeypatch, problem, status):
    monkeypatch.setattr(verifier, "library_problem", lambda _: problem)
    reply = await password_filter(bcrypt.hashpw(b"secret", bcrypt.gensalt(4)).decode()).check(sending("ann:secret"))
    assert (reply and reply.status) == status
    assert await password_filter().check(sending("ann:secret")) is None


async def test_the_reason_names_an_invalid_hash(autojump_clock):
    usual = "Password a requires a user and a password"
    assert (await password_filter().check(sending("ann:x"))).reason == usual
    assert (await password_filter("x").check(sending("ann:x"))).reason.startswith(f"{usual}, but the hash of 'ann'")


async def test_the_last_attempt_admits_all_requests_that_wait_for_it(autojump_clock):
    check, replies = password_filter().check, []

    async def send():
        replies.append(await check(sending("ann:secret")))

    for each in range(MAX_ATTEMPTS_PER_MINUTE - 1):
        await check(sending(f"ann:{each}"))
    async with trio.open_nursery() as clients:
        for _ in range(3):
            clients.start_soon(send)
    assert replies == [None] * 3
    assert (await check(sending("ann:last"))).status == 401
    assert dict((await check(sending("ann:x"))).headers)[b"retry-after"] == b"6"


def test_an_explanation_asks_only_for_a_missing_password():
    explain, steps = password_filter().explain, []
    assert explain(exchange(), steps.append).status == 401
    assert explain(sending("ann:x"), steps.append) is None
    assert ["has no password" in each.because for each in steps] == [True, False]


def test_an_explanation_reads_no_file():
    explain = PasswordFilter(Password("a", "", "users", "realm", forwards_header=False), FilterContext(None)).explain
    assert explain(exchange(), [].append).status == 401


def test_an_explanation_shows_the_redirect_to_https():
    request = exchange()
    request.route = Route("a", RouteMatch(), Redirect(scheme="https"))
    assert password_filter().explain(request, [].append).status == 301


@pytest.mark.parametrize(("secrets", "is_shared"), [(("s", "s"), True), (("", ""), False)])
async def test_only_resources_with_one_secret_share_results_and_slots(monkeypatch, secrets, is_shared):
    context = FilterContext(random.Random(0), in_thread=AsyncMock(return_value=False))
    credentials, hashes = verifier.Credentials("eve", b"x"), {"ann": "x"}
    filters = [
        PasswordFilter(Password(name, secret, "", "realm", forwards_header=False), context)
        for name, secret in zip("ab", secrets, strict=True)
    ]
    assert (len({each._verifier.digest_of(credentials, hashes) for each in filters}) == 1) == is_shared
    holders = set()
    monkeypatch.setattr(filters[0]._verifier._process, "waiting", SimpleNamespace(take=holders.add))
    for each in filters:
        assert (await each._verifier.check(credentials, hashes, exchange())).status == 503
        assert (await each._verifier.check(credentials, {}, exchange())).status == 401
    assert (len(holders) == 1) == is_shared


def test_several_spaces_may_follow_the_scheme():
    assert verifier.credentials_of(exchange(headers=(("authorization", "Basic  YTpi"),))) == ("a", b"b")
