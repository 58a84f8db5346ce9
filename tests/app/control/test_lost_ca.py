"""A control plane without a CA learns from its store that a mesh exists."""

from __future__ import annotations

from base64 import b64encode

import attrs
import pytest

from meshd.app.control.kubernetes.webhooks import CONFIGURATION
from meshd.app.control.lost_ca import check_no_mesh
from meshd.app.control.peers import open_etcd_roster
from meshd.app.control.settings import CaFiles, ControlSettings
from meshd.app.control.store_url import etcd_of
from meshd.certs.x509.ca_keys import make_root
from meshd.control.ca.signing.roots import root_id
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.peers.table import Peer
from meshd.errors import ConfigError
from tests.support.fakes.etcd import FakeEtcd
from tests.support.fakes.objects import FakeCluster
from tests.support.fakes.process import memory_dependencies

SAME, NEW = (memory_dependencies(hostname=name) for name in ("mesh-1", "mesh-2"))


async def test_the_record_of_a_stopped_control_plane_prevents_a_new_ca(tmp_path, monkeypatch, caplog):
    alone = ControlSettings(store=FakeEtcd().install(monkeypatch))
    shared, roster = attrs.evolve(alone, state_key=tmp_path / "key"), open_etcd_roster(etcd_of(alone.store), SAME)
    await roster.renew(Peer("without-roots:15012"))
    await check_no_mesh(shared, tmp_path, SAME)
    await roster.renew(Peer("mesh-1:15012", roots=("0123",), stopped=True))
    for settings, machine, restore in ((alone, SAME, "restore this directory"), (shared, NEW, "meshd state load")):
        with pytest.raises(ConfigError, match=f"mesh-1:15012 .*{restore}.*--abandon-root 0123"):
            await check_no_mesh(settings, tmp_path, machine)
        await check_no_mesh(attrs.evolve(settings, abandon_root="0123"), tmp_path, machine)
        await check_no_mesh(attrs.evolve(settings, vault="settings"), tmp_path, machine)
        await check_no_mesh(attrs.evolve(settings, ca=CaFiles.inside(tmp_path)), tmp_path, machine)
    await check_no_mesh(alone, tmp_path, NEW)
    await check_no_mesh(ControlSettings(store=tmp_path, state_secret=ServiceAddress("a", "b")), tmp_path, NEW)
    assert "starts a separate mesh with a new CA" in caplog.text


async def test_the_webhook_or_the_newest_sidecar_of_a_cluster_prevents_it(tmp_path, monkeypatch, autojump_clock):
    cluster, errors = FakeCluster(), [503, 503]
    settings = ControlSettings(store=cluster.install(monkeypatch, tmp_path), state_secret=ServiceAddress("a", "b"))

    def add_pod(name, host=settings.webhook_service.host, pin="sha256:" + "a" * 64, **metadata):
        proxy = {"name": "istio-proxy", "args": ["--control", f"https://{host}:15012", "--ca-hash", pin]}
        pod = {"spec": {"containers": [proxy]}}
        cluster.put(f"api/v1/namespaces/shop/pods/{name}", pod, creationTimestamp=name, **metadata)

    path = f"apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/{CONFIGURATION}"
    cluster.put(path)
    cluster.put("api/v1/namespaces/shop/pods/without-sidecar")
    add_pod("1", host="other")
    add_pod("2", pin="unknown")
    add_pod("3", deletionTimestamp="now")
    await check_no_mesh(settings, tmp_path, NEW)
    add_pod("4")
    add_pod("5")
    cluster.on_request = lambda *_: errors and errors.pop()
    with pytest.raises(ConfigError, match=r"pod shop/5.*restore its Secrets"):
        await check_no_mesh(settings, tmp_path, NEW)
    root = make_root("mesh", 1_700_000_000).certificate_pem
    webhooks = [{}, {"clientConfig": {"caBundle": b64encode(root.encode()).decode()}}]
    cluster.put(path, {"webhooks": webhooks})
    await check_no_mesh(ControlSettings(store=settings.store), tmp_path, NEW)
    settings = ControlSettings(store=settings.store, webhooks=settings.listen)
    with pytest.raises(ConfigError, match=f"--abandon-root {root_id(root)}"):
        await check_no_mesh(settings, tmp_path, NEW)
