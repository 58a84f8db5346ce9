"""Disturbs a mesh in memory, and compares it with the mesh that the journey has left.

Three things must stay as they are: the results of the journey's last requests, the snapshot of each proxy, and what the
control plane reports. A snapshot's version is a hash of its content, so this also covers what no request has tried.
"""

from __future__ import annotations

import difflib
import pprint
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from contextlib import asynccontextmanager
from functools import partial

import attrs
import pytest
import trio

from meshd.app.control.backup.create import Installation, create_backup
from meshd.app.control.backup.location import Location
from meshd.app.control.backup.restore import Restore, RestoreOptions
from meshd.app.control.program import ControlPlane
from meshd.app.proxy.applier import SnapshotApplier
from meshd.app.settings import ListenAddress
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.grpc.wire import Code
from meshd.protocol.snapshot.root import Snapshot
from meshd.testing import Mesh, open_mesh
from meshd.testing.client import Client
from meshd.testing.processes import API, ControlProcess, ProxyProcess
from tests.support.disturbances.plan import NAMES, PAGE, LastPart, listed_files
from tests.support.fakes.etcd import FakeEtcd

MAX_REQUESTS = 4
REQUEST_TIMEOUT = 10.0
RETURN_TIME = 8.0
"""Seconds in which all proxies find a control plane that has returned."""
SILENCE_TIME = 35.0
"""Seconds after which a control plane has noticed each proxy that does not run."""
REPLICA = Address("10.0.0.2", API.port)


@attrs.frozen
class Result:
    """What a client sees. It leaves out the instance, which a load balancer chooses."""

    status: int = 0
    """0: there was no response."""
    is_forwarded: bool = False
    mtls: bool = False
    grpc_status: int | None = None

    @property
    def is_failure(self) -> bool:
        return not self.status or self.status >= 400 or bool(self.grpc_status)

    @property
    def is_limited(self) -> bool:
        return self.status == 429 or self.grpc_status == Code.RESOURCE_EXHAUSTED


Request = Callable[[], Awaitable[Result]]


