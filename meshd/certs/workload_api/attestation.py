"""Workload attestation: finds the process at the other end of a Unix socket, its user and its program, and the identities that it may have.

The kernel reports the process that has *connected* (``SO_PEERCRED``). All other properties are read from the process
that has this ID now. Process IDs are used again, so the process is identified by a file descriptor (``pidfd``, Linux
5.3), or by its start time. The properties are only valid if it was the same process before and after reading.

The agent cannot detect that a program passes its connection to another program, or replaces itself by one (``exec``).
Both programs belong to the same user, and each could also read the memory of the other. Use different users to
separate programs.

Between two calls, a process may start another program. Within a call, the identity of the caller does not change.
"""

from __future__ import annotations

import errno
import grp
import hashlib
import logging
import os
import pwd
import select
import socket
import struct
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol, cast
from weakref import WeakValueDictionary

import attrs
import trio

from meshd.caches import put_newest
from meshd.certs.workload_api.identities import KeyringSnapshot
from meshd.certs.workload_api.selectors import Caller, entries_for, needs_hash, needs_names
from meshd.errors import IdentityError
from meshd.net.abc import Work
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.log_limit import LogLimit
from meshd.protocol.messages.node import Entry
from meshd.units import MIB, SECONDS

log = logging.getLogger(__name__)

PROC = Path("/proc")
MAX_PROC_FILE_SIZE = 64 * 1024
"""The number of bytes that are read from a file of /proc. A process may have 65,536 groups, which need more: such a
caller is rejected."""

UNIT_SUFFIXES = (".service", ".scope", ".socket", ".slice")
"""The types of units that have processes."""

_CREDENTIALS = struct.Struct("iii")
"""``struct ucred``: process, user, group (unix(7), SO_PEERCRED)."""
_PEER_PIDFD = {"x86_64": 77, "aarch64": 77}.get(os.uname().machine)
"""``SO_PEERPIDFD`` (Linux 6.5); it has a different number on some other architectures."""


class Peer:
    """A connected process.

    Created when the connection is accepted. The owner must close it together with the connection.

    Raises:
        IdentityError: the process has ended, or is not visible.
    """

    def __init__(self, pid: int, uid: int, gid: int, *, pidfd: int = -1, proc: Path = PROC) -> None:
        self.pid = pid
        self.uid = uid
        self.gid = gid
        self._folder = proc / str(pid)
        self._pidfd = pidfd
        self._started = self._start_time()
        if not self._started and pidfd < 0:
            raise IdentityError("the calling process has ended, or /proc hides it from the agent's user")
        # New kernels return a descriptor even for a process that has ended.
        self.check()

    @classmethod
    def of(cls, sock: socket.socket, proc: Path = PROC) -> Peer:
        """Return the process that has connected to this socket.

        Raises:
            IdentityError: as for the class.
        """
        pid, uid, gid = _CREDENTIALS.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))  # type: ignore[attr-defined, unused-ignore]
        if pid <= 0:
            raise IdentityError("the calling process is not visible: it is in another PID namespace than the agent")
        pidfd = _open_pidfd(sock, pid)
        try:
            return cls(pid, uid, gid, pidfd=pidfd, proc=proc)
        except IdentityError:
            _close(pidfd)
            raise

    def close(self) -> None:
        """Close the descriptor. Idempotent."""
        pidfd, self._pidfd = self._pidfd, -1
        _close(pidfd)

    def read_caller(self) -> Caller:
        """Return the present properties.

        Raises:
            IdentityError: the process has ended.
        """
        text = self._read("status")
        status = _fields(text or "")
        # Real, effective, saved and file system user (proc(5)). If /proc is hidden (hidepid), only the kernel's report
        # is available.
        if (text is not None or self._pidfd < 0) and status.get("Uid", [""] * 2)[1] != str(self.uid):
            raise IdentityError("the calling process has ended, or its user has changed since it connected")
        groups = frozenset(map(int, status["Groups"])) if "Groups" in status else None
        caller = Caller(self.pid, self.uid, self.gid, groups, self._path(), self._units())
        self.check()
        return caller

    def check(self) -> None:
        """Check that everything read so far belongs to this process.

        Raises:
            IdentityError: it has ended, and another process may have its ID.
        """
        if self._pidfd >= 0:
            if _has_ended(self._pidfd):
                raise IdentityError("the calling process has ended")
        elif self._start_time() != self._started:
            raise IdentityError("the calling process has ended, and another process has its ID")

    @property
    def program(self) -> Path:
        """A path for opening its program, even if the file was deleted or is in a container."""
        return self._folder / "exe"

    def _start_time(self) -> str:
        """Return when the process with this ID started, "" if this cannot be read."""
        # After the last ")" of the name, the 20th field is the start time (proc(5), field 22).
        fields = (self._read("stat") or "").rpartition(")")[2].split()
        return fields[19] if len(fields) > 19 else ""

    def _path(self) -> str | None:
        try:
            path = os.readlink(self.program)  # noqa: PTH115 - a path that ends in a slash or dot stays what it is
            # A process can give a program any path in its own mount namespace. The path must lead to the same file
            # here.
            return path if Path(path).samefile(self.program) else None
        except (OSError, ValueError):
            return None

    def _units(self) -> frozenset[str] | None:
        text = self._read("cgroup")
        return None if text is None else units_of(text)

    def _read(self, name: str) -> str | None:
        try:
            with (self._folder / name).open("rb") as file:
                data = file.read(MAX_PROC_FILE_SIZE + 1)
        except OSError:
            return None
        return data.decode("utf-8", "surrogateescape") if len(data) <= MAX_PROC_FILE_SIZE else None


