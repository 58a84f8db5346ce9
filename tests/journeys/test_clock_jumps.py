"""A mesh after a sleep of its machines, a change of their clocks, or a restore; on virtual time."""

import attrs
import pytest

from meshd.app.control.backup.directory import read_directory
from meshd.app.control.backup.rollback import prepare_state
from meshd.control.ca.bans import SERIAL, Ban
from meshd.control.health.proxies import check_nodes
from meshd.protocol.messages.proxy import NodesResponse
from meshd.testing import respond

pytestmark = pytest.mark.slow

DAY = 86400.0


async def start_shop(mesh):
    await mesh.service("reviews", versions={"v1": respond()})
    await mesh.service("page")
    await mesh.settled()


async def errors(mesh):
    """The errors of `meshd check`."""
    context = mesh.control.components.api_context
    nodes = context.nodes
    rows = nodes.rows(mesh.control.components.api.polling.version_of)
    response = NodesResponse(rows, silent=nodes.silent.rows, absent=nodes.absent())
    lines = (*check_nodes(response, mesh.wall_clock()), *(await context.health.answer("")).lines)
    return "\n".join(f"{line.text} {line.details}" for line in lines if line.state == "error")


@pytest.mark.parametrize("jumps", [(2 * DAY,), (9 * DAY, -2 * DAY), (-2 * DAY,)], ids=["sleep", "back", "before root"])
@pytest.mark.undisturbed("replica", reason="its credential is for one control plane")
async def test_calls_work_within_ten_seconds(mesh, monkeypatch, jumps):
    # The proxies have the credential of the control plane's own machine.
    access = mesh.control.access("page", "default")
    for file in (mesh.control.state / "tokens").iterdir():
        file.unlink()
    access = attrs.evolve(access, token=mesh.control.components.secret)
    monkeypatch.setattr(mesh.control, "access", lambda *_: access)
    monkeypatch.setattr("meshd.control.ca.issuer.is_loopback_ip", lambda _host: True)
    await start_shop(mesh)
    for jump in jumps:
        mesh.clocks.leap(jump)
        await mesh.sleep(9)
    response = await mesh.call("page", "GET", "http://reviews:9080/")
    assert (response.status, response.mtls) == (200, True)
    await mesh.sleep(40)
    assert await errors(mesh) == ""


@pytest.mark.undisturbed(reason="it ends with expired certificates")
async def test_check_names_an_expired_proxy_as_long_as_it_runs(mesh):
    await start_shop(mesh)
    mesh.clocks.leap(40 * DAY)
    await mesh.sleep(70)
    assert "2 of 2 proxies are not connected, with an expired mesh certificate" in await errors(mesh)
    await mesh.workload("page").proxy.kill()
    mesh.clocks.leap(2 * DAY)
    await mesh.control.restart()
    await mesh.sleep(30)
    found = await errors(mesh)
    assert "mesh certificate has expired" in found
    assert ("reviews" in found, "page" in found) == (True, False)


async def test_a_wrong_time_leaves_no_problem_and_ends_no_ban(mesh):
    await start_shop(mesh)
    authority, now = mesh.control.components.authority, mesh.wall_clock()
    authority.bans.add(Ban(SERIAL, "abcdef012345", now, serials={"abcdef012345": now + DAY}))
    for jump in (2 * DAY, -2 * DAY):
        mesh.clocks.leap(jump)
        await mesh.sleep(9)
    assert "abcdef012345" in authority.bundle.banned
    assert (await mesh.call("page", "GET", "http://reviews:9080/")).status == 200
    await mesh.sleep(40)
    assert await errors(mesh) == ""


async def test_check_does_not_miss_a_proxy_that_left_after_the_backup(mesh):
    await start_shop(mesh)
    await mesh.sleep(5)
    saved = read_directory(mesh.control.state, lambda path: path.name == "nodes.json")
    await mesh.workload("page").proxy.stop()
    await mesh.control.kill()
    for name, data in prepare_state(saved, mesh.wall_clock(), keep_tokens=False).items():
        (mesh.control.state / name).write_bytes(data)
    await mesh.control.restart()
    assert len(mesh.control.components.nodes) == 2
    await mesh.sleep(40)
    assert await errors(mesh) == ""
    await mesh.control.kill()
    await mesh.workload("reviews").proxy.kill()
    await mesh.control.restart()
    await mesh.sleep(40)
    assert "1 of 1 proxy is silent" in await errors(mesh)