class Recording:
    """The requests that a journey sends, and the snapshots that its proxies apply."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.requests: dict[Hashable, tuple[str, Request]] = {}
        self.snapshots: dict[object, list[Snapshot]] = {}
        """By the state directory of the proxy."""
        send, connect, apply = Client.send, Client.connect, SnapshotApplier.apply

        async def send_again(client, call, to, records) -> Result:
            answer = await send(client, call, to, records)
            return Result(answer.status, bool(answer.served_by), answer.mtls, answer.grpc_status)

        async def connect_again(client, to) -> Result:
            connection = await connect(client, to)
            try:
                with trio.move_on_after(0.5):
                    return Result(200 if await connection.receive() else 0)
                return Result(200)
            finally:
                connection.close()

        def note_send(client, call, to, records=None):
            self._note((client, repr(call), to), call.line, partial(send_again, client, call, to, records))
            return send(client, call, to, records)

        def note_connect(client, to):
            self._note((client, to), f"a connection to {to}", partial(connect_again, client, to))
            return connect(client, to)

        def note_apply(applier, snapshot) -> None:
            apply(applier, snapshot)
            self.snapshots.setdefault(applier._mode.settings.state, []).append(snapshot)

        monkeypatch.setattr(Client, "send", note_send)
        monkeypatch.setattr(Client, "connect", note_connect)
        monkeypatch.setattr(SnapshotApplier, "apply", note_apply)

    def _note(self, key: Hashable, text: str, request: Request) -> None:
        self.requests.pop(key, None)
        self.requests[key] = text, request


async def result_of(request: Request) -> Result:
    with trio.move_on_after(REQUEST_TIMEOUT):
        try:
            return await request()
        except MeshdError:
            return Result()
    return Result()


def difference(before: object, after: object) -> str:
    lines = (pprint.pformat(attrs.asdict(each)).splitlines() for each in (before, after))
    return "\n".join(list(difflib.unified_diff(*lines, lineterm=""))[:60])


class DisturbedMesh:
    """Has a method for each of ``NAMES``."""

    def __init__(self, mesh: Mesh, part: LastPart, recording: Recording, monkeypatch: pytest.MonkeyPatch) -> None:
        self.mesh, self.control = mesh, mesh.control
        self.proxies = [each for each in mesh.proxies if each.running]
        self._part, self._recording, self._monkeypatch = part, recording, monkeypatch
        self._results: list[tuple[str, Request, Result]] = []
        self._snapshots: dict[object, Snapshot] = {}
        self._report: object = None

    async def run(self) -> None:
        await self._observe()
        # A restore forgets silent proxies on purpose.
        is_complete = not self.control.components.nodes.silent.rows
        for name in self._part.choose([name for name in NAMES if is_complete or name != "restore"]):
            with self._part.noting(name):
                await getattr(self, name)()
                await self._check_all()

        directories = (self.control.state, *(proxy.program.settings.state for proxy in self.proxies))
        names = {path.name for directory in directories for path in directory.glob("[!.]*")}
        assert names <= listed_files(), f"add the new state to {PAGE}, with a scenario"

    # The checks.

    async def _observe(self) -> None:
        """Bring the mesh to rest, and note how it behaves."""
        mesh = self.mesh
        is_interrupted = not self.control.running or len(self.proxies) < len(mesh.proxies)
        if not self.control.running:
            await self.control.restart()
        await mesh.sleep(SILENCE_TIME if is_interrupted else 1)
        await self._settle()
        for text, request in list(self._recording.requests.values())[-MAX_REQUESTS:]:
            if not self._part.repeats_requests:
                break
            # The first attempt may use up the script of an application.
            _, *results = [await result_of(request) for _ in range(3)]
            if len(set(results)) == 1:
                self._results.append((text, request, results[0]))
        await mesh.sleep(1)
        self._snapshots = {proxy: applied[-1] for proxy, applied in self._recording.snapshots.items()}
        self._report = await self._read_report()

    async def _read_report(self) -> object:
        """What `meshd analyze` and `meshd proxy-status` show."""
        pipeline = self.control.program.pipeline
        current = await pipeline.current_findings()
        # A restart begins the grace period of delayed findings again.
        findings = sorted((each.code, each.resource) for each in current if each not in pipeline.delayed.findings)
        rows = [(each.name, each.address, each.status, each.healthy) for each in self.control.nodes]
        return findings, rows, sorted(each.node.name for each in self.control.components.nodes.silent.rows)

    async def _check_requests(self, *, may_fail: bool = False) -> None:
        """``may_fail``: a proxy is missing. Even then, no refused request may get through, and none may lose mutual TLS."""
        for text, request, expected in self._results:
            result = await result_of(request)
            # The repeated requests use up limits, and time refills them.
            is_limited = result.is_limited or expected.is_limited
            is_safe = result.is_failure or (not expected.is_failure and result.mtls == expected.mtls)
            assert result == expected or is_limited or (may_fail and is_safe), (text, expected, result)
        for check in () if may_fail else self._part.checks:
            await check()

    def _check_snapshots(self, *, only_last: bool = False) -> None:
        for proxy, applied in self._recording.snapshots.items():
            expected = self._snapshots[proxy]
            for snapshot in applied[-1:] if only_last else applied:
                if snapshot.version != expected.version:
                    pytest.fail(f"{proxy} got another configuration:\n{difference(expected, snapshot)}")

    async def _check_all(self) -> None:
        await self._settle()
        await self._check_requests()
        self._check_snapshots(only_last=True)
        if await self._read_report() != self._report:
            # A restarted proxy reports a silent source only after its first timeout.
            await self.mesh.sleep(SILENCE_TIME)
        assert await self._read_report() == self._report
        for check in self._part.final_checks:
            await check()

    async def _settle(self) -> None:
        with trio.move_on_after(60):
            while self.control.unsettled(self.proxies):  # noqa: ASYNC110 - it costs nothing on virtual time
                await trio.sleep(0.1)
        reason = self.control.unsettled(self.proxies)
        assert not reason, reason

    async def _keep_checking(self, seconds: float) -> None:
        """Send the requests at once, and then after growing pauses."""
        end, pause = trio.current_time() + seconds, 0.1
        while True:
            await self._check_requests()
            if trio.current_time() >= end:
                return
            await trio.sleep_until(min(end, trio.current_time() + pause))
            pause *= 6

    @asynccontextmanager
    async def _unnoticed(self, seconds: float = RETURN_TIME) -> AsyncIterator[None]:
        """No proxy may get another configuration in this block or after it, not even for a moment."""
        for applied in self._recording.snapshots.values():
            del applied[:-1]
        yield
        await self._keep_checking(seconds)
        self._check_snapshots()

    async def _end(self, process: ControlProcess | ProxyProcess) -> None:
        await self._part.rng.choice((process.stop, process.kill))()

    async def _wait_serving(self) -> None:
        """Wait until callers know the restarted proxies. A sidecar probes its application first."""
        for proxy in self.proxies:
            await proxy.ready()
        with trio.move_on_after(60):
            while True:
                await trio.sleep(0.25)
                last = {proxy: applied[-1].version for proxy, applied in self._recording.snapshots.items()}
                is_same = all(last[proxy] == snapshot.version for proxy, snapshot in self._snapshots.items())
                if is_same and not self.control.unsettled(self.proxies):
                    return

    # The disturbances.

    async def control_stop(self) -> None:
        async with self._unnoticed():
            await self.control.stop()
            await self._check_requests()
            self.control.start()

    async def control_kill(self) -> None:
        """The outage is so long that the proxies return at different times."""
        async with self._unnoticed(RETURN_TIME if self._part.is_sample else SILENCE_TIME):
            await self.control.kill()
            await self._keep_checking(RETURN_TIME)
            self.control.start()

    async def each_proxy(self) -> None:
        for proxy in self.proxies:
            await self._end(proxy)
            await self._check_requests(may_fail=True)
            proxy.start()
            await self._check_requests(may_fail=True)
            await self._wait_serving()
            await self._check_requests()

    async def without_control(self) -> None:
        """Each proxy has only its disk."""
        await self.control.kill()
        for proxy in self.proxies:
            await self._end(proxy)
            proxy.start()
        for proxy in self.proxies:
            await proxy.ready()
        await self._check_requests()
        self._check_snapshots(only_last=True)
        self.control.start()
        await self._wait_serving()

    async def everything(self) -> None:
        rng, processes = self._part.rng, [self.control, *self.proxies]
        for process in rng.sample(processes, len(processes)):
            await self._end(process)
            await trio.sleep(rng.choice((0, 0.1, 1)))
        for process in rng.sample(processes, len(processes)):
            process.start()
            await trio.sleep(rng.choice((0, 0.1, 2)))
            await self._check_requests(may_fail=True)
        await self._wait_serving()

    async def reload(self) -> None:
        async with self._unnoticed(1):
            for process in (self.control, *self.proxies):
                process.program.reload()

    async def restore(self) -> None:
        """`meshd backup`, the loss of the machine, and `meshd restore`."""
        store, deps = self.mesh.directory / "store", self.control.components._startup.deps
        store.mkdir(exist_ok=True)
        installation = Installation(self.control.state, Location(store))
        async with self._unnoticed():
            backup = await create_backup(installation, deps)
            await self.control.kill()
            shutil.rmtree(self.control.state)
            options = RestoreOptions(report=lambda _: None, keep=lambda _: None, suffix="old")
            await Restore(backup, installation, options, deps).run()
            self.control.start()

    async def replica(self) -> None:
        """A control plane on a new machine takes over at its start, while the proxies look for it at different times."""
        await self.control.stop()
        replica = add_replica(self.mesh, self._monkeypatch)
        await self.control.restart()
        for proxy in self.proxies:
            await proxy.restart()
        await self._wait_serving()
        async with self._unnoticed():
            await self._keep_checking(RETURN_TIME)
            replica.start()
            await replica.ready()
            await self._end(self.control)
            self.control = self.mesh.control = replica


def add_replica(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> ControlProcess:
    """Follow docs/operate/high-availability.md with etcd. Each program gets its new flags at its next start."""
    first, key = mesh.control, mesh.directory / "state.key"
    key.write_text("A" * 43 + "=")
    shared = attrs.evolve(first._make().settings, store=FakeEtcd().install(monkeypatch), state_key=key)
    host = mesh._machines.host(REPLICA.host, "replica")
    second = ControlProcess(mesh.store, mesh.directory / "replica", host, trust_domain="", certificate_ttl=0)
    own = attrs.evolve(shared, state=second.state, listen=ListenAddress(REPLICA), console=ListenAddress(None))
    first._make, second._make = (partial(ControlPlane, settings, mesh.store) for settings in (shared, own))
    access = first.access
    first.access = lambda *account: attrs.evolve(access(*account), url=f"https://{API},https://{REPLICA}")
    return second


def disturbing(part: LastPart, monkeypatch: pytest.MonkeyPatch):
    """Return an ``open_mesh`` whose meshes get the last part."""
    recording = Recording(monkeypatch)

    @asynccontextmanager
    async def open_disturbed_mesh(*arguments, **options) -> AsyncIterator[Mesh]:
        async with open_mesh(*arguments, **options) as mesh:
            yield mesh
            if part.begin():
                await DisturbedMesh(mesh, part, recording, monkeypatch).run()

    return open_disturbed_mesh
