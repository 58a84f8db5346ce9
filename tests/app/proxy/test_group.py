"""Real sidecars in one process: each has its own state, and they come, fail and go without disturbing each other."""

import gc
import io
import logging
import os
import threading
import weakref
from contextlib import closing
from pathlib import Path

import attrs
import pytest
import trio

from meshd.app.process import logs
from meshd.app.proxy import group
from meshd.app.proxy.group import SidecarGroup, SidecarOutput
from meshd.app.proxy.sidecar import create_sidecar
from meshd.app.settings import ListenAddress, Logging, SidecarSettings, Workload
from meshd.certs.storage import Keystore
from meshd.certs.x509.crypto import LocalKeyMaker
from meshd.errors import ProblemKind, StartError
from meshd.net.address import Address
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.headers import RequestHead
from meshd.net.owners import Owner, call_soon, process_problems, report_bug, run_job
from meshd.net.writes import WriteThread
from meshd.proxy.flags import Setting
from meshd.telemetry.logs.writer import SharedSink
from tests.support.fakes.backends import FakeUpstream, get_on
from tests.support.mesh.engine import ListSink
from tests.support.system.programs import PATIENCE, environment, eventually, needs_linux, running_control

pytestmark = pytest.mark.slow

ANY_PORT = ListenAddress(Address("127.0.0.1", 0), explicit=True)
DENY_WEB = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-web, namespace: default}
spec:
  selector: {matchLabels: {app: db}}
  action: DENY
  rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/web]}}]}]
"""


class Sidecar:
    """A sidecar of the group, with an application that responds with its name."""

    def __init__(self, process, name, app, **settings):
        ports = dict.fromkeys(("inbound", "outbound", "admin", "health", "stats"), ANY_PORT)
        workload = Workload(service=name)
        state = process.home / name
        self.program = create_sidecar(
            SidecarSettings(workload=workload, upstream=app, protocol="http", state=state, **ports | settings)
        )
        self.process, self.name, self.app = process, name, app
        self.lines = []
        self.scope = trio.CancelScope()
        self.ended = trio.Event()
        self.failure = None

    async def run(self):
        output = SidecarOutput(Logging(), self.lines.append, self.process.output.with_prefix(f"{self.name} | "))
        with self.scope:
            self.failure = await self.process.group.run(self.name, self._run, output)
        self.ended.set()

    async def _run(self, deps):
        self.problems = process_problems()
        async with trio.open_nursery() as self.nursery:
            await self.program.run(deps)

    def start_task(self, function, *arguments):
        """A new task has the context of its creator, and not that of its nursery."""
        self.nursery.parent_task.context.copy().run(self.nursery.start_soon, function, *arguments)

    async def stop(self):
        await self.program.drain()
        self.scope.cancel()
        await self.ended.wait()

    @property
    def engine(self):
        return self.program.proxy.parts.engine

    async def call(self, other=None):
        """A request to its own application, or one of that application to another sidecar's."""
        addresses = self.program.proxy.role.describe(self.engine.addresses)
        if other is None:
            return await self.process.request(addresses["virtualInbound"])
        host = f"{other.name}:{other.app.port}"
        return await self.process.request(addresses["virtualOutbound"], host)

    async def page(self, target, method="GET"):
        address = self.program.proxy.servers.addresses["admin"]
        return (await self.process.request(address, "localhost", target, method)).body.decode()

    async def total(self, metric):
        lines = (await self.page("/stats/prometheus")).splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith((f"{metric} ", metric + "{")))

    async def wait_knows(self, *others):
        def knows(other):
            endpoints = self.engine.config.snapshot.endpoints
            return any(f"|{other.name}." in each.cluster and each.endpoints for each in endpoints)

        await eventually(lambda: all(map(knows, others)))


class Process:
    def __init__(self, deps, nursery, home):
        self.deps, self.nursery, self.home = deps, nursery, home
        # This process must not freeze the objects of other tests.
        self.group = SidecarGroup(attrs.evolve(deps, on_loaded=lambda: None, key_maker=LocalKeyMaker()))
        self.sink = ListSink()
        self.output = SharedSink(self.sink)
        self.apps = {}

    async def request(self, address, host="example.com", target="/", method="GET"):
        with closing(await self.deps.network.connect(Address.parse(address))) as connection:
            return await get_on(
                H1ClientConnection(connection), RequestHead(method.encode(), target.encode(), host.encode())
            )

    async def start(self, name, **settings):
        if name not in self.apps:
            self.apps[name] = await self.nursery.start(FakeUpstream(name).run, self.deps.network, ANY_PORT.address)
        sidecar = Sidecar(self, name, self.apps[name], **settings)
        self.nursery.start_soon(sidecar.run)
        await eventually(lambda: sidecar.ended.is_set() or any("INFO ready" in line for line in sidecar.lines))
        return sidecar


