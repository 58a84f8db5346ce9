"""The delay of a container's first lookup. tests/docker has the real engine."""

from __future__ import annotations

import os
import stat
import subprocess

import pytest
import trio

from meshd.features.docker.capture.kernel import Kernel
from meshd.features.docker.capture.lookups import LookupGate
from meshd.net.shares import Slots
from tests.support.fakes.bugs import failing_once
from tests.support.system.programs import needs_linux

pytestmark = needs_linux


@pytest.fixture
async def gate(tmp_path, nursery):
    """This process is the container ``:/``, because each list of control groups contains these characters."""
    (tmp_path / ":").mkdir()
    (tmp_path / ":/hosts").write_text("hosts")
    running = LookupGate(Kernel(), tmp_path)
    await nursery.start(running.run)
    running.hold(":/", is_new=True)
    if not running.holds(":/") or ":/" not in running.kernel.control_groups(os.getpid()):
        pytest.skip("needs root and fanotify")
    await trio.Path(tmp_path / ":/resolv.conf").write_text("resolv.conf")
    return running


async def read(gate, name):
    """Read a file through another mount, as a container does."""
    done = await trio.run_process(["unshare", "--mount", "cat", gate.directory / ":" / name], capture_stdout=True)
    return done.stdout.decode()


async def test_only_the_lookup_waits_until_the_release(gate):
    results = []

    async def look_up():
        results.append(await read(gate, "resolv.conf"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(look_up)
        for _ in range(3):
            assert await read(gate, "hosts") == "hosts"
        assert not results
        gate.release(":/")
    assert results == ["resolv.conf"]


async def test_one_container_cannot_take_all_waiting_lookups(gate):
    slots = gate._waiting = Slots(9)
    finished = trio.Event()

    async def look_up():
        assert await read(gate, "resolv.conf") == "resolv.conf"
        finished.set()

    async with trio.open_nursery() as nursery:
        for _ in range(9):
            nursery.start_soon(look_up)
        await finished.wait()
        assert slots.held(":/") == 8
        gate.release(":/")
    assert slots.used == 0


async def test_the_container_continues_after_a_bug_and_after_the_timeout(gate, monkeypatch, expected_bugs):
    gate.timeout = 0
    monkeypatch.setattr(LookupGate, "_find_held", failing_once(LookupGate._find_held))
    assert await read(gate, "resolv.conf") == "resolv.conf"
    assert "Injected" in expected_bugs()
    assert await read(gate, "resolv.conf") == "resolv.conf"
    assert not gate.holds(":/")


async def test_the_engine_and_log_collectors_do_not_wait_for_an_agent_that_hangs(gate):
    script = "echo new >resolv.conf; cat resolv.conf; unshare --mount cat hosts"
    # This call blocks the gate, as a pause of the agent does.
    subprocess.run(["sh", "-ec", script], cwd=gate.directory / ":", check=True, timeout=30)  # noqa: ASYNC221
    assert gate.holds(":/")


async def test_a_container_gets_no_file_during_its_removal(gate):
    (gate.directory / "old").mkdir()
    gate.hold("old", is_new=False)
    assert not (gate.directory / "old/resolv.conf").exists()


async def test_all_users_can_read_the_file_that_the_agent_creates(gate):
    (gate.directory / "new").mkdir()
    before = os.umask(0o077)
    gate.hold("new", is_new=True)
    os.umask(before)
    assert stat.S_IMODE((gate.directory / "new/resolv.conf").stat().st_mode) == 0o644