def units_of(cgroups: str) -> frozenset[str] | None:
    """Return the systemd unit of a process and its slices, from ``/proc/PID/cgroup``; None if unknown.

    The outermost unit counts, because the user may have created the inner ones (a user's own services are all in
    ``user@1000.service``).
    """
    paths: dict[str, str] = {}
    # Users name their own cgroups, and the kernel forbids only this one of the characters at which Python ends a line.
    for line in filter(None, cgroups.split("\n")):
        _, _, rest = line.partition(":")
        controllers, _, path = rest.partition(":")
        paths[controllers] = path
    # If both hierarchies are mounted, systemd uses the old one.
    path = paths.get("name=systemd") or paths.get("", "/..")
    if "/.." in path:
        # The unit is outside our own view.
        return None
    units = set()
    for each in path.split("/")[1:]:
        name = each.removeprefix("_")
        if name.endswith(UNIT_SUFFIXES):
            units.add(name)
        if not name.endswith(".slice"):
            break
    return frozenset(units)


def _fields(status: str) -> dict[str, list[str]]:
    """Return the fields of ``/proc/PID/status`` by name."""
    lines = (line.partition(":") for line in status.split("\n"))
    return {name: value.split() for name, _, value in lines}


def _open_pidfd(sock: socket.socket, pid: int) -> int:
    """Return a descriptor of the process, -1 if the system does not support them.

    Raises:
        IdentityError: the process has ended.
    """
    if _PEER_PIDFD is not None:
        try:
            return sock.getsockopt(socket.SOL_SOCKET, _PEER_PIDFD)
        except OSError as error:
            if error.errno != errno.ENOPROTOOPT:
                raise IdentityError("the calling process has ended") from error
    try:
        return os.pidfd_open(pid)  # type: ignore[attr-defined, no-any-return, unused-ignore]
    except (OSError, AttributeError):
        return -1


def _has_ended(pidfd: int) -> bool:
    poller = select.poll()
    poller.register(pidfd, select.POLLIN)
    return bool(poller.poll(0))


def _close(descriptor: int) -> None:
    if descriptor >= 0:
        os.close(descriptor)


MAX_PROGRAM_SIZE = 512 * MIB
"""The largest file that is read (SPIRE's ``workload_size_limit`` has no bound by default)."""
MAX_CACHED_HASHES = 256
MIN_FILE_AGE = 2 * SECONDS
"""A file that was changed within this time may change again with the same timestamp, because file system clocks are
coarse."""


