"""An API server as a source, played in memory: lists, watches, and what can go wrong between them."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
import yaml
from trio.testing import MockClock

from meshd.app.mesh_config import with_settings_of
from meshd.app.settings import MeshFiles
from meshd.config.documents.source import SourceSet
from meshd.control.sources.kubernetes import cache, client, source
from meshd.control.sources.kubernetes.kinds import REGISTRY_KINDS, WATCHED_KINDS, Resource
from meshd.control.sources.kubernetes.source import KubernetesSource
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.sources.supervisor import State
from tests.support.fakes.backends import answer
from tests.support.fakes.kubernetes import PATHS, SERVICE, SPECS, RunningSource, make_source, routes, serve
from tests.support.features import needs_all_features, needs_features


@pytest.fixture
async def cluster(nursery: trio.Nursery) -> RunningSource:
    return await make_source(nursery)


async def test_objects_come_change_and_go(cluster: RunningSource, autojump_clock: MockClock) -> None:
    for name in "abcde":
        cluster.server.put("VirtualService", name)
    await cluster.start()
    assert cluster.names == routes(*"abcde")
    assert len(cluster.server.asked("virtualservices?limit=")) == 3, "two objects a page"
    before = {entry.file: entry for entry in cluster.sets[-1].entries}
    cluster.server.put("VirtualService", "a", spec=SPECS["VirtualService"]["spec"] | {"hosts": ["ratings"]})
    cluster.server.put("Service", "web")
    cluster.server.delete("VirtualService", "b")
    await trio.sleep(0.1)
    assert cluster.names == routes(*"acde") | {"kubernetes://default/Service/web"}
    after = {entry.file: entry.document for entry in cluster.sets[-1].entries if entry.document is not None}
    (changed,) = routes("a")
    assert after[changed].resource.hosts == ("ratings",)
    assert all(after[same] is before[same].document for same in routes(*"cde"))


async def test_catching_up_finds_what_a_watch_has_not_sent(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.put("VirtualService", "a")
    cluster.server.refuse["secrets"] = 403
    await cluster.start()
    wake, cluster.server.wake = cluster.server.wake, lambda: None
    cluster.server.put("VirtualService", "b")
    cluster.server.delete("VirtualService", "a")
    await trio.sleep(1)
    assert cluster.names == routes("a")
    with trio.fail_after(1):
        await cluster.source.catch_up()
    assert cluster.names == routes("b")
    assert len(cluster.server.asked("pods?limit=")) == 1

    cluster.server.wake = wake
    cluster.server.put("VirtualService", "c")
    await trio.sleep(0.1)
    assert cluster.names == routes("b", "c")


@pytest.mark.slow
async def test_a_watch_is_renewed_and_loses_nothing(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.put("VirtualService", "a")
    await cluster.start()
    lists = len(cluster.server.asked("limit="))
    await trio.sleep(client.MAX_WATCH_DURATION + 20)
    cluster.server.put("VirtualService", "b")
    await trio.sleep(0.1)
    assert cluster.names == routes("a", "b")
    assert len(cluster.server.asked("virtualservices?watch=")) == 2
    assert len(cluster.server.asked("limit=")) == lists
    assert cluster.state == (State.WORKING, "")


async def test_what_the_server_has_forgotten_is_listed_again(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.put("VirtualService", "a")
    cluster.server.put("VirtualService", "b")
    await cluster.start()
    # Nobody tells of this deletion, as when it was long ago.
    del cluster.server.objects[PATHS["VirtualService"]]["a"]
    cluster.server.oldest = cluster.server.version = 500
    cluster.server.wake()
    await trio.sleep(1)
    assert cluster.names == routes("b")
    assert cluster.state == (State.WORKING, "")


async def test_a_list_that_expires_begins_anew(cluster: RunningSource, autojump_clock: MockClock) -> None:
    for name in "abc":
        cluster.server.put("VirtualService", name)
    cluster.server.refuse["continue virtualservices"] = 410
    await cluster.start()
    assert cluster.sets == []
    cluster.server.refuse.clear()
    await trio.sleep(3)
    assert cluster.names == routes(*"abc")
    assert cluster.status.failures == 0


async def test_a_missing_right_is_told_and_the_rest_goes_on(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.put("VirtualService", "a")
    cluster.server.put("Secret", "door")
    cluster.server.refuse["secrets"] = 403
    await cluster.start()
    assert cluster.names == routes("a")
    state, problem = cluster.state
    assert state is State.WORKING
    assert 'meshd has no permission to list secrets of the core group: grant "list" and "watch"' in problem
    cluster.server.refuse.clear()
    await trio.sleep(client.FORBIDDEN_RETRY_INTERVAL + 1)
    assert cluster.names == routes("a") | {"kubernetes://default/Secret/door"}
    assert cluster.state == (State.WORKING, "")


async def test_a_right_that_is_taken_back_takes_no_object_with_it(
    cluster: RunningSource, autojump_clock: MockClock
) -> None:
    cluster.server.put("VirtualService", "a")
    await cluster.start()
    cluster.server.refuse["watch virtualservices"] = 403
    await trio.sleep(client.MAX_WATCH_DURATION + 20)
    assert "meshd has no permission to watch virtualservices of networking.istio.io" in cluster.state[1]
    assert cluster.names == routes("a")
    # Who may list still sees what changes, though late.
    cluster.server.put("VirtualService", "b")
    await trio.sleep(client.FORBIDDEN_RETRY_INTERVAL + 1)
    assert cluster.names == routes("a", "b")


async def test_a_server_that_has_just_started_knows_nobodys_rights(
    cluster: RunningSource, autojump_clock: MockClock
) -> None:
    cluster.server.put("VirtualService", "a")
    await cluster.start()
    cluster.server.upstream.stop()
    cluster.server.refuse["virtualservices"] = 403
    await trio.sleep(3)
    await cluster.server.start()
    cluster.server.put("VirtualService", "b")
    await trio.sleep(4)
    cluster.server.refuse.clear()
    await trio.sleep(3)
    assert cluster.names == routes("a", "b")
    assert cluster.state == (State.WORKING, "")


async def test_without_policies_there_is_no_mesh(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.put("VirtualService", "a")
    cluster.server.refuse["authorizationpolicies"] = 403
    await cluster.start()
    assert cluster.sets == []
    state, problem = cluster.state
    assert state is State.FAILING
    assert "has no permission to list authorizationpolicies of security.istio.io" in problem
    assert "would allow callers that they deny" in problem
    cluster.server.refuse.clear()
    await trio.sleep(30)
    assert cluster.names == routes("a")


async def test_a_server_that_is_away_takes_nothing_with_it(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.put("VirtualService", "a")
    cluster.server.put("VirtualService", "b")
    await cluster.start()
    cluster.server.upstream.stop()
    count = len(cluster.sets)
    await trio.sleep(60)
    assert cluster.state[0] is State.FAILING
    assert "the API server did not respond" in cluster.state[1]
    assert len(cluster.sets) == count
    del cluster.server.objects[PATHS["VirtualService"]]["b"]
    await cluster.server.start()
    await trio.sleep(31)
    assert cluster.state == (State.WORKING, "")
    assert cluster.names == routes("a")


async def test_a_restart_of_the_server_is_no_failure(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.put("VirtualService", "a")
    await cluster.start()
    cluster.server.upstream.stop()
    await trio.sleep(3)
    await cluster.server.start()
    cluster.server.put("VirtualService", "b")
    await trio.sleep(3)
    assert cluster.names == routes("a", "b")
    assert cluster.status.failures == 0


async def test_kinds_come_and_go(cluster: RunningSource, autojump_clock: MockClock) -> None:
    path = PATHS["VirtualService"]
    del cluster.server.objects[path]
    await cluster.start()
    assert cluster.names == set()
    cluster.server.objects[path] = {}
    cluster.server.put("VirtualService", "a")
    await trio.sleep(source.DISCOVERY_INTERVAL + 1)
    assert cluster.names == routes("a")
    # A server that has just begun may not know all of its kinds yet: they are missed before they are gone.
    del cluster.server.objects[path]
    cluster.server.refuse["virtualservices"] = 404
    cluster.server.oldest = cluster.server.version = 500
    cluster.server.wake()
    await trio.sleep(source.KIND_REMOVAL_DELAY - 5)
    assert cluster.names == routes("a")
    await trio.sleep(2 * source.DISCOVERY_INTERVAL + 5)
    assert cluster.names == set()


async def test_only_secrets_with_certificates_are_kept(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.put("Secret", "door")
    cluster.server.put("Secret", "database", data={"password": "c2VjcmV0"})
    await cluster.start()
    assert cluster.names == {"kubernetes://default/Secret/door"}
    assert all("type%21%3Dkubernetes.io%2Fservice-account-token" in each for each in cluster.server.asked("/secrets?"))
    assert "c2VjcmV0" not in repr(cluster.sets)


async def test_settings_in_a_file_count_more(tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    file = tmp_path / "mesh.yaml"
    file.write_text("accessLogFile: /dev/stdout\n")
    cluster = await make_source(nursery, with_settings=lambda store: with_settings_of(store, MeshFiles(file, None)))
    await cluster.start()
    assert [each.resource.mesh.accessLogFile for each in cluster.merged[-1].documents] == ["/dev/stdout"]
    file.write_text("accessLogFile: ''\n")
    await trio.sleep(5)
    assert [each.resource.mesh.accessLogFile for each in cluster.merged[-1].documents] == [""]


async def test_a_pod_that_only_reports_is_no_news(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.put("Pod", "a", status={"podIP": "10.0.0.1", "startTime": "yesterday"})
    await cluster.start()
    count = len(cluster.sets)
    cluster.server.put("Pod", "a", status={"podIP": "10.0.0.1", "startTime": "today"})
    await trio.sleep(1)
    assert len(cluster.sets) == count
    cluster.server.put("Pod", "a", status={"podIP": "10.0.0.2"})
    await trio.sleep(1)
    (entry,) = cluster.sets[-1].entries
    assert entry.document is not None
    assert entry.document.status["podIP"] == "10.0.0.2"
    assert cluster.state == (State.WORKING, "")


async def test_a_registry_reads_services_alone(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    cluster = await make_source(nursery, name="kubernetes://", watched=REGISTRY_KINDS)
    cluster.server.put("Service", "web")
    cluster.server.put("VirtualService", "web")
    await cluster.start()
    assert cluster.sets[-1].name == "kubernetes://"
    assert [entry.file for entry in cluster.sets[-1].entries] == ["kubernetes://default/Service/web"]
    assert not cluster.server.asked("virtualservices")


async def test_more_than_a_mesh_is_made_of(
    cluster: RunningSource, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "MAX_OBJECTS_PER_TYPE", 3)
    monkeypatch.setattr(cache, "MAX_OBJECTS_PER_TYPE", 3)
    for name in "abc":
        cluster.server.put("VirtualService", name)
    await cluster.start()
    cluster.server.put("VirtualService", "d")
    cluster.server.put("Service", "web")
    await trio.sleep(1)
    assert "virtualservices.networking.istio.io has more than 3 objects" in cluster.state[1]
    assert "kubernetes://default/Service/web" in cluster.names


async def test_whoever_is_no_api_server_is_told_so(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.upstream.default = answer(200, b"<html>")
    await cluster.start()
    assert cluster.state[0] is State.FAILING
    assert "check the URL" in cluster.state[1]


@needs_features("mixer")
def test_who_refuses_callers_cannot_be_left_out() -> None:
    found = {kind.name for kind in WATCHED_KINDS if Resource(kind.group, "v1", "x", kind.name).denies_callers}
    assert found >= {"AuthorizationPolicy", "RequestAuthentication", "AccessList", "RateLimit", "denier"}
    assert found.isdisjoint({"VirtualService", "Service", "Secret", "HTTPRoute"})


@needs_all_features
def test_the_examples_name_all_that_is_looked_for() -> None:
    examples = Path(__file__).parents[4] / "examples" / "kubernetes"
    (role,) = (
        each
        for each in yaml.safe_load_all((examples / "access.yaml").read_text(encoding="utf-8"))
        if each["kind"] == "ClusterRole"
    )
    listed = (rule for rule in role["rules"] if "list" in rule["verbs"])
    # Rollouts also watch Deployments and ReplicaSets.
    watched = {"apps", *(kind.group for kind in WATCHED_KINDS)}
    assert {group for rule in listed for group in rule["apiGroups"]} == watched


async def test_a_change_by_an_operator_is_published_whole(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.put("VirtualService", "a")
    made = cluster.source
    await cluster.start()
    with made.gathering():
        cluster.server.put("VirtualService", "b")
        cluster.server.put("Service", "web")
        await trio.sleep(1)
        # What is none of his goes on.
        assert cluster.names == routes("a") | {"kubernetes://default/Service/web"}
        cluster.server.delete("VirtualService", "a")
        await trio.sleep(1)
    count = len(cluster.sets)
    await trio.sleep(1)
    assert (cluster.names, len(cluster.sets)) == (routes("b") | {"kubernetes://default/Service/web"}, count + 1)
    # One that takes too long keeps nobody waiting for ever.
    with made.gathering():
        cluster.server.put("VirtualService", "c")
        await trio.sleep(source.MAX_HOLD_TIME + 5)
        assert cluster.names >= routes("b", "c")


async def test_what_was_good_before_a_restart_is_in_force_until_it_is_mended(
    nursery: trio.Nursery, tmp_path: Path, autojump_clock: MockClock
) -> None:
    server, context = await serve(nursery)
    server.put("AuthorizationPolicy", "door")
    server.put("AuthorizationPolicy", "gone")
    for broken in (False, True):
        if broken:
            server.put("AuthorizationPolicy", "door", spec={"rules": "none"})
            server.delete("AuthorizationPolicy", "gone")
        sets: list[SourceSet] = []
        made = KubernetesSource(lambda: SERVICE, context, last_good=LastValidResourceStore(tmp_path / "last-good"))
        async with trio.open_nursery() as life:
            life.start_soon(made.run, sets.append)
            await trio.sleep(10)
            life.cancel_scope.cancel()
        remembered = [str(entry.document) for entry in sets[0].remembered]
        assert remembered == (["AuthorizationPolicy default/door"] if broken else [])


@pytest.fixture
async def with_config_maps(nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> RunningSource:
    monkeypatch.setitem(PATHS, "ConfigMap", "api/v1/configmaps")
    monkeypatch.setitem(SPECS, "ConfigMap", {"data": {"mesh": "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"}})
    return await make_source(nursery)


def put_config_map(cluster: RunningSource, name: str, **metadata: dict[str, str]) -> None:
    version = str(cluster.server.version + 1)
    identity = {"name": name, "namespace": "default", "uid": version, "resourceVersion": version}
    cluster.server.put("ConfigMap", name, metadata=identity | metadata)


@pytest.mark.parametrize("is_watched", [True, False])
async def test_the_settings_of_the_chart_outlast_the_control_plane_in_helm_uninstall(
    with_config_maps: RunningSource, autojump_clock: MockClock, is_watched: bool
) -> None:
    cluster = with_config_maps
    put_config_map(cluster, "istio", annotations={cache.CHART_ANNOTATION: "a"})
    put_config_map(cluster, "istio-own")
    await cluster.start()
    for name in ("istio", "istio-own"):
        cluster.server.delete("ConfigMap", name)
    if not is_watched:
        cluster.server.oldest = cluster.server.version = 500
    await trio.sleep(cache.CHART_REMOVAL_DELAY - 1)
    assert cluster.names == {"kubernetes://default/ConfigMap/istio"}
    await trio.sleep(20)
    assert cluster.names == set(), "a rollback to a release without the value removes the settings"


async def test_settings_that_the_chart_creates_again_stay(
    with_config_maps: RunningSource, autojump_clock: MockClock
) -> None:
    cluster = with_config_maps
    put_config_map(cluster, "istio", annotations={cache.CHART_ANNOTATION: "a"})
    await cluster.start()
    cluster.server.delete("ConfigMap", "istio")
    await trio.sleep(15)
    put_config_map(cluster, "istio", annotations={cache.CHART_ANNOTATION: "a"})
    await trio.sleep(2 * cache.CHART_REMOVAL_DELAY)
    assert cluster.names == {"kubernetes://default/ConfigMap/istio"}


async def test_defaults_of_a_class_are_read_whatever_their_keys_are(
    with_config_maps: RunningSource, autojump_clock: MockClock
) -> None:
    put_config_map(with_config_maps, "defaults", labels={"gateway.istio.io/defaults-for-class": "istio"})
    put_config_map(with_config_maps, "other")
    await with_config_maps.start()
    (entry,) = with_config_maps.sets[-1].entries
    assert entry.document.labels == {"gateway.istio.io/defaults-for-class": "istio"}
