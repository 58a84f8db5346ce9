"""Backups of a mesh in etcd and in a Kubernetes cluster."""

from __future__ import annotations

import json
from base64 import b64encode
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import pytest

from meshd.app.control.backup.archive import Backup, pack, unpack
from meshd.app.control.backup.create import Installation, create_backup, create_complete_backup, find_greater_part
from meshd.app.control.backup.location import Location
from meshd.app.control.backup.restore import Restore, RestoreOptions
from meshd.app.control.replication import open_shared_state
from meshd.app.control.store_url import ETCD_MARK, SHARED_ETCD_MARK, etcd_client, etcd_of
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.replicas.state import StateStore
from meshd.control.replicas.sync import SyncMark
from meshd.control.state.files import source_file
from meshd.control.store.changes import ConfigurationHistory
from meshd.control.store.etcd import MAX_VALUE_SIZE, pack_head
from meshd.control.store.plan import digest_of
from meshd.errors import ConfigError, MeshdError
from meshd.net.clients.service import ServiceError
from tests.support.builders.resources import resource
from tests.support.fakes.etcd import FakeClient, FakeEtcd
from tests.support.fakes.objects import FakeCluster
from tests.support.fakes.process import memory_dependencies

DEPS = memory_dependencies()
STATE = {"in-use/root": b"1", "bans/stolen.json": b"{}", "audit.log": b""}
NAMESPACE = "api/v1/namespaces/shop"
POLICY = "apis/security.istio.io/v1/namespaces/shop/peerauthentications/strict"
ROUTE = "apis/networking.istio.io/v1/namespaces/shop/gateways/web"
MESH_CONFIG = f"{NAMESPACE}/configmaps/istio"


@pytest.fixture
def cluster():
    cluster = FakeCluster()
    cluster.types["security.istio.io"] = "peerauthentications", "PeerAuthentication"
    cluster.types["networking.istio.io"] = "gateways", "Gateway"
    return cluster


@pytest.fixture
def etcd():
    return FakeEtcd()


@pytest.fixture
def in_cluster(cluster, tmp_path, monkeypatch):
    return Installation(tmp_path, Location(cluster.install(monkeypatch, tmp_path), ServiceAddress("mesh", "state")))


@pytest.fixture
def in_etcd(etcd, tmp_path, monkeypatch):
    (tmp_path / "key").write_bytes(b64encode(bytes(32)))
    return Installation(tmp_path, Location(etcd.install(monkeypatch), tmp_path / "key"))


async def restore(installation, *replace, kept=None, **parts):
    """Returns the postponed files."""
    backup = Backup(0, "1", **{"location": installation.location, "state": STATE, "mesh": "id", **parts})
    options = RestoreOptions(lambda _: None, ([] if kept is None else kept).append, "old", replace)
    return await Restore(backup, installation, options, DEPS).run()


def refused(text):
    return pytest.RaisesGroup(pytest.RaisesExc(ConfigError, match=text), allow_unwrapped=True, flatten_subgroups=True)


@pytest.mark.parametrize("is_cluster", [False, True])
async def test_a_shared_state_is_replaced_only_on_request(autojump_clock, in_etcd, in_cluster, is_cluster):
    installation, state = (in_cluster, STATE | {"history/a": b"1"}) if is_cluster else (in_etcd, STATE)
    other, kept = {"in-use/other": b"1", "audit.log": b""}, []
    with refused("there is no state"):
        await create_backup(installation, DEPS)
    await restore(installation, state=other, mesh="other")
    with refused("a different CA"):
        await restore(installation)
    await restore(installation, "state", state=state, kept=kept)
    backup = unpack(pack(await create_backup(installation, DEPS)))
    assert [(each.state, each.mesh) for each in (*kept, backup)] == [(other, "other"), (state, "id")]
    assert backup.location == installation.location


async def test_only_a_missing_secret_is_restored_while_control_planes_run(autojump_clock, cluster, in_cluster):
    cluster.put("api/v1/namespaces/mesh/pods/control", labels={"app": "meshd-control"})
    await restore(in_cluster)
    assert "api/v1/namespaces/mesh" in cluster.objects
    with refused("stop all of them"):
        await restore(in_cluster, "state")


async def test_a_state_that_appears_during_the_restore_is_reported(autojump_clock, cluster, in_cluster):
    await restore(in_cluster, mesh="other")
    head = "api/v1/namespaces/mesh/secrets/state"
    other = {head: cluster.objects.pop(head)}
    cluster.on_request = lambda method, path, _: cluster.objects.update(
        other if (method, path) == ("POST", head) else {}
    )
    with refused("at the same time"):
        await restore(in_cluster)


