"""Several servers: whom to ask first, what is no answer, how long to wait for one."""

from __future__ import annotations

import socket

import pytest
import trio

from meshd.net.dns.client import ResolvConf, ask_in_order, lifetime, order, search_list_names
from meshd.net.dns.message import AUTHORITATIVE, Code, Kind, answer, ask, declines, read_question, refusal

QUESTION = ask("example.org", Kind.A)
ANSWER = answer(read_question(QUESTION), ("10.9.9.9",), ttl=1)
REFUSED = refusal(QUESTION, Code.REFUSED)


def test_the_order_is_the_file_s() -> None:
    servers = ("a", "b", "c")
    assert order(ResolvConf(servers, attempts=2), 7) == servers * 2
    assert order(ResolvConf(servers, attempts=1, rotate=True), 7) == ("b", "c", "a")
    assert order(ResolvConf(rotate=True), 7) == ()


@pytest.mark.parametrize(
    ("code", "declined"), [(0, False), (2, True), (3, False), (4, True), (5, True)], ids=["ok", "2", "none", "4", "5"]
)
def test_what_is_no_answer(code: int, declined: bool) -> None:
    message = bytearray(refusal(QUESTION, Code.NO_ERROR))
    message[3] |= code
    assert declines(bytes(message)) is declined


def test_a_referral_is_no_answer() -> None:
    message = bytearray(refusal(QUESTION, Code.NO_ERROR))
    message[3] &= 0x7F
    assert declines(bytes(message))
    message[2] |= AUTHORITATIVE >> 8
    assert not declines(bytes(message))


async def asked(behaviour: dict[str, tuple[float, bytes]], *, attempts: int = 2, patience: float = 1.0):
    """What comes back, from whom it was wanted and when, and how long it took; times in seconds."""
    calls: list[tuple[float, str]] = []
    began = trio.current_time()

    async def one(server: str, _: bytes) -> bytes:
        calls.append((trio.current_time() - began, server))
        after, message = behaviour[server]
        await trio.sleep(after)
        return message

    found = b""
    with trio.move_on_after(60):
        found = await ask_in_order(QUESTION, tuple(behaviour) * attempts, one, patience)
    return found, calls, trio.current_time() - began


async def test_the_first_that_answers_is_the_only_one(autojump_clock) -> None:
    assert await asked({"a": (0.5, ANSWER), "b": (0, ANSWER)}) == (ANSWER, [(0, "a")], 0.5)


async def test_who_declines_is_followed_at_once_and_not_asked_again(autojump_clock) -> None:
    found, calls, _ = await asked({"a": (0, REFUSED), "b": (0, b""), "c": (9, ANSWER)})
    assert (found, calls) == (ANSWER, [(0, "a"), (0, "b"), (0, "c"), (1, "c")])


async def test_an_answer_that_comes_late_counts(autojump_clock) -> None:
    found, calls, took = await asked({"a": (1.5, ANSWER), "b": (9, ANSWER)})
    assert (found, calls, took) == (ANSWER, [(0, "a"), (1, "b")], 1.5)


async def test_what_all_say_is_what_the_first_said(autojump_clock) -> None:
    failed = refusal(QUESTION, Code.SERVER_FAILURE)
    assert (await asked({"a": (0, b""), "b": (0, REFUSED), "c": (0, failed)}))[0] == REFUSED
    assert (await asked({"a": (0, b"")}))[0] == b""
    assert (await asked({}))[0] == b""


def test_names_are_completed_as_programs_do() -> None:
    resolv = ResolvConf(search=("a.test", "b.test"), ndots=2)
    assert search_list_names("api", resolv) == ("api.a.test", "api.b.test", "api")
    assert search_list_names("api.example.org", resolv) == (
        "api.example.org",
        "api.example.org.a.test",
        "api.example.org.b.test",
    )


async def test_how_long_addresses_hold_is_what_their_server_says(nursery) -> None:
    """Over real sockets: a server that knows one name, by way of another."""
    sock = trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    await sock.bind(("127.0.0.1", 0))

    async def serve() -> None:
        with sock:
            while True:
                message, client = await sock.recvfrom(512)
                question = read_question(message)
                known = {Kind.A: ("10.0.0.1",), Kind.AAAA: ("::1",)}[Kind(question.kind)]
                ttl = 60 if question.kind == Kind.A else 40
                there = question.name == "api.a.test"
                reply = answer(question, known, ttl=ttl, alias="cdn.test") if there else refusal(message, Code.NO_ERROR)
                await sock.sendto(reply, client)

    nursery.start_soon(serve)
    resolv = ResolvConf(("127.0.0.1",), search=("a.test",), timeout=1)
    port = sock.getsockname()[1]
    assert await lifetime("api", (Kind.A,), resolv, port=port) == 60
    assert await lifetime("api", (Kind.A, Kind.AAAA), resolv, port=port) == 40
    assert await lifetime("nowhere", (Kind.A,), resolv, port=port) == 0
    assert await lifetime(".".join(["x" * 62] * 4), (Kind.A,), resolv, port=port) == 0
    assert await lifetime("api", (Kind.A,), ResolvConf()) == 0
