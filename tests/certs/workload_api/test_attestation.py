"""Who calls: found by the kernel's word and by /proc, a real one and one of files."""

from __future__ import annotations

import hashlib
import os
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import attrs
import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshd.certs.workload_api import attestation
from meshd.certs.workload_api.attestation import (
    MAX_CONCURRENT_CALLERS,
    AttestationThreads,
    AttestedCaller,
    Attestor,
    Peer,
    Process,
    ProgramHashes,
    UnknownCaller,
    units_of,
)
from meshd.certs.workload_api.messages import WORKLOAD
from meshd.errors import IdentityError
from meshd.net.grpc.calls import call_unary
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.log_limit import LogLimit
from meshd.net.timers import Timers
from meshd.protocol.messages.node import Entry, Selectors
from tests.support.fakes.workload_api import ConnectCaller, FakeKeyring, call
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

STAT = "{pid} (a )b) S 1 " + "0 " * 17 + "{start} 0 0\n"
STATUS = "Name:\tweb\nUid:\t{uid}\t{uid}\t{uid}\t{uid}\nGid:\t7\t7\t7\t7\nGroups:\t7 1001 \n"


class Proc:
    """A /proc with one process, number 70, of user 1000."""

    def __init__(self, root: Path) -> None:
        self.root, self.folder, self.program = root, root / "70", root / "web"
        self.folder.mkdir()
        self.program.write_bytes(b"ELF")
        (self.folder / "exe").symlink_to(self.program)
        self.write("cgroup", "0::/system.slice/web.service\n")
        self.become(uid=1000, start=500)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)

    def become(self, *, uid: int, start: int) -> None:
        self.write("stat", STAT.format(pid=70, start=start))
        self.write("status", STATUS.format(uid=uid))

    def peer(self) -> Peer:
        return Peer(70, 1000, 7, proc=self.root)


@pytest.fixture
def proc(tmp_path: Path) -> Proc:
    return Proc(tmp_path)


def test_all_that_is_told_of_a_caller(proc: Proc) -> None:
    caller = proc.peer().read_caller()
    assert (caller.pid, caller.uid, caller.gid, caller.groups) == (70, 1000, 7, {7, 1001})
    assert (caller.path, caller.units, caller.sha256) == (str(proc.program), {"system.slice", "web.service"}, None)


def test_what_cannot_be_read_is_not_known(proc: Proc) -> None:
    (proc.folder / "cgroup").unlink()
    (proc.folder / "exe").unlink()
    caller = proc.peer().read_caller()
    assert (caller.uid, caller.path, caller.units) == (1000, None, None)


def test_a_name_in_mounts_of_its_own_is_not_believed(proc: Proc) -> None:
    # As seen from outside: the link's text is a path of ours, and what it leads to is another file.
    peer = proc.peer()
    (proc.folder / "exe").unlink()
    proc.program.rename(proc.root / "moved")
    (proc.folder / "exe").symlink_to(proc.program)
    assert peer.read_caller().path is None


@pytest.mark.parametrize(("uid", "start"), [(1000, 501), (0, 500)], ids=["number used again", "another user"])
def test_another_process_is_not_taken_for_the_caller(proc: Proc, uid: int, start: int) -> None:
    peer = proc.peer()
    proc.become(uid=uid, start=start)
    with pytest.raises(IdentityError, match="the calling process has ended"):
        peer.read_caller()


def test_a_stream_does_not_outlast_its_process(proc: Proc) -> None:
    peer, attestor = proc.peer(), Attestor(ProgramHashes(time.time))
    before = attestor.attest(peer, ()).caller
    proc.become(uid=1000, start=501)
    with pytest.raises(IdentityError, match="the calling process has ended"):
        attestor.attest(peer, (), before)


def test_a_caller_that_has_gone(proc: Proc) -> None:
    peer = proc.peer()
    for name in ("stat", "status"):
        (proc.folder / name).unlink()
    with pytest.raises(IdentityError, match="has ended"):
        peer.read_caller()
    with pytest.raises(IdentityError, match="has ended"):
        proc.peer()


def test_this_very_process() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        peer = Peer.of(ours)
        caller = peer.read_caller()
        peer.close()
        peer.close()
    assert (caller.pid, caller.uid, caller.gid) == (os.getpid(), os.geteuid(), os.getegid())
    assert caller.groups == set(os.getgroups())
    assert Path(str(caller.path)).samefile(sys.executable)


def test_where_proc_is_hidden_the_kernels_word_remains(tmp_path: Path) -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        peer = Peer.of(ours, tmp_path)
        caller = peer.read_caller()
        peer.close()
    assert (caller.uid, caller.gid, caller.groups, caller.path, caller.units) == (
        os.geteuid(),
        os.getegid(),
        None,
        None,
        None,
    )


def test_a_real_process_that_ends(tmp_path: Path) -> None:
    path = str(tmp_path / "door")
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(path)
        listening.listen()
        code = f"import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect({path!r}); sys.stdin.read()"
        with subprocess.Popen([sys.executable, "-S", "-c", code], stdin=subprocess.PIPE) as process:
            accepted, _ = listening.accept()
            with accepted:
                peer = Peer.of(accepted)
                assert peer.read_caller().pid == process.pid
                process.communicate()
                with pytest.raises(IdentityError, match="has ended"):
                    peer.read_caller()
                peer.close()
                with pytest.raises(IdentityError, match="has ended"):
                    Peer.of(accepted)


