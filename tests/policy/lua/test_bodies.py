"""Bodies that pass a script: their framing depends on what the script does, and not on its text."""

from __future__ import annotations

import re

import pytest
import trio

from meshd.errors import MeshdError
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.policy.lua.api import API
from meshd.policy.lua.bodies import TRANSITIONS, Call
from meshd.policy.lua.chunks import MAX_HEAD_DELAY
from meshd.policy.lua.run import DEFAULT_BODY_SIZE, BodyState
from tests.support.builders.envoy import FILTERS, patch
from tests.support.builders.envoy_filters import envoy_filter
from tests.support.fakes.backends import read_body
from tests.support.mesh.proxies import Proxy, start_proxy

FAST, SLOW = MAX_HEAD_DELAY / 10, MAX_HEAD_DELAY * 10
PARTS = (b"aa", b"bb", b"cc")
EACH = "for c in h:bodyChunks() do local text = c:getBytes(0, c:length()) %s end"
READS = EACH % ""
DOUBLES = EACH % "c:setBytes(text .. text)"
EXTENDS_LAST = EACH % "if text == 'cc' then c:setBytes('cccc') end"
SHORTENS_LAST = EACH % "if text == 'cc' then c:setBytes('c') end"
REPLACES_SECOND = EACH % "if text == 'bb' then c:setBytes('BB') end"
COLLECTS = "local all = ''" + EACH % "all, last = all .. text, c c:setBytes('')" + " last:setBytes(all .. '!')"
NO_LENGTH = "local a = h:headers() a:remove('content-length') "
HOLDS = "local b = h:body() b:setBytes('new')"
STOPPED = "stopped"


def script(side: str, code: str) -> str:
    config = {"@type": f"{FILTERS}.http.lua.v3.Lua", "inlineCode": f"function envoy_on_{side}(h) {code}\nend"}
    value = {"name": "envoy.lua", "typed_config": config}
    return envoy_filter(patch("HTTP_FILTER", "INSERT_FIRST", value, "SIDECAR_INBOUND"), app="web")


async def transfer(proxy: Proxy, side: str, gap: float, parts=PARTS, *, declared: bool = True):
    """Send a message in parts. Returns its length and body at the receiver, and whether its head came before its end."""
    length, sent, seen = sum(map(len, parts)) if declared else None, [], []

    async def send(stream) -> None:
        for index, part in enumerate(parts):
            await trio.sleep(gap)
            sent.append(part)
            await stream.send(part, end=declared and index == len(parts) - 1)
        if not declared:
            await trio.sleep(gap)
            await stream.send(b"", end=True)

    async def serve(stream, received) -> None:
        if side == "request":
            seen.extend((stream.request.length, len(sent) < len(parts)))
            await read_body(stream, received)
            await stream.respond(ResponseHead(200, length=len(received.body)), received.body, end=True)
        else:
            await stream.respond(ResponseHead(200, length=length), end=False)
            await send(stream)

    proxy.app.script(serve)
    client = await proxy.client.connection(proxy.address(80))
    stream, body = client.open(), b""
    try:
        head = RequestHead(b"POST", b"/", b"web", length=length if side == "request" else 0)
        await stream.send_head(head, end=side != "request")
        if side == "request":
            await send(stream)
        response = await stream.receive_head()
        seen.extend((response.length, len(sent) < len(parts)))
        while not stream.body.ended:
            body += await stream.body.receive()
    except MeshdError:
        return STOPPED
    finally:
        stream.finish()
    return (seen[0], body, seen[1]) if response.status == 200 else STOPPED


def test_each_state_has_a_transition_for_each_call() -> None:
    assert {state: set(row) for state, row in TRANSITIONS.items()} == {state: set(Call) for state in BodyState}


@pytest.mark.parametrize("side", ["request", "response"])
async def test_the_run_of_a_script_decides_the_framing(nursery, autojump_clock, side: str) -> None:
    proxy = await start_proxy(nursery, "")
    doubled = b"aaaabbbbcccc"
    for code, gap, expected in [
        (READS, SLOW, (6, b"aabbcc", True)),
        ("h:trailers()", FAST, (6, b"aabbcc", True)),
        (REPLACES_SECOND, SLOW, (6, b"aaBBcc", True)),
        (DOUBLES, SLOW, (12, doubled, False) if side == "request" else (None, doubled, True)),
        (EACH % "c:setBytes('x') break", SLOW, (5, b"xbbcc", True)),
        (EXTENDS_LAST, FAST, (8, b"aabbcccc", False)),
        (EXTENDS_LAST, SLOW, STOPPED),
        (SHORTENS_LAST, SLOW, STOPPED),
        (NO_LENGTH + EXTENDS_LAST, SLOW, (None, b"aabbcccc", True)),
        (HOLDS, SLOW, (3, b"new", False)),
    ]:
        proxy.load(script(side, code))
        assert await transfer(proxy, side, gap) == expected, code


@pytest.mark.parametrize("side", ["request", "response"])
async def test_a_script_adds_data_to_the_empty_chunk_at_the_end(nursery, autojump_clock, side: str) -> None:
    proxy = await start_proxy(nursery, script(side, COLLECTS))
    assert await transfer(proxy, side, SLOW, declared=False) == (None, b"aabbcc!", True)


@pytest.mark.slow
@pytest.mark.parametrize("side", ["request", "response"])
async def test_the_head_of_a_long_body_waits_only_for_the_first_chunk(nursery, autojump_clock, side: str) -> None:
    proxy, parts = await start_proxy(nursery, script(side, READS)), (b"a", b"b", bytes(DEFAULT_BODY_SIZE))
    assert await transfer(proxy, side, FAST, parts) == (DEFAULT_BODY_SIZE + 2, b"".join(parts), True)


def spellings(code: str) -> list[str]:
    """Scripts that do the same: one names no method, and the others name all without calling them."""
    names = " ".join(name for methods in API.values() for name in methods)
    hidden = re.sub(r"(\w+):(\w+)\(", lambda call: f"{call[1]}[string.reverse('{call[2][::-1]}')]({call[1]}, ", code)
    unused = "if false then h:body():setBytes(h:bodyChunks(), h:trailers(), h:httpCall()) end"
    return [hidden.replace(", )", ")"), f"{code} -- {names}", f"local _ = '{names}' {code}", f"{unused} {code}"]


@pytest.mark.slow
@pytest.mark.parametrize("side", ["request", "response"])
@pytest.mark.parametrize("code", ["", "h:trailers()", READS, DOUBLES, EXTENDS_LAST, COLLECTS, HOLDS, NO_LENGTH + READS])
async def test_the_text_of_a_script_has_no_effect(nursery, autojump_clock, side: str, code: str) -> None:
    proxy, outcomes = await start_proxy(nursery, ""), []
    for spelling in (code, *spellings(code)):
        proxy.load(script(side, spelling))
        ways = ((FAST, True), (SLOW, True), (SLOW, False))
        outcomes.append([await transfer(proxy, side, gap, declared=declared) for gap, declared in ways])
    assert outcomes == [outcomes[0]] * len(outcomes)
    assert outcomes[0][0] != STOPPED
