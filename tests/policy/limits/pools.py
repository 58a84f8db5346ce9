"""The places that count a quota, each with the real code and with the events that it must survive."""

from __future__ import annotations

import time
from contextlib import closing
from functools import partial
from itertools import count
from socket import create_connection

import trio

from meshd.control.quotas.counters import QUOTAS_FILE, SharedQuotas
from meshd.control.replicas.quotas import QuotaUsageSync
from meshd.control.replicas.state import Encryption, StateStore
from meshd.net.clients.resp import MAX_REPLY_SIZE, ReplyReader, encode
from meshd.policy.limits.leases.redis import RedisLeaseStore
from tests.support.fakes.etcd import FakeClient, FakeEtcd

NOON = 1_767_268_800.0


def wall_clock():
    return NOON + trio.current_time()


class Process:
    """Tasks that stop together."""

    @classmethod
    async def start(cls, nursery, *tasks):
        process = cls()
        await nursery.start(process._run, tasks)
        return process

    async def _run(self, tasks, task_status):
        self._ended = trio.Event()
        async with trio.open_nursery() as self.nursery:
            for task in tasks:
                self.nursery.start_soon(task)
            task_status.started()
            await trio.sleep_forever()
        self._ended.set()

    async def stop(self):
        self.nursery.cancel_scope.cancel()
        await self._ended.wait()


class Pool:
    """``connect`` returns the ``request_leases`` of one proxy."""

    has_failover = is_replicated = False

    async def start(self, nursery, directory):
        self.nursery, self.directory = nursery, directory

    async def restart(self, *, crash=False):
        pass


class Standalone(Pool):
    def connect(self, nursery):
        quotas = SharedQuotas(self.directory / QUOTAS_FILE, wall_clock)
        nursery.start_soon(quotas.run)
        return quotas.request_leases


class ControlPlanes(Pool):
    """One control plane for each name of a state directory. The first one counts."""

    def __init__(self, *states, etcd=False):
        self._states, self._etcd, self._numbers = states, FakeEtcd() if etcd else None, count()
        self.has_failover, self.is_replicated = len(states) > 1, etcd

    async def start(self, nursery, directory):
        await super().start(nursery, directory)
        self._lock = trio.Lock()
        self._running = [await self._start_one(directory / state / QUOTAS_FILE) for state in self._states]

    async def _start_one(self, path):
        quotas, client = SharedQuotas(path, wall_clock), None
        tasks = [quotas.run]
        if self._etcd is not None:
            client = FakeClient(self._etcd)
            store = StateStore(client, "state/", Encryption((b"k" * 32,)))
            sync, revision = QuotaUsageSync(quotas.accounts, store, f"c{next(self._numbers)}"), self._etcd.revision
            await sync.catch_up()
            tasks += [sync.run, partial(self._watch, sync, revision)]
        process = await Process.start(self.nursery, *tasks)
        await trio.sleep(0.001)
        return quotas, process, path, client

    async def _watch(self, sync, revision):
        while True:
            batch = await FakeClient(self._etcd).wait_events("state/", revision)
            sync.receive(batch.events or ())
            revision = batch.revision

    def connect(self, _nursery):
        async def request_leases(allowance, reports):
            async with self._lock:
                return self._running[0][0].lend(allowance, reports)

        return request_leases

    async def restart(self, *, crash=False):
        """The proxies continue at the next control plane."""
        async with self._lock:
            quotas, process, path, client = self._running.pop(0)
            if crash:
                quotas._file = None
                if client is not None:
                    client.cut = True
            await process.stop()
            self._running.append(await self._start_one(path))

    def fail_over(self):
        """The proxies change the control plane, although it still runs."""
        self._running.reverse()


class Redis(Pool):
    """The real script in a real server. The calls block, so that no virtual time passes during them."""

    def __init__(self, port):
        self.server = ("127.0.0.1", port)

    def connect(self, nursery):
        return RedisLeaseStore(self, nursery.start_soon, time.time).request_leases

    def ensure_running(self, _start):
        pass

    async def execute(self, *commands, within):
        with closing(create_connection(self.server)) as sock:
            sock.sendall(encode(commands))
            reader, replies = ReplyReader(MAX_REPLY_SIZE), []
            while len(replies) < len(commands):
                data = sock.recv(65536)
                assert data
                replies += reader.feed(data)
        return tuple(replies)

    async def evaluate_all(self, script, calls, *, within):
        commands = [("EVAL", script.text, len(keys), *keys, *arguments) for keys, arguments in calls]
        return await self.execute(*commands, within=within)