async def test_the_configuration_in_etcd(autojump_clock, etcd, in_etcd):
    prefix = etcd_of(in_etcd.location.store).prefix
    await restore(in_etcd, store={"a.yaml": b"# a", "b.yaml": b"# b"})
    (in_etcd.state / ETCD_MARK).write_text(prefix)
    with refused("the limit of etcd"):
        await restore(in_etcd, "configuration", store={"a.yaml": bytes(MAX_VALUE_SIZE + 1)})
    await restore(in_etcd, "configuration", store={"a.yaml": b"# new"})
    assert (await create_backup(in_etcd, DEPS)).store == {"a.yaml": b"# new"}
    for lost, error in (("texts/", "unfinished change"), ("head", "has lost the configuration")):
        etcd.items = {key: item for key, item in etcd.items.items() if not key.startswith(prefix + lost)}
        backup = await create_backup(in_etcd, DEPS)
        assert error in backup.missing["store"]
        assert STATE.items() <= backup.state.items()


async def test_the_copy_in_the_directory_stands_in_for_a_server_that_is_down(autojump_clock, monkeypatch, in_etcd):
    await restore(in_etcd, store={"a.yaml": b"# a"})
    complete = await create_backup(in_etcd, DEPS)

    async def fail(*_):
        raise ServiceError("the server", "does not respond")

    monkeypatch.setattr(StateStore, "read_change_log", fail)
    with pytest.raises(ServiceError):
        await create_backup(in_etcd, DEPS)
    (in_etcd.state / "bans").mkdir()
    (in_etcd.state / "bans/stolen.json").write_bytes(b"{}")
    SyncMark("id", 1, "step").write(in_etcd.state)
    backup = unpack(pack(await create_backup(in_etcd, DEPS)))
    assert (backup.state["bans/stolen.json"], backup.mesh) == (b"{}", "id")
    assert "may lack recent changes" in find_greater_part(complete, backup)


@pytest.fixture
async def store(cluster, in_cluster):
    """The configuration of a cluster that is empty again."""
    await restore(in_cluster)
    for path in (NAMESPACE, "api/v1/namespaces/other", POLICY, ROUTE, MESH_CONFIG, f"{MESH_CONFIG}-other"):
        cluster.put(path, {"spec": {"of": "backup"}})
    cluster.put(f"{ROUTE}-generated", ownerReferences=[{"name": "controller"}])
    backup = await create_backup(in_cluster, DEPS)
    cluster.objects, cluster.writes = {}, []
    return backup.store


async def test_policies_are_restored_before_routes_and_both_before_the_ca(autojump_clock, cluster, in_cluster, store):
    # A server that starts omits types, and a dry run does not find the namespace.
    errors = {"readyz": [500, 500], POLICY: [404]}
    cluster.on_request = lambda _, path, __: errors.get(path) and errors[path].pop()
    assert await restore(in_cluster, store=store) == errors["readyz"] == []
    assert cluster.writes[:5] == [NAMESPACE, POLICY, MESH_CONFIG, ROUTE, "api/v1/namespaces/mesh"]
    assert len(store) == 4


async def test_a_restore_deletes_no_object_and_changes_no_namespace(autojump_clock, cluster, in_cluster, store):
    paths = (NAMESPACE, f"{ROUTE}-later", POLICY)
    for path in paths:
        cluster.put(path, {"spec": {"of": "cluster"}}, finalizers=["helm"])
    with refused(r"different content in \S+strict.yaml\. With"):
        await restore(in_cluster, store=store)
    await restore(in_cluster, "configuration", store=store)
    assert [cluster.objects[path]["spec"]["of"] for path in paths] == ["cluster", "cluster", "backup"]
    assert cluster.objects[POLICY]["metadata"]["finalizers"] == ["helm"]
    assert await restore(in_cluster, store=store) == [], "a second run finds no conflict"


class FailingWrite:
    """Lets one write fail, before or after it takes effect."""

    def __init__(self, monkeypatch, *, loses_response):
        self.writes_left, self._loses_response = -1, loses_response
        for owner, name in ((FakeClient, "change"), (FakeClient, "remove"), (FakeCluster, "exchange")):
            monkeypatch.setattr(owner, name, self._wrap(getattr(owner, name)))

    def _wrap(self, real):
        async def call(client, first, second, *rest, **options):
            if first != "GET" and "dryRun" not in second:
                self.writes_left -= 1
                if self.writes_left == -1:
                    if self._loses_response:
                        await real(client, first, second, *rest, **options)
                    raise ServiceError("the server", "does not respond")
            return await real(client, first, second, *rest, **options)

        return call