@pytest.fixture
def process_log():
    root, meshd = logging.getLogger(), logging.getLogger("meshd")
    stream = io.StringIO()
    handler, level = logs.LogHandler(stream), meshd.level
    handler.setFormatter(logs.TextFormatter())
    root.addHandler(handler)
    meshd.setLevel(logging.INFO)
    yield stream
    root.removeHandler(handler)
    meshd.setLevel(level)


@pytest.fixture
async def process(deps, nursery, tmp_path, monkeypatch, process_log):
    monkeypatch.setattr(os, "environ", environment(tmp_path))
    return Process(deps, nursery, tmp_path)


async def test_each_has_its_own_metrics_and_logs(process, process_log):
    web, db = await process.start("web"), await process.start("db")
    assert [(await each.call()).body for each in (web, web, db)] == [b"web", b"web", b"db"]
    assert [await each.total("istio_requests_total") for each in (web, db)] == [2, 1]
    for each in (web, db):
        await each.program.proxy.flush_access_log()
        (ready,) = (line for line in each.lines if "INFO ready" in line)
        assert each.program.proxy.servers.addresses["admin"] in ready
    rows = [line.split(" | ", 1) for line in process.sink.data.decode().splitlines()]
    assert sorted(name for name, line in rows if f'"{process.apps[name]}"' in line) == ["db", "web", "web"]
    assert process_log.getvalue() == ""


async def test_each_has_its_own_log_levels(process, process_log):
    web, db = await process.start("web"), await process.start("db")
    await web.page("/logging?level=debug", "POST")
    assert ["debug" in await each.page("/logging", "POST") for each in (web, db)] == [True, False]

    async def log():
        logging.getLogger("meshd.proxy").debug("a detail")

    await log()
    for each in (db, web):
        each.start_task(log)
    await eventually(lambda: any("a detail" in line for line in web.lines))
    await web.stop()
    assert "a detail" not in "".join(db.lines) + process_log.getvalue()
    assert not logging.getLogger("meshd.proxy").isEnabledFor(logging.DEBUG)


def fail(*_):
    raise ZeroDivisionError


class Aborted:
    def abort(self, error):
        pass


async def fail_in_job(_deps):
    failures = [fail]

    async def job():
        if failures:
            failures.pop()()

    await run_job(job)


async def fail_in_timer(deps):
    deps.timers.after(0, fail, Aborted())


async def fail_in_shared_timer(deps):
    deps.shared.poller.timers.after(0, fail, Aborted())


async def fail_in_callback(_deps):
    call_soon(fail, Aborted())


async def fail_in_write(_deps):
    thread = WriteThread()
    thread.enabled = True
    thread.submit("", fail)
    thread.close()


@pytest.mark.parametrize("bug", [fail_in_job, fail_in_timer, fail_in_shared_timer, fail_in_callback, fail_in_write])
async def test_a_bug_is_reported_for_its_sidecar_only(process, process_log, expected_bugs, bug):
    web, db = await process.start("web"), await process.start("db")
    db.start_task(bug, db.program.proxy.parts.deps)
    await eventually(lambda: db.program.proxy.parts.status.diagnostics.problems)
    assert [each.kind for each in db.problems.rows()] == [ProblemKind.BUG]
    assert web.problems.rows() == process_problems().rows() == []
    assert [await each.total("meshd_bugs_total") for each in (web, db)] == [0, 1]
    assert ["ZeroDivisionError" in "".join(each.lines) for each in (web, db)] == [False, True]
    assert [(await each.call()).status for each in (web, db)] == [200, 200]
    assert process_log.getvalue() == ""


async def test_a_bug_in_a_main_task_ends_only_its_sidecar(process, expected_bugs):
    web, db = await process.start("web"), await process.start("db")

    async def crash():
        fail()

    db.start_task(crash)
    await db.ended.wait()
    assert str(db.failure) == "a bug in meshd has ended the sidecar"
    assert "the sidecar db" in "".join(db.lines)
    assert ((await web.call()).status, web.problems.rows()) == (200, [])
    assert (await (await process.start("db")).call()).status == 200


async def test_a_bug_of_the_process_is_shown_by_all_and_counted_once(process, expected_bugs):
    sidecars = await process.start("web"), await process.start("db")
    report_bug(ZeroDivisionError(), Owner.JOB)
    assert [len(each.problems.rows()) for each in sidecars] == [1, 1]
    assert sum([await each.total("meshd_bugs_total") for each in sidecars]) == 1