class _FileVersion(NamedTuple):
    device: int
    inode: int
    size: int
    ctime_ns: int


@attrs.define(eq=False)
class ProgramHashes:
    """Hashes of programs, cached while the files do not change. Several threads may use it.

    ``wall_clock`` returns seconds since the epoch.
    """

    wall_clock: Callable[[], float]
    # The oldest hash is first. Every change is atomic for other threads.
    _known: dict[_FileVersion, str] = attrs.field(factory=dict, init=False)

    def hash_of(self, program: Path) -> str | None:
        """Return the hash of a file, hexadecimal; None if it cannot be read, is too large, or changes. Blocks."""
        try:
            with program.open("rb", buffering=0) as file:
                version = _version(file.fileno())
                cached = self._known.get(version)
                if cached is not None or version.size > MAX_PROGRAM_SIZE:
                    return cached
                digest = hashlib.sha256()
                while data := file.read(MIB):
                    digest.update(data)
                    if file.tell() > MAX_PROGRAM_SIZE:
                        return None
                if _version(file.fileno()) != version:
                    return None
        except OSError:
            return None
        sha256 = digest.hexdigest()
        if version.ctime_ns / 1e9 < self.wall_clock() - MIN_FILE_AGE:
            put_newest(self._known, version, sha256, MAX_CACHED_HASHES)
        return sha256


def _version(descriptor: int) -> _FileVersion:
    status = os.fstat(descriptor)
    return _FileVersion(status.st_dev, status.st_ino, status.st_size, status.st_ctime_ns)


@attrs.frozen
class Attestation:
    """The entries of a caller, and its properties; None where these are not necessary."""

    entries: tuple[Entry, ...]
    caller: Caller | None = None


@attrs.frozen(eq=False)
class Attestor:
    """Reads the properties of a caller that the entries need. Several threads may use it."""

    programs: ProgramHashes

    def attest(self, peer: Peer, entries: Sequence[Entry], before: Caller | None = None) -> Attestation:
        """Return the entries of a process.

        Args:
            peer: The process.
            entries: The entries of its machine.
            before: Its properties when its call began. They stay valid, because the program's file may have been
                replaced since then.

        Raises:
            IdentityError: the process has ended.
        """
        caller = before or peer.read_caller()
        if caller.user is None and needs_names(entries):
            gids = (caller.groups or frozenset()) | {caller.gid}
            names = frozenset(name for name in map(_group, gids) if name)
            caller = attrs.evolve(caller, user=_user(peer.uid), group_names=names)
        # The process may run another program now.
        if caller.sha256 is None and needs_hash(caller, entries) and (before is None or _is_same_program(peer, before)):
            caller = attrs.evolve(caller, sha256=self.programs.hash_of(peer.program))
        # The process must still exist after its properties were read.
        peer.check()
        return Attestation(entries_for(caller, entries), caller)


def _is_same_program(peer: Peer, before: Caller) -> bool:
    path = peer.read_caller().path
    return path is not None and path == before.path


def _user(uid: int) -> str | None:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return None


def _group(gid: int) -> str | None:
    try:
        return grp.getgrgid(gid).gr_name
    except KeyError:
        return None


TIMEOUT = 30 * SECONDS
"""The time limit for identifying a caller. The program's file may be on a slow disk."""
MAX_CONCURRENT_CALLERS = 16
"""The number of callers that are identified at the same time. A file system that does not respond blocks one of
them."""
MAX_CONCURRENT_CALLERS_PER_USER = 4

NO_IDENTITY = "no identity issued"
"""The message of SPIRE, which clients look for."""


class AttestedCaller(Protocol):
    """The process at the other end of a connection."""

    async def attest(self, snapshot: KeyringSnapshot, before: Attestation | None = None) -> Attestation:
        """Return the caller's entries, at least one.

        Args:
            snapshot: The present data.
            before: The result at the beginning of the same call, if there is one.

        Raises:
            CallFailed: the caller has no entry, or cannot be identified.
        """
        ...


