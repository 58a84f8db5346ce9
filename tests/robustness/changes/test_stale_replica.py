"""A control plane that cannot confirm its copy gives no proxy anything older, and an outage of etcd stops nothing else."""

from __future__ import annotations

import os
from contextlib import asynccontextmanager
from random import Random

import attrs
import pytest
import trio

from meshd.control.ca.bans import IDENTITY, Ban
from meshd.internals.scheduler import seeded_scheduler
from tests.robustness.changes.mesh import ObservedMesh, holds_within, write_etcd
from tests.robustness.changes.runner import DirectoryRun, EtcdRun


@pytest.fixture
def start(tmp_path, monkeypatch):
    @asynccontextmanager
    async def open_run(make_run=EtcdRun):
        """The first proxy uses the control plane a, and the second b."""
        monkeypatch.setattr(os, "fsync", lambda _descriptor: None)
        with seeded_scheduler(1):
            async with trio.open_nursery() as nursery:
                run = make_run(ObservedMesh(nursery, tmp_path), Random(1), monkeypatch)
                await run.start()
                yield run, run.mesh
                assert not run.mesh.violations, "\n".join(run.mesh.events)
                nursery.cancel_scope.cancel()

    return open_run


async def change_everything(run):
    """Replace the extra root, remove a policy, and add a ban."""
    last, control = run.repository.commits[-1], run.mesh.controls[0]
    commit = attrs.evolve(last, policies=last.policies[1:], roots=frozenset(["root-1"]))
    run.mesh.intend(commit)
    await write_etcd(control, run.repository.files(commit))
    await run.mesh.toggle_ban(control, "account-0")


async def check_registrations_arrive(mesh):
    before = mesh.snapshots["web-1"]
    mesh.proxies[1].program.agent.set_health(False)
    assert await holds_within(10, lambda: mesh.snapshots["web-1"] != before), "\n".join(mesh.events)


async def test_proxies_leave_a_replica_without_etcd_and_take_nothing_from_it(autojump_clock, start):
    async with start() as (run, mesh):
        first, second = mesh.controls
        run.etcd.cut = {"b"}
        await change_everything(run)
        assert await holds_within(15, lambda: not mesh.lagging())
        await first.kill()
        await trio.sleep(5)
        # After a restart, it is not ready, and has only its saved bans.
        await second.kill()
        second.start()
        await trio.sleep(25)
        assert second.program.started
        assert not mesh.lagging()


@pytest.mark.slow
async def test_a_replica_that_has_not_noticed_its_failure_sends_nothing_older(autojump_clock, start):
    async with start() as (run, mesh):
        run.etcd.cut = {"b"}
        await change_everything(run)
        await trio.sleep(2.5)
        assert not mesh.controls[1].components.api.gate.problem
        await mesh.controls[0].kill()
        await trio.sleep(5)
        assert not [each for each in mesh.lagging() if "web-1" in each]


@pytest.mark.slow
async def test_registrations_arrive_after_a_failover_without_etcd(autojump_clock, start):
    async with start() as (run, mesh):
        await trio.sleep(8)
        run.etcd.cut = {"a", "b"}
        await trio.sleep(20)
        await mesh.controls[0].kill()
        await trio.sleep(5)
        await check_registrations_arrive(mesh)


@pytest.mark.slow
async def test_a_restarted_proxy_gets_what_it_has_missed_without_etcd(autojump_clock, start):
    async with start() as (run, mesh):
        await mesh.proxies[0].kill()
        await change_everything(run)
        await trio.sleep(5)
        run.etcd.cut = {"a", "b"}
        mesh.proxies[0].start()
        assert await holds_within(5, lambda: not mesh.lagging())
        await check_registrations_arrive(mesh)


@pytest.mark.slow
async def test_a_ban_on_the_disk_arrives_without_etcd_and_survives_a_failover(autojump_clock, start):
    async with start() as (run, mesh):
        run.etcd.cut = {"a", "b"}
        await trio.sleep(20)
        agent = mesh.proxies[0].program.agent
        control = next(each for each in mesh.controls if each.ip in agent.status.control)
        mesh.bans.intend({"account-0"})
        control.components.authority.bans.add(Ban(IDENTITY, "spiffe://cluster.local/ns/a/sa/account-0", 0))
        assert await holds_within(15, lambda: agent.identity.current.banned)
        await control.kill()
        await trio.sleep(10)
        assert agent.identity.current.banned


@pytest.mark.slow
async def test_a_restored_etcd_needs_no_further_step(autojump_clock, start):
    async with start() as (run, mesh):
        backup = run.etcd.data.backup()
        await change_everything(run)
        await run.settle()
        for control in mesh.controls:
            await control.kill()
        mesh.intend(run.repository.commits[0])
        run.etcd.data.set_back(backup)
        await run.settle()
        assert not mesh.lagging()


@pytest.mark.slow
@pytest.mark.state("recent versions of a directory store and of the shared state")
async def test_after_a_start_with_a_lost_directory_a_proxy_gets_what_it_has_missed(autojump_clock, start):
    async with start(make_run=DirectoryRun) as (run, mesh):
        await mesh.proxies[0].kill()
        while not mesh.lagging():
            await run.change()
        await trio.sleep(10)
        with run.directory.unmounted():
            for control in mesh.controls:
                await control.restart()
            mesh.proxies[0].start()
            assert await holds_within(10, lambda: not mesh.lagging())


@pytest.mark.slow
@pytest.mark.state("recent versions of a directory store and of the shared state")
async def test_after_a_start_with_a_wiped_etcd_a_proxy_gets_the_ban_that_it_has_missed(autojump_clock, start):
    async with start() as (run, mesh):
        await mesh.proxies[0].kill()
        await mesh.controls[1].kill()
        run.etcd.data.set_back((1, {}))
        await mesh.toggle_ban(mesh.controls[0], "account-0")
        await mesh.controls[0].kill()
        mesh.controls[0].start()
        mesh.proxies[0].start()
        assert await holds_within(20, lambda: not mesh.lagging())


@pytest.mark.slow
async def test_a_node_agent_keeps_its_bans(autojump_clock, start):
    async with start() as (run, mesh):
        agent = mesh.agent("web-4-host").process
        await trio.sleep(5)
        holder = agent.program._agent._holder
        run.etcd.cut = {"b"}
        await change_everything(run)
        assert await holds_within(45, lambda: holder.current.banned)
        await mesh.controls[0].kill()
        await agent.kill()
        agent.start()
        await trio.sleep(10)
        assert agent.program._agent._holder.current.banned


@pytest.mark.slow
async def test_behind_one_address_a_stale_replica_is_unready_only_beside_a_current_one(autojump_clock, start):
    async with start() as (run, mesh):
        first, second = mesh.controls
        second.components.api.gate.has_current_peer = lambda: not first.components.api.gate.problem
        run.etcd.cut = {"a", "b"}
        assert not await holds_within(25, second.components.api.unready_reason)
        run.etcd.cut = {"b"}
        assert await holds_within(25, second.components.api.unready_reason)
        run.etcd.cut = set()
        assert await holds_within(20, lambda: not second.components.api.unready_reason())
