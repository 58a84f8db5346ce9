"""The body of a request between its filters and its attempts."""

from meshd.errors import ConnectionLost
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


async def test_only_the_current_sender_splices_and_only_after_the_held_data(nursery):
    body = RequestBody()
    body.open(whole_body(b"rest"), nursery)
    sender = body.start_sender(0)
    body.add(b"first")
    assert not body.may_splice(sender)
    body.take(sender)
    assert body.may_splice(sender)
    body.stop_sender()
    assert not body.may_splice(sender)


async def test_a_failed_body_never_becomes_whole(nursery):
    body = RequestBody()
    body.open(EMPTY_BODY, nursery)
    body.fail(ConnectionLost("reset"))
    body.settle()
    assert not body.can_rewind()


async def test_held_bytes_stay_for_a_retry_until_new_ones_exceed_the_limit(nursery):
    body = RequestBody()
    body.open(whole_body(b"rest"), nursery)
    body.add(b"held")
    assert body.is_wanted()
    body.start_sender(1)
    body.add(b"")
    assert body.can_rewind()
    body.add(b"new")
    assert not body.can_rewind()
