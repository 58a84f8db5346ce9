"""The delay of a container's first lookup. tests/docker has the real engine."""

from __future__ import annotations

import os
import subprocess

import pytest
import trio

from meshd.app.docker import kernel
from meshd.app.docker.lookups import LookupGate


@pytest.fixture
async def gate(tmp_path, nursery):
    """This process is the container ``:/``, because each list of control groups contains these characters."""
    (tmp_path / ":").mkdir()
    for name in ("resolv.conf", "hosts"):
        (tmp_path / ":" / name).write_text(name)
    running = LookupGate(tmp_path)
    await nursery.start(running.run)
    running.hold(":/")
    if not running.holds(":/") or ":/" not in kernel.control_groups(os.getpid()):
        pytest.skip("needs root and fanotify")
    return running


async def read(gate, name):
    return await trio.Path(gate.directory / ":" / name).read_text()


async def test_only_the_lookup_waits_until_the_release(gate):
    results = []

    async def look_up():
        results.append(await read(gate, "resolv.conf"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(look_up)
        for _ in range(10):
            assert await read(gate, "hosts") == "hosts"
        assert not results
        gate.release(":/")
    assert results == ["resolv.conf"]


async def test_the_container_continues_after_the_timeout(gate):
    gate.timeout = 0
    assert await read(gate, "resolv.conf") == "resolv.conf"
    assert not gate.holds(":/")


async def test_after_the_start_only_the_lookup_needs_the_agent(gate):
    gate.narrow(":/")
    # This call blocks the gate, as a pause of the agent does.
    subprocess.run(["cat", gate.directory / ":/hosts"], check=True, timeout=30)  # noqa: ASYNC221
    gate.timeout = 0
    assert await read(gate, "resolv.conf") == "resolv.conf"
    assert not gate.holds(":/")
