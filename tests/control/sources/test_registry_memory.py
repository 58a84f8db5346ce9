"""Consul, Nomad and Kubernetes: a registry that is unreachable or has lost its data is not an empty one."""

from __future__ import annotations

import pytest
import trio

from meshd.control.sources.consul import ConsulSource
from meshd.control.sources.files import inline
from meshd.control.sources.kubernetes.source import ClusterObjectCache, KubernetesSource
from meshd.control.sources.nomad import NomadSource
from meshd.control.sources.supervisor import State
from meshd.errors import ConfigError
from meshd.net.clients.service import Service
from meshd.net.memory import MemoryNetwork
from tests.support.fakes.kubernetes import PATHS, SERVICE, ApiServer
from tests.support.fakes.registries import ADDRESS, Consul, Nomad, SupervisedSource
from tests.support.fakes.services import client_context

AGENT = Service("the agent", f"http://{ADDRESS}")


class Registry:
    """A server that may have the service ``web``, and the source of a control plane."""

    def __init__(self, nursery, directory):
        self.nursery, self.file = nursery, directory / "saved.json"
        self.context = client_context(nursery, MemoryNetwork())

    async def start_source(self, seconds=1):
        self.running = await SupervisedSource(self.make_source(), self.nursery).start(seconds)

    @property
    def has_service(self):
        return bool(self.running.sets[-1].entries)


class InConsul(Registry):
    async def start_server(self):
        self.server = Consul(self.context.network, self.nursery)
        self.server.put("consul", 1)
        await self.server.start()

    def make_source(self):
        return ConsulSource("consul://", lambda: AGENT, self.context, file=self.file)

    def register(self):
        self.server.put("web", 1)

    def deregister(self):
        self.server.remove("web")

    def hide(self):
        self.server.hide("web")

    def wipe(self, is_ahead):
        self.server.node_id = "second"
        if not is_ahead:
            self.server.index = 2
        self.deregister()


class InNomad(Registry):
    async def start_server(self):
        self.server = Nomad()
        await self.nursery.start(self.server.upstream.run, self.context.network, ADDRESS)

    def make_source(self):
        return NomadSource("nomad://", lambda: AGENT, self.context, file=self.file)

    def register(self):
        self.server.register(a="success")

    def deregister(self):
        self.server.register()

    def wipe(self, is_ahead):
        if is_ahead:
            self.server.keys = ["second"]
        else:
            self.server.index = 2
        self.deregister()


class InKubernetes(Registry):
    async def start_server(self):
        self.server = ApiServer(self.context.network, self.nursery)
        await self.server.start()

    def make_source(self):
        memory = ClusterObjectCache(self.file, self.context.wall_clock, inline)
        return KubernetesSource(lambda: SERVICE, self.context, memory=memory, identity_file=self.file.with_name("id"))

    def register(self):
        self.server.put("Service", "web")

    def deregister(self):
        self.server.delete("Service", "web")

    def wipe(self, is_ahead):
        self.server.uid = "second"
        self.server.objects = {path: {} for path in PATHS.values()}
        if is_ahead:
            # The watches end and list again. Otherwise they notice nothing.
            self.server.oldest = self.server.version = 500
            self.server.wake()


@pytest.fixture(params=[InConsul, InNomad, InKubernetes])
async def registry(request, nursery, tmp_path):
    registry = request.param(nursery, tmp_path)
    await registry.start_server()
    registry.register()
    await registry.start_source()
    return registry


def only(*kinds):
    return pytest.mark.parametrize("registry", kinds, indirect=True)


@pytest.mark.slow
async def test_a_start_without_the_registry_has_its_services(registry, autojump_clock):
    await registry.running.stop()
    registry.server.upstream.stop()
    await registry.start_source(25)
    assert (registry.has_service, registry.running.status.state) == (True, State.FAILING)


