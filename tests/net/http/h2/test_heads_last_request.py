"""What is read by comparing means what it means when it is read anew."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from meshd.errors import ProtocolError
from meshd.net.http.h2.heads import Field, RequestHeadReader, read_request
from meshd.net.http.headers import RequestHead
from meshd.net.http.limits import HttpLimits

MODERATE = settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
LIMITS = HttpLimits(max_uri=50)
# As a decoder gives them: a field that repeats is the same object.
FIELDS = [
    Field(name, value)
    for name, value in [
        (b":method", b"GET"),
        (b":method", b"OPTIONS"),
        (b":method", b"CONNECT"),
        (b":scheme", b"http"),
        (b":authority", b"h"),
        (b"a", b"b"),
        (b"cookie", b"c=d"),
        (b"content-length", b"5"),
        (b"expect", b"100-continue"),
        (b"A", b"wrong"),
    ]
]
PATHS = [Field(b":path", path) for path in (b"/", b"/a?b", b"*", b"", b"/a b", b"http://h/", b"/" + b"x" * 60)]
USUAL = [FIELDS[0], FIELDS[3], FIELDS[4], PATHS[0], FIELDS[5], FIELDS[6]]
ORDINARY = st.sampled_from(PATHS).map(lambda path: [path if field.name == b":path" else field for field in USUAL])
LISTS = ORDINARY | st.lists(st.sampled_from(FIELDS + PATHS), max_size=7) | st.none()


def parts(head: RequestHead) -> tuple[object, ...]:
    said = (head.method, head.target, head.authority, head.length, head.scheme, head.version, head.expect_continue)
    return (*said, head.headers.render(), b"a" in head.headers)


def outcome(read: Callable[[], RequestHead]) -> RequestHead | int:
    """A head, or the status it is refused with."""
    try:
        return read()
    except ProtocolError as error:
        return error.status


@MODERATE
@given(st.lists(st.tuples(LISTS, st.booleans()), max_size=20))
def test_it_means_the_same(lists: list[tuple[list[Field] | None, bool]]) -> None:
    last = RequestHeadReader(secure=True, limits=LIMITS)
    for fields, ended in lists:
        expected = outcome(partial(read_request, fields, ended=ended, secure=True, limits=LIMITS))
        head = outcome(partial(last.read, fields, ended=ended))
        if isinstance(head, int):
            assert head == expected
            continue
        assert parts(head) == parts(expected)
        # Whoever has it may do with it what it likes.
        head.headers.add(b"x", b"y")
        head.method, head.target = b"PUT", b"/other"
