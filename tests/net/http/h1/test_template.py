"""A template gives exactly the result of the parser, or none."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from meshd.net.http.h1.parser import parse_ordinary_request, parse_ordinary_response
from meshd.net.http.h1.template import RequestTemplate, ResponseTemplate
from meshd.net.http.headers import RequestHead
from meshd.net.http.limits import MOST_KEPT
from tests.net.http.h1.test_parser import ORDINARY, ORDINARY_RESPONSE, request_meaning, response_meaning
from tests.net.http.heads import request_head, response_head

POST = b"POST /a HTTP/1.1\r\nX-Id: 1\r\nHost: h\r\nContent-Length: 12\r\nExpect: 100-continue\r\nX-Id: 2\r\n\r\n"
GET = RequestHead(b"GET", b"/", b"h")


def whole(raw: bytes) -> bytes:
    """What a connection passes on: the data up to the first blank line."""
    return (raw + b"\r\n\r\n").partition(b"\r\n\r\n")[0] + b"\r\n\r\n"


def request_template(raw: bytes) -> RequestTemplate:
    template = RequestTemplate()
    for _ in range(2):
        if (read := parse_ordinary_request(raw)) is not None:
            template.note(raw, read[0], keep_alive=read[1])
    return template


def response_template(raw: bytes, request: RequestHead = GET) -> ResponseTemplate:
    template = ResponseTemplate()
    for _ in range(2):
        if (read := parse_ordinary_response(raw, request)) is not None:
            template.note(raw, request.method, read[0], read[1], keep_alive=read[2])
    return template


def agree_on_request(template: RequestTemplate, raw: bytes) -> bool:
    """Whether the template has read the head; fails if the parser has another result."""
    head = template.read(whole(raw))
    if head is None:
        return False
    parsed = parse_ordinary_request(whole(raw))
    assert parsed is not None, raw
    assert (request_meaning(head), template.keep_alive) == (request_meaning(parsed[0]), parsed[1])
    assert (head.headers.block, head.headers.searchable) == (parsed[0].headers.block, parsed[0].headers.searchable)
    return True


def agree_on_response(template: ResponseTemplate, raw: bytes, request: RequestHead = GET) -> bool:
    head = template.read(whole(raw), request.method)
    if head is None:
        return False
    parsed = parse_ordinary_response(whole(raw), request)
    assert parsed is not None, raw
    assert (response_meaning(head), template.framing, template.keep_alive) == (response_meaning(parsed[0]), *parsed[1:])
    assert (head.headers.block, head.headers.searchable) == (parsed[0].headers.block, parsed[0].headers.searchable)
    return True


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (b"/a", b"/b?c", True),
        (b"X-Id: 1", b"X-Id: other", True),
        (b"Length: 12", b"Length: 3", True),
        (b"Length: 12", b"Length: 0", False),
        (b"POST", b"PUT", False),
        (b"/a", b"http://other/a", False),
        (b"Host: h", b"Host: other", False),
        (b"Host: h", b"Content-Length: 3", False),
        (b"X-Id: 1", b"Content-Length: 3", False),
        (b"X-Id: 1", b"X-Id: 1\nTransfer-Encoding: chunked", False),
        (b"X-Id: 1", b"X-Id: 1\r\nTransfer-Encoding: chunked", False),
    ],
)
def test_only_paths_values_and_lengths_may_change(old: bytes, new: bytes, expected: bool) -> None:
    assert agree_on_request(request_template(POST), POST.replace(old, new)) is expected


def test_a_target_with_a_host_is_no_template() -> None:
    assert not agree_on_request(request_template(POST.replace(b"/a", b"http://other/a")), POST)


def test_a_response_depends_on_the_method() -> None:
    template = response_template(ORDINARY_RESPONSE)
    assert agree_on_response(template, ORDINARY_RESPONSE.replace(b"12", b"345"))
    assert not agree_on_response(template, ORDINARY_RESPONSE, RequestHead(b"HEAD", b"/", b"h"))


def test_changes_of_a_result_do_not_reach_the_template() -> None:
    template = request_template(POST)
    head = template.read(POST.replace(b"12", b"7").replace(b"/a", b"/b"))
    assert head is not None
    head.authority = b"other"
    head.headers.remove(b"x-id")
    assert agree_on_request(template, POST)


def test_first_heads_and_large_heads_are_not_kept() -> None:
    template, parsed = RequestTemplate(), parse_ordinary_request(POST)
    assert parsed is not None
    template.note(POST, parsed[0], keep_alive=True)
    assert template.read(POST) is None
    large = POST.replace(b"/a", b"/" + b"a" * MOST_KEPT)
    assert request_template(large).read(large) is None


def test_every_byte_replaced() -> None:
    cases = [(raw, request_template(raw), agree_on_request) for raw in (ORDINARY, POST)]
    cases.append((ORDINARY_RESPONSE, response_template(ORDINARY_RESPONSE), agree_on_response))
    for raw, template, agree in cases:
        changed = (
            raw[:at] + bytes([byte]) + raw[at + 1 :] for at in range(len(raw)) for byte in b"\0\t\n\r #07:_aZ\x7f\xff"
        )
        assert sum(agree(template, each) for each in changed) > 50


def mixed(rng: Random, raw: bytes, other: bytes) -> bytes:
    """A head in which a line, the end of a line or a digit is that of another head."""
    lines, theirs = raw.split(b"\r\n"), rng.choice(other.split(b"\r\n"))
    at = rng.randrange(len(lines))
    value = lines[at].partition(b":")[0] + b":" + theirs.partition(b":")[2]
    lines[at] = rng.choice([theirs, value, lines[at][:-1] + b"%d" % rng.randrange(10), other.partition(b"\r\n")[0]])
    return b"\r\n".join(lines)


@pytest.mark.parametrize("count", [300, pytest.param(100_000, marks=pytest.mark.long)])
def test_generated_heads_mean_the_same(count: int) -> None:
    rng, taken = Random(count), Counter[str]()
    for _ in range(count):
        asked, answered = whole(request_head(rng)), whole(response_head(rng))
        request = RequestHead(rng.choice([b"GET", b"HEAD"]), b"/", b"h")
        requests, responses = request_template(asked), response_template(answered, request)
        for _ in range(5):
            taken["request"] += agree_on_request(requests, mixed(rng, asked, request_head(rng)))
            taken["response"] += agree_on_response(responses, mixed(rng, answered, response_head(rng)), request)
    assert min(taken.values()) > count / 20