@attrs.define(eq=False)
class AttestationThreads:
    """Separate threads for identification. No user can take all of them."""

    _all: trio.CapacityLimiter = attrs.field(factory=lambda: trio.CapacityLimiter(MAX_CONCURRENT_CALLERS), init=False)
    _shares: WeakValueDictionary[int, _UserShare] = attrs.field(factory=WeakValueDictionary, init=False)

    def for_user(self, uid: int) -> Work:
        """Return the threads of one user."""
        share = cast("trio.CapacityLimiter", self._shares.setdefault(uid, _UserShare(self._all)))
        return lambda function: trio.to_thread.run_sync(function, abandon_on_cancel=True, limiter=share)


@attrs.frozen(eq=False)
class _UserShare:
    """A limiter for ``trio.to_thread``, which releases it only when the thread ends, also after a cancellation."""

    _all: trio.CapacityLimiter
    _own: trio.CapacityLimiter = attrs.field(factory=lambda: trio.CapacityLimiter(MAX_CONCURRENT_CALLERS_PER_USER))

    async def acquire_on_behalf_of(self, borrower: object) -> None:
        await self._own.acquire_on_behalf_of(borrower)
        try:
            await self._all.acquire_on_behalf_of(borrower)
        except BaseException:
            self._own.release_on_behalf_of(borrower)
            raise

    def release_on_behalf_of(self, borrower: object) -> None:
        self._all.release_on_behalf_of(borrower)
        self._own.release_on_behalf_of(borrower)


def check_ready(snapshot: KeyringSnapshot) -> None:
    """Raise ``CallFailed`` while the agent does not have the identities of its machine."""
    if not snapshot.trust_domain:
        raise CallFailed(Code.UNAVAILABLE, "the agent has not joined its mesh yet")
    if not snapshot.has_entries:
        raise CallFailed(
            Code.UNAVAILABLE, "the agent has not received the identities of this machine from the control plane yet"
        )


@attrs.frozen
class UnknownCaller:
    """A caller that cannot be identified (``AttestedCaller``)."""

    reason: str

    async def attest(self, snapshot: KeyringSnapshot, before: Attestation | None = None) -> Attestation:
        del snapshot, before
        raise CallFailed(Code.UNAVAILABLE, f"workload attestation failed: {self.reason}")


@attrs.frozen(eq=False)
class Process:
    """A process on this machine (``AttestedCaller``)."""

    peer: Peer
    attestor: Attestor
    work: Work
    log_limit: LogLimit

    async def attest(self, snapshot: KeyringSnapshot, before: Attestation | None = None) -> Attestation:
        check_ready(snapshot)
        last_caller = before.caller if before is not None else None
        try:
            with trio.fail_after(TIMEOUT):
                attestation = await self.work(lambda: self.attestor.attest(self.peer, snapshot.entries, last_caller))
        except (IdentityError, trio.TooSlowError) as error:
            reason = str(error) or f"the identification took longer than {TIMEOUT:.0f} s"
            self._warn("a caller cannot be identified", {"pid": self.peer.pid, "why": reason})
            raise CallFailed(Code.UNAVAILABLE, f"workload attestation failed: {reason}") from error
        if not attestation.entries:
            self._warn(
                "no WorkloadIdentity for this machine matches a calling process, so it has no identity",
                _selector_fields(attestation.caller),
            )
            raise CallFailed(Code.PERMISSION_DENIED, NO_IDENTITY)
        return attestation

    def _warn(self, message: str, extra: dict[str, object]) -> None:
        self.log_limit.log(log, logging.WARNING, message, extra=extra)


def _selector_fields(caller: Caller | None) -> dict[str, object]:
    """Return the properties of a caller in the words of selectors, to help operators find the difference."""
    assert caller is not None
    fields = attrs.asdict(caller, filter=lambda _, value: value not in (None, "", frozenset()))
    # In selectors, this name means the group's name.
    renamed = {"groups": "gids", "group_names": "groups"}
    return {
        renamed.get(name, name): sorted(value) if isinstance(value, frozenset) else value
        for name, value in fields.items()
    }
