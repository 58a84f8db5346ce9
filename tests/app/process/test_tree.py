"""A tree has all that a command has started, and nothing else."""

import itertools
import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from meshd.app.process import tree as tree_module
from meshd.app.process.sockets import LsofSockets, ProcSockets, parse_lsof
from meshd.app.process.tree import Process, ProcessTree, SharedRead, find_members, read_proc, run_ps
from meshd.net import linux
from meshd.net.address import Address
from meshd.net.linux import list_listeners
from tests.support.system.programs import needs_linux

needs_lsof = pytest.mark.skipif(shutil.which("lsof") is None, reason="needs lsof (Debian package lsof)")


def test_descendants_and_the_groups_that_they_lead():
    launcher, shell, sibling = Process(1, 0, 1, ""), Process(2, 1, 1, ""), Process(3, 1, 1, "")
    leader, orphan, grandchild = Process(4, 2, 4, ""), Process(5, 0, 4, ""), Process(6, 5, 6, "")
    processes = [launcher, shell, sibling, leader, orphan, grandchild]
    assert find_members(processes, [shell]) == {shell, leader, orphan, grandchild}


@pytest.mark.slow
@needs_linux
@pytest.mark.parametrize("source", [read_proc, run_ps])
def test_both_sources_know_this_process(source):
    assert (os.getpid(), os.getppid(), os.getpgrp()) in [process[:3] for process in source()]


@pytest.mark.slow
@needs_linux
@pytest.mark.parametrize("search", [ProcSockets, pytest.param(LsofSockets, marks=needs_lsof)])
async def test_the_port_of_a_process_that_has_lost_its_parent(search):
    code = "import socket, time; s = socket.create_server(('127.0.0.1', 0)); print(s.getsockname()[1]); time.sleep(60)"
    command = ["sh", "-c", '"$0" -u -c "$1" &', sys.executable, code]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as shell:  # noqa: ASYNC220
        tree = ProcessTree([shell.pid])
        try:
            shell.wait()
            address = Address("127.0.0.1", int(shell.stdout.readline()))
            assert await search(tree).find() == {address}
        finally:
            assert await tree.terminate(30)
        assert await search(tree).find() == set()


@pytest.mark.slow
@needs_linux
@pytest.mark.parametrize("search", [ProcSockets, pytest.param(LsofSockets, marks=needs_lsof)])
async def test_a_reserved_port_counts_until_the_tree_listens_itself(search):
    code = "import socket; input(); s = socket.create_server(('127.0.0.1', 0)); print(s.getsockname()[1]); input()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with (
        socket.create_server(("127.0.0.1", 0)) as container,
        subprocess.Popen([sys.executable, "-uSc", code], start_new_session=True, **pipes) as child,  # noqa: ASYNC220
    ):
        tree, published = ProcessTree([child.pid]), Address(*container.getsockname())
        sockets = search(tree, published.port)
        try:
            assert (await sockets.find(), await search(tree).find()) == ({published}, set())
            child.stdin.write(b"\n")
            own = Address("127.0.0.1", int(child.stdout.readline()))
            assert await sockets.find() == {own}
        finally:
            assert await tree.terminate(30)
        assert await sockets.find() == set()


STEPS = """
import os, socket
def step(port=0):
    print(port, flush=True)
    input()
def port_of(sock):
    return sock.getsockname()[1]
step()
server = socket.create_server(("127.0.0.1", 0))
step(port_of(server))
server.close()
server = socket.socket()
server.bind(("127.0.0.1", 0))
step()
server.listen()
step(port_of(server))
server.close()
step()
if os.fork() == 0:
    if os.fork() == 0:
        server = socket.create_server(("127.0.0.1", 0))
        step(port_of(server))
    os._exit(0)
os.wait()
os.read(os.pipe()[0], 1)
"""


@pytest.mark.slow
@needs_linux
@pytest.mark.skipif(not Path(f"/proc/self/task/{os.getpid()}/children").exists(), reason="needs CONFIG_PROC_CHILDREN")
async def test_idle_searches_rarely_read_the_machine_and_find_each_change(monkeypatch):
    reads = []
    monkeypatch.setattr(linux, "list_listeners", lambda: reads.append("listeners") or list_listeners())
    monkeypatch.setattr(tree_module, "read_proc", lambda: reads.append("processes") or read_proc())
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([sys.executable, "-Sc", STEPS], start_new_session=True, **pipes) as child:  # noqa: ASYNC220
        tree = ProcessTree([child.pid])
        search = ProcSockets(tree)
        try:
            for number in range(6):
                child.stdin.write(b"\n" * bool(number))
                port = int(child.stdout.readline())
                reads.clear()
                results = [await search.find(is_idle=True) for _ in range(100)]
                # Only a socket that was open before it listened needs more than one search.
                expected = {Address("127.0.0.1", port)} if port else set()
                assert results[-1 if number == 3 else 0] == expected
                assert len(reads) < 25
        finally:
            tree.send_signal(signal.SIGKILL)


@needs_linux
@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
@pytest.mark.parametrize(("is_dual", "host"), [(True, "0.0.0.0"), (False, "::")])
def test_a_socket_for_both_families_is_reached_with_ipv4(is_dual, host):
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=is_dual) as server:
        assert list_listeners()[os.fstat(server.fileno()).st_ino] == Address(host, server.getsockname()[1])


def test_the_output_of_lsof():
    output = "p1\nf3\ntIPv6\nn*:3000\nf4\ntIPv4\nn*:80\np2\nf3\ntIPv6\nn[::1]:5173\n"
    assert parse_lsof(output) == {Address("::", 3000), Address("0.0.0.0", 80), Address("::1", 5173)}


@pytest.mark.slow
async def test_a_system_without_a_list_of_processes_still_stops_the_child(monkeypatch):
    def fail(*_arguments, **_options):
        raise FileNotFoundError

    monkeypatch.setattr(Path, "readlink", fail)
    monkeypatch.setattr(subprocess, "run", fail)
    child = await trio.lowlevel.open_process(["sleep", "60"])
    ProcessTree([child.pid]).send_signal(signal.SIGTERM)
    assert await child.wait() == -signal.SIGTERM


async def test_tasks_that_ask_together_share_a_read_and_later_ones_do_not():
    shared, results = SharedRead(itertools.count().__next__), []

    async def ask():
        results.append(await shared.get())

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(ask)
    await ask()
    assert results == [0, 0, 0, 1]
