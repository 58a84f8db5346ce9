"""A control plane that starts with another ``--store`` drops no policy that a proxy runs."""

from __future__ import annotations

import json
from itertools import product
from pathlib import Path

import pytest
import trio

from meshd.control.store.changes import ConfigurationHistory
from meshd.control.store.etcd import pack_head
from meshd.control.store.plan import digest_of
from tests.robustness.failed_parts.mesh import Control, FailingMesh, write_kubeconfig
from tests.support.builders.resources import resource
from tests.support.fakes.etcd import FakeEtcd
from tests.support.fakes.kubernetes import ApiServer

DENY = {"door": {}}
OTHER = {"window": {"selector": {"matchLabels": {"app": "other"}}}}
KINDS = ("directory", "etcd", "kubernetes")


class Stores:
    """Stores of each kind, and one state directory."""

    def __init__(self, mesh, monkeypatch):
        self.mesh, self.etcd = mesh, FakeEtcd()
        self.etcd.install(monkeypatch)
        self.cluster = ApiServer(mesh.machines.network, mesh.nursery)
        mesh.server("cluster", 6443, self.cluster.behave, tls=True)
        self.control = None

    def fill(self, kind, name, policies):
        """Return the value of ``--store``."""
        text = "".join(resource("AuthorizationPolicy", *each) for each in policies.items()).encode()
        if kind == "directory":
            (self.mesh.directory / name).mkdir(exist_ok=True)
            (self.mesh.directory / name / "mesh.yaml").write_bytes(text)
            return self.mesh.directory / name
        if kind == "etcd":
            self.etcd.revision += 1
            if text:
                self.etcd.put(f"{name}/texts/{digest_of(text)}", text)
                self.etcd.put(f"{name}/head", pack_head(ConfigurationHistory(digests={"mesh.yaml": digest_of(text)})))
            self.etcd.tell()
            return Path(f"etcd://127.0.0.1:1/{name}")
        for policy, spec in policies.items():
            self.cluster.put("AuthorizationPolicy", policy, spec=spec)
        return Path(f"kubernetes://{write_kubeconfig(self.mesh, 'cluster')}")

    async def begin(self, kind, policies):
        store = self.fill(kind, "first", policies)
        self.control = await self.mesh.control("a", store=store)
        self.web = await self.mesh.sidecar("web")
        await trio.sleep(6)
        return store

    async def restart(self, store):
        """Return the problems of the store, or "" if it is in force."""
        await self.control.stop()
        self.control = Control(self.mesh, "a", self.control.ip, store=store)
        self.control.start()
        return await self.problems()

    async def problems(self):
        await trio.sleep(10)
        if self.control.components.pipeline.published.is_set():
            return ""
        return str([line for line in await self.control.check() if line.state == "error"])

    async def accept_loss(self):
        pipeline = self.control.components.pipeline
        await pipeline.supervisor.accept_loss(pipeline.store.source.name)


@pytest.fixture
async def stores(nursery, tmp_path, monkeypatch):
    return Stores(FailingMesh(nursery, tmp_path), monkeypatch)


def changes():
    """A new cluster has a check of its own."""
    for old, new in product(KINDS, KINDS):
        if (old, new) != ("kubernetes", "kubernetes"):
            yield pytest.param(old, new, marks=() if old == new == "directory" else pytest.mark.slow)


@pytest.mark.parametrize(("old", "new"), list(changes()))
async def test_another_store_waits_until_the_loss_is_accepted(autojump_clock, stores, old, new):
    await stores.begin(old, DENY)
    version, second = stores.web.sidecar.version, stores.fill(new, "second", OTHER)
    for _ in range(2):
        problems = await stores.restart(second)
        assert "still run (AuthorizationPolicy default/door, at web" in problems
        assert f"meshd accept-loss {new.replace('directory', 'files')}" in problems
        assert stores.web.sidecar.version == version
    await stores.accept_loss()
    assert await stores.problems() == ""
    assert stores.web.sidecar.version != version
    assert await stores.restart(second) == "", "the next start knows the new store"


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), list(changes()))
async def test_a_copy_of_the_policies_needs_no_command(autojump_clock, stores, old, new):
    await stores.begin(old, DENY)
    assert "door" in await stores.restart(stores.fill(new, "second", {}))
    stores.fill(new, "second", DENY)
    assert await stores.problems() == ""


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_the_previous_store_needs_no_command_and_may_have_changed(autojump_clock, stores, kind):
    first = await stores.begin(kind, DENY)
    assert await stores.restart(stores.fill("directory", "second", {}))
    stores.fill(kind, "first", {"door": {"rules": [{}]}})
    assert await stores.restart(first) == ""


