"""With ``--applied``, commands write to a second directory, and the user's files take precedence."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.control.api.requests import Refusal
from meshd.control.store.layout import Layout
from meshd.protocol.messages.operator import (
    ChangeRequest,
    ObjectName,
    ObjectsRequest,
    RollbackRequest,
    SentText,
    WaitRequest,
)
from tests.support.builders.resources import resource
from tests.support.mesh.shop import open_shop

__all__ = ["open_shop"]

DENY = resource("AuthorizationPolicy", "nobody", "{}")
OPERATOR = """\
apiVersion: install.istio.io/v1alpha1
kind: IstioOperator
metadata: {name: NAME, namespace: istio-system}
spec: {meshConfig: {outboundTrafficPolicy: {mode: MODE}}}
"""
CONFIG_MAP = """\
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data: {mesh: "outboundTrafficPolicy: {mode: ALLOW_ANY}"}
"""


def route(word, name="reviews"):
    rule = f"{{headers: {{response: {{set: {{x-say: {word}}}}}}}, route: [{{destination: {{host: reviews}}}}]}}"
    return resource("VirtualService", name, f"{{hosts: [reviews], http: [{rule}]}}")


@pytest.fixture
def applied(tmp_path):
    return tmp_path / "applied"


async def write(shop, name, text):
    (shop.store / name).parent.mkdir(parents=True, exist_ok=True)
    (shop.store / name).write_text(text)
    await shop.mesh.sleep(10)


async def status_of(shop):
    return (await shop.mesh.call("productpage", "GET", "http://reviews:9080/")).status


def messages_of(shop):
    return "\n".join(finding.message for finding in shop.mesh.control.components.pipeline.findings)


@given(st.lists(st.sampled_from(["mesh", "applied", "applied.yaml", "a"]), min_size=1, max_size=4), st.booleans())
def test_each_file_has_a_name_of_its_own(parts, is_applied):
    layout = Layout(Path("/mesh"), Path("/var/applied"))
    file = (layout.applied if is_applied else layout.root).joinpath(*parts)
    name = layout.name_of(str(file))
    assert (layout.path_of(name), layout.is_writable(name)) == (file, is_applied)


async def test_commands_write_only_to_their_directory(mesh, open_shop, applied):
    shop = await open_shop(mesh, applied=applied)
    secret = "{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {key: private}}"
    await shop.apply(f"{route('hello')}\n---\n{secret}")
    assert await shop.said() == "hello"
    (row,) = (await shop.ask("objects", ObjectsRequest("vs")))["objects"]
    assert row["origin"] == "applied/default/VirtualService-reviews.yaml:1:1"
    assert not any(path.stat().st_mode & 0o077 for path in (applied, applied / "default/Secret-key.yaml"))

    await shop.ask("rollback", RollbackRequest())
    await mesh.sleep(10)
    assert (await shop.said(), messages_of(shop)) == ("", "")
    assert [*applied.iterdir(), *shop.store.iterdir()] == []


@pytest.mark.parametrize(
    ("file", "name"),
    [("a.yaml", "a.yaml"), ("applied/default/VirtualService-reviews.yaml", "mesh/applied/default/VirtualService-")],
)
async def test_no_command_changes_a_resource_of_a_file(mesh, open_shop, applied, file, name):
    shop = await open_shop(mesh, applied=applied)
    await write(shop, file, route("mine"))
    for command, request in (
        ("delete", ChangeRequest(objects=(ObjectName("vs", "reviews", "default"),), force=True)),
        ("rollback", RollbackRequest(force=True)),
    ):
        with pytest.raises(Refusal, match=f"(at|in) {name}"):
            await shop.ask(command, request)
    with pytest.raises(Refusal, match=f"written by hand at {name}"):
        await shop.apply(route("other"), force=True)
    # Of two routes for one host, the first name would count.
    await shop.apply(route("other", name="a"), force=True)
    await mesh.sleep(5)
    assert await shop.said() == "mine"


async def test_a_later_file_wins_and_the_copy_is_reported(mesh, open_shop, applied):
    shop = await open_shop(mesh, applied=applied)
    await shop.apply(
        route("hello").replace("name: reviews", "name: reviews, creationTimestamp: '2020-01-01T00:00:00Z'")
    )
    await write(shop, "a.yaml", route("mine"))
    assert await shop.said() == "mine"
    assert "`meshd delete VirtualService reviews -n default --force`" in messages_of(shop)

    assert (await shop.ask("wait", WaitRequest(seconds=5, texts=(SentText("a.yaml", route("mine")),))))["done"]

    names = (ObjectName("VirtualService", "reviews", "default"),)
    assert (await shop.ask("delete", ChangeRequest(objects=names)))["code"] == "refused"
    await shop.ask("delete", ChangeRequest(objects=names, force=True))
    await mesh.sleep(5)
    assert (await shop.said(), messages_of(shop)) == ("mine", "")


@pytest.mark.parametrize("settings", [CONFIG_MAP, OPERATOR.replace("NAME", "b").replace("MODE", "ALLOW_ANY")])
async def test_the_settings_of_a_file_win_under_any_name(mesh, open_shop, applied, settings):
    shop = await open_shop(mesh, applied=applied)
    await shop.apply(settings)
    await write(shop, "a.yaml", OPERATOR.replace("NAME", "a").replace("MODE", "REGISTRY_ONLY"))
    assert mesh.control.components.pipeline._publisher.mesh.config.outboundTrafficPolicy.mode == "REGISTRY_ONLY"
    assert "your file has the settings" in messages_of(shop)
    with pytest.raises(Refusal, match=r"written by hand at a\.yaml"):
        await shop.apply(settings.replace("ALLOW_ANY", "REGISTRY_ONLY"), force=True)


async def test_a_rollback_passes_files_whose_resources_are_the_same(mesh, open_shop, applied):
    shop = await open_shop(mesh, applied=applied)
    strict = resource("PeerAuthentication", "strict", "{mtls: {mode: STRICT}}")
    await write(shop, "a.yaml", strict)
    first = (await shop.apply(route("hello")))["version"]
    await shop.apply(route("other"))
    (shop.store / "a.yaml").unlink()
    await write(shop, "b.yaml", f"# A comment.\n{strict}")
    assert (await shop.ask("rollback", RollbackRequest(first)))["version"] == first
    assert [path.name for path in shop.store.iterdir()] == ["b.yaml"]


@pytest.mark.parametrize("keeps_copy", [False, True])
async def test_a_rollback_passes_a_resource_that_has_moved_to_a_file(mesh, open_shop, applied, keeps_copy):
    shop = await open_shop(mesh, applied=applied)
    first = (await shop.apply(route("hello")))["version"]
    (row,) = (await shop.ask("objects", ObjectsRequest("vs", texts=True)))["objects"]
    await write(shop, "a.yaml", row["text"])
    if not keeps_copy:
        await shop.ask("delete", ChangeRequest(objects=(ObjectName("vs", "reviews", "default"),), force=True))
    await shop.apply(DENY)
    assert (await shop.ask("rollback", RollbackRequest()))["version"] == first
    assert len(list(applied.rglob("*.yaml"))) == keeps_copy


async def test_a_store_stays_the_same_when_it_gets_the_directory(mesh, open_shop, applied):
    shop = await open_shop(mesh)
    await write(shop, "a.yaml", DENY)
    version = (await shop.ask("history"))["version"]
    await write(shop, "a.yaml", "kind: [")
    await shop.restart(applied=applied)
    await mesh.sleep(30)
    assert ((await shop.ask("history"))["version"], await status_of(shop)) == (version, 403)


@pytest.mark.parametrize("loses", ["flag", "directory"])
async def test_a_start_without_the_directory_opens_nothing(mesh, open_shop, applied, loses):
    shop = await open_shop(mesh, applied=applied)
    await shop.apply(DENY)
    await mesh.sleep(10)
    if loses == "directory":
        shutil.rmtree(applied)
    await shop.restart(applied=None if loses == "flag" else applied)
    await mesh.sleep(40)
    assert await status_of(shop) == 403
    assert "meshd accept-loss files" in messages_of(shop)
