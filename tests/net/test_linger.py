"""A connection stays open while its peer still receives data."""

from contextlib import closing
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from meshd.net.linger import call_when_delivered, wait_delivered
from meshd.net.timers import Timers
from tests.support.fakes.connections import LOOPBACK, open_sockets
from tests.support.system.programs import needs_linux


@pytest.mark.parametrize(("sizes", "seconds"), [((0,), 0), ((2, 1, 0), 100), ((2, 1, 1), 110)])
async def test_only_a_minute_without_progress_ends_the_wait(autojump_clock, nursery, sizes, seconds):
    connection, timers, ends = SimpleNamespace(undelivered=lambda: sizes[int(trio.current_time() / 50)]), Timers(), []
    nursery.start_soon(timers.run)
    call_when_delivered(connection, timers, lambda: ends.append(trio.current_time()))
    await wait_delivered(connection)
    ends.append(trio.current_time())
    await trio.sleep(3)
    assert ends == pytest.approx([seconds + 1] * 2, abs=1)


@needs_linux
async def test_a_peer_that_has_only_ended_its_stream_gets_time_to_receive(nursery):
    network = await open_sockets(nursery)
    with closing(network.listen(LOOPBACK)) as listener, closing(await network.connect(listener.address)) as client:
        server, unread = await listener.accept(), 0
        await client.send_eof()
        assert await server.receive() == b""
        while size := server.send_nowait(bytes(100_000)):
            unread += size
        async with trio.open_nursery() as closer:
            closer.start_soon(server.aclose)
            await trio.testing.wait_all_tasks_blocked()
            assert not server.is_closed
            while data := await client.receive():
                unread -= len(data)
        assert unread == 0
