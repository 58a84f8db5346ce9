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
from meshd.control.sources.kubernetes.kinds import SERVICES, WATCHED, Resource
from meshd.control.sources.kubernetes.source import KubernetesSource
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.sources.supervisor import State
from meshd.net.clients import Service
from tests.control.sources.cluster import ADDRESS, PATHS, SPECS, Rig, make_rig, routes, serve
from tests.fakes import answer


@pytest.fixture
async def rig(nursery: trio.Nursery) -> Rig:
    return make_rig(*await serve(nursery), nursery)


async def test_objects_come_change_and_go(rig: Rig, autojump_clock: MockClock) -> None:
    for name in "abcde":
        rig.server.put("VirtualService", name)
    await rig.start()
    assert rig.names == routes(*"abcde")
    assert len(rig.server.asked("virtualservices?limit=")) == 3, "two objects a page"
    before = {entry.file: entry for entry in rig.sets[-1].entries}
    rig.server.put("VirtualService", "a", spec=SPECS["VirtualService"]["spec"] | {"hosts": ["ratings"]})
    rig.server.put("Service", "web")
    rig.server.delete("VirtualService", "b")
    await trio.sleep(0.1)
    assert rig.names == routes(*"acde") | {"kubernetes://default/Service/web"}
    after = {entry.file: entry.document for entry in rig.sets[-1].entries if entry.document is not None}
    (changed,) = routes("a")
    assert after[changed].resource.hosts == ("ratings",)
    assert all(after[same] is before[same].document for same in routes(*"cde"))