async def test_a_failed_start_is_returned(process, expected_bugs):
    web = await process.start("web")
    taken = ListenAddress(Address.parse(web.program.proxy.servers.addresses["admin"]), explicit=True)
    db = await process.start("db", admin=taken)
    assert isinstance(db.failure, StartError)
    assert "--admin" in str(db.failure)
    assert expected_bugs() == ""
    failure = await process.group.run("bug", fail, SidecarOutput(Logging(), db.lines.append))
    assert isinstance(failure, StartError)
    assert ((await web.call()).status, web.problems.rows()) == (200, [])


@needs_linux
async def test_they_have_one_memory_limit(process):
    web = await process.start("web")
    db = await process.start("db", limits=(Setting("memory", 2**40),))
    monitor = web.engine._monitor
    assert db.engine._monitor is monitor
    assert 0 < monitor.limit <= 2**40


def test_sidecars_do_not_replace_each_others_writes(tmp_path, monkeypatch):
    thread = WriteThread()
    thread.enabled = True
    monkeypatch.setattr("meshd.certs.storage.STATE_WRITES", thread)
    keystores = [Keystore.open(tmp_path / name) for name in ("web", "db")]
    resumed = threading.Event()
    thread.submit("slow", lambda: resumed.wait(PATIENCE))
    for keystore in keystores:
        keystore.save_compared_names(keystore.directory.name.encode())
    resumed.set()
    for keystore in keystores:
        keystore.close()
    thread.close()
    assert [keystore.load_compared_names() for keystore in keystores] == [b"web", b"db"]


@pytest.fixture
def control(tmp_path):
    with running_control(tmp_path, config=DENY_WEB) as control:
        yield control


async def test_each_has_its_own_identity_and_configuration(control, process, tmp_path):
    web, api, db = [await process.start(name) for name in ("web", "api", "db")]
    for each in (web, api, db):
        await each.wait_knows(web, api, db)
    assert [(await each.call(db)).status for each in (web, api)] == [403, 200]
    assert (await web.call(api)).status == 200
    identities = [each.program.proxy.parts.credentials.identity.current for each in (web, api, db)]
    assert [each.spiffe_id.rpartition("/")[2] for each in identities] == ["web", "api", "db"]
    assert len({each.key_pem for each in identities}) == 3

    # Equal parts exist once.
    first, second = ({each.name: each for each in sidecar.engine.config.snapshot.clusters} for sidecar in (web, api))
    equal = [name for name in first if first[name] == second.get(name)]
    assert equal
    assert all(first[name] is second[name] for name in equal)

    # The last one has taken most parts from the others, and restarts without them and without the control plane.
    await eventually(lambda: db.program.proxy.source.agent._poller._unsaved is None)
    version = db.engine.config.snapshot.version
    await trio.to_thread.run_sync(control.kill)
    for each in (web, api, db):
        each.scope.cancel()
        await each.ended.wait()
    process.group = Process(process.deps, process.nursery, tmp_path).group
    assert (await process.start("db")).engine.config.snapshot.version == version


def count_descriptors():
    return len(list(Path("/dev/fd").iterdir()))


async def test_a_sidecar_that_has_left_leaves_nothing(control, process, monkeypatch):
    monkeypatch.setattr(group, "COLLECTION_DELAY", 0.05)
    web = await process.start("web")

    async def come_and_go():
        api = await process.start("api")
        await api.wait_knows(web)
        await web.wait_knows(api)
        assert [(await api.call(web)).status, (await web.call(api)).status] == [200, 200]
        parts = api.program.proxy.parts
        left = [weakref.ref(each) for each in (api.engine, api.problems, parts.status.diagnostics, parts.deps.timers)]
        await api.stop()
        return left

    def count():
        tasks, nurseries = 0, [trio.lowlevel.current_root_task().child_nurseries[0]]
        for nursery in nurseries:
            tasks += len(nursery.child_tasks)
            nurseries += [child for task in nursery.child_tasks for child in task.child_nurseries]
        return tasks, count_descriptors(), sum(each.name == "writes" for each in threading.enumerate())

    counts = []
    gc.disable()
    try:
        for _ in range(3):
            left = await come_and_go()
            await eventually(lambda left=left: not any(each() for each in left))
            if counts:
                await eventually(lambda: all(now <= first for now, first in zip(count(), counts[0], strict=True)))
            counts.append(count())
    finally:
        gc.enable()
    assert (await web.call()).status == 200