@pytest.mark.slow
@pytest.mark.parametrize("spec", [{"rules": [{}]}, {"action": "NONE"}])
async def test_a_policy_with_the_same_name_is_no_copy(autojump_clock, stores, spec):
    await stores.begin("directory", DENY)
    problems = await stores.restart(stores.fill("directory", "second", {"door": spec}))
    assert "the previous version of AuthorizationPolicy default/door" in problems


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value", "restricts"),
    [
        ("outboundTrafficPolicy", "{mode: REGISTRY_ONLY}", True),
        ("pathNormalization", "{normalization: MERGE_SLASHES}", True),
        ("outboundTrafficPolicy", "{mode: ALLOW_ANY}", False),
        ("accessLogEncoding", "JSON", False),
    ],
)
async def test_a_setting_that_restricts_traffic_is_a_policy(autojump_clock, stores, name, value, restricts):
    settings = (
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, data: {mesh: '%s: %s'}}"
    )
    first, second = (stores.fill("directory", each, {}) for each in ("first", "second"))
    (first / "settings.yaml").write_text(settings % (name, value))
    await stores.begin("directory", {})
    assert (f"{name} of the MeshConfig" in await stores.restart(second)) == restricts
    (second / "settings.yaml").write_text(settings % (name, value))
    assert await stores.problems() == ""


@pytest.mark.slow
async def test_nothing_waits_for_a_policy_that_no_proxy_runs(autojump_clock, stores):
    await stores.begin("directory", OTHER)
    assert await stores.restart(stores.fill("directory", "second", {})) == ""


@pytest.mark.slow
async def test_the_wait_ends_with_the_last_proxy(autojump_clock, stores):
    await stores.begin("directory", DENY)
    assert await stores.restart(stores.fill("directory", "second", {}))
    await stores.web.sidecar.stop()
    assert await stores.problems() == ""


@pytest.mark.slow
@pytest.mark.parametrize("is_remote", [True, False])
async def test_a_proxy_that_does_not_return_counts_only_on_another_machine(autojump_clock, stores, is_remote):
    await stores.begin("directory", DENY)
    await stores.control.stop()
    await stores.web.sidecar.kill()
    file = stores.control.state / "nodes.json"
    file.write_text(json.dumps([node | {"is_remote?": is_remote} for node in json.loads(file.read_text())]))
    second = stores.fill("directory", "second", {})
    assert bool(await stores.restart(second)) == is_remote
    await trio.sleep(60)
    assert bool(await stores.restart(second)) == is_remote


@pytest.mark.slow
async def test_a_proxy_that_starts_later_does_not_count_with_its_saved_configuration(
    autojump_clock, stores, monkeypatch
):
    monkeypatch.setattr("meshd.app.control.store_change.RETURN_PERIOD", 25)
    monkeypatch.chdir(stores.fill("directory", "first", DENY))
    stores.control = await stores.mesh.control("a", store=Path())
    web, other = [await stores.mesh.sidecar(name) for name in ("web", "other")]
    await trio.sleep(6)
    for process in (stores.control, web.sidecar, other.sidecar):
        await process.stop()
    monkeypatch.chdir(stores.fill("directory", "second", {}))
    file = stores.control.state / "nodes.json"
    file.write_text(json.dumps([node | {"is_remote?": False} for node in json.loads(file.read_text())]))
    stores.control.start()
    await trio.sleep(0.1)
    web.sidecar.start()
    await trio.sleep(20)
    assert await stores.problems() == ""


@pytest.mark.slow
async def test_an_empty_etcd_does_not_remove_the_routes_of_a_directory(autojump_clock, stores):
    first = await stores.begin("directory", {})
    (first / "web.yaml").write_text(resource("Service", "db", {"ports": [{"port": 80}]}))
    await trio.sleep(40)
    assert "all resources" in await stores.restart(stores.fill("etcd", "second", {}))
