"""The body of a request between its filters and its attempts."""

import trio

from meshd.errors import ConnectionLost
from meshd.net.http.body import EMPTY_BODY, whole_body
from meshd.proxy.http.body import MAX_WRITE_SIZE, RequestBody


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


async def test_a_long_beginning_is_sent_in_pieces_and_again_after_a_rewind(nursery):
    body, data = RequestBody(), bytes(MAX_WRITE_SIZE + 1)
    body.open(EMPTY_BODY, nursery)
    body.add(data)
    sender = body.start_sender(0)
    assert (body.take(sender, 1), body.is_last()) == (data[:1], False)
    while body.take(sender):
        pass
    assert body.rewind()
    assert body.unsent == data
    body.start_sender(0)
    body.stop_sender()
    assert not body.can_rewind()


async def test_a_commit_ends_the_wait_for_a_confirmation_and_a_failure_is_no_end(nursery):
    body = RequestBody()
    body.open(EMPTY_BODY, nursery)
    confirmed = body.start_sender(0).confirmed = trio.Event()
    body.commit()
    assert confirmed.is_set()
    body.fail(ConnectionLost("reset"))
    assert not body.is_last()


async def test_a_whole_body_can_always_be_taken_from_its_sender():
    body = RequestBody()
    sender = body.start_sender(0)
    body.commit()
    assert (body.rewind(), sender.scope.cancel_called) == (True, True)


async def test_a_filter_cannot_replace_a_beginning_that_an_attempt_uses(nursery):
    body = RequestBody()
    body.open(EMPTY_BODY, nursery)
    sender = body.start_sender(9)
    body.replace(b"while it is sent")
    body.reader = sender
    body.rewind()
    body.replace(b"while it is read")
    assert body.unsent == b""
