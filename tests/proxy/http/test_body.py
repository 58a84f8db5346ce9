"""The body of a request between its filters and its attempts."""

from meshd.net.http.body import EMPTY_BODY, whole_body
from meshd.proxy.http.body import RequestBody


async def test_a_body_that_is_being_sent_counts_and_stays_unchanged(nursery):
    body = RequestBody()
    body.open(EMPTY_BODY, nursery)
    body.add(b"first")
    sender = body.reader = body.start_sender(100)
    assert body.take(sender) == b"first"
    body.wrap(lambda *_: whole_body(b"other"))
    assert not body.clear()
    assert (body.source, body.held_size()) == (EMPTY_BODY, 5)
    body.reader = None
    assert body.clear()
    assert (body.held_size(), sender.scope.cancel_called) == (0, True)