@pytest.mark.parametrize(
    ("cgroups", "units"),
    [
        ("0::/system.slice/web.service\n", "system.slice web.service"),
        ("0::/system.slice/system-web.slice/web@1.service/b.service\n", "system.slice system-web.slice web@1.service"),
        ("0::/user.slice/user@1000.service/app.slice/web.service\n", "user.slice user@1000.service"),
        ("4:memory:/x.service\n1:name=systemd:/system.slice/web.service\n0::/\n", "system.slice web.service"),
        ("1:name=systemd:/\n0::/system.slice/web.service\n", ""),
        ("0::/docker-0123.scope/web.service\n", "docker-0123.scope"),
        ("0::/kubepods/pod1/web.service\n", ""),
        ("0::/../../web.service\n", None),
        ("4:memory:/web.service\n", None),
        ("", None),
        *((f"0::/own.scope/a{end}0::/system.slice/web.service\n", "own.scope") for end in "\r\v\f\x1c\x85\u2028"),
    ],
)
def test_the_unit_is_the_outermost(cgroups: str, units: str | None) -> None:
    assert units_of(cgroups) == (None if units is None else set(units.split()))


# Callers of whom nobody can tell who they are.


def gone(folder: Path) -> AttestedCaller:
    """A process whose number is another's by now."""
    place = folder / "70"
    place.mkdir()
    (place / "stat").write_text("70 (web) S " + "0 " * 18 + "500 0")
    peer = Peer(70, os.geteuid(), 0, proc=folder)
    (place / "stat").write_text("70 (sh) S " + "0 " * 18 + "501 0")
    (place / "status").write_text(f"Uid:\t0\t{os.geteuid()}\t0\t0\n")
    return Process(
        peer, Attestor(ProgramHashes(time.time)), AttestationThreads().for_user(peer.uid), LogLimit(Timers())
    )


async def test_who_cannot_be_known_gets_nothing_and_may_ask_again(connect: ConnectCaller, tmp_path: Path) -> None:
    for caller, why in ((UnknownCaller("it is far away"), "far away"), (gone(tmp_path), "another process has its ID")):
        with pytest.raises(CallFailed, match=why) as caught:
            await call_unary(call(await connect(caller), "FetchX509SVID"), b"")
        assert caught.value.code is Code.UNAVAILABLE


@pytest.mark.parametrize(
    ("missing", "why"),
    [
        ({"trust_domain": ""}, "has not joined its mesh yet"),
        ({"has_entries": False, "entries": ()}, "has not received the identities of this machine"),
    ],
)
async def test_an_agent_that_knows_nothing_yet_refuses_nobody(
    connect: ConnectCaller, ring: FakeKeyring, tmp_path: Path, missing: dict[str, object], why: str
) -> None:
    ring.change(**missing)
    client = await connect(gone(tmp_path))
    for method in ("FetchX509SVID", "ValidateJWTSVID"):
        request = WORKLOAD.ValidateJWTSVIDRequest(audience="shop", svid="a.b.c").SerializeToString()
        with pytest.raises(CallFailed, match=why) as caught:
            await call_unary(call(client, method), request)
        assert caught.value.code is Code.UNAVAILABLE


# A program's hash is read once, and again when the file is another.


def test_a_hash_is_remembered_until_the_file_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now = [time.time() + 60]
    read = []
    known, file = ProgramHashes(lambda: now[0]), tmp_path / "web"

    def sha256() -> object:
        read.append(1)
        return hashlib.new("sha256")

    monkeypatch.setattr(attestation.hashlib, "sha256", sha256)
    file.write_bytes(b"one")
    one = hashlib.new("sha256", b"one").hexdigest()
    assert [known.hash_of(file), known.hash_of(file), len(read)] == [one, one, 1]
    # Another file, made with care to look the same.
    when = file.stat()
    file.write_bytes(b"two")
    os.utime(file, ns=(when.st_atime_ns, when.st_mtime_ns))
    assert known.hash_of(file) == hashlib.new("sha256", b"two").hexdigest()


def test_what_has_changed_just_now_is_read_again(tmp_path: Path) -> None:
    known, file = ProgramHashes(time.time), tmp_path / "web"
    file.write_bytes(b"one")
    assert known.hash_of(file)
    assert not known._known


def test_what_cannot_be_read_has_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    known, file = ProgramHashes(time.time), tmp_path / "web"
    assert known.hash_of(file) is None
    file.write_bytes(b"large")
    monkeypatch.setattr(attestation, "MAX_PROGRAM_SIZE", 4)
    assert known.hash_of(file) is None


def test_a_stream_gets_no_identity_of_a_program_that_its_process_starts_later(proc: Proc) -> None:
    peer, attestor = proc.peer(), Attestor(ProgramHashes(time.time))
    entries = (Entry("a", "spiffe://a/b", Selectors(sha256=(hashlib.sha256(b"ELF").hexdigest(),))),)
    assert attestor.attest(peer, entries, peer.read_caller()).entries
    assert not attestor.attest(peer, entries, attrs.evolve(peer.read_caller(), path="/other")).entries
    (proc.folder / "exe").unlink()
    proc.program.rename(proc.folder / "exe")
    assert not attestor.attest(peer, entries, peer.read_caller()).entries, "both paths are unknown"


async def test_the_slow_programs_of_one_user_do_not_block_another() -> None:
    threads, released = AttestationThreads(), threading.Event()
    try:
        for _ in range(MAX_CONCURRENT_CALLERS):
            # The caller gives up, but its thread still waits for the disk.
            async with trio.open_nursery() as nursery:
                nursery.start_soon(threads.for_user(1), released.wait)
                await wait_all_tasks_blocked()
                nursery.cancel_scope.cancel()
        with trio.fail_after(30):
            assert await threads.for_user(2)(lambda: "identified") == "identified"
    finally:
        released.set()
