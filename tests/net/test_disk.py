"""A change that the disk does not complete in time fails, and nothing overtakes it."""

import os
import threading

import pytest
import trio

from meshd.certs import files
from meshd.net.disk import DISKS, DiskStalled
from meshd.net.writes import WriteThread
from meshd.proxy.http.spool import SpooledBody
from meshd.request.exchange import SpoolSpace
from tests.support.system.programs import PATIENCE, until


@pytest.fixture
def stall(monkeypatch):
    """Lets a function of ``os`` wait. Returns the function that ends this."""
    resumed = threading.Event()

    def resume():
        resumed.set()
        until(lambda: all(each.done.is_set() for each in DISKS._abandoned))
        monkeypatch.setattr(DISKS, "loop_timeout", PATIENCE)

    def stall(name):
        function = getattr(os, name)
        monkeypatch.setattr(
            os, name, lambda *values, **options: resumed.wait(PATIENCE) and function(*values, **options)
        )
        monkeypatch.setattr(DISKS, "start_thread", trio.lowlevel.start_thread_soon)
        monkeypatch.setattr(DISKS, "loop_timeout", 0.05)
        return resume

    yield stall
    resume()


@pytest.mark.parametrize(
    ("call", "change"), [("fsync", lambda path: files.write(path, b"new")), ("rmdir", files.remove)]
)
def test_a_change_that_has_failed_has_no_effect(tmp_path, stall, call, change):
    (path := tmp_path / "ban").write_bytes(b"old")
    resume = stall(call)
    for each in (change, files.remove):
        with pytest.raises(DiskStalled):
            each(path)
    resume()
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"old"]
    assert (files.remove(path), files.remove(path)) == (True, False)


async def test_a_request_body_waits_outside_of_the_event_loop(stall, monkeypatch):
    monkeypatch.setattr(WriteThread, "enabled", True)
    resume, space = stall("pwrite"), SpoolSpace(10)
    body = SpooledBody(space)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(body.write, b"upload")
        await trio.testing.wait_all_tasks_blocked()
        assert (body.size, space.free) == (0, 4)
        resume()
    assert await body.receive() == b"upload"
    monkeypatch.setattr(WriteThread, "enabled", False)
    body.close()