async def test_a_watch_is_renewed_and_loses_nothing(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("VirtualService", "a")
    await rig.start()
    lists = len(rig.server.asked("limit="))
    await trio.sleep(client.LONGEST + 20)
    rig.server.put("VirtualService", "b")
    await trio.sleep(0.1)
    assert rig.names == routes("a", "b")
    assert len(rig.server.asked("virtualservices?watch=")) == 2
    assert len(rig.server.asked("limit=")) == lists
    assert rig.state == (State.WORKING, "")


async def test_what_the_server_has_forgotten_is_listed_again(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("VirtualService", "a")
    rig.server.put("VirtualService", "b")
    await rig.start()
    # Nobody tells of this deletion, as when it was long ago.
    del rig.server.objects[PATHS["VirtualService"]]["a"]
    rig.server.oldest = rig.server.version = 500
    rig.server.wake()
    await trio.sleep(1)
    assert rig.names == routes("b")
    assert rig.state == (State.WORKING, "")


async def test_a_list_that_expires_begins_anew(rig: Rig, autojump_clock: MockClock) -> None:
    for name in "abc":
        rig.server.put("VirtualService", name)
    rig.server.refuse["continue virtualservices"] = 410
    await rig.start()
    assert rig.sets == []
    rig.server.refuse.clear()
    await trio.sleep(3)
    assert rig.names == routes(*"abc")
    assert rig.supervisor.status["kubernetes"].failures == 0


async def test_a_missing_right_is_told_and_the_rest_goes_on(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("VirtualService", "a")
    rig.server.put("Secret", "door")
    rig.server.refuse["secrets"] = 403
    await rig.start()
    assert rig.names == routes("a")
    state, problem = rig.state
    assert state is State.WORKING
    assert 'meshd has no right to list secrets of the core group: grant "list" and "watch"' in problem
    rig.server.refuse.clear()
    await trio.sleep(client.AGAIN + 1)
    assert rig.names == routes("a") | {"kubernetes://default/Secret/door"}
    assert rig.state == (State.WORKING, "")


@pytest.mark.slow
async def test_a_right_that_is_taken_back_takes_no_object_with_it(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("VirtualService", "a")
    await rig.start()
    rig.server.refuse["watch virtualservices"] = 403
    await trio.sleep(client.LONGEST + 20)
    assert "meshd has no right to watch virtualservices of networking.istio.io" in rig.state[1]
    assert rig.names == routes("a")
    # Who may list still sees what changes, though late.
    rig.server.put("VirtualService", "b")
    await trio.sleep(client.AGAIN + 1)
    assert rig.names == routes("a", "b")


async def test_a_server_that_has_just_started_knows_nobodys_rights(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("VirtualService", "a")
    await rig.start()
    rig.server.upstream.stop()
    rig.server.refuse["virtualservices"] = 403
    await trio.sleep(3)
    await rig.server.start()
    rig.server.put("VirtualService", "b")
    await trio.sleep(4)
    rig.server.refuse.clear()
    await trio.sleep(3)
    assert rig.names == routes("a", "b")
    assert rig.state == (State.WORKING, "")


async def test_without_policies_there_is_no_mesh(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("VirtualService", "a")
    rig.server.refuse["authorizationpolicies"] = 403
    await rig.start()
    assert rig.sets == []
    state, problem = rig.state
    assert state is State.FAILING
    assert "has no right to list authorizationpolicies of security.istio.io" in problem
    assert "would allow callers that they deny" in problem
    rig.server.refuse.clear()
    await trio.sleep(30)
    assert rig.names == routes("a")


async def test_a_server_that_is_away_takes_nothing_with_it(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("VirtualService", "a")
    rig.server.put("VirtualService", "b")
    await rig.start()
    rig.server.upstream.stop()
    count = len(rig.sets)
    await trio.sleep(60)
    assert rig.state[0] is State.FAILING
    assert "the API server did not respond" in rig.state[1]
    assert len(rig.sets) == count
    del rig.server.objects[PATHS["VirtualService"]]["b"]
    await rig.server.start()
    await trio.sleep(31)
    assert rig.state == (State.WORKING, "")
    assert rig.names == routes("a")


async def test_a_restart_of_the_server_is_no_failure(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("VirtualService", "a")
    await rig.start()
    rig.server.upstream.stop()
    await trio.sleep(3)
    await rig.server.start()
    rig.server.put("VirtualService", "b")
    await trio.sleep(3)
    assert rig.names == routes("a", "b")
    assert rig.supervisor.status["kubernetes"].failures == 0


async def test_kinds_come_and_go(rig: Rig, autojump_clock: MockClock) -> None:
    path = PATHS["VirtualService"]
    del rig.server.objects[path]
    await rig.start()
    assert rig.names == set()
    rig.server.objects[path] = {}
    rig.server.put("VirtualService", "a")
    await trio.sleep(source.DISCOVERY + 1)
    assert rig.names == routes("a")
    # A server that has just begun may not know all of its kinds yet: they are missed before they are gone.
    del rig.server.objects[path]
    rig.server.refuse["virtualservices"] = 404
    rig.server.oldest = rig.server.version = 500
    rig.server.wake()
    await trio.sleep(source.GONE_AFTER - 5)
    assert rig.names == routes("a")
    await trio.sleep(2 * source.DISCOVERY + 5)
    assert rig.names == set()


async def test_only_secrets_with_certificates_are_kept(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("Secret", "door")
    rig.server.put("Secret", "database", data={"password": "c2VjcmV0"})
    await rig.start()
    assert rig.names == {"kubernetes://default/Secret/door"}
    assert all("type%21%3Dkubernetes.io%2Fservice-account-token" in each for each in rig.server.asked("/secrets?"))
    assert "c2VjcmV0" not in repr(rig.sets)


async def test_settings_in_a_file_count_more(tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    file = tmp_path / "mesh.yaml"
    file.write_text("accessLogFile: /dev/stdout\n")
    _, world = await serve(nursery)
    service = Service("the API server", f"http://{ADDRESS}")
    made = KubernetesSource(lambda: service, world, lambda store: with_settings_of(store, MeshFiles(file, None)))
    sets: list[SourceSet] = []
    nursery.start_soon(made.run, sets.append)
    await trio.sleep(1)
    assert [entry.document.resource.mesh.accessLogFile for entry in sets[-1].entries if entry.document] == [
        "/dev/stdout"
    ]
    file.write_text("accessLogFile: ''\n")
    await trio.sleep(5)
    assert [entry.document.resource.mesh.accessLogFile for entry in sets[-1].entries if entry.document] == [""]


async def test_a_pod_that_only_reports_is_no_news(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("Pod", "a", status={"podIP": "10.0.0.1", "startTime": "yesterday"})
    await rig.start()
    count = len(rig.sets)
    rig.server.put("Pod", "a", status={"podIP": "10.0.0.1", "startTime": "today"})
    await trio.sleep(1)
    assert len(rig.sets) == count
    rig.server.put("Pod", "a", status={"podIP": "10.0.0.2"})
    await trio.sleep(1)
    (entry,) = rig.sets[-1].entries
    assert entry.document is not None
    assert entry.document.status["podIP"] == "10.0.0.2"
    assert rig.state == (State.WORKING, "")


async def test_a_registry_reads_services_alone(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    server, world = await serve(nursery)
    server.put("Service", "web")
    server.put("VirtualService", "web")
    made = KubernetesSource(
        lambda: Service("the API server", f"http://{ADDRESS}"), world, name="kubernetes://", watched=SERVICES
    )
    sets: list[SourceSet] = []
    nursery.start_soon(made.run, sets.append)
    await trio.sleep(1)
    assert sets[-1].name == "kubernetes://"
    assert [entry.file for entry in sets[-1].entries] == ["kubernetes://default/Service/web"]
    assert not server.asked("virtualservices")


async def test_more_than_a_mesh_is_made_of(
    rig: Rig, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "MOST", 3)
    monkeypatch.setattr(cache, "MOST", 3)
    for name in "abc":
        rig.server.put("VirtualService", name)
    await rig.start()
    rig.server.put("VirtualService", "d")
    rig.server.put("Service", "web")
    await trio.sleep(1)
    assert "virtualservices.networking.istio.io has more than 3 objects" in rig.state[1]
    assert "kubernetes://default/Service/web" in rig.names


async def test_whoever_is_no_api_server_is_told_so(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.upstream.default = answer(200, b"<html>")
    await rig.start()
    assert rig.state[0] is State.FAILING
    assert "check the URL" in rig.state[1]


def test_who_refuses_callers_cannot_be_left_out() -> None:
    found = {kind.name for kind in WATCHED if Resource(kind.group, "v1", "x", kind.name).keeps_out}
    assert found >= {"AuthorizationPolicy", "RequestAuthentication", "AccessList", "RateLimit", "denier"}
    assert found.isdisjoint({"VirtualService", "Service", "Secret", "HTTPRoute"})


def test_the_examples_name_all_that_is_looked_for() -> None:
    examples = Path(__file__).parents[3] / "examples" / "kubernetes"
    (role,) = (
        each
        for each in yaml.safe_load_all((examples / "access.yaml").read_text(encoding="utf-8"))
        if each["kind"] == "ClusterRole"
    )
    listed = (rule for rule in role["rules"] if "list" in rule["verbs"])
    assert {group for rule in listed for group in rule["apiGroups"]} == {kind.group for kind in WATCHED}


async def test_a_change_by_an_operator_is_published_whole(rig: Rig, autojump_clock: MockClock) -> None:
    rig.server.put("VirtualService", "a")
    made = rig.source
    await rig.start()
    with made.gathering():
        rig.server.put("VirtualService", "b")
        rig.server.put("Service", "web")
        await trio.sleep(1)
        # What is none of his goes on.
        assert rig.names == routes("a") | {"kubernetes://default/Service/web"}
        rig.server.delete("VirtualService", "a")
        await trio.sleep(1)
    count = len(rig.sets)
    await trio.sleep(1)
    assert (rig.names, len(rig.sets)) == (routes("b") | {"kubernetes://default/Service/web"}, count + 1)
    # One that takes too long keeps nobody waiting for ever.
    with made.gathering():
        rig.server.put("VirtualService", "c")
        await trio.sleep(source.MOST_HELD + 5)
        assert rig.names >= routes("b", "c")


async def test_what_was_good_before_a_restart_is_in_force_until_it_is_mended(
    nursery: trio.Nursery, tmp_path: Path, autojump_clock: MockClock
) -> None:
    server, world = await serve(nursery)
    server.put("AuthorizationPolicy", "door")
    server.put("AuthorizationPolicy", "gone")
    service = Service("the API server", f"http://{ADDRESS}")
    for broken in (False, True):
        if broken:
            server.put("AuthorizationPolicy", "door", spec={"rules": "none"})
            server.delete("AuthorizationPolicy", "gone")
        sets: list[SourceSet] = []
        made = KubernetesSource(lambda: service, world, last_good=LastValidResourceStore(tmp_path / "last-good"))
        async with trio.open_nursery() as life:
            life.start_soon(made.run, sets.append)
            await trio.sleep(10)
            life.cancel_scope.cancel()
        remembered = [str(entry.document) for entry in sets[0].remembered]
        assert remembered == (["AuthorizationPolicy default/door"] if broken else [])