@pytest.mark.slow
@pytest.mark.parametrize("loses_response", [False, True])
@pytest.mark.parametrize("is_cluster", [False, True])
async def test_a_restore_is_complete_or_changes_nothing_whichever_write_fails(
    autojump_clock, monkeypatch, cluster, in_etcd, in_cluster, store, is_cluster, loses_response
):
    installation = in_cluster if is_cluster else in_etcd
    failing = FailingWrite(monkeypatch, loses_response=loses_response)
    new = {"state": STATE | {"services.json": b"[]"}, "mesh": "new", "store": store}
    old = {"state": {"in-use/old": b"1", "audit.log": b"", "domains/a": b"old"}, "mesh": "old"}
    old["store"] = {
        name: text if "Namespace" in name else text.replace(b"backup", b"old")
        for name, text in store.items()
        if "Gateway" not in name
    }

    async def read():
        backup = await create_backup(installation, DEPS)
        return {part: getattr(backup, part) for part in new}

    for number in count():
        cluster.objects.pop(ROUTE, None)
        await restore(installation, "state", "configuration", **old)
        expected, failing.writes_left = await read(), number
        with suppress(MeshdError, ExceptionGroup):
            await restore(installation, "state", "configuration", **new)
            expected = new
        has_failed, failing.writes_left = failing.writes_left < 0, -1
        assert await read() == expected, number
        if not has_failed:
            break
    assert expected is new
    assert number > 5


async def test_objects_wait_for_their_type_and_for_the_webhook(autojump_clock, cluster, in_cluster, store):
    del cluster.types["networking.istio.io"]
    cluster.on_request = lambda _, path, __: path == POLICY and 500
    postponed = await restore(in_cluster, store=store)
    assert postponed == [name for kind in ("PeerAuthentication", "Gateway") for name in store if kind in name]


@pytest.mark.parametrize("error", [("POST", ROUTE, 403), ("GET", NAMESPACE, 403), ("GET", "readyz", 500)])
async def test_an_error_of_the_cluster_ends_the_restore_before_a_change(
    autojump_clock, cluster, in_cluster, store, error
):
    cluster.on_request = lambda method, path, _: (method, path) == error[:2] and error[2]
    with pytest.raises(ServiceError):
        await restore(in_cluster, store=store)
    assert not cluster.writes


async def test_only_the_state_of_a_directory_can_move_into_a_cluster(autojump_clock, in_cluster):
    for location in (None, Location(Path("mesh"))):
        with refused("not from a cluster"):
            await restore(in_cluster, location=location, store={"a.yaml": b""})
    await restore(in_cluster, location=location)


async def test_an_object_without_a_namespace_and_no_needless_namespace_are_restored(
    autojump_clock, cluster, in_cluster, store
):
    cluster.types["gateway.networking.k8s.io"] = "gatewayclasses", "GatewayClass"
    text = b"{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: a}}"
    namespaces = {name: data for name, data in store.items() if "Namespace" in name}
    await restore(in_cluster, store=namespaces | {"applied/GatewayClass-a.yaml": text}, state={})
    assert cluster.writes == ["apis/gateway.networking.k8s.io/v1/gatewayclasses/a"]


async def test_etcd_is_not_restored_while_a_control_plane_reports(autojump_clock, etcd, in_etcd, tmp_path):
    await restore(in_etcd)
    with closing(await open_shared_state(in_etcd.location.store, in_etcd.location.key, tmp_path / "a", DEPS)) as shared:
        store = shared.copy.store
        folder = f"{store.prefix}files/{(await store.read_change_log())[0].folder}"
        etcd.put(f"{folder}/control-planes/a", store.encryption.encrypt("control-planes/a", b""))
    with refused("stop all of them"):
        await restore(in_etcd, "state")


@pytest.mark.parametrize("is_lost", [False, True])
async def test_a_control_plane_writes_its_bans_back_only_after_a_loss(autojump_clock, etcd, in_etcd, tmp_path, is_lost):
    async def bans_after_start():
        location, directory = in_etcd.location, tmp_path / "copy"
        with closing(await open_shared_state(location.store, location.key, directory, DEPS)) as shared:
            await shared.copy.catch_up()
        return {path.stem for path in directory.glob("bans/*")}

    await restore(in_etcd, state=STATE | {"bans/later.json": b"{}"})
    assert await bans_after_start() == {"stolen", "later"}
    if is_lost:
        etcd.items.clear()
    await restore(in_etcd, "state")
    assert await bans_after_start() == ({"stolen", "later"} if is_lost else {"stolen"})


OLD_STATE = {"in-use/old": b"1", "audit.log": b"", "domains/a": b"old"}


def fail_last_write(monkeypatch, written_mesh=""):
    """With ``written_mesh``, the state of that mesh is stored although the request fails."""
    initialize = StateStore.initialize

    async def fail(store, contents, _mesh, *others):
        if written_mesh:
            await initialize(store, contents, written_mesh, *others)
        raise ServiceError("the server", "does not respond")

    monkeypatch.setattr(StateStore, "initialize", fail)


