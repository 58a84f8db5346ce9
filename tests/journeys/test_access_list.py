"""AccessLists as traffic meets them: at a workload, at a gateway, for bytes, and with lists that are kept elsewhere."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from meshd.errors import MeshdError
from meshd.testing import Answer, Mesh, respond
from tests.journeys.bookinfo import add_reviews
from tests.support.builders.resources import ACCEPT_PLAINTEXT, app_policy
from tests.support.system.pages import example

pytestmark = pytest.mark.slow


PAGE = "security/allow-and-block-lists.md"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """The proxies' folder of lists."""
    made = tmp_path / "lists"
    made.mkdir()
    return made


@pytest.fixture
def mesh_options(mesh_options: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Their ``--lists``."""
    return mesh_options | {"beside": folder}


def access_list(name: str, spec: str) -> str:
    """An AccessList for reviews."""
    return app_policy("AccessList", "reviews", spec, name=name)


async def test_who_is_in_a_list_is_refused(mesh: Mesh) -> None:
    reviews = mesh.service("reviews")
    mesh.service("productpage")
    mesh.service("other")
    mesh.apply(
        access_list("blocked", "by: source.principal, entries: ['*/sa/robot', cluster.local/ns/default/sa/productpage]")
    )
    refused = await mesh.call("productpage", "GET http://reviews/")
    refused.expect(status=403, body="access denied")
    why = "source.principal cluster.local/ns/default/sa/productpage is on the list (entry 2)"
    assert refused.reason == f"-; denied by AccessList default/blocked: {why}"
    assert reviews.sidecar.log[-1].detail == "access_list_denied[default/blocked]"
    (await mesh.call("other", "GET http://reviews/")).expect(status=200)
    called = await mesh.call("productpage", "POST http://reviews/a.B/C", protocol="grpc")
    called.expect(status=200, grpc_status=7)
    _, page = await reviews.sidecar.admin("/stats/prometheus")
    assert b'meshd_access_list_refusals_total{policy="default/blocked"} 2' in page


async def test_a_caller_must_be_on_one_list_of_each_attribute(mesh: Mesh) -> None:
    mesh.service("reviews")
    address = mesh.service("productpage").workloads[0].ip
    mesh.service("other")
    mesh.apply(
        access_list("robots", "action: ALLOW, by: 'request.headers[x-api-key]', entries: [key-1, 'test-*']"),
        access_list("hosts", f"action: ALLOW, by: source.ip, entries: ['::ffff:{address}']"),
        access_list("nobody", "action: ALLOW, by: source.ip, entries: []"),
    )

    async def status(caller: str, *keys: str) -> int:
        headers = [("x-api-key", key) for key in keys]
        return (await mesh.call(caller, "GET http://reviews/", headers=headers)).status

    assert await status("other", "key-1") == 403
    assert await status("productpage") == 403
    assert await status("productpage", "key-1") == 200
    assert await status("productpage", "test-7") == 200
    assert await status("productpage", "key-1", "key-2") == 403, "the application may look at either"
    refused = await mesh.call("productpage", "GET http://reviews/", headers={"x-api-key": "key-2"})
    assert "not on any list of allowed callers (AccessList default/robots)" in refused.reason
    assert refused.reason.endswith(": request.headers[x-api-key]"), "a key stays out of logs"
    assert "no request.headers[x-api-key]" in (await mesh.call("productpage", "GET http://reviews/")).reason


@pytest.mark.parametrize(("entries", "heard"), [("'*/sa/client'", b""), ("'*/sa/other'", b"hello")])
async def test_connections_of_bytes_are_refused_too(mesh: Mesh, entries: str, heard: bytes) -> None:
    mesh.service("reviews", b"hello", protocol="tcp", port=9000)
    client = mesh.service("client", binds=["reviews:9000"]).workload
    mesh.apply(access_list("blocked", f"by: source.principal, entries: [{entries}]"))
    connection = await client.connect("reviews:9000")
    try:
        found = await connection.receive()
    except MeshdError:
        found = b""
    assert found == heard


async def test_a_file_is_read_when_it_changes_and_its_last_good_form_stays(mesh: Mesh, folder: Path) -> None:
    blocked = folder / "blocked.txt"
    reviews = add_reviews(mesh, access_list("blocked", "by: source.principal, file: blocked.txt"))

    async def ask() -> Answer:
        return await mesh.call("productpage", "GET http://reviews/")

    assert (await ask()).status == 200, "a list with DENY that was never loaded refuses nobody"
    blocked.write_text("# robots\r\nspiffe://cluster.local/ns/default/sa/productpage\r\n")
    await mesh.sleep(3)
    refused = await ask()
    assert refused.status == 403
    assert refused.reason.endswith("is on the list (line 2 of blocked.txt)")
    blocked.write_text("<html>")
    await mesh.sleep(3)
    assert (await ask()).status == 403
    _, page = await reviews.sidecar.admin("/stats/prometheus")
    assert b'meshd_list_entries{of="AccessList default/blocked",list="blocked.txt"} 1' in page
    blocked.write_text("")
    await mesh.sleep(3)
    assert (await ask()).status == 403, "so does a failed export look"
    blocked.write_text("# nobody")
    await mesh.sleep(2)
    assert (await ask()).status == 403, "its writer may not have finished"
    await mesh.sleep(5)
    assert (await ask()).status == 200


async def test_a_list_that_allows_and_was_never_loaded_allows_nobody(mesh: Mesh) -> None:
    add_reviews(mesh, access_list("partners", "action: ALLOW, file: partners.csv"))
    refused = await mesh.call("productpage", "GET http://reviews/")
    assert refused.status == 403
    assert "partners.csv was never loaded: " in refused.reason
    assert "no such file or directory" in refused.reason
    await mesh.apply(access_list("partners", "action: ALLOW, file: partners.csv, failOpen: true"))
    (await mesh.call("productpage", "GET http://reviews/")).expect(status=200)


async def test_a_url_is_asked_by_the_proxies(mesh: Mesh) -> None:
    lists = mesh.service("lists", respond(200, b"192.0.2.1\n"))
    reviews = mesh.service("reviews")
    address = mesh.service("productpage").workload.ip
    mesh.apply(
        access_list("blocked", f"url: 'http://{lists.workload.ip}:15006/blocked?key=1', refresh: 1m"), ACCEPT_PLAINTEXT
    )
    (await mesh.call("productpage", "GET http://reviews/")).expect(status=200)
    lists.behave(respond(200, f"192.0.2.1\n{address}\n".encode()))
    await mesh.sleep(70)
    refused = await mesh.call("productpage", "GET http://reviews/")
    place = f"line 2 of http://{lists.workload.ip}:15006/blocked"
    assert refused.reason.endswith(f"AccessList default/blocked: remote.ip {address} is on the list ({place})")
    assert {each.path for each in lists.requests} == {"/blocked?key=1"}
    assert reviews.sidecar.log[-1].status == 403


async def test_the_control_plane_knows_which_lists_cannot_be_loaded(mesh: Mesh, folder: Path) -> None:
    mesh.service("reviews")
    mesh.apply(access_list("blocked", "file: blocked.txt"))
    (folder / "blocked.txt").write_text("10.0.0.1\n10.0.0.300\n")
    await mesh.sleep(60)
    (found,) = [each for each in mesh.control.findings if each.code == "MD0105"]
    assert found.resource == "AccessList default/blocked"
    assert "blocked.txt line 2: '10.0.0.300' is not an IP address" in found.message
    assert "(at reviews" in found.message
    (folder / "blocked.txt").write_text("10.0.0.1\n")
    await mesh.sleep(60)
    assert not [each for each in mesh.control.findings if each.code == "MD0105"]


async def test_the_page(mesh: Mesh, folder: Path) -> None:
    mesh.service("reviews")
    address = mesh.service("productpage").workload.ip
    text = example(PAGE, "name: blocked") + "---\n" + example(PAGE, "name: partners")
    text = text.replace("istio: ingressgateway", "app: reviews")
    (folder / "partners.txt").write_bytes("# Ann\r\nkey-1\r\n".encode("utf-16"))
    assert mesh.put(text) == ()
    await mesh.settled()

    async def status(key: str) -> int:
        return (await mesh.call("productpage", "GET http://reviews/", headers={"x-api-key": key})).status

    assert [await status("key-1"), await status("key-2")] == [200, 403]
    await mesh.apply(text.replace("203.0.113.7", address))
    assert await status("key-1") == 403
