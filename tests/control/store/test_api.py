"""Operators change the configuration of a mesh that lives: a directory, a control plane, proxies, on virtual time."""

from __future__ import annotations

import json
from functools import partial
from typing import Any
from unittest.mock import AsyncMock

import attrs
import pytest
import trio

from meshd.cli.config.output import finish_change
from meshd.cli.propose.command import print_changes
from meshd.config.documents.text import STAMP_PREFIX
from meshd.control.api.operator.roles import ANONYMOUS
from meshd.control.api.requests import Refusal
from meshd.control.store.apply import ChangeOptions, ConfigurationChanger
from meshd.control.store.plan import ChangeNotPossible, digest_of
from meshd.errors import ConfigError
from meshd.protocol.messages.operator import (
    ChangeRequest,
    ChangeResponse,
    HistoryRequest,
    LostSource,
    ObjectName,
    ObjectsRequest,
    RollbackRequest,
    SentText,
    WaitRequest,
)
from meshd.protocol.messages.proxy import read
from meshd.protocol.snapshot.root import Snapshot
from meshd.testing import Mesh
from meshd.unknown import UnknownResult
from tests.support.mesh.shop import ANNA, EVA, Open, open_shop

__all__ = ["open_shop"]

ROUTE = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http:
  - headers: {response: {set: {x-say: hello}}}
    route: [{destination: {host: reviews}}]
