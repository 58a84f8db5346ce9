"""A change that the disk does not complete in time fails, and nothing overtakes it."""

import os
import threading
import time

import pytest
import trio

from meshd.control.quotas.counters import SharedQuotas
from meshd.disk import deadlines, files
from meshd.disk.deadlines import DISKS, DiskStalled
from meshd.net.writes import WriteThread
from meshd.protocol.snapshot.limits import Allowance
from meshd.proxy.http.spool import SpooledBody
from meshd.request.exchange import SpoolSpace
from tests.support.builders.leases import lease_report
from tests.support.system.programs import PATIENCE, until


@pytest.fixture
def stall(monkeypatch):
    """Lets a function of ``os`` wait. Returns the function that ends this."""
    resumed = threading.Event()

    def resume():
        resumed.set()
        until(lambda: all(each.done.is_set() for each in DISKS._abandoned))
        monkeypatch.setattr(DISKS, "loop_timeout", PATIENCE)
        monkeypatch.setattr(deadlines, "WRITE_TIMEOUT", PATIENCE)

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
def test_a_change_that_has_failed_has_no_effect(tmp_path, stall, monkeypatch, call, change):
    monkeypatch.setattr(deadlines, "WRITE_TIMEOUT", 0.05 if call == "fsync" else 1000)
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


@pytest.fixture
def delay(monkeypatch):
    """Lets one call of a function of ``os`` wait. The deadlines begin then, so that a busy CPU has no effect."""
    threads, reached = [], threading.Event()

    def start_thread(run, deliver):
        reached.clear()
        threads.append(threading.Thread(target=lambda: (deliver(run()), reached.set())))
        threads[-1].start()
        reached.wait()

    def delay(name, wait, skip=0):
        function, calls = getattr(os, name), []

        def call(descriptor, *values):
            if threading.current_thread() not in threads:
                return function(descriptor, *values)
            calls.append(descriptor)
            # The kernel also keeps a file open during a call.
            descriptor = os.dup(descriptor)
            try:
                if len(calls) == skip + 1:
                    reached.set()
                    wait()
                return function(descriptor, *values)
            finally:
                os.close(descriptor)

        monkeypatch.setattr(os, name, call)
        return lambda: [each.join() for each in threads]

    monkeypatch.setattr(DISKS, "start_thread", start_thread)
    monkeypatch.setattr(DISKS, "loop_timeout", 0.001)
    return delay


def test_the_event_loop_waits_for_a_slow_disk(tmp_path, delay):
    delay("fsync", lambda: time.sleep(0.1))
    files.write(tmp_path / "root", b"new")
    assert (tmp_path / "root").read_bytes() == b"new"


@pytest.mark.parametrize("write", [files.write, files.create])
def test_a_change_that_is_in_force_does_not_fail(tmp_path, delay, monkeypatch, write):
    monkeypatch.setattr(deadlines, "WRITE_TIMEOUT", 0.001)
    resumed = threading.Event()
    join = delay("fsync", lambda: resumed.wait(PATIENCE), skip=1)
    try:
        write(tmp_path / "ban", b"new")
        with pytest.raises(DiskStalled):
            files.remove(tmp_path / "ban")
    finally:
        resumed.set()
        join()
    assert (tmp_path / "ban").read_bytes() == b"new"


async def test_a_quota_counts_a_late_write_once(tmp_path, delay):
    plans, resumed = Allowance("plans", 100, period="day"), threading.Event()
    quotas = SharedQuotas(tmp_path / "quotas", lambda: 1e9)
    join = delay("write", lambda: resumed.wait(PATIENCE))
    for used in (10, 12):
        await quotas.request_leases(plans, [lease_report("alice", "a", used=used)])
    assert not (tmp_path / "quotas").read_bytes()
    resumed.set()
    join()
    assert (tmp_path / "quotas").read_bytes()
    await quotas.request_leases(plans, [lease_report("alice", "a", used=15)])
    assert quotas.used(plans) == SharedQuotas(tmp_path / "quotas", lambda: 1e9).used(plans) == {"alice": 15}