@pytest.mark.parametrize("is_stopped", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_the_last_service_can_be_deregistered(registry, autojump_clock, is_stopped):
    if is_stopped:
        await registry.running.stop()
    registry.deregister()
    if is_stopped:
        await registry.start_source()
    await trio.sleep(1)
    assert (registry.has_service, registry.running.state) == (False, (State.WORKING, ""))
    with pytest.raises(ConfigError, match="lost nothing"):
        await registry.running.accept_loss()


@pytest.mark.parametrize("is_ahead", [False, True])
@pytest.mark.parametrize("is_stopped", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_lost_services_stay_until_the_loss_is_accepted(registry, autojump_clock, is_ahead, is_stopped):
    if not is_stopped:
        registry.wipe(is_ahead)
        await trio.sleep(15)
        assert all(each.entries for each in registry.running.sets)
        assert "meshd accept-loss" in registry.running.status.problem
    await registry.running.stop()
    if is_stopped:
        registry.wipe(is_ahead)
    await registry.start_source(25)
    assert registry.has_service
    assert "meshd accept-loss" in registry.running.status.problem
    await registry.running.accept_loss()
    await trio.sleep(1)
    assert not registry.has_service
    await registry.running.stop()
    await registry.start_source()
    assert (registry.has_service, registry.running.state) == (False, (State.WORKING, ""))


@pytest.mark.slow
async def test_a_loss_ends_when_the_services_return(registry, autojump_clock):
    registry.wipe(is_ahead=True)
    await trio.sleep(150)
    registry.register()
    await trio.sleep(10)
    assert all(each.entries for each in registry.running.sets)
    assert registry.running.state == (State.WORKING, "")
    registry.deregister()
    await trio.sleep(2)
    assert not registry.has_service


@pytest.mark.slow
@only(InConsul)
@pytest.mark.parametrize("change", ["register", "deregister", "hide"])
async def test_a_lower_index_alone_needs_no_operator(registry, autojump_clock, change):
    registry.server.index = 2
    getattr(registry, change)()
    await trio.sleep(15)
    assert all(each.entries for each in registry.running.sets)
    assert ("index has fallen" in registry.running.status.problem) == (change == "deregister")
    await registry.running.stop()
    await registry.start_source(135)
    assert registry.has_service == (change != "deregister")
    assert bool(registry.running.status.problem) == (change == "hide")


@only(InConsul, InNomad)
async def test_a_loss_in_the_middle_of_a_reading(registry, autojump_clock):
    upstream = registry.server.upstream
    behave = upstream.default

    async def wipe_first(stream, received):
        if b"service/web" in received.target:
            upstream.default = behave
            registry.wipe(is_ahead=True)
        await behave(stream, received)

    upstream.default = wipe_first
    registry.register()
    await trio.sleep(5)
    assert all(each.entries for each in registry.running.sets)
    assert "meshd accept-loss" in registry.running.status.problem


@only(InConsul)
async def test_a_hidden_service_stays_after_a_restart_until_this_is_accepted(registry, autojump_clock):
    await registry.running.stop()
    registry.hide()
    await registry.start_source()
    assert registry.has_service
    await registry.running.accept_loss()
    await trio.sleep(1)
    assert (registry.has_service, registry.running.state) == (False, (State.WORKING, ""))


@pytest.mark.slow
async def test_a_corrupt_copy_is_set_aside(registry, autojump_clock, tmp_path):
    await registry.running.stop()
    registry.file.write_text("{")
    await registry.start_source()
    await registry.running.stop()
    assert "web" in registry.file.read_text()
    assert [path.read_text() for path in tmp_path.glob(".*.unreadable")] == ["{"]


@only(InKubernetes)
async def test_a_new_cluster_is_not_used_before_its_policies_are_back(registry, autojump_clock):
    registry.server.put("AuthorizationPolicy", "deny")
    await trio.sleep(1)
    registry.wipe(is_ahead=True)
    registry.register()
    await trio.sleep(5)
    assert "lacks kubernetes://default/AuthorizationPolicy/deny" in registry.running.status.problem
    assert len(registry.running.sets[-1].entries) == 2


@only(InKubernetes)
async def test_a_cluster_is_not_read_while_its_saved_identity_is_unreadable(registry, autojump_clock, tmp_path):
    await registry.running.stop()
    (tmp_path / "id").write_text("{")
    await registry.start_source()
    assert (registry.running.sets, (tmp_path / "id").read_text()) == ([], "{")
    (tmp_path / "id").unlink()
    await trio.sleep(5)
    assert registry.has_service