"""
STAMPED = ROUTE.replace("name: reviews", f"name: reviews, resourceVersion: {STAMP_PREFIX}a")
OTHER = ROUTE.replace("hello", "good morning")


@pytest.mark.slow
async def test_what_is_applied_is_in_force_when_the_answer_comes(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    answer = await shop.apply(ROUTE)
    assert [(each["action"], each["object"]) for each in answer["changes"]] == [
        ("created", "VirtualService default/reviews")
    ]
    assert (shop.store / "applied/default/VirtualService-reviews.yaml").read_text() == ROUTE
    (row,) = (await shop.ask("objects", ObjectsRequest("vs", texts=True)))["objects"]
    assert (row["origin"], row["text"].count("resourceVersion")) == (
        "applied/default/VirtualService-reviews.yaml:1:1",
        1,
    )
    assert not (await shop.ask("objects?annotation=meshd.dev/proposed", ObjectsRequest("vs"))).get("objects")
    done = await shop.ask("wait", WaitRequest(answer["version"], 10), EVA)
    assert (done["done"], done["proxies"], done["version"]) == (True, 2, answer["version"])
    assert await shop.said() == "hello"


async def test_all_or_nothing_is_applied(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    answer = await shop.apply(f"{ROUTE}---\n{OTHER.replace('name: reviews', 'name: more').replace('hosts', 'hsots')}")
    assert (answer["code"], answer["findings"][0]["reference"]) == ("unusable", "sent.yaml:14:3")
    # Together with what is there it would be an error.
    answer = await shop.apply(ROUTE.replace("{host: reviews}", "{host: nobody}"))
    assert answer["code"] == "refused"
    assert [each["code"] for each in answer["findings"] if each["level"] == "Error"] == ["IST0101"]
    assert list(shop.store.iterdir()) == []
    assert (await shop.apply(f"{ROUTE}---\na: [", force=True))["code"] == "unusable"
    assert (await shop.apply(ROUTE.replace("{host: reviews}", "{host: nobody}"), force=True))["version"]


async def test_an_undo_keeps_a_later_change(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    changer, name = mesh.control.components.api_context.changer, "applied/default/VirtualService-reviews.yaml"
    assert changer is not None
    first, second = (digest_of(each.encode()) for each in (ROUTE, OTHER))
    await shop.apply(ROUTE)
    await shop.apply(OTHER)
    options = ChangeOptions(ANNA, "rollback", force=True)
    with pytest.raises(ChangeNotPossible, match="a later change has replaced"):
        await changer.undo({name: ("", first)}, options)
    await changer.undo({name: (first, second)}, options)
    assert (shop.store / name).read_text() == ROUTE


async def test_who_may_look_changes_nothing(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    for operator, why in ((EVA, "eva has the role viewer"), (ANONYMOUS, "the console port does not accept changes")):
        with pytest.raises(Refusal, match=why) as raised:
            await shop.apply(ROUTE, operator)
        assert raised.value.status == 403
        answer = await shop.apply(ROUTE, operator, dry_run=True)
        assert "good morning" not in answer["changes"][0]["after"]
        assert "x-say: hello" in answer["changes"][0]["after"]
    assert list(shop.store.iterdir()) == []


async def test_the_past_can_be_seen_and_had_again(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    (shop.store / "mine.yaml").write_text(f"# mine\n{ROUTE}")
    await shop.mesh.sleep(5)
    first = (await shop.ask("history"))["version"]
    (shop.store / "mine.yaml").write_text(f"# mine, later\n{OTHER}")
    await shop.mesh.sleep(5)
    assert await shop.said() == "good morning"
    with pytest.raises(Refusal, match="written by hand"):
        await shop.apply(ROUTE)
    # A remark is no change, and is not lost by one.
    (shop.store / "mine.yaml").write_text(f"# mine, later, with a remark\n{OTHER}")
    await shop.mesh.sleep(5)
    newest, _, *_ = (await shop.ask("history", operator=EVA))["changes"]
    assert (newest["by"], newest["files"]) == ("", ["mine.yaml"])
    (change,) = (await shop.ask("history", HistoryRequest(newest["version"])))["changes"]
    assert "hello" in change["objects"][0]["before"]
    assert "good morning" in change["objects"][0]["after"]
    answer = await shop.ask("rollback", RollbackRequest())
    assert answer["version"] == first
    assert (shop.store / "mine.yaml").read_text() == f"# mine\n{ROUTE}"
    assert await shop.said() == "hello"
    newest = (await shop.ask("history"))["changes"][0]
    assert (newest["by"], newest["how"]) == ("anna", f"rollback to {first}")
    assert "files" not in newest
    for force in (False, True):
        with pytest.raises(Refusal, match=f"already a rollback, by anna. .*`meshd rollback {change['version']}`"):
            await shop.ask("rollback", RollbackRequest(force=force))
    await shop.ask("rollback", RollbackRequest(change["version"]))
    assert (shop.store / "mine.yaml").read_text() == f"# mine, later, with a remark\n{OTHER}"


@pytest.mark.parametrize("listed", [100, 0])
async def test_objects_are_taken_away_unless_others_need_them(mesh: Mesh, open_shop: Open, monkeypatch, listed) -> None:
    # The history does not list the later resources of a large change.
    monkeypatch.setattr("meshd.control.store.changes.MAX_OBJECTS_PER_CHANGE", listed)
    shop = await open_shop(mesh)
    service = "apiVersion: v1\nkind: Service\nmetadata: {name: shop}\nspec: {ports: [{name: http, port: 80}]}\n"
    await shop.apply(f"{service}---\n{ROUTE.replace('{host: reviews}', '{host: shop}')}")
    gone = ObjectName("svc", "shop")
    assert (await shop.ask("delete", ChangeRequest(objects=(gone,))))["code"] == "refused"
    everything = ChangeRequest(objects=(gone, ObjectName("VirtualService", "reviews")))
    answer = await shop.ask("delete", everything)
    assert [each["action"] for each in answer["changes"]] == ["deleted", "deleted"]
    assert list(shop.store.iterdir()) == []
    with pytest.raises(Refusal, match="there is no Service default/shop"):
        await shop.ask("delete", everything)
    assert "changes" not in await shop.ask("delete", attrs.evolve(everything, missing=True))
    with pytest.raises(Refusal, match="deleted in the meantime"):
        await shop.apply(STAMPED)


@pytest.mark.slow
async def test_a_service_that_a_sidecar_also_registers_can_be_deleted(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    await shop.apply(ROUTE)
    declared = "apiVersion: v1\nkind: Service\nmetadata: {name: reviews}\nspec: {ports: [{name: http, port: 9080}]}\n"
    await shop.apply(declared)
    answer = await shop.ask("delete", ChangeRequest(objects=(ObjectName("svc", "reviews"),)))
    assert [each["action"] for each in answer["changes"]] == ["deleted"]
    assert await shop.said() == "hello"


async def test_a_version_that_was_seen_must_still_be_in_force(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    seen = (await shop.apply(ROUTE))["version"]
    await shop.apply(OTHER, since=seen[:8])
    answer = await shop.apply(ROUTE, since=seen)
    assert (answer["code"], answer["outdated"], "the current version is" in answer["message"]) == (
        "conflict",
        True,
        True,
    )


async def test_a_write_that_has_no_version_yet_is_not_overwritten(mesh: Mesh, open_shop: Open, monkeypatch) -> None:
    """Another control plane can write between the check of the version and the plan."""
    shop = await open_shop(mesh)
    seen = (await shop.apply(ROUTE))["version"]
    monkeypatch.setattr(ConfigurationChanger, "read_edits", AsyncMock())
    file = shop.store / "applied/default/VirtualService-reviews.yaml"
    file.write_text(OTHER)
    assert (await shop.apply(ROUTE.replace("hello", "mine"), since=seen))["outdated"]
    assert file.read_text() == OTHER


async def test_a_list_has_no_later_version_than_its_resources(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    seen = (await shop.apply(ROUTE))["version"]
    changer = mesh.control.components.api_context.changer
    deps = changer.deps

    async def work_during_a_change(function):
        changer.deps = deps
        await shop.apply(OTHER)
        return function()

    changer.deps = attrs.evolve(deps, work=work_during_a_change)
    assert (await shop.ask("objects", ObjectsRequest("vs")))["version"] == seen


async def test_one_change_can_apply_and_delete(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    before = (await shop.apply(ROUTE))["version"]
    old = (ObjectName("vs", "reviews"),)
    with pytest.raises(Refusal, match="both applied and deleted"):
        await shop.apply(OTHER, objects=old)
    answer = await shop.apply(ROUTE.replace("name: reviews", "name: new"), objects=old)
    assert ([each["action"] for each in answer["changes"]], answer["previous"]) == (["created", "deleted"], before)
    assert [file.name for file in shop.store.rglob("*.yaml")] == ["VirtualService-new.yaml"]


@pytest.mark.parametrize(
    ("first", "is_named", "may_repeat"),
    [("hi", False, False), ("rollback", False, True), ("hello", False, False), ("hello", True, True)],
)
async def test_a_rollback_keeps_a_change_that_comes_first(
    mesh: Mesh, open_shop: Open, monkeypatch, first, is_named, may_repeat
) -> None:
    shop = await open_shop(mesh)
    good = (await shop.apply(ROUTE))["version"]
    request = RollbackRequest(good if is_named else "")
    await shop.apply(OTHER)
    restore = ConfigurationChanger.restore

    async def restore_later(*arguments):
        monkeypatch.setattr(ConfigurationChanger, "restore", restore)
        await (
            shop.ask("rollback", RollbackRequest())
            if first == "rollback"
            else shop.apply(ROUTE.replace("hello", first))
        )
        return await restore(*arguments)

    monkeypatch.setattr(ConfigurationChanger, "restore", restore_later)
    if may_repeat:
        assert (await shop.ask("rollback", request))["outdated"]
    else:
        with pytest.raises(Refusal, match="would also undo"):
            await shop.ask("rollback", request)
    await mesh.sleep(1)
    assert await shop.said() == ("hi" if first == "hi" else "hello")


@pytest.mark.slow
async def test_a_proxy_that_does_not_run_it_is_named(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    await shop.apply(ROUTE)
    await shop.ask("wait", WaitRequest("", 10))
    with mesh.unplugged(mesh.workload("productpage").ip):
        await shop.apply(OTHER)
        found = await shop.ask("wait", WaitRequest("", 3))
        assert not found["done"]
        assert [each["status"] for each in found["waiting"]] == ["STALE"]
    with pytest.raises(Refusal, match="there is no version"):
        await shop.ask("wait", WaitRequest("3f2a9c", 3))


@pytest.mark.slow
async def test_wait_reads_a_change_that_no_notification_has_reported(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    for text, said in ((ROUTE, "hello"), (OTHER, "good morning")):
        assert (await shop.ask("wait", WaitRequest("", 10)))["done"]
        (shop.store / "route.yaml").write_text(text)
        assert (await shop.ask("wait", WaitRequest("", 10)))["done"]
        assert await shop.said() == said


@pytest.mark.slow
async def test_wait_names_an_edit_that_is_not_in_force(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    (shop.store / "route.yaml").write_text(ROUTE)
    assert not (await shop.ask("wait", WaitRequest("", 10))).get("rejected")
    (shop.store / "route.yaml").write_text(OTHER + "    timeout: soon\n")
    response = await shop.ask("wait", WaitRequest("", 10))
    assert [("route.yaml" in each["problem"], each["fails_wait"]) for each in response["rejected"]] == [(True, True)]
    assert await shop.said() == "hello"


@pytest.mark.slow
async def test_wait_confirms_nothing_while_the_store_hangs(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    assert (await shop.ask("wait", WaitRequest("", 10)))["done"]

    async def hang(read):
        await trio.sleep(100)
        return read()

    mesh.control.program.pipeline.store.files._run_sync = hang
    with pytest.raises(Refusal, match="cannot read its store now: it has not responded"):
        await shop.ask("wait", WaitRequest("", 10))


@pytest.mark.slow
async def test_nobody_waits_for_a_proxy_that_has_refused(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    await shop.apply(ROUTE)
    await shop.ask("wait", WaitRequest("", 10))
    poller = mesh.workload("productpage").proxy.program.proxy.source.agent._poller  # type: ignore[union-attr]
    real = poller._callbacks.apply

    def apply(snapshot: Snapshot) -> None:
        if "good morning" in repr(snapshot):
            raise ConfigError("this one cannot say good morning")
        real(snapshot)

    poller._callbacks = attrs.evolve(poller._callbacks, apply=apply)
    await shop.apply(OTHER)
    before = trio.current_time()
    found = await shop.ask("wait", WaitRequest("", 20))
    assert trio.current_time() - before < 5
    assert [(each["status"], each["reason"]) for each in found["waiting"]] == [
        ("REFUSED", "this one cannot say good morning")
    ]


@pytest.mark.slow
async def test_two_who_change_at_once_come_one_after_the_other(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    found: list[Any] = []

    async def apply(name: str) -> None:
        found.append(
            await shop.apply(ROUTE.replace("name: reviews", f"name: {name}").replace("[reviews]", f"[{name}.example]"))
        )

    async with trio.open_nursery() as nursery:
        for name in ("one", "two", "three"):
            nursery.start_soon(apply, name)
    assert len({each["version"] for each in found}) == 3
    assert len(list((shop.store / "applied/default").iterdir())) == 3


@pytest.mark.slow
async def test_the_audit_log_says_who_did_what(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    await shop.apply(ROUTE)
    lines = (shop.mesh.control.state / "audit.log").read_text().splitlines()
    (line,) = [each for each in map(json.loads, lines) if each["event"] == "configuration_changed"]
    assert (line["by"], line["how"], line["objects"]) == ("anna", "apply", "created VirtualService default/reviews")


async def test_a_rollback_without_the_earlier_text_deletes_nothing(mesh: Mesh, open_shop: Open, monkeypatch) -> None:
    shop = await open_shop(mesh)
    await shop.apply(STAMPED)
    await shop.ask("rollback", RollbackRequest())
    assert list(shop.store.iterdir()) == []
    (registered, *_) = (await shop.ask("objects", ObjectsRequest("svc", texts=True)))["objects"]
    assert (await shop.apply(registered["text"]))["changes"][0]["action"] == "unchanged"
    (shop.store / "other.yaml").write_text("a: b")
    await shop.apply(ROUTE), await shop.apply(OTHER)
    monkeypatch.setattr("meshd.control.store.history.History.text", lambda *_: None)
    with pytest.raises(Refusal, match="no longer stored"):
        await shop.ask("rollback", RollbackRequest())


async def test_a_change_that_was_not_read_back_is_unknown(mesh: Mesh, open_shop: Open, capsys) -> None:
    shop = await open_shop(mesh)
    changer = mesh.control.components.api.operator_handlers.changes.changer
    changer.deps = attrs.evolve(changer.deps, settled=lambda: not (shop.store / "applied").exists())
    response = read(ChangeResponse, json.dumps(await shop.apply(ROUTE)).encode())
    for show in (print_changes, partial(finish_change, control="", dry_run=False, wait=False, timeout=0)):
        with pytest.raises(UnknownResult):
            show(response)
        output = " ".join("".join(capsys.readouterr()).split())
        assert "may not be active yet" in output
        assert response.version not in output


async def test_commands_during_a_held_removal(mesh, open_shop):
    shop = await open_shop(mesh)
    file = shop.store / "route.yaml"
    file.write_text(ROUTE)
    await shop.ask("wait", WaitRequest(seconds=10))
    file.unlink()
    started = trio.current_time()
    await shop.apply("{apiVersion: v1, kind: Namespace, metadata: {name: a}}")
    await shop.ask("delete", ChangeRequest(objects=(ObjectName("Namespace", "a"),)))
    assert trio.current_time() - started < 2
    assert not (await shop.ask("objects", ObjectsRequest("Namespace", name="a"))).get("objects")
    assert await shop.said() == "hello"
    # A rollback takes back the removal, and not the change before it.
    await shop.ask("rollback", RollbackRequest())
    assert file.read_text() == ROUTE
    file.unlink()
    await shop.ask("wait", WaitRequest(seconds=10))
    assert await shop.said() == ""
    with pytest.raises(Refusal, match="editor"):
        await shop.ask("accept-loss", LostSource("files"), EVA)


async def test_commands_learn_that_a_route_is_held_back(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    (shop.store / "login.yaml").write_text("apiVersion: meshd.dev/v1\nkind: Password\nspec: {users: [\n")
    for _ in range(2):
        (finding,) = (await shop.apply(ROUTE))["findings"]
        assert (finding["code"], finding["origin"]) == ("MD0320", "VirtualService default/reviews")
    for request in (WaitRequest("", 10), WaitRequest("", 10, texts=(SentText("route.yaml", ROUTE),))):
        held = (await shop.ask("wait", request))["rejected"][-1]
        assert ("login.yaml:4 is unreadable" in held["problem"], held["fails_wait"]) == (True, True)
    (row,) = (await shop.ask("objects", ObjectsRequest("vs")))["objects"]
    assert row["is_held"]
    assert await shop.said() == ""
    assert mesh.control.components.nodes.sites.hold is not None

    (shop.store / "login.yaml").unlink()
    assert not (await shop.ask("wait", WaitRequest("", 10))).get("rejected")
    assert await shop.said() == "hello"
    assert mesh.control.components.nodes.sites.hold is None
