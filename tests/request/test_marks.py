"""Marks in ``baggage``, whatever a client sends."""

import pytest

from meshd.masking import mask_header
from meshd.net.http.headers import Headers, RequestHead
from meshd.request.marks import MAX_MARKS, NAME, marks_in, set_marks, without_marks

SECRET = b"5f0c" * 8


def baggage(*lines: bytes) -> Headers:
    return Headers.of((b"baggage", line.replace(b"KEY", NAME).replace(b"MARK", SECRET)) for line in lines)


@pytest.mark.parametrize(
    "lines",
    [
        (b"user=7;ttl=1,KEY=MARK.other",),
        (b"KEY = MARK ;property, user=7;ttl=1 ,, KEY=other",),
        (b"user=7;ttl=1", b"KEY=MARK", b"KEY=MARK.other.not%20valid"),
    ],
)
def test_all_marks_move_into_the_first_member_of_one_line(lines):
    headers = baggage(*lines)
    outside = without_marks(RequestHead(b"GET", b"/", headers=headers))
    assert list(outside.headers.items()) == [(b"baggage", b"user=7;ttl=1")]
    set_marks(headers, marks_in(headers))
    assert headers.lines == baggage(b"KEY=MARK.other,user=7;ttl=1").lines
    # Access logs and spans show headers in this form.
    assert mask_header("baggage", headers.get(b"baggage").decode()) == "meshd-intercept-key=***,user=7;ttl=1"


def test_the_number_of_marks_is_limited():
    marks = [b"%d" % number for number in range(100)]
    assert marks_in(baggage(b"KEY=" + b".".join(marks))) == marks[:MAX_MARKS]


def test_a_head_without_a_mark_is_not_changed():
    head = RequestHead(b"GET", b"/?a=1&", headers=baggage(b"a=1 ,, b=2", b"c=3"))
    assert without_marks(head) is head


def test_a_header_that_is_named_after_the_mark_is_removed():
    headers = Headers.of([(b"Uberctx-" + NAME.title(), SECRET), (b"accept", b"*/*")])
    assert without_marks(RequestHead(b"GET", b"/", headers=headers)).headers.names == [b"accept"]
