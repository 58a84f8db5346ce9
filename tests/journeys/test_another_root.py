"""Another root takes the place of the one that signs, while a mesh goes on answering; on virtual time."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio.testing

from meshd.control.audit import AuditWriteError
from meshd.control.ca.signing.roots import root_id
from meshd.control.ca.signing.rotation import RotationRefused
from meshd.testing import Mesh, open_mesh
from tests.journeys.bookinfo import (
    TEN_MINUTES,
    call_reviews,
    cut_between_sidecars,
    page_and_reviews,
    root_counts,
    seen_certificate,
)
from tests.support.mesh.control_client import remove_by_force, root_rotation

pytestmark = pytest.mark.slow


async def go_on(mesh: Mesh, seconds: float, every: float = 20) -> None:
    """Call again and again, each time by a new handshake."""
    until = mesh.now() + seconds
    while mesh.now() < until:
        cut_between_sidecars(mesh)
        await mesh.sleep(every)
        await call_reviews(mesh)


async def test_step_by_step(autojump_clock: trio.testing.MockClock) -> None:
    async with open_mesh(certificate_ttl=TEN_MINUTES) as mesh:
        await page_and_reviews(mesh)
        await call_reviews(mesh)
        before = mesh.control.components.authority.pin
        root_rotation(mesh).prepare()
        with pytest.raises(RotationRefused, match=r"proxies that have not received it yet\. Wait"):
            root_rotation(mesh).activate()
        await mesh.sleep(10)
        assert root_counts(mesh) == {2}
        root_rotation(mesh).activate()
        await go_on(mesh, 20)
        assert mesh.control.components.authority.pin != before
        with pytest.raises(RotationRefused, match="may be in use until 2026-01-01T00:10:"):
            root_rotation(mesh).forget()
        # Signed by different roots, old and new believe each other.
        await mesh.service("newcomer")
        assert (await mesh.call("newcomer", "GET", "http://reviews:9080/")).status == 200
        assert (await mesh.call("productpage", "GET", "http://newcomer:9080/")).status == 200
        await go_on(mesh, TEN_MINUTES + 30, every=100)
        root_rotation(mesh).forget()
        await go_on(mesh, 40)
        assert root_counts(mesh) == {1}


async def test_who_has_slept_through_it_is_believed_and_believes(autojump_clock: trio.testing.MockClock) -> None:
    """The old root vouches for the new one: for proxies that only know the old one, and for old pins."""
    async with open_mesh(certificate_ttl=TEN_MINUTES) as mesh:
        page = await page_and_reviews(mesh)
        pin = mesh.control.components.authority.pin
        await page.proxy.kill()
        root_rotation(mesh).prepare()
        await mesh.sleep(6)
        with pytest.raises(RotationRefused, match="yet: productpage"):
            root_rotation(mesh).activate()
        root_rotation(mesh).activate(force=True)
        await mesh.sleep(6)
        assert mesh.control.components.authority.pin != pin
        await page.proxy.restart()
        await mesh.settled()
        await call_reviews(mesh)
        assert root_counts(mesh) == {2}


async def test_no_connected_proxy_trusts_a_removed_root(mesh: Mesh) -> None:
    await page_and_reviews(mesh)
    await call_reviews(mesh)
    before = seen_certificate(mesh)
    old = await remove_by_force(mesh)
    await mesh.sleep(6)
    assert [old in each.proxy.identity.bundle_pem for each in mesh.workloads] == [False, False]  # type: ignore[union-attr]
    await call_reviews(mesh)
    assert seen_certificate(mesh) != before, "the connection of the old root was closed"
    await go_on(mesh, 120)
    assert [each.proxy.status.problem for each in mesh.workloads] == ["", ""]


@pytest.mark.undisturbed(reason="it ends with proxies whose certificates have no root")
async def test_a_proxy_drops_a_removed_root_without_a_new_certificate(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object, **__: object) -> None:
        raise AuditWriteError("the disk is full")

    await page_and_reviews(mesh)
    monkeypatch.setattr(mesh.control.components.audit, "append", full)
    await remove_by_force(mesh)
    await mesh.sleep(30)
    assert root_counts(mesh) == {1}


async def test_by_itself(autojump_clock: trio.testing.MockClock) -> None:
    async with open_mesh(certificate_ttl=TEN_MINUTES) as mesh:
        given = mesh.control.access("productpage", "default")
        mesh.control.access = lambda *_: given  # type: ignore[method-assign]
        page = (await mesh.service("productpage")).workload
        del mesh.control.access
        await mesh.service("reviews")
        before = mesh.control.components.authority.pin
        root_rotation(mesh).prepare(by_itself=True)
        await go_on(mesh, 90, every=10)
        assert mesh.control.components.authority.pin != before
        await go_on(mesh, 1.2 * TEN_MINUTES, every=60)
        assert root_counts(mesh) == {1}
        assert len(list((mesh.control.state / "roots").glob("*.pem"))) == 1
        # The trust bundle on its command line is of before; what it was told since is on its disk.
        mesh.control.access = lambda *_: given  # type: ignore[method-assign]
        await page.proxy.restart()
        await mesh.settled()
        await call_reviews(mesh)


async def test_one_that_was_made_by_the_first_release(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    """It has noted nothing of what it signed but in its audit log."""
    async with open_mesh(directory=tmp_path, certificate_ttl=TEN_MINUTES) as mesh:
        await page_and_reviews(mesh)
        await mesh.control.kill()
        for path in (*mesh.control.state.glob("in-use/*"), *mesh.control.state.glob("control-planes/*")):
            path.unlink()
        root_rotation(mesh).prepare()
        with pytest.raises(RotationRefused, match=r"yet: productpage.*, reviews-v1"):
            root_rotation(mesh).activate()
        await mesh.control.restart()
        old = root_id(mesh.control.components.authority.bundle.roots[0])
        assert (root_rotation(mesh).roots.last_expiry(old) or 0) > mesh.wall_clock() + TEN_MINUTES - 10
        await mesh.sleep(40)
        root_rotation(mesh).activate()
        await go_on(mesh, 60)
        assert root_counts(mesh) == {2}