async def test_a_failed_restore_puts_the_keys_of_etcd_back(autojump_clock, monkeypatch, in_etcd):
    old = {"a.yaml": b"old", "b.yaml": b"old"}
    await restore(in_etcd, state=OLD_STATE, store=old)
    fail_last_write(monkeypatch)
    with pytest.RaisesGroup(ServiceError, flatten_subgroups=True):
        await restore(in_etcd, "state", "configuration", store={"a.yaml": b"new", "c.yaml": b"new"})
    after = await create_backup(in_etcd, DEPS)
    assert (after.state, after.store) == (OLD_STATE, old)


async def test_a_failed_restore_puts_the_resources_back(autojump_clock, monkeypatch, cluster, in_cluster, store):
    cluster.put(NAMESPACE, {"spec": {"of": "backup"}})
    cluster.put(POLICY, {"spec": {"of": "cluster"}})
    fail_last_write(monkeypatch)
    with pytest.raises(ServiceError):
        await restore(in_cluster, "configuration", store=store)
    assert cluster.objects[POLICY]["spec"] == {"of": "cluster"}
    assert ROUTE not in cluster.objects


async def test_a_restore_succeeds_if_only_the_last_response_is_lost(autojump_clock, monkeypatch, in_etcd):
    await restore(in_etcd, state=OLD_STATE)
    fail_last_write(monkeypatch, "id")
    await restore(in_etcd, "state")
    assert (await create_backup(in_etcd, DEPS)).state == STATE


async def test_the_state_of_another_writer_keeps_the_restored_policies(autojump_clock, monkeypatch, in_etcd):
    fail_last_write(monkeypatch, "other")
    with pytest.RaisesGroup(pytest.RaisesExc(MeshdError, match="at the same time"), flatten_subgroups=True):
        await restore(in_etcd, store={"a.yaml": b"new"})
    assert (await create_backup(in_etcd, DEPS)).store == {"a.yaml": b"new"}


async def test_a_restored_directory_gets_an_id_and_keeps_its_certificates(autojump_clock, in_etcd):
    issued = {"event": "certificate_issued", "identity": "web", "serial": "ab", "node": "n"}
    line = json.dumps(issued | {"not_after": DEPS.wall_clock() + 600}).encode() + b"\n"
    await restore(in_etcd, state=STATE | {"audit.log": line}, mesh="")
    after = await create_backup(in_etcd, DEPS)
    assert after.mesh
    assert after.state["audit.log"] == line


async def test_the_shared_state_tells_that_etcd_has_lost_the_configuration(autojump_clock, in_etcd):
    prefix = etcd_of(in_etcd.location.store).prefix
    await restore(in_etcd, state=STATE | {SHARED_ETCD_MARK: prefix.encode()})
    assert "has lost the configuration" in (await create_complete_backup(in_etcd, DEPS)).missing["store"]
    client = etcd_client(etcd_of(in_etcd.location.store), DEPS)
    await client.change([], {f"{prefix}head": pack_head(ConfigurationHistory())})
    assert (await create_complete_backup(in_etcd, DEPS)).store == {}


async def test_a_cluster_needs_the_kinds_and_valid_forms_of_the_resources_in_force(autojump_clock, cluster, in_cluster):
    copy = resource("PeerAuthentication", "strict", "{mtls: {mode: STRICT}}", namespace="shop").encode()
    row = [["security.istio.io", "PeerAuthentication", "shop", "strict"], "kubernetes://strict", digest_of(copy), 0]
    record = {"last-good/index.json": json.dumps([row]).encode(), f"last-good/{digest_of(copy)}": copy}
    await restore(in_cluster, state=STATE | record)
    # The record may be older than a deletion or an edit.
    assert (await create_complete_backup(in_cluster, DEPS)).store == {}
    cluster.put(POLICY, {"spec": {"mtls": {"mode": "STRICT"}}})
    assert (await create_complete_backup(in_cluster, DEPS)).store
    cluster.put(POLICY, {"spec": {"mtls": {"mode": "NO"}}})
    backup, name = await create_complete_backup(in_cluster, DEPS), "applied/shop/PeerAuthentication-strict.yaml"
    assert (b"STRICT" in backup.store[name], b"NO" in backup.unapplied[name], backup.missing) == (True, True, {})
    del cluster.types["security.istio.io"]
    assert "lost the CRDs of PeerAuthentication" in (await create_complete_backup(in_cluster, DEPS)).missing["store"]


async def test_a_new_cluster_needs_the_objects_of_the_known_one(autojump_clock, cluster, in_cluster, tmp_path):
    installation = Installation(tmp_path / "state", Location(in_cluster.location.store))
    await restore(installation)
    known = source_file(installation.state / "cluster-ids", "store")
    known.parent.mkdir()
    known.write_text(json.dumps({"uid": "old", "addresses": ["kubernetes://shop/PeerAuthentication/strict"]}))
    assert "the cluster was created again" in (await create_complete_backup(installation, DEPS)).missing["store"]
